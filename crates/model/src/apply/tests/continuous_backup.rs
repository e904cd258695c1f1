//! Steps that wait for the continuous backup, and what a restore reports as lost.

use super::{
    findings::finding_objects,
    machine::*,
    revert::failing_publication,
    workers::{backup, restored},
};
use crate::{
    access::token::Role,
    command::{PutIdentity, PutTarget, RaiseLevel, RecordBackupCompleted, RecordBackupProgress},
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    process::attempt::{FailureClass, Job, Liveness, Step, StepOutcome, UnfinishedStep},
    refusal::Code,
    resource::{credential::Strategy, identity::ApiAccess},
    restore::{
        ArchiveWait, BackupStep, ConfirmRestore, LoginCheckResult, RecordLoginChecks, RecordRestore,
        SecretReader, UndoParams,
    },
    time::Span,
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
fn a_backup_file_does_not_end_the_notice_that_the_continuous_backup_is_missing() {
    let mut machine = at_level_5(alternating());
    let (at, reason) = (machine.now, "nightly".into());
    machine.ok(RecordBackupCompleted { at, applied: 1, revision: 0, ledger: 0, reason });
    assert_eq!(finding_objects(&machine, Kind::BackupMissing), ["cluster"]);
    report(&mut machine, BackupStep::Started);
    assert_eq!(finding_objects(&machine, Kind::BackupMissing), [""; 0]);
}

#[test]
fn an_earlier_revocation_does_not_stand_for_a_lost_value() {
    let mut machine = at_level_5(overlapping());
    // A lost password would end with its user, but an issued key has a name of its own.
    machine
        .state
        .resource
        .versions
        .update(&(name("orders-db"), 1), |version| version.principal = "key-1".into());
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
            is_rehearsal: false,
        });
        assert!(is_withheld(&machine));
        let (credential, note, times) = (name("orders-db"), String::new(), Default::default());
        let login_checks =
            vec![LoginCheckResult { credential, version: 1, found, note, times, rights: None }];
        machine.ok(RecordLoginChecks { login_checks, stores: Vec::new() });
        assert!(is_withheld(&machine));
        machine.ok(ConfirmRestore { reason: "checked".into() });
        assert_eq!(finding_objects(&machine, Kind::SecretLost).len(), usize::from(is_lost));
        assert_eq!(is_withheld(&machine), is_lost);
        assert_eq!(machine.state.refused_logins().count(), usize::from(is_lost));
        rotate(&mut machine);
        assert_eq!((machine.credential().current, is_withheld(&machine)), (Some(102), false));
    }
}

fn restore_from_archive(machine: &mut Machine, is_rehearsal: bool) {
    let (head, backup_at) = (machine.state.ledger_head(), machine.now);
    machine.wait(Span::seconds(1));
    machine.ok(RecordRestore {
        backup_at,
        backup: head,
        ledger: head,
        accepted_loss: None,
        is_from_archive: true,
        is_rehearsal,
    });
}

fn record_check(machine: &mut Machine, found: Liveness) {
    record_check_of(machine, 1, found);
}

fn record_check_of(machine: &mut Machine, version: u32, found: Liveness) {
    let (credential, note, times) = (name("orders-db"), String::new(), Default::default());
    let login_checks = vec![LoginCheckResult { credential, version, found, note, times, rights: None }];
    machine.ok(RecordLoginChecks { login_checks, stores: Vec::new() });
}

fn at_level_6(strategy: Strategy) -> Machine {
    let mut machine = Machine::with_credential(strategy);
    machine.ok(RaiseLevel { to: Level::SIXTH });
    machine
}

#[test]
fn only_a_conclusive_test_releases_a_restored_value() {
    use Liveness::{Live, Refused, Unknown};
    for before in [None, Some(Unknown), Some(Live)] {
        for (after, is_released) in [
            (vec![], false),
            (vec![Unknown], false),
            (vec![Unknown, Refused], false),
            (vec![Live, Unknown], true),
        ] {
            let mut machine = at_level_6(alternating());
            let is_withheld =
                |machine: &Machine| machine.state.reason_to_withhold(&machine.credential()).is_some();
            restore_from_archive(&mut machine, false);
            before.into_iter().for_each(|found| record_check(&mut machine, found));
            assert!(is_withheld(&machine));
            assert_eq!(
                machine.state.reason_to_withhold_from(SecretReader::Admin, &machine.credential()),
                None
            );
            machine.ok(ConfirmRestore { reason: "checked".into() });
            for found in &after {
                record_check(&mut machine, *found);
            }
            let has_finding =
                finding_objects(&machine, Kind::SecretLost).iter().any(|it| it.contains("orders-db"));
            assert_eq!(
                (is_withheld(&machine), has_finding),
                (!is_released, !is_released && !after.is_empty()),
                "{before:?} {after:?}"
            );
            rotate(&mut machine);
            assert!(!is_withheld(&machine));
        }
    }
}

