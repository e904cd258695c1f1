//! Programs that were written for a released client go on compiling. This file uses every public item as such a
//! program does, so it is only ever added to: what stands here never changes and never goes.
//!
//! Requests, and what a feed hands out, are made by naming each of their fields: one field more would break that. The
//! other messages may get further fields. Those that nodes send each other are not for programs.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::{error::Error as StdError, fmt::Debug, ops::RangeInclusive, time::Duration};

use client::{
    CertificateProblem, Client, ClientCertificate, Error, Options, OptionsError, Probe, Progress,
    ReceiptStage, Refused, RevocationSet, Standing, SubscribeOptions, Subscriber, Update, v1,
};
use futures::{Stream, StreamExt as _, stream};
use tonic::{Request, Response, Status};

macro_rules! by_each_field {
    ($($message:ident { $($field:ident)* })*) => {$(
        const _: fn() -> v1::$message = || v1::$message { $($field: Default::default()),* };
    )*};
}

by_each_field! {
    Identity { name owner purpose workload environment review_by_ms }
    Target { name provider params admin_password secrets break_glass_roles has_admin_password }
    SecretPolicy { length alphabet }
    Store { name kind params access has_access }
    Credential { name identity target strategy usernames stores workloads shared adopt_password current_version versions rotation }
    Placement { store path }
    SharedException { owner reason ends_ms }
    Schedule { name credential timing jitter_ms misfire policy paused_reason paused next_ms last_ms }
    Timing { every_ms phase_ms cron time_zone }
    RotationPolicy { overlap_max_ms on_overlap_end ack_within_ms max_attempts step_timeout_ms }
    Consumer { name owner subscription required since_revision delivered_up_to received_up_to enforced_up_to outstanding oldest_outstanding_ms last_answer_ms overdue }
    Subscription { all credentials targets }
}

#[test]
fn a_target_hides_its_password() {
    let target = v1::Target { name: "orders".into(), admin_password: "hunter2".into(), ..Default::default() };
    let text = format!("{:?}", v1::Resource::from(target));
    assert!(text.contains("orders") && !text.contains("hunter2"), "{text}");
}

#[test]
fn a_client_is_set_up_by_fields_and_by_methods() {
    let by_methods: Options = Options::new(["https://node-1:7800", "https://node-2:7800"])
        .token("let-me-in".into())
        .ca("a certificate")
        .certificate(String::from("a certificate"), "a key".into());
    let Options { addresses, token, ca, certificate, server_name, .. } = by_methods;
    let Options { timeout, connect_timeout, insecure_plaintext, .. } = Options::new([""]);
    let own: ClientCertificate = certificate.unwrap();
    let ClientCertificate { certificate, key } = own;
    let by_fields = Options {
        addresses: Vec::<String>::clone(&addresses),
        token,
        ca: Option::<String>::clone(&ca),
        certificate: Some(ClientCertificate { certificate, key }),
        server_name: Option::<String>::clone(&server_name),
        timeout: Duration::max(timeout, Duration::from_secs(1)),
        connect_timeout: Duration::min(connect_timeout, Duration::from_secs(1)),
        insecure_plaintext: !insecure_plaintext,
    };
    let refused: Result<Client, Error> = Client::connect(by_fields);
    assert!(matches!(refused, Err(Error::Options(OptionsError::Ca { .. }))));
}

#[test]
fn errors_are_told_apart() {
    const TRANSIENT: fn(&Error) -> bool = Error::is_transient;
    let refused = Refused { code: "a".to_owned(), message: "b".to_owned(), remedy: String::new() };
    assert_eq!(refused.to_string(), "b");
    let error = Error::Refused(refused);
    assert_eq!(Error::refused(&error).map(|refused: &Refused| refused.code.as_str()), Some("a"));
    assert!(!TRANSIENT(&error) && error.source().is_none());
    assert!(!told(error).is_empty());
    assert!(told(Error::from(OptionsError::NoAddress)).contains("address"));
    assert!(CertificateProblem::Expired.is_of_the_client());
}

const fn in_constants(error: &Error, problem: CertificateProblem, set: &RevocationSet) -> (bool, bool, u64) {
    (error.refused().is_some() && error.is_transient(), problem.is_of_the_client(), set.complete_up_to())
}

