//! The configuration of a node: a TOML file, which is fully validated before anything is opened.

mod check;
mod joined_node;
mod load;
mod outbound;

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

pub use check::ConfigError;
pub use joined_node::JoinedNode;
use model::{name::NodeId, time::Span, timing};
pub use outbound::OutboundConfig;
use provider_sdk::http::guard::IpNetwork;
use serde::Deserialize;

const SECONDS_PER_HOUR: f64 = 3_600.0;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// The node's id, which is unique in the cluster and never reused. `REVOLVE_NODE` overrides it. If 0, the cluster
    /// assigns one; see [`NodeConfig::join`].
    #[serde(default)]
    pub node: u64,
    /// The directory for the log and the state. `REVOLVE_DATA` overrides it.
    pub data: PathBuf,
    /// Must have mode 0600 and contain the same key on every node. If unset, the key is read from `REVOLVE_ROOT_KEY`.
    pub root_key_file: Option<PathBuf>,
    /// The root key that will replace the current one. Defaults to `root_key_file` with the suffix `.next`. The file
    /// may be missing, in which case the key is read from `REVOLVE_NEXT_ROOT_KEY` if that is set.
    pub next_root_key_file: Option<PathBuf>,
    /// The first admin token, which `revolve server init` creates. The file may be removed once the cluster has a
    /// token.
    pub bootstrap_token_file: Option<PathBuf>,
    /// The directory of executables that targets of kind `exec` may run. If unset, this node runs none.
    pub exec_folder: Option<PathBuf>,
    /// The directory of your own recipes. It must have the same content on every node.
    pub recipes: Option<PathBuf>,
    /// The files or directories that stores may use to log in (`jwt_file`, `kubeconfig`). If unset, any file that the
    /// node can read is allowed.
    pub store_files: Option<Vec<PathBuf>>,
    /// The dashboard's URL, for links in notifications. Defaults to `/ui` at the advertised address.
    pub dashboard_url: Option<String>,
    pub listen: ListenConfig,
    /// The peer address (`host:port`) of every node, including this one, by node id.
    #[serde(default)]
    pub peers: BTreeMap<String, String>,
    #[serde(default)]
    pub join: JoinConfig,
    /// A certificate for the client port, in place of the one that the node issues itself.
    pub tls: Option<TlsFilesConfig>,
    #[serde(default)]
    pub certificates: CertificatesConfig,
    #[serde(default)]
    pub keys: KeysConfig,
    #[serde(default)]
    pub history: archive::HistoryConfig,
    #[serde(default)]
    pub rejoin: RejoinConfig,
    #[serde(default)]
    pub timing: TimingConfig,
    #[serde(default)]
    pub limits: LimitsConfig,
    #[serde(default)]
    pub webhooks: WebhooksConfig,
    #[serde(default)]
    pub outbound: OutboundConfig,
    #[serde(default)]
    pub leaks: LeaksConfig,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenConfig {
    pub client: SocketAddr,
    pub peer: SocketAddr,
    /// The advertised address (`host:port`) of the client port. Defaults to the listen address. `REVOLVE_ADVERTISE`
    /// overrides it.
    pub advertise: Option<String>,
    #[serde(default)]
    pub client_tls: ClientTls,
    /// The advertised address (`host:port`) of the peer port, for a node that joins automatically. Defaults to the
    /// listen address. `REVOLVE_ADVERTISE_PEER` overrides it.
    pub advertise_peer: Option<String>,
}

/// How this node joins a cluster, and how others join through it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct JoinConfig {
    /// The client ports (`host:port`) from which a node without an id requests one at its first start.
    pub servers: Vec<String>,
    /// The join token for that request. Without one, the node proves only that it holds the root key.
    pub token_file: Option<PathBuf>,
    /// The CA certificate (PEM) of servers that use custom certificates. By default the CA is derived from the root
    /// key.
    pub ca_file: Option<PathBuf>,
    /// What new nodes must prove to this one.
    pub admit: AdmissionPolicy,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum AdmissionPolicy {
    /// A join token and the root key.
    #[default]
    Token,
    /// Only the root key, for nodes that an orchestrator starts.
    RootKey,
}

