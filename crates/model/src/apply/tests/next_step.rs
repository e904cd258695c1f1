//! One command finishes a step and begins the next, wherever a separate `BeginAttempt` would be accepted at once.

use super::{
    Machine,
    lease::{create_login, done, end_task, issue, issue_lease, lease, machine},
    machine::{failed, identity, prepared_for, single},
};
use crate::{
    command::{
        AnnounceNode, Command, FinishAttempt, FinishSteps, RaiseLevel, RecordPrepared, ReportReachable,
    },
    level::Level,
    name::{GrantId, NodeId},
    outcome::CommandEffect,
    process::{
        attempt::{FailureClass, Job, Step, StepOutcome},
        grant::GrantStage,
    },
    refusal::Code,
    time::Span,
};

const NODE: NodeId = NodeId(1);

fn new_lease() -> (Machine, GrantId, Job) {
    let mut machine = machine();
    machine.ok(AnnounceNode { id: NODE, client_address: "a:1".into(), version: "1".into() });
    machine.ok(ReportReachable { nodes: [NODE].into() });
    let id = issue_lease(&mut machine, issue("nightly"));
    (machine, id, Job::Grant(id))
}

fn finish_and_begin(job: Job, fence: u64, outcome: StepOutcome) -> FinishAttempt {
    FinishAttempt { job, fence, outcome, begin_next_on: Some(NODE) }
}

#[test]
fn one_audit_record_has_the_outcome_and_the_next_intent() {
    let (mut machine, id, job) = new_lease();
    let fence = machine.begin(job, Step::Prepare);
    let (command, records) = (finish_and_begin(job, fence, prepared_for("u")), machine.state.audit_head());
    assert_eq!(Command::from(command.clone()).level(), Level::FOURTH);
    assert_eq!(machine.ok(command.clone()), CommandEffect::Begun { fence: fence + 1 });
    assert_eq!(machine.state.begun_work(job, fence + 1).map(|work| work.step), Some(Step::Install));
    assert_eq!(machine.state.begun_work(job, fence), None);
    assert_eq!(machine.state.audit_head().sequence, records.sequence + 1);
    let record = machine.state.audit().get(records.sequence + 1).unwrap();
    assert_eq!(record.detail, "attempt 1: candidate sealed; next: install on node-1; attempt 2");

    machine.refused(Code::StaleAttempt, command);
    assert_eq!(machine.ok(finish_and_begin(job, fence + 1, done())), CommandEffect::Changed);
    assert_eq!(lease(&machine, id).stage, GrantStage::Active);
}

#[test]
fn a_retry_and_a_step_of_another_node_are_not_begun() {
    let (mut machine, _, job) = new_lease();
    let fence = machine.begin(job, Step::Prepare);
    let failure = failed(FailureClass::Retryable, Span(0));
    assert_eq!(machine.ok(finish_and_begin(job, fence, failure)), CommandEffect::Changed);
    let fence = machine.begin(job, Step::Prepare);
    let unassigned =
        FinishAttempt { begin_next_on: Some(NodeId(2)), ..finish_and_begin(job, fence, prepared_for("u")) };
    assert_eq!(machine.ok(unassigned), CommandEffect::Changed);
    assert!(machine.state.attempts_of(NODE).is_empty() && machine.state.attempts_of(NodeId(2)).is_empty());
}

#[test]
fn a_cancelled_attempt_begins_nothing() {
    let (mut machine, _, job) = new_lease();
    machine.attempt(job, Step::Prepare, prepared_for("u"));
    let fence = machine.begin(job, Step::Install);
    machine.ok(end_task("nightly"));
    assert_eq!(machine.ok(finish_and_begin(job, fence, done())), CommandEffect::Changed);
    assert!(machine.state.attempts_of(NODE).is_empty());
}

#[test]
fn the_removal_of_a_login_waits_for_its_measurement() {
    let (mut machine, id, job) = new_lease();
    create_login(&mut machine, id);
    machine.ok(end_task("nightly"));
    let retire = machine.begin(job, Step::Retire);
    for fence in [retire, retire + 1] {
        assert_eq!(
            machine.ok(finish_and_begin(job, fence, done())),
            CommandEffect::Begun { fence: fence + 1 }
        );
    }
    assert_eq!(machine.ok(finish_and_begin(job, retire + 2, done())), CommandEffect::Changed);
    assert!(machine.state.lease_to_measure(job).is_some());
}

