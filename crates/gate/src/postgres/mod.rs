//! PostgreSQL's wire protocol, with one upstream connection for each caller's. `greeting` lets a caller in, `relay` decides
//! what passes, `connection` moves the bytes, and `carry` takes a session along to a new login.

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
use self::{
    databases::UsedDatabases,
    scram::{Keys, Salt},
    upstream::{SaltedPasswords, Upstream, UpstreamError},
    visit::Visit,
};
pub use self::{
    settings::{Settings, SslMode},
    verify::{LoginVerifier, VerifiedListener},
};
use crate::{
    Cause, Refusal,
    config::Callers,
    session::{Entrance, Login, Session},
    sql::Reader,
};

/// Connections of one listener that move at the same time; each has two upstream connections meanwhile.
const MOVES: usize = 8;
/// Databases whose statements a listener keeps.
const DATABASES: usize = 64;

/// Returns after the gate is stopping, once its connections have finished.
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

/// What the connections of one listener share.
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
    /// By the keys that callers were given.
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
