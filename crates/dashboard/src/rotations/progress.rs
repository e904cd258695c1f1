//! Renders a rotation's progress, what it is waiting for, and its evidence.
//!
//! - Steps appear in the order in which the rotation runs them. A rotation with no old version to retire shows no
//!   overlap or retirement steps, unless it revokes first. Key rotations have their own steps and wait reasons.
//! - A rollback shows only the completed steps that introduced the new version, followed by the rollback step.
//! - The current step is marked as stopped if the rotation is quarantined, and otherwise as failing if it has a
//!   failure.
//! - One main reason explains an overlap, and awaited consumers take precedence. Remaining use of the old login, jobs,
//!   manual steps, deferrals and the deadline are listed in addition.

use document::{TestResult, kind::Kind};
use maud::{Markup, html};
use model::{
    State,
    evidence::describe_login_use,
    process::{
        attempt::Job,
        rotation::{Rotation, RotationOrder, RotationStage},
    },
    time::Time,
};

use crate::{
    causes::effective_stage,
    components::{badge, render_message, render_time, resource_link, table},
    forms::capitalize,
    request::PageRequest,
};

/// Maximum number of consumers or jobs to name.
const MAX_NAMES: usize = 20;

type StepLabels = &'static [(RotationStage, &'static str)];

const CREATE_STEPS: StepLabels = &[
    (RotationStage::Prepare, "generate a secret"),
    (RotationStage::Install, "set it at the target"),
    (RotationStage::Verify, "test the login"),
    (RotationStage::Publish, "notify applications"),
];
const OVERLAP_STEPS: StepLabels = &[(RotationStage::Drain, "wait for applications")];
const RETIRE_STEPS: StepLabels = &[
    (RotationStage::Retire, "revoke the old secret"),
    (RotationStage::Sever, "close its sessions"),
    (RotationStage::ProveRefused, "test that it is refused"),
];
const KEY_STEPS: StepLabels = &[
    (RotationStage::Prepare, "prepare a key"),
    (RotationStage::Install, "add it to the key ring"),
    (RotationStage::Distribute, "wait for verifiers"),
    (RotationStage::Verify, "test the new key"),
    (RotationStage::Publish, "notify signers"),
    (RotationStage::Drain, "wait until the old key is unused"),
    (RotationStage::Retire, "drop the old key"),
    (RotationStage::ProveRefused, "verify that it is refused"),
];
const ROLLBACK_STEPS: StepLabels = &[(RotationStage::Rollback, "revoke the new secret")];

/// Renders an unfinished rotation on another page than its own.
pub(crate) fn render_card(request: &PageRequest, state: &State, rotation: &Rotation) -> Markup {
    html! {
        section.under-way id=(rotation.id) {
            h3 { a href={ "/ui/rotations/" (rotation.id) } { "Rotation " (rotation.id) " of " (rotation.credential) } }
            (render_steps(rotation))
            (render_wait_reasons(request, state, rotation))
        }
    }
}

/// Renders the steps of the rotation in the order in which it runs them.
pub(crate) fn render_steps(rotation: &Rotation) -> Markup {
    let parts: &[StepLabels] = match rotation.order {
        RotationOrder::OverlapFirst if rotation.retiring.is_empty() => &[CREATE_STEPS],
        RotationOrder::OverlapFirst => &[CREATE_STEPS, OVERLAP_STEPS, RETIRE_STEPS],
        RotationOrder::RevokeFirst => &[RETIRE_STEPS, CREATE_STEPS],
        RotationOrder::RevokeOnly => &[RETIRE_STEPS],
    };
    let mut steps = if rotation.ring.is_some() { key_steps(rotation) } else { parts.concat() };
    let is_rolling_back = rotation.completed_stages.contains(RotationStage::Rollback);
    if is_rolling_back {
        steps.retain(|(stage, _)| {
            rotation.completed_stages.contains(*stage)
                && (*stage == RotationStage::Distribute || has_stage(CREATE_STEPS, *stage))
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
                    (capitalize(text))
                    @if is_completed { span.hidden { " (done)" } }
                    @if is_current { " " small { (marker.1) } }
                }
            }
        }
    }
}