/// Which side must present a certificate on the client port. Calls always need a token as well.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum ClientTls {
    /// The server and the client.
    #[default]
    Mutual,
    Server,
    /// Plain text, which is allowed only on loopback.
    Off,
}

/// The certificates that the node issues itself.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CertificatesConfig {
    /// May be a fraction. Certificates are renewed when a third of it is left.
    pub lifetime_hours: f64,
    /// Additional host names and IP addresses under which clients reach this node.
    pub names: Vec<String>,
}

impl Default for CertificatesConfig {
    fn default() -> Self {
        Self { lifetime_hours: 720.0, names: Vec::new() }
    }
}

impl CertificatesConfig {
    #[must_use]
    pub fn lifetime(&self) -> Duration {
        Duration::try_from_secs_f64(self.lifetime_hours * SECONDS_PER_HOUR).unwrap_or_default()
    }
}

/// The periodic work on keys. Both values may be fractions, and 0 turns the work off.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct KeysConfig {
    /// The age at which the leader replaces the data key.
    pub rotate_data_key_days: f64,
    /// How often the node checks that it could still unwrap its root key.
    pub check_root_key_hours: f64,
}

impl Default for KeysConfig {
    fn default() -> Self {
        Self { rotate_data_key_days: 90.0, check_root_key_hours: 1.0 }
    }
}

impl KeysConfig {
    #[must_use]
    pub fn data_key_lifetime(self) -> Option<Duration> {
        positive_hours(self.rotate_data_key_days * 24.0)
    }

    #[must_use]
    pub fn root_key_check_interval(self) -> Option<Duration> {
        positive_hours(self.check_root_key_hours)
    }
}

fn positive_hours(hours: f64) -> Option<Duration> {
    Duration::try_from_secs_f64(hours * SECONDS_PER_HOUR).ok().filter(|duration| !duration.is_zero())
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFilesConfig {
    /// The certificate chain, as PEM.
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
}

/// How a node rejoins after its data directory was wiped, restored or damaged. It always rejoins as a learner.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum RejoinConfig {
    #[default]
    Automatic,
    /// Only when it is started with `--rejoin`.
    Manual,
}

impl From<RejoinConfig> for cluster::RejoinPolicy {
    fn from(rejoin: RejoinConfig) -> Self {
        match rejoin {
            RejoinConfig::Automatic => Self::Automatic,
            RejoinConfig::Manual => Self::Manual,
        }
    }
}

/// Must be the same on all nodes.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TimingConfig {
    pub heartbeat_ms: u64,
    /// A follower campaigns when the leader was silent for between `election_min_ms` + `election_max_ms` and twice
    /// `election_max_ms`.
    pub election_min_ms: u64,
    pub election_max_ms: u64,
}

impl Default for TimingConfig {
    fn default() -> Self {
        let defaults = cluster::RaftTiming::default();
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        Self {
            heartbeat_ms: ms(defaults.heartbeat),
            election_min_ms: ms(defaults.election_min),
            election_max_ms: ms(defaults.election_max),
        }
    }
}

impl From<TimingConfig> for cluster::RaftTiming {
    fn from(timing: TimingConfig) -> Self {
        Self {
            heartbeat: Duration::from_millis(timing.heartbeat_ms),
            election_min: Duration::from_millis(timing.election_min_ms),
            election_max: Duration::from_millis(timing.election_max_ms),
        }
    }
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsConfig {
    /// Shortest interval of a schedule.
    pub schedule_floor_ms: u64,
    /// Maximum number of steps that this node performs concurrently.
    pub concurrent_steps: usize,
    /// The log is compacted into a snapshot after this many entries.
    pub snapshot_every_entries: u64,
    /// Entries that stay in the log after compaction, for nodes that were briefly unreachable.
    pub kept_entries: u64,
    /// How often the leader queries each target for its sessions, logins and privileges.
    pub watch_every_ms: u64,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        let defaults = cluster::LogRetention::default();
        Self {
            schedule_floor_ms: timing::PERIOD_FLOOR.0,
            concurrent_steps: 64,
            snapshot_every_entries: defaults.snapshot_every,
            kept_entries: defaults.kept_entries,
            watch_every_ms: 30_000,
        }
    }
}

