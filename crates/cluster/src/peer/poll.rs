//! Polls the other nodes for their [`PeerInfo`].

use std::time::Duration;

use futures::{StreamExt as _, stream::FuturesUnordered};
use model::{name::NodeId, time::Time};
use tokio::time::{Instant, timeout_at};

use super::{PeerClients, PeerInfo};
use crate::clock::{PeerClock, TrustedClock, difference_ms};

/// Kept short so that a node that is still starting does not delay the other responses. It is polled again later.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for the remaining responses once there are enough. After a full restart, one node may start much
/// later.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(100);

/// Polls all `nodes` concurrently, compares this node's clock with theirs, and returns the responses that arrived.
pub(crate) async fn poll_all_peers(
    peers: &PeerClients,
    nodes: Vec<NodeId>,
    clock: &TrustedClock,
) -> Vec<PeerInfo> {
    poll_peers_until(peers, nodes, clock, |_| false).await
}

/// Like [`poll_all_peers`], but waits only briefly for the remaining responses once `is_enough` returns true.
pub(crate) async fn poll_peers_until(
    peers: &PeerClients,
    nodes: Vec<NodeId>,
    clock: &TrustedClock,
    is_enough: impl Fn(&[PeerInfo]) -> bool,
) -> Vec<PeerInfo> {
    let cluster_size = nodes.len() + 1;
    let poll = async |node| {
        let sent_at = clock.now();
        let info = peers.describe(node, RESPONSE_TIMEOUT).await.ok()?;
        // Assume that the peer read its clock halfway through the round trip.
        let local_time = Time(sent_at.0.midpoint(clock.now().0));
        let peer_clock = PeerClock {
            ahead_ms: difference_ms(info.time, local_time),
            follows_wall_clock: info.follows_wall_clock,
        };
        Some((info, peer_clock))
    };
    let (mut infos, mut clocks) = (Vec::new(), Vec::new());
    let on_response = |response: Option<(PeerInfo, PeerClock)>| {
        if let Some((info, clock)) = response {
            clocks.push((info.node, clock));
            infos.push(info);
        }
        is_enough(&infos)
    };
    collect_responses(nodes.into_iter().map(poll).collect(), on_response).await;
    clock.sync_with_peers(&clocks, cluster_size);
    infos
}

/// Passes each result to `on_response`. Once that returns true, waits at most [`STRAGGLER_TIMEOUT`] for the remaining
/// results.
async fn collect_responses<T>(
    mut pending: FuturesUnordered<impl Future<Output = T>>,
    mut on_response: impl FnMut(T) -> bool,
) {
    let mut deadline = None;
    loop {
        let next = async {
            match deadline {
                Some(deadline) => timeout_at(deadline, pending.next()).await.ok().flatten(),
                None => pending.next().await,
            }
        };
        let Some(response) = next.await else { return };
        if on_response(response) && deadline.is_none() {
            deadline = Some(Instant::now() + STRAGGLER_TIMEOUT);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future;

    use super::*;

    #[tokio::test]
    async fn a_silent_node_is_not_waited_for_once_there_are_enough_responses() {
        let response = |node: Option<u8>| async move {
            match node {
                Some(node) => node,
                None => future::pending().await,
            }
        };
        let mut responses = Vec::new();
        let pending = [None, Some(1), Some(2)].into_iter().map(response).collect();
        collect_responses(pending, |node| {
            responses.push(node);
            true
        })
        .await;
        responses.sort_unstable();
        assert_eq!(responses, [1, 2]);
    }
}
