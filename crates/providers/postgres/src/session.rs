//! Opens PostgreSQL connections for administration and login probes.

use std::{fmt, io, net::SocketAddr, sync::Arc};

use provider_sdk::{
    Fault, Login, Probe, TEMPORARY_PREFIX, certificate::ClientCertificate, network::Endpoint, tls::TlsMode,
};
use rustls::ClientConfig;
use tokio::{net::lookup_host, time::timeout};
use tokio_postgres::{
    Client, Config, NoTls, Socket,
    config::{ChannelBinding, SslMode},
    tls::MakeTlsConnect,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::admin_session::AdminSession;
use crate::errors::{self, LoginError};
use crate::handshake::{HashedMethod, TestSession};
use crate::settings::PostgresSettings;

/// The `application_name` of Revolve's sessions in `pg_stat_activity`.
pub const APPLICATION_NAME: &str = "revolve";

/// Opens sessions at one server.
#[derive(Clone)]
pub struct PostgresConnector {
    settings: PostgresSettings,
    tls: Option<Arc<ClientConfig>>,
}

enum ConnectError {
    /// An error from the server, or from the connection to it.
    Postgres(LoginError),
    /// The server did not respond in time.
    Timeout,
    /// The host name does not resolve.
    Unresolved(io::Error),
}

/// The result of a test login, with the server's way of checking the password if that is known.
pub struct LoginTest {
    pub probe: Probe,
    pub method: Option<(Endpoint, HashedMethod)>,
}

impl From<Probe> for LoginTest {
    fn from(probe: Probe) -> Self {
        Self { probe, method: None }
    }
}

impl PostgresConnector {
    /// Creates a connector that presents `certificate` if the server requests a client certificate.
    pub fn new(
        settings: PostgresSettings,
        certificate: Option<&ClientCertificate<'_>>,
    ) -> Result<Self, Fault> {
        let config = settings.tls.client_config(certificate)?;
        Ok(Self { settings, tls: config.map(Arc::new) })
    }

    /// Returns a connector with the same settings for another server.
    pub fn for_server(&self, server: &Endpoint) -> Self {
        let (host, port) = (server.host.clone(), server.port);
        Self {
            settings: PostgresSettings { host, port, standbys: Vec::new(), ..self.settings.clone() },
            tls: self.tls.clone(),
        }
    }

    pub const fn settings(&self) -> &PostgresSettings {
        &self.settings
    }

    pub fn place_name(&self) -> String {
        self.settings.endpoint().to_string()
    }

    /// Opens an admin session in `database`, which defaults to the target's.
    pub async fn open_admin_session(
        &self,
        admin: &Login,
        database: Option<&str>,
    ) -> Result<AdminSession, Fault> {
        let client = self.open_client(admin, database.unwrap_or(&self.settings.database)).await?;
        let setup = client.batch_execute(&self.setup_statements()).await;
        setup.map_err(|error| errors::classify_read_error(&error).with_context(&self.place_name()))?;
        Ok(AdminSession::new(client))
    }

    /// Logs in as the admin user, and runs no statement.
    pub async fn open_client(&self, admin: &Login, database: &str) -> Result<Client, Fault> {
        let open = |address| self.connect_as_admin(address, admin, database);
        self.try_addresses(open).await.map_err(|failure| {
            match failure {
                ConnectError::Postgres(error) => errors::classify_admin_login_error(&error, &admin.principal),
                other @ (ConnectError::Timeout | ConnectError::Unresolved(_)) => {
                    self.unreachable_fault(&other)
                }
            }
            .with_context(&self.place_name())
        })
    }

    pub async fn probe(&self, login: &Login) -> Probe {
        self.test(login).await.probe
    }

    /// Tries a login in the consumers' database. The target's own is the fallback, because the consumers' may be an
    /// alias at a pooler, or closed to this node.
    pub async fn test(&self, login: &Login) -> LoginTest {
        let PostgresSettings { database, consumer_database, .. } = &self.settings;
        if consumer_database != database && !login.principal.starts_with(TEMPORARY_PREFIX) {
            match self.log_in(login, consumer_database).await {
                Err(ConnectError::Postgres(error)) if errors::may_differ_by_database(&error) => {}
                opened => return self.finish_test(opened, errors::classify_login_error).await,
            }
        }
        self.finish_test(self.log_in(login, database).await, errors::classify_login_error).await
    }

    /// Returns how the server would check the password of `user` in [`Self::test`], if it says so.
    pub async fn ask_method(&self, user: &str) -> Option<(Endpoint, HashedMethod)> {
        // A failure is ignored here, because the caller then tries a complete login, which reports it.
        Some((self.settings.endpoint(), self.begin_login(user).await.ok()??))
    }

    /// Whether the server responds to the start of a login, even if only with an error.
    pub async fn responds_to(&self, user: &str) -> bool {
        match self.begin_login(user).await {
            Ok(_) => true,
            Err(ConnectError::Postgres(error)) => errors::is_from_server(&error),
            Err(ConnectError::Timeout | ConnectError::Unresolved(_)) => false,
        }
    }

    async fn begin_login(&self, user: &str) -> Result<Option<HashedMethod>, ConnectError> {
        let ask = |address| async move {
            let session = TestSession::connect(address, &self.settings.host, self.tls.clone()).await?;
            session.ask_method(user, &self.settings.consumer_database).await
        };
        self.try_addresses(ask).await
    }

    pub async fn probe_in_database(&self, login: &Login, database: &str) -> Probe {
        self.finish_test(self.log_in(login, database).await, errors::classify_login_error).await.probe
    }

    /// Tries a login at the consumers' address, where a pooler may refuse it with its own error messages. Also returns
    /// whether the refusal came from PostgreSQL itself.
    pub async fn probe_for_consumers(&self, login: &Login) -> (Probe, bool) {
        let opened = self.log_in(login, &self.settings.database).await;
        let is_postgres =
            matches!(&opened, Err(ConnectError::Postgres(error)) if errors::is_from_postgres(error));
        (self.finish_test(opened, errors::classify_pooler_login_error).await.probe, is_postgres)
    }

    async fn finish_test(
        &self,
        opened: Result<TestSession, ConnectError>,
        classify: fn(&LoginError) -> Probe,
    ) -> LoginTest {
        let mut session = match opened {
            Ok(session) => session,
            Err(ConnectError::Postgres(error)) => return classify(&error).into(),
            Err(other) => return Probe::Unknown(self.unreachable_fault(&other)).into(),
        };
        let method = session.method.map(|method| (self.settings.endpoint(), method));
        let probe = match timeout(self.settings.connect_timeout, session.run_statement()).await {
            Ok(Ok(())) => Probe::Live,
            Ok(Err(_)) | Err(_) => Probe::Admitted("no row could be read".into()),
        };
        session.close().await;
        LoginTest { probe, method }
    }

    async fn log_in(&self, login: &Login, database: &str) -> Result<TestSession, ConnectError> {
        let log_in = |address| async move {
            let mut session = TestSession::connect(address, &self.settings.host, self.tls.clone()).await?;
            session.log_in(login, database, self.needs_channel_binding()).await?;
            Ok(session)
        };
        self.try_addresses(log_in).await
    }

    /// Tries each address of the host until a server responds, and takes that response as final.
    async fn try_addresses<T, F>(&self, open: impl Fn(SocketAddr) -> F) -> Result<T, ConnectError>
    where
        F: Future<Output = Result<T, LoginError>>,
    {
        let settings = &self.settings;
        let resolved =
            timeout(settings.connect_timeout, lookup_host((settings.host.as_str(), settings.port)));
        let addresses = match resolved.await {
            Ok(addresses) => addresses.map_err(ConnectError::Unresolved)?,
            Err(_) => return Err(ConnectError::Timeout),
        };
        let mut failure = ConnectError::Unresolved(io::Error::other("the name has no address"));
        for address in addresses {
            failure = match timeout(settings.connect_timeout, open(address)).await {
                Ok(Ok(session)) => return Ok(session),
                Ok(Err(error)) if errors::is_from_server(&error) => {
                    return Err(ConnectError::Postgres(error));
                }
                Ok(Err(error)) => ConnectError::Postgres(error),
                Err(_) => ConnectError::Timeout,
            };
        }
        Err(failure)
    }

    async fn connect_as_admin(
        &self,
        address: SocketAddr,
        admin: &Login,
        database: &str,
    ) -> Result<Client, LoginError> {
        let mut config = Config::new();
        config
            .host(&self.settings.host)
            .hostaddr(address.ip())
            .port(address.port())
            .dbname(database)
            .user(&admin.principal)
            .password(admin.password())
            .application_name(APPLICATION_NAME)
            .ssl_mode(if self.tls.is_some() { SslMode::Require } else { SslMode::Disable });
        if self.needs_channel_binding() {
            config.channel_binding(ChannelBinding::Require);
        }
        Ok(match &self.tls {
            Some(tls) => connect(&config, MakeRustlsConnect::new(ClientConfig::clone(tls))).await?,
            None => connect(&config, NoTls).await?,
        })
    }

    /// If the certificate is not verified, SCRAM channel binding (RFC 5929) has to show that the server holds its key.
    fn needs_channel_binding(&self) -> bool {
        self.settings.tls.mode == TlsMode::Require
    }

    /// Statements that override the user's own session settings, so those cannot affect what follows.
    fn setup_statements(&self) -> String {
        let timeout = self.settings.statement_timeout.as_millis();
        // An acknowledged change must survive a server crash. JIT-compiling a catalogue query is slower than running
        // it.
        format!(
            "SET search_path = pg_catalog; SET jit = off; SET statement_timeout = {timeout}; SET lock_timeout = {timeout}; \
             SELECT set_config('synchronous_commit', 'on', false) \
             WHERE current_setting('synchronous_commit') = 'off'"
        )
    }

    fn unreachable_fault(&self, failure: &ConnectError) -> Fault {
        Fault::unreachable(match failure {
            ConnectError::Unresolved(error) => {
                format!("failed to resolve the host `{}`: {error}", self.settings.host)
            }
            ConnectError::Postgres(_) | ConnectError::Timeout => {
                format!("no response within {} ms", self.settings.connect_timeout.as_millis())
            }
        })
    }
}

impl fmt::Debug for PostgresConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}

async fn connect<T>(config: &Config, tls: T) -> Result<Client, tokio_postgres::Error>
where
    T: MakeTlsConnect<Socket> + Send,
    T::Stream: Send + 'static,
    T::TlsConnect: Send,
    <T::TlsConnect as tokio_postgres::tls::TlsConnect<Socket>>::Future: Send,
{
    let (client, connection) = config.connect(tls).await?;
    // The task ends when the client is dropped. The client's pending call also receives any connection error.
    tokio::spawn(async { drop(connection.await) });
    Ok(client)
}
