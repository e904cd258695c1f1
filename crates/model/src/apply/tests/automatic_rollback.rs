//! Revolve must not keep handing out a version that does not work while the previous one does.

use super::{
    evidence::check_of_second_version,
    findings::findings_of,
    incident::report,
    instances::Rollout,
    machine::{Machine, alternating, consumer, credential, failed, name, revoke, schedule},
    overlap_watch::{acknowledge, idle, in_overlap_of, in_use, watch_for, with_store},
};
use crate::{
    command::{
        AbortRotation, PutCredential, PutStore, RaiseLevel, RecordDeparture, RecordSecretRead,
        ReportDelivery, WaiveReceipt,
    },
    features::leaks::fingerprint::LeakSubject,
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::RotationId,
    process::{
        attempt::{FailureClass, Job, KeepReason, Liveness, Step, StepFailure, StepOutcome, UnfinishedStep},
        rotation::RotationStage,
    },
    resource::{
        credential::{LeakAction, SecretPlacement},
        schedule::OverlapEndAction,
    },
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

fn binding_report(fails_with_value: bool) -> ReportDelivery {
    ReportDelivery {
        consumer: name("edge"),
        instance: String::new(),
        credential: name("orders-db"),
        problem: String::new(),
        is_locked_out: false,
        confirms_overlap: true,
        fails_with_value,
    }
}

fn attempt_all(machine: &mut Machine, id: RotationId, step: Step, outcomes: &[&StepOutcome]) {
    for outcome in outcomes {
        machine.wait_for_retry(id);
        machine.attempt(Job::Rotation(id), step, (*outcome).clone());
    }
}

#[test]
fn a_rotation_rolls_back_after_two_refusals_in_a_row() {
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
                assert_eq!(rolls_back, is_refused, "{step:?}, {has_store}, {outcomes:?}");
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
                    machine.state.recorded_finding(Kind::RolloutHalted, "credential/orders-db/rollback");
                assert!(finding.unwrap().text.describe().contains("started a rollback"));
            }
        }
    }
}

#[test]
fn a_refusal_that_only_login_checks_see_rolls_back_once_it_has_lasted() {
    use Liveness::{Absent, Live, Refused, Unknown};
    let histories: [(&[Liveness], bool); 5] = [
        (&[Refused], false),
        (&[Refused, Refused], true),
        (&[Live, Absent, Absent], true),
        (&[Refused, Live, Refused], false),
        (&[Unknown, Refused], false),
    ];
    for (tests, rolls_back) in histories {
        let (machine, id) = rotation_before(Step::Watch, false);
        assert_eq!(rolls_back_after(&mut Rollout { machine, id }, tests), rolls_back, "{tests:?}");
    }

    let (mut machine, id) = rotation_before(Step::Watch, false);
    for _ in 0..2 {
        machine.wait(Span::minutes(1));
        machine.ok_by("system", check_of_second_version(Refused));
    }
    assert_eq!(machine.stage(id), RotationStage::Drain, "a person has repeated the check");
}

#[test]
fn other_rights_alone_never_roll_back() {
    let (mut machine, id) = rotation_before(Step::Retire, false);
    for minutes in [0, 9, 2] {
        machine.wait(Span::minutes(minutes));
        attempt_all(&mut machine, id, Step::Retire, &[&kept(KeepReason::OtherRights)]);
        assert_eq!(machine.stage(id), RotationStage::Retire, "{minutes}");
    }
}

