//! The content of a revocation report, shared by the page, the SVG chart and the text export.

use std::{cmp::Reverse, collections::BTreeMap};

use api::document::Tone;
use model::{
    State,
    feed::event::{Revocation, Subject},
    time::Time,
};

use super::{
    AnswerTimes,
    proof::{Check, Holdings, Proof, after},
    receipts::{self, Receipt},
};

/// Maximum number of consumers in the chart and the text export.
pub(super) const CONSUMERS: usize = 20;
/// Maximum number of places in the chart and the text export.
pub(super) const PLACES: usize = 8;

pub(super) struct Report<'a> {
    pub(super) row: &'a Revocation,
    pub(super) now: Time,
    pub(super) proof: Proof<'a>,
    pub(super) receipts: Vec<Receipt<'a>>,
}

/// One bar of the chart: a consumer or a place, and how long it took or has taken so far.
pub(super) struct Bar {
    pub(super) name: String,
    pub(super) tone: Tone,
    pub(super) text: String,
    pub(super) end: End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    At(Time),
    Open,
    /// Finished, but at an unknown time.
    Unknown,
}

impl<'a> Report<'a> {
    pub(super) fn of(state: &'a State, times: &AnswerTimes, row: &'a Revocation, now: Time) -> Self {
        let holdings = Holdings::of(state, &[row]);
        let mut proof = Proof::of(state, &holdings, row);
        proof.date_partial_refusals(state);
        let mut receipts = receipts::of(state, &holdings, row, now);
        times.fill(state, row, &mut receipts);
        receipts.sort_by_key(|it| (it.progress, !it.consumer.required, Reverse(it.enforced)));
        Self { row, now, proof, receipts }
    }

    pub(super) fn title(&self) -> String {
        let name = match &self.row.subject {
            Subject::Credential(name) => name.to_string(),
            Subject::Version(name, number) => format!("{name}@{number}"),
            Subject::Identity(name) => format!("Identity {name}"),
            Subject::Grant(id) => id.to_string(),
            Subject::Credentials(names) => match names.first().filter(|_| names.len() == 1) {
                Some(name) => name.to_string(),
                None => format!("{} credentials", names.len()),
            },
        };
        format!("{name}: {}", self.proof.verdict)
    }

    pub(super) fn origin(&self) -> String {
        let Revocation { id, code, by, at, .. } = self.row;
        format!("Revocation {id} · {} · by {by} · {}", code.as_str(), utc(*at))
    }

    /// Returns one bar per place, showing the worst of its logins. The worst places come first.
    pub(super) fn places(&self) -> Vec<Bar> {
        let mut places: BTreeMap<&str, Vec<&Check<'_>>> = BTreeMap::new();
        for check in &self.proof.checks {
            places.entry(check.place).or_default().push(check);
        }
        let rank = |it: &Check<'_>| (it.status().0 != Tone::Bad, it.is_refused(), it.refused.map(Reverse));
        let worst = places.into_values().filter_map(|checks| checks.into_iter().min_by_key(|it| rank(it)));
        let mut worst: Vec<_> = worst.collect();
        worst.sort_by_key(|it| rank(it));
        worst.into_iter().map(|it| self.place(it)).collect()
    }

    fn place(&self, check: &Check<'_>) -> Bar {
        let (tone, status) = check.status();
        let (text, end) = match (check.is_refused(), check.refused) {
            (true, Some(at)) => (format!("{status} within {}", after(self.row, at)), End::At(at)),
            (true, None) => (status.to_owned(), End::Unknown),
            (false, _) => (explained(status, check.note), End::Open),
        };
        Bar { name: check.place.to_owned(), tone, text, end }
    }

    pub(super) fn consumer(&self, receipt: &Receipt<'_>) -> Bar {
        let (tone, status) = receipt.progress.status();
        let (text, end) = match receipt.enforced {
            Some(at) if at > receipt.deadline => {
                (format!("{status} late, after {}", after(self.row, at)), End::At(at))
            }
            Some(at) => (format!("{status} after {}", after(self.row, at)), End::At(at)),
            None if receipt.progress.is_open() => (explained(status, &receipt.failure), End::Open),
            None => (format!("{status}, time unknown"), End::Unknown),
        };
        let text = if receipt.consumer.required { text } else { format!("{text} (not required)") };
        Bar { name: receipt.consumer.name.to_string(), tone, text, end }
    }

    /// Returns each group's heading, its visible bars, and a summary line for the omitted ones.
    pub(super) fn groups(&self) -> [(&'static str, Vec<Bar>, Option<String>); 2] {
        let mut places = self.places();
        let hidden = places.split_off(places.len().min(PLACES));
        let open = hidden.iter().filter(|it| it.end == End::Open).count();
        let more_places = format!("and {} more, {open} of them without a refusal", hidden.len());
        let (shown, rest) = self.receipts.split_at(self.receipts.len().min(CONSUMERS));
        let more_consumers = match (shown.len(), rest.len()) {
            (0, _) => Some(receipts::summary(shown)),
            (_, 0) => None,
            (_, more) => Some(format!("and {more} more: {}", receipts::summary(rest))),
        };
        [
            ("At the target", places, (!hidden.is_empty()).then_some(more_places)),
            ("Consumers", shown.iter().map(|it| self.consumer(it)).collect(), more_consumers),
        ]
    }

    /// Formats the report as plain text for a chat message or a ticket.
    pub(super) fn text(&self) -> String {
        let mut lines = vec![self.title(), self.origin(), format!("Reason: {}", self.row.reason)];
        for (heading, bars, more) in self.groups() {
            if !bars.is_empty() || more.is_some() {
                lines.extend([String::new(), format!("{heading}:")]);
            }
            lines.extend(bars.iter().map(|it| format!("- {}: {}", it.name, it.text)));
            lines.extend(more.map(|more| format!("- {more}")));
        }
        lines.extend([String::new(), self.footer()]);
        lines.iter().map(|line| plain(line) + "\n").collect()
    }

    pub(super) fn footer(&self) -> String {
        format!("As of {}. Durations count from the revocation.", utc(self.now))
    }
}

fn explained(status: &str, note: &str) -> String {
    if note.is_empty() { status.to_owned() } else { format!("{status}: {note}") }
}

fn utc(at: Time) -> String {
    let text = at.to_string();
    format!("{} UTC", text.get(..19).unwrap_or(&text).replace('T', " "))
}

/// Returns `text` as a single line, replacing characters that XML forbids or that hide or reorder text.
pub(super) fn plain(text: &str) -> String {
    let is_unsafe = |c| matches!(c, '\u{200b}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}');
    text.replace(char::is_control, " ").replace(is_unsafe, "\u{fffd}")
}
