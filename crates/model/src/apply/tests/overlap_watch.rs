//! The overlap protects applications that no consumer speaks for.

use super::evidence::check_of_second_version;
use super::machine::{
    Machine, alternating, consumer, credential, failed, name, overlapping, revoke, schedule,
};
use crate::{
    caps,
    command::{
        AbortRotation, PutCredential, PutStore, RaiseLevel, RecordLoginChecks, RetryRotation,
        StoreCheckResult, TriggerSchedule,
    },
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::RotationId,
    process::{
        attempt::{FailureClass, Job, KeepReason, Liveness, Step, StepFailure, StepOutcome, UnfinishedStep},
        rotation::RotationStage,
    },
    refusal::Code,
    resource::{
        credential::{FirstServers, SecretPlacement},
        schedule::OverlapEndAction,
    },
    time::Span,
};

pub(super) const OVERLAP: Span = Span::hours(1);

pub(super) fn in_overlap(
    level: Level,
    action: OverlapEndAction,
    has_consumer: bool,
) -> (Machine, RotationId) {
    in_overlap_of(OVERLAP, level, action, has_consumer)
}

pub(super) fn in_overlap_of(
    overlap: Span,
    level: Level,
    action: OverlapEndAction,
    has_consumer: bool,
) -> (Machine, RotationId) {
    let mut machine = with_store(overlap, Span(0), level, action);
    if has_consumer {
        machine.ok(consumer("edge", true));
    }
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
    (machine, id)
}

pub(super) fn with_store(
    overlap: Span,
    overlap_min: Span,
    level: Level,
    action: OverlapEndAction,
) -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: level });
    machine.ok(PutStore { name: name("kv"), kind: "vault".into(), params: [].into(), access: None });
    let stores = vec![SecretPlacement { store: name("kv"), path: "orders".into(), keys: [].into() }];
    machine.ok(PutCredential { stores, ..credential("orders-db", alternating()) });
    let mut nightly = schedule("nightly", "orders-db");
    (nightly.policy.on_overlap_end, nightly.policy.overlap_max) = (action, overlap);
    nightly.settings.overlap_min = overlap_min;
    machine.ok(nightly);
    machine
}

pub(super) fn in_use() -> StepOutcome {
    StepOutcome::InUse { by: "shop-web".into(), retry_after: caps::WATCH_INTERVAL, new_use: None }
}

pub(super) fn idle() -> StepOutcome {
    StepOutcome::Done { note: String::new() }
}

fn repaired() -> StepOutcome {
    StepOutcome::Unfinished(UnfinishedStep::StoreRepaired { repairs: "store `kv`".into() })
}

/// Gives every check the same outcome, until the time has passed or the overlap has ended. Returns the number of checks.
pub(super) fn watch_for(machine: &mut Machine, id: RotationId, span: Span, outcome: &StepOutcome) -> usize {
    let (end, mut count) = (machine.now.plus(span), 0);
    while machine.now < end && machine.stage(id) == RotationStage::Drain {
        let next = machine.rotation(id).progress.retry.not_before;
        if next <= machine.now {
            machine.attempt(Job::Rotation(id), Step::Watch, outcome.clone());
            count += 1;
        } else {
            machine.wait_until(next.min(end).min(machine.state.next_due().unwrap()));
        }
    }
    count
}

pub(super) fn findings(machine: &Machine, kind: Kind) -> String {
    let found =
        machine.state.findings_of_kinds([kind], &Default::default(), machine.now, &Default::default());
    found.into_iter().map(|finding| finding.text).collect()
}

pub(super) fn acknowledge(machine: &mut Machine, id: RotationId) {
    machine.deliver("edge");
    machine.enforce("edge", machine.rotation(id).published_revision.unwrap());
}

