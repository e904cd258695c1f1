//! An abort after consumers have switched: they move back before the aborted version ends.

use super::{
    Machine,
    incident::report,
    instances::Rollout,
    machine::{alternating, begin, consumer, credential, overlapping, revoke, schedule, single, target},
    name,
};
use crate::{
    command::{
        AbortRotation, PutCredential, PutStore, RaiseLevel, RecordDeparture, RecordSecretRead, RetryRotation,
    },
    features::leaks::fingerprint::LeakSubject,
    feed::event::{
        EventKind::{CredentialRestored, CredentialRevoked, CredentialRotated},
        ReasonCode, RevocationSubject,
    },
    level::Level,
    name::RotationId,
    outcome::CommandEffect,
    process::{
        attempt::{FailureClass, Job, Step, StepFailure, StepOutcome, UnfinishedStep},
        rotation::{RotationCause, RotationStage},
    },
    refusal::Code,
    resource::{
        credential::{LeakAction, SecretPlacement, Strategy, VersionState},
        schedule::OverlapEndAction,
    },
    time::Span,
};

fn abort(rollout: &mut Rollout) -> CommandEffect {
    rollout.machine.ok(AbortRotation { id: rollout.id, reason: "errors".into() })
}

/// `a` has switched, `b` has not, and the rollback step is done.
fn reverted() -> Rollout {
    let mut rollout = Rollout::start(2, &["a", "b"]);
    rollout.enforce("a");
    abort(&mut rollout);
    assert_eq!(rollout.machine.run(rollout.id), [Step::Rollback]);
    rollout.machine.deliver("edge");
    rollout
}

#[test]
fn the_aborted_version_works_until_every_instance_has_switched_back() {
    let mut rollout = reverted();
    let machine = &rollout.machine;
    assert_eq!(
        (machine.version_state(1), machine.version_state(2)),
        (VersionState::Active, VersionState::Tainted)
    );
    assert_eq!(machine.feed(), [CredentialRotated, CredentialRestored]);
    assert_eq!(abort(&mut rollout), CommandEffect::Unchanged);
    rollout.enforce("b");
    assert!(!rollout.is_acknowledged());
    rollout.enforce("a");

    let (machine, id) = (&mut rollout.machine, rollout.id);
    assert_eq!(machine.run(id), [Step::Watch, Step::Retire, Step::Sever, Step::ProveRefused]);
    let rotation = machine.rotation(id);
    assert_eq!((rotation.stage, rotation.from, rotation.to), (RotationStage::Aborted, Some(1), Some(2)));
    assert_eq!((machine.credential().current, machine.version_state(2)), (Some(1), VersionState::Destroyed));
    assert!(machine.version(2).refused.is_some());
    assert_eq!(machine.feed(), [CredentialRotated, CredentialRestored, CredentialRevoked]);
}

#[test]
fn no_instance_switches_to_a_version_that_is_being_aborted_and_they_switch_back_in_turn() {
    let mut rollout = Rollout::with_turns(3, &["a", "b", "c"]);
    let announced = rollout.revision();
    assert!(rollout.gets_turn("a", announced));
    rollout.fail("a");
    abort(&mut rollout);
    assert!(!rollout.gets_turn("b", announced));
    rollout.machine.run(rollout.id);
    let restored = rollout.revision();
    assert!(!rollout.gets_turn("b", announced));
    assert!(!rollout.gets_turn("b", restored), "`a` is still down");
    rollout.machine.deliver("edge");
    rollout.enforce("a");
    assert!(rollout.gets_turn("b", restored) && !rollout.gets_turn("c", restored));
}

#[test]
fn a_version_that_no_consumer_has_taken_ends_once_the_target_shows_it_idle() {
    let watched = [Step::Rollback, Step::Watch, Step::Retire, Step::Sever, Step::ProveRefused];
    for (level, steps) in [(Level::FIFTH, &watched[..1]), (Level::NEWEST, &watched[..])] {
        let mut rollout = Rollout::start_with(Machine::alternating(), level, 1, &[]);
        abort(&mut rollout);
        assert_eq!(rollout.machine.run(rollout.id), steps);
        assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Aborted);
    }
}

fn reverted_in_a_store(level: Level, required: &[&str]) -> Rollout {
    let mut rollout = aborted_in_a_store(level, required);
    rollout.machine.run(rollout.id);
    rollout
}