#[test]
fn the_test_that_starts_a_rollback_is_due_as_soon_as_the_tolerated_time_is_over() {
    for (ack_within, tolerated) in [(Span::seconds(5), 5), (Span::minutes(7), 7), (Span::hours(1), 10)] {
        let (mut machine, mut nightly) = (Machine::alternating(), schedule("nightly", "orders-db"));
        nightly.policy.ack_within = ack_within;
        machine.ok(nightly);
        let mut rollout = Rollout::start_with(machine, Level::NEWEST, 0, &[]);
        rollout.fail("");
        let Rollout { mut machine, id } = rollout;
        for (minutes, is_due) in [(tolerated - 1, false), (1, true)] {
            machine.wait(Span::minutes(minutes));
            assert_eq!(machine.state.has_new_login_to_retest(machine.now), is_due, "{tolerated}");
            machine.ok_by("system", check_of_second_version(Liveness::Live));
            assert_eq!(machine.stage(id) == RotationStage::Rollback, is_due, "{tolerated}");
        }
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

/// What the consumer `edge` reports about the new version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    InstanceFails,
    InstanceRecovers,
    ReplicaWorks,
    ConsumerIsWaived,
    BindingFails,
    BindingRecovers,
    BindingStalls,
}

#[test]
fn a_failure_that_lasts_rolls_a_rotation_back() {
    use Trouble::{
        BindingFails, BindingRecovers, BindingStalls, ConsumerIsWaived, InstanceFails, InstanceRecovers,
        ReplicaWorks,
    };
    let target_is_down = failed(FailureClass::Unreachable, Span::minutes(1));
    for trouble in [
        InstanceFails,
        InstanceRecovers,
        ReplicaWorks,
        ConsumerIsWaived,
        BindingFails,
        BindingRecovers,
        BindingStalls,
    ] {
        for (has_store, is_target_up) in [(true, true), (true, false), (false, true)] {
            let case = format!("{trouble:?}, store: {has_store}, target up: {is_target_up}");
            let mut machine = with_store(OVERLAP, Span(0), Level::NEWEST, OverlapEndAction::Hold);
            if !has_store {
                machine.ok(credential("orders-db", alternating()));
            }
            let is_binding = matches!(trouble, BindingFails | BindingRecovers | BindingStalls);
            let (instance, running) = if is_binding { ("", &[][..]) } else { ("a", &["a", "b"][..]) };
            let mut rollout = Rollout::start_with(machine, Level::NEWEST, 0, running);
            let (id, outcome) = (rollout.id, if is_target_up { in_use() } else { target_is_down.clone() });
            watch_for(&mut rollout.machine, id, Span::minutes(20), &outcome);
            rollout.fail(instance);
            if is_binding {
                let problem = "exited with 1".into();
                rollout.machine.ok(ReportDelivery { problem, ..binding_report(trouble != BindingStalls) });
            }
            watch_for(&mut rollout.machine, id, Span::minutes(9), &outcome);
            assert_eq!(rollout.machine.stage(id), RotationStage::Drain, "{case}");
            let is_planned = is_target_up && trouble != BindingStalls;
            assert_eq!(rollout.halted()[0].contains("rolls the rotation back"), is_planned, "{case}");
            match trouble {
                InstanceRecovers => rollout.enforce(instance),
                ReplicaWorks => {
                    rollout.connect("b");
                    rollout.enforce("b");
                }
                ConsumerIsWaived => {
                    let (revision, reason) = (rollout.revision(), "not needed".into());
                    rollout.machine.ok(WaiveReceipt {
                        consumer: name("edge"),
                        revision,
                        reason,
                        lasts: Span(0),
                    });
                    rollout.fail(instance);
                }
                BindingRecovers => drop(rollout.machine.ok(binding_report(false))),
                InstanceFails | BindingFails | BindingStalls => {}
            }
            for _ in 0..3 {
                running.iter().for_each(|instance| rollout.connect(instance));
                watch_for(&mut rollout.machine, id, Span::minutes(1), &outcome);
            }
            let rolls_back = is_planned && matches!(trouble, InstanceFails | BindingFails);
            assert_eq!(rollout.machine.stage(id) == RotationStage::Rollback, rolls_back, "{case}");
            if rolls_back {
                assert!(rollout.halted()[0].contains("The consumer reported: exited with 1"), "{case}");
                rollout.machine.perform(id, &[Step::Rollback]);
                assert_eq!(rollout.machine.credential().current, Some(1));
                assert!(rollout.machine.version_state(2).is_live(), "readers may have the new version");
            }
        }
    }
}

#[test]
fn a_failure_does_not_bring_back_an_exposed_version_or_undo_an_abort() {
    for is_aborted in [false, true] {
        let machine = with_store(OVERLAP, Span(0), Level::NEWEST, OverlapEndAction::Hold);
        let mut rollout = Rollout::start_with(machine, Level::NEWEST, 0, &["a"]);
        let id = rollout.id;
        if is_aborted {
            rollout.machine.ok(AbortRotation { id, reason: "a test".into() });
            rollout.machine.perform(id, &[Step::Rollback]);
            rollout.machine.deliver("edge");
        } else {
            rollout.machine.state.waive_reader_guard(id);
        }
        rollout.fail("a");
        watch_for(&mut rollout.machine, id, Span::minutes(30), &in_use());
        assert_eq!(rollout.machine.stage(id), RotationStage::Drain);
    }
}

/// A rotation with a store, whose only instance has just failed.
fn failing_rollout() -> Rollout {
    let machine = with_store(Span::hours(3), Span(0), Level::NEWEST, OverlapEndAction::Hold);
    let mut rollout = Rollout::start_with(machine, Level::NEWEST, 0, &[]);
    rollout.fail("");
    rollout
}

/// Records a test login every ten minutes. Returns whether the rotation has begun to roll back.
fn rolls_back_after(rollout: &mut Rollout, tests: &[Liveness]) -> bool {
    for found in tests {
        rollout.machine.wait(Span::minutes(10));
        rollout.machine.ok_by("system", check_of_second_version(*found));
    }
    rollout.machine.stage(rollout.id) == RotationStage::Rollback
}

#[test]
fn a_failure_counts_only_while_the_target_is_known_to_be_up() {
    use Liveness::{Live, Unknown};
    let histories: [(&[Liveness], bool); 4] = [
        (&[Live], true),
        (&[Unknown, Unknown], false),
        (&[Unknown, Live], false),
        (&[Unknown, Live, Live], true),
    ];
    for (tests, rolls_back) in histories {
        assert_eq!(rolls_back_after(&mut failing_rollout(), tests), rolls_back, "{tests:?}");
    }

    let mut rollout = failing_rollout();
    rollout.machine.wait(Span::minutes(12));
    rollout.fail("");
    assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Drain, "nothing has reached the target");
    let (machine, id) = (&mut rollout.machine, rollout.id);
    watch_for(machine, id, Span::minutes(10), &failed(FailureClass::Unreachable, Span::minutes(1)));
    for stage in [RotationStage::Drain, RotationStage::Rollback] {
        watch_for(machine, id, Span::minutes(8), &in_use());
        assert_eq!(machine.stage(id), stage);
    }
}