#[test]
fn the_policy_decides_at_the_deadline_without_a_consumer_too() {
    use OverlapEndAction as Action;
    use RotationStage::{Drain, Retire, Rollback};
    let outcomes = [idle(), in_use(), failed(FailureClass::Permanent, Span::minutes(1))];
    for (action, stages) in [
        (Action::Retire, [Retire, Retire, Retire]),
        (Action::Hold, [Retire, Drain, Drain]),
        (Action::Abort, [Retire, Rollback, Drain]),
    ] {
        for (outcome, stage) in outcomes.iter().zip(stages) {
            let (mut machine, id) = in_overlap(Level::NEWEST, action, false);
            assert!(watch_for(&mut machine, id, Span(OVERLAP.0 - 1), outcome) < 100);
            assert_eq!(machine.stage(id), Drain);
            let names_client = |machine: &Machine| findings(machine, Kind::OldLoginUsed).contains("shop-web");
            assert_eq!(names_client(&machine), *outcome == in_use());
            watch_for(&mut machine, id, OVERLAP, outcome);
            assert_eq!(machine.stage(id), stage, "{action:?} {outcome:?}");
            assert_eq!(names_client(&machine), *outcome == in_use() && stage != Rollback);
            if stage == Drain {
                assert_eq!(findings(&machine, Kind::RotationFailing).is_empty(), *outcome == in_use());
                watch_for(&mut machine, id, Span::minutes(6), &idle());
                assert_eq!((machine.stage(id), names_client(&machine)), (Retire, false));
            }
        }
    }
}

#[test]
fn an_overlap_is_watched_from_the_upgrade_on_and_keeps_its_deadline() {
    let (mut machine, id) = in_overlap(Level::FIFTH, OverlapEndAction::Hold, false);
    let deadline = machine.rotation(id).drain_until;
    machine.wait(Span::minutes(30));
    assert!(machine.state.pending_step(Job::Rotation(id)).is_none());
    assert!(!machine.state.must_confirm_stores(&machine.rotation(id)));
    machine.ok(RaiseLevel { to: Level::SIXTH });
    assert!(watch_for(&mut machine, id, OVERLAP, &idle()) > 0);
    assert_eq!((machine.stage(id), Some(machine.now)), (RotationStage::Retire, deadline));
}

#[test]
fn a_late_consumer_is_reported_but_adds_no_quiet_period() {
    let (mut machine, id) = in_overlap(Level::NEWEST, OverlapEndAction::Hold, true);
    watch_for(&mut machine, id, Span::minutes(20), &in_use());
    assert!(findings(&machine, Kind::OldLoginUsed).contains("shop-web"));
    machine.wait_for_retry(id);
    let fence = machine.begin(Job::Rotation(id), Step::Watch);
    acknowledge(&mut machine, id);
    machine.finish(Job::Rotation(id), fence, in_use());
    machine.perform(id, &[Step::Watch]);
    assert_eq!(machine.stage(id), RotationStage::Retire);
}

#[test]
fn a_failing_check_keeps_the_old_version_although_every_consumer_has_acknowledged() {
    let (mut machine, id) = in_overlap(Level::NEWEST, OverlapEndAction::Hold, true);
    acknowledge(&mut machine, id);
    watch_for(&mut machine, id, Span::hours(2), &failed(FailureClass::Unreachable, Span::minutes(1)));
    assert_eq!(machine.stage(id), RotationStage::Drain);
    watch_for(&mut machine, id, Span::minutes(2), &idle());
    assert_eq!(machine.stage(id), RotationStage::Retire);
}

