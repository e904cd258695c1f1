//! A login ends at every place where it is honoured, and a place that does not answer holds up no other.

use super::machine::{Machine, alternating, consumer, name, overlapping, revoke};
use crate::{
    command::{PutConsumer, RaiseLevel},
    feed::event::{ReasonCode, RevocationSubject},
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

const RENEWAL: [Step; 4] = [Step::Prepare, Step::Install, Step::Verify, Step::Publish];

fn machine(strategy: Strategy) -> Machine {
    let mut machine = Machine::with_credential(strategy);
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine
}

fn seen(places: &[(&str, PlaceStatus)]) -> StepOutcome {
    let sight = |(place, found): &(&str, PlaceStatus)| {
        let at = PlaceObservation { place: (*place).to_owned(), found: *found, note: "no answer".into() };
        VersionObservation { version: 1, at }
    };
    StepOutcome::Seen { note: String::new(), places: places.iter().map(sight).collect() }
}

/// Revokes the credential, with version 1 ended at `a` and with no answer from `b`.
fn revoked_in_part(machine: &mut Machine) -> RotationId {
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Retire, Step::Sever]);
    let proof = seen(&[("a", PlaceStatus::Refused), ("b", PlaceStatus::NotReached)]);
    machine.attempt(Job::Rotation(id), Step::ProveRefused, proof);
    id
}

fn found(machine: &Machine, kind: Kind) -> Vec<String> {
    let found = machine.state.findings_of_kinds(
        [kind],
        &ResourceSelector::default(),
        machine.now,
        &Default::default(),
    );
    found.into_iter().map(|condition| condition.text).collect()
}

#[test]
fn a_new_login_comes_while_a_place_is_still_owed_the_end_of_the_old_one() {
    let mut machine = machine(overlapping());
    let id = revoked_in_part(&mut machine);
    assert_eq!((machine.stage(id), machine.standing(1)), (RotationStage::Prepare, VersionState::Revoked));
    assert!(machine.version(1).sealed.is_some() && machine.version(1).refused.is_none());
    assert_eq!(machine.state.version_in_use(&machine.rotation(id)), None, "what has leaked is not kept");
    machine.perform(id, &RENEWAL);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Settled, Some(2)));

    let owed = machine.credential().owed.unwrap();
    assert!(found(&machine, Kind::EndOutstanding)[0].contains("b: no answer"));
    machine.wait_out(owed);
    machine.perform(owed, &[Step::Retire, Step::Sever]);
    let silent = seen(&[("a", PlaceStatus::Refused), ("b", PlaceStatus::NotReached)]);
    machine.attempt(Job::Rotation(owed), Step::ProveRefused, silent);
    assert_eq!(machine.stage(owed), RotationStage::Retire);
    assert!(machine.rotation(owed).progress.retry.not_before > machine.now, "it is not asked all the time");

    machine.wait_out(owed);
    machine.perform(owed, &[Step::Retire, Step::Sever]);
    let all = seen(&[("a", PlaceStatus::Refused), ("b", PlaceStatus::Refused)]);
    machine.attempt(Job::Rotation(owed), Step::ProveRefused, all);
    assert_eq!((machine.stage(owed), machine.standing(1)), (RotationStage::Settled, VersionState::Destroyed));
    assert_eq!(machine.version(1).refused, Some(machine.now));
    assert_eq!((machine.credential().owed, found(&machine, Kind::EndOutstanding)), (None, vec![]));
}

#[test]
fn an_owed_end_keeps_no_rotation_waiting_and_never_acts_beside_one() {
    let mut machine = machine(overlapping());
    let id = revoked_in_part(&mut machine);
    machine.perform(id, &RENEWAL);
    let (owed, next) = (machine.credential().owed.unwrap(), machine.trigger());
    machine.perform(next, &[Step::Prepare]);
    let fence = machine.begin(Job::Rotation(next), Step::Install);
    machine.wait_out(owed);
    let offered = machine.state.collect_ready_work(crate::name::NodeId(1), machine.now);
    assert!(offered.iter().all(|work| work.job != Job::Rotation(owed)), "{offered:?}");
    machine.refused(
        crate::refusal::Code::AttemptInFlight,
        super::machine::begin(Job::Rotation(owed), Step::Retire),
    );
    machine.finish(Job::Rotation(next), fence, StepOutcome::Done { note: String::new() });
    machine.begin(Job::Rotation(owed), Step::Retire);
}

