//! Rotations whose new version is on hold.

use super::{Machine, TO_PUBLISH, consumer, name, single};
use crate::{
    apply::tests::machine::{begin, revoke},
    command::{AbortRotation, LiftRevocation, RaiseLevel, Receipt, TriggerSchedule},
    feed::event::{EventKind, EventSubject, ReasonCode, RevocationSubject},
    level::Level,
    name::{RevocationId, RotationId},
    process::{
        attempt::{Job, Step},
        rotation::RotationStage,
    },
    refusal::Code,
    time::Span,
};

const HOLD: RevocationId = RevocationId(1);

fn with_consumer(level: Level) -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: level });
    machine.ok(consumer("edge", true));
    machine
}

fn hold(machine: &mut Machine) {
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::Hold));
}

fn lift(machine: &mut Machine, id: RevocationId) {
    machine.ok(LiftRevocation { id, reason: "a false alarm".into() });
}

fn publish(machine: &mut Machine) -> RotationId {
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    id
}

fn acknowledge_all(machine: &mut Machine) {
    machine.deliver("edge");
    let all = [(1, machine.state.revision())];
    assert_eq!(machine.send_receipt("edge", Receipt::Enforced, &all), []);
}

fn rotate_during_hold(level: Level) -> (Machine, RotationId) {
    let mut machine = with_consumer(level);
    hold(&mut machine);
    let id = publish(&mut machine);
    acknowledge_all(&mut machine);
    (machine, id)
}

#[track_caller]
fn assert_waiting(machine: &Machine, id: RotationId, hold: Option<RevocationId>) {
    let rotation = machine.rotation(id);
    assert_eq!((rotation.stage, rotation.is_acknowledged), (RotationStage::Drain, false));
    assert_eq!(machine.state.blocking_hold(&rotation), hold);
    assert_eq!(machine.state.awaited_consumers(&rotation).count(), 1);
}

#[track_caller]
fn assert_continues_after_lift_and_switch(machine: &mut Machine, id: RotationId, hold: RevocationId) {
    assert_waiting(machine, id, Some(hold));
    lift(machine, hold);
    assert_waiting(machine, id, None);
    assert!(machine.rotation(id).drain_until > Some(machine.now));
    acknowledge_all(machine);
    assert!(machine.rotation(id).is_acknowledged);
}

#[test]
fn an_acknowledgement_during_a_hold_counts_for_the_hold_but_not_as_a_switch() {
    let (mut machine, id) = rotate_during_hold(Level::FIFTH);
    assert!(machine.state.is_acked(machine.state.revocations().get(&HOLD).unwrap()));
    assert_eq!(machine.rotation(id).acknowledgements().count(), 0);
    machine.wait(Span::days(2));
    assert_continues_after_lift_and_switch(&mut machine, id, HOLD);
}

#[test]
fn a_running_overlap_is_suspended_until_the_last_hold_is_lifted() {
    let mut machine = with_consumer(Level::FIFTH);
    let id = publish(&mut machine);
    acknowledge_all(&mut machine);
    hold(&mut machine);
    assert_waiting(&machine, id, Some(HOLD));
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 2), ReasonCode::Hold));
    lift(&mut machine, HOLD);
    acknowledge_all(&mut machine);
    assert_continues_after_lift_and_switch(&mut machine, id, RevocationId(2));
}

#[test]
fn an_overlap_without_consumers_neither_expires_nor_is_taken_over_during_a_hold() {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::FIFTH });
    let id = publish(&mut machine);
    hold(&mut machine);
    machine.wait(Span::days(40));
    assert_eq!(machine.stage(id), RotationStage::Drain);
    assert_eq!(machine.state.blocking_rotation(&name("orders-db")), Some(id));
}

#[test]
fn a_hold_on_only_the_old_version_does_not_delay_a_rotation() {
    let mut machine = with_consumer(Level::FIFTH);
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Hold));
    let id = publish(&mut machine);
    acknowledge_all(&mut machine);
    lift(&mut machine, HOLD);
    assert!(machine.rotation(id).is_acknowledged);
}

#[test]
fn a_final_revocation_does_not_wait_for_a_hold() {
    let (mut machine, id) = rotate_during_hold(Level::FIFTH);
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Settled);
}

