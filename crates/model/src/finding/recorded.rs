//! Findings about past incidents. They cannot be derived, so the state keeps each until a person closes it.

use serde::{Deserialize, Serialize};

use super::Kind;
use crate::{
    State,
    apply::{Apply, check, refuse},
    caps,
    level::Level,
    name::{FindingId, IdentityName, TargetName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::Code,
    resource::consumer::Subscription,
    table::Row,
    time::Time,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedFinding {
    pub id: FindingId,
    pub kind: Kind,
    /// The affected object, such as `template/read-orders`.
    pub object: String,
    pub since: Time,
    /// The description of the latest occurrence.
    pub text: String,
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

    fn apply(&self, state: &mut State, _: &str) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        match state.findings.remove(&self.id) {
            Some(_) => Ok(CommandEffect::Changed),
            None => refuse(Code::UnknownFinding, format!("there is no finding {}", self.id)),
        }
    }
}

impl State {
    pub(crate) fn recorded_finding(&self, kind: Kind, object: &str) -> Option<&RecordedFinding> {
        self.findings.values().find(|finding| finding.kind == kind && finding.object == object)
    }

    /// Closes a finding whose cause is resolved.
    pub(crate) fn close_finding(&mut self, kind: Kind, object: &str) {
        if let Some(id) = self.recorded_finding(kind, object).map(|finding| finding.id) {
            self.findings.remove(&id);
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
        text: String,
    ) {
        let mut owners = self.owners_of(identity);
        if identity.is_none() {
            let credentials = self.index.credentials_at(target).filter_map(|name| self.credentials.get(name));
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
            self.findings.update(&id, |finding| {
                (finding.target, finding.identity) = (Some(target.clone()), identity.cloned())
            });
        }
    }

    /// The owners of the consumers that subscribe to a target or its credentials.
    pub(super) fn consumer_owners_at(&self, target: &TargetName) -> Vec<String> {
        let reads = |subscription: &Subscription| {
            subscription.targets.contains(target)
                || self.index.credentials_at(target).any(|name| subscription.covers_credential(name, target))
        };
        self.consumers
            .values()
            .filter(|consumer| reads(&consumer.subscription))
            .map(|consumer| consumer.owner.clone())
            .collect()
    }

    /// Records a finding. Repeats with the same kind and object merge until it is closed.
    pub(crate) fn record_finding(&mut self, kind: Kind, object: String, text: String, owners: Vec<String>) {
        // The table of recorded findings exists from level 2 on.
        if self.level() < Level::SECOND {
            return;
        }
        if let Some(existing) = self.recorded_finding(kind, &object).cloned() {
            // Append, so that a harmless privilege grant does not hide an earlier one.
            let text = if kind == Kind::PrivilegeGrown && self.level() >= Level::THIRD {
                crate::apply::truncate_str(&format!("{}; {text}", existing.text), caps::TEXT_BYTES).to_owned()
            } else {
                text
            };
            let merged = RecordedFinding { text, count: existing.count.saturating_add(1), ..existing };
            self.findings.put(merged.id, merged);
            return;
        }
        self.counters.findings += 1;
        let (id, since) = (FindingId(self.counters.findings), self.now());
        self.findings.put(
            id,
            RecordedFinding { id, kind, object, since, text, owners, count: 1, target: None, identity: None },
        );
        let surplus = self.findings.len().saturating_sub(caps::MAX_RECORDED_FINDINGS);
        let oldest: Vec<_> = self.findings.keys().take(surplus).copied().collect();
        for id in oldest {
            self.findings.remove(&id);
        }
    }
}
