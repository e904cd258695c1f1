//! The calendar page: the rotations of the next day, week or month, and how windows and freezes defer them.

mod cache;
mod forecast;
mod grid;
mod query;
#[cfg(test)]
mod tests;

use document::{Tone, kind::Kind};
use maud::{Html, html};
use model::{State, resource::schedule::DeferredBy, time::Time};

pub(crate) use self::cache::CalendarCache;
use self::{
    forecast::{RotationCalendar, ScheduleList},
    query::{CalendarColumns, CalendarPeriod, CalendarQuery},
};
use crate::{
    components::{badge, render_time, resource_link, table},
    error::PageResult,
    layout::{live_region, render_page},
    owners,
    request::PageRequest,
};

/// Maximum number of rows per table below the grid. The page of a single cell shows all rows that the forecast kept.
const MAX_ROWS: usize = 15;

pub(super) async fn calendar_page(request: PageRequest) -> PageResult {
    let state = request.state().await?;
    let query = CalendarQuery::from_request(&request, &state)?;
    let calendar = cache::get_or_compute(request.context(), &state, &query).await?;
    let content = html! {
        @match &calendar {
            Some(calendar) => (render_calendar(&request, &state, &query, calendar)),
            None => p role="status" { "The calendar is being computed and will appear shortly." },
        }
    };
    if query.selected_column.is_none() {
        let form = owners::render_form(&request, &["span", "by"]);
        return render_page(
            &request,
            "Calendar",
            &html! { (render_view_choices(&request, &query)) (form) (live_region(&request, &content)) },
        );
    }
    let lane = if query.lane.is_empty() { "Rotations" } else { &query.lane };
    let title = format!("{lane}, {} UTC", grid::column_label(query.columns(request.now), 0));
    let back = html! { p { a href=(calendar_url(&request, &query, "", None)) { "Back to the calendar" } } };
    render_page(&request, &title, &html! { (back) (live_region(&request, &content)) })
}

/// Returns the URL of the calendar, or of the cell in `lane` that starts at `at`.
fn calendar_url(request: &PageRequest, query: &CalendarQuery, lane: &str, at: Option<Time>) -> String {
    let at = at.map(|at| at.0.to_string()).unwrap_or_default();
    let by = if query.by_owner { "owner" } else { "" };
    owners::filtered_url(
        request,
        "/ui/timeline",
        &[("span", query.period.value_and_label().0), ("by", by), ("lane", lane), ("at", &at)],
    )
}

fn render_view_choices(request: &PageRequest, query: &CalendarQuery) -> Html {
    let choice = |other: CalendarQuery, label: &str| {
        html! { a href=(calendar_url(request, &other, "", None)) aria-current=[(other == *query).then_some("true")] { (label) } }
    };
    html! {
        div.calendar-choices {
            nav.choices aria-label="Period" {
                @for period in CalendarPeriod::ALL { (choice(CalendarQuery { period, ..query.clone() }, period.value_and_label().1)) }
            }
            nav.choices aria-label="Group by" {
                (choice(CalendarQuery { by_owner: false, ..query.clone() }, "By target"))
                (choice(CalendarQuery { by_owner: true, ..query.clone() }, "By owner"))
            }
        }
    }
}

fn render_calendar(
    request: &PageRequest,
    state: &State,
    query: &CalendarQuery,
    calendar: &RotationCalendar,
) -> Html {
    let now = request.now;
    let rows = if query.selected_column.is_some() { usize::MAX } else { MAX_ROWS };
    html! {
        @if calendar.incomplete > 0 {
            p role="status" {
                (badge(Tone::Warn, "incomplete")) " There are too many rotations to count. Later ones are missing of "
                (calendar.incomplete) " of the schedules. Choose a shorter period."
            }
        }
        @if calendar.lanes.is_empty() { p.empty { "No rotations are scheduled in this period." } }
        @else if query.selected_column.is_none() { (grid::render_grid(request, query, calendar)) }
        @if query.selected_column.is_some() { (render_schedule_table("Credentials that rotate", &calendar.starting, rows, now)) }
        (render_freezes(state, calendar.columns, now))
        (render_windows(calendar))
        (render_deferred_table(&calendar.deferred, rows, now))
        @if query.selected_column.is_none() {
            (render_schedule_table("Rotations that start in the same minute at one target", &calendar.colliding, rows, now))
            (render_schedule_table("Next rotation of each credential", &calendar.starting, rows, now))
        }
        p { small { "Computed " (render_time(calendar.computed_at.0, now)) ". Changes appear within a minute." } }
    }
}

