//! Authenticates the caller by the request's bearer token.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use model::{
    State,
    access::token::{Role, Token},
    command::RenewToken,
    name::{ConsumerName, IdentityName, TokenName},
    refusal::Code,
    time::{Span, Time},
};
use tls::CertificateChain;
use tokio::sync::Semaphore;
use tonic::metadata::MetadataMap;

use super::{
    bearer_token::BearerToken,
    permission::Action,
    scope::{ScopedToken, TokenScope},
};
use crate::{
    consensus::{Consensus, shared_read::SharedRead},
    error::CallError,
    keys::{KeyError, Keyring},
};

/// The actor in the audit log for an unauthenticated caller.
pub const ANONYMOUS: &str = "anonymous";
/// A key in an error's metadata. It is set if the call had no bearer token at all, as opposed to an invalid one.
pub const NO_TOKEN_KEY: &str = "revolve-no-token";

/// Maximum number of concurrent cluster lookups for tokens that this node does not know. The limit is separate, so that
/// a flood of unknown tokens cannot lock out known callers.
const MAX_UNKNOWN_TOKEN_LOOKUPS: usize = 64;
/// How soon after its use a token is renewed.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a call to a new cluster waits for the first token.
const FIRST_TOKEN_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Clone, Debug)]
pub struct Caller {
    pub token: TokenName,
    pub principal: String,
    /// The role in which the caller acts.
    pub role: Role,
    /// All roles of a person who has different ones in different teams.
    scoped_roles: Vec<Role>,
    /// The consumer that the token acts for.
    pub consumer: Option<ConsumerName>,
    /// The identity for which the caller may hold leases.
    pub identity: Option<IdentityName>,
    pub issued: Time,
    pub expires: Option<Time>,
    /// Further restricts what the role allows.
    pub scope: Option<TokenScope>,
    /// SHA-256 of the secret that the caller presented. `None` for a scoped token.
    pub secret_hash: Option<[u8; 32]>,
    /// The stored token's original hash, which distinguishes it from a later token with the same name.
    hash: [u8; 32],
    /// Whether the caller was authenticated by a signature. `token` then names the caller, not a stored token.
    is_external: bool,
}

impl Caller {
    fn new(token: &Token) -> Self {
        Self {
            token: token.name.clone(),
            principal: token.principal.clone(),
            role: token.role,
            scoped_roles: token.scoped_roles.iter().map(|scoped| scoped.role).collect(),
            consumer: token.consumer.clone(),
            identity: token.acting_identity().cloned(),
            issued: token.issued,
            expires: token.expires,
            scope: None,
            secret_hash: None,
            hash: token.hash,
            is_external: false,
        }
    }

    /// A scanner without a token, for one request whose signature has been verified.
    #[must_use]
    pub fn external_scanner(name: TokenName) -> Self {
        Self {
            principal: name.to_string(),
            token: name,
            role: Role::Scanner,
            scoped_roles: Vec::new(),
            consumer: None,
            identity: None,
            issued: Time(0),
            expires: None,
            scope: None,
            secret_hash: None,
            hash: [0; 32],
            is_external: true,
        }
    }

    /// The caller's first role that may perform the action, or else the current one.
    #[must_use]
    pub fn role_for(&self, action: Action) -> Role {
        self.scoped_roles.iter().copied().find(|role| action.roles().contains(role)).unwrap_or(self.role)
    }

    /// Fails if the token has expired, was revoked, or was replaced by another token with the same name.
    pub fn check_token_valid(&self, state: &State, now: Time) -> Result<(), CallError> {
        let is_valid = state.tokens().get(&self.token).is_some_and(|token| self.is_valid(token, state, now));
        if is_valid || self.is_external { Ok(()) } else { Err(dead_token_error(&self.token)) }
    }

    fn is_valid(&self, token: &Token, state: &State, now: Time) -> bool {
        token.hash == self.hash
            && token.is_live(now)
            && self.secret_hash.is_none_or(|hash| token.accepts_secret(&hash, now))
            && !state.has_lost_identity_access(token)
    }
}

/// Request extension: the client certificate of the connection.
#[derive(Clone, Debug)]
pub struct ClientCertificate(pub CertificateChain);

