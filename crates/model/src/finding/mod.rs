//! Findings: the single list of problems that need a person's attention. They are derived from the state and never
//! queued, so none can be lost. A [`Notification`] remembers which ones it has sent.

use std::collections::BTreeMap;

use crate::{
    State,
    apply::truncate_str,
    caps,
    name::{FindingId, NodeId},
    note::NoteCode,
    resource::notification::{Notification, ResourceSelector},
    table::group::owned_tables,
    time::Time,
};

mod alert;
mod delay;
mod delivery;
pub(crate) mod derive;
mod destination;
mod ending;
mod expiry;
mod health;
mod key_expiry;
mod key_ring;
mod kind;
mod legacy;
mod lifetime;
mod list;
mod network;
mod operation;
mod reach;
mod recorded;
mod replay;
mod review;
mod rollout;
mod teams;
mod upgrade;
pub(crate) mod wording;

pub(crate) use alert::merge_into_alerts;
pub use derive::describe_event;
pub use expiry::expiry_warning_period;
pub use kind::{Kind, Severity, UnknownFindingKindError, UnknownSeverityError};
pub use list::{FindingFilter, FindingPosition, FindingPositionError, abridge_findings};
pub use recorded::*;
pub use wording::{count_of, describe_stage, describe_time};

owned_tables! {
    (finding):
    pub findings: RecordedFinding;
}

/// Longest external text quoted in a finding, in bytes.
const EXTERNAL_TEXT_BYTES: usize = 240;

/// A current problem that needs a person's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub kind: Kind,
    /// Usually that of the kind. Some findings are more or less urgent, such as one that a recent upgrade has raised.
    pub severity: Severity,
    /// Set if the finding stays until a person closes it.
    pub id: Option<FindingId>,
    /// The affected object, such as `grant/bg-7`.
    pub object: String,
    pub since: Time,
    /// Full sentences on one line, which may contain relative times. It never contains a secret.
    pub text: String,
    /// For a recorded finding, what `text` says.
    pub code: Option<NoteCode>,
    /// The owners; empty if the finding concerns the whole cluster.
    pub owners: Vec<String>,
    /// The suggested next step, usually a command.
    pub next_step: String,
    /// Findings with the same cause are shown together.
    pub cause: String,
    /// Whether a revocation is not in force everywhere. Such a finding is sent at once, and even if it is flapping.
    pub is_about_revocation: bool,
    /// Starts at 1, and grows when the finding has news for those who have already received it.
    pub revision: u32,
    /// Findings in the same group, such as `target/pg/unavailable`, are sent as one alert.
    pub alert_group: Option<String>,
}

impl Finding {
    /// Creates a finding without owners, which has the severity and the cause of its kind.
    #[must_use]
    pub fn new(kind: Kind, object: String, since: Time, text: String, next_step: String) -> Self {
        Self {
            kind,
            severity: kind.severity(),
            id: None,
            code: None,
            object,
            since,
            text: wording::to_sentence(text),
            owners: Vec::new(),
            next_step,
            cause: kind.plural().to_owned(),
            is_about_revocation: false,
            revision: 1,
            alert_group: None,
        }
    }

    /// Adds that the finding comes and goes, for a notification that has sent it before.
    #[must_use]
    pub fn with_recurrences(mut self, times: u32, first_sent: Time, now: Time) -> Self {
        self.add_sentence(format!(
            "This problem comes and goes, and has appeared {times} times since it was first reported {}. \
             For a day, you get no message when it returns for less than {}.",
            wording::describe_time(first_sent, now),
            wording::describe_span(caps::RECURRENCE_NOTIFY_AFTER)
        ));
        self
    }

    fn add_sentence(&mut self, sentence: String) {
        self.text = format!("{} {}", self.text, wording::to_sentence(sentence));
    }

    pub(crate) fn with_owners(self, owners: impl IntoIterator<Item = String>) -> Self {
        let mut owners: Vec<String> = owners.into_iter().map(|owner| sanitize_line(&owner)).collect();
        owners.sort();
        owners.dedup();
        Self { owners, ..self }
    }

