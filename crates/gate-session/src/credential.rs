//! The versions of one credential that the gate holds: the current one, and those that connections still use.

use std::{sync::Arc, time::Duration};

use api::v1::{self, EventKind};
use gate_policy::{Caller, Cause, Refusal};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use crate::{
    Login,
    login::{Fields, LoginFailure, Version},
};

/// How long the upstream gets to end the sessions that were closed at `overlapMax`. After the acknowledgement, the
/// cluster would count any remaining session as a user of the old login.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

pub(super) struct Credential {
    pub name: String,
    held: watch::Sender<Held>,
    progress: Arc<Notify>,
}

#[derive(Default)]
struct Held {
    current: Option<Arc<Version>>,
    /// Superseded or ended versions, kept until their last holder is dropped.
    earlier: Vec<Arc<Version>>,
    /// Incremented on each invalidation. A response to a request from an earlier generation is stale.
    news: u64,
    /// Whether `current` was fetched from the cluster after the last invalidation.
    is_settled: bool,
    was_asked: bool,
    /// Why there is no current version.
    lack: Option<Refusal>,
    /// Why the newest version does not work. `current` is then an older version, or the failing one if there is no
    /// fallback.
    failure: Option<LoginFailure>,
    /// When connections were last closed at `overlapMax`.
    closed_at: Option<Instant>,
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
pub(super) enum Condition {
    /// The newest version is in use, and no version below this one has a holder.
    MovedTo(u32),
    /// After an aborted rotation: the newest version is in use, and no version above this one has a holder.
    ReturnedTo(u32),
    /// This version has no holder.
    Dropped(u32),
}

pub(super) fn not_covered(name: &str) -> Refusal {
    let message =
        format!("credential `{name}` does not exist, or the gate's consumer does not subscribe to it");
    Refusal::new(Cause::Unavailable, message, "add it to the consumer's `subscription`")
}

impl Credential {
    pub fn new(name: &str, progress: &Arc<Notify>) -> Self {
        Self { name: name.to_owned(), held: watch::Sender::default(), progress: Arc::clone(progress) }
    }

    /// Returns a login of the current version. Waits up to `within` if there is none, or if it is the `refused` one.
    pub async fn lend(
        &self,
        caller: &Arc<Caller>,
        refused: Option<&Login>,
        within: Duration,
    ) -> Result<Login, Refusal> {
        let is_usable = |version: &&Arc<Version>| refused.is_none_or(|refused| !refused.is_of(version));
        // The login is acquired under the lock, so a version cannot gain a holder after it was replaced.
        let try_acquire =
            |state: &Held| state.current.as_ref().filter(is_usable).map(|version| version.lend(caller));
        let mut login = try_acquire(&self.held.borrow());
        if login.is_none() {
            let mut changes = self.held.subscribe();
            let acquired = changes.wait_for(|state| {
                login = try_acquire(state);
                login.is_some()
            });
            drop(timeout(within, acquired).await);
        }
        login.ok_or_else(|| {
            let (name, state) = (&self.name, self.held.borrow());
            let message = match (&state.current, &state.lack) {
                (Some(version), _) => format!("the upstream refuses version {} of `{name}`", version.number),
                (None, Some(refusal)) => return refusal.clone(),
                (None, None) => format!("the gate has no login of `{name}` yet"),
            };
            Refusal::new(Cause::Unavailable, message, format!("see `revolve credential get {name}`"))
        })
    }

    /// Resolves once the first fetch has finished, whether or not it succeeded.
    pub async fn asked(&self) {
        drop(self.held.subscribe().wait_for(|state| state.was_asked).await);
    }

    /// Resolves when the credential has to be fetched. Returns the generation to pass back with the result.
    pub async fn unsettled(&self) -> u64 {
        self.held.subscribe().wait_for(|state| !state.is_settled).await.map_or(0, |state| state.news)
    }

    pub async fn news_after(&self, generation: u64) {
        drop(self.held.subscribe().wait_for(|state| state.news != generation).await);
    }

    pub fn has_login(&self) -> bool {
        self.held.borrow().current.is_some()
    }

