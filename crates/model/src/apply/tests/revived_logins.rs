//! Ended users and keys that can log in again.

use super::{
    evidence::{
        RENEWAL, at_newest_level, check_of_second_version, compromise, observed, publish_and_acknowledge,
        rotated_once,
    },
    findings::finding_objects,
    incident,
    machine::{Machine, alternating, consumer, credential, name, overlapping, prepared_for, revoke, single},
    places::finding_texts,
    workers::{backup, restored},
};
use crate::{
    command::{AbortRotation, PutCredential, PutStore, RecordDeparture, ReleaseCredential},
    evidence::{AckBasis, RecordRevivedLogins},
    features::leaks::{
        fingerprint::LeakSubject,
        incident::{LeakState, SecretStatus},
    },
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    outcome::CommandEffect,
    process::{
        attempt::{Job, Liveness, PlaceStatus, Step, StepOutcome},
        rotation::RotationStage,
    },
    resource::credential::{SecretPlacement, VersionState},
    time::Span,
};

#[test]
fn a_user_is_not_ended_after_an_abort_has_returned_to_it() {
    let mut machine = at_newest_level(Machine::with_credential(overlapping()));
    machine.ok(consumer("shop", true));
    let id = publish_and_acknowledge(&mut machine, AckBasis::CheckPassed);
    machine.ok(AbortRotation { id, reason: "a mistake".into() });
    machine.run(id);
    machine.deliver("shop");
    machine.enforce("shop", machine.state.revision());
    machine.run(id);
    assert_eq!((machine.version_state(2), machine.credential().current), (VersionState::Destroyed, Some(1)));
    assert_eq!(report_revival(&machine).logins, []);
}

#[test]
fn a_user_that_an_abort_has_ended_is_watched() {
    let mut machine = at_newest_level(Machine::alternating());
    machine.ok(consumer("shop", true));
    let id = machine.trigger();
    machine.perform(id, &RENEWAL);
    machine.ok(AbortRotation { id, reason: "a mistake".into() });
    machine.run(id);
    assert_eq!(Vec::from_iter(report_revival(&machine).logins.iter().map(|login| login.version)), [2]);
}

#[test]
fn a_user_that_a_rotation_may_have_taken_up_after_the_backup_is_left_alone() {
    let mut machine = rotated_once();
    let backup = backup(&mut machine);
    machine.state = restored(backup, &mut machine);
    assert_eq!(report_revival(&machine).logins, []);
}

#[test]
fn a_released_credential_forgets_its_ended_users() {
    let mut machine = rotated_once();
    assert_eq!(report_revival(&machine).logins.len(), 1);
    machine.ok(ReleaseCredential { name: name("orders-db"), reason: "managed by hand".into() });
    machine.ok(credential("orders-db", alternating()));
    assert_eq!(report_revival(&machine).logins, []);
}

fn report_revival(machine: &Machine) -> RecordRevivedLogins {
    RecordRevivedLogins { logins: machine.state.ended_logins_of(&machine.credential()) }
}

#[test]
fn a_user_that_is_enabled_again_loses_its_proof_and_is_ended_again() {
    let mut machine = rotated_once();
    assert!(machine.version(1).refused.is_some());

    let report = report_revival(&machine);
    assert_eq!(Vec::from_iter(report.logins.iter().map(|login| &login.principal)), ["orders_a"]);
    machine.ok_by("system", report.clone());
    assert!(machine.version(1).is_revived() && machine.version(1).refused.is_none());
    assert_eq!(finding_objects(&machine, Kind::EndOutstanding), ["credential/orders-db/orders_a/enabled"]);
    assert_eq!(machine.ok_by("system", report), CommandEffect::Unchanged);

    let again = machine.credential().rotation.unwrap();
    assert_eq!(machine.run(again), [Step::Retire, Step::Sever, Step::ProveRefused]);
    assert_eq!((machine.version_state(1), machine.credential().current), (VersionState::Destroyed, Some(2)));
}

#[test]
fn a_closed_leak_is_reopened_until_a_person_has_checked_its_revived_login() {
    let mut machine = rotated_once();
    machine.ok(incident::report(LeakSubject::Version(name("orders-db"), 1), None));
    let state_of = |machine: &Machine| {
        machine.state.leak_progress(machine.state.incidents().values().next().unwrap()).state
    };
    assert_eq!(state_of(&machine), LeakState::Closed);
    let report = report_revival(&machine);
    machine.ok_by("system", report);
    assert_eq!(state_of(&machine), LeakState::Responding);
    let again = machine.credential().rotation.unwrap();
    machine.run(again);
    assert_eq!(state_of(&machine), LeakState::Open, "the erased value cannot be tested");
    let id = machine.state.findings().values().find(|it| it.kind == Kind::EndOutstanding).unwrap().id;
    machine.ok(crate::command::CloseFinding { id, reason: "the user is disabled".into() });
    assert_eq!(state_of(&machine), LeakState::Closed);
}

