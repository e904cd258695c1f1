//! Follows the consumer's feed, fetches new versions, and acknowledges enforced events. On each start the gate replays
//! the feed from the beginning and acknowledges again. That is idempotent, and no unfinished event is lost.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    ops::RangeInclusive,
    sync::{Arc, Mutex},
    time::Duration,
};

use api::v1;
use futures::future::join_all;
use revolve_client::{Client, Error, ReceiptStage, SubscribeOptions, Update};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::{
    GateContext,
    credential::{EnforcementCondition, TrackedCredential},
    lock, switch,
    switch::VerifyLogin,
};

/// After three missed heartbeats, the next node is tried.
const HEARTBEAT: Duration = Duration::from_secs(2);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Delay before the first warning about a blocked event.
const BLOCKED_WARNING_DELAY: Duration = Duration::from_secs(3);
const BLOCKED_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum time between two reports of what blocks an event, because each is a write to the cluster.
const BLOCKER_REPORT_INTERVAL: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A login must fail for this long before it is reported, so that a brief failure does not halt the rollout.
const FAILURE_REPORT_DELAY: Duration = Duration::from_secs(1);
/// Maximum length of the detail that is sent with a failure.
const MAX_DETAIL_BYTES: usize = 1_024;
/// After a start, the feed replays rotations that ended long ago, so only this many of the newest events, and one more
/// for each credential, are reported as failed.
const MAX_REPORTED_EVENTS: usize = 8;

pub async fn follow_feed(gate: Arc<GateContext>, verify: VerifyLogin) -> Infallible {
    if gate.instance.is_none() && gate.credentials.is_empty() {
        std::future::pending::<Infallible>().await;
    }
    gate.wait_for_first_review().await;
    let follower = GateFeedFollower {
        gate: &gate,
        instance: gate.reserve_instance_name(),
        pending: Mutex::default(),
        is_caught_up: watch::Sender::new(false),
    };
    let fetching =
        join_all(gate.credentials.values().map(|credential| follower.run_fetch_loop(credential, &verify)));
    let (never, ..) = tokio::join!(follower.run_subscription(), follower.run_ack_loop(), fetching);
    never
}

/// Whether a read that was refused with `code` leaves the gate no version to wait for. Most of a snapshot is acknowledged
/// for all credentials at once, so waiting for this one would block the older events of the others.
pub(super) fn is_final_refusal(gate: &GateContext, credential: &str, code: &str) -> bool {
    match code {
        // A suspension withholds only credentials without an outstanding event, and ends only with an acknowledgement.
        "no_secret" | "consumer_suspended" => true,
        "permission_denied" => {
            let last_review = gate.last_review.borrow();
            last_review.as_ref().is_some_and(|last| last.credentials.iter().all(|it| it.name != credential))
        }
        _ => false,
    }
}

struct GateFeedFollower<'a> {
    gate: &'a GateContext,
    /// None for a gate that acknowledges nothing.
    instance: Option<String>,
    pending: Mutex<PendingAcks>,
    /// Fetches wait for this, because until then the feed replays holds that were lifted long ago.
    is_caught_up: watch::Sender<bool>,
}

/// The revisions that are not acknowledged yet.
#[derive(Default)]
pub(super) struct PendingAcks {
    /// The revision of the last event or snapshot received.
    last_revision: u64,
    /// Ordered by revision.
    entries: Vec<PendingRevisions>,
    /// The enforced revisions whose new key no request has tested.
    untested: Vec<u64>,
    /// For each credential in an overlap, the revision and the condition of the event that began it.
    overlaps: BTreeMap<String, (u64, EnforcementCondition)>,
    /// The blocker that was last reported to the cluster, and when.
    reported_blocker: Option<(String, Instant)>,
}

#[derive(Clone)]
struct PendingRevisions {
    revisions: RangeInclusive<u64>,
    /// The unmet conditions, by credential. The revisions are enforced once this is empty.
    conditions: Vec<(String, EnforcementCondition)>,
    warn_at: Instant,
    received_at: Instant,
    /// The failure that was last reported to the cluster.
    reported_failure: Option<String>,
}

