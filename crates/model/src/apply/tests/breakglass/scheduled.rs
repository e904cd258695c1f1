//! Grants that are approved now for a later time.

use super::*;
use crate::{
    command::{Command, ConfirmRestore, RecordDeparture},
    ledger::LedgerChainError,
    restore::RestoreParams,
};

const BEGIN: Time = START.plus(Span::hours(30));

fn later() -> RequestGrant {
    RequestGrant { starts: Some(BEGIN), ..request() }
}

fn scheduled() -> Machine {
    let mut machine = at_level_4();
    machine.ok(later());
    machine.ok_by("bob", ApproveGrant { id: ID });
    machine
}

fn deny() -> DenyGrant {
    DenyGrant { id: ID, reason: "called off".into() }
}

/// Restores a backup of the scheduled grant, with the ledger of what `since_backup` does.
fn restored(accepted_loss: Option<&str>, since_backup: impl FnOnce(&mut Machine)) -> Machine {
    let mut machine = scheduled();
    machine.state.drain_ledger();
    let backup = machine.state.clone();
    since_backup(&mut machine);
    let entries = machine.state.drain_ledger().into_iter().map(Ok::<_, LedgerChainError>);
    let params = RestoreParams {
        backup_at: START,
        accepted_loss: accepted_loss.map(str::to_owned),
        ..crate::apply::tests::restore_params(machine.now)
    };
    machine.state = backup;
    machine.state.restore(entries, &params).unwrap();
    machine
}

#[test]
fn no_login_exists_before_the_start_and_the_ttl_counts_from_it() {
    let mut machine = at_level_4();
    machine.ok(later());
    machine.wait(Span::hours(20));
    assert!(findings(&machine, Kind::GrantWaiting)[0].contains("for 45 minutes, starting in 10 hours."));
    machine.refused(Code::OwnGrant, ApproveGrant { id: ID });
    machine.ok_by("bob", ApproveGrant { id: ID });
    machine.refused_by("carol", Code::WrongStage, ApproveGrant { id: ID });
    machine.wait_until(Time(BEGIN.0 - 1));
    assert_eq!((stage(&machine), machine.state.pending_step(JOB).is_none()), (GrantStage::Scheduled, true));
    machine.refused(Code::WrongStage, RevealGrant { id: ID });
    machine.refused(Code::InUse, RemoveTarget { name: name("db") });

    machine.wait(Span::minutes(5));
    perform(&mut machine, &ACTIVATION);
    assert_eq!(
        grant(&machine).expires,
        Some(BEGIN.plus(Span::minutes(45))),
        "a late start does not move the end"
    );
    assert_eq!(machine.audit_count("breakglass.start"), 1);
    assert!(findings(&machine, Kind::BreakglassUsed)[1].contains("(grant bg-1) has started."));
    machine.ok(RevealGrant { id: ID });
    machine.wait_until(BEGIN.plus(Span::minutes(45)));
    assert_eq!(stage(&machine), GrantStage::Retire);
}

#[test]
fn the_start_is_in_the_near_future_and_needs_level_4() {
    let mut machine = at_level_4();
    let latest = START.plus(caps::GRANT_LEAD_MAX);
    for at in [Time(1), START, latest.plus(Span(1)), Time::MAX] {
        machine.refused(Code::OutOfRange, RequestGrant { starts: Some(at), ..request() });
    }
    machine.ok(RequestGrant { starts: Some(latest), ..request() });
    assert_eq!([request(), later()].map(|it| Command::from(it).level()), [Level::FIRST, Level::FOURTH]);
}

#[test]
fn an_undecided_request_lapses_at_its_start() {
    let mut machine = at_level_4();
    machine.ok(later());
    machine.now = BEGIN;
    machine.refused_by("bob", Code::WrongStage, ApproveGrant { id: ID });
    machine.tick();
    assert_eq!(stage(&machine), GrantStage::Lapsed);
}

#[test]
fn a_scheduled_grant_never_starts_once_it_is_called_off() {
    let departure = RecordDeparture { owner: "alice".into(), has_left: true, reason: "left".into() };
    let cases: [(Command, GrantStage); 5] = [
        (deny().into(), GrantStage::Denied),
        (end().into(), GrantStage::Lapsed),
        (revoke(RevocationSubject::Grant(ID), ReasonCode::KeyCompromise).into(), GrantStage::Lapsed),
        (departure.into(), GrantStage::Lapsed),
        (PutTarget { break_glass_roles: Vec::new(), ..target("db") }.into(), GrantStage::Lapsed),
    ];
    for (command, expected) in cases {
        let mut machine = scheduled();
        machine.ok_by("bob", command);
        machine.wait_until(BEGIN);
        assert_eq!((stage(&machine), grant(&machine).expires), (expected, None));
    }
}

#[test]
fn a_grant_whose_period_passed_during_an_outage_is_reported_and_not_started() {
    let mut machine = scheduled();
    machine.wait_until(BEGIN.plus(Span::minutes(45)));
    assert_eq!(stage(&machine), GrantStage::Lapsed);
    assert!(findings(&machine, Kind::BreakglassUsed)[0].contains("not started: its period passed"));
}

#[test]
fn a_restored_grant_starts_only_after_the_restore_is_confirmed() {
    let mut machine = restored(None, |_| ());
    machine.wait_until(BEGIN);
    assert_eq!(stage(&machine), GrantStage::Scheduled);
    machine.ok(ConfirmRestore { reason: "checked".into() });
    machine.tick();
    assert_eq!(stage(&machine), GrantStage::Prepare);
}

#[test]
fn a_restore_does_not_revive_a_denied_grant() {
    let with_ledger = restored(None, |machine| drop(machine.ok_by("bob", deny())));
    assert_eq!(stage(&with_ledger), GrantStage::Denied);
    assert_eq!(stage(&restored(Some("the ledger is gone"), |_| ())), GrantStage::Lapsed);
}
