//! The request by which a holder of the root key gets an admin token.

use api::v1;
use secrecy::SecretString;
use workers::RootKey;

use super::{JOIN_KEY_PURPOSE, JoinStatement};
use crate::auth::bearer_token::BearerToken;

/// Generates a token, and the request that registers it with the cluster.
#[must_use]
pub fn recovery_request(
    root: &RootKey,
    principal: String,
    reason: String,
) -> (SecretString, v1::RecoverRequest) {
    let token = format!("recovered-{:08x}", rand::random::<u32>());
    let bearer = BearerToken::generate(token.parse().expect("the name is well formed"));
    let mut request =
        v1::RecoverRequest { token, hash: bearer.hash().to_vec(), principal, reason, proof: Vec::new() };
    request.proof = JoinStatement::for_recovery(&request).compute_proof(&root.derive(JOIN_KEY_PURPOSE));
    (bearer.to_text(), request)
}
