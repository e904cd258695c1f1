//! The statements that a join request and its response authenticate.

use api::v1;
use aws_lc_rs::{constant_time::verify_slices_are_equal, hmac};

/// The key derivation label of join proofs.
pub(crate) const JOIN_KEY_PURPOSE: &str = "join";
const REQUEST: &[u8] = b"revolve join request v1";
const RESPONSE: &[u8] = b"revolve join answer v1";
const RECOVERY: &[u8] = b"revolve recover request v1";

/// A list of fields that one HMAC authenticates.
pub(crate) struct Statement(Vec<u8>);

impl Statement {
    /// The statement that is authenticated with the join token.
    pub(crate) fn of_token(request: &v1::JoinRequest) -> Self {
        Self(Vec::new())
            .field(REQUEST)
            .field(&request.nonce)
            .field(&request.storage)
            .field(request.peer_address.as_bytes())
            .field(&[u8::from(request.learner)])
            .field(request.token.as_bytes())
    }

    /// The statement that is authenticated with the root key.
    pub(crate) fn of_request(request: &v1::JoinRequest) -> Self {
        Self::of_token(request).field(&request.token_proof)
    }

    /// The statement that the cluster authenticates. It includes the request's proof, which binds the response to that
    /// request.
    pub(crate) fn of_response(request: &v1::JoinRequest, response: &v1::JoinResponse) -> Self {
        let statement =
            Self(Vec::new()).field(RESPONSE).field(&request.proof).field(&response.node.to_be_bytes());
        response.peers.iter().fold(statement, |statement, (node, address)| {
            statement.field(&node.to_be_bytes()).field(address.as_bytes())
        })
    }

    pub(crate) fn of_recovery(request: &v1::RecoverRequest) -> Self {
        let texts = [&request.token, &request.principal, &request.reason].map(String::as_bytes);
        texts.into_iter().fold(Self(Vec::new()).field(RECOVERY).field(&request.hash), Self::field)
    }

    /// Appends a length-prefixed field, so that different field lists never have the same encoding.
    fn field(mut self, field: &[u8]) -> Self {
        self.0.extend_from_slice(&(field.len() as u64).to_be_bytes());
        self.0.extend_from_slice(field);
        self
    }

    pub(crate) fn proof(&self, key: &[u8; 32]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &self.0).as_ref().to_vec()
    }

    /// Compares in constant time.
    pub(crate) fn is_proven(&self, key: &[u8; 32], proof: &[u8]) -> bool {
        verify_slices_are_equal(&self.proof(key), proof).is_ok()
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
        let proof = Statement::of_token(&plain).proof(&key);
        assert!(Statement::of_token(&plain).is_proven(&key, &proof));
        assert!(!Statement::of_token(&plain).is_proven(&[4; 32], &proof));
        assert!(!Statement::of_token(&plain).is_proven(&key, &[]));
        let changed = [
            v1::JoinRequest { nonce: vec![9; NONCE_BYTES], ..request() },
            v1::JoinRequest { storage: vec![9; 16], ..request() },
            v1::JoinRequest { peer_address: "m:1".into(), ..request() },
            v1::JoinRequest { learner: true, ..request() },
            v1::JoinRequest { token: "u".into(), ..request() },
        ];
        for other in changed {
            assert!(!Statement::of_token(&other).is_proven(&key, &proof), "{other:?}");
        }
        // Bytes do not move from one field to the next.
        let moved = v1::JoinRequest { peer_address: "n:".into(), token: "1t".into(), ..request() };
        assert_ne!(Statement::of_token(&moved).0, Statement::of_token(&plain).0);
    }

    #[test]
    fn a_response_is_bound_to_its_request() {
        let key = [3; 32];
        let mut first = request();
        first.proof = Statement::of_request(&first).proof(&key);
        let response = v1::JoinResponse { node: 4, peers: [(1, "a:1".to_owned())].into(), proof: Vec::new() };
        let proof = Statement::of_response(&first, &response).proof(&key);
        assert!(Statement::of_response(&first, &response).is_proven(&key, &proof));
        let second = v1::JoinRequest { proof: vec![0; 32], ..first.clone() };
        assert!(!Statement::of_response(&second, &response).is_proven(&key, &proof));
        let other = v1::JoinResponse { node: 5, ..response };
        assert!(!Statement::of_response(&first, &other).is_proven(&key, &proof));
    }
}
