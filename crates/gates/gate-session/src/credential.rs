//! The versions of one credential that the gate holds: the current one, and those that connections still use.

use std::{sync::Arc, time::Duration};

use api::v1::{self, EventKind};
use gate_policy::{Caller, Refusal, RefusalCause};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use crate::{
    UpstreamLogin, lock,
    login::{LoginVersion, UpstreamLoginFields, VerifyLoginError},
};

/// How long the upstream gets to end the sessions that were closed at `overlapMax`. After the acknowledgement, the
/// cluster would count any remaining session as a user of the old login.
const CLOSE_GRACE: Duration = Duration::from_secs(1);
/// How long an acknowledgement waits for callers' requests to test a new key at an HTTP upstream.
const FIRST_RESPONSE_WAIT: Duration = Duration::from_secs(5);

/// Why a gate that does not know what has failed keeps a rollout halted.
pub(super) const UNKNOWN_FAILURE: &str = "the rollout has halted, and this gate cannot repeat the test that failed; abort the rotation, and rotate again";

pub(super) struct TrackedCredential {
    pub name: String,
    state: watch::Sender<CredentialVersions>,
    progress: Arc<Notify>,
}

#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
struct CredentialVersions {
    current: Option<Arc<LoginVersion>>,
    /// Superseded or ended versions, kept until their last holder is dropped.
    earlier_versions: Vec<Arc<LoginVersion>>,
    /// Incremented on each invalidation. A response to a request from an earlier generation is stale.
    generation: u64,
    /// Whether `current` was fetched from the cluster after the last invalidation.
    is_up_to_date: bool,
    has_attempted_fetch: bool,
    /// Why there is no current version.
    unavailable_reason: Option<Refusal>,
    /// Why the newest version does not work. `current` is then an older version, or the failing one if there is no
    /// fallback.
    failure: Option<VerifyLoginError>,
    /// The version in use, if it is newer than every version in the last snapshot: it was revoked, or lost in a restore.
    unlisted_version: Option<u32>,
    /// When connections were last closed at `overlapMax`.
    closed_at: Option<Instant>,
    /// When `current` replaced another version, if the credential is used at an HTTP upstream.
    replaced_http_key_at: Option<Instant>,
    /// Whether no listener can log in by itself, so that only its callers' requests test a version.
    is_tested_only_by_callers: bool,
    /// The version on which the cluster has recorded a failure of this gate's consumer, or 0.
    halted_version: u32,
    /// Whether the gate has started without a list of its callers' databases, and has neither accepted a version nor seen
    /// one fail since.
    lacks_databases: bool,
}

/// The state of a credential, for metrics.
pub struct CredentialStats {
    /// The version that new connections use, or 0 if there is none.
    pub version: u32,
    pub is_failing: bool,
    pub old_login_holders: usize,
}

/// The condition that must hold before an event counts as enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EnforcementCondition {
    /// The newest version is in use, and no replaced version below this one has a holder. So 0 requires only the
    /// former, and `u32::MAX` covers every replaced version.
    MovedTo(u32),
    /// After an aborted rotation: the newest version is in use, and no version above this one has a holder.
    ReturnedTo(u32),
    /// This version has no holder.
    Dropped(u32),
}

pub(super) fn not_subscribed_refusal(name: &str) -> Refusal {
    let message =
        format!("credential `{name}` does not exist, or the gate's consumer does not subscribe to it");
    Refusal::new(RefusalCause::Unavailable, message, "add it to the consumer's `subscription`")
}

impl TrackedCredential {
    pub fn new(name: &str, progress: &Arc<Notify>) -> Self {
        Self { name: name.to_owned(), state: watch::Sender::default(), progress: Arc::clone(progress) }
    }

