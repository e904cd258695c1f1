//! Rotations from start to end, including aborts, drains and pruning.

mod gates;
mod holds;

use super::{
    Machine,
    machine::{
        START, alternating, begin, consumer, credential, failed, overlapping, prepared_for, schedule, single,
        still_live, unknown,
    },
    name,
};
use crate::{
    caps,
    command::{
        AbortRotation, Command, FinishAttempt, PutConsumer, PutSchedule, RemoveConsumer, RemoveCredential,
        RemoveSchedule, RetryRotation, TriggerSchedule, WaiveReceipt,
    },
    feed::event::EventKind,
    level::Level,
    name::RotationId,
    outcome::CommandEffect,
    process::{
        attempt::{FailureClass, Job, Step, StepOutcome},
        rotation::RotationStage,
    },
    refusal::Code,
    resource::{
        credential::{Strategy, VersionState},
        schedule::{OverlapEndAction, RotationPolicy},
    },
    time::Span,
};

const TO_PUBLISH: [Step; 4] = [Step::Prepare, Step::Install, Step::Verify, Step::Publish];
const TO_PROOF: [Step; 3] = [Step::Retire, Step::Sever, Step::ProveRefused];

fn abort(id: RotationId) -> AbortRotation {
    AbortRotation { id, reason: "wrong day".into() }
}

#[test]
fn every_strategy_rotates_through_all_stages_and_proves_the_old_version_dead() {
    for (strategy, user) in [(single(), "orders"), (alternating(), "orders_b"), (overlapping(), "orders")] {
        let mut machine = Machine::with_credential(strategy);
        let id = machine.trigger();
        assert_eq!(machine.rotation(id).from, Some(1));
        assert_eq!(machine.run(id), [&TO_PUBLISH[..], &TO_PROOF].concat(), "nobody has to acknowledge");
        let rotation = machine.rotation(id);
        assert_eq!((rotation.stage, rotation.ended), (RotationStage::Settled, Some(START)));
        assert_eq!(machine.credential().current, Some(2));
        assert_eq!(machine.credential().rotation, None);
        let (old, new) = (machine.version(1), machine.version(2));
        assert_eq!((old.state, old.sealed, old.refused), (VersionState::Destroyed, None, Some(START)));
        assert_eq!(
            (new.state, new.verified, new.principal.as_str()),
            (VersionState::Active, Some(START), user)
        );
        assert_eq!(machine.feed(), [EventKind::CredentialRotated, EventKind::CredentialRevoked]);
        assert_eq!(old.revoked_revision, Some(2));
    }
}

#[test]
fn alternating_users_come_back_after_two_rotations() {
    let mut machine = Machine::alternating();
    for (number, user) in [(2, "orders_b"), (3, "orders_a"), (4, "orders_b")] {
        let id = machine.trigger();
        machine.run(id);
        assert_eq!(machine.version(number).principal, user);
    }
}

#[test]
fn a_first_rotation_has_nothing_to_drain_or_retire() {
    for strategy in [single(), alternating(), overlapping()] {
        let mut machine = without_version(strategy);
        let id = machine.trigger();
        assert_eq!(machine.run(id), TO_PUBLISH);
        assert_eq!((machine.credential().current, machine.stage(id)), (Some(1), RotationStage::Settled));
    }
}

fn without_version(strategy: Strategy) -> Machine {
    let mut machine = Machine::with_target();
    machine.ok(credential("orders-db", strategy));
    machine.ok(schedule("nightly", "orders-db"));
    machine
}

#[test]
fn a_first_rotation_can_be_aborted_in_every_stage() {
    for done in 0..TO_PUBLISH.len() {
        let mut machine = without_version(alternating());
        let id = machine.trigger();
        machine.perform(id, &TO_PUBLISH[..done]);
        machine.ok(abort(id));
        machine.run(id);
        assert_eq!(machine.stage(id), RotationStage::Aborted);
        assert_eq!(machine.credential().current, None);
    }
}

#[test]
fn the_old_version_lives_until_the_new_one_is_verified_and_published() {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    for step in TO_PUBLISH {
        assert_eq!(machine.version_state(1), VersionState::Active);
        machine.perform(id, &[step]);
    }
    assert_eq!(machine.version_state(1), VersionState::Tainted);
    machine.perform(id, &[Step::Retire]);
    assert_eq!(machine.version_state(1), VersionState::Revoked);
}

#[test]
fn only_one_rotation_of_a_credential_is_under_way() {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    machine.refused(Code::RotationInFlight, TriggerSchedule { name: name("nightly") });
    machine.refused(Code::InUse, RemoveCredential { name: name("orders-db") });
    machine.run(id);
    assert_eq!(machine.trigger(), RotationId(2));
}

