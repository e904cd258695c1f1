//! A client connection to one node, with the same measured operations for both systems.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use client::v1::{self, resource::Kind};
use etcd_client::{ConnectOptions, Txn, TxnOp};
use prost::Message;
use secrecy::SecretString;

/// Bytes of payload in one record.
pub const PAYLOAD_BYTES: usize = 256;
/// The request timeout, far above what a healthy cluster needs.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Loaded schedules are due after about this long, so that no rotation starts during a measurement.
const PERIOD: Duration = Duration::from_secs(365 * 24 * 3_600);
const IDENTITY: &str = "bench-owner";
const TARGET: &str = "bench-target";

/// A connection to one node.
#[derive(Clone)]
pub enum Connection {
    /// A connection to a Revolve node.
    Revolve(client::Client),
    /// A connection to an etcd node.
    Etcd(Box<etcd_client::Client>),
}

/// The Raft status of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Whether it is the leader.
    pub leads: bool,
    /// Whether it knows a leader.
    pub led: bool,
    /// The last entry that it has applied.
    pub applied: u64,
}

impl Connection {
    /// Creates a client for a Revolve node. It connects on the first call.
    pub fn revolve(address: &str, token: &SecretString) -> Result<Self> {
        let mut options = client::Options::new([address]).token(token.clone());
        options.timeout = TIMEOUT;
        Ok(Self::Revolve(client::Client::connect(options)?))
    }

    /// Creates a client for an etcd node. It connects on the first call.
    pub async fn etcd(address: &str) -> Result<Self> {
        let options = ConnectOptions::new().with_timeout(TIMEOUT);
        Ok(Self::Etcd(Box::new(etcd_client::Client::connect([address], Some(options)).await?)))
    }

    /// Writes one record, committed by a quorum when this returns.
    pub async fn put(&mut self, key: String, payload: String) -> Result<()> {
        match self {
            Self::Revolve(client) => {
                let resources = vec![identity(key, payload)];
                // Like etcd's `Put`, the response omits the previous value.
                let request = v1::ApplyRequest { resources, brief: true, ..Default::default() };
                client.apply(request).await?;
            }
            Self::Etcd(client) => {
                client.put(key, payload, None).await?;
            }
        }
        Ok(())
    }

    /// Writes many records with as few calls as the system allows; returns the bytes of data they hold.
    pub async fn put_many(&mut self, records: Vec<(String, String)>) -> Result<u64> {
        match self {
            Self::Revolve(client) => {
                let resources: Vec<_> =
                    records.into_iter().map(|(key, payload)| identity(key, payload)).collect();
                apply(client, resources).await
            }
            Self::Etcd(client) => {
                let bytes = records.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
                let puts =
                    records.into_iter().map(|(key, value)| TxnOp::put(key, value, None)).collect::<Vec<_>>();
                client.txn(Txn::new().and_then(puts)).await?;
                Ok(bytes.try_into()?)
            }
        }
    }

    /// Creates the resources that [`Self::load_pairs`] needs.
    pub async fn prepare_pairs(&mut self) -> Result<()> {
        if let Self::Revolve(client) = self {
            let params = [("host", "127.0.0.1"), ("port", "1")];
            let target = v1::Target {
                name: TARGET.into(),
                provider: "demo".into(),
                params: params.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
                admin_password: "unused".into(),
                ..Default::default()
            };
            let target = v1::Resource { kind: Some(Kind::Target(target)) };
            apply(client, vec![identity(IDENTITY.into(), "owns what is loaded".into()), target]).await?;
        }
        Ok(())
    }

    /// Loads a pair of records for each number: a credential and its schedule in Revolve, or two keys in etcd. Returns the size
    /// of their data in bytes.
    pub async fn load_pairs(&mut self, numbers: std::ops::Range<u64>) -> Result<u64> {
        match self {
            Self::Revolve(client) => {
                let phase_ms = phase_ms()?;
                apply(client, numbers.flat_map(|number| scheduled(number, phase_ms)).collect()).await
            }
            Self::Etcd(_) => {
                let names = numbers.flat_map(|number| [format!("c-{number}"), format!("s-{number}")]);
                self.put_many(names.map(|name| (name, "x".repeat(PAYLOAD_BYTES))).collect()).await
            }
        }
    }

    /// Reads the status from Revolve, or one key from etcd, which has no equivalent. Both reads are linearizable.
    pub async fn look(&mut self) -> Result<()> {
        match self {
            Self::Revolve(client) => {
                client.get_status(v1::GetStatusRequest {}).await?;
            }
            Self::Etcd(client) => {
                client.get("c-0", None).await?;
            }
        }
        Ok(())
    }

    /// Returns the node's Raft status.
    pub async fn standing(&mut self) -> Result<Standing> {
        match self {
            Self::Revolve(client) => {
                let answer = client.get_cluster(v1::GetClusterRequest {}).await?;
                let led = answer.leader != 0;
                Ok(Standing { leads: led && answer.leader == answer.node, led, applied: answer.applied })
            }
            Self::Etcd(client) => {
                let answer = client.status().await?;
                let own = answer.header().context("etcd leaves its header out")?.member_id();
                let led = answer.leader() != 0;
                Ok(Standing { leads: answer.leader() == own, led, applied: answer.raft_applied_index() })
            }
        }
    }
}

async fn apply(client: &client::Client, resources: Vec<v1::Resource>) -> Result<u64> {
    let bytes: usize = resources.iter().map(Message::encoded_len).sum();
    client.apply(v1::ApplyRequest { resources, brief: true, ..Default::default() }).await?;
    Ok(bytes.try_into()?)
}

fn identity(name: String, purpose: String) -> v1::Resource {
    let identity = v1::Identity {
        name,
        owner: "bench".into(),
        purpose,
        workload: "bench".into(),
        environment: "bench".into(),
        review_by_ms: 4_102_444_800_000,
        ..Default::default()
    };
    v1::Resource { kind: Some(Kind::Identity(identity)) }
}

fn scheduled(number: u64, phase_ms: u64) -> [v1::Resource; 2] {
    let credential = v1::Credential {
        name: format!("c-{number}"),
        identity: IDENTITY.into(),
        target: TARGET.into(),
        strategy: "overlapping".into(),
        usernames: vec![format!("user_{number}")],
        ..Default::default()
    };
    let schedule = v1::Schedule {
        name: format!("s-{number}"),
        credential: format!("c-{number}"),
        timing: Some(v1::Timing { every_ms: millis(PERIOD), phase_ms, ..Default::default() }),
        ..Default::default()
    };
    [Kind::Credential(credential), Kind::Schedule(schedule)].map(|kind| v1::Resource { kind: Some(kind) })
}

/// An interval fires at multiples of its length since 1970. This phase puts the next run almost a whole period ahead.
fn phase_ms() -> Result<u64> {
    let now = millis(SystemTime::now().duration_since(UNIX_EPOCH)?);
    Ok((now % millis(PERIOD)).saturating_sub(1))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("centuries fit into 64 bits of milliseconds")
}