fn has_stage(steps: StepLabels, stage: RotationStage) -> bool {
    steps.iter().any(|(listed, _)| *listed == stage)
}

fn key_steps(rotation: &Rotation) -> Vec<(RotationStage, &'static str)> {
    let needs_old_key = |stage| has_stage(OVERLAP_STEPS, stage) || has_stage(RETIRE_STEPS, stage);
    let stages =
        rotation.stages().iter().filter(|stage| !rotation.retiring.is_empty() || !needs_old_key(**stage));
    stages.filter_map(|stage| KEY_STEPS.iter().find(|(listed, _)| listed == stage).copied()).collect()
}

/// Lists links to the first few resources.
pub(crate) fn render_names(kind: Kind, names: &[String]) -> Markup {
    html! {
        @for (index, name) in names.iter().take(MAX_NAMES).enumerate() {
            @if index > 0 { ", " }
            (resource_link(kind, name))
        }
        @if names.len() > MAX_NAMES { " and " (names.len() - MAX_NAMES) " more" }
    }
}

/// Describes the phase of a key rotation and its unmet conditions.
fn render_key_waits(request: &PageRequest, state: &State, rotation: &Rotation) -> Markup {
    let rotation = document::Rotation::from(&document::rotation::to_wire(state, rotation));
    let instances = &rotation.waiting_for_instances;
    html! {
        @if let Some(phase) = rotation.describe_phase() { p { "This is " (phase) "." } }
        @if !rotation.waiting_for.is_empty() {
            p { "Waiting for " (render_names(Kind::Consumer, &rotation.waiting_for)) " to acknowledge." }
        }
        @if !instances.is_empty() {
            p {
                "Instances that have not acknowledged yet: " (instances[..instances.len().min(MAX_NAMES)].join(", "))
                @if instances.len() > MAX_NAMES { " and " (instances.len() - MAX_NAMES) " more" }
                "."
            }
        }
        @if !rotation.waiting_for_certificates.is_empty() {
            p { "Waiting for the replacement of " (render_names(Kind::Credential, &rotation.waiting_for_certificates)) "." }
        }
        @if rotation.awaits_reencryption {
            p {
                "Waiting for "
                @if rotation.waiting_for_reencryption.is_empty() { "an admin" }
                (render_names(Kind::Consumer, &rotation.waiting_for_reencryption))
                " to report re-encryption with "
                code { "revolve consumer reencrypted " (rotation.credential) " --key-version " (rotation.to_version) } "."
            }
        }
        @if let Some(until) = rotation.wait_until {
            p { "Waiting for " (rotation.timer_purpose()) " " (render_time(until.0, request.now)) "." }
        }
    }
}

fn describe_old_login_use(rotation: &Rotation) -> String {
    match rotation.is_new_login_seen() {
        Some(is_seen) => capitalize(&describe_login_use(Some(is_seen), &rotation.used_by)),
        None => format!("The old login is still used: {}", rotation.used_by),
    }
}

fn describe_longer_overlap(rotation: &Rotation) -> Option<&'static str> {
    if rotation.stage != RotationStage::Drain {
        None
    } else if rotation.is_past_deadline() {
        Some("The old login keeps working beyond the deadline, until a check of the target finds it idle.")
    } else {
        (rotation.readers.store_repairs > 0)
            .then_some("Revolve has repaired a store, so its readers get the full overlap again.")
    }
}

fn find_deadline(rotation: &Rotation) -> Option<Time> {
    let has_overlap = rotation.stage == RotationStage::Drain && rotation.ring.is_none();
    if has_overlap { rotation.job_wait_until.max(rotation.drain_until) } else { rotation.job_wait_until }
}

