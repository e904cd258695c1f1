//! The replacement of an exposed value gives the readers of a store a short, bounded time to switch.

use super::{
    incident::report,
    machine::{Machine, consumer, name, schedule},
    overlap_watch::{acknowledge, findings, idle, in_overlap_of, in_use, watch_for, with_store},
};
use crate::{
    command::{RaiseLevel, RecordDeparture, RecordSecretRead, WaiveReceipt},
    features::leaks::fingerprint::LeakSubject,
    finding::Kind,
    level::Level,
    process::{
        attempt::Step,
        rotation::{RotationCause, RotationStage},
    },
    resource::{credential::LeakAction, schedule::OverlapEndAction},
    time::Span,
};

#[test]
fn a_leaked_version_is_kept_for_store_readers_until_its_deadline_at_most() {
    // The deadline is five minutes after the report.
    for (level, overlap_min, outcome, minutes) in [
        (Level::FIFTH, Span::minutes(2), in_use(), 0),
        (Level::SIXTH, Span(0), idle(), 0),
        (Level::SIXTH, Span::minutes(2), idle(), 2),
        (Level::SIXTH, Span::minutes(30), idle(), 5),
        (Level::SIXTH, Span(0), in_use(), 5),
    ] {
        let mut machine = with_store(Span::hours(1), overlap_min, level, OverlapEndAction::Hold);
        machine.ok(consumer("edge", true));
        machine.ok(report(LeakSubject::Version(name("orders-db"), 1), Some(LeakAction::ReplaceFirst)));
        let (id, start) = (machine.credential().rotation.unwrap(), machine.now);
        machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        acknowledge(&mut machine, id);
        watch_for(&mut machine, id, Span::hours(1), &outcome);
        let case = format!("{level:?}, {overlap_min}, {outcome:?}");
        assert!(!machine.version_state(1).is_live(), "{case}");
        assert_eq!(machine.now.since(start).0 / Span::minutes(1).0, minutes, "{case}");
    }
}

#[test]
fn an_idle_session_keeps_an_exposed_value_until_its_deadline_only_if_there_is_a_store() {
    for (cause, has_store, overlap_min, minutes) in [
        (RotationCause::Leak, true, Span(0), 5),
        (RotationCause::Leak, true, Span::minutes(2), 5),
        (RotationCause::Leak, false, Span(0), 0),
        (RotationCause::Departure, true, Span(0), 60),
        (RotationCause::Departure, true, Span::minutes(2), 60),
        (RotationCause::Departure, false, Span(0), 0),
    ] {
        let mut machine = if has_store {
            with_store(Span::hours(1), overlap_min, Level::NEWEST, OverlapEndAction::Hold)
        } else {
            let mut machine = Machine::alternating();
            machine.ok(RaiseLevel { to: Level::NEWEST });
            machine
        };
        machine.ok(consumer("edge", true));
        if cause == RotationCause::Leak {
            machine.ok(report(LeakSubject::Version(name("orders-db"), 1), Some(LeakAction::ReplaceFirst)));
        } else {
            let (credential, address) = (name("orders-db"), String::new());
            machine.ok_by("ada", RecordSecretRead { credential, version: 1, reader: None, address });
            machine.ok(RecordDeparture { owner: "ada".into(), has_left: true, reason: "left".into() });
        }
        let (id, start) = (machine.credential().rotation.unwrap(), machine.now);
        machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        acknowledge(&mut machine, id);
        let is_reported = machine.state.counts_idle_sessions(&machine.rotation(id));
        let outcome = if is_reported { in_use() } else { idle() };
        watch_for(&mut machine, id, Span::hours(2), &outcome);
        let case = format!("{cause:?}, {has_store}, {overlap_min}");
        assert_eq!(machine.now.since(start).0 / Span::minutes(1).0, minutes, "{case}");
    }
}

