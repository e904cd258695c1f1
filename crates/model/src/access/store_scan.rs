//! Scans of stores: their audit records, and the limit that keeps their test logins from locking an account.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::{Apply, check, refuse},
    caps,
    finding::Kind,
    level::Level,
    name::{CredentialName, StoreName},
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    refusal::Code,
    resource::target::Target,
    stored,
    table::Row,
    time::Time,
};

/// Records in the audit log that a scan has read the secrets of a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordStoreScan {
    pub store: StoreName,
    pub summary: String,
    /// Raises a finding, because `summary` names copies of this credential's login that no rotation writes.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub copied: Option<CredentialName>,
}

/// Records a stage of a test login. It counts as failed from its start, so a crash cannot hide a failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordScanLogin {
    /// The user and its server.
    pub account: String,
    /// A keyed hash of the password.
    pub value_id: u64,
    pub stage: ScanLoginStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanLoginStage {
    /// Refused if the account already has `max_failures` failures, unless it recently accepted this password.
    Started {
        max_failures: u32,
    },
    Refused,
    /// The password was never sent.
    Cleared,
    Accepted,
}

/// The recent test logins of one account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanFailures {
    /// The [`RecordScanLogin::value_id`] and the start of each login that failed or has no result yet.
    attempts: Vec<(u64, Time)>,
    /// When each password was refused, by `value_id`.
    refused: BTreeMap<u64, Time>,
    /// The last password that worked. It is exempt from the limit, so that failures of older ones cannot block its adoption.
    accepted: Option<(u64, Time)>,
}

impl Row for ScanFailures {
    type Key = String;
    const TAG: u8 = 245;
    const SINCE: Level = Level::FOURTH;
}

impl Apply for RecordStoreScan {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        format!("store/{}", self.store)
    }

    fn detail(&self) -> String {
        self.summary.clone()
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("summary", &self.summary, Code::TextRequired)?;
        state.require_store(&self.store)?;
        let Some(credential) = self.copied.as_ref().and_then(|name| state.credentials().get(name)).cloned()
        else {
            return Ok(CommandEffect::Unchanged);
        };
        let object = format!("credential/{}/copy/{}", credential.name, self.store);
        let text = note!(CopyNotWritten, self.store, self.summary);
        state.record_finding_at(
            &credential.target,
            Some(&credential.identity),
            Kind::StoreOutdated,
            &object,
            text,
        );
        Ok(CommandEffect::Changed)
    }
}

impl Apply for RecordScanLogin {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        format!("account/{}", self.account)
    }

    fn detail(&self) -> String {
        match self.stage {
            ScanLoginStage::Started { .. } => "started",
            ScanLoginStage::Refused => "the password was refused",
            ScanLoginStage::Cleared => "the target was not reached",
            ScanLoginStage::Accepted => "the password was accepted",
        }
        .to_owned()
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("account", &self.account, Code::TextRequired)?;
        let now = state.now();
        let mut row = state.scan_failures().get(&self.account).cloned().unwrap_or_default();
        row.attempts.retain(|(_, at)| is_recent(*at, now));
        row.refused.retain(|_, at| is_recent(*at, now));
        row.accepted.take_if(|(_, at)| !is_recent(*at, now));
        let attempt = row.attempts.iter().rposition(|(value_id, _)| *value_id == self.value_id);
        match (self.stage, attempt) {
            (ScanLoginStage::Started { max_failures }, _) => {
                let count = row.attempts.len();
                let is_exempt = attempt.is_none() && row.accepted.is_some_and(|(id, _)| id == self.value_id);
                if !is_exempt && count >= max_failures.min(caps::MAX_SCAN_FAILURES) as usize {
                    let window = caps::SCAN_FAILURE_WINDOW;
                    let message = format!(
                        "the account reached its limit of failed test logins ({count} within {window})"
                    );
                    return refuse(Code::OutOfRange, message);
                }
                if !state.scan_failures().contains(&self.account) && !state.make_room_for_scan_failure() {
                    return refuse(
                        Code::OutOfRange,
                        "too many accounts have recently failed a test login".to_owned(),
                    );
                }
                row.attempts.push((self.value_id, now));
            }
            (ScanLoginStage::Refused, Some(_)) => {
                row.refused.insert(self.value_id, now);
            }
            (ScanLoginStage::Cleared, Some(index)) => {
                row.attempts.remove(index);
            }
            (ScanLoginStage::Accepted, Some(index)) => row.accepted = Some(row.attempts.remove(index)),
            (_, None) => return Ok(CommandEffect::Unchanged),
        }
        if row.attempts.is_empty() && row.accepted.is_none() {
            state.access.scan_failures.remove(&self.account);
        } else {
            state.access.scan_failures.put(self.account.clone(), row);
        }
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// When a recent scan found that the account refuses this password.
    #[must_use]
    pub fn scan_refusal(&self, account: &str, value_id: u64, now: Time) -> Option<Time> {
        let refused = self.scan_failures().get(&account.to_owned())?.refused.get(&value_id);
        refused.copied().filter(|at| is_recent(*at, now))
    }

    /// The credential that Revolve writes to this path of the store.
    #[must_use]
    pub fn credential_in_store(&self, store: &StoreName, path: &str) -> Option<&CredentialName> {
        self.index.credential_at_store_path(store, path)
    }

    /// The credential that manages a user, through `target` or another target for the same server.
    #[must_use]
    pub fn credential_of_user(&self, target: &Target, user: &str) -> Option<&CredentialName> {
        let mut targets = std::iter::once(&target.name).chain(self.index.targets_on_same_server(target));
        targets.find_map(|name| self.index.credential_with_user(name, user))
    }

    /// Drops the rows without a recent failure if the table is full. Returns whether another row fits.
    fn make_room_for_scan_failure(&mut self) -> bool {
        if self.scan_failures().len() >= caps::MAX_SCAN_ACCOUNTS {
            let now = self.now();
            let rows = self.scan_failures().iter();
            let expired = rows.filter(|(_, row)| !row.attempts.iter().any(|(_, at)| is_recent(*at, now)));
            let expired: Vec<String> = expired.map(|(account, _)| account.clone()).collect();
            for account in &expired {
                self.access.scan_failures.remove(account);
            }
        }
        self.scan_failures().len() < caps::MAX_SCAN_ACCOUNTS
    }
}

fn is_recent(at: Time, now: Time) -> bool {
    now.since(at) < caps::SCAN_FAILURE_WINDOW
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_and_unfinished_logins_count_until_they_expire() {
        let mut state = State::default();
        let record = |state: &mut State, value_id, stage| {
            RecordScanLogin { account: "app".into(), value_id, stage }.apply(state, &"ann".into()).is_ok()
        };
        let started = ScanLoginStage::Started { max_failures: 2 };
        assert!(record(&mut state, 1, started) && record(&mut state, 1, ScanLoginStage::Cleared));
        assert!(state.scan_failures().is_empty());
        assert!(record(&mut state, 1, started) && record(&mut state, 1, ScanLoginStage::Accepted));
        assert!(record(&mut state, 2, started) && record(&mut state, 2, ScanLoginStage::Refused));
        assert!(record(&mut state, 3, started));
        assert!(!record(&mut state, 4, started));
        assert!(record(&mut state, 1, started) && !record(&mut state, 1, started));
        assert_eq!([2, 3].map(|id| state.scan_refusal("app", id, Time(1))), [Some(Time(0)), None]);

        state.counters.now = Time(0).plus(caps::SCAN_FAILURE_WINDOW);
        assert_eq!(state.scan_refusal("app", 2, state.now()), None);
        assert!(record(&mut state, 4, started));
    }
}