impl GateFeedFollower<'_> {
    async fn run_subscription(&self) -> Infallible {
        let (mut route, mut position, mut retry_delay) = (self.gate.link.watch_route(), 0, MIN_RETRY_DELAY);
        loop {
            let (client, start_position) = (route.borrow_and_update().client(), position);
            let error = tokio::select! {
                error = self.read_updates(&client, &mut position) => error,
                _ = route.changed() => continue,
            };
            if position > 0 && error.refused().is_some_and(|refused| refused.code == "unknown_revision") {
                tracing::warn!("the cluster was restored or replaced: checking all logins again");
                position = 0;
                *lock(&self.pending) = PendingAcks::default();
                self.is_caught_up.send_replace(false);
                self.gate.credentials.values().for_each(TrackedCredential::invalidate);
                continue;
            }
            if self.gate.log_throttle.should_log(None, "feed") {
                tracing::error!(%error, "failed to follow the feed");
            }
            retry_delay = if position == start_position {
                (retry_delay * 2).min(MAX_RETRY_DELAY)
            } else {
                MIN_RETRY_DELAY
            };
            // A route change ends the wait early.
            drop(timeout(retry_delay, route.changed()).await);
        }
    }

    async fn read_updates(&self, client: &Client, position: &mut u64) -> Error {
        let options =
            SubscribeOptions { after: *position, heartbeat: HEARTBEAT, ..SubscribeOptions::default() };
        let mut feed = client.subscribe_as(self.instance.as_deref().unwrap_or_default(), options);
        loop {
            match feed.next().await {
                Ok(Update::CaughtUp { .. }) => {
                    self.is_caught_up.send_if_modified(|is_caught_up| !std::mem::replace(is_caught_up, true));
                }
                Ok(Update::Event(event)) => lock(&self.pending).apply_event(self.gate, &event),
                Ok(Update::Snapshot(snapshot)) => lock(&self.pending).apply_snapshot(self.gate, &snapshot),
                Err(error) => return error,
            }
            *position = feed.progress().position();
            *lock(&self.gate.feed_updated_at) = Instant::now();
        }
    }

    async fn run_fetch_loop(&self, credential: &TrackedCredential, verify: &VerifyLogin) -> Infallible {
        let (mut retry_delay, mut last_logged) = (MIN_RETRY_DELAY, String::new());
        loop {
            credential.wait_until_stale().await;
            drop(self.is_caught_up.subscribe().wait_for(|is_caught_up| *is_caught_up).await);
            // Read the generation only now, because the replayed events may have changed it.
            let (generation, mut route) = (credential.wait_until_stale().await, self.gate.link.watch_route());
            let request = || v1::GetSecretRequest { credential: credential.name.clone() };
            let fetching = self.gate.link.call(|client| async move { client.get_secret(request()).await });
            let fetched = fetching.await;
            if !fetched.as_ref().is_err_and(Error::is_transient) {
                credential.end_unlisted_version(generation);
            }
            let error = match fetched {
                Ok(secret) => {
                    tokio::select! {
                        biased;
                        () = credential.wait_for_invalidation(generation) => {}
                        () = switch::switch_when_verified(self.gate, credential, verify, generation, secret) => {}
                    }
                    (retry_delay, last_logged) = (MIN_RETRY_DELAY, String::new());
                    continue;
                }
                Err(error) => error,
            };
            // `key_unavailable` is worth showing even though it is transient, because the cluster did respond.
            let refused = error.refused().filter(|it| !error.is_transient() || it.code == "key_unavailable");
            let reason = refused.map_or("the cluster is unreachable", |refused| &refused.message);
            let is_final = refused.is_some_and(|it| is_final_refusal(self.gate, &credential.name, &it.code));
            credential.record_fetch_failure(generation, reason, is_final);
            if last_logged != reason {
                tracing::warn!(credential = credential.name, %error, "failed to read the newest version");
                last_logged = reason.to_owned();
            }
            tokio::select! {
                () = credential.wait_for_invalidation(generation) => retry_delay = MIN_RETRY_DELAY,
                _ = route.changed() => {}
                () = sleep(retry_delay) => retry_delay = (retry_delay * 2).min(MAX_RETRY_DELAY),
            }
            // A value can appear without an event.
            if !credential.has_login() {
                credential.invalidate();
            }
        }
    }

    async fn run_ack_loop(&self) -> Infallible {
        loop {
            self.gate.credentials.values().for_each(TrackedCredential::drop_unused_versions);
            // Waiting until the feed has caught up lets one call acknowledge everything replayed at startup.
            let is_caught_up = *self.is_caught_up.borrow();
            let enforced = lock(&self.pending).next_enforced_range(self.gate);
            let revisions = match enforced {
                Some(revisions) if is_caught_up => revisions,
                Some(_) | None => {
                    self.report_failure().await;
                    self.report_blocker().await;
                    drop(timeout(CHECK_INTERVAL, self.gate.progress.notified()).await);
                    continue;
                }
            };
            let ranges = || [revisions.clone()];
            let basis = lock(&self.pending).basis_of(&revisions);
            let outcome = match &self.instance {
                Some(name) => {
                    // The detail is a keyword that tells the cluster what the acknowledgement rests on.
                    let send = |client: Client| async move {
                        client.acknowledge_as(name, ReceiptStage::Enforced, ranges(), basis).await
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
                    if self.gate.log_throttle.should_log(None, "acknowledge") {
                        tracing::warn!(?revisions, %error, "failed to send an acknowledgement; retrying");
                    }
                    sleep(CHECK_INTERVAL).await;
                    continue;
                }
            }
            lock(&self.pending).mark_acknowledged(&revisions);
        }
    }

    /// Sends a `failed` receipt for revisions that are blocked by a failing login. This halts the rollout and shows up
    /// in `revolve status`.
    async fn report_failure(&self) {
        let failed = lock(&self.pending).unreported_failure(self.gate, Instant::now());
        let (Some(name), Some((revisions, detail))) = (&self.instance, failed) else { return };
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
        lock(&self.pending).mark_reported(&revisions, detail);
    }

    /// Tells the cluster why an event is waiting. Unlike a failure, that does not halt the rollout.
    async fn report_blocker(&self) {
        let blocked = lock(&self.pending).unreported_blocker(self.gate, Instant::now());
        let (Some(name), Some((revisions, detail))) = (&self.instance, blocked) else { return };
        let send = |client: Client| {
            let (ranges, detail) = ([revisions.clone()], &detail);
            async move { client.acknowledge_as(name, ReceiptStage::Received, ranges, detail).await }
        };
        let outcome = self.gate.link.call(send).await;
        let reported = match outcome {
            Ok(_) => detail,
            Err(error) => {
                tracing::debug!(?revisions, %error, "failed to report what blocks an event");
                String::new()
            }
        };
        lock(&self.pending).reported_blocker = Some((reported, Instant::now()));
    }
}

