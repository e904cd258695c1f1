//! The home page, "Now": problems that need attention, grouped by cause and most severe first, followed by the work in
//! progress.

#[cfg(test)]
mod tests;

use api::{document::Tone, resource::Kind};
use maud::{Markup, html};
use model::{
    State,
    finding::Kind as Finding,
    process::{attempt::Job, rotation::Rotation},
};
use node::service::admin::status::may_have_user;

use crate::{
    HOME, causes,
    causes::{Cause, Survey, counted},
    changes::{Change, is_within_limits},
    components::{badge, count, link, prose, resource, table, when},
    filter, findings, first_steps, history,
    layout::{Page, live, page},
    request::PageRequest,
    rotations::progress,
};

const CARDS: usize = 20;
/// Maximum number of rows per list.
const ROWS: usize = 5;
const GRANTS: usize = 50;

pub(super) async fn show(request: PageRequest) -> Page {
    let state = request.state().await?;
    let summary = causes::current(&request, &state, &filter::selector(&request, &state)).await;
    let is_new = first_steps::are_open(&state);
    let body = html! {
        (health(&request, &state))
        (findings::age(&request, summary.as_deref()))
        @if is_new { (first_steps::show(&request, &state)) }
        @if let Some(summary) = &summary {
            @if !is_new { (tiles(&request, summary)) }
            (troubles(&request, &state, summary))
            (paused(&state, summary))
            (under_way(&request, &state, summary))
        }
        (on_hold(&request, &state))
        (inside(&request, &state))
    };
    let body = html! {
        @if !is_new { (filter::form(&request, HOME, &html! {})) }
        (live(&request, &body))
        (history::since_last_visit(&request).await)
    };
    page(&request, "Now", &body)
}

fn health(request: &PageRequest, state: &State) -> Markup {
    let view = request.context().consensus.view();
    let voters = view.members.iter().filter(|member| member.voter);
    let (all, reached) = (voters.clone().count(), voters.filter(|it| view.reaches(state, it.id)).count());
    let (tone, text) = match view.leader {
        None => (Tone::Bad, "no leader: nothing rotates".to_owned()),
        Some(id) if reached < all => {
            (Tone::Warn, format!("node {} leads, only {reached} of {all} answer", id.0))
        }
        Some(id) => (Tone::Good, format!("node {} leads, {reached} of {all} answer", id.0)),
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
                li { a href={ "/ui/" (kind.plural()) } { (count(u32::try_from(size).unwrap_or(u32::MAX), kind)) } }
            }
        }
        @if state.is_observing() {
            p role="alert" {
                (badge(Tone::Bad, "schedules are suspended")) " The state was restored from a backup. Next: "
                code { "revolve cluster snapshot confirm" }
            }
        }
    }
}

fn tiles(request: &PageRequest, summary: &Survey) -> Markup {
    let rotations = |state| filter::address(request, "/ui/rotations", &[("state", state), ("severity", "")]);
    let behind = summary.causes.iter().filter(|it| it.needs_person() && it.is_about_consumers());
    let behind: Vec<&Cause> = behind.collect();
    let activity = &summary.activity;
    let open = activity.moving.len() + activity.overlapping;
    let worst =
        behind.first().map_or_else(|| "/ui/consumers".to_owned(), |it| findings::address(request, it));
    let all = [
        (summary.total(Finding::RotationQuarantined), "rotation(s) stopped", "bad", rotations("stopped")),
        (summary.total(Finding::RotationFailing), "rotation(s) failing", "warn", rotations("failing")),
        (behind.iter().map(|it| it.total).sum(), "consumer(s) behind", "bad", worst),
        (summary.total(Finding::GrantWaiting), "access request(s)", "warn", "/ui/grants".to_owned()),
        (open, "rotation(s) under way", "", rotations("open")),
        (activity.settled, "settled in a day", "good", rotations("settled")),
        (activity.aborted, "rolled back in a day", "warn", rotations("aborted")),
    ];
    html! {
        ul.tiles.totals {
            @for (number, text, class, url) in all {
                li class=[(number > 0 && !class.is_empty()).then_some(class)] { a href=(url) {
                    (text.replace("(s)", if number == 1 { "" } else { "s" })) " " b { (number) }
                } }
            }
        }
    }
}

