//! Polls the cluster four times a second for the current policies and the sessions that must end. While a request to
//! one node is outstanding, the next node is polled too.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::v1;
use futures::{StreamExt as _, stream::FuturesUnordered};
use gate_policy::{Refusal, RefusalCause, judge::GatePolicies};
use revolve_client::Error;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::{
    GateContext, UNTRACKED_PASSWORDS_WARNING, config::CallerAuth, credential::not_subscribed_refusal, lock,
    shared::LastReview,
};

const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for one node. Other nodes are polled in the meantime.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);
/// A response that took this long does not set the gate's clock.
const CLOCK_RESPONSE_LIMIT: Duration = REVIEW_INTERVAL.saturating_mul(4);
/// How often the token and the certificates are read again while reviews fail.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before the first warning that the cluster is unreachable.
const OUTAGE_WARNING_DELAY: Duration = Duration::from_secs(2);
const OUTAGE_WARNING_INTERVAL: Duration = Duration::from_secs(300);
const TASK_SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Runs the review loop. Returns only if the cluster rejects the gate at startup.
pub async fn run_reviews(gate: Arc<GateContext>) -> Error {
    let mut reviewer = ReviewLoop::new(&gate);
    let (mut ticks, mut task_sweep_ticks) = (interval(REVIEW_INTERVAL), interval(TASK_SWEEP_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut in_flight = FuturesUnordered::new();
    let route = gate.link.watch_route();
    loop {
        tokio::select! {
            biased;
            Some((attempt, outcome)) = in_flight.next() => {
                let attempt: ReviewAttempt = attempt;
                reviewer.busy_nodes.remove(&attempt.node);
                match outcome {
                    Ok(response) => reviewer.handle_response(&attempt, response).await,
                    Err(error) => {
                        if let Err(error) = reviewer.handle_error(&attempt, error) {
                            return error;
                        }
                    }
                }
            }
            _ = ticks.tick() => {
                gate.sweep();
                let route = route.borrow().clone();
                let mut nodes = (0..route.clients.len()).map(|step| (route.preferred + step) % route.clients.len());
                if let Some(node) = nodes.find(|node| !reviewer.busy_nodes.contains_key(node)) {
                    let (attempt, request) = reviewer.build_request(node);
                    reviewer.busy_nodes.insert(node, attempt.sent_at);
                    in_flight.push(send_review(route.clients[node].clone(), attempt, request));
                }
            }
            _ = task_sweep_ticks.tick() => lock(&gate.tasks).sweep(Instant::now()),
        }
    }
}

async fn send_review(
    client: revolve_client::Client,
    attempt: ReviewAttempt,
    request: v1::ReviewRequest,
) -> (ReviewAttempt, Result<v1::ReviewResponse, Error>) {
    let timed_out = |_| Err(Error::Unknown { message: format!("no response within {REVIEW_TIMEOUT:?}") });
    (attempt, timeout(REVIEW_TIMEOUT, client.review(request)).await.unwrap_or_else(timed_out))
}

pub(super) struct ReviewAttempt {
    node: usize,
    sent_at: Instant,
    policy_version: String,
}

pub(super) struct ReviewLoop<'a> {
    gate: &'a GateContext,
    /// `None` before the first response.
    policy_version: Option<String>,
    /// When the last successful request was sent. Responses to earlier requests are stale.
    last_success_sent_at: Instant,
    /// The nodes with an outstanding request, and when it was sent.
    busy_nodes: BTreeMap<usize, Instant>,
    /// Whether the preferred node has failed since the last response.
    has_preferred_node_failed: bool,
    /// When the token was last read again because reviews fail.
    reconnected_at: Option<Instant>,
    /// When to log the next warning about failing reviews, and whether one was already logged.
    warn_at: Option<Instant>,
    has_warned: bool,
}

impl<'a> ReviewLoop<'a> {
    pub fn new(gate: &'a GateContext) -> Self {
        Self {
            gate,
            policy_version: None,
            last_success_sent_at: Instant::now(),
            busy_nodes: BTreeMap::new(),
            has_preferred_node_failed: false,
            reconnected_at: None,
            warn_at: None,
            has_warned: false,
        }
    }

    pub fn build_request(&self, node: usize) -> (ReviewAttempt, v1::ReviewRequest) {
        let (policy_version, sessions) =
            (self.policy_version.clone().unwrap_or_default(), self.gate.sessions().open_sessions());
        let request = v1::ReviewRequest {
            policy_version: policy_version.clone(),
            sessions: sessions.iter().map(|admitted| admitted.wire.clone()).collect(),
            credentials: self.gate.credentials.keys().cloned().collect(),
            fixed_passwords: Some(v1::FixedPasswordReport {
                passwords: self.gate.passwords.fingerprints(),
                complete: self.gate.instance.is_some(),
                dry_run: false,
            }),
            uses: lock(&self.gate.tasks).build_reports(&sessions, Instant::now()),
        };
        (ReviewAttempt { node, sent_at: Instant::now(), policy_version }, request)
    }

    pub async fn handle_response(&mut self, attempt: &ReviewAttempt, response: v1::ReviewResponse) {
        if attempt.sent_at < self.last_success_sent_at {
            return;
        }
        let gate = self.gate;
        // A delayed response, for example in a process that was paused, would set the clock back.
        if self.policy_version.is_none() || attempt.sent_at.elapsed() < CLOCK_RESPONSE_LIMIT {
            gate.set_now_ms(response.now_ms);
        }
        for (id, reason) in response.ended {
            gate.cut_session(id, Refusal::new(RefusalCause::Ended, reason, ""));
        }
        if self.policy_version.is_none()
            && !response.tracks_passwords
            && !gate.passwords.fingerprints().is_empty()
        {
            tracing::warn!("{UNTRACKED_PASSWORDS_WARNING}");
        }
        if !response.ended_passwords.is_empty() {
            for (listener, revocation) in &response.ended_passwords {
                gate.passwords.revoke(listener, revocation);
            }
            gate.cut_where(|admitted| gate.passwords.check_not_revoked(&admitted.listener).err());
        }
        lock(&gate.tasks).apply_remote_usage(&response.used_elsewhere, Instant::now());
        // The node sends the policy texts only if their version differs from the one in the request.
        let has_texts = response.policy_version != attempt.policy_version || self.policy_version.is_none();
        let mut policies = None;
        if has_texts && self.policy_version.as_ref() != Some(&response.policy_version) {
            let parsing = tokio::task::spawn_blocking(move || GatePolicies::parse(&response.policies));
            // Without the new rules the response is discarded, so the gate's state becomes stale.
            let Ok(parsed) = parsing.await else { return };
            if self.policy_version.replace(response.policy_version).is_some() {
                tracing::info!("the policies have changed");
            }
            policies = Some(Arc::new(parsed));
        }
        gate.update_rules(policies, response.identities);
        let last_review = LastReview {
            sent_at: attempt.sent_at,
            gate: response.gate,
            cluster_id: response.cluster_id,
            credentials: response.credentials,
            rotations: response.rotations,
            outstanding_events: response.outstanding_events,
            rejection: None,
        };
        self.store_last_review(last_review);
        let preferred = gate.link.watch_route().borrow().preferred;
        // Switching nodes restarts all calls, so switch only if the preferred node failed or is slower than this one.
        let is_overtaken = self.busy_nodes.get(&preferred).is_some_and(|sent_at| *sent_at < attempt.sent_at);
        if std::mem::take(&mut self.has_preferred_node_failed) || is_overtaken {
            gate.link.prefer_node(attempt.node);
        }
        if self.has_warned {
            tracing::info!("the cluster is reachable again");
        }
        (self.last_success_sent_at, self.reconnected_at, self.warn_at, self.has_warned) =
            (attempt.sent_at, None, None, false);
    }

    /// Handles a failed review. Returns an error if access is denied before any review has succeeded.
    pub fn handle_error(&mut self, attempt: &ReviewAttempt, error: Error) -> Result<(), Error> {
        if attempt.sent_at < self.last_success_sent_at {
            return Ok(());
        }
        let (link, now) = (&self.gate.link, Instant::now());
        let is_denied = matches!(error, Error::Unauthenticated(_) | Error::PermissionDenied(_));
        let is_access_error = is_denied || matches!(error, Error::Certificate { .. });
        let route = link.watch_route().borrow().clone();
        if self.policy_version.is_none() && is_access_error {
            return Err(error);
        }
        // The file may contain a newer token, so a denial only counts after the token was reloaded.
        if is_denied && self.reconnected_at.is_some_and(|reconnected_at| attempt.sent_at >= reconnected_at) {
            self.handle_rejection(&error);
        }
        // Also reconnect after a timeout, in case the network dropped the connection silently.
        let has_timed_out = now - attempt.sent_at >= REVIEW_TIMEOUT;
        if (is_access_error || has_timed_out)
            && self.reconnected_at.is_none_or(|reconnected_at| now - reconnected_at >= RECONNECT_INTERVAL)
        {
            link.reconnect();
            self.reconnected_at = Some(Instant::now());
        }
        self.has_preferred_node_failed |= attempt.node == route.preferred;
        if route.clients.len() > 1 && attempt.node == route.preferred && !is_denied {
            link.prefer_node(attempt.node + 1);
        }
        // A rejected gate serves nothing, and has logged why.
        let is_rejected =
            self.gate.last_review.borrow().as_ref().is_some_and(|last| last.rejection.is_some());
        if now >= *self.warn_at.get_or_insert(attempt.sent_at + OUTAGE_WARNING_DELAY) && !is_rejected {
            (self.warn_at, self.has_warned) = (Some(now + OUTAGE_WARNING_INTERVAL), true);
            tracing::warn!(%error, "the cluster is unreachable: each listener keeps serving for its `maxStale`");
        }
        Ok(())
    }

    /// Stores the review's result. Ends the logins and sessions of any credential that the gate no longer subscribes
    /// to, and the sessions of one whose identity or target has changed.
    fn store_last_review(&self, last_review: LastReview) {
        let gate = self.gate;
        let current_credentials = last_review.credentials.clone();
        for reviewed in &current_credentials {
            if let Some(credential) = gate.credentials.get(&reviewed.name) {
                credential.set_halted_version(reviewed.halted_version);
            }
        }
        let previous_review = gate.last_review.send_replace(Some(last_review));
        let Some(previous_review) = previous_review
            .filter(|review| review.credentials != current_credentials || review.rejection.is_some())
        else {
            return;
        };
        for (name, credential) in &gate.credentials {
            if current_credentials.iter().any(|credential| credential.name == *name) {
                credential.invalidate();
            } else if previous_review.credentials.iter().any(|credential| credential.name == *name) {
                credential.end_all_versions(&not_subscribed_refusal(name));
            }
        }
        gate.cut_where(|admitted| {
            let name = admitted.listener.credential()?;
            let Some(credential) = current_credentials.iter().find(|credential| credential.name == name)
            else {
                return Some(not_subscribed_refusal(name));
            };
            let has_password = matches!(admitted.listener.callers, CallerAuth::Password { .. });
            let is_same = credential.target == admitted.caller.target
                && (!has_password || credential.identity == admitted.caller.identity);
            let message = || format!("credential `{name}` has another identity or target now");
            (!is_same).then(|| Refusal::new(RefusalCause::Ended, message(), "connect again"))
        });
    }

    /// Ends all sessions and logins. A rejected gate is not notified of revocations, so it stops serving immediately,
    /// regardless of `maxStale`.
    fn handle_rejection(&self, error: &Error) {
        let reason = Refusal::new(
            RefusalCause::Unavailable,
            "the cluster no longer accepts this gate",
            "see the gate's log",
        );
        let is_first = self.gate.last_review.send_if_modified(|last_review| {
            last_review
                .as_mut()
                .is_some_and(|last_review| last_review.rejection.replace(reason.clone()).is_none())
        });
        if is_first {
            tracing::error!(%error, "{reason}: cutting all sessions; fix its consumer, or replace its token file");
            self.gate.cut_all(&reason);
            self.gate.credentials.values().for_each(|credential| credential.end_all_versions(&reason));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{testing, testing::TestGate};

    #[tokio::test]
    async fn another_node_is_preferred_only_when_it_overtakes_or_after_a_failure() {
        let fixture = TestGate::new(testing::listener());
        let (mut reviewer, mut route) = (ReviewLoop::new(&fixture.gate), fixture.gate.link.watch_route());
        let failure = || Error::Unknown { message: "down".into() };
        reviewer.handle_error(&reviewer.build_request(1).0, failure()).unwrap();
        let (slow, _) = reviewer.build_request(1);
        reviewer.busy_nodes.insert(0, slow.sent_at + REVIEW_INTERVAL);
        reviewer.handle_response(&slow, testing::review()).await;
        assert!(!route.has_changed().unwrap());

        let (fast, _) = reviewer.build_request(1);
        reviewer.busy_nodes.insert(0, fast.sent_at - REVIEW_INTERVAL);
        reviewer.handle_response(&fast, testing::review()).await;
        assert!(route.has_changed().unwrap());

        reviewer.busy_nodes.clear();
        reviewer.handle_error(&reviewer.build_request(0).0, failure()).unwrap();
        route.mark_unchanged();
        reviewer.handle_response(&reviewer.build_request(0).0, testing::review()).await;
        assert!(route.has_changed().unwrap());
    }
}
