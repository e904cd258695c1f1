//! Verifies the proof that a workload presents to a gate. A JWT or certificate is exchanged for a token, whose secret
//! is discarded here.

use std::{collections::BTreeMap, net::IpAddr};

use model::{
    State,
    access::token::{Role, TokenTerms},
    name::IdentityName,
    time::{Span, Time},
};
use secrecy::{ExposeSecret as _, SecretString};
use tls::CertificateChain;

use super::{
    IdentityFilter, describe_subject, exchange_terms, identify_by_certificate, identify_by_jwt, issue_token,
    jwt_terms, workload_token_spec,
};
use crate::{
    auth::{
        authenticator::{Caller, ClientAddress},
        bearer_token::BearerToken,
        claims::{JwtClaims, JwtValidity, LEEWAY_SECONDS},
    },
    error::CallError,
    service::{call::ApiCall, exchange::issuer::invalid_proof},
};

/// Maximum size of a token, or of a whole certificate chain.
const MAX_PROOF_BYTES: usize = 64 << 10;
const MAX_CHAIN_CERTIFICATES: usize = 8;

pub(crate) enum WorkloadProof {
    /// A JWT, or a token of this cluster.
    Token(SecretString),
    Certificate(CertificateChain),
}

pub(crate) struct VerifiedWorkload {
    pub(crate) identity: IdentityName,
    /// The workload, with its own token or the exchanged one.
    pub(crate) caller: Caller,
    /// The name of the presented token; empty for other kinds of proof.
    pub(crate) token: String,
    /// The serial of the presented certificate; empty for other kinds of proof.
    pub(crate) serial: String,
    /// Until when a gate may accept the proof again without a check.
    pub(crate) expires: Option<Time>,
}

impl WorkloadProof {
    pub(crate) fn from_parts(token: String, certificates: Vec<Vec<u8>>) -> Result<Self, CallError> {
        let bytes = token.len() + certificates.iter().map(Vec::len).sum::<usize>();
        if bytes > MAX_PROOF_BYTES || certificates.len() > MAX_CHAIN_CERTIFICATES {
            return Err(invalid_proof(&format!(
                "it has more than {MAX_PROOF_BYTES} bytes or {MAX_CHAIN_CERTIFICATES} certificates"
            )));
        }
        let mut chain = certificates.into_iter().map(Into::into);
        match (token.is_empty(), chain.next()) {
            (false, None) => Ok(Self::Token(token.trim().into())),
            (true, Some(leaf)) => {
                Ok(Self::Certificate(CertificateChain { leaf, intermediates: chain.collect() }))
            }
            (true, None) | (false, Some(_)) => Err(invalid_proof("present either a token or a certificate")),
        }
    }
}

/// Determines which of `identities` the proof authenticates. `call` is the gate's call, and `from` is the address of
/// the gate's client.
pub(crate) async fn verify_proof(
    call: &ApiCall,
    state: &State,
    proof: &WorkloadProof,
    identities: &[String],
    from: IpAddr,
) -> Result<VerifiedWorkload, CallError> {
    let (context, identity_filter) = (&*call.context, IdentityFilter::Listener(identities));
    // Record a loopback client under the gate's address, from which it may also present the same proof to the cluster.
    let from = ClientAddress(if from.is_loopback() { call.address.parse().unwrap_or(from) } else { from });
    match proof {
        WorkloadProof::Token(text) => {
            let text = text.expose_secret();
            if let Ok(bearer) = BearerToken::parse(text) {
                return verify_cluster_token(call, state, &bearer, identity_filter);
            }
            if JwtClaims::parse_unverified(text).is_none() {
                return Err(invalid_proof("it is neither a JWT nor a token of this cluster"));
            }
            let identity = identify_by_jwt(context, state, text, identity_filter).await?;
            let caller = exchange_for_caller(
                call,
                &identity,
                describe_subject(text),
                jwt_terms(state, text, Some(&from)),
            )
            .await?;
            Ok(VerifiedWorkload {
                identity,
                caller,
                token: String::new(),
                serial: String::new(),
                expires: jwt_expiry(text),
            })
        }
        WorkloadProof::Certificate(chain) => {
            let identity = identify_by_certificate(context, state, chain, identity_filter)?;
            let info =
                tls::parse_certificate(&chain.leaf).map_err(|error| invalid_proof(&error.to_string()))?;
            // On the client port the TLS handshake rejects revoked certificates. This one did not go through that
            // handshake.
            let certificate = info.serial.parse().ok().and_then(|serial| state.certificates().get(&serial));
            if certificate.is_some_and(|certificate| certificate.revoked.is_some()) {
                return Err(invalid_proof(&format!("certificate {} was revoked", info.serial)));
            }
            let terms = exchange_terms(state, &chain.leaf, BTreeMap::new(), Some(&from));
            let caller =
                exchange_for_caller(call, &identity, format!("certificate {}", info.serial), terms).await?;
            let expires = u64::try_from(info.not_after.as_millis()).ok().map(Time);
            Ok(VerifiedWorkload { identity, caller, token: String::new(), serial: info.serial, expires })
        }
    }
}

