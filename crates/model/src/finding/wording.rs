//! The building blocks of the texts of findings.
//!
//! A text says in full sentences what was seen and, unless the next step does, what to do. What another system or a person
//! said comes last. Times are relative, so a text changes as time passes, and nothing may store or compare it.

use super::{derive::FindingSearch, sanitize_line};
use crate::{
    name::GrantId,
    time::{Span, Time},
};

/// Most names that one finding lists.
const MAX_NAMES: usize = 8;
const SECOND: (Span, &str) = (Span::seconds(1), "second");
const LARGER_UNITS: [(Span, &str); 4] = [
    (Span::days(365), "year"),
    (Span::days(1), "day"),
    (Span::hours(1), "hour"),
    (Span::minutes(1), "minute"),
];

impl FindingSearch<'_> {
    /// Such as "in 23 hours" or "3 days ago".
    pub(crate) fn describe_time(self, at: Time) -> String {
        describe_time(at, self.now)
    }

    /// Such as "expires in 23 hours" or "expired 3 days ago".
    pub(crate) fn describe_expiry(self, expiry: Time) -> String {
        format!("{} {}", if expiry <= self.now { "expired" } else { "expires" }, self.describe_time(expiry))
    }
}

/// Such as "in 23 hours" or "3 days ago".
#[must_use]
pub fn describe_time(at: Time, now: Time) -> String {
    let amount = Span(at.0.abs_diff(now.0)).to_words();
    if at <= now { format!("{amount} ago") } else { format!("in {amount}") }
}

/// Spells out a declared duration without rounding it, such as "90 minutes".
pub(crate) fn describe_span(span: Span) -> String {
    let fits = |size: Span| span >= size && span.0.is_multiple_of(size.0);
    let (size, unit) = LARGER_UNITS.into_iter().find(|(size, _)| fits(*size)).unwrap_or(SECOND);
    count_of(span.0 / size.0, unit)
}

/// Such as "1 event" or "2 events".
#[must_use]
pub fn count_of(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Such as "grant bg-7" or "lease-7", whose id already says what it is.
pub(crate) fn describe_grant(id: GrantId) -> String {
    if id.is_lease() { id.to_string() } else { format!("grant {id}") }
}

/// Such as "consumer `api`" or "consumers `api`, `batch` and 3 more".
pub(super) fn list_named(noun: &str, names: &[&str]) -> String {
    let listed = Vec::from_iter(names.iter().take(MAX_NAMES).map(|name| sanitize_line(name))).join("`, `");
    let plural = if names.len() == 1 { "" } else { "s" };
    match names.len().saturating_sub(MAX_NAMES) {
        0 => format!("{noun}{plural} `{listed}`"),
        more => format!("{noun}{plural} `{listed}` and {more} more"),
    }
}

/// A last sentence, with its leading space, that quotes what another party said. Empty if it said nothing.
pub(crate) fn quote(introduction: &str, text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" {introduction}: {text}") }
}

/// Adds the capital letter and the full stop that quoted text and the findings of earlier releases lack.
pub(super) fn to_sentence(mut text: String) -> String {
    if text.starts_with(char::is_lowercase) {
        let word = text.split([' ', ',', ':']).next().unwrap_or_default().to_owned();
        // A capital letter would change an id or an address.
        let is_word = word.chars().all(|letter| letter.is_ascii_lowercase());
        let opening = if is_word { word[..1].to_uppercase() + &word[1..] } else { format!("`{word}`") };
        text.replace_range(..word.len(), &opening);
    }
    if !text.is_empty() && !text.ends_with(['.', '?', '!', '…']) {
        text.push('.');
    }
    text
}

/// Describes the stage of a rotation. An unknown name is returned unchanged.
#[must_use]
pub fn describe_stage(name: &str) -> &str {
    match name {
        "prepare" => "preparing",
        "install" => "setting the new value",
        "uncertain" => "checking whether it was set",
        "distribute" => "waiting for verifiers",
        "verify" => "testing the new value",
        "publish" => "publishing",
        "drain" => "waiting for applications",
        "retire" => "disabling the old value",
        "sever" => "closing old sessions",
        "prove-refused" => "testing the old value",
        "rollback" => "rolling back",
        "quarantined" => "stopped",
        "settled" => "completed",
        "aborted" => "rolled back",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rounded_and_declared_durations_are_not() {
        let now = Time(0).plus(Span::days(3));
        assert_eq!(describe_time(Time(0), now), "3 days ago");
        assert_eq!(describe_time(now, now), "1 second ago");
        assert_eq!(describe_time(now.plus(Span::minutes(47 * 60 + 59)), now), "in 47 hours");
        assert_eq!([Span::minutes(150), Span::hours(1)].map(describe_span), ["150 minutes", "1 hour"]);
    }

    #[test]
    fn a_stored_text_becomes_a_sentence_and_keeps_its_names() {
        for (stored, shown) in [
            ("the root key gave ada admin access: lost", "The root key gave ada admin access: lost."),
            ("ada@example.com has left", "`ada@example.com` has left."),
            ("`db` failed: is it running?", "`db` failed: is it running?"),
        ] {
            assert_eq!(to_sentence(stored.to_owned()), shown);
        }
    }
}
