//! An exposed value is kept for applications that need it, but never beyond the deadline.

use super::{
    delivery::binding_confirmation,
    evidence::check_of_second_version,
    incident::report,
    key_ring::unknown_replicas::{acknowledge_as, lose_instance},
    machine::{Machine, begin, consumer, name, revoke, schedule},
    overlap_watch::{OVERLAP, acknowledge, findings, idle, with_store},
};
use crate::{
    caps,
    command::{
        ForgetInstances, RaiseLevel, RecordDeparture, RecordSecretRead, ReportInstance, RetryRotation,
    },
    features::leaks::fingerprint::LeakSubject,
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::RotationId,
    process::{
        attempt::{FailureClass, Job, KeepReason, Liveness, Step, StepFailure, StepOutcome},
        rotation::{RotationCause, RotationStage},
    },
    resource::{credential::LeakAction, schedule::OverlapEndAction},
    time::{Span, Time},
};

const ACTIONS: [OverlapEndAction; 3] =
    [OverlapEndAction::Hold, OverlapEndAction::Retire, OverlapEndAction::Abort];
const EXPOSURES: [Exposure; 4] = [
    Exposure { is_leak: false, is_during_overlap: false },
    Exposure { is_leak: false, is_during_overlap: true },
    Exposure { is_leak: true, is_during_overlap: false },
    Exposure { is_leak: true, is_during_overlap: true },
];

/// A leak with `replace-first`, or else a departure. It starts a rotation, or happens during a routine one.
#[derive(Clone, Copy, Debug)]
struct Exposure {
    is_leak: bool,
    is_during_overlap: bool,
}

impl Exposure {
    fn expose(self, machine: &mut Machine, version: u32) {
        if self.is_leak {
            leak(machine, version);
        } else {
            let (credential, address) = (name("orders-db"), String::new());
            machine.ok_by("ada", RecordSecretRead { credential, version, reader: None, address });
            machine.ok(RecordDeparture { owner: "ada".into(), has_left: true, reason: "left".into() });
        }
    }

    /// Exposes version 1 and publishes version 2. Returns the rotation and the deadline.
    fn start_overlap(self, machine: &mut Machine) -> (RotationId, Time) {
        if self.is_during_overlap {
            machine.trigger();
        } else {
            self.expose(machine, 1);
        }
        let id = machine.credential().rotation.unwrap();
        machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        if self.is_during_overlap {
            self.expose(machine, 1);
        }
        (id, machine.now.plus(if self.is_leak { caps::LEAK_DEADLINE } else { OVERLAP }))
    }
}

fn leak(machine: &mut Machine, version: u32) {
    machine.ok(report(LeakSubject::Version(name("orders-db"), version), Some(LeakAction::ReplaceFirst)));
}

fn with_consumer(action: OverlapEndAction, has_store: bool) -> Machine {
    let mut machine = if has_store {
        with_store(OVERLAP, Span(0), Level::NEWEST, action)
    } else {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: Level::NEWEST });
        let mut nightly = schedule("nightly", "orders-db");
        nightly.policy.on_overlap_end = action;
        machine.ok(nightly);
        machine
    };
    machine.ok(consumer("edge", true));
    machine
}

fn refusal(pause_minutes: u64) -> StepOutcome {
    let failure = StepFailure::new(FailureClass::RejectedByTarget, "the old login is kept".into());
    let failure = StepFailure { kept: Some(KeepReason::NewValueRefused), ..failure };
    StepOutcome::Failed { failure, retry_after: Span::minutes(pause_minutes) }
}

/// Acts as a worker until version 1 has ended or the time has passed. Each test of the new login has the outcome `tested`.
fn work_for(machine: &mut Machine, id: RotationId, span: Span, tested: &StepOutcome) {
    let end = machine.now.plus(span);
    while machine.now < end && machine.version_state(1).is_live() {
        let rotation = machine.rotation(id);
        let next = rotation.progress.retry.not_before;
        if next > machine.now {
            machine.wait_until(next.min(end).min(machine.state.next_due().unwrap()));
        } else if rotation.stage == RotationStage::Drain {
            machine.perform(id, &[Step::Watch]);
        } else if machine.state.must_test_current_login(&rotation) {
            machine.attempt(Job::Rotation(id), Step::Retire, tested.clone());
        } else {
            machine.perform(id, &[Step::Retire]);
        }
    }
}