fn told(error: Error) -> String {
    match error {
        Error::Refused(refused)
        | Error::Unauthenticated(refused)
        | Error::PermissionDenied(refused)
        | Error::NoLeader(refused) => {
            let Refused { code, message, remedy }: Refused = refused;
            [code, message, remedy].concat()
        }
        Error::Unreachable { tried } => Vec::<(String, String)>::len(&tried).to_string(),
        Error::Certificate { address, problem } => address + told_of_certificate(problem),
        Error::Unknown { message } | Error::Failed { message } => message,
        Error::Gap { revision, previous, held } => u64::max(revision, u64::max(previous, held)).to_string(),
        Error::Options(problem) => match problem {
            OptionsError::NoAddress | OptionsError::Token => problem.to_string(),
            OptionsError::Address { address }
            | OptionsError::Plaintext { address }
            | OptionsError::NoCa { address } => address,
            OptionsError::Ca { source } | OptionsError::Certificate { source } => source.to_string(),
        },
    }
}

const fn told_of_certificate(problem: CertificateProblem) -> &'static str {
    match problem {
        CertificateProblem::Wanted => "wanted",
        CertificateProblem::Expired => "expired",
        CertificateProblem::Revoked => "revoked",
        CertificateProblem::NotAccepted => "not accepted",
        CertificateProblem::ServerUnknown => "server unknown",
        CertificateProblem::ServerName => "server name",
        CertificateProblem::ServerExpired => "server expired",
        CertificateProblem::ServerUnusable => "server unusable",
    }
}

#[test]
fn what_is_revoked_is_known_without_a_call() {
    let mut set: RevocationSet = RevocationSet::new();
    assert_eq!(set, RevocationSet::default());
    let listed = v1::VersionStanding { credential: "db".to_owned(), version: 2, state: "active".to_owned() };
    let snapshot = v1::Snapshot { revision: 4, versions: vec![listed] };
    set.observe(&Update::Snapshot(snapshot));
    set.observe(&Update::Event(v1::Event { revision: 5, grant: "bg-1".to_owned(), ..Default::default() }));
    set.observe(&Update::CaughtUp { revision: 6, at_ms: 0 });
    let revoked: Vec<(&str, u32)> = set.revoked().collect();
    assert!(revoked.is_empty() && set.is_revoked("db", 1) && !set.has_ended("bg-1"));
    assert_eq!(u64::max(set.complete_up_to(), 0), 6);
    let word = match set.standing("db", 2) {
        Standing::Active => "active",
        Standing::Tainted => "tainted",
        Standing::Held => "held",
        Standing::Revoked => "revoked",
        Standing::Unknown => "unknown",
    };
    assert_eq!(word, "active");
}

#[tokio::test]
async fn a_feed_is_followed() {
    let client: Client = Client::connect(Options::new(vec![String::from("http://127.0.0.1:1")])).unwrap();
    let options = SubscribeOptions {
        after: 0_u64,
        heartbeat: Duration::from_secs(1),
        consumer: Some(String::new()),
        all: false,
        patience: Some(Duration::ZERO),
    };
    assert!(SubscribeOptions::default().patience.is_none());
    let mut feed: Subscriber = client.subscribe(options.clone());
    let progress: Progress = feed.progress();
    let next: Result<Update, Error> = feed.next().await;
    assert!(matches!(next, Err(Error::Unreachable { .. })));
    let answered: Result<u64, Error> = feed.acknowledge(ReceiptStage::Enforced, [1..=2]).await;
    assert!(answered.is_err());
    let counts: [u64; 4] =
        [progress.position(), progress.duplicates(), progress.gaps(), progress.connections()];
    assert_eq!((counts, progress.staleness() < Duration::from_secs(60)), ([0; 4], true));
    let mut stream = Box::pin(streamed(client.subscribe(options)));
    assert!(stream.next().await.unwrap().is_err() && stream.next().await.is_none());
}

fn streamed(feed: Subscriber) -> impl Stream<Item = Result<Update, Error>> + Send {
    feed.into_stream()
}

