//! The calendar's grid: a lane for each target or owner, and a cell for each hour or day.

use maud::{Html, html};
use model::time::{Span, Time};

use super::{
    calendar_url,
    forecast::{CalendarCell, RotationCalendar},
    query::{CalendarColumns, CalendarQuery},
};
use crate::request::PageRequest;

/// The Unix epoch began on a Thursday.
const WEEKDAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];

pub(super) fn render_grid(request: &PageRequest, query: &CalendarQuery, calendar: &RotationCalendar) -> Html {
    let columns = calendar.columns;
    let max_starts =
        calendar.lanes.iter().flat_map(|(_, cells)| cells).map(|cell| cell.starts).max().unwrap_or(0);
    let names: Vec<String> = (0..columns.count).map(|column| column_label(columns, column)).collect();
    let render_cells = |lane: &str, cells: &[CalendarCell]| {
        html! {
            @for ((column, cell), name) in cells.iter().enumerate().zip(&names) {
                @let class = format!("{}{}{}", heat_class(cell.starts, max_starts), if cell.is_frozen { " frozen" } else { "" }, if cell.collides { " collides" } else { "" });
                td class=[Some(class.trim()).filter(|class| !class.is_empty())] {
                    @if cell.starts + cell.deferred > 0 {
                        a href=(calendar_url(request, query, lane, Some(columns.start(column)))) title={ (name) ": " (cell_tooltip(cell)) } { (cell_text(cell)) }
                    } @else if cell.is_frozen { span role="img" aria-label="freeze" { "❄" } }
                }
            }
        }
    };
    html! {
        div.calendar-frame id="calendar" tabindex="0" role="region" aria-label="Calendar" {
            table.calendar {
                caption { "Scheduled rotations by " @if is_hourly(columns) { "hour" } @else { "day" } " in UTC" }
                thead { tr {
                    th scope="col" { @if query.by_owner { "Owner" } @else { "Target" } }
                    @for column in 0..columns.count { th scope="col" { (render_column_header(columns, column)) } }
                } }
                tbody {
                    @if calendar.lanes.len() > 1 {
                        tr.total { th scope="row" { "All" } (render_cells("", &calendar.total)) }
                    }
                    @for (name, cells) in &calendar.lanes {
                        tr { th scope="row" title=(name) { (name) } (render_cells(name, cells)) }
                    }
                }
            }
        }
        p { small {
            "Select a cell to see its rotations. ! some start in the same minute at one target · "
            "→ some are postponed by a window, freeze or stagger · ❄ a freeze."
            @if calendar.hidden_lanes > 0 { " All includes " (calendar.hidden_lanes) " less active rows that are not shown." }
        } }
    }
}

fn is_hourly(columns: CalendarColumns) -> bool {
    columns.width < Span::days(1)
}

fn weekday(at: Time) -> &'static str {
    WEEKDAYS[usize::try_from(at.0 / Span::days(1).0 % 7).unwrap_or_default()]
}

/// Formats the start of a column, such as `Thu 2026-12-24` or `Thu 2026-12-24 14:00`.
pub(super) fn column_label(columns: CalendarColumns, column: usize) -> String {
    let at = columns.start(column);
    let length = if is_hourly(columns) { 16 } else { 10 };
    format!("{} {}", weekday(at), at.to_string().get(..length).unwrap_or_default().replace('T', " "))
}

fn render_column_header(columns: CalendarColumns, column: usize) -> Html {
    let at = columns.start(column);
    let text = at.to_string();
    let (hour_and_minute, month_and_day, day) = (11..16, 5..10, 8..10);
    let part = if is_hourly(columns) {
        hour_and_minute
    } else if columns.count <= WEEKDAYS.len() {
        month_and_day
    } else {
        day
    };
    html! { small { (weekday(at)) } " " (text.get(part).unwrap_or_default()) }
}

const fn heat_class(starts: u64, max_starts: u64) -> &'static str {
    match starts {
        0 => "",
        _ if starts * 3 > max_starts * 2 => "many",
        _ if starts * 3 > max_starts => "some",
        _ => "few",
    }
}

fn cell_text(cell: &CalendarCell) -> String {
    let count = match cell.starts {
        0 => String::new(),
        starts @ 1..10_000 => starts.to_string(),
        starts @ 10_000..10_000_000 => format!("{}k", starts / 1_000),
        starts => format!("{}M", starts / 1_000_000),
    };
    let marks = [(cell.collides, "!"), (cell.deferred > 0, "→"), (cell.is_frozen, "❄")];
    marks.into_iter().filter(|(applies, _)| *applies).fold(count, |text, (_, symbol)| text + symbol)
}

fn cell_tooltip(cell: &CalendarCell) -> String {
    let moved = format!(", {} postponed", cell.deferred);
    let marks = [
        (cell.collides, ", some in the same minute"),
        (cell.deferred > 0, moved.as_str()),
        (cell.is_frozen, ", a freeze"),
    ];
    marks
        .into_iter()
        .filter(|(applies, _)| *applies)
        .fold(format!("{} to start", cell.starts), |text, (_, mark)| text + mark)
}
