//! The list of credentials.

use std::sync::Arc;

use api::{document::Tone, resource::Kind};
use maud::{Markup, html};
use model::{
    State,
    name::CredentialName,
    resource::{credential::Credential, schedule::Schedule},
    time::{Span, Time},
};
use node::auth::permission::Action;

use super::ROWS;
use crate::{
    changes,
    changes::{Change, MOST_AT_ONCE},
    components::{badge, resource, table, when},
    layout::{Page, PageError, page},
    request::PageRequest,
    search,
    search::{
        SearchFilter, address_with,
        credentials::{Column, Holds, Matches, Order, STATES, Standing, Window, find},
    },
};

/// Maximum number of credentials on the page of a target or identity.
const BESIDE: usize = 10;
/// The number of upcoming gaps used to find a schedule's interval. Seven include the weekend of a weekday schedule.
const GAPS: usize = 7;
/// The x position of the interval marker in the age bar, and the bar's width.
const MARK: u64 = 64;
const BAR: u64 = 96;
const HEADS: [&str; 7] = ["Credential", "State", "Age", "Next rotation", "Owner", "Target", "Consumers"];

pub(super) async fn list(request: &PageRequest, state: &Arc<State>) -> Page {
    let (filter, order) = (SearchFilter::of(request, state)?, Order::named(request.asked("sort")));
    let window = Window {
        skip: request.asked("from").parse().unwrap_or_default(),
        after: request.asked("after").to_owned(),
        take: MOST_AT_ONCE,
    };
    let found = search::scan(state, move |state| find(state, &filter, order, &window)).await?;
    let shown = &found.names[..found.names.len().min(ROWS)];
    let may_change = request.may(Action::ControlSchedule);
    let rows = rows(request, state, shown, may_change);
    let all = state.credentials().len();
    let body = html! {
        (search::form_of(request, Kind::Credential, &[("state", "State", &STATES)]))
        @if shown.is_empty() { (search::nothing(request, state, Kind::Credential)) }
        @else {
            div.list-head {
                p id="count" {
                    strong { (found.total) } @if found.total < all { " of " (all) }
                    @if all == 1 { " credential" } @else { " credentials" }
                }
                (sorting(request, order))
            }
            @if may_change { (selection(request, &found, &rows)) } @else { (rows) }
            (paging(request, &found, shown.len()))
        }
    };
    page(request, "Credentials", &body)
}

/// Renders the credentials of a target or identity, worst state first.
pub(super) async fn below(
    request: &PageRequest,
    state: &Arc<State>,
    kind: Kind,
    name: &str,
) -> Result<Markup, PageError> {
    let filter = SearchFilter::below(request, state, kind, name);
    let window = Window { skip: 0, after: String::new(), take: BESIDE };
    let found =
        search::scan(state, move |state| find(state, &filter, Order::named("state"), &window)).await?;
    let more = found.total - found.names.len();
    Ok(html! {
        h2 { "Credentials" }
        @if found.total == 0 { p { "None." } } @else {
            (rows(request, state, &found.names, false))
            p {
                a href={ "/ui/credentials?" (kind.as_str()) "=" (name) "&sort=state" } {
                    @if more > 0 { "and " (more) " more" } @else { "Open them in the list" }
                }
            }
        }
    })
}

fn sorting(request: &PageRequest, order: Order) -> Markup {
    html! {
        p.sorting {
            "Sort by "
            @for (column, name) in Column::ALL {
                @let is_current = column == order.column;
                @let next = if is_current && !order.is_reversed { format!("-{name}") } else { name.to_owned() };
                a href=(address_with(request, &[("sort", &next)])) aria-current=[is_current.then_some("true")] {
                    (name)
                    @if is_current && order.is_reversed { span aria-hidden="true" { " ↑" } span.hidden { ", reversed" } }
                    @else if is_current { span aria-hidden="true" { " ↓" } }
                }
                " "
            }
        }
    }
}

/// Wraps the table in a form with bulk actions for the selected rows.
fn selection(request: &PageRequest, found: &Matches, table: &Markup) -> Markup {
    let has_all_matches = found.names.len() == found.total;
    let all: Vec<&str> = found
        .names
        .iter()
        .take(if has_all_matches { found.total } else { ROWS })
        .map(CredentialName::as_str)
        .collect();
    let select_all = html! {
        label {
            input type="checkbox" id="all" name="credential" value=(all.join(" "));
            " All " (all.len()) @if !has_all_matches { " on this page" }
        }
    };
    let offered = [Change::Trigger, Change::Pause, Change::Resume, Change::Revoke];
    changes::for_ticked(request, &offered, &select_all, table)
}

fn paging(request: &PageRequest, found: &Matches, shown: usize) -> Markup {
    let (end, page_url) =
        (found.skipped + shown, |from: usize| address_with(request, &[("from", &from.to_string())]));
    html! {
        @if shown < found.total {
            p.paging {
                @if found.skipped > 0 { a href=(page_url(found.skipped.saturating_sub(ROWS))) rel="prev" { "Back" } }
                span { (found.skipped + 1) " to " (end) }
                @if end < found.total { a href=(page_url(end)) rel="next" { "and " (found.total - end) " more" } }
            }
        }
    }
}