    /// Returns a login of the current version. Waits up to `max_wait` if there is none, or if it is the `rejected_login` one.
    pub async fn acquire_login(
        &self,
        caller: &Arc<Caller>,
        rejected_login: Option<&UpstreamLogin>,
        max_wait: Duration,
    ) -> Result<UpstreamLogin, Refusal> {
        let is_usable = |version: &&Arc<LoginVersion>| {
            rejected_login.is_none_or(|rejected_login| !rejected_login.has_version(version))
        };
        // The login is acquired under the lock, so a version cannot gain a holder after it was replaced.
        let try_acquire = |state: &CredentialVersions| {
            state.current.as_ref().filter(is_usable).map(|version| version.acquire_login(caller))
        };
        let mut login = try_acquire(&self.state.borrow());
        if login.is_none() {
            let mut changes = self.state.subscribe();
            let acquired = changes.wait_for(|state| {
                login = try_acquire(state);
                login.is_some()
            });
            drop(timeout(max_wait, acquired).await);
        }
        login.ok_or_else(|| {
            let (name, state) = (&self.name, self.state.borrow());
            let message = match (&state.current, &state.unavailable_reason) {
                (Some(version), _) => format!("the upstream refuses version {} of `{name}`", version.number),
                (None, Some(refusal)) => return refusal.clone(),
                (None, None) => format!("the gate has no login of `{name}` yet"),
            };
            Refusal::new(RefusalCause::Unavailable, message, format!("see `revolve credential get {name}`"))
        })
    }

    /// Resolves once the first fetch has finished, whether or not it succeeded.
    pub async fn wait_for_first_fetch(&self) {
        drop(self.state.subscribe().wait_for(|state| state.has_attempted_fetch).await);
    }

    /// Resolves when the credential has to be fetched. Returns the generation to pass back with the result.
    pub async fn wait_until_stale(&self) -> u64 {
        self.state
            .subscribe()
            .wait_for(|state| !state.is_up_to_date)
            .await
            .map_or(0, |state| state.generation)
    }

    pub async fn wait_for_invalidation(&self, generation: u64) {
        drop(self.state.subscribe().wait_for(|state| state.generation != generation).await);
    }

    pub fn has_login(&self) -> bool {
        self.state.borrow().current.is_some()
    }

    /// Applies an event, ending a revoked version immediately. Returns the condition under which the event is enforced.
    pub fn apply_event(&self, event: &v1::Event) -> EnforcementCondition {
        let (name, number) = (&self.name, event.version);
        let mut condition = EnforcementCondition::MovedTo(0);
        self.update_state(|state| {
            let is_current = state.current.as_ref().is_some_and(|current| current.number == number);
            match event.kind() {
                EventKind::CredentialRevoked => {
                    let status = match (event.revocation.as_str(), event.reason_code.as_str()) {
                        ("", _) => "retired".to_owned(),
                        (revocation, "hold") => format!("on hold ({revocation})"),
                        (revocation, _) => format!("revoked ({revocation})"),
                    };
                    let reason = self.ended_refusal(format!("version {number} of `{name}` is {status}"));
                    state.end_versions(|version| version == number, &reason);
                    condition = EnforcementCondition::Dropped(number);
                    // A fetch in flight may return the revoked version, so only an up-to-date credential skips the
                    // refetch.
                    if state.is_up_to_date && state.current.is_some() {
                        return;
                    }
                }
                EventKind::CredentialRotated => {
                    condition = EnforcementCondition::MovedTo(number);
                    if is_current && state.is_up_to_date {
                        return;
                    }
                }
                EventKind::CredentialRestored => condition = EnforcementCondition::ReturnedTo(number),
                EventKind::HoldLifted | EventKind::GrantEnded | EventKind::Unspecified => {}
            }
            state.invalidate();
        });
        condition
    }

    /// Ends the versions that a snapshot does not list as valid. A current version that is newer than all listed ones stays
    /// until [`Self::end_unlisted_version`], because a restored cluster may lack the only login that works.
    pub fn apply_snapshot(&self, snapshot: &v1::Snapshot) -> EnforcementCondition {
        let listed_versions = || snapshot.versions.iter().filter(|listed| listed.credential == self.name);
        // A tainted version is being phased out, but still works.
        let is_valid = |number| {
            listed_versions()
                .any(|listed| listed.version == number && ["active", "tainted"].contains(&&*listed.state))
        };
        self.update_state(|state| {
            let current = state.current.as_ref().map(|current| current.number);
            let unlisted = current.filter(|number| listed_versions().all(|listed| listed.version < *number));
            state.end_versions(
                |number| !is_valid(number) && Some(number) != unlisted,
                &self.unlisted_refusal(),
            );
            state.unlisted_version = unlisted;
            state.invalidate();
        });
        EnforcementCondition::MovedTo(u32::MAX)
    }

    /// Ends the version that [`Self::apply_snapshot`] kept. Call it once the fetch in `generation` has succeeded or failed
    /// permanently. A restored cluster that withholds its own value only returns transient errors.
    pub fn end_unlisted_version(&self, generation: u64) {
        self.update_state(|state| {
            if state.generation == generation
                && let Some(unlisted) = state.unlisted_version.take()
            {
                state.end_versions(|number| number == unlisted, &self.unlisted_refusal());
            }
        });
    }

