//! The state shared by the components of a running node.

use std::sync::Arc;

use cluster::Cluster;
use model::{State, name::NodeId};
use node::{
    config::NodeConfig,
    consensus::fence::{FencedCluster, OutdatedCopyFence},
    keys::Keyring,
    pki::client_port::ClientPortTls,
};
use provider_sdk::{NodeSettings, http::guard::AddressGuard};
use workers::{
    RealTools, RootKey, StepTools,
    remote::{Relay, RemoteTools, WorkerRegistry},
};
use zeroize::Zeroizing;

use super::{error::ServerError, tools::ClusterTools};

/// The key derivation label of the peer port.
const PEER_TLS: &str = "peer-tls";

pub(super) struct NodeContext {
    pub(super) node: NodeId,
    pub(super) config: NodeConfig,
    pub(super) cluster: Cluster,
    pub(super) fence: OutdatedCopyFence,
    pub(super) keys: Arc<Keyring>,
    pub(super) client_tls: ClientPortTls,
    /// The remote workers that are connected to this node.
    pub(super) networks: Arc<WorkerRegistry>,
    pub(super) archive: Option<Arc<archive::Archive>>,
}

impl NodeContext {
    /// The actor in the audit log for this node's own actions.
    pub(super) fn actor(&self) -> String {
        self.node.to_string()
    }

    pub(super) fn tools(&self) -> Arc<dyn StepTools> {
        let local = Arc::new(RealTools {
            node: NodeSettings {
                exec_folder: self.config.exec_folder.clone(),
                store_files: self.config.store_files.clone(),
                allowed_addresses: AddressGuard::new(self.config.webhooks.allow.clone()),
            },
        });
        let inner = RemoteTools { local, relay: Arc::clone(&self.networks) as Arc<dyn Relay> };
        Arc::new(ClusterTools { inner, cluster: self.cluster.clone() })
    }

    pub(super) fn fenced_cluster(&self) -> Arc<FencedCluster> {
        Arc::new(FencedCluster { cluster: self.cluster.clone(), fence: self.fence.clone() })
    }

    /// Makes both ports issue and accept certificates under the root keys that are not retired in `state`.
    pub(super) fn apply_root_keys(&self, state: &State) -> Result<(), ServerError> {
        let keys = derive_peer_keys(&self.keys.peer_root_keys(state));
        let keys: Vec<&[u8; 32]> = keys.iter().map(|key| &**key).collect();
        self.cluster.set_root_keys(&keys)?;
        Ok(self.client_tls.set_root_keys(&self.keys.root_keys(state))?)
    }
}

/// Derives the key of the peer port's CA from each root key.
pub(super) fn derive_peer_keys(roots: &[Arc<RootKey>]) -> Vec<Zeroizing<[u8; 32]>> {
    roots.iter().map(|root| root.derive(PEER_TLS)).collect()
}
