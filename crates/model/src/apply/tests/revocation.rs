//! Revocations: announced immediately, carried out first, and followed by a replacement if the reason needs one.

use super::machine::{
    START, adopt, begin, consumer, credential, failed, probed, revoke, still_live, unknown,
};
use super::{Machine, name};
use crate::{
    command::{AbortRotation, Command, CreateRevocation, FinishAttempt, LiftRevocation, PutCredential},
    feed::event::{EventKind, ReasonCode, RevocationSubject},
    level::Level,
    name::{RevocationId, RotationId},
    outcome::CommandEffect,
    process::{
        attempt::{FailureClass, Job, Liveness, Step},
        rotation::{RotationOrder, RotationStage},
    },
    refusal::Code,
    resource::credential::{Strategy, VersionState},
    time::Span,
};

const RETIREMENT: [Step; 3] = [Step::Retire, Step::Sever, Step::ProveRefused];
const REPLACEMENT: [Step; 4] = [Step::Prepare, Step::Install, Step::Verify, Step::Publish];

fn whole_credential() -> RevocationSubject {
    RevocationSubject::Credential(name("orders-db"))
}

fn version(number: u32) -> RevocationSubject {
    RevocationSubject::Version(name("orders-db"), number)
}

fn revoked(effect: CommandEffect) -> (RevocationId, Vec<u64>) {
    let CommandEffect::Revoked { id, revisions } = effect else { panic!("{effect:?}") };
    (id, revisions)
}

#[test]
fn a_compromised_credential_is_retired_first_and_then_replaced() {
    let mut machine = Machine::alternating();
    assert_eq!(
        revoked(machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise))),
        (RevocationId(1), vec![1])
    );
    assert_eq!((machine.version_state(1), machine.credential().current), (VersionState::Revoked, None));
    assert_eq!(machine.feed(), [EventKind::CredentialRevoked], "the event precedes any change at the target");
    assert_eq!(machine.event(1).deadline, START.plus(Span::minutes(5)));
    let id = RotationId(1);
    assert_eq!(machine.rotation(id).order, RotationOrder::RevokeFirst);
    assert_eq!(machine.run(id), [&RETIREMENT[..], &REPLACEMENT].concat());
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Settled, Some(2)));
    assert_eq!(machine.version_state(1), VersionState::Destroyed);
    assert_eq!(
        machine.feed(),
        [EventKind::CredentialRevoked, EventKind::CredentialRotated],
        "the revocation is announced once"
    );
}

#[test]
fn a_set_of_credentials_is_revoked_by_one_revocation() {
    let mut machine = Machine::alternating();
    machine.ok(credential("mail-db", Strategy::SingleUser { username: "mail".into() }));
    let set = |names: &[&str]| RevocationSubject::Credentials(names.iter().map(|it| name(it)).collect());
    machine.refused(Code::UnknownCredential, revoke(set(&["orders-db", "none"]), ReasonCode::KeyCompromise));
    let both = || revoke(set(&["mail-db", "orders-db"]), ReasonCode::KeyCompromise);
    assert_eq!(Command::from(both()).level(), Level::SECOND);
    let (id, revisions) = revoked(machine.ok(both()));
    assert_eq!(
        (machine.version_state(1), revisions),
        (VersionState::Revoked, vec![1]),
        "`mail-db` has no version yet"
    );
    assert_eq!(revoked(machine.ok(both())).0, id, "a repeat returns the same revocation");
}

#[test]
fn only_some_reason_codes_create_a_replacement() {
    for code in ReasonCode::ALL {
        if matches!(code, ReasonCode::Hold | ReasonCode::BreakGlassEnded) {
            continue;
        }
        let mut machine = Machine::alternating();
        machine.ok(revoke(whole_credential(), code));
        machine.run(RotationId(1));
        assert_eq!(machine.stage(RotationId(1)), RotationStage::Settled);
        let current = code.needs_replacement().then_some(2);
        assert_eq!(machine.credential().current, current, "{code:?}");
    }
}

