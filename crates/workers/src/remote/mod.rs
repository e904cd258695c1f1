//! Targets in private networks. The node runs their steps as usual, but a remote worker executes each
//! [`Provider`](provider_sdk::Provider) call for it. Intents, fencing numbers, data keys and stores stay on the node,
//! and a worker sees only the secrets of the current call.
//!
//! A worker must stop acting once the node has given up on it, and its wall clock cannot be trusted. Its heartbeats
//! therefore carry its monotonic clock, and the node expresses every deadline in that clock. A call is cancelled at the
//! deadline of its step, or [`SILENCE_TIMEOUT`] after the last heartbeat that the node confirmed. The node waits longer than
//! that before it reports a write as lost.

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
pub use call::handle_call;
pub(crate) use call::{is_unknown_call, none_if_unknown};
use model::name::NetworkName;
pub use networks::WorkerRegistry;
pub use provider::RemoteTools;
use provider_sdk::Fault;
pub use worker::serve_node;
use zeroize::Zeroizing;

/// How long either side continues without a message from the other.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(4);
/// The capacity of the send queue in each direction.
pub const QUEUE_CAPACITY: usize = 512;
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Carries calls to the workers of a network. The simulation has its own.
#[async_trait]
pub trait Relay: Send + Sync {
    /// Sends the call to one worker. A call that changes the target fails only once no worker can still be executing
    /// it.
    async fn call(
        &self,
        network: &NetworkName,
        call: Payload,
        changes_target: bool,
    ) -> Result<Payload, Fault>;
}

/// A call or its response, as JSON. It may hold secrets.
#[derive(Clone)]
pub struct Payload(Zeroizing<Vec<u8>>);

/// Times are milliseconds by the worker's clock.
#[derive(Debug)]
pub enum ToWorker {
    /// Confirms a heartbeat.
    HeartbeatAck {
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
    Response { id: u64, payload: Payload },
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
