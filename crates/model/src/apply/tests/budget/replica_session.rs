//! The search for the session of a replica that has no check.

use super::*;

/// Replica `a` has restarted with version 2 and acknowledged it on this basis. `b` and `worker` still have version 1.
fn after_first_restart(basis: AckBasis, is_required: bool) -> Rollout {
    let mut rollout = Rollout::serving(Machine::alternating(), 0, &["a", "b"]);
    if !is_required {
        rollout.machine.ok(PutConsumer { instances: 0, ..consumer("edge", false) });
    }
    rollout.join("worker", WORKER, 1);
    rollout.publish(&["a", "b", "worker"]);
    assert!(rollout.may_restart("a"));
    rollout.report("a", Starting, 2, false);
    let ranges = vec![(rollout.revision(), rollout.revision())];
    let ack = ConsumerAck { basis, consumer: name("edge"), receipt: Receipt::Enforced, ranges };
    rollout.machine.ok_by("edge", AcknowledgeEvents { acks: vec![ack], instances: vec!["a".into()] });
    rollout.report("a", Serving, 2, false);
    rollout
}

impl Rollout {
    /// Lets `span` pass, and then answers the check of the target that must be due.
    fn watch_after(&mut self, span: Span, outcome: StepOutcome) {
        self.machine.wait(span);
        self.confirm(&["a", "b", "worker"], true);
        self.machine.attempt(Job::Rotation(self.id), Step::Watch, outcome);
    }
}

fn old_login_in_use(new_use: Option<UseCheckResult>) -> StepOutcome {
    StepOutcome::InUse { by: "b".into(), retry_after: caps::WATCH_INTERVAL, new_use }
}

fn no_login_in_use() -> StepOutcome {
    let observation = PlaceObservation::new("", PlaceStatus::NotProven, "");
    StepOutcome::observed(String::new(), vec![VersionObservation { version: 2, observation }])
}

#[test]
fn a_replica_without_a_check_frees_the_next_turn_only_if_the_target_does_not_contradict_it() {
    // What the target shows, and whether `b` may restart after the first check and after a minute.
    let cases = [
        (old_login_in_use(Some(UseCheckResult::Seen("a".into()))), true, true),
        (old_login_in_use(Some(UseCheckResult::NotSeen)), false, false),
        (no_login_in_use(), false, true),
        (old_login_in_use(None), true, true),
        (StepOutcome::Done { note: String::new() }, true, true),
    ];
    for (basis, is_required) in AckBasis::ALL.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        for (outcome, at_once, later) in cases.clone() {
            let mut rollout = after_first_restart(basis, is_required);
            assert_eq!(rollout.may_restart("b"), !basis.is_weak(), "{basis:?}");
            let history = rollout.machine.rotation(rollout.id).history;
            let warnings = history.iter().filter(|it| it.note.describe().contains("without a check"));
            assert_eq!(warnings.count(), usize::from(basis.is_weak()));
            if !basis.is_weak() {
                continue;
            }
            rollout.watch_after(Span(0), outcome.clone());
            assert_eq!(rollout.may_restart("b"), at_once, "{outcome:?}");
            assert!(rollout.halted().is_empty());
            if !at_once {
                rollout.watch_after(Span::minutes(1), outcome.clone());
                assert_eq!((rollout.may_restart("b"), rollout.halted().is_empty()), (later, later));
            }
            assert_eq!(rollout.machine.rotation(rollout.id).used_by, "", "the use by `b` is expected");
        }
    }
}

#[test]
fn the_wait_for_a_replicas_session_is_named_and_ends_with_a_session_or_with_the_old_login() {
    type Event = fn(&mut Rollout);
    let events: [(Event, bool); 5] = [
        (
            |it| {
                it.watch_after(caps::WATCH_INTERVAL, old_login_in_use(Some(UseCheckResult::Seen("a".into()))))
            },
            true,
        ),
        (|it| it.watch_after(caps::WATCH_INTERVAL, no_login_in_use()), false),
        (|it| it.watch_after(caps::WATCH_INTERVAL, old_login_in_use(None)), false),
        (
            |it| {
                it.outlast_ttl(&["a", "b", "worker"]);
                it.watch_after(caps::WATCH_INTERVAL, no_login_in_use());
            },
            true,
        ),
        (|it| (0..13).for_each(|_| it.outlast_ttl(&["a", "b", "worker"])), false),
    ];
    for (index, (event, may_restart)) in events.into_iter().enumerate() {
        let mut rollout = halted_for_session();
        event(&mut rollout);
        assert_eq!(rollout.may_restart("b"), may_restart, "{index}");
    }
    let mut rollout = halted_for_session();
    assert!(rollout.may_restart("worker"), "another program may be the one that uses the login");
    rollout.machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Superseded));
    assert!(rollout.may_restart("b"));
}

#[test]
fn the_check_of_another_program_does_not_vouch_for_a_replica() {
    let mut rollout = halted_for_session();
    rollout.report("worker", Serving, 2, false);
    let (basis, ranges) = (AckBasis::CheckPassed, vec![(rollout.revision(), rollout.revision())]);
    let ack = ConsumerAck { basis, consumer: name("edge"), receipt: Receipt::Enforced, ranges };
    rollout.machine.ok_by("edge", AcknowledgeEvents { acks: vec![ack], instances: vec!["worker".into()] });
    assert!(!rollout.may_restart("b"));
}

fn halted_for_session() -> Rollout {
    let mut rollout = after_first_restart(AckBasis::PortListening, true);
    assert!(!rollout.may_restart("b"));
    rollout.watch_after(Span::minutes(1), old_login_in_use(Some(UseCheckResult::NotSeen)));
    let text = rollout.halted().remove(0);
    assert!(text.contains("Instance `a`") && text.contains("no session with the new login"), "{text}");
    rollout
}
