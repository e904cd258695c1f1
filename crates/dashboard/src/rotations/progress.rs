//! Renders a rotation's progress, what it is waiting for, and its evidence.
//!
//! - Steps appear in the order in which the rotation runs them. A rotation with no old version to retire shows no
//!   overlap or retirement steps, unless it revokes first. Key rotations have their own steps.
//! - A rollback shows only the completed steps that introduced the new version, followed by the rollback step.
//! - The current step is marked as stopped if the rotation is quarantined, and otherwise as failing if it has a
//!   failure.

use document::{RotationWait, TestResult, WaitCode, kind::Kind, rotation::effective_stage};
use maud::{Html, html};
use model::{
    State,
    evidence::describe_login_use,
    process::rotation::{Rotation, RotationOrder, RotationStage},
    time::Time,
};

use crate::{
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

/// Whether to name the instances that a rotation waits for. A credential's page shows them in its picture.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum InstanceNames {
    Shown,
    Omitted,
}

/// Renders an unfinished rotation as a card, for pages other than its own.
pub(crate) fn render_card(
    request: &PageRequest,
    state: &State,
    rotation: &Rotation,
    instance_names: InstanceNames,
) -> Html {
    html! {
        section.under-way id=(rotation.id) {
            h3 { a href={ "/ui/rotations/" (rotation.id) } { "Rotation " (rotation.id) " of " (rotation.credential) } }
            (render_steps(rotation))
            (render_wait_reasons(request, state, rotation, instance_names))
        }
    }
}

