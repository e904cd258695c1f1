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

use super::ROWS;
use crate::{
    auth::permission::Action,
    dashboard::{
        changes::{self, Change, MOST_AT_ONCE},
        components::{badge, resource, table, when},
        layout::{Page, PageError, page},
        request::PageRequest,
        search::{
            self, SearchFilter, address_with,
            credentials::{Column, Holds, Matches, Order, STATES, Standing, Window, find},
        },
    },
};

/// Credentials on the page of a target or identity.
const BESIDE: usize = 10;
/// A calendar is read for this many gaps, which shows the weekend of one that runs on weekdays.
const GAPS: usize = 7;
/// Where the mark for the schedule's interval stands in the bar of the age, and where the bar ends.
const MARK: u64 = 64;
const BAR: u64 = 96;
const HEADS: [&str; 7] = ["Credential", "State", "Age", "Next rotation", "Owner", "Target", "Consumers"];

pub(super) async fn list(visit: &PageRequest, state: &Arc<State>) -> Page {
    let (filter, order) = (SearchFilter::of(visit, state)?, Order::named(visit.asked("sort")));
    let window = Window {
        skip: visit.asked("from").parse().unwrap_or_default(),
        after: visit.asked("after").to_owned(),
        take: MOST_AT_ONCE,
    };
    let found = search::scan(state, move |state| find(state, &filter, order, &window)).await?;
    let shown = &found.names[..found.names.len().min(ROWS)];
    let may_change = visit.may(Action::ControlSchedule);
    let rows = rows(visit, state, shown, may_change);
    let all = state.credentials().len();
    let body = html! {
        (search::form_of(visit, Kind::Credential, &[("state", "State", &STATES)]))
        @if shown.is_empty() { (search::nothing(visit, state, Kind::Credential)) }
        @else {
            div.list-head {
                p id="count" {
                    strong { (found.total) } @if found.total < all { " of " (all) }
                    @if all == 1 { " credential" } @else { " credentials" }
                }
                (sorting(visit, order))
            }
            @if may_change { (selection(visit, &found, &rows)) } @else { (rows) }
            (paging(visit, &found, shown.len()))
        }
    };
    page(visit, "Credentials", &body)
}

/// The credentials at a target or of an identity, the worst first.
pub(super) async fn below(
    visit: &PageRequest,
    state: &Arc<State>,
    kind: Kind,
    name: &str,
) -> Result<Markup, PageError> {
    let filter = SearchFilter::below(visit, state, kind, name);
    let window = Window { skip: 0, after: String::new(), take: BESIDE };
    let found =
        search::scan(state, move |state| find(state, &filter, Order::named("state"), &window)).await?;
    let more = found.total - found.names.len();
    Ok(html! {
        h2 { "Credentials" }
        @if found.total == 0 { p { "None." } } @else {
            (rows(visit, state, &found.names, false))
            p {
                a href={ "/ui/credentials?" (kind.as_str()) "=" (name) "&sort=state" } {
                    @if more > 0 { "and " (more) " more" } @else { "Open them in the list" }
                }
            }
        }
    })
}

fn sorting(visit: &PageRequest, order: Order) -> Markup {
    html! {
        p.sorting {
            "Sort by "
            @for (column, name) in Column::ALL {
                @let is_here = column == order.column;
                @let next = if is_here && !order.is_reversed { format!("-{name}") } else { name.to_owned() };
                a href=(address_with(visit, &[("sort", &next)])) aria-current=[is_here.then_some("true")] {
                    (name)
                    @if is_here && order.is_reversed { span aria-hidden="true" { " ↑" } span.hidden { ", reversed" } }
                    @else if is_here { span aria-hidden="true" { " ↓" } }
                }
                " "
            }
        }
    }
}

/// The table as a form, with the buttons for what is ticked.
fn selection(visit: &PageRequest, found: &Matches, table: &Markup) -> Markup {
    let is_whole = found.names.len() == found.total;
    let all: Vec<&str> = found
        .names
        .iter()
        .take(if is_whole { found.total } else { ROWS })
        .map(CredentialName::as_str)
        .collect();
    let tick_all = html! {
        label {
            input type="checkbox" id="all" name="credential" value=(all.join(" "));
            " All " (all.len()) @if !is_whole { " on this page" }
        }
    };
    let offered = [Change::Trigger, Change::Pause, Change::Resume, Change::Revoke];
    changes::for_ticked(visit, &offered, &tick_all, table)
}

fn paging(visit: &PageRequest, found: &Matches, shown: usize) -> Markup {
    let (end, to) =
        (found.skipped + shown, |from: usize| address_with(visit, &[("from", &from.to_string())]));
    html! {
        @if shown < found.total {
            p.paging {
                @if found.skipped > 0 { a href=(to(found.skipped.saturating_sub(ROWS))) rel="prev" { "Back" } }
                span { (found.skipped + 1) " to " (end) }
                @if end < found.total { a href=(to(end)) rel="next" { "and " (found.total - end) " more" } }
            }
        }
    }
}

fn rows(visit: &PageRequest, state: &State, names: &[CredentialName], has_ticks: bool) -> Markup {
    let holds = Holds::of(state);
    let rows = html! {
        @for row in names.iter().filter_map(|name| state.credentials().get(name)) {
            @let (name, schedule) = (row.name.as_str(), state.schedule_of(&row.name));
            tr id={ "credential-" (name) } {
                th scope="row" {
                    div.ticked {
                        @if has_ticks && changes::is_within_limits(visit, state, Change::Revoke, name) {
                            input type="checkbox" name="credential" value=(name) aria-label={ "Select " (name) };
                        }
                        div { (resource(Kind::Credential, name)) small.below { (row.strategy.usernames().join(", ")) } }
                    }
                }
                td { (standing(state, &holds, row)) }
                td { (age(state, row, visit.now)) }
                td { (next(schedule, visit.now)) }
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

/// The age of the current version, drawn against the interval of its schedule.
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

/// The longest of the next gaps between its rotations.
fn interval(state: &State, schedule: &Schedule, now: Time) -> Option<Span> {
    let after = |at: &Time| schedule.timing.next_by(state.clock(), *at);
    let fires: Vec<Time> = std::iter::successors(after(&now), after).take(GAPS + 1).collect();
    fires.windows(2).map(|pair| pair[1].since(pair[0])).max().filter(|gap| gap.0 > 0)
}

/// Whole minutes, so that a live page does not change with every refresh.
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
    let (asked, awaited) =
        rotation.map_or((0, 0), |it| (state.asked_of(it).count(), state.awaited_by(it).count()));
    let all =
        state.consumers().values().filter(|it| it.subscription.covers_credential(&row.name, &row.target));
    html! {
        @if asked > 0 { (asked - awaited) " of " (asked) " moved" }
        @else { @match all.count() { 0 => "none", count => (count), } }
    }
}
