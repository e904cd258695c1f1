//! Starts and stops a node: its cluster member, its reconcilers and its client port.

use std::{sync::Arc, time::Duration};

pub use cluster::StartError;
use cluster::{Cluster, StateCheck};
use futures::future::BoxFuture;
use model::{State, command::AnnounceNode, name::NodeId};
use node::{
    auth::{authenticator::ANONYMOUS, bootstrap_token::BootstrapToken, refusals::RefusalBatcher},
    config::{ConfigError, NodeConfig},
    consensus::{Consensus as _, fence::OutdatedCopyFence},
    keys::Keyring,
    pki::client_port::ClientPortTls,
    service::{
        context::{NodeInfo, ServiceContext},
        exchange::{key_reader::KeyFetchFiles, key_refresh},
        limits::ServiceLimits,
    },
};
use provider_sdk::http::guard::AddressGuard;
use reconcile::{
    NewestTimeZones, NodeExecutor,
    backup::{BackupArchive, BackupSetting, NodeArchive},
    runtime::TokioRuntime,
};
use tokio::{sync::broadcast::error::RecvError, task::JoinHandle, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    context::{NodeContext, derive_peer_keys},
    join::assign_node_id,
    key_watch, offline_certificates,
    root_key_files::{RootKeyFiles, open_for_command},
    root_key_reload, slim_build,
};
pub use super::{
    error::ServerError,
    listeners::{NodeListeners, reserve_port},
};
use crate::{grpc, health};

/// Maximum number of connections waiting to be accepted.
const BACKLOG: u32 = 1_024;
/// How long steps in progress and open connections get to finish when the node stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for calls. It is shorter, because a call may be waiting for a step that this node will no longer start.
const CALL_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that stops waits for the archive to take the rest of the log.
const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);
const ANNOUNCE_RETRY: Duration = Duration::from_millis(200);

/// Reads the node's current root key, followed by the next one if there is one.
pub(crate) async fn read_root_keys(config: &NodeConfig) -> Result<Vec<workers::RootKey>, ServerError> {
    open_for_command(config, &RootKeyFiles::new(config).read()?).await
}

/// Reads the node's current root key, ignoring the next one.
pub async fn read_root_key(config: &NodeConfig) -> Result<workers::RootKey, ServerError> {
    let mut stored = RootKeyFiles::new(config).read()?;
    stored.truncate(1);
    Ok(open_for_command(config, &stored).await?.pop().ok_or(ConfigError::NoRootKey)?)
}

pub struct Server {
    node: Arc<NodeContext>,
    shutdown: CancellationToken,
    tasks: TaskTracker,
    calls: TaskTracker,
    /// Set if the continuous backup is on.
    backup: Option<Arc<dyn BackupArchive>>,
    client_port: JoinHandle<Result<(), ServerError>>,
}