#[test]
fn attempts_run_one_at_a_time_in_order_with_increasing_fences() {
    let mut machine = Machine::alternating();
    let job = Job::Rotation(machine.trigger());
    machine.refused(Code::WrongStep, begin(job, Step::Install));
    let first = machine.begin(job, Step::Prepare);
    machine.refused(Code::AttemptInFlight, begin(job, Step::Prepare));
    let outcome = prepared_for("orders_b");
    machine.refused(
        Code::StaleAttempt,
        FinishAttempt { job, fence: first + 1, outcome: outcome.clone(), begin_next_on: None },
    );
    machine.refused(
        Code::OutcomeMismatch,
        FinishAttempt { job, fence: first, outcome: still_live(), begin_next_on: None },
    );
    let foreign = FinishAttempt { job, fence: first, outcome: prepared_for("orders_a"), begin_next_on: None };
    machine.refused(Code::OutcomeMismatch, foreign);
    machine.finish(job, first, outcome.clone());
    machine.refused(Code::StaleAttempt, FinishAttempt { job, fence: first, outcome, begin_next_on: None });
    assert!(machine.begin(job, Step::Install) > first);
    machine.refused(Code::UnknownRotation, begin(Job::Rotation(RotationId(77)), Step::Prepare));
}

#[test]
fn an_abort_before_prepare_needs_no_rollback() {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    machine.begin(Job::Rotation(id), Step::Prepare);
    machine.ok(abort(id));
    assert_eq!((machine.stage(id), machine.credential().rotation), (RotationStage::Aborted, None));
    machine.refused(Code::RotationEnded, abort(id));
}

#[test]
fn an_abort_before_publication_leaves_the_old_version_as_it_was() {
    for done in 1..TO_PUBLISH.len() {
        let mut machine = Machine::alternating();
        let id = machine.trigger();
        machine.perform(id, &TO_PUBLISH[..done]);
        machine.ok(abort(id));
        assert_eq!(machine.ok(abort(id)), CommandEffect::Unchanged);
        assert_eq!(machine.run(id), [Step::Rollback]);
        assert_eq!(machine.stage(id), RotationStage::Aborted);
        assert_eq!(
            (machine.version_state(1), machine.version_state(2)),
            (VersionState::Active, VersionState::Destroyed)
        );
        assert_eq!((machine.credential().current, machine.feed().len()), (Some(1), 0));
        assert_eq!(machine.version(2).sealed, None);
    }
}

#[test]
fn an_abort_after_publication_tells_consumers_to_go_back() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("edge", true));
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    assert_eq!(machine.stage(id), RotationStage::Drain);
    machine.ok(abort(id));
    machine.perform(id, &[Step::Rollback]);
    assert_eq!(machine.stage(id), RotationStage::Aborted);
    assert_eq!(
        (machine.version_state(1), machine.version_state(2)),
        (VersionState::Active, VersionState::Destroyed)
    );
    assert_eq!(machine.credential().current, Some(1));
    let announced =
        [EventKind::CredentialRotated, EventKind::CredentialRevoked, EventKind::CredentialRestored];
    assert_eq!(machine.feed(), announced);
}

#[test]
fn a_rotation_cannot_be_aborted_once_retirement_begins() {
    for done in 0..TO_PROOF.len() {
        let mut machine = Machine::alternating();
        let id = machine.trigger();
        machine.perform(id, &TO_PUBLISH);
        machine.perform(id, &TO_PROOF[..done]);
        machine.refused(Code::PastAbort, abort(id));
        machine.attempt(Job::Rotation(id), TO_PROOF[done], failed(FailureClass::Permanent, Span(0)));
        assert_eq!(machine.stage(id), RotationStage::Quarantined);
        machine.refused(Code::PastAbort, abort(id));
    }
}

#[test]
fn a_rollback_waits_for_the_outcome_or_deadline_of_a_cancelled_install() {
    let certain = StepOutcome::Done { note: String::new() };
    let in_doubt = [unknown(), failed(FailureClass::Unreachable, Span(0))];
    for (outcome, is_over) in [(certain, true)].into_iter().chain(in_doubt.map(|outcome| (outcome, false))) {
        let mut machine = Machine::alternating();
        let id = machine.trigger();
        let job = Job::Rotation(id);
        machine.perform(id, &[Step::Prepare]);
        let fence = machine.begin(job, Step::Install);
        let deadline = machine.rotation(id).progress.attempt.unwrap().deadline;
        machine.ok(abort(id));
        machine.refused(Code::NotYet, begin(job, Step::Rollback));
        let late = FinishAttempt { job, fence, outcome, begin_next_on: None };
        machine.refused(Code::StaleAttempt, FinishAttempt { fence: fence - 1, ..late.clone() });
        machine.ok_by("node-1", late.clone());
        assert_eq!(machine.stage(id), RotationStage::Rollback, "the cancelled attempt's outcome is ignored");
        if !is_over {
            machine.refused(Code::NotYet, begin(job, Step::Rollback));
            machine.wait_until(deadline);
        }
        let rollback = machine.begin(job, Step::Rollback);
        machine.refused(Code::StaleAttempt, late);
        machine.finish(job, rollback, StepOutcome::Done { note: String::new() });
        assert_eq!(machine.stage(id), RotationStage::Aborted);
    }
}

