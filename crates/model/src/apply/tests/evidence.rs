//! Provisional refusals, acknowledgements that rest on little, and checks of the current login.

use super::{
    findings::finding_objects,
    machine::{Machine, alternating, consumer, failed, name, overlapping, revoke, schedule},
    places::finding_texts,
};
use crate::{
    caps,
    command::{
        AbortRotation, AcknowledgeEvents, ConsumerAck, LoginCheckResult, PutSchedule, RaiseLevel, Receipt,
        RecordLoginChecks, StoreCheckResult,
    },
    evidence::{AckBasis, PlaceTest, RefusalControl, UseCheckResult},
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::RotationId,
    process::{
        attempt::{
            FailureClass, Job, Liveness, PlaceObservation, PlaceStatus, Step, StepOutcome, VersionObservation,
        },
        rotation::RotationStage,
    },
    resource::{
        credential::VersionState,
        schedule::{OverlapEndAction, ScheduleSettings},
    },
    time::Span,
};

pub(super) const RENEWAL: [Step; 4] = [Step::Prepare, Step::Install, Step::Verify, Step::Publish];
const PAUSE: Span = Span::seconds(30);

pub(super) fn at_newest_level(mut machine: Machine) -> Machine {
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine
}

pub(super) fn observed(version: u32, status: PlaceStatus, repeat_after: Option<Span>) -> StepOutcome {
    let test =
        PlaceTest { repeat_after, control: Some(RefusalControl::AcceptsCurrent), ..PlaceTest::default() };
    let observation = PlaceObservation { test, ..PlaceObservation::new("", status, "10.0.0.7") };
    StepOutcome::observed(String::new(), vec![VersionObservation { version, observation }])
}

pub(super) fn compromise(machine: &mut Machine) -> RotationId {
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Retire, Step::Sever]);
    id
}

#[test]
fn a_provisional_refusal_is_repeated_and_does_not_delay_the_replacement() {
    let mut machine = at_newest_level(Machine::with_credential(overlapping()));
    let id = compromise(&mut machine);
    let so_far = observed(1, PlaceStatus::RefusedSoFar, Some(PAUSE));
    machine.attempt(Job::Rotation(id), Step::ProveRefused, so_far.clone());
    machine.perform(id, &RENEWAL);
    assert_eq!(machine.credential().current, Some(2));
    assert!(machine.version(1).is_refused_so_far() && machine.version(1).refused.is_none());
    assert_eq!(finding_objects(&machine, Kind::EndOutstanding), [""; 0]);

    let (follow_up, first_test) = (machine.credential().owed.unwrap(), machine.now);
    assert_eq!(machine.rotation(follow_up).progress.retry.not_before, machine.now.plus(PAUSE));
    machine.wait_for_retry(follow_up);
    machine.attempt(Job::Rotation(follow_up), Step::ProveRefused, so_far);
    assert_eq!(machine.version(1).places[0].test.steady_since, Some(first_test));

    machine.wait_for_retry(follow_up);
    let accepted = observed(1, PlaceStatus::Works, Some(PAUSE));
    machine.attempt(Job::Rotation(follow_up), Step::ProveRefused, accepted);
    assert!(!machine.version(1).is_refused_so_far());
    assert_eq!(machine.version(1).places[0].test.steady_since, Some(machine.now));

    machine.wait_for_retry(follow_up);
    machine.attempt(Job::Rotation(follow_up), Step::ProveRefused, observed(1, PlaceStatus::Refused, None));
    let version = machine.version(1);
    assert_eq!((version.state, version.refused), (VersionState::Destroyed, Some(machine.now)));
    assert_eq!(machine.credential().owed, None);
}