impl From<LimitsConfig> for cluster::LogRetention {
    fn from(limits: LimitsConfig) -> Self {
        Self {
            snapshot_every: limits.snapshot_every_entries,
            kept_entries: limits.kept_entries,
            ..Self::default()
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WebhooksConfig {
    /// Networks that webhooks may be in, in addition to public addresses. Must be the same on all nodes, because any of
    /// them may become the leader.
    pub allow: Vec<IpNetwork>,
}

/// The endpoints at which GitHub and GitLab report leaked secrets.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LeaksConfig {
    /// Where GitHub publishes the keys that sign its reports. If unset, this node accepts no report from GitHub.
    pub github_keys_url: Option<String>,
    /// The ids of GitLab's secret detection rules whose findings it should send, in addition to the built-in ones.
    pub gitlab_rules: Vec<String>,
}

impl NodeConfig {
    /// This node's id: configured, or given by the cluster when the node joined or was restored.
    pub(crate) fn node_id(&self) -> Option<NodeId> {
        let joined =
            JoinedNode::read(&self.data).ok().flatten().filter(|joined| joined.applies_to(self.node));
        Some(NodeId(joined.map_or(self.node, |joined| joined.node))).filter(|id| id.0 > 0)
    }

    /// The address at which other nodes reach this one.
    #[must_use]
    pub fn own_peer_address(&self) -> String {
        let configured = self.peers.get(&self.node.to_string()).or(self.listen.advertise_peer.as_ref());
        configured.cloned().unwrap_or_else(|| self.listen.peer.to_string())
    }

    pub fn peer_addresses(&self) -> Result<BTreeMap<NodeId, String>, ConfigError> {
        self.peers
            .iter()
            .map(|(number, address)| {
                let id = number.parse().map_err(|_| ConfigError::InvalidPeerId(number.clone()))?;
                Ok((NodeId(id), address.clone()))
            })
            .collect()
    }

    /// Returns an explicit list of the settings that are safe to export. For key and token files it shows only whether
    /// they are set.
    #[must_use]
    pub fn without_secrets(&self) -> serde_json::Value {
        let Self { node, data, root_key_file, bootstrap_token_file, listen, peers, tls, .. } = self;
        let (rejoin, timing, limits) = (self.rejoin, self.timing, self.limits);
        serde_json::json!({
            "node": node,
            "data": data,
            "rootKeyFile": root_key_file.is_some(),
            "bootstrapTokenFile": bootstrap_token_file.is_some(),
            "listen": { "client": listen.client, "peer": listen.peer, "advertise": listen.advertise },
            "peers": peers,
            "tls": tls.is_some(),
            "rejoin": if rejoin == RejoinConfig::Automatic { "automatic" } else { "manual" },
            "timing": {
                "heartbeatMs": timing.heartbeat_ms,
                "electionMinMs": timing.election_min_ms,
                "electionMaxMs": timing.election_max_ms,
            },
            "limits": {
                "scheduleFloorMs": limits.schedule_floor_ms,
                "concurrentSteps": limits.concurrent_steps,
                "watchEveryMs": limits.watch_every_ms,
                "snapshotEveryEntries": limits.snapshot_every_entries,
                "keptEntries": limits.kept_entries,
            },
            "webhooks": { "allow": self.webhooks.allow.iter().map(ToString::to_string).collect::<Vec<_>>() },
            "leaks": { "githubKeysUrl": self.leaks.github_keys_url.is_some(), "gitlabRules": self.leaks.gitlab_rules },
            "outbound": {
                "proxy": self.outbound.proxy,
                "proxyPasswordFile": self.outbound.proxy_password_file.is_some(),
                "proxyResolvesNames": self.outbound.proxy_resolves_names,
                "noProxy": self.outbound.no_proxy,
                "caFile": self.outbound.ca_file,
            },
        })
    }

    #[must_use]
    pub const fn schedule_floor(&self) -> Span {
        Span(self.limits.schedule_floor_ms)
    }
}

#[cfg(test)]
mod tests;
