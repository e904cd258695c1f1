//! A proxy for the PostgreSQL wire protocol, with one upstream connection per caller connection. `handshake` admits a
//! caller, `relay` decides what is forwarded, `connection` does the I/O, and `session_state` transfers a session to a
//! new login.

mod backend;
mod buffer;
mod carry;
mod catalog;
mod connection;
mod databases;
mod failover;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod greeting;
mod hints;
mod relay;
mod scram;
mod settings;
mod startup;
mod upstream;
mod verify;
mod visit;
mod wire;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::{net::TcpListener, sync::Semaphore};
use tokio_util::task::TaskTracker;

pub(crate) use self::catalog::CatalogConnections;
pub use self::{
    databases::LoadDatabasesError,
    settings::{PostgresSettingsError, Settings, SslMode},
    verify::{LoginVerifier, VerifiedListener},
};
use self::{
    databases::UsedDatabases,
    scram::{Keys, Salt},
    upstream::{SaltedPasswords, Upstream, UpstreamError},
    visit::Visit,
};
use crate::{
    Cause, Refusal,
    session::{Callers, Entrance, Login, Session},
    sql::Reader,
};

/// How many connections of one listener may move at the same time. Each has two upstream connections during its move.
const MOVES: usize = 8;
/// How many databases' statement caches a listener keeps.
const DATABASES: usize = 64;

/// Serves a listener. Returns once the gate is stopping and the listener's connections have finished.
pub(crate) async fn serve(
    entrance: Entrance,
    settings: Settings,
    databases: Option<Arc<UsedDatabases>>,
    socket: TcpListener,
) {
    let (shared, connections) = (Arc::new(Shared::new(entrance, settings, databases)), TaskTracker::new());
    while let Some((stream, from, permit)) = shared.entrance.accept(&socket).await {
        let shared = Arc::clone(&shared);
        connections.spawn(async move {
            if let Some(connection) = Box::pin(greeting::greet(&shared, stream, from.ip())).await {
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
struct Shared {
    entrance: Entrance,
    settings: Settings,
    /// The user name and keys of the fixed password.
    fixed: Option<(String, Keys)>,
    salted: SaltedPasswords,
    /// None with leases, whose logins are not rotated.
    databases: Option<Arc<UsedDatabases>>,
    readers: Mutex<HashMap<String, Arc<Reader>>>,
    catalogs: CatalogConnections,
    /// The open connections, by the cancel key that their caller was given.
    cancellers: Mutex<HashMap<Vec<u8>, Arc<backend::Backend>>>,
    moves: Semaphore,
    logged: tls::Throttle,
}

impl Shared {
    fn new(entrance: Entrance, settings: Settings, databases: Option<Arc<UsedDatabases>>) -> Self {
        let fixed = match &entrance.listener().callers {
            Callers::Password { username, password } => {
                Some((username.clone(), Keys::new(password, Salt::random())))
            }
            Callers::Proven { .. } => None,
        };
        let (salted, readers, catalogs, cancellers, logged) = Default::default();
        Self {
            entrance,
            settings,
            fixed,
            salted,
            databases,
            readers,
            catalogs,
            cancellers,
            moves: Semaphore::new(MOVES),
            logged,
        }
    }

    async fn connect(
        &self,
        login: &Login,
        database: &str,
        parameters: &[(String, String)],
    ) -> Result<Upstream, UpstreamError> {
        let own = Some(self.entrance.listener());
        let connected =
            Box::pin(failover::connect(&self.settings, &self.salted, own, login, database, parameters)).await;
        connected.inspect_err(|_| self.entrance.count_upstream_failure())
    }

    fn reader(&self, database: &str) -> Arc<Reader> {
        let mut readers = lock(&self.readers);
        if readers.len() >= DATABASES {
            readers.retain(|_, reader| Arc::strong_count(reader) > 1);
        }
        Arc::clone(readers.entry(database.to_owned()).or_insert_with(|| Arc::new(Reader::watched())))
    }
}

async fn login(session: &Session) -> Result<Login, Refusal> {
    let missing =
        || Refusal::new(Cause::Unavailable, "the listener has no login", "give it a `credential` or `lease`");
    session.login().await?.ok_or_else(missing)
}

pub(crate) fn database_of(login: &Login) -> &str {
    login.field("dbname").unwrap_or("postgres")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
