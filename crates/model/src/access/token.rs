//! Bearer tokens: issue and revocation.

use std::{borrow::Cow, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use super::renewal::TokenSecret;
pub use super::role::{Role, ScopedRole, UnknownRoleError};
use crate::{
    Actor, State,
    apply::{Apply, check, refuse},
    caps,
    finding::Kind,
    hooks,
    level::Level,
    name::{ConsumerName, IdentityName, NetworkName, TokenName},
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    stored,
    table::Row,
    time::Time,
};

/// A named bearer token; only the hash of its secret is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub name: TokenName,
    /// The person or machine that acts with the token. All tokens of one person have the same principal.
    pub principal: String,
    pub role: Role,
    /// The consumer that the token acts for. Set only for [`Role::Consumer`].
    pub consumer: Option<ConsumerName>,
    /// SHA-256 of the secret that the token was issued with, which has 256 random bits.
    pub hash: [u8; 32],
    pub issued: Time,
    pub expires: Option<Time>,
    pub revoked: Option<Time>,
    /// Empty if the issuer was not recorded.
    pub issued_by: String,
    /// The purpose of the token, if the issuer gave one.
    pub reason: String,
    /// Limits changes to these environments. Empty means no limit.
    pub environments: Vec<String>,
    /// Limits changes to the identities of these owners. Empty means no limit.
    pub owners: Vec<String>,
    pub renewed: Option<Time>,
    /// The identity under which the holder obtains leases, or which it proved to obtain another role.
    pub identity: Option<IdentityName>,
    pub terms: TokenTerms,
    /// The secrets with their own expiries, once one was replaced or extended. Until then, `hash` is the only one.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub secrets: Vec<TokenSecret>,
    /// Whether it has a machine's role, but was issued to a person. Its holder cannot extend it.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub is_personal: bool,
    /// The roles of a signed-in person, if the sign-in limits one of their groups. `role` is then the first of them, and
    /// `environments` and `owners` are the union of their limits.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub scoped_roles: Vec<ScopedRole>,
}

/// How a token was obtained, and how its expiry behaves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenTerms {
    #[default]
    Fixed,
    /// Each use extends the expiry, for as long as one of the token's secrets is valid.
    Sliding,
    /// Issued in exchange for a workload's proof. Holds the proof's SHA-256, its claims and the caller's address, if
    /// known.
    Exchanged { proof: [u8; 32], from: String, claims: BTreeMap<String, String> },
    /// Issued when a person signed in. Holds their groups at that time.
    SignedIn { account: Option<ProviderAccount>, groups: Vec<String> },
    /// A remote worker of this network exchanges it once for its own secret.
    Invitation { network: NetworkName },
    /// Held by a remote worker of this network. Each use extends the expiry.
    Worker { network: NetworkName },
    /// Remote workers of this network enroll with it under their own names, at most `max_workers` at a time.
    ReusableInvitation { network: NetworkName, max_workers: u32 },
    /// Held by a remote worker that enrolled with this reusable invitation. Each use extends the expiry, and revoking
    /// the invitation revokes this token too.
    WorkerReplica { network: NetworkName, invitation: TokenName },
}

impl TokenTerms {
    /// Whether each use extends the expiry.
    #[must_use]
    pub const fn has_sliding_expiry(&self) -> bool {
        matches!(self, Self::Sliding | Self::Worker { .. } | Self::WorkerReplica { .. })
    }

    /// The network of a remote worker, or of its invitation.
    #[must_use]
    pub const fn network(&self) -> Option<&NetworkName> {
        match self {
            Self::Invitation { network }
            | Self::Worker { network }
            | Self::ReusableInvitation { network, .. }
            | Self::WorkerReplica { network, .. } => Some(network),
            Self::Fixed | Self::Sliding | Self::Exchanged { .. } | Self::SignedIn { .. } => None,
        }
    }

    /// Whether the token belongs to a remote worker that has enrolled.
    #[must_use]
    pub const fn is_enrolled_worker(&self) -> bool {
        matches!(self, Self::Worker { .. } | Self::WorkerReplica { .. })
    }