#[test]
fn an_ended_value_does_not_count_as_refused_while_its_target_refuses_the_current_one() {
    for is_reported_first in [false, true] {
        let mut machine = rotated_once();
        let report = incident::report(LeakSubject::Version(name("orders-db"), 1), None);
        if is_reported_first {
            machine.ok(report.clone());
        }
        for (current, status, state) in [
            (Liveness::Refused, SecretStatus::Unknown, LeakState::Open),
            (Liveness::Live, SecretStatus::Refused, LeakState::Closed),
        ] {
            machine.wait(Span::minutes(1));
            machine.ok_by("system", check_of_second_version(current));
            assert_eq!(machine.state.matched_secret(&report.found, None).status, status);
            machine.ok(report.clone());
            let progress = machine.state.leak_progress(machine.state.incidents().values().next().unwrap());
            assert_eq!((progress.secret.status, progress.state), (status, state));
            assert_eq!(progress.detail.contains("`revolve rotate orders-db`"), state == LeakState::Open);
        }
    }
}

#[test]
fn a_refused_current_value_warns_of_ended_ones_until_something_has_ended_them_again() {
    for (strategy, needs_person) in [(alternating(), false), (overlapping(), true)] {
        let mut machine = at_newest_level(Machine::with_credential(strategy));
        let rotate = |machine: &mut Machine| {
            let id = machine.trigger();
            machine.run(id);
            machine.wait(Span::hours(1));
            machine.run(id);
            machine.wait(Span::minutes(1));
        };
        let leaked = incident::report(LeakSubject::Version(name("orders-db"), 1), None).found;
        let status = |machine: &Machine| machine.state.matched_secret(&leaked, None).status;
        rotate(&mut machine);
        assert_eq!(status(&machine), SecretStatus::Refused);

        machine.ok_by("system", check_of_second_version(Liveness::Refused));
        let texts = finding_texts(&machine, Kind::LoginRefused);
        assert!(texts[0].contains("may work again"), "{texts:?}");
        rotate(&mut machine);
        assert_eq!(finding_objects(&machine, Kind::EndOutstanding).len(), usize::from(needs_person));
        if needs_person {
            assert_eq!(status(&machine), SecretStatus::Unknown);
            let id = machine.state.findings().values().find(|it| it.kind == Kind::EndOutstanding).unwrap().id;
            machine.ok(crate::command::CloseFinding { id, reason: "the old key is deleted".into() });
        }
        assert_eq!(status(&machine), SecretStatus::Refused);
    }
}

#[test]
fn a_refused_replacement_leaves_a_finding_about_the_revoked_password_of_its_user() {
    for was_revoked in [false, true] {
        let mut machine = at_newest_level(Machine::with_credential(single()));
        let id = if was_revoked { compromise(&mut machine) } else { machine.trigger() };
        machine.run(id);
        machine.wait(Span::minutes(1));
        machine.ok_by("system", check_of_second_version(Liveness::Refused));
        let id = machine.trigger();
        machine.run(id);
        assert_eq!(machine.stage(id), RotationStage::Settled);

        let texts = finding_texts(&machine, Kind::EndOutstanding);
        assert_eq!(texts.len(), usize::from(was_revoked), "{texts:?}");
        assert!(texts.iter().all(|text| text.contains("version 1")), "{texts:?}");
    }
}

#[test]
fn a_refusal_during_an_overlap_leaves_that_finding_too() {
    let mut machine = at_newest_level(Machine::alternating());
    let id = machine.trigger();
    machine.run(id);
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
    machine.run(id);
    let id = machine.trigger();
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Drain);
    machine.wait(Span::minutes(1));
    let mut check = check_of_second_version(Liveness::Refused);
    check.login_checks[0].version = 3;
    machine.ok_by("system", check);
    let texts = finding_texts(&machine, Kind::EndOutstanding);
    assert!(texts.iter().any(|text| text.contains("revoked version 1")), "{texts:?}");
}

