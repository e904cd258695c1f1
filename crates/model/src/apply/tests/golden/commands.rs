//! A command of each kind, with something in each field.

use super::*;
use crate::{
    access::RepeatedReads,
    command::{RecoverAdmin, RotateSigningKey},
    resource::notification::{AuditDeliveryOutcome, NotificationSettings},
};

pub(super) fn commands() -> Vec<Command> {
    [
        declarations(),
        operations(),
        envelopes(),
        key_commands(),
        notifications(),
        leases(),
        identities(),
        jobs(),
        workers(),
        super::super::approval::golden_commands(),
        crate::apply::tests::calls::golden(),
        vec![crate::apply::tests::key_ring::reencrypted(Some("edge"), 2).into()],
    ]
    .concat()
}

fn scan_login() -> RecordScanLogin {
    let stage = crate::access::store_scan::ScanLoginStage::Started { max_failures: 2 };
    RecordScanLogin { account: "app".into(), value_id: 7, stage }
}

fn repeated_reads() -> RecordRepeatedReads {
    let (actor, credential, first, last) = ("ann".into(), name("orders-db"), Time(4), Time(5));
    RecordRepeatedReads {
        reads: vec![RepeatedReads { actor, credential, version: 2, count: 3, first, last }],
    }
}

fn workers() -> Vec<Command> {
    vec![
        EnrollWorker { name: name("one"), hash: [7; 32] }.into(),
        ReportWorkers { node: NodeId(2), workers: [(name("dmz"), [name("one")].into())].into() }.into(),
    ]
}

fn envelopes() -> Vec<Command> {
    use crate::{
        command::{DrillEnvelope, PrintEnvelope, RecordEnvelopeOpening, RecordExpiringKey},
        process::grant::ExpiringKey,
    };
    let id = GrantId(1);
    vec![
        crate::apply::tests::envelope::seal().into(),
        PrintEnvelope { id }.into(),
        DrillEnvelope { id, has_passed: true }.into(),
        RecordEnvelopeOpening { id, last_tested_at: Time(2), evidence: "e".into() }.into(),
        RecordExpiringKey { id, key: ExpiringKey { holder: "dan".into(), expires: Time(3) } }.into(),
    ]
}

fn declarations() -> Vec<Command> {
    let reason = || "why".to_owned();
    let placement = SecretPlacement { store: name("files"), path: "p/q".into(), keys: Default::default() };
    let shared = RuleException { owner: "ann".into(), reason: reason(), ends: Time(9) };
    let put = PutCredential {
        stores: vec![placement],
        workloads: vec!["w".into()],
        shared: Some(shared),
        adopt: Some(adopt(&alternating())),
        ..credential("orders-db", alternating())
    };
    let access = Some(sealed(4));
    vec![
        Tick {}.into(),
        identity("orders").into(),
        RemoveIdentity { name: name("orders") }.into(),
        target("db").into(),
        RemoveTarget { name: name("db") }.into(),
        PutStore {
            name: name("files"),
            kind: "file".into(),
            params: [("k".into(), "v".into())].into(),
            access,
        }
        .into(),
        RemoveStore { name: name("files") }.into(),
        put.into(),
        RemoveCredential { name: name("orders-db") }.into(),
        schedule("nightly", "orders-db").into(),
        RemoveSchedule { name: name("nightly") }.into(),
        PauseSchedule { name: name("nightly"), reason: reason(), until: None }.into(),
        ResumeSchedule { name: name("nightly") }.into(),
        TriggerSchedule { name: name("nightly") }.into(),
        super::super::windows::freeze("sale", "2027-11-26", "2027-11-29T06:00").into(),
        RemoveFreeze { name: name("sale") }.into(),
    ]
}

fn edge_refusal() -> EdgeRefusal {
    EdgeRefusal { actor: "eve".into(), action: "a".into(), object: "o".into(), code: "c".into(), count: 2 }
}

fn grant_request() -> RequestGrant {
    RequestGrant {
        target: name("db"),
        role: "reader".into(),
        duration: Span::minutes(45),
        ticket: "T".into(),
        reason: "why".into(),
        starts: None,
        without_approver: false,
    }
}

