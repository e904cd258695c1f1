//! The list of credentials.

use std::sync::Arc;

use document::{
    Tone,
    credential_health::{self, CredentialHealth, CredentialHealthIndex},
    kind::Kind,
};
use maud::{Html, html};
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
    components::{badge, render_time, resource_link, table_with_header_cells},
    error::{PageError, PageResult},
    forms::buttons,
    layout::render_page,
    request::PageRequest,
    search,
    search::{
        SearchFilter,
        credentials::{
            CredentialMatches, PageWindow, STATE_FILTERS, SortColumn, SortOrder, find_credentials,
        },
        url_with_params,
    },
};

/// Maximum number of credentials on the page of a target or identity.
const MAX_EMBEDDED_ROWS: usize = 10;
/// The number of upcoming gaps used to find a schedule's interval. Seven include the weekend of a weekday schedule.
const SAMPLED_GAPS: usize = 7;
const COLUMNS: [(&str, Option<SortColumn>); 8] = [
    ("Credential", Some(SortColumn::Name)),
    ("Health", Some(SortColumn::State)),
    ("Age", Some(SortColumn::Age)),
    ("Next rotation", Some(SortColumn::Next)),
    ("Owner", Some(SortColumn::Owner)),
    ("Environment", None),
    ("Target", Some(SortColumn::Target)),
    ("Consumers", None),
];

