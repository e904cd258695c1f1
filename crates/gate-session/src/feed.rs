//! Follows the consumer's feed, fetches new versions, and acknowledges enforced events. On each start the gate replays
//! the feed from the beginning and acknowledges again. That is idempotent, and no unfinished event is lost.

use std::{
    convert::Infallible,
    ops::RangeInclusive,
    sync::{Arc, Mutex},
    time::Duration,
};

use api::v1;
use client::{Client, Error, ReceiptStage, SubscribeOptions, Update};
use futures::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::{
    Shared,
    credential::{Condition, Credential},
    lock, switch,
    switch::VerifyLogin,
};

/// After three missed heartbeats, the next node is tried.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// Initial and maximum retry delay.
const AGAIN: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(30)];
/// Delay before the first warning about a blocked event, and the interval between further warnings.
const TELL: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(60)];
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A login must fail for this long before it is reported, so that a brief failure does not halt the rollout.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// Maximum length of the detail that is sent with a failure.
const DETAIL_BYTES: usize = 1_024;
/// After a start, the feed replays rotations that ended long ago, so only this many of the newest events are reported
/// as failed.
const REPORTED_EVENTS: usize = 8;

/// Never returns.
pub async fn follow(gate: Arc<Shared>, verify: VerifyLogin) -> Infallible {
    if gate.instance.is_none() && gate.credentials.is_empty() {
        return std::future::pending().await;
    }
    gate.reviewed().await;
    let follower = Follower { gate: &gate, owed: Mutex::default(), is_caught_up: watch::Sender::new(false) };
    let fetching = join_all(gate.credentials.values().map(|credential| follower.fetch(credential, &verify)));
    let (never, ..) = tokio::join!(follower.listen(), follower.acknowledge(), fetching);
    never
}

struct Follower<'a> {
    gate: &'a Shared,
    owed: Mutex<Owed>,
    /// Fetches wait for this, because until then the feed replays holds that were lifted long ago.
    is_caught_up: watch::Sender<bool>,
}

/// The revisions that are not acknowledged yet.
#[derive(Default)]
pub(super) struct Owed {
    /// The revision of the last event or snapshot received.
    heard: u64,
    /// Ordered by revision.
    debts: Vec<Debt>,
}

struct Debt {
    revisions: RangeInclusive<u64>,
    /// The unmet conditions, by credential. The revisions are enforced once this is empty.
    conditions: Vec<(String, Condition)>,
    tell_at: Instant,
    heard_at: Instant,
    /// The failure that was last reported to the cluster.
    reported: Option<String>,
}

