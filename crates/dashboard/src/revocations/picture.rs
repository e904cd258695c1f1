//! Draws the timeline of a revocation as SVG. Shapes have inline light-theme colours, so the downloaded file needs no
//! style sheet. On the page, CSS classes override them.

use api::document::Tone;
use maud::{Markup, html};
use model::time::{Span, Time};

use super::report::{Bar, End, Report, plain};

const WIDTH: u64 = 1_140;
const MARGIN: u64 = 20;
/// The x coordinates of the time axis. Names are drawn to its left and statuses to its right.
const LEFT: u64 = 240;
const RIGHT: u64 = 760;
const ROW: u64 = 26;
/// The heights of the axis labels and of the title in the downloaded file.
const AXIS: u64 = 44;
const TITLE: u64 = 96;
/// Possible intervals between axis ticks, in seconds. Longer axes use whole days.
const STEPS: [u64; 14] = [1, 2, 5, 10, 30, 60, 120, 300, 600, 1_800, 3_600, 7_200, 21_600, 43_200];
const MARKS: u64 = 6;

const TEXT: &str = "#1b2430";
const FAINT: &str = "#526072";
const LINE: &str = "#d5dbe3";
const FONT: &str = "system-ui, sans-serif";

/// Renders the chart for embedding in the page.
pub(super) fn inline(report: &Report<'_>) -> Markup {
    let (chart, height) = chart(report);
    html! {
        svg.picture role="img" aria-label={ (report.title()) ". The tables below have the same facts." }
            viewBox={ "0 0 " (WIDTH) " " (height) } font-size="13" { (chart) }
    }
}

/// Renders the chart as a standalone SVG file.
pub(super) fn file(report: &Report<'_>) -> String {
    let (chart, height) = chart(report);
    let height = TITLE + height + ROW;
    let (_, colour, symbol) = look(report.proof.tone);
    let file = html! {
        svg xmlns="http://www.w3.org/2000/svg" role="img" width=(WIDTH) height=(height)
            viewBox={ "0 0 " (WIDTH) " " (height) } font-family=(FONT) font-size="13" {
            title { (plain(&report.title())) }
            rect width=(WIDTH) height=(height) fill="#ffffff" {}
            text x=(MARGIN) y="36" font-size="20" font-weight="700" fill=(colour) {
                (symbol) " " (short(&report.title(), 92))
            }
            text x=(MARGIN) y="60" fill=(FAINT) { (short(&report.origin(), 150)) }
            text x=(MARGIN) y="80" fill=(TEXT) { (short(&report.row.reason, 150)) }
            g transform={ "translate(0 " (TITLE) ")" } { (chart) }
            text x=(MARGIN) y=(height - 12) fill=(FAINT) { (report.footer()) }
        }
    };
    file.into_string()
}

struct Axis {
    start: Time,
    step: Span,
    marks: u64,
}

impl Axis {
    fn reaching(start: Time, end: Time) -> Self {
        let seconds = end.since(start).0.div_ceil(1_000).max(1);
        let step = STEPS.into_iter().find(|step| step * MARKS >= seconds);
        let step = step.unwrap_or_else(|| seconds.div_ceil(MARKS).next_multiple_of(86_400));
        Self { start, step: Span::seconds(step), marks: seconds.div_ceil(step) }
    }

    fn x(&self, at: Time) -> u64 {
        let length = self.step.0 * self.marks;
        LEFT + at.since(self.start).0.min(length) * (RIGHT - LEFT) / length
    }

    /// Rounds the position of "now" up to 10 pixels, so that most live refreshes find no change.
    fn x_of_now(&self, now: Time) -> u64 {
        self.x(now).next_multiple_of(10)
    }
}

