//! A handle for cancelling or terminating a caller's connection. It stays valid when the upstream connection is
//! replaced.

use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;

use super::{lock, upstream::QueryCanceller};
use crate::Caller;

/// How many process ids identify a connection: the one from its login, and those of its latest upstreams.
const MAX_PROCESS_IDS: usize = 32;

pub(super) struct BackendHandle {
    caller: Arc<Caller>,
    terminated: CancellationToken,
    upstream: Mutex<CurrentUpstream>,
}

struct CurrentUpstream {
    canceller: QueryCanceller,
    /// The process ids of earlier upstreams, which the caller may have seen. Oldest first.
    former_ids: Vec<i32>,
    is_moving: bool,
    is_cancelled: bool,
}

impl BackendHandle {
    pub fn new(caller: Arc<Caller>, canceller: QueryCanceller) -> Self {
        let upstream =
            CurrentUpstream { canceller, former_ids: Vec::new(), is_moving: false, is_cancelled: false };
        Self { caller, terminated: CancellationToken::new(), upstream: Mutex::new(upstream) }
    }

    pub fn process_id(&self) -> i32 {
        process_id_of(&lock(&self.upstream).canceller)
    }

    /// Whether `process_id` identifies this connection for `caller`. A task can only address its own connections.
    pub fn is_known_as(&self, process_id: i32, caller: &Caller) -> bool {
        let upstream = lock(&self.upstream);
        (process_id_of(&upstream.canceller) == process_id || upstream.former_ids.contains(&process_id))
            && (&self.caller.identity, &self.caller.task) == (&caller.identity, &caller.task)
    }

    /// Whether the process id is that of an earlier upstream, which the caller may still use.
    pub fn had_process_id(&self, process_id: i32) -> bool {
        let upstream = lock(&self.upstream);
        // Some proxies give all connections the same process id.
        upstream.former_ids.contains(&process_id) && process_id_of(&upstream.canceller) != process_id
    }

    pub fn set_upstream(&self, canceller: QueryCanceller) {
        let mut upstream = lock(&self.upstream);
        let former = process_id_of(&std::mem::replace(&mut upstream.canceller, canceller));
        upstream.former_ids.push(former);
        if upstream.former_ids.len() == MAX_PROCESS_IDS {
            upstream.former_ids.remove(1);
        }
    }

    /// Holds back cancel requests until [`Self::end_move`], because the upstream only runs the gate's own statements
    /// during a move.
    pub fn begin_move(&self) {
        lock(&self.upstream).is_moving = true;
    }

    /// Returns whether a cancel request arrived during the move.
    pub fn end_move(&self) -> bool {
        let mut upstream = lock(&self.upstream);
        upstream.is_moving = false;
        std::mem::take(&mut upstream.is_cancelled)
    }

    pub async fn cancel(&self) {
        let canceller = {
            let mut upstream = lock(&self.upstream);
            if upstream.is_moving {
                upstream.is_cancelled = true;
                return;
            }
            upstream.canceller.clone()
        };
        canceller.cancel().await;
    }

    pub fn terminate(&self) {
        self.terminated.cancel();
    }

    pub fn terminated(&self) -> impl Future<Output = ()> + use<> {
        self.terminated.clone().cancelled_owned()
    }
}

pub(super) fn process_id_of(canceller: &QueryCanceller) -> i32 {
    i32::from_be_bytes(canceller.key.first_chunk().copied().unwrap_or_default())
}
