//! Rotations that have changed nothing yet: how that is tracked, and how they wait for windows and freezes.

use super::{
    Machine,
    machine::{begin, failed, probed, revoke, single, unknown},
    name,
    windows::freeze_between,
};
use crate::{
    command::{AbortRotation, RaiseLevel, RemoveFreeze, RetryRotation},
    feed::event::{ReasonCode, RevocationSubject},
    level::Level,
    name::RotationId,
    outcome::CommandEffect,
    process::{
        attempt::{FailureClass, Job, Liveness, Step, StepOutcome},
        rotation::{RotationStage, TargetChange},
    },
    time::Span,
};

const FREEZE: Span = Span::hours(6);

fn unreachable() -> StepOutcome {
    failed(FailureClass::Unreachable, Span(0))
}

/// A scheduled rotation that has prepared its candidate.
fn due() -> (Machine, RotationId) {
    let mut machine = Machine::with_credential(single());
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.wait(Span::days(1));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Prepare]);
    (machine, id)
}

pub(super) fn freeze(machine: &mut Machine) {
    machine.ok(freeze_between(machine.now, machine.now.plus(FREEZE)));
}

/// A rotation whose target was unreachable, and whose retry falls into a freeze.
pub(super) fn deferred() -> (Machine, RotationId) {
    let (mut machine, id) = due();
    machine.attempt(Job::Rotation(id), Step::Install, unreachable());
    freeze(&mut machine);
    assert_eq!(machine.ok(begin(Job::Rotation(id), Step::Install)), CommandEffect::Changed);
    assert_eq!(machine.run(id), []);
    (machine, id)
}

#[test]
fn a_rotation_that_has_changed_nothing_waits_for_the_end_of_a_freeze() {
    let (mut machine, id) = deferred();
    assert_eq!(machine.rotation(id).deferred_until, Some(machine.now.plus(FREEZE)));
    machine.wait(FREEZE);
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Settled);
}

#[test]
fn removing_the_freeze_a_retry_and_a_revocation_each_end_the_wait() {
    let endings: [fn(&mut Machine, RotationId) -> CommandEffect; 3] = [
        |machine, _| machine.ok(RemoveFreeze { name: name("sale") }),
        |machine, id| machine.ok(RetryRotation { id }),
        |machine, _| {
            machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise))
        },
    ];
    for end_wait in endings {
        let (mut machine, id) = deferred();
        end_wait(&mut machine, id);
        // The failed install may still take effect for a moment.
        machine.wait_until(machine.rotation(id).progress.retry.settled_by.max(machine.now));
        machine.wait_for_retry(id);
        machine.run(id);
        assert_eq!(machine.stage(id), RotationStage::Settled);
    }
}

#[test]
fn a_rotation_that_may_have_changed_its_target_continues_during_a_freeze() {
    let (mut machine, id) = due();
    machine.attempt(Job::Rotation(id), Step::Install, unknown());
    freeze(&mut machine);
    machine.attempt(Job::Rotation(id), Step::Probe, probed(Liveness::Refused));
    machine.wait_for_retry(id);
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Settled);
}

#[test]
fn an_install_that_an_abort_has_cancelled_still_reports_whether_it_changed_anything() {
    for (outcome, change) in [(unreachable(), TargetChange::NotYet), (unknown(), TargetChange::Possible)] {
        let (mut machine, id) = due();
        let fence = machine.begin(Job::Rotation(id), Step::Install);
        machine.ok(AbortRotation { id, reason: "wrong user".into() });
        assert_eq!(machine.rotation(id).target_change, TargetChange::Attempting(fence));
        machine.finish(Job::Rotation(id), fence, outcome);
        assert_eq!(machine.rotation(id).target_change, change);
    }
}
