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
    (RotationStage::Prepare, "generate a secret"),
    (RotationStage::Install, "set it at the target"),
    (RotationStage::Verify, "test the login"),
    (RotationStage::Publish, "notify consumers"),
];
const OVERLAP_STEPS: StepLabels = &[(RotationStage::Drain, "wait for consumers")];
const RETIRE_STEPS: StepLabels = &[
    (RotationStage::Retire, "revoke the old secret"),
    (RotationStage::Sever, "close its sessions"),
    (RotationStage::ProveRefused, "verify the revocation"),
];
const ROLLBACK_STEPS: StepLabels = &[(RotationStage::Rollback, "revoke the new secret")];

/// Renders the steps of the rotation in the order in which it runs them.
pub(crate) fn render_steps(rotation: &Rotation) -> Markup {
    let parts: &[StepLabels] = match rotation.order {
        RotationOrder::OverlapFirst if rotation.retiring.is_empty() => &[CREATE_STEPS],
        RotationOrder::OverlapFirst => &[CREATE_STEPS, OVERLAP_STEPS, RETIRE_STEPS],
        RotationOrder::RevokeFirst => &[RETIRE_STEPS, CREATE_STEPS],
        RotationOrder::RevokeOnly => &[RETIRE_STEPS],
    };
    let mut steps = parts.concat();
    let is_rolling_back = rotation.completed_stages.contains(RotationStage::Rollback);
    if is_rolling_back {
        steps.retain(|(stage, _)| {
            rotation.completed_stages.contains(*stage)
                && CREATE_STEPS.iter().any(|(create_stage, _)| create_stage == stage)
        });
        steps.extend(ROLLBACK_STEPS);
    }
    let current = (!rotation.stage.is_terminal()).then(|| effective_stage(rotation));
    let marker = match (
        rotation.stage == RotationStage::Quarantined,
        rotation.progress.retry.last_failure.is_some(),
    ) {
        (true, _) => ("is-stopped", "stopped here"),
        (false, true) => ("is-failing", "failing"),
        (false, false) => ("is-current", "now"),
    };
    html! {
        ol.steps aria-label="Progress" {
            @for (stage, text) in steps {
                @let is_current = current == Some(stage);
                @let is_completed = !is_current && rotation.completed_stages.contains(stage);
                li class=[is_current.then_some(marker.0).or(is_completed.then_some("passed"))] aria-current=[is_current.then_some("step")] {
                    @if is_completed { span aria-hidden="true" { "✓ " } }
                    (stage.as_str())
                    @if is_completed { span.hidden { " (done)" } }
                    @if is_current { ": " (marker.1) }
                    " " small { (text) }
                }
            }
        }
    }
}

/// Describes what an unfinished rotation is waiting for.
pub(crate) fn render_wait_reasons(request: &PageRequest, state: &State, rotation: &Rotation) -> Markup {
    let is_draining = !rotation.stage.is_terminal() && effective_stage(rotation) == RotationStage::Drain;
    let awaited: Vec<_> = if is_draining { state.awaited_consumers(rotation).collect() } else { Vec::new() };
    let jobs: Vec<_> = state.jobs_awaited_by(rotation).take(MAX_NAMES).collect();
    let jobs = jobs.into_iter().map(|job| api::document::consumer_job::to_wire(state, job));
    let wait_deadline =
        rotation.job_wait_until.max(rotation.drain_until.filter(|_| rotation.stage == RotationStage::Drain));
    html! {
        @if !awaited.is_empty() {
            p {
                "Waiting for "
                @for (index, consumer) in awaited.iter().take(MAX_NAMES).enumerate() {
                    @if index > 0 { ", " }
                    (resource_link(Kind::Consumer, consumer.name.as_str()))
                }
                @if awaited.len() > MAX_NAMES { " and " (awaited.len() - MAX_NAMES) " more" }
                " to confirm that the new secret is in use."
            }
            @let instances = api::document::rotation::to_wire(state, rotation).waiting_for_instances;
            @if !instances.is_empty() {
                p {
                    "Instances that have not switched yet: " (instances[..instances.len().min(MAX_NAMES)].join(", "))
                    @if instances.len() > MAX_NAMES { " and " (instances.len() - MAX_NAMES) " more" }
                    @if state.credentials().get(&rotation.credential).is_some_and(|row| row.strategy.has_overlap()) {
                        ". The old login keeps working for them."
                    } @else {
                        ". The old login has already stopped working."
                    }
                }
            }
        } @else if rotation.stage == RotationStage::Drain && state.required_consumers_of(rotation).next().is_none() {
            p { "The new version is in use. No required consumer can confirm the switch, so the full overlap applies." }
        } @else if rotation.stage == RotationStage::Drain {
            p { "Every required consumer has switched." @if rotation.used_by.is_empty() { " The old version is revoked after the minimum overlap." } }
        }
        @if is_draining && !rotation.used_by.is_empty() { p { "The old login is still used: " (rotation.used_by) } }
        @for job in jobs { p { "Waiting for job " (job.name) " of " (resource_link(Kind::Consumer, &job.consumer)) "." } }
        @if state.pending_manual_step(Job::Rotation(rotation.id)).is_some() {
            p { "Waiting for a manual step: " (render_message(&api::document::rotation::to_wire(state, rotation).by_hand)) "." }
        }
        @if let Some(until) = rotation.deferred_until {
            p { "Nothing has changed yet. The rotation is waiting for its window or for a freeze to end, and continues " (render_time(until.0, request.now)) "." }
        }
        @if rotation.is_reverted() { p { "The rotation was aborted. The new version is revoked when its users have switched back." } }
        @if let Some(wait_deadline) = wait_deadline { p { "The deadline is " (render_time(wait_deadline.0, request.now)) "." } }
    }
}
