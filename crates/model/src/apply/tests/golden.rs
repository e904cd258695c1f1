//! Golden encodings: what is persisted keeps its numbers. A change here is a change of format.

mod commands;

use std::{collections::BTreeSet, fmt::Write as _};

use serde::Serialize;

use commands::{
    admission, backup_completed, certificate, commands, join_token, notification, policy, revoke_certificate,
    sign_in, stream, stream_changes, task, template, token,
};

use super::{
    Machine,
    keys::{NEW, OLD, add_data_key, announce_keys, sealed_under},
    machine::{
        START, adopt, alternating, begin, consumer, credential, failed, identity, prepared_for, probed,
        revoke, schedule, sealed, still_live, target, unknown,
    },
    name,
};
use crate::{
    access::{
        certificate::{Certificate, CertificateSubject, RevokedNode},
        decision::{DecisionVerdict, PolicyDecision, RecordedRequest},
        token::{Role, Token},
    },
    audit::AuditRecord,
    cluster::{
        key::{DataKey, DataKeyState, RootKey, RootKeyState},
        membership::{JoinToken, Membership},
        node::Node,
        signing::SigningKey,
    },
    command::*,
    evidence::{AckBasis, EndedLogin, RecordRevivedLogins, RefusalControl},
    features::{
        leases::task::{Task, TaskLogin, TaskStep},
        people::departure::Departure,
    },
    feed::event::{Event, EventKind, EventSubject, ReasonCode, Revocation, RevocationSubject},
    finding,
    ledger::{LastBackup, LedgerHead, LoginCheck, LostSecret, RestoreRecord},
    level::Level,
    name::{FindingId, GrantId, NodeId, RevocationId, RotationId},
    outcome::CommandEffect,
    process::{
        attempt::{FailureClass, Job, Liveness, Step, StepOutcome},
        grant::{Grant, GrantEnd, GrantStage},
        rotation::{Rotation, RotationCause, RotationOrder, RotationStage},
    },
    refusal::{Code, Refusal},
    resource::{
        activity::{IdentityActivity, ReviewAnswers, RiskLevel},
        consumer::{Channel, Consumer, Webhook},
        credential::{Credential, RuleException, SecretPlacement, Strategy, Version, VersionState},
        identity::{Autonomy, Identity},
        notification::{Notification, ResourceSelector},
        policy::Policy,
        schedule::{DeferredBy, MisfirePolicy, OverlapEndAction, Schedule},
        sign_in::SignIn,
        signals::{StreamChange, StreamDelivery, StreamSettings, StreamStatus},
        store::Store,
        target::{Alphabet, Target},
        template::LeaseTemplate,
    },
    sealed::SecretLocation,
    state::StateCounters,
    table::Row,
    time::{Span, Time},
    timing::Timing,
};

#[test]
fn tables_keep_their_numbers() {
    let tags = [
        StateCounters::TAG,
        crate::access::worker::WorkerNetwork::TAG,
        Identity::TAG,
        Target::TAG,
        Store::TAG,
        Credential::TAG,
        Version::TAG,
        Schedule::TAG,
        Rotation::TAG,
        Event::TAG,
        Revocation::TAG,
        Consumer::TAG,
        Grant::TAG,
        Token::TAG,
        Node::TAG,
        AuditRecord::TAG,
        Certificate::TAG,
        RevokedNode::TAG,
        Membership::TAG,
        JoinToken::TAG,
        LedgerHead::TAG,
        RestoreRecord::TAG,
        LostSecret::TAG,
        DataKey::TAG,
        RootKey::TAG,
        LastBackup::TAG,
        LoginCheck::TAG,
        Notification::TAG,
        SigningKey::TAG,
        LeaseTemplate::TAG,
        Policy::TAG,
        SignIn::TAG,
        Task::TAG,
        IdentityActivity::TAG,
        Departure::TAG,
        finding::RecordedFinding::TAG,
        RecordedRequest::TAG,
        crate::features::misuse::WatchedAccount::TAG,
        crate::features::misuse::LeaseRate::TAG,
        crate::process::consumer_job::ConsumerJob::TAG,
        crate::features::people::person::Person::TAG,
        crate::resource::freeze::Freeze::TAG,
        crate::features::leases::origin::RequestOrigin::TAG,
    ];
    assert_eq!(
        tags,
        [
            0, 110, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29,
            30, 40, 33, 71, 72, 73, 74, 75, 76, 77, 78, 79, 80, 105, 90, 100, 140
        ]
    );
}

