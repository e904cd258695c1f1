//! A login that was revoked without a replacement comes back only on request.

use super::{
    machine::{Machine, alternating, credential, name, revoke, schedule},
    workers::{backup, restored},
};
use crate::{
    caps,
    command::{PruneHistory, RaiseLevel, RemoveSchedule},
    feed::event::{ReasonCode, RevocationSubject},
    level::Level,
    name::RotationId,
    process::rotation::RotationOrder,
    time::Span,
};

fn at_level(to: Level) -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to });
    machine
}

fn whole_credential() -> RevocationSubject {
    RevocationSubject::Credential(name("orders-db"))
}

fn rotates_on_schedule(machine: &mut Machine) -> bool {
    let before = machine.state.rotations().len();
    machine.wait(Span::days(1));
    machine.state.rotations().len() > before
}

#[test]
fn a_withdrawn_login_returns_only_on_request() {
    for code in
        [ReasonCode::PrivilegeWithdrawn, ReasonCode::CessationOfOperation, ReasonCode::AffiliationChanged]
    {
        for subject in [
            whole_credential(),
            RevocationSubject::Version(name("orders-db"), 1),
            RevocationSubject::Identity(name("orders")),
            RevocationSubject::Credentials([name("orders-db")].into()),
        ] {
            let mut machine = at_level(Level::NEWEST);
            machine.ok(revoke(subject, code));
            machine.run(RotationId(1));
            assert!(!rotates_on_schedule(&mut machine));

            machine.wait(caps::HISTORY_RETENTION);
            machine.ok(PruneHistory {});
            machine.ok(RemoveSchedule { name: name("nightly") });
            machine.ok(credential("orders-db", alternating()));
            machine.ok(schedule("nightly", "orders-db"));
            assert!(!rotates_on_schedule(&mut machine));

            let id = machine.trigger();
            machine.run(id);
            assert!(rotates_on_schedule(&mut machine));
        }
    }
}

#[test]
fn a_withdrawal_cancels_a_rotation_that_would_bring_the_login_back() {
    let mut machine = at_level(Level::NEWEST);
    machine.ok(revoke(whole_credential(), ReasonCode::PrivilegeWithdrawn));
    machine.run(RotationId(1));
    let id = machine.trigger();
    machine.ok(revoke(whole_credential(), ReasonCode::PrivilegeWithdrawn));
    machine.run(id);
    assert_eq!((machine.credential().current, machine.credential().rotation), (None, None));
    assert!(!rotates_on_schedule(&mut machine));
}

#[test]
fn an_earlier_withdrawal_counts_from_level_6_on() {
    for to in [Level::FIFTH, Level::SIXTH] {
        let mut machine = at_level(Level::FIFTH);
        machine.ok(revoke(whole_credential(), ReasonCode::PrivilegeWithdrawn));
        machine.run(RotationId(1));
        machine.ok(RaiseLevel { to });
        assert_eq!(rotates_on_schedule(&mut machine), to == Level::FIFTH);
    }
}

#[test]
fn a_restore_keeps_a_withdrawal_that_cancelled_a_replacement() {
    let mut machine = at_level(Level::NEWEST);
    let earlier = backup(&mut machine);
    machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
    assert!(!machine.state.is_withdrawn(&name("orders-db")));
    machine.ok(revoke(whole_credential(), ReasonCode::PrivilegeWithdrawn));
    assert!(restored(earlier, &mut machine).is_withdrawn(&name("orders-db")));
}

#[test]
fn a_restore_does_not_resume_a_replacement_that_was_cancelled_after_the_backup() {
    for (level, order) in
        [(Level::FIFTH, RotationOrder::RevokeFirst), (Level::SIXTH, RotationOrder::RevokeOnly)]
    {
        for subject in [
            whole_credential(),
            RevocationSubject::Identity(name("orders")),
            RevocationSubject::Credentials([name("orders-db")].into()),
        ] {
            let mut machine = at_level(level);
            machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
            let earlier = backup(&mut machine);
            machine.ok(revoke(subject, ReasonCode::PrivilegeWithdrawn));

            let state = restored(earlier, &mut machine);
            let open = state.rotations().values().find(|it| !it.stage.is_terminal()).unwrap();
            assert_eq!(open.order, order);
            assert_eq!(open.retiring, [1]);
            assert_eq!(state.is_withdrawn(&name("orders-db")), level == Level::SIXTH);
        }
    }
}
