//! Steps that a service's rules for its keys leave unfinished.

use super::{key_expiry::finding_texts, machine::*};
use crate::{
    command::{AbortRotation, Command, FinishAttempt, PutCredential, PutStore, PutTarget, RaiseLevel},
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::RotationId,
    process::{
        attempt::{
            FailureClass, Job, Liveness, PlaceholderKey, Step, StepFailure, StepOutcome, UnfinishedStep,
        },
        rotation::RotationStage,
    },
    refusal::Code,
    resource::{credential::SecretPlacement, target::ProviderProfile},
    time::Span,
};

fn machine() -> Machine {
    let mut machine = Machine::with_credential(single());
    machine.ok(RaiseLevel { to: Level::FOURTH });
    machine
}

fn leak(machine: &mut Machine) -> RotationId {
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    machine.credential().rotation.unwrap()
}

fn waiting() -> StepOutcome {
    StepOutcome::Unfinished(UnfinishedStep::Waiting { note: "soon".into(), retry_after: Span::seconds(15) })
}

fn issued() -> StepOutcome {
    StepOutcome::Issued {
        principal: "key-2".into(),
        sealed: sealed(2),
        expires: Some(START.plus(Span::days(7))),
        deleted_keys: Vec::new(),
    }
}

#[test]
fn waiting_for_a_delay_uses_no_attempts_and_raises_no_finding() {
    let mut machine = machine();
    let id = leak(&mut machine);
    for (before, step) in
        [([Step::Retire, Step::Sever], Step::ProveRefused), ([Step::Prepare, Step::Install], Step::Verify)]
    {
        machine.perform(id, &before);
        let changed_at = machine.now;
        for _ in 0..70 {
            machine.attempt(Job::Rotation(id), step, waiting());
            machine.wait_for_retry(id);
        }
        assert_eq!(machine.now.since(changed_at), Span::seconds(70 * 15));
        assert_eq!(machine.rotation(id).delay_starts_at(), Some(changed_at));
        assert_eq!(
            finding_texts(&machine, &[Kind::EndOutstanding, Kind::ReplacementMissing, Kind::RotationFailing]),
            ""
        );
        machine.perform(id, &[step]);
    }
}

#[test]
fn a_retirement_can_wait_from_level_6_on() {
    for level in [Level::FIFTH, Level::SIXTH] {
        let mut machine = machine();
        machine.ok(RaiseLevel { to: level });
        let id = leak(&mut machine);
        let job = Job::Rotation(id);
        let fence = machine.begin(job, Step::Retire);
        let finish = FinishAttempt { job, fence, outcome: waiting(), begin_next_on: None };
        if level < Level::SIXTH {
            machine.refused_by("node-1", Code::OutcomeMismatch, finish);
        } else {
            machine.ok_by("node-1", finish);
            assert!(machine.rotation(id).progress.attempt.is_none());
        }
        assert_eq!(machine.stage(id), RotationStage::Retire);
    }
}

#[test]
fn a_placeholder_is_recorded_until_the_next_key_is_issued() {
    let mut machine = machine();
    let id = leak(&mut machine);
    let key = PlaceholderKey::Issued { id: "spare".into() };
    machine.attempt(
        Job::Rotation(id),
        Step::Retire,
        StepOutcome::Unfinished(UnfinishedStep::Placeholder(key.clone())),
    );
    machine.perform(id, &[Step::Retire, Step::Sever, Step::ProveRefused, Step::Prepare]);
    machine.ok(credential("orders-db", single()));
    assert_eq!(machine.credential().placeholder, Some(Box::new(key)));
    machine.attempt(Job::Rotation(id), Step::Install, issued());
    assert_eq!(machine.credential().placeholder, None);
}

