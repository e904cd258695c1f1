//! Follows the feed for one consumer instance, installs the newest values and acknowledges them. Work is derived by
//! comparing versions, so repeated events and restarts are idempotent.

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
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::{acknowledge::Announcement, install::InstallOutcome};
use super::{
    fetch::{FetchResult, explain},
    pending::{PendingWork, RETRY_MAX, backoff, ranges},
    value_sink::ValueSink,
};
use crate::{AgentError, clock};

/// Events that arrive less than this far apart are handled as one batch.
const QUIET: Duration = Duration::from_millis(100);
/// How soon to request a turn again while other instances hold it.
const TURN_AGAIN: Duration = Duration::from_secs(1);
/// How long the cluster may be silent before a warning is logged.
const SILENCE: Duration = Duration::from_secs(45);
const SILENCE_TOLD_EVERY: Duration = Duration::from_secs(600);
const LOOK_EVERY: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default)]
pub struct Identity {
    /// Overrides the consumer that the token belongs to.
    pub consumer: Option<String>,
    pub instance: String,
    /// If false, the follower only listens, which works with any token that may read the values.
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
    /// Revisions of events that concern no credential, such as the end of a break-glass grant.
    idle: BTreeSet<u64>,
    /// The range of revisions that a snapshot replaced.
    skipped: Option<(u64, u64)>,
    /// Credentials that the consumer subscribes to but this instance does not follow.
    foreign: BTreeSet<String>,
    /// A token without a consumer has to read all events.
    reads_all: bool,
    /// When the cluster last confirmed that the feed was complete, by its own clock.
    confirmed_ms: u64,
    heard_at: Instant,
    silence_told_at: Option<Instant>,
}

impl<H: ValueSink> Follower<H> {
    pub fn new(sink: H, identity: Identity, cursor: u64, confirmed_ms: u64) -> Self {
        let credentials = sink.credentials().into_iter().map(|name| (name, PendingWork::new())).collect();
        Self {
            holder: sink,
            identity,
            place: cursor,
            credentials,
            announcements: BTreeMap::new(),
            has_watched: false,
            idle: BTreeSet::new(),
            skipped: None,
            foreign: BTreeSet::new(),
            reads_all: false,
            confirmed_ms,
            heard_at: Instant::now(),
            silence_told_at: None,
        }
    }

    /// Runs until dropped. Calls `connect` again when the token or certificate is rejected, since it may have been
    /// replaced. Fails only if the cluster refuses a request before any application depends on this process.
    pub async fn run(
        &mut self,
        connect: impl Fn() -> Result<Client, AgentError>,
    ) -> Result<Infallible, AgentError> {
        let mut failures = 0;
        loop {
            let started = Instant::now();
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
            failures = if started.elapsed() > RETRY_MAX { 0 } else { failures + 1 };
            let wait = backoff(failures);
            tracing::error!(%error, "cannot follow the feed; keeping the current values and retrying in {wait:?}");
            sleep(wait).await;
        }
    }

