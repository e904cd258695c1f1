//! Steps that wait for the continuous backup, and what a restore reports as lost.

use super::{
    findings::finding_objects,
    machine::*,
    workers::{backup, restored},
};
use crate::{
    access::token::Role,
    command::{PutIdentity, RaiseLevel, RecordBackupProgress},
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    process::attempt::{Job, Liveness, Step},
    refusal::Code,
    resource::{credential::Strategy, identity::ApiAccess},
    restore::{ArchiveWait, BackupStep, ConfirmRestore, LoginCheckResult, RecordLoginChecks, RecordRestore},
};

fn at_level_5(strategy: Strategy) -> Machine {
    let mut machine = Machine::with_credential(strategy);
    machine.ok(RaiseLevel { to: Level::FIFTH });
    machine
}

fn report(machine: &mut Machine, step: BackupStep) {
    machine.ok(RecordBackupProgress { step });
}

#[test]
fn a_rotation_waits_for_the_archive_and_a_revocation_does_not() {
    let mut machine = at_level_5(alternating());
    report(&mut machine, BackupStep::Started);
    let point = machine.state.backup_point(1);
    report(&mut machine, BackupStep::FullStored { point, root_key: None, restarts_log: true });
    let id = machine.trigger();
    let job = Job::Rotation(id);
    machine.perform(id, &[Step::Prepare]);
    let fence = machine.begin(job, Step::Install);
    assert!(machine.state.has_attempt_awaiting_archive() && !machine.state.is_attempt_archived(fence));
    let point = machine.state.backup_point(2);
    report(&mut machine, BackupStep::LogStored { point, bytes: 1 });
    assert!(!machine.state.has_attempt_awaiting_archive() && machine.state.is_attempt_archived(fence));

    report(&mut machine, BackupStep::Failed("it is full".into()));
    assert_eq!(machine.state.archive_problem_blocking(job, Step::Publish), Some("it is full"));
    assert_eq!(finding_objects(&machine, Kind::BackupFailing), ["cluster"]);
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    for step in [Step::Retire, Step::Install, Step::Publish] {
        assert_eq!(machine.state.archive_wait(job, step), ArchiveWait::Never);
    }
    report(&mut machine, BackupStep::Stopped);
    assert_eq!(finding_objects(&machine, Kind::BackupFailing), [""; 0]);
}

#[test]
fn an_earlier_revocation_does_not_stand_for_a_lost_value() {
    let mut machine = at_level_5(overlapping());
    // A lost password would end with its user, but an issued key has a name of its own.
    machine.state.versions.update(&(name("orders-db"), 1), |version| version.principal = "key-1".into());
    let before = backup(&mut machine);
    let revocation = revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise);
    machine.ok(revocation.clone());
    machine.run(machine.credential().rotation.unwrap());
    machine.state = restored(before, &mut machine);
    machine.ok(ConfirmRestore { reason: "checked".into() });
    let refusal = machine.send("alice", revocation).unwrap_err();
    assert_eq!(refusal.code, Code::NothingToRevoke);
    assert!(refusal.message.contains("`orders-db@2` was lost in a restore"), "{refusal:?}");
}

#[test]
fn a_lost_value_stays_a_finding_until_its_user_has_another() {
    for (strategy, rotations) in [(single(), Some(1)), (alternating(), Some(2)), (overlapping(), None)] {
        let mut machine = at_level_5(strategy);
        let before = backup(&mut machine);
        rotate(&mut machine);
        machine.state = restored(before, &mut machine);
        machine.ok(ConfirmRestore { reason: "checked".into() });
        let needed = (1..=3).find(|_| {
            rotate(&mut machine);
            finding_objects(&machine, Kind::SecretLost).is_empty()
        });
        assert_eq!(needed, rotations);
    }
}

#[test]
fn a_login_that_the_target_refuses_after_a_restore_from_the_archive_may_have_been_replaced() {
    for (found, is_lost) in [(Liveness::Live, false), (Liveness::Refused, true)] {
        let mut machine = at_level_5(overlapping());
        let (head, backup_at) = (machine.state.ledger_head(), machine.now);
        let is_withheld =
            |machine: &Machine| machine.state.reason_to_withhold(&machine.credential()).is_some();
        machine.ok(RecordRestore {
            backup_at,
            backup: head,
            ledger: head,
            accepted_loss: None,
            is_from_archive: true,
        });
        assert!(is_withheld(&machine));
        let (credential, note, times) = (name("orders-db"), String::new(), Default::default());
        let login_checks =
            vec![LoginCheckResult { credential, version: 1, found, note, times, rights: None }];
        machine.ok(RecordLoginChecks { login_checks, stores: Vec::new() });
        assert_eq!(is_withheld(&machine), is_lost);
        machine.ok(ConfirmRestore { reason: "checked".into() });
        assert_eq!(finding_objects(&machine, Kind::SecretLost).len(), usize::from(is_lost));
        assert_eq!(is_withheld(&machine), is_lost);
        assert_eq!(machine.state.refused_logins().count(), usize::from(is_lost));
        rotate(&mut machine);
        assert_eq!((machine.credential().current, is_withheld(&machine)), (Some(102), false));
    }
}

fn rotate(machine: &mut Machine) {
    let id = machine.trigger();
    machine.run(id);
    if let Some(until) = machine.rotation(id).drain_until.filter(|until| *until > machine.now) {
        machine.wait_until(until);
        machine.run(id);
    }
    assert_eq!(machine.credential().rotation, None, "{:?}", machine.rotation(id));
}

#[test]
fn a_lost_change_of_a_declaration_is_a_finding() {
    let mut machine = at_level_5(single());
    let api_access =
        Some(Box::new(ApiAccess { role: Role::Admin, environments: Vec::new(), owners: Vec::new() }));
    let pipeline = PutIdentity { owner: "platform".into(), ..identity("deployer") };
    machine.ok(pipeline.clone());
    machine.state.identities.put(pipeline.name.clone(), PutIdentity { api_access, ..pipeline.clone() });
    let before = backup(&mut machine);
    machine.ok(pipeline);
    machine.ok(identity("newer"));
    machine.state = restored(before, &mut machine);
    assert_eq!(finding_objects(&machine, Kind::PrivilegeGrown), ["identity/deployer"]);
}
