//! Data keys and root keys: a key is destroyed only when no sealed value needs it.

use std::collections::BTreeSet;

use super::{
    Machine,
    machine::{adopt, alternating, credential, prepared_for, schedule, sealed, single, target},
    name,
};
use crate::{
    State,
    cluster::key::{DataKeyState, RootKeyId, RootKeyState},
    command::{
        AddDataKey, AdoptedSecret, AnnounceKeys, ApproveGrant, DestroyDataKey, FinishAttempt, FinishRootKey,
        PutCredential, PutStore, PutTarget, RequestGrant, ResealValues, ResealedValue, RewrapDataKeys,
    },
    name::{GrantId, NodeId},
    outcome::CommandEffect,
    process::attempt::{Job, Step, StepOutcome},
    refusal::Code,
    sealed::{Ciphertext, SecretLocation},
    time::Span,
};

pub(super) const OLD: RootKeyId = RootKeyId([1; 8]);
pub(super) const NEW: RootKeyId = RootKeyId([2; 8]);

/// A fake ciphertext: a header with the key id, followed by the content.
pub(super) fn sealed_under(key: u32, content: u8) -> Ciphertext {
    [&[1], &key.to_be_bytes()[..], &[content; 3]].concat().try_into().unwrap()
}

pub(super) fn add_data_key(id: u32) -> AddDataKey {
    AddDataKey { id, wrapped: vec![7; 4], root: OLD, reason: "yearly".into() }
}

pub(super) fn announce_keys(node: u64, held: &[RootKeyId]) -> AnnounceKeys {
    AnnounceKeys { node: NodeId(node), held: held.iter().copied().collect() }
}

pub(super) fn rewrap_keys(state: &State, nodes: &[u64]) -> RewrapDataKeys {
    let live_keys = state.data_keys().values().filter(|key| key.state != DataKeyState::Destroyed);
    RewrapDataKeys {
        from: OLD,
        to: NEW,
        keys: live_keys.map(|key| (key.id, vec![8; 4])).collect(),
        nodes: nodes.iter().copied().map(NodeId).collect(),
        reason: "an operator left".into(),
    }
}

/// Everything under `from`, resealed under `to`.
pub(super) fn reseal_values(state: &State, from: u32, to: u32) -> ResealValues {
    let sealed_values =
        state.sealed_values_after(None).filter(|(_, sealed)| sealed.data_key_id() == Some(from));
    let values = sealed_values.map(|(place, sealed)| ResealedValue {
        location: place,
        old_digest: sealed.digest(),
        sealed: sealed_under(to, sealed.as_bytes().last().copied().unwrap_or_default()),
    });
    ResealValues { from, values: values.collect() }
}

fn states(machine: &Machine) -> Vec<(u32, DataKeyState)> {
    machine.state.data_keys().values().map(|key| (key.id, key.state)).collect()
}

/// One value of each kind under key 1.
fn machine() -> Machine {
    let mut machine = Machine::with_target();
    machine.ok(add_data_key(1));
    machine.ok(PutTarget { admin: Some(sealed_under(1, 10)), ..target("db") });
    let access = Some(sealed_under(1, 11));
    machine.ok(PutStore { name: name("files"), kind: "file".into(), params: [].into(), access });
    let adopt = AdoptedSecret { sealed: sealed_under(1, 12), ..adopt(&alternating()) };
    machine.ok(PutCredential { adopt: Some(adopt), ..credential("orders-db", alternating()) });
    machine.ok(schedule("nightly", "orders-db"));
    machine
}