/// The consumer has switched, and the target has been refusing the new login for a minute.
fn with_refused_login(exposure: Exposure, mut machine: Machine) -> (Machine, RotationId, Time) {
    let (id, deadline) = exposure.start_overlap(&mut machine);
    if exposure.is_leak {
        machine.ok_by("system", check_of_second_version(Liveness::Refused));
    }
    acknowledge(&mut machine, id);
    work_for(&mut machine, id, Span::minutes(1), &refusal(2));
    assert!(machine.version_state(1).is_live(), "{exposure:?}");
    (machine, id, deadline)
}

/// Neither a revocation of the old version nor the replacement of a leaked new one may wait.
fn assert_yields(keep: impl Fn(Exposure) -> (Machine, RotationId, Time)) {
    for exposure in EXPOSURES {
        let (mut machine, id, _) = keep(exposure);
        machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
        assert!(!machine.state.must_test_current_login(&machine.rotation(id)), "{exposure:?}");
        assert_eq!(machine.run(id), [Step::Retire, Step::Sever, Step::ProveRefused], "{exposure:?}");

        let (mut machine, id, _) = keep(exposure);
        leak(&mut machine, 2);
        assert!(!machine.state.must_test_current_login(&machine.rotation(id)), "{exposure:?}");
        machine.run(id);
        let next = machine.rotation(machine.credential().rotation.unwrap());
        assert_eq!((next.cause, next.from), (RotationCause::Leak, Some(2)), "{exposure:?}");
    }
}

#[test]
fn an_exposed_value_is_kept_until_the_deadline_while_the_new_login_is_refused() {
    for exposure in EXPOSURES {
        for action in ACTIONS {
            for has_store in [false, true] {
                let case = format!("{exposure:?}, {action:?}, {has_store}");
                let (mut machine, id, deadline) =
                    with_refused_login(exposure, with_consumer(action, has_store));
                assert_ne!(findings(&machine, Kind::LoginRefused), "", "{case}");
                assert_eq!(findings(&machine, Kind::EndOutstanding), "", "{case}");
                work_for(&mut machine, id, Span::hours(2), &refusal(25));
                assert_eq!((machine.now, machine.credential().current), (deadline, Some(2)), "{case}");
            }
        }
    }
}

#[test]
fn an_exposed_value_ends_before_the_deadline_once_the_new_login_works_again() {
    for exposure in EXPOSURES {
        let (mut machine, id, deadline) =
            with_refused_login(exposure, with_consumer(OverlapEndAction::Hold, false));
        machine.ok_by("system", check_of_second_version(Liveness::Live));
        work_for(&mut machine, id, Span::hours(2), &idle());
        assert!(machine.now < deadline, "{exposure:?}");
    }
}

#[test]
fn the_finding_of_a_refused_replacement_advises_to_revoke_it_and_that_yields_another() {
    let exposure = Exposure { is_leak: true, is_during_overlap: false };
    let (mut machine, id, _) = with_refused_login(exposure, with_consumer(OverlapEndAction::Hold, false));
    let text = findings(&machine, Kind::LoginRefused);
    assert!(text.contains("revoke this version"), "{text}");
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 2), ReasonCode::Superseded));
    machine.run(id);
    assert_eq!(machine.credential().current, Some(3));
}

#[test]
fn a_refused_login_delays_neither_a_revocation_nor_its_own_replacement() {
    assert_yields(|exposure| with_refused_login(exposure, with_consumer(OverlapEndAction::Hold, false)));
}

#[test]
fn a_refusal_that_is_reported_after_the_deadline_does_not_delay_the_next_attempt() {
    let (mut machine, id, deadline) =
        with_refused_login(EXPOSURES[0], with_consumer(OverlapEndAction::Hold, false));
    machine.wait_until(Time(deadline.0 - 1));
    let fence = machine.begin(Job::Rotation(id), Step::Retire);
    machine.wait(Span::seconds(1));
    machine.finish(Job::Rotation(id), fence, refusal(25));
    assert_eq!(machine.run(id), [Step::Retire, Step::Sever, Step::ProveRefused]);
}

