//! The simulated network. Every message is delayed, and may be lost or duplicated, according to the settings of its
//! link.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::future::BoxFuture;
use model::name::NodeId;
use openraft::{
    RaftNetworkFactory, RaftNetworkV2,
    errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{RPCOption, RPCTypes},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::sync::oneshot;
use uuid::Uuid;

use super::{
    disk::MemorySnapshot,
    node::NodeInner,
    time::{sleep, spawn, with_timeout},
    types::{Member, SimTypeConfig},
};
use crate::{machine::Snapshot, raft::Vote, sync::lock};

/// The quality of the one-way link from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkQuality {
    pub cut: bool,
    /// Lost messages per thousand.
    pub loss_per_mille: u32,
    /// Requests per thousand that arrive twice.
    pub duplicates_per_mille: u32,
    /// Minimum latency of a message.
    pub min_latency: Duration,
    /// Maximum latency of a message.
    pub max_latency: Duration,
}

impl Default for LinkQuality {
    /// A healthy local network.
    fn default() -> Self {
        let (min_latency, max_latency) = (Duration::from_micros(200), Duration::from_millis(2));
        Self { cut: false, loss_per_mille: 0, duplicates_per_mille: 0, min_latency, max_latency }
    }
}

/// Message counters for the whole network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficStats {
    pub sent: u64,
    pub lost: u64,
    /// Lost because the link was cut.
    pub cut: u64,
    /// Delivered a second time.
    pub duplicated: u64,
}

struct NetworkState {
    rng: SmallRng,
    nodes: BTreeMap<NodeId, Arc<NodeInner>>,
    links: BTreeMap<(NodeId, NodeId), LinkQuality>,
    traffic: TrafficStats,
}

/// Clones are the same network.
#[derive(Clone)]
pub struct SimNetwork(Arc<Mutex<NetworkState>>);

enum MessageFate {
    Lost,
    Arrives(Duration),
}

/// An error from a call to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallError {
    /// The request did not arrive.
    NotSent,
    /// It may have arrived.
    NoResponse,
}

impl SimNetwork {
    /// A healthy network. `seed` determines delays and losses.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        let (nodes, links) = (BTreeMap::new(), BTreeMap::new());
        Self(Arc::new(Mutex::new(NetworkState { rng, nodes, links, traffic: TrafficStats::default() })))
    }

    pub fn set_link(&self, from: NodeId, to: NodeId, link: LinkQuality) {
        lock(&self.0).links.insert((from, to), link);
    }

    #[must_use]
    pub fn link(&self, from: NodeId, to: NodeId) -> LinkQuality {
        lock(&self.0).links.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Makes every link healthy again.
    pub fn heal(&self) {
        lock(&self.0).links.clear();
    }

    #[must_use]
    pub fn traffic(&self) -> TrafficStats {
        lock(&self.0).traffic
    }

    pub(super) fn attach(&self, node: &Arc<NodeInner>) {
        lock(&self.0).nodes.insert(node.id, Arc::clone(node));
    }

    /// Disconnects this run of the node.
    pub(super) fn detach(&self, node: &NodeInner) {
        let mut state = lock(&self.0);
        if state.nodes.get(&node.id).is_some_and(|attached| std::ptr::eq(&**attached, node)) {
            state.nodes.remove(&node.id);
        }
    }

    fn node(&self, id: NodeId) -> Option<Arc<NodeInner>> {
        lock(&self.0).nodes.get(&id).map(Arc::clone)
    }

    fn decide_fate(&self, from: NodeId, to: NodeId) -> MessageFate {
        let mut state = lock(&self.0);
        let link = state.links.get(&(from, to)).copied().unwrap_or_default();
        state.traffic.sent += 1;
        if link.cut {
            state.traffic.cut += 1;
            return MessageFate::Lost;
        }
        if state.rng.random_range(0..1_000) < link.loss_per_mille {
            state.traffic.lost += 1;
            return MessageFate::Lost;
        }
        MessageFate::Arrives(state.rng.random_range(link.min_latency..=link.max_latency))
    }

    fn duplicate_delay(&self, from: NodeId, to: NodeId) -> Option<Duration> {
        let mut state = lock(&self.0);
        let link = state.links.get(&(from, to)).copied().unwrap_or_default();
        if link.duplicates_per_mille == 0 || state.rng.random_range(0..1_000) >= link.duplicates_per_mille {
            return None;
        }
        state.traffic.duplicated += 1;
        // A copy may arrive long after the original.
        let factor = state.rng.random_range(1..=20);
        Some(link.max_latency * factor)
    }

    /// Sends a request of the Raft core, which may arrive twice.
    async fn send<Q, A>(
        &self,
        from: &NodeInner,
        to: NodeId,
        timeout: Duration,
        request: Q,
        handle: RequestHandler<Q, A>,
    ) -> Result<A, CallError>
    where
        Q: Clone + Send + 'static,
        A: Send + 'static,
    {
        let sender = from.id;
        if let Some(delay) = self.duplicate_delay(sender, to)
            && !from.is_dead()
        {
            let (network, request) = (self.clone(), request.clone());
            spawn(async move {
                sleep(delay).await;
                if let (Some(node), MessageFate::Arrives(_)) =
                    (network.node(to), network.decide_fate(sender, to))
                {
                    drop(handle(node, request).await);
                }
            });
        }
        self.call(from, to, timeout, request, handle).await
    }

    /// Sends a request and returns the response. The request is handled at most once, even if the caller has gone away.
    pub(super) async fn call<Q, A>(
        &self,
        from: &NodeInner,
        to: NodeId,
        timeout: Duration,
        request: Q,
        handle: RequestHandler<Q, A>,
    ) -> Result<A, CallError>
    where
        Q: Send + 'static,
        A: Send + 'static,
    {
        if from.is_dead() {
            return Err(CallError::NotSent);
        }
        let network = self.clone();
        let sender = from.id;
        let (reply, receiver) = oneshot::channel();
        spawn(async move {
            let MessageFate::Arrives(delay) = network.decide_fate(sender, to) else {
                sleep(timeout).await;
                return drop(reply.send(Err(CallError::NoResponse)));
            };
            sleep(delay).await;
            let Some(node) = network.node(to) else {
                return drop(reply.send(Err(CallError::NotSent)));
            };
            let Some(response) = handle(node, request).await else {
                return drop(reply.send(Err(CallError::NoResponse)));
            };
            let MessageFate::Arrives(delay) = network.decide_fate(to, sender) else {
                sleep(timeout).await;
                return drop(reply.send(Err(CallError::NoResponse)));
            };
            sleep(delay).await;
            drop(reply.send(Ok(response)));
        });
        match with_timeout(timeout, receiver).await {
            Some(Ok(response)) => response,
            Some(Err(_)) | None => Err(CallError::NoResponse),
        }
    }
}

