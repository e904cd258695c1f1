//! What a restore from an older backup takes from the ledger, so that applications keep running.

use super::{
    Machine,
    findings::findings_of,
    machine::{alternating, overlapping, revoke, sealed},
    name,
};
use crate::{
    RestoreParams, State,
    command::{
        AbortRotation, ConfirmRestore, PauseSchedule, RaiseLevel, RecordDeparture, RecordSecretRead,
        ResumeSchedule, RetryRotation,
    },
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    ledger::LedgerChainError,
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
fn restore(machine: &mut Machine, mut backup: State) {
    let params = RestoreParams {
        at: machine.now,
        by: "alice".into(),
        backup_at: machine.now,
        accepted_loss: None,
        skipped_revisions: 0,
        surviving_secrets: Default::default(),
        is_from_archive: false,
        is_rehearsal: false,
        consumer_records: Default::default(),
    };
    backup.restore(machine.state.drain_ledger().into_iter().map(Ok::<_, LedgerChainError>), &params).unwrap();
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
            principal: "key-2".into(),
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
        for is_revoked in [false, true] {
            let mut machine = start(strategy.clone());
            let backup = back_up(&mut machine);
            let id = verify_candidate(&mut machine);
            machine.perform(id, &[Step::Publish]);
            restore(&mut machine, backup);

            let id = machine.credential().rotation.unwrap();
            assert_eq!(machine.run(id), []);
            assert_eq!(machine.version_state(1), VersionState::Tainted);
            assert!(
                findings_of(&machine, Kind::RotationQuarantined)[0]
                    .text
                    .contains("previous login still works")
            );
            let findings = findings_of(&machine, Kind::SecretLost);
            assert!(findings.iter().all(|it| !format!("{it:?}").contains("revolve rotate")), "{findings:?}");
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
