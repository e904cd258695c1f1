//! A login is retired at every place that accepts it, and an unreachable place does not block the others.

use super::machine::{Machine, alternating, consumer, name, overlapping, revoke};
use crate::{
    command::{PutConsumer, RaiseLevel},
    feed::event::{EventKind, ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::RotationId,
    process::{
        attempt::{Job, PlaceObservation, PlaceStatus, Step, StepOutcome, VersionObservation},
        rotation::RotationStage,
    },
    resource::{
        credential::{Strategy, VersionState},
        notification::ResourceSelector,
    },
    time::Span,
};

pub(super) const RENEWAL: [Step; 4] = [Step::Prepare, Step::Install, Step::Verify, Step::Publish];

fn machine(strategy: Strategy) -> Machine {
    let mut machine = Machine::with_credential(strategy);
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine
}

fn observed(places: &[(&str, PlaceStatus)]) -> StepOutcome {
    let observation = |(place, found): &(&str, PlaceStatus)| {
        let at = PlaceObservation::new(*place, *found, "no answer");
        VersionObservation { version: 1, observation: at }
    };
    StepOutcome::observed(String::new(), places.iter().map(observation).collect())
}

/// Revokes the credential, with version 1 ended at `a` and with no answer from `b`.
pub(super) fn revoke_partially(machine: &mut Machine) -> RotationId {
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Retire, Step::Sever]);
    let proof = observed(&[("a", PlaceStatus::Refused), ("b", PlaceStatus::NotReached)]);
    machine.attempt(Job::Rotation(id), Step::ProveRefused, proof);
    id
}

pub(super) fn finding_texts(machine: &Machine, kind: Kind) -> Vec<String> {
    let found = machine.state.findings_of_kinds(
        [kind],
        &ResourceSelector::default(),
        machine.now,
        &Default::default(),
    );
    found.into_iter().map(|finding| finding.text).collect()
}

#[test]
fn a_replacement_is_created_while_a_retirement_is_pending_at_one_place() {
    let mut machine = machine(overlapping());
    let id = revoke_partially(&mut machine);
    assert_eq!(
        (machine.stage(id), machine.version_state(1)),
        (RotationStage::Prepare, VersionState::Revoked)
    );
    assert!(machine.version(1).sealed.is_some() && machine.version(1).refused.is_none());
    assert_eq!(machine.state.version_in_use(&machine.rotation(id)), None, "a revoked version is not in use");
    machine.perform(id, &RENEWAL);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Settled, Some(2)));

    let follow_up = machine.credential().owed.unwrap();
    assert!(finding_texts(&machine, Kind::EndOutstanding)[0].contains("b: no answer"));
    machine.wait_for_retry(follow_up);
    machine.perform(follow_up, &[Step::Retire, Step::Sever]);
    let silent = observed(&[("a", PlaceStatus::Refused), ("b", PlaceStatus::NotReached)]);
    machine.attempt(Job::Rotation(follow_up), Step::ProveRefused, silent);
    assert_eq!(machine.stage(follow_up), RotationStage::Retire);
    assert!(machine.rotation(follow_up).progress.retry.not_before > machine.now, "retries back off");

    machine.wait_for_retry(follow_up);
    machine.perform(follow_up, &[Step::Retire, Step::Sever]);
    let all = observed(&[("a", PlaceStatus::Refused), ("b", PlaceStatus::Refused)]);
    machine.attempt(Job::Rotation(follow_up), Step::ProveRefused, all);
    assert_eq!(
        (machine.stage(follow_up), machine.version_state(1)),
        (RotationStage::Settled, VersionState::Destroyed)
    );
    assert_eq!(machine.version(1).refused, Some(machine.now));
    assert_eq!((machine.credential().owed, finding_texts(&machine, Kind::EndOutstanding)), (None, vec![]));
}

#[test]
fn a_server_that_accepts_a_revoked_login_is_reported_beside_one_that_is_down() {
    let mut machine = machine(alternating());
    let id = revoke_partially(&mut machine);
    machine.perform(id, &RENEWAL);
    let follow_up = machine.credential().owed.unwrap();
    let refused = observed(&[("a", PlaceStatus::Refused), ("b", PlaceStatus::NotReached)]);
    for (proof, is_live) in [(super::machine::still_live(), true), (refused, false)] {
        machine.wait_for_retry(follow_up);
        machine.perform(follow_up, &[Step::Retire]);
        machine.attempt(Job::Rotation(follow_up), Step::Sever, observed(&[("b", PlaceStatus::NotReached)]));
        machine.attempt(Job::Rotation(follow_up), Step::ProveRefused, proof);
        let text = finding_texts(&machine, Kind::EndOutstanding).remove(0);
        assert!(text.contains("b: no answer"), "{text}");
        assert_eq!(text.contains("it still logs in"), is_live, "{text}");
    }
}

