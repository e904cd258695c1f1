//! Identity locks, reviews and risk levels.

use super::{
    Machine,
    lease::{create_login, done, issue, issue_lease, lease, machine, template},
    machine::{START, identity, revoke, schedule},
    name,
};
use crate::{
    caps,
    command::{
        LiftRevocation, LockIdentity, PutCredential, PutIdentity, PutLeaseTemplate, RecordDeparture,
        ReviewIdentity, SetRisk, TriggerSchedule, UnlockIdentity,
    },
    feed::event::{ReasonCode, RevocationSubject},
    name::IdentityName,
    outcome::CommandEffect,
    process::{
        attempt::{Job, Step},
        rotation::RotationStage,
    },
    refusal::Code,
    resource::{
        activity::{ReviewAnswers, RiskLevel},
        credential::VersionState,
        identity::Autonomy,
    },
    time::Span,
};

fn lock(text: &str) -> LockIdentity {
    LockIdentity { name: name(text), reason: "odd calls".into() }
}

fn unlock(text: &str) -> UnlockIdentity {
    UnlockIdentity { name: name(text), reason: "it was a test".into() }
}

#[test]
fn a_lock_ends_leases_and_logins_at_once_and_unlocking_gives_new_ones() {
    let mut machine = Machine::alternating();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::NEWEST });
    machine.ok(PutLeaseTemplate { identities: [name("orders")].into(), ..template() });
    let id = issue_lease(&mut machine, crate::command::IssueLease { identity: name("orders"), ..issue("t") });
    create_login(&mut machine, id);
    let records = machine.state.audit_head().sequence;
    machine.ok(lock("orders"));
    assert_eq!(machine.state.audit_head().sequence, records + 1, "the lock writes one audit record");
    assert!(lease(&machine, id).ended.is_some());
    assert_eq!(machine.version_state(1), VersionState::Revoked);
    for step in [Step::Retire, Step::Sever] {
        machine.attempt(Job::Grant(id), step, done());
    }
    let rotation_id = machine.credential().rotation.unwrap();
    machine.run(rotation_id);
    assert_eq!((machine.stage(rotation_id), machine.credential().current), (RotationStage::Settled, None));

    machine.refused(Code::IdentityLocked, TriggerSchedule { name: name("nightly") });
    machine.wait(Span::days(40));
    machine.tick();
    assert_eq!(machine.credential().rotation, None, "its schedule gives it no new login");

    machine.ok(unlock("orders"));
    let next = machine.credential().rotation.unwrap();
    machine.run(next);
    assert_eq!(machine.credential().current, Some(2));
    machine.refused(Code::NotLocked, unlock("orders"));
}

#[test]
fn unlocking_gives_a_new_login_although_the_last_rotation_was_aborted() {
    let mut machine = Machine::alternating();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::NEWEST });
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare, Step::Install]);
    machine.ok(crate::command::AbortRotation { id, reason: "not today".into() });
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Aborted);
    machine.wait(Span::hours(1));
    machine.ok(lock("orders"));
    machine.run(machine.credential().rotation.unwrap());
    machine.ok(unlock("orders"));
    machine.run(machine.credential().rotation.expect("a rotation has started"));
    assert_eq!(machine.credential().current, Some(3));
}

#[test]
fn a_hold_blocks_scheduled_rotations_but_not_triggered_ones() {
    let mut machine = Machine::alternating();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::NEWEST });
    let effect = machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::Hold));
    let CommandEffect::Revoked { id, .. } = effect else { panic!("{effect:?}") };
    machine.wait(Span::days(40));
    machine.tick();
    assert_eq!(machine.credential().rotation, None, "nobody could read the new value");
    let triggered = machine.trigger();
    machine.run(triggered);
    machine.ok(LiftRevocation { id, reason: "over".into() });
    machine.wait(Span::days(40));
    machine.tick();
    assert!(machine.credential().rotation.is_some());
}

#[test]
fn unlocking_during_retirement_also_creates_a_new_login() {
    let mut machine = Machine::alternating();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::NEWEST });
    machine.ok(lock("orders"));
    let rotation_id = machine.credential().rotation.unwrap();
    machine.ok(unlock("orders"));
    machine.run(rotation_id);
    assert_eq!(machine.credential().current, Some(2));
    assert_eq!(machine.version_state(1), VersionState::Destroyed);
}