#[test]
fn revoking_an_identity_revokes_all_its_credentials() {
    let mut machine = Machine::alternating();
    let other = Strategy::SingleUser { username: "other".into() };
    machine.ok(PutCredential { adopt: Some(adopt(&other)), ..credential("other-db", other) });
    let subject = RevocationSubject::Identity(name("orders"));
    let (id, revisions) = revoked(machine.ok(revoke(subject.clone(), ReasonCode::CessationOfOperation)));
    assert_eq!(revisions, [1, 2]);
    assert_eq!(machine.state.rotations().len(), 2);
    assert_eq!(revoked(machine.ok(revoke(subject, ReasonCode::CessationOfOperation))), (id, revisions));
    machine.run(RotationId(1));
    machine.run(RotationId(2));
    assert!(machine.state.credentials().values().all(|row| row.current.is_none() && row.rotation.is_none()));
}

#[test]
fn a_repeat_returns_the_same_revocation() {
    let mut machine = Machine::alternating();
    let first = revoked(machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise)));
    assert_eq!(revoked(machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise))), first);
    machine.refused(Code::NothingToRevoke, revoke(version(1), ReasonCode::KeyCompromise));
    assert_eq!(machine.feed().len(), 1);
}

#[test]
fn an_unknown_subject_or_invalid_input_is_refused() {
    let mut machine = Machine::alternating();
    let missing = RevocationSubject::Credential(name("nothing"));
    machine.refused(Code::UnknownCredential, revoke(missing, ReasonCode::KeyCompromise));
    machine.refused(Code::UnknownVersion, revoke(version(7), ReasonCode::KeyCompromise));
    let missing = RevocationSubject::Identity(name("nobody"));
    machine.refused(Code::UnknownIdentity, revoke(missing, ReasonCode::KeyCompromise));
    let without_reason =
        CreateRevocation { reason: "".into(), ..revoke(whole_credential(), ReasonCode::KeyCompromise) };
    machine.refused(Code::TextRequired, without_reason);
    machine.refused(Code::OutOfRange, revoke(whole_credential(), ReasonCode::BreakGlassEnded));
    let zero_deadline =
        CreateRevocation { ack_within: Span(0), ..revoke(whole_credential(), ReasonCode::KeyCompromise) };
    machine.refused(Code::OutOfRange, zero_deadline);
}

#[test]
fn revoking_the_credential_reorders_the_rotation_in_every_stage() {
    let all = [Step::Prepare, Step::Install, Step::Verify, Step::Publish, Step::Retire, Step::Sever];
    for done in 0..all.len() {
        for in_flight in [false, true] {
            let mut machine = Machine::alternating();
            let id = machine.trigger();
            machine.perform(id, &all[..done]);
            let fence = in_flight.then(|| machine.begin(Job::Rotation(id), all[done]));
            machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
            assert_eq!(machine.credential().rotation, Some(id), "the same rotation is reordered");
            assert_eq!(
                (machine.stage(id), machine.rotation(id).order),
                (RotationStage::Retire, RotationOrder::RevokeFirst)
            );
            if let Some(fence) = fence {
                let late =
                    FinishAttempt { job: Job::Rotation(id), fence, outcome: unknown(), begin_next_on: None };
                if all[done].has_side_effects() {
                    machine.refused(Code::NotYet, begin(Job::Rotation(id), Step::Retire));
                    machine.ok_by("node-1", late);
                    machine.wait_for_retry(id);
                } else {
                    machine.refused(Code::StaleAttempt, late);
                }
            }
            assert_eq!(machine.run(id), [&RETIREMENT[..], &REPLACEMENT].concat());
            let newest = machine.credential().current.unwrap();
            for version in machine.state.versions_of(&name("orders-db")) {
                let expected =
                    if version.number == newest { VersionState::Active } else { VersionState::Destroyed };
                assert_eq!(version.state, expected, "version {} after {done}", version.number);
            }
        }
    }
}

#[test]
fn revoking_the_old_version_keeps_the_candidate() {
    for done in 0..=REPLACEMENT.len() {
        let mut machine = Machine::alternating();
        machine.ok(consumer("edge", true));
        let id = machine.trigger();
        machine.perform(id, &REPLACEMENT[..done]);
        machine.ok(revoke(version(1), ReasonCode::KeyCompromise));
        assert_eq!(machine.run(id), [&RETIREMENT[..], &REPLACEMENT[done..]].concat());
        assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Settled, Some(2)));
    }
}

