//! Logins whose password Revolve never had.

use super::{
    Machine,
    findings::findings_of,
    machine::{alternating, credential, revoke},
    name,
};
use crate::{
    command::{LockIdentity, RaiseLevel, UnlockIdentity},
    feed::event::{EventKind, ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::RotationId,
    note::NoteCode,
    process::{
        INHERITED_VERSION,
        attempt::{Job, PlaceObservation, PlaceStatus, Step, StepOutcome, VersionObservation},
    },
    resource::credential::VersionState,
};

fn lock(machine: &mut Machine) -> Option<RotationId> {
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(LockIdentity { name: name("orders"), reason: "odd calls".into() });
    machine.credential().rotation
}

#[test]
fn a_lock_disables_inherited_users_without_reporting_them_as_refused() {
    let mut machine = Machine::with_target();
    machine.ok(credential("orders-db", alternating()));
    let id = lock(&mut machine).unwrap();
    assert_eq!(machine.rotation(id).inherited, ["orders_a", "orders_b"]);
    assert_eq!(machine.feed(), [EventKind::CredentialRevoked; 2]);
    assert_eq!(machine.run(id), [Step::Retire, Step::Sever, Step::ProveRefused]);
    let version = machine.version(1);
    assert_eq!((version.state, version.refused), (VersionState::Destroyed, None));
    assert_eq!(version.places[0].found, PlaceStatus::CannotBeAsked);
    assert_eq!(lock(&mut machine), None, "a second lock has nothing to do");

    machine.ok(UnlockIdentity { name: name("orders"), reason: "a drill".into() });
    machine.run(machine.credential().rotation.unwrap());
    assert_eq!(machine.credential().current, Some(3));
}

#[test]
fn the_note_of_an_untested_user_is_a_code_from_level_6_on() {
    for (level, code) in [(Level::FIFTH, None), (Level::SIXTH, Some(NoteCode::PasswordUnknown))] {
        let mut machine = Machine::with_target();
        machine.ok(credential("orders-db", alternating()));
        machine.ok(RaiseLevel { to: level });
        machine.ok(LockIdentity { name: name("orders"), reason: "odd calls".into() });
        machine.run(machine.credential().rotation.unwrap());
        let note = machine.version(1).places[0].note.clone();
        assert_eq!(note.code(), code);
        assert_eq!(note.frozen_text(), "Revolve never had its password, and cannot try it");
    }
}

#[test]
fn an_unrotated_user_is_disabled_with_its_credential_but_not_with_one_version() {
    let mut machine = Machine::alternating();
    let id = lock(&mut machine).unwrap();
    assert_eq!(machine.rotation(id).inherited, ["orders_b"]);
    machine.run(id);
    assert!(machine.version(1).refused.is_some());
    assert_eq!(lock(&mut machine), None);

    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
    assert_eq!(machine.rotation(machine.credential().rotation.unwrap()).inherited, [""; 0]);
}

#[test]
fn a_user_that_cannot_be_disabled_is_a_finding_and_does_not_block_the_rotation() {
    let mut machine = Machine::alternating();
    let id = lock(&mut machine).unwrap();
    let at = PlaceObservation::new("orders_b", PlaceStatus::NotReached, "denied");
    let places = vec![VersionObservation { version: INHERITED_VERSION, observation: at }];
    machine.attempt(Job::Rotation(id), Step::Retire, StepOutcome::observed(String::new(), places));
    machine.run(id);
    assert_eq!(machine.version_state(1), VersionState::Destroyed);
    assert_eq!(
        findings_of(&machine, Kind::EndOutstanding)[0].text,
        "`orders_b` may still be able to log in at `db`, so disable it there. Revolve found: denied."
    );
}
