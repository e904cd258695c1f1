//! Required consumers that come or go during an overlap.

use super::{
    incident::report,
    machine::{Machine, START, consumer, name, schedule},
    overlap_watch::{OVERLAP, acknowledge, idle, in_overlap, watch_for},
};
use crate::{
    command::{
        AbortRotation, ConnectInstance, PutSchedule, RaiseLevel, Receipt, RemoveConsumer, ReportInstance,
        ReportInstanceState, TriggerSchedule, WaiveReceipt,
    },
    features::leaks::fingerprint::LeakSubject,
    feed::budget::{InstanceConnection, InstanceState, StateReport},
    level::Level,
    name::RotationId,
    process::{
        attempt::Step,
        rotation::{RotationCause, RotationStage},
    },
    refusal::Code,
    resource::{credential::LeakAction, schedule::OverlapEndAction},
    time::Span,
    timing::Timing,
};

const EARLY_CONSUMERS: [&[&str]; 3] = [&[], &["edge"], &["edge", "app"]];
const SILENT_APP: &str = "without an acknowledgement from app";

/// An overlap with these required consumers, of which only `edge` acknowledges.
fn overlap_with(level: Level, consumers: &[&str]) -> (Machine, RotationId) {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: level });
    for text in consumers {
        machine.ok(consumer(text, true));
    }
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
    if consumers.contains(&"edge") {
        acknowledge(&mut machine, id);
    }
    (machine, id)
}

fn waiver(revision: u64, lasts: Span) -> WaiveReceipt {
    WaiveReceipt { consumer: name("app"), revision, reason: "it was restarted".into(), lasts }
}

fn history(machine: &Machine, id: RotationId) -> String {
    machine.rotation(id).history.iter().map(|entry| entry.note.describe()).collect()
}

#[test]
fn a_waiver_ends_the_wait_for_a_late_consumer() {
    for early in EARLY_CONSUMERS {
        for is_permanent in [false, true] {
            let (mut machine, id) = overlap_with(Level::NEWEST, early);
            if early.contains(&"app") {
                machine.ok(RemoveConsumer { name: name("app") });
            }
            machine.ok(consumer("app", true));
            watch_for(&mut machine, id, Span::minutes(3), &idle());
            let revision = machine.rotation(id).published_revision.unwrap();
            machine.ok(if is_permanent { waiver(revision, Span(0)) } else { waiver(0, Span::days(7)) });
            assert!(machine.rotation(id).is_acknowledged, "{early:?}, {is_permanent}");
            // A receipt for another event does not undo the waiver.
            machine.append_events(1);
            machine.deliver("app");
            assert_eq!(machine.send_receipt("app", Receipt::Received, &[(1, revision + 1)]), []);
            watch_for(&mut machine, id, Span::minutes(1), &idle());
            assert_eq!(machine.stage(id), RotationStage::Retire, "{early:?}, {is_permanent}");
            assert!(history(&machine, id).contains(SILENT_APP), "{early:?}, {is_permanent}");
        }
    }
}

#[test]
fn a_waiver_of_a_late_consumer_leaves_the_readers_of_a_store_their_overlap() {
    let (mut machine, id) = in_overlap(Level::NEWEST, OverlapEndAction::Hold, false);
    machine.ok(consumer("app", true));
    machine.ok(waiver(0, Span::days(7)));
    watch_for(&mut machine, id, Span(OVERLAP.0 / 2), &idle());
    assert_eq!(machine.stage(id), RotationStage::Drain);
}

#[test]
fn the_history_of_an_abort_names_a_consumer_that_never_acknowledged() {
    for level in [Level::FIFTH, Level::SIXTH] {
        let (mut machine, id) = overlap_with(level, &["edge", "app"]);
        machine.ok(AbortRotation { id, reason: "it fails".into() });
        machine.perform(id, &[Step::Rollback]);
        acknowledge(&mut machine, id);
        let text = history(&machine, id);
        assert_eq!(text.contains(SILENT_APP), level == Level::SIXTH, "{text}");
        assert_eq!(text.contains("every required consumer"), level == Level::FIFTH, "{text}");
    }
}

