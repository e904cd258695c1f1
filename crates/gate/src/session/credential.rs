//! The versions of one credential that the gate holds: the current one, and those that connections still use.

use std::{sync::Arc, time::Duration};

use api::v1::{self, EventKind};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use super::{
    Login,
    login::{Fields, LoginFailure, Version},
};
use crate::{Caller, Cause, Refusal};

/// How long the upstream gets to end the sessions that were closed at `overlapMax`. After the acknowledgement, the cluster
/// would take one that is left for a user of the old login.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

pub(super) struct Credential {
    pub name: String,
    held: watch::Sender<Held>,
    progress: Arc<Notify>,
}

#[derive(Default)]
struct Held {
    current: Option<Arc<Version>>,
    /// Superseded or ended, until their last holders let go.
    earlier: Vec<Arc<Version>>,
    /// Counts the reasons to ask the cluster. An answer to a question from before the last one is stale.
    news: u64,
    /// Whether `current` is the cluster's answer since the last news.
    is_settled: bool,
    was_asked: bool,
    /// Why there is no current one.
    lack: Option<Refusal>,
    /// Why the newest version does not work. `current` is then an older one, or that version for want of a better one.
    failure: Option<LoginFailure>,
    /// When connections were last closed at `overlapMax`.
    closed_at: Option<Instant>,
}

/// The state of a credential, for metrics.
pub(crate) struct CredentialStats {
    /// The one that new connections use; 0 for none.
    pub version: u32,
    pub is_failing: bool,
    pub old_login_holders: usize,
}