#[test]
fn a_login_is_refused_nowhere_that_it_was_not_tried() {
    let mut machine = machine(overlapping());
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Retire, Step::Sever]);
    let proof = seen(&[("a", PlaceStatus::Refused), ("app@10.%", PlaceStatus::CannotBeAsked)]);
    machine.attempt(Job::Rotation(id), Step::ProveRefused, proof);
    let version = machine.version(1);
    assert_eq!((version.state, version.refused), (VersionState::Destroyed, None));
    assert_eq!(version.places[1].found, PlaceStatus::CannotBeAsked);
}

#[test]
fn a_refused_login_is_no_end_where_no_session_could_be_cut() {
    let mut machine = machine(overlapping());
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Retire]);
    machine.attempt(Job::Rotation(id), Step::Sever, seen(&[("b", PlaceStatus::NotReached)]));
    let proof = seen(&[("a", PlaceStatus::Refused), ("b", PlaceStatus::Refused)]);
    machine.attempt(Job::Rotation(id), Step::ProveRefused, proof);
    assert!(machine.version(1).needs_cleanup());
}

#[test]
fn who_still_uses_the_old_login_speaks_against_an_acknowledgement() {
    let mut machine = machine(alternating());
    machine.ok(PutConsumer { ..consumer("app", true) });
    let id = machine.trigger();
    machine.perform(id, &RENEWAL);
    machine.deliver("app");
    machine.enforce("app", machine.state.revision());
    assert_eq!(machine.stage(id), RotationStage::Drain, "the target is asked first");
    let end = machine.rotation(id).drain_until;
    let in_use = || StepOutcome::InUse { by: "5 from 10.0.0.7".into(), retry_after: Span::seconds(5) };
    for _ in 0..2 {
        machine.wait_out(id);
        machine.attempt(Job::Rotation(id), Step::Watch, in_use());
    }
    let rotation = machine.rotation(id);
    assert_eq!((rotation.stage, rotation.drain_until), (RotationStage::Drain, end));
    assert_eq!(rotation.history.iter().filter(|passage| passage.note.contains("10.0.0.7")).count(), 1);
    assert!(found(&machine, Kind::OldLoginUsed)[0].contains("5 from 10.0.0.7"));
    let idle = || StepOutcome::Done { note: "idle".into() };
    machine.wait(Span(crate::caps::OVERLAP_QUIET.0 - 1));
    machine.attempt(Job::Rotation(id), Step::Watch, idle());
    assert_eq!((machine.stage(id), machine.rotation(id).history), (RotationStage::Drain, rotation.history));
    machine.wait_out(id);
    machine.attempt(Job::Rotation(id), Step::Watch, idle());
    assert_eq!((machine.stage(id), found(&machine, Kind::OldLoginUsed)), (RotationStage::Retire, vec![]));
}

#[test]
fn an_overlap_ends_by_its_policy_though_the_old_login_is_used() {
    let mut machine = machine(alternating());
    machine.ok(PutConsumer { ..consumer("app", true) });
    let id = machine.trigger();
    machine.perform(id, &RENEWAL);
    machine.deliver("app");
    machine.enforce("app", machine.state.revision());
    let by = StepOutcome::InUse { by: "5 from 10.0.0.7".into(), retry_after: Span::seconds(5) };
    machine.attempt(Job::Rotation(id), Step::Watch, by);
    machine.wait_until(machine.rotation(id).drain_until.unwrap());
    let rotation = machine.rotation(id);
    assert!(rotation.history.iter().any(|it| it.note.contains("in use (5 from 10.0.0.7)")), "{rotation:#?}");
    assert_ne!(rotation.stage, RotationStage::Drain);
}

#[test]
fn a_revoked_login_that_still_works_is_a_finding_at_once_and_so_is_a_replacement_that_fails() {
    let mut machine = machine(overlapping());
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.perform(id, &[Step::Retire, Step::Sever]);
    assert_eq!(found(&machine, Kind::EndOutstanding).len(), 0);
    machine.attempt(Job::Rotation(id), Step::ProveRefused, super::machine::still_live());
    machine.wait_out(id);
    for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
        assert!(found(&machine, Kind::EndOutstanding)[0].contains("it still logs in"));
        machine.perform(id, &[step]);
    }
    assert_eq!(
        found(&machine, Kind::EndOutstanding).len() + found(&machine, Kind::ReplacementMissing).len(),
        0
    );
    let rejected = super::machine::failed(crate::process::attempt::FailureClass::RejectedByTarget, Span(0));
    machine.attempt(Job::Rotation(id), Step::Prepare, rejected);
    assert!(found(&machine, Kind::ReplacementMissing)[0].contains("it failed"));
    machine.run(id);
    assert_eq!(found(&machine, Kind::ReplacementMissing).len(), 0);
}
