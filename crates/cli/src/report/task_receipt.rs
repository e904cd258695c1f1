//! Renders a task receipt as text.

use api::document::Date;
use model::{
    time::Time,
    usage::{Action, Right},
};
use serde::Serialize;
use server::evidence::task_receipt::{
    ReceiptCount, ReceiptCoverage, ReceiptLogin, ReceiptOrigin, ReceiptRight, ReceiptSubtask, ReceiptUsage,
    TaskReceipt,
};

use crate::output::{Cell, Output, Screen, Show, in_line, when};

/// A table row that compares a granted right with its use.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct RightUse {
    right: String,
    granted: &'static str,
    used: String,
}

impl Screen for TaskReceipt {
    fn screen(&self, output: &Output) -> String {
        let mut text = Text::default();
        text.line(&format!("Task {} of {}: {}", self.task, self.identity, self.verdict()));
        self.gaps.iter().for_each(|gap| text.line(&format!("  - {gap}")));
        text.line("");
        // Print the full timestamp, because `--started` accepts it.
        text.field("started", &Time(self.started.0).to_string());
        text.field("ended", &self.ended.map_or_else(|| "not yet".to_owned(), instant));
        text.field("as of", &instant(self.made));
        let sources = if self.logins.is_empty() { "calls" } else { "leases" };
        match (self.declared, &self.origin) {
            (true, Some(origin)) => text.origin("declared by", origin, "its declaration"),
            (true, None) => text.field("declared by", "not on record"),
            (false, _) => text.field("declared", &format!("no: {sources} only name it, and more may follow")),
        }
        text.field("for", self.on_behalf_of.as_deref().unwrap_or_default());
        text.field("steps", &self.steps.join(", "));
        text.field("part of", self.parent.as_deref().unwrap_or_default());
        if !self.subtasks.is_empty() && self.subtask_results.is_empty() {
            text.field("subtasks", &format!("{} (see their own receipts)", self.subtasks.join(", ")));
        }
        for ReceiptSubtask { task, identity, result, logins, .. } in &self.subtask_results {
            text.field("subtask", &format!("{task} by {identity}: {}, logins: {logins}", result.as_str()));
        }
        if let Some(until) = self.forgotten_until {
            text.field("records", &format!("those of its identity are whole after {}", instant(until)));
        }
        self.logins.iter().for_each(|login| text.login(login, output));
        if let Some(calls) = &self.calls {
            text.line("");
            text.0.push_str(&calls.screen(output));
        }
        text.0
    }
}

impl Show for TaskReceipt {
    const HEADS: &'static [&'static str] = &["task", "started", "logins", "result"];

    fn name(&self) -> String {
        self.task.clone()
    }

    fn cells(&self, _: Time) -> Vec<Cell> {
        let (started, logins) = (Time(self.started.0).to_string(), self.logins.len().to_string());
        vec![self.task.as_str().into(), started.into(), logins.into(), self.verdict().into()]
    }
}

impl Show for RightUse {
    const HEADS: &'static [&'static str] = &["right", "granted", "used"];

    fn name(&self) -> String {
        self.right.clone()
    }

    fn cells(&self, _: Time) -> Vec<Cell> {
        vec![self.right.as_str().into(), self.granted.into(), self.used.as_str().into()]
    }
}

/// A text buffer that escapes each line, so that user-supplied text cannot forge another line.
#[derive(Default)]
struct Text(String);

impl Text {
    fn line(&mut self, line: &str) {
        self.0.push_str(&in_line(line));
        self.0.push('\n');
    }

