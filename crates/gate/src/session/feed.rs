//! Follows the consumer's feed, reads new versions, and acknowledges what is enforced. Each start reads the feed from its
//! beginning and acknowledges again, which changes nothing that is done and loses nothing that is not.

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

use super::{
    Shared,
    credential::{Condition, Credential},
    lock,
    switch::{self, VerifyLogin},
};
use crate::GateError;

/// After three missed ones, the next node is tried.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// First and longest wait before what has failed is tried again.
const AGAIN: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(30)];
/// When the log first says what holds an event up, and how often after that.
const TELL: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(60)];
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A login that fails for a moment does not halt the rollout.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// The longest detail that the cluster is sent with a failure.
const DETAIL_BYTES: usize = 1_024;
/// After a start, the feed repeats rotations that ended long ago. Only the newest events are reported as failed.
const REPORTED_EVENTS: usize = 8;

/// Never returns.
pub(crate) async fn follow(gate: Arc<Shared>, verify: VerifyLogin) -> GateError {
    if gate.instance.is_none() && gate.credentials.is_empty() {
        return std::future::pending().await;
    }
    gate.reviewed().await;
    let follower = Follower { gate: &gate, owed: Mutex::default(), is_caught_up: watch::Sender::new(false) };
    let fetching = join_all(gate.credentials.values().map(|credential| follower.fetch(credential, &verify)));
    let (never, ..) = tokio::join!(follower.listen(), follower.acknowledge(), fetching);
    match never {}
}

struct Follower<'a> {
    gate: &'a Shared,
    owed: Mutex<Owed>,
    /// Before that, the feed tells of holds that were lifted long ago.
    is_caught_up: watch::Sender<bool>,
}

/// The revisions that are not acknowledged yet.
#[derive(Default)]
pub(super) struct Owed {
    /// The last event or snapshot.
    heard: u64,
    /// In order.
    debts: Vec<Debt>,
}

struct Debt {
    revisions: RangeInclusive<u64>,
    /// By credential; a debt without any is enforced.
    conditions: Vec<(String, Condition)>,
    tell_at: Instant,
    heard_at: Instant,
    /// The failure that the cluster was last sent.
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
                tracing::error!(%error, "cannot follow the feed");
            }
            wait = if after == before { (wait * 2).min(AGAIN[1]) } else { AGAIN[0] };
            // A new route cuts the wait short.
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
        let (mut wait, mut told) = (AGAIN[0], String::new());
        loop {
            credential.unsettled().await;
            drop(self.is_caught_up.subscribe().wait_for(|is| *is).await);
            let (mark, mut route) = (credential.unsettled().await, self.gate.link.route());
            let request = || v1::GetSecretRequest { credential: credential.name.clone() };
            let asking = self.gate.link.call(|client| async move { client.get_secret(request()).await });
            let error = match asking.await {
                Ok(answer) => {
                    tokio::select! {
                        biased;
                        () = credential.news_after(mark) => {}
                        () = switch::switch_when_verified(self.gate, credential, verify, mark, answer) => {}
                    }
                    (wait, told) = (AGAIN[0], String::new());
                    continue;
                }
                Err(error) => error,
            };
            let refused = error.refused().filter(|_| !error.is_transient());
            let why = refused.map_or("the cluster is not reached", |refused| &refused.message);
            credential.miss(mark, why, refused.is_some_and(|refused| refused.code == "no_secret"));
            if told != why {
                tracing::warn!(credential = credential.name, %error, "the newest version cannot be read");
                told = why.to_owned();
            }
            tokio::select! {
                () = credential.news_after(mark) => wait = AGAIN[0],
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
            // What a start reads is acknowledged in one call.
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
                // A repeat would be refused again.
                Err(ref error @ Error::Refused(_)) if !error.is_transient() => {
                    tracing::warn!(?revisions, %error, "an acknowledgement is refused");
                }
                Err(error) => {
                    if self.gate.logged.is_news(None, "acknowledge") {
                        tracing::warn!(?revisions, %error, "an acknowledgement is not accepted yet");
                    }
                    sleep(LOOK_EVERY).await;
                    continue;
                }
            }
            lock(&self.owed).settle(&revisions);
        }
    }

    /// Acknowledges as failed what waits for a login that does not work. This halts the rollout, and `revolve status` shows it.
    async fn report_failure(&self) {
        let failed = lock(&self.owed).unreported_failure(self.gate, Instant::now());
        let (Some(name), Some((revisions, detail))) = (&self.gate.instance, failed) else { return };
        let send = |client: Client| {
            let (ranges, detail) = ([revisions.clone()], &detail);
            async move { client.acknowledge_as(name, ReceiptStage::Failed, ranges, detail).await }
        };
        match self.gate.link.call(send).await {
            Ok(_) => {}
            // A repeat would be refused again.
            Err(ref error @ Error::Refused(_)) if !error.is_transient() => {
                tracing::warn!(?revisions, %error, "the report of a failed login is refused");
            }
            Err(error) => return tracing::debug!(?revisions, %error, "a failed login is not reported yet"),
        }
        lock(&self.owed).mark_reported(&revisions, detail);
    }
}