/// The Raft network of one node.
pub(super) struct NetworkFactory {
    pub(super) network: SimNetwork,
    pub(super) node: Arc<std::sync::OnceLock<Arc<NodeInner>>>,
}

impl RaftNetworkFactory<SimTypeConfig> for NetworkFactory {
    type Network = NetworkClient;

    async fn new_client(&mut self, target: u64, node: &Member) -> NetworkClient {
        NetworkClient {
            network: self.network.clone(),
            node: Arc::clone(&self.node),
            target: NodeId(target),
            storage: node.storage,
        }
    }
}

/// Handles a request on the receiving node. Returns `None` if the node does not respond.
type RequestHandler<Q, A> = fn(Arc<NodeInner>, Q) -> BoxFuture<'static, Option<A>>;

/// The Raft client for one peer.
pub(super) struct NetworkClient {
    network: SimNetwork,
    node: Arc<std::sync::OnceLock<Arc<NodeInner>>>,
    target: NodeId,
    /// The storage that the messages are addressed to.
    storage: Uuid,
}

impl NetworkClient {
    async fn call<Q, A>(
        &self,
        action: RPCTypes,
        timeout: Duration,
        request: Q,
        handle: RequestHandler<(Uuid, Q), A>,
    ) -> Result<A, RPCError<SimTypeConfig>>
    where
        Q: Clone + Send + 'static,
        A: Send + 'static,
    {
        let Some(node) = self.node.get() else {
            return Err(Unreachable::from_string("the node is starting").into());
        };
        match self.network.send(node, self.target, timeout, (self.storage, request), handle).await {
            Ok(response) => Ok(response),
            Err(CallError::NotSent) => Err(Unreachable::from_string("the node is not running").into()),
            Err(CallError::NoResponse) => {
                Err(Timeout { action, id: node.id.0, target: self.target.0, timeout }.into())
            }
        }
    }
}

impl RaftNetworkV2<SimTypeConfig> for NetworkClient {
    type SnapshotData = MemorySnapshot;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<SimTypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<SimTypeConfig>, RPCError<SimTypeConfig>> {
        self.call(RPCTypes::AppendEntries, option.soft_ttl(), request, |node, (storage, request)| {
            Box::pin(async move {
                let raft = node.raft_for_storage(storage)?;
                node.admission.heartbeat.record();
                let mut result = raft.append_entries(request).await.ok()?;
                // The peer port does not carry the hint.
                if let Err(AppendError::Conflict { hint, .. }) = &mut result {
                    *hint = None;
                }
                Some(result)
            })
        })
        .await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<SimTypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<SimTypeConfig>, RPCError<SimTypeConfig>> {
        self.call(RPCTypes::Vote, option.soft_ttl(), request, |node, (storage, request)| {
            Box::pin(async move { node.raft_for_storage(storage)?.vote(request).await.ok() })
        })
        .await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<SimTypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<SimTypeConfig>, RPCError<SimTypeConfig>> {
        self.call(RPCTypes::Vote, option.soft_ttl(), request, |node, (storage, request)| {
            Box::pin(async move { node.raft_for_storage(storage)?.pre_vote(request).await.ok() })
        })
        .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<MemorySnapshot>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<SimTypeConfig>, StreamingError<SimTypeConfig>> {
        let send = self.call(
            RPCTypes::InstallSnapshot,
            option.hard_ttl(),
            (vote, snapshot),
            |node, (storage, (vote, snapshot))| {
                Box::pin(async move {
                    node.raft_for_storage(storage)?.install_full_snapshot(vote, snapshot).await.ok()
                })
            },
        );
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = send => Ok(sent?),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<SimTypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<SimTypeConfig>, RPCError<SimTypeConfig>> {
        self.call(RPCTypes::TransferLeader, option.soft_ttl(), request, |node, (storage, request)| {
            Box::pin(
                async move { node.raft_for_storage(storage)?.handle_transfer_leader(request).await.ok() },
            )
        })
        .await
    }
}