fn operations() -> Vec<Command> {
    let reason = || "why".to_owned();
    let (id, grant) = (RotationId(7), GrantId(3));
    let ack = ConsumerAck {
        basis: Default::default(),
        consumer: name("edge"),
        receipt: Receipt::Enforced,
        ranges: vec![(1, 3), (5, 5)],
    };
    vec![
        begin(Job::Rotation(id), Step::Install).into(),
        FinishAttempt { job: Job::Grant(grant), fence: 300, outcome: prepared_for("u"), begin_next_on: None }
            .into(),
        AbortRotation { id, reason: reason() }.into(),
        RetryRotation { id }.into(),
        ConfirmStep { id, evidence: reason(), principal: "key-7".into(), sealed: Some(sealed(7)) }.into(),
        revoke(RevocationSubject::Version(name("orders-db"), 2), ReasonCode::KeyCompromise).into(),
        LiftRevocation { id: RevocationId(5), reason: reason() }.into(),
        consumer("edge", true).into(),
        RemoveConsumer { name: name("edge") }.into(),
        RecordDelivery { upto: [(name("edge"), 6)].into() }.into(),
        AcknowledgeEvents { acks: vec![ack], instances: Vec::new() }.into(),
        WaiveReceipt { consumer: name("edge"), revision: 6, reason: reason(), lasts: Span(0) }.into(),
        ReplayConsumer { name: name("edge"), after: 4 }.into(),
        stream(stream_changes().swap_remove(0)).into(),
        TakeTurn { consumer: name("edge"), instance: "pod-a".into(), revision: 6 }.into(),
        ReportInstance { consumer: name("edge"), instance: "pod-a".into(), credentials: vec![name("db")] }
            .into(),
        RemoveInstance { consumer: name("edge"), instance: "pod-a".into() }.into(),
        ForgetOldServers { name: name("db"), reason: reason() }.into(),
        PruneHistory {}.into(),
        grant_request().into(),
        ApproveGrant { id: grant }.into(),
        DenyGrant { id: grant, reason: reason() }.into(),
        EndGrant { id: grant, reason: reason() }.into(),
        RevealGrant { id: grant }.into(),
        ReviewGrant { id: grant, note: "n".into() }.into(),
        token().into(),
        RevokeToken { name: name("root"), reason: reason() }.into(),
        crate::command::RefreshToken { name: name("root"), hash: [7; 32], successor: Some([8; 32]) }.into(),
        AnnounceNode { id: NodeId(2), client_address: "h:1".into(), version: "0.1.0".into() }.into(),
        ReportReachable { nodes: [NodeId(1), NodeId(2)].into() }.into(),
        RecordRefusals { refusals: vec![edge_refusal()] }.into(),
        RecordSecretRead { credential: name("orders-db"), version: 2, reader: None, address: String::new() }
            .into(),
        repeated_reads().into(),
        RecordStoreScan { store: name("files"), summary: reason(), copied: None }.into(),
        scan_login().into(),
        ChangeCluster { node: NodeId(2), change: ClusterChange::Rejoin, reason: reason() }.into(),
        restore(LedgerHead { sequence: 1, hash: [1; 32] }, &reason()).into(),
        ConfirmRestore { reason: reason() }.into(),
        RecordBackupStarted { reason: reason() }.into(),
        backup_completed(7).into(),
        RecordLoginChecks { login_checks: vec![login_check(Liveness::Unknown)], stores: vec![] }.into(),
        admission().into(),
        RemoveNode { node: NodeId(2), reason: reason(), highest: NodeId(4) }.into(),
        join_token().into(),
        RevokeJoinToken { name: name("invited"), reason: reason() }.into(),
        certificate().into(),
        revoke_certificate(CertificateSubject::Node(NodeId(2))).into(),
        RecordDebugCollection { node: NodeId(2), reason: reason() }.into(),
        RaiseLevel { to: Level(2) }.into(),
        SetZones { release: "2026f".into(), rules: [("Europe/Prague".to_owned(), vec![1, 2])].into() }.into(),
    ]
}

fn jobs() -> Vec<Command> {
    let (credential, job, consumer) = (|| name("orders-db"), || name("import"), || name("edge"));
    vec![
        StartJob {
            credential: credential(),
            name: job(),
            consumer: consumer(),
            version: Some(2),
            ttl: Span(5),
        }
        .into(),
        RenewJob { credential: credential(), name: job(), consumer: consumer() }.into(),
        EndJob { credential: credential(), name: job(), consumer: Some(consumer()), reason: "why".into() }
            .into(),
    ]
}

