//! Validation of resource declarations.

use super::machine::{
    START, adopt, alternating, consumer, credential, identity, overlapping, single, target,
};
use super::{Machine, name};
use crate::{
    State, caps,
    command::{
        AdoptedSecret, PutCredential, PutIdentity, PutStore, PutTarget, RaiseLevel, RemoveIdentity,
        RemoveStore, RemoveTarget, StampedCommand,
    },
    feed::event::EventKind,
    level::Level,
    outcome::CommandEffect,
    refusal::Code,
    resource::{
        credential::{RuleException, SecretPlacement, Strategy},
        target::{Alphabet, SecretPolicy},
    },
    table::LoadError,
    time::{Span, Time},
};

fn store(text: &str) -> PutStore {
    PutStore { name: name(text), kind: "file".into(), params: [].into(), access: None }
}

fn placement(store: &str, path: &str) -> SecretPlacement {
    SecretPlacement { store: name(store), path: path.into(), keys: Default::default() }
}

#[test]
fn an_identity_has_one_owner_purpose_workload_environment_and_review_date() {
    let mut machine = Machine::new();
    let put = || identity("orders");
    machine.refused(Code::OwnerRequired, PutIdentity { owner: " ".into(), ..put() });
    machine.refused(Code::OwnerRequired, PutIdentity { owner: "ann, bob".into(), ..put() });
    machine.refused(Code::PurposeRequired, PutIdentity { purpose: String::new(), ..put() });
    machine.refused(Code::WorkloadRequired, PutIdentity { workload: String::new(), ..put() });
    machine.refused(Code::EnvironmentRequired, PutIdentity { environment: String::new(), ..put() });
    machine.refused(Code::ReviewDateRequired, PutIdentity { review_by: Time(0), ..put() });
    machine.refused(Code::ReviewDateRequired, PutIdentity { review_by: START, ..put() });
    machine.refused(Code::TooLong, PutIdentity { purpose: "x".repeat(caps::TEXT_BYTES + 1), ..put() });
    machine.refused(Code::InvalidRequest, PutIdentity { purpose: "a\u{1b}[31m".into(), ..put() });
    assert_eq!(machine.ok(put()), CommandEffect::Changed);
    machine.wait(Span::days(400));
    assert_eq!(
        machine.ok(put()),
        CommandEffect::Unchanged,
        "an unchanged declaration is accepted after its review date"
    );
}

#[test]
fn applying_a_batch_equals_applying_its_commands_one_by_one() {
    let put = |(at, name, owner): (u64, &str, &str)| {
        let command = PutIdentity { owner: owner.into(), ..identity(name) };
        StampedCommand { at: Time(START.0 + at), actor: "ann".into(), command: command.into() }
    };
    let commands =
        [(0, "orders", "ann"), (1, "billing", "ann"), (1, "orders", ""), (2, "orders", "bob")].map(put);
    let (mut batched, mut one_by_one) = (State::default(), State::default());
    let outcomes = batched.apply_all(&commands);
    assert!(outcomes.into_iter().eq(commands.iter().map(|command| one_by_one.apply(command))));
    assert!(batched.records().eq(one_by_one.records()));
    let changes = batched.drain_changes().into_iter().map(Ok::<_, LoadError>);
    assert_eq!(State::load(changes).unwrap().digest(), one_by_one.digest());
}

#[test]
fn a_higher_feature_level_allows_longer_parameters() {
    let mut machine = Machine::with_target();
    let put =
        |bytes| PutTarget { params: [("requests".to_owned(), "x".repeat(bytes))].into(), ..target("db") };
    machine.refused(Code::TooLong, put(caps::TEXT_BYTES + 1));
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(put(caps::PARAM_BYTES));
    machine.refused(Code::TooLong, put(caps::PARAM_BYTES + 1));
}