#[test]
fn an_abort_during_a_hold_announces_the_old_version_after_the_lift() {
    let (mut machine, id) = rotate_during_hold(Level::FIFTH);
    machine.ok(AbortRotation { id, reason: "not today".into() });
    assert_eq!(machine.run(id), [Step::Rollback]);
    acknowledge_all(&mut machine);
    assert_continues_after_lift_and_switch(&mut machine, id, HOLD);
    assert_eq!(machine.feed().last(), Some(&EventKind::CredentialRestored));
}

#[test]
fn a_hold_is_announced_again_after_a_rotation_and_after_its_abort() {
    for (is_aborted, version) in [(false, 2), (true, 1)] {
        let mut machine = with_consumer(Level::SIXTH);
        hold(&mut machine);
        acknowledge_all(&mut machine);
        let id = publish(&mut machine);
        if is_aborted {
            acknowledge_all(&mut machine);
            machine.ok(AbortRotation { id, reason: "not today".into() });
            assert_eq!(machine.run(id), [Step::Rollback]);
        }
        let last = machine.event(machine.state.revision());
        assert_eq!(
            (last.kind, last.reason, last.revocation),
            (EventKind::CredentialRevoked, ReasonCode::Hold, Some(HOLD))
        );
        assert_eq!(last.about, EventSubject::Version { credential: name("orders-db"), version });
        assert!(!machine.state.is_acked(machine.state.revocations().get(&HOLD).unwrap()));
        acknowledge_all(&mut machine);
        assert!(machine.state.is_acked(machine.state.revocations().get(&HOLD).unwrap()));
        assert_continues_after_lift_and_switch(&mut machine, id, HOLD);
    }
}

#[test]
fn an_upgrade_repeats_the_holds_that_an_event_has_undone() {
    for (is_aborted, version) in [(false, 2), (true, 1)] {
        let (mut machine, id) = rotate_during_hold(Level::FIFTH);
        if is_aborted {
            machine.ok(AbortRotation { id, reason: "not today".into() });
            assert_eq!(machine.run(id), [Step::Rollback]);
        }
        let before = machine.state.revision();
        machine.ok(RaiseLevel { to: Level::SIXTH });
        let about = EventSubject::Version { credential: name("orders-db"), version };
        let mut added = (before + 1..=machine.state.revision()).map(|revision| machine.event(revision));
        assert!(added.any(|event| event.about == about && event.revocation == Some(HOLD)));
        assert!(!machine.state.is_acked(machine.state.revocations().get(&HOLD).unwrap()));
    }
}

#[test]
fn a_rotation_without_an_overlap_is_refused_during_a_hold() {
    let mut machine = Machine::with_credential(single());
    machine.ok(RaiseLevel { to: Level::FIFTH });
    hold(&mut machine);
    let schedule = machine.state.schedules().values().next().unwrap().name.clone();
    machine.refused(Code::InUse, TriggerSchedule { name: schedule });
    lift(&mut machine, HOLD);
    machine.trigger();
}

fn hold_before_the_only_password_is_replaced(level: Level) -> (Machine, RotationId) {
    let mut machine = Machine::with_credential(single());
    machine.ok(RaiseLevel { to: level });
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare]);
    hold(&mut machine);
    (machine, id)
}

#[test]
fn a_rotation_without_an_overlap_keeps_the_password_during_a_later_hold() {
    let (mut machine, id) = hold_before_the_only_password_is_replaced(Level::SIXTH);
    assert_eq!(machine.state.blocking_hold(&machine.rotation(id)), Some(HOLD));
    for node in machine.state.nodes().values() {
        assert_eq!(machine.state.ready_work_of(Job::Rotation(id), node.id, machine.now), None);
    }
    machine.refused(Code::NotYet, begin(Job::Rotation(id), Step::Install));
    lift(&mut machine, HOLD);
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Settled);

    let (mut machine, id) = hold_before_the_only_password_is_replaced(Level::FIFTH);
    machine.perform(id, &[Step::Install]);
}

#[test]
fn a_hold_does_not_suspend_an_overlap_below_level_5() {
    let (mut machine, id) = rotate_during_hold(Level::FOURTH);
    assert!(machine.rotation(id).is_acknowledged);
    lift(&mut machine, HOLD);
    assert_eq!(machine.feed().last(), Some(&EventKind::HoldLifted));
}
