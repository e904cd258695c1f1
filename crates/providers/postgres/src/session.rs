//! Opens PostgreSQL connections for administration and login probes.

use std::{fmt, io, net::IpAddr};

use provider_sdk::{
    Fault, Login, Probe, TEMPORARY_PREFIX, certificate::ClientCertificate, network::Endpoint, tls::TlsMode,
};
use tokio::{net::lookup_host, time::timeout};
use tokio_postgres::{
    Client, Config, NoTls, Socket,
    config::{ChannelBinding, SslMode},
    tls::MakeTlsConnect,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::admin_session::AdminSession;
use crate::errors;
use crate::settings::PostgresSettings;

/// The `application_name` of Revolve's sessions in `pg_stat_activity`.
pub const APPLICATION_NAME: &str = "revolve";

/// Opens sessions at one server.
#[derive(Clone)]
pub struct PostgresConnector {
    settings: PostgresSettings,
    tls: Option<MakeRustlsConnect>,
}

enum ConnectError {
    /// An error from the server, or from the connection to it.
    Postgres(tokio_postgres::Error),
    /// The server did not respond in time.
    Timeout,
    /// The host name does not resolve.
    Unresolved(io::Error),
}

impl PostgresConnector {
    /// Creates a connector that presents `certificate` if the server requests a client certificate.
    pub fn new(
        settings: PostgresSettings,
        certificate: Option<&ClientCertificate<'_>>,
    ) -> Result<Self, Fault> {
        let config = settings.tls.client_config(certificate)?;
        Ok(Self { settings, tls: config.map(MakeRustlsConnect::new) })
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
        let client = self.open(admin, database).await.map_err(|failure| {
            match failure {
                ConnectError::Postgres(error) => errors::classify_admin_login_error(&error, &admin.principal),
                other @ (ConnectError::Timeout | ConnectError::Unresolved(_)) => {
                    self.unreachable_fault(&other)
                }
            }
            .with_context(&self.place_name())
        })?;
        let setup = client.batch_execute(&self.setup_statements()).await;
        setup.map_err(|error| errors::classify_read_error(&error).with_context(&self.place_name()))?;
        Ok(AdminSession::new(client))
    }

    /// Tries a login in the consumers' database. The target's own is the fallback, because the consumers' may be an
    /// alias at a pooler, or closed to this node.
    pub async fn probe(&self, login: &Login) -> Probe {
        let PostgresSettings { database, consumer_database, .. } = &self.settings;
        if consumer_database != database && !login.principal.starts_with(TEMPORARY_PREFIX) {
            match self.open(login, Some(consumer_database)).await {
                Err(ConnectError::Postgres(error)) if errors::may_differ_by_database(&error) => {}
                opened => return self.finish_probe(opened, errors::classify_login_error).await,
            }
        }
        self.probe_in_database(login, database).await
    }

    pub async fn probe_in_database(&self, login: &Login, database: &str) -> Probe {
        self.finish_probe(self.open(login, Some(database)).await, errors::classify_login_error).await
    }

    /// Tries a login at the consumers' address, where a pooler may refuse it with its own error messages. Also returns
    /// whether the refusal came from PostgreSQL itself.
    pub async fn probe_for_consumers(&self, login: &Login) -> (Probe, bool) {
        let opened = self.open(login, None).await;
        let is_postgres =
            matches!(&opened, Err(ConnectError::Postgres(error)) if errors::is_from_postgres(error));
        (self.finish_probe(opened, errors::classify_pooler_login_error).await, is_postgres)
    }

    /// Runs a query in a new session: a proxy may accept a login that the server refuses.
    async fn finish_probe(
        &self,
        opened: Result<Client, ConnectError>,
        classify: fn(&tokio_postgres::Error) -> Probe,
    ) -> Probe {
        match opened {
            Ok(client) => {
                let row = timeout(self.settings.connect_timeout, client.simple_query("SELECT 1")).await;
                match row {
                    Ok(Ok(_)) => Probe::Live,
                    Ok(Err(_)) | Err(_) => Probe::Admitted("no row could be read".into()),
                }
            }
            Err(ConnectError::Postgres(error)) => classify(&error),
            Err(other) => Probe::Unknown(self.unreachable_fault(&other)),
        }
    }

    /// Opens a session. Tries each address of the host until a server responds, and takes that response as final.
    async fn open(&self, login: &Login, database: Option<&str>) -> Result<Client, ConnectError> {
        let settings = &self.settings;
        let resolved =
            timeout(settings.connect_timeout, lookup_host((settings.host.as_str(), settings.port)));
        let addresses = match resolved.await {
            Ok(addresses) => addresses.map_err(ConnectError::Unresolved)?,
            Err(_) => return Err(ConnectError::Timeout),
        };
        let mut failure = ConnectError::Unresolved(io::Error::other("the name has no address"));
        for address in addresses {
            match self.open_at(address.ip(), login, database).await {
                Ok(client) => return Ok(client),
                Err(ConnectError::Postgres(error)) if errors::is_from_server(&error) => {
                    return Err(ConnectError::Postgres(error));
                }
                Err(other) => failure = other,
            }
        }
        Err(failure)
    }

    async fn open_at(
        &self,
        address: IpAddr,
        login: &Login,
        database: Option<&str>,
    ) -> Result<Client, ConnectError> {
        let settings = &self.settings;
        let mut config = Config::new();
        config
            .host(&settings.host)
            .hostaddr(address)
            .port(settings.port)
            .dbname(database.unwrap_or(&settings.database))
            .user(&login.principal)
            .password(login.password())
            .application_name(APPLICATION_NAME)
            .connect_timeout(settings.connect_timeout)
            .ssl_mode(if self.tls.is_some() { SslMode::Require } else { SslMode::Disable });
        // The certificate is not verified, so SCRAM channel binding (RFC 5929) has to show that the server holds its
        // key.
        if settings.tls.mode == TlsMode::Require {
            config.channel_binding(ChannelBinding::Require);
        }
        let opened = match &self.tls {
            Some(tls) => timeout(settings.connect_timeout, connect(&config, tls.clone())).await,
            None => timeout(settings.connect_timeout, connect(&config, NoTls)).await,
        };
        opened.map_err(|_| ConnectError::Timeout)?.map_err(ConnectError::Postgres)
    }

    /// Statements that override the user's own session settings, so those cannot affect what follows.
    pub fn setup_statements(&self) -> String {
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
