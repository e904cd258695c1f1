//! Polls the cluster four times a second for the current policies and the sessions that must end. While a request to
//! one node is outstanding, the next node is polled too.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::v1;
use client::Error;
use futures::{StreamExt as _, stream::FuturesUnordered};
use gate_policy::{Cause, Refusal, judge::Policies};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::{Shared, UNTRACKED_PASSWORDS, config::Callers, credential::not_covered, lock, shared::Standing};

const EVERY: Duration = Duration::from_millis(250);
/// Timeout for one node. Other nodes are polled in the meantime.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// How often the token and the certificates are read again while reviews fail.
const RECONNECT_EVERY: Duration = Duration::from_secs(5);
/// Delay before the first warning that the cluster is unreachable, and the interval between further warnings.
const TELL: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(300)];
const FORGET_TASKS_EVERY: Duration = Duration::from_secs(60);

/// Runs the review loop. Returns only if the cluster rejects the gate at startup.
pub async fn review(gate: Arc<Shared>) -> Error {
    let mut reviewer = Reviewer::new(&gate);
    let (mut ticks, mut forget) = (interval(EVERY), interval(FORGET_TASKS_EVERY));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut in_flight = FuturesUnordered::new();
    let route = gate.link.route();
    loop {
        tokio::select! {
            biased;
            Some((attempt, outcome)) = in_flight.next() => {
                let attempt: Question = attempt;
                reviewer.busy.remove(&attempt.node);
                match outcome {
                    Ok(response) => reviewer.take(&attempt, response).await,
                    Err(error) => {
                        if let Err(error) = reviewer.fail(&attempt, error) {
                            return error;
                        }
                    }
                }
            }
            _ = ticks.tick() => {
                gate.sweep();
                let route = route.borrow().clone();
                let mut nodes = (0..route.clients.len()).map(|step| (route.preferred + step) % route.clients.len());
                if let Some(node) = nodes.find(|node| !reviewer.busy.contains_key(node)) {
                    let (attempt, request) = reviewer.question(node);
                    reviewer.busy.insert(node, attempt.at);
                    in_flight.push(ask(route.clients[node].clone(), attempt, request));
                }
            }
            _ = forget.tick() => lock(&gate.tasks).sweep(Instant::now()),
        }
    }
}

async fn ask(
    client: client::Client,
    attempt: Question,
    request: v1::ReviewRequest,
) -> (Question, Result<v1::ReviewResponse, Error>) {
    let timed_out = |_| Err(Error::Unknown { message: format!("no response within {ANSWER_WITHIN:?}") });
    (attempt, timeout(ANSWER_WITHIN, client.review(request)).await.unwrap_or_else(timed_out))
}

pub(super) struct Question {
    node: usize,
    at: Instant,
    policy_version: String,
}

pub(super) struct Reviewer<'a> {
    gate: &'a Shared,
    /// `None` before the first response.
    policy_version: Option<String>,
    /// When the last successful request was sent. Responses to earlier requests are stale.
    answered: Instant,
    /// The nodes with an outstanding request, and when it was sent.
    busy: BTreeMap<usize, Instant>,
    /// Whether the preferred node has failed since the last response.
    has_lost_route: bool,
    /// When the token was last read again because reviews fail.
    reconnected: Option<Instant>,
    /// When to log the next warning about failing reviews, and whether one was already logged.
    tell_at: Option<Instant>,
    has_told: bool,
}

impl<'a> Reviewer<'a> {
    pub fn new(gate: &'a Shared) -> Self {
        Self {
            gate,
            policy_version: None,
            answered: Instant::now(),
            busy: BTreeMap::new(),
            has_lost_route: false,
            reconnected: None,
            tell_at: None,
            has_told: false,
        }
    }

