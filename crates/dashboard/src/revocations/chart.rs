//! Draws the timeline of a revocation as SVG. Shapes have inline light-theme colours, so the downloaded file needs no
//! style sheet. On the page, CSS classes override them.

use document::Tone;
use maud::{Html, html};
use model::time::{Span, Time};

use super::report::{BarEnd, ChartBar, RevocationReport, sanitize_line};
use crate::components::{tone_class, tone_symbol};

const WIDTH: u64 = 1_140;
const MARGIN: u64 = 20;
/// The x coordinates of the time axis. Names are drawn to its left and statuses to its right.
const AXIS_LEFT: u64 = 240;
const AXIS_RIGHT: u64 = 760;
const ROW_HEIGHT: u64 = 26;
/// The distance from the top of a row to the baseline of its text.
const BASELINE: u64 = 17;
const MIN_BAR_WIDTH: u64 = 3;
/// The height of the labels above the bars.
const AXIS_HEIGHT: u64 = 44;
/// The height of the title, which only the downloaded file has.
const TITLE_HEIGHT: u64 = 96;
/// Possible intervals between axis ticks, in seconds. Longer axes use whole days.
const TICK_INTERVALS_SECS: [u64; 14] =
    [1, 2, 5, 10, 30, 60, 120, 300, 600, 1_800, 3_600, 7_200, 21_600, 43_200];
const MAX_TICKS: u64 = 6;

const TEXT_COLOUR: &str = "#1b2430";
const FAINT_COLOUR: &str = "#526072";
const GRID_COLOUR: &str = "#d5dbe3";
const FONT: &str = "system-ui, sans-serif";

/// Renders the chart for embedding in the page.
pub(super) fn render_inline(report: &RevocationReport<'_>) -> Html {
    let (chart, height) = render_shapes(report);
    html! {
        svg.picture role="img" aria-label={ (report.title()) ". The tables below contain the same data." }
            viewBox={ "0 0 " (WIDTH) " " (height) } font-size="13" { (chart) }
    }
}

/// Renders the chart as a standalone SVG file.
pub(super) fn render_svg_file(report: &RevocationReport<'_>) -> String {
    let (chart, height) = render_shapes(report);
    let height = TITLE_HEIGHT + height + ROW_HEIGHT;
    let (colour, symbol) = (tone_colour(report.proof.tone), tone_symbol(report.proof.tone));
    let file = html! {
        svg xmlns="http://www.w3.org/2000/svg" role="img" width=(WIDTH) height=(height)
            viewBox={ "0 0 " (WIDTH) " " (height) } font-family=(FONT) font-size="13" {
            title { (sanitize_line(&report.title())) }
            rect width=(WIDTH) height=(height) fill="#ffffff" {}
            text x=(MARGIN) y="36" font-size="20" font-weight="700" fill=(colour) {
                (symbol) " " (truncate_text(&report.title(), 92))
            }
            text x=(MARGIN) y="60" fill=(FAINT_COLOUR) { (truncate_text(&report.subtitle(), 150)) }
            text x=(MARGIN) y="80" fill=(TEXT_COLOUR) { (truncate_text(&report.revocation.reason.describe(), 150)) }
            g transform={ "translate(0 " (TITLE_HEIGHT) ")" } { (chart) }
            text x=(MARGIN) y=(height - 12) fill=(FAINT_COLOUR) { (report.footer()) }
        }
    };
    file.into_string()
}

struct TimeAxis {
    start: Time,
    step: Span,
    ticks: u64,
}

impl TimeAxis {
    fn spanning(start: Time, end: Time) -> Self {
        let seconds = end.since(start).0.div_ceil(1_000).max(1);
        let step = TICK_INTERVALS_SECS.into_iter().find(|step| step * MAX_TICKS >= seconds);
        let step = step.unwrap_or_else(|| seconds.div_ceil(MAX_TICKS).next_multiple_of(86_400));
        Self { start, step: Span::seconds(step), ticks: seconds.div_ceil(step) }
    }

    fn x_of(&self, at: Time) -> u64 {
        let length = self.step.0 * self.ticks;
        AXIS_LEFT + at.since(self.start).0.min(length) * (AXIS_RIGHT - AXIS_LEFT) / length
    }

    /// Rounds the position of "now" up to 10 pixels, so that most live refreshes find no change.
    fn x_of_now(&self, now: Time) -> u64 {
        self.x_of(now).next_multiple_of(10)
    }
}