/// Compiled and never run: what a consumer does with an update.
async fn act(update: Update, client: &Client) -> Result<u64, Error> {
    let ranges: Vec<RangeInclusive<u64>> = match update {
        Update::Snapshot(v1::Snapshot { revision, versions: _ }) => vec![1..=revision],
        Update::CaughtUp { revision, at_ms } => vec![u64::min(revision, at_ms)..=revision],
        Update::Event(event) => match event.kind() {
            v1::EventKind::Unspecified => Vec::new(),
            v1::EventKind::CredentialRotated
            | v1::EventKind::CredentialRevoked
            | v1::EventKind::CredentialRestored
            | v1::EventKind::HoldLifted
            | v1::EventKind::GrantEnded => vec![event.revision..=event.revision],
        },
    };
    let stage = match v1::AcknowledgeRequest::default().stage() {
        v1::ReceiptStage::Unspecified | v1::ReceiptStage::Received => ReceiptStage::Received,
        v1::ReceiptStage::Enforced => ReceiptStage::Enforced,
        v1::ReceiptStage::Failed => ReceiptStage::Failed,
    };
    client.acknowledge(stage, ranges, "a detail").await
}

#[test]
fn every_type_can_be_kept_sent_and_shown() {
    fn is<T: Debug + Send + Sync + 'static>() {}
    fn is_kept<T: Clone + Debug + Send + Sync + 'static>() {}
    fn is_value<T: Copy + Eq + Debug + Send + Sync + 'static>() {}
    fn is_error<T: StdError + Send + Sync + 'static>() {}
    is::<Subscriber>();
    is_kept::<Client>();
    is_kept::<Options>();
    is_kept::<ClientCertificate>();
    is_kept::<SubscribeOptions>();
    is_kept::<Progress>();
    is_kept::<RevocationSet>();
    is_kept::<Update>();
    is_value::<Standing>();
    is_value::<Probe>();
    is_value::<ReceiptStage>();
    is_error::<Error>();
    is_error::<Refused>();
    is_error::<OptionsError>();
    is_value::<CertificateProblem>();
    is_error::<CertificateProblem>();
    let _ = (in_constants, act, calls, by_hand, messages::KINDS);
    let _ = v1::feed_service_server::FeedServiceServer::new(Played);
}