#[test]
fn a_refusal_is_confirmed_at_once_although_the_consumers_have_time_left_to_switch() {
    let mut rollout = failing_rollout();
    let is_check_due = |it: &Rollout| it.machine.rotation(it.id).progress.retry.not_before <= it.machine.now;
    assert!(!is_check_due(&rollout));
    rollout.machine.ok_by("system", check_of_second_version(Liveness::Refused));
    assert!(is_check_due(&rollout));
}

#[test]
fn a_rollback_that_fails_is_not_reported_as_done() {
    let mut rollout = failing_rollout();
    assert!(rolls_back_after(&mut rollout, &[Liveness::Live]));
    let irreversible = StepOutcome::Unfinished(UnfinishedStep::Irreversible);
    rollout.machine.attempt(Job::Rotation(rollout.id), Step::Rollback, irreversible);
    let findings = rollout.halted().concat();
    assert!(findings.contains("could not roll") && !findings.contains("started a rollback"), "{findings}");
    assert!(!rolls_back_after(&mut rollout, &[Liveness::Live; 2]));
}

#[test]
fn every_rollback_compares_rights_until_a_person_overrides_that() {
    let must_compare = |it: &Rollout| it.machine.state.must_match_new_version(&it.machine.rotation(it.id));
    let abort = |id| AbortRotation { id, reason: "the old rights are enough".into() };
    for reason in [KeepReason::OtherRights, KeepReason::Unconfirmed] {
        let machine = with_store(OVERLAP, Span(0), Level::NEWEST, OverlapEndAction::Abort);
        let mut expired = Rollout::start_with(machine, Level::NEWEST, 0, &[]);
        watch_for(&mut expired.machine, expired.id, Span::hours(2), &in_use());
        let mut failing = failing_rollout();
        assert!(rolls_back_after(&mut failing, &[Liveness::Live]));
        let mut aborted = failing_rollout();
        aborted.machine.ok(abort(aborted.id));
        for mut rollout in [expired, failing, aborted] {
            let (id, job) = (rollout.id, Job::Rotation(rollout.id));
            // A long outage pushes the cause of the rollback out of the history.
            for _ in 0..=crate::caps::MAX_ROTATION_HISTORY {
                assert!(must_compare(&rollout));
                rollout.machine.attempt(job, Step::Rollback, failed(FailureClass::Unreachable, Span(0)));
            }
            rollout.machine.ok(abort(id));
            assert!(must_compare(&rollout), "no attempt has compared the rights yet");
            rollout.machine.attempt(job, Step::Rollback, kept(reason));
            assert!(must_compare(&rollout));
            assert_eq!(rollout.machine.credential().current, Some(2));
            rollout.machine.ok(abort(id));
            assert!(!must_compare(&rollout));
            let note = rollout.machine.rotation(id).history.last().unwrap().note.describe();
            assert!(note.contains("without comparing rights: the old rights are enough"), "{note}");
            rollout.machine.perform(id, &[Step::Rollback]);
            assert_eq!(rollout.machine.credential().current, Some(1));
        }
    }
}

