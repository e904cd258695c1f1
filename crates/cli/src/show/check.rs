//! Renders target checks and the doctor's report.

use document::{Diagnosis, ExistingLogin, NotificationTest, Obstacle, Place, Report};
use model::{finding::Kind, time::Time};

use crate::output::{Output, TableCell, TableRow, TextView, Tone, escape_line, time_format};

impl TableRow for ExistingLogin {
    const HEADERS: &'static [&'static str] = &["login", "credential"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self, _: Time) -> Vec<TableCell> {
        vec![self.name.as_str().into(), self.credential.as_deref().unwrap_or("-").into()]
    }
}

impl TableRow for Place {
    const HEADERS: &'static [&'static str] = &["place", "kind", "state"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self, _now: Time) -> Vec<TableCell> {
        let state = match &self.hindrance {
            None => TableCell::with_tone("answers", Tone::Good),
            Some(reason) => TableCell::with_tone(escape_line(reason), Tone::Warn),
        };
        vec![self.name.clone().into(), self.kind.clone().into(), state]
    }
}

impl TextView for Obstacle {
    fn render_text(&self, _output: &Output) -> String {
        let fix =
            self.mend.as_ref().map(|command| format!("{:<10}  run: {command}\n", "")).unwrap_or_default();
        format!("{:<10}  {}\n{fix}", self.weight, self.what)
    }
}

impl TextView for NotificationTest {
    fn render_text(&self, _output: &Output) -> String {
        let result = if self.delivered { "delivered, the server answered" } else { "NOT DELIVERED" };
        format!("{result}: {}\n", self.answer)
    }
}

impl TextView for Report {
    fn render_text(&self, output: &Output) -> String {
        let leader = self.leader.map_or_else(|| "NONE".to_owned(), |id| format!("node-{id}"));
        let mut text = format!(
            "{} of {} nodes answer, leader {leader}, {} checks made\n",
            self.answered,
            self.asked,
            self.checks.len()
        );
        if let Some(backup) = &self.continuous_backup {
            text.push_str(&format!(
                "continuous backup: {}\n",
                super::backup::describe_progress(backup, output)
            ));
        }
        text.push_str(&render_findings_by_cause(&self.findings, output.now()));
        if !self.needs_attention() {
            text.push_str("\nnothing is wrong\n");
        }
        text
    }
}

/// Renders findings grouped by cause, for `status` and `doctor`.
pub(super) fn render_findings_by_cause(findings: &[Diagnosis], now: Time) -> String {
    const MAX_SHOWN: usize = 5;
    let mut text = String::new();
    for group in findings.chunk_by(|one, other| {
        one.cause.is_some() && one.cause == other.cause && one.severity == other.severity
    }) {
        let Diagnosis { severity, check, why, cause, what, kind, cause_count, .. } = &group[0];
        let total = cause_count.map_or(group.len(), |count| count as usize);
        let check = kind.as_deref().unwrap_or(check);
        let kind_title = kind.as_deref().and_then(|name| name.parse::<Kind>().ok()).map(Kind::title);
        let title = match cause {
            Some(cause) if total > 1 => format!("{total} {cause}"),
            _ => kind_title.unwrap_or(what.as_str()).to_owned(),
        };
        text.push_str(&format!("\n{:<8}  {title} [{check}]\n", severity.label().0));
        if total == 1 && kind_title.is_some() {
            text.push_str(&format!("    what  {what}\n"));
        }
        text.push_str(&format!("    why   {why}\n"));
        for finding in group.iter().take(MAX_SHOWN) {
            if total > 1 {
                text.push_str(&format!("  - {}\n", finding.what));
            }
            if let Some(since) = finding.since {
                let owners = if finding.owners.is_empty() {
                    "the admins".to_owned()
                } else {
                    finding.owners.join(", ")
                };
                text.push_str(&format!(
                    "    since {}; owner: {owners}\n",
                    time_format::format_with_relative(since.0, now)
                ));
            }
            text.push_str(&format!("    next  {}\n", finding.next));
        }
        let rest = total.saturating_sub(group.len().min(MAX_SHOWN));
        if rest > 0 {
            text.push_str(&format!("  - and {rest} more: revolve finding list --kind {check}\n"));
        }
    }
    text
}