/// Returns when a JWT stops being accepted, including the leeway.
fn jwt_expiry(jwt: &str) -> Option<Time> {
    // At `Time::MAX` every JWT with an `exp` has expired, so this yields that claim.
    let JwtValidity::Expired(end) = JwtClaims::parse_unverified(jwt)?.validity(Time::MAX) else {
        return None;
    };
    Some(end.plus(Span::seconds(LEEWAY_SECONDS)))
}

fn verify_cluster_token(
    call: &ApiCall,
    state: &State,
    bearer: &BearerToken,
    identity_filter: IdentityFilter<'_>,
) -> Result<VerifiedWorkload, CallError> {
    let caller = match call.context.authenticator.find_caller_in(state, bearer) {
        Some((caller, is_valid)) if is_valid => caller,
        Some((caller, _)) => {
            return Err(invalid_proof(&format!("token `{}` has expired or was revoked", caller.token)));
        }
        None => return Err(invalid_proof("the token is not valid")),
    };
    if let Some(scope) = caller.scope {
        return Err(invalid_proof(&format!(
            "this token has only the scope `{}`, which a gate does not accept; present the workload's own token",
            scope.as_str()
        )));
    }
    let identity = if caller.role == Role::Workload { caller.identity.clone() } else { None };
    let Some(identity) = identity else {
        let role = caller.role.as_str();
        return Err(invalid_proof(&format!(
            "a gate accepts only tokens with role `workload`, but this one has `{role}`"
        )));
    };
    if !identity_filter.allows(&identity) {
        return Err(invalid_proof(&format!(
            "this listener does not accept identity `{identity}`; see `identities` of the listener and of its template"
        )));
    }
    Ok(VerifiedWorkload {
        identity,
        token: caller.token.to_string(),
        expires: secret_expiry(state, &caller),
        caller,
        serial: String::new(),
    })
}

/// The earliest time at which the presented secret can expire while its token stays valid. A review would not notice that,
/// because it knows only the token's name.
fn secret_expiry(state: &State, caller: &Caller) -> Option<Time> {
    let token = state.tokens().get(&caller.token)?;
    match token.secrets.iter().find(|secret| Some(secret.hash) == caller.secret_hash) {
        Some(secret) => Some(secret.expires),
        // The first secret gets its own expiry when it is replaced, and that is no earlier than the token's.
        None if token.is_refreshable() => token.expires,
        None => None,
    }
}

/// Issues a token for `identity` and returns its caller. The audit log names the gate as the token's issuer.
async fn exchange_for_caller(
    call: &ApiCall,
    identity: &IdentityName,
    reason: String,
    terms: TokenTerms,
) -> Result<Caller, CallError> {
    let issued = issue_token(
        &call.context,
        call.audit_actor(&call.local_state()),
        workload_token_spec(identity, reason, terms),
    )
    .await?;
    let bearer = BearerToken::parse(issued.token.expose_secret()).ok();
    let found =
        bearer.and_then(|bearer| call.context.authenticator.find_caller_in(&call.local_state(), &bearer));
    let not_found = || CallError::Internal("a newly issued token was not found".to_owned());
    found.map(|(caller, _)| caller).ok_or_else(not_found)
}