#[test]
fn a_rollback_does_not_wait_for_rights_if_a_person_who_has_left_knows_the_new_version() {
    for (version, must_compare) in [(1, true), (2, false)] {
        let Rollout { mut machine, id } = failing_rollout();
        let (credential, address) = (name("orders-db"), String::new());
        machine.ok_by("ada", RecordSecretRead { credential, version, reader: None, address });
        machine.ok(AbortRotation { id, reason: "errors".into() });
        machine.attempt(Job::Rotation(id), Step::Rollback, kept(KeepReason::OtherRights));
        assert!(machine.state.must_match_new_version(&machine.rotation(id)));
        machine.ok(RecordDeparture { owner: "ada".into(), has_left: true, reason: "left".into() });
        assert_eq!(machine.state.must_match_new_version(&machine.rotation(id)), must_compare, "{version}");
    }
}

#[test]
fn a_binding_that_was_created_during_the_overlap_rolls_it_back_too() {
    let (mut machine, id) = rotation_before(Step::Watch, false);
    machine.ok(consumer("edge", true));
    machine.ok(ReportDelivery { problem: "a pod crashes".into(), ..binding_report(true) });
    assert!(findings_of(&machine, Kind::DeliveryFailing).is_empty(), "one cause is one finding");
    let mut rollout = Rollout { machine, id };
    let halted = rollout.halted();
    assert!(halted[0].contains("rolls the rotation back") && halted[0].contains("a pod crashes"));
    assert!(rolls_back_after(&mut rollout, &[Liveness::Live]));
}

#[test]
fn a_binding_that_was_created_during_the_overlap_keeps_the_old_login_while_it_fails() {
    for has_recovered in [false, true] {
        let (mut machine, id) = rotation_before(Step::Watch, false);
        machine.wait(Span::minutes(55));
        machine.ok(consumer("edge", true));
        machine.ok(ReportDelivery { problem: "a pod crashes".into(), ..binding_report(true) });
        if has_recovered {
            machine.ok(binding_report(false));
        }
        machine.wait(Span::minutes(5));
        let expected = if has_recovered { RotationStage::Retire } else { RotationStage::Quarantined };
        assert_eq!(machine.stage(id), expected);
    }
}

#[test]
fn one_replica_that_fails_after_all_have_switched_does_not_roll_back() {
    let machine = with_store(OVERLAP, Span::minutes(30), Level::NEWEST, OverlapEndAction::Hold);
    let mut rollout = Rollout::start_with(machine, Level::NEWEST, 0, &["a", "b"]);
    rollout.enforce("a");
    rollout.enforce("b");
    rollout.fail("a");
    for _ in 0..25 {
        rollout.connect("a");
        rollout.connect("b");
        watch_for(&mut rollout.machine, rollout.id, Span::minutes(1), &in_use());
    }
    assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Drain);
    assert!(rollout.halted()[0].contains("Instance `a`"));
}

#[test]
fn a_crash_loop_does_not_let_the_overlap_end_between_two_crashes() {
    for (has_old_leaked, uptime, stage) in [
        (false, Span::minutes(1), RotationStage::Rollback),
        (true, Span::minutes(1), RotationStage::Quarantined),
        (false, Span::minutes(11), RotationStage::Drain),
    ] {
        let mut machine = with_store(Span::hours(3), OVERLAP, Level::NEWEST, OverlapEndAction::Retire);
        machine.ok(credential("orders-db", alternating()));
        let mut rollout = Rollout::start_with(machine, Level::NEWEST, 0, &[]);
        if has_old_leaked {
            rollout.machine.ok(report(LeakSubject::Version(name("orders-db"), 1), Some(LeakAction::Alert)));
        }
        for _ in 0..3 {
            assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Drain);
            rollout.enforce("");
            rollout.machine.wait(uptime);
            rollout.fail("");
        }
        assert_eq!(rollout.machine.stage(rollout.id), stage, "{has_old_leaked}, {uptime}");
        let stopped = findings_of(&rollout.machine, Kind::RotationQuarantined);
        assert_eq!(stopped.iter().any(|it| it.text.contains("keeps failing")), has_old_leaked);
    }
}