#[test]
fn readers_keep_their_number_and_fields() {
    use crate::resource::consumer::CredentialReaders;
    let row = CredentialReaders { consumers: [(name("c"), vec![("a".into(), Time(2))])].into() };
    assert_eq!((CredentialReaders::TAG, &*hex(&postcard::to_stdvec(&row).unwrap())), (150, "01016301016102"));
}

#[test]
fn controls_of_legacy_keys_keep_their_fields() {
    let (networks, privileges, unverified) = (vec!["n".into()], vec!["p".into()], "u".into());
    let controls = crate::resource::credential::CompensatingControls {
        networks,
        privileges,
        report_use: true,
        unverified,
    };
    assert_eq!(hex(&postcard::to_stdvec(&controls).unwrap()), "01016e010170010175");
    let (clients, excess) = (["h".into()].into(), Some(("e".into(), Time(3))));
    let row = crate::features::misuse::ControlWatch { since: Time(1), seen: Some(Time(2)), clients, excess };
    assert_eq!(hex(&postcard::to_stdvec(&row).unwrap()), "01010201016801016503");
    assert_eq!(crate::features::misuse::ControlWatch::TAG, 120);
}

#[test]
fn rows_of_level_4_keep_their_numbers_and_fields() {
    use crate::{
        feed::{failure::InstanceFailure, instance::RunningInstance},
        process::rotation::TargetChange,
        resource::{credential::ConsumerAddress, former_server},
    };
    assert_eq!([RunningInstance::TAG, former_server::FormerServers::TAG], [180, 181]);
    assert_numbered(&[TargetChange::Possible, TargetChange::NotYet, TargetChange::Attempting(1)]);
    let server = former_server::FormerServer {
        address: "a".into(),
        params: [("k".into(), "v".into())].into(),
        network: Some(name("n")),
        until: Time(2),
        has_same_access: true,
    };
    let failure = InstanceFailure { revision: 3, at: Time(4), detail: "d".into() };
    let address = ConsumerAddress { database: "b".into(), host: "h".into(), port: 5 };
    let all = (
        server,
        failure,
        address,
        RunningInstance { expires: Time(6), credentials: vec![name("c")], ..Default::default() },
    );
    // JSON shows the names that the tagged encoding stores.
    insta::assert_snapshot!("level-4-rows", serde_json::to_string(&all).unwrap());
}

#[test]
fn rows_and_commands_of_level_6_keep_their_numbers_and_fields() {
    use crate::feed::{
        budget::{FleetRole as R, InstanceConnection as C, InstanceState as S, InstanceStatus, StateReport},
        instance::RunningInstance,
    };
    let (consumer, instance, problem) = (|| name("edge"), || "a".to_owned(), || "p".to_owned());
    let versions = || [(name("db"), 2)].into();
    let reader = ReportInstance { consumer: consumer(), instance: instance(), credentials: Vec::new() };
    let report = StateReport { sequence: 3, state: S::Down, wants_restart: true };
    let commands: [Command; 4] = [
        ConnectInstance { reader, connection: C::Stream(4), program: 5, replays_feed: true }.into(),
        ConfirmConnections { connections: [(consumer(), vec![(instance(), C::Polling, true)])].into() }
            .into(),
        ReportInstanceState {
            consumer: consumer(),
            instance: instance(),
            report,
            versions: versions(),
            problem: problem(),
            listens: true,
        }
        .into(),
        ForgetInstances { consumer: consumer(), reason: "r".into() }.into(),
    ];
    let mut text = String::new();
    for command in commands {
        let stamped = StampedCommand { at: Time(1), actor: "ann".into(), command };
        writeln!(text, "{}", hex(&stamped.encode())).unwrap();
        assert_eq!(StampedCommand::decode(&stamped.encode()), Ok(stamped));
    }
    let status = InstanceStatus::new(Time(6), true);
    let row = RunningInstance {
        status,
        versions: versions(),
        problem: problem(),
        listens: true,
        ..Default::default()
    };
    let states = [S::Starting, S::Serving, S::Restarting, S::Left, S::Crashed];
    let rows = (row, states, [C::Closed, C::Unobserved], [R::Member, R::Replacement, R::Dismissed]);
    insta::assert_snapshot!("level-6", text + &serde_json::to_string(&rows).unwrap());
}

