//! Policy decisions. The node that receives a request evaluates it against policies that the leader has confirmed,
//! and attaches the decision to the command. If the policies change in between, the model refuses the command and
//! the node evaluates it again.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    State,
    apply::refuse,
    caps,
    refusal::{Code, Refusal},
    table::Row,
    time::Time,
};

/// Separates the actor and the parts of the decision. It cannot occur in a name or in JSON.
const DECISION_SEPARATOR: char = '\u{1d}';
const HOUR_MS: u64 = 3_600_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyDecision {
    /// The [`State::policy_version`] used for the evaluation.
    pub policy_version: u64,
    pub verdict: DecisionVerdict,
    /// The request as JSON, so that it can be evaluated against other policies.
    pub request: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecisionVerdict {
    /// `by` names the policies that allow the request. It is empty if the role alone allows it.
    Allowed {
        by: String,
    },
    Denied {
        reason: String,
    },
}

/// An evaluated request, recorded at most once an hour.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedRequest {
    pub at: Time,
    /// The request, as JSON.
    pub request: String,
    pub denied: bool,
}

impl Row for RecordedRequest {
    /// The hour, and a prefix of the request's hash.
    type Key = (u64, u64);
    const TAG: u8 = 78;
}

pub(crate) fn strip_decision(actor: &str) -> &str {
    actor.split_once(DECISION_SEPARATOR).map_or(actor, |(actor, _)| actor)
}

impl PolicyDecision {
    #[must_use]
    pub fn attach(&self, actor: &str) -> String {
        let (sign, text) = match &self.verdict {
            DecisionVerdict::Allowed { by } => ('+', by),
            DecisionVerdict::Denied { reason } => ('-', reason),
        };
        let text: String = text.chars().filter(|c| !c.is_control()).collect();
        format!(
            "{actor}{DECISION_SEPARATOR}{:x}{DECISION_SEPARATOR}{sign}{text}{DECISION_SEPARATOR}{}",
            self.policy_version, self.request
        )
    }

    /// Splits an actor from its attached decision, if any.
    pub(crate) fn detach(actor: &str) -> (&str, Option<Self>) {
        let Some((actor, rest)) = actor.split_once(DECISION_SEPARATOR) else { return (actor, None) };
        let parse = || {
            let mut parts = rest.splitn(3, DECISION_SEPARATOR);
            let policy_version = u64::from_str_radix(parts.next()?, 16).ok()?;
            let text = parts.next()?;
            let verdict = match text.split_at_checked(1)? {
                ("+", by) => DecisionVerdict::Allowed { by: by.to_owned() },
                (_, reason) => DecisionVerdict::Denied { reason: reason.to_owned() },
            };
            Some(Self { policy_version, verdict, request: parts.next()?.to_owned() })
        };
        (actor, parse())
    }

    /// Refuses the command if the request was denied or the policies have changed since the evaluation.
    pub(crate) fn check(&self, state: &State) -> Result<(), Refusal> {
        if self.policy_version != state.policy_version() {
            return refuse(Code::PoliciesChanged, "the policies have changed while this was judged");
        }
        match &self.verdict {
            DecisionVerdict::Allowed { .. } => Ok(()),
            DecisionVerdict::Denied { reason } => refuse(Code::DeniedByPolicy, reason.clone()),
        }
    }

    /// Describes the policies that allowed the request.
    pub(crate) fn allowed_by(&self) -> &str {
        match &self.verdict {
            DecisionVerdict::Allowed { by } => by,
            DecisionVerdict::Denied { .. } => "",
        }
    }

    /// The names of those policies, which appear in backticks in [`Self::allowed_by`].
    pub(crate) fn policy_names(&self) -> Vec<String> {
        self.allowed_by().split('`').skip(1).step_by(2).map(str::to_owned).collect()
    }
}

impl State {
    /// A hash of the policies, which changes whenever they do.
    #[must_use]
    pub fn policy_version(&self) -> u64 {
        leading_u64(&self.policies.digest().to_bytes())
    }

    /// Records the request, so that new policies can be tested against it.
    pub(crate) fn record_request(&mut self, decision: PolicyDecision) {
        let at = self.now();
        let hash: [u8; 32] = Sha256::digest(&decision.request).into();
        let key = (at.0 / HOUR_MS, leading_u64(&hash));
        let denied = matches!(decision.verdict, DecisionVerdict::Denied { .. });
        if self.recorded_requests.get(&key).is_some_and(|recorded| recorded.denied == denied) {
            return;
        }
        self.recorded_requests.put(key, RecordedRequest { at, request: decision.request, denied });
        let surplus = self.recorded_requests.len().saturating_sub(caps::MAX_RECORDED_REQUESTS);
        let oldest: Vec<_> = self.recorded_requests.keys().take(surplus).copied().collect();
        for key in oldest {
            self.recorded_requests.remove(&key);
        }
    }
}

fn leading_u64(bytes: &[u8; 32]) -> u64 {
    bytes.as_chunks().0.first().map_or(0, |first| u64::from_le_bytes(*first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_round_trips_through_the_actor() {
        for verdict in [
            DecisionVerdict::Allowed { by: "a, b".into() },
            DecisionVerdict::Denied { reason: "`night` forbids it".into() },
        ] {
            let decision = PolicyDecision { policy_version: 0xbeef, verdict, request: r#"{"a":1}"#.into() };
            let actor = "ada\u{1f}laptop";
            assert_eq!(PolicyDecision::detach(&decision.attach(actor)), (actor, Some(decision)));
        }
        assert_eq!(PolicyDecision::detach("ada"), ("ada", None));
        assert_eq!(PolicyDecision::detach("ada\u{1d}damaged"), ("ada", None));
    }
}
