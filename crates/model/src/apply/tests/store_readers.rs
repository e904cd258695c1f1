//! How long the readers of a store get to switch, and which consumers represent them.

use super::{
    machine::{Machine, consumer, name, schedule, target},
    overlap_watch::{OVERLAP, acknowledge, idle, in_overlap, in_overlap_of, watch_for, with_store},
};
use crate::{
    command::{
        AbortRotation, PutConsumer, PutSchedule, RaiseLevel, RecordSecretRead, RemoveConsumer,
        StampedCommand, TriggerSchedule, WaiveReceipt,
    },
    level::Level,
    process::{attempt::Step, rotation::RotationStage},
    refusal::Code,
    resource::{consumer::Subscription, schedule::OverlapEndAction},
    time::Span,
    timing::Timing,
};

#[test]
fn the_next_rotation_leaves_the_readers_of_a_store_time_to_refresh_their_cache() {
    let trigger = || TriggerSchedule { name: name("nightly") };
    for is_aborted in [false, true] {
        let (mut machine, id) = in_overlap_of(Span::hours(3), Level::NEWEST, OverlapEndAction::Hold, false);
        if is_aborted {
            machine.ok(AbortRotation { id, reason: "a test".into() });
            machine.perform(id, &[Step::Rollback]);
        }
        // A run of the schedule becomes due meanwhile.
        let timing = Timing::Every { period: Span::minutes(45), phase: Span(0) };
        machine.ok(PutSchedule { timing, ..schedule("nightly", "orders-db") });
        machine.refused(Code::RotationInFlight, trigger());
        watch_for(&mut machine, id, Span::minutes(59), &idle());
        assert_eq!(machine.stage(id), RotationStage::Drain);
        machine.refused(Code::RotationInFlight, trigger());
        machine.wait(Span::minutes(1));
        // After an abort the credential still has its old value, so the run was delayed instead of skipped.
        assert_eq!(machine.credential().rotation != Some(id), is_aborted);
        let next = if is_aborted { machine.credential().rotation.unwrap() } else { machine.trigger() };
        assert_eq!(machine.stage(next), RotationStage::Retire);
    }
    let (mut machine, _) = in_overlap(Level::FIFTH, OverlapEndAction::Hold, false);
    machine.trigger();
}

#[test]
fn a_consumer_that_reads_from_revolve_does_not_represent_the_readers_of_a_store() {
    let (minimum, second) = (Span::minutes(10), Span::seconds(1));
    for (level, reads, overlap_min, expected) in [
        (Level::FIFTH, true, Span(0), Span(0)),
        (Level::SIXTH, false, Span(0), Span(0)),
        (Level::SIXTH, true, Span(0), OVERLAP),
        (Level::SIXTH, true, minimum, minimum),
        (Level::SIXTH, false, minimum, minimum),
    ] {
        let mut machine = with_store(OVERLAP, overlap_min, level, OverlapEndAction::Hold);
        machine.ok(consumer("edge", true));
        if reads {
            let (credential, reader) = (name("orders-db"), Some(name("edge")));
            machine.ok(RecordSecretRead { credential, version: 1, reader, address: String::new() });
        }
        let id = machine.trigger();
        machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        // The readers get as long to switch back after an abort.
        for is_aborted in [false, true] {
            let case = format!("{level:?}, {reads}, {overlap_min}, {is_aborted}");
            if is_aborted {
                machine.ok(AbortRotation { id, reason: "it fails".into() });
                machine.perform(id, &[Step::Rollback]);
            }
            acknowledge(&mut machine, id);
            machine.wait(Span(expected.0.saturating_sub(second.0)));
            assert_eq!(machine.rotation(id).is_acknowledged, expected == Span(0), "{case}");
            assert_eq!(machine.stage(id), RotationStage::Drain, "{case}");
        }
        watch_for(&mut machine, id, Span::minutes(1), &idle());
        assert_eq!(machine.stage(id), RotationStage::Retire, "{level:?}, {reads}, {overlap_min}");
    }
}

