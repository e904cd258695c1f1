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
    key_reader::{IssuerKeySource, KeyReader},
    key_set::KeySet,
};
use crate::{
    auth::claims::{LEEWAY_SECONDS, is_trust_domain},
    error::CallError,
    service::context::ServiceContext,
};

/// Limits on concurrent exchanges, so that unauthenticated callers cannot starve others.
const MAX_CONCURRENT_SIGN_INS: usize = 64;
const MAX_CONCURRENT_EXCHANGES: usize = 1_024;

pub(crate) struct IssuerRegistry {
    caches: Mutex<BTreeMap<IssuerKeySource, Arc<KeyCache>>>,
    /// Limits concurrent sign-ins of people.
    pub(crate) sign_in_permits: Semaphore,
    pub(super) workload_permits: Semaphore,
}

impl Default for IssuerRegistry {
    fn default() -> Self {
        Self {
            caches: Mutex::default(),
            sign_in_permits: Semaphore::new(MAX_CONCURRENT_SIGN_INS),
            workload_permits: Semaphore::new(MAX_CONCURRENT_EXCHANGES),
        }
    }
}

impl IssuerRegistry {
    pub(super) fn key_cache(&self, source: &IssuerKeySource) -> Arc<KeyCache> {
        Arc::clone(self.lock_caches().entry(source.clone()).or_default())
    }

    /// Drops the caches of sources that are no longer declared, and returns the remaining ones.
    pub(super) fn retain_declared(
        &self,
        declared: &BTreeSet<IssuerKeySource>,
    ) -> Vec<(IssuerKeySource, Arc<KeyCache>)> {
        let mut caches = self.lock_caches();
        // A cache that a caller holds may belong to a declaration that is newer than `declared`.
        caches.retain(|source, cache| declared.contains(source) || Arc::strong_count(cache) > 1);
        caches.iter().map(|(source, cache)| (source.clone(), Arc::clone(cache))).collect()
    }

    fn lock_caches(&self) -> MutexGuard<'_, BTreeMap<IssuerKeySource, Arc<KeyCache>>> {
        self.caches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Clone, Copy)]
pub struct TrustedIssuer<'a> {
    pub issuer: &'a str,
    pub(crate) audience: &'a str,
    /// The issuer's keys as a JWKS. If empty, they are fetched from the issuer.
    pub keys: &'a str,
}

pub fn invalid_proof(reason: &str) -> CallError {
    CallError::refused(Code::InvalidProof, format!("the proof is refused: {reason}"))
}

/// Builds the error for a temporary failure, which the caller should retry.
pub(super) fn issuer_unavailable(reason: &str) -> CallError {
    CallError::refused(Code::ClusterCannot, format!("the proof cannot be checked now: {reason}"))
}

/// Checks the signature, validity period, issuer and audience.
pub async fn verify_jwt(
    context: &ServiceContext,
    proof: &str,
    trusted: TrustedIssuer<'_>,
) -> Result<(), CallError> {
    verify_jwt_with_source(
        context,
        proof,
        trusted,
        trusted.keys.is_empty().then(|| IssuerKeySource::by_discovery(trusted.issuer)),
    )
    .await
}

/// Like [`verify_jwt`], with the keys from `source`, or those in `trusted` if there is no source. If the issuer is a SPIFFE
/// trust domain, the caller must check `sub`.
pub(super) async fn verify_jwt_with_source(
    context: &ServiceContext,
    proof: &str,
    trusted: TrustedIssuer<'_>,
    source: Option<IssuerKeySource>,
) -> Result<(), CallError> {
    let invalid = |error: Error| invalid_proof(&describe_jwt_error(&error, trusted));
    let (algorithm, key_id) = decode_header(proof).map(|header| (header.alg, header.kid)).map_err(invalid)?;
    if algorithm.family() == AlgorithmFamily::Hmac {
        return Err(invalid_proof("it is signed with a shared secret (HMAC), which is not allowed"));
    }
    // `None` if the set does not have the token's key.
    let verify = |keys: &KeySet| {
        let key = DecodingKey::from_jwk(keys.find(key_id.as_deref())?);
        Some(key.and_then(|key| decode::<Value>(proof, &key, &jwt_validation(algorithm, trusted)).map(drop)))
    };
    let verified = match source {
        Some(source) => {
            let cache = context.issuers.key_cache(&source);
            let keys = cache.get_or_fetch(key_id.as_deref(), KeyReader::new(context, &source).read()).await?;
            let verified = verify(&keys);
            // Some issuers replace their key without changing its id.
            if matches!(&verified, Some(Err(error)) if is_wrong_key(error)) {
                let newer = cache.get_newer(&keys, KeyReader::new(context, &source).read()).await;
                newer.map_or(verified, |keys| verify(&keys))
            } else {
                verified
            }
        }
        None => {
            let keys = KeySet::parse(trusted.keys.as_bytes());
            verify(&keys.ok_or_else(|| invalid_proof("`authentication.keys` is not a JWKS"))?)
        }
    };
    verified.ok_or_else(|| invalid_proof("its signing key is not one of the issuer's keys"))?.map_err(invalid)
}

fn is_wrong_key(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm)
}

/// Explains a JWT error to the caller.
fn describe_jwt_error(error: &Error, trusted: TrustedIssuer<'_>) -> String {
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

fn jwt_validation(algorithm: Algorithm, trusted: TrustedIssuer<'_>) -> Validation {
    let mut validation = Validation::new(algorithm);
    validation.set_audience(&[trusted.audience]);
    // A SPIFFE token may omit `iss`: its issuer is the trust domain in its `sub`.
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
