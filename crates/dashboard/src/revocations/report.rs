//! The content of a revocation report, shared by the page, the SVG chart and the text export.

use std::{cmp::Reverse, collections::BTreeMap};

use document::Tone;
use model::{
    State,
    feed::event::{Revocation, RevocationSubject},
    time::Time,
};

use super::{
    EnforcementTimes,
    proof::{IdentityLogins, RefusalCheck, RevocationProof, time_since_revocation},
    receipts::{self, ConsumerReceipt},
};

/// Maximum number of consumers in the chart and the text export.
pub(super) const MAX_CONSUMERS: usize = 20;
/// Maximum number of places in the chart and the text export.
pub(super) const MAX_PLACES: usize = 8;

pub(super) struct RevocationReport<'a> {
    pub(super) revocation: &'a Revocation,
    pub(super) now: Time,
    pub(super) proof: RevocationProof<'a>,
    pub(super) receipts: Vec<ConsumerReceipt<'a>>,
}

/// One bar of the chart: a consumer or a place, and how long it took or has taken so far.
pub(super) struct ChartBar {
    pub(super) name: String,
    pub(super) tone: Tone,
    pub(super) text: String,
    pub(super) end: BarEnd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BarEnd {
    At(Time),
    Ongoing,
    /// Finished, but at an unknown time.
    Unknown,
}

impl<'a> RevocationReport<'a> {
    pub(super) fn build(
        state: &'a State,
        times: &EnforcementTimes,
        revocation: &'a Revocation,
        now: Time,
    ) -> Self {
        let logins = IdentityLogins::collect(state, &[revocation]);
        let mut proof = RevocationProof::build(state, &logins, revocation);
        proof.fill_refusal_times(state);
        let mut receipts = receipts::collect_receipts(state, &logins, revocation, now);
        times.fill_receipts(state, revocation, &mut receipts);
        receipts.sort_by_key(|receipt| {
            (receipt.progress, !receipt.consumer.required, Reverse(receipt.enforced_at))
        });
        Self { revocation, now, proof, receipts }
    }

    pub(super) fn title(&self) -> String {
        let name = match &self.revocation.subject {
            RevocationSubject::Credential(name) => name.to_string(),
            RevocationSubject::Version(name, number) => format!("{name}@{number}"),
            RevocationSubject::Identity(name) => format!("Identity {name}"),
            RevocationSubject::Grant(id) => id.to_string(),
            RevocationSubject::Credentials(names) => match names.first() {
                Some(name) if names.len() == 1 => name.to_string(),
                _ => format!("{} credentials", names.len()),
            },
        };
        format!("{name}: {}", self.proof.verdict)
    }

    pub(super) fn subtitle(&self) -> String {
        let Revocation { id, code, by, at, .. } = self.revocation;
        format!("Revocation {id} · {} · by {by} · {}", code.as_str(), format_utc(*at))
    }

    /// Returns one bar per place, showing the worst of its logins. The worst places come first.
    pub(super) fn place_bars(&self) -> Vec<ChartBar> {
        let mut places: BTreeMap<&str, Vec<&RefusalCheck<'_>>> = BTreeMap::new();
        for check in &self.proof.checks {
            places.entry(check.place).or_default().push(check);
        }
        // Worst first: failed checks, then other checks without a refusal, then refusals with the latest first.
        let rank = |check: &RefusalCheck<'_>| {
            (check.status().0 != Tone::Bad, check.is_refused(), check.refused_at.map(Reverse))
        };
        let worst =
            places.into_values().filter_map(|checks| checks.into_iter().min_by_key(|check| rank(check)));
        let mut worst: Vec<_> = worst.collect();
        worst.sort_by_key(|check| rank(check));
        worst.into_iter().map(|check| self.place_bar(check)).collect()
    }