#[test]
fn the_next_rotation_takes_over_only_an_idle_version_and_checks_it_again() {
    let overlap = Span::hours(3);
    let (mut machine, id) = in_overlap_of(overlap, Level::NEWEST, OverlapEndAction::Retire, false);
    watch_for(&mut machine, id, Span::minutes(61), &in_use());
    machine.refused(Code::RotationInFlight, TriggerSchedule { name: name("nightly") });
    watch_for(&mut machine, id, Span::minutes(7), &idle());
    let next = machine.trigger();
    let rotation = machine.rotation(next);
    assert!(machine.state.must_confirm_idle(&rotation) && machine.state.must_confirm_stores(&rotation));
    assert!(machine.state.must_match_old_version(&rotation));
    machine.attempt(Job::Rotation(next), Step::Retire, repaired());
    assert_eq!(machine.rotation(next).progress.retry.not_before, machine.now.plus(overlap));

    machine.state.waive_reader_guard(next);
    let rotation = machine.rotation(next);
    assert!(!machine.state.must_confirm_idle(&rotation) && !machine.state.must_confirm_stores(&rotation));
    assert!(!machine.state.must_match_old_version(&rotation));
    assert!(rotation.progress.retry.not_before <= machine.now);
}

#[test]
fn a_use_that_the_next_rotation_finds_is_reported_as_a_use_and_not_as_a_failure() {
    let (mut machine, id) = in_overlap_of(Span::hours(3), Level::NEWEST, OverlapEndAction::Hold, false);
    watch_for(&mut machine, id, Span::hours(1), &idle());
    let next = machine.trigger();
    for _ in 0..10 {
        machine.attempt(Job::Rotation(next), Step::Retire, in_use());
        machine.wait_for_retry(next);
    }
    assert!(findings(&machine, Kind::OldLoginUsed).contains("shop-web"));
    assert_eq!(findings(&machine, Kind::EndOutstanding), "");
    assert_eq!(findings(&machine, Kind::RotationFailing), "");
    assert!(machine.version_state(1).is_live());
    machine.run(next);
    assert_eq!((machine.stage(next), machine.credential().current), (RotationStage::Drain, Some(3)));
    assert_eq!(findings(&machine, Kind::OldLoginUsed), "");
}

#[test]
fn an_abort_keeps_a_published_version_while_an_undeclared_application_uses_it() {
    for strategy in [alternating(), overlapping()] {
        for is_required in [None, Some(false), Some(true)] {
            let mut machine = Machine::with_credential(strategy.clone());
            machine.ok(RaiseLevel { to: Level::NEWEST });
            if let Some(is_required) = is_required {
                machine.ok(consumer("edge", is_required));
            }
            let id = machine.trigger();
            machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
            machine.ok(AbortRotation { id, reason: "a test".into() });
            machine.perform(id, &[Step::Rollback]);
            watch_for(&mut machine, id, Span::minutes(2), &in_use());
            assert!(machine.version_state(2).is_live(), "{strategy:?}, {is_required:?}");
            let finding = findings(&machine, Kind::OldLoginUsed);
            assert!(
                finding.contains("shop-web") && finding.contains("uses the aborted version"),
                "{finding}"
            );
            assert!(!finding.contains("old login") && !finding.contains("new login"), "{finding}");
            watch_for(&mut machine, id, Span::minutes(10), &idle());
            assert_eq!(machine.stage(id) == RotationStage::Retire, is_required == Some(true));
            watch_for(&mut machine, id, OVERLAP, &idle());
            assert!(machine.state.must_test_current_login(&machine.rotation(id)));
            assert_eq!(machine.run(id), [Step::Retire, Step::Sever, Step::ProveRefused]);
            assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Aborted, Some(1)));
        }
    }
}

#[test]
fn a_stopped_overlap_does_not_advise_switching_to_a_refused_value() {
    for (found, advice) in [(Liveness::Live, "have switched"), (Liveness::Refused, "abort the rotation")] {
        let (mut machine, id) = in_overlap(Level::NEWEST, OverlapEndAction::Hold, true);
        machine.wait(OVERLAP);
        assert_eq!(machine.stage(id), RotationStage::Quarantined);
        machine.ok_by("system", check_of_second_version(found));
        let text = findings(&machine, Kind::RotationQuarantined);
        assert!(text.contains(advice) && !text.contains("still works"), "{text}");

        machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Hold));
        machine.refused(Code::PastAbort, AbortRotation { id, reason: "test".into() });
        let text =
            [Kind::RotationQuarantined, Kind::LoginRefused].map(|kind| findings(&machine, kind)).concat();
        assert!(text.contains("has stopped") && !text.contains("abort"), "{text}");
    }
}

