//! Runs a gate: binds its listeners, stays connected to the cluster, and shuts down gracefully.

use std::{
    fs::DirBuilder, io, net::SocketAddr, os::unix::fs::DirBuilderExt as _, path::PathBuf, sync::Arc,
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use tokio::{
    net::TcpListener,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    Refusal, RefusalCause,
    config::{BoxError, DrainConfig, GateConfig, ProtocolSettings},
    http, mcp,
    monitoring::MonitoringServer,
    postgres::{self, LoginVerifier},
    record::CallRecorder,
    session::{self, CallerProof, ClusterLink, ConnectError, GateContext, ListenerHandle, VerifyLogin},
};

/// How long open transactions may take to finish during shutdown.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long connections may take to close after they have been cut.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long shutdown waits for the leases to be revoked, and for the records to be committed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a draining gate checks whether its callers have disconnected.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A handle to a gate whose listeners are bound. Clones refer to the same gate.
#[derive(Clone)]
pub struct Gate(Arc<GateInner>);

struct GateInner {
    shared: Arc<GateContext>,
    listeners: Vec<(ListenerHandle, ProtocolSettings)>,
    verifier: Arc<LoginVerifier>,
    drain: DrainConfig,
    draining: CancellationToken,
    /// [`Gate::run`] takes the sockets out.
    sockets: std::sync::Mutex<BoundSockets>,
}

#[derive(Default)]
struct BoundSockets {
    /// In the order of the listeners.
    listeners: Vec<TcpListener>,
    monitoring: Option<TcpListener>,
}

#[derive(Debug, thiserror::Error)]
pub enum GateError {
    /// The configuration, or a file that it refers to, is invalid.
    #[error("{0}")]
    Config(String),
    #[error("listener `{listener}` cannot listen on {address}")]
    Listen { listener: String, address: SocketAddr, source: io::Error },
    #[error("the state directory `{}` cannot be used", path.display())]
    State { path: PathBuf, source: io::Error },
    /// The cluster rejects this gate.
    #[error(transparent)]
    Cluster(#[from] revolve_client::Error),
    /// The caller on standard input was refused or disconnected.
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("a component of the gate stopped unexpectedly: {0}")]
    ComponentStopped(String),
}

impl From<ConnectError> for GateError {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Options(error) => config_error(error),
            ConnectError::Client(error) => Self::Cluster(error),
        }
    }
}

impl Gate {
    /// Binds the listeners. `options` returns the settings for connecting to the cluster. It is called again when the
    /// cluster rejects the token or the certificate, since they may have been replaced.
    pub async fn bind(
        config: GateConfig,
        options: impl Fn() -> Result<revolve_client::Options, BoxError> + Send + Sync + 'static,
        login: Option<revolve_client::WorkloadLogin>,
    ) -> Result<Self, GateError> {
        let (mut listeners, mut sockets) = (Vec::new(), BoundSockets::default());
        for (mut listener, protocol) in config.listeners {
            let Some(address) = listener.listen else { continue };
            let listen_error =
                |source| GateError::Listen { listener: listener.name.clone(), address, source };
            let socket = TcpListener::bind(address).await.map_err(listen_error)?;
            let address = socket.local_addr().map_err(listen_error)?;
            tracing::info!("`{}` listens on {address} for {}", listener.name, protocol.name());
            listener.listen = Some(address);
            sockets.listeners.push(socket);
            listeners.push((listener, protocol));
        }
        if listeners.is_empty() {
            return Err(GateError::Config("no listener has `listen`: add it, or use `--stdio`".to_owned()));
        }
        if let Some(address) = config.monitoring {
            let listen_error =
                |source| GateError::Listen { listener: "monitoring".to_owned(), address, source };
            let socket = TcpListener::bind(address).await.map_err(listen_error)?;
            tracing::info!(
                "`monitoring` listens on {} for health checks and metrics",
                socket.local_addr().map_err(listen_error)?
            );
            sockets.monitoring = Some(socket);
        }
        Self::new(GateConfig { listeners, ..config }, ClusterLink::new(options, login)?, true, sockets)
    }

    /// Creates a gate that serves one caller of one MCP listener on standard input. It lives only as long as that
    /// caller, and other gates may run with the same configuration, so it does not acknowledge events.
    pub fn for_stdio(
        mut config: GateConfig,
        listener: &str,
        options: impl Fn() -> Result<revolve_client::Options, BoxError> + Send + Sync + 'static,
        login: Option<revolve_client::WorkloadLogin>,
    ) -> Result<Self, GateError> {
        config.listeners.retain(|(config, protocol)| {
            config.name == listener && matches!(protocol, ProtocolSettings::Mcp(_))
        });
        let Some((stdio_listener, _)) = config.listeners.first_mut() else {
            return Err(GateError::Config(format!("no listener with `mcp` is named `{listener}`")));
        };
        (stdio_listener.listen, stdio_listener.tls) = (None, None);
        Self::new(config, ClusterLink::new(options, login)?, false, BoundSockets::default())
    }

