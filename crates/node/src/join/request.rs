//! Builds a new node's join request and verifies the response.

use std::collections::BTreeMap;

use api::v1;
use model::name::NodeId;
use workers::RootKey;
use zeroize::Zeroizing;

use super::{JOIN_KEY_PURPOSE, JoinStatement, JoinToken, NONCE_BYTES, is_address};
use crate::pki::authority;

pub struct SignedJoinRequest {
    request: v1::JoinRequest,
    key: Zeroizing<[u8; 32]>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAssignment {
    pub node: NodeId,
    /// The peer addresses of the members.
    pub peers: BTreeMap<NodeId, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinRequestError {
    #[error("`{0}` is not an address such as `node-4.example:7801` at which the other nodes reach this one")]
    InvalidAddress(String),
    #[error("the root key does not belong to the cluster that issued the join token")]
    WrongRootKey,
    #[error("the root key cannot be used: {0}")]
    RootKey(String),
    #[error("the server does not hold the same root key: it belongs to another cluster, or is not a node")]
    WrongCluster,
    #[error("the response lists no members")]
    NoMembers,
}

impl SignedJoinRequest {
    /// Fails before anything is sent when the root key is not the one that the join token belongs to.
    pub fn new(
        root: &RootKey,
        token: Option<&JoinToken>,
        storage: [u8; 16],
        peer_address: &str,
        learner: bool,
    ) -> Result<Self, JoinRequestError> {
        if !is_address(peer_address) {
            return Err(JoinRequestError::InvalidAddress(peer_address.to_owned()));
        }
        if let Some(expected) = token.and_then(JoinToken::authority_fingerprint) {
            let local_authority =
                authority(root).map_err(|error| JoinRequestError::RootKey(error.to_string()))?;
            if local_authority.fingerprint() != expected {
                return Err(JoinRequestError::WrongRootKey);
            }
        }
        let mut nonce = vec![0; NONCE_BYTES];
        aws_lc_rs::rand::fill(&mut nonce).expect("the system's random generator works");
        let key = root.derive(JOIN_KEY_PURPOSE);
        let mut request = v1::JoinRequest {
            nonce,
            storage: storage.to_vec(),
            peer_address: peer_address.to_owned(),
            learner,
            token: token.map(|token| token.name().to_string()).unwrap_or_default(),
            ..Default::default()
        };
        if let Some(token) = token {
            request.token_proof = JoinStatement::for_token(&request).compute_proof(&token.hash());
        }
        request.proof = JoinStatement::for_request(&request).compute_proof(&key);
        Ok(Self { request, key })
    }

    #[must_use]
    pub fn to_wire(&self) -> v1::JoinRequest {
        self.request.clone()
    }

    /// Checks that the response comes from a cluster with the same root key, and belongs to this request.
    pub fn verify(&self, response: &v1::JoinResponse) -> Result<NodeAssignment, JoinRequestError> {
        if !JoinStatement::for_response(&self.request, response).verify_proof(&self.key, &response.proof) {
            return Err(JoinRequestError::WrongCluster);
        }
        if response.peers.is_empty() {
            return Err(JoinRequestError::NoMembers);
        }
        let peers = response.peers.iter().map(|(node, address)| (NodeId(*node), address.clone()));
        Ok(NodeAssignment { node: NodeId(response.node), peers: peers.collect() })
    }
}
