//! Revoked values are ended before other work begins at their server, and many of them share their log entries.

use super::{
    Machine,
    incident::report,
    lease::done,
    machine::{
        adopt, alternating, begin, consumer, credential, failed, overlapping, probed, revoke, schedule,
        single, target, unknown,
    },
    name,
};
use crate::{
    command::{
        AbortRotation, AnnounceNode, Command, FinishAttempt, PutCredential, PutTarget, RaiseLevel,
        RecordAttempts, RecordSecretRead, ReportReachable, TriggerSchedule,
    },
    features::leaks::fingerprint::LeakSubject,
    feed::event::{ReasonCode, RevocationSubject},
    level::Level,
    name::{NodeId, RotationId},
    outcome::CommandEffect,
    process::{
        WorkPriority,
        attempt::{FailureClass, Job, Liveness, Step, StepOutcome, UnfinishedStep},
        rotation::RotationStage,
    },
    refusal::Code,
    resource::{
        credential::{LeakAction, Strategy},
        schedule::OverlapEndAction,
    },
    time::{Span, Time},
};

const NODE: NodeId = NodeId(1);

/// Declares `first` and `second` beside `orders-db`, and `elsewhere` at another server.
fn estate(strategy: Strategy, level: Level) -> Machine {
    let mut machine = Machine::with_credential(strategy);
    machine.ok(RaiseLevel { to: level });
    machine.ok(AnnounceNode { id: NODE, client_address: "a:1".into(), version: "1".into() });
    machine.ok(ReportReachable { nodes: [NODE].into() });
    machine.ok(PutTarget { params: [("host".to_owned(), "far".to_owned())].into(), ..target("far") });
    for user in ["first", "second", "elsewhere"] {
        let strategy = Strategy::SingleUser { username: user.to_owned() };
        let put = PutCredential { adopt: Some(adopt(&strategy)), ..credential(user, strategy) };
        machine.ok(if user == "elsewhere" { PutCredential { target: name("far"), ..put } } else { put });
    }
    machine
}

fn leak(machine: &mut Machine, credential: &str) -> Job {
    machine.ok(revoke(RevocationSubject::Credential(name(credential)), ReasonCode::KeyCompromise));
    job_of(machine, credential)
}

fn job_of(machine: &Machine, credential: &str) -> Job {
    Job::Rotation(machine.state.credentials().get(&name(credential)).unwrap().rotation.unwrap())
}

fn ready(machine: &Machine) -> Vec<Job> {
    machine.state.ready_work(NODE, machine.state.now()).map(|work| work.job).collect()
}

#[test]
fn other_steps_at_the_server_wait_until_every_ending_has_begun() {
    let mut machine = estate(single(), Level::NEWEST);
    let routine = Job::Rotation(machine.trigger());
    machine.ok(schedule("far", "elsewhere"));
    machine.ok(TriggerSchedule { name: name("far") });
    let (far, first, second) =
        (job_of(&machine, "elsewhere"), leak(&mut machine, "first"), leak(&mut machine, "second"));
    assert_eq!(ready(&machine), [far, first, second]);
    machine.refused(Code::NotYet, begin(routine, Step::Prepare));

    machine.attempt(first, Step::Retire, done());
    machine.attempt(first, Step::Sever, done());
    machine.refused(Code::NotYet, begin(first, Step::ProveRefused));
    // An ending that hangs, or has failed, holds up nothing.
    let fence = machine.begin(second, Step::Retire);
    assert_eq!(ready(&machine), [routine, far, first]);
    machine.finish(second, fence, failed(FailureClass::Retryable, Span(0)));
    assert_eq!(ready(&machine), [routine, far, first, second]);
}

#[test]
fn an_ending_that_no_node_begins_holds_up_its_server_for_a_minute() {
    let mut machine = estate(single(), Level::NEWEST);
    let routine = Job::Rotation(machine.trigger());
    leak(&mut machine, "first");
    machine.wait(Span::seconds(59));
    machine.refused(Code::NotYet, begin(routine, Step::Prepare));
    machine.wait(Span::seconds(2));
    machine.begin(routine, Step::Prepare);
}

#[test]
fn below_level_6_only_the_workers_keep_that_order() {
    let mut machine = estate(single(), Level::FIFTH);
    let (routine, first) = (Job::Rotation(machine.trigger()), leak(&mut machine, "first"));
    assert_eq!(ready(&machine), [first]);
    machine.begin(routine, Step::Prepare);
}