impl Server {
    /// The node runs until [`Server::stop`] is called or `shutdown` is cancelled.
    // Boxed, so that it is compiled here and not in every binary and test that starts a node.
    pub fn start(
        config: NodeConfig,
        listeners: NodeListeners,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, Result<Self, ServerError>> {
        Box::pin(Self::start_unboxed(config, listeners, shutdown))
    }

    async fn start_unboxed(
        config: NodeConfig,
        listeners: NodeListeners,
        shutdown: CancellationToken,
    ) -> Result<Self, ServerError> {
        config.check()?;
        config.load_outbound()?.install();
        if let Some(directory) = &config.recipes {
            provider_sdk::load_recipes(directory).map_err(ServerError::Recipes)?;
        }
        let archive = archive::Archive::from_config(&config.history)?.map(Arc::new);
        // Make new files private to this user, regardless of the inherited umask.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
        let mut key_files = RootKeyFiles::new(&config);
        let stored_keys = key_files.read()?;
        let roots = root_key_reload::open_at_start(&stored_keys, &shutdown).await?;
        let current_root = roots.first().ok_or(ConfigError::NoRootKey)?;
        let config = assign_node_id(config, current_root, &shutdown).await?;
        let bootstrap_token = config.bootstrap_token_file.as_deref().map(BootstrapToken::read).transpose()?;
        let keys = Arc::new(Keyring::new(roots));
        root_key_reload::record_wrappers(&keys, &stored_keys);
        // The state is not loaded yet. In an empty one no key is retired, so this returns all of them.
        let roots = keys.root_keys(&State::default());
        let peer_keys = derive_peer_keys(&roots);
        let peer_keys: Vec<&[u8; 32]> = peer_keys.iter().map(|key| &**key).collect();
        let settings = cluster_settings(&config, &keys)?;
        // The cluster gets its own shutdown token, because services and workers still commit while they shut down.
        let cluster = Cluster::start(settings, listeners.peer, &peer_keys, CancellationToken::new()).await?;
        let time = cluster.clone();
        let clock = tls::CertificateClock::new(move || Duration::from_millis(time.now().0));
        let client_tls = ClientPortTls::new(&config, &roots, clock)?;
        client_tls.apply_revocations(&cluster.local_state());

        let (id, networks) = (NodeId(config.node), Arc::default());
        let fence = OutdatedCopyFence::default();
        let node =
            Arc::new(NodeContext { node: id, config, cluster, fence, keys, client_tls, networks, archive });
        let tasks = TaskTracker::new();
        let setting = prepare_backup(&node, &tasks, &shutdown);
        let backup =
            if let BackupSetting::On { archive, .. } = &setting { Some(Arc::clone(archive)) } else { None };
        spawn_reconcilers(&node, bootstrap_token.flatten(), setting, &tasks, &shutdown);
        tasks.spawn(key_watch::run(Arc::clone(&node), shutdown.clone()));
        tasks.spawn(root_key_reload::run(Arc::clone(&node), key_files, shutdown.clone()));
        tasks.spawn(offline_certificates::record_when_used(Arc::clone(&node), shutdown.clone()));
        tasks.spawn(announce_node(Arc::clone(&node), shutdown.clone()));
        let context = spawn_services(&node, &tasks, &shutdown);

        let (reporter, health) = tonic_health::server::health_reporter();
        tasks.spawn(health::report_health(
            node.cluster.clone(),
            node.fence.clone(),
            reporter,
            shutdown.clone(),
        ));
        let (networks, admit, calls) =
            (Arc::clone(&node.networks), node.config.join.admit, TaskTracker::new());
        let router = grpc::router(&context, node.cluster.clone(), admit, networks, health, calls.clone());
        let address = node.config.listen.client;
        let listener =
            listeners.client.listen(BACKLOG).map_err(|source| ServerError::Listen { address, source })?;
        let serving = grpc::serve(router, listener, context, DRAIN_TIMEOUT, shutdown.clone());
        let client_port = tokio::spawn(async { serving.await.map_err(ServerError::Serve) });
        tasks.close();
        Ok(Self { node, shutdown, tasks, calls, backup, client_port })
    }

    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.node.cluster
    }

    /// Reloads the root keys and the certificate files. Changes nothing if any of them is unusable.
    pub fn reload(&self) -> Result<(), ServerError> {
        let (node, state) = (&self.node, self.node.cluster.local_state());
        let stored = RootKeyFiles::new(&node.config).read()?;
        node.client_tls.check_files()?;
        // A new wrapped key is left to the task that watches the files, so that a reload never waits for a service.
        if let Some(roots) = stored.iter().map(|key| root_key_reload::open_locally(&node.keys, key)).collect()
        {
            node.keys
                .replace_root_keys(roots, &state)
                .map_err(|error| ServerError::Reload(error.to_string_with_remedy()))?;
        }
        node.client_tls.reload_files()?;
        node.apply_root_keys(&state)
    }

    /// Waits for shutdown, or fails when the node cannot continue.
    pub async fn wait_for_shutdown(&mut self) -> Result<(), ServerError> {
        tokio::select! {
            () = self.shutdown.cancelled() => Ok(()),
            reason = self.node.fence.wait_for_stop_reason() => Err(ServerError::UnusableState(reason)),
            reason = slim_build::wait_for_omitted_kind(&self.node.cluster) => Err(ServerError::UnusableState(reason)),
            reason = self.node.cluster.wait_for_fatal_error() => Err(ServerError::Fatal(reason)),
            result = &mut self.client_port => result.unwrap_or_else(|panic| Err(ServerError::Fatal(panic.to_string()))),
        }
    }