    pub fn question(&self, node: usize) -> (Question, v1::ReviewRequest) {
        let (policy_version, sessions) =
            (self.policy_version.clone().unwrap_or_default(), self.gate.sessions().all());
        let request = v1::ReviewRequest {
            policy_version: policy_version.clone(),
            sessions: sessions.iter().map(|admitted| admitted.wire.clone()).collect(),
            credentials: self.gate.credentials.keys().cloned().collect(),
            fixed_passwords: Some(v1::FixedPasswordReport {
                passwords: self.gate.passwords.report(),
                complete: self.gate.instance.is_some(),
                dry_run: false,
            }),
            uses: lock(&self.gate.tasks).report(&sessions, Instant::now()),
        };
        (Question { node, at: Instant::now(), policy_version }, request)
    }

    pub async fn take(&mut self, attempt: &Question, response: v1::ReviewResponse) {
        if attempt.at < self.answered {
            return;
        }
        let gate = self.gate;
        // A delayed response, for example in a process that was paused, would set the clock back.
        if self.policy_version.is_none() || attempt.at.elapsed() < EVERY * 4 {
            gate.set_now_ms(response.now_ms);
        }
        for (id, reason) in response.ended {
            gate.cut(id, Refusal::new(Cause::Ended, reason, ""));
        }
        if self.policy_version.is_none() && !response.tracks_passwords && !gate.passwords.report().is_empty()
        {
            tracing::warn!("{UNTRACKED_PASSWORDS}");
        }
        if !response.ended_passwords.is_empty() {
            for (listener, revocation) in &response.ended_passwords {
                gate.passwords.end(listener, revocation);
            }
            gate.cut_where(|admitted| gate.passwords.check(&admitted.listener).err());
        }
        lock(&gate.tasks).learn(&response.used_elsewhere, Instant::now());
        let has_texts = response.policy_version != attempt.policy_version || self.policy_version.is_none();
        let mut policies = None;
        if has_texts && self.policy_version.as_ref() != Some(&response.policy_version) {
            let reading = tokio::task::spawn_blocking(move || Policies::read(&response.policies));
            // Without the new rules the response is discarded, so the gate's state becomes stale.
            let Ok(read) = reading.await else { return };
            if self.policy_version.replace(response.policy_version).is_some() {
                tracing::info!("the policies have changed");
            }
            policies = Some(Arc::new(read));
        }
        gate.update_rules(policies, response.identities);
        let standing = Standing {
            asked_at: attempt.at,
            gate: response.gate,
            credentials: response.credentials,
            dismissed: None,
        };
        self.replace_standing(standing);
        let preferred = gate.link.route().borrow().preferred;
        // Switching nodes restarts all calls, so keep the preferred node unless another one overtakes it.
        let is_overtaken = self.busy.get(&preferred).is_some_and(|sent_at| *sent_at < attempt.at);
        if std::mem::take(&mut self.has_lost_route) || is_overtaken {
            gate.link.prefer(attempt.node);
        }
        if self.has_told {
            tracing::info!("the cluster is reachable again");
        }
        (self.answered, self.reconnected, self.tell_at, self.has_told) = (attempt.at, None, None, false);
    }

    /// Handles a failed review. Returns an error if access is denied before any review has succeeded.
    pub fn fail(&mut self, attempt: &Question, error: Error) -> Result<(), Error> {
        if attempt.at < self.answered {
            return Ok(());
        }
        let (link, now) = (&self.gate.link, Instant::now());
        let is_denied = matches!(error, Error::Unauthenticated(_) | Error::PermissionDenied(_));
        let is_access_error = is_denied || matches!(error, Error::Certificate { .. });
        let route = link.route().borrow().clone();
        if self.policy_version.is_none() && is_access_error {
            return Err(error);
        }
        // The file may contain a newer token, so a denial only counts after the token was reloaded.
        if is_denied && self.reconnected.is_some_and(|at| attempt.at >= at) {
            self.dismiss(&error);
        }
        // Also reconnect after a timeout, in case the network dropped the connection silently.
        let has_timed_out = now - attempt.at >= ANSWER_WITHIN;
        if (is_access_error || has_timed_out) && self.reconnected.is_none_or(|at| now - at >= RECONNECT_EVERY)
        {
            link.reconnect();
            self.reconnected = Some(Instant::now());
        }
        self.has_lost_route |= attempt.node == route.preferred;
        if route.clients.len() > 1 && attempt.node == route.preferred && !is_denied {
            link.prefer(attempt.node + 1);
        }
        if now >= *self.tell_at.get_or_insert(attempt.at + TELL[0]) {
            (self.tell_at, self.has_told) = (Some(now + TELL[1]), true);
            tracing::warn!(%error, "the cluster is unreachable: each listener keeps serving for its `maxStale`");
        }
        Ok(())
    }