fn prepared(job: Job, principal: &str) -> RecordPrepared {
    let StepOutcome::Prepared { principal, sealed } = prepared_for(principal) else { unreachable!() };
    RecordPrepared { job, node: NODE, version: None, principal, sealed, begins_next: true }
}

#[test]
fn a_generated_value_is_recorded_once_and_without_an_intent() {
    let (mut machine, id, job) = new_lease();
    assert_eq!(Command::from(prepared(job, "u")).level(), Level::FIFTH);
    assert_eq!(machine.ok(prepared(job, "u")), CommandEffect::Begun { fence: 2 });
    assert_eq!(machine.state.begun_work(job, 2).map(|work| work.step), Some(Step::Install));
    let record = machine.state.audit().get(machine.state.audit_head().sequence).unwrap();
    assert_eq!(record.detail, "prepare on node-1; next: install on node-1; attempt 2");
    machine.refused(Code::WrongStep, prepared(job, "other"));
    assert_eq!(lease(&machine, id).principal.as_deref(), Some("u"));
}

#[test]
fn a_generated_value_that_does_not_fit_is_dropped_and_prepared_again() {
    let (_, _, job) = new_lease();
    for unfit in [RecordPrepared { version: Some(2), ..prepared(job, "u") }, prepared(job, "")] {
        let (mut machine, id, _) = new_lease();
        assert_eq!(machine.ok(unfit), CommandEffect::Begun { fence: 1 });
        assert_eq!(machine.state.begun_work(job, 1).map(|work| work.step), Some(Step::Prepare));
        assert_eq!(lease(&machine, id).sealed, None);
    }
}

/// A rotation of a single user whose `Verify` is in flight, and the command that also records the two steps after it.
fn verifying() -> (Machine, FinishSteps) {
    let mut machine = Machine::with_credential(single());
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(AnnounceNode { id: NODE, client_address: "a:1".into(), version: "1".into() });
    machine.ok(ReportReachable { nodes: [NODE].into() });
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare, Step::Install]);
    let job = Job::Rotation(id);
    let first = finish_and_begin(job, machine.begin(job, Step::Verify), done());
    let internal = vec![(Step::Publish, done()), (Step::Retire, done())];
    let basis = machine.state.job_digest(job);
    (machine, FinishSteps { first, basis, internal })
}

#[test]
fn internal_steps_leave_the_same_state_and_audit_log_as_separate_commands() {
    let ((mut together, steps), (mut separate, _)) = (verifying(), verifying());
    let FinishAttempt { job, fence, .. } = steps.first;
    assert_eq!(Command::from(steps.clone()).level(), Level::FIFTH);
    assert_eq!(together.ok(steps.clone()), CommandEffect::Begun { fence: fence + 3 });
    for fence in fence..fence + 3 {
        separate.ok(finish_and_begin(job, fence, done()));
    }
    assert_eq!(together.state.begun_work(job, fence + 3).map(|work| work.step), Some(Step::Sever));
    assert_eq!(together.state.digest(), separate.state.digest());
    assert_eq!(together.state.audit_head(), separate.state.audit_head());
    together.refused(Code::StaleAttempt, steps);
}

#[test]
fn internal_steps_are_dropped_if_they_were_not_foreseen() {
    let changes: [fn(&mut Machine, &mut FinishSteps); 2] =
        [|machine, _| drop(machine.ok(identity("other"))), |_, steps| steps.internal.reverse()];
    for change in changes {
        let (mut machine, mut steps) = verifying();
        change(&mut machine, &mut steps);
        let FinishAttempt { job, fence, .. } = steps.first;
        assert_eq!(machine.ok(steps), CommandEffect::Begun { fence: fence + 1 });
        assert_eq!(machine.state.begun_work(job, fence + 1).map(|work| work.step), Some(Step::Publish));
    }
}