/// A credential with a store, whose rotation was aborted after the publication.
fn aborted_in_a_store(level: Level, required: &[&str]) -> Rollout {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: level });
    machine.ok(PutStore { name: name("files"), kind: "file".into(), params: [].into(), access: None });
    let stores = vec![SecretPlacement { store: name("files"), path: "db".into(), keys: Default::default() }];
    machine.ok(PutCredential { stores, ..credential("orders-db", alternating()) });
    for name in required {
        machine.ok(consumer(name, true));
    }
    let id = machine.trigger();
    machine.run(id);
    machine.ok(AbortRotation { id, reason: "errors".into() });
    Rollout { machine, id }
}

#[test]
fn the_readers_of_a_store_get_a_full_overlap_to_switch_back() {
    let Rollout { machine, id } = &mut reverted_in_a_store(Level::FOURTH, &[]);
    assert_eq!(machine.stage(*id), RotationStage::Aborted);

    let Rollout { machine, id } = &mut reverted_in_a_store(Level::FIFTH, &[]);
    assert_eq!((machine.credential().current, machine.version_state(2)), (Some(1), VersionState::Tainted));
    machine.wait(Span::hours(1));
    machine.run(*id);
    assert_eq!(
        (machine.stage(*id), machine.version_state(2)),
        (RotationStage::Aborted, VersionState::Destroyed)
    );
}

#[test]
fn a_rollback_leaves_a_failing_store_to_the_reverse_overlap_from_level_6() {
    for level in [Level::FIFTH, Level::SIXTH] {
        let Rollout { machine, id } = &mut aborted_in_a_store(level, &["deployment"]);
        for stage in [RotationStage::Rollback, RotationStage::Drain] {
            assert_eq!(machine.stage(*id), stage);
            assert_eq!(machine.state.must_confirm_stores(&machine.rotation(*id)), level == Level::SIXTH);
            machine.run(*id);
        }
    }
}

#[test]
fn a_consumer_that_is_not_connected_may_have_read_the_store() {
    let Rollout { machine, id } = &mut reverted_in_a_store(Level::FIFTH, &["deployment"]);
    assert_eq!((machine.credential().current, machine.version_state(2)), (Some(1), VersionState::Tainted));
    machine.deliver("deployment");
    machine.enforce("deployment", 2);
    machine.run(*id);
    assert_eq!(machine.stage(*id), RotationStage::Aborted);
}

#[test]
fn the_next_rotation_takes_over_the_overlap_of_an_abort() {
    let Rollout { machine, id } = &mut reverted_in_a_store(Level::FIFTH, &[]);
    let next = machine.trigger();
    machine.run(next);
    let aborted = machine.rotation(*id);
    assert_eq!((aborted.stage, aborted.from, aborted.to), (RotationStage::Aborted, Some(1), Some(2)));
    let states = [1, 2, 3].map(|number| machine.version_state(number));
    assert_eq!(states, [VersionState::Tainted, VersionState::Destroyed, VersionState::Active]);
}

#[test]
fn revoking_the_aborted_version_ends_it_without_waiting() {
    let Rollout { machine, id } = &mut reverted();
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 2), ReasonCode::Superseded));
    assert_eq!(machine.run(*id), [Step::Retire, Step::Sever, Step::ProveRefused]);
    assert_eq!((machine.stage(*id), machine.credential().current), (RotationStage::Aborted, Some(1)));
}

#[test]
fn revoking_the_restored_version_replaces_it() {
    let Rollout { machine, id } = &mut reverted();
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
    machine.run(*id);
    assert_eq!((machine.credential().current, machine.version_state(1)), (Some(3), VersionState::Destroyed));
    assert_eq!((machine.stage(*id), machine.version_state(2)), (RotationStage::Drain, VersionState::Tainted));
}

#[test]
fn an_abort_by_policy_is_not_aborted_again() {
    let mut machine = Machine::alternating();
    let mut aborting = schedule("nightly", "orders-db");
    aborting.policy.on_overlap_end = OverlapEndAction::Abort;
    machine.ok(aborting);
    let Rollout { machine, id } = &mut Rollout::start_with(machine, Level::NEWEST, 1, &["a"]);
    machine.wait(Span::hours(1));
    assert_eq!(machine.run(*id), [Step::Rollback]);
    machine.wait(Span::hours(1));
    assert_eq!((machine.stage(*id), machine.credential().current), (RotationStage::Quarantined, Some(1)));
    machine.ok(RetryRotation { id: *id });
    assert_eq!(machine.stage(*id), RotationStage::Drain);
}

