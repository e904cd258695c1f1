//! Compares a target's sessions and accounts with the recorded state, so that only changes reach the log.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest as _, Sha256};
use types::observation::split_object_right;

use super::{
    ControlReport,
    account::{AccountReport, LISTED_MARKER, LoginOwner, RecordAccounts, WatchedAccount, account_object},
};
use crate::{
    State,
    apply::truncate_str,
    caps,
    finding::Kind,
    level::Level,
    name::TargetName,
    note::{Note, note},
    process::grant::GrantStage,
    time::{Span, Time},
};
pub use types::observation::TargetSession;

/// A session that has been idle for longer than this does not count as activity.
const ACTIVE_WITHIN: Span = Span::minutes(2);
/// Longest list of new rights. It leaves room for the names of the account and the target in the finding.
const NEW_RIGHTS_BYTES: usize = 768;

/// A snapshot of a target's sessions and accounts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetSurvey {
    pub sessions: Vec<TargetSession>,
    /// `None` if only sessions were requested.
    pub accounts: Option<TargetAccounts>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetAccounts {
    /// The users that may log in, excluding temporary users.
    pub logins: BTreeSet<String>,
    /// The rights of each watched user and role, one right per string.
    pub rights: BTreeMap<String, BTreeSet<String>>,
    /// A server did not list its sessions, so their absence means nothing.
    pub are_sessions_hidden: bool,
    /// A server with its own users was not read, so the absence of a login or a right means nothing.
    pub is_partial: bool,
}

impl State {
    /// The users and roles of a target whose rights are watched: those of its credentials, templates and break-glass
    /// grants. A lease with `may` has no role, so its own login is watched.
    #[must_use]
    pub fn watched_principals_at(&self, target: &TargetName) -> BTreeSet<String> {
        let credentials = self.index.credentials_at(target).filter_map(|name| self.credentials().get(name));
        let users = credentials.flat_map(|credential| credential.strategy.usernames()).map(str::to_owned);
        let templates =
            self.templates().values().filter(|template| template.target == *target && template.may.is_none());
        let active_leases = self
            .open_grants_at(target)
            .filter(|grant| grant.may.is_some() && grant.stage == GrantStage::Active);
        let leased = templates
            .map(|template| &template.role)
            .chain(active_leases.filter_map(|grant| grant.principal.as_ref()));
        let break_glass = self.targets().get(target).into_iter().flat_map(|target| &target.break_glass_roles);
        users.chain(leased.chain(break_glass).cloned()).collect()
    }

    /// Whether a break-glass login at the target was revealed and has not been seen in use yet.
    #[must_use]
    pub fn has_unused_break_glass_at(&self, target: &TargetName) -> bool {
        // Leases have the highest ids, so they come last.
        let non_leases = self.open_grants_at(target).take_while(|grant| grant.lease.is_none());
        let mut users = non_leases
            .filter(|grant| grant.stage == GrantStage::Active && grant.revealed.is_some())
            .filter_map(|grant| grant.principal.clone());
        users.any(|user| !self.accounts().contains(&(target.clone(), user)))
    }

    /// The commands that record the changes in `survey`, in order. Empty if nothing has changed.
    #[must_use]
    pub fn account_changes(
        &self,
        target: &TargetName,
        survey: &TargetSurvey,
        now: Time,
    ) -> Vec<RecordAccounts> {
        let mut sessions: BTreeMap<&String, Vec<&TargetSession>> = BTreeMap::new();
        for session in &survey.sessions {
            sessions.entry(&session.user).or_default().push(session);
        }
        sessions.retain(|user, _| {
            self.login_owner(target, user).is_some_and(|owner| !self.is_being_tested(owner))
        });
        let mut names: BTreeSet<&String> = sessions.keys().copied().collect();
        names.extend(
            survey.accounts.iter().flat_map(|accounts| accounts.logins.iter().chain(accounts.rights.keys())),
        );
        let complete = survey.accounts.as_ref().filter(|accounts| !accounts.is_partial);
        let changed = names.iter().filter(|name| **name != LISTED_MARKER).filter_map(|name| {
            let rights = survey.accounts.as_ref().and_then(|accounts| accounts.rights.get(*name));
            // A partial survey proves that a right was added, but not that one was removed.
            let rights =
                rights.filter(|rights| complete.is_some() || self.has_new_right(target, name, rights));
            self.account_change(target, name, rights, sessions.get(name).map_or(&[], Vec::as_slice), now)
        });
        let mut reports: Vec<AccountReport> = changed.collect();
        if complete.is_some() {
            let is_gone = |name: &&String| {
                *name != LISTED_MARKER && !names.contains(name) && self.login_owner(target, name).is_none()
            };
            let gone = self.accounts_at(target).filter(is_gone);
            reports.extend(gone.map(|name| AccountReport { name: name.clone(), ..AccountReport::default() }));
            if !self.has_listed_logins(target) {
                reports.push(AccountReport {
                    name: LISTED_MARKER.to_owned(),
                    account: Some(WatchedAccount::default()),
                    ..AccountReport::default()
                });
            }
        }
        let controls = self.control_reports(target, &sessions, complete, now);
        let record = |reports: &[AccountReport], controls: &[ControlReport]| RecordAccounts {
            target: target.clone(),
            reports: reports.to_vec(),
            controls: controls.to_vec(),
        };
        let account_commands = reports.chunks(caps::MAX_REPORTED_ACCOUNTS).map(|part| record(part, &[]));
        account_commands
            .chain(controls.chunks(caps::MAX_REPORTED_ACCOUNTS).map(|part| record(&[], part)))
            .collect()
    }

