//! Admits a simulated node with the admission task of a real one, over the simulated network.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use futures::{future::BoxFuture, future::join_all};
use model::name::NodeId;
use openraft::async_runtime::WatchReceiver as _;
use uuid::Uuid;

use super::{SimDisk, SimNetwork, node::NodeInner, time::sleep};
use crate::{
    membership::{AdmissionEnvironment, AdmissionTask},
    peer::{MembershipView, PeerInfo, RejoinResult},
    raft::LogPosition,
    settings::ClusterSettings,
};

const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for the leader to make one membership change.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(15);

struct SimEnvironment {
    node: Arc<NodeInner>,
    disk: SimDisk,
    network: SimNetwork,
    /// The other configured nodes.
    configured: BTreeSet<NodeId>,
}

/// Runs the admission task as long as the node lives. A simulated disk is never rolled back, so it has lost nothing.
pub(super) async fn run_admission(
    settings: ClusterSettings,
    node: Arc<NodeInner>,
    disk: SimDisk,
    network: SimNetwork,
) {
    let configured = settings.peers.into_keys().filter(|id| *id != node.id).collect();
    let (admission, dead) = (Arc::clone(&node.admission), node.dead.clone());
    let (id, rejoin) = (node.id, settings.rejoin);
    let environment = SimEnvironment { node, disk, network, configured };
    let position = LogPosition::default();
    AdmissionTask { node: id, rejoin, position, durable_mark: None, admission, environment }.run(dead).await;
}

impl SimEnvironment {
    /// Returns the other members and the configured nodes.
    fn known_nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<NodeId> = self.members().into_iter().collect();
        nodes.extend(&self.configured);
        nodes
    }
}

impl AdmissionEnvironment for SimEnvironment {
    fn own_membership(&self) -> MembershipView {
        self.node.membership_view()
    }

    fn enable_elections(&self, enabled: bool) {
        if let Some(raft) = self.node.raft() {
            raft.runtime_config().elect(enabled);
        }
    }

    async fn campaign(&self) {
        if let Some(raft) = self.node.raft() {
            // A node that is stopping need not lead.
            drop(raft.trigger().elect(true).await);
        }
    }

    fn members(&self) -> Vec<NodeId> {
        let own = self.own_membership();
        if own.log_id.is_none() {
            return self.configured.iter().copied().collect();
        }
        own.members.into_keys().filter(|id| *id != self.node.id).collect()
    }

    async fn poll_peers(&self, _is_enough: impl Fn(&[PeerInfo]) -> bool + Send + Sync) -> Vec<PeerInfo> {
        let info = |node: Arc<NodeInner>, caller: NodeId| -> BoxFuture<'static, _> {
            Box::pin(async move { Some(node.peer_info(caller)) })
        };
        let responses = self.known_nodes().into_iter().map(async |peer| {
            self.network.call(&self.node, peer, RESPONSE_TIMEOUT, self.node.id, info).await.ok()
        });
        join_all(responses).await.into_iter().flatten().collect()
    }

    async fn rejoin(&self, storage: Uuid) -> Option<RejoinResult> {
        let rejoin = |node: Arc<NodeInner>, (id, storage)| -> BoxFuture<'static, _> {
            Box::pin(async move { node.rejoin(id, storage).await })
        };
        for peer in self.known_nodes() {
            let request = (self.node.id, storage);
            match self.network.call(&self.node, peer, REJOIN_TIMEOUT, request, rejoin).await {
                Ok(RejoinResult::NotLeader(_)) | Err(_) => {}
                Ok(result) => return Some(result),
            }
        }
        None
    }

    async fn renew_storage_id(&self) -> io::Result<Uuid> {
        Ok(self.disk.renew_storage_id())
    }

    async fn sleep(&self, duration: Duration) {
        sleep(duration).await;
    }

    /// The node keeps running until the simulation stops it.
    fn stop_node(&self, _reason: String) {}
}

impl NodeInner {
    fn membership_view(&self) -> MembershipView {
        self.raft()
            .map(|raft| MembershipView::from(&*raft.metrics().borrow_watched().membership_config))
            .unwrap_or_default()
    }

    fn peer_info(&self, caller: NodeId) -> PeerInfo {
        PeerInfo {
            removal_reason: self.view.state().removal_of(caller).map(|removal| removal.reason.clone()),
            ..PeerInfo::with_membership(self.id, self.admission.storage(), self.membership_view())
        }
    }
}
