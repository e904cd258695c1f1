//! The calendar page: the rotations of the next day, week or month, and how windows and freezes defer them.

mod cache;
mod forecast;
mod grid;
mod query;
#[cfg(test)]
mod tests;

use api::{document::Tone, resource::Kind};
use maud::{Markup, html};
use model::{State, resource::schedule::DeferredBy, time::Time};

pub(crate) use self::cache::Calendars;
use self::{
    forecast::{Calendar, Listed},
    query::{Columns, Period, Query},
};
use crate::{
    components::{badge, resource, table, when},
    layout::{Page, live, page},
    owners,
    request::PageRequest,
};

/// Maximum number of rows per table below the grid. The page of a single cell shows all rows that the forecast kept.
const ROWS: usize = 15;

pub(super) async fn show(request: PageRequest) -> Page {
    let state = request.state().await?;
    let query = Query::of(&request, &state)?;
    let calendar = cache::get(request.context(), &state, &query).await?;
    let content = html! {
        @match &calendar {
            Some(calendar) => (body(&request, &state, &query, calendar)),
            None => p role="status" { "The calendar is being worked out. It appears here when it is ready." },
        }
    };
    if query.opened.is_none() {
        let form = owners::form(&request, &["span", "by"]);
        return page(
            &request,
            "Calendar",
            &html! { (choices(&request, &query)) (form) (live(&request, &content)) },
        );
    }
    let lane = if query.lane.is_empty() { "Rotations" } else { &query.lane };
    let title = format!("{lane}, {} UTC", grid::name(query.columns(request.now), 0));
    let back = html! { p { a href=(address(&request, &query, "", None)) { "Back to the calendar" } } };
    page(&request, &title, &html! { (back) (live(&request, &content)) })
}

/// Returns the URL of the calendar, or of the cell in `lane` that starts at `at`.
fn address(request: &PageRequest, query: &Query, lane: &str, at: Option<Time>) -> String {
    let at = at.map(|at| at.0.to_string()).unwrap_or_default();
    let by = if query.by_owner { "owner" } else { "" };
    owners::address(
        request,
        "/ui/timeline",
        &[("span", query.period.names().0), ("by", by), ("lane", lane), ("at", &at)],
    )
}

fn choices(request: &PageRequest, query: &Query) -> Markup {
    let choice = |other: Query, label: &str| {
        html! { a href=(address(request, &other, "", None)) aria-current=[(other == *query).then_some("true")] { (label) } }
    };
    html! {
        div.calendar-choices {
            nav.choices aria-label="Period" {
                @for period in Period::ALL { (choice(Query { period, ..query.clone() }, period.names().1)) }
            }
            nav.choices aria-label="Lanes" {
                (choice(Query { by_owner: false, ..query.clone() }, "By target"))
                (choice(Query { by_owner: true, ..query.clone() }, "By owner"))
            }
        }
    }
}

fn body(request: &PageRequest, state: &State, query: &Query, calendar: &Calendar) -> Markup {
    let now = request.now;
    let rows = if query.opened.is_some() { usize::MAX } else { ROWS };
    html! {
        @if calendar.incomplete > 0 {
            p role="status" {
                (badge(Tone::Warn, "incomplete")) " There are too many rotations to count. Later ones are missing of "
                (calendar.incomplete) " of the schedules. Choose a shorter period."
            }
        }
        @if calendar.lanes.is_empty() { p { "No rotations are scheduled in this period." } }
        @else if query.opened.is_none() { (grid::grid(request, query, calendar)) }
        @if query.opened.is_some() { (listed("Credentials that rotate", &calendar.starting, rows, now)) }
        (freezes(state, calendar.columns, now))
        (windows(calendar))
        (moved(&calendar.moved, rows, now))
        @if query.opened.is_none() {
            (listed("In the same minute as another at the same target", &calendar.colliding, rows, now))
            (listed("Next rotation of each credential", &calendar.starting, rows, now))
        }
        p { small { "Worked out " (when(calendar.at.0, now)) ". Changes show within a minute." } }
    }
}

fn listed(caption: &str, list: &Listed, max_rows: usize, now: Time) -> Markup {
    let rows = html! {
        @for entry in list.rows.iter().take(max_rows) {
            tr {
                td { (resource(Kind::Credential, entry.credential.as_str())) }
                td { (when(entry.first.0, now)) }
                td { (entry.starts) @if entry.collides { " " (badge(Tone::Warn, "another in the same minute")) } }
                td { (resource(Kind::Target, entry.target.as_str())) }
                td { (entry.owner) }
            }
        }
    };
    bounded(
        caption,
        &["Credential", "First", "Rotations", "Target", "Owner"],
        &rows,
        list.rows.len().min(max_rows),
        list.all,
    )
}

/// Renders one deferred rotation per schedule. Those that exceed `maxDelay` come first.
fn moved(list: &Listed, max_rows: usize, now: Time) -> Markup {
    let rows = html! {
        @for (it, moved) in list.rows.iter().filter_map(|it| Some((it, it.moved.as_ref()?))).take(max_rows) {
            tr {
                td { (resource(Kind::Credential, it.credential.as_str())) }
                td { (when(moved.due.0, now)) }
                td {
                    @if moved.at == Time::MAX { "never" } @else { (when(moved.at.0, now)) }
                    @if moved.is_late { " " (badge(Tone::Warn, "later than maxDelay")) }
                }
                td {
                    @match &moved.by {
                        DeferredBy::Freeze(name) => { "freeze " (resource(Kind::Freeze, name.as_str())) },
                        DeferredBy::Window | DeferredBy::Stagger => (moved.by),
                    }
                }
            }
        }
    };
    bounded(
        "Moved rotations",
        &["Credential", "Due", "Starts", "Moved by"],
        &rows,
        list.rows.len().min(max_rows),
        list.all,
    )
}

fn freezes(state: &State, columns: Columns, now: Time) -> Markup {
    let from = now.max(columns.from);
    let periods = state.freezes().values().flat_map(|row| row.periods_from(from).map(move |it| (it, row)));
    let mut periods: Vec<_> = periods.filter(|(period, _)| period.start < columns.end()).collect();
    periods.sort_by_key(|(period, _)| period.start);
    let rows = html! {
        @for (period, row) in periods.iter().take(ROWS) {
            tr {
                td { (resource(Kind::Freeze, row.name.as_str())) }
                td { (when(period.start.0, now)) }
                td { (when(period.end.0, now)) }
                td { (row.owner) }
                td { (row.reason) }
            }
        }
    };
    bounded("Freezes", &["Freeze", "From", "To", "Owner", "Reason"], &rows, ROWS, periods.len())
}

fn windows(calendar: &Calendar) -> Markup {
    let rows = html! {
        @for ((expression, zone), count) in calendar.windows.iter().take(ROWS) {
            tr { td { code { (expression) } } td { (zone) } td { (count) } }
        }
    };
    bounded(
        "Windows in which rotations may start",
        &["Window", "Time zone", "Schedules"],
        &rows,
        ROWS,
        calendar.windows.len(),
    )
}

/// Renders a table and the number of omitted rows, given that at most `shown` of `total` rows are in `rows`.
/// The result is empty if `total` is 0.
fn bounded(caption: &str, headers: &[&str], rows: &Markup, shown: usize, total: usize) -> Markup {
    html! {
        @if total > 0 { (table(caption, headers, rows)) }
        @if total > shown { p { "and " (total - shown) " more" } }
    }
}