#[test]
fn an_identity_without_any_login_can_be_locked() {
    let mut machine = machine();
    machine.ok(identity("idle"));
    machine.ok(lock("idle"));
    machine.ok(PutLeaseTemplate { identities: [name("idle")].into(), ..template() });
    machine
        .refused(Code::IdentityLocked, crate::command::IssueLease { identity: name("idle"), ..issue("t") });
    machine.ok(unlock("idle"));
    machine.refused(Code::UnknownIdentity, lock("nobody"));
}

#[test]
fn a_review_answers_all_questions_and_sets_the_next_one() {
    let mut machine = machine();
    let review =
        |answers| ReviewIdentity { name: name("report"), answers, next: START.plus(Span::days(700)) };
    let answers = ReviewAnswers {
        may: "read orders".into(),
        when: "at night".into(),
        ends: "after an hour".into(),
        owner: "payments".into(),
        used: "yesterday".into(),
    };
    machine.refused(Code::ReviewIncomplete, review(ReviewAnswers { used: " ".into(), ..answers.clone() }));
    machine.wait(Span::days(365));
    machine.refused(Code::ReviewOverdue, issue("t"));
    machine.ok(review(answers));
    issue_lease(&mut machine, issue("t"));
    let activity = machine.state.identity_activity(&name("report"));
    assert_eq!((activity.review.unwrap().by, activity.used), ("alice".into(), Some(machine.now)));
}

#[test]
fn an_identity_whose_owner_has_left_is_suspended_unless_another_takes_it() {
    let mut machine = machine();
    let departure =
        |has_left| RecordDeparture { owner: "Payments".into(), has_left, reason: "directory".into() };
    machine.ok(departure(true));
    assert_eq!(machine.ok(departure(true)), CommandEffect::Unchanged);
    issue_lease(&mut machine, issue("t"));
    machine.wait(caps::ORPHANED_IDENTITY_GRACE);
    machine.refused(Code::ReviewOverdue, issue("t"));
    machine.ok(PutIdentity { owner: "ledger".into(), ..identity("report") });
    issue_lease(&mut machine, issue("t"));
    machine.ok(identity("report"));
    machine.refused(Code::ReviewOverdue, issue("t"));
    machine.ok(departure(false));
    machine.ok(super::lease::end_task("t"));
    issue_lease(&mut machine, issue("t"));
}

#[test]
fn setting_the_risk_records_the_actor_and_reason() {
    let mut machine = machine();
    let report: IdentityName = name("report");
    machine.ok(SetRisk { name: report.clone(), risk: RiskLevel::High, reason: "odd hours".into() });
    let activity = machine.state.identity_activity(&report);
    assert_eq!((activity.risk, activity.risk_reason.as_str()), (RiskLevel::High, "alice: odd hours"));
    machine.refused(
        Code::UnknownIdentity,
        SetRisk { name: name("x"), risk: RiskLevel::Low, reason: "r".into() },
    );
}

#[test]
fn autonomous_identities_get_shorter_leases() {
    let mut machine = machine();
    machine.ok(PutIdentity { autonomy: Autonomy::Autonomous, ..identity("report") });
    let longest = issue_lease(&mut machine, crate::command::IssueLease { ttl: Span(0), ..issue("t") });
    assert_eq!(lease(&machine, longest).expires, Some(machine.now.plus(Span::minutes(15))));
    let hour = PutLeaseTemplate { name: name("other"), ..template() };
    machine.refused(Code::LeaseTooLong, hour.clone());
    machine.refused(Code::NotLeased, PutLeaseTemplate { autonomy: Autonomy::Scripted, ..hour.clone() });
    let exception = |ends| {
        Some(crate::resource::credential::RuleException {
            owner: "ann".into(),
            reason: "moves data".into(),
            ends,
        })
    };
    machine
        .refused(Code::ExceptionRequired, PutLeaseTemplate { exception: exception(START), ..hour.clone() });
    let excepted = PutLeaseTemplate { exception: exception(machine.now.plus(Span::days(1))), ..template() };
    machine.ok(excepted);
    let longer = issue_lease(&mut machine, crate::command::IssueLease { ttl: Span::hours(1), ..issue("t") });
    assert_eq!(lease(&machine, longer).expires, Some(machine.now.plus(Span::hours(1))));
    machine.wait(Span::days(1));
    machine.refused(Code::LeaseTooLong, crate::command::IssueLease { ttl: Span::hours(1), ..issue("t") });
}