fn render_schedule_table(caption: &str, list: &ScheduleList, max_rows: usize, now: Time) -> Html {
    let rows = html! {
        @for entry in list.rows.iter().take(max_rows) {
            tr {
                td { (resource_link(Kind::Credential, entry.credential.as_str())) }
                td { (render_time(entry.first_start.0, now)) }
                td { (entry.starts) @if entry.collides { " " (badge(Tone::Warn, "concurrent")) } }
                td { (resource_link(Kind::Target, entry.target.as_str())) }
                td { (entry.owner) }
            }
        }
    };
    render_truncated_table(
        caption,
        &["Credential", "First", "Rotations", "Target", "Owner"],
        &rows,
        list.rows.len().min(max_rows),
        list.total,
    )
}

/// Renders one deferred rotation per schedule. Those that exceed `maxDelay` come first.
fn render_deferred_table(list: &ScheduleList, max_rows: usize, now: Time) -> Html {
    let rows = html! {
        @for (entry, deferral) in list.rows.iter().filter_map(|entry| Some((entry, entry.deferral.as_ref()?))).take(max_rows) {
            tr {
                td { (resource_link(Kind::Credential, entry.credential.as_str())) }
                td { (render_time(deferral.due.0, now)) }
                td {
                    @if deferral.at == Time::MAX { "never" } @else { (render_time(deferral.at.0, now)) }
                    @if deferral.is_late { " " (badge(Tone::Warn, "later than maxDelay")) }
                }
                td {
                    @match &deferral.by {
                        DeferredBy::Freeze(name) => { "freeze " (resource_link(Kind::Freeze, name.as_str())) },
                        DeferredBy::Window | DeferredBy::Stagger | DeferredBy::Abort => (deferral.by),
                    }
                }
            }
        }
    };
    render_truncated_table(
        "Moved rotations",
        &["Credential", "Due", "Starts", "Moved by"],
        &rows,
        list.rows.len().min(max_rows),
        list.total,
    )
}

fn render_freezes(state: &State, columns: CalendarColumns, now: Time) -> Html {
    let from = now.max(columns.from);
    let periods = state
        .freezes()
        .values()
        .flat_map(|freeze| freeze.periods_from(from).map(move |period| (period, freeze)));
    let mut periods: Vec<_> = periods.filter(|(period, _)| period.start < columns.end()).collect();
    periods.sort_by_key(|(period, _)| period.start);
    let rows = html! {
        @for (period, freeze) in periods.iter().take(MAX_ROWS) {
            tr {
                td { (resource_link(Kind::Freeze, freeze.name.as_str())) }
                td { (render_time(period.start.0, now)) }
                td { (render_time(period.end.0, now)) }
                td { (freeze.owner) }
                td { (freeze.reason) }
            }
        }
    };
    render_truncated_table(
        "Freezes",
        &["Freeze", "From", "To", "Owner", "Reason"],
        &rows,
        MAX_ROWS,
        periods.len(),
    )
}

fn render_windows(calendar: &RotationCalendar) -> Html {
    let rows = html! {
        @for ((expression, zone), count) in calendar.windows.iter().take(MAX_ROWS) {
            tr { td { code { (expression) } } td { (zone) } td { (count) } }
        }
    };
    render_truncated_table(
        "Windows in which rotations may start",
        &["Window", "Time zone", "Schedules"],
        &rows,
        MAX_ROWS,
        calendar.windows.len(),
    )
}

/// Renders a table and the number of omitted rows, given that at most `shown` of `total` rows are in `rows`.
/// The result is empty if `total` is 0.
fn render_truncated_table(caption: &str, headers: &[&str], rows: &Html, shown: usize, total: usize) -> Html {
    html! {
        @if total > 0 { (table(caption, headers, rows)) }
        @if total > shown { p { "and " (total - shown) " more" } }
    }
}