/// Compiled and never run: every call, with its request and its answer.
async fn calls(client: &Client) -> Result<(), Error> {
    macro_rules! calls {
        ($($call:ident($request:ident) -> $answer:ty;)*) => {$(
            let _: $answer = client.$call(v1::$request::default()).await?;
        )*};
    }
    calls! {
        apply(ApplyRequest) -> v1::ApplyResponse;
        get_resource(GetResourceRequest) -> v1::GetResourceResponse;
        list_resources(ListResourcesRequest) -> v1::ListResourcesResponse;
        remove_resource(RemoveResourceRequest) -> v1::RemoveResourceResponse;
        pause_schedule(PauseScheduleRequest) -> v1::PauseScheduleResponse;
        resume_schedule(ResumeScheduleRequest) -> v1::ResumeScheduleResponse;
        trigger_schedule(TriggerScheduleRequest) -> v1::TriggerScheduleResponse;
        preview_schedule(PreviewScheduleRequest) -> v1::PreviewScheduleResponse;
        list_rotations(ListRotationsRequest) -> v1::ListRotationsResponse;
        get_rotation(GetRotationRequest) -> v1::GetRotationResponse;
        abort_rotation(AbortRotationRequest) -> v1::AbortRotationResponse;
        retry_rotation(RetryRotationRequest) -> v1::RetryRotationResponse;
        create_revocation(CreateRevocationRequest) -> v1::CreateRevocationResponse;
        list_revocations(ListRevocationsRequest) -> v1::ListRevocationsResponse;
        get_revocation(GetRevocationRequest) -> v1::GetRevocationResponse;
        lift_revocation(LiftRevocationRequest) -> v1::LiftRevocationResponse;
        waive_receipt(WaiveReceiptRequest) -> v1::WaiveReceiptResponse;
        request_grant(RequestGrantRequest) -> v1::RequestGrantResponse;
        approve_grant(ApproveGrantRequest) -> v1::ApproveGrantResponse;
        deny_grant(DenyGrantRequest) -> v1::DenyGrantResponse;
        end_grant(EndGrantRequest) -> v1::EndGrantResponse;
        reveal_grant(RevealGrantRequest) -> v1::RevealGrantResponse;
        review_grant(ReviewGrantRequest) -> v1::ReviewGrantResponse;
        get_grant(GetGrantRequest) -> v1::GetGrantResponse;
        list_grants(ListGrantsRequest) -> v1::ListGrantsResponse;
        issue_token(IssueTokenRequest) -> v1::IssueTokenResponse;
        list_tokens(ListTokensRequest) -> v1::ListTokensResponse;
        revoke_token(RevokeTokenRequest) -> v1::RevokeTokenResponse;
        watch_audit(WatchAuditRequest) -> tonic::Streaming<v1::WatchAuditResponse>;
        verify_audit(VerifyAuditRequest) -> v1::VerifyAuditResponse;
        get_secret(GetSecretRequest) -> v1::GetSecretResponse;
        get_status(GetStatusRequest) -> v1::GetStatusResponse;
        get_cluster(GetClusterRequest) -> v1::GetClusterResponse;
        collect_debug(CollectDebugRequest) -> tonic::Streaming<v1::CollectDebugResponse>;
        transfer_leader(TransferLeaderRequest) -> v1::TransferLeaderResponse;
        permit_rejoin(PermitRejoinRequest) -> v1::PermitRejoinResponse;
        issue_certificate(IssueCertificateRequest) -> v1::IssueCertificateResponse;
        list_certificates(ListCertificatesRequest) -> v1::ListCertificatesResponse;
        revoke_certificate(RevokeCertificateRequest) -> v1::RevokeCertificateResponse;
        get_key_status(GetKeyStatusRequest) -> v1::GetKeyStatusResponse;
        rotate_data_key(RotateDataKeyRequest) -> v1::RotateDataKeyResponse;
        rotate_root_key(RotateRootKeyRequest) -> v1::RotateRootKeyResponse;
        finish_root_key(FinishRootKeyRequest) -> v1::FinishRootKeyResponse;
        create_join_token(CreateJoinTokenRequest) -> v1::CreateJoinTokenResponse;
        list_join_tokens(ListJoinTokensRequest) -> v1::ListJoinTokensResponse;
        revoke_join_token(RevokeJoinTokenRequest) -> v1::RevokeJoinTokenResponse;
        promote_node(PromoteNodeRequest) -> v1::PromoteNodeResponse;
        remove_node(RemoveNodeRequest) -> v1::RemoveNodeResponse;
        save_snapshot(SaveSnapshotRequest) -> tonic::Streaming<v1::SaveSnapshotResponse>;
        confirm_restore(ConfirmRestoreRequest) -> v1::ConfirmRestoreResponse;
        watch_ledger(WatchLedgerRequest) -> tonic::Streaming<v1::WatchLedgerResponse>;
        get_ledger(GetLedgerRequest) -> v1::GetLedgerResponse; join(JoinRequest) -> v1::JoinResponse;
    }
    for probe in [Probe::Live, Probe::Ready] {
        let _: Vec<String> = client.health(probe).await?;
    }
    Ok(())
}

/// Compiled and never run: the protocol without the client around it.
async fn by_hand(channel: tonic::transport::Channel) -> Result<(), Status> {
    let mut admin = v1::admin_service_client::AdminServiceClient::new(channel.clone());
    let _: Vec<v1::Token> = admin.list_tokens(v1::ListTokensRequest {}).await?.into_inner().tokens;
    let request = Request::new(v1::ListCertificatesRequest {});
    let _: Vec<v1::Certificate> = admin.list_certificates(request).await?.into_inner().certificates;
    let mut feed = v1::feed_service_client::FeedServiceClient::new(channel.clone());
    let _: tonic::Streaming<v1::WatchResponse> = feed.watch(v1::WatchRequest::default()).await?.into_inner();
    let mut join = v1::join_service_client::JoinServiceClient::new(channel);
    let _: Response<v1::JoinResponse> = join.join(v1::JoinRequest::default()).await?;
    Ok(())
}

/// A feed of a program's own, as its tests play one.
struct Played;