/// Returns the chart's shapes and their total height.
fn render_shapes(report: &RevocationReport<'_>) -> (Html, u64) {
    let groups = report.bar_groups();
    let ends = || groups.iter().flat_map(|(_, bars, _)| bars).map(|bar| bar.end);
    let now = ends().any(|end| end == BarEnd::Ongoing).then_some(report.now);
    let outstanding = report
        .receipts
        .iter()
        .filter(|receipt| receipt.progress.is_outstanding() && receipt.consumer.required);
    let deadline = outstanding.map(|receipt| receipt.deadline).min();
    let last = ends().filter_map(end_time).chain(now).chain(deadline).max().unwrap_or(report.revocation.at);
    let axis = TimeAxis::spanning(report.revocation.at, last);

    let (mut rows, mut refusals, mut y) = (Vec::new(), Vec::new(), AXIS_HEIGHT);
    for (number, (heading, bars, more)) in groups.iter().enumerate() {
        if bars.is_empty() && more.is_none() {
            continue;
        }
        rows.push(
            html! { text.ink x=(MARGIN) y=(y + BASELINE) font-weight="700" fill=(TEXT_COLOUR) { (heading) } },
        );
        y += ROW_HEIGHT;
        // The first group has the places at the target, whose bars end with a refusal.
        let is_at_target = number == 0;
        for bar in bars {
            rows.push(render_bar(bar, &axis, report.now, y));
            if is_at_target && let Some(at) = end_time(bar.end) {
                refusals.push((axis.x_of(at), y));
            }
            y += ROW_HEIGHT;
        }
        if let Some(more) = more {
            rows.push(html! { text.faint x=(MARGIN) y=(y + BASELINE) fill=(FAINT_COLOUR) { (more) } });
            y += ROW_HEIGHT;
        }
    }
    let shapes = html! {
        @for mark in 0..=axis.ticks {
            @let since = Span(axis.step.0 * mark);
            @let x = axis.x_of(axis.start.plus(since));
            line.grid x1=(x) x2=(x) y1=(AXIS_HEIGHT) y2=(y) stroke=(GRID_COLOUR) {}
            text.faint x=(x) y=(AXIS_HEIGHT - 6) text-anchor="middle" fill=(FAINT_COLOUR) {
                @if mark == 0 { "revoked" } @else { "+" (since) }
            }
        }
        @for (x, top) in &refusals {
            line.good x1=(x) x2=(x) y1=(top) y2=(y) stroke=(tone_colour(Tone::Good)) stroke-width="2" {}
        }
        @for row in &rows { (row) }
        @if let Some(at) = deadline { (render_marker(axis.x_of(at), y, 16, "deadline", Tone::Bad)) }
        @if let Some(at) = now { (render_marker(axis.x_of_now(at), y, y + 16, "now", Tone::Plain)) }
    };
    (shapes, y + ROW_HEIGHT)
}

const fn end_time(end: BarEnd) -> Option<Time> {
    match end {
        BarEnd::At(at) => Some(at),
        BarEnd::Ongoing | BarEnd::Unknown => None,
    }
}

/// Draws one bar. A bar that has not ended yet is translucent.
fn render_bar(bar: &ChartBar, axis: &TimeAxis, now: Time, top: u64) -> Html {
    let (class, colour, symbol) = (tone_class(bar.tone), tone_colour(bar.tone), tone_symbol(bar.tone));
    let width =
        (end_time(bar.end).map_or(axis.x_of_now(now), |at| axis.x_of(at)) - AXIS_LEFT).max(MIN_BAR_WIDTH);
    html! {
        g {
            title { (sanitize_line(&bar.name)) ": " (sanitize_line(&bar.text)) }
            text.ink x=(MARGIN) y=(top + BASELINE) fill=(TEXT_COLOUR) { (truncate_text(&bar.name, 28)) }
            @if bar.end != BarEnd::Unknown {
                rect class=(class) x=(AXIS_LEFT) y=(top + 5) width=(width) height="16" rx="3" fill=(colour) stroke=(colour)
                    fill-opacity=[(bar.end == BarEnd::Ongoing).then_some("0.25")] {}
            }
            text class=(class) x=(AXIS_RIGHT + 16) y=(top + BASELINE)
                fill=(colour) { (symbol) " " (truncate_text(&bar.text, 50)) }
        }
    }
}

fn render_marker(x: u64, bottom: u64, label_y: u64, label: &str, tone: Tone) -> Html {
    let (class, colour) = (tone_class(tone), tone_colour(tone));
    html! {
        line class=(class) x1=(x) x2=(x) y1=(AXIS_HEIGHT) y2=(bottom) stroke=(colour) stroke-width="2" stroke-dasharray="4 3" {}
        text class=(class) x=(x) y=(label_y) text-anchor="middle" fill=(colour) { (label) }
    }
}

const fn tone_colour(tone: Tone) -> &'static str {
    match tone {
        Tone::Plain => FAINT_COLOUR,
        Tone::Good => "#17663a",
        Tone::Warn => "#7d4e00",
        Tone::Bad => "#a81c1c",
    }
}

fn truncate_text(text: &str, max_chars: usize) -> String {
    let text = sanitize_line(text);
    if text.chars().count() <= max_chars {
        text
    } else {
        text.chars().take(max_chars - 1).chain(['…']).collect()
    }
}
