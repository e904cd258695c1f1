//! Renders revocations and their acknowledgements.

use std::fmt::Write as _;

use document::{Receipt, Revocation, RevocationResult, RevocationStatus, wording};
use model::{evidence::RefusalExceptions, process::attempt::PlaceStatus, time::Time};
use text::truncate::join_truncated;

use super::evidence::render_tests;
use crate::output::{Output, TableCell, TableRow, TextView, Tone, escape_line, time_format};

/// The maximum number of logins or consumers that a status line names.
const MAX_NAMED: usize = 5;

impl TableRow for Revocation {
    const HEADERS: &'static [&'static str] = &["id", "subject", "reason code", "at", "by", "acked", "lifted"];
    const WIDE_HEADERS: &'static [&'static str] = &["revisions", "reason"];

    fn name(&self) -> String {
        self.id.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            self.id.clone().into(),
            self.subject.clone().into(),
            self.reason_code.clone().into(),
            time_format::format_with_relative(self.at.0, now).into(),
            self.by.clone().into(),
            if self.acked {
                TableCell::with_tone("yes", Tone::Good)
            } else {
                TableCell::with_tone("no", Tone::Warn)
            },
            time_format::format_with_relative(self.lifted.0, now).into(),
        ]
    }

    fn wide_cells(&self, _now: Time) -> Vec<TableCell> {
        vec![join_revisions(&self.revisions).into(), self.reason.clone().into()]
    }
}

impl TableRow for RevocationResult {
    const HEADERS: &'static [&'static str] = &["id", "revisions"];

    fn name(&self) -> String {
        self.id.clone()
    }

    fn cells(&self, _now: Time) -> Vec<TableCell> {
        vec![self.id.clone().into(), join_revisions(&self.revisions).into()]
    }
}

impl TextView for RevocationStatus {
    fn render_text(&self, output: &Output) -> String {
        let revocation = &self.revocation;
        let mut text = format!(
            "{}  {}  {} ({})  {}\nby {} {}: {}\n\n",
            revocation.id,
            revocation.subject,
            wording::reason_code(&revocation.reason_code),
            revocation.reason_code,
            if revocation.acked { "acknowledged" } else { "waiting for acknowledgements" },
            escape_line(&revocation.by),
            time_format::format_with_relative(revocation.at.0, output.now()),
            escape_line(&revocation.reason),
        );
        if self.receipts.is_empty() {
            text.push_str("no consumer is concerned\n");
        } else {
            text.push_str(&output.render_table(&self.receipts));
        }
        if self.receipts.iter().any(|receipt| receipt.enforced) {
            text.push_str("if replicas send no instance name, the first to acknowledge does so for all\n");
        }
        for evidence in &self.evidence {
            let unproven_places = evidence.open_places();
            let probe_result = match evidence.refused.0 {
                _ if !evidence.refused_except_at.is_empty() => {
                    let exceptions = RefusalExceptions { places: evidence.refused_except_at.clone() };
                    format!("login {}", escape_line(&exceptions.to_string()))
                }
                0 if evidence.is_refused_so_far() => "refused so far".to_owned(),
                0 if evidence.tests.iter().any(|test| test.has_status(PlaceStatus::NotProven)) => {
                    "not proven".to_owned()
                }
                0 if unproven_places.is_empty() => "may still work".to_owned(),
                0 => "may still work at some endpoints".to_owned(),
                refused_ms => {
                    format!("login refused {}", time_format::format_with_relative(refused_ms, output.now()))
                }
            };
            // Writing to a string does not fail.
            let _ = write!(text, "\nevidence  {}  {}  {probe_result}", evidence.subject, evidence.state);
            if !evidence.trusted_by.is_empty() {
                let _ = write!(text, "\n          still trusted by {}", evidence.trusted_by.join(", "));
            }
            // The table of tests below names the places. Earlier releases send no tests, so they are listed here.
            let unlisted = if evidence.tests.is_empty() { unproven_places } else { Vec::new() };
            for line in unlisted.iter().map(String::as_str).chain(evidence.next_step()) {
                let _ = write!(text, "\n          {}", escape_line(line));
            }
        }
        if !self.evidence.is_empty() {
            text.push('\n');
        }
        text += &render_tests(output, &Vec::from_iter(self.tests().cloned()));
        text + &self.describe_progress().map(|progress| format!("\n{progress}\n")).unwrap_or_default()
    }
}

