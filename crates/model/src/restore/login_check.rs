//! Records backups and login checks. Every version is checked after a restore, and versions in use are checked daily.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, truncate_str},
    caps,
    evidence::KeyRights,
    feed::event::{EventKind, EventSubject},
    ledger::{LastBackup, LoginCheck},
    level::Level,
    name::CredentialName,
    outcome::{CommandEffect, CommandOutcome},
    process::{attempt::Liveness, rotation::RotationStage},
    refusal::Code,
    resource::credential::{Credential, FirstServers, KeyTimes, Version, VersionState},
    stored,
    time::{Span, Time},
};

/// If a revocation takes longer than this, its check of the stores waits for the next regular pass.
const RECENT_REVOCATION: Span = Span::minutes(10);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordBackupStarted {
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordBackupCompleted {
    /// When the backed-up state was read.
    pub at: Time,
    /// The last log entry in the backup.
    pub applied: u64,
    /// The last revision in the backup.
    pub revision: u64,
    /// The last ledger entry in the backup.
    pub ledger: u64,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordLoginChecks {
    /// The results, at most [`caps::MAX_LOGIN_CHECKS`](crate::caps::MAX_LOGIN_CHECKS).
    pub login_checks: Vec<LoginCheckResult>,
    /// The results for the stores of these versions, where there is something to report.
    pub stores: Vec<StoreCheckResult>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginCheckResult {
    pub credential: CredentialName,
    pub version: u32,
    pub found: Liveness,
    /// An explanation, truncated to [`caps::LOGIN_CHECK_NOTE_BYTES`](crate::caps::LOGIN_CHECK_NOTE_BYTES).
    pub note: String,
    /// What the target reported about the version just before the test login.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub times: KeyTimes,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub rights: Option<KeyRights>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreCheckResult {
    pub credential: CredentialName,
    pub version: u32,
    /// The remaining problems, or empty if there are none. Truncated like a note.
    #[serde(rename = "wrong")]
    pub problems: String,
    /// What was repaired.
    #[serde(rename = "mended")]
    pub repairs: String,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub first_servers: Vec<FirstServers>,
}

impl Apply for RecordBackupStarted {
    fn object(&self) -> String {
        "cluster".to_owned()
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    /// Audits who takes the backup, and why, before it is sent.
    fn apply(&self, _: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        Ok(CommandEffect::Unchanged)
    }
}

impl Apply for RecordBackupCompleted {
    fn object(&self) -> String {
        "cluster".to_owned()
    }

    fn detail(&self) -> String {
        format!("up to entry {}, revision {}: {}", self.applied, self.revision, self.reason)
    }

    /// Several backups may be taken concurrently. The one with the newest state is kept.
    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        if state.backups().get(&0).is_some_and(|last| last.at >= self.at) {
            return Ok(CommandEffect::Unchanged);
        }
        let backup = LastBackup {
            at: self.at,
            by: actor.to_owned(),
            reason: self.reason.clone(),
            applied: self.applied,
            revision: self.revision,
            ledger: self.ledger,
        };
        state.restore.backups.put(0, backup);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for RecordLoginChecks {
    fn object(&self) -> String {
        format!("{} versions", self.login_checks.len())
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        let stores = self.stores.iter().map(|result| &result.credential);
        self.login_checks
            .iter()
            .map(|result| &result.credential)
            .chain(stores)
            .map(ChangeScope::Credential)
            .collect()
    }

    fn detail(&self) -> String {
        let count = |found: Liveness| self.login_checks.iter().filter(|result| result.found == found).count();
        let refused = count(Liveness::Refused) + count(Liveness::Absent);
        let (live, unknown) = (count(Liveness::Live), count(Liveness::Unknown));
        let mut detail = format!("{live} log in, {refused} are refused, {unknown} could not be asked");
        for stores in self.stores.iter().filter(|stores| !stores.repairs.is_empty()) {
            detail.push_str(&format!("; put right for `{}`: {}", stores.credential, stores.repairs));
        }
        detail
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        check::max_count("looks", self.login_checks.len(), caps::MAX_LOGIN_CHECKS)?;
        check::max_count("stores", self.stores.len(), caps::MAX_LOGIN_CHECKS)?;
        state.refuse_periodic_checks_below_level_2()?;
        if !state.is_observing() {
            state.remove_inactive_login_checks();
        }
        let now = state.now();
        for result in &self.login_checks {
            let key = (result.credential.clone(), result.version);
            if !state.versions().contains(&key) {
                continue;
            }
            state.record_key_times(&key, result.times);
            let is_current = state.credentials().get(&key.0).is_some_and(|row| row.current == Some(key.1));
            if is_current && let Some(rights) = &result.rights {
                state.record_rights(&key.0, key.1, rights);
            }
            let truncate = |text: &str| truncate_str(text, caps::LOGIN_CHECK_NOTE_BYTES).to_owned();
            let is_same_version =
                |check: &&StoreCheckResult| (&check.credential, check.version) == (&key.0, key.1);
            let stores = self
                .stores
                .iter()
                .find(is_same_version)
                .map(|result| truncate(&result.problems))
                .unwrap_or_default();
            let (credential, version) = key.clone();
            let (found, note) = (result.found, truncate(&result.note));
            let was_awaited = state.login_checks().get(&key).is_some_and(|last| last.is_awaited);
            let withheld =
                if was_awaited && is_current { state.credentials().get(&key.0).cloned() } else { None };
            let is_overwritten = withheld.as_ref().is_some_and(|row| state.is_being_overwritten(row));
            // A refusal proves nothing while a rotation is overwriting the value.
            let is_inconclusive = found == Liveness::Unknown || (found != Liveness::Live && is_overwritten);
            let is_awaited = was_awaited && is_inconclusive;
            let is_repair_due =
                state.level() >= Level::SIXTH && actor.principal != "system" && !stores.is_empty();
            let is_new_refusal = is_current
                && !was_awaited
                && matches!(found, Liveness::Refused | Liveness::Absent)
                && state.credentials().get(&key.0).is_some_and(|row| !state.is_current_refused(row));
            if is_new_refusal {
                state.report_unwatched_values(&key.0);
            }
            let row =
                LoginCheck { credential, version, at: now, found, note, stores, is_awaited, is_repair_due };
            let previous = state.login_checks().get(&key).map(|last| (last.found, last.at));
            state.restore.login_checks.put(key.clone(), row);
            state.follow_login_check(&key, previous);
            if let Some(row) = withheld.filter(|row| !is_awaited && state.is_current_refused(row)) {
                state.record_lost_replacement(&row);
            }
        }
        if state.level() >= Level::SIXTH {
            for result in &self.stores {
                for first in &result.first_servers {
                    state.record_first_servers(&result.credential, first);
                }
            }
            for result in self.stores.iter().filter(|result| !result.repairs.is_empty()) {
                state.report_store_repair(
                    &result.credential,
                    truncate_str(&result.repairs, caps::LOGIN_CHECK_NOTE_BYTES),
                );
            }
        }
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// The versions after `after` that are due for a login check.
    ///
    /// A restored cluster checks once each possibly live version whose secret it holds, and repeats inconclusive
    /// checks after [`caps::LOGIN_RECHECK_DELAY`]. Other clusters check active versions daily, and refused ones
    /// sooner.
    pub fn versions_due_for_login_check(
        &self,
        after: Option<&(CredentialName, u32)>,
        now: Time,
    ) -> impl Iterator<Item = &Version> {
        let range = match after {
            Some(key) => (std::ops::Bound::Excluded(key.clone()), std::ops::Bound::Unbounded),
            None => (std::ops::Bound::Unbounded, std::ops::Bound::Unbounded),
        };
        let is_enabled = !self.is_rehearsal() && !self.skips_login_checks_below_level_2();
        let versions = is_enabled.then(|| self.versions().range(range));
        versions.into_iter().flatten().map(|(_, version)| version).filter(move |version| {
            if self.is_observing() {
                self.is_restore_check_due(version, now)
            } else {
                self.is_periodic_check_due(version, now)
            }
        })
    }

    /// Whether an active version is due for another check. It may have been changed outside Revolve.
    fn is_periodic_check_due(&self, version: &Version, now: Time) -> bool {
        let is_rotating = |credential: &Credential| credential.rotation.is_some();
        let is_testable = version.state == VersionState::Active && version.sealed.is_some();
        let last_check = self.login_checks().get(&(version.credential.clone(), version.number));
        if let Some(check) = last_check.filter(|check| is_testable && check.is_awaited) {
            let is_at_rest = self.credentials().get(&version.credential).is_some_and(|it| !is_rotating(it));
            // A rollback has just restored the version that was refused.
            let was_rolled_back = check.found != Liveness::Unknown && is_at_rest;
            return check.at.plus(caps::LOGIN_RECHECK_DELAY) <= now || was_rolled_back;
        }
        let Some(credential) = self.credentials().get(&version.credential) else { return false };
        if !is_testable {
            return false;
        }
        if self.new_login_to_retest(&credential.name, now) == Some(version.number) {
            return true;
        }
        if let Some(rotation) = credential.rotation.and_then(|id| self.rotations().get(&id)) {
            // An overlap can last for days, and a refusal that has been put right must not be reported until its end.
            let is_time = |last: Time| last.plus(caps::REFUSED_LOGIN_CHECK_INTERVAL) <= now;
            return rotation.stage == RotationStage::Drain
                && last_check.map(|it| it.at).max(version.verified).is_some_and(is_time)
                && (self.is_current_refused(credential) || self.must_retest_during_overlap(rotation));
        }
        if self.has_unchecked_stores(version) {
            return true;
        }
        let must_read_servers_from_store = self.lacks_first_servers(credential);
        let due = match last_check {
            Some(result) if result.is_repair_due && result.found == Liveness::Live => None,
            _ if must_read_servers_from_store => {
                last_check.map(|it| it.at.plus(caps::REFUSED_LOGIN_CHECK_INTERVAL))
            }
            Some(result) if result.found == Liveness::Live && result.stores.is_empty() => {
                Some(result.at.plus(caps::LOGIN_CHECK_INTERVAL))
            }
            Some(result) => Some(result.at.plus(caps::REFUSED_LOGIN_CHECK_INTERVAL)),
            None => version.verified.map(|at| at.plus(caps::LOGIN_CHECK_INTERVAL)),
        };
        due.is_none_or(|due| due <= now)
    }

    /// Whether a check is due because a value has just been revoked that a store may still hand out. This looks only at the
    /// newest events, so that it can be polled.
    #[must_use]
    pub fn has_urgent_store_check(&self, now: Time) -> bool {
        let recent = self.events().values().rev().take_while(|it| now.since(it.at) < RECENT_REVOCATION);
        let revocations = recent.filter(|it| it.kind == EventKind::CredentialRevoked);
        let mut current_versions = revocations.filter_map(|event| {
            let EventSubject::Version { credential, .. } = &event.about else { return None };
            self.versions().get(&(credential.clone(), self.credentials().get(credential)?.current?))
        });
        !self.is_observing()
            && current_versions.any(|it| self.has_unchecked_stores(it) && self.is_periodic_check_due(it, now))
    }

    /// An urgent rotation does not wait for the stores, so they may still hand out the value that it has ended.
    fn has_unchecked_stores(&self, current: &Version) -> bool {
        self.ended_without_store_check(&current.credential).is_some_and(|ended| {
            let last_check = self.login_checks().get(&(current.credential.clone(), current.number));
            last_check.map(|it| it.at).max(current.verified) < Some(ended)
        })
    }

    /// The checks of active versions whose last test login failed.
    pub fn refused_logins(&self) -> impl Iterator<Item = &LoginCheck> {
        let is_active = |result: &&LoginCheck| {
            let version = self.versions().get(&(result.credential.clone(), result.version));
            version.is_some_and(|version| version.state == VersionState::Active)
        };
        let is_refused = |result: &&LoginCheck| matches!(result.found, Liveness::Refused | Liveness::Absent);
        let checks = if self.is_observing() { None } else { Some(self.login_checks().marked()) };
        checks.into_iter().flatten().map(|(_, row)| row).filter(is_refused).filter(is_active)
    }

    /// The checks of active versions that are missing from a store, or whose stores are not writable.
    pub fn failed_store_checks(&self) -> impl Iterator<Item = &LoginCheck> {
        let is_active = |result: &&LoginCheck| {
            let version = self.versions().get(&(result.credential.clone(), result.version));
            version.is_some_and(|version| version.state == VersionState::Active)
        };
        self.login_checks()
            .marked()
            .map(|(_, row)| row)
            .filter(|result| !result.stores.is_empty())
            .filter(is_active)
    }

    /// Makes the check of the current version due, which writes that version to the stores that lack it.
    pub(crate) fn request_store_repair(&mut self, name: &CredentialName) {
        if self.level() < Level::SIXTH || self.is_observing() {
            return;
        }
        let Some(version) = self.credentials().get(name).and_then(|it| it.current) else { return };
        let key = (name.clone(), version);
        // Until the first check, the last test is the rotation's. A version without either is due anyway.
        let verification = self.versions().get(&key).and_then(|it| it.verified).map(|at| LoginCheck {
            credential: name.clone(),
            version,
            at,
            found: Liveness::Live,
            note: String::new(),
            stores: String::new(),
            is_awaited: false,
            is_repair_due: false,
        });
        if let Some(last) = self.login_checks().get(&key).cloned().or(verification) {
            self.restore.login_checks.put(key, LoginCheck { is_repair_due: true, ..last });
        }
    }

    /// A restore forgets which repairs were due, and records no new ones until it is confirmed.
    pub(super) fn request_all_store_repairs(&mut self) {
        let with_stores = self.credentials().values().filter(|it| !it.stores.is_empty());
        for name in Vec::from_iter(with_stores.map(|it| it.name.clone())) {
            self.request_store_repair(&name);
        }
    }

    fn record_key_times(&mut self, key: &(CredentialName, u32), reported: KeyTimes) {
        let Some(version) = self.versions().get(key) else { return };
        let tested_at = self
            .login_checks()
            .get(key)
            .map(|check| check.at)
            .max(version.verified)
            .unwrap_or(version.created);
        // Revolve's own test login must not count as a use.
        let last_used = reported.last_used.filter(|used_at| *used_at > tested_at.plus(caps::TEST_LOGIN_SKEW));
        // Some targets report the expiry only when they issue a key.
        let times = KeyTimes {
            expires: reported.expires.or(version.times.expires),
            last_used: last_used.max(version.times.last_used),
            renew_at: reported.renew_at.or(version.times.renew_at),
        };
        if times != version.times {
            self.update_version(key, |version| version.times = times);
            self.plan_early_run(&key.0);
        }
    }

    fn remove_inactive_login_checks(&mut self) {
        let is_active = |key: &(CredentialName, u32)| {
            self.versions().get(key).is_some_and(|version| version.state == VersionState::Active)
        };
        let inactive: Vec<_> =
            self.login_checks().iter().map(|(key, _)| key).filter(|key| !is_active(key)).cloned().collect();
        for key in inactive {
            self.restore.login_checks.remove(&key);
        }
    }

    fn is_restore_check_due(&self, version: &Version, now: Time) -> bool {
        needs_restore_check(version)
            && match self.login_checks().get(&(version.credential.clone(), version.number)) {
                None => true,
                Some(result) => {
                    result.found == Liveness::Unknown && result.at.plus(caps::LOGIN_RECHECK_DELAY) <= now
                }
            }
    }

    /// How many versions a restored cluster checks in total.
    #[must_use]
    pub fn restore_check_count(&self) -> usize {
        self.versions()
            .values()
            .filter(|version| needs_restore_check(version) && !self.is_rehearsal())
            .count()
    }

    pub(crate) fn clear_login_checks(&mut self) {
        let keys: Vec<_> = self.login_checks().iter().map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.restore.login_checks.remove(&key);
        }
    }
}

/// Whether a restored cluster checks this version. A candidate that no target accepts yet is skipped.
fn needs_restore_check(version: &Version) -> bool {
    let may_be_accepted =
        matches!(version.state, VersionState::Active | VersionState::Tainted | VersionState::Revoked);
    may_be_accepted && version.sealed.is_some()
}
