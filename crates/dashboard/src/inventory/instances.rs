//! The instances on a consumer's page, and what each of its rollouts is waiting for.

use document::{
    Tone,
    instance::{InstanceCondition, instance_conditions},
    kind::Kind,
};
use maud::{Html, html};
use model::{
    State,
    feed::rollout::{HaltCause, HaltingInstance},
    finding::count_of,
    process::{attempt::Job, rotation::Rotation},
    resource::consumer::Consumer,
    time::Time,
};

use super::MAX_DETAIL_ROWS;
use crate::{
    components::{badge, list_table, render_message, render_time},
    request::PageRequest,
};

const MAX_INSTANCES: usize = 100;

/// Says for each rotation that waits for the consumer what has to happen next.
pub(super) fn render_rollouts(request: &PageRequest, state: &State, consumer: &Consumer) -> Html {
    let open = state.open_jobs().filter_map(|job| match job {
        Job::Rotation(id) => state.rotations().get(&id),
        Job::Grant(_) => None,
    });
    let awaits_consumer = |rotation: &&Rotation| {
        let credential = state.credentials().get(&rotation.credential);
        // The subscription is checked first, because it is much cheaper.
        credential.is_some_and(|row| consumer.subscription.covers_credential(&row.name, &row.target))
            && state.awaited_consumers(rotation).any(|awaited| awaited.name == consumer.name)
    };
    let rotations: Vec<&Rotation> = open.filter(awaits_consumer).collect();
    html! {
        @for rotation in rotations.iter().take(MAX_DETAIL_ROWS) {
            section.under-way id=(rotation.id) {
                h2 { a href={ "/ui/rotations/" (rotation.id) } { "Rotation " (rotation.id) " of " (rotation.credential) } }
                (render_wait(state, consumer, rotation, request.now))
            }
        }
        @if rotations.len() > MAX_DETAIL_ROWS {
            p { "And " (count_of(rotations.len() - MAX_DETAIL_ROWS, "further rotation")) "." }
        }
    }
}

fn render_wait(state: &State, consumer: &Consumer, rotation: &Rotation, now: Time) -> Html {
    let mut halting = state.halting_instances(rotation, now);
    halting.retain(|instance| instance.consumer.name == consumer.name);
    let revision = state.awaited_revision(rotation, consumer);
    let awaited = revision.map(|revision| state.awaited_instances(consumer, revision)).unwrap_or_default();
    html! {
        @if state.blocking_hold(rotation).is_some() {
            p { "The new secret is on hold. The rollout continues when the hold is lifted." }
        } @else if state.has_never_connected(consumer) {
            p { "It waits for this application to connect. Start it with " code { "revolve exec" } ", the agent or a client library." }
        } @else if !halting.is_empty() {
            @for instance in halting.iter().take(MAX_DETAIL_ROWS) { p { (render_halt(instance)) } }
            @if !halting.iter().all(|it| matches!(it.cause, HaltCause::NewLoginFailed(_))) {
                p { "No other instance restarts until that instance or its replacement serves." }
            }
        } @else if !awaited.running.is_empty() {
            p {
                "It waits for these instances to switch:"
                @for name in awaited.running.iter().take(MAX_DETAIL_ROWS) { " " code { (name) } }
                @if awaited.running.len() > MAX_DETAIL_ROWS { " and " (awaited.running.len() - MAX_DETAIL_ROWS) " more" }
            }
        } @else if consumer.channel.has_server_cursor() || awaited.missing == 0 {
            p { "It waits for this consumer to confirm the switch." }
        } @else {
            p { "It waits for " (count_of(awaited.missing, "more instance")) " to connect and switch." }
        }
    }
}

fn render_halt(instance: &HaltingInstance<'_>) -> Html {
    html! {
        "The rollout has halted, because "
        @if instance.name.is_empty() { "the application " } @else { code { (instance.name) } " " }
        @match instance.cause {
            HaltCause::Failed(_) => "has failed with the new secret.",
            HaltCause::Overdue => "has not come back from its restart.",
            HaltCause::Down(_) => "does not serve.",
            HaltCause::Gone(_) => "has stopped or lost its connection.",
            HaltCause::Disconnected => "has lost its connection, and may still use the old secret.",
            HaltCause::Missing => "runs fewer instances than it declares.",
            HaltCause::NewLoginFailed(_) => "would get a secret that has not passed its last test.",
            HaltCause::Unseen => "has no check, and has not been seen to use the new secret.",
        }
    }
}

/// Lists the instances, with those that have a problem first.
pub(super) fn render_instances(request: &PageRequest, state: &State, consumer: &Consumer) -> Html {
    let mut instances = instance_conditions(state, consumer, request.now);
    if instances.is_empty() && consumer.channel.has_server_cursor() {
        return html! {};
    }
    instances.sort_by_key(|instance| (instance.tone != Tone::Bad, instance.tone != Tone::Warn));
    let serving = instances.iter().filter(|instance| instance.tone == Tone::Good).count();
    let expected = instances.len().max(consumer.instances as usize);
    // A count would suggest that the instances which do not report their state are down.
    let has_count = !instances.is_empty() && instances.iter().all(|it| it.row.status.program != 0);
    let has_details =
        instances.iter().any(|instance| instance.is_waiting || !instance.row.problem.is_empty());
    let headers =
        ["Instance", "State", "Holds", "Last seen"].into_iter().chain(has_details.then_some("Details"));
    let rows = html! {
        @for instance in instances.iter().take(MAX_INSTANCES) { (render_row(instance, has_details, request.now)) }
    };
    html! {
        h2 #instances {
            "Instances"
            @if has_count { " " small { (serving) " of " (expected) " serving" } }
        }
        @if instances.is_empty() { p { "No instance is connected." } }
        @else { (list_table("Instances", &headers.collect::<Vec<_>>(), &rows)) }
        @if instances.len() > MAX_INSTANCES { p { "and " (instances.len() - MAX_INSTANCES) " more" } }
    }
}

fn render_row(instance: &InstanceCondition<'_>, has_details: bool, now: Time) -> Html {
    let row = instance.row;
    html! {
        tr id={ "instance-" (instance.name) } {
            th scope="row" { (instance.name) }
            td { (badge(instance.tone, instance.label)) }
            td {
                span {
                    @for (index, (credential, number)) in row.versions.iter().enumerate() {
                        @if index > 0 { ", " }
                        a href={ "/ui/" (Kind::Credential.plural()) "/" (credential) } { (credential) } " v" (number)
                    }
                    @if row.versions.is_empty() { @if row.status.has_exited() { "nothing" } @else { "not reported" } }
                }
            }
            td { (render_time(row.status.seen.0, now)) }
            @if has_details {
                td tabindex="0" {
                    @if !row.problem.is_empty() { (render_message(&row.problem)) }
                    @else if instance.is_waiting { "Restarts when enough other instances serve" }
                }
            }
        }
    }
}