#[test]
fn only_a_change_that_has_locked_an_application_out_is_finished_first() {
    for (strategy, is_locked_out) in [(single(), true), (alternating(), false)] {
        let mut machine = estate(strategy, Level::NEWEST);
        let id = machine.trigger();
        machine.perform(id, &[Step::Prepare, Step::Install]);
        leak(&mut machine, "first");
        assert_eq!(machine.send("node-1", begin(Job::Rotation(id), Step::Verify)).is_ok(), is_locked_out);
        assert_eq!(machine.state.work_priority(Job::Rotation(id)) == WorkPriority::LockedOut, is_locked_out);
    }
}

#[test]
fn a_revocation_turns_a_routine_rotation_into_an_ending_also_after_a_move() {
    let mut machine = estate(single(), Level::NEWEST);
    let routine = Job::Rotation(machine.trigger());
    assert_eq!(machine.state.work_priority(routine), WorkPriority::Routine);
    assert_eq!(leak(&mut machine, "orders-db"), routine);
    machine.ok(target("same-server"));
    machine.ok(PutCredential {
        target: name("same-server"),
        adopt: None,
        ..credential("orders-db", single())
    });
    machine.state.assert_derived();
    assert_eq!(machine.state.ready_endings(Step::Retire, NODE, machine.state.now()).count(), 1);
    assert_eq!(machine.state.work_priority(routine), WorkPriority::Replacement);
}

#[test]
fn a_refused_or_left_out_part_of_a_batch_does_not_affect_the_others() {
    let mut machine = estate(single(), Level::NEWEST);
    let [first, second] = ["first", "second"].map(|user| leak(&mut machine, user));
    let begun = vec![begin(first, Step::Retire), begin(first, Step::Retire), begin(second, Step::Retire)];
    let batch = Command::from(RecordAttempts { begun, finished: Vec::new() });
    assert_eq!(batch.level(), Level::SIXTH);
    let outcome = machine.state.clone().apply(&crate::command::StampedCommand {
        at: machine.state.now(),
        actor: "node-1".into(),
        command: batch,
    });
    assert_eq!(outcome, Ok(CommandEffect::BegunEach { fences: vec![Some(1), None, Some(2)] }));

    let fences = [first, second].map(|job| machine.begin(job, Step::Retire));
    let now = machine.state.now();
    assert_eq!(machine.state.head_start_of_endings(now), Some(now.plus(Span::seconds(1))));
    assert_eq!(machine.state.head_start_of_endings(now.plus(Span::seconds(1))), None);
    let finish = |job, fence, outcome| FinishAttempt { job, fence, outcome, begin_next_on: None };
    machine.ok(finish(first, fences[0], StepOutcome::Unfinished(UnfinishedStep::LeftOut)));
    machine.ok(finish(second, fences[1], done()));
    let ready = |step| machine.state.ready_endings(step, NODE, machine.state.now());
    let steps =
        ready(Step::Retire).chain(ready(Step::Sever)).map(|work| (work.job, work.step, work.failures));
    assert_eq!(steps.collect::<Vec<_>>(), [(first, Step::Retire, 0), (second, Step::Sever, 0)]);
}

/// Checks that the value is ended now and again at `deadline`, and that nothing else begins in between.
fn check_is_ended_twice(machine: &mut Machine, id: RotationId, deadline: Time) {
    let job = Job::Rotation(id);
    assert!(machine.now < deadline);
    machine.attempt(job, Step::Retire, done());
    machine.attempt(job, Step::Sever, done());
    machine.wait_until(Time(deadline.0 - 1));
    machine.refused(Code::NotYet, begin(job, Step::Retire));
    machine.refused(Code::WrongStep, begin(job, Step::ProveRefused));
    machine.wait_until(deadline);
    assert_eq!(machine.run(id)[..4], [Step::Retire, Step::Sever, Step::ProveRefused, Step::Prepare]);
}

#[test]
fn an_ending_does_not_wait_for_a_failed_install_that_may_still_arrive() {
    for level in [Level::FIFTH, Level::SIXTH] {
        for is_retry_in_flight in [false, true] {
            let mut machine = estate(alternating(), level);
            let id = machine.trigger();
            let job = Job::Rotation(id);
            machine.perform(id, &[Step::Prepare]);
            let fence = machine.begin(job, Step::Install);
            let deadline = machine.rotation(id).progress.attempt.unwrap().deadline;
            machine.finish(job, fence, failed(FailureClass::Unreachable, Span(0)));
            let retry = is_retry_in_flight.then(|| machine.begin(job, Step::Install));
            leak(&mut machine, "orders-db");
            if let Some(fence) = retry {
                machine.refused(Code::NotYet, begin(job, Step::Retire));
                machine.finish(job, fence, done());
            }
            if level == Level::SIXTH {
                check_is_ended_twice(&mut machine, id, deadline);
            } else {
                machine.refused(Code::NotYet, begin(job, Step::Retire));
            }
        }
    }
}

