//! Backup records, and login checks during an unconfirmed restore.

use super::{Machine, name};
use crate::{
    caps,
    command::{ConfirmRestore, LoginCheckResult, RecordBackupCompleted, RecordLoginChecks, RecordRestore},
    ledger::LedgerHead,
    outcome::CommandEffect,
    process::attempt::Liveness,
    refusal::Code,
    time::{Span, Time},
};

fn taken(at: u64) -> RecordBackupCompleted {
    RecordBackupCompleted { at: Time(at), applied: 7, revision: 3, ledger: 2, reason: "nightly".into() }
}

fn looks(found: Liveness, note: &str) -> RecordLoginChecks {
    let looked =
        |version| LoginCheckResult { credential: name("orders-db"), version, found, note: note.into() };
    RecordLoginChecks { login_checks: vec![looked(1), looked(9)], stores: vec![] }
}

fn observing() -> Machine {
    let mut machine = Machine::alternating();
    let (backup, ledger) = (LedgerHead::default(), LedgerHead::default());
    machine.ok(RecordRestore { backup_at: Time(2), backup, ledger, accepted_loss: None });
    machine
}

#[test]
fn the_newest_backup_is_remembered_and_an_older_one_that_comes_later_is_not() {
    let mut machine = Machine::alternating();
    assert!(machine.state.last_backup().is_none() && machine.state.founded_at() > Time(0));
    machine.ok_by("alice", taken(20));
    assert_eq!(machine.ok_by("bob", taken(10)), CommandEffect::Unchanged);
    let last = machine.state.last_backup().unwrap();
    assert_eq!((last.at, last.by.as_str(), last.applied), (Time(20), "alice", 7));
    machine.refused(Code::TextRequired, RecordBackupCompleted { reason: String::new(), ..taken(30) });
    assert_eq!(machine.audited("cluster.snapshot.taken"), 3);
}

#[test]
fn what_was_found_is_kept_of_versions_there_are_until_it_is_confirmed() {
    let mut machine = observing();
    machine.ok(looks(Liveness::Refused, &"é".repeat(caps::LOGIN_CHECK_NOTE_BYTES)));
    assert_eq!(machine.state.login_checks().len(), 1, "there is no version 9");
    let look = machine.state.login_checks().get(&(name("orders-db"), 1)).unwrap().clone();
    assert_eq!((look.found, look.note.len()), (Liveness::Refused, caps::LOGIN_CHECK_NOTE_BYTES));
    let many = RecordLoginChecks {
        login_checks: vec![looks(Liveness::Live, "").login_checks[0].clone(); caps::MAX_LOGIN_CHECKS + 1],
        stores: vec![],
    };
    machine.refused(Code::TooLong, many);
    machine.ok(ConfirmRestore { reason: "seen".into() });
    assert!(machine.state.login_checks().is_empty());
    machine.refused(Code::NotObserving, looks(Liveness::Live, ""));
}

#[test]
fn a_version_is_looked_at_once_and_again_only_when_it_could_not_be_asked() {
    let mut machine = observing();
    let due = |machine: &Machine| machine.state.versions_due_for_login_check(None, machine.now).count();
    assert_eq!((due(&machine), machine.state.restore_check_count()), (1, 1));
    machine.ok(looks(Liveness::Unknown, "away"));
    assert_eq!(due(&machine), 0);
    machine.wait(caps::LOGIN_RECHECK_DELAY);
    assert_eq!(due(&machine), 1);
    machine.ok(looks(Liveness::Live, ""));
    machine.wait(Span::days(1));
    assert_eq!((due(&machine), machine.state.restore_check_count()), (0, 1));
    assert_eq!(
        machine.state.versions_due_for_login_check(Some(&(name("orders-db"), 1)), machine.now).count(),
        0
    );
    assert_eq!(
        Machine::alternating().state.versions_due_for_login_check(None, machine.now).count(),
        0,
        "nothing is observed"
    );
}
