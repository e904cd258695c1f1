//! A leader that is cut off: its connections stay open, but nothing passes through them any more.

use std::future::pending;

use cluster::Cluster;
use model::name::NodeId;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

use crate::nodes::{Nodes, WAIT_TIMEOUT, has_identity, put_identity, read, wait_for_progress};

const CUT_OFF: NodeId = NodeId(1);
const OTHERS: [NodeId; 2] = [NodeId(2), NodeId(3)];
/// More than the proposals that a node has in flight at once.
const WRITERS: usize = 300;
/// More than the reads that a node has in flight at once.
const READERS: usize = 20;

#[tokio::test(flavor = "multi_thread")]
async fn requests_to_a_partitioned_leader_do_not_block_the_next_leader() {
    let (mut nodes, mut relays, cut) = start().await;
    let mut writers = JoinSet::new();
    for node in OTHERS.map(|other| nodes.node(other)) {
        for number in 0..WRITERS {
            writers.spawn(keep_writing(node.clone(), format!("writer-{number}")));
        }
        read(node).await;
        wait_for_progress(node, |progress| progress.applied >= Some(100)).await;
    }

    cut.send_replace(true);
    let mut readers = JoinSet::new();
    for node in OTHERS.map(|other| nodes.node(other)) {
        for _ in 0..READERS {
            let node = node.clone();
            readers.spawn(async move { node.read().await });
            // So that they do not all share one confirmation.
            tokio::task::yield_now().await;
        }
    }
    for other in OTHERS {
        wait_for_progress(nodes.node(other), |progress| {
            progress.leader.is_some_and(|leader| leader != CUT_OFF)
        })
        .await;
    }
    for other in OTHERS {
        let name = format!("after-{}", other.0);
        nodes.node(other).propose("test".into(), put_identity(&name)).await.unwrap().unwrap();
        assert!(has_identity(&read(nodes.node(other)).await, &name));
    }
    // A read changes nothing, so it is repeated at the next leader. A write may have been committed, so the node waits
    // for it.
    for read in readers.join_all().await {
        read.unwrap();
    }
    assert!(writers.try_join_next().is_none(), "no write may report an unknown outcome");
    writers.shutdown().await;
    relays.shutdown().await;
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_partitioned_during_its_own_writes_accepts_new_writes_afterwards() {
    let (mut nodes, mut relays, cut) = start().await;
    let old = nodes.node(CUT_OFF);
    let mut writers = JoinSet::new();
    for number in 0..WRITERS {
        writers.spawn(keep_writing(old.clone(), format!("writer-{number}")));
    }
    wait_for_progress(old, |progress| progress.applied >= Some(100)).await;

    cut.send_replace(true);
    for other in OTHERS {
        wait_for_progress(nodes.node(other), |progress| {
            progress.leader.is_some_and(|leader| leader != CUT_OFF)
        })
        .await;
    }
    cut.send_replace(false);
    wait_for_progress(old, |progress| progress.leader.is_some_and(|leader| leader != CUT_OFF)).await;
    old.propose("test".into(), put_identity("after")).await.unwrap().unwrap();
    for node in (1..=3).map(NodeId) {
        assert!(has_identity(&read(nodes.node(node)).await, "after"));
    }
    writers.shutdown().await;
    relays.shutdown().await;
    nodes.stop_all().await;
}

/// Starts three nodes, led by [`CUT_OFF`]. Sending `true` on the returned channel partitions that node, and `false`
/// lets new connections through again.
async fn start() -> (Nodes, JoinSet<()>, watch::Sender<bool>) {
    let mut nodes = Nodes::prepare(3).await;
    nodes.timeout = WAIT_TIMEOUT;
    let (cut, is_cut) = watch::channel(false);
    let mut relays = JoinSet::new();
    for other in OTHERS {
        nodes.relay(&mut relays, (other, CUT_OFF), &is_cut).await;
        nodes.relay(&mut relays, (CUT_OFF, other), &is_cut).await;
    }
    for node in (1..=3).map(NodeId) {
        nodes.start(node).await;
    }
    if nodes.wait_for_leader().await != CUT_OFF {
        nodes.node(NodeId(2)).transfer_leadership(CUT_OFF).await.unwrap();
    }
    (nodes, relays, cut)
}

/// Writes until the outcome of a write is unknown.
async fn keep_writing(node: Cluster, name: String) {
    while let Ok(outcome) = node.propose("test".into(), put_identity(&name)).await {
        outcome.unwrap();
    }
}

impl Nodes {
    /// From now on what `from` sends to `to` passes through a relay, which stops while it is cut.
    async fn relay(
        &mut self,
        relays: &mut JoinSet<()>,
        (from, to): (NodeId, NodeId),
        is_cut: &watch::Receiver<bool>,
    ) {
        let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay_address = relay.local_addr().unwrap().to_string();
        let upstream = self.configured.get_mut(&from).unwrap().insert(to, relay_address).unwrap();
        let is_cut = is_cut.clone();
        relays.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (client, _) = relay.accept().await.unwrap();
                connections.spawn(relay_connection(client, upstream.clone(), is_cut.clone()));
            }
        });
    }
}

async fn relay_connection(mut client: TcpStream, upstream: String, is_cut: watch::Receiver<bool>) {
    let Ok(mut upstream) = TcpStream::connect(upstream).await else { return };
    let ((from_client, to_client), (from_upstream, to_upstream)) = (client.split(), upstream.split());
    tokio::select! {
        () = copy(from_client, to_upstream, is_cut.clone()) => {}
        () = copy(from_upstream, to_client, is_cut) => {}
    }
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    is_cut: watch::Receiver<bool>,
) {
    let mut buffer = vec![0; 16 * 1024];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        if *is_cut.borrow() {
            pending::<()>().await;
        }
        if to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}