#[test]
fn one_failure_is_no_crash_loop_however_often_the_target_goes_down() {
    let machine = with_store(Span::hours(3), OVERLAP, Level::NEWEST, OverlapEndAction::Hold);
    let mut rollout = Rollout::start_with(machine, Level::NEWEST, 0, &[]);
    rollout.enforce("");
    rollout.fail("");
    for found in [Liveness::Unknown, Liveness::Live].repeat(3) {
        rollout.machine.wait(Span::minutes(1));
        rollout.machine.ok_by("system", check_of_second_version(found));
        rollout.fail("");
        assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Drain);
    }
}

#[test]
fn failures_during_short_outages_of_the_target_are_no_crash_loop() {
    let machine = with_store(Span::hours(3), OVERLAP, Level::NEWEST, OverlapEndAction::Hold);
    let mut rollout = Rollout::start_with(machine, Level::NEWEST, 0, &[]);
    let id = rollout.id;
    watch_for(&mut rollout.machine, id, Span::minutes(10), &in_use());
    watch_for(&mut rollout.machine, id, Span::minutes(10), &idle());
    for _ in 0..4 {
        rollout.enforce("");
        rollout.machine.wait(Span::seconds(20));
        rollout.fail("");
        let machine = &mut rollout.machine;
        assert_eq!(machine.stage(id), RotationStage::Drain);
        assert!(
            machine.rotation(id).progress.retry.not_before <= machine.now,
            "the target is checked at once"
        );
        attempt_all(
            machine,
            id,
            Step::Watch,
            &[&failed(FailureClass::Unreachable, Span::seconds(20)), &idle()],
        );
    }
}

#[test]
fn a_failure_does_not_bring_back_a_version_that_has_leaked() {
    let mut rollout = failing_rollout();
    let credential = rollout.machine.credential();
    let starts_with_old = |it: &Rollout| {
        it.machine.state.old_version_to_start_with((&name("edge"), "b"), &credential).is_some()
    };
    assert!(starts_with_old(&rollout));
    rollout.machine.ok(report(LeakSubject::Version(name("orders-db"), 1), Some(LeakAction::Alert)));
    assert!(!starts_with_old(&rollout));
    assert!(!rolls_back_after(&mut rollout, &[Liveness::Live; 2]));
}

#[test]
fn an_abort_names_a_store_that_was_removed_during_the_overlap_and_gives_its_readers_time() {
    for is_removed in [false, true] {
        let (mut machine, id) = in_overlap_of(OVERLAP, Level::NEWEST, OverlapEndAction::Hold, true);
        acknowledge(&mut machine, id);
        if is_removed {
            machine.ok(credential("orders-db", alternating()));
        }
        machine.ok(AbortRotation { id, reason: "a test".into() });
        machine.perform(id, &[Step::Rollback]);
        let findings = findings_of(&machine, Kind::StoreOutdated);
        assert_eq!(findings.iter().any(|it| it.text.contains("`orders` in store `kv`")), is_removed);
        acknowledge(&mut machine, id);
        watch_for(&mut machine, id, Span(OVERLAP.0 / 2), &idle());
        assert_eq!(machine.stage(id) == RotationStage::Drain, is_removed);
    }
}

#[test]
fn the_history_does_not_take_a_binding_for_replicas_without_a_name() {
    for is_binding in [false, true] {
        let mut rollout = Rollout::start(0, &[]);
        rollout.machine.ok(ReportDelivery { confirms_overlap: is_binding, ..binding_report(false) });
        rollout.enforce("");
        let note = rollout.machine.rotation(rollout.id).history.pop().unwrap().note.describe();
        assert_eq!(note.contains("without an instance name"), !is_binding, "{note}");
    }
}
