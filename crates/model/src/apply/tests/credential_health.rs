//! Every health of a credential, each reached from a healthy one.

use std::collections::BTreeSet;

use super::{
    incident::report,
    machine::{
        Machine, START, adopt, alternating, consumer, credential, failed, identity, name, overlapping,
        revoke, schedule, target,
    },
    places::{RENEWAL, revoke_partially},
};
use crate::{
    command::{
        AdoptedSecret, ConfirmConnections, ConnectInstance, LoginCheckResult, PutConsumer, PutCredential,
        PutStore, PutTarget, RaiseLevel, RecordHealth, RecordLoginChecks, RecordRestore, RemoveInstance,
        ReportDelivery, ReportInstance, ReportInstanceState, StoreCheckResult,
    },
    features::{
        credential_health::{CredentialHealth as Health, CredentialHealthIndex},
        leaks::fingerprint::LeakSubject,
    },
    feed::{
        budget::{InstanceConnection, InstanceState, StateReport},
        event::{ReasonCode, RevocationSubject},
    },
    ledger::LedgerHead,
    level::Level,
    process::attempt::{FailureClass, Job, Liveness, Step, StepOutcome},
    resource::{
        consumer::Subscription,
        credential::{KeyTimes, ManagedSystem, SecretPlacement},
        health::HealthStatus,
    },
    time::{Span, Time},
};

type Change = fn(&mut Machine);

const STREAM: InstanceConnection = InstanceConnection::Stream(1);

const CASES: &[(Health, Change)] = &[
    (Health::Healthy, |_| {}),
    (Health::Healthy, |machine| add_store(machine, HealthStatus::Reached)),
    (Health::Healthy, |machine| _ = machine.ok(consumer("edge", false))),
    (Health::NotChecked, |machine| *machine = Machine::alternating()),
    (Health::NotChecked, |machine| *machine = adopted()),
    (Health::NotChecked, |machine| check_target(machine, HealthStatus::NotTried)),
    (Health::NotChecked, |machine| add_store(machine, HealthStatus::NotTried)),
    (Health::NotChecked, |machine| check_login(machine, Liveness::Unknown, "")),
    (Health::TargetRefuses, |machine| check_target(machine, HealthStatus::Refused)),
    (Health::TargetUnreachable, |machine| check_target(machine, HealthStatus::Unreachable)),
    (Health::TargetPartlyReached, |machine| check_target(machine, HealthStatus::PartlyReached)),
    (Health::StoreRefuses, |machine| add_store(machine, HealthStatus::Refused)),
    (Health::StoreUnreachable, |machine| add_store(machine, HealthStatus::Unreachable)),
    (Health::StoreOutdated, |machine| check_login(machine, Liveness::Live, "it holds version 0")),
    (Health::LoginRefused, |machine| check_login(machine, Liveness::Refused, "it holds version 0")),
    (Health::Expired, |machine| machine.now = START.plus(Span::days(30))),
    (Health::Leaked, |machine| _ = machine.ok(report(LeakSubject::Version(name("orders-db"), 1), None))),
    (Health::Withheld, rehearse_restore),
    (Health::OnHold, |machine| hold(machine, RevocationSubject::Credential(name("orders-db")))),
    (Health::OnHold, |machine| hold(machine, RevocationSubject::Version(name("orders-db"), 1))),
    (Health::OnHold, |machine| hold(machine, RevocationSubject::Credentials([name("orders-db")].into()))),
    (Health::Locked, |machine| hold(machine, RevocationSubject::Identity(name("orders")))),
    (Health::Revoked, |machine| {
        machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    }),
    (Health::NoValue, |machine| {
        *machine = Machine::with_target();
        machine.ok(credential("orders-db", alternating()));
    }),
    (Health::OldValueUnproven, |machine| {
        let id = revoke_partially(machine);
        machine.perform(id, &RENEWAL);
    }),
    (Health::Rotating, |machine| _ = machine.trigger()),
    (Health::RotationFailing, |machine| fail_rotation(machine, FailureClass::Retryable)),
    (Health::RotationStopped, |machine| fail_rotation(machine, FailureClass::Permanent)),
    (Health::RotationOverdue, |machine| machine.now = START.plus(Span::days(2))),
    (Health::ManualStep, rotate_manually),
    (Health::NeverConnected, |machine| _ = machine.ok(consumer("edge", true))),
    (Health::NeverConnected, |machine| {
        subscribe(machine, Subscription { credentials: [name("orders-db")].into(), ..Default::default() });
    }),
    (Health::NeverConnected, |machine| {
        subscribe(machine, Subscription { targets: [name("db")].into(), ..Default::default() });
    }),
    (Health::ConsumerFailing, fail_delivery),
    (Health::ConsumerLate, miss_deadline),
    (Health::Healthy, |machine| run_instance(machine, 1, InstanceState::Serving)),
    (Health::InstancesMissing, |machine| run_instance(machine, 2, InstanceState::Serving)),
    (Health::ConsumerFailing, |machine| run_instance(machine, 1, InstanceState::Down)),
    (Health::ConsumerFailing, |machine| run_instance(machine, 1, InstanceState::Crashed)),
    (Health::ConsumerFailing, |machine| {
        run_instance(machine, 1, InstanceState::Serving);
        let closed = [("a".to_owned(), STREAM, false)].into_iter().collect();
        machine.ok(ConfirmConnections { connections: [(name("edge"), closed)].into(), ..Default::default() });
    }),
    (Health::NotConnected, |machine| {
        run_instance(machine, 1, InstanceState::Serving);
        machine.now = machine.now.plus(Span::seconds(100));
    }),
    (Health::NotConnected, |machine| {
        let subscription = Subscription { credentials: [name("orders-db")].into(), ..Default::default() };
        run_instance(machine, 1, InstanceState::Serving);
        subscribe(machine, subscription);
        machine.state.record_read_by_consumer(&name("orders-db"), &name("edge"));
        machine.ok(RemoveInstance { consumer: name("edge"), instance: "a".into() });
    }),
];