#[test]
fn a_replaced_data_key_is_destroyed_only_after_resealing() {
    let mut machine = machine();
    assert_eq!(machine.state.count_sealed_under(1), 3);
    machine.refused(Code::InUse, DestroyDataKey { id: 1 });
    machine.refused(Code::Conflict, reseal_values(&machine.state, 1, 1));
    machine.ok(add_data_key(2));
    assert_eq!(states(&machine), [(1, DataKeyState::Retiring), (2, DataKeyState::Active)]);
    machine.refused(Code::KeyRotationInFlight, add_data_key(3));
    machine.refused(Code::InUse, DestroyDataKey { id: 1 });
    machine.ok(reseal_values(&machine.state, 1, 2));
    assert_eq!((machine.state.count_sealed_under(1), machine.state.count_sealed_under(2)), (0, 3));
    let contents: Vec<u8> =
        machine.state.sealed_values_after(None).map(|(_, sealed)| sealed.as_bytes()[7]).collect();
    assert_eq!(contents, [10, 11, 12], "the contents are unchanged");
    assert_eq!(machine.ok(DestroyDataKey { id: 1 }), CommandEffect::Changed);
    assert_eq!(machine.ok(DestroyDataKey { id: 1 }), CommandEffect::Unchanged);
    let destroyed = machine.state.data_keys().get(&1).unwrap().clone();
    assert!(destroyed.wrapped.is_empty() && destroyed.state == DataKeyState::Destroyed, "{destroyed:?}");
    machine.refused(Code::Conflict, DestroyDataKey { id: 9 });
    machine.refused(Code::InUse, DestroyDataKey { id: 2 });
    machine.refused(Code::Conflict, add_data_key(2));
    machine.ok(add_data_key(3));
}

#[test]
fn resealing_skips_a_value_that_changed_concurrently() {
    let mut machine = machine();
    machine.ok(add_data_key(2));
    let read = reseal_values(&machine.state, 1, 2);
    // Declared again, under the same old key, after it was read.
    machine.ok(PutTarget { admin: Some(sealed_under(1, 99)), ..target("db") });
    let only = |place: &SecretLocation| ResealValues {
        from: 1,
        values: read.values.iter().filter(|value| value.location == *place).cloned().collect(),
    };
    machine.refused(Code::Conflict, only(&SecretLocation::Target(name("db"))));
    machine.ok(read.clone());
    let admin = machine.state.sealed_value_at(&SecretLocation::Target(name("db"))).unwrap();
    assert_eq!(*admin, sealed_under(1, 99), "the new value is kept");
    assert_eq!(machine.state.count_sealed_under(1), 1);
    machine.refused(Code::Conflict, read);
    machine.ok(reseal_values(&machine.state, 1, 2));
    assert_eq!(machine.state.count_sealed_under(1), 0);
}

#[test]
fn values_are_resealed_only_under_the_active_key() {
    let mut machine = machine();
    machine.ok(add_data_key(2));
    machine.refused(Code::StaleKey, reseal_values(&machine.state, 1, 1));
    machine.refused(Code::StaleKey, reseal_values(&machine.state, 1, 3));
    machine.refused(Code::Conflict, reseal_values(&machine.state, 2, 2));
    let many =
        vec![reseal_values(&machine.state, 1, 2).values[0].clone(); crate::caps::MAX_RESEALED_VALUES + 1];
    machine.refused(Code::TooLong, ResealValues { from: 1, values: many });
}

#[test]
fn values_sealed_under_a_destroyed_key_are_refused() {
    let mut machine = machine();
    machine.ok(add_data_key(2));
    machine.ok(reseal_values(&machine.state, 1, 2));
    machine.ok(DestroyDataKey { id: 1 });
    let admin = Some(sealed_under(1, 1));
    machine.refused(Code::StaleKey, PutTarget { admin: admin.clone(), ..target("db") });
    let store = PutStore { name: name("late"), kind: "file".into(), params: [].into(), access: admin };
    machine.refused(Code::StaleKey, store);
    let adopted = AdoptedSecret { sealed: sealed_under(1, 1), ..adopt(&single()) };
    let late = PutCredential { adopt: Some(adopted), ..credential("late", single()) };
    machine.refused(Code::StaleKey, late);
    let id = machine.trigger();
    let fence = machine.begin(Job::Rotation(id), Step::Prepare);
    let StepOutcome::Prepared { principal, .. } = machine.prepared(id) else { panic!("a candidate") };
    let stale = StepOutcome::Prepared { principal: principal.clone(), sealed: sealed_under(1, 5) };
    machine.refused(
        Code::StaleKey,
        FinishAttempt { job: Job::Rotation(id), fence, outcome: stale, begin_next_on: None },
    );
    let outcome = StepOutcome::Prepared { principal, sealed: sealed_under(2, 5) };
    machine.finish(Job::Rotation(id), fence, outcome);
}

