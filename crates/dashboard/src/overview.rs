//! The home page, "Overview": a summary of all secrets, the problems that need attention, grouped by cause and most
//! severe first, and the work in progress.

#[cfg(test)]
mod tests;

use document::{Tone, kind::Kind};
use maud::{Html, html};
use model::{
    State,
    finding::{Kind as Finding, count_of},
    process::attempt::Job,
};
use node::service::admin::status::may_have_user;

use crate::{
    HOME, causes,
    causes::{FindingCause, FindingsSummary},
    change_kind::Change,
    changes::is_within_limits,
    components::{badge, count_label, link, render_message, render_time, resource_link, table},
    error::PageResult,
    filter, findings, first_steps, history,
    layout::{live_region, render_page},
    request::PageRequest,
    rotations::progress,
};

/// Maximum number of causes, paused schedules and holds that are shown.
const MAX_CARDS: usize = 20;
/// Maximum number of rows in the card of a cause, and of rotations in progress.
const MAX_ROWS: usize = 5;
const MAX_GRANTS: usize = 50;

pub(super) async fn overview_page(request: PageRequest) -> PageResult {
    let state = request.state().await?;
    let summary =
        causes::current_summary(&request, &state, &filter::requested_selector(&request, &state)).await;
    let shows_first_steps = first_steps::should_show(&state);
    let body = html! {
        (render_health(&request, &state))
        (findings::render_staleness_warning(&request, summary.as_deref()))
        @if shows_first_steps { (first_steps::render_guide(&request, &state)) }
        @if let Some(summary) = &summary {
            @if !shows_first_steps { (summary.estate.render(&request)) (render_totals(&request, summary)) }
            (render_causes(&request, &state, summary))
            (render_paused_schedules(&state, summary))
            (render_in_progress(&request, &state, summary))
            (render_notices(&request, summary))
        }
        (render_holds(&request, &state))
        (render_active_grants(&request, &state))
    };
    let body = html! {
        @if !shows_first_steps {
            (crate::forms::buttons::render_add_button(&request, Kind::Credential))
            (filter::render_form(&request, HOME, &html! {}))
        }
        (live_region(&request, &body))
        (history::render_since_last_visit(&request).await)
    };
    render_page(&request, "Overview", &body)
}

fn render_health(request: &PageRequest, state: &State) -> Html {
    let view = request.context().consensus.view();
    let voters = view.members.iter().filter(|member| member.voter);
    let (voter_count, reachable_count) =
        (voters.clone().count(), voters.filter(|voter| view.can_reach(state, voter.id)).count());
    let (tone, text) = match view.leader {
        None => (Tone::Bad, "No leader: rotations are suspended".to_owned()),
        Some(_) if reachable_count < voter_count => {
            (Tone::Warn, format!("Cluster degraded: {reachable_count} of {voter_count} nodes"))
        }
        Some(_) => (Tone::Good, format!("Cluster healthy: {reachable_count} of {voter_count} nodes")),
    };
    let sizes = [
        (state.credentials().len(), Kind::Credential),
        (state.identities().len(), Kind::Identity),
        (state.schedules().len(), Kind::Schedule),
    ];
    html! {
        ul.facts {
            li { (badge(tone, &text)) }
            @for (size, kind) in sizes {
                li { a href={ "/ui/" (kind.plural()) } { (count_label(u32::try_from(size).unwrap_or(u32::MAX), kind)) } }
            }
        }
        @if state.is_rehearsal() {
            p role="alert" { (badge(Tone::Bad, "rehearsal")) " This is a rehearsal of a restore, which contacts no target." }
        } @else if state.is_observing() {
            p role="alert" {
                (badge(Tone::Bad, "schedules are suspended")) " The state was restored from a backup. Next: "
                code { "revolve cluster snapshot confirm" }
            }
        }
    }
}

