//! Formats timestamps for display, as absolute and relative times.

use document::Date;
use model::time::{Span, Time};

/// Formats a time as `2026-12-01T09:00:00Z (in 9d)`, or `-` if `at_ms` is 0.
pub fn format_with_relative(at_ms: u64, now: Time) -> String {
    if at_ms == 0 {
        return "-".to_owned();
    }
    format!("{} ({})", format_utc(Time(at_ms)), format_relative(Time(at_ms), now))
}

/// Formats a time as `2026-12-01T09:00:00Z`.
pub fn format_utc(time: Time) -> String {
    let text = time.to_string();
    text.split_once('.').map_or_else(|| text.clone(), |(whole, _)| format!("{whole}Z"))
}

/// Formats a time as `in 9d`, `2h ago` or `now`, using only the largest unit.
pub fn format_relative(time: Time, now: Time) -> String {
    let (ahead, behind) = (time.since(now), now.since(time));
    let difference = if ahead > behind { ahead } else { behind };
    if difference < Span::seconds(1) {
        return "now".to_owned();
    }
    let text = difference.to_string();
    let largest = text.split(' ').next().unwrap_or_default();
    if ahead > behind { format!("in {largest}") } else { format!("{largest} ago") }
}

/// Appends the relative time to each line of `document` that ends with a timestamp.
pub fn annotate_timestamps(document: &str, now: Time) -> String {
    let mut text = String::new();
    for line in document.lines() {
        text.push_str(line);
        let value = line.rsplit_once(' ').map_or("", |(_, value)| value).trim_matches(['"', '\'']);
        if value.contains('T')
            && let Ok(instant) = value.parse::<Date>()
        {
            text.push_str(&format!("  ({})", format_relative(Time(instant.0), now)));
        }
        text.push('\n');
    }
    text
}
