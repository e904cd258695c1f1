//! Verifies the proof that a workload presents to a gate. A JWT or certificate is exchanged for a token, whose secret
//! is discarded here.

use std::{collections::BTreeMap, net::IpAddr};

use model::{
    State,
    access::token::{Role, Terms},
    name::IdentityName,
    time::{Span, Time},
};
use secrecy::{ExposeSecret as _, SecretString};
use tls::Chain;

use super::{Among, certified, identify, issue, jwt_terms, subject, terms, token_for};
use crate::{
    auth::{
        authenticator::{Caller, ClientAddress},
        bearer_token::BearerToken,
        claims::{Claims, LEEWAY_SECONDS, Validity},
    },
    error::CallError,
    service::{call::Call, exchange::issuer::refused},
};

/// Maximum size of a token, or of a whole certificate chain.
const PROOF_BYTES: usize = 64 << 10;
const CHAIN_CERTIFICATES: usize = 8;

pub(crate) enum Proof {
    /// A JWT, or a token of this cluster.
    Token(SecretString),
    Certificate(Chain),
}

pub(crate) struct Proven {
    pub(crate) identity: IdentityName,
    /// The workload, with its own token or the exchanged one.
    pub(crate) caller: Caller,
    /// The name of the presented token; empty for other kinds of proof.
    pub(crate) token: String,
    /// The serial of the presented certificate; empty for other kinds of proof.
    pub(crate) serial: String,
    /// When the presented JWT or certificate expires.
    pub(crate) expires: Option<Time>,
}

impl Proof {
    pub(crate) fn read(token: String, certificates: Vec<Vec<u8>>) -> Result<Self, CallError> {
        let bytes = token.len() + certificates.iter().map(Vec::len).sum::<usize>();
        if bytes > PROOF_BYTES || certificates.len() > CHAIN_CERTIFICATES {
            return Err(refused(&format!(
                "it has more than {PROOF_BYTES} bytes or {CHAIN_CERTIFICATES} certificates"
            )));
        }
        let mut chain = certificates.into_iter().map(Into::into);
        match (token.is_empty(), chain.next()) {
            (false, None) => Ok(Self::Token(token.trim().into())),
            (true, Some(leaf)) => Ok(Self::Certificate(Chain { leaf, intermediates: chain.collect() })),
            (true, None) | (false, Some(_)) => Err(refused("present either a token or a certificate")),
        }
    }
}

/// Determines which of `identities` the proof authenticates. `call` is the gate's call, and `from` is the address of
/// the gate's client.
pub(crate) async fn prove(
    call: &Call,
    state: &State,
    proof: &Proof,
    identities: &[String],
    from: IpAddr,
) -> Result<Proven, CallError> {
    let (context, among) = (&*call.context, Among::Listener(identities));
    // A loopback client runs on the gate's host, and may present the same proof to the cluster from that address.
    let from = ClientAddress(call.address.parse().ok().filter(|_| from.is_loopback()).unwrap_or(from));
    match proof {
        Proof::Token(text) => {
            let text = text.expose_secret();
            if let Ok(bearer) = BearerToken::parse(text) {
                return by_token(call, state, &bearer, among);
            }
            if Claims::read(text).is_none() {
                return Err(refused("it is neither a JWT nor a token of this cluster"));
            }
            let identity = identify(context, state, text, among).await?;
            let caller =
                exchanged(call, &identity, subject(text), jwt_terms(state, text, Some(&from))).await?;
            Ok(Proven {
                identity,
                caller,
                token: String::new(),
                serial: String::new(),
                expires: expiry(text),
            })
        }
        Proof::Certificate(chain) => {
            let identity = certified(context, state, chain, among)?;
            let info = tls::facts(&chain.leaf).map_err(|error| refused(&error.to_string()))?;
            // On the client port the TLS handshake rejects revoked certificates. This one did not go through that
            // handshake.
            let row = info.serial.parse().ok().and_then(|serial| state.certificates().get(&serial));
            if row.is_some_and(|row| row.revoked.is_some()) {
                return Err(refused(&format!("certificate {} was revoked", info.serial)));
            }
            let terms = terms(state, &chain.leaf, BTreeMap::new(), Some(&from));
            let caller = exchanged(call, &identity, format!("certificate {}", info.serial), terms).await?;
            let expires = u64::try_from(info.not_after.as_millis()).ok().map(Time);
            Ok(Proven { identity, caller, token: String::new(), serial: info.serial, expires })
        }
    }
}

/// Returns when a JWT stops being accepted, including the leeway.
fn expiry(jwt: &str) -> Option<Time> {
    let Validity::Expired(end) = Claims::read(jwt)?.validity(Time::MAX) else { return None };
    Some(end.plus(Span::seconds(LEEWAY_SECONDS)))
}

fn by_token(call: &Call, state: &State, bearer: &BearerToken, among: Among<'_>) -> Result<Proven, CallError> {
    let caller = match call.context.authenticator.find_in(state, bearer) {
        Some((caller, true)) => caller,
        Some((caller, false)) => {
            return Err(refused(&format!("token `{}` has expired or was revoked", caller.token)));
        }
        None => return Err(refused("the token is not valid")),
    };
    let identity =
        caller.identity.clone().filter(|_| caller.role == Role::Workload && caller.scope.is_none());
    let Some(identity) = identity else {
        let role = caller.role.as_str();
        return Err(refused(&format!(
            "a gate accepts only tokens with role `workload`, but this one has `{role}`"
        )));
    };
    if !among.has(&identity) {
        return Err(refused(&format!(
            "this listener does not accept identity `{identity}`; see `identities` of the listener and of its template"
        )));
    }
    Ok(Proven { identity, token: caller.token.to_string(), caller, serial: String::new(), expires: None })
}

/// Issues a token for `identity` and returns its caller. The audit log names the gate as the token's issuer.
async fn exchanged(
    call: &Call,
    identity: &IdentityName,
    reason: String,
    terms: Terms,
) -> Result<Caller, CallError> {
    let issued =
        issue(&call.context, call.actor(&call.local_state()), token_for(identity, reason, terms)).await?;
    let bearer = BearerToken::parse(issued.token.expose_secret()).ok();
    let found = bearer.and_then(|bearer| call.context.authenticator.find_in(&call.local_state(), &bearer));
    let not_found = || CallError::Internal("a newly issued token was not found".to_owned());
    found.map(|(caller, _)| caller).ok_or_else(not_found)
}
