//! Linearizable reads. The leader confirms its leadership with a quorum, and the reader then waits until this node has
//! applied everything that was committed at that point. Concurrent reads share one confirmation.

use std::{sync::Arc, time::Duration};

use model::{
    State,
    mutations::{Mutation, is_mutated},
    name::NodeId,
};
use openraft::ReadPolicy;
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::Instant,
};

use crate::{context::NodeContext, error::ReadError};

/// Reads that may wait for the next confirmation.
const QUEUE_CAPACITY: usize = 4_096;
/// Confirmations that may run at the same time.
const MAX_CONCURRENT_CONFIRMATIONS: usize = 4;
/// Delay before asking the leader again, unless the leader changes first.
const RETRY_AFTER: Duration = Duration::from_millis(25);

/// A read that is waiting for its read index.
struct PendingRead {
    deadline: Instant,
    index: oneshot::Sender<u64>,
}

pub(crate) struct LinearizableReader {
    queue: mpsc::Sender<PendingRead>,
    context: Arc<NodeContext>,
}

impl LinearizableReader {
    /// Starts the task that asks for confirmations.
    pub(crate) fn start(context: Arc<NodeContext>) -> Self {
        let (queue, reads) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(run(Arc::clone(&context), reads));
        Self { queue, context }
    }

    /// Returns a state that includes everything that was committed before this call.
    pub(crate) async fn read(&self, timeout: Duration) -> Result<Arc<State>, ReadError> {
        let deadline = Instant::now() + timeout;
        let (sender, index) = oneshot::channel();
        let read = async {
            let pending = PendingRead { deadline, index: sender };
            self.queue.send(pending).await.map_err(|_| ReadError::Stopped)?;
            let index = index.await.map_err(|_| ReadError::NoLeader)?;
            let mut progress = self.context.view.progress().subscribe();
            progress
                .wait_for(|progress| progress.applied >= Some(index))
                .await
                .map_err(|_| ReadError::Stopped)?;
            Ok(self.context.view.state())
        };
        tokio::select! {
            read = tokio::time::timeout_at(deadline, read) => read.unwrap_or(Err(ReadError::NoLeader)),
            () = self.context.shutdown.cancelled() => Err(ReadError::Stopped),
        }
    }
}

async fn run(context: Arc<NodeContext>, mut reads: mpsc::Receiver<PendingRead>) {
    let slots = Arc::new(Semaphore::new(MAX_CONCURRENT_CONFIRMATIONS));
    loop {
        let next = async {
            let slot = Arc::clone(&slots).acquire_owned().await.ok()?;
            Some((slot, reads.recv().await?))
        };
        let (slot, first) = tokio::select! {
            next = next => match next {
                Some(next) => next,
                None => return,
            },
            () = context.shutdown.cancelled() => return,
        };
        let mut batch = vec![first];
        while let Ok(more) = reads.try_recv() {
            batch.push(more);
        }
        let context = Arc::clone(&context);
        tokio::spawn(async move {
            resolve_reads(&context, batch).await;
            drop(slot);
        });
    }
}

async fn resolve_reads(context: &NodeContext, reads: Vec<PendingRead>) {
    let Some(deadline) = reads.iter().map(|read| read.deadline).max() else { return };
    let confirmed = tokio::select! {
        confirmed = tokio::time::timeout_at(deadline, confirm_leadership(context, deadline)) => confirmed.ok(),
        () = context.shutdown.cancelled() => None,
    };
    let Some(index) = confirmed else { return };
    for read in reads {
        // The caller may have gone away.
        let _ = read.index.send(index);
    }
}

/// Retries until a leader confirms, and returns the read index. If the leader changes, asks the new one without waiting
/// for the old one.
async fn confirm_leadership(context: &NodeContext, deadline: Instant) -> u64 {
    let mut progress = context.view.progress().subscribe();
    loop {
        let leader = progress.borrow_and_update().leader;
        let confirmed = tokio::select! {
            confirmed = read_index(context, leader, deadline) => confirmed,
            _ = progress.wait_for(|progress| progress.leader != leader) => None,
        };
        if let Some(index) = confirmed {
            return index;
        }
        tokio::select! {
            () = tokio::time::sleep(RETRY_AFTER) => {}
            _ = progress.wait_for(|progress| progress.leader.is_some() && progress.leader != leader) => {}
        }
    }
}

/// Returns the index that must be applied before a read, if `leader` confirms its leadership.
async fn read_index(context: &NodeContext, leader: Option<NodeId>, deadline: Instant) -> Option<u64> {
    let leader = leader?;
    if leader != context.node() {
        let timeout = deadline.saturating_duration_since(Instant::now());
        return Some(context.peers.read_index(leader, timeout).await.ok()?.ok()?.index);
    }
    if is_mutated(Mutation::StaleRead) {
        return Some(0);
    }
    let (read, _) = context.raft.get_read_log_id(ReadPolicy::ReadIndex).await.ok()?;
    Some(read.log_id().index)
}
