//! Renders a rotation's progress and what it is waiting for.

use api::resource::Kind;
use maud::{Markup, html};
use model::{
    State,
    process::{
        attempt::Job,
        rotation::{Order, Rotation, Stage},
    },
};

use crate::{
    components::{prose, resource, when},
    request::PageRequest,
};

/// Maximum number of consumers or jobs to name.
const NAMES: usize = 20;

type Steps = &'static [(Stage, &'static str)];

const MAKE: Steps = &[
    (Stage::Prepare, "make a new value"),
    (Stage::Install, "set it at the target"),
    (Stage::Verify, "log in with it"),
    (Stage::Publish, "hand it out"),
];
const OVERLAP: Steps = &[(Stage::Drain, "wait out the overlap")];
const END: Steps = &[
    (Stage::Retire, "end the old value"),
    (Stage::Sever, "cut its sessions"),
    (Stage::ProveRefused, "see it refused"),
];
const BACK: Steps = &[(Stage::Rollback, "take the new value back")];

/// Returns the stage that a rotation is in, or was in when it stopped.
pub(crate) fn next_stage(row: &Rotation) -> Stage {
    if row.passed.contains(Stage::Rollback) {
        return Stage::Rollback;
    }
    let stage = if row.stage == Stage::Quarantined { row.order.next(row.passed) } else { row.stage };
    if stage == Stage::Uncertain { Stage::Install } else { stage }
}

/// Renders the steps of the rotation in the order in which it runs them.
pub(crate) fn steps(row: &Rotation) -> Markup {
    let parts: &[Steps] = match row.order {
        Order::OverlapFirst if row.retiring.is_empty() => &[MAKE],
        Order::OverlapFirst => &[MAKE, OVERLAP, END],
        Order::RevokeFirst => &[END, MAKE],
        Order::RevokeOnly => &[END],
    };
    let mut all = parts.concat();
    let is_rolling_back = row.passed.contains(Stage::Rollback);
    if is_rolling_back {
        all.retain(|(stage, _)| row.passed.contains(*stage) && MAKE.iter().any(|(it, _)| it == stage));
        all.extend(BACK);
    }
    let current = (!row.stage.is_terminal()).then(|| next_stage(row));
    let marker = match (row.stage == Stage::Quarantined, row.progress.retry.last.is_some()) {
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
pub(crate) fn waits(request: &PageRequest, state: &State, row: &Rotation) -> Markup {
    let is_draining = !row.stage.is_terminal() && next_stage(row) == Stage::Drain;
    let awaited: Vec<_> = if is_draining { state.awaited_by(row).collect() } else { Vec::new() };
    let jobs: Vec<_> = state.jobs_awaited_by(row).take(NAMES).collect();
    let jobs = jobs.into_iter().map(|job| api::document::consumer_job::to_wire(state, job));
    let latest = row.job_wait_until.max(row.drain_until.filter(|_| row.stage == Stage::Drain));
    html! {
        @if !awaited.is_empty() {
            p {
                "Waits for "
                @for (at, it) in awaited.iter().take(NAMES).enumerate() {
                    @if at > 0 { ", " }
                    (resource(Kind::Consumer, it.name.as_str()))
                }
                @if awaited.len() > NAMES { " and " (awaited.len() - NAMES) " more" }
                " to say that the new value is in use."
            }
        } @else if row.stage == Stage::Drain && state.asked_of(row).next().is_none() {
            p { "The new version is in use. No required consumer can say that it has moved, so the overlap runs to its end." }
        } @else if row.stage == Stage::Drain {
            p { "Every required consumer has moved." @if row.used_by.is_empty() { " The old version ends after the shortest overlap." } }
        }
        @if is_draining && !row.used_by.is_empty() { p { "The old login is still used: " (row.used_by) } }
        @for job in jobs { p { "Waits for job " (job.name) " of " (resource(Kind::Consumer, &job.consumer)) "." } }
        @if state.waits_for_person(Job::Rotation(row.id)).is_some() {
            p { "Waits for a person: " (prose(&api::document::rotation::to_wire(state, row).by_hand)) "." }
        }
        @if let Some(until) = row.deferred_until {
            p { "Nothing was changed yet, so it waits for its window or for the end of a freeze, until " (when(until.0, request.now)) "." }
        }
        @if row.is_reverted() { p { "It was aborted. The aborted version ends when its users have switched back." } }
        @if let Some(latest) = latest { p { "The wait ends by " (when(latest.0, request.now)) "." } }
    }
}