fn troubles(request: &PageRequest, state: &State, summary: &Survey) -> Markup {
    let matching = summary.causes.iter().filter(|it| filter::takes(request, it.severity()));
    let (urgent, rest): (Vec<&Cause>, Vec<&Cause>) = matching.partition(|it| it.needs_person());
    html! {
        h2 #causes {
            @match urgent.len() {
                0 => "Nothing needs a person",
                1 => "1 cause needs a person",
                many => { (many) " causes need a person" },
            }
            @if filter::is_set(request) { " in this selection" }
        }
        @for it in urgent.iter().take(CARDS) { (findings::card(request, state, it, ROWS)) }
        @if urgent.len() > CARDS {
            p { a href=(filter::address(request, "/ui/findings", &[])) { "And " (urgent.len() - CARDS) " more" } }
        }
        @if !rest.is_empty() {
            h2 #notices { "Worth knowing" }
            ul.notices { @for it in rest { li { a href=(findings::address(request, it)) { (prose(&it.title)) } } } }
        }
    }
}

fn under_way(request: &PageRequest, state: &State, summary: &Survey) -> Markup {
    let activity = &summary.activity;
    let moving = activity.moving.iter().take(ROWS).filter_map(|id| state.rotations().get(id));
    let open = filter::address(request, "/ui/rotations", &[("state", "open"), ("severity", "")]);
    html! {
        @if activity.overlapping > 0 || !activity.moving.is_empty() { h2 #under-way { "Under way" } }
        @for row in moving { (rotation(request, state, row)) }
        @if activity.moving.len() > ROWS { p { a href=(open) { "And " (activity.moving.len() - ROWS) " more" } } }
        @if activity.overlapping > 0 {
            p {
                a href=(filter::address(request, "/ui/rotations", &[("state", "drain"), ("severity", "")])) {
                    (counted(activity.overlapping, "rotation"))
                }
                @if activity.overlapping == 1 { " only waits for the end of its overlap" }
                @else { " only wait for the end of their overlap" }
                @if let Some(end) = activity.next_end { "; the next ends by " (when(end.0, request.now)) }
                "."
            }
        }
    }
}

fn rotation(request: &PageRequest, state: &State, row: &Rotation) -> Markup {
    html! {
        section.under-way id=(row.id) {
            h3 { (link(&format!("/ui/rotations/{}", row.id), &format!("{} {}", row.id, row.credential))) }
            (progress::steps(row))
            (progress::waits(request, state, row))
        }
    }
}

fn paused(state: &State, summary: &Survey) -> Markup {
    html! {
        @if !summary.paused.is_empty() {
            h2 #paused { "Paused" }
            p {
                "Nothing rotates by " (counted(summary.paused.len(), "schedule")) ": "
                @for (at, name) in summary.paused.iter().take(CARDS).enumerate() {
                    @if at > 0 { ", " }
                    (resource(Kind::Schedule, name.as_str()))
                    @if let Some(reason) = state.schedules().get(name).and_then(|it| it.paused.as_ref()) { " (“" (reason) "”)" }
                }
                @if summary.paused.len() > CARDS { " and " (summary.paused.len() - CARDS) " more" }
                "."
            }
        }
    }
}

fn on_hold(request: &PageRequest, state: &State) -> Markup {
    let holds = state.holds().filter(|it| is_within_limits(request, state, Change::Lift, &it.id.to_string()));
    let holds: Vec<_> = holds.collect();
    let all = holds.len();
    let rows = html! {
        @for hold in holds.iter().take(CARDS) {
            tr {
                td { (link(&format!("/ui/revocations/{}", hold.id), &hold.id.to_string())) }
                td { (hold.subject) }
                td { (hold.reason) }
            }
        }
    };
    html! {
        @if all > 0 { h2 #holds { "On hold" } (table("Active holds", &["Hold", "What", "Reason"], &rows)) }
        @if all > CARDS { p { a href="/ui/revocations" { "And " (all - CARDS) " more" } } }
    }
}

fn inside(request: &PageRequest, state: &State) -> Markup {
    let open = state.open_jobs().filter_map(|job| match job {
        Job::Grant(id) => state.grants().get(&id),
        Job::Rotation(_) => None,
    });
    let all: Vec<_> =
        open.filter(|row| row.lease.is_none() && may_have_user(row) && !row.is_sealed()).collect();
    let rows = html! {
        @for grant in all.iter().take(GRANTS) {
            tr {
                td { (link(&format!("/ui/grants/{}", grant.id), &grant.id.to_string())) }
                td { (grant.requester) }
                td { (grant.role) " at " (resource(Kind::Target, grant.target.as_str())) }
                td { (when(grant.expires.map_or(0, |at| at.0), request.now)) }
            }
        }
    };
    html! {
        @if !all.is_empty() {
            h2 #inside { "Break-glass access" }
            (table("Active grants", &["Grant", "Who", "Where", "Ends"], &rows))
        }
        @if all.len() > GRANTS { p { a href="/ui/grants" { "And " (all.len() - GRANTS) " more" } } }
    }
}