    /// Applies an event, ending a revoked version immediately. Returns the condition under which the event is enforced.
    pub fn observe(&self, event: &v1::Event) -> Condition {
        let (name, number) = (&self.name, event.version);
        let mut condition = Condition::MovedTo(0);
        self.change(|state| {
            let is_current = state.current.as_ref().is_some_and(|it| it.number == number);
            match event.kind() {
                EventKind::CredentialRevoked => {
                    let status = match (event.revocation.as_str(), event.reason_code.as_str()) {
                        ("", _) => "retired".to_owned(),
                        (revocation, "hold") => format!("on hold ({revocation})"),
                        (revocation, _) => format!("revoked ({revocation})"),
                    };
                    let reason = self.ended(format!("version {number} of `{name}` is {status}"));
                    state.end(|version| version == number, &reason);
                    condition = Condition::Dropped(number);
                    // A fetch in flight may return the revoked version, so only an up-to-date credential skips the
                    // refetch.
                    if state.is_settled && state.current.is_some() {
                        return;
                    }
                }
                EventKind::CredentialRotated => {
                    condition = Condition::MovedTo(number);
                    if is_current && state.is_settled {
                        return;
                    }
                }
                EventKind::CredentialRestored => condition = Condition::ReturnedTo(number),
                EventKind::HoldLifted | EventKind::GrantEnded | EventKind::Unspecified => {}
            }
            state.doubt();
        });
        condition
    }

    /// Ends the versions that a snapshot does not list as valid.
    pub fn observe_snapshot(&self, snapshot: &v1::Snapshot) -> Condition {
        let own = || snapshot.versions.iter().filter(|row| row.credential == self.name);
        let is_valid =
            |number| own().any(|row| row.version == number && ["active", "tainted"].contains(&&*row.state));
        let reason = self.ended(format!("the login of `{}` is not valid any more", self.name));
        self.change(|state| {
            state.end(|number| !is_valid(number), &reason);
            state.doubt();
        });
        Condition::MovedTo(u32::MAX)
    }

    /// Ends every version, because the gate would no longer be notified of their revocation.
    pub fn withdraw(&self, reason: &Refusal) {
        self.change(|state| {
            state.end(|_| true, reason);
            state.doubt();
        });
    }

    /// Triggers a new fetch from the cluster.
    pub fn doubt(&self) {
        self.change(Held::doubt);
    }

    /// Whether this is the current version, and has passed its verification.
    pub fn is_verified(&self, secret: &v1::GetSecretResponse) -> bool {
        let (state, fields) = (self.held.borrow(), Fields::from(secret.clone()));
        state.failure.is_none() && state.current.as_ref().is_some_and(|it| it.is(secret.version, &fields))
    }

    /// Whether the current version can stay in use if this one does not work.
    pub fn has_fallback_for(&self, secret: &v1::GetSecretResponse) -> bool {
        self.held.borrow().current.as_ref().is_some_and(|it| it.is_fallback_for(&secret.clone().into()))
    }

    /// Switches to a verified version, unless `generation` is stale.
    pub fn take(&self, generation: u64, secret: v1::GetSecretResponse) {
        self.change(|state| {
            if state.news == generation {
                (state.is_settled, state.failure) = (true, None);
                self.switch_to(state, secret);
            }
        });
    }

    /// Records that the version fetched in `generation` does not work. New connections use `fallback` if given,
    /// otherwise the current version.
    pub fn reject(&self, generation: u64, failure: LoginFailure, fallback: Option<v1::GetSecretResponse>) {
        self.change(|state| {
            if state.news == generation {
                (state.was_asked, state.failure) = (true, Some(failure));
                if let Some(secret) = fallback {
                    self.switch_to(state, secret);
                }
            }
        });
    }

    /// Why the newest version does not work.
    pub fn failure(&self) -> Option<String> {
        self.held.borrow().failure.as_ref().map(ToString::to_string)
    }

    fn switch_to(&self, state: &mut Held, secret: v1::GetSecretResponse) {
        let (number, fields) = (secret.version, Fields::from(secret));
        (state.was_asked, state.lack) = (true, None);
        if state.current.as_ref().is_some_and(|current| current.is(number, &fields)) {
            return;
        }
        tracing::info!(credential = self.name, version = number, "new connections use this version");
        if let Some(old) = state.current.replace(Version::new(number, fields, Arc::clone(&self.progress))) {
            old.superseded.cancel();
            state.earlier.push(old);
        }
    }

    /// Records that the fetch in `generation` failed. `is_final` means that the cluster has no valid version.
    pub fn miss(&self, generation: u64, reason: &str, is_final: bool) {
        let name = &self.name;
        let message = format!("the gate has no login of `{name}`: {reason}");
        self.change(|state| {
            if state.news == generation {
                state.lack = Some(Refusal::new(
                    Cause::Unavailable,
                    message,
                    format!("see `revolve credential get {name}`"),
                ));
                (state.is_settled, state.was_asked) = (is_final && state.current.is_none(), true);
                state.failure.take_if(|_| is_final);
            }
        });
    }