#[test]
fn only_a_consumer_that_acknowledges_represents_the_readers_of_a_store() {
    for (is_aborted, is_late) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut machine = with_store(OVERLAP, Span(0), Level::NEWEST, OverlapEndAction::Hold);
        machine.ok(consumer("edge", true));
        let (credential, reader) = (name("orders-db"), Some(name("edge")));
        machine.ok(RecordSecretRead { credential, version: 1, reader, address: String::new() });
        if !is_late {
            machine.ok(consumer("pipeline", true));
        }
        let id = machine.trigger();
        machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        if is_aborted {
            acknowledge(&mut machine, id);
            machine.ok(AbortRotation { id, reason: "it fails".into() });
            machine.perform(id, &[Step::Rollback]);
        }
        acknowledge(&mut machine, id);
        if is_late {
            machine.ok(consumer("pipeline", true));
        } else {
            let revision = machine.rotation(id).published_revision.unwrap();
            machine.ok(WaiveReceipt {
                consumer: name("pipeline"),
                revision,
                reason: "gone".into(),
                lasts: Span(0),
            });
        }
        watch_for(&mut machine, id, Span(OVERLAP.0 / 2), &idle());
        assert_eq!(machine.stage(id), RotationStage::Drain, "{is_aborted}, {is_late}");
        watch_for(&mut machine, id, OVERLAP, &idle());
        assert_eq!(machine.stage(id), RotationStage::Retire, "{is_aborted}, {is_late}");
    }
}

#[test]
fn the_last_of_very_many_readers_does_not_represent_the_readers_of_a_store() {
    let mut machine = with_store(OVERLAP, Span(0), Level::SIXTH, OverlapEndAction::Hold);
    let last = crate::caps::MAX_LIST_ENTRIES;
    for number in 0..=last {
        let reader = format!("app-{number}");
        let read = RecordSecretRead {
            credential: name("orders-db"),
            version: 1,
            reader: Some(name(&reader)),
            address: String::new(),
        };
        for command in [consumer(&reader, number == last).into(), read.into()] {
            machine.state.apply(&StampedCommand { at: machine.now, actor: "alice".into(), command }).unwrap();
        }
    }
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
    assert!(machine.state.gives_store_readers_full_overlap(&machine.rotation(id)));
}

#[test]
fn a_subscription_that_grows_during_the_overlap_is_no_acknowledgement() {
    let mut without_store = Machine::alternating();
    without_store.ok(RaiseLevel { to: Level::NEWEST });
    for mut machine in [without_store, with_store(OVERLAP, Span(0), Level::NEWEST, OverlapEndAction::Hold)] {
        machine.ok(target("other"));
        let subscription = Subscription { targets: [name("other")].into(), ..Subscription::default() };
        machine.ok(PutConsumer { subscription, ..consumer("edge", true) });
        let id = machine.trigger();
        machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        machine.ok(consumer("edge", true));
        assert!(!machine.rotation(id).is_acknowledged);
        watch_for(&mut machine, id, Span(OVERLAP.0 / 2), &idle());
        assert_eq!(machine.stage(id), RotationStage::Drain);
    }
}

#[test]
fn a_required_consumer_that_comes_after_the_announcement_gets_the_whole_overlap() {
    for arrival in ["new", "declared again", "subscribed"] {
        for is_aborted in [false, true] {
            let mut machine = Machine::alternating();
            machine.ok(RaiseLevel { to: Level::NEWEST });
            let mut nightly = schedule("nightly", "orders-db");
            (nightly.policy.on_overlap_end, nightly.policy.overlap_max) = (OverlapEndAction::Hold, OVERLAP);
            machine.ok(nightly);
            machine.ok(consumer("edge", true));
            if arrival == "declared again" {
                machine.ok(consumer("late", true));
            } else if arrival == "subscribed" {
                machine.ok(target("other"));
                let subscription =
                    Subscription { targets: [name("other")].into(), ..Subscription::default() };
                machine.ok(PutConsumer { subscription, ..consumer("late", true) });
            }
            let id = machine.trigger();
            machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
            if is_aborted {
                acknowledge(&mut machine, id);
                machine.ok(AbortRotation { id, reason: "it fails".into() });
                machine.perform(id, &[Step::Rollback]);
            }
            if arrival == "declared again" {
                machine.ok(RemoveConsumer { name: name("late") });
            }
            machine.ok(consumer("late", true));
            acknowledge(&mut machine, id);
            watch_for(&mut machine, id, Span(OVERLAP.0 / 2), &idle());
            assert_eq!(machine.stage(id), RotationStage::Drain, "{arrival}, {is_aborted}");
            watch_for(&mut machine, id, OVERLAP, &idle());
            assert_eq!(machine.stage(id), RotationStage::Retire, "{arrival}, {is_aborted}");
        }
    }
}
