//! Renders a task receipt as text.

use document::Date;
use model::{
    features::usage::{AccessAction, AccessRight},
    time::Time,
};
use serde::Serialize;
use server::features::leases::receipt::{
    ReceiptCount, ReceiptCoverage, ReceiptLogin, ReceiptOrigin, ReceiptRight, ReceiptSubtask, ReceiptUsage,
    TaskReceipt,
};

use crate::output::{Output, TableCell, TableRow, TextView, escape_line, time_format};

/// A table row that compares a granted right with its use.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct RightUsageRow {
    right: String,
    granted: &'static str,
    used: String,
}

impl TextView for TaskReceipt {
    fn render_text(&self, output: &Output) -> String {
        let mut text = EscapedText::default();
        text.push_line(&format!("Task {} of {}: {}", self.task, self.identity, self.verdict()));
        self.gaps.iter().for_each(|gap| text.push_line(&format!("  - {gap}")));
        text.push_line("");
        // Print the full timestamp, because `--started` accepts it.
        text.push_field("started", &Time(self.started.0).to_string());
        text.push_field("ended", &self.ended.map_or_else(|| "not yet".to_owned(), format_date));
        text.push_field("as of", &format_date(self.made));
        let sources = if self.logins.is_empty() { "calls" } else { "leases" };
        match (self.declared, &self.origin) {
            (true, Some(origin)) => text.push_origin("declared by", origin, "its declaration"),
            (true, None) => text.push_field("declared by", "not on record"),
            (false, _) => {
                text.push_field("declared", &format!("no: {sources} only name it, and more may follow"))
            }
        }
        text.push_field("for", self.on_behalf_of.as_deref().unwrap_or_default());
        text.push_field("steps", &self.steps.join(", "));
        text.push_field("part of", self.parent.as_deref().unwrap_or_default());
        if !self.subtasks.is_empty() && self.subtask_results.is_empty() {
            text.push_field("subtasks", &format!("{} (see their own receipts)", self.subtasks.join(", ")));
        }
        for ReceiptSubtask { task, identity, result, logins, .. } in &self.subtask_results {
            text.push_field(
                "subtask",
                &format!("{task} by {identity}: {}, logins: {logins}", result.as_str()),
            );
        }
        if let Some(until) = self.forgotten_until {
            text.push_field(
                "records",
                &format!("those of its identity are whole after {}", format_date(until)),
            );
        }
        self.logins.iter().for_each(|login| text.push_login(login, output));
        if let Some(calls) = &self.calls {
            text.push_line("");
            text.0.push_str(&calls.render_text(output));
        }
        text.0
    }
}

impl TableRow for TaskReceipt {
    const HEADERS: &'static [&'static str] = &["task", "started", "logins", "result"];

    fn name(&self) -> String {
        self.task.clone()
    }

    fn cells(&self, _: Time) -> Vec<TableCell> {
        let (started, logins) = (Time(self.started.0).to_string(), self.logins.len().to_string());
        vec![self.task.as_str().into(), started.into(), logins.into(), self.verdict().into()]
    }
}

impl TableRow for RightUsageRow {
    const HEADERS: &'static [&'static str] = &["right", "granted", "used"];

    fn name(&self) -> String {
        self.right.clone()
    }

    fn cells(&self, _: Time) -> Vec<TableCell> {
        vec![self.right.as_str().into(), self.granted.into(), self.used.as_str().into()]
    }
}

/// A text buffer that escapes each line, so that user-supplied text cannot forge another line.
#[derive(Default)]
struct EscapedText(String);

impl EscapedText {
    fn push_line(&mut self, line: &str) {
        self.0.push_str(&escape_line(line));
        self.0.push('\n');
    }

    /// Skips the field if `value` is empty.
    fn push_field(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.push_line(&format!("  {name:<13}{value}"));
        }
    }

    fn push_origin(&mut self, name: &str, origin: &ReceiptOrigin, decision: &str) {
        self.push_field(name, &origin.by);
        self.push_field("proof", &origin.proof);
        self.push_field("claims", &format_pairs(&origin.claims));
        let policies = origin.policies.join(", ");
        let none = format!("none decided on {decision}");
        self.push_field("policies", if policies.is_empty() { &none } else { &policies });
    }

    fn push_login(&mut self, login: &ReceiptLogin, output: &Output) {
        let step = login.step.as_ref().map(|step| format!(", step {step}")).unwrap_or_default();
        let username = login.username.as_deref().unwrap_or("no login was made");
        self.push_line("");
        self.push_line(&format!("{} at {}{step}: {username}", login.lease, login.target));
        match &login.origin {
            Some(origin) => self.push_origin("asked by", origin, "the issue of this login"),
            None => self.push_field(
                "asked by",
                &format!("{}; proof and policies are not on record", login.requester),
            ),
        }
        self.push_field("template", &login.template);
        self.push_field("role", login.role.as_deref().unwrap_or_default());
        for (table, columns) in &login.columns {
            self.push_field("columns", &format!("{table}: {}", columns.join(", ")));
        }
        for (table, values) in &login.rows {
            self.push_field("rows", &format!("{table}: {}", format_pairs(values)));
        }
        self.push_field("issued", &format_date(login.issued));
        let ended = login.ended.zip(login.end_reason.as_ref());
        self.push_field(
            "ended",
            &ended.map_or_else(
                || "not yet".to_owned(),
                |(at, reason)| format!("{}, {reason}", format_date(at)),
            ),
        );
        let probed_at = login.tried.map(format_date).unwrap_or_default();
        for place in &login.places {
            let note = place.note.as_ref().map(|note| format!(" ({note})")).unwrap_or_default();
            self.push_field("place", &format!("{}: {} at {probed_at}{note}", place.place, place.found));
        }
        login.notes.iter().for_each(|note| self.push_field("note", note));
        self.push_field("use", &describe_coverage(&login.usage));
        let rights = right_usage_rows(&login.granted, &login.usage);
        if !rights.is_empty() {
            output.render_table(&rights).lines().for_each(|line| self.0.push_str(&format!("    {line}\n")));
        }
        if login.unlisted > 0 {
            self.push_line(&format!("    and {} more rights", login.unlisted));
        }
    }
}