/// Describes what an unfinished rotation is waiting for.
pub(crate) fn render_wait_reasons(request: &PageRequest, state: &State, rotation: &Rotation) -> Markup {
    let is_draining = !rotation.stage.is_terminal() && effective_stage(rotation) == RotationStage::Drain;
    let awaited: Vec<_> = if is_draining {
        state.awaited_consumers(rotation).map(|consumer| consumer.name.to_string()).collect()
    } else {
        Vec::new()
    };
    let jobs: Vec<_> = state.jobs_awaited_by(rotation).take(MAX_NAMES).collect();
    let jobs = jobs.into_iter().map(|job| document::consumer_job::to_wire(state, job));
    let aborted_version = if rotation.is_reverted() { rotation.from } else { None };
    html! {
        @if let Some(hold) = document::rotation::describe_hold(state, rotation) {
            p { "Applications cannot read the secret while it is on hold. Waiting for " (render_message(&hold)) "." }
        } @else if rotation.ring.is_some() {
            (render_key_waits(request, state, rotation))
        } @else if !awaited.is_empty() {
            p {
                "Waiting for " (render_names(Kind::Consumer, &awaited))
                @if rotation.is_reverted() { " to switch back." } @else { " to confirm that the new secret is in use." }
            }
            @for consumer in state.awaited_consumers(rotation).filter(|row| !row.undelivered.is_empty()).take(MAX_NAMES) {
                p { "Events do not reach " (consumer.name) ": " (consumer.undelivered) }
            }
            @let absent = document::rotation::to_wire(state, rotation).never_connected;
            @if !absent.is_empty() {
                p { "Never connected: " (render_names(Kind::Consumer, &absent)) ". Run the application with " code { "revolve exec" } ", the agent or a client." }
            }
            @let instances = document::rotation::to_wire(state, rotation).waiting_for_instances;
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
        } @else if rotation.stage == RotationStage::Drain && rotation.drain_until.is_none() {
            p { "The old version is revoked when it is no longer in use." }
        } @else if let Some(reason) = describe_longer_overlap(rotation) {
            p { (reason) }
        } @else if rotation.stage == RotationStage::Drain && rotation.is_reverted() {
            p { "The previous version is published again. Gates and the readers of a store may get the full overlap to switch back." }
        } @else if rotation.stage == RotationStage::Drain && state.required_consumers_of(rotation).next().is_none() {
            p { "The new version is published. No required consumer can confirm the switch, so the full overlap applies." }
        } @else if state.awaits_first_use(rotation) && rotation.used_by.is_empty() {
            p { "Waiting for an application to be seen with the new login." }
        } @else if rotation.stage == RotationStage::Drain {
            p { "Every required consumer has acknowledged the switch." @if rotation.used_by.is_empty() { " The old version is revoked after the minimum overlap." } }
        }
        @if is_draining && !rotation.used_by.is_empty() { p { (render_message(&describe_old_login_use(rotation))) "." } }
        @for job in jobs { p { "Waiting for job " (job.name) " of " (resource_link(Kind::Consumer, &job.consumer)) "." } }
        @if state.pending_manual_step(Job::Rotation(rotation.id)).is_some() {
            p { "Waiting for a manual step: " (render_message(&document::rotation::to_wire(state, rotation).by_hand)) "." }
        }
        @if let Some(until) = rotation.deferred_until {
            p { "Nothing has changed yet. The rotation is waiting for its window or for a freeze to end, and continues " (render_time(until.0, request.now)) "." }
        }
        @if let Some(instance) = state.awaited_delivery(rotation) {
            p { "Nothing has changed yet, because " (render_message(&instance.describe_obstacle())) }
        }
        @if let Some(aborted) = aborted_version {
            p { "The rotation is being rolled back. Version " (aborted) " is revoked after its users have had time to switch back." }
        }
        @if let Some(wait_deadline) = find_deadline(rotation) { p { "The deadline " (if wait_deadline < request.now { "was " } else { "is " }) (render_time(wait_deadline.0, request.now)) "." } }
    }
}

pub(crate) fn render_evidence(request: &PageRequest, state: &State, rotation: &Rotation) -> Markup {
    let tests: Vec<_> =
        document::evidence::of_rotation(state, rotation).iter().map(TestResult::from).collect();
    let rows = html! {
        @for test in &tests {
            tr {
                td { (test.subject) } td { (test.place) } td { (test.tried) } td { (render_time(test.at.0, request.now)) }
                td { (badge(test.tone(), &test.result)) " " (test.note) } td { (test.control) }
            }
        }
    };
    html! {
        @if !tests.is_empty() {
            h2 #evidence { "Evidence" }
            (table("Tests behind this rotation", &["Value", "Place", "Tried", "When", "Result", "Control"], &rows))
        }
    }
}