    /// Whether the login's sessions may be a worker's test logins, which do not count as use.
    pub(super) fn is_being_tested(&self, owner: LoginOwner<'_>) -> bool {
        match owner {
            LoginOwner::Credential(credential) => credential
                .rotation
                .and_then(|id| self.rotations().get(&id))
                .is_some_and(|rotation| rotation.stage.step().is_some()),
            // Envelopes are monitored separately, by a check that accounts for drills.
            LoginOwner::Grant(grant) => grant.stage != GrantStage::Active || grant.is_sealed(),
        }
    }

    fn has_new_right(&self, target: &TargetName, name: &str, rights: &BTreeSet<String>) -> bool {
        let old = self.accounts().get(&(target.clone(), name.to_owned())).cloned();
        old.is_some_and(|mut account| !account.replace_rights(rights).is_empty())
    }

    fn account_change(
        &self,
        target: &TargetName,
        name: &str,
        rights: Option<&BTreeSet<String>>,
        sessions: &[&TargetSession],
        now: Time,
    ) -> Option<AccountReport> {
        let old = self.accounts().get(&(target.clone(), name.to_owned()));
        let mut new = old.cloned().unwrap_or_default();
        let gained = rights.map(|rights| new.replace_rights(rights)).unwrap_or_default();
        let clients: BTreeSet<&str> =
            sessions.iter().map(|session| truncate_str(&session.client, caps::PLACE_BYTES)).collect();
        let (mut is_off_hours, mut is_in_use) = (false, false);
        if !clients.is_empty() {
            new.most_clients = new.most_clients.max(saturating_u32(clients.len()));
            new.clients = clients.into_iter().take(caps::MAX_ACCOUNT_CLIENTS).map(str::to_owned).collect();
            let identity = self.login_owner(target, name).and_then(LoginOwner::identity);
            is_in_use = self.level() >= Level::FOURTH
                && identity.is_some_and(|name| self.is_use_unrecorded(name, now));
            let mut active = sessions
                .iter()
                .filter(|session| session.idle <= ACTIVE_WITHIN)
                .map(|session| Time(now.0.saturating_sub(session.idle.0)));
            is_off_hours = identity.is_some_and(|identity| active.any(|at| self.is_off_hours(identity, at)))
                && self.recorded_finding(Kind::UseOffHours, &account_object(target, name)).is_none();
        }
        (is_off_hours || is_in_use || old != Some(&new)).then(|| AccountReport {
            name: name.to_owned(),
            account: Some(new),
            gained: gained.stored_at(self.level()),
            is_off_hours,
            is_in_use,
        })
    }
}

impl WatchedAccount {
    /// Replaces the account's rights and describes the new ones. Rights in the first observation do not count as new.
    fn replace_rights(&mut self, rights: &BTreeSet<String>) -> Note {
        let fingerprints = if rights.len() <= caps::MAX_ACCOUNT_RIGHTS {
            rights.iter().map(|right| right_fingerprint(right)).collect()
        } else {
            BTreeSet::new()
        };
        let count = saturating_u32(rights.len());
        match self.rights.replace((count, fingerprints)) {
            Some((previous_count, previous))
                if previous_count <= saturating_u32(caps::MAX_ACCOUNT_RIGHTS) =>
            {
                let new: Vec<&str> = rights
                    .iter()
                    .map(String::as_str)
                    .filter(|right| !previous.contains(&right_fingerprint(right)))
                    .collect();
                describe_new_rights(new)
            }
            Some((previous_count, _)) if count > previous_count => {
                note!(RightCountGrown, count, previous_count)
            }
            Some(_) | None => Note::default(),
        }
    }
}

/// Lists roles and attributes before the rights on single objects, and counts the rights that do not fit.
fn describe_new_rights(mut rights: Vec<&str>) -> Note {
    rights.sort_by_key(|right| split_object_right(right).is_some());
    let mut bytes = 0;
    let fits = |right: &&&str| {
        bytes += right.len() + "; ".len();
        bytes <= NEW_RIGHTS_BYTES
    };
    let shown = rights.iter().take_while(fits).count().max(1).min(rights.len());
    let listed = truncate_str(&rights[..shown].join("; "), NEW_RIGHTS_BYTES).to_owned();
    match rights.len() - shown {
        0 => Note::Text(listed),
        rest => note!(AndMoreRights, listed, rest),
    }
}

fn right_fingerprint(right: &str) -> u32 {
    let hash = Sha256::digest(right);
    u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]])
}

fn saturating_u32(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}