/// Returns the chart's shapes and their total height.
fn chart(report: &Report<'_>) -> (Markup, u64) {
    let groups = report.groups();
    let ends = || groups.iter().flat_map(|(_, bars, _)| bars).map(|bar| bar.end);
    let now = ends().any(|end| end == End::Open).then_some(report.now);
    let open = report.receipts.iter().filter(|it| it.progress.is_open() && it.consumer.required);
    let deadline = open.map(|it| it.deadline).min();
    let last = ends().filter_map(time).chain(now).chain(deadline).max().unwrap_or(report.row.at);
    let axis = Axis::reaching(report.row.at, last);

    let (mut rows, mut refusals, mut y) = (Vec::new(), Vec::new(), AXIS);
    for (number, (heading, bars, more)) in groups.iter().enumerate() {
        if bars.is_empty() && more.is_none() {
            continue;
        }
        rows.push(html! { text.ink x=(MARGIN) y=(y + 17) font-weight="700" fill=(TEXT) { (heading) } });
        y += ROW;
        for it in bars {
            rows.push(bar(it, &axis, report.now, y));
            refusals.extend(time(it.end).filter(|_| number == 0).map(|at| (axis.x(at), y)));
            y += ROW;
        }
        if let Some(more) = more {
            rows.push(html! { text.faint x=(MARGIN) y=(y + 17) fill=(FAINT) { (more) } });
            y += ROW;
        }
    }
    let shapes = html! {
        @for mark in 0..=axis.marks {
            @let since = Span(axis.step.0 * mark);
            @let x = axis.x(axis.start.plus(since));
            line.grid x1=(x) x2=(x) y1=(AXIS) y2=(y) stroke=(LINE) {}
            text.faint x=(x) y=(AXIS - 6) text-anchor="middle" fill=(FAINT) {
                @if mark == 0 { "revoked" } @else { "+" (since) }
            }
        }
        @for (x, top) in &refusals {
            line.good x1=(x) x2=(x) y1=(top) y2=(y) stroke=(look(Tone::Good).1) stroke-width="2" {}
        }
        @for row in &rows { (row) }
        @if let Some(at) = deadline { (marker(axis.x(at), y, 16, "deadline", Tone::Bad)) }
        @if let Some(at) = now { (marker(axis.x_of_now(at), y, y + 16, "now", Tone::Plain)) }
    };
    (shapes, y + ROW)
}

const fn time(end: End) -> Option<Time> {
    match end {
        End::At(at) => Some(at),
        End::Open | End::Unknown => None,
    }
}

/// Draws one bar. A bar that has not ended yet is translucent.
fn bar(data: &Bar, axis: &Axis, now: Time, top: u64) -> Markup {
    let (class, colour, symbol) = look(data.tone);
    let width = (time(data.end).map_or(axis.x_of_now(now), |at| axis.x(at)) - LEFT).max(3);
    html! {
        g {
            title { (plain(&data.name)) ": " (plain(&data.text)) }
            text.ink x=(MARGIN) y=(top + 17) fill=(TEXT) { (short(&data.name, 28)) }
            @if data.end != End::Unknown {
                rect class=(class) x=(LEFT) y=(top + 5) width=(width) height="16" rx="3" fill=(colour) stroke=(colour)
                    fill-opacity=[(data.end == End::Open).then_some("0.25")] {}
            }
            text class=(class) x=(RIGHT + 16) y=(top + 17) fill=(colour) { (symbol) " " (short(&data.text, 50)) }
        }
    }
}

fn marker(x: u64, bottom: u64, label_y: u64, label: &str, tone: Tone) -> Markup {
    let (class, colour, _) = look(tone);
    html! {
        line class=(class) x1=(x) x2=(x) y1=(AXIS) y2=(bottom) stroke=(colour) stroke-width="2" stroke-dasharray="4 3" {}
        text class=(class) x=(x) y=(label_y) text-anchor="middle" fill=(colour) { (label) }
    }
}

/// Returns the CSS class, colour and symbol for a tone.
pub(super) const fn look(tone: Tone) -> (&'static str, &'static str, &'static str) {
    match tone {
        Tone::Plain => ("faint", FAINT, "·"),
        Tone::Good => ("good", "#17663a", "✓"),
        Tone::Warn => ("warn", "#7d4e00", "!"),
        Tone::Bad => ("bad", "#a81c1c", "✕"),
    }
}

fn short(text: &str, max_chars: usize) -> String {
    let text = plain(text);
    if text.chars().count() <= max_chars {
        text
    } else {
        text.chars().take(max_chars - 1).chain(['…']).collect()
    }
}
