//! The whole table: every stage, event and order. `.` is illegal, `=` stays, anything else is the successor.

use std::fmt::Write as _;

use super::*;
use crate::process::attempt::{FailureClass, Liveness};

const ORDERS: [RotationOrder; 3] =
    [RotationOrder::OverlapFirst, RotationOrder::RevokeFirst, RotationOrder::RevokeOnly];

const STAGES: [RotationStage; 13] = [
    RotationStage::Prepare,
    RotationStage::Install,
    RotationStage::Uncertain,
    RotationStage::Verify,
    RotationStage::Publish,
    RotationStage::Drain,
    RotationStage::Retire,
    RotationStage::Sever,
    RotationStage::ProveRefused,
    RotationStage::Rollback,
    RotationStage::Quarantined,
    RotationStage::Settled,
    RotationStage::Aborted,
];

const CLASSES: [FailureClass; 5] = [
    FailureClass::Retryable,
    FailureClass::RejectedByTarget,
    FailureClass::WrongCredential,
    FailureClass::Unreachable,
    FailureClass::Permanent,
];

/// Every event except the failures, with its column name.
const COLUMNS: [(&str, RotationEvent); 13] = [
    ("done", RotationEvent::Done),
    ("lost", RotationEvent::Lost),
    ("live", RotationEvent::Probed(Liveness::Live)),
    ("refused", RotationEvent::Probed(Liveness::Refused)),
    ("absent", RotationEvent::Probed(Liveness::Absent)),
    ("unknown", RotationEvent::Probed(Liveness::Unknown)),
    ("still", RotationEvent::StillLive { exhausted: false }),
    ("still!", RotationEvent::StillLive { exhausted: true }),
    ("drained", RotationEvent::Drained),
    ("held", RotationEvent::Held),
    ("abort", RotationEvent::AbortRequested),
    ("retry", RotationEvent::RetryRequested),
    ("reorder", RotationEvent::Reordered),
];

/// The stages that a rotation in `stage` has completed.
fn completed_before(stage: RotationStage, order: RotationOrder) -> CompletedStages {
    let set_of = |stages: &[RotationStage]| {
        stages.iter().fold(CompletedStages::default(), |completed, stage| completed.with(*stage))
    };
    match stage {
        RotationStage::Uncertain => {
            completed_before(RotationStage::Install, order).with(RotationStage::Uncertain)
        }
        RotationStage::Rollback => {
            set_of(&[RotationStage::Prepare, RotationStage::Install, RotationStage::Rollback])
        }
        RotationStage::Settled | RotationStage::Aborted | RotationStage::Quarantined => {
            set_of(order.stages())
        }
        RotationStage::Prepare
        | RotationStage::Install
        | RotationStage::Distribute
        | RotationStage::Verify
        | RotationStage::Publish
        | RotationStage::Drain
        | RotationStage::Retire
        | RotationStage::Sever
        | RotationStage::ProveRefused => {
            let before =
                order.stages().iter().position(|other| *other == stage).unwrap_or(order.stages().len());
            set_of(&order.stages()[..before])
        }
    }
}

fn cell(
    stage: RotationStage,
    event: RotationEvent,
    order: RotationOrder,
    completed: CompletedStages,
) -> &'static str {
    match transition(stage, event, order, completed) {
        Ok((next, _)) if next == stage => "=",
        Ok((next, _)) => next.as_str(),
        Err(IllegalTransitionError) => ".",
    }
}

fn row(
    text: &mut String,
    label: &str,
    stage: RotationStage,
    order: RotationOrder,
    completed: CompletedStages,
) {
    write!(text, "{label:<26}").unwrap();
    for (_, event) in COLUMNS {
        write!(text, " {:<13}", cell(stage, event, order, completed)).unwrap();
    }
    text.truncate(text.trim_end().len());
    text.push('\n');
}

fn table(order: RotationOrder) -> String {
    let mut text = format!("\n{:<26}", "");
    for (name, _) in COLUMNS {
        write!(text, " {name:<13}").unwrap();
    }
    text.truncate(text.trim_end().len());
    text.push('\n');
    for stage in STAGES.into_iter().filter(|stage| *stage != RotationStage::Quarantined) {
        row(&mut text, stage.as_str(), stage, order, completed_before(stage, order));
    }
    for from in STAGES.into_iter().filter(|stage| stage.step().is_some() || *stage == RotationStage::Drain) {
        let label = format!("quarantined@{}", from.as_str());
        row(&mut text, &label, RotationStage::Quarantined, order, completed_before(from, order));
    }
    text
}