#[test]
fn a_password_that_an_aborted_rotation_has_overwritten_is_withheld_until_it_is_back() {
    let mut machine = at_level_6(single());
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare, Step::Install]);
    restore_from_archive(&mut machine, false);
    machine.ok(crate::command::AbortRotation { id, reason: "restored".into() });
    machine.ok(ConfirmRestore { reason: "checked".into() });
    record_check(&mut machine, Liveness::Refused);
    assert!(machine.state.reason_to_withhold(&machine.credential()).is_some());
    machine.run(id);
    assert_eq!(machine.state.versions_due_for_login_check(None, machine.now).count(), 1);
    record_check(&mut machine, Liveness::Live);
    assert_eq!(machine.state.reason_to_withhold(&machine.credential()), None);
}

#[test]
fn a_candidate_from_before_a_restore_is_published_only_after_a_test_and_never_installed_again() {
    for strategy in [single(), alternating(), overlapping()] {
        for done in 1..=3 {
            for is_live in [true, false] {
                let mut machine = at_level_6(strategy.clone());
                let id = machine.trigger();
                machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify][..done]);
                restore_from_archive(&mut machine, false);
                machine.ok(ConfirmRestore { reason: "checked".into() });
                let (step, refusal) = match done {
                    1 => (Step::Probe, probed(Liveness::Refused)),
                    _ => (Step::Verify, StepOutcome::Unfinished(UnfinishedStep::Overwritten)),
                };
                assert_eq!(machine.stage(id).step(), Some(step));
                if !is_live {
                    machine.attempt(Job::Rotation(id), step, refusal);
                    machine.wait_for_retry(id);
                } else if step == Step::Probe {
                    machine.attempt(Job::Rotation(id), step, probed(Liveness::Live));
                }
                assert!(machine.state.reason_to_withhold(&machine.credential()).is_some());
                machine.run(id);
                assert_eq!(machine.credential().current, Some(if is_live { 2 } else { 103 }));
            }
        }
    }
}

#[test]
fn a_value_that_only_a_store_still_lacked_is_written_after_a_restore_only_if_it_works() {
    for found in [Liveness::Live, Liveness::Refused] {
        let (mut machine, id) = failing_publication(single(), Level::SIXTH, &[]);
        let may_publish =
            |machine: &Machine| !machine.state.awaits_test_of_successor(Job::Rotation(id), Step::Publish);
        assert!(may_publish(&machine));
        restore_from_archive(&mut machine, false);
        machine.ok(ConfirmRestore { reason: "checked".into() });
        assert!(!may_publish(&machine));
        record_check_of(&mut machine, 2, found);
        assert_eq!(may_publish(&machine), found == Liveness::Live);
        if found == Liveness::Refused {
            let next = machine.trigger();
            machine.run(next);
            assert_eq!(machine.credential().current, Some(103));
        } else {
            machine.perform(id, &[Step::Publish]);
        }
    }
}

#[test]
fn the_rotation_after_a_lost_value_may_keep_its_user_and_cannot_go_back() {
    let mut machine = at_level_6(alternating());
    restore_from_archive(&mut machine, false);
    machine.ok(ConfirmRestore { reason: "checked".into() });
    record_check(&mut machine, Liveness::Refused);
    let id = machine.trigger();
    machine.attempt(Job::Rotation(id), Step::Prepare, prepared_for(&machine.version(1).principal));
    machine.perform(id, &[Step::Install, Step::Verify, Step::Publish]);
    machine.refused(Code::PastAbort, crate::command::AbortRotation { id, reason: "errors".into() });
    let is_reported = |machine: &Machine| {
        finding_objects(machine, Kind::SecretLost).contains(&"version/orders-db@lost".into())
    };
    assert!(is_reported(&machine), "the other user may still have the lost value");
    machine.wait_until(machine.rotation(id).drain_until.unwrap());
    machine.run(id);
    rotate(&mut machine);
    assert!(!is_reported(&machine));
}

#[test]
fn no_abort_installs_a_value_again_that_may_have_ended_after_the_backup() {
    // A rollback never enables a second user again, so its abort is safe.
    for (strategy, is_refused) in [(overlapping(), true), (alternating(), false)] {
        let mut machine = at_level_6(strategy);
        let id = machine.trigger();
        machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        restore_from_archive(&mut machine, false);
        machine.ok(ConfirmRestore { reason: "checked".into() });
        let outcome = machine.send("alice", crate::command::AbortRotation { id, reason: "errors".into() });
        assert_eq!(outcome.err().map(|refusal| refusal.code), is_refused.then_some(Code::PastAbort));
    }
}

#[test]
fn a_retry_installs_a_password_that_was_overwritten_twice() {
    let mut machine = at_level_6(single());
    let id = machine.trigger();
    let job = Job::Rotation(id);
    machine.perform(id, &[Step::Prepare, Step::Install]);
    machine.refused(Code::NotQuarantined, crate::command::RetryRotation { id });
    machine.attempt(job, Step::Verify, StepOutcome::Unfinished(UnfinishedStep::Overwritten));
    machine.perform(id, &[Step::Install]);
    machine.attempt(job, Step::Verify, failed(FailureClass::Retryable, Span::seconds(1)));
    assert!(!machine.state.may_install_again(&machine.rotation(id)));
    machine.ok(crate::command::RetryRotation { id });
    assert_eq!(machine.stage(id).step(), Some(Step::Install));
}