    /// The reusable invitation that a remote worker enrolled with.
    #[must_use]
    pub const fn invitation(&self) -> Option<&TokenName> {
        if let Self::WorkerReplica { invitation, .. } = self { Some(invitation) } else { None }
    }

    /// How many workers a reusable invitation admits at a time.
    #[must_use]
    pub const fn max_workers(&self) -> Option<u32> {
        if let Self::ReusableInvitation { max_workers, .. } = self { Some(*max_workers) } else { None }
    }
}

impl Row for Token {
    type Key = TokenName;
    const TAG: u8 = 12;
    const IN_LEDGER: bool = true;
}

impl Token {
    #[must_use]
    pub fn is_live(&self, now: Time) -> bool {
        self.revoked.is_none() && self.expires.is_none_or(|expires| now < expires)
    }

    /// Each role of the token, with the limits that apply to it.
    #[must_use]
    pub fn roles(&self) -> Cow<'_, [ScopedRole]> {
        if !self.scoped_roles.is_empty() {
            return self.scoped_roles.as_slice().into();
        }
        vec![ScopedRole {
            role: self.role,
            environments: self.environments.clone(),
            owners: self.owners.clone(),
        }]
        .into()
    }

    /// The groups of a person who has signed in.
    #[must_use]
    pub fn groups(&self) -> &[String] {
        if let TokenTerms::SignedIn { groups, .. } = &self.terms { groups } else { &[] }
    }

    /// Whether this is a valid admin token that does not expire as long as it is used.
    pub(crate) fn is_non_expiring_admin(&self, now: Time) -> bool {
        self.role == Role::Admin
            && self.is_live(now)
            && (self.expires.is_none() || self.terms == TokenTerms::Sliding)
    }

    /// Whether the token was issued in exchange for a workload's proof or a person's sign-in.
    #[must_use]
    pub fn is_exchanged(&self) -> bool {
        let name = self.name.as_str();
        let is_for_proof = self.identity.is_some() && name.starts_with(EXCHANGED_TOKEN_PREFIX);
        let is_session = name.starts_with(SIGN_IN_TOKEN_PREFIX) && self.issued_by.starts_with("sign-in/");
        is_for_proof || is_session
    }
}

/// Name prefix of exchanged workload tokens. The initial expiry follows it, so names sort by expiry.
pub const EXCHANGED_TOKEN_PREFIX: &str = "exchanged.";