#[test]
fn rows_and_commands_of_level_5_keep_their_numbers_and_fields() {
    use crate::resource::{
        if_unchanged::AuthorizationBasis,
        provenance::{Provenance, Reservation},
    };
    assert_eq!([Provenance::TAG, Reservation::TAG, AuthorizationBasis::TAG], [251, 252, 253]);
    let provenance = Provenance { operator: Some("ci".into()), needs_approval: true };
    let record = RecordProvenance { resources: [("store/a".into(), (2, provenance))].into() };
    assert_eq!(
        serde_json::to_string(&(&record, Reservation { target: Some(name("t")) })).unwrap(),
        r#"[{"resources":{"store/a":[2,{"operator":"ci","needs_approval":true}]}},{"target":"t"}]"#
    );
    let removal = Box::new(RemoveStore { name: name("a") }.into());
    let command =
        Box::new(IfGeneration { resource: "store/a".into(), generation: 2, command: removal }.into());
    let conditional =
        IfUnchanged { basis: AuthorizationBasis { request: 1, declarations: [7; 32] }, command };
    let nested = IfUnchanged { command: Box::new(conditional.clone().into()), ..conditional.clone() };
    for (command, tag, decodes) in
        [(record.into(), 721, true), (conditional.into(), 720, true), (nested.into(), 720, false)]
    {
        let stamped = StampedCommand { at: START, actor: "ann".into(), command };
        assert_eq!((stamped.command.tag(), stamped.command.level()), (tag, Level::FIFTH));
        assert_eq!(StampedCommand::decode(&stamped.encode()).ok(), decodes.then_some(stamped));
    }
}

#[test]
fn a_report_of_revived_logins_keeps_its_form() {
    let login = EndedLogin { credential: name("c"), version: 2, principal: "p".into() };
    let record = RecordRevivedLogins { logins: vec![login] };
    assert_eq!(postcard::to_stdvec(&record).unwrap(), b"\x01\x01c\x02\x01p");
    let command = Command::from(record);
    assert_eq!((command.tag(), command.level()), (722, Level::FIFTH));
    assert_numbered(&AckBasis::ALL);
    assert_numbered(&[
        RefusalControl::AcceptsCurrent,
        RefusalControl::AcceptedBefore(START),
        RefusalControl::IssuerStatement,
    ]);
}

#[test]
fn the_expiry_of_an_access_and_recorded_rights_keep_their_form() {
    use crate::resource::{
        access_expiry::{AccessExpiry, RecordAccessExpiry},
        credential::ManagedSystem,
    };
    let record = RecordAccessExpiry { system: ManagedSystem::Store(name("s")), expires: Some(Time(5)) };
    assert_eq!(postcard::to_stdvec(&record).unwrap(), b"\x01\x01s\x01\x05");
    let command = Command::from(record);
    assert_eq!((command.tag(), command.level()), (723, Level::FIFTH));
    assert_eq!(postcard::to_stdvec(&AccessExpiry { expires: Time(5), recorded: Time(1) }).unwrap(), [5, 1]);
    let rights = crate::evidence::KeyRights([("a".into(), "1".into())].into());
    assert_eq!(postcard::to_stdvec(&rights).unwrap(), b"\x01\x01a\x011");
}

