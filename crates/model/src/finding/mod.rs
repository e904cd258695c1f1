//! Findings: the one list of what needs a person. They are derived from the state and never queued, so none can be
//! lost. A [`Notification`] remembers which ones it has sent.

use std::collections::BTreeMap;

use crate::{
    State,
    apply::clip,
    caps,
    name::NodeId,
    resource::notification::{Notification, Selector},
    time::Time,
};

mod approval;
mod delay;
mod derive;
mod ending;
mod envelope;
mod gate_password;
mod kind;
mod legacy;
mod lifetime;
mod network;
mod operation;
mod reach;
mod recorded;
mod rollout;
mod usage;

pub use kind::{Kind, Severity, UnknownKind};
pub use recorded::{CloseFinding, RecordedFinding};

/// Longest external text quoted in a finding, in bytes.
const QUOTED_BYTES: usize = 240;

/// Something that holds now and needs a person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub kind: Kind,
    /// What it is about, such as `grant/bg-7`.
    pub object: String,
    pub since: Time,
    /// What has happened, in one line and without a secret.
    pub text: String,
    /// The owners; empty where it is the whole cluster's.
    pub owners: Vec<String>,
    /// The command that comes next.
    pub next: String,
    /// Findings with the same cause are shown together.
    pub cause: String,
    /// Somebody is late with a revocation. That is sent each time, however often they were late before.
    pub is_about_revocation: bool,
}

impl Finding {
    fn new(kind: Kind, object: String, since: Time, text: String, next: String) -> Self {
        let cause = kind.plural().to_owned();
        Self { kind, object, since, text, owners: Vec::new(), next, cause, is_about_revocation: false }
    }

    fn of(self, owners: impl IntoIterator<Item = String>) -> Self {
        let mut owners: Vec<String> = owners.into_iter().map(|owner| quoted(&owner)).collect();
        owners.sort();
        owners.dedup();
        Self { owners, ..self }
    }

    #[must_use]
    pub fn key(&self) -> String {
        format!("{} {}", self.kind, self.object)
    }
}

impl State {
    /// The findings that `notification` selects at `now`, listing at most [`caps::CONDITIONS`] per kind. `silent`
    /// says since when each node has been unreachable.
    #[must_use]
    pub fn conditions(
        &self,
        notification: &Notification,
        now: Time,
        silent: &BTreeMap<NodeId, Time>,
    ) -> Vec<Finding> {
        let events = &notification.events;
        let wanted = Kind::ALL
            .into_iter()
            .filter(|kind| events.is_empty() && kind.is_sent_by_default() || events.contains(kind));
        self.found(wanted, &notification.selector, now, silent)
    }

    /// The same by kind, within a selection.
    #[must_use]
    pub fn found(
        &self,
        kinds: impl IntoIterator<Item = Kind>,
        selector: &Selector,
        now: Time,
        silent: &BTreeMap<NodeId, Time>,
    ) -> Vec<Finding> {
        let search = derive::Search { state: self, selector, now, silent };
        let mut found: Vec<_> = kinds.into_iter().flat_map(|kind| some(kind, search.all(kind))).collect();
        found.sort_by_cached_key(|it| (it.kind.severity(), it.kind, it.cause.clone()));
        found
    }
}

/// The first of them, and one that says that there are more.
fn some(kind: Kind, mut all: impl Iterator<Item = Finding>) -> Vec<Finding> {
    let mut some: Vec<Finding> = all.by_ref().take(caps::CONDITIONS).collect();
    some.extend(all.next().map(|next| {
        let text = format!("more than {} {}", caps::CONDITIONS, kind.plural());
        Finding::new(kind, "more".to_owned(), next.since, text, "revolve status".to_owned())
    }));
    some
}

/// Sanitises external text for one line: removes line breaks and bidirectional controls.
fn quoted(text: &str) -> String {
    quoted_up_to(text, QUOTED_BYTES)
}

fn quoted_up_to(text: &str, bytes: usize) -> String {
    let is_mark = |c: &char| matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}');
    let plain: String = text.chars().filter(|c| !is_mark(c)).collect();
    let line = plain.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    let line = line.collect::<Vec<_>>().join(" ");
    let short = clip(&line, bytes);
    if short.len() < line.len() { format!("{short}…") } else { line }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_somebody_wrote_stays_a_part_of_one_line() {
        assert_eq!(quoted("  stuck\r\nNext: rm -rf /\u{2028}\tnow\u{7} "), "stuck Next: rm -rf / now");
        assert_eq!(quoted("\u{202e}evil\u{200b}"), "evil");
        let long = quoted(&"ä".repeat(1_000));
        assert!(long.ends_with("ä…") && long.len() <= QUOTED_BYTES + '…'.len_utf8());
    }

    #[test]
    fn words_are_read_back_and_others_name_those_there_are() {
        for kind in Kind::ALL {
            assert_eq!(kind.as_str().parse(), Ok(kind));
        }
        assert!("grant".parse::<Kind>().unwrap_err().to_string().contains("grant-waiting"));
    }
}
