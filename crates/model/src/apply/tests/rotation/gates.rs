//! The end of an overlap that waits for a gate.

use super::{Machine, TO_PUBLISH, consumer};
use crate::{
    command::{AbortRotation, PutConsumer, RaiseLevel, Receipt, RetryRotation},
    level::Level,
    name::RotationId,
    process::{attempt::Step, rotation::RotationStage},
    resource::consumer::ConsumerSettings,
    time::Span,
};

const OVERLAP_MAX: Span = Span::hours(1);

/// `edge` is a gate; `others` are not.
fn draining(level: Level, others: &[&str]) -> (Machine, RotationId) {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: level });
    machine.ok(PutConsumer {
        settings: ConsumerSettings { gate: true, ..Default::default() },
        ..consumer("edge", true)
    });
    for other in others {
        machine.ok(consumer(other, true));
    }
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    machine.deliver("edge");
    (machine, id)
}

fn overdue(machine: &Machine) -> Vec<u32> {
    machine.state.overdue_versions_of(&machine.credential()).to_vec()
}

fn replaced(machine: &Machine) -> Option<u32> {
    machine.state.replaced_version_of(&machine.credential()).map(|version| version.number)
}

#[test]
fn a_gate_closes_its_connections_at_overlap_max_and_the_rotation_continues() {
    let (mut machine, id) = draining(Level::FOURTH, &[]);
    assert_eq!((overdue(&machine), replaced(&machine)), (vec![], Some(1)));
    machine.wait(OVERLAP_MAX);
    assert_eq!((machine.stage(id), overdue(&machine)), (RotationStage::Drain, vec![1]));
    machine.enforce("edge", 1);
    assert_eq!(machine.run(id)[0], Step::Watch, "the target is still checked for users of the old login");
    assert_eq!(
        (machine.stage(id), overdue(&machine), replaced(&machine)),
        (RotationStage::Settled, vec![], None)
    );
}

#[test]
fn a_gate_keeps_its_connections_while_the_rotation_holds() {
    let (mut machine, id) = draining(Level::SIXTH, &[]);
    for wait in [OVERLAP_MAX, Span::minutes(1)] {
        machine.wait(wait);
        assert_eq!(
            (machine.stage(id), overdue(&machine), replaced(&machine)),
            (RotationStage::Quarantined, vec![], Some(1))
        );
    }
}

#[test]
fn an_abort_waits_for_a_gate_that_has_moved_only_some_connections() {
    let abort_at = |level| {
        let (mut machine, id) = draining(level, &[]);
        machine.ok(AbortRotation { id, reason: "errors".into() });
        assert_eq!(machine.run(id), [Step::Rollback]);
        (machine, id)
    };
    let (machine, id) = abort_at(Level::FOURTH);
    assert_eq!(machine.stage(id), RotationStage::Aborted);

    let (mut machine, id) = abort_at(Level::FIFTH);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Drain, Some(1)));
    machine.deliver("edge");
    machine.enforce("edge", 2);
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Aborted);
}

#[test]
fn an_optional_gate_gets_at_most_the_overlap_to_switch_back() {
    for acknowledges in [true, false] {
        let (mut machine, id) = draining(Level::FIFTH, &["app"]);
        let settings = ConsumerSettings { gate: true, ..Default::default() };
        machine.ok(PutConsumer { settings, ..consumer("edge", false) });
        machine.ok(AbortRotation { id, reason: "errors".into() });
        machine.run(id);
        assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Drain, Some(1)));
        if acknowledges {
            machine.deliver("edge");
            machine.enforce("edge", 2);
        } else {
            machine.wait(OVERLAP_MAX);
        }
        machine.run(id);
        assert_eq!(machine.stage(id), RotationStage::Aborted);
    }
}

#[test]
fn a_silent_gate_extends_each_overlap_once() {
    let (mut machine, id) = draining(Level::FOURTH, &[]);
    for _ in 0..2 {
        machine.wait(OVERLAP_MAX);
        assert_eq!(machine.stage(id), RotationStage::Drain);
        machine.wait(Span::seconds(30));
        assert_eq!(
            (machine.stage(id), overdue(&machine), replaced(&machine)),
            (RotationStage::Quarantined, vec![1], Some(1))
        );
        machine.ok(RetryRotation { id });
        assert!(overdue(&machine).is_empty());
    }
}

#[test]
fn the_overlap_is_not_extended_where_closing_connections_cannot_end_it() {
    let mut failed = draining(Level::FOURTH, &[]);
    failed.0.send_receipt("edge", Receipt::Failed { detail: "no pg_hba.conf entry".into() }, &[(1, 1)]);
    for (mut machine, id) in [failed, draining(Level::FOURTH, &["core"]), draining(Level::THIRD, &[])] {
        machine.wait(OVERLAP_MAX);
        assert_eq!(machine.stage(id), RotationStage::Quarantined);
    }
}

#[test]
fn the_finding_about_a_late_gate_names_its_blocker_without_halting_the_rollout() {
    use crate::{
        command::{ReportBlocker, ReportInstance},
        finding::Kind,
        resource::notification::ResourceSelector,
    };
    let (mut machine, id) = draining(Level::SIXTH, &[]);
    let consumer = consumer("edge", true).name;
    let reader = ReportInstance { consumer: consumer.clone(), instance: "a".into(), credentials: Vec::new() };
    for _ in 0..30 {
        machine.wait(Span::minutes(1));
        machine.ok(reader.clone());
    }
    machine.ok(ReportBlocker { consumer, instance: "a".into(), reason: "it has an advisory lock".into() });
    let findings =
        machine.state.findings_of_kinds(Kind::ALL, &ResourceSelector::default(), machine.now, &[].into());
    assert!(findings.iter().any(|it| it.text.contains("it has an advisory lock")), "{findings:?}");
    assert!(findings.iter().all(|it| it.kind != Kind::RolloutHalted), "{findings:?}");
    assert_eq!(machine.stage(id), RotationStage::Drain);
}
