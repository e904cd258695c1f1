//! Watches Raft's metrics for leader changes, membership changes and fatal errors.

use std::{sync::Arc, time::Duration};

use model::name::NodeId;
use openraft::{ServerState, async_runtime::WatchReceiver as _, errors::Fatal};
use tokio::time::Instant;

use crate::{
    context::NodeContext, disk::last_members, fatal::DISK_FAILURE_ADVICE, machine::RaftProgress,
    raft::member_addresses,
};

/// Delay before retrying a failed write of the members file.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Runs until Raft has stopped.
pub(super) async fn run(context: Arc<NodeContext>) {
    let mut metrics = context.raft.metrics();
    let mut members = last_members::read(&context.settings.data_dir);
    let mut written = members.clone();
    let mut write_at = Instant::now();
    // The metrics change several times per entry, but the membership rarely does.
    let mut membership = None;
    loop {
        let newest = metrics.borrow_watched().membership_config.clone();
        if membership.as_ref() != Some(&newest) {
            let registered = newest.membership().get_node(&context.node().0).map(|member| member.storage);
            // A node that is catching up replays old memberships, which list its previous storage. Skip those.
            if registered == Some(context.admission.storage()) && member_addresses(&newest) != members {
                members = member_addresses(&newest);
                context.peers.set_members(members.clone());
            }
            membership = Some(newest);
        }
        if members != written && Instant::now() >= write_at {
            if context.last_members.write(&members).await {
                written.clone_from(&members);
            } else {
                write_at = Instant::now() + WRITE_RETRY_DELAY;
            }
        }
        let (running, current) = {
            let metrics = metrics.borrow_watched();
            let current = RaftProgress {
                applied: None,
                leader: metrics.current_leader.map(NodeId),
                term: metrics.current_term,
                is_leader: metrics.state == ServerState::Leader,
            };
            (metrics.running_state.clone(), current)
        };
        context.view.progress().send_if_modified(|progress| {
            let new = RaftProgress { applied: progress.applied, ..current };
            let changed = *progress != new;
            *progress = new;
            changed
        });
        if let Err(error) = running {
            return raise_unless_stopping(&context, fatal_reason(&context, error));
        }
        if metrics.changed().await.is_err() {
            return raise_unless_stopping(&context, "raft has stopped".into());
        }
    }
}

fn fatal_reason(context: &NodeContext, error: Fatal<crate::raft::TypeConfig>) -> String {
    match error {
        Fatal::StorageError(error) => {
            format!(
                "the disk under `{}` failed: {error}; {DISK_FAILURE_ADVICE}",
                context.settings.data_dir.display()
            )
        }
        error @ (Fatal::Panicked | Fatal::Stopped) => error.to_string(),
    }
}

/// Raises a fatal error unless the node is shutting down, in which case Raft is expected to stop.
fn raise_unless_stopping(context: &NodeContext, reason: String) {
    if !context.shutdown.is_cancelled() {
        context.fatal.raise(reason);
    }
}
