//! The table of HTTP operations: route, summary, request type, service call and response. Their errors are listed in
//! `openapi/refusals.rs`.

use api::{
    FieldError,
    ask::{self, Ask},
    document::{
        AuditChain, AuditRecord, Authorities, Certificate, CertificateIssued, Change, Changes, Cluster,
        ConsumerJob, DataKeyRotated, ExistingLogin, Finding, Fire, Grant, GrantReference, IssuedToken,
        JoinToken, Keys, Lease, LeaseIssued, LeaseRenewed, LedgerHead, Login, NotificationTest, Obstacle,
        Page, PolicySimulation, Resource, Revocation, RevocationResult, RevocationStatus, RootKeyRetired,
        RootKeyRotated, Rotation, RotationReference, SigningKeyRotated, Status, Task, Timestamp, Token,
        TokenRenewed,
    },
    resource::Kind,
    v1,
};
use axum::http::Method;
use futures::{StreamExt as _, TryStreamExt as _};
use node::{evidence::task_receipt::SignedTaskReceipt, service::admin};
use tonic::Request;
use v1::admin_service_server::AdminService as _;

use crate::{
    feed, files,
    operation::{Answers, Operation},
};

const AUDIT_RECORDS: usize = 1_000;

macro_rules! call {
    ($method:ident) => {
        |service: admin::Service, request| async move { service.$method(request).await }
    };
}

macro_rules! operations {
    ($($method:ident $path:literal $summary:literal: $request:ident, $call:ident($reply:ident) -> $to_document:expr;)*) => {
        vec![$(Operation::new::<ask::$request, _, _, v1::$reply, _>(
            stringify!($call), Method::$method, $path, $summary, call!($call), $to_document,
        )),*]
    };
}