#[test]
fn the_end_of_a_version_is_announced_once_and_without_waiting_for_its_proof() {
    for strategy in [super::machine::single(), alternating(), overlapping()] {
        let mut machine = machine(strategy);
        let announced = [EventKind::CredentialRotated, EventKind::CredentialRevoked];
        let id = machine.trigger();
        machine.perform(id, &RENEWAL);
        machine.wait(Span::hours(1));
        if machine.stage(id) == RotationStage::Drain {
            machine.perform(id, &[Step::Watch]);
        }
        machine.perform(id, &[Step::Retire]);
        assert_eq!(machine.feed(), announced);

        machine.perform(id, &[Step::Sever]);
        let proof = observed(&[("a", PlaceStatus::Refused), ("b", PlaceStatus::NotReached)]);
        machine.attempt(Job::Rotation(id), Step::ProveRefused, proof);
        let follow_up = machine.credential().owed.unwrap();
        machine.wait_for_retry(follow_up);
        machine.perform(follow_up, &[Step::Retire, Step::Sever, Step::ProveRefused]);
        assert_eq!(machine.version_state(1), VersionState::Destroyed);
        assert_eq!(machine.feed(), announced);
    }
}

#[test]
fn a_pending_retirement_neither_blocks_nor_runs_concurrently_with_a_rotation() {
    let mut machine = machine(overlapping());
    let id = revoke_partially(&mut machine);
    machine.perform(id, &RENEWAL);
    let (follow_up, next) = (machine.credential().owed.unwrap(), machine.trigger());
    machine.perform(next, &[Step::Prepare]);
    let fence = machine.begin(Job::Rotation(next), Step::Install);
    machine.wait_for_retry(follow_up);
    let offered = machine.state.collect_ready_work(crate::name::NodeId(1), machine.now);
    assert!(offered.iter().all(|work| work.job != Job::Rotation(follow_up)), "{offered:?}");
    machine.refused(
        crate::refusal::Code::AttemptInFlight,
        super::machine::begin(Job::Rotation(follow_up), Step::Retire),
    );
    machine.finish(Job::Rotation(next), fence, StepOutcome::Done { note: String::new() });
    machine.begin(Job::Rotation(follow_up), Step::Retire);
}

#[test]
fn a_login_is_not_proven_refused_if_a_place_could_not_be_checked() {
    let mut machine = machine(overlapping());
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Retire, Step::Sever]);
    let proof = observed(&[("a", PlaceStatus::Refused), ("app@10.%", PlaceStatus::CannotBeAsked)]);
    machine.attempt(Job::Rotation(id), Step::ProveRefused, proof);
    let version = machine.version(1);
    assert_eq!((version.state, version.refused), (VersionState::Destroyed, None));
    assert_eq!(version.places[1].found, PlaceStatus::CannotBeAsked);
}

#[test]
fn a_refused_login_needs_cleanup_where_sessions_were_not_terminated() {
    let mut machine = machine(overlapping());
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Retire]);
    machine.attempt(Job::Rotation(id), Step::Sever, observed(&[("b", PlaceStatus::NotReached)]));
    let proof = observed(&[("a", PlaceStatus::Refused), ("b", PlaceStatus::Refused)]);
    machine.attempt(Job::Rotation(id), Step::ProveRefused, proof);
    assert!(machine.version(1).needs_cleanup());
}