    /// Drains calls and steps, archives the rest of the log, transfers leadership, and then stops the cluster member.
    pub async fn stop(self) {
        self.shutdown.cancel();
        self.calls.close();
        let (calls, tasks) = tokio::join!(
            timeout(CALL_DRAIN_TIMEOUT, self.calls.wait()),
            timeout(DRAIN_TIMEOUT, self.tasks.wait())
        );
        if calls.is_err() {
            tracing::info!("some calls were still in progress at shutdown");
        }
        if tasks.is_err() {
            tracing::warn!("some work was still in progress at shutdown; a probe will determine its outcome");
        }
        self.upload_rest_of_log().await;
        self.node.cluster.step_down().await;
        self.client_port.abort();
        self.node.cluster.stop().await;
    }

    /// Uploads the log entries that the archive lacks. A follower leaves this to its leader, if it can still reach one.
    async fn upload_rest_of_log(&self) {
        let view = self.node.cluster.view();
        let is_responsible =
            view.is_leader || view.leader.is_none_or(|leader| !view.reachable.contains(&leader));
        let Some(archive) = self.backup.as_deref() else { return };
        if !is_responsible || !self.node.fence.is_open() {
            return;
        }
        let reason = match timeout(LAST_UPLOAD_TIMEOUT, reconcile::backup::upload_rest(archive)).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the archive did not respond in time".to_owned(),
        };
        tracing::warn!(
            reason,
            "the archive may lack the last changes: give this data directory to a restore with `--ledger`"
        );
    }
}

fn cluster_settings(
    config: &NodeConfig,
    keys: &Arc<Keyring>,
) -> Result<cluster::ClusterSettings, ConfigError> {
    let node = NodeId(config.node);
    let mut settings = cluster::ClusterSettings::new(node, config.peer_addresses()?, config.data.clone());
    settings.timing = config.timing.into();
    settings.retention = config.limits.into();
    settings.rejoin = config.rejoin.into();
    settings.certificate_lifetime = config.certificates.lifetime();
    settings.segment_bytes = config.history.segment_bytes();
    let keys = Arc::clone(keys);
    settings.state_check = StateCheck::new(move |state| {
        slim_build::check_kinds(state)?;
        keys.check_data_keys(state).map_err(|error| error.to_string_with_remedy())
    });
    Ok(settings)
}

/// With a continuous backup, the node serves nothing until its state has been compared with the archive.
fn prepare_backup(node: &NodeContext, tasks: &TaskTracker, shutdown: &CancellationToken) -> BackupSetting {
    let archive = node.archive.clone().map(|archive| {
        let (cluster, keys) = (node.cluster.clone(), Arc::clone(&node.keys));
        Arc::new(NodeArchive::new(
            node.node,
            cluster,
            archive,
            keys,
            node.fence.clone(),
            node.config.data.clone(),
        ))
    });
    match (node.config.history.backup_window(), archive) {
        (Some(window), Some(archive)) if window.0 > 0 => {
            let (checked, shutdown) = (Arc::clone(&archive), shutdown.clone());
            tasks.spawn(shutdown.run_until_cancelled_owned(async move { checked.check_at_start().await }));
            BackupSetting::On { archive, window }
        }
        (window, archive) => {
            node.fence.open();
            let archive = archive.map(|archive| archive as Arc<dyn BackupArchive>);
            window.map_or(BackupSetting::Unset, |_| BackupSetting::Off(archive))
        }
    }
}

fn spawn_reconcilers(
    node: &NodeContext,
    bootstrap_token: Option<BootstrapToken>,
    backup: BackupSetting,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) {
    let executor = NodeExecutor {
        keys: Arc::clone(&node.keys),
        tools: node.tools(),
        bootstrap_token,
        zones: NewestTimeZones::default(),
    };
    let context = reconcile::ReconcileContext {
        node: node.node,
        consensus: node.fenced_cluster(),
        executor: Arc::new(executor),
        runtime: Arc::new(TokioRuntime(node.cluster.clone())),
        concurrent_steps: node.config.limits.concurrent_steps,
    };
    tasks.spawn(reconcile::leader::run(context.clone(), shutdown.clone()));
    let key_lifetime = node.config.keys.data_key_lifetime();
    tasks.spawn(reconcile::data_keys::run(context.clone(), key_lifetime, shutdown.clone()));
    tasks.spawn(reconcile::fingerprints::run(context.clone(), shutdown.clone()));
    tasks.spawn(reconcile::provenance::run(context.clone(), node.cluster.history().audit, shutdown.clone()));
    tasks.spawn(reconcile::retention::run(context.clone(), shutdown.clone()));
    let retention =
        archive::RetentionPolicy { config: node.config.history.clone(), archive: node.archive.clone() };
    tasks.spawn(reconcile::history::run(
        context.clone(),
        node.cluster.history(),
        retention,
        shutdown.clone(),
    ));
    tasks.spawn(reconcile::backup::run(context.clone(), backup, shutdown.clone()));
    tasks.spawn(reconcile::login_checks::run(context.clone(), shutdown.clone()));
    tasks.spawn(reconcile::notifications::run(context.clone(), shutdown.clone()));
    tasks.spawn(reconcile::audit_streams::run(
        context.clone(),
        node.cluster.history().audit,
        shutdown.clone(),
    ));
    tasks.spawn(reconcile::networks::run(context.clone(), Arc::clone(&node.networks), shutdown.clone()));
    tasks.spawn(reconcile::worker::run(context, shutdown.clone()));
}

