//! The certificate authority of the client port.

use model::name::NodeId;
use tls::{Authority, AuthorityKind, TlsError};
use workers::RootKey;

use crate::config::NodeConfig;

/// The key derivation label.
const PURPOSE: &str = "client-tls";

pub(crate) fn authority(root: &RootKey) -> Result<Authority, TlsError> {
    Authority::derive(&root.derive(PURPOSE), AuthorityKind::Client)
}

/// Returns the name in the self-issued certificate of the configured node, or `None` while the node has no id.
#[must_use]
pub fn server_certificate_name(config: &NodeConfig) -> Option<String> {
    config.node_id().map(server_name)
}

/// The name in the certificate of a node's client port, in addition to its addresses.
pub(crate) fn server_name(node: NodeId) -> String {
    format!("{node}.client.revolve")
}
