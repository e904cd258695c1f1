//! The admin gRPC service. Each resource has a module, and each RPC has a row in the table below.

mod apply;
mod approval;
pub mod audit;
mod backup;
pub(super) mod certificate;
mod check;
mod cluster;
mod consumer;
mod debug;
mod envelope;
pub mod finding;
mod grant;
mod identity;
mod job;
mod join_token;
mod key;
pub(super) mod lease;
mod ledger;
mod notification;
mod page;
mod policy;
mod resource;
mod revocation;
mod rotation;
mod schedule;
pub(super) mod secret;
pub mod status;
mod task;
mod task_receipt;
mod token;
mod usage;

use std::sync::Arc;

use api::v1;
use tonic::{Request, Response, Status};
use v1::admin_service_server::{AdminService, AdminServiceServer};

use super::{
    context::ServiceContext,
    stream::{self, Messages},
};
use crate::auth::permission::Action;

pub struct Service {
    context: Arc<ServiceContext>,
}

impl Service {
    pub const fn new(context: Arc<ServiceContext>) -> Self {
        Self { context }
    }

    pub fn mount(context: Arc<ServiceContext>) -> AdminServiceServer<Self> {
        AdminServiceServer::new(Self::new(context))
            .max_decoding_message_size(api::REQUEST_BYTES)
            .max_encoding_message_size(api::MESSAGE_BYTES)
    }
}

/// Each row names an RPC, its messages, the action that the caller's role must allow, and the handler.
macro_rules! service {
    (
        unary { $($call:ident($request:ident) -> $response:ident = $action:ident $function:path;)* }
        streams { $($stream:ident($stream_request:ident) -> $name:ident<$message:ident> = $needed:ident $fill:path;)* }
    ) => {
        #[tonic::async_trait]
        impl AdminService for Service {
            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let call = self.context.authorize(&request, Action::$action).await?;
                call.respond($function(&call, request.into_inner()).await)
            })*

            $(type $name = Messages<v1::$message>;

            async fn $stream(&self, request: Request<v1::$stream_request>) -> Result<Response<Self::$name>, Status> {
                let call = self.context.authorize(&request, Action::$needed).await?;
                stream::open(call, |call, sender| $fill(call, request.into_inner(), sender))
            })*
        }
    };
}

