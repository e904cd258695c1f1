//! Asks the cluster four times a second which sessions have to end and what the policies are. While one node keeps the gate
//! waiting, the next one is asked too.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::v1;
use client::Error;
use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::{Shared, UNTRACKED_PASSWORDS, credential::not_covered, lock, shared::Standing};
use crate::{Cause, GateError, Refusal, config::Callers, judge::Policies};

const EVERY: Duration = Duration::from_millis(250);
/// Longest wait for one node. Others are asked meanwhile.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// How often the token and the certificates are read again while reviews fail.
const RECONNECT_EVERY: Duration = Duration::from_secs(5);
/// When the log first says that the cluster is away, and how often after that.
const TELL: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(300)];
const FORGET_TASKS_EVERY: Duration = Duration::from_secs(60);

/// Returns only if the cluster does not take the gate at its start.
pub(crate) async fn review(gate: Arc<Shared>) -> GateError {
    let mut reviewer = Reviewer::new(&gate);
    let (mut ticks, mut forget) = (interval(EVERY), interval(FORGET_TASKS_EVERY));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut asked = FuturesUnordered::new();
    let route = gate.link.route();
    loop {
        tokio::select! {
            biased;
            Some((question, outcome)) = asked.next() => {
                let question: Question = question;
                reviewer.busy.remove(&question.node);
                match outcome {
                    Ok(answer) => reviewer.take(&question, answer).await,
                    Err(error) => {
                        if let Err(error) = reviewer.fail(&question, error) {
                            return error.into();
                        }
                    }
                }
            }
            _ = ticks.tick() => {
                gate.sweep();
                let route = route.borrow().clone();
                let mut nodes = (0..route.clients.len()).map(|step| (route.preferred + step) % route.clients.len());
                if let Some(node) = nodes.find(|node| !reviewer.busy.contains_key(node)) {
                    let (question, request) = reviewer.question(node);
                    reviewer.busy.insert(node, question.at);
                    asked.push(ask(route.clients[node].clone(), question, request));
                }
            }
            _ = forget.tick() => lock(&gate.tasks).sweep(Instant::now()),
        }
    }
}

async fn ask(
    client: client::Client,
    question: Question,
    request: v1::ReviewRequest,
) -> (Question, Result<v1::ReviewResponse, Error>) {
    let late = |_| Err(Error::Unknown { message: format!("no answer within {ANSWER_WITHIN:?}") });
    (question, timeout(ANSWER_WITHIN, client.review(request)).await.unwrap_or_else(late))
}

pub(super) struct Question {
    node: usize,
    at: Instant,
    policy_version: String,
}