    fn unlisted_refusal(&self) -> Refusal {
        self.ended_refusal(format!("the login of `{}` is not valid any more", self.name))
    }

    /// Ends every version, because the gate would no longer be notified of their revocation.
    pub fn end_all_versions(&self, reason: &Refusal) {
        self.update_state(|state| {
            state.end_versions(|_| true, reason);
            state.invalidate();
        });
    }

    /// Triggers a new fetch from the cluster.
    pub fn invalidate(&self) {
        self.update_state(CredentialVersions::invalidate);
    }

    /// Whether `secret` is the current version, and has passed its verification.
    pub fn is_verified(&self, secret: &v1::GetSecretResponse) -> bool {
        let (state, fields) = (self.state.borrow(), UpstreamLoginFields::from(secret.clone()));
        state.failure.is_none()
            && state.current.as_ref().is_some_and(|current| current.matches(secret.version, &fields))
    }

    /// Whether the current version can stay in use if `secret` does not work.
    pub fn has_fallback_for(&self, secret: &v1::GetSecretResponse) -> bool {
        self.state
            .borrow()
            .current
            .as_ref()
            .is_some_and(|current| current.is_fallback_for(&secret.clone().into()))
    }

    /// Switches to a verified version, unless `generation` is stale.
    pub fn accept_version(&self, generation: u64, secret: v1::GetSecretResponse) {
        self.update_state(|state| {
            if state.generation == generation {
                (state.is_up_to_date, state.failure, state.lacks_databases) = (true, None, false);
                self.switch_to(state, secret);
            }
        });
    }

    /// Records that the version fetched in `generation` does not work. New connections use `fallback` if given,
    /// otherwise the current version.
    pub fn reject_version(
        &self,
        generation: u64,
        failure: VerifyLoginError,
        fallback: Option<v1::GetSecretResponse>,
    ) {
        self.update_state(|state| {
            if state.generation == generation {
                (state.has_attempted_fetch, state.failure) = (true, Some(failure));
                if let Some(secret) = fallback {
                    self.switch_to(state, secret);
                }
            }
        });
    }

    /// Why the newest version does not work.
    pub fn failure_message(&self) -> Option<String> {
        self.state.borrow().failure.as_ref().map(ToString::to_string)
    }

    /// Why the version that `condition` waits for does not work.
    pub fn failure_for(&self, condition: EnforcementCondition) -> Option<String> {
        let state = self.state.borrow();
        // Such a gate has seen no failure. Reporting one would keep the halt after the instance that failed has recovered.
        if state.lacks_databases {
            return None;
        }
        state.failure.as_ref().map(ToString::to_string).or_else(|| state.http_refusal(condition))
    }

    /// Whether an HTTP upstream refuses the version that `condition` waits for, or an MCP server does not start with it.
    pub fn is_refused_over_http(&self, condition: EnforcementCondition) -> bool {
        self.state.borrow().http_refusal(condition).is_some()
    }

    /// Whether `condition` is about a version that neither the gate nor a request has tested.
    pub fn is_untested(&self, condition: EnforcementCondition) -> bool {
        let state = self.state.borrow();
        let was_accepted = state.current.as_ref().is_some_and(|it| it.works_over_http() == Some(true));
        let lacks_test = state.is_tested_only_by_callers && !was_accepted;
        (lacks_test && condition.needs_newest_version()) || state.untested_since(condition).is_some()
    }

    pub fn mark_tested_only_by_callers(&self) {
        self.update_state(|state| state.is_tested_only_by_callers = true);
    }

    pub fn set_lacks_databases(&self, lacks_databases: bool) {
        self.update_state(|state| state.lacks_databases = lacks_databases);
    }

    pub fn set_halted_version(&self, number: u32) {
        self.state.send_if_modified(|state| std::mem::replace(&mut state.halted_version, number) != number);
    }

    /// Whether version `number` has halted the rollout, possibly at a database that this gate does not know.
    pub fn may_fail_at_unknown_database(&self, number: u32) -> bool {
        let state = self.state.borrow();
        state.lacks_databases && state.halted_version == number
    }