impl PendingAcks {
    /// Applies an event. One about a lease or another credential has no condition: the gate holds no version for it,
    /// and sessions are cut by reviews.
    pub fn apply_event(&mut self, gate: &GateContext, event: &v1::Event) {
        let mut conditions = Vec::new();
        if let Some(credential) = gate.credentials.get(&event.credential) {
            let condition = credential.apply_event(event);
            conditions.push((credential.name.clone(), condition));
            if event.kind() == v1::EventKind::CredentialRotated {
                self.overlaps.insert(credential.name.clone(), (event.revision, condition));
            } else if event.kind() == v1::EventKind::CredentialRevoked && event.reason_code != "hold" {
                self.overlaps.remove(&credential.name);
            }
        }
        self.add(event.revision, conditions);
        gate.progress.notify_one();
    }

    /// Applies a snapshot. The event of an open rotation gets a receipt of its own, which depends only on its credential.
    /// The other revisions may be about any credential, so they wait for all until a review names their credential.
    pub fn apply_snapshot(&mut self, gate: &GateContext, snapshot: &v1::Snapshot) {
        let conditions: Vec<_> = gate
            .credentials
            .values()
            .map(|credential| (credential.name.clone(), credential.apply_snapshot(snapshot)))
            .collect();
        let rotations = gate.last_review.borrow().as_ref().map(|it| it.rotations.clone()).unwrap_or_default();
        for (&revision, rotation) in rotations.range(..=snapshot.revision) {
            let Some(own) = conditions.iter().find(|(name, _)| *name == rotation.credential) else {
                continue;
            };
            let moved = EnforcementCondition::MovedTo(rotation.new_version);
            self.add(revision.saturating_sub(1), conditions.clone());
            self.add(revision, vec![own.clone(), (rotation.credential.clone(), moved)]);
            self.overlaps.insert(rotation.credential.clone(), (revision, moved));
        }
        // The snapshot may have replaced the event that ended an overlap.
        self.overlaps
            .retain(|name, _| snapshot.versions.iter().filter(|it| it.credential == *name).count() > 1);
        self.add(snapshot.revision, conditions);
        gate.progress.notify_one();
    }

