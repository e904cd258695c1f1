//! Remote workers in the target's network. Calls and responses pass through the product's own encoding; the connection is
//! simulated, and workers die, freeze and come back.

use std::{
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use cluster::sim::time;
use model::name::NetworkName;
use provider_sdk::Fault;
use tokio_util::sync::CancellationToken;
use workers::remote::{Payload, Relay, SILENCE_TIMEOUT, handle_call};

use crate::check::Checker;
use crate::provider::SimTools;
use crate::rng::SeededRng;
use crate::trace::lock;

pub(crate) const WORKERS: u64 = 2;
/// How much longer than [`SILENCE_TIMEOUT`] a node waits before it considers a change lost.
const MARGIN: Duration = Duration::from_millis(500);

/// A shared handle to the network's workers.
#[derive(Clone)]
pub(crate) struct Workers {
    pool: Arc<Mutex<Pool>>,
    checker: Checker,
}

struct Pool {
    /// Each worker's connection. Cancelling the token disconnects it.
    connections: Vec<CancellationToken>,
    rng: SeededRng,
}

/// The relay of one attempt.
pub(crate) struct SimRelay {
    pub(crate) workers: Workers,
    pub(crate) tools: SimTools,
}

impl Workers {
    pub(crate) fn new(rng: SeededRng, checker: Checker) -> Self {
        let connections = (0..WORKERS).map(|_| CancellationToken::new()).collect();
        Self { pool: Arc::new(Mutex::new(Pool { connections, rng })), checker }
    }

    pub(crate) fn is_connected(&self, worker_index: usize) -> bool {
        !lock(&self.pool).connections[worker_index].is_cancelled()
    }

    /// Disconnects a worker, which connects again after `downtime`.
    pub(crate) fn disconnect(&self, worker_index: usize, downtime: Duration) {
        let pool = Arc::clone(&self.pool);
        let connection = lock(&pool).connections[worker_index].clone();
        connection.cancel();
        time::spawn(async move {
            time::sleep(downtime).await;
            lock(&pool).connections[worker_index] = CancellationToken::new();
        });
    }

    /// Returns a connected worker, its message latency, and how long it keeps working after a disconnect.
    fn choose(&self) -> Option<(CancellationToken, Duration, Duration)> {
        let Pool { connections, rng } = &mut *lock(&self.pool);
        let connected: Vec<_> = connections.iter().filter(|connection| !connection.is_cancelled()).collect();
        let connection = (*rng.one_of(&connected)?).clone();
        let keeps_working_for =
            if rng.permille(500) { Duration::ZERO } else { rng.millis(1..=4_000).min(SILENCE_TIMEOUT) };
        Some((connection, rng.millis(1..=60), keeps_working_for))
    }
}

impl SimRelay {
    /// `None` when the worker was lost with the call.
    async fn try_call(&self, call: &Payload, is_mutation: bool) -> Result<Option<Payload>, Fault> {
        let (connection, latency, keeps_working_for) =
            self.workers.choose().ok_or_else(|| Fault::unreachable("no worker is connected"))?;
        let mut work = pin!(async {
            time::sleep(latency).await;
            let response = handle_call(call, &self.tools).await;
            time::sleep(latency).await;
            response
        });
        if let Some(response) = connection.run_until_cancelled(&mut work).await {
            self.workers.checker.count_situation("worker-answers");
            return Ok(Some(response));
        }
        self.workers.checker.count_situation("worker-lost-in-a-call");
        if is_mutation {
            let give_up_at = time::elapsed() + SILENCE_TIMEOUT + MARGIN;
            // Its response is lost.
            drop(time::with_timeout(keeps_working_for, work).await);
            time::sleep(give_up_at.saturating_sub(time::elapsed())).await;
        }
        Ok(None)
    }
}

#[async_trait]
impl Relay for SimRelay {
    async fn call(&self, _: &NetworkName, call: Payload, is_mutation: bool) -> Result<Payload, Fault> {
        for _ in 0..if is_mutation { 1 } else { 2 } {
            if let Some(response) = self.try_call(&call, is_mutation).await? {
                return Ok(response);
            }
        }
        Err(Fault::response_lost("the worker was lost"))
    }
}