/// Summarizes in one line the logins that no probe has yet seen refused.
pub fn summarize_unproven(status: &RevocationStatus) -> String {
    let unproven = status.evidence.iter().filter(|evidence| evidence.refused.0 == 0);
    let unproven = unproven.map(|evidence| match evidence.open_places().join("; ") {
        _ if !evidence.trusted_by.is_empty() => {
            format!("{} (still trusted by {})", evidence.subject, evidence.trusted_by.join(", "))
        }
        _ if evidence.is_refused_so_far() => format!("{} (refused so far)", evidence.subject),
        places if places.is_empty() => evidence.subject.clone(),
        places => {
            // The subject of a fixed password ends with its gate, which is also its place.
            let suffix =
                evidence.places.first().map(|first| format!(" at {}", first.place)).unwrap_or_default();
            let subject = evidence.subject.strip_suffix(suffix.as_str()).unwrap_or(&evidence.subject);
            format!("{subject} at {}", escape_line(&places))
        }
    });
    format!(
        "{}waiting for proof that the target refuses {}",
        progress_prefix(status),
        join_truncated(unproven, MAX_NAMED)
    )
}

/// Starts a status line with the revocation's id, and its progress if it covers several logins.
fn progress_prefix(status: &RevocationStatus) -> String {
    let progress = status.describe_progress().map(|progress| format!("{progress}; "));
    format!("{}: {}", status.revocation.id, progress.unwrap_or_default())
}

/// Summarizes in one line the required consumers that have not acknowledged yet.
pub fn summarize_acknowledgements(status: &RevocationStatus) -> String {
    let prefix = progress_prefix(status);
    let is_outstanding = |receipt: &&Receipt| receipt.required && !matches!(receipt.state, "ok" | "waived");
    let describe =
        |receipt: &Receipt| format!("{} (event {}: {})", receipt.consumer, receipt.revision, receipt.state);
    let outstanding: Vec<_> = status.receipts.iter().filter(is_outstanding).map(describe).collect();
    if outstanding.is_empty() {
        return format!("{prefix}all required consumers have answered");
    }
    format!("{prefix}waiting for {}", join_truncated(outstanding, MAX_NAMED))
}

impl TableRow for Receipt {
    const HEADERS: &'static [&'static str] =
        &["consumer", "revision", "required", "delivered", "received", "enforced", "state", "deadline"];

    fn name(&self) -> String {
        self.consumer.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        let yes_or_no = |value: bool| TableCell::from(if value { "yes" } else { "no" });
        let tone = match self.state {
            "ok" | "waived" => Tone::Good,
            "waiting" => Tone::Warn,
            _ => Tone::Bad,
        };
        let state = match &self.failed {
            Some(detail) if self.state == "failed" => format!("failed: {detail}"),
            Some(_) | None => self.state.to_owned(),
        };
        vec![
            self.consumer.clone().into(),
            self.revision.to_string().into(),
            yes_or_no(self.required),
            yes_or_no(self.delivered),
            yes_or_no(self.received),
            yes_or_no(self.enforced),
            TableCell::with_tone(state, tone),
            time_format::format_with_relative(self.deadline.0, now).into(),
        ]
    }
}

fn join_revisions(revisions: &[u64]) -> String {
    let revisions: Vec<_> = revisions.iter().map(u64::to_string).collect();
    revisions.join(", ")
}