    /// Lets `reserve` choose the instance name, once the cluster has reported which consumer this gate acts as. Call it
    /// once, before [`Gate::run`].
    pub fn reserve_name_with(&self, reserve: session::ReserveName) {
        self.0.shared.reserve_name.get_or_init(|| reserve);
    }

    /// Commits the calls recorded so far within a second, for a user who is waiting to see them.
    pub fn commit_soon(&self) {
        self.0.shared.recorder.seal_soon();
    }

    /// Returns the address to which a listener is bound.
    #[must_use]
    pub fn listener_address(&self, listener: &str) -> Option<SocketAddr> {
        let mut configs = self.0.listeners.iter().map(|(listener_handle, _)| listener_handle.listener());
        configs.find(|config| config.name == listener)?.listen
    }

    /// Resolves once a running gate has reached the cluster and requested its credentials.
    pub async fn ready(&self) {
        self.0.shared.wait_until_ready().await;
    }

    /// Reloads the listeners' certificates, and the token and certificates for connecting to the cluster.
    pub fn reload(&self) {
        self.0.listeners.iter().for_each(|(listener_handle, _)| listener_handle.reload_certificate());
        self.0.shared.link.reconnect();
    }

    /// Marks the gate as not ready, and resolves when the drain time is over. The gate serves until it is stopped.
    pub async fn drain(&self) {
        let DrainConfig { min, max } = self.0.drain;
        self.0.draining.cancel();
        let (min_s, max_s) = (min.as_secs_f32(), max.as_secs_f32());
        tracing::info!("draining: serving for {min_s}s, and for up to {max_s}s while callers are connected");
        let drained = async {
            sleep(min).await;
            while self.0.listeners.iter().any(|(listener_handle, _)| listener_handle.stats().open > 0) {
                sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        if timeout(max, drained).await.is_err() {
            tracing::info!("callers are still connected after `drainMax`");
        }
    }

    /// Serves until `stop` is cancelled. Then lets transactions finish, revokes the leases and commits the records.
    // Boxed, so that it is compiled here, with this crate's optimisation level.
    pub fn run(&self, stop: CancellationToken) -> BoxFuture<'_, Result<(), GateError>> {
        Box::pin(self.run_unboxed(stop))
    }

    async fn run_unboxed(&self, stop: CancellationToken) -> Result<(), GateError> {
        let mut serving = JoinSet::new();
        let sockets = std::mem::take(&mut *self.0.sockets.lock().expect("nothing panics under this lock"));
        let monitor = MonitoringServer {
            gate: Arc::clone(&self.0.shared),
            listeners: self.0.listeners.iter().map(|(listener_handle, _)| listener_handle.clone()).collect(),
            draining: self.0.draining.clone(),
        };
        let _monitoring =
            sockets.monitoring.map(|socket| AbortOnDropHandle::new(tokio::spawn(monitor.serve(socket))));
        for ((listener_handle, protocol), socket) in self.0.listeners.iter().cloned().zip(sockets.listeners) {
            let databases = self.0.verifier.databases_of(&listener_handle.listener().name);
            serving.spawn(async move {
                match protocol {
                    ProtocolSettings::Postgres(settings) => {
                        postgres::serve(listener_handle, *settings, databases, socket).await
                    }
                    ProtocolSettings::Http(settings) => http::serve(listener_handle, *settings, socket).await,
                    ProtocolSettings::Mcp(settings) => mcp::serve(listener_handle, *settings, socket).await,
                }
                // A listener also returns during shutdown, but then its result is ignored.
                Err(GateError::ComponentStopped("a listener".to_owned()))
            });
        }
        self.supervise(serving, stop).await
    }

    /// Serves the caller on standard input until it disconnects or is cut off, or until `stop` is cancelled.
    pub async fn run_stdio(
        &self,
        proof: CallerProof,
        task: &str,
        stop: CancellationToken,
    ) -> Result<(), GateError> {
        let Some((listener_handle, ProtocolSettings::Mcp(settings))) = self.0.listeners.first().cloned()
        else {
            return Err(GateError::Config("only a listener with `mcp` serves standard input".to_owned()));
        };
        let (mut serving, task) = (JoinSet::new(), task.to_owned());
        serving.spawn(async move {
            let address = std::net::Ipv4Addr::LOCALHOST.into();
            let session = listener_handle.admit(proof, &task, address, Duration::ZERO).await?;
            Ok(mcp::serve_stdio(listener_handle, *settings, session).await?)
        });
        self.supervise(serving, stop).await
    }

    fn new(
        config: GateConfig,
        link: ClusterLink,
        acknowledges: bool,
        sockets: BoundSockets,
    ) -> Result<Self, GateError> {
        crate::config::check_executables(&config.listeners).map_err(config_error)?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&config.state_dir);
        let recorder = created
            .and_then(|()| CallRecorder::open(&config.state_dir, config.record_retention))
            .map_err(|source| GateError::State { path: config.state_dir.clone(), source })?;
        let verifier = Arc::new(LoginVerifier::load(&config).map_err(config_error)?);
        let GateConfig { instance, drain, listeners, .. } = config;
        let credentials = listeners.iter().filter_map(|(listener, _)| listener.credential());
        let shared = GateContext::new(link, recorder, acknowledges.then_some(instance), credentials);
        let mut handles = Vec::new();
        for (listener, protocol) in listeners {
            let alpn =
                if matches!(protocol, ProtocolSettings::Postgres(_)) { "postgresql" } else { "http/1.1" };
            handles.push((ListenerHandle::new(&shared, listener, alpn).map_err(config_error)?, protocol));
        }
        Ok(Self(Arc::new(GateInner {
            shared,
            listeners: handles,
            verifier,
            drain,
            draining: CancellationToken::new(),
            sockets: sockets.into(),
        })))
    }

