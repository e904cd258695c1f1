//! Follows the feed for one consumer instance, installs the newest values and acknowledges them. Work is derived from comparing
//! versions, so a repeated event or a restart does nothing twice.

mod acknowledge;
mod install;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

use client::{
    Client, Error, ReceiptStage, SubscribeOptions, Subscriber, Update,
    v1::{Event, EventKind, Snapshot},
};
use model::time::Time;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::{acknowledge::Announcement, install::InstallOutcome};
use super::{
    fetch::{FetchResult, explain},
    pending::{PendingWork, RETRY_MAX, backoff, ranges},
    value_sink::ValueSink,
};
use crate::{app, exit::CommandError, output::when};

/// Events that come closer together than this are acted on together.
const QUIET: Duration = Duration::from_millis(100);
/// How soon to ask for a turn again while other instances hold it.
const TURN_AGAIN: Duration = Duration::from_secs(1);
/// How often to log that the cluster is silent.
const SILENCE: Duration = Duration::from_secs(45);
const SILENCE_TOLD_EVERY: Duration = Duration::from_secs(600);
const LOOK_EVERY: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default)]
pub struct Identity {
    /// The consumer, if not the one of the token.
    pub consumer: Option<String>,
    pub instance: String,
    /// Whether it acknowledges; else it only listens, with any token that may read the values.
    pub acknowledges: bool,
    /// How long to wait for the first value. `None` waits forever.
    pub patience: Option<Duration>,
}

pub struct Follower<H> {
    pub holder: H,
    identity: Identity,
    /// The feed cursor.
    place: u64,
    credentials: BTreeMap<String, PendingWork>,
    /// For each credential, the event that announced its newest version.
    announcements: BTreeMap<String, Announcement>,
    /// Whether the cluster has seen this instance's watch.
    has_watched: bool,
    /// Events about nothing that is held here: the ends of break-glass grants.
    idle: BTreeSet<u64>,
    /// Events that a snapshot replaced.
    skipped: Option<(u64, u64)>,
    /// Credentials of the consumer that nobody follows here.
    foreign: BTreeSet<String>,
    /// A token without a consumer has to read all events.
    reads_all: bool,
    /// When the cluster last confirmed that the feed was complete, by its own clock.
    confirmed: Time,
    heard_at: Instant,
    silence_told_at: Option<Instant>,
}

impl<H: ValueSink> Follower<H> {
    pub fn new(holder: H, identity: Identity, place: u64, confirmed: Time) -> Self {
        let credentials = holder.credentials().into_iter().map(|name| (name, PendingWork::new())).collect();
        Self {
            holder,
            identity,
            place,
            credentials,
            announcements: BTreeMap::new(),
            has_watched: false,
            idle: BTreeSet::new(),
            skipped: None,
            foreign: BTreeSet::new(),
            reads_all: false,
            confirmed,
            heard_at: Instant::now(),
            silence_told_at: None,
        }
    }

    /// Runs until dropped. Calls `connect` again when the token or certificate is rejected, since it may have been replaced. Fails
    /// if the cluster refuses while no application depends on this process.
    pub async fn run(
        &mut self,
        connect: impl Fn() -> Result<Client, CommandError>,
    ) -> Result<Infallible, CommandError> {
        let mut failures = 0;
        loop {
            let begun = Instant::now();
            let error = match self.follow(&connect).await {
                Err(error) => error,
                Ok(never) => match never {},
            };
            if self.has_adapted(&error) {
                continue;
            }
            if !self.holder.is_serving() {
                return Err(explain(error, self.identity.consumer.as_deref()));
            }
            failures = if begun.elapsed() > RETRY_MAX { 0 } else { failures + 1 };
            let wait = backoff(failures);
            tracing::error!(%error, "cannot follow the feed; keeping the current values and retrying in {wait:?}");
            sleep(wait).await;
        }
    }

    async fn follow(
        &mut self,
        connect: &impl Fn() -> Result<Client, CommandError>,
    ) -> Result<Infallible, CommandError> {
        let client = connect()?;
        let options = SubscribeOptions {
            after: self.place,
            consumer: self.identity.consumer.clone(),
            all: self.reads_all,
            patience: self.identity.patience.filter(|_| !self.holder.is_serving()),
            ..SubscribeOptions::default()
        };
        self.check_token(&client).await?;
        // An instance that never acknowledges must not be waited for.
        let instance = if self.identity.acknowledges { self.identity.instance.as_str() } else { "" };
        let credentials: Vec<String> = self.credentials.keys().cloned().collect();
        let mut feed = client.subscribe_as(instance, options).with_credentials(&credentials);
        let (mut has_heard, mut early) = (false, Vec::new());
        loop {
            let wake_at = self.wake_at(has_heard);
            if !early.is_empty() {
                early.drain(..).for_each(|update| self.observe(update));
                self.observe_burst(&mut feed).await?;
            } else if let Ok(update) = timeout_at(wake_at, feed.next()).await {
                let update = update?;
                let is_last = matches!(update, Update::CaughtUp { .. });
                self.observe(update);
                if !is_last {
                    self.observe_burst(&mut feed).await?;
                }
                has_heard = true;
            }
            self.note_silence();
            if has_heard {
                self.place = feed.progress().position();
                early = self.settle_until_revoked(&client, &mut feed).await?;
                self.holder.note_place(self.settled_up_to(), self.confirmed);
            }
        }
    }