/// A credential with a store, whose first user has just been reported as enabled again.
fn revived_with_store(was_revoked: bool, current: Liveness) -> Machine {
    let mut machine = at_newest_level(Machine::alternating());
    let id = machine.trigger();
    machine.run(id);
    if was_revoked {
        machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
        machine.run(id);
    }
    machine.wait(Span::hours(1));
    machine.run(id);
    machine.ok(PutStore { name: name("kv"), kind: "vault".into(), params: [].into(), access: None });
    let stores = vec![SecretPlacement { store: name("kv"), path: "orders".into(), keys: [].into() }];
    machine.ok(PutCredential { stores, ..credential("orders-db", alternating()) });
    machine.ok_by("system", check_of_second_version(current));
    let report = report_revival(&machine);
    assert_eq!(machine.ok_by("system", report), CommandEffect::Changed);
    machine
}

#[test]
fn a_superseded_user_that_is_the_only_working_one_is_ended_after_its_replacement() {
    for (was_revoked, current) in [(false, Liveness::Live), (true, Liveness::Live), (true, Liveness::Refused)]
    {
        assert!(
            revived_with_store(was_revoked, current).version(1).is_revived(),
            "{was_revoked} {current:?}"
        );
    }
    let mut machine = revived_with_store(false, Liveness::Refused);
    assert_eq!(machine.credential().rotation, None);
    assert_eq!(finding_objects(&machine, Kind::EndOutstanding), ["credential/orders-db/orders_a/enabled"]);
    let report = report_revival(&machine);
    assert_eq!(machine.ok_by("system", report.clone()), CommandEffect::Unchanged);

    let replacement = machine.trigger();
    machine.attempt(Job::Rotation(replacement), Step::Prepare, prepared_for("orders_b"));
    machine.run(replacement);
    assert_eq!(machine.ok_by("system", report.clone()), CommandEffect::Unchanged);
    machine.wait(Span::hours(1));
    machine.run(replacement);
    assert_eq!((machine.stage(replacement), machine.credential().current), (RotationStage::Settled, Some(3)));

    machine.ok_by("system", report);
    let again = machine.credential().rotation.unwrap();
    assert_eq!(machine.run(again), [Step::Retire, Step::Sever, Step::ProveRefused]);
}

#[test]
fn a_user_whose_password_was_exposed_long_ago_is_ended_as_soon_as_it_returns() {
    let mut machine = at_newest_level(Machine::alternating());
    machine.ok(RecordDeparture { owner: "payments".into(), has_left: true, reason: "left".into() });
    while machine.credential().current < Some(40) || machine.credential().rotation.is_some() {
        let id = machine.credential().rotation.unwrap_or_else(|| machine.trigger());
        machine.run(id);
        machine.wait(Span::hours(1));
        machine.run(id);
        assert_eq!(machine.stage(id), RotationStage::Settled);
    }
    machine.ok(PutStore { name: name("kv"), kind: "vault".into(), params: [].into(), access: None });
    let stores = vec![SecretPlacement { store: name("kv"), path: "orders".into(), keys: [].into() }];
    machine.ok(PutCredential { stores, ..credential("orders-db", alternating()) });
    let mut check = check_of_second_version(Liveness::Refused);
    check.login_checks[0].version = 40;
    machine.ok_by("system", check);
    machine.ok_by("system", report_revival(&machine));
    assert!(machine.version(39).is_revived());
}

#[test]
fn a_late_report_does_not_end_a_user_that_a_rotation_has_taken_up_again() {
    let mut machine = rotated_once();
    let report = report_revival(&machine);
    let next = machine.trigger();
    machine.perform(next, &[Step::Prepare, Step::Install]);
    assert_eq!(machine.ok_by("system", report), CommandEffect::Unchanged);
    assert!(machine.version(1).refused.is_some());
}

#[test]
fn one_of_several_keys_of_an_account_is_watched_under_its_own_name() {
    let mut machine = at_newest_level(Machine::with_credential(overlapping()));
    let id = compromise(&mut machine);
    let mut refused = observed(1, PlaceStatus::Refused, None);
    if let StepOutcome::Observed { places, .. } = &mut refused {
        places[0].observation.test.listed_as = Some("app/SHA256:x".to_owned());
    }
    machine.attempt(Job::Rotation(id), Step::ProveRefused, refused);
    machine.perform(id, &RENEWAL);
    let logins = machine.state.ended_logins_of(&machine.credential());
    assert_eq!(Vec::from_iter(logins.iter().map(|login| &login.principal)), ["app/SHA256:x"]);

    machine.ok(RecordRevivedLogins { logins });
    assert!(machine.version(1).is_revived() && machine.version(1).refused.is_none());
    assert_eq!(machine.version(2).state, VersionState::Active);
}