#[test]
fn a_consumer_that_is_removed_before_it_has_switched_may_be_declared_again() {
    for returns in [false, true] {
        let (mut machine, id) = overlap_with(Level::NEWEST, &["edge", "app"]);
        machine.ok(RemoveConsumer { name: name("app") });
        watch_for(&mut machine, id, Span::seconds(119), &idle());
        assert_eq!(machine.stage(id), RotationStage::Drain);
        assert!(history(&machine, id).contains("`app` was removed"));
        if returns {
            machine.ok(consumer("app", true));
            watch_for(&mut machine, id, Span(OVERLAP.0 / 2), &idle());
            assert_eq!(machine.stage(id), RotationStage::Drain);
            watch_for(&mut machine, id, OVERLAP, &idle());
        } else {
            machine.wait(Span::seconds(1));
            assert!(machine.rotation(id).is_acknowledged);
            watch_for(&mut machine, id, Span::minutes(1), &idle());
        }
        assert_eq!(machine.stage(id), RotationStage::Retire, "{returns}");
    }
}

#[test]
fn a_routine_rotation_does_not_take_over_while_a_removed_consumer_may_return() {
    let (mut machine, id) = overlap_with(Level::NEWEST, &["app"]);
    machine.ok(RemoveConsumer { name: name("app") });
    watch_for(&mut machine, id, Span::minutes(1), &idle());
    let refusal = machine.send("alice", TriggerSchedule { name: name("nightly") }).unwrap_err();
    assert!(refusal.message.contains("was removed before it had switched"), "{refusal:?}");
    watch_for(&mut machine, id, Span::minutes(2), &idle());
    let next = machine.trigger();
    assert_eq!(machine.stage(next), RotationStage::Retire);
}

#[test]
fn a_scheduled_run_is_skipped_while_a_removed_consumer_may_return() {
    for (minutes, is_skipped) in [(1, true), (3, false)] {
        let (mut machine, id) = overlap_with(Level::NEWEST, &["app"]);
        machine.ok(RemoveConsumer { name: name("app") });
        let phase = machine.now.plus(Span::minutes(minutes)).since(START);
        let timing = Timing::Every { period: Span::days(1), phase };
        machine.ok(PutSchedule { timing, ..schedule("nightly", "orders-db") });
        watch_for(&mut machine, id, Span::minutes(minutes), &idle());
        assert_eq!(machine.audit_count("schedule.due"), 1, "{minutes}");
        assert_eq!(machine.credential().rotation == Some(id), is_skipped, "{minutes}");
    }
}

#[test]
fn a_removal_adds_no_wait_after_a_switch_or_a_waiver_or_below_level_6() {
    for (level, removed) in [(Level::FIFTH, "app"), (Level::SIXTH, "app"), (Level::SIXTH, "edge")] {
        let (mut machine, id) = overlap_with(level, &["edge", "app"]);
        if level == Level::SIXTH {
            machine.ok(waiver(0, Span::days(7)));
        }
        machine.ok(RemoveConsumer { name: name(removed) });
        assert!(machine.rotation(id).is_acknowledged, "{level:?}, {removed}");
    }
}

#[test]
fn a_routine_rotation_takes_over_an_overlap_only_when_its_late_consumer_has_the_new_version() {
    let (mut machine, _) = overlap_with(Level::NEWEST, &[]);
    machine.ok(consumer("app", true));
    let refusal = machine.send("alice", TriggerSchedule { name: name("nightly") }).unwrap_err();
    assert!(refusal.message.contains("revolve consumer waive app"), "{refusal:?}");
    let reader = ReportInstance { consumer: name("app"), instance: "a".into(), credentials: Vec::new() };
    let connection = InstanceConnection::Stream(1);
    machine.ok(ConnectInstance { reader, connection, program: 1, replays_feed: true });
    for version in [1, 2] {
        machine.refused(Code::RotationInFlight, TriggerSchedule { name: name("nightly") });
        let sequence = machine.state.instances().get(&(name("app"), "a".into())).unwrap().status.sequence;
        machine.ok(ReportInstanceState {
            consumer: name("app"),
            instance: "a".into(),
            report: StateReport { sequence, state: InstanceState::Serving, wants_restart: false },
            versions: [(name("orders-db"), version)].into(),
            problem: String::new(),
            listens: false,
        });
    }
    let next = machine.trigger();
    assert_eq!(machine.stage(next), RotationStage::Retire);
}

#[test]
fn neither_a_late_nor_a_removed_consumer_delays_the_replacement_of_a_leaked_new_version() {
    for early in EARLY_CONSUMERS {
        let (mut machine, id) = overlap_with(Level::NEWEST, early);
        if early.contains(&"app") {
            machine.ok(RemoveConsumer { name: name("app") });
        } else {
            machine.ok(consumer("app", true));
        }
        machine.ok(report(LeakSubject::Version(name("orders-db"), 2), Some(LeakAction::ReplaceFirst)));
        machine.run(id);
        let next = machine.credential().rotation.unwrap();
        assert_eq!(machine.rotation(next).cause, RotationCause::Leak, "{early:?}");
    }
}