fn notifications() -> Vec<Command> {
    let told = vec!["grant-waiting grant/bg-1".to_owned()];
    let failure = Some(("no answer".to_owned(), Span::seconds(5)));
    vec![
        notification().into(),
        RemoveNotification { name: name("ops") }.into(),
        crate::command::RecordAuditDelivery {
            name: name("siem"),
            since: START,
            after: 2,
            outcome: AuditDeliveryOutcome::Accepted { first: 3, last: 4 },
        }
        .into(),
        RecordNotificationDelivery {
            name: name("ops"),
            since: START,
            sent: told,
            cleared: vec!["o".into()],
            failure,
            counted: vec![],
        }
        .into(),
    ]
}

fn leases() -> Vec<Command> {
    let (identity, ttl, task) = (name("orders"), Span::minutes(15), "nightly".to_owned());
    let id = GrantId::lease(3);
    vec![
        template().into(),
        RemoveLeaseTemplate { name: name("read-db") }.into(),
        IssueLease {
            identity,
            target: name("db"),
            role: "reader".into(),
            task: task.clone(),
            step: "load".into(),
            ttl,
            from: "10.0.0.7".into(),
            gate: None,
        }
        .into(),
        RenewLease { id, ttl, from: "10.0.0.7".into() }.into(),
        RevealLease { id }.into(),
        super::super::gate_caller::admit("nightly").into(),
        super::super::gate_password::report(1, true).into(),
        super::super::gate_password::limit_use(7, 90).into(),
        EndLeases { id: Some(id), task, step: String::new(), identity: None, reason: "done".into() }.into(),
    ]
}

pub(super) fn task() -> StartTask {
    let login = TaskLogin { target: name("db"), role: "reader".into() };
    StartTask {
        name: name("nightly"),
        identity: name("orders"),
        steps: vec![TaskStep { name: "load".into(), logins: [login].into() }],
        parent: None,
        on_behalf_of: "ann".into(),
        ttl: Span::hours(1),
    }
}

pub(super) fn policy() -> PutPolicy {
    PutPolicy { name: name("night"), text: "forbid (principal, action, resource);".into() }
}

pub(super) fn sign_in() -> PutSignIn {
    PutSignIn {
        name: name("corp"),
        issuer: "https://id.example".into(),
        client_id: "revolve".into(),
        scope: "openid".into(),
        name_claim: "email".into(),
        groups_claim: "groups".into(),
        roles: [("platform".to_owned(), Role::Operator)].into(),
        lasts: Span::hours(8),
        keys: "{}".into(),
        client_secret: None,
        flow: None,
        limits: Vec::new(),
    }
}

fn identities() -> Vec<Command> {
    let (identity, reason) = (|| name("orders"), || "why".to_owned());
    let answers = ReviewAnswers {
        may: "read".into(),
        when: "at night".into(),
        ends: "1h".into(),
        owner: "ann".into(),
        used: "today".into(),
    };
    vec![
        policy().into(),
        RemovePolicy { name: name("night") }.into(),
        sign_in().into(),
        RemoveSignIn { name: name("corp") }.into(),
        task().into(),
        EnterStep { task: name("nightly"), step: "load".into() }.into(),
        super::super::declared_task::declare("nightly").into(),
        LockIdentity { name: identity(), reason: reason() }.into(),
        UnlockIdentity { name: identity(), reason: reason() }.into(),
        ReviewIdentity { name: identity(), answers, next: Time(START.0 + 9) }.into(),
        SetRisk { name: identity(), risk: RiskLevel::High, reason: reason() }.into(),
        RecordDeparture { owner: "ann".into(), has_left: true, reason: reason() }.into(),
        super::super::directory::rename("1", "ann", "anne").into(),
        CloseFinding { id: FindingId(3), reason: reason() }.into(),
        CloseMatchingFindings { ids: vec![FindingId(3)], reason: reason() }.into(),
        crate::command::RecordUsage { credential: name("c"), measured: crate::apply::tests::usage::golden() }
            .into(),
        RecordAccounts {
            target: name("db"),
            reports: vec![crate::features::misuse::AccountReport {
                name: "app".into(),
                account: Some(crate::features::misuse::WatchedAccount {
                    rights: Some((1, [7].into())),
                    clients: ["h".into()].into(),
                    most_clients: 2,
                }),
                gained: "g".into(),
                is_off_hours: true,
                is_in_use: false,
            }],
            controls: vec![crate::features::misuse::ControlReport {
                credential: name("erp"),
                clients: vec!["h".into()],
                excess: Some("e".into()),
            }],
        }
        .into(),
    ]
}

pub(super) fn template() -> PutLeaseTemplate {
    PutLeaseTemplate {
        name: name("read-db"),
        target: name("db"),
        role: "reader".into(),
        max_ttl: Span::hours(1),
        identities: [name("orders")].into(),
        at_once: 2,
        per_minute: 0,
        window: None,
        autonomy: Autonomy::Autonomous,
        exception: None,
        may: None,
        gates: [].into(),
    }
}

