//! The last observed state of accounts at targets, and the findings that changes to them raise.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ControlReport;
use crate::{
    Actor, State,
    apply::{Apply, check},
    caps,
    finding::Kind,
    level::Level,
    name::{GrantId, IdentityName, TargetName},
    note::{Note, note},
    outcome::{CommandEffect, CommandOutcome},
    process::{attempt::Job, grant::Grant},
    resource::credential::{Credential, Strategy},
    stored,
    table::Row,
};

/// The name of the marker row which shows that a target's logins were listed once. Logins found later are new.
pub(super) const LISTED_MARKER: &str = "";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedAccount {
    /// The number of rights, and a fingerprint of each unless there are too many. `None` if rights are not watched.
    pub rights: Option<(u32, BTreeSet<u32>)>,
    /// Some of the client addresses from the last time that the account had sessions.
    pub clients: BTreeSet<String>,
    /// The highest number of client addresses with concurrent sessions.
    pub most_clients: u32,
}

impl Row for WatchedAccount {
    type Key = (TargetName, String);
    const TAG: u8 = 79;
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountReport {
    pub name: String,
    /// `None` if the account no longer exists.
    #[serde(rename = "now")]
    pub account: Option<WatchedAccount>,
    /// Describes the rights that the account has gained. May be empty.
    pub gained: Note,
    /// Whether the account was active outside the hours of its identity.
    pub is_off_hours: bool,
    /// Whether the account has a session, and the use of its identity is due to be recorded.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub is_in_use: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordAccounts {
    pub target: TargetName,
    pub reports: Vec<AccountReport>,
    pub controls: Vec<ControlReport>,
}

impl Apply for RecordAccounts {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("target/{}", self.target)
    }

    /// Only the resulting findings are audited. A change of an application's address is not.
    fn is_audited(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let target = &self.target;
        state.require_target(target)?;
        check::max_count("reports", self.reports.len(), caps::MAX_REPORTED_ACCOUNTS)?;
        check::max_count("controls", self.controls.len(), caps::MAX_REPORTED_ACCOUNTS)?;
        for report in &self.controls {
            state.record_controls(target, report);
        }
        for report in &self.reports {
            let key = (target.clone(), report.name.clone());
            let Some(account) = &report.account else {
                state.features.misuse.accounts.remove(&key);
                continue;
            };
            let identity = state.login_owner(target, &report.name).and_then(LoginOwner::identity).cloned();
            for (kind, object, text) in state.account_findings(target, report, account) {
                let before = state.content_digest();
                state.record_finding_at(target, identity.as_ref(), kind, &object, text.clone());
                state.audit_system_change(before, "target.watch", object, text.frozen_text());
            }
            state.record_first_grant_use(target, &report.name, account);
            if report.is_in_use
                && let Some(identity) = identity
            {
                state.record_identity_use(&identity);
            }
            state.features.misuse.accounts.put(key, account.clone());
        }
        Ok(CommandEffect::Changed)
    }
}

#[derive(Clone, Copy)]
pub(super) enum LoginOwner<'a> {
    Credential(&'a Credential),
    Grant(&'a Grant),
}

impl<'a> LoginOwner<'a> {
    pub(super) fn identity(self) -> Option<&'a IdentityName> {
        match self {
            Self::Credential(credential) => Some(&credential.identity),
            Self::Grant(grant) => grant.lease.as_ref().map(|lease| &lease.identity),
        }
    }
}

pub(super) fn account_object(target: &TargetName, name: &str) -> String {
    format!("target/{target}/{name}")
}

fn grant_use_object(id: GrantId) -> String {
    format!("grant/{id}/used")
}

impl State {
    fn account_findings(
        &self,
        target: &TargetName,
        report: &AccountReport,
        account: &WatchedAccount,
    ) -> Vec<(Kind, String, Note)> {
        let name = &report.name;
        let old = self.accounts().get(&(target.clone(), name.clone()));
        let owner = self.login_owner(target, name);
        let from = account.clients.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        let mut findings = Vec::new();
        let mut observe = |kind, description: Note| {
            findings.push((
                kind,
                account_object(target, name),
                note!(AccountObserved, name, target, description),
            ))
        };
        // Roles and temporary logins are reported with rights or sessions. A login that was only listed has neither.
        let is_unknown_login = old.is_none() && owner.is_none() && *account == WatchedAccount::default();
        if is_unknown_login
            && self.has_listed_logins(target)
            && !self.is_managed_via_other_target(target, name)
        {
            observe(Kind::LoginUnmanaged, note!(LoginUnmanaged, target));
        }
        if !report.gained.is_empty() && old.is_some_and(|old| old.rights != account.rights) {
            observe(Kind::PrivilegeGrown, note!(RightsGained, report.gained));
        }
        if report.is_off_hours {
            observe(Kind::UseOffHours, note!(UsedOffHours, from));
        }
        let previous_max = old.map_or(0, |old| old.most_clients);
        if account.most_clients > previous_max
            && let Some(owner) = owner
        {
            let expected = self.expected_client_count(owner);
            if account.most_clients > expected {
                observe(Kind::CredentialReused, note!(TooManyClients, account.most_clients, expected, from));
            }
            if let LoginOwner::Grant(Grant { id, requester, lease: None, .. }) = owner
                && previous_max == 0
            {
                let text = note!(GrantUsed, requester, id, target, from);
                findings.push((Kind::BreakglassUsed, grant_use_object(*id), text));
            }
        }
        findings
    }