#[tonic::async_trait]
impl v1::feed_service_server::FeedService for Played {
    type WatchStream = stream::Empty<Result<v1::WatchResponse, Status>>;

    async fn watch(&self, _: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Ok(Response::new(stream::empty()))
    }

    async fn acknowledge(
        &self,
        _: Request<v1::AcknowledgeRequest>,
    ) -> Result<Response<v1::AcknowledgeResponse>, Status> {
        Ok(Response::new(v1::AcknowledgeResponse::default()))
    }
}

/// The messages, with the types of their fields.
mod messages {
    use std::collections::BTreeMap;

    use client::v1::*;

    /// Made by naming each field.
    macro_rules! made_whole {
        ($($message:ident { $($field:ident: $type:ty),* $(,)? })*) => {$(
            const _: fn($($type),*) -> $message = |$($field),*| $message { $($field),* };
        )*};
    }

    /// Made with a rest that takes its defaults, and read field by field.
    macro_rules! made_with_defaults {
        ($($message:ident { $($field:ident: $type:ty),* $(,)? })*) => {$(
            #[allow(clippy::needless_update, unused_variables, reason = "there may be more fields, and there may be none")]
            const _: fn($message) -> $message = |it| {
                $(let $field: $type = it.$field;)*
                $message { $($field,)* ..Default::default() }
            };
        )*};
    }

    made_whole! {
        WatchRequest { after_revision: u64, heartbeat_ms: u64, consumer: String, all: bool }
        WatchResponse { message: Option<watch_response::Message> }
        Snapshot { revision: u64, versions: Vec<VersionStanding> }
        VersionStanding { credential: String, version: u32, state: String }
        Heartbeat { revision: u64, at_ms: u64 }
        AcknowledgeRequest { stage: i32, ranges: Vec<RevisionRange>, detail: String }
        RevisionRange { first: u64, last: u64 } Resource { kind: Option<resource::Kind> }
        ApplyRequest { resources: Vec<Resource>, dry_run: bool, brief: bool }
        GetResourceRequest { kind: i32, name: String }
        ListResourcesRequest { kind: i32, page_size: u32, page_token: String }
        RemoveResourceRequest { kind: i32, name: String }
        PauseScheduleRequest { name: String, reason: String } ResumeScheduleRequest { name: String }
        TriggerScheduleRequest { name: String }
        PreviewScheduleRequest { timing: Option<Timing>, count: u32, after_ms: u64 }
        ListRotationsRequest { credential: String, open_only: bool, limit: u32 }
        GetRotationRequest { id: String } AbortRotationRequest { id: String, reason: String }
        RetryRotationRequest { id: String }
        RevocationSubject { subject: Option<revocation_subject::Subject> }
        VersionRef { credential: String, version: u32 }
        CreateRevocationRequest { subject: Option<RevocationSubject>, reason_code: String, reason: String,
            ack_within_ms: u64 }
        ListRevocationsRequest { limit: u32 } GetRevocationRequest { id: String }
        LiftRevocationRequest { id: String, reason: String }
        WaiveReceiptRequest { consumer: String, revision: u64, reason: String }
        RequestGrantRequest { target: String, role: String, duration_ms: u64, ticket: String,
            reason: String }
        ApproveGrantRequest { id: String } DenyGrantRequest { id: String, reason: String }
        EndGrantRequest { id: String, reason: String } RevealGrantRequest { id: String }
        ReviewGrantRequest { id: String, note: String } GetGrantRequest { id: String }
        ListGrantsRequest { open_only: bool, limit: u32 }
        IssueTokenRequest { name: String, principal: String, role: String, consumer: String, ttl_ms: u64 }
        ListTokensRequest {} RevokeTokenRequest { name: String, reason: String }
        WatchAuditRequest { after_sequence: u64, last: u32, follow: bool } VerifyAuditRequest {}
        GetSecretRequest { credential: String } GetStatusRequest {} GetClusterRequest {}
        CollectDebugRequest { reason: String } TransferLeaderRequest { node: u64, reason: String }
        PermitRejoinRequest { node: u64, reason: String } GetKeyStatusRequest {}
        RotateDataKeyRequest { reason: String } RotateRootKeyRequest { reason: String }
        FinishRootKeyRequest { reason: String }
        IssueCertificateRequest { name: String, request_pem: String, ttl_ms: u64 }
        ListCertificatesRequest {}
        RevokeCertificateRequest { party: Option<revoke_certificate_request::Party>, reason_code: String,
            reason: String }
        CreateJoinTokenRequest { name: String, ttl_ms: u64, reason: String } ListJoinTokensRequest {}
        RevokeJoinTokenRequest { name: String, reason: String }
        PromoteNodeRequest { node: u64, reason: String } RemoveNodeRequest { node: u64, reason: String }
        SaveSnapshotRequest { reason: String } ConfirmRestoreRequest { reason: String }
        WatchLedgerRequest { after: u64, follow: bool } GetLedgerRequest {}
        JoinRequest { nonce: Vec<u8>, storage: Vec<u8>, peer_address: String, learner: bool, token: String,
            token_proof: Vec<u8>, proof: Vec<u8> }
    }