pub(super) async fn list_page(request: &PageRequest, state: &Arc<State>) -> PageResult {
    let (filter, order) =
        (SearchFilter::from_request(request, state)?, SortOrder::parse(request.param("sort")));
    let window = PageWindow {
        skip: request.param("from").parse().unwrap_or_default(),
        after: request.param("after").to_owned(),
        // More than one page, so that the "All" checkbox can select the matches of other pages too.
        take: MAX_BULK_SIZE,
    };
    let now = request.now;
    let found =
        search::scan_state(state, move |state| find_credentials(state, &filter, order, &window, now)).await?;
    let shown = &found.names[..found.names.len().min(MAX_ROWS)];
    let may_change = request.is_allowed(Action::ControlSchedule);
    let rows = render_table(request, state, shown, Some(order), may_change);
    let credential_count = state.credentials().len();
    let body = html! {
        (buttons::render_add_button(request, Kind::Credential))
        (search::render_resource_form(request, Kind::Credential, &[("state", "State", &STATE_FILTERS)]))
        @if shown.is_empty() { (search::render_empty_message(request, state, Kind::Credential)) }
        @else {
            @if may_change { (render_selection_form(request, &found, &rows)) } @else { (rows) }
            div.paging {
                span id="count" {
                    strong { (found.total) } @if found.total < credential_count { " of " (credential_count) }
                    @if credential_count == 1 { " credential" } @else { " credentials" }
                }
                (render_pagination(request, &found, shown.len()))
            }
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
) -> Result<Html, PageError> {
    let filter = SearchFilter::for_parent(request, state, kind, name);
    let window = PageWindow { skip: 0, after: String::new(), take: MAX_EMBEDDED_ROWS };
    let now = request.now;
    let found = search::scan_state(state, move |state| {
        find_credentials(state, &filter, SortOrder::parse("state"), &window, now)
    })
    .await?;
    let more = found.total - found.names.len();
    Ok(html! {
        h2 { "Credentials" }
        @if found.total == 0 { p { "None." } } @else {
            (render_table(request, state, &found.names, None, false))
            p {
                a href={ "/ui/credentials?" (kind.as_str()) "=" (name) "&sort=state" } {
                    @if more > 0 { "and " (more) " more" } @else { "View all" }
                }
            }
        }
    })
}

/// Renders a column's header as a link that sorts by it, or reverses the order if the list is already sorted by it.
fn render_sorting_header(request: &PageRequest, label: &str, column: SortColumn, order: SortOrder) -> Html {
    let (is_current, name) = (column == order.column, column.as_str());
    let next = if is_current && !order.is_reversed { format!("-{name}") } else { name.to_owned() };
    let (direction, arrow) = if order.is_reversed { ("descending", " ↑") } else { ("ascending", " ↓") };
    html! {
        th scope="col" aria-sort=[is_current.then_some(direction)] {
            a href=(url_with_params(request, &[("sort", &next)])) {
                (label) @if is_current { span aria-hidden="true" { (arrow) } }
            }
        }
    }
}

/// Wraps the table in a form with bulk actions for the selected rows.
fn render_selection_form(request: &PageRequest, found: &CredentialMatches, table: &Html) -> Html {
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

fn render_pagination(request: &PageRequest, found: &CredentialMatches, shown: usize) -> Html {
    let (end, page_url) =
        (found.skipped + shown, |from: usize| url_with_params(request, &[("from", &from.to_string())]));
    html! {
        @if shown < found.total {
            span.pages {
                @if found.skipped > 0 { a href=(page_url(found.skipped.saturating_sub(MAX_ROWS))) rel="prev" { "Back" } }
                span { (found.skipped + 1) " to " (end) }
                @if end < found.total { a href=(page_url(end)) rel="next" { "and " (found.total - end) " more" } }
            }
        }
    }
}

/// With an `order`, the headers are links that sort the list.
fn render_table(
    request: &PageRequest,
    state: &State,
    names: &[CredentialName],
    order: Option<SortOrder>,
    has_checkboxes: bool,
) -> Html {
    let health = CredentialHealthIndex::new(state, request.now);
    let rows = html! {
        @for credential in names.iter().filter_map(|name| state.credentials().get(name)) {
            @let (name, schedule) = (credential.name.as_str(), state.schedule_of(&credential.name));
            tr id={ "credential-" (name) } {
                th scope="row" {
                    @if has_checkboxes && changes::is_within_limits(request, state, Change::Revoke, name) {
                        input type="checkbox" name="credential" value=(name) aria-label={ "Select " (name) };
                    }
                    (resource_link(Kind::Credential, name)) (buttons::render_source_badge(state, Kind::Credential, name))
                }
                td { (render_health(health.health_of(credential))) }
                td { (render_age(state, credential, request.now)) }
                td { (render_next_rotation(state, schedule, request.now)) }
                @let identity = state.identities().get(&credential.identity);
                td { @if let Some(identity) = identity { (identity.owner) } }
                td { @if let Some(identity) = identity { (identity.environment) } }
                td { a href={ "/ui/targets/" (credential.target) } { (credential.target) } }
                td { (render_consumer_count(state, credential)) }
            }
        }
    };
    let header_cells = html! {
        @for (label, column) in COLUMNS {
            @match column.zip(order) {
                Some((column, order)) => (render_sorting_header(request, label, column, order)),
                None => th scope="col" { (label) },
            }
        }
    };
    let headers = COLUMNS.map(|(label, _)| label);
    html! { div.list.credentials { (table_with_header_cells("Credentials and their schedules", &headers, &header_cells, &rows)) } }
}

pub(super) fn render_health(health: CredentialHealth) -> Html {
    let (text, tone) = credential_health::label(health);
    badge(tone, text)
}

/// Renders the age of the current version beside the interval of its schedule.
pub(super) fn render_age(state: &State, credential: &Credential, now: Time) -> Html {
    let version =
        credential.current.and_then(|number| state.versions().get(&(credential.name.clone(), number)));
    let Some(version) = version else { return html! { "–" } };
    let (age, schedule) = (now.since(version.created), state.schedule_of(&credential.name));
    let Some((schedule, interval)) =
        schedule.and_then(|schedule| Some((schedule, schedule_interval(state, schedule, now)?)))
    else {
        return html! { (round_down(age)) };
    };
    let tolerance_ms = interval.0 / 20;
    let is_late = age.0 > interval.0.saturating_add(schedule.jitter.0).saturating_add(tolerance_ms);
    html! { span { (round_down(age)) " of " (interval) @if is_late { ", " strong.bad { "late" } } } }
}

/// Returns the longest of the schedule's upcoming gaps between rotations.
fn schedule_interval(state: &State, schedule: &Schedule, now: Time) -> Option<Span> {
    let after = |at: &Time| schedule.timing.next_after_with_rules(state.cron_rules(), *at);
    let start_times: Vec<Time> = std::iter::successors(after(&now), after).take(SAMPLED_GAPS + 1).collect();
    start_times.windows(2).map(|pair| pair[1].since(pair[0])).max().filter(|gap| gap.0 > 0)
}

/// Rounds down to the largest unit, so that the column stays narrow and a live page does not change on every refresh.
fn round_down(span: Span) -> Span {
    let units = [Span::days(1), Span::hours(1), Span::minutes(1)];
    let unit = units.into_iter().find(|unit| span >= *unit).unwrap_or(Span::seconds(1));
    Span(span.0 - span.0 % unit.0)
}

pub(super) fn render_next_rotation(state: &State, schedule: Option<&Schedule>, now: Time) -> Html {
    html! {
        @match schedule {
            None => "no schedule",
            Some(schedule) if state.is_withdrawn(&schedule.credential) => "only on request",
            Some(schedule) if schedule.paused.is_some() => (badge(Tone::Warn, "paused")),
            Some(schedule) => span { (render_time(schedule.fires_at().map_or(0, |at| at.0), now)) },
        }
    }
}

fn render_consumer_count(state: &State, credential: &Credential) -> Html {
    let rotation = credential.rotation.and_then(|id| state.rotations().get(&id));
    let (switched, pending) = rotation.map_or((0, 0), |rotation| {
        let awaited = Vec::from_iter(state.awaited_consumers(rotation).map(|consumer| &consumer.name));
        let switched = state.required_consumers_of(rotation).filter(|it| !awaited.contains(&&it.name));
        (switched.count(), awaited.len())
    });
    let subscribers = state
        .consumers()
        .values()
        .filter(|consumer| consumer.subscription.covers_credential(&credential.name, &credential.target));
    html! {
        @if switched + pending > 0 { (switched) " of " (switched + pending) " switched" }
        @else { @match subscribers.count() { 0 => "none", count => (count), } }
    }
}