/// Creates the service context and spawns its background tasks.
fn spawn_services(
    node: &NodeContext,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) -> Arc<ServiceContext> {
    let (cluster, tls) = (node.fenced_cluster(), node.client_tls.clone());
    tasks.spawn(tls.clone().keep_renewed(shutdown.clone()));
    tasks.spawn(tls.clone().watch_revocations(cluster.clone(), shutdown.clone()));
    let allowed_addresses = AddressGuard::new(node.config.webhooks.allow.clone());
    let survey_interval = Duration::from_millis(node.config.limits.watch_every_ms);
    let limits = ServiceLimits {
        period_floor: node.config.schedule_floor(),
        allowed_addresses,
        survey_interval,
        ..ServiceLimits::default()
    };
    let (settings, files) = (node.config.without_secrets(), KeyFetchFiles::new(&node.config));
    let (archive, leaks) = (node.archive.clone(), node.config.leaks.clone());
    let has_backup = node.config.history.backup_window().is_some_and(|window| window.0 > 0);
    let info = NodeInfo { cluster: node.cluster.clone(), settings, files, archive, has_backup, leaks };
    let keys = Arc::clone(&node.keys);
    let context = ServiceContext::new(cluster, keys, node.tools(), tls, limits, Some(info), shutdown.clone());
    tasks.spawn(audit_peer_refusals(node.cluster.clone(), Arc::clone(&context.refusals), shutdown.clone()));
    tasks.spawn(key_refresh::run(Arc::clone(&context)));
    let running = Arc::clone(&context);
    tasks.spawn(async move { running.run_background_tasks().await });
    context
}

async fn audit_peer_refusals(cluster: Cluster, refusals: Arc<RefusalBatcher>, shutdown: CancellationToken) {
    let mut receiver = cluster.subscribe_refusals();
    while let Some(received) = shutdown.run_until_cancelled(receiver.recv()).await {
        match received {
            Ok(peer) => {
                let object = peer.address.map_or_else(String::new, |address| format!("address/{address}"));
                refusals.record(ANONYMOUS, "peer.connect", &object, peer.code);
            }
            Err(RecvError::Lagged(missed)) => {
                tracing::warn!(missed, "some refusals on the peer port were dropped without being audited")
            }
            Err(RecvError::Closed) => return,
        }
    }
}

/// Announces this node's address and version to the cluster, retrying until that is committed.
async fn announce_node(node: Arc<NodeContext>, shutdown: CancellationToken) {
    let listen = &node.config.listen;
    let command = AnnounceNode {
        id: node.node,
        client_address: listen.advertise.clone().unwrap_or_else(|| listen.client.to_string()),
        version: node::version::current_version().to_owned(),
    };
    // Without the fence, this command would make a cluster that waits for its archive seem to be running.
    let cluster = node.fenced_cluster();
    while let Some(proposed) =
        shutdown.run_until_cancelled(cluster.propose(node.actor().into(), command.clone().into())).await
    {
        match proposed {
            Ok(Ok(_)) => return,
            Ok(Err(refusal)) => {
                return tracing::warn!(%refusal, "the cluster refused this node's address");
            }
            Err(error) => tracing::debug!(%error, "failed to announce this node; retrying"),
        }
        shutdown.run_until_cancelled(tokio::time::sleep(ANNOUNCE_RETRY)).await;
    }
}
