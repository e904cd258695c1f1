//! Consumer jobs: rotations wait for them, revocations do not, and an expired job blocks nothing.

use super::machine::{
    Machine, alternating, begin, consumer, failed, name, overlapping, revoke, schedule, single,
};
use crate::{
    caps,
    command::{
        AbortRotation, EndJob, PutConsumer, PutSchedule, RaiseLevel, RenewJob, StartJob, TriggerSchedule,
    },
    feed::event::{ReasonCode, RevocationSubject},
    finding::{Finding, Kind},
    level::Level,
    name::RotationId,
    process::{
        attempt::{FailureClass, Job, Step},
        rotation::RotationStage,
    },
    refusal::Code,
    resource::{
        consumer::Subscription,
        credential::{Strategy, VersionState},
        schedule::OverlapEndAction,
    },
    time::Span,
};

const TO_PUBLISH: [Step; 4] = [Step::Prepare, Step::Install, Step::Verify, Step::Publish];
const WAIT: Span = Span::minutes(10);
/// The overlap of the schedule `nightly`.
const OVERLAP: Span = Span::hours(1);

#[test]
fn a_rotation_begins_when_the_last_job_has_ended() {
    for strategy in [alternating(), overlapping(), single()] {
        let mut machine = machine(strategy);
        machine.ok(start("import"));
        let id = machine.trigger();
        machine.ok(start("export"));
        assert_eq!(awaited_jobs(&machine, id), ["export", "import"]);
        machine.refused(Code::WrongStep, begin(Job::Rotation(id), Step::Prepare));
        machine.ok(end("import"));
        assert_eq!(machine.run(id), []);
        machine.ok(end("export"));
        machine.perform(id, &TO_PUBLISH);
        assert_eq!(job_findings(&machine), []);
    }
}

#[test]
fn after_job_wait_both_versions_work_and_due_rotations_are_skipped() {
    for strategy in [alternating(), overlapping()] {
        let mut machine = machine(strategy);
        machine.ok(start("import"));
        let id = machine.trigger();
        machine.wait(Span(WAIT.0 - 1));
        assert_eq!(machine.run(id), []);
        machine.wait(Span(1));
        assert_eq!(machine.run(id), TO_PUBLISH);
        machine.refused(Code::RotationInFlight, TriggerSchedule { name: name("nightly") });
        machine.wait(Span::days(1));
        assert_eq!(
            (machine.stage(id), machine.version_state(1)),
            (RotationStage::Drain, VersionState::Tainted)
        );
        assert_eq!((machine.audit_count("schedule.due"), machine.state.rotations().len()), (1, 1));
        assert!(machine.state.next_due() > Some(machine.now));
        machine.ok(end("import"));
        machine.run(id);
        assert_eq!(
            (machine.stage(id), machine.version_state(1)),
            (RotationStage::Settled, VersionState::Destroyed)
        );
    }
}

#[test]
fn changing_job_wait_applies_to_a_waiting_rotation() {
    let mut machine = machine(alternating());
    machine.ok(start("import"));
    let id = machine.trigger();
    machine.ok(schedule("nightly", "orders-db"));
    assert_eq!(machine.rotation(id).job_wait_until, Some(machine.now.plus(caps::JOB_WAIT)));
    machine.wait(WAIT);
    machine.ok(PutSchedule { job_wait: WAIT, ..schedule("nightly", "orders-db") });
    assert_eq!(machine.run(id), TO_PUBLISH);
}

#[test]
fn a_job_delays_the_end_of_the_overlap_under_every_policy() {
    for on_end in
        [None, Some(OverlapEndAction::Retire), Some(OverlapEndAction::Hold), Some(OverlapEndAction::Abort)]
    {
        let mut machine = with_required(alternating(), on_end.unwrap_or(OverlapEndAction::Hold));
        let id = machine.trigger();
        machine.perform(id, &TO_PUBLISH[..2]);
        machine.ok(start("import"));
        machine.perform(id, &TO_PUBLISH[2..]);
        if on_end.is_none() {
            acknowledge(&mut machine, id);
        }
        assert_eq!(machine.run(id), []);
        machine.wait(Span::hours(2));
        assert_eq!(
            (machine.stage(id), awaited_jobs(&machine, id)),
            (RotationStage::Drain, vec!["import".to_owned()])
        );
        machine.ok(end("import"));
        let expected = match on_end {
            None | Some(OverlapEndAction::Retire) => RotationStage::Retire,
            Some(OverlapEndAction::Hold) => RotationStage::Quarantined,
            Some(OverlapEndAction::Abort) => RotationStage::Rollback,
        };
        assert_eq!(machine.stage(id), expected);
    }
}

