//! Targets in private networks. The node performs their steps as any other, and a remote worker makes each call of the
//! [`Provider`](provider_sdk::Provider) in its place. So intents, fencing numbers, data keys and stores stay at the node, and a worker
//! sees only the secrets of the call at hand.
//!
//! A worker that was given up must not act any more, and its clock may show any time. So its heartbeats carry its own monotonic clock,
//! and the node states every limit by that clock. A call ends at the deadline of its step, or [`SILENCE`] after the last heartbeat that
//! the node has confirmed. The node waits longer than that before it calls a change lost.

mod call;
mod networks;
mod operations;
mod provider;
#[cfg(test)]
mod tests;
mod wire;
mod worker;

use std::{fmt, time::Duration};

use async_trait::async_trait;
pub use call::answer;
use model::name::NetworkName;
pub use networks::Networks;
pub use provider::RemoteTools;
use provider_sdk::Fault;
pub use worker::serve_node;
use zeroize::Zeroizing;

/// How long either side goes on without a word from the other.
pub const SILENCE: Duration = Duration::from_secs(4);
/// Most messages that wait to be sent, in either direction.
pub const QUEUE: usize = 512;
const HEARTBEAT: Duration = Duration::from_millis(500);

/// Carries calls to the workers of a network. The simulation has its own.
#[async_trait]
pub trait Relay: Send + Sync {
    /// Has one worker [`answer`] the call. A call that `changes` the target fails only when no worker can go on with it.
    async fn call(&self, network: &NetworkName, call: Payload, changes: bool) -> Result<Payload, Fault>;
}

/// A call or its answer, as JSON. It may hold secrets.
#[derive(Clone)]
pub struct Payload(Zeroizing<Vec<u8>>);

/// Times are milliseconds by the worker's clock.
#[derive(Debug)]
pub enum ToWorker {
    /// Confirms a heartbeat.
    Heard {
        clock_ms: u64,
    },
    Call {
        id: u64,
        deadline_ms: u64,
        payload: Payload,
    },
}

#[derive(Debug)]
pub enum ToNode {
    Heartbeat { clock_ms: u64 },
    Answer { id: u64, payload: Payload },
}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl From<Payload> for Vec<u8> {
    fn from(mut payload: Payload) -> Self {
        std::mem::take(&mut *payload.0)
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
