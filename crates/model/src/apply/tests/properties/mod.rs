//! Property tests: the invariants hold for any sequence of commands, valid or not.

mod invariants;
mod moves;
mod restore;
mod seen;

use std::sync::LazyLock;

use fuzzing::property_config;
use proptest::{prelude::*, strategy::ValueTree};

use super::machine::{
    adopt, alternating, consumer, credential, identity, overlapping, revoke, schedule, single, target,
};
use super::{
    Machine,
    keys::{NEW, OLD, add_data_key, announce_keys},
    name,
};
use crate::{
    State,
    access::token::Role,
    command::{
        AnnounceNode, CreateJoinToken, IssueToken, PutCredential, PutStore, PutTarget, RaiseLevel,
        ReportReachable, StampedCommand, TriggerSchedule,
    },
    feed::event::{ReasonCode, RevocationSubject},
    level::Level,
    name::NodeId,
    resource::{
        key_ring::{KeyRingPolicy, KeyRole},
        target::ProviderProfile,
    },
    table::{LoadError, RowRecord},
    time::{Span, Time},
};
use moves::{Move, keyed};

/// Cases over all properties of this file.
const CASES: u32 = 3_000;
/// Commands in most cases; the others go deep.
const MOVES: usize = 14;
/// Commands in one case of twelve.
const MANY_MOVES: usize = 100;

/// What every case begins with: three credentials of three strategies, one of them without a version yet.
static BEGINNING: LazyLock<(State, Time)> = LazyLock::new(|| {
    let mut machine = Machine::new();
    machine.ok(add_data_key(1));
    machine.ok(announce_keys(1, &[OLD, NEW]));
    machine.ok(identity("orders"));
    machine.ok(keyed(target("db").into(), 1));
    machine.ok(PutStore { name: name("files"), kind: "file".into(), params: [].into(), access: None });
    machine.ok(identity("billing"));
    machine.ok(keyed(target("cache").into(), 1));
    let first = PutCredential { adopt: Some(adopt(&alternating())), ..credential("a", alternating()) };
    machine.ok(keyed(first.into(), 1));
    let elsewhere = |strategy| PutCredential { target: name("cache"), ..credential("b", strategy) };
    let second = PutCredential { adopt: Some(adopt(&single())), ..elsewhere(single()) };
    machine.ok(keyed(second.into(), 1));
    machine.ok(PutCredential { identity: name("billing"), ..credential("c", overlapping()) });
    for (text, credential) in [("sa", "a"), ("sb", "b"), ("sc", "c")] {
        machine.ok(schedule(text, credential));
    }
    machine.ok(consumer("edge", true));
    for node in 1..=2 {
        let (client_address, version) = (format!("node-{node}:7000"), "0.1.0".to_owned());
        machine.ok(AnnounceNode { id: NodeId(node), client_address, version });
    }
    machine.ok(ReportReachable { nodes: [NodeId(1), NodeId(2)].into() });
    let (principal, hash) = ("alice".to_owned(), [7; 32]);
    let token = |text, role| IssueToken {
        name: name(text),
        principal: principal.clone(),
        role,
        consumer: None,
        hash,
        expires: None,
        reason: String::new(),
        environments: Vec::new(),
        owners: Vec::new(),
        identity: None,
        terms: Default::default(),
    };
    machine.ok(token("root", Role::Admin));
    machine.ok(token("t1", Role::Auditor));
    let (reason, ttl) = ("the third node".to_owned(), Span::minutes(60));
    machine.ok(CreateJoinToken { name: name("j1"), hash: [2; 32], ttl, reason });
    machine.state.drain_changes();
    (machine.state.clone(), machine.now)
});

proptest! {
    #![proptest_config(property_config(CASES / 2))]

    #[test]
    fn no_sequence_of_commands_breaks_an_invariant(moves in sequences()) {
        let (mut state, mut now) = BEGINNING.clone();
        let mut before = state.clone();
        for next_move in &moves {
            let stamped = next_move.command(&state, &mut now);
            let outcome = state.apply(&stamped);
            invariants::check(&before, &state, &stamped, &outcome);
            before = state.clone();
        }
        invariants::check_index(&state);
        invariants::check_findings(&state);
        prop_assert!(state.audit().verify(state.audit_head()).is_ok());
    }

    #[test]
    fn rewording_the_notes_changes_no_digest(moves in sequences()) {
        let (mut state, mut now) = BEGINNING.clone();
        let mut reworded = state.clone();
        for next_move in &moves {
            let stamped = next_move.command(&state, &mut now);
            let outcome = state.apply(&stamped);
            crate::note::IS_REWORDED.set(true);
            let other_outcome = reworded.apply(&stamped);
            crate::note::IS_REWORDED.set(false);
            prop_assert_eq!((other_outcome, reworded.digest()), (outcome, state.digest()));
        }
    }

    #[test]
    fn replicas_agree_also_after_a_snapshot_or_a_restart_at_any_point(
        moves in sequences(), cut in any::<prop::sample::Index>(),
    ) {
        let (mut leader, mut now) = BEGINNING.clone();
        let mut follower = leader.clone();
        let mut disk: Vec<RowRecord> = leader.records().collect();
        for (step, next_move) in moves.iter().enumerate() {
            let stamped = next_move.command(&leader, &mut now);
            let outcome = leader.apply(&stamped);
            disk.extend(leader.drain_changes());

            let bytes = stamped.encode();
            let read = StampedCommand::decode(&bytes).unwrap();
            prop_assert_eq!(&read, &stamped);
            prop_assert_eq!(follower.apply(&read), outcome);
            if step == cut.index(moves.len()) {
                follower = load(follower.records());
            }
            prop_assert_eq!(follower.digest(), leader.digest());
            prop_assert_eq!(follower.next_due(), leader.next_due());
            // The leader's index follows every command, and the follower's has to catch up.
            for state in [&leader, &follower] {
                let behind = state.consumers().values().filter(|it| state.outstanding_events(it).next().is_some());
                prop_assert!(state.consumers_behind().eq(behind));
            }
        }
        let restarted = load(disk.into_iter());
        prop_assert_eq!(restarted.digest(), leader.digest());
        restarted.assert_derived();
        prop_assert!(restarted.records().eq(leader.records()));
        prop_assert_eq!(restarted.collect_ready_work(NodeId(1), now), leader.collect_ready_work(NodeId(1), now));
    }
}

