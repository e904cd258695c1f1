//! Renders a rotation's progress and what it is waiting for.

use api::resource::Kind;
use maud::{Markup, html};
use model::{
    State,
    process::{
        attempt::Job,
        rotation::{Rotation, RotationOrder, RotationStage},
    },
};

use crate::{
    causes::effective_stage,
    components::{render_message, render_time, resource_link},
    request::PageRequest,
};

/// Maximum number of consumers or jobs to name.
const MAX_NAMES: usize = 20;

type StepLabels = &'static [(RotationStage, &'static str)];

const CREATE_STEPS: StepLabels = &[
    (RotationStage::Prepare, "make a new value"),
    (RotationStage::Install, "set it at the target"),
    (RotationStage::Verify, "log in with it"),
    (RotationStage::Publish, "hand it out"),
];
const OVERLAP_STEPS: StepLabels = &[(RotationStage::Drain, "wait out the overlap")];
const RETIRE_STEPS: StepLabels = &[
    (RotationStage::Retire, "end the old value"),
    (RotationStage::Sever, "cut its sessions"),
    (RotationStage::ProveRefused, "see it refused"),
];
const ROLLBACK_STEPS: StepLabels = &[(RotationStage::Rollback, "take the new value back")];

/// Renders the steps of the rotation in the order in which it runs them.
pub(crate) fn render_steps(row: &Rotation) -> Markup {
    let parts: &[StepLabels] = match row.order {
        RotationOrder::OverlapFirst if row.retiring.is_empty() => &[CREATE_STEPS],
        RotationOrder::OverlapFirst => &[CREATE_STEPS, OVERLAP_STEPS, RETIRE_STEPS],
        RotationOrder::RevokeFirst => &[RETIRE_STEPS, CREATE_STEPS],
        RotationOrder::RevokeOnly => &[RETIRE_STEPS],
    };
    let mut all = parts.concat();
    let is_rolling_back = row.passed.contains(RotationStage::Rollback);
    if is_rolling_back {
        all.retain(|(stage, _)| {
            row.passed.contains(*stage) && CREATE_STEPS.iter().any(|(it, _)| it == stage)
        });
        all.extend(ROLLBACK_STEPS);
    }
    let current = (!row.stage.is_terminal()).then(|| effective_stage(row));
    let marker = match (row.stage == RotationStage::Quarantined, row.progress.retry.last.is_some()) {
        (true, _) => ("is-stopped", "stopped here"),
        (false, true) => ("is-failing", "failing"),
        (false, false) => ("is-current", "now"),
    };
    html! {
        ol.steps aria-label="Progress" {
            @for (stage, text) in all {
                @let is_current = current == Some(stage);
                @let is_passed = !is_current && row.passed.contains(stage);
                li class=[is_current.then_some(marker.0).or(is_passed.then_some("passed"))] aria-current=[is_current.then_some("step")] {
                    @if is_passed { span aria-hidden="true" { "✓ " } }
                    (stage.as_str())
                    @if is_passed { span.hidden { " (done)" } }
                    @if is_current { ": " (marker.1) }
                    " " small { (text) }
                }
            }
        }
    }
}

/// Describes what an unfinished rotation is waiting for.
pub(crate) fn render_wait_reasons(request: &PageRequest, state: &State, row: &Rotation) -> Markup {
    let is_draining = !row.stage.is_terminal() && effective_stage(row) == RotationStage::Drain;
    let awaited: Vec<_> = if is_draining { state.awaited_consumers(row).collect() } else { Vec::new() };
    let jobs: Vec<_> = state.jobs_awaited_by(row).take(MAX_NAMES).collect();
    let jobs = jobs.into_iter().map(|job| api::document::consumer_job::to_wire(state, job));
    let latest = row.job_wait_until.max(row.drain_until.filter(|_| row.stage == RotationStage::Drain));
    html! {
        @if !awaited.is_empty() {
            p {
                "Waits for "
                @for (at, it) in awaited.iter().take(MAX_NAMES).enumerate() {
                    @if at > 0 { ", " }
                    (resource_link(Kind::Consumer, it.name.as_str()))
                }
                @if awaited.len() > MAX_NAMES { " and " (awaited.len() - MAX_NAMES) " more" }
                " to say that the new value is in use."
            }
        } @else if row.stage == RotationStage::Drain && state.required_consumers_of(row).next().is_none() {
            p { "The new version is in use. No required consumer can say that it has moved, so the overlap runs to its end." }
        } @else if row.stage == RotationStage::Drain {
            p { "Every required consumer has moved." @if row.used_by.is_empty() { " The old version ends after the shortest overlap." } }
        }
        @if is_draining && !row.used_by.is_empty() { p { "The old login is still used: " (row.used_by) } }
        @for job in jobs { p { "Waits for job " (job.name) " of " (resource_link(Kind::Consumer, &job.consumer)) "." } }
        @if state.pending_manual_step(Job::Rotation(row.id)).is_some() {
            p { "Waits for a person: " (render_message(&api::document::rotation::to_wire(state, row).by_hand)) "." }
        }
        @if let Some(until) = row.deferred_until {
            p { "Nothing was changed yet, so it waits for its window or for the end of a freeze, until " (render_time(until.0, request.now)) "." }
        }
        @if row.is_reverted() { p { "It was aborted. The aborted version ends when its users have switched back." } }
        @if let Some(latest) = latest { p { "The wait ends by " (render_time(latest.0, request.now)) "." } }
    }
}
