//! Attempts with an unknown outcome: a probe resolves them, and there is never a second candidate.

use super::Machine;
use super::machine::{begin, failed, prepared_for, probed, unknown};
use crate::{
    command::{AbortRotation, FinishAttempt, RetryRotation},
    name::RotationId,
    process::{
        attempt::{FailureClass, Job, Liveness, Step},
        rotation::RotationStage,
    },
    refusal::Code,
    time::Span,
};

/// With a rotation whose install is in flight.
fn installing() -> (Machine, RotationId, u64) {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare]);
    let fence = machine.begin(Job::Rotation(id), Step::Install);
    (machine, id, fence)
}

fn candidates(machine: &Machine) -> usize {
    machine.state.versions().len() - 1
}

#[test]
fn an_install_without_outcome_before_its_deadline_is_probed() {
    let (mut machine, id, fence) = installing();
    let deadline = machine.rotation(id).progress.attempt.unwrap().deadline;
    assert_eq!(machine.state.next_due(), Some(deadline));
    machine.wait(Span(deadline.since(machine.now).0 - 1));
    assert_eq!(machine.stage(id), RotationStage::Install);
    machine.wait(Span(1));
    assert_eq!(machine.stage(id), RotationStage::Uncertain);
    assert_eq!(machine.audit_count("attempt.lost"), 1);
    let late = FinishAttempt { job: Job::Rotation(id), fence, outcome: unknown(), begin_next_on: None };
    machine.refused(Code::StaleAttempt, late);
}

#[test]
fn a_live_probe_continues_with_the_same_candidate() {
    let (mut machine, id, fence) = installing();
    let job = Job::Rotation(id);
    machine.finish(job, fence, unknown());
    assert_eq!(machine.stage(id), RotationStage::Uncertain);
    machine.attempt(job, Step::Probe, probed(Liveness::Live));
    assert_eq!((machine.stage(id), machine.rotation(id).progress.retry.count), (RotationStage::Verify, 0));
    machine.run(id);
    assert_eq!((machine.stage(id), candidates(&machine)), (RotationStage::Settled, 1));
}

#[test]
fn a_refused_probe_reinstalls_the_same_candidate() {
    for liveness in [Liveness::Refused, Liveness::Absent] {
        let (mut machine, id, fence) = installing();
        let job = Job::Rotation(id);
        machine.finish(job, fence, unknown());
        machine.attempt(job, Step::Probe, probed(liveness));
        assert_eq!(machine.stage(id), RotationStage::Install);
        machine.wait(Span::minutes(1));
        machine.run(id);
        assert_eq!((machine.stage(id), candidates(&machine)), (RotationStage::Settled, 1));
    }
}

#[test]
fn an_inconclusive_probe_is_repeated_after_a_delay() {
    let (mut machine, id, fence) = installing();
    let job = Job::Rotation(id);
    machine.finish(job, fence, unknown());
    for _ in 0..20 {
        machine.attempt(job, Step::Probe, probed(Liveness::Unknown));
        assert_eq!(machine.stage(id), RotationStage::Uncertain);
        machine.refused(Code::NotYet, begin(job, Step::Probe));
        machine.wait(Span::seconds(5));
    }
    machine.attempt(job, Step::Probe, unknown());
    machine.wait_until(machine.rotation(id).progress.retry.not_before);
    machine.attempt(job, Step::Probe, probed(Liveness::Live));
    assert_eq!(machine.stage(id), RotationStage::Verify);
}

#[test]
fn repeatedly_lost_installs_are_counted_and_back_off() {
    let (mut machine, id, fence) = installing();
    let job = Job::Rotation(id);
    machine.finish(job, fence, unknown());
    let mut waits = Vec::new();
    for round in 1..=10 {
        assert_eq!(machine.rotation(id).progress.retry.count, round);
        machine.attempt(job, Step::Probe, probed(Liveness::Refused));
        let retry = machine.rotation(id).progress.retry;
        waits.push(retry.not_before.since(machine.now));
        machine.wait_until(retry.not_before);
        machine.attempt(job, Step::Install, unknown());
    }
    assert!(waits.is_sorted() && waits[0] > Span(0) && waits[9] >= Span::minutes(1), "{waits:?}");
    assert_eq!(candidates(&machine), 1);
}

#[test]
fn a_lost_attempt_of_any_other_step_is_retried() {
    let steps = [
        Step::Prepare,
        Step::Install,
        Step::Verify,
        Step::Publish,
        Step::Retire,
        Step::Sever,
        Step::ProveRefused,
    ];
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    for step in steps {
        if step != Step::Install {
            let stage = machine.stage(id);
            machine.begin(Job::Rotation(id), step);
            machine.wait(Span::minutes(1));
            assert_eq!((machine.stage(id), machine.rotation(id).progress.retry.count), (stage, 1));
            machine.wait_until(machine.rotation(id).progress.retry.not_before.max(machine.now));
        }
        machine.perform(id, &[step]);
    }
    assert_eq!((machine.stage(id), candidates(&machine)), (RotationStage::Settled, 1));
}

#[test]
fn there_is_never_a_second_candidate() {
    let (mut machine, id, fence) = installing();
    let job = Job::Rotation(id);
    machine.refused(
        Code::OutcomeMismatch,
        FinishAttempt { job, fence, outcome: prepared_for("orders_b"), begin_next_on: None },
    );
    machine.finish(job, fence, unknown());
    machine.refused(Code::WrongStep, begin(job, Step::Prepare));
    assert_eq!(candidates(&machine), 1);
}

#[test]
fn retrying_a_quarantined_uncertain_install_probes_first() {
    let (mut machine, id, fence) = installing();
    let job = Job::Rotation(id);
    machine.finish(job, fence, unknown());
    machine.attempt(job, Step::Probe, failed(FailureClass::WrongCredential, Span(0)));
    assert_eq!(machine.stage(id), RotationStage::Quarantined);
    machine.ok(RetryRotation { id });
    assert_eq!(machine.stage(id), RotationStage::Uncertain, "a probe precedes the next install");
}

#[test]
fn an_uncertain_install_can_be_aborted() {
    let (mut machine, id, fence) = installing();
    machine.finish(Job::Rotation(id), fence, unknown());
    machine.ok(AbortRotation { id, reason: "enough".into() });
    machine.refused(Code::NotYet, begin(Job::Rotation(id), Step::Rollback));
    machine.wait_for_retry(id);
    assert_eq!(machine.run(id), [Step::Rollback]);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Aborted, Some(1)));
}