proptest! {
    #![proptest_config(property_config(100))]

    /// The other sequences seldom raise the feature level and then rotate during a hold.
    #[test]
    fn a_reader_of_the_feed_agrees_with_a_snapshot_during_a_hold(
        moves in prop::collection::vec(moves::diligent(), 1..=MANY_MOVES),
    ) {
        let (mut state, mut now) = BEGINNING.clone();
        let hold = revoke(RevocationSubject::Credential(name("a")), ReasonCode::Hold);
        for command in [RaiseLevel { to: Level::NEWEST }.into(), hold.into()] {
            state.apply(&StampedCommand { at: now, actor: "alice".into(), command }).unwrap();
        }
        for next_move in &moves {
            let (before, stamped) = (state.clone(), next_move.command(&state, &mut now));
            let _outcome = state.apply(&stamped);
            invariants::check_feed_agrees_on_holds(&before, &state);
        }
    }

    #[test]
    fn no_sequence_of_commands_breaks_an_invariant_of_a_key_ring(
        moves in prop::collection::vec(moves::diligent(), 1..=MANY_MOVES),
    ) {
        let (mut state, mut now) = beginning_with_key_ring();
        for next_move in &moves {
            let (before, stamped) = (state.clone(), next_move.command(&state, &mut now));
            let outcome = state.apply(&stamped);
            invariants::check(&before, &state, &stamped, &outcome);
        }
        invariants::check_index(&state);
        invariants::check_findings(&state);
    }
}

/// [`BEGINNING`] at the newest level, with a key ring `d` that `edge` signs and verifies with.
fn beginning_with_key_ring() -> (State, Time) {
    let mut machine = Machine::new();
    (machine.state, machine.now) = BEGINNING.clone();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    let profile = Some(ProviderProfile { has_key_ring: true, ..Default::default() });
    machine.ok(keyed(PutTarget { profile, ..target("keys") }.into(), 1));
    let adopted = Some(adopt(&overlapping()));
    let mut ring = PutCredential { target: name("keys"), adopt: adopted, ..credential("d", overlapping()) };
    let policy = KeyRingPolicy { token_lifetime: Span::minutes(1), ..Default::default() };
    ring.settings.key_ring = Some(Box::new(policy));
    machine.ok(keyed(ring.into(), 1));
    machine.ok(schedule("sd", "d"));
    let mut edge = consumer("edge", true);
    edge.subscription.all = false;
    edge.subscription.credentials.insert(name("d"));
    edge.settings.key_role = KeyRole::Both;
    machine.ok(edge);
    machine.ok(TriggerSchedule { name: name("sd") });
    (machine.state.clone(), machine.now)
}

fn sequences() -> impl Strategy<Value = Vec<Move>> {
    prop_oneof![
        11 => prop::collection::vec(moves::any(), 1..=MOVES),
        1 => prop::collection::vec(moves::diligent(), 1..=MANY_MOVES),
    ]
}

fn load(records: impl Iterator<Item = RowRecord>) -> State {
    State::load(records.map(Ok::<_, LoadError>)).unwrap()
}

/// The properties above are meaningful only if the moves reach most states.
#[test]
fn the_moves_reach_every_stage_and_most_refusals() {
    use std::collections::BTreeSet;
    let (mut stages, mut grants, mut codes, mut actions) =
        (BTreeSet::new(), BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let strategy = prop::collection::vec(moves::any(), 120);
    for _ in 0..150 {
        let moves: Vec<Move> = strategy.new_tree(&mut runner).unwrap().current();
        let (mut state, mut now) = BEGINNING.clone();
        for next_move in &moves {
            let (before, stamped) = (state.clone(), next_move.command(&state, &mut now));
            let outcome = state.apply(&stamped);
            invariants::check(&before, &state, &stamped, &outcome);
            match outcome {
                Ok(_) => drop(actions.insert(stamped.command.action())),
                Err(refusal) => drop(codes.insert(refusal.code)),
            }
            stages.extend(state.rotations().values().map(|row| row.stage));
            grants.extend(state.grants().values().map(|row| row.stage));
        }
        invariants::check_index(&state);
        invariants::check_findings(&state);
    }
    assert_eq!(stages.len(), 13, "{stages:?}");
    assert_eq!(grants.len(), 14, "{grants:?}");
    assert!(actions.len() >= 55, "{actions:?}");
    assert!(codes.len() >= 35, "{} {codes:?}", codes.len());
}