#[test]
fn a_departure_during_an_abort_is_followed_by_a_rotation_and_spares_the_readers_of_a_store() {
    for required in [&[][..], &["edge"]] {
        for is_rolled_back in [false, true] {
            let case = format!("{required:?}, {is_rolled_back}");
            let Rollout { mut machine, id } = aborted_in_a_store(Level::SIXTH, required);
            if is_rolled_back {
                machine.run(id);
            }
            let (credential, address) = (name("orders-db"), String::new());
            machine.ok_by("ada", RecordSecretRead { credential, version: 1, reader: None, address });
            machine.ok(RecordDeparture { owner: "ada".into(), has_left: true, reason: "left".into() });
            machine.run(id);
            assert_eq!(
                (machine.credential().rotation, machine.version_state(2)),
                (Some(id), VersionState::Tainted),
                "{case}"
            );

            for consumer in required {
                machine.deliver(consumer);
                machine.enforce(consumer, machine.state.revision());
            }
            machine.wait(machine.rotation(id).policy.overlap_max);
            machine.run(id);
            assert_eq!(machine.stage(id), RotationStage::Aborted, "{case}");
            let next = machine.credential().rotation.map(|id| machine.rotation(id).cause);
            assert_eq!(next, Some(RotationCause::Departure), "{case}");

            let id = machine.credential().rotation.unwrap();
            machine.ok(AbortRotation { id, reason: "not now".into() });
            machine.run(id);
            assert_eq!(machine.credential().rotation, None, "a later abort stands: {case}");
        }
    }
}

/// A rotation with a store and a consumer, whose `publish` or `rollback` has failed twice. `params` are added to the target.
fn failing_step(
    step: Step,
    strategy: Strategy,
    level: Level,
    params: &[(&str, &str)],
    failure: StepFailure,
) -> (Machine, RotationId) {
    let mut machine = Machine::with_credential(strategy.clone());
    machine.ok(RaiseLevel { to: level });
    if !params.is_empty() {
        let mut proxied = target(machine.credential().target.as_str());
        proxied.params.extend(params.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
        machine.ok(proxied);
    }
    machine.ok(PutStore { name: name("kv"), kind: "vault".into(), params: [].into(), access: None });
    let stores = vec![SecretPlacement { store: name("kv"), path: "orders".into(), keys: [].into() }];
    machine.ok(PutCredential { stores, ..credential("orders-db", strategy) });
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify]);
    machine.ok(consumer("edge", true));
    if step == Step::Rollback {
        machine.perform(id, &[Step::Publish]);
        machine.ok(AbortRotation { id, reason: "errors".into() });
    }
    let outcome = StepOutcome::Failed { failure, retry_after: Span(0) }.downgrade_to(level);
    for _ in 0..2 {
        machine.attempt(Job::Rotation(id), step, outcome.clone());
        machine.wait_for_retry(id);
    }
    (machine, id)
}

fn failing_rollback(strategy: Strategy, level: Level, failure: StepFailure) -> (Machine, RotationId) {
    failing_step(Step::Rollback, strategy, level, &[], failure)
}

pub(super) fn failing_publication(
    strategy: Strategy,
    level: Level,
    params: &[(&str, &str)],
) -> (Machine, RotationId) {
    failing_step(Step::Publish, strategy, level, params, store_failure(FailureClass::Unreachable))
}

fn store_failure(class: FailureClass) -> StepFailure {
    StepFailure { is_at_store: true, ..StepFailure::new(class, "it is broken".into()) }
}

#[test]
fn consumers_are_served_a_version_that_works_while_a_rollback_waits_for_a_store() {
    for strategy in [single(), overlapping(), alternating()] {
        for (level, failure) in [
            (Level::SIXTH, store_failure(FailureClass::Unreachable)),
            (Level::SIXTH, store_failure(FailureClass::RejectedByTarget)),
            (Level::SIXTH, StepFailure::new(FailureClass::Unreachable, "the target is down".into())),
            (Level::FIFTH, store_failure(FailureClass::Unreachable)),
        ] {
            let case = format!("{strategy:?}, {level:?}, {failure:?}");
            // With one user, the rollback has overwritten the new password before it reaches a store.
            let is_restored = !strategy.has_overlap() && failure.is_at_store && level == Level::SIXTH;
            let (mut machine, id) = failing_rollback(strategy.clone(), level, failure);
            let announcements = machine.feed().into_iter().filter(|it| *it == CredentialRestored).count();
            assert_eq!(
                (machine.stage(id), machine.credential().current, announcements),
                (RotationStage::Rollback, Some(if is_restored { 1 } else { 2 }), usize::from(is_restored)),
                "{case}"
            );
            machine.perform(id, &[Step::Rollback]);
            assert_eq!(machine.credential().current, Some(1), "{case}");
        }
    }
}