#[expect(clippy::too_many_lines, reason = "it is a table")]
pub(super) fn all() -> Vec<Operation> {
    let mut all = operations! {
        POST "/v1/credentials/{name}/release" "Stop managing a credential and leave its login working":
            ByNameWithReason, release_credential(ReleaseCredentialResponse) -> done;
        GET "/v1/credentials/{name}/secret" "Get a credential's current value":
            SecretOf, get_secret(GetSecretResponse) -> Login::from;
        POST "/v1/targets/{name}/forget-old-servers" "Stop revoking a target's logins on the servers that it used before":
            ByNameWithReason, forget_old_servers(ForgetOldServersResponse) -> done;
        GET "/v1/targets/{name}/logins" "List the logins at a target":
            LoginsAt, list_logins(ListLoginsResponse) -> |reply| whole::<ExistingLogin, _>(&reply.logins);

        POST "/v1/schedules/{name}/pause" "Pause a schedule":
            SchedulePause, pause_schedule(PauseScheduleResponse) -> done;
        POST "/v1/schedules/{name}/resume" "Resume a schedule":
            ByName, resume_schedule(ResumeScheduleResponse) -> done;
        POST "/v1/schedules/{name}/trigger" "Start a rotation now":
            ByName, trigger_schedule(TriggerScheduleResponse) -> |it| RotationReference { rotation: it.rotation };
        POST "/v1/timings/preview" "Preview when a schedule would fire":
            TimingToPreview, preview_schedule(PreviewScheduleResponse) -> |reply| whole::<Fire, _>(&reply.next);

        GET "/v1/rotations" "List rotations, newest first":
            Rotations, list_rotations(ListRotationsResponse) ->
            |reply| page::<Rotation, _>(&reply.rotations, reply.next_page_token);
        GET "/v1/rotations/{id}" "Get a rotation and its history":
            ById, get_rotation(GetRotationResponse) -> |reply| Rotation::from(&reply.rotation.unwrap_or_default());
        POST "/v1/rotations/{id}/abort" "Roll back to the old version":
            ByIdWithReason, abort_rotation(AbortRotationResponse) -> done;
        POST "/v1/rotations/{id}/retry" "Retry a quarantined rotation":
            ById, retry_rotation(RetryRotationResponse) -> done;
        POST "/v1/rotations/{id}/confirm" "Confirm a rotation's manual step":
            Confirmation, confirm_rotation(ConfirmRotationResponse) -> done;

        GET "/v1/revocations" "List revocations, newest first":
            NewestFirst, list_revocations(ListRevocationsResponse) ->
            |reply| page::<Revocation, _>(&reply.revocations, reply.next_page_token);
        POST "/v1/revocations" "Create a revocation; returns once a quorum has stored it":
            RevocationWanted, create_revocation(CreateRevocationResponse) ->
            |reply| RevocationResult { id: reply.id, revisions: reply.revisions };
        POST "/v1/revocations/set" "Revoke all versions of several credentials at once":
            CredentialsRevoked, revoke_credentials(CreateRevocationResponse) ->
            |reply| RevocationResult { id: reply.id, revisions: reply.revisions };
        GET "/v1/revocations/{id}" "Get a revocation and its enforcement status":
            ById, get_revocation(GetRevocationResponse) -> |reply| RevocationStatus::from(&reply);
        POST "/v1/consumers/{name}/waive" "Waive a consumer's acknowledgement of an event":
            Waiver, waive_receipt(WaiveReceiptResponse) -> done;
        POST "/v1/consumers/{name}/replay" "Resend events to a consumer's webhook with the same ids":
            Replay, replay_consumer(ReplayConsumerResponse) -> done;
        POST "/v1/notifications/{name}/test" "Send a test notification":
            ByName, test_notification(TestNotificationResponse) -> |reply| NotificationTest::from(&reply);

        GET "/v1/grants" "List break-glass grants, newest first":
            Grants, list_grants(ListGrantsResponse) -> |reply| page::<Grant, _>(&reply.grants, reply.next_page_token);
        POST "/v1/grants" "Request break-glass access":
            GrantWanted, request_grant(RequestGrantResponse) -> |reply| GrantReference { id: reply.id };
        GET "/v1/grants/{id}" "Get a grant":
            ById, get_grant(GetGrantResponse) -> |reply| Grant::from(&reply.grant.unwrap_or_default());
        POST "/v1/grants/{id}/approve" "Approve someone else's request":
            ById, approve_grant(ApproveGrantResponse) -> done;
        POST "/v1/grants/{id}/deny" "Deny a request": ByIdWithReason, deny_grant(DenyGrantResponse) -> done;
        POST "/v1/grants/{id}/end" "End a grant early": ByIdWithReason, end_grant(EndGrantResponse) -> done;
        POST "/v1/grants/{id}/reveal" "Reveal a grant's login to its requester, once":
            ById, reveal_grant(RevealGrantResponse) -> Login::from;
        POST "/v1/grants/{id}/review" "Review someone else's grant":
            Review, review_grant(ReviewGrantResponse) -> done;
        POST "/v1/envelopes" "Request an envelope: a grant that its holders can open without the cluster":
            EnvelopeWanted, seal_envelope(SealEnvelopeResponse) -> |reply| GrantReference { id: reply.id };
        POST "/v1/envelopes/{id}/print" "Print an envelope; each share is encrypted to its holder":
            ById, print_envelope(PrintEnvelopeResponse) -> |reply| api::document::grant::PrintedEnvelope { text: reply.text };
        POST "/v1/envelopes/{id}/drill" "Test an envelope without opening it":
            Drill, drill_envelope(DrillEnvelopeResponse) -> done;

        GET "/v1/leases" "List leases, newest first, without secrets":
            Grants, list_leases(ListLeasesResponse) -> |reply| page::<Lease, _>(&reply.leases, reply.next_page_token);
        POST "/v1/leases" "Issue a temporary login from a template; it is shown only once":
            LeaseWanted, issue_lease(IssueLeaseResponse) -> LeaseIssued::from;
        POST "/v1/leases/{id}/renew" "Renew a lease if it is still allowed":
            LeaseAgain, renew_lease(RenewLeaseResponse) -> |reply| LeaseRenewed::from(&reply);
        POST "/v1/leases/end" "Revoke the leases that match all given filters": LeasesToEnd, end_leases(EndLeasesResponse) -> done;

        GET "/v1/jobs" "List running jobs":
            Jobs, list_jobs(ListJobsResponse) -> |reply| page::<ConsumerJob, _>(&reply.jobs, reply.next_page_token);
        POST "/v1/jobs" "Start a job that rotations wait for":
            JobWanted, start_job(StartJobResponse) -> |reply| ConsumerJob::from(&reply.job.unwrap_or_default());
        POST "/v1/jobs/{name}/renew" "Report that a job is still running":
            JobAgain, renew_job(RenewJobResponse) -> |reply| ConsumerJob::from(&reply.job.unwrap_or_default());
        POST "/v1/jobs/{name}/end" "End a job": JobEnded, end_job(EndJobResponse) -> done;

        GET "/v1/approvals" "List the gate calls that are waiting, approved or denied, newest first":
            NewestFirst, list_approvals(ListApprovalsResponse) ->
            |reply| page::<api::document::approval::Approval, _>(&reply.approvals, reply.next_page_token);
        POST "/v1/approvals/{id}/approve" "Approve a call for a single use": ById, approve_call(ApproveCallResponse) -> done;
        POST "/v1/approvals/{id}/deny" "Deny a call, or withdraw its approval":
            ByIdWithReason, deny_call(DenyCallResponse) -> done;

        GET "/v1/tasks" "List tasks":
            Tasks, list_tasks(ListTasksResponse) -> |reply| page::<Task, _>(&reply.tasks, reply.next_page_token);
        POST "/v1/tasks" "Start a task, or delegate part of one":
            TaskWanted, start_task(StartTaskResponse) -> done;
        POST "/v1/tasks/declare" "Declare a task for another identity":
            TaskDeclared, declare_task(DeclareTaskResponse) -> done;
        POST "/v1/tasks/{name}/step" "End the current step and its logins, and return the next step's logins once":
            StepWanted, enter_step(EnterStepResponse) -> |reply| {
                Page { items: reply.logins.into_iter().map(LeaseIssued::from).collect(), next: None }
            };
        GET "/v1/tasks/{name}/receipt" "Get the signed receipt of a task":
            ReceiptOfTask, get_task_receipt(GetTaskReceiptResponse) ->
            |reply| SignedTaskReceipt::from(&reply.receipt.unwrap_or_default());
        GET "/v1/tasks/{name}/calls" "Summarize the calls that a task made through gates":
            CallsOfTask, get_task_calls(GetTaskCallsResponse) -> node::evidence::task_calls::TaskCalls::from;
        GET "/v1/identities/{name}/receipts" "List the signed receipts of an identity's tasks, newest first":
            ReceiptsOfIdentity, list_task_receipts(ListTaskReceiptsResponse) ->
            |reply| page::<SignedTaskReceipt, _>(&reply.receipts, reply.next_page_token);
        POST "/v1/identities/{name}/lock" "Lock an identity: revoke all its access and refuse new access":
            ByNameWithReason, lock_identity(LockIdentityResponse) ->
            |reply| RevocationResult { id: reply.id, revisions: reply.revisions };
        POST "/v1/identities/{name}/unlock" "Unlock an identity and rotate its credentials":
            ByNameWithReason, unlock_identity(UnlockIdentityResponse) -> done;
        POST "/v1/identities/{name}/review" "Confirm that an identity is needed until a new date":
            IdentityReviewed, review_identity(ReviewIdentityResponse) -> done;
        POST "/v1/identities/{name}/risk" "Set an identity's risk level":
            RiskSeen, set_risk(SetRiskResponse) -> done;
        GET "/v1/identities/{name}/reach" "Compare an identity's granted rights with those it has used":
            ReachOf, get_reach(GetReachResponse) -> |reply| api::document::usage::Reach::from(&reply);
        GET "/v1/templates/{name}/suggestion" "Suggest a template with only the rights that were used":
            SuggestionFor, suggest_template(SuggestTemplateResponse) ->
            |reply| api::document::usage::TemplateSuggestion::from(&reply);
        POST "/v1/owners/leave" "Record that an owner has left or returned":
            OwnerLeft, record_departure(RecordDepartureResponse) -> done;
        GET "/v1/findings" "List open findings":
            Findings, list_findings(ListFindingsResponse) -> |reply| whole::<Finding, _>(&reply.findings);
        POST "/v1/findings/{id}/close" "Close a finding":
            ByIdWithReason, close_finding(CloseFindingResponse) -> done;
        POST "/v1/policies/simulate" "Show which decisions a policy change would alter":
            PoliciesToTry, simulate_policies(SimulatePoliciesResponse) -> |reply| PolicySimulation::from(&reply);

        GET "/v1/tokens" "List tokens, without secrets":
            Page, list_tokens(ListTokensResponse) -> |reply| page::<Token, _>(&reply.tokens, reply.next_page_token);
        POST "/v1/tokens/{name}/revoke" "Revoke a token":
            ByNameWithReason, revoke_token(RevokeTokenResponse) -> done;
        POST "/v1/tokens/renew" "Renew the calling consumer's token in the last third of its lifetime":
            NoParameters, renew_token(RenewTokenResponse) -> |reply| TokenRenewed::from(&reply);

        GET "/v1/certificates" "List client certificates, then revoked nodes":
            Page, list_certificates(ListCertificatesResponse) ->
            |reply| page::<Certificate, _>(&reply.certificates, reply.next_page_token);
        POST "/v1/certificates" "Issue a certificate for a signing request":
            CertificateWanted, issue_certificate(IssueCertificateResponse) -> |reply| CertificateIssued::from(&reply);
        POST "/v1/certificates/renew" "Renew the caller's certificate":
            CertificateAgain, renew_certificate(IssueCertificateResponse) -> |reply| CertificateIssued::from(&reply);
        POST "/v1/certificates/revoke" "Revoke a certificate or a node permanently":
            CertificateRevoked, revoke_certificate(RevokeCertificateResponse) -> done;

        GET "/v1/audit/chain" "Verify the audit log's hash chain":
            NoParameters, verify_audit(VerifyAuditResponse) -> |reply| AuditChain::from(&reply);
        GET "/v1/ledger" "Get the head of the ledger": NoParameters, get_ledger(GetLedgerResponse) -> |reply| LedgerHead::from(&reply);
        GET "/v1/status" "Get the status summary and findings": NoParameters, get_status(GetStatusResponse) -> |reply| Status::from(&reply);

        GET "/v1/cluster" "Get this node's view of the cluster":
            NoParameters, get_cluster(GetClusterResponse) -> |reply| Cluster::from(&reply);
        POST "/v1/cluster/transfer-leader" "Transfer leadership":
            ByNodeWithReason, transfer_leader(TransferLeaderResponse) -> done;
        POST "/v1/cluster/rejoin" "Allow a node to rejoin after its data was wiped, restored or damaged":
            ByNodeWithReason, permit_rejoin(PermitRejoinResponse) -> done;
        POST "/v1/cluster/promote" "Promote a learner to voter": ByNodeWithReason, promote_node(PromoteNodeResponse) -> done;
        POST "/v1/cluster/remove" "Remove a node permanently": ByNodeWithReason, remove_node(RemoveNodeResponse) -> done;
        POST "/v1/cluster/confirm-restore" "Confirm a restore and resume work":
            WithReason, confirm_restore(ConfirmRestoreResponse) -> done;
        GET "/v1/invitations" "List join tokens, without secrets":
            NoParameters, list_join_tokens(ListJoinTokensResponse) -> |reply| whole::<JoinToken, _>(&reply.tokens);
        POST "/v1/invitations" "Create a join token for one node; it is shown only once":
            JoinTokenWanted, create_join_token(CreateJoinTokenResponse) ->
            |reply| IssuedToken { name: reply.name, token: reply.token.into(), expires: Timestamp(reply.expires_ms) };
        POST "/v1/invitations/{name}/revoke" "Revoke a join token":
            ByNameWithReason, revoke_join_token(RevokeJoinTokenResponse) -> done;

        GET "/v1/keys" "Get the status of data keys and root keys": NoParameters, get_key_status(GetKeyStatusResponse) -> |reply| Keys::from(&reply);
        POST "/v1/keys/data/rotate" "Rotate the data key":
            WithReason, rotate_data_key(RotateDataKeyResponse) -> |reply| DataKeyRotated::from(&reply);
        POST "/v1/keys/signing/rotate" "Rotate the Shared Signals signing key":
            SigningKeyRotation, rotate_signing_key(RotateSigningKeyResponse) -> |reply| SigningKeyRotated::from(&reply);
        GET "/v1/authorities" "List the certificate authorities":
            NoParameters, get_authorities(GetAuthoritiesResponse) -> |reply| Authorities::from(&reply);
        POST "/v1/keys/root/rotate" "Rewrap the data keys with the next root key":
            WithReason, rotate_root_key(RotateRootKeyResponse) -> |reply| RootKeyRotated::from(&reply);
        POST "/v1/keys/root/finish" "Stop accepting the old root key":
            WithReason, finish_root_key(FinishRootKeyResponse) -> |reply| RootKeyRetired::from(&reply);
    };
    all.extend(Kind::ALL.into_iter().flat_map(of_kind));
    all.extend([apply(), lift(), issue_token(), audit_records()]);
    all.extend(feed::operations());
    all.extend(files::operations());
    all
}