#[test]
fn a_departure_lets_a_running_overlap_cover_the_caches_of_store_readers() {
    for version in [1, 2] {
        let (mut machine, id) = in_overlap_of(Span::hours(9), Level::NEWEST, OverlapEndAction::Hold, false);
        for person in ["ada", "bo"] {
            let (credential, address) = (name("orders-db"), String::new());
            machine.ok_by(person, RecordSecretRead { credential, version, reader: None, address });
            machine.ok(RecordDeparture { owner: person.into(), has_left: true, reason: "left".into() });
        }
        watch_for(&mut machine, id, Span::minutes(59), &in_use());
        assert_eq!(machine.stage(id), RotationStage::Drain);
        watch_for(&mut machine, id, Span::minutes(2), &in_use());
        assert_eq!(machine.run(id), [Step::Retire, Step::Sever, Step::ProveRefused]);
        let next = machine.credential().rotation.map(|next| machine.rotation(next).cause);
        assert_eq!(next, (version == 2).then_some(RotationCause::Departure));
    }
}

#[test]
fn a_person_who_has_left_before_level_6_cannot_hold_up_a_running_rotation() {
    let mut machine = with_store(Span::hours(9), Span(0), Level::FIFTH, OverlapEndAction::Hold);
    let id = machine.trigger();
    let (credential, address) = (name("orders-db"), String::new());
    machine.ok_by("ada", RecordSecretRead { credential, version: 1, reader: None, address });
    machine.ok(RecordDeparture { owner: "ada".into(), has_left: true, reason: "left".into() });
    machine.ok(RaiseLevel { to: Level::SIXTH });
    machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
    watch_for(&mut machine, id, Span::hours(10), &in_use());
    assert_eq!(machine.stage(id), RotationStage::Retire);
}

#[test]
fn a_session_of_a_person_who_has_left_ends_at_the_deadline_unless_a_consumer_is_awaited() {
    for action in [OverlapEndAction::Hold, OverlapEndAction::Abort] {
        for edge in ["absent", "switched", "waived", "late", "late and waived", "silent"] {
            let mut machine = Machine::alternating();
            machine.ok(RaiseLevel { to: Level::NEWEST });
            let mut nightly = schedule("nightly", "orders-db");
            (nightly.policy.on_overlap_end, nightly.policy.overlap_max) = (action, Span::hours(1));
            machine.ok(nightly);
            if matches!(edge, "switched" | "waived" | "silent") {
                machine.ok(consumer("edge", true));
            }
            let (credential, address) = (name("orders-db"), String::new());
            machine.ok_by("ada", RecordSecretRead { credential, version: 1, reader: None, address });
            machine.ok(RecordDeparture { owner: "ada".into(), has_left: true, reason: "left".into() });
            let id = machine.credential().rotation.unwrap();
            machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
            if edge == "switched" {
                acknowledge(&mut machine, id);
            }
            if edge.starts_with("late") {
                machine.ok(consumer("edge", true));
            }
            if edge.ends_with("waived") {
                let (consumer, reason) = (name("edge"), "it was restarted".into());
                machine.ok(WaiveReceipt { consumer, revision: 0, reason, lasts: Span::days(7) });
            }
            watch_for(&mut machine, id, Span::minutes(59), &in_use());
            assert_eq!(machine.stage(id), RotationStage::Drain, "{action:?}, {edge}");
            watch_for(&mut machine, id, Span::minutes(2), &in_use());
            let has_ended = machine.stage(id) == RotationStage::Retire;
            assert_eq!(has_ended, edge != "silent", "{action:?}, {edge}");
            if has_ended {
                assert!(findings(&machine, Kind::OldLoginUsed).contains("shop-web"), "{action:?}, {edge}");
            }
        }
    }
}

#[test]
fn a_leaked_old_version_is_kept_for_a_late_consumer_until_its_deadline() {
    for has_early_consumer in [false, true] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: Level::NEWEST });
        if has_early_consumer {
            machine.ok(consumer("edge", true));
        }
        let id = machine.trigger();
        machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        machine.ok(consumer("late", true));
        if has_early_consumer {
            acknowledge(&mut machine, id);
        }
        machine.ok(report(LeakSubject::Version(name("orders-db"), 1), Some(LeakAction::ReplaceFirst)));
        machine.wait(Span::minutes(4));
        assert!(machine.version_state(1).is_live(), "{has_early_consumer}");
        machine.wait(Span::minutes(2));
        assert!(!machine.version_state(1).is_live(), "{has_early_consumer}");
        assert_eq!(machine.state.incidents().values().next().unwrap().switched_at, None);
    }
}