#[test]
fn a_key_stays_while_an_attempt_may_still_seal_under_it() {
    let mut machine = machine();
    let id = machine.trigger();
    let fence = machine.begin(Job::Rotation(id), Step::Prepare);
    machine.ok(add_data_key(2));
    machine.ok(reseal_values(&machine.state, 1, 2));
    machine.refused(Code::InUse, DestroyDataKey { id: 1 });
    let StepOutcome::Prepared { principal, .. } = machine.prepared(id) else { panic!("a candidate") };
    machine.finish(
        Job::Rotation(id),
        fence,
        StepOutcome::Prepared { principal, sealed: sealed_under(1, 77) },
    );
    machine.refused(Code::InUse, DestroyDataKey { id: 1 });
    machine.ok(reseal_values(&machine.state, 1, 2));
    machine.ok(DestroyDataKey { id: 1 });
}

#[test]
fn an_attempt_begun_under_the_new_key_does_not_block_destroying_the_old() {
    let mut machine = machine();
    machine.ok(add_data_key(2));
    machine.ok(reseal_values(&machine.state, 1, 2));
    let id = machine.trigger();
    machine.begin(Job::Rotation(id), Step::Prepare);
    machine.ok(DestroyDataKey { id: 1 });
}

#[test]
fn a_root_key_is_replaced_when_every_node_holds_the_new_one() {
    let mut machine = machine();
    for node in 1..=3 {
        machine.ok(announce_keys(node, &[OLD]));
    }
    machine.ok(announce_keys(1, &[OLD, NEW]));
    let refusal = machine.send("alice", rewrap_keys(&machine.state, &[1, 2, 3])).unwrap_err();
    assert_eq!(refusal.code, Code::KeyNotHeld);
    assert!(refusal.message.ends_with("node-2, node-3"), "{}", refusal.message);
    machine.refused(Code::KeyNotHeld, rewrap_keys(&machine.state, &[]));
    let finish = |id, nodes: &[u64]| FinishRootKey {
        id,
        nodes: nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>(),
        reason: "all nodes have it".into(),
    };
    machine.refused(Code::Conflict, finish(OLD, &[1, 2, 3]));
    machine.ok(announce_keys(2, &[OLD, NEW]));
    machine.ok(announce_keys(3, &[OLD, NEW]));
    machine.ok(rewrap_keys(&machine.state, &[1, 2, 3]));
    let root = |id| machine.state.root_keys().get(&id).map(|row| row.state);
    assert_eq!((root(OLD), root(NEW)), (Some(RootKeyState::Leaving), Some(RootKeyState::Active)));
    let key = machine.state.active_data_key().unwrap();
    assert_eq!((key.root, key.wrapped.as_slice()), (Some(NEW), &[8; 4][..]));
    machine.refused(Code::KeyRotationInFlight, rewrap_keys(&machine.state, &[1, 2, 3]));
    machine.refused(Code::Conflict, add_data_key(2));

    machine.ok(announce_keys(3, &[OLD]));
    machine.refused(Code::KeyNotHeld, finish(OLD, &[1, 2, 3]));
    machine.ok(announce_keys(3, &[NEW]));
    machine.refused(Code::Conflict, finish(NEW, &[1, 2, 3]));
    machine.ok(finish(OLD, &[1, 2, 3]));
    assert_eq!(machine.state.root_keys().get(&OLD).map(|row| row.state), Some(RootKeyState::Retired));
    machine.refused(Code::Conflict, finish(OLD, &[1, 2, 3]));
    let back = RewrapDataKeys { from: NEW, to: OLD, ..rewrap_keys(&machine.state, &[1, 2]) };
    machine.refused(Code::StaleKey, back);
    machine.refused(Code::StaleKey, add_data_key(2));
    machine.ok(AddDataKey { root: NEW, ..add_data_key(2) });
}