fn rows(request: &PageRequest, state: &State, names: &[CredentialName], has_checkboxes: bool) -> Markup {
    let holds = Holds::of(state);
    let rows = html! {
        @for row in names.iter().filter_map(|name| state.credentials().get(name)) {
            @let (name, schedule) = (row.name.as_str(), state.schedule_of(&row.name));
            tr id={ "credential-" (name) } {
                th scope="row" {
                    div.ticked {
                        @if has_checkboxes && changes::is_within_limits(request, state, Change::Revoke, name) {
                            input type="checkbox" name="credential" value=(name) aria-label={ "Select " (name) };
                        }
                        div { (resource(Kind::Credential, name)) small.below { (row.strategy.usernames().join(", ")) } }
                    }
                }
                td { (standing(state, &holds, row)) }
                td { (age(state, row, request.now)) }
                td { (next(schedule, request.now)) }
                td {
                    @if let Some(identity) = state.identities().get(&row.identity) {
                        div { (identity.owner) small.below { (identity.environment) } }
                    }
                }
                td { a href={ "/ui/targets/" (row.target) } { (row.target) } }
                td { (consumers(state, row)) }
            }
        }
    };
    html! { div.credentials { (table("Credentials and their schedules", &HEADS, &rows)) } }
}

pub(super) fn standing(state: &State, holds: &Holds<'_>, row: &Credential) -> Markup {
    let (tone, text) = match holds.standing(state, row) {
        Standing::Stopped => (Tone::Bad, "stopped"),
        Standing::Failing => (Tone::Warn, "failing"),
        Standing::WaitsForPerson => (Tone::Warn, "waits for a person"),
        Standing::OnHold if state.is_locked(&row.identity) => (Tone::Bad, "locked"),
        Standing::OnHold => (Tone::Warn, "on hold"),
        Standing::NoValue => (Tone::Warn, "no value"),
        Standing::Rotating => (Tone::Plain, "rotating"),
        Standing::Settled => (Tone::Good, "in use"),
    };
    html! {
        div {
            (badge(tone, text))
            small.below {
                @if let Some(number) = row.current { "v" (number) " " }
                @if let Some(id) = row.rotation { a href={ "/ui/rotations/" (id) } { (id) } }
            }
        }
    }
}

/// Renders the age of the current version as a bar, relative to the interval of its schedule.
pub(super) fn age(state: &State, row: &Credential, now: Time) -> Markup {
    let version = row.current.and_then(|number| state.versions().get(&(row.name.clone(), number)));
    let Some(version) = version else { return html! { "–" } };
    let (age, schedule) = (now.since(version.created), state.schedule_of(&row.name));
    let Some((schedule, interval)) = schedule.and_then(|it| Some((it, interval(state, it, now)?))) else {
        return html! { (rough(age)) };
    };
    let is_late = age.0 > interval.0.saturating_add(schedule.jitter.0).saturating_add(interval.0 / 20);
    let width = (age.0.saturating_mul(MARK) / interval.0).clamp(2, BAR);
    html! {
        div.age {
            svg width=(BAR) height="14" aria-hidden="true" {
                rect.age-track width=(MARK) height="8" y="3" rx="3" {}
                rect class=(if is_late { "age-late" } else { "age-used" }) width=(width) height="8" y="3" rx="3" {}
                line x1=(MARK) x2=(MARK) y1="0" y2="14" {}
            }
            small.below { (rough(age)) " of " (interval) @if is_late { ", " strong.bad { "late" } } }
        }
    }
}

/// Returns the longest of the schedule's upcoming gaps between rotations.
fn interval(state: &State, schedule: &Schedule, now: Time) -> Option<Span> {
    let after = |at: &Time| schedule.timing.next_by(state.clock(), *at);
    let fires: Vec<Time> = std::iter::successors(after(&now), after).take(GAPS + 1).collect();
    fires.windows(2).map(|pair| pair[1].since(pair[0])).max().filter(|gap| gap.0 > 0)
}

/// Rounds down to whole minutes, or to seconds below a minute, so that a live page does not change on every refresh.
fn rough(span: Span) -> Span {
    let unit = if span < Span::minutes(1) { Span::seconds(1) } else { Span::minutes(1) };
    Span(span.0 - span.0 % unit.0)
}

pub(super) fn next(schedule: Option<&Schedule>, now: Time) -> Markup {
    html! {
        @match schedule {
            None => "no schedule",
            Some(it) if it.paused.is_some() => (badge(Tone::Warn, "paused")),
            Some(it) => span { (when(it.fires_at().map_or(0, |at| at.0), now)) },
        }
    }
}

fn consumers(state: &State, row: &Credential) -> Markup {
    let rotation = row.rotation.and_then(|id| state.rotations().get(&id));
    let (required, pending) =
        rotation.map_or((0, 0), |it| (state.asked_of(it).count(), state.awaited_by(it).count()));
    let all =
        state.consumers().values().filter(|it| it.subscription.covers_credential(&row.name, &row.target));
    html! {
        @if required > 0 { (required - pending) " of " (required) " moved" }
        @else { @match all.count() { 0 => "none", count => (count), } }
    }
}