    async fn follow(
        &mut self,
        connect: &impl Fn() -> Result<Client, AgentError>,
    ) -> Result<Infallible, AgentError> {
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
        let (mut has_update, mut buffered) = (false, Vec::new());
        loop {
            let wake_at = self.wake_at(has_update);
            if !buffered.is_empty() {
                buffered.drain(..).for_each(|update| self.observe(update));
                self.observe_burst(&mut feed).await?;
            } else if let Ok(update) = timeout_at(wake_at, feed.next()).await {
                let update = update?;
                let is_last = matches!(update, Update::CaughtUp { .. });
                self.observe(update);
                if !is_last {
                    self.observe_burst(&mut feed).await?;
                }
                has_update = true;
            }
            self.note_silence();
            if has_update {
                self.place = feed.progress().position();
                buffered = self.settle_until_revoked(&client, &mut feed).await?;
                self.holder.note_place(self.settled_up_to(), self.confirmed_ms);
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

    /// Runs [`Self::settle`], but cancels it when a current or pending value is revoked or a rotation is aborted,
    /// because neither may wait for a slow check. Returns the updates received in the meantime.
    async fn settle_until_revoked(
        &mut self,
        client: &Client,
        feed: &mut Subscriber,
    ) -> Result<Vec<Update>, AgentError> {
        let installed_version =
            |name: &String| (name.clone(), self.holder.held(name).map_or(0, |value| value.version));
        let installed: BTreeMap<String, u32> = self.credentials.keys().map(installed_version).collect();
        let mut buffered = Vec::new();
        let settling = self.settle(client);
        tokio::pin!(settling);
        loop {
            let update = tokio::select! {
                biased;
                settled = &mut settling => return settled.map(|()| buffered),
                update = feed.next() => update?,
            };
            let is_urgent = match &update {
                Update::CaughtUp { .. } => false,
                Update::Snapshot(_) => true,
                Update::Event(event) if event.kind() == EventKind::CredentialRestored => {
                    installed.contains_key(&event.credential)
                }
                Update::Event(event) => {
                    event.kind() == EventKind::CredentialRevoked
                        && installed.get(&event.credential).is_some_and(|version| event.version >= *version)
                }
            };
            buffered.push(update);
            if is_urgent {
                return Ok(buffered);
            }
        }
    }

    fn observe(&mut self, update: Update) {
        self.has_watched = true;
        match update {
            // A partitioned node keeps repeating the same timestamp, which does not count as a confirmation.
            Update::CaughtUp { at_ms, .. } if at_ms > self.confirmed_ms => {
                (self.confirmed_ms, self.heard_at) = (at_ms, Instant::now());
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
        let Some(pending) = self.credentials.get_mut(&event.credential) else {
            return self.note_foreign(&event.credential);
        };
        pending.observe(event);
        if matches!(event.kind(), EventKind::CredentialRotated | EventKind::CredentialRestored) {
            let announcement = Announcement::new(event.version, (event.revision, event.revision));
            self.announcements.insert(event.credential.clone(), announcement);
        }
    }

    fn observe_snapshot(&mut self, snapshot: &Snapshot) {
        let first = self.skipped.map_or(self.place + 1, |(first, _)| first);
        self.skipped = (first <= snapshot.revision).then_some((first, snapshot.revision));
        for (name, pending) in &mut self.credentials {
            pending.observe_snapshot(
                name,
                snapshot,
                self.holder.held(name).map(|installed| installed.version),
            );
            if let Some((version, revisions)) = pending.current.zip(self.skipped) {
                self.announcements.insert(name.clone(), Announcement::new(version, revisions));
            }
        }
        let all: BTreeSet<&String> = snapshot.versions.iter().map(|row| &row.credential).collect();
        let foreign: Vec<String> =
            all.into_iter().filter(|name| !self.credentials.contains_key(*name)).cloned().collect();
        if !foreign.is_empty() {
            // Acknowledging the range would also acknowledge those credentials.
            self.skipped = None;
            foreign.iter().for_each(|name| self.note_foreign(name));
        }
    }

    fn note_foreign(&mut self, credential: &str) {
        if self.identity.acknowledges && self.foreign.insert(credential.to_owned()) {
            tracing::warn!(
                credential,
                "the consumer subscribes to this credential, but this instance does not acknowledge it, so its rotations \
                 will wait unless another instance does; add the credential here, or give this application a consumer of its own"
            );
        }
    }

    /// Does the pending work and acknowledges it. Cancel safe.
    async fn settle(&mut self, client: &Client) -> Result<(), AgentError> {
        let runnable = self
            .credentials
            .iter()
            .filter(|(_, pending)| !pending.is_waiting())
            .map(|(name, pending)| (name.clone(), pending.clone()));
        // Handle revoked values first, so that slow work does not delay them.
        let (revoked, mut others): (Vec<_>, Vec<_>) = runnable.partition(|(name, pending)| {
            let is_revoked =
                self.holder.held(name).is_some_and(|installed| pending.gone.contains(&installed.version));
            is_revoked && !self.holder.is_missing(name)
        });
        for (name, mut pending) in revoked {
            self.settle_one(client, &name, &mut pending, None).await?;
            self.credentials.insert(name, pending);
        }
        let mut fetched = self.stage_missing(client, &mut others).await?;
        for (name, mut pending) in others {
            self.settle_one(client, &name, &mut pending, fetched.remove(&name)).await?;
            self.credentials.insert(name, pending);
        }
        let idle = ranges(&self.idle);
        if self.acknowledge(client, ReceiptStage::Enforced, &idle, "").await? {
            self.idle.clear();
        }
        if let Some(skipped) = self.skipped
            && self.credentials.values().all(|pending| pending.failures == 0 && !pending.has_grace)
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
        pending: &mut PendingWork,
        fetched: Option<FetchResult>,
    ) -> Result<(), AgentError> {
        pending.is_new = false;
        let outcome = self.bring_up(client, name, pending, fetched).await?;
        pending.has_grace = false;
        let (stage, detail) = match outcome {
            InstallOutcome::Waits => {
                pending.try_later();
                return Ok(());
            }
            InstallOutcome::NotItsTurn => {
                pending.retry_at = Some(Instant::now() + TURN_AGAIN);
                return Ok(());
            }
            InstallOutcome::InUse => {
                let grace = self.grace(name, pending);
                if !grace.is_zero() {
                    (pending.has_grace, pending.retry_at) = (true, Some(Instant::now() + grace));
                    return Ok(());
                }
                (ReceiptStage::Enforced, String::new())
            }
            InstallOutcome::Failed(detail) => {
                tracing::error!(credential = name, "the new value is not in use: {detail}");
                if pending.acknowledged_failure.as_ref() == Some(&detail) {
                    pending.try_later();
                    return Ok(());
                }
                (ReceiptStage::Failed, detail)
            }
        };
        let is_accepted = self.acknowledge(client, stage, &ranges(&pending.revisions), &detail).await?;
        if stage == ReceiptStage::Enforced && is_accepted {
            if !pending.revisions.is_empty() && self.identity.acknowledges {
                let version = self.holder.held(name).map(|installed| installed.version);
                tracing::info!(credential = name, version, "acknowledged");
            }
            if let Some(announcement) = self.announcements.get_mut(name) {
                announcement.acknowledged_at.get_or_insert_with(Instant::now);
            }
            // A value can appear without an event, so poll for it.
            let poll_at = self.holder.held(name).is_none().then(|| Instant::now() + RETRY_MAX);
            *pending = PendingWork { retry_at: poll_at, ..PendingWork::default() };
            return Ok(());
        }
        if is_accepted {
            pending.acknowledged_failure = Some(detail);
        }
        pending.try_later();
        Ok(())
    }

    /// Returns the revision up to which every event is acknowledged.
    fn settled_up_to(&self) -> u64 {
        let unacknowledged = self.credentials.values().filter_map(|pending| pending.revisions.first());
        let unacknowledged =
            unacknowledged.chain(self.idle.first()).chain(self.skipped.as_ref().map(|(first, _)| first));
        unacknowledged.min().map_or(self.place, |first| first - 1)
    }

    fn wake_at(&self, has_update: bool) -> Instant {
        let next_check = Instant::now() + LOOK_EVERY;
        let retries = self.credentials.values().filter_map(|pending| pending.retry_at).filter(|_| has_update);
        retries.min().map_or(next_check, |retry| retry.min(next_check))
    }

    /// Logs periodically while the cluster is silent, and once when it is back.
    fn note_silence(&mut self) {
        let silent = self.heard_at.elapsed();
        if silent < SILENCE {
            if self.silence_told_at.take().is_some() {
                tracing::info!("the cluster is reachable again");
            }
        } else if self.silence_told_at.is_none_or(|at| at.elapsed() >= SILENCE_TOLD_EVERY) {
            self.silence_told_at = Some(Instant::now());
            let confirmed = match self.confirmed_ms {
                0 => "it has never been reached".to_owned(),
                at => format!("the values in use were last confirmed {}", clock::format_age(at)),
            };
            tracing::warn!("the cluster is unreachable: {confirmed}");
        }
    }

    /// Adjusts the subscription if that can fix `error`. Returns whether to retry immediately.
    fn has_adapted(&mut self, error: &AgentError) -> bool {
        let AgentError::Client(error) = error else { return false };
        let Error::Refused(refused) = error else {
            // The first value has arrived, so the startup timeout no longer applies.
            return error.is_transient() && self.holder.is_serving();
        };
        match refused.code.as_str() {
            "unknown_revision" if self.place > 0 => {
                tracing::warn!("the cluster was restored or replaced: checking all values again");
                self.place = 0;
                self.announcements.clear();
                for pending in self.credentials.values_mut() {
                    *pending = PendingWork { is_unsure: true, ..PendingWork::new() };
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