impl Follower<'_> {
    async fn listen(&self) -> Infallible {
        let (mut route, mut after, mut wait) = (self.gate.link.route(), 0, AGAIN[0]);
        loop {
            let (client, before) = (route.borrow_and_update().client(), after);
            let error = tokio::select! {
                error = self.read(&client, &mut after) => error,
                _ = route.changed() => continue,
            };
            if after > 0 && error.refused().is_some_and(|refused| refused.code == "unknown_revision") {
                tracing::warn!("the cluster was restored or replaced: checking all logins again");
                after = 0;
                *lock(&self.owed) = Owed::default();
                self.is_caught_up.send_replace(false);
                self.gate.credentials.values().for_each(Credential::doubt);
                continue;
            }
            if self.gate.logged.is_news(None, "feed") {
                tracing::error!(%error, "failed to follow the feed");
            }
            wait = if after == before { (wait * 2).min(AGAIN[1]) } else { AGAIN[0] };
            // A route change ends the wait early.
            drop(timeout(wait, route.changed()).await);
        }
    }

    async fn read(&self, client: &Client, after: &mut u64) -> Error {
        let options = SubscribeOptions { after: *after, heartbeat: HEARTBEAT, ..SubscribeOptions::default() };
        let mut feed = client.subscribe(options);
        loop {
            match feed.next().await {
                Ok(Update::CaughtUp { .. }) => {
                    self.is_caught_up.send_if_modified(|is| !std::mem::replace(is, true));
                }
                Ok(Update::Event(event)) => lock(&self.owed).observe(self.gate, &event),
                Ok(Update::Snapshot(snapshot)) => lock(&self.owed).observe_snapshot(self.gate, &snapshot),
                Err(error) => return error,
            }
            *after = feed.progress().position();
            *lock(&self.gate.feed_heard_at) = Instant::now();
        }
    }

    async fn fetch(&self, credential: &Credential, verify: &VerifyLogin) -> Infallible {
        let (mut wait, mut last_logged) = (AGAIN[0], String::new());
        loop {
            credential.unsettled().await;
            drop(self.is_caught_up.subscribe().wait_for(|is| *is).await);
            let (generation, mut route) = (credential.unsettled().await, self.gate.link.route());
            let request = || v1::GetSecretRequest { credential: credential.name.clone() };
            let fetching = self.gate.link.call(|client| async move { client.get_secret(request()).await });
            let error = match fetching.await {
                Ok(secret) => {
                    tokio::select! {
                        biased;
                        () = credential.news_after(generation) => {}
                        () = switch::switch_when_verified(self.gate, credential, verify, generation, secret) => {}
                    }
                    (wait, last_logged) = (AGAIN[0], String::new());
                    continue;
                }
                Err(error) => error,
            };
            let refused = error.refused().filter(|_| !error.is_transient());
            let reason = refused.map_or("the cluster is unreachable", |refused| &refused.message);
            credential.miss(generation, reason, refused.is_some_and(|refused| refused.code == "no_secret"));
            if last_logged != reason {
                tracing::warn!(credential = credential.name, %error, "failed to read the newest version");
                last_logged = reason.to_owned();
            }
            tokio::select! {
                () = credential.news_after(generation) => wait = AGAIN[0],
                _ = route.changed() => {}
                () = sleep(wait) => wait = (wait * 2).min(AGAIN[1]),
            }
            // A value can appear without an event.
            if !credential.has_login() {
                credential.doubt();
            }
        }
    }

    async fn acknowledge(&self) -> Infallible {
        loop {
            self.gate.credentials.values().for_each(Credential::forget_unused);
            // Waiting until the feed has caught up lets one call acknowledge everything replayed at startup.
            let is_caught_up = *self.is_caught_up.borrow();
            let enforced = lock(&self.owed).enforced(self.gate).filter(|_| is_caught_up);
            let Some(revisions) = enforced else {
                self.report_failure().await;
                drop(timeout(LOOK_EVERY, self.gate.progress.notified()).await);
                continue;
            };
            let ranges = || [revisions.clone()];
            let outcome = match &self.gate.instance {
                Some(name) => {
                    let send = |client: Client| async move {
                        client.acknowledge_as(name, ReceiptStage::Enforced, ranges(), "").await
                    };
                    self.gate.link.call(send).await
                }
                None => Ok(0),
            };
            match outcome {
                Ok(_) => tracing::debug!(?revisions, "enforced"),
                // A retry would be refused again.
                Err(ref error @ Error::Refused(_)) if !error.is_transient() => {
                    tracing::warn!(?revisions, %error, "the cluster refused an acknowledgement");
                }
                Err(error) => {
                    if self.gate.logged.is_news(None, "acknowledge") {
                        tracing::warn!(?revisions, %error, "failed to send an acknowledgement; retrying");
                    }
                    sleep(LOOK_EVERY).await;
                    continue;
                }
            }
            lock(&self.owed).settle(&revisions);
        }
    }

    /// Sends a `failed` receipt for revisions that are blocked by a failing login. This halts the rollout and shows up
    /// in `revolve status`.
    async fn report_failure(&self) {
        let failed = lock(&self.owed).unreported_failure(self.gate, Instant::now());
        let (Some(name), Some((revisions, detail))) = (&self.gate.instance, failed) else { return };
        let send = |client: Client| {
            let (ranges, detail) = ([revisions.clone()], &detail);
            async move { client.acknowledge_as(name, ReceiptStage::Failed, ranges, detail).await }
        };
        match self.gate.link.call(send).await {
            Ok(_) => {}
            // A retry would be refused again.
            Err(ref error @ Error::Refused(_)) if !error.is_transient() => {
                tracing::warn!(?revisions, %error, "the cluster refused a login failure report");
            }
            Err(error) => return tracing::debug!(?revisions, %error, "failed to report a login failure"),
        }
        lock(&self.owed).mark_reported(&revisions, detail);
    }
}