#[test]
fn a_credential_is_healthy_only_if_everything_is_known_to_be_well() {
    for (number, (expected, change)) in CASES.iter().enumerate() {
        let mut machine = healthy();
        change(&mut machine);
        let (state, credential) = (&machine.state, machine.credential());
        let in_list = CredentialHealthIndex::new(state, machine.now).health_of(&credential);
        let alone = CredentialHealthIndex::health_of_one(state, machine.now, &credential);
        assert_eq!((in_list, alone), (*expected, *expected), "case {number}");
    }
    let covered: BTreeSet<Health> = CASES.iter().map(|(health, _)| *health).collect();
    assert_eq!(Vec::from_iter(covered), Health::ALL);
}

fn healthy() -> Machine {
    let mut machine = adopted();
    check_login(&mut machine, Liveness::Live, "");
    machine
}

fn adopted() -> Machine {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    let times = KeyTimes { expires: Some(START.plus(Span::days(30))), ..KeyTimes::default() };
    let adopted = AdoptedSecret { times, ..adopt(&alternating()) };
    machine.ok(PutCredential { adopt: Some(adopted), ..credential("orders-db", alternating()) });
    machine.ok(schedule("nightly", "orders-db"));
    check_target(&mut machine, HealthStatus::Reached);
    machine
}

fn check_system(machine: &mut Machine, system: ManagedSystem, status: HealthStatus) {
    machine.ok(RecordHealth { system, status, cause: String::new(), recovery: String::new() });
}

fn check_target(machine: &mut Machine, status: HealthStatus) {
    check_system(machine, ManagedSystem::Target(name("db")), status);
}

