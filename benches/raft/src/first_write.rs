//! Measures the time until the first committed write, as precisely as a client can.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::connection::Connection;
use crate::load;

/// The interval between writes to each node, which is also the resolution of the result.
const EVERY: Duration = Duration::from_millis(20);
/// A write is abandoned after this long without a response. Later writes are in flight by then.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(1);

/// Returns the time from `start` until a write sent after this call is acknowledged. Writes go to all of these nodes at a steady
/// rate without waiting for responses, so that the timing of requests favours neither system.
pub async fn since(start: Instant, connections: &[Connection], within: Duration) -> Result<Duration> {
    let mut pace = tokio::time::interval(EVERY);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut attempts = JoinSet::new();
    let mut last = None;
    loop {
        tokio::select! {
            _ = pace.tick() => for connection in connections {
                attempts.spawn(attempt(connection.clone()));
            },
            Some(ended) = attempts.join_next() => match ended? {
                Ok(()) => return Ok(start.elapsed()),
                Err(error) => last = Some(error),
            },
        }
        if start.elapsed() > within {
            bail!("no write was committed within {within:?}; last: {last:?}");
        }
    }
}

async fn attempt(mut connection: Connection) -> Result<()> {
    let (key, _, payload) = load::record(1);
    tokio::time::timeout(GIVEN_UP_AFTER, connection.put(key, payload)).await?
}
