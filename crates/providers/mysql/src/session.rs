//! MySQL connections. Each operation opens and closes its own.

use std::{
    collections::BTreeSet,
    fmt,
    future::Future,
    io,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use mysql_async::{
    Conn, Error, IoError, Opts, OptsBuilder, Params, SslOpts,
    prelude::{FromRow, Queryable as _},
};
use provider_sdk::{Fault, Login, Material, Probe, certificate::ClientCertificate, network::Endpoint};
use tokio::time::timeout;
use zeroize::Zeroizing;

use crate::errors;
use crate::settings::MySqlSettings;
use crate::tls::ssl_options;

/// Fixed so that the client does not query them on each connection. No statement here comes near these limits.
const MAX_PACKET_BYTES: usize = 4 * 1024 * 1024;
const IDLE_TIMEOUT_SECONDS: usize = 60 * 60;

/// The admin accounts, as `user@server`, that have refused a password and then accepted it. A connector lives too briefly
/// to find that out, so the process remembers it.
static REFUSING_BY_CHANCE: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Opens sessions at the servers of one target.
pub struct MySqlConnector {
    settings: MySqlSettings,
    tls: Option<SslOpts>,
    has_certificate: bool,
    /// The admin accounts, as `user@server`, whose last login was refused although it was repeated.
    refused_admins: Mutex<BTreeSet<String>>,
}

impl MySqlConnector {
    /// Creates a connector that presents the client certificate in `access`, if there is one.
    pub fn new(settings: MySqlSettings, access: &Material) -> Result<Self, Fault> {
        let certificate = ClientCertificate::from_access(access)?;
        let has_certificate = certificate.is_some();
        let tls = ssl_options(&settings.network.tls, certificate.as_ref())?;
        Ok(Self { settings, tls, has_certificate, refused_admins: Mutex::default() })
    }

    pub const fn has_certificate(&self) -> bool {
        self.has_certificate
    }

    pub const fn settings(&self) -> &MySqlSettings {
        &self.settings
    }

    /// The primary, then its replicas.
    pub fn servers(&self) -> &[Endpoint] {
        &self.settings.network.servers
    }

    pub async fn open_admin_session(&self, server: &Endpoint, admin: &Login) -> Result<MySqlSession, Fault> {
        let with_server = |fault: Fault| fault.with_context(&server.to_string());
        let opened = self.log_in_as_admin(server, admin).await;
        let mut session = opened
            .map_err(|error| with_server(errors::classify_admin_login_error(&error, &admin.principal)))?;
        // Force backslash escapes and bound lock waits.
        let seconds = self.settings.network.statement_timeout.as_secs().max(1);
        let setup = format!("SET SESSION sql_mode = '', lock_wait_timeout = {seconds}");
        session.execute(&setup).await.map_err(|error| with_server(errors::classify_read_error(&error)))?;
        Ok(session)
    }

    /// The client library drops a final zero byte from the server's challenge, so `ed25519` and `parsec` refuse one in 256
    /// logins with the right password. A refusal does not name the plugin and counts towards a lockout, so the login is
    /// repeated only once, or twice if a repeat has helped before.
    async fn log_in_as_admin(&self, server: &Endpoint, admin: &Login) -> Result<MySqlSession, Error> {
        let account = format!("{}@{server}", admin.principal);
        let max_repeats: u8 = if lock(&self.refused_admins).contains(&account) {
            0
        } else if lock(&REFUSING_BY_CHANCE).contains(&account) {
            2
        } else {
            1
        };
        let mut repeats = 0;
        loop {
            match self.open(server, admin, None).await {
                Ok(session) => {
                    lock(&self.refused_admins).remove(&account);
                    if repeats > 0 {
                        lock(&REFUSING_BY_CHANCE).insert(account);
                    }
                    return Ok(session);
                }
                Err(error) if !errors::is_access_denied(&error) => return Err(error),
                Err(_) if repeats < max_repeats => repeats += 1,
                Err(error) => {
                    lock(&self.refused_admins).insert(account);
                    return Err(error);
                }
            }
        }
    }

    /// Logs in and runs a query: a proxy may accept a login that the server refuses.
    pub async fn probe(&self, server: &Endpoint, login: &Login) -> Probe {
        match self.open(server, login, self.settings.database.as_deref()).await {
            Ok(mut session) => match session.execute("SELECT 1").await {
                Ok(()) => Probe::Live,
                Err(error) if errors::server_code(&error) == Some(errors::NOT_READY) => {
                    Probe::Unknown(errors::classify_read_error(&error))
                }
                Err(_) => Probe::Admitted("no row could be read".into()),
            },
            Err(error) => errors::classify_login_error(&error),
        }
    }

    pub async fn open(
        &self,
        server: &Endpoint,
        login: &Login,
        database: Option<&str>,
    ) -> Result<MySqlSession, Error> {
        let network = &self.settings.network;
        let options = OptsBuilder::default()
            .ip_or_hostname(server.host.as_str())
            .tcp_port(server.port)
            .user(Some(login.principal.as_str()))
            .pass(Some(login.password()))
            .db_name(database)
            .ssl_opts(self.tls.clone())
            // Over a Unix socket, another account might match and no password be required.
            .prefer_socket(false)
            .max_allowed_packet(Some(MAX_PACKET_BYTES))
            .wait_timeout(Some(IDLE_TIMEOUT_SECONDS));
        let conn = with_timeout(network.connect_timeout, Conn::new(Opts::from(options))).await?;
        Ok(MySqlSession { conn: Some(conn), statement_timeout: network.statement_timeout })
    }
}

impl fmt::Debug for MySqlConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}

/// A session in which every statement has a timeout.
pub struct MySqlSession {
    /// `None` only while the session is being dropped.
    conn: Option<Conn>,
    statement_timeout: Duration,
}

impl MySqlSession {
    pub async fn execute(&mut self, statement: &str) -> Result<(), Error> {
        let limit = self.statement_timeout;
        with_timeout(limit, self.conn().query_drop(statement)).await
    }

    /// Like [`Self::execute`], but zeroizes the statement afterwards.
    pub async fn execute_secret(&mut self, statement: Zeroizing<String>) -> Result<(), Error> {
        self.execute(&statement).await
    }

    pub async fn query<T: FromRow + Send + 'static>(&mut self, query: &str) -> Result<Vec<T>, Error> {
        let limit = self.statement_timeout;
        with_timeout(limit, self.conn().query(query)).await
    }

    /// Like [`Self::query`], but binds `values` to the `?` placeholders.
    pub async fn query_with_params<T: FromRow + Send + 'static>(
        &mut self,
        query: &str,
        values: impl Into<Params> + Send,
    ) -> Result<Vec<T>, Error> {
        let (limit, values) = (self.statement_timeout, values.into());
        with_timeout(limit, self.conn().exec(query, values)).await
    }

    fn conn(&mut self) -> &mut Conn {
        self.conn.as_mut().expect("the connection is only taken on drop")
    }
}

impl Drop for MySqlSession {
    /// Disconnects cleanly, or the server would log a warning.
    fn drop(&mut self) {
        if let (Some(conn), Ok(runtime)) = (self.conn.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async { drop(conn.disconnect().await) });
        }
    }
}

fn lock(accounts: &Mutex<BTreeSet<String>>) -> MutexGuard<'_, BTreeSet<String>> {
    accounts.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn with_timeout<T>(limit: Duration, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(limit, work).await.unwrap_or_else(|_| {
        let message = format!("no response within {} ms", limit.as_millis());
        Err(Error::Io(IoError::Io(io::Error::new(io::ErrorKind::TimedOut, message))))
    })
}
