//! Findings about past incidents. They cannot be derived, so the state keeps each until a person closes it.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use super::{Kind, Severity};
use crate::{
    Actor, State,
    apply::{Apply, check, join_with_spaces, refuse},
    caps,
    level::Level,
    name::{FindingId, IdentityName, TargetName},
    note::{Note, note},
    outcome::{CommandEffect, CommandOutcome},
    refusal::Code,
    resource::consumer::Subscription,
    table::Row,
    time::Time,
};

/// Longest text of a finding that lists several occurrences. It leaves room for the count in every kind of message.
const LISTED_OCCURRENCES_BYTES: usize = 960;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedFinding {
    pub id: FindingId,
    pub kind: Kind,
    /// The affected object, such as `template/read-orders`.
    pub object: String,
    pub since: Time,
    /// The description of the latest occurrence.
    pub text: Note,
    /// The owners of the object; empty if it is shared.
    pub owners: Vec<String>,
    pub count: u32,
    /// The affected target and identity, for notifications that filter by them.
    pub target: Option<TargetName>,
    pub identity: Option<IdentityName>,
}

impl Row for RecordedFinding {
    type Key = FindingId;
    const TAG: u8 = 77;
    const IN_AUDIT_DIGEST: bool = false;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseFinding {
    pub id: FindingId,
    pub reason: String,
}

impl Apply for CloseFinding {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("finding/{}", self.id)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        match state.finding.findings.remove(&self.id) {
            Some(_) => Ok(CommandEffect::Changed),
            None => refuse(Code::UnknownFinding, format!("there is no finding {}", self.id)),
        }
    }
}

/// Closes the findings that a filter has matched. Those that are closed already are skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseMatchingFindings {
    pub ids: Vec<FindingId>,
    pub reason: String,
}

impl Apply for CloseMatchingFindings {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        "findings".to_owned()
    }

    fn detail(&self) -> String {
        format!("{}; closed {}: {}", self.reason, self.ids.len(), join_with_spaces(self.ids.iter()))
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let closed = self.ids.iter().filter_map(|id| state.finding.findings.remove(id)).count();
        Ok(if closed == 0 { CommandEffect::Unchanged } else { CommandEffect::Changed })
    }
}

impl State {
    /// The newest finding of this kind about `object`.
    pub(crate) fn recorded_finding(&self, kind: Kind, object: &str) -> Option<&RecordedFinding> {
        self.findings().values().rfind(|finding| finding.kind == kind && finding.object == object)
    }

    /// Closes a finding whose cause is resolved.
    pub(crate) fn close_finding(&mut self, kind: Kind, object: &str) {
        if let Some(id) = self.recorded_finding(kind, object).map(|finding| finding.id) {
            self.finding.findings.remove(&id);
        }
    }

    /// Records a finding at a target. Without an identity, it concerns the owners of all credentials and consumers
    /// there.
    pub(crate) fn record_finding_at(
        &mut self,
        target: &TargetName,
        identity: Option<&IdentityName>,
        kind: Kind,
        object: &str,
        text: Note,
    ) {
        let mut owners = self.owners_of(identity);
        if identity.is_none() {
            let credentials =
                self.index.credentials_at(target).filter_map(|name| self.credentials().get(name));
            owners = [
                self.owners_of(credentials.map(|credential| &credential.identity)),
                self.consumer_owners_at(target),
            ]
            .concat();
            owners.sort();
            owners.dedup();
            owners.truncate(caps::MAX_LIST_ENTRIES);
        }
        self.record_finding(kind, object.to_owned(), text, owners);
        if let Some(id) = self.recorded_finding(kind, object).map(|finding| finding.id) {
            self.finding.findings.update(&id, |finding| {
                (finding.target, finding.identity) = (Some(target.clone()), identity.cloned())
            });
        }
    }

    /// The owners of the consumers that subscribe to a target or its credentials.
    pub(crate) fn consumer_owners_at(&self, target: &TargetName) -> Vec<String> {
        let reads = |subscription: &Subscription| {
            subscription.targets.contains(target)
                || self.index.credentials_at(target).any(|name| subscription.covers_credential(name, target))
        };
        self.consumers()
            .values()
            .filter(|consumer| reads(&consumer.subscription))
            .map(|consumer| consumer.owner.clone())
            .collect()
    }

    /// Records a finding. Repeats with the same kind and object merge until it is closed.
    pub(crate) fn record_finding(&mut self, kind: Kind, object: String, text: Note, owners: Vec<String>) {
        // The table of recorded findings exists from level 2 on.
        if self.level() < Level::SECOND {
            return;
        }
        let (text, existing) = (text.stored_at(self.level()), self.recorded_finding(kind, &object).cloned());
        let count = existing.as_ref().map_or(1, |existing| existing.count.saturating_add(1));
        if let Some(existing) = existing
            && let Some(text) = self.merged_text(&existing, &text)
        {
            self.finding.findings.put(existing.id, RecordedFinding { text, count, ..existing });
            return;
        }
        self.counters.findings += 1;
        let (id, since) = (FindingId(self.counters.findings), self.now());
        self.finding.findings.put(
            id,
            RecordedFinding { id, kind, object, since, text, owners, count, target: None, identity: None },
        );
        if self.level() < Level::FOURTH {
            self.drop_oldest_findings_below_level_4();
        } else if kind != Kind::FindingsDropped && self.findings().len() > caps::MAX_RECORDED_FINDINGS {
            self.drop_least_important_finding(id);
        }
    }

    /// The text of `existing` after another occurrence. `None` if it is full, so that the occurrence needs a new finding.
    fn merged_text(&self, existing: &RecordedFinding, text: &Note) -> Option<Note> {
        if self.level() < Level::FOURTH {
            return Some(self.merged_text_below_level_4(existing, text));
        }
        if existing.kind != Kind::PrivilegeGrown {
            return Some(text.clone());
        }
        // Append, so that a harmless privilege grant does not hide an earlier one.
        let both = Note::list([existing.text.clone(), text.clone()]);
        (both.frozen_text().len() <= LISTED_OCCURRENCES_BYTES).then(|| both.stored_at(self.level()))
    }

    /// Drops the oldest finding of the most frequent kind, a critical one only if there is no other, and reports that.
    fn drop_least_important_finding(&mut self, newest: FindingId) {
        let mut kinds = BTreeMap::<Kind, (usize, FindingId)>::new();
        for finding in
            self.findings().values().filter(|it| it.id != newest && it.kind != Kind::FindingsDropped)
        {
            kinds.entry(finding.kind).or_insert((0, finding.id)).0 += 1;
        }
        let least_important = kinds
            .into_iter()
            .min_by_key(|(kind, (count, _))| (kind.severity() == Severity::Critical, Reverse(*count)));
        let Some((kind, (_, oldest))) = least_important else { return };
        self.finding.findings.remove(&oldest);
        let text = note!(FindingsDropped, caps::MAX_RECORDED_FINDINGS, kind);
        self.record_finding(Kind::FindingsDropped, format!("cluster/{kind}"), text, Vec::new());
    }

    pub(crate) fn set_finding_owners(&mut self, id: FindingId, owners: Vec<String>) {
        self.finding.findings.update(&id, |finding| finding.owners = owners);
    }
}