    fn record_first_grant_use(&mut self, target: &TargetName, user: &str, account: &WatchedAccount) {
        if self.level() < Level::SIXTH {
            return;
        }
        let Some(LoginOwner::Grant(&Grant { id, lease: None, .. })) = self.login_owner(target, user) else {
            return;
        };
        if !account.clients.is_empty() {
            self.record_first_use(id, Vec::from_iter(account.clients.iter().map(String::as_str)).join(", "));
        }
    }

    /// The number of addresses that a login may be used from. For a credential, it is the highest of three numbers: the
    /// instances of its consumers, its workloads, and the most addresses that one of its users has had at once.
    fn expected_client_count(&self, owner: LoginOwner<'_>) -> u32 {
        let LoginOwner::Credential(credential) = owner else { return 1 };
        let readers = self
            .consumers()
            .values()
            .filter(|consumer| consumer.subscription.covers_credential(&credential.name, &credential.target));
        let declared = readers.map(|consumer| self.instance_count(consumer)).fold(0, u32::saturating_add);
        let accounts = credential
            .strategy
            .usernames()
            .into_iter()
            .filter_map(|user| self.accounts().get(&(credential.target.clone(), user.to_owned())));
        let workloads = u32::try_from(credential.workloads.len()).unwrap_or(u32::MAX);
        accounts.map(|account| account.most_clients).fold(declared.max(workloads), u32::max)
    }

    pub(super) fn login_owner(&self, target: &TargetName, user: &str) -> Option<LoginOwner<'_>> {
        let credential =
            self.index.credential_with_user(target, user).and_then(|name| self.credentials().get(name));
        credential.map(LoginOwner::Credential).or_else(|| {
            self.open_grants_at(target)
                .find(|grant| grant.principal.as_deref() == Some(user))
                .map(LoginOwner::Grant)
        })
    }

    pub(super) fn open_grants_at(&self, target: &TargetName) -> impl Iterator<Item = &Grant> + use<'_> {
        let target = target.clone();
        self.open.range(Job::Grant(GrantId(0))..).filter_map(move |job| match job {
            Job::Grant(id) => self.grants().get(id).filter(|grant| grant.target == target),
            Job::Rotation(_) => None,
        })
    }

    /// Whether a credential manages the user through another target for the same server.
    fn is_managed_via_other_target(&self, target: &TargetName, user: &str) -> bool {
        self.targets().get(target).is_some_and(|target| {
            self.index
                .targets_on_same_server(target)
                .any(|other| self.index.credential_with_user(other, user).is_some())
        })
    }

    pub(super) fn has_listed_logins(&self, target: &TargetName) -> bool {
        self.accounts().contains(&(target.clone(), LISTED_MARKER.to_owned()))
    }

    pub(super) fn accounts_at(&self, target: &TargetName) -> impl Iterator<Item = &String> {
        let accounts = self.accounts().range((target.clone(), String::new())..);
        accounts.take_while(move |((other, _), _)| other == target).map(|((_, name), _)| name)
    }

    pub(crate) fn remove_accounts(&mut self, target: &TargetName) {
        for name in self.accounts_at(target).cloned().collect::<Vec<_>>() {
            self.features.misuse.accounts.remove(&(target.clone(), name));
        }
    }

    /// A login that a credential takes over is no longer unmanaged.
    pub(crate) fn clear_unmanaged_findings(&mut self, target: &TargetName, strategy: &Strategy) {
        for user in strategy.usernames() {
            self.close_finding(Kind::LoginUnmanaged, &account_object(target, user));
        }
    }

    /// Called when a grant is reviewed, because that review also covers the grant's use.
    pub(crate) fn clear_grant_use_finding(&mut self, id: GrantId) {
        self.close_finding(Kind::BreakglassUsed, &grant_use_object(id));
    }
}
