//! Renders the table of evidence.

use document::TestResult;
use model::time::Time;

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

/// Renders the table after an empty line, or nothing if there are no tests.
pub fn render_tests(output: &Output, tests: &[TestResult]) -> String {
    if tests.is_empty() { String::new() } else { format!("\n{}", output.render_table(tests)) }
}