#[test]
fn a_version_keeps_its_proof_while_a_later_one_is_still_tested() {
    let mut machine = at_newest_level(Machine::with_credential(overlapping()));
    for version in [1, 2] {
        let id = compromise(&mut machine);
        let so_far = observed(version, PlaceStatus::RefusedSoFar, Some(PAUSE));
        machine.attempt(Job::Rotation(id), Step::ProveRefused, so_far);
        machine.perform(id, &RENEWAL);
    }
    let follow_up = machine.credential().owed.unwrap();
    let places = |outcome| {
        let StepOutcome::Observed { places, .. } = outcome else { panic!("{outcome:?}") };
        places
    };
    let both = [observed(1, PlaceStatus::Refused, None), observed(2, PlaceStatus::RefusedSoFar, Some(PAUSE))];
    let both = StepOutcome::observed(String::new(), both.map(places).concat());
    for outcome in [both, observed(2, PlaceStatus::Refused, None)] {
        machine.wait_for_retry(follow_up);
        machine.attempt(Job::Rotation(follow_up), Step::ProveRefused, outcome);
    }
    assert!(machine.version(1).refused.is_some() && machine.version(1).refused < machine.version(2).refused);
    assert_eq!(machine.version(1).places.len(), 1);
}

#[test]
fn a_refusal_without_a_control_is_no_proof() {
    let mut machine = at_newest_level(Machine::with_credential(overlapping()));
    let id = compromise(&mut machine);
    machine.attempt(Job::Rotation(id), Step::ProveRefused, observed(1, PlaceStatus::NotProven, None));
    let version = machine.version(1);
    assert_eq!((version.state, version.refused), (VersionState::Destroyed, None));
}

/// Publishes version 2, which the only required consumer acknowledges on this basis.
fn acknowledged(require_use: bool, basis: AckBasis) -> (Machine, RotationId) {
    let mut machine = at_newest_level(Machine::alternating());
    let settings = ScheduleSettings { require_use, ..ScheduleSettings::default() };
    let mut nightly = PutSchedule { settings, ..schedule("nightly", "orders-db") };
    nightly.policy.on_overlap_end = OverlapEndAction::Retire;
    machine.ok(nightly);
    machine.ok(consumer("shop", true));
    let id = publish_and_acknowledge(&mut machine, basis);
    (machine, id)
}

pub(super) fn publish_and_acknowledge(machine: &mut Machine, basis: AckBasis) -> RotationId {
    let id = machine.trigger();
    machine.perform(id, &RENEWAL);
    machine.deliver("shop");
    let revision = machine.rotation(id).published_revision.unwrap();
    let ranges = vec![(revision, revision)];
    let ack = ConsumerAck { basis, consumer: name("shop"), receipt: Receipt::Enforced, ranges };
    machine.ok_by("shop", AcknowledgeEvents { acks: vec![ack], instances: Vec::new() });
    id
}

fn search(machine: &mut Machine, id: RotationId, status: PlaceStatus) {
    machine.wait_for_retry(id);
    machine.attempt(Job::Rotation(id), Step::Watch, observed(2, status, None));
}

#[test]
fn staying_alive_does_not_end_the_old_login_until_a_delivered_one_is_seen_in_use() {
    let (mut machine, id) = acknowledged(true, AckBasis::ProcessAlive);
    search(&mut machine, id, PlaceStatus::NotProven);
    assert_eq!(machine.state.first_use_advice(&machine.rotation(id)), None);
    machine.wait(caps::FIRST_USE_SEARCH);
    search(&mut machine, id, PlaceStatus::NotProven);
    assert_eq!(machine.stage(id), RotationStage::Drain);
    let advice = machine.state.first_use_advice(&machine.rotation(id)).unwrap();
    assert!(advice.contains("revolve revoke orders-db@1"), "{advice}");
    assert!(advice.contains("with the old login either"), "{advice}");

    search(&mut machine, id, PlaceStatus::Works);
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Settled);
    let next = publish_and_acknowledge(&mut machine, AckBasis::ProcessAlive);
    assert!(!machine.state.awaits_first_use(&machine.rotation(next)), "the application is known now");
}