#[test]
fn a_repair_restarts_the_overlap_and_the_third_stops_the_rotation() {
    for has_consumer in [false, true] {
        let (mut machine, id) = in_overlap(Level::NEWEST, OverlapEndAction::Hold, has_consumer);
        if has_consumer {
            acknowledge(&mut machine, id);
        }
        for step in [Step::Watch, Step::Retire] {
            assert!(machine.state.must_confirm_stores(&machine.rotation(id)));
            let changed = UnfinishedStep::StoreChanged { change: "rolled back".into() };
            machine.attempt(Job::Rotation(id), step, StepOutcome::Unfinished(changed));
            assert!(findings(&machine, Kind::StoreOutdated).contains("rolled back"));
            machine.attempt(Job::Rotation(id), step, repaired());
            assert!(!findings(&machine, Kind::StoreOutdated).contains("rolled back"));
            assert!(findings(&machine, Kind::StoreOutdated).contains("store `kv`"));
            assert!(findings(&machine, Kind::StoreOutdated).contains("Unless you have just added"));
            let (written, end) = (machine.now, machine.now.plus(OVERLAP));
            watch_for(&mut machine, id, Span::hours(2), &idle());
            assert_eq!((machine.stage(id), machine.now), (RotationStage::Retire, end));
            assert_eq!(machine.state.last_store_write(&machine.rotation(id)), written);
        }
        machine.attempt(Job::Rotation(id), Step::Retire, repaired());
        assert!(findings(&machine, Kind::RotationQuarantined).contains("store `kv`"));
        machine.ok(RetryRotation { id });
        assert_eq!(machine.rotation(id).drain_until, Some(machine.now.plus(OVERLAP)));
    }
}

#[test]
fn a_long_outage_does_not_make_the_last_write_to_a_store_look_recent() {
    let (mut machine, id) = in_overlap(Level::NEWEST, OverlapEndAction::Hold, false);
    let written = machine.state.last_store_write(&machine.rotation(id));
    watch_for(&mut machine, id, Span::hours(2), &idle());
    for _ in 0..=caps::MAX_ROTATION_HISTORY {
        machine.wait_for_retry(id);
        machine.attempt(
            Job::Rotation(id),
            Step::Retire,
            failed(FailureClass::Unreachable, Span::seconds(15)),
        );
    }
    assert_eq!(machine.state.last_store_write(&machine.rotation(id)), written);
}

#[test]
fn a_revocation_waits_for_no_reader_and_an_abort_protects_those_of_the_new_version() {
    for is_abort in [false, true] {
        let (mut machine, id) = in_overlap(Level::NEWEST, OverlapEndAction::Hold, false);
        watch_for(&mut machine, id, Span::hours(2), &in_use());
        if is_abort {
            machine.ok(AbortRotation { id, reason: "a test".into() });
            machine.perform(id, &[Step::Rollback]);
            watch_for(&mut machine, id, Span::hours(2), &in_use());
            assert_eq!(machine.stage(id), RotationStage::Drain);
            watch_for(&mut machine, id, Span::minutes(6), &idle());
        } else {
            machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Superseded));
        }
        assert_eq!(machine.state.must_confirm_stores(&machine.rotation(id)), is_abort);
        assert!(!machine.state.must_confirm_idle(&machine.rotation(id)));
        assert_eq!(machine.run(id), [Step::Retire, Step::Sever, Step::ProveRefused]);
        let is_store_check_due = machine.state.versions_due_for_login_check(None, machine.now).count() == 1;
        assert_eq!(is_store_check_due, !is_abort);
        assert_eq!(machine.state.has_urgent_store_check(machine.now), !is_abort);
        let write = machine.state.unchecked_store_write(&machine.credential());
        assert_eq!(write.is_some_and(|time| time.plus(OVERLAP) < machine.now), !is_abort);
    }
}