#[test]
fn leaked_admin_secrets_and_revocations_at_an_issuer_keep_their_form() {
    use crate::{
        cluster::key::RootKeyId,
        features::leaks::{
            fingerprint::LeakSubject,
            incident::{AdminSecret, RecordIssuerRevocation},
        },
        sealed::SecretLocation,
    };
    let stored = |secret| postcard::to_stdvec(&LeakSubject::Admin(secret)).unwrap();
    assert_eq!(stored(AdminSecret::Sealed(SecretLocation::Store(name("s")))), b"\x04\x00\x01\x01s");
    assert_eq!(stored(AdminSecret::RootKey(RootKeyId(*b"12345678"))), b"\x04\x0112345678");
    let record = RecordIssuerRevocation { recipe: "r".into(), detail: "d".into() };
    assert_eq!(postcard::to_stdvec(&record).unwrap(), b"\x01r\x01d");
    let command = Command::from(record);
    assert_eq!((command.tag(), command.level()), (726, Level::FIFTH));
}

#[test]
fn delivery_reports_keep_their_form() {
    use crate::{command::ReportDelivery, feed::delivery::DeliveryReport, process::rotation::DeliveryCheck};
    let (consumer, credential) = (name("c"), name("d"));
    let report = ReportDelivery {
        consumer,
        instance: "i".into(),
        credential,
        problem: "p".into(),
        is_locked_out: true,
    };
    assert_eq!(postcard::to_stdvec(&report).unwrap(), b"\x01c\x01i\x01d\x01p\x01");
    let command = Command::from(report);
    assert_eq!((command.tag(), command.level()), (725, Level::FIFTH));
    let stored = DeliveryReport { at: Time(2), problem: "p".into(), since: Time(1), is_locked_out: false };
    assert_eq!(postcard::to_stdvec(&stored).unwrap(), b"\x02\x01p\x01\x00");
    assert_numbered(&[
        DeliveryCheck::NotStarted,
        DeliveryCheck::Waiting { since: Time(1), until: None },
        DeliveryCheck::Passed(Time(1)),
        DeliveryCheck::Skipped,
    ]);
}

/// Asserts that postcard writes the values as 0, 1, 2 … in this order.
fn assert_numbered<T: Serialize>(values: &[T]) {
    for (number, value) in values.iter().enumerate() {
        let bytes = postcard::to_stdvec(value).unwrap();
        assert_eq!(usize::from(bytes[0]), number, "of {}", std::any::type_name::<T>());
    }
}

#[test]
fn plain_enums_keep_their_numbers() {
    use RotationStage as S;
    assert_numbered(&[
        S::Prepare,
        S::Install,
        S::Uncertain,
        S::Verify,
        S::Publish,
        S::Drain,
        S::Retire,
        S::Sever,
    ]);
    let stages = [S::ProveRefused, S::Rollback, S::Quarantined, S::Settled, S::Aborted];
    assert_eq!(stages.map(|stage| stage as u8), [8, 9, 10, 11, 12]);
    assert_eq!([S::Prepare, S::Drain].map(|stage| stage as u8), [0, 5], "also the bits of `CompletedStages`");
    use GrantStage as G;
    assert_numbered(&[G::Requested, G::Prepare, G::Install, G::Uncertain, G::Active, G::Retire, G::Sever]);
    let stages =
        [G::ProveRefused, G::Remove, G::AwaitingReview, G::Reviewed, G::Denied, G::Lapsed, G::Scheduled];
    assert_eq!(stages.map(|stage| stage as u8), [7, 8, 9, 10, 11, 12, 13]);
    use Step as T;
    assert_numbered(&[T::Prepare, T::Install, T::Probe, T::Verify, T::Publish, T::Retire, T::Sever]);
    assert_eq!([T::ProveRefused, T::Rollback, T::Remove].map(|step| step as u8), [7, 8, 9]);
    use VersionState as V;
    assert_numbered(&[V::Prepared, V::Active, V::Tainted, V::Revoked, V::Destroyed]);
    use EventKind as E;
    assert_numbered(&[
        E::CredentialRotated,
        E::CredentialRevoked,
        E::CredentialRestored,
        E::HoldLifted,
        E::GrantEnded,
    ]);
    use FailureClass as F;
    assert_numbered(&[F::Retryable, F::RejectedByTarget, F::WrongCredential, F::Unreachable, F::Permanent]);
    assert_numbered(&[Liveness::Live, Liveness::Refused, Liveness::Absent, Liveness::Unknown]);
    assert_numbered(&[RotationOrder::OverlapFirst, RotationOrder::RevokeFirst, RotationOrder::RevokeOnly]);
    assert_numbered(&[MisfirePolicy::RunOnce, MisfirePolicy::Skip]);
    assert_numbered(&[OverlapEndAction::Retire, OverlapEndAction::Hold, OverlapEndAction::Abort]);
    assert_numbered(&[Alphabet::Alphanumeric, Alphabet::UrlSafe, Alphabet::Symbols]);
    assert_numbered(&Role::ALL);
    assert_numbered(&ReasonCode::ALL);
    assert_numbered(&Autonomy::ALL);
    assert_numbered(&RiskLevel::ALL);
    assert_numbered(&[DataKeyState::Active, DataKeyState::Retiring, DataKeyState::Destroyed]);
    use RootKeyState as K;
    assert_numbered(&[K::Held, K::Active, K::Leaving, K::Retired]);
    use ReasonCode as R;
    let first = [R::Unspecified, R::KeyCompromise, R::AffiliationChanged, R::Superseded];
    let last = [R::CessationOfOperation, R::Hold, R::PrivilegeWithdrawn, R::BreakGlassEnded];
    assert_eq!(R::ALL, [first, last].concat()[..]);
}

