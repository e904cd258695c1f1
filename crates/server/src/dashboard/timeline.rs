//! The calendar: what rotates in the next day, week or month, and what windows and freezes move.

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
use super::{
    components::{badge, resource, table, when},
    layout::{Page, live, page},
    owners,
    request::PageRequest,
};

/// Most rows of a table under the grid. An opened cell shows all that were kept.
const ROWS: usize = 15;

pub(super) async fn show(visit: PageRequest) -> Page {
    let state = visit.state().await?;
    let query = Query::of(&visit, &state)?;
    let calendar = cache::get(visit.context(), &state, &query).await?;
    let found = html! {
        @match &calendar {
            Some(calendar) => (body(&visit, &state, &query, calendar)),
            None => p role="status" { "The calendar is being worked out. It appears here when it is ready." },
        }
    };
    if query.opened.is_none() {
        let form = owners::form(&visit, &["span", "by"]);
        return page(&visit, "Calendar", &html! { (choices(&visit, &query)) (form) (live(&visit, &found)) });
    }
    let lane = if query.lane.is_empty() { "Rotations" } else { &query.lane };
    let title = format!("{lane}, {} UTC", grid::name(query.columns(visit.now), 0));
    let back = html! { p { a href=(address(&visit, &query, "", None)) { "Back to the calendar" } } };
    page(&visit, &title, &html! { (back) (live(&visit, &found)) })
}

/// The address of the calendar, or of the cell of `lane` that starts `at`.
fn address(visit: &PageRequest, query: &Query, lane: &str, at: Option<Time>) -> String {
    let at = at.map(|at| at.0.to_string()).unwrap_or_default();
    let by = if query.by_owner { "owner" } else { "" };
    owners::address(
        visit,
        "/ui/timeline",
        &[("span", query.period.names().0), ("by", by), ("lane", lane), ("at", &at)],
    )
}

fn choices(visit: &PageRequest, query: &Query) -> Markup {
    let choice = |other: Query, label: &str| {
        html! { a href=(address(visit, &other, "", None)) aria-current=[(other == *query).then_some("true")] { (label) } }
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

fn body(visit: &PageRequest, state: &State, query: &Query, calendar: &Calendar) -> Markup {
    let now = visit.now;
    let rows = if query.opened.is_some() { usize::MAX } else { ROWS };
    html! {
        @if calendar.incomplete > 0 {
            p role="status" {
                (badge(Tone::Warn, "incomplete")) " There are too many rotations to count. Later ones are missing of "
                (calendar.incomplete) " of the schedules. Choose a shorter period."
            }
        }
        @if calendar.lanes.is_empty() { p { "No rotations are scheduled in this period." } }
        @else if query.opened.is_none() { (grid::grid(visit, query, calendar)) }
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

fn listed(about: &str, list: &Listed, most: usize, now: Time) -> Markup {
    let rows = html! {
        @for it in list.rows.iter().take(most) {
            tr {
                td { (resource(Kind::Credential, it.credential.as_str())) }
                td { (when(it.first.0, now)) }
                td { (it.starts) @if it.collides { " " (badge(Tone::Warn, "another in the same minute")) } }
                td { (resource(Kind::Target, it.target.as_str())) }
                td { (it.owner) }
            }
        }
    };
    bounded(
        about,
        &["Credential", "First", "Rotations", "Target", "Owner"],
        &rows,
        list.rows.len().min(most),
        list.all,
    )
}

/// For each schedule one rotation that starts after it is due; those that are late come first.
fn moved(list: &Listed, most: usize, now: Time) -> Markup {
    let rows = html! {
        @for (it, moved) in list.rows.iter().filter_map(|it| Some((it, it.moved.as_ref()?))).take(most) {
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
        list.rows.len().min(most),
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

/// A table that shows at most `shown` of `all` rows; nothing where there are none.
fn bounded(about: &str, heads: &[&str], rows: &Markup, shown: usize, all: usize) -> Markup {
    html! {
        @if all > 0 { (table(about, heads, rows)) }
        @if all > shown { p { "and " (all - shown) " more" } }
    }
}
