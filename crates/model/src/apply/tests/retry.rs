//! Failed attempts: retried after a delay, counted in the state, and quarantined by failure class.

use super::Machine;
use super::machine::{begin, failed, probed, unknown};
use crate::{
    command::{AbortRotation, RetryRotation},
    name::{NodeId, RotationId},
    process::{
        attempt::{FailureClass, Job, Liveness, Step},
        rotation::RotationStage,
    },
    refusal::Code,
    resource::credential::VersionState,
    state::State,
    table::LoadError,
    time::Span,
};

fn installing() -> (Machine, RotationId) {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare]);
    (machine, id)
}

#[test]
fn a_retryable_failure_waits_is_counted_and_ends_in_quarantine() {
    let (mut machine, id) = installing();
    let job = Job::Rotation(id);
    for count in 1..=3 {
        machine.attempt(job, Step::Install, failed(FailureClass::Retryable, Span::seconds(10)));
        assert_eq!(machine.rotation(id).progress.retry.count, count);
        if count < 3 {
            machine.refused(Code::NotYet, begin(job, Step::Install));
            assert_eq!(machine.state.next_work_at(machine.now), Some(machine.now.plus(Span::seconds(10))));
            machine.wait(Span::seconds(10));
        }
    }
    assert_eq!(
        (machine.stage(id), machine.version_state(1)),
        (RotationStage::Quarantined, VersionState::Active)
    );
    assert_eq!(machine.rotation(id).progress.retry.last_failure.unwrap().message.describe(), "it failed");
    machine.refused(Code::WrongStep, begin(job, Step::Install));
}

#[test]
fn the_retry_count_survives_a_reload() {
    let (mut machine, id) = installing();
    let job = Job::Rotation(id);
    machine.attempt(job, Step::Install, failed(FailureClass::Retryable, Span::seconds(10)));
    let records = machine.state.records().map(Ok::<_, LoadError>);
    machine.state = State::load(records).unwrap();
    machine.refused(Code::NotYet, begin(job, Step::Install));
    machine.wait(Span::seconds(10));
    machine.attempt(job, Step::Install, failed(FailureClass::Retryable, Span::seconds(10)));
    assert_eq!(machine.rotation(id).progress.retry.count, 2);
}

#[test]
fn a_wait_is_never_longer_than_the_limit() {
    let (mut machine, id) = installing();
    machine.attempt(Job::Rotation(id), Step::Install, failed(FailureClass::Unreachable, Span(u64::MAX)));
    let wait = machine.rotation(id).progress.retry.not_before.since(machine.now);
    assert_eq!(wait, crate::caps::RETRY_MAX);
}

#[test]
fn an_unreachable_target_is_retried_indefinitely() {
    let (mut machine, id) = installing();
    for count in 1..=50 {
        machine.attempt(
            Job::Rotation(id),
            Step::Install,
            failed(FailureClass::Unreachable, Span::seconds(1)),
        );
        assert_eq!(
            (machine.stage(id), machine.rotation(id).progress.retry.count),
            (RotationStage::Install, count)
        );
        machine.wait(Span::seconds(1));
    }
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Settled);
}

#[test]
fn unreachable_attempts_do_not_count_against_the_attempt_limit() {
    let (mut machine, id) = installing();
    let job = Job::Rotation(id);
    for _ in 0..10 {
        machine.attempt(job, Step::Install, failed(FailureClass::Unreachable, Span(0)));
    }
    machine.attempt(job, Step::Install, unknown());
    machine.attempt(job, Step::Probe, probed(Liveness::Refused));
    machine.wait_until(machine.rotation(id).progress.retry.not_before);
    for _ in 0..2 {
        machine.attempt(job, Step::Install, failed(FailureClass::Retryable, Span(0)));
        assert_eq!(machine.stage(id), RotationStage::Install);
    }
    machine.attempt(job, Step::Install, failed(FailureClass::Retryable, Span(0)));
    assert_eq!(machine.stage(id), RotationStage::Quarantined);
}

#[test]
fn a_non_retryable_failure_quarantines_immediately() {
    for class in [FailureClass::RejectedByTarget, FailureClass::WrongCredential, FailureClass::Permanent] {
        for step in [Step::Prepare, Step::Install, Step::Verify, Step::Publish, Step::Retire] {
            let mut machine = Machine::alternating();
            let id = machine.trigger();
            while machine.stage(id).step() != Some(step) {
                machine.perform(id, &[machine.stage(id).step().unwrap()]);
            }
            machine.attempt(Job::Rotation(id), step, failed(class, Span(0)));
            assert_eq!(machine.stage(id), RotationStage::Quarantined);
            assert!(machine.version_state(1).is_live(), "the old version is untouched");
            machine.refused(Code::WrongStep, begin(Job::Rotation(id), step));
            machine.ok(RetryRotation { id });
            assert_eq!(
                (machine.stage(id).step(), machine.rotation(id).progress.retry.count),
                (Some(step), 0)
            );
        }
    }
}

#[test]
fn only_a_quarantined_rotation_can_be_retried() {
    let (mut machine, id) = installing();
    machine.refused(Code::NotQuarantined, RetryRotation { id });
    machine.refused(Code::UnknownRotation, RetryRotation { id: RotationId(9) });
    machine.run(id);
    machine.refused(Code::RotationEnded, RetryRotation { id });
}

#[test]
fn retrying_a_quarantined_rollback_continues_the_rollback() {
    let (mut machine, id) = installing();
    machine.perform(id, &[Step::Install]);
    machine.ok(AbortRotation { id, reason: "enough".into() });
    machine.attempt(Job::Rotation(id), Step::Rollback, failed(FailureClass::Permanent, Span(0)));
    assert_eq!(machine.stage(id), RotationStage::Quarantined);
    machine.ok(RetryRotation { id });
    assert_eq!(machine.run(id), [Step::Rollback]);
    assert_eq!(machine.stage(id), RotationStage::Aborted);
}

#[test]
fn work_is_given_to_one_reachable_node_and_moves_on_when_it_fails() {
    let (mut machine, id) = installing();
    for node in 1..=3 {
        machine.ok_by(
            "system",
            crate::command::AnnounceNode {
                id: NodeId(node),
                client_address: format!("node-{node}:7000"),
                version: "0.1.0".into(),
            },
        );
    }
    let nodes = [1, 2, 3].map(NodeId).into();
    machine.ok_by("system", crate::command::ReportReachable { nodes });
    let mut used_nodes = std::collections::BTreeSet::new();
    for _ in 0..12 {
        let assignees: Vec<NodeId> = (1..=3)
            .map(NodeId)
            .filter(|node| !machine.state.collect_ready_work(*node, machine.now).is_empty())
            .collect();
        assert_eq!(assignees.len(), 1);
        used_nodes.extend(assignees);
        machine.attempt(Job::Rotation(id), Step::Install, failed(FailureClass::Unreachable, Span(0)));
    }
    assert_eq!(used_nodes.len(), 3);
    machine.begin(Job::Rotation(id), Step::Install);
    assert_eq!(machine.state.attempts_of(NodeId(1)).len(), 1);
    assert!(machine.state.attempts_of(NodeId(2)).is_empty());
    assert!((1..=3).all(|node| machine.state.collect_ready_work(NodeId(node), machine.now).is_empty()));
}
