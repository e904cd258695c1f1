//! What a restore from an older backup takes from the ledger, so that applications keep running.

use super::{
    Machine,
    findings::findings_of,
    machine::{alternating, begin, overlapping, revoke, sealed},
    name,
};
use crate::{
    RestoreParams, State,
    command::{
        AbortRotation, CloseFinding, ConfirmRestore, PauseSchedule, RaiseLevel, RecordDeparture,
        RecordSecretRead, ReportLeak, ResumeSchedule, RetryRotation,
    },
    features::leaks::fingerprint::LeakSubject,
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    ledger::{LedgerChainError, LedgerEntry},
    level::Level,
    name::RotationId,
    process::{
        attempt::{Job, Step, StepOutcome},
        rotation::RotationStage,
    },
    refusal::Code,
    resource::credential::{Strategy, VersionState},
    time::Span,
};

fn start(strategy: Strategy) -> Machine {
    let mut machine = Machine::with_credential(strategy);
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine
}

fn back_up(machine: &mut Machine) -> State {
    machine.state.drain_ledger();
    machine.state.clone()
}

/// Replaces the state with `backup` and the ledger entries since, and confirms the restore.
fn restore(machine: &mut Machine, backup: State) {
    restore_times(machine, &backup, 1);
}

/// Each further restore starts from the same backup, with the ledger that the restored cluster has continued.
fn restore_times(machine: &mut Machine, backup: &State, times: usize) {
    let mut ledger = Vec::new();
    for _ in 0..times {
        ledger.extend(machine.state.drain_ledger());
        replay(machine, backup.clone(), &ledger);
    }
}

fn replay(machine: &mut Machine, mut backup: State, ledger: &[LedgerEntry]) {
    let params = super::restore_params(machine.now);
    backup.restore(ledger.iter().cloned().map(Ok::<_, LedgerChainError>), &params).unwrap();
    machine.state = backup;
    machine.ok(ConfirmRestore { reason: "checked".into() });
}

fn read_of_version_1() -> RecordSecretRead {
    RecordSecretRead { credential: name("orders-db"), version: 1, reader: None, address: String::new() }
}

fn departure() -> RecordDeparture {
    RecordDeparture { owner: "ada".into(), has_left: true, reason: "resigned".into() }
}

/// Starts a rotation, and takes it as far as its publication.
fn verify_candidate(machine: &mut Machine) -> RotationId {
    let id = machine.trigger();
    if matches!(machine.credential().strategy, Strategy::Overlapping { .. }) {
        let reserved = StepOutcome::Reserved { principal: "orders".into(), foreign_keys: Vec::new() };
        machine.attempt(Job::Rotation(id), Step::Prepare, reserved);
        let issued = StepOutcome::Issued {
            principal: format!("key-{}", machine.rotation(id).to.unwrap_or(2)),
            sealed: sealed(2),
            expires: None,
            deleted_keys: Vec::new(),
        };
        machine.attempt(Job::Rotation(id), Step::Install, issued);
    } else {
        machine.perform(id, &[Step::Prepare, Step::Install]);
    }
    machine.perform(id, &[Step::Verify]);
    id
}

#[test]
fn an_overlap_that_began_after_the_backup_begins_again() {
    for has_left in [false, true] {
        let mut machine = start(alternating());
        let id = verify_candidate(&mut machine);
        let backup = back_up(&mut machine);
        machine.perform(id, &[Step::Publish]);
        if has_left {
            machine.ok_by("Ada", read_of_version_1());
            machine.ok(departure());
        }
        restore(&mut machine, backup);

        let id = machine.credential().rotation.unwrap();
        assert_eq!(machine.rotation(id).replaces_exposed_value(), has_left);
        assert!(machine.rotation(id).is_started_by_restore);
        assert_eq!(machine.run(id), [Step::Publish]);
        assert_eq!(
            (machine.stage(id), machine.version_state(1)),
            (RotationStage::Drain, VersionState::Tainted)
        );
        machine.wait_until(machine.rotation(id).drain_until.unwrap());
        machine.run(id);
        assert_eq!(
            (machine.stage(id), machine.version_state(1)),
            (RotationStage::Settled, VersionState::Destroyed)
        );
    }
}

