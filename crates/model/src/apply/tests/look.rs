//! Backup records, and login checks during an unconfirmed restore.

use super::{
    Machine,
    machine::{alternating, credential},
    name,
};
use crate::{
    caps,
    command::{
        ConfirmRestore, LoginCheckResult, PutCredential, PutStore, RaiseLevel, RecordBackupCompleted,
        RecordLoginChecks, RecordRestore,
    },
    ledger::LedgerHead,
    level::Level,
    outcome::CommandEffect,
    process::attempt::Liveness,
    refusal::Code,
    resource::credential::SecretPlacement,
    time::{Span, Time},
};

fn backup_completed(at: u64) -> RecordBackupCompleted {
    RecordBackupCompleted { at: Time(at), applied: 7, revision: 3, ledger: 2, reason: "nightly".into() }
}

fn login_checks(found: Liveness, note: &str) -> RecordLoginChecks {
    let result = |version| LoginCheckResult {
        credential: name("orders-db"),
        version,
        found,
        note: note.into(),
        rights: None,
        times: Default::default(),
    };
    RecordLoginChecks { login_checks: vec![result(1), result(9)], stores: vec![] }
}

fn observing() -> Machine {
    let mut machine = Machine::alternating();
    let (backup, ledger) = (LedgerHead::default(), LedgerHead::default());
    machine.ok(RecordRestore {
        is_from_archive: false,
        is_rehearsal: false,
        backup_at: Time(2),
        backup,
        ledger,
        accepted_loss: None,
    });
    machine
}

#[test]
fn an_older_backup_does_not_replace_the_newest() {
    let mut machine = Machine::alternating();
    assert!(machine.state.last_backup().is_none() && machine.state.founded_at() > Time(0));
    machine.ok_by("alice", backup_completed(20));
    assert_eq!(machine.ok_by("bob", backup_completed(10)), CommandEffect::Unchanged);
    let last = machine.state.last_backup().unwrap();
    assert_eq!((last.at, last.by.as_str(), last.applied), (Time(20), "alice", 7));
    machine
        .refused(Code::TextRequired, RecordBackupCompleted { reason: String::new(), ..backup_completed(30) });
    assert_eq!(machine.audit_count("cluster.snapshot.taken"), 3);
}

#[test]
fn login_checks_of_known_versions_are_kept_until_the_restore_is_confirmed() {
    let mut machine = observing();
    machine.ok(login_checks(Liveness::Refused, &"é".repeat(caps::LOGIN_CHECK_NOTE_BYTES)));
    assert_eq!(machine.state.login_checks().len(), 1, "there is no version 9");
    let login_check = machine.state.login_checks().get(&(name("orders-db"), 1)).unwrap().clone();
    assert_eq!(
        (login_check.found, login_check.note.len()),
        (Liveness::Refused, caps::LOGIN_CHECK_NOTE_BYTES)
    );
    let many = RecordLoginChecks {
        login_checks: vec![
            login_checks(Liveness::Live, "").login_checks[0].clone();
            caps::MAX_LOGIN_CHECKS + 1
        ],
        stores: vec![],
    };
    machine.refused(Code::TooLong, many);
    machine.ok(ConfirmRestore { reason: "seen".into() });
    assert!(machine.state.login_checks().is_empty());
    machine.refused(Code::NotObserving, login_checks(Liveness::Live, ""));
}

#[test]
fn a_login_is_rechecked_only_if_its_result_was_unknown() {
    let mut machine = observing();
    let due = |machine: &Machine| machine.state.versions_due_for_login_check(None, machine.now).count();
    assert_eq!((due(&machine), machine.state.restore_check_count()), (1, 1));
    machine.ok(login_checks(Liveness::Unknown, "away"));
    assert_eq!(due(&machine), 0);
    machine.wait(caps::LOGIN_RECHECK_DELAY);
    assert_eq!(due(&machine), 1);
    machine.ok(login_checks(Liveness::Live, ""));
    machine.wait(Span::days(1));
    assert_eq!((due(&machine), machine.state.restore_check_count()), (0, 1));
    assert_eq!(
        machine.state.versions_due_for_login_check(Some(&(name("orders-db"), 1)), machine.now).count(),
        0
    );
    assert_eq!(
        Machine::alternating().state.versions_due_for_login_check(None, machine.now).count(),
        0,
        "no restore is pending"
    );
}

#[test]
fn a_store_that_is_added_to_a_credential_is_checked_at_once() {
    for (level, expected) in [(Level::FIFTH, 0), (Level::NEWEST, 1)] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: level });
        machine.ok(PutStore { name: name("kv"), kind: "vault".into(), params: [].into(), access: None });
        let due = |machine: &Machine| machine.state.versions_due_for_login_check(None, machine.now).count();
        let mut stores = Vec::new();
        for path in ["first", "second"] {
            machine.ok_by("system", login_checks(Liveness::Live, ""));
            machine.ok(PutCredential { stores: stores.clone(), ..credential("orders-db", alternating()) });
            assert_eq!(due(&machine), 0);
            stores.push(SecretPlacement { store: name("kv"), path: path.into(), keys: [].into() });
            machine.ok(PutCredential { stores: stores.clone(), ..credential("orders-db", alternating()) });
            assert_eq!(due(&machine), expected);
        }
    }
}
