//! A store must not keep handing out a version that the target refuses while the previous one works.

use super::machine::{Machine, alternating, consumer, credential, failed, name, revoke, schedule};
use crate::{
    command::{PutCredential, PutStore, RaiseLevel, ReportDelivery},
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::RotationId,
    process::{
        attempt::{FailureClass, Job, KeepReason, Step, StepFailure, StepOutcome},
        rotation::RotationStage,
    },
    resource::{credential::SecretPlacement, schedule::OverlapEndAction},
    time::Span,
};

const OVERLAP: Span = Span::hours(1);

/// A rotation from version 1 to 2 whose next step is `step`.
fn rotation_before(step: Step, has_store: bool) -> (Machine, RotationId) {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::SIXTH });
    if has_store {
        machine.ok(PutStore { name: name("kv"), kind: "vault".into(), params: [].into(), access: None });
        let stores = vec![SecretPlacement { store: name("kv"), path: "orders".into(), keys: [].into() }];
        machine.ok(PutCredential { stores, ..credential("orders-db", alternating()) });
    }
    let mut nightly = schedule("nightly", "orders-db");
    (nightly.policy.on_overlap_end, nightly.policy.overlap_max) = (OverlapEndAction::Retire, OVERLAP);
    machine.ok(nightly);
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
    if step == Step::Retire {
        machine.wait(OVERLAP);
    }
    (machine, id)
}

fn kept(reason: KeepReason) -> StepOutcome {
    let failure = StepFailure::new(FailureClass::RejectedByTarget, "the old login is kept".into());
    StepOutcome::Failed { failure: StepFailure { kept: Some(reason), ..failure }, retry_after: Span(0) }
}

fn attempt_all(machine: &mut Machine, id: RotationId, step: Step, outcomes: &[&StepOutcome]) {
    for outcome in outcomes {
        machine.wait_for_retry(id);
        machine.attempt(Job::Rotation(id), step, (*outcome).clone());
    }
}

#[test]
fn a_rotation_with_stores_rolls_back_after_two_refusals_in_a_row() {
    let (refused, unconfirmed) = (kept(KeepReason::NewValueRefused), kept(KeepReason::Unconfirmed));
    let other_rights = kept(KeepReason::OtherRights);
    let histories: [(&[&StepOutcome], bool); 5] = [
        (&[&refused], false),
        (&[&refused, &refused], true),
        (&[&refused, &unconfirmed, &refused], false),
        (&[&unconfirmed, &refused, &refused], true),
        (&[&other_rights, &other_rights], false),
    ];
    for step in [Step::Watch, Step::Retire] {
        for has_store in [false, true] {
            for (outcomes, is_refused) in histories {
                let (mut machine, id) = rotation_before(step, has_store);
                attempt_all(&mut machine, id, step, outcomes);
                let rolls_back = machine.stage(id) == RotationStage::Rollback;
                assert_eq!(rolls_back, has_store && is_refused, "{step:?}, {has_store}, {outcomes:?}");
                if !rolls_back {
                    continue;
                }
                machine.perform(id, &[Step::Rollback]);
                assert_eq!(machine.credential().current, Some(1));
                machine.wait(OVERLAP);
                machine.run(id);
                assert_eq!(machine.stage(id), RotationStage::Aborted);
                assert!(machine.version_state(1).is_live() && !machine.version_state(2).is_live());
                let finding =
                    machine.state.recorded_finding(Kind::StoreOutdated, "credential/orders-db/refused");
                assert!(finding.unwrap().text.describe().contains("rolled the rotation back"));
            }
        }
    }
}

#[test]
fn the_new_version_of_a_store_or_a_binding_is_tested_during_the_overlap() {
    for (has_store, has_binding) in [(false, false), (true, false), (false, true)] {
        let (mut machine, id) = rotation_before(Step::Watch, has_store);
        machine.ok(consumer("edge", true));
        machine.ok(ReportDelivery {
            consumer: name("edge"),
            instance: String::new(),
            credential: name("orders-db"),
            problem: String::new(),
            is_locked_out: false,
            confirms_overlap: has_binding,
        });
        let due = [9, 10].map(|minutes| {
            let at = machine.now.plus(Span::minutes(minutes));
            machine.state.versions_due_for_login_check(None, at).any(|version| version.number == 2)
        });
        assert_eq!(due, [false, has_store || has_binding]);
        let refused = kept(KeepReason::NewValueRefused);
        attempt_all(&mut machine, id, Step::Watch, &[&refused, &refused]);
        assert_eq!(machine.stage(id) == RotationStage::Rollback, has_store || has_binding);
    }
}

#[test]
fn a_refusal_that_may_have_revived_a_revoked_password_is_left_to_a_person() {
    let (mut machine, id) = rotation_before(Step::Watch, true);
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
    machine.run(id);
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
    let refused = kept(KeepReason::NewValueRefused);
    attempt_all(&mut machine, id, Step::Watch, &[&refused, &refused]);
    assert_eq!(machine.stage(id), RotationStage::Drain);
}

#[test]
fn a_refusal_does_not_bring_back_a_version_that_may_be_ended_or_is_on_hold() {
    let refused = kept(KeepReason::NewValueRefused);
    let (mut machine, id) = rotation_before(Step::Retire, true);
    attempt_all(
        &mut machine,
        id,
        Step::Retire,
        &[&failed(FailureClass::Retryable, Span(0)), &refused, &refused],
    );
    assert_eq!(machine.stage(id), RotationStage::Retire);

    let (mut machine, id) = rotation_before(Step::Watch, true);
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Hold));
    attempt_all(&mut machine, id, Step::Watch, &[&refused, &refused]);
    assert_eq!(machine.stage(id), RotationStage::Drain);
}
