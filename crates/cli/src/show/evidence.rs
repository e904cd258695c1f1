//! Renders the table of evidence.

use document::TestResult;
use model::{evidence::RefusalExceptions, time::Time};

use crate::output::{Output, TableCell, TableRow, Tone, time_format};

impl TableRow for TestResult {
    const HEADERS: &'static [&'static str] = &["value", "place", "tried", "when", "result", "control"];

    fn name(&self) -> String {
        self.subject.clone()
    }

    fn cells(&self, _now: Time) -> Vec<TableCell> {
        let tone = match self.tone() {
            document::Tone::Good => Tone::Good,
            document::Tone::Plain => Tone::Plain,
            document::Tone::Warn | document::Tone::Bad => Tone::Warn,
        };
        let when = if self.at.0 == 0 { String::new() } else { time_format::format_utc(Time(self.at.0)) };
        vec![
            self.subject.clone().into(),
            self.place.clone().into(),
            self.tried.clone().into(),
            when.into(),
            TableCell::with_tone(self.describe_result(), tone),
            self.control.clone().into(),
        ]
    }
}

/// Shows when a temporary login was refused, or else the exceptions to its refusal.
pub fn refusal_cell(refused_ms: u64, except_at: &[String], now: Time) -> TableCell {
    if refused_ms > 0 || except_at.is_empty() {
        return time_format::format_with_relative(refused_ms, now).into();
    }
    TableCell::with_tone(RefusalExceptions { places: except_at.to_vec() }.to_string(), Tone::Warn)
}

/// Renders the table after an empty line, or nothing if there are no tests.
pub fn render_tests(output: &Output, tests: &[TestResult]) -> String {
    if tests.is_empty() { String::new() } else { format!("\n{}", output.render_table(tests)) }
}