    /// Describes why the condition is not met yet, or returns `None` if it is met.
    pub fn obstacle(&self, condition: Condition) -> Option<String> {
        let state = self.held.borrow();
        let is_replaced =
            |version: &Version| state.current.as_ref().is_none_or(|it| it.number != version.number);
        let is_blocking = |version: &&Arc<Version>| match condition {
            Condition::MovedTo(number) => version.number < number && is_replaced(version),
            Condition::ReturnedTo(number) => version.number > number && is_replaced(version),
            Condition::Dropped(number) => version.number == number && version.end.why().is_some(),
        };
        if condition.needs_newest_version() {
            if !state.is_settled {
                let unread = || "the newest version cannot be read yet".to_owned();
                return Some(state.failure.as_ref().map_or_else(unread, ToString::to_string));
            }
            if state.closed_at.is_some_and(|at| at.elapsed() < CLOSE_GRACE) {
                return Some("connections with the old login are closing".to_owned());
            }
        }
        state.earlier.iter().filter(is_blocking).find_map(|version| {
            let (count, oldest) = version.holders()?;
            let Caller { listener, task, address, .. } = &*oldest;
            Some(format!(
                "version {} is still used by {count} connection(s) or request(s); the oldest is of task `{task}` from \
                 {address} at listener `{listener}`",
                version.number
            ))
        })
    }

    /// Ends the versions whose overlap has expired, which cuts their connections. A version that the gate could not
    /// replace stays valid.
    pub fn end_overdue(&self, numbers: &[u32]) {
        self.held.send_if_modified(|state| {
            let is_current = |number| state.current.as_ref().is_some_and(|it| it.number == number);
            for version in &state.earlier {
                let (name, number) = (&self.name, version.number);
                let is_overdue = numbers.contains(&number) && !is_current(number);
                let Some((count, _)) = version.holders().filter(|_| is_overdue) else { continue };
                let reason = self
                    .ended(format!("version {number} of `{name}` was replaced, and `overlapMax` has passed"));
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
        let state = self.held.borrow();
        let message = match (&state.current, &state.failure, &state.lack) {
            (Some(_), Some(failure), _) if !failure.works_elsewhere => failure.to_string(),
            (Some(_), ..) => return Ok(()),
            (None, _, Some(refusal)) => return Err(refusal.clone()),
            (None, _, None) => format!("the gate has no login of `{}` yet", self.name),
        };
        Err(Refusal::new(Cause::Unavailable, message, ""))
    }

    pub fn stats(&self) -> CredentialStats {
        let state = self.held.borrow();
        CredentialStats {
            version: state.current.as_ref().map_or(0, |version| version.number),
            is_failing: state.failure.is_some(),
            old_login_holders: state
                .earlier
                .iter()
                .filter_map(|it| it.holders())
                .map(|(count, _)| count)
                .sum(),
        }
    }

    /// Drops the earlier versions that have no holder, which erases their secrets.
    pub fn forget_unused(&self) {
        self.held.send_if_modified(|state| {
            state.earlier.retain(|version| version.holders().is_some());
            false
        });
    }

    fn change(&self, change: impl FnOnce(&mut Held)) {
        self.held.send_modify(change);
        self.progress.notify_one();
    }

    fn ended(&self, message: String) -> Refusal {
        Refusal::new(
            Cause::Ended,
            message,
            format!("connect again, or see `revolve credential get {}`", self.name),
        )
    }
}

impl Condition {
    pub const fn needs_newest_version(self) -> bool {
        matches!(self, Self::MovedTo(_) | Self::ReturnedTo(_))
    }
}

impl Held {
    fn doubt(&mut self) {
        (self.news, self.is_settled) = (self.news + 1, false);
    }

    fn end(&mut self, is_over: impl Fn(u32) -> bool, reason: &Refusal) {
        if let Some(current) = self.current.take_if(|current| is_over(current.number)) {
            tracing::warn!("{reason}: closing the connections and requests that use it");
            self.lack = Some(Refusal { cause: Cause::Unavailable, ..reason.clone() });
            self.earlier.push(current);
        }
        for version in self.earlier.iter().filter(|version| is_over(version.number)) {
            version.end.set(reason.clone());
        }
    }
}