#[test]
fn the_new_login_is_seen_while_another_client_uses_the_old_one() {
    let (mut machine, id) = acknowledged(true, AckBasis::ProcessAlive);
    let in_use =
        |new_use| StepOutcome::InUse { by: "psql".into(), retry_after: caps::WATCH_INTERVAL, new_use };
    let seen = in_use(Some(UseCheckResult::Seen("shop".into())));
    for (outcome, expected) in [
        (seen.clone().downgrade_to(Level::FIFTH), "not known"),
        (in_use(Some(UseCheckResult::NotSeen)), "no application has been seen"),
        (seen, "has switched"),
    ] {
        machine.wait_for_retry(id);
        machine.attempt(Job::Rotation(id), Step::Watch, outcome);
        let texts = finding_texts(&machine, Kind::OldLoginUsed);
        assert!(texts[0].contains(expected) && texts[0].ends_with("the target reported: psql."), "{texts:?}");
    }
    assert_eq!(machine.stage(id), RotationStage::Drain);
    assert!(!machine.state.is_switch_in_doubt(&machine.rotation(id)));
}

#[test]
fn the_old_login_is_not_kept_for_a_check_an_existing_schedule_or_a_target_that_shows_no_use() {
    for (require_use, basis) in [(true, AckBasis::CheckPassed), (false, AckBasis::ProcessAlive)] {
        let (machine, id) = acknowledged(require_use, basis);
        assert!(!machine.state.awaits_first_use(&machine.rotation(id)));
        assert_eq!(machine.state.is_switch_in_doubt(&machine.rotation(id)), basis.is_weak());
    }
    let (mut machine, id) = acknowledged(true, AckBasis::PortListening);
    assert!(machine.state.awaits_first_use(&machine.rotation(id)));
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Settled);
}

#[test]
fn a_rotation_that_waits_for_use_can_be_aborted_or_ended_by_a_revocation() {
    let (mut machine, id) = acknowledged(true, AckBasis::ProcessAlive);
    search(&mut machine, id, PlaceStatus::NotProven);
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Superseded));
    machine.run(id);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Settled, Some(2)));

    let (mut machine, id) = acknowledged(true, AckBasis::ProcessAlive);
    search(&mut machine, id, PlaceStatus::NotProven);
    machine.ok(AbortRotation { id, reason: "the application ignores it".into() });
    machine.run(id);
    assert_eq!(machine.credential().current, Some(1));
    assert!(!machine.state.awaits_first_use(&machine.rotation(id)));
}

#[test]
fn the_end_of_the_overlap_does_not_end_the_login_of_an_application_that_was_never_seen() {
    let (mut machine, id) = acknowledged(true, AckBasis::ProcessAlive);
    search(&mut machine, id, PlaceStatus::NotProven);
    machine.wait(Span::hours(2));
    assert_eq!(machine.stage(id), RotationStage::Quarantined);
}

pub(super) fn rotated_once() -> Machine {
    let mut machine = at_newest_level(Machine::alternating());
    let id = machine.trigger();
    machine.run(id);
    machine.wait(Span::hours(1));
    machine.run(id);
    machine
}

pub(super) fn check_of_second_version(found: Liveness) -> RecordLoginChecks {
    let result = LoginCheckResult {
        credential: name("orders-db"),
        version: 2,
        found,
        note: String::new(),
        rights: None,
        times: Default::default(),
    };
    RecordLoginChecks { login_checks: vec![result], stores: Vec::new() }
}

#[test]
fn a_stopped_rotation_does_not_claim_that_a_refused_login_works() {
    let mut machine = rotated_once();
    machine.ok_by("system", check_of_second_version(Liveness::Refused));
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare]);
    machine.attempt(Job::Rotation(id), Step::Install, failed(FailureClass::Permanent, Span(0)));
    let texts = finding_texts(&machine, Kind::RotationQuarantined);
    assert!(texts[0].contains("its login no longer works"), "{texts:?}");
}

fn due_checks(machine: &Machine, after: Span) -> usize {
    machine.state.versions_due_for_login_check(None, machine.now.plus(after)).count()
}