#[test]
fn revoking_the_candidate_leaves_the_old_version_working() {
    for done in 1..=REPLACEMENT.len() {
        let mut machine = Machine::alternating();
        machine.ok(consumer("edge", true));
        let id = machine.trigger();
        machine.perform(id, &REPLACEMENT[..done]);
        machine.ok(revoke(version(2), ReasonCode::KeyCompromise));
        assert_eq!(machine.rotation(id).retiring, [2]);
        assert_eq!(machine.run(id), [&RETIREMENT[..], &REPLACEMENT].concat());
        assert_eq!(
            (machine.version_state(2), machine.credential().current),
            (VersionState::Destroyed, Some(3))
        );
        assert_eq!(machine.stage(id), RotationStage::Drain, "the unrevoked old version drains normally");
        assert_eq!(
            (machine.version_state(1), machine.rotation(id).retiring.clone()),
            (VersionState::Tainted, vec![1])
        );
        machine.deliver("edge");
        machine.enforce("edge", machine.rotation(id).published_revision.unwrap());
        assert_eq!(machine.run(id), RETIREMENT);
        assert_eq!(
            (machine.stage(id), machine.version_state(1)),
            (RotationStage::Settled, VersionState::Destroyed)
        );
    }
}

#[test]
fn an_uncertain_install_is_probed_after_the_old_version_is_dead() {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare]);
    machine.attempt(Job::Rotation(id), Step::Install, unknown());
    machine.ok(revoke(version(1), ReasonCode::KeyCompromise));
    let rest = [Step::Probe, Step::Verify, Step::Publish];
    machine.wait_for_retry(id);
    assert_eq!(machine.run(id), [&RETIREMENT[..], &rest].concat());
}

#[test]
fn revoking_the_old_version_during_a_rollback_resumes_the_rotation() {
    for done in 1..=REPLACEMENT.len() {
        let mut machine = Machine::alternating();
        machine.ok(consumer("edge", true));
        let id = machine.trigger();
        machine.perform(id, &REPLACEMENT[..done]);
        machine.ok(AbortRotation { id, reason: "wrong day".into() });
        machine.attempt(Job::Rotation(id), Step::Rollback, failed(FailureClass::Unreachable, Span(0)));
        machine.ok(revoke(version(1), ReasonCode::KeyCompromise));
        assert_eq!(machine.credential().current, None, "the rollback may have removed the candidate");
        machine.wait_for_retry(id);
        machine.perform(id, &RETIREMENT);
        // The progress of the rollback is unknown, so the target is probed and the remaining steps are repeated.
        machine.attempt(Job::Rotation(id), Step::Probe, probed(Liveness::Refused));
        machine.wait_for_retry(id);
        assert_eq!(machine.run(id), REPLACEMENT[1..]);
        assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Settled, Some(2)));
    }
}

#[test]
fn withdrawing_the_privilege_during_replacement_leaves_no_live_version() {
    let mut machine = Machine::alternating();
    machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
    let id = RotationId(1);
    machine.perform(id, &RETIREMENT);
    machine.perform(id, &REPLACEMENT[..2]);
    machine.ok(revoke(whole_credential(), ReasonCode::PrivilegeWithdrawn));
    assert_eq!(machine.rotation(id).order, RotationOrder::RevokeOnly);
    assert_eq!(machine.run(id), RETIREMENT);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Settled, None));
    let mut machine = Machine::alternating();
    machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
    machine.perform(id, &RETIREMENT);
    machine.refused(Code::PastAbort, AbortRotation { id, reason: "no".into() });
}

#[test]
fn a_stronger_reason_before_the_repair_stops_the_repair() {
    let mut machine = Machine::alternating();
    let first = revoked(machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise)));
    machine.perform(RotationId(1), &[Step::Retire]);
    let second = revoked(machine.ok(revoke(whole_credential(), ReasonCode::PrivilegeWithdrawn)));
    assert_ne!(first.0, second.0, "a second revocation cancels the replacement");
    assert_eq!(second.1, first.1, "no further event is emitted");
    assert_eq!(machine.run(RotationId(1)), RETIREMENT[1..]);
    assert_eq!((machine.stage(RotationId(1)), machine.credential().current), (RotationStage::Settled, None));
}