#[test]
fn an_aborted_version_does_not_return_through_a_second_abort() {
    let mut machine = start(alternating());
    let id = verify_candidate(&mut machine);
    let backup = back_up(&mut machine);
    machine.perform(id, &[Step::Publish]);
    machine.ok(AbortRotation { id, reason: "broken".into() });
    machine.perform(id, &[Step::Rollback]);
    restore(&mut machine, backup);

    let id = machine.credential().rotation.unwrap();
    assert_eq!(machine.run(id), [Step::Publish]);
    assert_eq!((machine.credential().current, machine.version_state(2)), (Some(1), VersionState::Tainted));
    machine.refused(Code::PastAbort, AbortRotation { id, reason: "again".into() });
}

#[test]
fn a_version_whose_successor_is_lost_works_until_a_person_ends_it() {
    for strategy in [alternating(), overlapping()] {
        for (is_revoked, restores) in [(false, 1), (true, 1), (false, 2), (true, 2)] {
            let mut machine = start(strategy.clone());
            let backup = back_up(&mut machine);
            let id = verify_candidate(&mut machine);
            machine.perform(id, &[Step::Publish]);
            restore_times(&mut machine, &backup, restores);

            let id = machine.credential().rotation.unwrap();
            assert_eq!(machine.run(id), []);
            assert_eq!(machine.version_state(1), VersionState::Tainted);
            assert!(
                findings_of(&machine, Kind::RotationQuarantined)[0]
                    .text
                    .contains("has not disabled its previous login")
            );
            let findings = findings_of(&machine, Kind::SecretLost);
            assert!(findings.iter().any(|it| it.object == "version/orders-db@2"), "{findings:?}");
            assert!(findings.iter().all(|it| !format!("{it:?}").contains("revolve rotate")), "{findings:?}");
            let retry = format!("`revolve rotation retry {id}`");
            assert!(findings.iter().any(|it| it.text.contains(&retry)), "{findings:?}");
            if is_revoked {
                machine
                    .ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
            } else {
                machine.ok(RetryRotation { id });
            }
            machine.perform(id, &[Step::Retire, Step::Sever, Step::ProveRefused]);
            assert_eq!(machine.version_state(1), VersionState::Destroyed);
            assert_eq!(machine.stage(id), RotationStage::Prepare, "revoked: {is_revoked}");
        }
    }
}

#[test]
fn a_lost_version_does_not_return_after_its_credential_was_revoked() {
    // Whether the restores before and after the revocation find the secret of version 2.
    for (is_found_before, is_found_after) in [(false, false), (false, true), (true, true)] {
        let mut machine = start(alternating());
        let backup = back_up(&mut machine);
        let id = verify_candidate(&mut machine);
        machine.perform(id, &[Step::Publish]);
        let key = (name("orders-db"), 2, machine.version(2).created);
        let mut ledger = Vec::new();
        let mut restore_again = |machine: &mut Machine, is_found: bool| {
            ledger.extend(machine.state.drain_ledger());
            let surviving_secrets = is_found.then(|| (key.clone(), sealed(2))).into_iter().collect();
            let params = RestoreParams { surviving_secrets, ..super::restore_params(machine.now) };
            machine.state = backup.clone();
            machine.state.restore(ledger.iter().cloned().map(Ok::<_, LedgerChainError>), &params).unwrap();
            machine.ok(ConfirmRestore { reason: "checked".into() });
        };
        restore_again(&mut machine, false);
        restore_again(&mut machine, is_found_before);
        let subject = RevocationSubject::Credential(name("orders-db"));
        machine.ok(revoke(subject, ReasonCode::CessationOfOperation));
        for round in 0..2 {
            restore_again(&mut machine, is_found_after);
            let case = format!("{is_found_before} {is_found_after} {round}");
            assert!(!machine.version_state(2).is_live(), "{case}");
            assert_eq!(machine.credential().current, None, "{case}");
        }
    }
}

