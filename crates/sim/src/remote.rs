//! Remote workers in the target's network. Calls and answers pass through the product's own encoding; the connection is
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
/// How much longer than [`SILENCE_TIMEOUT`] a node waits before it calls a change lost.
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
    chance: SeededRng,
}

/// The relay of one attempt.
pub(crate) struct SimRelay {
    pub(crate) workers: Workers,
    pub(crate) tools: SimTools,
}

impl Workers {
    pub(crate) fn new(chance: SeededRng, checker: Checker) -> Self {
        let connections = (0..WORKERS).map(|_| CancellationToken::new()).collect();
        Self { pool: Arc::new(Mutex::new(Pool { connections, chance })), checker }
    }

    pub(crate) fn is_connected(&self, place: usize) -> bool {
        !lock(&self.pool).connections[place].is_cancelled()
    }

    /// Disconnects a worker, which connects again after `away`.
    pub(crate) fn disconnect(&self, place: usize, away: Duration) {
        let pool = Arc::clone(&self.pool);
        let connection = lock(&pool).connections[place].clone();
        connection.cancel();
        time::spawn(async move {
            time::sleep(away).await;
            lock(&pool).connections[place] = CancellationToken::new();
        });
    }

    /// Returns a connected worker, its message latency, and how long it keeps working after a disconnect.
    fn choose(&self) -> Option<(CancellationToken, Duration, Duration)> {
        let Pool { connections, chance } = &mut *lock(&self.pool);
        let connected: Vec<_> = connections.iter().filter(|it| !it.is_cancelled()).collect();
        let connection = (*chance.one_of(&connected)?).clone();
        let goes_on =
            if chance.permille(500) { Duration::ZERO } else { chance.millis(1..=4_000).min(SILENCE_TIMEOUT) };
        Some((connection, chance.millis(1..=60), goes_on))
    }
}

impl SimRelay {
    /// `None` when the worker was lost with the call.
    async fn try_one(&self, call: &Payload, changes: bool) -> Result<Option<Payload>, Fault> {
        let (connection, way, goes_on) =
            self.workers.choose().ok_or_else(|| Fault::unreachable("no worker is connected"))?;
        let mut work = pin!(async {
            time::sleep(way).await;
            let answered = handle_call(call, &self.tools).await;
            time::sleep(way).await;
            answered
        });
        if let Some(answered) = connection.run_until_cancelled(&mut work).await {
            self.workers.checker.count_situation("worker-answers");
            return Ok(Some(answered));
        }
        self.workers.checker.count_situation("worker-lost-in-a-call");
        if changes {
            let given_up = time::elapsed() + SILENCE_TIMEOUT + MARGIN;
            // Its response is lost.
            drop(time::with_timeout(goes_on, work).await);
            time::sleep(given_up.saturating_sub(time::elapsed())).await;
        }
        Ok(None)
    }
}

#[async_trait]
impl Relay for SimRelay {
    async fn call(&self, _: &NetworkName, call: Payload, changes: bool) -> Result<Payload, Fault> {
        for _ in 0..if changes { 1 } else { 2 } {
            if let Some(answered) = self.try_one(&call, changes).await? {
                return Ok(answered);
            }
        }
        Err(Fault::response_lost("the worker was lost"))
    }
}