impl Owed {
    /// The gate holds nothing that an event about a lease or another credential could end: reviews cut sessions.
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

    /// The first run of revisions that can be acknowledged. Logs what holds up the others.
    pub fn enforced(&mut self, gate: &Shared) -> Option<RangeInclusive<u64>> {
        let now = Instant::now();
        for debt in &mut self.debts {
            let is_due = now >= debt.tell_at;
            debt.conditions.retain(|(credential, condition)| {
                let obstacle = gate.credential(credential).obstacle(*condition);
                if let Some(obstacle) = obstacle.as_ref().filter(|_| is_due) {
                    let revision = debt.revisions.end();
                    tracing::warn!(
                        credential,
                        revision,
                        "a rotation or revocation waits for the gate: {obstacle}"
                    );
                }
                obstacle.is_some()
            });
            if is_due {
                debt.tell_at = now + TELL[1];
            }
        }
        self.debts.dedup_by(|next, debt| debt.absorb(next));
        self.debts.iter().find(|debt| debt.conditions.is_empty()).map(|debt| debt.revisions.clone())
    }

    /// The newest revisions that wait for a login whose failure the cluster does not know, and the failure.
    pub fn unreported_failure(&self, gate: &Shared, now: Instant) -> Option<(RangeInclusive<u64>, String)> {
        let failed = self.debts.iter().rev().filter_map(|debt| {
            let mut waiting =
                debt.conditions.iter().filter(|(_, condition)| condition.needs_newest_version());
            let failure = waiting.find_map(|(credential, _)| gate.credential(credential).failure())?;
            let mut detail = failure.replace(char::is_control, " ");
            while detail.len() > DETAIL_BYTES {
                detail.pop();
            }
            Some((debt, detail))
        });
        failed
            .take(REPORTED_EVENTS)
            .find(|(debt, detail)| {
                now >= debt.heard_at + REPORT_AFTER && debt.reported.as_ref() != Some(detail)
            })
            .map(|(debt, detail)| (debt.revisions.clone(), detail))
    }

    pub fn mark_reported(&mut self, revisions: &RangeInclusive<u64>, detail: String) {
        if let Some(debt) = self.debts.iter_mut().find(|debt| debt.revisions == *revisions) {
            debt.reported = Some(detail);
        }
    }

    /// A debt that has grown during the call keeps its rest.
    pub fn settle(&mut self, acknowledged: &RangeInclusive<u64>) {
        let is_it =
            |debt: &&mut Debt| debt.conditions.is_empty() && debt.revisions.start() == acknowledged.start();
        if let Some(debt) = self.debts.iter_mut().find(is_it) {
            debt.revisions = acknowledged.end() + 1..=*debt.revisions.end();
        }
        self.debts.retain(|debt| !debt.revisions.is_empty());
    }

    /// A range speaks only for the consumer's own events in it, so each debt reaches back to the one before.
    fn add(&mut self, revision: u64, conditions: Vec<(String, Condition)>) {
        if revision <= self.heard {
            return;
        }
        let (revisions, now) = (self.heard + 1..=revision, Instant::now());
        let debt = Debt { revisions, conditions, tell_at: now + TELL[0], heard_at: now, reported: None };
        self.heard = revision;
        if !self.debts.last_mut().is_some_and(|last| last.absorb(&debt)) {
            self.debts.push(debt);
        }
    }
}

impl Debt {
    /// Takes in the next one, if both are enforced and nothing lies between them.
    fn absorb(&mut self, next: &Self) -> bool {
        let fits = self.conditions.is_empty()
            && next.conditions.is_empty()
            && self.revisions.end() + 1 == *next.revisions.start();
        if fits {
            self.revisions = *self.revisions.start()..=*next.revisions.end();
        }
        fits
    }
}