fn render_totals(request: &PageRequest, summary: &FindingsSummary) -> Html {
    let rotations =
        |state| filter::filtered_url(request, "/ui/rotations", &[("state", state), ("severity", "")]);
    let consumer_causes =
        summary.causes.iter().filter(|cause| cause.needs_attention() && cause.is_about_consumers());
    let consumer_causes: Vec<&FindingCause> = consumer_causes.collect();
    let activity = &summary.activity;
    let open = activity.in_progress.len() + activity.in_overlap;
    let worst_cause_url = consumer_causes
        .first()
        .map_or_else(|| "/ui/consumers".to_owned(), |cause| findings::cause_url(request, cause));
    let totals = [
        (
            summary.total_of_kind(Finding::RotationQuarantined),
            "rotation(s) stopped",
            "bad",
            rotations("stopped"),
        ),
        (
            summary.total_of_kind(Finding::RotationFailing),
            "rotation(s) failing",
            "warn",
            rotations("failing"),
        ),
        (consumer_causes.iter().map(|cause| cause.total).sum(), "consumer(s) behind", "bad", worst_cause_url),
        (
            summary.estate.unhealthy,
            "credential(s) not healthy",
            "warn",
            filter::filtered_url(request, "/ui/credentials", &[("sort", "state"), ("severity", "")]),
        ),
        (summary.total_of_kind(Finding::GrantWaiting), "access request(s)", "warn", "/ui/grants".to_owned()),
        (open, "rotation(s) in progress", "", rotations("open")),
        (activity.settled, "completed in 24h", "good", rotations("settled")),
        (activity.aborted, "rolled back in 24h", "warn", rotations("aborted")),
    ];
    html! {
        ul.totals #totals {
            @for (number, text, class, url) in totals.into_iter().filter(|(number, ..)| *number > 0) {
                li { a href=(url) { b class=(class) { (number) } " " (text.replace("(s)", if number == 1 { "" } else { "s" })) } }
            }
        }
    }
}

fn render_causes(request: &PageRequest, state: &State, summary: &FindingsSummary) -> Html {
    let matching = summary.causes.iter().filter(|cause| filter::matches_severity(request, cause.severity()));
    let urgent: Vec<&FindingCause> = matching.filter(|cause| cause.needs_attention()).collect();
    html! {
        h2 #causes {
            @match urgent.len() {
                0 => "Nothing needs attention",
                1 => "1 issue needs attention",
                many => { (many) " issues need attention" },
            }
            @if filter::is_set(request) { " in this selection" }
        }
        @for cause in urgent.iter().take(MAX_CARDS) { (findings::render_card(request, state, cause, MAX_ROWS)) }
        @if urgent.len() > MAX_CARDS {
            p { a href=(filter::filtered_url(request, "/ui/findings", &[])) { "And " (urgent.len() - MAX_CARDS) " more" } }
        }
    }
}

fn render_notices(request: &PageRequest, summary: &FindingsSummary) -> Html {
    let matching = summary.causes.iter().filter(|cause| filter::matches_severity(request, cause.severity()));
    let notices: Vec<&FindingCause> = matching.filter(|cause| !cause.needs_attention()).collect();
    html! {
        @if !notices.is_empty() {
            h2 #notices { "Notices" }
            ul.notices {
                @for cause in notices {
                    li {
                        a href=(findings::cause_url(request, cause)) { (render_message(&cause.title)) }
                        @if let [only] = cause.items.as_slice() { " " small { (render_message(&only.text)) } }
                    }
                }
            }
        }
    }
}