    /// Skips the field if `value` is empty.
    fn field(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.line(&format!("  {name:<13}{value}"));
        }
    }

    fn origin(&mut self, name: &str, origin: &ReceiptOrigin, decision: &str) {
        self.field(name, &origin.by);
        self.field("proof", &origin.proof);
        self.field("claims", &pairs(&origin.claims));
        let policies = origin.policies.join(", ");
        let none = format!("none decided on {decision}");
        self.field("policies", if policies.is_empty() { &none } else { &policies });
    }

    fn login(&mut self, login: &ReceiptLogin, output: &Output) {
        let step = login.step.as_ref().map(|step| format!(", step {step}")).unwrap_or_default();
        let username = login.username.as_deref().unwrap_or("no login was made");
        self.line("");
        self.line(&format!("{} at {}{step}: {username}", login.lease, login.target));
        match &login.origin {
            Some(origin) => self.origin("asked by", origin, "the issue of this login"),
            None => {
                self.field("asked by", &format!("{}; proof and policies are not on record", login.requester))
            }
        }
        self.field("template", &login.template);
        self.field("role", login.role.as_deref().unwrap_or_default());
        for (table, columns) in &login.columns {
            self.field("columns", &format!("{table}: {}", columns.join(", ")));
        }
        for (table, values) in &login.rows {
            self.field("rows", &format!("{table}: {}", pairs(values)));
        }
        self.field("issued", &instant(login.issued));
        let ended = login.ended.zip(login.end_reason.as_ref());
        self.field(
            "ended",
            &ended.map_or_else(|| "not yet".to_owned(), |(at, reason)| format!("{}, {reason}", instant(at))),
        );
        let tried = login.tried.map(instant).unwrap_or_default();
        for place in &login.places {
            let note = place.note.as_ref().map(|note| format!(" ({note})")).unwrap_or_default();
            self.field("place", &format!("{}: {} at {tried}{note}", place.place, place.found));
        }
        login.notes.iter().for_each(|note| self.field("note", note));
        self.field("use", &measured(&login.usage));
        let rights = rights(&login.granted, &login.usage);
        if !rights.is_empty() {
            output.table(&rights).lines().for_each(|line| self.0.push_str(&format!("    {line}\n")));
        }
        if login.unlisted > 0 {
            self.line(&format!("    and {} more rights", login.unlisted));
        }
    }
}

fn measured(usage: &ReceiptUsage) -> String {
    let coverage = match usage.coverage {
        ReceiptCoverage::Unmeasured => "not measured",
        ReceiptCoverage::Partial => "measured in part",
        ReceiptCoverage::Whole => "measured",
    };
    let source = usage.source.as_ref().map(|source| format!(" by {source}")).unwrap_or_default();
    let gap = usage.gap.as_ref().map(|gap| format!(": {gap}")).unwrap_or_default();
    format!("{coverage}{source}{gap}")
}

fn rights(granted: &[ReceiptRight], usage: &ReceiptUsage) -> Vec<RightUse> {
    let row = |right: &ReceiptRight, granted, used| RightUse {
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
        let uses = usage.used.iter().filter(|it| covers(right, &it.right));
        let count = uses.map(|it| it.count).reduce(u64::saturating_add);
        row(right, "yes", count.map_or_else(|| unused_text.to_owned(), times))
    });
    let other_rows = usage.used.iter().filter(|it| !granted.contains(&it.right)).map(|it| {
        let is_covered = granted.iter().any(|right| covers(right, &it.right));
        row(&it.right, if is_covered { "as part of the above" } else { "not listed" }, times(it.count))
    });
    let refused = |it: &ReceiptCount| row(&it.right, "no", format!("refused {}", times(it.count)));
    granted_rows.chain(other_rows).chain(usage.refused.iter().map(refused)).collect()
}

fn covers(granted: &ReceiptRight, used: &ReceiptRight) -> bool {
    let right = |it: &ReceiptRight| {
        let action = [Action::Read, Action::Write].into_iter().find(|action| action.as_str() == it.action);
        Right::new(action.unwrap_or(Action::Other), it.object.as_str())
    };
    right(granted).covers(&right(used))
}

fn times(count: u64) -> String {
    if count == 1 { "once".to_owned() } else { format!("{count} times") }
}

fn pairs(pairs: &std::collections::BTreeMap<String, String>) -> String {
    pairs.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(", ")
}

fn instant(at: Date) -> String {
    when::seconds(Time(at.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_right_is_called_unused_only_where_all_use_was_measured() {
        let right =
            |action: &str, object: &str| ReceiptRight { action: action.into(), object: object.into() };
        let granted = [right("read", "shop.items"), right("read", "shop.orders")];
        let shown = |coverage| {
            let used = vec![
                ReceiptCount { right: right("read", "shop.orders"), count: 3 },
                ReceiptCount { right: right("write", "shop.items"), count: 1 },
            ];
            let refused = vec![ReceiptCount { right: right("read", "hr.pay"), count: 2 }];
            let rows = rights(&granted, &ReceiptUsage { coverage, source: None, gap: None, used, refused });
            rows.iter().map(|it| format!("{}|{}|{}", it.right, it.granted, it.used)).collect::<Vec<_>>()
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
        let mut text = Text::default();
        text.field("steps", "a\n  place        db: refused\u{1b}[2K");
        assert_eq!(text.0, "  steps        a\\n  place        db: refused\\u{1b}[2K\n");
    }
}