#[test]
fn use_of_the_old_login_extends_the_drain_despite_acknowledgements() {
    let mut machine = machine(alternating());
    machine.ok(PutConsumer { ..consumer("app", true) });
    let id = machine.trigger();
    machine.perform(id, &RENEWAL);
    machine.deliver("app");
    machine.enforce("app", machine.state.revision());
    assert_eq!(machine.stage(id), RotationStage::Drain, "the target is queried first");
    let end = machine.rotation(id).drain_until;
    let in_use =
        || StepOutcome::InUse { by: "5 from 10.0.0.7".into(), retry_after: Span::seconds(5), new_use: None };
    for _ in 0..2 {
        machine.wait_for_retry(id);
        machine.attempt(Job::Rotation(id), Step::Watch, in_use());
    }
    let rotation = machine.rotation(id);
    assert_eq!((rotation.stage, rotation.drain_until), (RotationStage::Drain, end));
    assert_eq!(rotation.history.iter().filter(|entry| entry.note.describe().contains("10.0.0.7")).count(), 1);
    assert!(finding_texts(&machine, Kind::OldLoginUsed)[0].contains("5 from 10.0.0.7"));
    let idle = || StepOutcome::Done { note: "idle".into() };
    machine.wait(Span(crate::caps::OVERLAP_QUIET.0 - 1));
    machine.attempt(Job::Rotation(id), Step::Watch, idle());
    assert_eq!((machine.stage(id), machine.rotation(id).history), (RotationStage::Drain, rotation.history));
    machine.wait_for_retry(id);
    machine.attempt(Job::Rotation(id), Step::Watch, idle());
    assert_eq!(
        (machine.stage(id), finding_texts(&machine, Kind::OldLoginUsed)),
        (RotationStage::Retire, vec![])
    );
}

#[test]
fn an_overlap_ends_by_its_policy_though_the_old_login_is_used() {
    let mut machine = machine(alternating());
    machine.ok(PutConsumer { ..consumer("app", true) });
    let id = machine.trigger();
    machine.perform(id, &RENEWAL);
    machine.deliver("app");
    machine.enforce("app", machine.state.revision());
    let in_use =
        StepOutcome::InUse { by: "5 from 10.0.0.7".into(), retry_after: Span::seconds(5), new_use: None };
    machine.attempt(Job::Rotation(id), Step::Watch, in_use);
    machine.wait_until(machine.rotation(id).drain_until.unwrap());
    let rotation = machine.rotation(id);
    assert!(
        rotation.history.iter().any(|entry| entry.note.describe().contains("in use (5 from 10.0.0.7)")),
        "{rotation:#?}"
    );
    assert_ne!(rotation.stage, RotationStage::Drain);
}

#[test]
fn a_replacement_is_missing_since_the_revocation_and_not_since_the_start_of_its_rotation() {
    let mut machine = machine(overlapping());
    machine.trigger();
    machine.wait(Span::minutes(1));
    let revoked_at = machine.now;
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Retire, Step::Sever, Step::ProveRefused]);
    let rejected = super::machine::failed(crate::process::attempt::FailureClass::RejectedByTarget, Span(0));
    machine.attempt(Job::Rotation(id), Step::Prepare, rejected);
    let found = super::findings::findings_of(&machine, Kind::ReplacementMissing);
    assert!(found[0].since >= revoked_at);
}

#[test]
fn a_revoked_login_that_still_works_and_a_failed_replacement_are_findings() {
    let mut machine = machine(overlapping());
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Retire, Step::Sever]);
    assert_eq!(finding_texts(&machine, Kind::EndOutstanding).len(), 0);
    machine.attempt(Job::Rotation(id), Step::ProveRefused, super::machine::still_live());
    machine.wait_for_retry(id);
    for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
        assert!(finding_texts(&machine, Kind::EndOutstanding)[0].contains("it still logs in"));
        machine.perform(id, &[step]);
    }
    assert_eq!(
        finding_texts(&machine, Kind::EndOutstanding).len()
            + finding_texts(&machine, Kind::ReplacementMissing).len(),
        0
    );
    let rejected = super::machine::failed(crate::process::attempt::FailureClass::RejectedByTarget, Span(0));
    machine.attempt(Job::Rotation(id), Step::Prepare, rejected);
    assert!(finding_texts(&machine, Kind::ReplacementMissing)[0].contains("it failed"));
    machine.run(id);
    assert_eq!(finding_texts(&machine, Kind::ReplacementMissing).len(), 0);
}

#[test]
fn an_unreachable_place_beyond_the_limit_keeps_the_retirement_pending() {
    let mut machine = machine(overlapping());
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Retire, Step::Sever]);
    let hosts = Vec::from_iter((0..crate::caps::MAX_PLACES).map(|it| format!("host-{it}")));
    let mut places = Vec::from_iter(hosts.iter().map(|it| (it.as_str(), PlaceStatus::Refused)));
    places.push(("former", PlaceStatus::NotReached));
    machine.attempt(Job::Rotation(id), Step::ProveRefused, observed(&places));
    assert_eq!(machine.version(1).refused, None);
    machine.perform(id, &RENEWAL);
    assert!(finding_texts(&machine, Kind::EndOutstanding)[0].contains("former: no answer"));
}
