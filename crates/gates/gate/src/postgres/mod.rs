//! A proxy for the PostgreSQL wire protocol, with one upstream connection per caller connection. `handshake` admits a
//! caller, `relay` decides what is forwarded, `connection` does the I/O, and `session_state` transfers a session to a
//! new login.

mod backend;
mod buffer;
mod catalog;
mod connection;
mod database_session;
mod databases;
mod failover;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod handshake;
mod hints;
mod relay;
mod session_state;
mod settings;
mod startup;
mod upstream;
mod verify;
mod wire;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use postgres_scram::{ScramKeys, ScramSalt};
use tokio::{net::TcpListener, sync::Semaphore};
use tokio_util::task::TaskTracker;

pub(crate) use self::catalog::CatalogConnections;
use self::{
    database_session::DatabaseSession,
    databases::UsedDatabases,
    upstream::{ScramKeyCache, UpstreamConnection, UpstreamError},
};
pub use self::{
    databases::LoadDatabasesError,
    settings::{PostgresSettings, PostgresSettingsError, SslMode},
    verify::{LoginVerifier, VerifiedListener},
};
use crate::{
    Refusal, RefusalCause,
    session::{CallerAuth, CallerSession, ListenerHandle, UpstreamLogin},
    sql::SqlAnalyzer,
};

/// How many connections of one listener may move at the same time. Each has two upstream connections during its move.
const MAX_CONCURRENT_MOVES: usize = 8;
/// How many databases' statement caches a listener keeps.
const MAX_CACHED_DATABASES: usize = 64;

/// Serves a listener. Returns once the gate is stopping and the listener's connections have finished.
pub(crate) async fn serve(
    listener_handle: ListenerHandle,
    settings: PostgresSettings,
    databases: Option<Arc<UsedDatabases>>,
    socket: TcpListener,
) {
    let (shared, connections) =
        (Arc::new(PostgresListener::new(listener_handle, settings, databases)), TaskTracker::new());
    while let Some((stream, from, permit)) = shared.handle.accept(&socket).await {
        let shared = Arc::clone(&shared);
        connections.spawn(async move {
            if let Some(connection) = Box::pin(handshake::run_handshake(&shared, stream, from.ip())).await {
                connection.run().await;
            }
            drop(permit);
        });
    }
    drop(socket);
    connections.close();
    connections.wait().await;
}

/// State shared by the connections of one listener.
struct PostgresListener {
    handle: ListenerHandle,
    settings: PostgresSettings,
    /// The user name and keys of the fixed password.
    fixed_password: Option<(String, ScramKeys)>,
    scram_keys: ScramKeyCache,
    /// None with leases, whose logins are not rotated.
    databases: Option<Arc<UsedDatabases>>,
    analyzers: Mutex<HashMap<String, Arc<SqlAnalyzer>>>,
    catalogs: CatalogConnections,
    /// The open connections, by the cancel key that their caller was given.
    backends: Mutex<HashMap<Vec<u8>, Arc<backend::BackendHandle>>>,
    move_permits: Semaphore,
    log_throttle: tls::LogThrottle,
}

impl PostgresListener {
    fn new(
        listener_handle: ListenerHandle,
        settings: PostgresSettings,
        databases: Option<Arc<UsedDatabases>>,
    ) -> Self {
        let fixed_password = match &listener_handle.listener().callers {
            CallerAuth::Password { username, password } => {
                Some((username.clone(), ScramKeys::new(password, ScramSalt::random())))
            }
            CallerAuth::Identities { .. } => None,
        };
        let (scram_keys, analyzers, catalogs, backends, log_throttle) = Default::default();
        Self {
            handle: listener_handle,
            settings,
            fixed_password,
            scram_keys,
            databases,
            analyzers,
            catalogs,
            backends,
            move_permits: Semaphore::new(MAX_CONCURRENT_MOVES),
            log_throttle,
        }
    }

    async fn connect(
        &self,
        login: &UpstreamLogin,
        database: &str,
        parameters: &[(String, String)],
    ) -> Result<UpstreamConnection, UpstreamError> {
        let listener = Some(self.handle.listener());
        let connected = Box::pin(failover::connect_to_primary(
            &self.settings,
            &self.scram_keys,
            listener,
            login,
            database,
            parameters,
        ))
        .await;
        connected.inspect_err(|_| self.handle.count_upstream_failure())
    }

    fn analyzer_for(&self, database: &str) -> Arc<SqlAnalyzer> {
        let mut analyzers = lock(&self.analyzers);
        if analyzers.len() >= MAX_CACHED_DATABASES {
            analyzers.retain(|_, analyzer| Arc::strong_count(analyzer) > 1);
        }
        Arc::clone(
            analyzers
                .entry(database.to_owned())
                .or_insert_with(|| Arc::new(SqlAnalyzer::for_tracked_connections())),
        )
    }
}

async fn require_login(session: &CallerSession) -> Result<UpstreamLogin, Refusal> {
    let missing = || {
        Refusal::new(
            RefusalCause::Unavailable,
            "the listener has no login",
            "give it a `credential` or `lease`",
        )
    };
    session.login().await?.ok_or_else(missing)
}

pub(crate) fn default_database(login: &UpstreamLogin) -> &str {
    login.field("dbname").unwrap_or("postgres")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