/// Renders the steps of the rotation in the order in which it runs them.
pub(crate) fn render_steps(rotation: &Rotation) -> Html {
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
    let (current_class, current_label) = match (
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
                li class=[is_current.then_some(current_class).or(is_completed.then_some("passed"))]
                    aria-current=[is_current.then_some("step")] {
                    @if is_completed { span aria-hidden="true" { "✓ " } }
                    (capitalize(text))
                    @if is_completed { span.hidden { " (done)" } }
                    @if is_current { " " small { (current_label) } }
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
pub(crate) fn render_names(kind: Kind, names: &[String]) -> Html {
    html! {
        @for (index, name) in names.iter().take(MAX_NAMES).enumerate() {
            @if index > 0 { ", " }
            (resource_link(kind, name))
        }
        @if names.len() > MAX_NAMES { " and " (names.len() - MAX_NAMES) " more" }
    }
}

fn describe_old_login_use(rotation: &Rotation) -> String {
    match rotation.is_new_login_seen() {
        Some(is_seen) => capitalize(&describe_login_use(Some(is_seen), &rotation.used_by)),
        None => format!("The old login is still used: {}", rotation.used_by),
    }
}

fn find_deadline(rotation: &Rotation) -> Option<Time> {
    let is_login_overlap = rotation.stage == RotationStage::Drain && rotation.ring.is_none();
    if is_login_overlap { rotation.job_wait_until.max(rotation.drain_until) } else { rotation.job_wait_until }
}

/// Describes what an unfinished rotation is waiting for.
pub(crate) fn render_wait_reasons(
    request: &PageRequest,
    state: &State,
    rotation: &Rotation,
    instance_names: InstanceNames,
) -> Html {
    let shown = document::Rotation::from(&document::rotation::to_wire(state, rotation));
    let (consumers, others): (Vec<&RotationWait>, Vec<&RotationWait>) =
        shown.waits.iter().partition(|wait| wait.is_for_consumer());
    // An abort swaps `from` and `to` until the aborted version is retired.
    let aborted_version = if rotation.is_reverted() { rotation.from } else { None };
    html! {
        @if let Some(phase) = shown.describe_phase() { p { "This is " (phase) "." } }
        @if !consumers.is_empty() { (render_awaited_consumers(state, rotation, &consumers, instance_names)) }
        @for same_code in others.chunk_by(|one, other| one.code == other.code) {
            @for wait in same_code.iter().take(MAX_NAMES) { p { (render_wait(request, rotation, wait)) } }
        }
        @if let Some(aborted) = aborted_version {
            p { "The rotation is being rolled back. Version " (aborted) " is revoked after its users have had time to switch back." }
        }
        @if let Some(wait_deadline) = find_deadline(rotation) { p { "The deadline " (if wait_deadline < request.now { "was " } else { "is " }) (render_time(wait_deadline.0, request.now)) "." } }
    }
}

fn render_awaited_consumers(
    state: &State,
    rotation: &Rotation,
    waits: &[&RotationWait],
    instance_names: InstanceNames,
) -> Html {
    let names: Vec<String> = waits.iter().flat_map(|wait| wait.names.clone()).collect();
    let instances: Vec<String> = waits.iter().flat_map(|wait| wait.instances.clone()).collect();
    let absent = waits.iter().filter(|wait| wait.known_code() == Some(WaitCode::NeverConnected));
    let absent: Vec<String> = absent.flat_map(|wait| wait.names.clone()).collect();
    let rows = names.iter().filter_map(|name| state.consumers().get(&name.parse().ok()?));
    let unreached: Vec<_> = rows.filter(|row| !row.undelivered.is_empty()).take(MAX_NAMES).collect();
    let is_key = rotation.ring.is_some();
    let has_overlap =
        state.credentials().get(&rotation.credential).is_some_and(|row| row.strategy.has_overlap());
    html! {
        p {
            "Waiting for " (render_names(Kind::Consumer, &names))
            @if is_key { " to acknowledge." }
            @else if rotation.is_reverted() { " to switch back." }
            @else { " to confirm that the new secret is in use." }
        }
        @for consumer in unreached { p { "Events do not reach " (consumer.name) ": " (render_message(&consumer.undelivered)) } }
        @if !absent.is_empty() {
            p { "Never connected: " (render_names(Kind::Consumer, &absent)) ". Run the application with " code { "revolve exec" } ", the agent or a client." }
        }
        @if !instances.is_empty() {
            @if instance_names == InstanceNames::Shown {
                p {
                    "Instances that have not " (if is_key { "acknowledged" } else { "switched" }) " yet: "
                    (instances[..instances.len().min(MAX_NAMES)].join(", "))
                    @if instances.len() > MAX_NAMES { " and " (instances.len() - MAX_NAMES) " more" }
                    "."
                }
            }
            @if !is_key {
                p { @if has_overlap { "Revolve has not yet disabled the login that is being replaced." } @else { "The old login has already stopped working." } }
            }
        }
    }
}

fn render_wait(request: &PageRequest, rotation: &Rotation, wait: &RotationWait) -> Html {
    let (text, detail) = (render_message(&wait.text), wait.detail.as_deref().unwrap_or_default());
    let until = html! { @if let Some(until) = wait.until { " " (render_time(until.0, request.now)) } };
    match wait.known_code() {
        Some(WaitCode::Hold) => {
            html! { "Applications cannot read the secret while it is on hold. Waiting for " (text) "." }
        }
        Some(WaitCode::ManualStep) => html! { "Waiting for a manual step: " (text) "." },
        Some(WaitCode::TrialDelivery) => {
            html! { "Nothing has changed yet, because " (render_message(detail)) }
        }
        Some(WaitCode::Job) => {
            html! { "Waiting for job " (detail) " of " (render_names(Kind::Consumer, &wait.names)) "." }
        }
        Some(WaitCode::Window) => html! {
            "Nothing has changed yet. The rotation is waiting for its window or for a freeze to end, and continues" (until) "."
        },
        Some(WaitCode::FirstUse) => html! { "Waiting for an application to be seen with the new login." },
        Some(WaitCode::Certificates) => {
            html! { "Waiting for the replacement of " (render_names(Kind::Credential, &wait.names)) "." }
        }
        Some(WaitCode::Reencryption) => html! {
            "Waiting for "
            @if wait.names.is_empty() { "an admin" }
            (render_names(Kind::Consumer, &wait.names))
            " to report re-encryption with "
            code { "revolve consumer reencrypted " (rotation.credential) " --key-version " (rotation.to.unwrap_or_default()) } "."
        },
        Some(WaitCode::OldLoginInUse) => html! { (render_message(&describe_old_login_use(rotation))) "." },
        Some(WaitCode::OverlapUntilUnused) => {
            html! { "The old version is revoked when it is no longer in use." }
        }
        Some(WaitCode::OverlapPastDeadline) => html! {
            "Revolve keeps the old login beyond the deadline, until a check of the target finds it idle."
        },
        Some(WaitCode::OverlapAfterRepair) => {
            html! { "Revolve has repaired a store, so its readers get the full overlap again." }
        }
        Some(WaitCode::OverlapAfterAbort) => html! {
            "The previous version is published again. Gates and the readers of a store may get the full overlap to switch back."
        },
        Some(WaitCode::FullOverlap) if wait.instances.is_empty() && wait.names.is_empty() => html! {
            "The new version is published. No required consumer can confirm the switch, so the full overlap applies."
        },
        Some(WaitCode::MinimumOverlap) if wait.instances.is_empty() && wait.names.is_empty() => html! {
            "Every required consumer has acknowledged the switch."
            @if rotation.used_by.is_empty() { " The old version is revoked after the minimum overlap." }
        },
        Some(_) | None => html! { "Waiting for " (text) (until) "." },
    }
}

pub(crate) fn render_evidence(request: &PageRequest, state: &State, rotation: &Rotation) -> Html {
    let tests: Vec<_> =
        document::evidence::of_rotation(state, rotation).iter().map(TestResult::from).collect();
    let rows = html! {
        @for test in &tests {
            tr {
                td { (test.subject) } td { (test.place) } td { (test.tried) } td { (render_time(test.at.0, request.now)) }
                td { (badge(test.tone(), &test.result)) " " (render_message(&test.note)) } td { (test.control) }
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