#[test]
fn the_stores_are_checked_at_once_after_an_aborted_version_is_revoked() {
    let (mut machine, id) = in_overlap(Level::NEWEST, OverlapEndAction::Hold, false);
    machine.ok(AbortRotation { id, reason: "a test".into() });
    machine.perform(id, &[Step::Rollback]);
    machine.wait(Span::minutes(1));
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 2), ReasonCode::Superseded));
    assert!(!machine.state.has_urgent_store_check(machine.now), "a check would skip the stores");
    machine.run(id);
    assert!(machine.state.has_urgent_store_check(machine.now));
    let mut check = check_of_second_version(Liveness::Live);
    check.login_checks[0].version = 1;
    machine.ok_by("system", check);
    assert!(!machine.state.has_urgent_store_check(machine.now));
}

#[test]
fn an_outage_of_the_target_does_not_count_as_idle_time() {
    let (mut machine, id) = in_overlap(Level::NEWEST, OverlapEndAction::Hold, false);
    watch_for(&mut machine, id, OVERLAP, &in_use());
    watch_for(&mut machine, id, OVERLAP, &failed(FailureClass::Unreachable, Span::minutes(1)));
    for stage in [RotationStage::Drain, RotationStage::Retire] {
        watch_for(&mut machine, id, Span::minutes(4), &idle());
        assert_eq!(machine.stage(id), stage);
    }
}

#[test]
fn the_first_servers_of_a_secret_are_read_soon_and_kept_while_it_is_declared() {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(PutStore { name: name("kv"), kind: "vault".into(), params: [].into(), access: None });
    let keys = [("URL".to_owned(), "in-place".to_owned())].into();
    let stores = vec![SecretPlacement { store: name("kv"), path: "orders".into(), keys }];
    let declared = PutCredential { stores, ..credential("orders-db", alternating()) };
    machine.ok(declared.clone());
    assert!(machine.state.lacks_first_servers(&machine.credential()));
    for server in ["pool", "other"] {
        let first_servers =
            vec![FirstServers { store: name("kv"), path: "orders".into(), servers: vec![server.into()] }];
        let (problems, repairs) = Default::default();
        let result =
            StoreCheckResult { credential: name("orders-db"), version: 1, problems, repairs, first_servers };
        machine.ok(RecordLoginChecks { login_checks: Vec::new(), stores: vec![result] });
        machine.ok(declared.clone());
    }
    assert_eq!(machine.credential().first_servers_at(&name("kv"), "orders").unwrap().servers, ["pool"]);
    machine.ok(credential("orders-db", alternating()));
    assert_eq!(machine.credential().first_servers, []);
}

#[test]
fn a_revocation_waits_for_a_failed_request_only_at_the_target() {
    let [store, target] = [true, false].map(|is_at_store| StepOutcome::Failed {
        failure: StepFailure {
            class: FailureClass::Unreachable,
            message: "it is down".into(),
            is_at_store,
            has_partial_login: false,
            kept: None,
        },
        retry_after: Span(0),
    });
    assert_eq!(store.clone().downgrade_to(Level::FIFTH), target);
    for (level, earlier, in_flight, waits) in [
        (Level::SIXTH, [&store, &store], None, false),
        (Level::SIXTH, [&store, &store], Some(&store), false),
        (Level::SIXTH, [&store, &store], Some(&target), true),
        (Level::SIXTH, [&target, &store], None, true),
        (Level::SIXTH, [&store, &target], None, true),
        (Level::FIFTH, [&store, &store], None, true),
    ] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: level });
        let id = machine.trigger();
        let job = Job::Rotation(id);
        machine.perform(id, &[Step::Prepare]);
        for outcome in earlier {
            machine.attempt(job, Step::Install, outcome.clone().downgrade_to(level));
        }
        let cancelled = in_flight.map(|outcome| (machine.begin(job, Step::Install), outcome.clone()));
        machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
        if let Some((fence, outcome)) = cancelled {
            machine.finish(job, fence, outcome);
        }
        let rotation = machine.rotation(id);
        let last_ending = rotation.retire_again_at.unwrap_or(rotation.progress.retry.not_before);
        assert_eq!(last_ending > machine.now, waits, "{earlier:?}, {in_flight:?}");
    }
}

