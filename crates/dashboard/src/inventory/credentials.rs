//! The list of credentials.

use std::sync::Arc;

use document::{Tone, kind::Kind};
use maud::{Markup, html};
use model::{
    State,
    name::CredentialName,
    resource::{credential::Credential, schedule::Schedule},
    time::{Span, Time},
};
use node::auth::permission::Action;

use super::MAX_ROWS;
use crate::{
    change_kind::Change,
    changes,
    changes::MAX_BULK_SIZE,
    components::{badge, render_time, resource_link, table},
    error::{PageError, PageResult},
    forms::buttons,
    layout::render_page,
    request::PageRequest,
    search,
    search::{
        SearchFilter,
        credentials::{
            ActiveHolds, CredentialHealth, CredentialMatches, PageWindow, STATE_FILTERS, SortColumn,
            SortOrder, find_credentials,
        },
        url_with_params,
    },
};

/// Maximum number of credentials on the page of a target or identity.
const MAX_EMBEDDED_ROWS: usize = 10;
/// The number of upcoming gaps used to find a schedule's interval. Seven include the weekend of a weekday schedule.
const SAMPLED_GAPS: usize = 7;
/// The x position of the interval marker in the age bar, and the bar's width.
const INTERVAL_MARK_X: u64 = 64;
const AGE_BAR_WIDTH: u64 = 96;
const COLUMN_HEADERS: [&str; 7] =
    ["Credential", "State", "Age", "Next rotation", "Owner", "Target", "Consumers"];

pub(super) async fn list_page(request: &PageRequest, state: &Arc<State>) -> PageResult {
    let (filter, order) =
        (SearchFilter::from_request(request, state)?, SortOrder::parse(request.param("sort")));
    let window = PageWindow {
        skip: request.param("from").parse().unwrap_or_default(),
        after: request.param("after").to_owned(),
        take: MAX_BULK_SIZE,
    };
    let found =
        search::scan_state(state, move |state| find_credentials(state, &filter, order, &window)).await?;
    let shown = &found.names[..found.names.len().min(MAX_ROWS)];
    let may_change = request.is_allowed(Action::ControlSchedule);
    let rows = render_table(request, state, shown, may_change);
    let credential_count = state.credentials().len();
    let body = html! {
        (buttons::render_add_button(request, Kind::Credential))
        (search::render_resource_form(request, Kind::Credential, &[("state", "State", &STATE_FILTERS)]))
        @if shown.is_empty() { (search::render_empty_message(request, state, Kind::Credential)) }
        @else {
            div.list-head {
                p id="count" {
                    strong { (found.total) } @if found.total < credential_count { " of " (credential_count) }
                    @if credential_count == 1 { " credential" } @else { " credentials" }
                }
                (render_sort_links(request, order))
            }
            @if may_change { (render_selection_form(request, &found, &rows)) } @else { (rows) }
            (render_pagination(request, &found, shown.len()))
        }
    };
    render_page(request, "Credentials", &body)
}

/// Renders the credentials of a target or identity, worst state first.
pub(super) async fn render_embedded_list(
    request: &PageRequest,
    state: &Arc<State>,
    kind: Kind,
    name: &str,
) -> Result<Markup, PageError> {
    let filter = SearchFilter::for_parent(request, state, kind, name);
    let window = PageWindow { skip: 0, after: String::new(), take: MAX_EMBEDDED_ROWS };
    let found = search::scan_state(state, move |state| {
        find_credentials(state, &filter, SortOrder::parse("state"), &window)
    })
    .await?;
    let more = found.total - found.names.len();
    Ok(html! {
        h2 { "Credentials" }
        @if found.total == 0 { p { "None." } } @else {
            (render_table(request, state, &found.names, false))
            p {
                a href={ "/ui/credentials?" (kind.as_str()) "=" (name) "&sort=state" } {
                    @if more > 0 { "and " (more) " more" } @else { "View all" }
                }
            }
        }
    })
}

