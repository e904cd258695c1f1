//! How a new node proves that it may join. It proves that it knows the join token and the root key, and sends neither.
//! The cluster proves in turn that it holds the same root key.

mod proof;
mod recovery;
mod request;
mod token;

use std::{fmt::Display, io, path::Path};

pub(crate) use proof::{JOIN_KEY_PURPOSE, JoinStatement};
pub use recovery::recovery_request;
pub use request::{JoinRequestError, NodeAssignment, SignedJoinRequest};
pub use token::{InvalidJoinTokenError, JoinToken};
pub use workers::RootKey;

pub(crate) const NONCE_BYTES: usize = 32;

/// The actor in the audit log when a node was admitted by a join token.
pub(crate) fn token_actor(name: &impl Display) -> String {
    format!("join-token/{name}")
}

/// Creates the data directory of a new node and returns its storage UUID. Fails if a node has already run in it.
pub fn fresh_storage(data: &Path) -> io::Result<[u8; 16]> {
    cluster::prepare_fresh_storage(data)
}

/// Whether the text is `host:port`.
pub(crate) fn is_address(address: &str) -> bool {
    let port = address.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>()));
    matches!(port, Some((host, Ok(port))) if !host.is_empty() && port > 0)
        && !address.contains([' ', '/', '@'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for good in ["n:1", "10.0.0.4:7801", "[::1]:7801", "node-4.example:65535"] {
            assert!(is_address(good), "{good}");
        }
        for bad in ["", "n", ":1", "n:", "n:0", "n:65536", "http://n:1", "a b:1", "u@n:1"] {
            assert!(!is_address(bad), "{bad}");
        }
    }
}