#[test]
fn a_single_user_rotation_interrupts_jobs_after_job_wait_and_notifies_owners() {
    let mut machine = machine(single());
    machine.ok(start("import"));
    let id = machine.trigger();
    machine.wait(WAIT);
    machine.refused(Code::RotationInFlight, start("late"));
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Settled);
    let [finding] = &job_findings(&machine)[..] else { panic!("{:?}", job_findings(&machine)) };
    assert_eq!(
        (finding.kind, &finding.owners[..]),
        (Kind::JobInterrupted, &["edge team", "payments"].map(String::from)[..])
    );
    machine.refused(Code::UnknownJob, renew("import"));
    machine.refused(Code::NoSecret, StartJob { version: Some(1), ..start("import") });
}

#[test]
fn a_failing_rotation_does_not_block_new_jobs() {
    let mut machine = machine(single());
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare]);
    machine.refused(Code::RotationInFlight, start("import"));
    machine.attempt(Job::Rotation(id), Step::Install, failed(FailureClass::Retryable, Span::hours(1)));
    machine.ok(start("import"));
}

#[test]
fn a_job_started_during_prepare_defers_the_rotation() {
    let mut machine = machine(single());
    let id = machine.trigger();
    machine.begin(Job::Rotation(id), Step::Prepare);
    machine.ok(start("import"));
    assert_eq!(machine.rotation(id).progress.attempt, None);
    assert_eq!(machine.run(id), []);
    machine.ok(AbortRotation { id, reason: "not today".into() });
    assert_eq!((machine.stage(id), machine.rotation(id).job_wait_until), (RotationStage::Aborted, None));
}

#[test]
fn a_job_keeps_the_old_version_while_its_consumer_has_not_moved() {
    let mut machine = with_required(alternating(), OverlapEndAction::Hold);
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    machine.ok(start("behind"));
    acknowledge(&mut machine, id);
    machine.ok(start("moved"));
    machine.ok(StartJob { version: Some(1), ..start("read-before") });
    assert_eq!(awaited_jobs(&machine, id), ["behind", "read-before"]);
    machine.wait(OVERLAP);
    machine.refused(Code::NoSecret, StartJob { version: Some(1), ..start("too-late") });
}

#[test]
fn a_job_on_the_new_version_is_awaited_only_if_ending_the_overlap_would_break_it() {
    for (strategy, on_end, is_hit) in [
        (overlapping(), OverlapEndAction::Retire, true),
        (single(), OverlapEndAction::Retire, true),
        (alternating(), OverlapEndAction::Abort, true),
        (alternating(), OverlapEndAction::Retire, false),
    ] {
        let mut machine = with_required(strategy, on_end);
        let id = machine.trigger();
        machine.perform(id, &TO_PUBLISH);
        machine.ok(StartJob { version: Some(2), ..start("import") });
        machine.wait(OVERLAP);
        assert_eq!(machine.stage(id) == RotationStage::Drain, is_hit);
        machine.ok(start("next"));
        machine.ok(end("import"));
        assert_ne!(machine.stage(id), RotationStage::Drain, "consecutive jobs do not extend the overlap");
    }
}

#[test]
fn a_revocation_never_waits() {
    for waited in [None, Some(Span(0)), Some(WAIT)] {
        let mut machine = machine(alternating());
        machine.ok(start("import"));
        if let Some(waited) = waited {
            let id = machine.trigger();
            machine.wait(waited);
            machine.run(id);
        }
        machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
        let id = machine.credential().rotation.unwrap();
        assert_eq!(machine.run(id)[0], Step::Retire);
        assert_eq!(
            (machine.stage(id), machine.version_state(1)),
            (RotationStage::Settled, VersionState::Destroyed)
        );
        machine.refused(Code::NoSecret, renew("import"));
        let next = machine.trigger();
        assert_eq!(machine.run(next), TO_PUBLISH, "a job on a revoked version is not awaited");
    }
}

#[test]
fn a_hold_refuses_starting_and_renewing_jobs() {
    let mut machine = machine(alternating());
    machine.ok(start("import"));
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::Hold));
    machine.refused(Code::NoSecret, renew("import"));
    machine.refused(Code::NoSecret, start("export"));
}

#[test]
fn a_silent_job_expires_and_heartbeats_are_not_audited() {
    let mut machine = machine(alternating());
    let ttl = Span::minutes(1);
    machine.ok(StartJob { ttl, ..start("import") });
    let id = machine.trigger();
    for _ in 0..3 {
        machine.wait(Span(ttl.0 - 1));
        machine.ok(renew("import"));
    }
    assert_eq!((machine.run(id), machine.audit_count("job.renew")), (Vec::new(), 0));
    machine.wait(ttl);
    assert_eq!(machine.run(id), TO_PUBLISH);
    let [finding] = &job_findings(&machine)[..] else { panic!("{:?}", job_findings(&machine)) };
    assert!(finding.kind == Kind::JobExpired && finding.text.contains("`import`"), "{finding:?}");
    assert_eq!(machine.audit_count("job.expire"), 1);
    machine.refused(Code::UnknownJob, end("import"));
}