#[test]
fn a_revoked_version_that_still_logs_in_is_retired_again() {
    let mut machine = Machine::alternating();
    machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
    let id = RotationId(1);
    machine.perform(id, &[Step::Retire, Step::Sever]);
    machine.attempt(Job::Rotation(id), Step::ProveRefused, still_live());
    machine.refused(Code::NotYet, begin(Job::Rotation(id), Step::Retire));
    machine.wait(Span::seconds(3));
    assert_eq!(machine.run(id), [&RETIREMENT[..], &REPLACEMENT].concat());
}

#[test]
fn retirement_waits_for_an_install_in_flight() {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare]);
    machine.begin(Job::Rotation(id), Step::Install);
    let deadline = machine.rotation(id).progress.attempt.unwrap().deadline;
    machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
    machine.refused(Code::NotYet, begin(Job::Rotation(id), Step::Retire));
    machine.wait_until(deadline);
    machine.begin(Job::Rotation(id), Step::Retire);
}

#[test]
fn retirement_waits_for_the_deadline_of_an_uncertain_install() {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare]);
    let fence = machine.begin(Job::Rotation(id), Step::Install);
    let deadline = machine.rotation(id).progress.attempt.unwrap().deadline;
    // As after a worker crash: its request may still reach the target.
    machine.finish(Job::Rotation(id), fence, unknown());
    for code in [ReasonCode::KeyCompromise, ReasonCode::CessationOfOperation] {
        machine.ok(revoke(whole_credential(), code));
        machine.refused(Code::NotYet, begin(Job::Rotation(id), Step::Retire));
    }
    machine.wait_until(deadline);
    machine.begin(Job::Rotation(id), Step::Retire);
}

#[test]
fn a_hold_and_its_lifting_emit_events_and_retire_nothing() {
    let mut machine = Machine::alternating();
    let (id, revisions) = revoked(machine.ok(revoke(whole_credential(), ReasonCode::Hold)));
    assert_eq!(revisions, [1]);
    assert!(machine.state.is_held(&name("orders-db"), 1));
    assert_eq!((machine.version_state(1), machine.credential().rotation), (VersionState::Active, None));
    assert_eq!(revoked(machine.ok(revoke(whole_credential(), ReasonCode::Hold))).0, id);
    let lift = LiftRevocation { id, reason: "all clear".into() };
    assert_eq!(revoked(machine.ok(lift.clone())), (id, vec![2]));
    assert!(!machine.state.is_held(&name("orders-db"), 1));
    assert_eq!(machine.feed(), [EventKind::CredentialRevoked, EventKind::HoldLifted]);
    machine.refused(Code::AlreadyLifted, lift);
    machine.refused(Code::UnknownRevocation, LiftRevocation { id: RevocationId(9), reason: "?".into() });
    assert_ne!(
        revoked(machine.ok(revoke(whole_credential(), ReasonCode::Hold))).0,
        id,
        "a new hold gets a new id"
    );
}

#[test]
fn a_hold_gives_way_to_a_final_revocation_which_cannot_be_lifted() {
    let mut machine = Machine::alternating();
    machine.ok(revoke(whole_credential(), ReasonCode::Hold));
    let (id, _) = revoked(machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise)));
    machine.refused(Code::NotAHold, LiftRevocation { id, reason: "all clear".into() });
    assert_eq!(machine.version_state(1), VersionState::Revoked);
}

#[test]
fn lifting_a_hold_emits_an_event_after_the_original_was_pruned() {
    let mut machine = Machine::alternating();
    let (id, revisions) = revoked(machine.ok(revoke(whole_credential(), ReasonCode::Hold)));
    machine.state.prune_event(revisions[0]);
    let (_, revisions) = revoked(machine.ok(LiftRevocation { id, reason: "all clear".into() }));
    assert_eq!(revisions, [2]);
}