fn render_in_progress(request: &PageRequest, state: &State, summary: &FindingsSummary) -> Html {
    let activity = &summary.activity;
    let in_progress = activity.in_progress.iter().take(MAX_ROWS).filter_map(|id| state.rotations().get(id));
    let open = filter::filtered_url(request, "/ui/rotations", &[("state", "open"), ("severity", "")]);
    html! {
        @if activity.in_overlap > 0 || !activity.in_progress.is_empty() { h2 #under-way { "In progress" } }
        @for rotation in in_progress { (progress::render_card(request, state, rotation, progress::InstanceNames::Shown)) }
        @if activity.in_progress.len() > MAX_ROWS { p { a href=(open) { "And " (activity.in_progress.len() - MAX_ROWS) " more" } } }
        @if activity.in_overlap > 0 {
            p {
                a href=(filter::filtered_url(request, "/ui/rotations", &[("state", "drain"), ("severity", "")])) {
                    (count_of(activity.in_overlap, "rotation"))
                }
                @if activity.in_overlap == 1 { " is waiting for its overlap to end" }
                @else { " are waiting for their overlap to end" }
                @if let Some(end) = activity.next_overlap_end { "; the next deadline is " (render_time(end.0, request.now)) }
                "."
            }
        }
    }
}

fn render_paused_schedules(state: &State, summary: &FindingsSummary) -> Html {
    html! {
        @if !summary.paused_schedules.is_empty() {
            h2 #paused { "Paused" }
            p {
                "No rotations start for " (count_of(summary.paused_schedules.len(), "schedule")) ": "
                @for (index, name) in summary.paused_schedules.iter().take(MAX_CARDS).enumerate() {
                    @if index > 0 { ", " }
                    (resource_link(Kind::Schedule, name.as_str()))
                    @if let Some(reason) = state.schedules().get(name).and_then(|schedule| schedule.paused.as_ref()) { " (“" (reason) "”)" }
                }
                @if summary.paused_schedules.len() > MAX_CARDS { " and " (summary.paused_schedules.len() - MAX_CARDS) " more" }
                "."
            }
        }
    }
}

fn render_holds(request: &PageRequest, state: &State) -> Html {
    let holds = state
        .active_holds()
        .filter(|hold| is_within_limits(request, state, Change::Lift, &hold.id.to_string()));
    let holds: Vec<_> = holds.collect();
    let total = holds.len();
    let rows = html! {
        @for hold in holds.iter().take(MAX_CARDS) {
            tr {
                td { (link(&format!("/ui/revocations/{}", hold.id), &hold.id.to_string())) }
                td { (hold.subject) }
                td { (hold.reason.describe()) }
            }
        }
    };
    html! {
        @if total > 0 { h2 #holds { "On hold" } p.hint { "Until a hold is lifted, applications cannot read the value, and supervised programs are stopped." } (table("Active holds", &["Hold", "What", "Reason"], &rows)) }
        @if total > MAX_CARDS { p { a href="/ui/revocations" { "And " (total - MAX_CARDS) " more" } } }
    }
}

fn render_active_grants(request: &PageRequest, state: &State) -> Html {
    let open = state.open_jobs().filter_map(|job| match job {
        Job::Grant(id) => state.grants().get(&id),
        Job::Rotation(_) => None,
    });
    // Leases have their own page, and no one has access through an envelope that is still sealed.
    let grants: Vec<_> =
        open.filter(|row| row.lease.is_none() && may_have_user(row) && !row.is_sealed()).collect();
    let rows = html! {
        @for grant in grants.iter().take(MAX_GRANTS) {
            tr {
                td { (link(&format!("/ui/grants/{}", grant.id), &grant.id.to_string())) }
                td { (grant.requester) }
                td { (grant.role) " at " (resource_link(Kind::Target, grant.target.as_str())) }
                td { (render_time(grant.expires.map_or(0, |at| at.0), request.now)) }
            }
        }
    };
    html! {
        @if !grants.is_empty() {
            h2 #inside { "Break-glass access" }
            (table("Active grants", &["Grant", "Who", "Target", "Expires"], &rows))
        }
        @if grants.len() > MAX_GRANTS { p { a href="/ui/grants" { "And " (grants.len() - MAX_GRANTS) " more" } } }
    }
}