#[test]
fn a_job_gets_a_grace_period_after_a_cluster_outage() {
    let mut machine = machine(alternating());
    let ttl = Span::minutes(1);
    for job in ["alive", "dead"] {
        machine.ok(StartJob { ttl, ..start(job) });
    }
    let id = machine.trigger();
    machine.wait(Span::minutes(5));
    machine.wait(Span::seconds(1));
    machine.ok(renew("alive"));
    machine.wait(Span::seconds(59));
    assert_eq!(awaited_jobs(&machine, id), ["alive"]);
}

#[test]
fn heartbeats_cannot_extend_a_job_past_its_maximum() {
    let mut machine = machine(alternating());
    machine.ok(start("stuck"));
    let (id, deadline) = (machine.trigger(), machine.now.plus(caps::JOB_MAX));
    machine.wait(WAIT);
    machine.run(id);
    for _ in 0..6 {
        machine.wait(Span::days(1));
        machine.ok(start("stuck"));
    }
    assert_eq!(machine.rotation(id).job_wait_until, Some(deadline));
    machine.wait_until(deadline);
    machine.perform(id, &[Step::Watch]);
    assert_eq!((machine.stage(id), job_findings(&machine).len()), (RotationStage::Retire, 1));
}

#[test]
fn jobs_are_bounded_and_belong_to_a_consumer_that_may_read_the_credential() {
    let mut machine = machine(alternating());
    machine.ok(start("import"));
    machine.ok(consumer("other", false));
    machine.refused(Code::AlreadyExists, StartJob { consumer: name("other"), ..start("import") });
    machine.refused(Code::UnknownJob, RenewJob { consumer: name("other"), ..renew("import") });
    machine.refused(Code::PermissionDenied, StartJob { credential: name("nothing"), ..start("import") });
    machine.ok(super::machine::target("cache"));
    let subscription = Subscription { targets: [name("cache")].into(), ..Subscription::default() };
    machine.ok(PutConsumer { subscription, ..consumer("other", false) });
    machine.refused(Code::PermissionDenied, StartJob { consumer: name("other"), ..start("export") });
    machine.refused(Code::OutOfRange, StartJob { ttl: Span::days(8), ..start("export") });
    machine.refused(
        Code::OutOfRange,
        PutSchedule { job_wait: Span::days(8), ..schedule("nightly", "orders-db") },
    );
    for number in 1..caps::MAX_JOBS_PER_CREDENTIAL {
        machine.ok(start(&format!("job-{number}")));
    }
    machine.refused(Code::TooLong, start("one-more"));
}

/// With the consumer `batch`, which is not required.
fn machine(strategy: Strategy) -> Machine {
    let mut machine = Machine::with_credential(strategy);
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(PutSchedule { job_wait: WAIT, ..schedule("nightly", "orders-db") });
    machine.ok(consumer("batch", false));
    machine
}

fn with_required(strategy: Strategy, on_overlap_end: OverlapEndAction) -> Machine {
    let mut machine = machine(strategy);
    let mut put = schedule("nightly", "orders-db");
    put.policy.on_overlap_end = on_overlap_end;
    machine.ok(put);
    machine.ok(consumer("batch", true));
    machine
}

fn start(job: &str) -> StartJob {
    let RenewJob { credential, name, consumer } = renew(job);
    StartJob { credential, name, consumer, version: None, ttl: Span::days(2) }
}

fn renew(job: &str) -> RenewJob {
    RenewJob { credential: name("orders-db"), name: name(job), consumer: name("batch") }
}

fn end(job: &str) -> EndJob {
    let RenewJob { credential, name, consumer } = renew(job);
    EndJob { credential, name, consumer: Some(consumer), reason: String::new() }
}

fn acknowledge(machine: &mut Machine, id: RotationId) {
    machine.deliver("batch");
    machine.enforce("batch", machine.rotation(id).published_revision.unwrap());
}

fn awaited_jobs(machine: &Machine, id: RotationId) -> Vec<String> {
    let rotation = machine.rotation(id);
    machine.state.jobs_awaited_by(&rotation).map(|job| job.name.to_string()).collect()
}

fn job_findings(machine: &Machine) -> Vec<Finding> {
    machine.state.findings_of_kinds(
        [Kind::JobExpired, Kind::JobInterrupted],
        &Default::default(),
        machine.now,
        &[].into(),
    )
}
