//! The sender of a command, and the text in which the log and the audit records store it.
//!
//! That text is frozen: the principal, and then each optional part after its own control character. No part can contain
//! these characters.

use crate::name::TokenName;

const TOKEN_SEPARATOR: char = '\u{1f}';
const DECISION_SEPARATOR: char = '\u{1d}';
const IDEMPOTENCY_KEY_SEPARATOR: char = '\u{1e}';

/// Every part except the principal needs feature level 2.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Actor {
    /// A person, a machine, `node-N` or `system`.
    pub principal: String,
    /// The name of the token that the principal used.
    pub token: Option<String>,
    pub decision: Option<Box<PolicyDecision>>,
    pub idempotency_key: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyDecision {
    /// The [`crate::State::policy_version`] used for the evaluation.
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

impl Actor {
    /// The principal and its token, as an audit record stores them. [`split_actor`] separates them again.
    #[must_use]
    pub fn audit_name(&self) -> String {
        match &self.token {
            Some(token) => format!("{}{TOKEN_SEPARATOR}{token}", self.principal),
            None => self.principal.clone(),
        }
    }

    pub(crate) fn encode(&self) -> String {
        let mut text = self.audit_name();
        if let Some(decision) = &self.decision {
            let (sign, reason) = match &decision.verdict {
                DecisionVerdict::Allowed { by } => ('+', by),
                DecisionVerdict::Denied { reason } => ('-', reason),
            };
            let verdict = [sign].into_iter().chain(reason.chars().filter(|c| !c.is_control())).collect();
            for part in [&format!("{:x}", decision.policy_version), &verdict, &decision.request] {
                text.push(DECISION_SEPARATOR);
                text.push_str(part);
            }
        }
        if let Some(key) = &self.idempotency_key {
            text.push(IDEMPOTENCY_KEY_SEPARATOR);
            text.push_str(key);
        }
        text
    }
}

/// Decodes the stored text. A plain name is a principal.
impl From<&str> for Actor {
    fn from(stored: &str) -> Self {
        let (stored, key) = split_at(stored, IDEMPOTENCY_KEY_SEPARATOR);
        let (name, decision) = split_at(stored, DECISION_SEPARATOR);
        let (principal, token) = split_actor(name);
        Self {
            principal: principal.to_owned(),
            token: token.map(str::to_owned),
            decision: decision.and_then(decode_decision).map(Box::new),
            idempotency_key: key.map(str::to_owned),
        }
    }
}

impl From<String> for Actor {
    fn from(stored: String) -> Self {
        stored.as_str().into()
    }
}

/// The actor of an audit record, for a principal that used a token.
#[must_use]
pub fn actor_with_token(principal: &str, token: &TokenName) -> String {
    format!("{principal}{TOKEN_SEPARATOR}{token}")
}

/// Splits the actor of an audit record into the principal and its token, if that is recorded.
#[must_use]
pub fn split_actor(actor: &str) -> (&str, Option<&str>) {
    split_at(split_at(actor, DECISION_SEPARATOR).0, TOKEN_SEPARATOR)
}

fn split_at(text: &str, separator: char) -> (&str, Option<&str>) {
    text.split_once(separator).map_or((text, None), |(before, after)| (before, Some(after)))
}

fn decode_decision(stored: &str) -> Option<PolicyDecision> {
    let mut parts = stored.splitn(3, DECISION_SEPARATOR);
    let policy_version = u64::from_str_radix(parts.next()?, 16).ok()?;
    let verdict = match parts.next()?.split_at_checked(1)? {
        ("+", by) => DecisionVerdict::Allowed { by: by.to_owned() },
        (_, reason) => DecisionVerdict::Denied { reason: reason.to_owned() },
    };
    Some(PolicyDecision { policy_version, verdict, request: parts.next()?.to_owned() })
}

/// Builds the stored text for the tests, which name their actors by it.
#[cfg(test)]
pub(crate) fn with_idempotency_key(actor: &str, key: &str) -> String {
    Actor { idempotency_key: Some(key.to_owned()), ..actor.into() }.encode()
}

#[cfg(test)]
impl PolicyDecision {
    pub(crate) fn attach(&self, actor: &str) -> String {
        Actor { decision: Some(Box::new(self.clone())), ..actor.into() }.encode()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_that_of_the_releases() {
        let verdict = DecisionVerdict::Denied { reason: "`night` forbids it".into() };
        let actor = Actor {
            principal: "ada".into(),
            token: Some("laptop".into()),
            decision: Some(Box::new(PolicyDecision {
                policy_version: 0xbeef,
                verdict,
                request: "{}".into(),
            })),
            idempotency_key: Some("k1".into()),
        };
        let stored = "ada\u{1f}laptop\u{1d}beef\u{1d}-`night` forbids it\u{1d}{}\u{1e}k1";
        assert_eq!((actor.encode().as_str(), Actor::from(stored)), (stored, actor));
        assert_eq!(Actor::from("ada\u{1d}damaged"), Actor { principal: "ada".into(), ..Actor::default() });
    }
}