/// Returns the operations that every resource kind has, and `check` for targets and credentials.
fn of_kind(kind: Kind) -> Vec<Operation> {
    let wire = v1::ResourceKind::from(kind) as i32;
    let (list_path, item_path) =
        (format!("/v1/{}", kind.plural()), format!("/v1/{}/{{name}}", kind.plural()));
    let check_path = format!("{item_path}/check");
    let list = move |service: admin::Service, mut request: Request<v1::ListResourcesRequest>| async move {
        request.get_mut().kind = wire;
        service.list_resources(request).await
    };
    let get = move |service: admin::Service, mut request: Request<v1::GetResourceRequest>| async move {
        request.get_mut().kind = wire;
        service.get_resource(request).await
    };
    let remove = move |service: admin::Service, mut request: Request<v1::RemoveResourceRequest>| async move {
        request.get_mut().kind = wire;
        service.remove_resource(request).await
    };
    let to_page = |reply: v1::ListResourcesResponse| Page {
        items: reply.resources.iter().filter_map(Resource::of).collect::<Vec<_>>(),
        next: some(reply.next_page_token),
    };
    let to_resource = |reply: v1::GetResourceResponse| reply.resource.as_ref().and_then(Resource::of);
    let about = format!("List {}", kind.plural());
    let mut operations = vec![
        Operation::new::<ask::Page, _, _, _, _>(
            format!("list_{}", kind.plural()),
            Method::GET,
            list_path,
            about,
            list,
            to_page,
        )
        .answering(Answers::Page(kind)),
        Operation::new::<ask::ByName, _, _, _, _>(
            format!("get_{kind}"),
            Method::GET,
            &item_path,
            format!("Get one {kind}"),
            get,
            to_resource,
        )
        .answering(Answers::Resource(kind)),
        Operation::new::<ask::ByName, _, _, _, _>(
            format!("remove_{kind}"),
            Method::DELETE,
            &item_path,
            format!("Remove one {kind} that nothing depends on"),
            remove,
            done,
        ),
    ];
    if matches!(kind, Kind::Target | Kind::Credential) {
        let run_check = move |service: admin::Service, mut request: Request<v1::CheckRequest>| async move {
            request.get_mut().kind = wire;
            service.check(request).await
        };
        let obstacles = |reply: v1::CheckResponse| whole::<Obstacle, _>(&reply.obstacles);
        let about = "Check prerequisites at the target without changing anything";
        operations.push(Operation::new::<ask::ByName, _, _, _, _>(
            format!("check_{kind}"),
            Method::POST,
            check_path,
            about,
            run_check,
            obstacles,
        ));
    }
    operations
}