    /// Stops the gate if any of its tasks exits, because it would otherwise miss revocations or lose records.
    async fn supervise(
        &self,
        mut serving: JoinSet<Result<(), GateError>>,
        stop: CancellationToken,
    ) -> Result<(), GateError> {
        let (shared, stop_recorder) = (&self.0.shared, CancellationToken::new());
        let mut background = JoinSet::new();
        background.spawn(session::run_reviews(Arc::clone(shared)).map(GateError::Cluster));
        background
            .spawn(session::follow_feed(Arc::clone(shared), self.verify_login()).map(|never| match never {}));
        let mut recording = AbortOnDropHandle::new(tokio::spawn({
            let (shared, stop_recorder) = (Arc::clone(shared), stop_recorder.clone());
            async move { shared.recorder.run(|| Some(shared.link.client()), stop_recorder).await }
        }));
        let stopped_error = |error: tokio::task::JoinError| GateError::ComponentStopped(error.to_string());
        let (mut is_ready, mut is_recording) = (false, true);
        let outcome = loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => break Ok(()),
                Some(ended) = background.join_next() => break Err(ended.unwrap_or_else(stopped_error)),
                Some(ended) = serving.join_next() => break ended.map_err(stopped_error).and_then(|outcome| outcome),
                _ = &mut recording => {
                    is_recording = false;
                    break Err(GateError::ComponentStopped("the recorder".to_owned()));
                }
                () = self.ready(), if !is_ready => {
                    is_ready = true;
                    tracing::info!("the gate is ready");
                }
            }
        };
        self.close_listeners(serving, if outcome.is_ok() { FINISH_TIMEOUT } else { Duration::ZERO }).await;
        stop_recorder.cancel();
        // A task handle panics if it is polled again after it has returned its result.
        let committed = async { !is_recording || timeout(CLEANUP_TIMEOUT, recording).await.is_ok() };
        let (revoked, committed) =
            tokio::join!(timeout(CLEANUP_TIMEOUT, shared.wait_for_lease_tasks()), committed);
        if revoked.is_err() {
            tracing::warn!("failed to revoke some leases; they will expire on their own");
        }
        if !committed {
            tracing::warn!(
                "the last records were not committed in time; they will be committed at the next start"
            );
        }
        background.shutdown().await;
        if outcome.is_ok() && !matches!(timeout(LEAVE_TIMEOUT, shared.leave()).await, Ok(Ok(()))) {
            tracing::warn!(
                "failed to report the shutdown to the cluster, so rotations may wait for this gate"
            );
        }
        outcome
    }

    fn verify_login(&self) -> VerifyLogin {
        let (verifier, shared) = (Arc::clone(&self.0.verifier), Arc::clone(&self.0.shared));
        for credential in verifier.credentials_without_databases() {
            shared.mark_databases_unknown(credential);
        }
        Box::new(move |credential, login| {
            let (verifier, shared) = (Arc::clone(&verifier), Arc::clone(&shared));
            let credential = credential.to_owned();
            async move {
                verifier.verify(&credential, &login).await.map(|listeners| {
                    if listeners.is_empty() {
                        shared.mark_tested_only_by_callers(&credential);
                    }
                })
            }
            .boxed()
        })
    }

    async fn close_listeners(&self, mut serving: JoinSet<Result<(), GateError>>, grace_period: Duration) {
        tracing::info!("stopping: no longer accepting callers");
        self.0.shared.stopping.cancel();
        if timeout(grace_period, join_all_tasks(&mut serving)).await.is_err() && !grace_period.is_zero() {
            tracing::warn!("cutting the connections that have not finished within {grace_period:?}");
        }
        self.0.shared.cut_all(&Refusal::new(RefusalCause::Ended, "the gate is stopping", "connect again"));
        if timeout(CLOSE_TIMEOUT, join_all_tasks(&mut serving)).await.is_err() {
            serving.shutdown().await;
        }
    }
}

fn config_error(error: impl std::fmt::Display) -> GateError {
    GateError::Config(error.to_string())
}

async fn join_all_tasks(serving: &mut JoinSet<Result<(), GateError>>) {
    while serving.join_next().await.is_some() {}
}