/// One instance was lost before the rotation, and the other one has switched a minute ago.
fn with_lost_instance(exposure: Exposure, mut machine: Machine) -> (Machine, RotationId, Time) {
    lose_instance(&mut machine);
    let (id, deadline) = exposure.start_overlap(&mut machine);
    acknowledge_as(&mut machine, &["b"]);
    work_for(&mut machine, id, Span::minutes(1), &idle());
    assert!(machine.version_state(1).is_live(), "{exposure:?}");
    (machine, id, deadline)
}

#[test]
fn an_exposed_value_is_kept_until_the_deadline_for_a_lost_instance() {
    for exposure in EXPOSURES {
        for action in ACTIONS {
            for has_store in [false, true] {
                let case = format!("{exposure:?}, {action:?}, {has_store}");
                let (mut machine, id, deadline) =
                    with_lost_instance(exposure, with_consumer(action, has_store));
                work_for(&mut machine, id, Span::hours(2), &idle());
                assert_eq!((machine.now, machine.credential().current), (deadline, Some(2)), "{case}");
                machine.run(id);
                if exposure.is_leak {
                    let leak = machine.state.incidents().values().next().unwrap();
                    assert_eq!((leak.switched_at, leak.closed_at), (None, Some(deadline)), "{case}");
                } else {
                    let history = machine.rotation(id).history;
                    assert!(history.iter().any(|it| it.note.describe().contains("edge/a")), "{case}");
                }
            }
        }
    }
}

#[test]
fn an_exposed_value_ends_once_a_lost_instance_is_forgotten() {
    for exposure in EXPOSURES {
        let (mut machine, id, _) = with_lost_instance(exposure, with_consumer(OverlapEndAction::Hold, false));
        machine.ok(ForgetInstances { consumer: name("edge"), reason: "decommissioned".into() });
        machine.run(id);
        assert!(!machine.version_state(1).is_live(), "{exposure:?}");
    }
}

#[test]
fn a_lost_instance_delays_neither_a_revocation_nor_the_replacement_of_the_new_version() {
    assert_yields(|exposure| with_lost_instance(exposure, with_consumer(OverlapEndAction::Hold, false)));
}

#[test]
fn a_lost_instance_does_not_override_the_policy_for_a_consumer_that_has_not_switched() {
    let mut machine = with_consumer(OverlapEndAction::Hold, false);
    lose_instance(&mut machine);
    let (id, deadline) = EXPOSURES[0].start_overlap(&mut machine);
    machine.wait_until(deadline);
    assert_eq!(machine.stage(id), RotationStage::Quarantined);
}

#[test]
fn a_retry_gives_a_lost_instance_no_second_overlap() {
    for exposure in EXPOSURES.into_iter().filter(|it| !it.is_leak) {
        let mut machine = with_consumer(OverlapEndAction::Hold, false);
        lose_instance(&mut machine);
        let (id, deadline) = exposure.start_overlap(&mut machine);
        machine.wait_until(deadline);
        machine.ok(RetryRotation { id });
        assert_eq!(machine.run(id), [], "the consumer is still awaited: {exposure:?}");
        machine.ok(ReportInstance { consumer: name("edge"), instance: "b".into(), credentials: Vec::new() });
        acknowledge_as(&mut machine, &["b"]);
        machine.run(id);
        assert!(!machine.version_state(1).is_live(), "{exposure:?}");
    }
}

#[test]
fn an_exposed_value_waits_for_the_operator_only_until_the_deadline_or_a_leak() {
    let endings: [fn(&mut Machine, Time); 4] = [
        |machine, _| drop(machine.ok(binding_confirmation())),
        Machine::wait_until,
        |machine, _| leak(machine, 2),
        |machine, _| {
            drop(
                machine
                    .ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise)),
            )
        },
    ];
    for exposure in EXPOSURES.into_iter().filter(|it| !it.is_leak) {
        for (index, end_wait) in endings.into_iter().enumerate() {
            let mut machine = with_consumer(OverlapEndAction::Hold, false);
            machine.ok(binding_confirmation());
            let (id, deadline) = exposure.start_overlap(&mut machine);
            acknowledge(&mut machine, id);
            machine.wait(Span::seconds(1));
            machine.ok(begin(Job::Rotation(id), Step::Watch));
            assert!(machine.rotation(id).delivery_wait_since().is_some(), "{exposure:?}");
            end_wait(&mut machine, deadline);
            machine.run(id);
            assert!(!machine.version_state(1).is_live(), "{exposure:?}, {index}");
        }
    }
}