fn apply() -> Operation {
    let changes =
        |reply: v1::ApplyResponse| Changes { changes: reply.changes.iter().map(Change::from).collect() };
    Operation::new::<ask::ApplyBody, _, _, v1::ApplyResponse, _>(
        "apply_resources",
        Method::POST,
        "/v1/apply",
        "Declare resources",
        call!(apply),
        changes,
    )
}

fn lift() -> Operation {
    let lift = |service: admin::Service, request: Request<v1::LiftRevocationRequest>| async move {
        let id = request.get_ref().id.clone();
        let revisions = service.lift_revocation(request).await?.into_inner().revisions;
        Ok(tonic::Response::new(RevocationResult { id, revisions }))
    };
    let path = "/v1/revocations/{id}/lift";
    Operation::new::<ask::ByIdWithReason, _, _, _, _>(
        "lift_revocation",
        Method::POST,
        path,
        "Lift a hold",
        lift,
        |it| it,
    )
}

fn issue_token() -> Operation {
    let issue = |service: admin::Service, request: Request<v1::IssueTokenRequest>| async move {
        let name = request.get_ref().name.clone();
        let reply = service.issue_token(request).await?.into_inner();
        let issued = IssuedToken { name, token: reply.token.into(), expires: Timestamp(reply.expires_ms) };
        Ok(tonic::Response::new(issued))
    };
    let about = "Issue a token; it is shown only once";
    Operation::new::<ask::TokenWanted, _, _, _, _>(
        "issue_token",
        Method::POST,
        "/v1/tokens",
        about,
        issue,
        |it| it,
    )
}