#[test]
fn a_newer_backup_recovers_a_lost_value_unless_it_has_been_revoked_or_leaked() {
    for event in ["nothing", "revocation", "leak"] {
        let mut machine = start(alternating());
        let older = back_up(&mut machine);
        let id = verify_candidate(&mut machine);
        machine.perform(id, &[Step::Publish]);
        let ledger = machine.state.drain_ledger();
        let newer = machine.state.clone();
        replay(&mut machine, older, &ledger);
        if event == "revocation" {
            machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
        } else if event == "leak" {
            machine.ok(leak_of_version_2());
        }
        restore(&mut machine, newer);
        let is_recovered = event == "nothing";
        assert_eq!(machine.credential().current, is_recovered.then_some(2), "{event}");
        assert_eq!(machine.version(2).sealed.is_some(), is_recovered, "{event}");
    }
}

/// Takes a rotation through its overlap.
fn finish(machine: &mut Machine, id: RotationId) {
    machine.run(id);
    if let Some(deadline) = machine.rotation(id).drain_until {
        machine.wait_until(deadline);
        machine.run(id);
    }
    assert_eq!(machine.stage(id), RotationStage::Settled);
}

#[test]
fn no_routine_rotation_overwrites_a_lost_password_unless_a_person_decides_so() {
    let cases = [1, 2].into_iter().flat_map(|lost| [1, 2].map(|restores| (lost, restores)));
    for ((lost, restores), closes_finding) in cases.flat_map(|case| [(case, false), (case, true)]) {
        let case = format!("{lost} lost, {restores} restores, closes the finding: {closes_finding}");
        let mut machine = start(alternating());
        let backup = back_up(&mut machine);
        let id = machine.trigger();
        finish(&mut machine, id);
        if lost == 2 {
            let id = verify_candidate(&mut machine);
            machine.perform(id, &[Step::Publish]);
        }
        restore_times(&mut machine, &backup, restores);
        if lost == 1 {
            // This rotation changes the other user.
            let id = machine.trigger();
            finish(&mut machine, id);
        }
        let loss =
            machine.state.findings().values().find(|it| it.object == "version/orders-db@2").unwrap().id;
        if closes_finding {
            machine.ok(CloseFinding { id: loss, reason: "nothing uses it".into() });
        }

        let id = machine.trigger();
        if !closes_finding {
            machine.ok(begin(Job::Rotation(id), Step::Prepare));
            assert_eq!(machine.stage(id), RotationStage::Quarantined, "{case}");
            let text = &findings_of(&machine, Kind::RotationQuarantined)[0].text;
            assert!(text.contains("version 2") && text.contains(&machine.version(2).principal), "{text}");
            machine.ok(RetryRotation { id });
        }
        finish(&mut machine, id);
        assert!(!machine.state.findings().contains(&loss), "{case}");
    }
}

#[test]
fn a_person_who_has_left_still_knows_a_lost_value() {
    for strategy in [alternating(), overlapping()] {
        for leaves_first in [false, true] {
            let mut machine = start(strategy.clone());
            let backup = back_up(&mut machine);
            let id = verify_candidate(&mut machine);
            machine.perform(id, &[Step::Publish]);
            machine.ok_by("Ada", RecordSecretRead { version: 2, ..read_of_version_1() });
            if leaves_first {
                machine.ok(departure());
            }
            restore(&mut machine, backup);
            if !leaves_first {
                machine.ok(departure());
            }
            let findings = findings_of(&machine, Kind::SecretExposed);
            assert!(findings.iter().any(|it| it.text.contains("knows version 2")), "{findings:?}");
        }
    }
}

fn leak_of_version_2() -> ReportLeak {
    super::incident::report(LeakSubject::Version(name("orders-db"), 2), None)
}

#[test]
fn the_incident_of_a_lost_value_says_how_to_end_it() {
    for (strategy, step) in
        [(alternating(), "`revolve revoke orders-db`"), (overlapping(), "`key-2` at `db`")]
    {
        let mut machine = start(strategy);
        let backup = back_up(&mut machine);
        let id = verify_candidate(&mut machine);
        machine.perform(id, &[Step::Publish]);
        restore(&mut machine, backup);
        machine.ok(leak_of_version_2());
        let progress = machine.state.leak_progress(machine.state.incidents().values().next().unwrap());
        assert!(progress.detail.contains(step) && progress.secret.next_step.contains(step), "{progress:?}");
    }
}

