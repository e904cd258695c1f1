//! A version is revoked during a rotation, while one of the credential's stores keeps failing.

use super::{
    Machine,
    machine::{alternating, failed, overlapping, revoke, single},
    name,
    revert::failing_publication,
};
use crate::{
    command::AbortRotation,
    feed::event::{EventKind, ReasonCode, RevocationSubject},
    level::Level,
    name::RotationId,
    process::attempt::{FailureClass, Job, Step, StepFailure, StepOutcome},
    time::Span,
};

#[test]
fn the_replacement_of_a_new_version_that_applications_may_have_does_not_wait_for_a_store() {
    for strategy in [single(), overlapping(), alternating()] {
        for (level, params, is_published, is_needed) in [
            (Level::SIXTH, &[][..], true, true),
            (Level::SIXTH, &[][..], false, true),
            (Level::SIXTH, &[("consumer_auth", "store")][..], true, true),
            // Consumers still work with the old version, and the proxy would refuse the replacement.
            (Level::SIXTH, &[("consumer_auth", "store")][..], false, false),
            (Level::FIFTH, &[][..], true, true),
            (Level::FIFTH, &[][..], false, false),
        ] {
            let case = format!("{strategy:?}, {level:?}, {params:?}, {is_published}");
            let (mut machine, id) = failing_publication(strategy.clone(), level, params);
            if is_published {
                machine.perform(id, &[Step::Publish]);
            }
            assert!(!has_no_working_value(&machine, id), "{case}");
            revoke_and_run_until(&mut machine, id, 2, Step::Install);
            assert_eq!(has_no_working_value(&machine, id), is_needed, "{case}");

            machine.perform(id, &[Step::Install, Step::Verify]);
            machine.attempt(Job::Rotation(id), Step::Publish, failed(FailureClass::Unreachable, Span(0)));
            assert_eq!(machine.credential().current, Some(if is_needed { 3 } else { 1 }), "{case}");
            assert_eq!(has_no_working_value(&machine, id), is_needed, "{case}");

            let before = count_announcements(&machine);
            machine.wait_for_retry(id);
            machine.perform(id, &[Step::Publish]);
            let is_announced = level == Level::SIXTH || !is_needed;
            assert_eq!(count_announcements(&machine) - before, usize::from(is_announced), "{case}");
        }
    }
}

#[test]
fn the_replacement_of_an_aborted_password_waits_for_a_store_only_if_the_old_one_is_back() {
    for is_restored in [false, true] {
        let (mut machine, id) = failing_publication(single(), Level::SIXTH, &[]);
        machine.ok(AbortRotation { id, reason: "errors".into() });
        if is_restored {
            machine.wait_for_retry(id);
            let failure = StepFailure {
                is_at_store: true,
                ..StepFailure::new(FailureClass::Unreachable, "it is down".into())
            };
            let outcome = StepOutcome::Failed { failure, retry_after: Span(0) };
            machine.attempt(Job::Rotation(id), Step::Rollback, outcome);
        }
        revoke_and_run_until(&mut machine, id, 2, Step::Install);
        assert_eq!(has_no_working_value(&machine, id), !is_restored);
    }
}

#[test]
fn a_password_is_announced_again_for_a_store_although_the_old_one_was_revoked_meanwhile() {
    let (mut machine, id) = failing_publication(single(), Level::SIXTH, &[]);
    revoke_and_run_until(&mut machine, id, 1, Step::Publish);
    machine.perform(id, &[Step::Publish]);
    assert_eq!(count_announcements(&machine), 2);
}

fn revoke_and_run_until(machine: &mut Machine, id: RotationId, version: u32, wanted: Step) {
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), version), ReasonCode::KeyCompromise));
    for _ in 0..10 {
        machine.wait_for_retry(id);
        let (step, _) = machine.state.pending_step(Job::Rotation(id)).unwrap();
        if step == wanted {
            return;
        }
        machine.perform(id, &[step]);
    }
    panic!("the rotation does not reach {wanted:?}");
}

fn has_no_working_value(machine: &Machine, id: RotationId) -> bool {
    machine.state.has_no_working_value(&machine.rotation(id))
}

fn count_announcements(machine: &Machine) -> usize {
    machine.feed().into_iter().filter(|kind| *kind == EventKind::CredentialRotated).count()
}