impl Owed {
    /// Applies an event. One about a lease or another credential has no condition: the gate holds no version for it,
    /// and sessions are cut by reviews.
    pub fn observe(&mut self, gate: &Shared, event: &v1::Event) {
        let credential = gate.credentials.get(&event.credential);
        self.add(
            event.revision,
            credential.map(|it| (it.name.clone(), it.observe(event))).into_iter().collect(),
        );
        gate.progress.notify_one();
    }

    pub fn observe_snapshot(&mut self, gate: &Shared, snapshot: &v1::Snapshot) {
        let conditions = gate.credentials.values().map(|it| (it.name.clone(), it.observe_snapshot(snapshot)));
        self.add(snapshot.revision, conditions.collect());
        gate.progress.notify_one();
    }

    /// Returns the first range of revisions that can be acknowledged, and logs what blocks the others.
    pub fn enforced(&mut self, gate: &Shared) -> Option<RangeInclusive<u64>> {
        let now = Instant::now();
        for entry in &mut self.debts {
            let is_due = now >= entry.tell_at;
            entry.conditions.retain(|(credential, condition)| {
                let blocker = gate.credential(credential).obstacle(*condition);
                if let Some(blocker) = blocker.as_ref().filter(|_| is_due) {
                    let revision = entry.revisions.end();
                    tracing::warn!(
                        credential,
                        revision,
                        "a rotation or revocation waits for the gate: {blocker}"
                    );
                }
                blocker.is_some()
            });
            if is_due {
                entry.tell_at = now + TELL[1];
            }
        }
        self.debts.dedup_by(|next, entry| entry.absorb(next));
        self.debts.iter().find(|entry| entry.conditions.is_empty()).map(|entry| entry.revisions.clone())
    }

    /// Returns the newest revisions that are blocked by an unreported login failure, and that failure.
    pub fn unreported_failure(&self, gate: &Shared, now: Instant) -> Option<(RangeInclusive<u64>, String)> {
        let failed = self.debts.iter().rev().filter_map(|entry| {
            let mut waiting =
                entry.conditions.iter().filter(|(_, condition)| condition.needs_newest_version());
            let failure = waiting.find_map(|(credential, _)| gate.credential(credential).failure())?;
            let mut detail = failure.replace(char::is_control, " ");
            while detail.len() > DETAIL_BYTES {
                detail.pop();
            }
            Some((entry, detail))
        });
        failed
            .take(REPORTED_EVENTS)
            .find(|(entry, detail)| {
                now >= entry.heard_at + REPORT_AFTER && entry.reported.as_ref() != Some(detail)
            })
            .map(|(entry, detail)| (entry.revisions.clone(), detail))
    }

    pub fn mark_reported(&mut self, revisions: &RangeInclusive<u64>, detail: String) {
        if let Some(entry) = self.debts.iter_mut().find(|entry| entry.revisions == *revisions) {
            entry.reported = Some(detail);
        }
    }

    /// Removes acknowledged revisions. If the range grew while the call was in flight, the new part stays pending.
    pub fn settle(&mut self, acknowledged: &RangeInclusive<u64>) {
        let is_acknowledged = |entry: &&mut Debt| {
            entry.conditions.is_empty() && entry.revisions.start() == acknowledged.start()
        };
        if let Some(entry) = self.debts.iter_mut().find(is_acknowledged) {
            entry.revisions = acknowledged.end() + 1..=*entry.revisions.end();
        }
        self.debts.retain(|entry| !entry.revisions.is_empty());
    }

    /// An acknowledged range only covers the consumer's own events in it, so each range can start right after the
    /// previous one.
    fn add(&mut self, revision: u64, conditions: Vec<(String, Condition)>) {
        if revision <= self.heard {
            return;
        }
        let (revisions, now) = (self.heard + 1..=revision, Instant::now());
        let entry = Debt { revisions, conditions, tell_at: now + TELL[0], heard_at: now, reported: None };
        self.heard = revision;
        if !self.debts.last_mut().is_some_and(|last| last.absorb(&entry)) {
            self.debts.push(entry);
        }
    }
}

impl Debt {
    /// Extends this range by `next` if both are enforced and adjacent. Returns whether it did.
    fn absorb(&mut self, next: &Self) -> bool {
        let can_merge = self.conditions.is_empty()
            && next.conditions.is_empty()
            && self.revisions.end() + 1 == *next.revisions.start();
        if can_merge {
            self.revisions = *self.revisions.start()..=*next.revisions.end();
        }
        can_merge
    }
}