    fn switch_to(&self, state: &mut CredentialVersions, secret: v1::GetSecretResponse) {
        let (number, fields) = (secret.version, UpstreamLoginFields::from(secret));
        (state.has_attempted_fetch, state.unavailable_reason) = (true, None);
        if state.current.as_ref().is_some_and(|current| current.matches(number, &fields)) {
            return;
        }
        tracing::info!(credential = self.name, version = number, "new connections use this version");
        let is_http_key =
            |old: &Arc<LoginVersion>| state.replaced_http_key_at.is_some() || old.works_over_http().is_some();
        let replaces_http_key = state.current.as_ref().is_some_and(is_http_key);
        state.replaced_http_key_at = replaces_http_key.then(Instant::now);
        let new = LoginVersion::new(number, fields, Arc::clone(&self.progress));
        if let Some(old) = state.current.replace(Arc::clone(&new)) {
            *lock(&new.responses) = lock(&old.responses).for_successor(number < old.number);
            old.superseded.cancel();
            state.earlier_versions.push(old);
        }
    }

    /// Records that the fetch in `generation` failed. `is_final` means that the cluster has no version for this gate.
    pub fn record_fetch_failure(&self, generation: u64, reason: &str, is_final: bool) {
        let name = &self.name;
        let message = format!("the gate has no login of `{name}`: {reason}");
        self.update_state(|state| {
            if state.generation == generation {
                state.unavailable_reason = Some(Refusal::new(
                    RefusalCause::Unavailable,
                    message,
                    format!("see `revolve credential get {name}`"),
                ));
                (state.is_up_to_date, state.has_attempted_fetch) =
                    (is_final && state.current.is_none(), true);
                if is_final {
                    state.failure = None;
                }
            }
        });
    }

    /// Describes why the condition is not met yet, or returns `None` if it is met.
    pub fn describe_blocker(&self, condition: EnforcementCondition) -> Option<String> {
        let state = self.state.borrow();
        let is_replaced = |version: &LoginVersion| {
            state.current.as_ref().is_none_or(|current| current.number != version.number)
        };
        let is_blocking = |version: &&Arc<LoginVersion>| match condition {
            EnforcementCondition::MovedTo(number) => version.number < number && is_replaced(version),
            EnforcementCondition::ReturnedTo(number) => version.number > number && is_replaced(version),
            EnforcementCondition::Dropped(number) => {
                version.number == number && version.end.reason().is_some()
            }
        };
        if condition.needs_newest_version() {
            if !state.is_up_to_date {
                let not_fetched = || "the newest version cannot be read yet".to_owned();
                return Some(state.failure.as_ref().map_or_else(not_fetched, ToString::to_string));
            }
            if state.closed_at.is_some_and(|closed_at| closed_at.elapsed() < CLOSE_GRACE) {
                return Some("connections with the old login are closing".to_owned());
            }
            if let Some(refusal) = state.http_refusal(condition) {
                return Some(refusal);
            }
            if state.may_fail_at_unknown_path(condition) {
                return Some(UNKNOWN_FAILURE.to_owned());
            }
            if state.awaits_responses(condition) {
                return Some("requests have yet to test the new version".to_owned());
            }
        }
        state.earlier_versions.iter().filter(is_blocking).find_map(|version| {
            let (count, oldest) = version.holder_summary()?;
            let Caller { listener, task, address, .. } = &*oldest;
            let reason = version.blocker().map(|it| format!("; one cannot move, because {it}")).unwrap_or_default();
            Some(format!(
                "version {} is still used by {count} connection(s) or request(s); the oldest is of task `{task}` from \
                 {address} at listener `{listener}`{reason}",
                version.number
            ))
        })
    }

    /// Ends the versions whose overlap has expired, which cuts their connections. A version that the gate could not
    /// replace stays valid.
    pub fn end_overdue(&self, numbers: &[u32]) {
        self.state.send_if_modified(|state| {
            let is_current = |number| state.current.as_ref().is_some_and(|current| current.number == number);
            for version in &state.earlier_versions {
                let (name, number) = (&self.name, version.number);
                let is_overdue = numbers.contains(&number) && !is_current(number);
                if !is_overdue {
                    continue;
                }
                let Some((count, _)) = version.holder_summary() else { continue };
                let reason = self.ended_refusal(format!(
                    "version {number} of `{name}` was replaced, and `overlapMax` has passed"
                ));
                if version.end.set(reason.clone()) {
                    tracing::warn!("{reason}: closing {count} connection(s) or request(s)");
                    state.closed_at = Some(Instant::now());
                }
            }
            false
        });
    }

