//! The statements that a join request and its response authenticate.

use api::v1;
use aws_lc_rs::{constant_time::verify_slices_are_equal, hmac};

/// The key derivation label of join proofs.
pub(crate) const JOIN_KEY_PURPOSE: &str = "join";
const REQUEST_LABEL: &[u8] = b"revolve join request v1";
const RESPONSE_LABEL: &[u8] = b"revolve join answer v1";
const RECOVERY_LABEL: &[u8] = b"revolve recover request v1";

/// A list of fields that one HMAC authenticates.
pub(crate) struct JoinStatement(Vec<u8>);

impl JoinStatement {
    /// The statement that is authenticated with the join token.
    pub(crate) fn for_token(request: &v1::JoinRequest) -> Self {
        Self(Vec::new())
            .with_field(REQUEST_LABEL)
            .with_field(&request.nonce)
            .with_field(&request.storage)
            .with_field(request.peer_address.as_bytes())
            .with_field(&[u8::from(request.learner)])
            .with_field(request.token.as_bytes())
    }

    /// The statement that is authenticated with the root key.
    pub(crate) fn for_request(request: &v1::JoinRequest) -> Self {
        Self::for_token(request).with_field(&request.token_proof)
    }

    /// The statement that the cluster authenticates. It includes the request's proof, which binds the response to that
    /// request.
    pub(crate) fn for_response(request: &v1::JoinRequest, response: &v1::JoinResponse) -> Self {
        let statement = Self(Vec::new())
            .with_field(RESPONSE_LABEL)
            .with_field(&request.proof)
            .with_field(&response.node.to_be_bytes());
        response.peers.iter().fold(statement, |statement, (node, address)| {
            statement.with_field(&node.to_be_bytes()).with_field(address.as_bytes())
        })
    }

    pub(crate) fn for_recovery(request: &v1::RecoverRequest) -> Self {
        let texts = [&request.token, &request.principal, &request.reason].map(String::as_bytes);
        texts
            .into_iter()
            .fold(Self(Vec::new()).with_field(RECOVERY_LABEL).with_field(&request.hash), Self::with_field)
    }

    /// Appends a length-prefixed field, so that different field lists never have the same encoding.
    fn with_field(mut self, field: &[u8]) -> Self {
        self.0.extend_from_slice(&(field.len() as u64).to_be_bytes());
        self.0.extend_from_slice(field);
        self
    }

    pub(crate) fn compute_proof(&self, key: &[u8; 32]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &self.0).as_ref().to_vec()
    }

    /// Compares in constant time.
    pub(crate) fn verify_proof(&self, key: &[u8; 32], proof: &[u8]) -> bool {
        verify_slices_are_equal(&self.compute_proof(key), proof).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join::NONCE_BYTES;

    fn request() -> v1::JoinRequest {
        v1::JoinRequest {
            nonce: vec![1; NONCE_BYTES],
            storage: vec![2; 16],
            peer_address: "n:1".into(),
            token: "t".into(),
            ..Default::default()
        }
    }

    #[test]
    fn a_proof_covers_every_field_and_needs_the_key() {
        let (key, plain) = ([3; 32], request());
        let proof = JoinStatement::for_token(&plain).compute_proof(&key);
        assert!(JoinStatement::for_token(&plain).verify_proof(&key, &proof));
        assert!(!JoinStatement::for_token(&plain).verify_proof(&[4; 32], &proof));
        assert!(!JoinStatement::for_token(&plain).verify_proof(&key, &[]));
        let changed = [
            v1::JoinRequest { nonce: vec![9; NONCE_BYTES], ..request() },
            v1::JoinRequest { storage: vec![9; 16], ..request() },
            v1::JoinRequest { peer_address: "m:1".into(), ..request() },
            v1::JoinRequest { learner: true, ..request() },
            v1::JoinRequest { token: "u".into(), ..request() },
        ];
        for other in changed {
            assert!(!JoinStatement::for_token(&other).verify_proof(&key, &proof), "{other:?}");
        }
        // Bytes do not move from one field to the next.
        let moved = v1::JoinRequest { peer_address: "n:".into(), token: "1t".into(), ..request() };
        assert_ne!(JoinStatement::for_token(&moved).0, JoinStatement::for_token(&plain).0);
    }

    #[test]
    fn a_response_is_bound_to_its_request() {
        let key = [3; 32];
        let mut first = request();
        first.proof = JoinStatement::for_request(&first).compute_proof(&key);
        let response = v1::JoinResponse { node: 4, peers: [(1, "a:1".to_owned())].into(), proof: Vec::new() };
        let proof = JoinStatement::for_response(&first, &response).compute_proof(&key);
        assert!(JoinStatement::for_response(&first, &response).verify_proof(&key, &proof));
        let second = v1::JoinRequest { proof: vec![0; 32], ..first.clone() };
        assert!(!JoinStatement::for_response(&second, &response).verify_proof(&key, &proof));
        let other = v1::JoinResponse { node: 5, ..response };
        assert!(!JoinStatement::for_response(&first, &other).verify_proof(&key, &proof));
    }
}