fn audit_records() -> Operation {
    let read = |service: admin::Service, request: Request<Records>| async move {
        let (metadata, extensions, Records { watch, limit }) = request.into_parts();
        let stream =
            service.watch_audit(Request::from_parts(metadata, extensions, watch)).await?.into_inner();
        let records = stream.take(limit + 1).try_collect::<Vec<_>>().await?;
        let mut items: Vec<_> =
            records.iter().filter_map(|it| it.record.as_ref()).map(AuditRecord::from).collect();
        let has_more = items.len() > limit;
        items.truncate(limit);
        let next = items.last().filter(|_| has_more).map(|last| last.sequence.to_string());
        Ok(tonic::Response::new(Page { items, next }))
    };
    let about = "List audit records in order";
    Operation::new::<ask::AuditRecords, _, _, _, _>(
        "list_audit_records",
        Method::GET,
        "/v1/audit",
        about,
        read,
        |it| it,
    )
}

#[derive(Default)]
struct Records {
    watch: v1::WatchAuditRequest,
    limit: usize,
}

impl Ask<Records> for ask::AuditRecords {
    fn into_message(self) -> Result<Records, FieldError> {
        let (after_sequence, last) = (self.after.unwrap_or_default(), self.last.unwrap_or_default());
        let limit = self.limit.unwrap_or(AUDIT_RECORDS).clamp(1, AUDIT_RECORDS);
        Ok(Records { watch: v1::WatchAuditRequest { after_sequence, last, follow: false }, limit })
    }
}

fn done<Reply>(_: Reply) {}

fn whole<Document: for<'a> From<&'a Message>, Message>(rows: &[Message]) -> Page<Document> {
    page(rows, String::new())
}

fn page<Document: for<'a> From<&'a Message>, Message>(rows: &[Message], next: String) -> Page<Document> {
    Page { items: rows.iter().map(Document::from).collect(), next: some(next) }
}

fn some(token: String) -> Option<String> {
    Some(token).filter(|token| !token.is_empty())
}