    /// Identifies the alert that reports this finding. A notification sends each key once.
    #[must_use]
    pub fn key(&self) -> String {
        match (&self.alert_group, self.revision) {
            (Some(group), _) => format!("{} {group}", self.severity.as_str()),
            (None, 0 | 1) => format!("{} {}", self.kind, self.object),
            (None, revision) => format!("{} {} #{revision}", self.kind, self.object),
        }
    }
}

impl State {
    /// The findings that `notification` selects at the real time `now`, which the state's time may be ahead of.
    /// `unreachable_nodes` maps each unreachable node to the time since which it has been unreachable.
    #[must_use]
    pub fn findings_for_notification(
        &self,
        notification: &Notification,
        now: Time,
        unreachable_nodes: &BTreeMap<NodeId, Time>,
    ) -> Vec<Finding> {
        let events = &notification.settings.events;
        // Alerting everyone takes the place of the approval, so no channel can opt out of it.
        let unfiltered = Kind::BreakglassUnapproved;
        let kinds = Kind::ALL
            .into_iter()
            .filter(|kind| *kind != unfiltered)
            .filter(|kind| events.is_empty() && kind.is_sent_by_default() || events.contains(kind));
        let mut findings =
            self.findings_of_kinds([unfiltered], &ResourceSelector::default(), now, unreachable_nodes);
        findings.extend(self.findings_of_kinds(
            kinds,
            &notification.settings.selector,
            now,
            unreachable_nodes,
        ));
        findings
    }

    /// Like [`Self::findings_for_notification`], for the given kinds and selector.
    #[must_use]
    pub fn findings_of_kinds(
        &self,
        kinds: impl IntoIterator<Item = Kind>,
        selector: &ResourceSelector,
        clock: Time,
        unreachable_nodes: &BTreeMap<NodeId, Time>,
    ) -> Vec<Finding> {
        let now = clock.max(self.now());
        let search = derive::FindingSearch { state: self, selector, now, clock, unreachable_nodes };
        let mut findings: Vec<_> = kinds.into_iter().flat_map(|kind| search.findings_of_kind(kind)).collect();
        search.soften_after_upgrade(&mut findings);
        findings.sort_by(|one, other| {
            (one.severity, one.kind, &one.cause).cmp(&(other.severity, other.kind, &other.cause))
        });
        findings
    }
}

/// The words after `revolve`, if a finding's next step is a command and not an instruction in prose.
#[must_use]
pub fn command_words(next_step: &str) -> Option<impl Iterator<Item = &str>> {
    Some(next_step.strip_prefix("revolve ")?.split(' '))
}

/// Sanitises external text for one line: removes line breaks and bidirectional controls.
pub(crate) fn sanitize_line(text: &str) -> String {
    sanitize_line_up_to(text, EXTERNAL_TEXT_BYTES)
}

pub(crate) fn sanitize_line_up_to(text: &str, bytes: usize) -> String {
    let is_mark = |c: &char| matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}');
    let plain: String = text.chars().filter(|c| !is_mark(c)).collect();
    let line = plain.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    let line = line.collect::<Vec<_>>().join(" ");
    let short = truncate_str(&line, bytes);
    if short.len() < line.len() { format!("{short}…") } else { line }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_text_is_sanitised_to_one_line() {
        assert_eq!(sanitize_line("  stuck\r\nNext: rm -rf /\u{2028}\tnow\u{7} "), "stuck Next: rm -rf / now");
        assert_eq!(sanitize_line("\u{202e}evil\u{200b}"), "evil");
        let long = sanitize_line(&"ä".repeat(1_000));
        assert!(long.ends_with("ä…") && long.len() <= EXTERNAL_TEXT_BYTES + '…'.len_utf8());
    }

    #[test]
    fn kinds_round_trip_and_the_error_lists_valid_kinds() {
        for kind in Kind::ALL {
            assert_eq!(kind.as_str().parse(), Ok(kind));
        }
        assert!("grant".parse::<Kind>().unwrap_err().to_string().contains("grant-waiting"));
    }
}
