//! Replays the commands that each release has applied, and compares the state after every one. A difference means that
//! a released node beside this build would reach another state, so new behaviour must depend on a feature level.
//!
//! `released/record.sh` writes the files. A history is the number of its commands, and for each command its length, its
//! bytes and the first eight bytes of the digest that it led to.

use std::collections::BTreeSet;

use crate::{
    State,
    command::{Command, StampedCommand},
    level::Level,
    table::LoadError,
};

macro_rules! releases {
    ($($test:ident = $version:literal at $level:ident;)*) => {
        const VERSIONS: &[&str] = &[$($version),*];

        $(#[test]
        fn $test() {
            let outcomes = replay(include_bytes!(concat!("released/", $version, ".histories")));
            assert_every_command_is_covered(&outcomes, Level::$level);
        })*
    };
}

releases! {
    histories_of_0_1_0_lead_to_the_same_states = "0.1.0" at FIRST;
    histories_of_0_2_0_lead_to_the_same_states = "0.2.0" at SECOND;
    histories_of_0_3_0_lead_to_the_same_states = "0.3.0" at THIRD;
    histories_of_0_4_0_lead_to_the_same_states = "0.4.0" at FOURTH;
    histories_of_0_5_0_lead_to_the_same_states = "0.5.0" at FIFTH;
}

/// Random rollouts at levels 3 to 5, with holds, aborts, revocations and failed instances. See `released/rollouts.rs`.
#[test]
fn rollouts_of_0_5_0_lead_to_the_same_states() {
    let outcomes = replay(include_bytes!("released/0.5.0-rollouts.histories"));
    for command in ["TakeTurn", "AcknowledgeEvents", "CreateRevocation", "LiftRevocation", "AbortRotation"] {
        let (tag, ..) = Command::TYPES.iter().find(|(_, name, _)| *name == command).unwrap();
        assert!(outcomes.contains(&(*tag, true)), "{command} is never accepted");
    }
}

#[test]
fn every_release_has_histories() {
    let list = include_str!("../../../../../tests/upgrade/releases.txt");
    let releases =
        list.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(' ').next());
    assert_eq!(releases.collect::<Vec<_>>(), VERSIONS, "see \"After the release\" in docs/releasing.md");
}

/// Returns the numbers of the commands, each with whether it was accepted.
fn replay(mut bytes: &[u8]) -> BTreeSet<(u16, bool)> {
    let mut outcomes = BTreeSet::new();
    for history in 0.. {
        if bytes.is_empty() {
            break;
        }
        let mut state = State::default();
        for index in 0..read_u32(&mut bytes) {
            let length = read_u32(&mut bytes);
            let stamped = StampedCommand::decode(take(&mut bytes, length)).unwrap();
            let outcome = state.apply(&stamped);
            let digest = &state.digest().to_bytes()[..8];
            assert_eq!(
                digest,
                take(&mut bytes, 8),
                "history {history}, command {index}: {stamped:?}: {outcome:?}"
            );
            outcomes.insert((stamped.command.tag(), outcome.is_ok()));
        }
        let loaded = State::load(state.records().map(Ok::<_, LoadError>)).unwrap();
        assert_eq!(loaded.digest(), state.digest(), "history {history}");
    }
    outcomes
}

fn assert_every_command_is_covered(outcomes: &BTreeSet<(u16, bool)>, level: Level) {
    // The histories of the first release are random, and the later releases repeat its commands.
    if level == Level::FIRST {
        return assert!(outcomes.len() > 50, "{outcomes:?}");
    }
    let mut missing = Vec::new();
    for (tag, name, _) in Command::TYPES.iter().filter(|(.., since)| *since <= level) {
        if !outcomes.contains(&(*tag, true)) {
            missing.push(format!("{name} is never accepted"));
        }
        if !outcomes.contains(&(*tag, false)) {
            missing.push(format!("{name} is never refused"));
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

fn read_u32(bytes: &mut &[u8]) -> usize {
    u32::from_le_bytes(take(bytes, 4).try_into().unwrap()) as usize
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> &'a [u8] {
    bytes.split_off(..length).unwrap()
}