    fn place_bar(&self, check: &RefusalCheck<'_>) -> ChartBar {
        let (tone, status) = check.status();
        let (text, end) = match (check.is_refused(), check.refused_at) {
            (true, Some(at)) => {
                (format!("{status} within {}", time_since_revocation(self.revocation, at)), BarEnd::At(at))
            }
            (true, None) => (status.to_owned(), BarEnd::Unknown),
            (false, _) => (status_with_note(status, &check.note), BarEnd::Ongoing),
        };
        ChartBar { name: check.place.to_owned(), tone, text, end }
    }

    pub(super) fn consumer_bar(&self, receipt: &ConsumerReceipt<'_>) -> ChartBar {
        let (tone, status) = receipts::tone_and_label(receipt.progress);
        let (text, end) = match receipt.enforced_at {
            Some(at) if at > receipt.deadline => (
                format!("{status} late, after {}", time_since_revocation(self.revocation, at)),
                BarEnd::At(at),
            ),
            Some(at) => {
                (format!("{status} after {}", time_since_revocation(self.revocation, at)), BarEnd::At(at))
            }
            None if receipt.progress.is_outstanding() => {
                (status_with_note(status, &receipt.failure), BarEnd::Ongoing)
            }
            None => (format!("{status}, time unknown"), BarEnd::Unknown),
        };
        let text = if receipt.consumer.required { text } else { format!("{text} (not required)") };
        ChartBar { name: receipt.consumer.name.to_string(), tone, text, end }
    }

    /// Returns each group's heading, its visible bars, and a summary line for the omitted ones.
    pub(super) fn bar_groups(&self) -> [(&'static str, Vec<ChartBar>, Option<String>); 2] {
        let mut places = self.place_bars();
        let hidden = places.split_off(places.len().min(MAX_PLACES));
        let open = hidden.iter().filter(|bar| bar.end == BarEnd::Ongoing).count();
        let more_places = format!("and {} more, {open} of them without a refusal", hidden.len());
        let (shown, rest) = self.receipts.split_at(self.receipts.len().min(MAX_CONSUMERS));
        let more_consumers = match (shown.len(), rest.len()) {
            (0, _) => Some(receipts::summarize(shown)),
            (_, 0) => None,
            (_, more) => Some(format!("and {more} more: {}", receipts::summarize(rest))),
        };
        [
            ("At the target", places, (!hidden.is_empty()).then_some(more_places)),
            ("Consumers", shown.iter().map(|receipt| self.consumer_bar(receipt)).collect(), more_consumers),
        ]
    }

    /// Formats the report as plain text for a chat message or a ticket.
    pub(super) fn to_text(&self) -> String {
        let mut lines =
            vec![self.title(), self.subtitle(), format!("Reason: {}", self.revocation.reason.describe())];
        for (heading, bars, more) in self.bar_groups() {
            if !bars.is_empty() || more.is_some() {
                lines.extend([String::new(), format!("{heading}:")]);
            }
            lines.extend(bars.iter().map(|bar| format!("- {}: {}", bar.name, bar.text)));
            lines.extend(more.map(|more| format!("- {more}")));
        }
        lines.extend([String::new(), self.footer()]);
        lines.iter().map(|line| sanitize_line(line) + "\n").collect()
    }

    pub(super) fn footer(&self) -> String {
        format!("As of {}. Durations count from the revocation.", format_utc(self.now))
    }
}

fn status_with_note(status: &str, note: &str) -> String {
    if note.is_empty() { status.to_owned() } else { format!("{status}: {note}") }
}

/// Formats a time to the second, such as `2026-12-24 14:00:00 UTC`.
fn format_utc(at: Time) -> String {
    let text = at.to_string();
    format!("{} UTC", text.get(..19).unwrap_or(&text).replace('T', " "))
}

/// Returns `text` as a single line, replacing characters that XML forbids or that hide or reorder text.
pub(super) fn sanitize_line(text: &str) -> String {
    let is_unsafe = |c| matches!(c, '\u{200b}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}');
    text.replace(char::is_control, " ").replace(is_unsafe, "\u{fffd}")
}