    /// Refuses if there is no login, or if the login failed verification everywhere.
    pub fn check_ready(&self) -> Result<(), Refusal> {
        let state = self.state.borrow();
        let message = match (&state.current, &state.failure, &state.unavailable_reason) {
            (Some(_), Some(failure), _) if !failure.works_elsewhere => failure.to_string(),
            (Some(_), ..) => return Ok(()),
            (None, _, Some(refusal)) => return Err(refusal.clone()),
            (None, _, None) => format!("the gate has no login of `{}` yet", self.name),
        };
        Err(Refusal::new(RefusalCause::Unavailable, message, ""))
    }

    pub fn stats(&self) -> CredentialStats {
        let state = self.state.borrow();
        CredentialStats {
            version: state.current.as_ref().map_or(0, |version| version.number),
            is_failing: state.failure.is_some(),
            old_login_holders: state
                .earlier_versions
                .iter()
                .filter_map(|version| version.holder_summary())
                .map(|(count, _)| count)
                .sum(),
        }
    }

    /// Drops the earlier versions that have no holder, which erases their secrets.
    pub fn drop_unused_versions(&self) {
        self.state.send_if_modified(|state| {
            state.earlier_versions.retain(|version| version.holder_summary().is_some());
            false
        });
    }

    fn update_state(&self, change: impl FnOnce(&mut CredentialVersions)) {
        self.state.send_modify(change);
        self.progress.notify_one();
    }

    fn ended_refusal(&self, message: String) -> Refusal {
        Refusal::new(
            RefusalCause::Ended,
            message,
            format!("connect again, or see `revolve credential get {}`", self.name),
        )
    }
}

impl EnforcementCondition {
    pub const fn needs_newest_version(self) -> bool {
        matches!(self, Self::MovedTo(_) | Self::ReturnedTo(_))
    }
}

impl CredentialVersions {
    /// The current version, if `condition` is that of the rotation which introduced it.
    fn rotated_to(&self, condition: EnforcementCondition) -> Option<&LoginVersion> {
        self.current.as_deref().filter(|current| condition == EnforcementCondition::MovedTo(current.number))
    }

    fn http_refusal(&self, condition: EnforcementCondition) -> Option<String> {
        let version = self.rotated_to(condition)?;
        let (number, responses) = (version.number, lock(&version.responses));
        if responses.fails_to_start() {
            return Some(format!("the MCP server does not start with version {number}; see the gate's log"));
        }
        let status = responses.refusal()?;
        Some(format!("the upstream refuses version {number} with {status} at one or more paths"))
    }

    /// Whether `condition` covers a version that has halted the rollout, possibly at a path that this gate does not know.
    fn may_fail_at_unknown_path(&self, condition: EnforcementCondition) -> bool {
        let Some(current) = &self.current else { return false };
        self.is_tested_only_by_callers
            && current.number == self.halted_version
            && matches!(condition, EnforcementCondition::MovedTo(number) if number >= current.number)
            && !lock(&current.responses).is_conclusive()
    }

    fn awaits_responses(&self, condition: EnforcementCondition) -> bool {
        let Some(version) = self.rotated_to(condition) else { return false };
        let is_recent = |since: Instant| since.elapsed() < FIRST_RESPONSE_WAIT;
        let responses = lock(&version.responses);
        (self.replaced_http_key_at.is_some_and(is_recent) && responses.awaits_responses())
            || responses.awaits_start_since().is_some_and(is_recent)
    }

    fn untested_since(&self, condition: EnforcementCondition) -> Option<Instant> {
        let is_untested = self.rotated_to(condition)?.works_over_http().is_none();
        if is_untested { self.replaced_http_key_at } else { None }
    }

    fn invalidate(&mut self) {
        (self.generation, self.is_up_to_date) = (self.generation + 1, false);
    }

    fn end_versions(&mut self, should_end: impl Fn(u32) -> bool, reason: &Refusal) {
        if let Some(current) = self.current.take_if(|current| should_end(current.number)) {
            tracing::warn!("{reason}: closing the connections and requests that use it");
            self.unavailable_reason = Some(Refusal { cause: RefusalCause::Unavailable, ..reason.clone() });
            self.earlier_versions.push(current);
        }
        for version in self.earlier_versions.iter().filter(|version| should_end(version.number)) {
            version.end.set(reason.clone());
        }
    }
}