#[test]
fn rewrapping_must_cover_all_data_keys() {
    let mut machine = machine();
    machine.ok(announce_keys(1, &[OLD, NEW]));
    machine.ok(add_data_key(2));
    let rewrap = rewrap_keys(&machine.state, &[1]);
    machine.refused(Code::Conflict, RewrapDataKeys { keys: rewrap.keys[..1].to_vec(), ..rewrap.clone() });
    let duplicated = vec![rewrap.keys[0].clone(), rewrap.keys[1].clone(), rewrap.keys[1].clone()];
    machine.refused(Code::Conflict, RewrapDataKeys { keys: duplicated, ..rewrap.clone() });
    machine.refused(Code::OutOfRange, RewrapDataKeys { keys: vec![(1, Vec::new())], ..rewrap.clone() });
    machine.refused(Code::Conflict, RewrapDataKeys { from: NEW, to: OLD, ..rewrap.clone() });
    machine.refused(Code::Conflict, RewrapDataKeys { to: OLD, ..rewrap.clone() });
    machine.refused(Code::TextRequired, RewrapDataKeys { reason: String::new(), ..rewrap.clone() });
    machine.ok(rewrap);
    // The replacement of the data key continues under the new root key.
    machine.ok(reseal_values(&machine.state, 1, 2));
    machine.ok(DestroyDataKey { id: 1 });
}

#[test]
fn root_key_holders_follow_the_announcements_of_nodes() {
    let mut machine = Machine::new();
    assert_eq!(machine.ok(announce_keys(1, &[OLD])), CommandEffect::Changed);
    assert_eq!(machine.ok(announce_keys(1, &[OLD])), CommandEffect::Unchanged);
    machine.ok(announce_keys(2, &[OLD]));
    machine.ok(announce_keys(1, &[NEW]));
    let holders = |id| machine.state.root_keys().get(&id).map(|row| row.holders.clone());
    assert_eq!(holders(OLD), Some([NodeId(2)].into()));
    assert_eq!(holders(NEW), Some([NodeId(1)].into()));
    machine.ok(announce_keys(2, &[]));
    assert!(machine.state.root_keys().get(&OLD).is_none(), "an unused key without holders is removed");
    let many: BTreeSet<_> = (0..=9).map(|byte| RootKeyId([byte; 8])).collect();
    machine.refused(Code::TooLong, AnnounceKeys { node: NodeId(1), held: many });
}

#[test]
fn sealed_values_are_listed_in_order_from_any_location() {
    let mut machine = machine();
    machine.ok(PutTarget { admin: Some(sealed_under(1, 13)), ..target("cache") });
    let (role, ticket, reason) = ("reader".to_owned(), "T".to_owned(), "why".to_owned());
    machine.ok(RequestGrant {
        target: name("db"),
        role,
        duration: Span::minutes(45),
        ticket,
        reason,
        starts: None,
        without_approver: false,
    });
    let id = GrantId(1);
    machine.ok_by("bob", ApproveGrant { id });
    machine.attempt(Job::Grant(id), Step::Prepare, prepared_for("bg_x"));
    let all: Vec<SecretLocation> =
        machine.state.sealed_values_after(None).map(|(location, _)| location).collect();
    let shown: Vec<String> = all.iter().map(ToString::to_string).collect();
    assert_eq!(
        shown,
        [
            "target/cache/admin",
            "target/db/admin",
            "store/files/access",
            "credential/orders-db/version/1",
            "grant/bg-1"
        ]
    );
    for (number, location) in all.iter().enumerate() {
        let rest: Vec<SecretLocation> =
            machine.state.sealed_values_after(Some(location)).map(|(location, _)| location).collect();
        assert_eq!(rest, all[number + 1..]);
        assert!(machine.state.sealed_value_at(location).is_some());
    }
    assert_eq!(sealed(2).data_key_id(), None, "a value without a header has no key id");
}