#[test]
fn enums_with_content_keep_their_numbers() {
    let user = || "u".to_owned();
    assert_numbered(&[
        Strategy::SingleUser { username: user() },
        Strategy::AlternatingUsers { usernames: [user(), user()] },
        Strategy::Overlapping { username: user() },
    ]);
    assert_numbered(&[Job::Rotation(RotationId(1)), Job::Grant(GrantId(1))]);
    assert_numbered(&[
        CertificateSubject::Certificate("ab".parse().unwrap()),
        CertificateSubject::Node(NodeId(1)),
    ]);
    assert_numbered(&[
        prepared_for("u"),
        StepOutcome::Done { note: user() },
        failed(FailureClass::Retryable, Span(1)),
        unknown(),
        probed(Liveness::Live),
        still_live(),
    ]);
    assert_numbered(&[
        RotationCause::Due { schedule: name("s"), at: Time(1) },
        RotationCause::Triggered { schedule: name("s") },
        RotationCause::Revoked,
        RotationCause::Departure,
        RotationCause::Leak,
    ]);
    assert_numbered(&[
        RevocationSubject::Credential(name("c")),
        RevocationSubject::Version(name("c"), 1),
        RevocationSubject::Identity(name("i")),
        RevocationSubject::Grant(GrantId(1)),
    ]);
    assert_numbered(&[
        SecretLocation::Target(name("t")),
        SecretLocation::Store(name("s")),
        SecretLocation::Version(name("c"), 1),
        SecretLocation::Grant(GrantId(1)),
        SecretLocation::Notification(name("n")),
        SecretLocation::Stream(name("c")),
        SecretLocation::SigningKey(1),
        SecretLocation::SignIn(name("s")),
    ]);
    assert_numbered(&StreamStatus::ALL);
    assert_numbered(&[DeferredBy::Window, DeferredBy::Stagger, DeferredBy::Freeze(name("f"))]);
    let webhook = Webhook { url: user(), sign_with: Some(name("c")) };
    assert_numbered(&[Channel::Feed, Channel::Webhook(webhook)]);
    assert_numbered(&stream_changes());
    assert_numbered(&finding::Kind::ALL);
    assert_numbered(&[
        EventSubject::Version { credential: name("c"), version: 1 },
        EventSubject::Grant(GrantId(1)),
    ]);
    assert_numbered(&[
        GrantEnd::Expired,
        GrantEnd::Ended { by: user() },
        GrantEnd::Revoked,
        GrantEnd::ActivationFailed,
        GrantEnd::Opened,
    ]);
    assert_numbered(&[
        Receipt::Received,
        Receipt::Enforced,
        Receipt::Failed { detail: user() },
        Receipt::Undelivered { detail: user() },
        Receipt::Gone { detail: user(), reported_by_receiver: true },
    ]);
}