    /// Reads the whole burst first, because only the newest version matters.
    async fn observe_burst(&mut self, feed: &mut Subscriber) -> Result<(), Error> {
        while let Ok(update) = timeout(QUIET, feed.next()).await {
            let update = update?;
            let is_last = matches!(update, Update::CaughtUp { .. });
            self.observe(update);
            if is_last {
                break;
            }
        }
        Ok(())
    }

    /// Stops settling when a current or pending value is revoked, or a rotation is aborted: neither must wait for a slow check.
    /// Returns the updates received meanwhile.
    async fn settle_until_revoked(
        &mut self,
        client: &Client,
        feed: &mut Subscriber,
    ) -> Result<Vec<Update>, CommandError> {
        let held = |name: &String| (name.clone(), self.holder.held(name).map_or(0, |held| held.version));
        let held: BTreeMap<String, u32> = self.credentials.keys().map(held).collect();
        let mut early = Vec::new();
        let settling = self.settle(client);
        tokio::pin!(settling);
        loop {
            let update = tokio::select! {
                biased;
                settled = &mut settling => return settled.map(|()| early),
                update = feed.next() => update?,
            };
            let is_urgent = match &update {
                Update::CaughtUp { .. } => false,
                Update::Snapshot(_) => true,
                Update::Event(event) if event.kind() == EventKind::CredentialRestored => {
                    held.contains_key(&event.credential)
                }
                Update::Event(event) => {
                    event.kind() == EventKind::CredentialRevoked
                        && held.get(&event.credential).is_some_and(|held| event.version >= *held)
                }
            };
            early.push(update);
            if is_urgent {
                return Ok(early);
            }
        }
    }

    fn observe(&mut self, update: Update) {
        self.has_watched = true;
        match update {
            // A node that is cut off from the others repeats an instant.
            Update::CaughtUp { at_ms, .. } if at_ms > self.confirmed.0 => {
                (self.confirmed, self.heard_at) = (Time(at_ms), Instant::now());
            }
            Update::CaughtUp { .. } => {}
            Update::Event(event) => self.observe_event(&event),
            Update::Snapshot(snapshot) => self.observe_snapshot(&snapshot),
        }
    }

    fn observe_event(&mut self, event: &Event) {
        if event.credential.is_empty() {
            self.idle.insert(event.revision);
            return;
        }
        let Some(due) = self.credentials.get_mut(&event.credential) else {
            return self.note_foreign(&event.credential);
        };
        due.observe(event);
        if matches!(event.kind(), EventKind::CredentialRotated | EventKind::CredentialRestored) {
            let announcement = Announcement::new(event.version, (event.revision, event.revision));
            self.announcements.insert(event.credential.clone(), announcement);
        }
    }

    fn observe_snapshot(&mut self, snapshot: &Snapshot) {
        let first = self.skipped.map_or(self.place + 1, |(first, _)| first);
        self.skipped = (first <= snapshot.revision).then_some((first, snapshot.revision));
        for (name, due) in &mut self.credentials {
            due.observe_snapshot(name, snapshot, self.holder.held(name).map(|held| held.version));
            if let Some((version, revisions)) = due.current.zip(self.skipped) {
                self.announcements.insert(name.clone(), Announcement::new(version, revisions));
            }
        }
        let all: BTreeSet<&String> = snapshot.versions.iter().map(|row| &row.credential).collect();
        let foreign: Vec<String> =
            all.into_iter().filter(|name| !self.credentials.contains_key(*name)).cloned().collect();
        if !foreign.is_empty() {
            // The range would acknowledge them too.
            self.skipped = None;
            foreign.iter().for_each(|name| self.note_foreign(name));
        }
    }

    fn note_foreign(&mut self, credential: &str) {
        if self.identity.acknowledges && self.foreign.insert(credential.to_owned()) {
            tracing::warn!(
                credential,
                "the consumer subscribes to this credential, but this instance does not acknowledge it, so its rotations \
                 will wait unless another one does; add the credential here, or give this application a consumer of its own"
            );
        }
    }