#[test]
fn a_run_that_became_due_during_a_restore_starts_after_the_confirmation() {
    let mut machine = at_level_6(alternating());
    restore_from_archive(&mut machine, false);
    machine.wait(Span::days(400));
    machine.ok(ConfirmRestore { reason: "checked".into() });
    machine.tick();
    assert!(machine.credential().rotation.is_some());
}

#[test]
fn a_rehearsal_tests_no_login_and_cannot_be_confirmed() {
    let mut machine = at_level_6(alternating());
    restore_from_archive(&mut machine, true);
    assert_eq!(machine.state.versions_due_for_login_check(None, machine.now).count(), 0);
    machine.refused(Code::InvalidRequest, ConfirmRestore { reason: "checked".into() });
}

#[test]
fn after_the_install_only_a_key_that_the_archive_lacks_waits_for_it() {
    for (strategy, is_issued) in [
        (single(), false),
        (single(), true),
        (alternating(), false),
        (overlapping(), false),
        (overlapping(), true),
    ] {
        let must_wait = is_issued && strategy.has_overlap();
        let mut machine = at_level_6(strategy);
        report(&mut machine, BackupStep::Started);
        let id = machine.trigger();
        machine.perform(id, &[Step::Prepare]);
        let point = machine.state.backup_point(1);
        report(&mut machine, BackupStep::FullStored { point, root_key: None, restarts_log: true });
        report(&mut machine, BackupStep::Failed("it is down".into()));
        assert_eq!(machine.state.archive_wait(Job::Rotation(id), Step::Install), ArchiveWait::UntilArchived);
        machine.perform(id, &[Step::Install]);
        let issued_at = is_issued.then_some(machine.now);
        machine.state.rotation.rotations.update(&id, |rotation| rotation.issued_at = issued_at);
        let waits = |step| machine.state.archive_wait(Job::Rotation(id), step) != ArchiveWait::Never;
        assert_eq!((waits(Step::Publish), waits(Step::Retire)), (must_wait, false));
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
    machine
        .state
        .resource
        .identities
        .put(pipeline.name.clone(), PutIdentity { api_access, ..pipeline.clone() });
    let before = backup(&mut machine);
    machine.ok(pipeline);
    machine.ok(identity("newer"));
    machine.state = restored(before, &mut machine);
    assert_eq!(finding_objects(&machine, Kind::PrivilegeGrown), ["identity/deployer"]);
}

#[test]
fn an_undo_does_not_lift_a_requirement_of_reviews() {
    let settings = [None, Some(false), Some(true)];
    for (before, after) in settings.into_iter().flat_map(|before| settings.map(|after| (before, after))) {
        let mut machine = at_level_6(single());
        let requires_review = |machine: &Machine| {
            machine.state.targets().values().all(|target| machine.state.requires_review(target))
        };
        machine.ok(PutTarget { requires_review: before, ..target("db") });
        let (earlier, was_required) = (machine.state.clone(), requires_review(&machine));
        machine.ok(PutTarget { requires_review: after, ..target("db") });
        let is_required = requires_review(&machine);
        let summary = machine.state.undo_declarations(&UndoParams {
            earlier: &earlier,
            before_removal: &Default::default(),
            reseal: &|_, request| Ok(request.sealed.clone()),
            by: "alice",
        });
        assert_eq!(requires_review(&machine), was_required || is_required, "{before:?} {after:?}");
        assert_eq!(summary.kept.len(), usize::from(is_required && !was_required), "{summary:?}");
    }
}

#[test]
fn each_restore_starts_a_newer_timeline_although_the_clock_has_not_advanced() {
    let mut machine = at_level_6(alternating());
    for _ in 0..3 {
        let before = backup(&mut machine);
        let previous = before.timeline_id();
        machine.state = restored(before, &mut machine);
        assert!(machine.state.timeline_id() > previous);
    }
}

#[test]
fn lost_temporary_users_are_reported_once_for_each_target() {
    let mut machine = at_level_6(alternating());
    let target = machine.credential().target.clone();
    for _ in 0..2 {
        machine.ok(crate::command::RecordLostUsers { target: target.clone() });
    }
    assert_eq!(finding_objects(&machine, Kind::GrantLeftover), [format!("target/{target}")]);
    let text = super::findings::findings_of(&machine, Kind::GrantLeftover).remove(0).text;
    assert!(text.contains("cannot check what they have changed") && !text.contains("2 times"), "{text}");
}

#[test]
fn a_restore_warns_that_pools_drop_a_lost_login() {
    let warns = |machine: &Machine, kind| {
        super::findings::findings_of(machine, kind).iter().any(|it| it.text.contains("connection pools"))
    };
    let mut machine = at_level_6(alternating());
    restore_from_archive(&mut machine, false);
    assert!(warns(&machine, Kind::RestoreUnconfirmed));
    machine.ok(ConfirmRestore { reason: "checked".into() });
    record_check(&mut machine, Liveness::Refused);
    assert!(warns(&machine, Kind::SecretLost));
}