/// Request extension: the client's IP address.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub(crate) IpAddr);

/// A failed authentication, with the caller's name if it is known.
#[derive(Clone, Debug)]
pub struct AuthenticationError {
    pub actor: String,
    pub error: CallError,
}

tokio::task_local! {
    /// Set if the caller was authenticated before the request body was read.
    pub static AUTHENTICATED: Result<Caller, AuthenticationError>;
}

pub struct Authenticator {
    consensus: Arc<dyn Consensus>,
    shared_read: Arc<SharedRead>,
    keys: Arc<Keyring>,
    unknown_lookups: Semaphore,
    /// Tokens that were used and whose renewal is not committed yet.
    pending_renewals: Mutex<BTreeSet<TokenName>>,
}

impl Authenticator {
    pub fn new(consensus: Arc<dyn Consensus>, shared_read: Arc<SharedRead>, keys: Arc<Keyring>) -> Self {
        Self {
            consensus,
            shared_read,
            keys,
            unknown_lookups: Semaphore::new(MAX_UNKNOWN_TOKEN_LOOKUPS),
            pending_renewals: Mutex::default(),
        }
    }

    /// Creates a short-lived token that carries only `scope` of the caller's permissions.
    pub fn issue_scoped_token(
        &self,
        caller: &Caller,
        scope: TokenScope,
        ttl: Duration,
    ) -> Result<BearerToken, CallError> {
        let roots = self.keys.root_keys(&self.consensus.local());
        let expires = self.consensus.expiry_after(Span(ttl.as_secs().saturating_mul(1_000)));
        let root = roots.first().ok_or(KeyError::NoDataKey)?;
        Ok(ScopedToken { scope, expires }.sign(caller.token.clone(), &caller.hash, root))
    }

    /// Queues the token for renewal if it has a sliding expiry and a renewal is due.
    pub(crate) fn record_use(&self, token: &Token) {
        if token.terms.has_sliding_expiry() && token.renewed_expiry(self.consensus.now()).is_some() {
            self.pending_renewals.lock().unwrap_or_else(PoisonError::into_inner).insert(token.name.clone());
        }
    }