    /// Does the pending work and acknowledges it. Cancel safe.
    async fn settle(&mut self, client: &Client) -> Result<(), CommandError> {
        let waiting = self
            .credentials
            .iter()
            .filter(|(_, due)| !due.is_waiting())
            .map(|(name, due)| (name.clone(), due.clone()));
        // A revoked value goes first: what takes long must not hold it up.
        let (revoked, mut others): (Vec<_>, Vec<_>) = waiting.partition(|(name, due)| {
            let is_revoked = self.holder.held(name).is_some_and(|held| due.gone.contains(&held.version));
            is_revoked && !self.holder.is_missing(name)
        });
        for (name, mut due) in revoked {
            self.settle_one(client, &name, &mut due, None).await?;
            self.credentials.insert(name, due);
        }
        let mut fetched = self.stage_missing(client, &mut others).await?;
        for (name, mut due) in others {
            self.settle_one(client, &name, &mut due, fetched.remove(&name)).await?;
            self.credentials.insert(name, due);
        }
        let idle = ranges(&self.idle);
        if self.acknowledge(client, ReceiptStage::Enforced, &idle, "").await? {
            self.idle.clear();
        }
        if let Some(skipped) = self.skipped
            && self.credentials.values().all(|due| due.failures == 0 && !due.has_grace)
            && self.acknowledge(client, ReceiptStage::Enforced, &[skipped], "").await?
        {
            self.skipped = None;
        }
        Ok(())
    }

    async fn settle_one(
        &mut self,
        client: &Client,
        name: &str,
        due: &mut PendingWork,
        fetched: Option<FetchResult>,
    ) -> Result<(), CommandError> {
        due.is_new = false;
        let outcome = self.bring_up(client, name, due, fetched).await?;
        due.has_grace = false;
        let (stage, detail) = match outcome {
            InstallOutcome::Waits => {
                due.try_later();
                return Ok(());
            }
            InstallOutcome::NotItsTurn => {
                due.retry_at = Some(Instant::now() + TURN_AGAIN);
                return Ok(());
            }
            InstallOutcome::InUse => {
                let grace = self.grace(name, due);
                if !grace.is_zero() {
                    (due.has_grace, due.retry_at) = (true, Some(Instant::now() + grace));
                    return Ok(());
                }
                (ReceiptStage::Enforced, String::new())
            }
            InstallOutcome::Failed(detail) => {
                tracing::error!(credential = name, "the new value is not in use: {detail}");
                if due.acknowledged_failure.as_ref() == Some(&detail) {
                    due.try_later();
                    return Ok(());
                }
                (ReceiptStage::Failed, detail)
            }
        };
        let is_taken = self.acknowledge(client, stage, &ranges(&due.revisions), &detail).await?;
        if stage == ReceiptStage::Enforced && is_taken {
            if !due.revisions.is_empty() && self.identity.acknowledges {
                let version = self.holder.held(name).map(|held| held.version);
                tracing::info!(credential = name, version, "acknowledged");
            }
            if let Some(announcement) = self.announcements.get_mut(name) {
                announcement.acknowledged_at.get_or_insert_with(Instant::now);
            }
            // A value can appear without an event, so poll for it.
            let ask_at = self.holder.held(name).is_none().then(|| Instant::now() + RETRY_MAX);
            *due = PendingWork { retry_at: ask_at, ..PendingWork::default() };
            return Ok(());
        }
        if is_taken {
            due.acknowledged_failure = Some(detail);
        }
        due.try_later();
        Ok(())
    }

    /// The revision up to which nothing is owed.
    fn settled_up_to(&self) -> u64 {
        let owed = self.credentials.values().filter_map(|due| due.revisions.first());
        let owed = owed.chain(self.idle.first()).chain(self.skipped.as_ref().map(|(first, _)| first));
        owed.min().map_or(self.place, |first| first - 1)
    }

    fn wake_at(&self, has_heard: bool) -> Instant {
        let look = Instant::now() + LOOK_EVERY;
        let retries = self.credentials.values().filter_map(|due| due.retry_at).filter(|_| has_heard);
        retries.min().map_or(look, |retry| retry.min(look))
    }

    /// Logs periodically while the cluster is silent, and once when it is back.
    fn note_silence(&mut self) {
        let silent = self.heard_at.elapsed();
        if silent < SILENCE {
            if self.silence_told_at.take().is_some() {
                tracing::info!("the cluster is reached again");
            }
        } else if self.silence_told_at.is_none_or(|at| at.elapsed() >= SILENCE_TOLD_EVERY) {
            self.silence_told_at = Some(Instant::now());
            let confirmed = match self.confirmed {
                Time(0) => "it never was".to_owned(),
                at => format!("the values in use were the newest {}", when::distance(at, app::now())),
            };
            tracing::warn!("the cluster is not reached: {confirmed}");
        }
    }

    /// Whether to retry immediately in another mode.
    fn has_adapted(&mut self, error: &CommandError) -> bool {
        let refused = match error {
            CommandError::Client(Error::Refused(refused)) => refused,
            // The first value has come, and after it there is no hurry.
            CommandError::Client(error) => return error.is_transient() && self.holder.is_serving(),
            CommandError::Said { .. } | CommandError::Output(_) | CommandError::Other(_) => return false,
        };
        match refused.code.as_str() {
            "unknown_revision" if self.place > 0 => {
                tracing::warn!("the cluster was restored or replaced: checking all values again");
                self.place = 0;
                self.announcements.clear();
                for due in self.credentials.values_mut() {
                    *due = PendingWork { is_unsure: true, ..PendingWork::new() };
                }
                true
            }
            "invalid_request" if !self.identity.acknowledges && !self.reads_all => {
                self.reads_all = true;
                true
            }
            _ => false,
        }
    }
}