/// Name prefix of sign-in tokens, which sort by expiry in the same way.
pub const SIGN_IN_TOKEN_PREFIX: &str = "signed-in.";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssueToken {
    pub name: TokenName,
    pub principal: String,
    pub role: Role,
    pub consumer: Option<ConsumerName>,
    /// SHA-256 of its secret.
    pub hash: [u8; 32],
    pub expires: Option<Time>,
    pub reason: String,
    /// Limits changes to these environments. Empty means no limit.
    pub environments: Vec<String>,
    /// Limits changes to the identities of these owners. Empty means no limit.
    pub owners: Vec<String>,
    /// The identity under which the holder obtains leases.
    pub identity: Option<IdentityName>,
    pub terms: TokenTerms,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeToken {
    pub name: TokenName,
    pub reason: String,
}

impl Apply for IssueToken {
    fn level(&self) -> Level {
        if matches!(self.terms, TokenTerms::ReusableInvitation { .. } | TokenTerms::WorkerReplica { .. })
            || self.exchanged_consumer().is_some()
            || self.role == Role::Scanner
        {
            Level::FOURTH
        } else if matches!(self.role, Role::Backup | Role::Worker) {
            Level::THIRD
        } else {
            Self::SINCE
        }
    }

    fn object(&self) -> String {
        format!("token/{}", self.name)
    }

    fn detail(&self) -> String {
        let reason = if self.reason.is_empty() { String::new() } else { format!(": {}", self.reason) };
        let network =
            self.terms.network().map(|network| format!(" in network {network}")).unwrap_or_default();
        let reusable =
            self.terms.max_workers().map(|max| format!(", reusable by {max} at a time")).unwrap_or_default();
        format!("{} for {}{network}{reusable}{reason}", self.role.as_str(), self.principal)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("principal", &self.principal, Code::TextRequired)?;
        check::optional_text("reason", &self.reason)?;
        if state.level() < Level::FOURTH {
            return self.issue_below_level_4(state, actor);
        }
        let scoped_roles = self.admit(state, actor)?;
        state.prune_exchanged_tokens();
        Ok(self.store(state, actor, scoped_roles))
    }
}

impl IssueToken {
    #[must_use]
    pub const fn admin(name: TokenName, principal: String, hash: [u8; 32]) -> Self {
        Self {
            name,
            principal,
            role: Role::Admin,
            consumer: None,
            hash,
            expires: None,
            reason: String::new(),
            environments: Vec::new(),
            owners: Vec::new(),
            identity: None,
            terms: TokenTerms::Fixed,
        }
    }

    /// Does everything that can be refused before the token is stored: checks the command, binds a person's account and
    /// revokes a replaced worker. Returns the value for [`Token::scoped_roles`].
    pub(super) fn admit(&self, state: &mut State, actor: &str) -> Result<Vec<ScopedRole>, Refusal> {
        let replaces_worker = self.replaces_worker(state);
        if state.tokens().contains(&self.name) && !replaces_worker {
            return refuse(Code::AlreadyExists, format!("a token named `{}` exists or existed", self.name));
        }
        self.check_binding(state)?;
        self.check_invitation(state)?;
        let is_limited = !self.environments.is_empty() || !self.owners.is_empty();
        if is_limited && !matches!(self.role, Role::Operator | Role::Approver | Role::Scanner) {
            let message = format!(
                "a token with role `{}` cannot be limited to environments or owners",
                self.role.as_str()
            );
            return refuse(Code::OutOfRange, message);
        }
        for (field, texts) in [("environments", &self.environments), ("owners", &self.owners)] {
            check::max_count(field, texts.len(), caps::MAX_LIST_ENTRIES)?;
            texts.iter().try_for_each(|text| check::required_text(field, text, Code::TextRequired))?;
        }
        if self.expires.is_some_and(|end| end <= state.now()) {
            return refuse(Code::OutOfRange, "the token would have expired already");
        }
        let scoped_roles = state.scoped_roles_of_session(actor, self)?;
        if let TokenTerms::SignedIn { account: Some(account), .. } = &self.terms {
            hooks::bind_account(state, &self.principal, account)?;
        }
        if replaces_worker {
            state.revoke_worker(&self.name, actor, "replaced by a new invitation")?;
        }
        Ok(scoped_roles)
    }

    pub(super) fn store(
        &self,
        state: &mut State,
        issued_by: &str,
        scoped_roles: Vec<ScopedRole>,
    ) -> CommandEffect {
        let mut token = Token {
            name: self.name.clone(),
            principal: self.principal.clone(),
            role: self.role,
            consumer: self.consumer.clone(),
            hash: self.hash,
            issued: state.now(),
            expires: self.expires,
            revoked: None,
            issued_by: issued_by.to_owned(),
            reason: self.reason.clone(),
            environments: self.environments.clone(),
            owners: self.owners.clone(),
            renewed: None,
            identity: self.identity.clone(),
            terms: self.terms.clone(),
            secrets: Vec::new(),
            is_personal: false,
            scoped_roles,
        };
        if !token.scoped_roles.is_empty() {
            token.environments = ScopedRole::union_of_limits(&token.scoped_roles, |it| &it.environments);
            token.owners = ScopedRole::union_of_limits(&token.scoped_roles, |it| &it.owners);
        }
        if state.level() >= Level::FIFTH {
            token.is_personal = token.is_refreshable() && hooks::is_personal(state, &token);
        }
        if let Some((_, identity)) = self.exchanged_consumer() {
            state.record_identity_use(identity);
        }
        state.detect_proof_reuse(&token);
        state.access.tokens.put(self.name.clone(), token);
        CommandEffect::Changed
    }

    /// The consumer and the proven identity, if a workload signs in as a consumer.
    fn exchanged_consumer(&self) -> Option<(&ConsumerName, &IdentityName)> {
        let is_exchanged = self.role == Role::Consumer && matches!(self.terms, TokenTerms::Exchanged { .. });
        if is_exchanged { self.consumer.as_ref().zip(self.identity.as_ref()) } else { None }
    }

    /// Checks that a consumer token names its consumer, a workload token its identity, and other tokens neither.
    fn check_binding(&self, state: &State) -> Result<(), Refusal> {
        if let Some((consumer, identity)) = self.exchanged_consumer() {
            return state.check_consumer_identity(consumer, identity);
        }
        match (&self.consumer, self.role) {
            (Some(consumer), Role::Consumer) => state.require_consumer(consumer).map(drop)?,
            (
                None,
                Role::Admin
                | Role::Operator
                | Role::Approver
                | Role::Auditor
                | Role::Backup
                | Role::Scanner
                | Role::Workload
                | Role::Worker,
            ) => {}
            (None, Role::Consumer) => {
                return refuse(
                    Code::ConsumerBinding,
                    "a token with role `consumer` must speak for one consumer",
                );
            }
            (Some(_), role) => {
                let message = format!("a token with role `{}` does not speak for a consumer", role.as_str());
                return refuse(Code::ConsumerBinding, message);
            }
        }
        match (&self.identity, self.role) {
            (Some(identity), Role::Workload) => state.require_identity(identity).map(drop)?,
            (None, Role::Workload) => {
                return refuse(Code::IdentityBinding, "a token with role `workload` must name its identity");
            }
            // A workload has exchanged its proof for the `apiAccess` of its identity.
            (Some(identity), role)
                if matches!(self.terms, TokenTerms::Exchanged { .. })
                    && state.usable_api_access(identity).is_some_and(|access| access.role == role) => {}
            (Some(_), role) => {
                let message = format!("a token with role `{}` is for no identity", role.as_str());
                return refuse(Code::IdentityBinding, message);
            }
            (None, _) => {}
        }
        Ok(())
    }
}

impl State {
    pub(crate) fn revoke_live_tokens(&mut self, is_affected: impl Fn(&Token) -> bool) {
        let now = self.now();
        let affected = self.tokens().values().filter(|token| token.is_live(now) && is_affected(token));
        let names: Vec<TokenName> = affected.map(|token| token.name.clone()).collect();
        for name in names {
            self.access.tokens.update(&name, |token| token.revoked = Some(now));
        }
    }

    /// Records a finding if a proof is presented from a second address while the token for the first is still valid.
    fn detect_proof_reuse(&mut self, token: &Token) {
        let (TokenTerms::Exchanged { proof, from, .. }, Some(identity)) = (&token.terms, &token.identity)
        else {
            return;
        };
        // Names sort by expiry, so a recent token for the same proof is close to this one.
        let before = self.tokens().range(..token.name.clone()).rev().take(caps::EXCHANGED_TOKEN_SCAN_LIMIT);
        let after = self.tokens().range(token.name.clone()..).take(caps::EXCHANGED_TOKEN_SCAN_LIMIT);
        let other_address = before.chain(after).find_map(|(_, other_token)| match &other_token.terms {
            TokenTerms::Exchanged { proof: other_proof, from: other, .. }
                if other_proof == proof && other != from =>
            {
                Some(other)
            }
            TokenTerms::Exchanged { .. }
            | TokenTerms::SignedIn { .. }
            | TokenTerms::Fixed
            | TokenTerms::Sliding
            | TokenTerms::Invitation { .. }
            | TokenTerms::Worker { .. }
            | TokenTerms::ReusableInvitation { .. }
            | TokenTerms::WorkerReplica { .. } => None,
        });
        if let Some(other) = other_address {
            let text = note!(ProofReused, identity, other, from);
            self.record_finding(
                Kind::CredentialReused,
                format!("identity/{identity}"),
                text,
                self.owners_of([identity]),
            );
        }
    }

    /// Removes expired and revoked tokens from exchanges and sign-ins, which would otherwise pile up.
    pub(super) fn prune_exchanged_tokens(&mut self) {
        let now = self.now();
        let oldest_with_prefix = |prefix: &str| {
            let from: TokenName = prefix.parse().expect("the prefix is a valid name");
            self.tokens().range(from..).take(caps::EXCHANGED_TOKEN_SCAN_LIMIT)
        };
        let expired: Vec<TokenName> = oldest_with_prefix(EXCHANGED_TOKEN_PREFIX)
            .chain(oldest_with_prefix(SIGN_IN_TOKEN_PREFIX))
            .filter(|(_, token)| token.is_exchanged() && !token.is_live(now))
            .map(|(name, _)| name.clone())
            .collect();
        for name in expired {
            self.access.tokens.remove(&name);
        }
    }

    pub(crate) fn mark_token_revoked(&mut self, name: &TokenName) {
        let now = self.now();
        self.access.tokens.update(name, |token| token.revoked = token.revoked.or(Some(now)));
    }

    pub(crate) fn prune_token(&mut self, name: &TokenName) -> Option<Token> {
        self.access.tokens.remove(name)
    }
}

/// Issues an admin token to a caller who has proven possession of the root key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverAdmin {
    pub name: TokenName,
    pub principal: String,
    /// SHA-256 of the token's secret.
    pub hash: [u8; 32],
    pub reason: String,
}