#[test]
fn a_replacement_waits_for_a_retirement_that_may_still_arrive() {
    for strategy in [single(), alternating()] {
        let mut machine = estate(strategy, Level::SIXTH);
        let job @ Job::Rotation(id) = leak(&mut machine, "orders-db") else { unreachable!() };
        let fence = machine.begin(job, Step::Retire);
        let deadline = machine.rotation(id).progress.attempt.unwrap().deadline;
        machine.finish(job, fence, unknown());
        check_is_ended_twice(&mut machine, id, deadline);
    }
}

/// Finishes a rotation in which the first attempt at `step` has `outcome`. Returns the deadline of that attempt.
fn rotate_with_outcome(machine: &mut Machine, step: Step, outcome: StepOutcome) -> Time {
    let mut put = schedule("nightly", "orders-db");
    put.policy.on_overlap_end = OverlapEndAction::Retire;
    machine.ok(put);
    let id = machine.trigger();
    let job = Job::Rotation(id);
    machine.perform(id, &[Step::Prepare]);
    if step == Step::Rollback {
        machine.perform(id, &[Step::Install]);
        machine.ok(AbortRotation { id, reason: "not today".into() });
    }
    let (mut outcome, mut deadline) = (Some(outcome), Time(0));
    while !machine.stage(id).is_terminal() {
        if machine.stage(id) == RotationStage::Drain {
            let until = machine.rotation(id).drain_until.unwrap();
            if step == Step::Retire && until > machine.now {
                machine.wait_until(until);
                continue;
            }
        }
        let (next, _) = machine.state.pending_step(job).unwrap();
        machine.wait_for_retry(id);
        if let Some(outcome) = outcome.take_if(|_| next == step) {
            let fence = machine.begin(job, step);
            deadline = machine.rotation(id).progress.attempt.unwrap().deadline;
            machine.finish(job, fence, outcome);
        } else {
            machine.perform(id, &[next]);
        }
    }
    deadline
}

#[test]
fn the_next_rotation_allows_for_each_request_of_a_finished_one_that_may_still_arrive() {
    let overlaps =
        [alternating(), overlapping()].map(|it| [(it.clone(), Step::Retire), (it, Step::Rollback)]);
    let others = [(single(), Step::Install), (single(), Step::Rollback)];
    for (strategy, step) in overlaps.into_iter().flatten().chain(others) {
        for is_revoked in [true, false] {
            let mut machine = estate(strategy.clone(), Level::SIXTH);
            let deadline = rotate_with_outcome(&mut machine, step, unknown());
            if is_revoked {
                let Job::Rotation(next) = leak(&mut machine, "orders-db") else { unreachable!() };
                check_is_ended_twice(&mut machine, next, deadline);
            } else {
                let next = machine.trigger();
                machine.refused(Code::NotYet, begin(Job::Rotation(next), Step::Prepare));
                machine.wait_until(deadline);
                machine.perform(next, &[Step::Prepare]);
            }
        }
    }
}

#[test]
fn the_next_rotation_does_not_wait_for_a_request_that_was_never_sent() {
    let mut machine = estate(alternating(), Level::SIXTH);
    rotate_with_outcome(&mut machine, Step::Retire, failed(FailureClass::Unreachable, Span(0)));
    let next = machine.trigger();
    machine.perform(next, &[Step::Prepare]);
}

#[test]
fn a_revocation_allows_for_a_late_install_from_before_the_rotation_that_it_interrupts() {
    let mut machine = estate(alternating(), Level::SIXTH);
    let first = machine.trigger();
    machine.perform(first, &[Step::Prepare]);
    machine.attempt(Job::Rotation(first), Step::Install, unknown());
    machine.run(first);
    let (deadline, next) = (machine.rotation(first).progress.retry.settled_by, machine.trigger());
    leak(&mut machine, "orders-db");
    check_is_ended_twice(&mut machine, next, deadline);
}