#[test]
fn draining_ends_when_every_required_consumer_has_enforced() {
    let mut machine = Machine::alternating();
    for (consumer_name, required) in [("edge", true), ("core", true), ("curious", false)] {
        machine.ok(consumer(consumer_name, required));
    }
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    machine.deliver("edge");
    machine.deliver("core");
    machine.enforce("edge", 1);
    assert_eq!((machine.stage(id), machine.version_state(1)), (RotationStage::Drain, VersionState::Tainted));
    machine.send_receipt("core", crate::command::Receipt::Received, &[(1, 1)]);
    assert_eq!(machine.stage(id), RotationStage::Drain, "receipt is not enforcement");
    machine.enforce("core", 1);
    assert_eq!(machine.stage(id), RotationStage::Retire);
    assert_eq!(machine.audit_count("rotation.drain"), 1);
}

fn draining(on_overlap_end: OverlapEndAction) -> (Machine, RotationId) {
    let mut machine = Machine::alternating();
    machine.ok(consumer("edge", true));
    let put = schedule("nightly", "orders-db");
    let policy = RotationPolicy { on_overlap_end, ..put.policy.clone() };
    machine.ok(PutSchedule { policy, ..put });
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    (machine, id)
}

#[test]
fn an_overlap_begins_again_when_a_restore_that_has_withheld_the_new_value_is_confirmed() {
    for policy in [OverlapEndAction::Retire, OverlapEndAction::Hold, OverlapEndAction::Abort] {
        let (mut machine, id) = draining(policy);
        machine.ok(crate::command::RaiseLevel { to: Level::SIXTH });
        let (head, backup_at) = (machine.state.ledger_head(), machine.now);
        machine.ok(crate::restore::RecordRestore {
            backup_at,
            backup: head,
            ledger: head,
            accepted_loss: None,
            is_from_archive: true,
            is_rehearsal: false,
        });
        machine.wait(Span::hours(2));
        machine.ok(crate::restore::ConfirmRestore { reason: "checked".into() });
        machine.tick();
        let deadline = machine.now.plus(Span::hours(1));
        assert_eq!(
            (machine.stage(id), machine.rotation(id).drain_until),
            (RotationStage::Drain, Some(deadline))
        );
    }
}

#[test]
fn without_receipts_the_policy_decides_at_the_end_of_the_overlap() {
    for (policy, stage) in [
        (OverlapEndAction::Retire, RotationStage::Retire),
        (OverlapEndAction::Hold, RotationStage::Quarantined),
        (OverlapEndAction::Abort, RotationStage::Rollback),
    ] {
        let (mut machine, id) = draining(policy);
        machine.wait(Span(Span::hours(1).0 - 1));
        assert_eq!(machine.stage(id), RotationStage::Drain);
        assert!(machine.state.next_due().unwrap() <= machine.now.plus(Span(1)));
        machine.wait(Span(1));
        assert_eq!(machine.stage(id), stage);
        machine.run(id);
        let current = if policy == OverlapEndAction::Abort { 1 } else { 2 };
        assert_eq!(machine.credential().current, Some(current));
    }
}

#[test]
fn a_held_rotation_can_be_retried_or_aborted() {
    let (mut machine, id) = draining(OverlapEndAction::Hold);
    machine.wait(Span::hours(1));
    machine.ok(RetryRotation { id });
    assert_eq!(machine.stage(id), RotationStage::Drain);
    assert_eq!(machine.rotation(id).drain_until, Some(machine.now.plus(Span::hours(1))));
    machine.wait(Span::hours(1));
    machine.ok(abort(id));
    machine.run(id);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Aborted, Some(1)));
}

#[test]
fn a_waiver_a_removal_or_a_change_of_the_last_consumer_ends_the_wait() {
    let ends: [fn(&mut Machine); 3] = [
        |machine| {
            let waiver = WaiveReceipt {
                consumer: name("edge"),
                revision: 1,
                reason: "decommissioned".into(),
                lasts: Span(0),
            };
            assert_eq!(machine.ok(waiver.clone()), CommandEffect::Changed);
            assert_eq!(machine.ok(waiver), CommandEffect::Unchanged);
        },
        |machine| drop(machine.ok(RemoveConsumer { name: name("edge") })),
        |machine| drop(machine.ok(PutConsumer { required: false, ..consumer("edge", true) })),
    ];
    for end in ends {
        let (mut machine, id) = draining(OverlapEndAction::Hold);
        end(&mut machine);
        assert_eq!(machine.stage(id), RotationStage::Retire);
    }
}