impl Apply for RecoverAdmin {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("token/{}", self.name)
    }

    fn detail(&self) -> String {
        note!(AdminRecovered, self.principal, self.reason).frozen_text()
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        if state.tokens().get(&self.name).is_some_and(|token| token.hash == self.hash) {
            return Ok(CommandEffect::Unchanged);
        }
        let Self { name, principal, hash, reason } = self.clone();
        let expires = Some(state.now().plus(caps::TOKEN_IDLE_TIMEOUT));
        IssueToken {
            reason,
            expires,
            terms: TokenTerms::Sliding,
            ..IssueToken::admin(name, principal, hash)
        }
        .apply(state, actor)?;
        let text = note!(AdminRecovered, self.principal, self.reason);
        state.record_finding(Kind::AdminRecovered, self.object(), text, Vec::new());
        Ok(CommandEffect::Changed)
    }
}

impl Apply for RevokeToken {
    fn object(&self) -> String {
        format!("token/{}", self.name)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let now = state.now();
        let Some(token) = state.tokens().get(&self.name) else {
            return refuse(Code::UnknownToken, format!("there is no token `{}`", self.name));
        };
        if token.revoked.is_some() {
            return Ok(CommandEffect::Unchanged);
        }
        let is_admin = token.role == Role::Admin && token.is_live(now);
        let has_other_admin =
            state.tokens().values().any(|other| other.name != self.name && other.is_non_expiring_admin(now));
        // A session expires within a day, so keeping it would not prevent a lockout.
        let is_protected = !token.is_exchanged() || state.protects_admin_sessions_below_level_5();
        if is_admin && is_protected && !has_other_admin {
            let message = note!(LastAdminToken, self.name);
            return refuse(Code::LastAdmin, message);
        }
        let replicas = state.replicas_of(&self.name).filter(|replica| replica.revoked.is_none());
        let replicas: Vec<TokenName> = replicas.map(|replica| replica.name.clone()).collect();
        for name in replicas.iter().chain([&self.name]) {
            state.access.tokens.update(name, |token| token.revoked = Some(now));
        }
        Ok(CommandEffect::Changed)
    }
}

/// The subject of an ID token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderAccount {
    /// The claim that holds the subject, and the issuer, such as `sub of https://login.example.com`.
    pub provider: String,
    /// The provider never reassigns a subject.
    pub subject: String,
    /// The name by which the provider knows the person, usually an email address.
    pub address: String,
}
