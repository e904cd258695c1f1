//! Renders a task's calls through gates as text.

use model::time::Time;
use server::features::gates::task_calls::{CallGroup, GateCalls, TaskCalls};

use crate::output::{Output, TableCell, TableRow, TextView, escape_line};

impl TextView for TaskCalls {
    fn render_text(&self, output: &Output) -> String {
        let title = format!("Task {} of {}, started {}", self.task, self.identity, Time(self.started.0));
        let lines = [title].into_iter().chain(self.gaps.iter().map(|gap| format!("  - {gap}")));
        let head: String = lines.map(|line| escape_line(&line).into_owned() + "\n").collect();
        format!("{head}\n{}", self.calls.render_text(output))
    }
}

impl TextView for GateCalls {
    fn render_text(&self, output: &Output) -> String {
        let totals = &self.totals;
        if totals.calls() == 0 {
            return "No call at a gate is on record.\n".to_owned();
        }
        let counts = [
            (totals.done, "done"),
            (totals.failed, "failed"),
            (totals.refused, "refused"),
            (totals.cut, "cut"),
            (totals.passed, "passed unjudged"),
            (totals.approved, "approved by a person"),
        ];
        let counts: Vec<String> = counts
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, word)| format!("{count} {word}"))
            .collect();
        let mut text =
            format!("Calls at gates: {}; {} rows, {} bytes\n", counts.join(", "), totals.rows, totals.bytes);
        output.render_table(&self.requests).lines().for_each(|line| text.push_str(&format!("  {line}\n")));
        if self.unlisted > 0 {
            text.push_str(&format!(
                "  and {} more; `revolve task calls --records` lists all\n",
                self.unlisted
            ));
        }
        for head in &self.heads {
            let (gate, first, last) = (&head.gate, head.first, head.last);
            let line = format!(
                "gate {gate}, chain {:.16}, segments {first} to {last}, head {}",
                head.chain, head.hash
            );
            text.push_str(&format!("  {:<13}{}\n", "records", escape_line(&line)));
        }
        text
    }
}

impl TableRow for CallGroup {
    const HEADERS: &'static [&'static str] =
        &["calls", "rows", "bytes", "listener", "database", "request", "outcome"];

    fn name(&self) -> String {
        self.what.clone()
    }

    fn cells(&self, _: Time) -> Vec<TableCell> {
        let outcome = describe_outcome(&self.outcome, self.reason.as_deref(), self.approved_by.as_deref());
        let numbers = [self.count, self.rows, self.bytes].map(|number| number.to_string());
        numbers
            .into_iter()
            .chain([
                self.listener.clone(),
                self.database.clone().unwrap_or_default(),
                self.what.clone(),
                outcome,
            ])
            .map(TableCell::from)
            .collect()
    }
}

pub fn describe_outcome(outcome: &str, reason: Option<&str>, approved_by: Option<&str>) -> String {
    let approved = approved_by.map(|person| format!(", approved by {person}")).unwrap_or_default();
    let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
    format!("{outcome}{approved}{reason}")
}

#[cfg(test)]
mod tests {
    use api::v1;

    use super::*;
    use crate::output::OutputFormat;

    #[test]
    fn caller_supplied_text_is_escaped() {
        let text = || "a\nb\u{1b}[2K\u{202e}".to_owned();
        let group = v1::CallGroup { what: text(), reason: text(), count: 1, ..Default::default() };
        let calls = TaskCalls::from(v1::GetTaskCallsResponse {
            task: text(),
            totals: Some(v1::CallTotals { refused: 3, ..Default::default() }),
            requests: vec![group],
            ..Default::default()
        });
        let rendered = calls.render_text(&Output::new(OutputFormat::Table, Time(0)));
        assert_eq!(rendered.matches("a\\nb\\u{1b}[2K\\u{202e}").count(), 3, "{rendered}");
        assert!(rendered.contains("3 refused") && rendered.contains("and 2 more"), "{rendered}");
    }
}