#[test]
fn a_resource_in_use_cannot_be_removed() {
    let mut machine = Machine::alternating();
    machine.ok(store("files"));
    machine.ok(PutCredential {
        stores: vec![placement("files", "orders")],
        ..credential("orders-db", alternating())
    });
    machine.refused(Code::InUse, RemoveIdentity { name: name("orders") });
    machine.refused(Code::InUse, RemoveTarget { name: name("db") });
    machine.refused(Code::InUse, RemoveStore { name: name("files") });
    machine.ok(credential("orders-db", alternating()));
    machine.ok(RemoveStore { name: name("files") });
    machine.refused(Code::UnknownStore, RemoveStore { name: name("files") });
    machine.refused(Code::UnknownTarget, RemoveTarget { name: name("nowhere") });
    machine.refused(Code::UnknownIdentity, RemoveIdentity { name: name("nobody") });
}

#[test]
fn a_target_and_a_store_keep_their_kind_and_their_secret() {
    let mut machine = Machine::with_target();
    machine.refused(Code::Immutable, PutTarget { provider: "redis".into(), ..target("db") });
    assert_eq!(machine.ok(PutTarget { admin: None, ..target("db") }), CommandEffect::Unchanged);
    assert!(machine.state.targets().get(&name("db")).unwrap().admin.is_some());
    for length in [caps::SECRET_MIN - 1, caps::SECRET_MAX + 1] {
        let secrets = SecretPolicy { length, alphabet: Alphabet::Symbols, findable: None };
        machine.refused(Code::OutOfRange, PutTarget { secrets, ..target("db") });
    }
    machine.refused(Code::TextRequired, PutTarget { provider: String::new(), ..target("db") });
    machine.ok(store("files"));
    machine.refused(Code::Immutable, PutStore { kind: "vault-kv".into(), ..store("files") });
}

#[test]
fn a_credential_needs_existing_references_and_cannot_change_them() {
    let mut machine = Machine::with_target();
    let put = || credential("orders-db", alternating());
    machine.refused(Code::UnknownIdentity, PutCredential { identity: name("nobody"), ..put() });
    machine.refused(Code::UnknownTarget, PutCredential { target: name("nowhere"), ..put() });
    machine.refused(Code::UnknownStore, PutCredential { stores: vec![placement("files", "x")], ..put() });
    machine.ok(put());
    machine.ok(target("other"));
    machine.ok(identity("other"));
    machine.refused(Code::Immutable, PutCredential { target: name("other"), ..put() });
    machine.refused(Code::Immutable, PutCredential { identity: name("other"), ..put() });
    machine.refused(Code::Immutable, PutCredential { strategy: single(), ..put() });
    let same = Strategy::AlternatingUsers { usernames: ["x".into(), "x".into()] };
    machine.refused(Code::OutOfRange, credential("second", same));
    let long = Strategy::SingleUser { username: "x".repeat(caps::USERNAME_BYTES + 1) };
    machine.refused(Code::TooLong, credential("second", long));
}

#[test]
fn sharing_a_credential_between_workloads_needs_an_exception() {
    let mut machine = Machine::with_target();
    let put = || PutCredential {
        workloads: vec!["orders-api".into(), "orders-batch".into()],
        ..credential("orders-db", alternating())
    };
    machine.refused(Code::SharedExceptionRequired, put());
    let foreign = PutCredential { workloads: vec!["someone-else".into()], ..put() };
    machine.refused(Code::SharedExceptionRequired, foreign);
    let exception = RuleException {
        owner: "payments".into(),
        reason: "batch is being split off".into(),
        ends: START.plus(Span::days(30)),
    };
    let with_exception = |shared: RuleException| PutCredential { shared: Some(shared), ..put() };
    let invalid = [
        RuleException { owner: String::new(), ..exception.clone() },
        RuleException { reason: " ".into(), ..exception.clone() },
        RuleException { ends: START, ..exception.clone() },
    ];
    for shared in invalid {
        machine.refused(Code::SharedExceptionRequired, with_exception(shared));
    }
    machine.ok(with_exception(exception));
    assert_eq!(machine.credential().workloads.len(), 2);
    let single_workload =
        PutCredential { workloads: vec!["orders-api".into()], ..credential("orders-db", alternating()) };
    machine.ok(single_workload);
}