    /// Commits the renewals of used tokens in the background, so that no call waits for one. A failed renewal is
    /// retried on the token's next use.
    pub(crate) async fn renew_used_tokens(&self) -> Infallible {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            let used_tokens =
                std::mem::take(&mut *self.pending_renewals.lock().unwrap_or_else(PoisonError::into_inner));
            for name in used_tokens {
                if let Err(error) = self.consensus.propose("system".into(), RenewToken { name }.into()).await
                {
                    tracing::debug!(%error, "failed to renew a token in use");
                }
            }
        }
    }

    /// Authenticates the caller by `authorization: Bearer …`.
    pub async fn authenticate(&self, metadata: &MetadataMap) -> Result<Caller, AuthenticationError> {
        if let Ok(result) = AUTHENTICATED.try_with(Clone::clone) {
            return result;
        }
        let anonymous = |error| AuthenticationError { actor: ANONYMOUS.to_owned(), error };
        let bearer = parse_authorization(metadata).map_err(anonymous)?;
        match self.find_caller(&bearer).await.map_err(anonymous)? {
            Some((caller, true)) => Ok(caller),
            Some((caller, false)) => {
                Err(AuthenticationError { error: dead_token_error(&caller.token), actor: caller.principal })
            }
            // The token name is unverified, so the audit log must not attribute the call to the token's holder.
            None => Err(AuthenticationError {
                actor: format!("{ANONYMOUS} as token/{}", bearer.name()),
                error: CallError::refused(Code::Unauthenticated, self.unknown_token_message()),
            }),
        }
    }

    /// Returns the message for an unknown token. A new cluster gets its first token shortly after its first leader.
    fn unknown_token_message(&self) -> &'static str {
        if self.consensus.local().tokens().is_empty() {
            "the cluster is being formed and has no tokens yet: try again in a moment"
        } else {
            "the token is not valid"
        }
    }

    /// Returns the token's caller and whether the token is still valid. A token that this node does not know may have
    /// just been issued on another node, so it is looked up once more with a linearizable read.
    async fn find_caller(&self, bearer: &BearerToken) -> Result<Option<(Caller, bool)>, CallError> {
        let find_in = |state: &State| self.find_caller_in(state, bearer);
        if let Some(caller) = find_in(&self.consensus.local()) {
            return Ok(Some(caller));
        }
        let _permit =
            self.unknown_lookups.try_acquire().map_err(|_| CallError::Overloaded("unknown tokens"))?;
        let state = self.shared_read.read().await?.state;
        if !state.tokens().is_empty() {
            return Ok(find_in(&state));
        }
        // A new cluster has no token until the bootstrap token is committed, so wait for that.
        let mut progress = self.consensus.watch();
        let first_token =
            async { while self.consensus.local().tokens().is_empty() && progress.changed().await.is_ok() {} };
        Ok(tokio::time::timeout(FIRST_TOKEN_TIMEOUT, first_token)
            .await
            .ok()
            .and_then(|()| find_in(&self.consensus.local())))
    }

    /// Returns the caller and whether its token is still valid, or `None` if the name or the secret is unknown.
    pub(crate) fn find_caller_in(&self, state: &State, bearer: &BearerToken) -> Option<(Caller, bool)> {
        let (token, now) = (state.tokens().get(bearer.name()), self.consensus.now());
        // Compare before returning for an unknown name, so that the timing does not reveal which names exist.
        let is_original_secret = bearer.matches_hash(token.map(|token| &token.hash));
        let token = token?;
        let mut caller = Caller::new(token);
        if is_original_secret || token.secrets.iter().any(|secret| bearer.matches_hash(Some(&secret.hash))) {
            caller.secret_hash = Some(bearer.hash());
        } else {
            let roots = self.keys.root_keys(state);
            let scoped = roots.iter().find_map(|root| ScopedToken::verify(bearer, &token.hash, root))?;
            caller.scope = Some(scoped.scope);
            if scoped.expires <= now {
                return Some((caller, false));
            }
        }
        let is_valid = caller.is_valid(token, state, now);
        if is_valid {
            self.record_use(token);
        }
        Some((caller, is_valid))
    }
}

fn parse_authorization(metadata: &MetadataMap) -> Result<BearerToken, CallError> {
    let refused = |message: &str| CallError::refused(Code::Unauthenticated, message);
    let mut values = metadata.get_all("authorization").iter();
    let value = values.next().ok_or_else(|| refused("the call carries no token"))?;
    if values.next().is_some() {
        return Err(refused("the call carries more than one token"));
    }
    let text = value.to_str().map_err(|_| refused("the token is not valid"))?;
    let token =
        strip_bearer_scheme(text).ok_or_else(|| refused("`authorization` must read `Bearer <token>`"))?;
    BearerToken::parse(token.trim()).map_err(|_| refused("the token is not valid"))
}

/// Whether the call has no `authorization` with the scheme `Bearer`.
pub(crate) fn lacks_bearer_token(metadata: &MetadataMap) -> bool {
    let mut values = metadata.get_all("authorization").iter();
    values.all(|value| value.to_str().is_ok_and(|text| strip_bearer_scheme(text).is_none()))
}

fn strip_bearer_scheme(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

fn dead_token_error(name: &TokenName) -> CallError {
    CallError::refused(Code::TokenDead, format!("token `{name}` has expired or was revoked"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_bearer_token_is_accepted() {
        let token = BearerToken::generate("ci".parse().unwrap()).to_text();
        let token = secrecy::ExposeSecret::expose_secret(&token);
        let is_accepted = |values: &[String]| {
            let mut metadata = MetadataMap::new();
            for value in values {
                metadata.append("authorization", value.parse().unwrap());
            }
            parse_authorization(&metadata).is_ok()
        };
        assert!(is_accepted(&[format!("Bearer {token}")]));
        assert!(is_accepted(&[format!("bearer {token}")]));
        assert!(!is_accepted(&[]));
        assert!(!is_accepted(&[token.to_owned()]));
        assert!(!is_accepted(&[format!("Basic {token}")]));
        assert!(!is_accepted(&[format!("Bearer {token} {token}")]));
        assert!(!is_accepted(&[format!("Bearer {token}"), format!("Bearer {token}")]));
    }
}