    made_with_defaults! {
        Event { revision: u64, previous_revision: u64, at_ms: u64, kind: i32, credential: String,
            version: u32, grant: String, target: String, reason_code: String, revocation: String,
            deadline_ms: u64 }
        AcknowledgeResponse { enforced_up_to: u64 }
        Identity { name: String, owner: String, purpose: String, workload: String, environment: String,
            review_by_ms: u64 }
        Target { name: String, provider: String, params: BTreeMap<String, String>, admin_password: String,
            secrets: Option<SecretPolicy>, break_glass_roles: Vec<String>, has_admin_password: bool }
        SecretPolicy { length: u32, alphabet: String }
        Store { name: String, kind: String, params: BTreeMap<String, String>, access: BTreeMap<String,
            String>, has_access: bool }
        Credential { name: String, identity: String, target: String, strategy: String,
            usernames: Vec<String>, stores: Vec<Placement>, workloads: Vec<String>,
            shared: Option<SharedException>, adopt_password: String, current_version: u32,
            versions: Vec<Version>, rotation: String }
        Placement { store: String, path: String }
        SharedException { owner: String, reason: String, ends_ms: u64 }
        Version { number: u32, state: String, username: String, created_ms: u64, verified_ms: u64,
            revoked_ms: u64, refused_ms: u64, look: Option<Look> }
        Look { found: String, at_ms: u64, note: String }
        Schedule { name: String, credential: String, timing: Option<Timing>, jitter_ms: u64,
            misfire: String, policy: Option<RotationPolicy>, paused_reason: String, paused: bool,
            next_ms: u64, last_ms: u64 }
        Timing { every_ms: u64, phase_ms: u64, cron: String, time_zone: String }
        RotationPolicy { overlap_max_ms: u64, on_overlap_end: String, ack_within_ms: u64, max_attempts: u32,
            step_timeout_ms: u64 }
        Consumer { name: String, owner: String, subscription: Option<Subscription>, required: bool,
            since_revision: u64, delivered_up_to: u64, received_up_to: u64, enforced_up_to: u64,
            outstanding: u64, oldest_outstanding_ms: u64, last_answer_ms: u64, overdue: u64 }
        Subscription { all: bool, credentials: Vec<String>, targets: Vec<String> }
        ApplyResponse { changes: Vec<ResourceChange> }
        ResourceChange { kind: i32, name: String, action: i32, before: Option<Resource>,
            after: Option<Resource>, next: Vec<FireTime>, secret_changed: bool }
        GetResourceResponse { resource: Option<Resource> }
        ListResourcesResponse { resources: Vec<Resource>, next_page_token: String }
        RemoveResourceResponse {} PauseScheduleResponse {} ResumeScheduleResponse {}
        TriggerScheduleResponse { rotation: String } PreviewScheduleResponse { next: Vec<FireTime> }
        FireTime { at_ms: u64, local: String, note: String }
        Rotation { id: String, credential: String, cause: String, schedule: String, due_ms: u64,
            from_version: u32, to_version: u32, stage: String, failed_attempts: u32, not_before_ms: u64,
            failure_class: String, failure: String, drain_until_ms: u64, started_ms: u64, ended_ms: u64,
            history: Vec<Passage>, waiting_for: Vec<String>, attempt_node: String }
        Passage { at_ms: u64, stage: String, note: String }
        ListRotationsResponse { rotations: Vec<Rotation> }
        GetRotationResponse { rotation: Option<Rotation> } AbortRotationResponse {} RetryRotationResponse {}
        CreateRevocationResponse { id: String, revisions: Vec<u64> }
        Revocation { id: String, subject: String, reason_code: String, reason: String, by: String,
            at_ms: u64, revisions: Vec<u64>, lifted_ms: u64, lifted_by: String, acked: bool }
        ListRevocationsResponse { revocations: Vec<Revocation> }
        GetRevocationResponse { revocation: Option<Revocation>, receipts: Vec<ReceiptStanding>,
            evidence: Vec<Evidence> }
        ReceiptStanding { consumer: String, revision: u64, required: bool, delivered: bool, received: bool,
            enforced: bool, failed: String, overdue: bool, waived: bool, deadline_ms: u64 }
        Evidence { subject: String, state: String, refused_ms: u64 }
        LiftRevocationResponse { revisions: Vec<u64> } WaiveReceiptResponse {}
        Grant { id: String, requester: String, target: String, role: String, duration_ms: u64,
            ticket: String, reason: String, requested_ms: u64, stage: String, decided_by: String,
            decided_ms: u64, expires_ms: u64, username: String, revealed_ms: u64, end_reason: String,
            ended_ms: u64, refused_ms: u64, reviewed_by: String, reviewed_ms: u64, review_note: String,
            failed_attempts: u32, failure: String, ended_revision: u64 }
        RequestGrantResponse { id: String } ApproveGrantResponse {} DenyGrantResponse {} EndGrantResponse {}
        RevealGrantResponse { username: String, password: String, expires_ms: u64,
            connection: BTreeMap<String, String> }
        ReviewGrantResponse {} GetGrantResponse { grant: Option<Grant> }
        ListGrantsResponse { grants: Vec<Grant> } IssueTokenResponse { token: String, expires_ms: u64 }
        Token { name: String, principal: String, role: String, consumer: String, issued_ms: u64,
            expires_ms: u64, revoked_ms: u64 }
        ListTokensResponse { tokens: Vec<Token> } RevokeTokenResponse {}
        AuditRecord { sequence: u64, at_ms: u64, actor: String, action: String, object: String,
            detail: String, refused: String, before: Vec<u8>, after: Vec<u8>, previous: Vec<u8>,
            hash: Vec<u8> }
        WatchAuditResponse { record: Option<AuditRecord> }
        VerifyAuditResponse { intact: bool, records: u64, problem: String, head: Vec<u8> }
        GetSecretResponse { version: u32, username: String, password: String, connection: BTreeMap<String,
            String> }
        GetStatusResponse { leader: u64, voters: u32, reachable: u32, revision: u64,
            overdue_schedules: Vec<String>, failing: Vec<Rotation>, quarantined: Vec<Rotation>,
            unacknowledged: Vec<Consumer>, live_grants: Vec<Grant>, awaiting_review: Vec<Grant>,
            overdue_reviews: Vec<String>, now_ms: u64, identities: u32, credentials: u32, schedules: u32,
            open_rotations: u32, observing: Option<Restoration>, lost_secrets: Vec<String> }
        Restoration { at_ms: u64, by: String, backup_at_ms: u64, backup_entry: u64, ledger_entry: u64,
            accepted_loss: Option<String>, to_look_at: u32, log_in: u32, refused: u32, not_asked: u32,
            odd: Vec<OddVersion> }
        OddVersion { credential: String, version: u32, state: String, look: Option<Look> }
        GetClusterResponse { node: u64, leader: u64, term: u64, last_log: u64, applied: u64, digest: String,
            members: Vec<Member>, clock_off_ms: Option<i64>, peer_certificate_expires_ms: u64,
            client_certificate_expires_ms: u64, last_backup: Option<LastBackup>, founded_ms: u64,
            changing: bool, unready: Vec<String>, disk_full: bool, version: String }
        LastBackup { at_ms: u64, by: String, applied: u64, revision: u64, ledger_entry: u64 }
        CollectDebugResponse { file: String, piece: Vec<u8> } TransferLeaderResponse {}
        PermitRejoinResponse {}
        Member { id: u64, peer_address: String, client_address: String, voter: bool, leader: bool,
            reachable: bool, version: String, storage: String, lag: Option<u64>, silent_ms: Option<u64>,
            awaited: bool, stays_learner: bool }
        GetKeyStatusResponse { data_keys: Vec<DataKey>, root_keys: Vec<RootKey>, nodes: Vec<u64> }
        DataKey { id: u32, state: String, values: u64, root_key: String, created_ms: u64, since_ms: u64 }
        RootKey { id: String, state: String, holders: Vec<u64>, since_ms: u64 }
        RotateDataKeyResponse { id: u32, retiring: u32 }
        RotateRootKeyResponse { id: String, former: String } FinishRootKeyResponse { retired: String }
        IssueCertificateResponse { certificate_pem: String, ca_pem: String, serial: String,
            expires_ms: u64 }
        Certificate { serial: String, node: u64, name: String, recorded_ms: u64, expires_ms: u64,
            revoked_ms: u64, reason_code: String, reason: String }
        ListCertificatesResponse { certificates: Vec<Certificate> }
        RevokeCertificateResponse { recorded: bool }
        CreateJoinTokenResponse { name: String, token: String, expires_ms: u64 }
        JoinToken { name: String, issued_by: String, issued_ms: u64, expires_ms: u64, revoked_ms: u64,
            used_by: u64 }
        ListJoinTokensResponse { tokens: Vec<JoinToken> } RevokeJoinTokenResponse {} PromoteNodeResponse {}
        RemoveNodeResponse {} SaveSnapshotResponse { data: Vec<u8>, records: u64, total: u64 }
        ConfirmRestoreResponse {} WatchLedgerResponse { entry: Option<LedgerEntry> }
        LedgerEntry { sequence: u64, previous: Vec<u8>, hash: Vec<u8>, body: Vec<u8>, at_ms: u64,
            actor: String, action: String, why: String, subject: String, statement: String,
            reason_code: String, revision: u64 }
        GetLedgerResponse { sequence: u64, hash: Vec<u8>, revision: u64 }
        JoinResponse { node: u64, peers: BTreeMap<u64, String>, proof: Vec<u8> }
    }