#[test]
fn a_value_that_leaks_during_a_rollback_is_replaced_after_it() {
    let (mut machine, id) =
        failing_rollback(single(), Level::SIXTH, store_failure(FailureClass::Unreachable));
    machine.ok(report(LeakSubject::Version(name("orders-db"), 1), Some(LeakAction::ReplaceFirst)));
    machine.run(id);
    let next = machine.credential().rotation.map(|next| (next == id, machine.rotation(next).cause));
    assert_eq!(next, Some((false, RotationCause::Leak)));
}

#[test]
fn a_rollback_that_is_given_up_after_consumers_have_switched_back_publishes_the_candidate_again() {
    let (mut machine, id) =
        failing_rollback(single(), Level::SIXTH, store_failure(FailureClass::Unreachable));
    machine.attempt(Job::Rotation(id), Step::Rollback, StepOutcome::Unfinished(UnfinishedStep::Irreversible));
    machine.perform(id, &[Step::Probe, Step::Verify, Step::Publish]);
    assert_eq!((machine.credential().current, machine.version_state(1)), (Some(2), VersionState::Tainted));
    assert_eq!(machine.feed().last(), Some(&CredentialRotated));
}

#[test]
fn consumers_are_served_a_version_that_works_while_a_publication_waits_for_a_store() {
    let announcements =
        |machine: &Machine| machine.feed().into_iter().filter(|it| *it == CredentialRotated).count();
    for strategy in [single(), overlapping(), alternating()] {
        for level in [Level::FIFTH, Level::SIXTH] {
            let case = format!("{strategy:?}, {level:?}");
            let is_served = !strategy.has_overlap() && level == Level::SIXTH;
            let (mut machine, id) = failing_publication(strategy.clone(), level, &[]);
            assert_eq!(
                (machine.stage(id), machine.credential().current, announcements(&machine)),
                (RotationStage::Publish, Some(if is_served { 2 } else { 1 }), usize::from(is_served)),
                "{case}"
            );
            // A consumer that reads the store has to acknowledge after the store is written.
            machine.perform(id, &[Step::Publish]);
            assert_eq!(
                (machine.stage(id), machine.credential().current, announcements(&machine)),
                (RotationStage::Drain, Some(2), usize::from(is_served) + 1),
                "{case}"
            );
        }
    }
}

#[test]
fn an_abort_restores_the_old_password_after_a_publication_that_a_store_has_missed() {
    let (mut machine, id) = failing_publication(single(), Level::SIXTH, &[]);
    machine.ok(AbortRotation { id, reason: "errors".into() });
    // The rollback first allows for a late write to the store, and consumers keep the working password meanwhile.
    assert_eq!(machine.credential().current, Some(2));
    machine.wait_for_retry(id);
    let failure = store_failure(FailureClass::Unreachable);
    machine.attempt(Job::Rotation(id), Step::Rollback, StepOutcome::Failed { failure, retry_after: Span(0) });
    assert_eq!((machine.credential().current, machine.version_state(1)), (Some(1), VersionState::Active));
    assert_eq!(machine.feed().last(), Some(&CredentialRestored));
}

#[test]
fn consumers_keep_their_password_while_a_proxy_may_be_waiting_for_the_store() {
    for param in
        [("consumer_auth", "store"), ("consumer_host", "orders.proxy-abc.eu-west-1.rds.amazonaws.com")]
    {
        let (machine, _) = failing_publication(single(), Level::SIXTH, &[param]);
        assert_eq!(machine.credential().current, Some(1), "{param:?}");
    }
}

#[test]
fn only_a_routine_rotation_waits_for_a_late_write_of_the_previous_one() {
    use LeakAction::{ReplaceFirst, Revoke};
    for (is_triggered, leak) in [
        (true, None),
        (true, Some(ReplaceFirst)),
        (true, Some(Revoke)),
        (false, Some(ReplaceFirst)),
        (false, Some(Revoke)),
    ] {
        let (mut machine, id) = failing_publication(single(), Level::SIXTH, &[]);
        machine.perform(id, &[Step::Publish]);
        machine.deliver("edge");
        for revision in 1..=machine.state.revision() {
            machine.enforce("edge", revision);
        }
        machine.run(id);
        assert_eq!(machine.stage(id), RotationStage::Settled);
        if is_triggered {
            let next = machine.trigger();
            machine.refused(Code::NotYet, begin(Job::Rotation(next), Step::Prepare));
        }
        if leak.is_some() {
            machine.ok(report(LeakSubject::Version(name("orders-db"), 2), leak));
        } else {
            machine.wait_until(machine.rotation(id).progress.retry.settled_by);
        }
        machine.run(machine.credential().rotation.unwrap());
        assert_eq!(machine.credential().current, Some(3), "{is_triggered}, {leak:?}");
    }
}