pub(super) fn notification() -> PutNotification {
    let selector = ResourceSelector {
        environments: vec!["production".into()],
        owners: vec!["payments".into()],
        targets: [name("db")].into(),
    };
    PutNotification {
        name: name("ops"),
        owner: "ann".into(),
        settings: NotificationSettings {
            events: [finding::Kind::GrantWaiting, finding::Kind::ReviewOverdue].into(),
            selector,
            streams_audit: false,
        },
        kind: "smtp".into(),
        params: [("host".into(), "mail".into())].into(),
        access: Some(sealed(8)),
        repeat_every: Some(Span::days(1)),
    }
}

fn key_commands() -> Vec<Command> {
    let value = ResealedValue {
        location: SecretLocation::Version(name("orders-db"), 2),
        old_digest: [9; 32],
        sealed: sealed_under(2, 5),
    };
    let (nodes, reason) = ([NodeId(1), NodeId(2)].into(), "why".to_owned());
    vec![
        add_data_key(1).into(),
        ResealValues { from: 1, values: vec![value] }.into(),
        DestroyDataKey { id: 1 }.into(),
        RewrapDataKeys { from: OLD, to: NEW, keys: vec![(2, vec![1, 2])], nodes, reason }.into(),
        announce_keys(2, &[OLD, NEW]).into(),
        FinishRootKey { id: OLD, nodes: [NodeId(1)].into(), reason: "why".into() }.into(),
        AddSigningKey { sealed: sealed_under(1, 9) }.into(),
        RotateSigningKey { id: 2, sealed: sealed_under(1, 9), immediately: true, reason: "why".into() }
            .into(),
        RecoverAdmin {
            name: name("recovered"),
            principal: "eva".into(),
            hash: [7; 32],
            reason: "why".into(),
        }
        .into(),
    ]
}

pub(super) fn stream_changes() -> Vec<StreamChange> {
    let delivery =
        StreamDelivery::Push { url: "https://partner.example/".into(), authorization: Some(sealed(3)) };
    let settings = StreamSettings {
        issuer: "https://revolve.example".into(),
        events: vec!["https://e.example/a".into()],
        description: "d".into(),
        delivery,
    };
    vec![
        StreamChange::Put(settings),
        StreamChange::Remove,
        StreamChange::Status { status: StreamStatus::Paused, reason: "why".into() },
        StreamChange::Verify { state: Some("s".into()) },
        StreamChange::Verified { numbers: vec![1] },
    ]
}

pub(super) fn stream(change: StreamChange) -> ChangeStream {
    ChangeStream { consumer: name("edge"), stream: "f6".into(), change }
}

pub(super) fn backup_completed(applied: u64) -> RecordBackupCompleted {
    RecordBackupCompleted { at: Time(START.0 + 5), applied, revision: 3, ledger: 2, reason: "nightly".into() }
}

fn login_check(found: Liveness) -> LoginCheckResult {
    LoginCheckResult {
        credential: name("orders-db"),
        version: 1,
        found,
        note: "connection refused".into(),
        rights: None,
        times: Default::default(),
    }
}

pub(super) fn join_token() -> CreateJoinToken {
    CreateJoinToken { name: name("invited"), hash: [9; 32], ttl: Span::hours(1), reason: "why".into() }
}

pub(super) fn admission() -> AdmitNode {
    AdmitNode {
        invitation: Some(Invitation { token: name("invited"), hash: [9; 32] }),
        storage: [5; 16],
        peer_address: "n:2".into(),
        learner: true,
        highest: NodeId(3),
    }
}

pub(super) fn certificate() -> RecordCertificate {
    RecordCertificate {
        serial: "4f0c6a".parse().unwrap(),
        name: name("ci"),
        expires: Time(START.0 + 9),
        renews: None,
    }
}

pub(super) fn revoke_certificate(party: CertificateSubject) -> RevokeCertificate {
    RevokeCertificate { party, code: ReasonCode::KeyCompromise, reason: "why".into() }
}

pub(super) fn token() -> IssueToken {
    IssueToken {
        name: name("root"),
        principal: "alice".into(),
        role: Role::Admin,
        consumer: None,
        hash: [7; 32],
        expires: Some(Time(START.0 + 1)),
        reason: String::new(),
        environments: Vec::new(),
        owners: Vec::new(),
        identity: None,
        terms: Default::default(),
    }
}
