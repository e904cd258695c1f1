//! Reloads the root key files when they change, reports this node's keys to the cluster, and stops the node when it
//! could no longer decrypt the cluster's secrets.

use std::{collections::BTreeSet, error::Error, sync::Arc, time::Duration};

use cluster::RaftProgress;
use model::{
    State,
    cluster::key::{DataKey, RootKeyId},
    command::AnnounceKeys,
};
use node::keys::root_key_files::RootKeyFiles;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use super::context::NodeContext;

/// How often the files are checked and a failed announcement is retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two reads of the state.
const MIN_PAUSE: Duration = Duration::from_millis(20);

/// Runs until `shutdown`, or until it sets `unfit` to the reason why the node must stop.
pub(super) async fn run(
    node: Arc<NodeContext>,
    mut files: RootKeyFiles,
    unfit: watch::Sender<Option<String>>,
    shutdown: CancellationToken,
) {
    let mut changes = node.cluster.watch();
    let mut checked: Vec<DataKey> = Vec::new();
    let mut applied: Vec<RootKeyId> = Vec::new();
    let mut next_check = Instant::now();
    loop {
        changes.borrow_and_update();
        let state = node.cluster.local_state();
        let is_due = next_check <= Instant::now();
        if is_due {
            next_check = Instant::now() + CHECK_INTERVAL;
            if files.have_changed() {
                reload_root_keys(&node, &mut files, &state);
            }
        }
        let data_keys: Vec<DataKey> = state.data_keys().values().cloned().collect();
        if data_keys != checked {
            if let Err(error) = node.keys.check_data_keys(&state) {
                unfit.send_replace(Some(error.to_string_with_remedy()));
                return;
            }
            node.keys.evict_destroyed(&state);
            checked = data_keys;
        }
        let ids: Vec<RootKeyId> = node.keys.root_keys(&state).iter().map(|root| root.id()).collect();
        if applied != ids {
            reissue_certificates(&node, &state, &ids);
            applied = ids;
        }
        if is_due {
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

fn reissue_certificates(node: &NodeContext, state: &State, ids: &[RootKeyId]) {
    match node.apply_root_keys(state) {
        Ok(()) => tracing::info!(root_keys = ?ids, "certificates are now issued under these root keys"),
        Err(error) => tracing::error!(
            error = &error as &dyn Error,
            root_keys = ?ids,
            "failed to issue certificates under these root keys: keeping the previous ones"
        ),
    }
}

/// Keeps the current keys if the new ones are unusable.
fn reload_root_keys(node: &NodeContext, files: &mut RootKeyFiles, state: &State) {
    let roots = match files.read() {
        Ok(roots) => roots,
        Err(error) => {
            tracing::error!(%error, "the root key files have changed and cannot be used: keeping the previous keys");
            return;
        }
    };
    match node.keys.replace_root_keys(roots, state) {
        Ok(()) => {
            tracing::info!(root_keys = ?node.keys.root_key_ids(), "the root key files have changed and were reloaded")
        }
        Err(error) => {
            tracing::error!(%error, "the keys in the root key files cannot unwrap the data keys: keeping the previous keys");
        }
    }
}

/// Reports the root keys that this node holds, unless the cluster already has that information.
async fn announce_root_keys(node: &NodeContext, state: &State) {
    let (id, held) = (node.node, node.keys.root_key_ids());
    let announced = state.root_keys().values().filter(|row| row.holders.contains(&id)).map(|row| row.id);
    if state.active_data_key().is_none()
        || announced.collect::<BTreeSet<_>>() == held
        || !can_announce(node, state)
    {
        return;
    }
    match node.cluster.propose(node.actor(), AnnounceKeys { node: id, held }.into()).await {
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