    /// Returns the first range of revisions that can be acknowledged, and logs what blocks the others.
    pub fn next_enforced_range(&mut self, gate: &GateContext) -> Option<RangeInclusive<u64>> {
        self.reopen_refused_rotations(gate);
        if let Some(review) = gate.last_review.borrow().as_ref() {
            for (&revision, credential) in &review.outstanding_events {
                self.separate_event(revision, credential);
            }
        }
        let now = Instant::now();
        for entry in &mut self.entries {
            let is_warning_due = now >= entry.warn_at;
            entry.conditions.retain(|(credential, condition)| {
                let blocker = gate.credential(credential).describe_blocker(*condition);
                if is_warning_due && let Some(blocker) = &blocker {
                    let revision = entry.revisions.end();
                    tracing::warn!(
                        credential,
                        revision,
                        "a rotation or revocation waits for the gate: {blocker}"
                    );
                }
                if blocker.is_none() && gate.credential(credential).is_untested(*condition) {
                    self.untested.push(*entry.revisions.end());
                }
                blocker.is_some()
            });
            if is_warning_due {
                entry.warn_at = now + BLOCKED_WARNING_INTERVAL;
            }
        }
        self.entries.dedup_by(|next, entry| entry.try_merge(next));
        self.entries.iter().find(|entry| entry.conditions.is_empty()).map(|entry| entry.revisions.clone())
    }

    /// Returns the newest revisions that are blocked by an unreported login failure, and that failure.
    pub fn unreported_failure(
        &self,
        gate: &GateContext,
        now: Instant,
    ) -> Option<(RangeInclusive<u64>, String)> {
        let failed = self.entries.iter().rev().filter_map(|entry| {
            let mut waiting =
                entry.conditions.iter().filter(|(_, condition)| condition.needs_newest_version());
            let failure = waiting
                .find_map(|(credential, condition)| gate.credential(credential).failure_for(*condition))?;
            Some((entry, text::truncate::sanitize_line(&failure, MAX_DETAIL_BYTES)))
        });
        // Each named event splits a snapshot's range once more, and those parts must not displace a rotation.
        let begins_overlap = |entry: &PendingRevisions| {
            self.overlaps.values().any(|(revision, _)| entry.revisions.contains(revision))
        };
        failed
            .enumerate()
            .filter(|(index, (entry, _))| {
                *index < MAX_REPORTED_EVENTS + gate.credentials.len() || begins_overlap(entry)
            })
            .map(|(_, failure)| failure)
            .find(|(entry, detail)| {
                now >= entry.received_at + FAILURE_REPORT_DELAY
                    && entry.reported_failure.as_ref() != Some(detail)
            })
            .map(|(entry, detail)| (entry.revisions.clone(), detail))
    }

    /// Returns the oldest revisions that have been blocked for a while and their blocker, if that is due for a report.
    pub fn unreported_blocker(
        &self,
        gate: &GateContext,
        now: Instant,
    ) -> Option<(RangeInclusive<u64>, String)> {
        let mut overdue =
            self.entries.iter().filter(|entry| now >= entry.received_at + BLOCKED_WARNING_DELAY);
        let (revisions, blocker) = overdue.find_map(|entry| {
            let mut conditions = entry.conditions.iter();
            let blocker = conditions
                .find_map(|(name, condition)| gate.credential(name).describe_blocker(*condition))?;
            Some((entry.revisions.clone(), text::truncate::sanitize_line(&blocker, MAX_DETAIL_BYTES)))
        })?;
        let last = self.reported_blocker.as_ref();
        let is_due =
            last.is_none_or(|(reported, at)| *reported != blocker && now >= *at + BLOCKER_REPORT_INTERVAL);
        is_due.then_some((revisions, blocker))
    }