fn render_sort_links(request: &PageRequest, order: SortOrder) -> Markup {
    html! {
        p.sorting {
            "Sort by "
            @for (column, name) in SortColumn::ALL {
                @let is_current = column == order.column;
                @let next = if is_current && !order.is_reversed { format!("-{name}") } else { name.to_owned() };
                a href=(url_with_params(request, &[("sort", &next)])) aria-current=[is_current.then_some("true")] {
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
fn render_selection_form(request: &PageRequest, found: &CredentialMatches, table: &Markup) -> Markup {
    let has_all_matches = found.names.len() == found.total;
    let names: Vec<&str> = found
        .names
        .iter()
        .take(if has_all_matches { found.total } else { MAX_ROWS })
        .map(CredentialName::as_str)
        .collect();
    let select_all = html! {
        label {
            input type="checkbox" id="all" name="credential" value=(names.join(" "));
            " All " (names.len()) @if !has_all_matches { " on this page" }
        }
    };
    let offered = [Change::Trigger, Change::Pause, Change::Resume, Change::Revoke];
    changes::bulk_selection_form(request, &offered, &select_all, table)
}

fn render_pagination(request: &PageRequest, found: &CredentialMatches, shown: usize) -> Markup {
    let (end, page_url) =
        (found.skipped + shown, |from: usize| url_with_params(request, &[("from", &from.to_string())]));
    html! {
        @if shown < found.total {
            p.paging {
                @if found.skipped > 0 { a href=(page_url(found.skipped.saturating_sub(MAX_ROWS))) rel="prev" { "Back" } }
                span { (found.skipped + 1) " to " (end) }
                @if end < found.total { a href=(page_url(end)) rel="next" { "and " (found.total - end) " more" } }
            }
        }
    }
}

fn render_table(
    request: &PageRequest,
    state: &State,
    names: &[CredentialName],
    has_checkboxes: bool,
) -> Markup {
    let holds = ActiveHolds::collect(state);
    let rows = html! {
        @for credential in names.iter().filter_map(|name| state.credentials().get(name)) {
            @let (name, schedule) = (credential.name.as_str(), state.schedule_of(&credential.name));
            tr id={ "credential-" (name) } {
                th scope="row" {
                    div.ticked {
                        @if has_checkboxes && changes::is_within_limits(request, state, Change::Revoke, name) {
                            input type="checkbox" name="credential" value=(name) aria-label={ "Select " (name) };
                        }
                        div { (resource_link(Kind::Credential, name)) (buttons::render_source_badge(state, Kind::Credential, name)) small.below { (credential.strategy.usernames().join(", ")) } }
                    }
                }
                td { (render_status(state, &holds, credential)) }
                td { (render_age(state, credential, request.now)) }
                td { (render_next_rotation(state, schedule, request.now)) }
                td {
                    @if let Some(identity) = state.identities().get(&credential.identity) {
                        div { (identity.owner) small.below { (identity.environment) } }
                    }
                }
                td { a href={ "/ui/targets/" (credential.target) } { (credential.target) } }
                td { (render_consumer_count(state, credential)) }
            }
        }
    };
    html! { div.credentials { (table("Credentials and their schedules", &COLUMN_HEADERS, &rows)) } }
}

pub(super) fn render_status(state: &State, holds: &ActiveHolds<'_>, credential: &Credential) -> Markup {
    let (tone, text) = match holds.credential_health(state, credential) {
        CredentialHealth::Stopped => (Tone::Bad, "stopped"),
        CredentialHealth::Failing => (Tone::Warn, "failing"),
        CredentialHealth::WaitsForPerson => (Tone::Warn, "needs attention"),
        CredentialHealth::OnHold if state.is_locked(&credential.identity) => (Tone::Bad, "locked"),
        CredentialHealth::OnHold => (Tone::Warn, "on hold"),
        CredentialHealth::NoValue => (Tone::Warn, "no value"),
        CredentialHealth::Rotating => (Tone::Plain, "rotating"),
        CredentialHealth::Settled => (Tone::Good, "current"),
    };
    html! {
        div {
            (badge(tone, text))
            small.below {
                @if let Some(number) = credential.current { "v" (number) " " }
                @if let Some(id) = credential.rotation { a href={ "/ui/rotations/" (id) } { (id) } }
            }
        }
    }
}

/// Renders the age of the current version as a bar, relative to the interval of its schedule.
pub(super) fn render_age(state: &State, credential: &Credential, now: Time) -> Markup {
    let version =
        credential.current.and_then(|number| state.versions().get(&(credential.name.clone(), number)));
    let Some(version) = version else { return html! { "–" } };
    let (age, schedule) = (now.since(version.created), state.schedule_of(&credential.name));
    let Some((schedule, interval)) =
        schedule.and_then(|schedule| Some((schedule, schedule_interval(state, schedule, now)?)))
    else {
        return html! { (round_down(age)) };
    };
    let is_late = age.0 > interval.0.saturating_add(schedule.jitter.0).saturating_add(interval.0 / 20);
    let width = (age.0.saturating_mul(INTERVAL_MARK_X) / interval.0).clamp(2, AGE_BAR_WIDTH);
    html! {
        div.age {
            svg width=(AGE_BAR_WIDTH) height="14" aria-hidden="true" {
                rect.age-track width=(INTERVAL_MARK_X) height="8" y="3" rx="3" {}
                rect class=(if is_late { "age-late" } else { "age-used" }) width=(width) height="8" y="3" rx="3" {}
                line x1=(INTERVAL_MARK_X) x2=(INTERVAL_MARK_X) y1="0" y2="14" {}
            }
            small.below { (round_down(age)) " of " (interval) @if is_late { ", " strong.bad { "late" } } }
        }
    }
}

/// Returns the longest of the schedule's upcoming gaps between rotations.
fn schedule_interval(state: &State, schedule: &Schedule, now: Time) -> Option<Span> {
    let after = |at: &Time| schedule.timing.next_after_with_rules(state.cron_rules(), *at);
    let start_times: Vec<Time> = std::iter::successors(after(&now), after).take(SAMPLED_GAPS + 1).collect();
    start_times.windows(2).map(|pair| pair[1].since(pair[0])).max().filter(|gap| gap.0 > 0)
}

/// Rounds down to whole minutes, or to seconds below a minute, so that a live page does not change on every refresh.
fn round_down(span: Span) -> Span {
    let unit = if span < Span::minutes(1) { Span::seconds(1) } else { Span::minutes(1) };
    Span(span.0 - span.0 % unit.0)
}

pub(super) fn render_next_rotation(state: &State, schedule: Option<&Schedule>, now: Time) -> Markup {
    html! {
        @match schedule {
            None => "no schedule",
            Some(schedule) if state.is_withdrawn(&schedule.credential) => "only on request",
            Some(schedule) if schedule.paused.is_some() => (badge(Tone::Warn, "paused")),
            Some(schedule) => span { (render_time(schedule.fires_at().map_or(0, |at| at.0), now)) },
        }
    }
}

fn render_consumer_count(state: &State, credential: &Credential) -> Markup {
    let rotation = credential.rotation.and_then(|id| state.rotations().get(&id));
    let (required, pending) = rotation.map_or((0, 0), |rotation| {
        (state.required_consumers_of(rotation).count(), state.awaited_consumers(rotation).count())
    });
    let subscribers = state
        .consumers()
        .values()
        .filter(|consumer| consumer.subscription.covers_credential(&credential.name, &credential.target));
    html! {
        @if required > 0 { (required - pending) " of " (required) " acknowledged" }
        @else { @match subscribers.count() { 0 => "none", count => (count), } }
    }
}