/// What must be so before an event counts as enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// The newest version is in use, and nobody holds one below this.
    MovedTo(u32),
    /// The same after an aborted rotation: nobody holds a version above this.
    ReturnedTo(u32),
    /// Nobody holds this version.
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

    /// The current version, unless that is the one which the upstream has refused.
    pub async fn lend(
        &self,
        caller: &Arc<Caller>,
        refused: Option<&Login>,
        within: Duration,
    ) -> Result<Login, Refusal> {
        let is_wanted = |version: &&Arc<Version>| refused.is_none_or(|refused| !refused.is_of(version));
        // Lent under the lock, so that a version gets no holder after it was replaced.
        let lend = |held: &Held| held.current.as_ref().filter(is_wanted).map(|version| version.lend(caller));
        let mut login = lend(&self.held.borrow());
        if login.is_none() {
            let mut changes = self.held.subscribe();
            let lent = changes.wait_for(|held| {
                login = lend(held);
                login.is_some()
            });
            drop(timeout(within, lent).await);
        }
        login.ok_or_else(|| {
            let (name, held) = (&self.name, self.held.borrow());
            let message = match (&held.current, &held.lack) {
                (Some(version), _) => format!("the upstream refuses version {} of `{name}`", version.number),
                (None, Some(lack)) => return lack.clone(),
                (None, None) => format!("the gate has no login of `{name}` yet"),
            };
            Refusal::new(Cause::Unavailable, message, format!("see `revolve credential get {name}`"))
        })
    }

    /// Resolves once the cluster has been asked for it.
    pub async fn asked(&self) {
        drop(self.held.subscribe().wait_for(|held| held.was_asked).await);
    }

    /// Resolves when the cluster has to be asked, with the mark for its answer.
    pub async fn unsettled(&self) -> u64 {
        self.held.subscribe().wait_for(|held| !held.is_settled).await.map_or(0, |held| held.news)
    }

    pub async fn news_after(&self, mark: u64) {
        drop(self.held.subscribe().wait_for(|held| held.news != mark).await);
    }

    pub fn has_login(&self) -> bool {
        self.held.borrow().current.is_some()
    }

    /// Ends at once what an event revokes, and says when the event is enforced.
    pub fn observe(&self, event: &v1::Event) -> Condition {
        let (name, number) = (&self.name, event.version);
        let mut condition = Condition::MovedTo(0);
        self.change(|held| {
            let is_current = held.current.as_ref().is_some_and(|it| it.number == number);
            match event.kind() {
                EventKind::CredentialRevoked => {
                    let how = match (event.revocation.as_str(), event.reason_code.as_str()) {
                        ("", _) => "retired".to_owned(),
                        (revocation, "hold") => format!("on hold ({revocation})"),
                        (revocation, _) => format!("revoked ({revocation})"),
                    };
                    let why = self.ended(format!("version {number} of `{name}` is {how}"));
                    held.end(|version| version == number, &why);
                    condition = Condition::Dropped(number);
                    // An answer that is under way may hold the revoked version.
                    if held.is_settled && held.current.is_some() {
                        return;
                    }
                }
                EventKind::CredentialRotated => {
                    condition = Condition::MovedTo(number);
                    if is_current && held.is_settled {
                        return;
                    }
                }
                EventKind::CredentialRestored => condition = Condition::ReturnedTo(number),
                EventKind::HoldLifted | EventKind::GrantEnded | EventKind::Unspecified => {}
            }
            held.doubt();
        });
        condition
    }

    /// Ends the versions that a snapshot does not list as valid.
    pub fn observe_snapshot(&self, snapshot: &v1::Snapshot) -> Condition {
        let own = || snapshot.versions.iter().filter(|row| row.credential == self.name);
        let is_valid =
            |number| own().any(|row| row.version == number && ["active", "tainted"].contains(&&*row.state));
        let why = self.ended(format!("the login of `{}` is not valid any more", self.name));
        self.change(|held| {
            held.end(|number| !is_valid(number), &why);
            held.doubt();
        });
        Condition::MovedTo(u32::MAX)
    }

    /// Ends every version, because the gate would not hear of their revocation any more.
    pub fn withdraw(&self, why: &Refusal) {
        self.change(|held| {
            held.end(|_| true, why);
            held.doubt();
        });
    }

    /// Has the cluster asked again.
    pub fn doubt(&self) {
        self.change(Held::doubt);
    }

    /// Whether this is the current version, and has passed its verification.
    pub fn is_verified(&self, secret: &v1::GetSecretResponse) -> bool {
        let (held, fields) = (self.held.borrow(), Fields::from(secret.clone()));
        held.failure.is_none() && held.current.as_ref().is_some_and(|it| it.is(secret.version, &fields))
    }

    /// Whether the current version can stay in use if this one does not work.
    pub fn has_fallback_for(&self, secret: &v1::GetSecretResponse) -> bool {
        self.held.borrow().current.as_ref().is_some_and(|it| it.is_fallback_for(&secret.clone().into()))
    }

    /// Takes the answer to the question with this mark, once it is verified.
    pub fn take(&self, mark: u64, answer: v1::GetSecretResponse) {
        self.change(|held| {
            if held.news == mark {
                (held.is_settled, held.failure) = (true, None);
                self.switch_to(held, answer);
            }
        });
    }

    /// The answer to the question with this mark does not work. New connections use `instead`, or else the current version.
    pub fn reject(&self, mark: u64, failure: LoginFailure, instead: Option<v1::GetSecretResponse>) {
        self.change(|held| {
            if held.news == mark {
                (held.was_asked, held.failure) = (true, Some(failure));
                if let Some(secret) = instead {
                    self.switch_to(held, secret);
                }
            }
        });
    }

    /// Why the newest version does not work.
    pub fn failure(&self) -> Option<String> {
        self.held.borrow().failure.as_ref().map(ToString::to_string)
    }

    fn switch_to(&self, held: &mut Held, secret: v1::GetSecretResponse) {
        let (number, fields) = (secret.version, Fields::from(secret));
        (held.was_asked, held.lack) = (true, None);
        if held.current.as_ref().is_some_and(|current| current.is(number, &fields)) {
            return;
        }
        tracing::info!(credential = self.name, version = number, "new connections use this version");
        if let Some(old) = held.current.replace(Version::new(number, fields, Arc::clone(&self.progress))) {
            old.superseded.cancel();
            held.earlier.push(old);
        }
    }

    /// The question with this mark has brought no value. `is_final` if the cluster says that there is no valid one.
    pub fn miss(&self, mark: u64, why: &str, is_final: bool) {
        let name = &self.name;
        let message = format!("the gate has no login of `{name}`: {why}");
        self.change(|held| {
            if held.news == mark {
                held.lack = Some(Refusal::new(
                    Cause::Unavailable,
                    message,
                    format!("see `revolve credential get {name}`"),
                ));
                (held.is_settled, held.was_asked) = (is_final && held.current.is_none(), true);
                held.failure.take_if(|_| is_final);
            }
        });
    }

    /// What keeps a condition from being met, in words.
    pub fn obstacle(&self, condition: Condition) -> Option<String> {
        let held = self.held.borrow();
        let is_replaced =
            |version: &Version| held.current.as_ref().is_none_or(|it| it.number != version.number);
        let is_in_the_way = |version: &&Arc<Version>| match condition {
            Condition::MovedTo(number) => version.number < number && is_replaced(version),
            Condition::ReturnedTo(number) => version.number > number && is_replaced(version),
            Condition::Dropped(number) => version.number == number && version.end.why().is_some(),
        };
        if condition.needs_newest_version() {
            if !held.is_settled {
                let unread = || "the newest version cannot be read yet".to_owned();
                return Some(held.failure.as_ref().map_or_else(unread, ToString::to_string));
            }
            if held.closed_at.is_some_and(|at| at.elapsed() < CLOSE_GRACE) {
                return Some("connections with the old login are closing".to_owned());
            }
        }
        held.earlier.iter().filter(is_in_the_way).find_map(|version| {
            let (count, oldest) = version.holders()?;
            let Caller { listener, task, address, .. } = &*oldest;
            Some(format!(
                "version {} is still used by {count} connection(s) or request(s); the oldest is of task `{task}` from \
                 {address} at listener `{listener}`",
                version.number
            ))
        })
    }

    /// Cuts what still uses versions whose overlap is over. A version that the gate has not been able to replace stays.
    pub fn end_overdue(&self, numbers: &[u32]) {
        self.held.send_if_modified(|held| {
            let is_current = |number| held.current.as_ref().is_some_and(|it| it.number == number);
            for version in &held.earlier {
                let (name, number) = (&self.name, version.number);
                let is_overdue = numbers.contains(&number) && !is_current(number);
                let Some((count, _)) = version.holders().filter(|_| is_overdue) else { continue };
                let why = self
                    .ended(format!("version {number} of `{name}` was replaced, and `overlapMax` has passed"));
                if version.end.set(why.clone()) {
                    tracing::warn!("{why}: closing {count} connection(s) or request(s)");
                    held.closed_at = Some(Instant::now());
                }
            }
            false
        });
    }

    /// Refuses if there is no login, or if it has worked nowhere.
    pub fn check_ready(&self) -> Result<(), Refusal> {
        let held = self.held.borrow();
        let message = match (&held.current, &held.failure, &held.lack) {
            (Some(_), Some(failure), _) if !failure.works_elsewhere => failure.to_string(),
            (Some(_), ..) => return Ok(()),
            (None, _, Some(lack)) => return Err(lack.clone()),
            (None, _, None) => format!("the gate has no login of `{}` yet", self.name),
        };
        Err(Refusal::new(Cause::Unavailable, message, ""))
    }

    pub fn stats(&self) -> CredentialStats {
        let held = self.held.borrow();
        CredentialStats {
            version: held.current.as_ref().map_or(0, |version| version.number),
            is_failing: held.failure.is_some(),
            old_login_holders: held
                .earlier
                .iter()
                .filter_map(|it| it.holders())
                .map(|(count, _)| count)
                .sum(),
        }
    }

    /// Erases the earlier versions that nobody holds.
    pub fn forget_unused(&self) {
        self.held.send_if_modified(|held| {
            held.earlier.retain(|version| version.holders().is_some());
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

    fn end(&mut self, is_over: impl Fn(u32) -> bool, why: &Refusal) {
        if let Some(current) = self.current.take_if(|current| is_over(current.number)) {
            tracing::warn!("{why}: cutting what uses it");
            self.lack = Some(Refusal { cause: Cause::Unavailable, ..why.clone() });
            self.earlier.push(current);
        }
        for version in self.earlier.iter().filter(|version| is_over(version.number)) {
            version.end.set(why.clone());
        }
    }
}