#[test]
fn an_abort_that_cannot_restore_the_old_value_completes_the_rotation() {
    let steps = [Step::Prepare, Step::Install, Step::Verify, Step::Publish];
    for (done, next) in [(2, RotationStage::Uncertain), (4, RotationStage::Retire)] {
        let mut machine = machine();
        machine.ok(consumer("edge", true));
        let id = machine.trigger();
        machine.perform(id, &steps[..done]);
        machine.ok(AbortRotation { id, reason: "a mistake".into() });
        machine.attempt(
            Job::Rotation(id),
            Step::Rollback,
            StepOutcome::Unfinished(UnfinishedStep::Irreversible),
        );
        assert_eq!(machine.stage(id), next);
        machine.run(id);
        assert_eq!((machine.credential().current, machine.version(2).sealed), (Some(2), Some(sealed(2))));
    }
}

#[test]
fn new_outcomes_are_downgraded_while_older_nodes_run() {
    let level = |outcome| {
        Command::from(FinishAttempt {
            job: Job::Rotation(RotationId(1)),
            fence: 1,
            outcome,
            begin_next_on: None,
        })
        .level()
    };
    for outcome in [issued(), waiting(), StepOutcome::Unfinished(UnfinishedStep::Irreversible)] {
        assert_eq!(level(outcome.clone()), Level::FOURTH);
        assert!(level(outcome.downgrade_to(Level::THIRD)) <= Level::THIRD);
    }
}

#[test]
fn projects_of_one_service_may_have_accounts_of_the_same_name() {
    let mut machine = machine();
    let profile = Some(ProviderProfile { is_identified_by_params: true, ..ProviderProfile::default() });
    for (text, project) in [("one", "a"), ("two", "b"), ("again", "a")] {
        machine.ok(PutTarget {
            params: [("project".into(), project.into())].into(),
            profile,
            ..target(text)
        });
    }
    let at = |text| PutCredential { target: name(text), ..credential(text, single()) };
    machine.ok(PutCredential { adopt: Some(adopt(&single())), ..at("one") });
    machine.ok(at("two"));
    machine.refused(Code::TakenByAnother, at("again"));
    machine.ok(PutTarget { params: [("scope".into(), "read".into())].into(), profile, ..target("one") });
    assert_eq!(machine.state.former_servers_of(&name("one"), START).count(), 0);
}

#[test]
fn a_failed_publication_is_critical_if_it_locks_readers_out() {
    for (strategy, has_partial_login, is_locked_out) in
        [(single(), false, true), (alternating(), false, false), (alternating(), true, true)]
    {
        let mut machine = Machine::with_credential(strategy.clone());
        machine.ok(RaiseLevel { to: Level::SIXTH });
        machine.ok(PutStore { name: name("kv"), kind: "vault".into(), params: [].into(), access: None });
        let stores = vec![SecretPlacement { store: name("kv"), path: "orders".into(), keys: [].into() }];
        machine.ok(PutCredential { stores, ..credential("orders-db", strategy) });
        let id = machine.trigger();
        machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify]);
        let failure = StepFailure {
            class: FailureClass::WrongCredential,
            message: "denied".into(),
            has_partial_login,
            is_at_store: true,
            kept: None,
        };
        machine.attempt(
            Job::Rotation(id),
            Step::Publish,
            StepOutcome::Failed { failure, retry_after: Span(0) },
        );
        let text = finding_texts(&machine, &[Kind::StoreOutdated]);
        assert_eq!(text.contains("locked out"), is_locked_out, "{text}");
    }
}

#[test]
fn a_key_can_be_lost_only_by_a_recent_request_with_an_unknown_outcome() {
    let mut machine = machine();
    let id = machine.trigger();
    let (job, may_have_lost_key) =
        (Job::Rotation(id), |machine: &Machine| machine.state.may_have_lost_key(&machine.rotation(id)));
    machine.perform(id, &[Step::Prepare]);
    machine.attempt(job, Step::Install, failed(FailureClass::Unreachable, Span(0)));
    assert!(!may_have_lost_key(&machine));

    machine.attempt(job, Step::Install, unknown());
    machine.attempt(job, Step::Probe, probed(Liveness::Absent));
    assert!(may_have_lost_key(&machine));

    machine.wait(Span::hours(2));
    machine.attempt(job, Step::Install, failed(FailureClass::Unreachable, Span(0)));
    assert!(!may_have_lost_key(&machine));
}