fn describe_coverage(usage: &ReceiptUsage) -> String {
    let coverage = match usage.coverage {
        ReceiptCoverage::Unmeasured => "not measured",
        ReceiptCoverage::Partial => "measured in part",
        ReceiptCoverage::Whole => "measured",
    };
    let source = usage.source.as_ref().map(|source| format!(" by {source}")).unwrap_or_default();
    let gap = usage.gap.as_ref().map(|gap| format!(": {gap}")).unwrap_or_default();
    format!("{coverage}{source}{gap}")
}

fn right_usage_rows(granted: &[ReceiptRight], usage: &ReceiptUsage) -> Vec<RightUsageRow> {
    let row = |right: &ReceiptRight, granted, used| RightUsageRow {
        right: format!("{} {}", right.action, right.object),
        granted,
        used,
    };
    let unused_text = match usage.coverage {
        ReceiptCoverage::Unmeasured => "not measured",
        ReceiptCoverage::Partial => "not seen",
        ReceiptCoverage::Whole => "no",
    };
    let granted_rows = granted.iter().map(|right| {
        let uses = usage.used.iter().filter(|used| covers(right, &used.right));
        let count = uses.map(|used| used.count).reduce(u64::saturating_add);
        row(right, "yes", count.map_or_else(|| unused_text.to_owned(), format_times))
    });
    let other_rows = usage.used.iter().filter(|used| !granted.contains(&used.right)).map(|used| {
        let is_covered = granted.iter().any(|right| covers(right, &used.right));
        row(
            &used.right,
            if is_covered { "as part of the above" } else { "not listed" },
            format_times(used.count),
        )
    });
    let refused = |refusal: &ReceiptCount| {
        row(&refusal.right, "no", format!("refused {}", format_times(refusal.count)))
    };
    granted_rows.chain(other_rows).chain(usage.refused.iter().map(refused)).collect()
}

fn covers(granted: &ReceiptRight, used: &ReceiptRight) -> bool {
    let parse = |right: &ReceiptRight| {
        let action = [AccessAction::Read, AccessAction::Write]
            .into_iter()
            .find(|action| action.as_str() == right.action);
        AccessRight::new(action.unwrap_or(AccessAction::Other), right.object.as_str())
    };
    parse(granted).covers(&parse(used))
}

fn format_times(count: u64) -> String {
    if count == 1 { "once".to_owned() } else { format!("{count} times") }
}

fn format_pairs(pairs: &std::collections::BTreeMap<String, String>) -> String {
    pairs.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(", ")
}

fn format_date(date: Date) -> String {
    time_format::format_utc(Time(date.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_right_is_shown_as_unused_only_with_full_coverage() {
        let right =
            |action: &str, object: &str| ReceiptRight { action: action.into(), object: object.into() };
        let granted = [right("read", "shop.items"), right("read", "shop.orders")];
        let shown = |coverage| {
            let used = vec![
                ReceiptCount { right: right("read", "shop.orders"), count: 3 },
                ReceiptCount { right: right("write", "shop.items"), count: 1 },
            ];
            let refused = vec![ReceiptCount { right: right("read", "hr.pay"), count: 2 }];
            let rows = right_usage_rows(
                &granted,
                &ReceiptUsage { coverage, source: None, gap: None, used, refused },
            );
            rows.iter().map(|row| format!("{}|{}|{}", row.right, row.granted, row.used)).collect::<Vec<_>>()
        };
        assert_eq!(
            shown(ReceiptCoverage::Whole),
            [
                "read shop.items|yes|no",
                "read shop.orders|yes|3 times",
                "write shop.items|not listed|once",
                "read hr.pay|no|refused 2 times"
            ]
        );
        assert_eq!(shown(ReceiptCoverage::Partial)[0], "read shop.items|yes|not seen");
        assert_eq!(shown(ReceiptCoverage::Unmeasured)[0], "read shop.items|yes|not measured");
    }

    #[test]
    fn workload_supplied_text_cannot_forge_a_line() {
        let mut text = EscapedText::default();
        text.push_field("steps", "a\n  place        db: refused\u{1b}[2K");
        assert_eq!(text.0, "  steps        a\\n  place        db: refused\\u{1b}[2K\n");
    }
}
