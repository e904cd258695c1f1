//! The [`AdmissionEnvironment`] of a running node.

use std::{io, sync::Arc, time::Duration};

use model::name::NodeId;
use uuid::Uuid;

use super::AdmissionEnvironment;
use crate::{
    background::run_blocking,
    context::NodeContext,
    peer::{MembershipView, PeerInfo, RejoinResult, poll_peers_until},
};

/// Timeout for the leader to make one membership change.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct NodeEnvironment(pub(crate) Arc<NodeContext>);

impl AdmissionEnvironment for NodeEnvironment {
    fn own_membership(&self) -> MembershipView {
        self.0.membership()
    }

    fn enable_elections(&self, enabled: bool) {
        if enabled {
            self.0.clock.ignore_jumps();
        }
        self.0.raft.runtime_config().elect(enabled);
    }

    async fn campaign(&self) {
        // If Raft has stopped, another task reports it.
        drop(self.0.raft.trigger().elect(true).await);
    }

    fn members(&self) -> Vec<NodeId> {
        self.0.peers.members()
    }

    async fn poll_peers(&self, is_enough: impl Fn(&[PeerInfo]) -> bool + Send + Sync) -> Vec<PeerInfo> {
        poll_peers_until(&self.0.peers, self.0.peers.known_nodes(), &self.0.clock, is_enough).await
    }

    async fn rejoin(&self, storage: Uuid) -> Option<RejoinResult> {
        for peer in self.0.peers.known_nodes() {
            match self.0.peers.rejoin(peer, self.0.node(), storage, REJOIN_TIMEOUT).await {
                Ok(RejoinResult::NotLeader(_)) => {}
                Ok(result) => return Some(result),
                Err(error) => {
                    tracing::debug!(error = &error as &dyn std::error::Error, %peer, "rejoin request failed")
                }
            }
        }
        None
    }

    async fn renew_storage_id(&self) -> io::Result<Uuid> {
        let data = self.0.data.clone();
        run_blocking(move || data.renew_storage_id()).await
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn stop_node(&self, reason: String) {
        self.0.fatal.raise(reason);
    }
}