#[test]
fn a_takeover_waits_for_an_earlier_install_unless_it_replaces_a_leaked_value() {
    for is_leaked in [false, true] {
        let mut machine = estate(alternating(), Level::SIXTH);
        let first = machine.trigger();
        machine.perform(first, &[Step::Prepare]);
        machine.attempt(Job::Rotation(first), Step::Install, unknown());
        machine.attempt(Job::Rotation(first), Step::Probe, probed(Liveness::Live));
        machine.run(first);
        let deadline = machine.rotation(first).progress.retry.settled_by;
        assert!(deadline > machine.now);
        if is_leaked {
            machine.ok(report(LeakSubject::Version(name("orders-db"), 2), Some(LeakAction::ReplaceFirst)));
        } else {
            let next = machine.trigger();
            machine.refused(Code::NotYet, begin(Job::Rotation(next), Step::Retire));
            machine.wait_until(deadline);
        }
        let next = machine.credential().rotation.unwrap();
        machine.perform(next, &[Step::Retire, Step::Sever, Step::ProveRefused, Step::Prepare]);
    }
}

#[test]
fn another_node_takes_over_only_the_endings_of_an_unreachable_node() {
    for level in [Level::FIFTH, Level::SIXTH] {
        let mut machine = estate(single(), level);
        machine.ok(AnnounceNode { id: NodeId(2), client_address: "a:2".into(), version: "1".into() });
        let routine = Job::Rotation(machine.trigger());
        machine.begin(routine, Step::Prepare);
        let job @ Job::Rotation(id) = leak(&mut machine, "first") else { unreachable!() };
        let fence = machine.begin(job, Step::Retire);
        let deadline = machine.rotation(id).progress.attempt.unwrap().deadline;
        machine.ok(ReportReachable { nodes: [NodeId(2)].into() });
        machine.refused(Code::AttemptInFlight, begin(routine, Step::Prepare));
        if level == Level::FIFTH {
            machine.refused(Code::AttemptInFlight, begin(job, Step::Retire));
            continue;
        }
        assert_eq!(machine.state.ready_endings(Step::Retire, NodeId(2), machine.now).count(), 1);
        machine
            .refused(Code::StaleAttempt, FinishAttempt { job, fence, outcome: done(), begin_next_on: None });
        check_is_ended_twice(&mut machine, id, deadline);
    }
}

#[test]
fn an_ending_does_not_wait_for_a_cancelled_install_that_reports_no_outcome() {
    let mut machine = estate(alternating(), Level::SIXTH);
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare]);
    let fence = machine.begin(Job::Rotation(id), Step::Install);
    let deadline = machine.rotation(id).progress.attempt.unwrap().deadline;
    leak(&mut machine, "orders-db");
    machine.finish(Job::Rotation(id), fence, failed(FailureClass::Unreachable, Span(0)));
    check_is_ended_twice(&mut machine, id, deadline);
}

#[test]
fn an_ending_does_not_wait_for_a_routine_step_on_an_unreachable_node() {
    for level in [Level::FIFTH, Level::SIXTH] {
        for is_revoked_first in [false, true] {
            let mut machine = estate(alternating(), level);
            machine.ok(AnnounceNode { id: NodeId(2), client_address: "a:2".into(), version: "1".into() });
            let id = machine.trigger();
            let job = Job::Rotation(id);
            machine.perform(id, &[Step::Prepare]);
            machine.begin(job, Step::Install);
            let deadline = machine.rotation(id).progress.attempt.unwrap().deadline;
            if is_revoked_first {
                leak(&mut machine, "orders-db");
            }
            machine.ok(ReportReachable { nodes: [NodeId(2)].into() });
            if !is_revoked_first {
                leak(&mut machine, "orders-db");
            }
            if level == Level::SIXTH {
                check_is_ended_twice(&mut machine, id, deadline);
            } else {
                machine.refused(Code::NotYet, begin(job, Step::Retire));
            }
        }
    }
}

#[test]
fn a_failed_attempt_does_not_move_the_start_of_its_stage() {
    let mut machine = estate(alternating(), Level::NEWEST);
    let id = machine.trigger();
    machine.wait(Span::seconds(5));
    machine.perform(id, &[Step::Prepare]);
    let entered = machine.state.now();
    machine.wait(Span::seconds(5));
    machine.attempt(Job::Rotation(id), Step::Install, failed(FailureClass::Unreachable, Span(0)));
    assert_eq!(machine.rotation(id).stage_entered_at(), entered);
}

#[test]
fn a_credential_that_an_application_has_read_is_replaced_first() {
    let mut machine = estate(single(), Level::NEWEST);
    machine.ok(consumer("api", true));
    let (credential, reader) = (name("second"), Some(name("api")));
    machine.ok(RecordSecretRead { credential, version: 1, reader, address: "10.0.0.1".into() });
    let jobs = ["first", "second"].map(|user| leak(&mut machine, user));
    let priorities = jobs.map(|job| machine.state.work_priority(job));
    assert_eq!(priorities, [WorkPriority::Replacement, WorkPriority::AwaitedReplacement]);
    assert!(priorities[1] < priorities[0]);
}
