//! Renders a task receipt as text: the result and the task itself, then a section for each login, and last the calls
//! that the task made through gates. A login's section ends with a table that compares its rights with their use.

use std::collections::BTreeMap;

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

impl TextView for TaskReceipt {
    fn render_text(&self, output: &Output) -> String {
        let mut text = ReceiptText::default();
        text.push_line(&format!("Task {} of {}: {}", self.task, self.identity, self.verdict()));
        for gap in &self.gaps {
            text.push_line(&format!("  - {gap}"));
        }
        text.push_line("");
        text.push_task(self);
        for login in &self.logins {
            text.push_line("");
            text.push_login(login);
            text.push_usage(login, output);
        }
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

/// The text of a receipt. It escapes each line, so that text from a workload cannot forge another line.
#[derive(Default)]
struct ReceiptText(String);

impl ReceiptText {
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

    fn push_task(&mut self, task: &TaskReceipt) {
        // Print the full timestamp, because `--started` accepts it.
        self.push_field("started", &Time(task.started.0).to_string());
        self.push_field("ended", &task.ended.map_or_else(|| "not yet".to_owned(), format_date));
        self.push_field("as of", &format_date(task.made));
        if task.declared {
            match &task.origin {
                Some(origin) => self.push_origin("declared by", origin, "its declaration"),
                None => self.push_field("declared by", "not on record"),
            }
        } else {
            let named_by = if task.logins.is_empty() { "calls" } else { "leases" };
            self.push_field("declared", &format!("no: {named_by} only name it, and more may follow"));
        }
        self.push_field("for", task.on_behalf_of.as_deref().unwrap_or_default());
        self.push_field("steps", &task.steps.join(", "));
        self.push_field("part of", task.parent.as_deref().unwrap_or_default());
        self.push_subtasks(task);
        if let Some(until) = task.forgotten_until.map(format_date) {
            let warning =
                format!("this identity's tasks and logins that started up to {until} may have been pruned");
            self.push_field("records", &warning);
        }
    }

    fn push_subtasks(&mut self, parent: &TaskReceipt) {
        // Receipts from releases before 0.4 have only the names of the subtasks.
        if parent.subtask_results.is_empty() && !parent.subtasks.is_empty() {
            self.push_field("subtasks", &format!("{} (see their own receipts)", parent.subtasks.join(", ")));
        }
        for ReceiptSubtask { task, identity, result, logins, .. } in &parent.subtask_results {
            let result = result.as_str();
            self.push_field("subtask", &format!("{task} by {identity}: {result}, logins: {logins}"));
        }
    }

    /// Adds who made a request, under `label`, and why it was allowed. `request` names what the policies decided on.
    fn push_origin(&mut self, label: &str, origin: &ReceiptOrigin, request: &str) {
        self.push_field(label, &origin.by);
        self.push_field("proof", &origin.proof);
        self.push_field("claims", &format_pairs(&origin.claims));
        if origin.policies.is_empty() {
            self.push_field("policies", &format!("none decided on {request}"));
        } else {
            self.push_field("policies", &origin.policies.join(", "));
        }
    }

    fn push_login(&mut self, login: &ReceiptLogin) {
        let step = login.step.as_ref().map(|step| format!(", step {step}")).unwrap_or_default();
        let username = login.username.as_deref().unwrap_or("no login was made");
        self.push_line(&format!("{} at {}{step}: {username}", login.lease, login.target));
        if let Some(origin) = &login.origin {
            self.push_origin("asked by", origin, "the issue of this login");
        } else {
            let requester = &login.requester;
            self.push_field("asked by", &format!("{requester}; proof and policies are not on record"));
        }

        // What the login was allowed to access.
        self.push_field("template", &login.template);
        self.push_field("role", login.role.as_deref().unwrap_or_default());
        for (table, columns) in &login.columns {
            self.push_field("columns", &format!("{table}: {}", columns.join(", ")));
        }
        for (table, values) in &login.rows {
            self.push_field("rows", &format!("{table}: {}", format_pairs(values)));
        }

        // Its lifetime, and the test logins after its end.
        self.push_field("issued", &format_date(login.issued));
        match (login.ended, &login.end_reason) {
            (Some(at), Some(reason)) => self.push_field("ended", &format!("{}, {reason}", format_date(at))),
            _ => self.push_field("ended", "not yet"),
        }
        let tested_at = login.tried.map(format_date).unwrap_or_default();
        for place in &login.places {
            let note = place.note.as_ref().map(|note| format!(" ({note})")).unwrap_or_default();
            self.push_field("place", &format!("{}: {} at {tested_at}{note}", place.place, place.found));
        }
        for note in &login.notes {
            self.push_field("note", note);
        }
    }

    fn push_usage(&mut self, login: &ReceiptLogin, output: &Output) {
        self.push_field("use", &describe_coverage(&login.usage));
        let rows = right_usage_rows(&login.granted, &login.usage);
        if !rows.is_empty() {
            // The table escapes its cells itself, and may contain colour codes.
            for line in output.render_table(&rows).lines() {
                self.0.push_str(&format!("    {line}\n"));
            }
        }
        if login.unlisted > 0 {
            self.push_line(&format!("    and {} more rights", login.unlisted));
        }
    }
}

/// A table row that says whether a right was granted, and how often it was used.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct RightUsageRow {
    right: String,
    granted: &'static str,
    used: String,
}

impl RightUsageRow {
    fn new(right: &ReceiptRight, granted: &'static str, used: String) -> Self {
        Self { right: format!("{} {}", right.action, right.object), granted, used }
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

/// Says how completely the use of a login was measured, by what, and what could not be observed.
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

/// Returns a row for each granted right, then for each other right that was used, and then for each refused one.
fn right_usage_rows(granted: &[ReceiptRight], usage: &ReceiptUsage) -> Vec<RightUsageRow> {
    // Only a complete measurement proves that a right was not used.
    let unused_text = match usage.coverage {
        ReceiptCoverage::Unmeasured => "not measured",
        ReceiptCoverage::Partial => "not seen",
        ReceiptCoverage::Whole => "no",
    };
    let mut rows = Vec::new();
    for right in granted {
        let covered_uses = usage.used.iter().filter(|used| covers(right, &used.right));
        let total = covered_uses.map(|used| used.count).reduce(u64::saturating_add);
        let times = total.map_or_else(|| unused_text.to_owned(), format_times);
        rows.push(RightUsageRow::new(right, "yes", times));
    }
    for used in usage.used.iter().filter(|used| !granted.contains(&used.right)) {
        let is_covered = granted.iter().any(|right| covers(right, &used.right));
        let granted_text = if is_covered { "as part of the above" } else { "not listed" };
        rows.push(RightUsageRow::new(&used.right, granted_text, format_times(used.count)));
    }
    for ReceiptCount { right, count } in &usage.refused {
        rows.push(RightUsageRow::new(right, "no", format!("refused {}", format_times(*count))));
    }
    rows
}

/// Whether `used` is the granted right, or a part of it.
fn covers(granted: &ReceiptRight, used: &ReceiptRight) -> bool {
    to_access_right(granted).covers(&to_access_right(used))
}

fn to_access_right(right: &ReceiptRight) -> AccessRight {
    let known_actions = [AccessAction::Read, AccessAction::Write];
    let action = known_actions.into_iter().find(|action| action.as_str() == right.action);
    AccessRight::new(action.unwrap_or(AccessAction::Other), right.object.as_str())
}

fn format_times(count: u64) -> String {
    if count == 1 { "once".to_owned() } else { format!("{count} times") }
}

fn format_pairs(pairs: &BTreeMap<String, String>) -> String {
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
        let mut text = ReceiptText::default();
        text.push_field("steps", "a\n  place        db: refused\u{1b}[2K");
        assert_eq!(text.0, "  steps        a\\n  place        db: refused\\u{1b}[2K\n");
    }
}