pub(super) struct Reviewer<'a> {
    gate: &'a Shared,
    /// None before the first answer.
    policy_version: Option<String>,
    /// When the last question was asked that was answered. An answer that it has overtaken is stale.
    answered: Instant,
    /// The nodes that have an open question, and since when.
    busy: BTreeMap<usize, Instant>,
    /// The preferred node has failed since the last answer.
    has_lost_route: bool,
    /// When the token was last read again because reviews fail.
    reconnected: Option<Instant>,
    /// When the log next says that they fail, and whether it has.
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

    pub async fn take(&mut self, question: &Question, answer: v1::ReviewResponse) {
        if question.at < self.answered {
            return;
        }
        let gate = self.gate;
        // An answer that has waited, as in a process that was paused, would set the clock back.
        if self.policy_version.is_none() || question.at.elapsed() < EVERY * 4 {
            gate.set_now_ms(answer.now_ms);
        }
        for (id, why) in answer.ended {
            gate.cut(id, Refusal::new(Cause::Ended, why, ""));
        }
        if self.policy_version.is_none() && !answer.tracks_passwords && !gate.passwords.report().is_empty() {
            tracing::warn!("{UNTRACKED_PASSWORDS}");
        }
        if !answer.ended_passwords.is_empty() {
            for (listener, revocation) in &answer.ended_passwords {
                gate.passwords.end(listener, revocation);
            }
            gate.cut_where(|admitted| gate.passwords.check(&admitted.listener).err());
        }
        lock(&gate.tasks).learn(&answer.used_elsewhere, Instant::now());
        let has_texts = answer.policy_version != question.policy_version || self.policy_version.is_none();
        let mut policies = None;
        if has_texts && self.policy_version.as_ref() != Some(&answer.policy_version) {
            let reading = tokio::task::spawn_blocking(move || Policies::read(&answer.policies));
            // Without new rules the answer counts for nothing, so the gate grows stale.
            let Ok(read) = reading.await else { return };
            if self.policy_version.replace(answer.policy_version).is_some() {
                tracing::info!("the policies have changed");
            }
            policies = Some(Arc::new(read));
        }
        gate.update_rules(policies, answer.identities);
        let standing = Standing {
            asked_at: question.at,
            gate: answer.gate,
            credentials: answer.credentials,
            dismissed: None,
        };
        self.replace_standing(standing);
        let preferred = gate.link.route().borrow().preferred;
        // A change begins all calls anew, so a node that is only as slow as the others stays.
        let is_overtaken = self.busy.get(&preferred).is_some_and(|asked| *asked < question.at);
        if std::mem::take(&mut self.has_lost_route) || is_overtaken {
            gate.link.prefer(question.node);
        }
        if self.has_told {
            tracing::info!("the cluster is reached again");
        }
        (self.answered, self.reconnected, self.tell_at, self.has_told) = (question.at, None, None, false);
    }

    /// Fails if the cluster has never taken the gate, and says that it will not.
    pub fn fail(&mut self, question: &Question, error: Error) -> Result<(), Error> {
        if question.at < self.answered {
            return Ok(());
        }
        let (link, now) = (&self.gate.link, Instant::now());
        let is_denied = matches!(error, Error::Unauthenticated(_) | Error::PermissionDenied(_));
        let is_of_access = is_denied || matches!(error, Error::Certificate { .. });
        let route = link.route().borrow().clone();
        if self.policy_version.is_none() && is_of_access {
            return Err(error);
        }
        // The token in the file may be a newer one, so only its refusal counts.
        if is_denied && self.reconnected.is_some_and(|at| question.at >= at) {
            self.dismiss(&error);
        }
        // A connection that the network has lost without a word is replaced too.
        let is_silent = now - question.at >= ANSWER_WITHIN;
        if (is_of_access || is_silent) && self.reconnected.is_none_or(|at| now - at >= RECONNECT_EVERY) {
            link.reconnect();
            self.reconnected = Some(Instant::now());
        }
        self.has_lost_route |= question.node == route.preferred;
        if route.clients.len() > 1 && question.node == route.preferred && !is_denied {
            link.prefer(question.node + 1);
        }
        if now >= *self.tell_at.get_or_insert(question.at + TELL[0]) {
            (self.tell_at, self.has_told) = (Some(now + TELL[1]), true);
            tracing::warn!(%error, "the cluster is not reached: each listener goes on for its `maxStale`");
        }
        Ok(())
    }

    /// Ends what rests on a credential that the gate no longer hears of, or that is another's now.
    fn replace_standing(&self, standing: Standing) {
        let gate = self.gate;
        let now = standing.credentials.clone();
        let before = gate.standing.send_replace(Some(standing));
        let Some(before) = before.filter(|it| it.credentials != now || it.dismissed.is_some()) else {
            return;
        };
        for (name, credential) in &gate.credentials {
            if now.iter().any(|it| it.name == *name) {
                credential.doubt();
            } else if before.credentials.iter().any(|it| it.name == *name) {
                credential.withdraw(&not_covered(name));
            }
        }
        gate.cut_where(|admitted| {
            let name = admitted.listener.credential()?;
            let Some(credential) = now.iter().find(|it| it.name == name) else {
                return Some(not_covered(name));
            };
            let has_password = matches!(admitted.listener.callers, Callers::Password { .. });
            let is_same = credential.target == admitted.caller.target
                && (!has_password || credential.identity == admitted.caller.identity);
            let message = || format!("credential `{name}` has another identity or target now");
            (!is_same).then(|| Refusal::new(Cause::Ended, message(), "connect again"))
        });
    }

    /// A gate that is shut out hears of no revocation, so it stops at once, whatever its `maxStale`.
    fn dismiss(&self, error: &Error) {
        let why = Refusal::new(
            Cause::Unavailable,
            "the cluster does not take this gate any more",
            "see the gate's log",
        );
        let is_news = self.gate.standing.send_if_modified(|standing| {
            standing.as_mut().is_some_and(|standing| standing.dismissed.replace(why.clone()).is_none())
        });
        if is_news {
            tracing::error!(%error, "{why}: it cuts every session; fix its consumer, or replace its token file");
            self.gate.cut_all(&why);
            self.gate.credentials.values().for_each(|credential| credential.withdraw(&why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::testing::{self, Scene};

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
