//! The versions of one credential that the gate holds: the current one, and those that connections still use.

use std::{sync::Arc, time::Duration};

use api::v1::{self, EventKind};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use super::{
    Login,
    login::{Fields, Version},
};
use crate::{Caller, Cause, Refusal};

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
}

/// What must be so before an event counts as enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// The newest version is in use, and nobody holds one below this.
    MovedTo(u32),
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
                EventKind::CredentialRestored
                | EventKind::HoldLifted
                | EventKind::GrantEnded
                | EventKind::Unspecified => {}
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

    /// Takes the answer to the question with this mark.
    pub fn take(&self, mark: u64, answer: v1::GetSecretResponse) {
        let v1::GetSecretResponse { version: number, username, password, connection, secrets } = answer;
        let secrets = secrets.into_iter().map(|(name, text)| (name, text.into())).collect();
        let fields = Fields { username, password: password.into(), connection, secrets };
        self.change(|held| {
            if held.news != mark {
                return;
            }
            (held.is_settled, held.was_asked, held.lack) = (true, true, None);
            if held.current.as_ref().is_some_and(|current| current.is(number, &fields)) {
                return;
            }
            tracing::info!(credential = self.name, version = number, "new connections use this version");
            if let Some(old) = held.current.replace(Version::new(number, fields, Arc::clone(&self.progress)))
            {
                old.superseded.cancel();
                held.earlier.push(old);
            }
        });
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
            }
        });
    }

    /// What keeps a condition from being met, in words.
    pub fn obstacle(&self, condition: Condition) -> Option<String> {
        let held = self.held.borrow();
        let is_in_the_way = |version: &&Arc<Version>| match condition {
            Condition::MovedTo(number) => version.number < number,
            Condition::Dropped(number) => version.number == number && version.end.why().is_some(),
        };
        if matches!(condition, Condition::MovedTo(_)) && !held.is_settled {
            return Some("the newest version cannot be read yet".to_owned());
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