    const _: [ResourceKind; 7] = [
        ResourceKind::Unspecified,
        ResourceKind::Identity,
        ResourceKind::Target,
        ResourceKind::Store,
        ResourceKind::Credential,
        ResourceKind::Schedule,
        ResourceKind::Consumer,
    ];
    const _: [ChangeAction; 4] =
        [ChangeAction::Unspecified, ChangeAction::Created, ChangeAction::Changed, ChangeAction::Unchanged];
    const _: fn(String, u64) -> [revoke_certificate_request::Party; 2] = |serial, node| {
        [revoke_certificate_request::Party::Serial(serial), revoke_certificate_request::Party::Node(node)]
    };

    /// What can be one of several.
    #[expect(clippy::type_complexity, reason = "types are spelled out, as in somebody's program")]
    pub(super) const KINDS: (
        fn(watch_response::Message),
        fn(resource::Kind),
        fn(revocation_subject::Subject),
    ) = (
        |message| match message {
            watch_response::Message::Snapshot(Snapshot { .. })
            | watch_response::Message::Event(Event { .. })
            | watch_response::Message::Heartbeat(Heartbeat { .. }) => {}
        },
        |kind| match kind {
            resource::Kind::Identity(Identity { .. })
            | resource::Kind::Target(Target { .. })
            | resource::Kind::Store(Store { .. })
            | resource::Kind::Credential(Credential { .. })
            | resource::Kind::Schedule(Schedule { .. })
            | resource::Kind::Consumer(Consumer { .. }) => {}
        },
        |subject| match subject {
            revocation_subject::Subject::Version(VersionRef { .. }) => {}
            revocation_subject::Subject::Credential(name)
            | revocation_subject::Subject::Identity(name)
            | revocation_subject::Subject::Grant(name) => drop::<String>(name),
        },
    );
}
