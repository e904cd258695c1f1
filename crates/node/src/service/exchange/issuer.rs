//! Verifies the JWTs of external issuers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, Validation, decode, decode_header,
    errors::{Error, ErrorKind},
};
use model::refusal::Code;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::{
    key_cache::KeyCache,
    key_reader::{KeyReader, Source},
    key_set::KeySet,
};
use crate::{
    auth::claims::{LEEWAY_SECONDS, is_trust_domain},
    error::CallError,
    service::context::ServiceContext,
};

/// Limits on concurrent exchanges, so that unauthenticated callers cannot starve others.
const PEOPLE_AT_ONCE: usize = 64;
const WORKLOADS_AT_ONCE: usize = 1_024;

pub(crate) struct Issuers {
    caches: Mutex<BTreeMap<Source, Arc<KeyCache>>>,
    /// Limits concurrent sign-ins of people.
    pub(super) exchanging: Semaphore,
    pub(super) workloads: Semaphore,
}

impl Default for Issuers {
    fn default() -> Self {
        Self {
            caches: Mutex::default(),
            exchanging: Semaphore::new(PEOPLE_AT_ONCE),
            workloads: Semaphore::new(WORKLOADS_AT_ONCE),
        }
    }
}

impl Issuers {
    pub(super) fn cache(&self, source: &Source) -> Arc<KeyCache> {
        Arc::clone(self.caches().entry(source.clone()).or_default())
    }

    /// Drops the caches of sources that are no longer declared, and returns the remaining ones.
    pub(super) fn retain(&self, declared: &BTreeSet<Source>) -> Vec<(Source, Arc<KeyCache>)> {
        let mut caches = self.caches();
        // A cache that a caller holds may belong to a declaration that is newer than `declared`.
        caches.retain(|source, cache| declared.contains(source) || Arc::strong_count(cache) > 1);
        caches.iter().map(|(source, cache)| (source.clone(), Arc::clone(cache))).collect()
    }

    fn caches(&self) -> MutexGuard<'_, BTreeMap<Source, Arc<KeyCache>>> {
        self.caches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Clone, Copy)]
pub struct TrustedIssuer<'a> {
    pub issuer: &'a str,
    pub(super) audience: &'a str,
    /// The issuer's keys as a JWKS. If empty, they are fetched from the issuer.
    pub keys: &'a str,
}

pub fn refused(reason: &str) -> CallError {
    CallError::refused(Code::InvalidProof, format!("the proof is refused: {reason}"))
}

/// Builds the error for a temporary failure, which the caller should retry.
pub(super) fn unavailable(reason: &str) -> CallError {
    CallError::refused(Code::ClusterCannot, format!("the proof cannot be checked now: {reason}"))
}

/// Checks the signature, validity period, issuer and audience.
pub async fn verify(
    context: &ServiceContext,
    proof: &str,
    trusted: TrustedIssuer<'_>,
) -> Result<(), CallError> {
    verify_from(context, proof, trusted, trusted.keys.is_empty().then(|| Source::discovered(trusted.issuer)))
        .await
}

/// Like [`verify`], with the keys from `source`, or those in `trusted` if there is no source. If the issuer is a SPIFFE
/// trust domain, the caller must check `sub`.
pub(super) async fn verify_from(
    context: &ServiceContext,
    proof: &str,
    trusted: TrustedIssuer<'_>,
    source: Option<Source>,
) -> Result<(), CallError> {
    let invalid = |error: Error| refused(&in_words(&error, trusted));
    let (algorithm, key_id) = decode_header(proof).map(|header| (header.alg, header.kid)).map_err(invalid)?;
    if algorithm.family() == AlgorithmFamily::Hmac {
        return Err(refused("it is signed with a shared secret (HMAC), which is not allowed"));
    }
    let keys = match source {
        Some(source) => {
            let fetch = KeyReader::new(context, &source).read();
            context.issuers.cache(&source).get(key_id.as_deref(), fetch).await?
        }
        None => KeySet::parse(trusted.keys.as_bytes())
            .map(Arc::new)
            .ok_or_else(|| refused("`authentication.keys` is not a JWKS"))?,
    };
    let key = keys
        .find(key_id.as_deref())
        .ok_or_else(|| refused("its signing key is not one of the issuer's keys"))?;
    let key = DecodingKey::from_jwk(key).map_err(invalid)?;
    decode::<Value>(proof, &key, &validation(algorithm, trusted)).map(drop).map_err(invalid)
}

/// Explains a JWT error to the caller.
fn in_words(error: &Error, trusted: TrustedIssuer<'_>) -> String {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the library's enum is open")]
    match error.kind() {
        ErrorKind::InvalidToken | ErrorKind::Base64(_) | ErrorKind::Json(_) | ErrorKind::Utf8(_) => {
            "it is not a JWT".to_owned()
        }
        ErrorKind::InvalidSignature => "its signature is invalid".to_owned(),
        ErrorKind::ExpiredSignature => "it has expired: get a new one".to_owned(),
        ErrorKind::ImmatureSignature => "it is not valid yet: check the clocks".to_owned(),
        ErrorKind::InvalidIssuer => format!("it was not issued by `{}`", trusted.issuer),
        ErrorKind::InvalidAudience => {
            format!("its audience must be `{}`", trusted.audience)
        }
        ErrorKind::MissingRequiredClaim(claim) => format!("it has no claim `{claim}`"),
        _ => error.to_string(),
    }
}

fn validation(algorithm: Algorithm, trusted: TrustedIssuer<'_>) -> Validation {
    let mut validation = Validation::new(algorithm);
    validation.set_audience(&[trusted.audience]);
    if is_trust_domain(trusted.issuer) {
        validation.set_required_spec_claims(&["exp", "aud"]);
    } else {
        validation.set_issuer(&[trusted.issuer]);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
    }
    validation.validate_nbf = true;
    validation.leeway = LEEWAY_SECONDS;
    validation
}
