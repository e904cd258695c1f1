//! Renewal of tokens, and replacement of their secrets.
//!
//! The token of a machine lives for as long as its holders refresh it, but each of its secrets has a limited lifetime.
//! Halfway through, a holder that can store a new secret gets one, and any other holder's secret is extended. A
//! replaced secret stays valid until its own expiry, so neither a crash during the replacement nor a replica that still
//! has it loses access. All secrets belong to one row, which a revocation or a departure ends as a whole.

use serde::{Deserialize, Serialize};

use super::{
    token::{Role, Token, TokenTerms},
    worker::{REPLICA_IDLE_TIMEOUT, REPLICA_USE_RECORD_INTERVAL},
};
use crate::{
    Actor, State,
    apply::{Apply, refuse},
    caps,
    level::Level,
    name::TokenName,
    outcome::{CommandEffect, CommandOutcome},
    refusal::Code,
    time::{Span, Time},
};

/// One secret of a token that has been refreshed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenSecret {
    /// SHA-256 of the secret.
    pub hash: [u8; 32],
    pub expires: Time,
}

/// A token after its secrets have changed. The ledger records it, so that a restore does not lock its holders out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefreshedToken {
    pub name: TokenName,
    /// Tells the token apart from an earlier worker's token with the same name.
    pub issued: Time,
    pub secrets: Vec<TokenSecret>,
    pub expires: Option<Time>,
    pub renewed: Option<Time>,
}

/// Extends a token that is about to expire, up to the expiry of its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewToken {
    pub name: TokenName,
}

/// Extends a machine's token, and replaces or extends the holder's secret if half of its lifetime has passed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefreshToken {
    pub name: TokenName,
    /// SHA-256 of the secret that the holder presented.
    pub hash: [u8; 32],
    /// SHA-256 of a new secret, if the holder can store one.
    pub successor: Option<[u8; 32]>,
}

impl Token {
    /// Whether the holder may keep the token valid without a limit. Tokens of people always expire, and so does a
    /// token that was exchanged for a proof, and a workload token with a TTL.
    #[must_use]
    pub fn is_refreshable(&self) -> bool {
        match self.role {
            _ if self.is_personal => false,
            Role::Consumer => !self.is_exchanged_for_consumer(),
            Role::Backup => true,
            Role::Scanner => !self.is_exchanged(),
            Role::Worker => self.terms.is_enrolled_worker(),
            Role::Workload => self.terms == TokenTerms::Sliding,
            Role::Admin | Role::Operator | Role::Approver | Role::Auditor => false,
        }
    }

    /// Whether the secret with this hash is valid. The token itself may still have expired or been revoked.
    #[must_use]
    pub fn accepts_secret(&self, hash: &[u8; 32], now: Time) -> bool {
        if self.secrets.is_empty() {
            return self.hash == *hash;
        }
        self.secrets.iter().any(|secret| secret.hash == *hash && now < secret.expires)
    }

    /// The expiry after a [`RenewToken`] at `now`, or `None` if no renewal is due. A sliding token renews by its idle
    /// timeout. Consumer tokens and exchanged workload tokens renew in the last third of their lifetime, by their TTL.
    #[must_use]
    pub fn renewed_expiry(&self, now: Time) -> Option<Time> {
        if self.terms.has_sliding_expiry() {
            let record_interval = match self.terms.invitation() {
                Some(_) => REPLICA_USE_RECORD_INTERVAL,
                None => caps::TOKEN_USE_RECORD_INTERVAL,
            };
            let last_secret_expiry = self.secrets.iter().map(|secret| secret.expires).max();
            let latest_expiry = last_secret_expiry.unwrap_or(self.issued.plus(caps::TOKEN_MAX));
            let renewed = now.plus(self.idle_timeout()).min(latest_expiry);
            let is_due = now.since(self.renewed.unwrap_or(self.issued)) >= record_interval;
            return (is_due && self.is_live(now) && Some(renewed) > self.expires).then_some(renewed);
        }
        let renewal_window = match self.role {
            _ if self.is_personal => return None,
            // The workload has to show a valid proof again.
            Role::Consumer if self.is_exchanged_for_consumer() => return None,
            Role::Consumer => caps::TOKEN_RENEWAL_WINDOW,
            Role::Workload if self.is_exchanged() => caps::LEASE_LIFETIME_MAX,
            Role::Workload
            | Role::Admin
            | Role::Operator
            | Role::Approver
            | Role::Auditor
            | Role::Backup
            | Role::Scanner
            | Role::Worker => {
                return None;
            }
        };
        if !self.is_live(now) {
            return None;
        }
        let expiry = self.expires?;
        let lifetime = expiry.since(self.renewed.unwrap_or(self.issued));
        let latest_expiry = self.issued.plus(renewal_window);
        let renewed = now.plus(lifetime).min(latest_expiry);
        let is_in_last_third = expiry.since(now).0 <= lifetime.0 / 3;
        (is_in_last_third && renewed > expiry).then_some(renewed)
    }

    const fn idle_timeout(&self) -> Span {
        match self.terms.invitation() {
            Some(_) => REPLICA_IDLE_TIMEOUT,
            None => caps::TOKEN_IDLE_TIMEOUT,
        }
    }