    /// Stores the review's result. Ends the logins and sessions of any credential that the gate no longer subscribes
    /// to, and the sessions of one whose identity or target has changed.
    fn replace_standing(&self, standing: Standing) {
        let gate = self.gate;
        let current = standing.credentials.clone();
        let before = gate.standing.send_replace(Some(standing));
        let Some(before) = before.filter(|it| it.credentials != current || it.dismissed.is_some()) else {
            return;
        };
        for (name, credential) in &gate.credentials {
            if current.iter().any(|it| it.name == *name) {
                credential.doubt();
            } else if before.credentials.iter().any(|it| it.name == *name) {
                credential.withdraw(&not_covered(name));
            }
        }
        gate.cut_where(|admitted| {
            let name = admitted.listener.credential()?;
            let Some(credential) = current.iter().find(|it| it.name == name) else {
                return Some(not_covered(name));
            };
            let has_password = matches!(admitted.listener.callers, Callers::Password { .. });
            let is_same = credential.target == admitted.caller.target
                && (!has_password || credential.identity == admitted.caller.identity);
            let message = || format!("credential `{name}` has another identity or target now");
            (!is_same).then(|| Refusal::new(Cause::Ended, message(), "connect again"))
        });
    }

    /// Ends all sessions and logins. A rejected gate is not notified of revocations, so it stops serving immediately,
    /// regardless of `maxStale`.
    fn dismiss(&self, error: &Error) {
        let reason =
            Refusal::new(Cause::Unavailable, "the cluster no longer accepts this gate", "see the gate's log");
        let is_first = self.gate.standing.send_if_modified(|standing| {
            standing.as_mut().is_some_and(|standing| standing.dismissed.replace(reason.clone()).is_none())
        });
        if is_first {
            tracing::error!(%error, "{reason}: cutting all sessions; fix its consumer, or replace its token file");
            self.gate.cut_all(&reason);
            self.gate.credentials.values().for_each(|credential| credential.withdraw(&reason));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{testing, testing::Scene};

    #[tokio::test]
    async fn another_node_is_preferred_only_when_it_overtakes_or_after_a_failure() {
        let scene = Scene::new(testing::listener());
        let (mut reviewer, mut route) = (Reviewer::new(&scene.gate), scene.gate.link.route());
        let failure = || Error::Unknown { message: "down".into() };
        reviewer.fail(&reviewer.question(1).0, failure()).unwrap();
        let (slow, _) = reviewer.question(1);
        reviewer.busy.insert(0, slow.at + EVERY);
        reviewer.take(&slow, testing::review()).await;
        assert!(!route.has_changed().unwrap());

        let (fast, _) = reviewer.question(1);
        reviewer.busy.insert(0, fast.at - EVERY);
        reviewer.take(&fast, testing::review()).await;
        assert!(route.has_changed().unwrap());

        reviewer.busy.clear();
        reviewer.fail(&reviewer.question(0).0, failure()).unwrap();
        route.mark_unchanged();
        reviewer.take(&reviewer.question(0).0, testing::review()).await;
        assert!(route.has_changed().unwrap());
    }
}