fn add_store(machine: &mut Machine, status: HealthStatus) {
    machine.ok(PutStore { name: name("kv"), kind: "vault".into(), params: [].into(), access: None });
    let stores = vec![SecretPlacement { store: name("kv"), path: "orders".into(), keys: [].into() }];
    machine.ok(PutCredential { stores, ..credential("orders-db", alternating()) });
    check_system(machine, ManagedSystem::Store(name("kv")), status);
}

fn check_login(machine: &mut Machine, found: Liveness, store_problems: &str) {
    let login = LoginCheckResult {
        credential: name("orders-db"),
        version: 1,
        found,
        note: String::new(),
        times: KeyTimes { expires: Some(START.plus(Span::days(30))), ..KeyTimes::default() },
        rights: None,
    };
    let store = StoreCheckResult {
        credential: name("orders-db"),
        version: 1,
        problems: store_problems.into(),
        repairs: String::new(),
        first_servers: Vec::new(),
    };
    machine.ok(RecordLoginChecks { login_checks: vec![login], stores: vec![store] });
}

fn hold(machine: &mut Machine, subject: RevocationSubject) {
    machine.ok(revoke(subject, ReasonCode::Hold));
}

fn rehearse_restore(machine: &mut Machine) {
    machine.ok(RecordRestore {
        is_from_archive: false,
        is_rehearsal: true,
        backup_at: Time(2),
        backup: LedgerHead::default(),
        ledger: LedgerHead::default(),
        accepted_loss: None,
    });
}

fn fail_rotation(machine: &mut Machine, class: FailureClass) {
    let id = machine.trigger();
    machine.attempt(Job::Rotation(id), Step::Prepare, failed(class, Span::seconds(10)));
}

fn rotate_manually(machine: &mut Machine) {
    *machine = Machine::new();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(identity("orders"));
    machine.ok(PutTarget { provider: "manual".into(), break_glass_roles: Vec::new(), ..target("db") });
    machine
        .ok(PutCredential { adopt: Some(adopt(&overlapping())), ..credential("orders-db", overlapping()) });
    machine.ok(schedule("nightly", "orders-db"));
    let id = machine.trigger();
    let reserved = StepOutcome::Reserved { principal: "orders".into(), foreign_keys: Vec::new() };
    machine.attempt(Job::Rotation(id), Step::Prepare, reserved);
}

fn subscribe(machine: &mut Machine, subscription: Subscription) {
    machine.ok(PutConsumer { owner: "payments".into(), subscription, ..consumer("edge", true) });
}

/// Connects one instance of a consumer that declares `declared`, and reports its state.
fn run_instance(machine: &mut Machine, declared: u32, state: InstanceState) {
    machine.ok(PutConsumer { owner: "payments".into(), instances: declared, ..consumer("edge", true) });
    let reader = ReportInstance { consumer: name("edge"), instance: "a".into(), credentials: Vec::new() };
    machine.ok(ConnectInstance { reader, connection: STREAM, program: 1, replays_feed: true });
    let sequence = machine.state.instances().get(&(name("edge"), "a".into())).unwrap().status.sequence;
    machine.ok(ReportInstanceState {
        consumer: name("edge"),
        instance: "a".into(),
        report: StateReport { sequence, state, wants_restart: false },
        versions: [(name("orders-db"), 1)].into(),
        problem: String::new(),
        listens: false,
    });
}

fn fail_delivery(machine: &mut Machine) {
    machine.ok(consumer("edge", true));
    machine.ok(ReportDelivery {
        consumer: name("edge"),
        instance: String::new(),
        credential: name("orders-db"),
        problem: "the disk is full".into(),
        is_locked_out: false,
        confirms_overlap: false,
        fails_with_value: false,
    });
}

fn miss_deadline(machine: &mut Machine) {
    machine.ok(consumer("edge", true));
    let id = machine.trigger();
    machine.perform(id, &RENEWAL);
    machine.deliver("edge");
    machine.now = machine.event(machine.state.revision()).deadline;
}