    const fn secret_lifetime(&self) -> Span {
        if self.terms.has_sliding_expiry() { caps::TOKEN_MAX } else { caps::TOKEN_RENEWAL_WINDOW }
    }

    /// The secrets that are valid at `now`. `expires` is the token's expiry.
    fn valid_secrets(&self, expires: Time, now: Time) -> Vec<TokenSecret> {
        if self.secrets.is_empty() {
            let expires = self.issued.plus(self.secret_lifetime()).max(expires);
            return vec![TokenSecret { hash: self.hash, expires }];
        }
        self.secrets.iter().filter(|secret| now < secret.expires).copied().collect()
    }
}

impl State {
    /// Whether the time has run at half speed since the token was issued or last renewed. Always false below level 6.
    #[must_use]
    pub fn has_aged_slowly(&self, token: &Token) -> bool {
        let renewed = token.renewed.unwrap_or(token.issued);
        self.counters.clock_lead.is_some_and(|(at, lead)| renewed < at.plus(lead))
    }
}

impl RefreshToken {
    /// Returns the token after this command, or `None` if nothing is due or the token cannot be refreshed.
    #[must_use]
    pub fn refreshed(&self, state: &State, token: &Token, now: Time) -> Option<Token> {
        if !token.is_refreshable() || !token.is_live(now) {
            return None;
        }
        let expires = token.expires?;
        let mut secrets = token.valid_secrets(expires, now);
        let own = secrets.iter().position(|secret| secret.hash == self.hash)?;
        let is_sliding = token.terms.has_sliding_expiry();
        let ttl = if is_sliding {
            token.idle_timeout()
        } else {
            expires.since(token.renewed.unwrap_or(token.issued))
        };
        let renewed = Token { expires: Some(now.plus(ttl)), renewed: Some(now), ..token.clone() };
        let (lifetime, secret_expiry) = (token.secret_lifetime(), secrets[own].expires);
        // At half speed, half of the lifetime has really passed after a quarter. The leader ends the token in real time.
        let due_within_ms = if state.has_aged_slowly(token) { ttl.0 - ttl.0 / 4 } else { ttl.0 / 2 };
        let is_token_due = expires.since(now).0 <= due_within_ms;
        let token_expiry = if is_token_due { now.plus(ttl) } else { expires };
        // A secret is due after half of its lifetime, or if the token would outlive it.
        let is_secret_due = secret_expiry.since(now).0 <= lifetime.0 / 2 || secret_expiry < token_expiry;
        if !is_secret_due {
            return is_token_due.then_some(renewed);
        }
        // A secret that is presented long after it was replaced is still being deployed, for example in an image, so
        // it is extended instead of replaced again.
        let is_still_deployed = secret_expiry.since(now).0 <= lifetime.0 / 4
            && secrets.iter().any(|other| other.expires > secret_expiry);
        let expires = now.plus(lifetime.max(ttl));
        let may_add_secret = !is_still_deployed && secrets.len() < caps::MAX_TOKEN_SECRETS;
        match self.successor {
            // The successor is already valid, so this command is a repeat.
            Some(hash) if may_add_secret && token.accepts_secret(&hash, now) => return None,
            Some(hash) if may_add_secret => secrets.push(TokenSecret { hash, expires }),
            Some(_) | None => secrets[own].expires = expires,
        }
        Some(Token { secrets, ..renewed })
    }
}

impl RefreshedToken {
    pub(crate) fn of(token: &Token) -> Self {
        Self {
            name: token.name.clone(),
            issued: token.issued,
            secrets: token.secrets.clone(),
            expires: token.expires,
            renewed: token.renewed,
        }
    }

    /// Applies the refresh to a restored state. A revoked token stays revoked, and a missing one stays missing.
    pub(crate) fn replay(self, state: &mut State) {
        let Self { name, issued, secrets, expires, renewed } = self;
        if let Some(token) = state.tokens().get(&name).filter(|token| token.issued == issued) {
            let refreshed = Token { secrets, expires, renewed, ..token.clone() };
            state.access.tokens.put(name, refreshed);
        }
    }
}

impl Apply for RenewToken {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("token/{}", self.name)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let now = state.now();
        let Some(token) = state.tokens().get(&self.name) else {
            return refuse(Code::UnknownToken, format!("there is no token `{}`", self.name));
        };
        let Some(expiry) = token.renewed_expiry(now) else { return Ok(CommandEffect::Unchanged) };
        let renewed = Token { expires: Some(expiry), renewed: Some(now), ..token.clone() };
        state.access.tokens.put(self.name.clone(), renewed);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for RefreshToken {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        format!("token/{}", self.name)
    }

    fn context(&self, state: &State) -> String {
        let offered = self.successor.zip(state.tokens().get(&self.name));
        let is_replaced = offered.is_some_and(|(hash, token)| token.accepts_secret(&hash, state.now()));
        if is_replaced { "its holder got a new secret".to_owned() } else { String::new() }
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let Some(token) = state.tokens().get(&self.name) else {
            return refuse(Code::UnknownToken, format!("there is no token `{}`", self.name));
        };
        let Some(refreshed) = self.refreshed(state, token, state.now()) else {
            return Ok(CommandEffect::Unchanged);
        };
        state.access.tokens.put(self.name.clone(), refreshed);
        Ok(CommandEffect::Changed)
    }
}