#[test]
fn two_credentials_cannot_share_a_user_or_a_store_path() {
    let mut machine = Machine::with_target();
    machine.ok(store("files"));
    let first = credential("orders-db", alternating());
    machine.ok(PutCredential { stores: vec![placement("files", "orders")], ..first });
    for strategy in [
        Strategy::SingleUser { username: "orders_b".into() },
        Strategy::AlternatingUsers { usernames: ["fresh".into(), "orders_a".into()] },
    ] {
        machine.refused(Code::TakenByAnother, credential("second", strategy));
    }
    let second = || credential("second", overlapping());
    machine.refused(
        Code::TakenByAnother,
        PutCredential { stores: vec![placement("files", "orders")], ..second() },
    );
    machine.ok(target("other"));
    let elsewhere = Strategy::SingleUser { username: "orders_a".into() };
    machine.ok(PutCredential { target: name("other"), ..credential("third", elsewhere) });
    machine.ok(credential("orders-db", alternating()));
    machine.ok(PutCredential { stores: vec![placement("files", "orders")], ..second() });
    let twice = vec![placement("files", "a"), placement("files", "a")];
    machine.refused(Code::TakenByAnother, PutCredential { stores: twice, ..second() });
}

#[test]
fn a_value_is_adopted_once_for_a_new_credential_and_one_of_its_users() {
    let mut machine = Machine::with_target();
    let put = |adopt| PutCredential { adopt: Some(adopt), ..credential("orders-db", alternating()) };
    let good = adopt(&alternating());
    machine.refused(Code::Conflict, put(AdoptedSecret { version: 2, ..good.clone() }));
    machine.refused(Code::OutOfRange, put(AdoptedSecret { username: "stranger".into(), ..good.clone() }));
    machine.ok(put(good.clone()));
    assert_eq!(machine.credential().current, Some(1));
    machine.refused(Code::AlreadyExists, put(good));
}

#[test]
fn consumers_that_cover_a_new_credential_learn_of_its_adopted_value() {
    let events_at = |level| {
        let mut machine = Machine::with_target();
        machine.ok(RaiseLevel { to: level });
        machine.ok(consumer("edge", false));
        machine.ok(PutCredential { adopt: Some(adopt(&single())), ..credential("orders-db", single()) });
        Vec::from_iter(machine.state.events().values().map(|event| event.kind))
    };
    assert_eq!(events_at(Level::FOURTH), []);
    assert_eq!(events_at(Level::FIFTH), [EventKind::CredentialRotated]);
}

#[test]
fn ten_thousand_credentials_can_be_declared() {
    let mut state = crate::State::default();
    let mut send = |command: crate::command::Command| {
        let stamped = crate::command::StampedCommand { at: START, actor: "alice".into(), command };
        assert!(state.apply(&stamped).is_ok());
    };
    send(identity("orders").into());
    send(target("db").into());
    for number in 0..10_000 {
        let strategy = Strategy::SingleUser { username: format!("user_{number}") };
        send(credential(&format!("c-{number}"), strategy).into());
    }
    assert_eq!(state.credentials().len(), 10_000);
}

#[test]
fn the_refusal_of_another_user_or_strategy_names_the_field_that_has_changed() {
    let mut machine = Machine::with_credential(single());
    machine.ok(RaiseLevel { to: Level::NEWEST });
    let renamed = Strategy::SingleUser { username: "renamed".into() };
    for (strategy, field) in [(renamed, "`usernames`"), (overlapping(), "`strategy`")] {
        let refusal = machine.send("alice", credential("orders-db", strategy)).unwrap_err();
        assert!(format!("{refusal:?}").contains(field), "{refusal:?}");
    }
}

#[test]
fn a_single_user_gains_a_second_one_in_place_between_rotations() {
    let mut machine = Machine::with_credential(single());
    let two = |first: &str| {
        let usernames = [first.to_owned(), "orders_b".to_owned()];
        credential("orders-db", crate::resource::credential::Strategy::AlternatingUsers { usernames })
    };
    machine.refused(Code::Immutable, two("orders"));
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.refused(Code::Immutable, two("somebody"));
    let id = machine.trigger();
    machine.refused(Code::InUse, two("orders"));
    machine.run(id);
    machine.ok(two("orders"));
    let id = machine.trigger();
    machine.run(id);
    assert_eq!([2, 3].map(|number| machine.version(number).principal), ["orders", "orders_b"]);
    assert!(machine.version_state(2).is_live());
}
