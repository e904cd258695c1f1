//! One method per RPC of `AdminService`, except for the paginated lists, which are in `list`.

use tonic::Streaming;

use crate::{
    Client, Error,
    connection::{Effect, admin},
    proto::{self as v1, join_service_client::JoinServiceClient},
};

/// Calls the first of the named methods.
macro_rules! rpc {
    ($channel:ident, $request:ident, $name:ident $($other:ident)?) => {
        admin($channel).$name($request)
    };
}

macro_rules! calls {
    ($($(#[$doc:meta])* $effect:ident $name:ident $(= $rpc:ident)?: $request:ident -> $response:ty;)*) => {
        impl Client {$(
            $(#[$doc])*
            ///
            /// # Errors
            /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
            pub async fn $name(&self, request: v1::$request) -> Result<$response, Error> {
                self.call(Effect::$effect, request, |channel, request| async move {
                    rpc!(channel, request, $($rpc)? $name).await
                })
                .await
            }
        )*}
    };
}

calls! {
    /// Declares resources of any kind, or with `dry_run` returns what would change.
    Idempotent apply_resources = apply: ApplyRequest -> v1::ApplyResponse;
    /// Returns one resource.
    Read resource = get_resource: GetResourceRequest -> v1::GetResourceResponse;
    /// Returns a page of the resources of one kind.
    Read resources = list_resources: ListResourcesRequest -> v1::ListResourcesResponse;
    /// Stops managing a credential and leaves its login working.
    Once release_credential: ReleaseCredentialRequest -> v1::ReleaseCredentialResponse;
    /// Stops revoking a target's logins on the servers that it used before its address changed.
    Idempotent forget_old_servers: ForgetOldServersRequest -> v1::ForgetOldServersResponse;
    /// Checks a target as far as possible without changing anything there.
    Read check: CheckRequest -> v1::CheckResponse;
    /// Lists the logins at a target, each with its credential.
    Read list_logins: ListLoginsRequest -> v1::ListLoginsResponse;
    /// Sends a test message and returns the response.
    Once test_notification: TestNotificationRequest -> v1::TestNotificationResponse;
    /// Removes a resource that nothing depends on.
    Once remove_resource: RemoveResourceRequest -> v1::RemoveResourceResponse;

    /// Stops a schedule from starting rotations.
    Idempotent pause = pause_schedule: PauseScheduleRequest -> v1::PauseScheduleResponse;
    /// Resumes a paused schedule.
    Idempotent resume_schedule: ResumeScheduleRequest -> v1::ResumeScheduleResponse;
    /// Starts a rotation now.
    Once trigger_schedule: TriggerScheduleRequest -> v1::TriggerScheduleResponse;
    /// Returns the next fire times of a timing, or of a declared schedule.
    Read preview = preview_schedule: PreviewScheduleRequest -> v1::PreviewScheduleResponse;

    /// Returns one rotation.
    Read get_rotation: GetRotationRequest -> v1::GetRotationResponse;
    /// Rolls a rotation back to the old version.
    Once abort_rotation: AbortRotationRequest -> v1::AbortRotationResponse;
    /// Resumes a quarantined rotation.
    Once retry_rotation: RetryRotationRequest -> v1::RetryRotationResponse;
    /// Confirms the manual step that a rotation waits for.
    Once confirm_rotation: ConfirmRotationRequest -> v1::ConfirmRotationResponse;

    /// Revokes a version, credential, identity or grant. Success means that a quorum has committed the revocation.
    Once create_revocation: CreateRevocationRequest -> v1::CreateRevocationResponse;
    /// Revokes all versions of several credentials at once.
    Once revoke_credentials: RevokeCredentialsRequest -> v1::CreateRevocationResponse;
    /// Returns one revocation, with its receipts and the evidence from the target.
    Read get_revocation: GetRevocationRequest -> v1::GetRevocationResponse;
    /// Lifts a hold.
    Once lift_revocation: LiftRevocationRequest -> v1::LiftRevocationResponse;
    /// Stops waiting for a consumer's receipt of one event, or of all outstanding ones.
    Idempotent waive = waive_receipt: WaiveReceiptRequest -> v1::WaiveReceiptResponse;
    /// Resends the events after a revision to a consumer's webhook. Every node must support feature level 2.
    Once replay_consumer: ReplayConsumerRequest -> v1::ReplayConsumerResponse;

    /// Requests break-glass access.
    Once request_grant: RequestGrantRequest -> v1::RequestGrantResponse;
    /// Approves someone else's request.
    Once approve_grant: ApproveGrantRequest -> v1::ApproveGrantResponse;
    /// Denies a request.
    Once deny_grant: DenyGrantRequest -> v1::DenyGrantResponse;
    /// Ends a grant before it expires.
    Once end_grant: EndGrantRequest -> v1::EndGrantResponse;
    /// Returns the secret, once and only to the requester.
    Once reveal_grant: RevealGrantRequest -> v1::RevealGrantResponse;
    /// Records the review of an ended grant by someone other than its holder.
    Once review_grant: ReviewGrantRequest -> v1::ReviewGrantResponse;
    /// Returns one grant.
    Read get_grant: GetGrantRequest -> v1::GetGrantResponse;
    /// Requests an envelope, which someone else must approve like any other grant.
    Once seal_envelope: SealEnvelopeRequest -> v1::SealEnvelopeResponse;
    /// Returns an envelope's text, with each share encrypted to its holder.
    Once print_envelope: PrintEnvelopeRequest -> v1::PrintEnvelopeResponse;
    /// Checks the holders' proof, tests the login and records the drill.
    Once drill_envelope: DrillEnvelopeRequest -> v1::DrillEnvelopeResponse;

    /// Issues a token. Its secret is returned only here.
    Once create_token = issue_token: IssueTokenRequest -> v1::IssueTokenResponse;
    /// Issues a temporary login for a task, and returns once it works.
    Once issue_lease: IssueLeaseRequest -> v1::IssueLeaseResponse;
    /// Extends a lease, if it would still be issued now.
    Idempotent renew_lease: RenewLeaseRequest -> v1::RenewLeaseResponse;
    /// Revokes one lease, or the leases of a task, a task step or an identity.
    Idempotent end_leases: EndLeasesRequest -> v1::EndLeasesResponse;
    /// Lists leases, newest first.
    Read list_leases: ListLeasesRequest -> v1::ListLeasesResponse;

    /// Starts a task with steps, or delegates part of one to another identity.
    Once start_task: StartTaskRequest -> v1::StartTaskResponse;
    /// Declares a task for another identity, which then only enters its steps.
    Once declare_task: DeclareTaskRequest -> v1::DeclareTaskResponse;
    /// Ends a task's current step and returns the logins of the next. Repeating the call issues new logins.
    Idempotent enter_step: EnterStepRequest -> v1::EnterStepResponse;
    /// Lists the tasks that have steps, ordered by name.
    Read list_tasks: ListTasksRequest -> v1::ListTasksResponse;
    /// Returns the signed receipt of one run of a task.
    Read get_task_receipt: GetTaskReceiptRequest -> v1::GetTaskReceiptResponse;
    /// Returns a page of the task receipts of one identity, newest first.
    Read list_task_receipts: ListTaskReceiptsRequest -> v1::ListTaskReceiptsResponse;
    /// Returns the calls that one run of a task made through gates.
    Read get_task_calls: GetTaskCallsRequest -> v1::GetTaskCallsResponse;

    /// Makes rotations wait for a job of this client's consumer. Repeating the call renews the job.
    Idempotent start_job: StartJobRequest -> v1::StartJobResponse;
    /// Reports that a job is still running.
    Idempotent renew_job: RenewJobRequest -> v1::RenewJobResponse;
    /// Ends a job.
    Once end_job: EndJobRequest -> v1::EndJobResponse;
    /// Lists running jobs, ordered by credential and name.
    Read list_jobs: ListJobsRequest -> v1::ListJobsResponse;

    /// Lists the gate calls that are waiting for approval, approved or denied.
    Read list_approvals: ListApprovalsRequest -> v1::ListApprovalsResponse;
    /// Approves a call, so that it passes the gate once when it is repeated.
    Once approve_call: ApproveCallRequest -> v1::ApproveCallResponse;
    /// Denies a call, or withdraws an approval that has not been used yet.
    Once deny_call: DenyCallRequest -> v1::DenyCallResponse;

    /// Revokes all access of an identity and refuses new access.
    Once lock_identity: LockIdentityRequest -> v1::LockIdentityResponse;
    /// Lifts the lock of an identity; its credentials get new values.
    Once unlock_identity: UnlockIdentityRequest -> v1::UnlockIdentityResponse;
    /// Records a review of an identity and the date of the next one.
    Idempotent review_identity: ReviewIdentityRequest -> v1::ReviewIdentityResponse;
    /// Sets an identity's risk level, for use in policies.
    Idempotent set_risk: SetRiskRequest -> v1::SetRiskResponse;
    /// Returns the rights that an identity is granted, compared with those it has used.
    Read get_reach: GetReachRequest -> v1::GetReachResponse;
    /// Suggests a template with only the rights that were used.
    Read suggest_template: SuggestTemplateRequest -> v1::SuggestTemplateResponse;
    /// Records that an owner has left or returned.
    Idempotent record_departure: RecordDepartureRequest -> v1::RecordDepartureResponse;
    /// Lists the current problems that need a person.
    Read list_findings: ListFindingsRequest -> v1::ListFindingsResponse;
    /// Closes a finding that someone has reviewed.
    Once close_finding: CloseFindingRequest -> v1::CloseFindingResponse;
    /// Returns the requests that the given policies would decide differently.
    Read simulate_policies: SimulatePoliciesRequest -> v1::SimulatePoliciesResponse;

    /// Revokes a token.
    Once revoke_token: RevokeTokenRequest -> v1::RevokeTokenResponse;

    /// Streams audit records; with `follow`, new ones too as they are committed.
    Read watch_audit: WatchAuditRequest -> Streaming<v1::WatchAuditResponse>;
    /// Verifies the hash chain of the audit records.
    Read verify_audit: VerifyAuditRequest -> v1::VerifyAuditResponse;

    /// Returns the current value of a credential from the `builtin` store.
    Read get_secret: GetSecretRequest -> v1::GetSecretResponse;

    /// Returns a summary of what needs attention.
    Read get_status: GetStatusRequest -> v1::GetStatusResponse;
    /// Returns the nodes and their replication progress.
    Read get_cluster: GetClusterRequest -> v1::GetClusterResponse;
    /// Streams the debug bundle of the responding node, file by file.
    Read collect_debug: CollectDebugRequest -> Streaming<v1::CollectDebugResponse>;
    /// Transfers leadership to a voter, and returns once that voter is the leader.
    Idempotent transfer_leader: TransferLeaderRequest -> v1::TransferLeaderResponse;
    /// Lets a node rejoin as a learner, which does not vote until an operator promotes it.
    Once permit_rejoin: PermitRejoinRequest -> v1::PermitRejoinResponse;

    /// Issues a client certificate for a certificate signing request.
    Once issue_certificate: IssueCertificateRequest -> v1::IssueCertificateResponse;
    /// Extends this client's consumer token, if it is in the last third of its lifetime.
    Idempotent renew_token: RenewTokenRequest -> v1::RenewTokenResponse;
    /// Renews the certificate that this client presents, for a certificate signing request.
    Once renew_certificate: RenewCertificateRequest -> v1::IssueCertificateResponse;
    /// Revokes a certificate, or a node, permanently.
    Idempotent revoke_certificate: RevokeCertificateRequest -> v1::RevokeCertificateResponse;
    /// Returns the data keys and root keys, and which nodes hold them.
    Read get_key_status: GetKeyStatusRequest -> v1::GetKeyStatusResponse;
    /// Creates a new data key, with which everything is then re-encrypted.
    Once rotate_data_key: RotateDataKeyRequest -> v1::RotateDataKeyResponse;
    /// Wraps the data keys with the next root key.
    Once rotate_root_key: RotateRootKeyRequest -> v1::RotateRootKeyResponse;
    /// Replaces the RSA key that signs tokens for partners.
    Once rotate_signing_key: RotateSigningKeyRequest -> v1::RotateSigningKeyResponse;
    /// Returns the certificate authorities, and whether this client must renew its certificate.
    Read get_authorities: GetAuthoritiesRequest -> v1::GetAuthoritiesResponse;
    /// Completes the rotation of a root key.
    Once finish_root_key: FinishRootKeyRequest -> v1::FinishRootKeyResponse;
    /// Creates a token with which one new node can join. Its secret is returned only here.
    Once create_join_token: CreateJoinTokenRequest -> v1::CreateJoinTokenResponse;
    /// Lists all join tokens, without their secrets.
    Read list_join_tokens: ListJoinTokensRequest -> v1::ListJoinTokensResponse;
    /// Revokes a join token.
    Once revoke_join_token: RevokeJoinTokenRequest -> v1::RevokeJoinTokenResponse;
    /// Promotes a learner, and returns once it is a voter.
    Idempotent promote_node: PromoteNodeRequest -> v1::PromoteNodeResponse;
    /// Removes a node permanently, and returns when the new membership is committed.
    Idempotent remove_node: RemoveNodeRequest -> v1::RemoveNodeResponse;
    /// Streams a backup of the state, in the format of the backup file.
    Once save_snapshot: SaveSnapshotRequest -> Streaming<v1::SaveSnapshotResponse>;
    /// Resumes schedules after the state was restored from a backup.
    Once confirm_restore: ConfirmRestoreRequest -> v1::ConfirmRestoreResponse;
    /// Streams entries of the ledger; with `follow`, new ones too as they are committed.
    Read watch_ledger: WatchLedgerRequest -> Streaming<v1::WatchLedgerResponse>;
    /// Returns the head of the ledger.
    Read get_ledger: GetLedgerRequest -> v1::GetLedgerResponse;
}

impl Client {
    /// Issues an admin token to a holder of the root key.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn recover(&self, request: v1::RecoverRequest) -> Result<v1::RecoverResponse, Error> {
        self.call(Effect::Idempotent, request, |channel, request| async move {
            JoinServiceClient::new(channel).recover(request).await
        })
        .await
    }

    /// Joins a new node to the cluster. Repeating the call for the same storage returns the same node id.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn join(&self, request: v1::JoinRequest) -> Result<v1::JoinResponse, Error> {
        self.call(Effect::Idempotent, request, |channel, request| async move {
            JoinServiceClient::new(channel).join(request).await
        })
        .await
    }
}