#[test]
fn transitions_match_the_table() {
    assert_eq!(table(RotationOrder::OverlapFirst), include_str!("tests/overlap-first.txt"));
    assert_eq!(table(RotationOrder::RevokeFirst), include_str!("tests/revoke-first.txt"));
    assert_eq!(table(RotationOrder::RevokeOnly), include_str!("tests/revoke-only.txt"));
}

/// In every stage with a step and in every order, only the class of a failure determines the next stage.
#[test]
fn the_failure_class_decides_between_retry_and_quarantine() {
    for order in ORDERS {
        for stage in STAGES {
            for class in CLASSES {
                for exhausted in [false, true] {
                    let completed = completed_before(stage, order);
                    let gives_up = match class {
                        FailureClass::Retryable => exhausted,
                        FailureClass::Unreachable => false,
                        FailureClass::RejectedByTarget
                        | FailureClass::WrongCredential
                        | FailureClass::Permanent => true,
                    };
                    let next = if gives_up { RotationStage::Quarantined } else { stage };
                    let expected = if stage == RotationStage::Drain {
                        // The users of the old version are unknown, so the overlap continues.
                        Ok((RotationStage::Drain, completed))
                    } else if stage.step().is_some() {
                        Ok((next, completed))
                    } else {
                        Err(IllegalTransitionError)
                    };
                    assert_eq!(
                        transition(stage, RotationEvent::Failed { class, exhausted }, order, completed),
                        expected
                    );
                }
            }
        }
    }
}

#[test]
fn completed_stages_survive_uncertain_installs_and_rollbacks() {
    let order = RotationOrder::OverlapFirst;
    let next = |stage, event, completed| transition(stage, event, order, completed).unwrap();
    let set = |stages: &[RotationStage]| {
        stages.iter().fold(CompletedStages::default(), |completed, stage| completed.with(*stage))
    };
    let (prepared, uncertain) =
        (set(&[RotationStage::Prepare]), set(&[RotationStage::Prepare, RotationStage::Uncertain]));
    let installed = set(&[RotationStage::Prepare, RotationStage::Install]);

    assert_eq!(
        next(RotationStage::Install, RotationEvent::Lost, prepared),
        (RotationStage::Uncertain, uncertain)
    );
    let live = RotationEvent::Probed(Liveness::Live);
    assert_eq!(next(RotationStage::Uncertain, live, uncertain), (RotationStage::Verify, installed));
    let refused = RotationEvent::Probed(Liveness::Refused);
    assert_eq!(next(RotationStage::Uncertain, refused, uncertain), (RotationStage::Install, prepared));
    let rolling_back = installed.with(RotationStage::Rollback);
    assert_eq!(
        next(RotationStage::Verify, RotationEvent::AbortRequested, installed),
        (RotationStage::Rollback, rolling_back)
    );
    assert_eq!(
        next(RotationStage::Quarantined, RotationEvent::RetryRequested, rolling_back),
        (RotationStage::Rollback, rolling_back)
    );

    let proving = completed_before(RotationStage::ProveRefused, order);
    let retiring = completed_before(RotationStage::Retire, order);
    let still_live = RotationEvent::StillLive { exhausted: false };
    assert_eq!(next(RotationStage::ProveRefused, still_live, proving), (RotationStage::Retire, retiring));

    let reordered = transition(
        RotationStage::Rollback,
        RotationEvent::Reordered,
        RotationOrder::RevokeFirst,
        rolling_back.with(RotationStage::Verify),
    );
    assert_eq!(
        reordered,
        Ok((RotationStage::Retire, uncertain)),
        "the progress of an interrupted rollback is unknown"
    );
}

#[test]
fn completed_stages_tracks_each_stage_independently() {
    for one in STAGES {
        for other in STAGES {
            assert_eq!(CompletedStages::default().with(one).contains(other), one == other);
            assert!(!CompletedStages::default().with(one).with(other).without(one).contains(one));
        }
    }
}

#[test]
fn an_overwritten_candidate_is_installed_again_only_from_its_verification() {
    for order in [RotationOrder::OverlapFirst, RotationOrder::RevokeFirst] {
        for stage in STAGES {
            let next = transition(stage, RotationEvent::Overwritten, order, completed_before(stage, order));
            let expected = (stage == RotationStage::Verify).then_some(RotationStage::Install);
            assert_eq!(next.ok().map(|(next, _)| next), expected, "{order:?} {stage:?}");
        }
    }
}
