//! One client of one register.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use revolve_client::{Client, Error, v1};
use tokio::time::Instant;

use super::Shared;
use crate::linear::{Effect, Operation, Value};

/// How long a node is avoided after a failed request, in milliseconds, so that most requests have a chance to succeed.
const AVOID_MS: std::ops::Range<u64> = 200..1_500;
/// The percentages of writes and removals. The remaining requests are reads.
const WRITE_PERCENT: u32 = 20;
const REMOVAL_PERCENT: u32 = 5;
/// The size of each client's range of values.
const VALUES_PER_CLIENT: Value = 1 << 32;

/// A client of one register. It sends one request at a time, each to a random node.
pub(super) struct Caller {
    shared: Arc<Shared>,
    register: String,
    client: usize,
    random: StdRng,
    next_value: Value,
    avoided: BTreeMap<u64, Instant>,
}

impl Caller {
    pub(super) fn new(shared: &Arc<Shared>, register: &str, client: usize, random: StdRng) -> Self {
        let next_value = client as Value * VALUES_PER_CLIENT;
        let (shared, register) = (Arc::clone(shared), register.to_owned());
        Self { shared, register, client, random, next_value, avoided: BTreeMap::new() }
    }

    /// Performs a random operation.
    pub(super) async fn call(&mut self) -> Operation {
        match self.random.random_range(0..100) {
            draw if draw < WRITE_PERCENT => self.write().await,
            draw if draw < WRITE_PERCENT + REMOVAL_PERCENT => self.remove().await,
            _ => self.read().await,
        }
    }

    /// Writes a value that was never written before.
    pub(super) async fn write(&mut self) -> Operation {
        let value = self.next_value;
        self.next_value += 1;
        let request =
            v1::ApplyRequest { resources: vec![identity(&self.register, value)], ..Default::default() };
        self.timed(|client| async move {
            match client.apply(request).await {
                Ok(_) => (Effect::Wrote(value), None),
                Err(error) if had_no_effect(&error) => (Effect::NotWritten(value), Some(error)),
                Err(error) => (Effect::MayHaveWritten(value), Some(error)),
            }
        })
        .await
    }

    pub(super) async fn read(&mut self) -> Operation {
        let request = v1::GetResourceRequest { kind: KIND, name: self.register.clone() };
        self.timed(|client| async move {
            match client.get_resource(request).await {
                Ok(response) => (Effect::Read(Some(value(response))), None),
                Err(error) if is_unknown_identity(&error) => (Effect::Read(None), None),
                Err(error) => (Effect::NotRead, Some(error)),
            }
        })
        .await
    }

    async fn remove(&mut self) -> Operation {
        let request = v1::RemoveResourceRequest { kind: KIND, name: self.register.clone() };
        self.timed(|client| async move {
            match client.remove_resource(request).await {
                Ok(_) => (Effect::Removed, None),
                Err(error) if is_unknown_identity(&error) => (Effect::FoundNothing, None),
                Err(error) if had_no_effect(&error) => (Effect::NotRemoved, Some(error)),
                Err(error) => (Effect::MayHaveRemoved, Some(error)),
            }
        })
        .await
    }

    async fn timed<F>(&mut self, call: impl FnOnce(Client) -> F) -> Operation
    where
        F: Future<Output = (Effect, Option<Error>)>,
    {
        let node = self.choose_node().await;
        let connections = &self.shared.nodes[&node];
        let connection = connections[self.random.random_range(0..connections.len())].clone();
        let start = self.shared.now();
        let (effect, error) = call(connection).await;
        let end = self.shared.now();
        self.shared.count(effect);
        if let Some(error) = error {
            *self.shared.reasons().entry(reason(&error)).or_default() += 1;
            let pause = Duration::from_millis(self.random.random_range(AVOID_MS));
            self.avoided.insert(node, Instant::now() + pause);
        }
        Operation { client: self.client, node, start, end, effect }
    }

    /// Picks a node that is not being avoided. If all are, waits for the first to become available.
    async fn choose_node(&mut self) -> u64 {
        let now = Instant::now();
        self.avoided.retain(|_, until| *until > now);
        let nodes = self.shared.nodes.keys();
        let free: Vec<u64> = nodes.filter(|node| !self.avoided.contains_key(*node)).copied().collect();
        if !free.is_empty() {
            return free[self.random.random_range(0..free.len())];
        }
        let (node, until) =
            self.avoided.iter().min_by_key(|(_, until)| **until).expect("the cluster should have nodes");
        let node = *node;
        tokio::time::sleep_until(*until).await;
        node
    }
}

const KIND: i32 = v1::ResourceKind::Identity as i32;

fn identity(name: &str, value: Value) -> v1::Resource {
    let identity = v1::Identity {
        name: name.to_owned(),
        owner: "team-registers".into(),
        purpose: value.to_string(),
        workload: "registers".into(),
        environment: "test".into(),
        review_by_ms: 4_102_444_800_000,
        ..Default::default()
    };
    v1::Resource { kind: Some(v1::resource::Kind::Identity(identity)) }
}

fn value(response: v1::GetResourceResponse) -> Value {
    match response.resource.and_then(|resource| resource.kind) {
        Some(v1::resource::Kind::Identity(identity)) => {
            identity.purpose.parse().expect("the purpose should be a value written by the recorder")
        }
        other => panic!("expected an identity, got {other:?}"),
    }
}

fn is_unknown_identity(error: &Error) -> bool {
    matches!(error, Error::Refused(refused) if refused.code == "unknown_identity")
}

/// Whether the client library guarantees that the failed request had no effect.
fn had_no_effect(error: &Error) -> bool {
    match error {
        Error::Refused(_)
        | Error::Unauthenticated(_)
        | Error::PermissionDenied(_)
        | Error::NoLeader(_)
        | Error::Unreachable { .. }
        | Error::Certificate { .. }
        | Error::Options(_) => true,
        Error::Unknown { .. } | Error::Failed { .. } | Error::Gap { .. } => false,
    }
}

fn reason(error: &Error) -> String {
    match error {
        Error::Refused(refused)
        | Error::Unauthenticated(refused)
        | Error::PermissionDenied(refused)
        | Error::NoLeader(refused) => refused.code.clone(),
        Error::Unreachable { .. } => "unreachable".to_owned(),
        Error::Unknown { message } => message.clone(),
        Error::Failed { message } => format!("failed: {message}"),
        Error::Certificate { .. } | Error::Gap { .. } | Error::Options(_) => error.to_string(),
    }
}