    /// What the acknowledgement of these revisions rests on. It claims no check for a key that nothing has tested.
    pub fn basis_of(&self, revisions: &RangeInclusive<u64>) -> &'static str {
        let is_untested = self.untested.iter().any(|revision| revisions.contains(revision));
        if is_untested { "process-alive" } else { "pool-closed" }
    }

    pub fn mark_reported(&mut self, revisions: &RangeInclusive<u64>, detail: String) {
        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.revisions == *revisions) {
            entry.reported_failure = Some(detail);
        }
    }

    /// Removes acknowledged revisions. If the range grew while the call was in flight, the new part stays pending.
    pub fn mark_acknowledged(&mut self, acknowledged: &RangeInclusive<u64>) {
        let is_acknowledged = |entry: &&mut PendingRevisions| {
            entry.conditions.is_empty() && entry.revisions.start() == acknowledged.start()
        };
        if let Some(entry) = self.entries.iter_mut().find(is_acknowledged) {
            entry.revisions = acknowledged.end() + 1..=*entry.revisions.end();
        }
        self.entries.retain(|entry| !entry.revisions.is_empty());
        self.untested.retain(|revision| !acknowledged.contains(revision));
        // An acknowledgement clears the blocker at the cluster.
        self.reported_blocker = None;
    }

    /// Gives an event that a snapshot has replaced a receipt of its own, which waits only for the event's credential.
    fn separate_event(&mut self, revision: u64, credential: &str) {
        let waits_for_others = |entry: &PendingRevisions| {
            entry.revisions.contains(&revision) && entry.conditions.iter().any(|(name, _)| name != credential)
        };
        let Some(index) = self.entries.iter().position(waits_for_others) else { return };
        let whole = self.entries.remove(index);
        let (first, last) = (*whole.revisions.start(), *whole.revisions.end());
        let is_untested = self.untested.contains(&last);
        // The last part goes first, because each is inserted at the same index.
        for revisions in [revision + 1..=last, revision..=revision, first..=revision.saturating_sub(1)] {
            if revisions.is_empty() {
                continue;
            }
            let mut part = PendingRevisions { revisions, ..whole.clone() };
            if part.revisions.contains(&revision) {
                part.conditions.retain(|(name, _)| name == credential);
            }
            if is_untested {
                self.untested.push(*part.revisions.end());
            }
            self.entries.insert(index, part);
        }
    }

    /// Makes an acknowledged rotation pending again if the upstream refuses its key during the overlap. The failure is then
    /// reported, and the rotation is acknowledged once more when the key works.
    fn reopen_refused_rotations(&mut self, gate: &GateContext) {
        for (name, &(revision, condition)) in &self.overlaps {
            let is_pending = self.entries.iter().any(|entry| entry.revisions.contains(&revision));
            if !is_pending && gate.credential(name).is_refused_over_http(condition) {
                let index = self.entries.partition_point(|entry| *entry.revisions.end() < revision);
                let entry = PendingRevisions::new(revision..=revision, vec![(name.clone(), condition)]);
                self.entries.insert(index, entry);
            }
        }
    }

    /// Adds the range from the previous revision up to this one. It may include events that this consumer never
    /// receives, because an acknowledgement applies only to its own.
    fn add(&mut self, revision: u64, conditions: Vec<(String, EnforcementCondition)>) {
        if revision <= self.last_revision {
            return;
        }
        let entry = PendingRevisions::new(self.last_revision + 1..=revision, conditions);
        self.last_revision = revision;
        if !self.entries.last_mut().is_some_and(|last| last.try_merge(&entry)) {
            self.entries.push(entry);
        }
    }
}

impl PendingRevisions {
    fn new(revisions: RangeInclusive<u64>, conditions: Vec<(String, EnforcementCondition)>) -> Self {
        let now = Instant::now();
        Self {
            revisions,
            conditions,
            warn_at: now + BLOCKED_WARNING_DELAY,
            received_at: now,
            reported_failure: None,
        }
    }

    /// Extends this range by `next` if both are enforced and adjacent. Returns whether it did.
    fn try_merge(&mut self, next: &Self) -> bool {
        let can_merge = self.conditions.is_empty()
            && next.conditions.is_empty()
            && self.revisions.end() + 1 == *next.revisions.start();
        if can_merge {
            self.revisions = *self.revisions.start()..=*next.revisions.end();
        }
        can_merge
    }
}
