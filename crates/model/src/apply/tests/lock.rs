//! The lock of an identity, and what is known of one beside what is declared.

use super::{
    Machine,
    lease::{ask, issue, lease, machine, make, template},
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
    process::rotation::RotationStage,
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
    let id = ask(&mut machine, crate::command::IssueLease { identity: name("orders"), ..issue("t") });
    make(&mut machine, id);
    let records = machine.state.audit_head().sequence;
    machine.ok(lock("orders"));
    assert_eq!(machine.state.audit_head().sequence, records + 1, "all of it is one entry");
    assert!(lease(&machine, id).ended.is_some());
    assert_eq!(machine.standing(1), VersionState::Revoked);
    let ending = machine.credential().rotation.unwrap();
    machine.run(ending);
    assert_eq!((machine.stage(ending), machine.credential().current), (RotationStage::Settled, None));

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
fn a_schedule_waits_for_the_end_of_a_hold_and_a_person_does_not_have_to() {
    let mut machine = Machine::alternating();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::NEWEST });
    let held = machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::Hold));
    let CommandEffect::Revoked { id, .. } = held else { panic!("{held:?}") };
    machine.wait(Span::days(40));
    machine.tick();
    assert_eq!(machine.credential().rotation, None, "nobody could read the new value");
    let asked = machine.trigger();
    machine.run(asked);
    machine.ok(LiftRevocation { id, reason: "over".into() });
    machine.wait(Span::days(40));
    machine.tick();
    assert!(machine.credential().rotation.is_some());
}

#[test]
fn unlocking_while_the_old_login_still_ends_gives_a_new_one_too() {
    let mut machine = Machine::alternating();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::NEWEST });
    machine.ok(lock("orders"));
    let ending = machine.credential().rotation.unwrap();
    machine.ok(unlock("orders"));
    machine.run(ending);
    assert_eq!(machine.credential().current, Some(2));
    assert_eq!(machine.standing(1), VersionState::Destroyed);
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
    ask(&mut machine, issue("t"));
    let standing = machine.state.identity_activity(&name("report"));
    assert_eq!((standing.review.unwrap().by, standing.used), ("alice".into(), Some(machine.now)));
}

#[test]
fn an_identity_whose_owner_has_left_is_suspended_unless_another_takes_it() {
    let mut machine = machine();
    let left = |has_left| RecordDeparture { owner: "Payments".into(), has_left, reason: "directory".into() };
    machine.ok(left(true));
    assert_eq!(machine.ok(left(true)), CommandEffect::Unchanged);
    ask(&mut machine, issue("t"));
    machine.wait(caps::ORPHANED_IDENTITY_GRACE);
    machine.refused(Code::ReviewOverdue, issue("t"));
    machine.ok(PutIdentity { owner: "ledger".into(), ..identity("report") });
    ask(&mut machine, issue("t"));
    machine.ok(identity("report"));
    machine.refused(Code::ReviewOverdue, issue("t"));
    machine.ok(left(false));
    machine.ok(super::lease::by_task("t"));
    ask(&mut machine, issue("t"));
}

#[test]
fn risk_is_known_by_name() {
    let mut machine = machine();
    let report: IdentityName = name("report");
    machine.ok(SetRisk { name: report.clone(), risk: RiskLevel::High, reason: "odd hours".into() });
    let standing = machine.state.identity_activity(&report);
    assert_eq!((standing.risk, standing.risk_reason.as_str()), (RiskLevel::High, "alice: odd hours"));
    machine.refused(
        Code::UnknownIdentity,
        SetRisk { name: name("x"), risk: RiskLevel::Low, reason: "r".into() },
    );
}

#[test]
fn the_more_an_identity_decides_itself_the_shorter_are_its_leases() {
    let mut machine = machine();
    machine.ok(PutIdentity { autonomy: Autonomy::Autonomous, ..identity("report") });
    let longest = ask(&mut machine, crate::command::IssueLease { ttl: Span(0), ..issue("t") });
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
    let longer = ask(&mut machine, crate::command::IssueLease { ttl: Span::hours(1), ..issue("t") });
    assert_eq!(lease(&machine, longer).expires, Some(machine.now.plus(Span::hours(1))));
    machine.wait(Span::days(1));
    machine.refused(Code::LeaseTooLong, crate::command::IssueLease { ttl: Span::hours(1), ..issue("t") });
}

#[test]
fn a_login_that_was_retired_before_a_lock_stays_so() {
    let mut machine = Machine::alternating();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::NEWEST });
    let retired = crate::feed::event::ReasonCode::CessationOfOperation;
    machine.ok(super::machine::revoke(
        crate::feed::event::RevocationSubject::Credential(name("orders-db")),
        retired,
    ));
    let ending = machine.credential().rotation.unwrap();
    machine.run(ending);
    machine.wait(Span::seconds(1));
    machine.ok(lock("orders"));
    machine.ok(unlock("orders"));
    assert_eq!(machine.credential().rotation, None);
    machine
        .ok(PutCredential { adopt: None, ..super::machine::credential("other", super::machine::single()) });
    machine.ok(schedule("weekly", "other"));
}
