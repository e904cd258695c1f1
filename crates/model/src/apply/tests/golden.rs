//! Golden encodings: what is persisted keeps its numbers. A change here is a change of format.
//!
//! The tests with snapshots are in this module, because a snapshot is named after the module of its test.

mod commands;
mod fields;
mod numbers;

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
    let commands: [Command; 5] = [
        ConnectInstance { reader, connection: C::Stream(4), program: 5, replays_feed: true }.into(),
        ConfirmConnections {
            connections: [(consumer(), vec![(instance(), C::Polling, true)])].into(),
            ..Default::default()
        }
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
        crate::command::ReportBlocker { consumer: consumer(), instance: instance(), reason: problem() }
            .into(),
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
    let states = [S::Starting, S::Serving, S::Restarting, S::Left, S::Crashed, S::Finished];
    let rows = (row, states, [C::Closed, C::Unobserved], [R::Member, R::Replacement, R::Dismissed]);
    insta::assert_snapshot!("level-6", text + &serde_json::to_string(&rows).unwrap());
}

/// Asserts that postcard writes the values as 0, 1, 2 … in this order.
fn assert_numbered<T: Serialize>(values: &[T]) {
    for (number, value) in values.iter().enumerate() {
        let bytes = postcard::to_vec(value).unwrap();
        assert_eq!(usize::from(bytes[0]), number, "of {}", std::any::type_name::<T>());
    }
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
    machine.state.restore.lost.put(lost.credential.clone(), lost);
    machine.ok(restore(LedgerHead::default(), "why"));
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

fn restore(backup: LedgerHead, reason: &str) -> RecordRestore {
    let (ledger, accepted_loss) = (LedgerHead { sequence: 2, hash: [2; 32] }, Some(reason.to_owned()));
    RecordRestore {
        is_from_archive: false,
        is_rehearsal: false,
        backup_at: Time(2),
        backup,
        ledger,
        accepted_loss,
    }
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
        is_awaited: false,
        is_repair_due: false,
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
    machine.state.consumer_job.consumer_jobs.put((name("orders-db"), "import".into()), job);
    let network = crate::access::worker::WorkerNetwork {
        workers: [(NodeId(2), [name("one")].into())].into(),
        changed: Time(4),
    };
    machine.state.access.networks.put(name("dmz"), network);
    machine.state.restore.login_checks.put((login_check.credential.clone(), 1), login_check);
}