#[test]
fn timings_and_effects_keep_their_numbers() {
    let user = || "u".to_owned();
    assert_numbered(&[
        Timing::Every { period: Span(1), phase: Span(0) },
        Timing::Cron { expression: user(), zone: user() },
    ]);
    assert_numbered(&[
        CommandEffect::Changed,
        CommandEffect::Unchanged,
        CommandEffect::Started(RotationId(1)),
        CommandEffect::Begun { fence: 1 },
        CommandEffect::Revoked { id: RevocationId(1), revisions: vec![1] },
        CommandEffect::Requested(GrantId(1)),
        CommandEffect::Acknowledged { refused: vec![(0, Refusal::new(Code::TextRequired, "x"))] },
        CommandEffect::Admitted(NodeId(1)),
        CommandEffect::Reported(crate::name::LeakId(1)),
    ]);
}

#[test]
fn refusal_codes_keep_their_numbers_between_nodes() {
    assert_numbered(Code::ALL);
    let texts: Vec<_> = Code::ALL.iter().map(|code| code.as_str()).collect();
    insta::assert_snapshot!("refusal-codes", texts.join("\n"));
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

#[test]
fn commands_keep_their_numbers_their_fields_and_their_order() {
    let mut text = String::new();
    let mut tags = BTreeSet::new();
    for command in commands() {
        assert!(tags.insert(command.tag()), "{} is used twice", command.tag());
        writeln!(text, "{} {}", command.tag(), command.action()).unwrap();
        let stamped = StampedCommand { at: Time(1), actor: "ann".into(), command };
        let bytes = stamped.encode();
        assert_eq!(StampedCommand::decode(&bytes), Ok(stamped));
        writeln!(text, "  {}", hex(&bytes)).unwrap();
    }
    insta::assert_snapshot!("commands", text);
}

#[test]
fn an_envelope_keeps_its_fields_and_their_order() {
    use crate::process::grant::{Envelope, EnvelopeKeyHolder};
    let holders = vec![EnvelopeKeyHolder { name: "a".into(), key: "b".into(), fingerprint: "c".into() }];
    let (printed, drilled) = (Some(Time(3)), Some(Time(4)));
    let envelope = Envelope { threshold: 2, holders, printed, drilled, last_tested_at: Time(5) };
    assert_eq!(hex(&postcard::to_stdvec(&envelope).unwrap()), "02010161016201630103010405");
}

/// Snapshots a state with a row of each table, including field order, the digest and the hash chain.
#[test]
fn rows_keep_their_fields_and_their_order() {
    let mut machine = Machine::alternating();
    let access = Some(sealed(4));
    machine.ok(PutStore { name: name("files"), kind: "file".into(), params: [].into(), access });
    machine.ok(consumer("edge", true));
    machine.ok(token());
    machine.ok(add_data_key(1));
    machine.ok(AddSigningKey { sealed: sealed_under(1, 9) });
    machine.ok(consumer("signals", true));
    for change in [0, 3, 2].map(|number| stream_changes().swap_remove(number)) {
        machine.ok(ChangeStream { consumer: name("signals"), ..stream(change) });
    }
    machine.ok(AnnounceNode { id: NodeId(2), client_address: "h:1".into(), version: "0.1.0".into() });
    machine.ok(join_token());
    machine.ok(admission());
    machine.ok(RemoveNode { node: NodeId(3), reason: "why".into(), highest: NodeId(3) });
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Hold));
    machine.ok(certificate());
    machine.ok(revoke_certificate(CertificateSubject::Certificate("4f0c6a".parse().unwrap())));
    machine.ok(revoke_certificate(CertificateSubject::Node(NodeId(2))));
    let rotation = machine.trigger();
    machine.perform(rotation, &[Step::Prepare]);
    machine.attempt(Job::Rotation(rotation), Step::Install, failed(FailureClass::Retryable, Span(5)));
    let (role, ticket, reason) = ("reader".to_owned(), "T".to_owned(), "why".to_owned());
    machine.ok(RequestGrant { role, ticket, reason, ..super::conditions::request() });
    machine.ok_by("bob", ApproveGrant { id: GrantId(1) });
    machine.begin(Job::Grant(GrantId(1)), Step::Prepare);
    machine.ok(add_data_key(2));
    machine.ok(announce_keys(2, &[OLD, NEW]));
    let lost = LostSecret { credential: name("orders-db"), version: 2, since: Time(3) };
    machine.state.lost.put(lost.credential.clone(), lost);
    let accepted_loss = Some("why".to_owned());
    let (backup, ledger) = (LedgerHead::default(), LedgerHead { sequence: 2, hash: [2; 32] });
    machine.ok(RecordRestore { is_from_archive: false, backup_at: Time(2), backup, ledger, accepted_loss });
    machine.ok(ConfirmRestore { reason: "seen".into() });
    machine.ok(backup_completed(7));
    machine.ok(notification());
    machine.ok(template());
    machine.ok(RaiseLevel { to: Level(2) });
    machine.ok(PutLeaseTemplate { max_ttl: Span::hours(2), ..template() });
    machine.ok(SetRisk { name: name("orders"), risk: RiskLevel::High, reason: "why".into() });
    machine.ok(sign_in());
    machine.ok(task());
    machine.ok(RecordDeparture { owner: "ann".into(), has_left: true, reason: "why".into() });
    let request = r#"{"action":"issue"}"#.to_owned();
    let verdict = DecisionVerdict::Allowed { by: String::new() };
    let decision = PolicyDecision { policy_version: machine.state.policy_version(), verdict, request };
    machine.ok_by(&decision.attach("alice"), policy());
    let told = vec!["grant-waiting grant/bg-1".to_owned()];
    let failure = Some(("no answer".to_owned(), Span::seconds(5)));
    let empty = RecordNotificationDelivery::empty(name("ops"), machine.now);
    machine.ok(RecordNotificationDelivery { sent: told, failure, ..empty });
    super::windows::write_golden_rows(&mut machine);
    super::permissions::write_golden_rows(&mut machine);
    super::declared_task::write_golden_rows(&mut machine);
    super::gate_caller::write_golden_rows(&mut machine);
    super::approval::write_golden_rows(&mut machine);
    put_rows_directly(&mut machine);
    let mut text = String::new();
    let mut kinds = BTreeSet::new();
    for record in machine.state.records() {
        kinds.insert(record.table);
        let value = record.value.as_deref().unwrap_or_default();
        writeln!(text, "{} {}\n  {}", record.table, hex(&record.key), hex(value)).unwrap();
    }
    assert_eq!(kinds.len(), 43, "a row of each table");
    writeln!(text, "digest {}", machine.state.digest()).unwrap();
    insta::assert_snapshot!("rows", text);
}

/// Rows that would need a long history of commands.
fn put_rows_directly(machine: &mut Machine) {
    let login_check = LoginCheck {
        credential: name("orders-db"),
        version: 1,
        at: Time(4),
        found: Liveness::Refused,
        note: "no such user".into(),
        stores: String::new(),
    };
    let job = crate::process::consumer_job::ConsumerJob {
        credential: name("orders-db"),
        name: name("import"),
        consumer: name("edge"),
        version: 1,
        started: Time(4),
        ttl: Span(5),
        expires: Time(9),
    };
    machine.state.consumer_jobs.put((name("orders-db"), "import".into()), job);
    let network = crate::access::worker::WorkerNetwork {
        workers: [(NodeId(2), [name("one")].into())].into(),
        changed: Time(4),
    };
    machine.state.networks.put(name("dmz"), network);
    machine.state.login_checks.put((login_check.credential.clone(), 1), login_check);
}