#[test]
fn an_old_value_that_is_kept_on_purpose_is_not_reported_as_one_to_disable() {
    for kept in [None, Some(KeepReason::Unconfirmed), Some(KeepReason::NewValueRefused)] {
        let (mut machine, id) = in_overlap(Level::SIXTH, OverlapEndAction::Retire, false);
        watch_for(&mut machine, id, Span(2 * OVERLAP.0), &idle());
        let failure = StepFailure { kept, ..StepFailure::new(FailureClass::RejectedByTarget, "no".into()) };
        let outcome = StepOutcome::Failed { failure, retry_after: Span(0) };
        machine.attempt(Job::Rotation(id), Step::Retire, outcome);
        let raised = |machine: &Machine| {
            [Kind::RotationFailing, Kind::EndOutstanding, Kind::LoginRefused]
                .map(|kind| !findings(machine, kind).is_empty())
        };
        assert_eq!(raised(&machine), [true, kept.is_none(), kept == Some(KeepReason::NewValueRefused)]);
        machine.perform(id, &[Step::Retire]);
        assert_eq!(raised(&machine), [false; 3]);
    }
}

#[test]
fn a_waiting_rollback_is_reported_with_its_whole_cause() {
    let (mut machine, id) = in_overlap(Level::SIXTH, OverlapEndAction::Hold, false);
    machine.ok(AbortRotation { id, reason: "a test".into() });
    let message = format!("{}(`orders` is missing)", "advice ".repeat(50));
    let failure = StepFailure::new(FailureClass::Permanent, message.clone());
    let failure = StepFailure { kept: Some(KeepReason::OtherRights), ..failure };
    machine.attempt(Job::Rotation(id), Step::Rollback, StepOutcome::Failed { failure, retry_after: Span(0) });
    assert!(findings(&machine, Kind::RotationFailing).contains(&message));
}

#[test]
fn the_history_names_the_aborted_version_that_outlasts_its_overlap() {
    let (mut machine, id) = in_overlap(Level::SIXTH, OverlapEndAction::Retire, false);
    machine.ok(AbortRotation { id, reason: "a test".into() });
    machine.perform(id, &[Step::Rollback]);
    watch_for(&mut machine, id, Span(2 * OVERLAP.0), &in_use());
    let note = machine.rotation(id).history.last().unwrap().note.describe();
    assert!(note.contains("the aborted version is in use (shop-web)"), "{note}");
}

#[test]
fn the_failure_of_a_store_is_not_attributed_to_the_target() {
    for (is_at_store, place, group) in
        [(true, " at store `kv`", "store/kv/"), (false, ": retryable", "target/")]
    {
        let (mut machine, id) = in_overlap(Level::SIXTH, OverlapEndAction::Retire, false);
        watch_for(&mut machine, id, Span(2 * OVERLAP.0), &idle());
        let failure = StepFailure {
            class: FailureClass::Retryable,
            message: "it is down".into(),
            is_at_store,
            has_partial_login: false,
            kept: None,
        };
        machine.attempt(
            Job::Rotation(id),
            Step::Retire,
            StepOutcome::Failed { failure, retry_after: Span(0) },
        );
        let kinds = [Kind::RotationFailing];
        let found =
            machine.state.findings_of_kinds(kinds, &Default::default(), machine.now, &Default::default());
        assert!(found[0].cause.ends_with(place), "{found:?}");
        assert!(found[0].alert_group.as_ref().unwrap().starts_with(group), "{found:?}");
    }
}