#[test]
fn a_new_login_is_tested_again_during_the_overlap() {
    let mut machine = at_newest_level(Machine::alternating());
    let id = machine.trigger();
    machine.run(id);
    for found in [Liveness::Refused, Liveness::Live] {
        machine.ok_by("system", check_of_second_version(found));
        assert_eq!((due_checks(&machine, Span(0)), due_checks(&machine, Span::minutes(10))), (0, 1));
    }
}

#[test]
fn a_store_problem_that_a_person_has_found_is_due_for_repair_at_once() {
    let mut machine = rotated_once();
    let stores = vec![StoreCheckResult {
        credential: name("orders-db"),
        version: 2,
        problems: "consumers read another login".into(),
        repairs: String::new(),
        first_servers: Vec::new(),
    }];
    let check = RecordLoginChecks { stores, ..check_of_second_version(Liveness::Live) };
    machine.ok(check.clone());
    assert_eq!(due_checks(&machine, Span(0)), 1);
    machine.ok_by("system", check);
    assert_eq!(due_checks(&machine, Span(0)), 0);
}

#[test]
fn a_store_that_is_added_during_an_unconfirmed_restore_is_due_for_repair_after_it() {
    use crate::{
        command::{ConfirmRestore, PutCredential, PutStore},
        resource::credential::SecretPlacement,
    };
    for is_added in [false, true] {
        let mut machine = rotated_once();
        let backup = super::workers::backup(&mut machine);
        machine.state = super::workers::restored(backup, &mut machine);
        if is_added {
            machine.ok(PutStore {
                name: name("files"),
                kind: "file".into(),
                params: [].into(),
                access: None,
            });
            let stores = vec![SecretPlacement { store: name("files"), path: "db".into(), keys: [].into() }];
            machine.ok(PutCredential {
                stores,
                ..super::machine::credential("orders-db", machine.credential().strategy)
            });
        }
        machine.ok(ConfirmRestore { reason: "checked".into() });
        assert_eq!(due_checks(&machine, Span(0)), usize::from(is_added));
    }
}

#[test]
fn an_aborted_value_is_tested_until_its_refusal_is_final() {
    let mut machine = at_newest_level(Machine::with_credential(overlapping()));
    let id = machine.trigger();
    machine.perform(id, &RENEWAL[..3]);
    machine.ok(AbortRotation { id, reason: "changed my mind".into() });
    machine.attempt(Job::Rotation(id), Step::Rollback, observed(2, PlaceStatus::RefusedSoFar, Some(PAUSE)));
    assert_eq!((machine.rotation(id).stage, machine.credential().current), (RotationStage::Aborted, Some(1)));
    assert!(machine.version(2).is_refused_so_far() && machine.version(2).refused.is_none());

    let follow_up = machine.credential().owed.unwrap();
    machine.wait_for_retry(follow_up);
    machine.attempt(Job::Rotation(follow_up), Step::ProveRefused, observed(2, PlaceStatus::Refused, None));
    let version = machine.version(2);
    assert_eq!((version.state, version.refused), (VersionState::Destroyed, Some(machine.now)));
    assert_eq!(machine.version(1).state, VersionState::Active);
}

#[test]
fn a_candidate_that_never_worked_is_no_finding_while_it_waits_for_a_control() {
    let mut machine = at_newest_level(Machine::with_credential(alternating()));
    let stopped = machine.trigger();
    machine.perform(stopped, &[Step::Prepare]);
    let id = compromise(&mut machine);
    let observe = |version, status, repeat_after| {
        let test = PlaceTest { repeat_after, ..PlaceTest::default() };
        VersionObservation {
            version,
            observation: PlaceObservation { test, ..PlaceObservation::new("", status, "") },
        }
    };
    let places =
        vec![observe(1, PlaceStatus::Refused, None), observe(2, PlaceStatus::NotProven, Some(PAUSE))];
    machine.attempt(Job::Rotation(id), Step::ProveRefused, StepOutcome::observed(String::new(), places));
    machine.wait(Span::minutes(2));
    assert!(machine.version(2).needs_cleanup());
    assert_eq!(finding_objects(&machine, Kind::EndOutstanding), [""; 0]);
}