service! {
    unary {
        apply(ApplyRequest) -> ApplyResponse = Apply apply::apply;
        get_resource(GetResourceRequest) -> GetResourceResponse = Read resource::get;
        list_resources(ListResourcesRequest) -> ListResourcesResponse = Read resource::list;
        remove_resource(RemoveResourceRequest) -> RemoveResourceResponse = Remove resource::remove;
        release_credential(ReleaseCredentialRequest) -> ReleaseCredentialResponse = Remove resource::release;
        forget_old_servers(ForgetOldServersRequest) -> ForgetOldServersResponse = Remove resource::forget_old_servers;
        check(CheckRequest) -> CheckResponse = Check check::check;
        list_logins(ListLoginsRequest) -> ListLoginsResponse = Check check::list_logins;
        test_notification(TestNotificationRequest) -> TestNotificationResponse = TestNotification notification::test;

        pause_schedule(PauseScheduleRequest) -> PauseScheduleResponse = ControlSchedule schedule::pause;
        resume_schedule(ResumeScheduleRequest) -> ResumeScheduleResponse = ControlSchedule schedule::resume;
        trigger_schedule(TriggerScheduleRequest) -> TriggerScheduleResponse = ControlSchedule schedule::trigger;
        preview_schedule(PreviewScheduleRequest) -> PreviewScheduleResponse = Read schedule::preview;

        list_rotations(ListRotationsRequest) -> ListRotationsResponse = Read rotation::list;
        get_rotation(GetRotationRequest) -> GetRotationResponse = Read rotation::get;
        abort_rotation(AbortRotationRequest) -> AbortRotationResponse = ControlRotation rotation::abort;
        retry_rotation(RetryRotationRequest) -> RetryRotationResponse = ControlRotation rotation::retry;
        confirm_rotation(ConfirmRotationRequest) -> ConfirmRotationResponse = ControlRotation rotation::confirm;

        create_revocation(CreateRevocationRequest) -> CreateRevocationResponse = Revoke revocation::create;
        revoke_credentials(RevokeCredentialsRequest) -> CreateRevocationResponse = Revoke revocation::create_set;
        list_revocations(ListRevocationsRequest) -> ListRevocationsResponse = Read revocation::list;
        get_revocation(GetRevocationRequest) -> GetRevocationResponse = Read revocation::get;
        lift_revocation(LiftRevocationRequest) -> LiftRevocationResponse = Revoke revocation::lift;
        waive_receipt(WaiveReceiptRequest) -> WaiveReceiptResponse = WaiveReceipt revocation::waive;
        replay_consumer(ReplayConsumerRequest) -> ReplayConsumerResponse = ReplayConsumer consumer::replay;

        request_grant(RequestGrantRequest) -> RequestGrantResponse = RequestGrant grant::request;
        approve_grant(ApproveGrantRequest) -> ApproveGrantResponse = DecideGrant grant::approve;
        deny_grant(DenyGrantRequest) -> DenyGrantResponse = DecideGrant grant::deny;
        end_grant(EndGrantRequest) -> EndGrantResponse = EndGrant grant::end;
        reveal_grant(RevealGrantRequest) -> RevealGrantResponse = RequestGrant grant::reveal;
        review_grant(ReviewGrantRequest) -> ReviewGrantResponse = DecideGrant grant::review;
        get_grant(GetGrantRequest) -> GetGrantResponse = Read grant::get;
        list_grants(ListGrantsRequest) -> ListGrantsResponse = Read grant::list;
        seal_envelope(SealEnvelopeRequest) -> SealEnvelopeResponse = RequestGrant envelope::seal;
        print_envelope(PrintEnvelopeRequest) -> PrintEnvelopeResponse = RequestGrant envelope::print;
        drill_envelope(DrillEnvelopeRequest) -> DrillEnvelopeResponse = RequestGrant envelope::drill;

        issue_lease(IssueLeaseRequest) -> IssueLeaseResponse = Lease lease::issue;
        renew_lease(RenewLeaseRequest) -> RenewLeaseResponse = Lease lease::renew;
        end_leases(EndLeasesRequest) -> EndLeasesResponse = EndLease lease::end;
        list_leases(ListLeasesRequest) -> ListLeasesResponse = Read lease::list;

        start_task(StartTaskRequest) -> StartTaskResponse = Lease task::start;
        declare_task(DeclareTaskRequest) -> DeclareTaskResponse = DeclareTask task::declare;
        enter_step(EnterStepRequest) -> EnterStepResponse = Lease task::enter;
        list_tasks(ListTasksRequest) -> ListTasksResponse = Read task::list;
        get_task_receipt(GetTaskReceiptRequest) -> GetTaskReceiptResponse = ReadTaskReceipt task_receipt::get;
        list_task_receipts(ListTaskReceiptsRequest) -> ListTaskReceiptsResponse = ReadTaskReceipt task_receipt::list;
        get_task_calls(GetTaskCallsRequest) -> GetTaskCallsResponse = ReadTaskReceipt task_receipt::calls;

        start_job(StartJobRequest) -> StartJobResponse = RunJob job::start;
        renew_job(RenewJobRequest) -> RenewJobResponse = RunJob job::renew;
        end_job(EndJobRequest) -> EndJobResponse = EndJob job::end;
        list_jobs(ListJobsRequest) -> ListJobsResponse = ListJobs job::list;

        list_approvals(ListApprovalsRequest) -> ListApprovalsResponse = DecideApproval approval::list;
        approve_call(ApproveCallRequest) -> ApproveCallResponse = DecideApproval approval::approve;
        deny_call(DenyCallRequest) -> DenyCallResponse = DecideApproval approval::deny;

        lock_identity(LockIdentityRequest) -> LockIdentityResponse = ManageIdentity identity::lock;
        unlock_identity(UnlockIdentityRequest) -> UnlockIdentityResponse = ManageIdentity identity::unlock;
        review_identity(ReviewIdentityRequest) -> ReviewIdentityResponse = ManageIdentity identity::review;
        set_risk(SetRiskRequest) -> SetRiskResponse = ManageIdentity identity::set_risk;
        get_reach(GetReachRequest) -> GetReachResponse = Read usage::reach;
        suggest_template(SuggestTemplateRequest) -> SuggestTemplateResponse = Read usage::suggest;
        record_departure(RecordDepartureRequest) -> RecordDepartureResponse = ManageIdentity identity::record_departure;
        list_findings(ListFindingsRequest) -> ListFindingsResponse = Read finding::list;
        close_finding(CloseFindingRequest) -> CloseFindingResponse = ManageIdentity finding::close;
        simulate_policies(SimulatePoliciesRequest) -> SimulatePoliciesResponse = Read policy::simulate;

        issue_token(IssueTokenRequest) -> IssueTokenResponse = ManageTokens token::issue;
        list_tokens(ListTokensRequest) -> ListTokensResponse = ListTokens token::list;
        revoke_token(RevokeTokenRequest) -> RevokeTokenResponse = ManageTokens token::revoke;
        renew_token(RenewTokenRequest) -> RenewTokenResponse = RenewToken token::renew;

        verify_audit(VerifyAuditRequest) -> VerifyAuditResponse = ReadAudit audit::verify;
        get_secret(GetSecretRequest) -> GetSecretResponse = ReadSecret secret::get;
        get_status(GetStatusRequest) -> GetStatusResponse = Read status::get;
        get_cluster(GetClusterRequest) -> GetClusterResponse = Read cluster::get;
        transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse = ChangeCluster cluster::transfer_leader;
        permit_rejoin(PermitRejoinRequest) -> PermitRejoinResponse = ChangeCluster cluster::permit_rejoin;

        issue_certificate(IssueCertificateRequest) -> IssueCertificateResponse = ManageCertificates certificate::issue;
        list_certificates(ListCertificatesRequest) -> ListCertificatesResponse = ListCertificates certificate::list;
        revoke_certificate(RevokeCertificateRequest) -> RevokeCertificateResponse = ManageCertificates certificate::revoke;
        renew_certificate(RenewCertificateRequest) -> IssueCertificateResponse = RenewCertificate certificate::renew;

        get_key_status(GetKeyStatusRequest) -> GetKeyStatusResponse = Read key::status;
        rotate_data_key(RotateDataKeyRequest) -> RotateDataKeyResponse = ManageKeys key::rotate_data;
        rotate_root_key(RotateRootKeyRequest) -> RotateRootKeyResponse = ManageKeys key::rotate_root;
        rotate_signing_key(RotateSigningKeyRequest) -> RotateSigningKeyResponse = ManageKeys key::rotate_signing;
        get_authorities(GetAuthoritiesRequest) -> GetAuthoritiesResponse = RenewCertificate certificate::authorities;
        finish_root_key(FinishRootKeyRequest) -> FinishRootKeyResponse = ManageKeys key::finish_root;
        create_join_token(CreateJoinTokenRequest) -> CreateJoinTokenResponse = ChangeCluster join_token::create;
        list_join_tokens(ListJoinTokensRequest) -> ListJoinTokensResponse = ListTokens join_token::list;
        revoke_join_token(RevokeJoinTokenRequest) -> RevokeJoinTokenResponse = ChangeCluster join_token::revoke;
        promote_node(PromoteNodeRequest) -> PromoteNodeResponse = ChangeCluster cluster::promote;
        remove_node(RemoveNodeRequest) -> RemoveNodeResponse = ChangeCluster cluster::remove;
        get_ledger(GetLedgerRequest) -> GetLedgerResponse = ReadLedger ledger::head;
        confirm_restore(ConfirmRestoreRequest) -> ConfirmRestoreResponse = ConfirmRestore backup::confirm;
    }

    streams {
        collect_debug(CollectDebugRequest) -> CollectDebugStream<CollectDebugResponse> = CollectDebug debug::collect;
        save_snapshot(SaveSnapshotRequest) -> SaveSnapshotStream<SaveSnapshotResponse> = SaveBackup backup::save;
        watch_audit(WatchAuditRequest) -> WatchAuditStream<WatchAuditResponse> = ReadAudit audit::watch;
        watch_ledger(WatchLedgerRequest) -> WatchLedgerStream<WatchLedgerResponse> = ReadLedger ledger::watch;
    }
}

#[cfg(test)]
mod tests;
