//! Reports this node's root keys to the cluster, issues its certificates under them, and stops the node when it
//! could no longer decrypt the cluster's secrets.

use std::{collections::BTreeSet, error::Error, sync::Arc, time::Duration};

use cluster::RaftProgress;
use model::{
    State,
    cluster::key::{DataKey, RootKeyId},
    command::AnnounceKeys,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::context::NodeContext;

/// How often the keys are checked and a failed announcement or certificate reissue is retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two reads of the state.
pub(super) const MIN_PAUSE: Duration = Duration::from_millis(20);

/// Runs until `shutdown`, or until it closes the fence because the node must stop.
pub(super) async fn run(node: Arc<NodeContext>, shutdown: CancellationToken) {
    let mut changes = node.cluster.watch();
    let mut checked_keys: Vec<DataKey> = Vec::new();
    let mut certificates = CertificateReissue::default();
    let mut next_check = Instant::now();
    loop {
        changes.borrow_and_update();
        let state = node.cluster.local_state();
        let is_due = next_check <= Instant::now();
        if is_due {
            next_check = Instant::now() + CHECK_INTERVAL;
        }
        let data_keys: Vec<DataKey> = state.data_keys().values().cloned().collect();
        if data_keys != checked_keys {
            match node.keys.check_data_keys(&state) {
                Ok(()) => {
                    node.keys.evict_destroyed(&state);
                    checked_keys = data_keys;
                }
                // A node with an empty disk replays the log from a time when a former root key was in use.
                Err(error) if checked_keys.is_empty() && !lacks_current_root_key(&node).await => {
                    tracing::debug!(%error, "checking the root key again after catching up");
                }
                Err(error) => return node.fence.close(error.to_string_with_remedy()),
            }
        }
        let ids: Vec<RootKeyId> = node.keys.root_keys(&state).iter().map(|root| root.id()).collect();
        certificates.update(ids, is_due, || node.apply_root_keys(&state));
        // A command would make a cluster that waits for its archive look as if it were running.
        if is_due && node.fence.is_open() {
            announce_root_keys(&node, &state).await;
        }
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep_until(next_check) => {}
            changed = RaftProgress::wait_for_change(&mut changes, MIN_PAUSE) => if changed.is_err() { return },
        }
    }
}

/// Returns false while the cluster's current state cannot be read.
async fn lacks_current_root_key(node: &NodeContext) -> bool {
    node.cluster.read().await.is_ok_and(|state| node.keys.check_data_keys(&state).is_err())
}

/// The last attempt to issue this node's certificates under a set of root keys.
#[derive(Default)]
struct CertificateReissue {
    root_keys: Vec<RootKeyId>,
    has_failed: bool,
}

impl CertificateReissue {
    /// Calls `reissue` if the root keys have changed, or if the last attempt failed and a retry is due.
    fn update<E: Error + 'static>(
        &mut self,
        ids: Vec<RootKeyId>,
        is_retry_due: bool,
        reissue: impl FnOnce() -> Result<(), E>,
    ) {
        let is_new = self.root_keys != ids;
        let should_retry = self.has_failed && is_retry_due;
        if !is_new && !should_retry {
            return;
        }
        let result = reissue();
        match &result {
            Ok(()) => tracing::info!(root_keys = ?ids, "certificates are now issued under these root keys"),
            Err(error) if is_new => tracing::error!(
                error = error as &dyn Error,
                root_keys = ?ids,
                "failed to issue certificates under these root keys: keeping the previous ones and retrying"
            ),
            Err(error) => tracing::debug!(%error, "failed to issue certificates again; retrying"),
        }
        *self = Self { root_keys: ids, has_failed: result.is_err() };
    }
}

/// Reports the root keys that this node holds, unless the cluster already has that information.
async fn announce_root_keys(node: &NodeContext, state: &State) {
    let (id, held) = (node.node, node.keys.root_key_ids());
    let announced = state
        .root_keys()
        .values()
        .filter(|root_key| root_key.holders.contains(&id))
        .map(|root_key| root_key.id);
    let is_bootstrapped = state.active_data_key().is_some();
    let is_announced = announced.collect::<BTreeSet<_>>() == held;
    if !is_bootstrapped || is_announced || !can_announce(node, state) {
        return;
    }
    match node.cluster.propose(node.actor().into(), AnnounceKeys { node: id, held }.into()).await {
        Ok(Ok(_)) => {}
        Ok(Err(refusal)) => tracing::warn!(%refusal, "the cluster refused this node's root keys"),
        Err(error) => tracing::debug!(%error, "failed to announce the root keys; retrying"),
    }
}

/// Whether there is a leader and every member runs this version. An older version would halt on the command.
fn can_announce(node: &NodeContext, state: &State) -> bool {
    let status = node.cluster.status();
    let is_current = |id| {
        state
            .nodes()
            .get(id)
            .is_some_and(|node| node.version.split('+').next() == Some(node::version::RELEASE))
    };
    status.leader.is_some() && status.members.keys().all(is_current)
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_failed_reissue_is_retried_when_due_until_it_succeeds() {
        let id = workers::RootKey::generate().id();
        let mut certificates = CertificateReissue::default();
        let mut attempts = |is_retry_due: bool, result: io::Result<()>| {
            let mut was_called = false;
            certificates.update(vec![id], is_retry_due, || {
                was_called = true;
                result
            });
            was_called
        };
        assert!(attempts(false, Err(io::Error::other("failed"))), "the keys are new");
        assert!(!attempts(false, Ok(())), "the retry is not due");
        assert!(attempts(true, Ok(())));
        assert!(!attempts(true, Ok(())), "the certificates are current");
    }
}