#[test]
fn unlocking_does_not_replace_a_login_retired_before_the_lock() {
    let mut machine = Machine::alternating();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::NEWEST });
    let retired = crate::feed::event::ReasonCode::CessationOfOperation;
    machine.ok(super::machine::revoke(
        crate::feed::event::RevocationSubject::Credential(name("orders-db")),
        retired,
    ));
    let rotation_id = machine.credential().rotation.unwrap();
    machine.run(rotation_id);
    machine.wait(Span::seconds(1));
    machine.ok(lock("orders"));
    machine.ok(unlock("orders"));
    assert_eq!(machine.credential().rotation, None);
    machine
        .ok(PutCredential { adopt: None, ..super::machine::credential("other", super::machine::single()) });
    machine.ok(schedule("weekly", "other"));
}

#[test]
fn unlocking_gives_the_replacement_that_the_lock_cancelled() {
    let mut machine = Machine::alternating();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::NEWEST });
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    machine.wait(Span::seconds(1));
    machine.ok(lock("orders"));
    machine.run(id);
    machine.ok(unlock("orders"));
    machine.run(machine.credential().rotation.expect("a rotation has started"));
    assert_eq!(machine.credential().current, Some(2));
}

#[test]
fn lifting_a_hold_replaces_only_what_its_lock_has_revoked_from_level_6() {
    use crate::level::Level;
    let orders = || RevocationSubject::Identity(name("orders"));
    for (level, is_lock, is_retired, expected) in [
        (Level::SIXTH, true, true, Some(2)),
        (Level::SIXTH, true, false, Some(2)),
        (Level::SIXTH, false, true, None),
        (Level::FIFTH, true, true, None),
    ] {
        let mut machine = Machine::alternating();
        machine.ok(crate::command::RaiseLevel { to: level });
        let effect =
            if is_lock { machine.ok(lock("orders")) } else { machine.ok(revoke(orders(), ReasonCode::Hold)) };
        let CommandEffect::Revoked { id, .. } = effect else { panic!("{effect:?}") };
        machine.wait(Span::seconds(1));
        if !is_lock {
            machine.ok(revoke(orders(), ReasonCode::PrivilegeWithdrawn));
        }
        if is_retired {
            machine.run(machine.credential().rotation.unwrap());
        }
        machine.ok(LiftRevocation { id, reason: "over".into() });
        if let Some(rotation) = machine.credential().rotation {
            machine.run(rotation);
        }
        assert_eq!(machine.credential().current, expected, "{level:?}, {is_lock}, {is_retired}");
    }
}

#[test]
fn lifting_a_hold_follows_the_recorded_lock_and_not_the_times() {
    for (steps, expected) in [
        ("upgrade hold wait lock", Some(2)),
        ("upgrade hold wait lock wait lock", Some(2)),
        ("lock wait upgrade", Some(2)),
        ("hold wait upgrade lock", Some(2)),
        ("upgrade hold withdraw", None),
        ("upgrade hold wait withdraw wait lock", None),
        ("hold wait withdraw upgrade", None),
    ] {
        let mut machine = Machine::alternating();
        machine.ok(crate::command::RaiseLevel { to: crate::level::Level::FIFTH });
        let orders = || RevocationSubject::Identity(name("orders"));
        for step in steps.split(' ') {
            match step {
                "upgrade" => drop(machine.ok(crate::command::RaiseLevel { to: crate::level::Level::SIXTH })),
                "hold" => drop(machine.ok(revoke(orders(), ReasonCode::Hold))),
                "withdraw" => drop(machine.ok(revoke(orders(), ReasonCode::PrivilegeWithdrawn))),
                "lock" => drop(machine.ok(lock("orders"))),
                _ => machine.wait(Span::seconds(1)),
            }
        }
        machine.run(machine.credential().rotation.unwrap());
        let id = machine.state.active_holds().next().unwrap().id;
        machine.ok(LiftRevocation { id, reason: "over".into() });
        if let Some(rotation) = machine.credential().rotation {
            machine.run(rotation);
        }
        assert_eq!(machine.credential().current, expected, "{steps}");
    }
}