#[test]
fn a_consumer_added_during_the_drain_is_not_awaited() {
    let (mut machine, id) = draining(OverlapEndAction::Hold);
    machine.ok(consumer("late", true));
    machine.deliver("edge");
    machine.enforce("edge", 1);
    assert_eq!(machine.stage(id), RotationStage::Retire);
}

#[test]
fn an_old_version_that_still_logs_in_is_retired_again_until_the_attempts_are_used_up() {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    let job = Job::Rotation(id);
    machine.perform(id, &TO_PUBLISH);
    for round in 1..=3 {
        machine.perform(id, &[Step::Retire, Step::Sever]);
        machine.attempt(job, Step::ProveRefused, still_live());
        assert_eq!(machine.rotation(id).failed_retirements, round);
        machine.refused(if round < 3 { Code::NotYet } else { Code::WrongStep }, begin(job, Step::Retire));
        machine.wait(Span::seconds(3));
    }
    assert_eq!(
        (machine.stage(id), machine.version_state(1)),
        (RotationStage::Quarantined, VersionState::Revoked)
    );
    machine.ok(RetryRotation { id });
    assert_eq!(machine.run(id), TO_PROOF);
    assert_eq!(machine.stage(id), RotationStage::Settled);
}

#[test]
fn only_the_newest_finished_rotations_are_kept() {
    let mut machine = Machine::alternating();
    let rounds = u64::try_from(caps::MAX_ENDED_ROTATIONS).unwrap() + 3;
    for _ in 0..rounds {
        let id = machine.trigger();
        machine.run(id);
    }
    let kept: Vec<u64> = machine.state.rotations().values().map(|row| row.id.0).collect();
    assert_eq!(kept, (4..=rounds).collect::<Vec<_>>());
}

#[test]
fn a_credential_can_be_removed_once_no_version_is_live() {
    let mut machine = Machine::alternating();
    machine.refused(Code::InUse, RemoveCredential { name: name("orders-db") });
    let subject = crate::feed::event::RevocationSubject::Credential(name("orders-db"));
    let code = crate::feed::event::ReasonCode::CessationOfOperation;
    machine.ok(super::machine::revoke(subject, code));
    machine.run(RotationId(1));
    machine.refused(Code::InUse, RemoveCredential { name: name("orders-db") });
    machine.ok(RemoveSchedule { name: name("nightly") });
    machine.ok(RemoveCredential { name: name("orders-db") });
    machine.ok(credential("orders-db", single()));
    assert_eq!(machine.state.next_version(&name("orders-db")), 2, "numbers are never used twice");
}

#[test]
fn a_value_issued_by_the_target_is_recorded_at_install() {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    let job = Job::Rotation(id);
    let StepOutcome::Prepared { principal, sealed } = machine.prepared(id) else { panic!("a candidate") };
    let fence = machine.begin(job, Step::Prepare);
    machine.finish(job, fence, StepOutcome::Reserved { principal, foreign_keys: Vec::new() });
    let candidate = |machine: &Machine| {
        let to = machine.rotation(id).to.unwrap();
        machine.state.versions().get(&(name("orders-db"), to)).unwrap().clone()
    };
    assert_eq!((candidate(&machine).state, candidate(&machine).sealed), (VersionState::Prepared, None));
    let fence = machine.begin(job, Step::Install);
    let issued = StepOutcome::Issued {
        principal: "key-7".into(),
        sealed: sealed.clone(),
        expires: None,
        deleted_keys: Vec::new(),
    };
    assert_eq!(
        Command::from(FinishAttempt { job, fence, outcome: issued.clone(), begin_next_on: None }).level(),
        Level::SECOND
    );
    machine.finish(job, fence, issued);
    assert_eq!((candidate(&machine).principal.as_str(), candidate(&machine).sealed), ("key-7", Some(sealed)));
    assert_eq!(machine.rotation(id).stage, RotationStage::Verify);
}

#[test]
fn a_refused_abort_does_not_call_a_working_version_ended() {
    let mut machine = Machine::alternating();
    machine.ok(crate::command::RaiseLevel { to: Level::SIXTH });
    let first = machine.trigger();
    machine.perform(first, &TO_PUBLISH);
    let id = machine.trigger();
    let refusal = machine.send("alice", AbortRotation { id, reason: "not today".into() }).unwrap_err();
    assert_eq!(refusal.code, Code::PastAbort);
    assert!(refusal.to_string().contains("has to end the previous rotation's old version"), "{refusal}");
}