#[test]
fn a_revoked_third_version_does_not_end_the_overlap_of_a_lost_one() {
    for strategy in [alternating(), overlapping()] {
        let mut machine = start(strategy.clone());
        let id = verify_candidate(&mut machine);
        finish(&mut machine, id);
        // One server was down when version 1 was retired, so its secret is kept.
        machine.state.update_version(&(name("orders-db"), 1), |version| {
            (version.state, version.sealed, version.refused) = (VersionState::Revoked, Some(sealed(1)), None);
        });
        let backup = back_up(&mut machine);
        let id = verify_candidate(&mut machine);
        machine.perform(id, &[Step::Publish]);
        restore(&mut machine, backup);

        let id = machine.credential().rotation.unwrap();
        if strategy == alternating() {
            assert_eq!(machine.run(id), []);
        } else {
            machine.perform(id, &[Step::Retire, Step::Sever, Step::ProveRefused]);
            assert_eq!(machine.version_state(1), VersionState::Destroyed);
        }
        assert_eq!(machine.version_state(2), VersionState::Tainted);
    }
}

#[test]
fn a_pause_and_its_end_survive() {
    for is_resumed in [false, true] {
        let mut machine = start(alternating());
        let backup = back_up(&mut machine);
        machine.ok(PauseSchedule { name: name("nightly"), reason: "cannot switch".into(), until: None });
        machine.wait(Span::days(100));
        if is_resumed {
            machine.ok(ResumeSchedule { name: name("nightly") });
        }
        let expected = machine.state.schedules().get(&name("nightly")).unwrap().clone();
        restore(&mut machine, backup);
        let schedule = machine.state.schedules().get(&name("nightly")).unwrap();
        assert_eq!((&schedule.paused, schedule.due_at()), (&expected.paused, expected.due_at()));
    }
}

#[test]
fn a_person_still_knows_what_they_read_after_the_backup() {
    for leaves_first in [false, true] {
        let mut machine = start(alternating());
        let backup = back_up(&mut machine);
        machine.ok_by("Ada", read_of_version_1());
        if leaves_first {
            machine.ok(departure());
        }
        restore(&mut machine, backup);
        if !leaves_first {
            machine.ok(departure());
        }
        assert_eq!(findings_of(&machine, Kind::SecretExposed).len(), 1, "leaves first: {leaves_first}");
    }
}

pub(super) fn publish_and_abort(machine: &mut Machine) {
    let id = verify_candidate(machine);
    machine.perform(id, &[Step::Publish]);
    machine.ok(AbortRotation { id, reason: "broken".into() });
    machine.run(id);
    machine.wait_until(machine.rotation(id).drain_until.unwrap());
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Aborted);
}

#[test]
fn a_version_that_only_a_consumer_knows_reuses_the_user_of_an_aborted_one() {
    let mut machine = start(alternating());
    publish_and_abort(&mut machine);
    let mut backup = back_up(&mut machine);
    let id = machine.trigger();
    finish(&mut machine, id);
    let mut consumer_records = crate::ledger::FeedRecord::default();
    for event in machine.state.events().values() {
        consumer_records.add_event(event.clone()).unwrap();
    }
    let params = RestoreParams { consumer_records, ..super::restore_params(machine.now) };
    backup.restore(std::iter::empty::<Result<LedgerEntry, LedgerChainError>>(), &params).unwrap();
    machine.state = backup;
    assert_eq!(machine.version(3).principal, "orders_b");
}

#[test]
fn a_newer_backup_recovers_the_version_that_an_abort_has_returned_to() {
    let mut machine = start(alternating());
    let older = back_up(&mut machine);
    let id = machine.trigger();
    finish(&mut machine, id);
    publish_and_abort(&mut machine);
    let ledger = machine.state.drain_ledger();
    let newer = machine.state.clone();
    replay(&mut machine, older, &ledger);
    restore(&mut machine, newer);
    assert_eq!(machine.credential().current, Some(2));
    assert!(machine.version(2).sealed.is_some());
}
