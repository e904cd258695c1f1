//! Opens Redis connections and runs commands on them.

use std::{fmt, io, sync::Arc};

use ::redis::{
    AsyncConnectionConfig, Cmd, FromRedisValue, RedisConnectionInfo, RedisError, aio::MultiplexedConnection,
    cmd,
};
use provider_sdk::{Fault, Login, Material, Probe, certificate::ClientCertificate, network::Endpoint};
use rustls_pki_types::ServerName;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::TlsConnector;
use tokio_util::{either::Either, task::AbortOnDropHandle};

use crate::errors;
use crate::settings::RedisSettings;
use crate::settings::SENTINEL_PASSWORD;
use crate::topology::ReportedServer;
use crate::topology::ServerInfo;
use crate::topology::parse_cluster_nodes;
use crate::topology::parse_info;
use crate::topology::parse_sentinel_entry;
use crate::user::AclUser;

/// Opens connections to the servers of one target.
pub struct RedisConnector {
    settings: RedisSettings,
    tls: Option<TlsConnector>,
    /// The login for Sentinels that require one.
    sentinel_login: RedisConnectionInfo,
}

impl RedisConnector {
    pub fn new(settings: RedisSettings, access: &Material) -> Result<Self, Fault> {
        let tls = &settings.network.tls;
        let certificate = ClientCertificate::from_access(access)?;
        let certificate = if tls.is_enabled() { certificate } else { None };
        let tls = tls.client_config(certificate.as_ref())?.map(|config| TlsConnector::from(Arc::new(config)));
        let sentinel_login = RedisConnectionInfo::default().set_skip_set_lib_name();
        let sentinel_login = match access.get(SENTINEL_PASSWORD) {
            "" => sentinel_login,
            password => sentinel_login.set_password(password),
        };
        Ok(Self { settings, tls, sentinel_login })
    }

    /// Returns the declared servers.
    pub fn servers(&self) -> &[Endpoint] {
        &self.settings.network.servers
    }

    pub fn admin_user(&self) -> &str {
        &self.settings.admin_user
    }

    pub fn separate_consumer_endpoint(&self) -> Option<&Endpoint> {
        self.settings.network.separate_consumer_endpoint()
    }

    pub const fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    pub const fn settings(&self) -> &RedisSettings {
        &self.settings
    }

    /// Whether connections to the declared servers are safe from eavesdropping.
    pub fn is_private(&self) -> bool {
        self.settings.network.is_private()
    }

    /// Opens an admin session at a server, and returns it with the other servers that this one reports.
    pub async fn open_admin_session(
        &self,
        server: &Endpoint,
        admin: &Login,
    ) -> Result<(RedisSession, Vec<ReportedServer>), Fault> {
        let opened = self.open(server, connection_info(admin)).await;
        let connection =
            opened.map_err(|error| errors::classify_admin_login_error(&error, &admin.principal))?;
        let mut session = self.start_session(connection, server);
        let Some(info) = session.query_if_allowed(&["INFO", "server", "replication", "cluster"]).await?
        else {
            session.discovery_gap = Some("the administrative user lacks `+info`".to_owned());
            return Ok((session, Vec::new()));
        };
        let (server_info, mut others) = parse_info(&info);
        session.info = server_info;
        if session.info.is_clustered {
            match session.query_if_allowed(&["CLUSTER", "NODES"]).await? {
                Some(nodes) => (session.info.id, others) = parse_cluster_nodes(&nodes, self.is_encrypted()),
                // The members may be declared instead.
                None if self.servers().len() > 1 => {}
                None => {
                    session.discovery_gap = Some("the administrative user lacks `+cluster|nodes`".to_owned())
                }
            }
        }
        Ok((session, others))
    }

    fn start_session(&self, connection: RedisConnection, server: &Endpoint) -> RedisSession {
        RedisSession {
            connection,
            place: server.to_string(),
            info: ServerInfo::default(),
            admin_user: self.settings.admin_user.clone(),
            is_rewrite_confirmed: self.settings.is_rewrite_confirmed,
            is_on_loopback: provider_sdk::network::is_loopback(&server.host),
            discovery_gap: None,
        }
    }

    pub fn sentinels(&self) -> &[Endpoint] {
        &self.settings.sentinels
    }

    /// Returns the primaries that a Sentinel monitors, each with its replicas.
    pub async fn list_monitored_servers(
        &self,
        sentinel: &Endpoint,
    ) -> Result<Vec<Vec<ReportedServer>>, Fault> {
        let opened = self.open(sentinel, self.sentinel_login.clone()).await;
        let connection = opened.map_err(|error| errors::classify_admin_login_error(&error, "default"))?;
        let session = self.start_session(connection, sentinel);
        let mut groups = Vec::new();
        for primary in session.query::<Vec<Vec<String>>>(&["SENTINEL", "MASTERS"]).await? {
            let Some([_, name]) = primary.as_chunks().0.iter().find(|[field, _]| field == "name") else {
                return Err(Fault::retryable("it lists a primary without a name"));
            };
            let replicas: Vec<Vec<String>> = session.query(&["SENTINEL", "REPLICAS", name]).await?;
            groups.push(
                [&primary]
                    .into_iter()
                    .chain(&replicas)
                    .filter_map(|fields| parse_sentinel_entry(fields))
                    .collect(),
            );
        }
        Ok(groups)
    }

    /// Attempts a login at one server.
    pub async fn probe(&self, server: &Endpoint, login: &Login) -> Probe {
        match self.open(server, connection_info(login)).await {
            Ok(_) => Probe::Live,
            Err(error) => errors::classify_login_error(&error),
        }
    }

    /// Opens the stream itself, because the client library cannot be given a TLS configuration.
    async fn open(
        &self,
        server: &Endpoint,
        user: RedisConnectionInfo,
    ) -> Result<RedisConnection, RedisError> {
        let network = &self.settings.network;
        let connect = async {
            let tcp = TcpStream::connect((server.host.as_str(), server.port)).await?;
            tcp.set_nodelay(true)?;
            let stream = match &self.tls {
                None => Either::Left(tcp),
                Some(tls) => {
                    let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
                    Either::Right(Box::pin(tls.connect(name, tcp)).await?)
                }
            };
            let config = AsyncConnectionConfig::new().set_response_timeout(Some(network.statement_timeout));
            let (client, driver) =
                Box::pin(MultiplexedConnection::new_with_config(&user, stream, config)).await?;
            Ok::<_, RedisError>(RedisConnection {
                client,
                _driver: AbortOnDropHandle::new(tokio::spawn(driver)),
            })
        };
        timeout(network.connect_timeout, connect).await.map_err(io::Error::from)?
    }
}

struct RedisConnection {
    client: MultiplexedConnection,
    /// The task that reads and writes the stream. Dropping it closes the connection.
    _driver: AbortOnDropHandle<()>,
}

fn connection_info(login: &Login) -> RedisConnectionInfo {
    RedisConnectionInfo::default()
        .set_username(&login.principal)
        .set_password(login.password())
        .set_skip_set_lib_name()
}

impl fmt::Debug for RedisConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}

/// A connection to a server as the administrative user, or to a Sentinel.
pub struct RedisSession {
    connection: RedisConnection,
    /// The server's `host:port`, for messages.
    pub place: String,
    pub info: ServerInfo,
    /// Revolve's own user. During an adoption, a superuser may be logged in instead.
    pub admin_user: String,
    /// Whether the target declares that `CONFIG REWRITE` is safe (`rewrite_config: true`).
    pub is_rewrite_confirmed: bool,
    pub is_on_loopback: bool,
    /// Why other servers may not have been discovered.
    pub discovery_gap: Option<String>,
}

impl RedisSession {
    /// Fails if this server may know others that were not discovered.
    pub fn check_discovery(&self) -> Result<(), Fault> {
        let Some(reason) = &self.discovery_gap else { return Ok(()) };
        Err(Fault::rejected(format!(
            "{}: its replicas and cluster members are unknown, because {reason}",
            self.place
        )))
    }

    /// Runs a read-only command.
    pub async fn query<T: FromRedisValue>(&self, args: &[&str]) -> Result<T, Fault> {
        self.query_raw(args)
            .await
            .map_err(|error| errors::classify_read_error(&error).with_context(&self.place))
    }

    /// Runs a command and returns the server's error unclassified.
    pub async fn query_raw<T: FromRedisValue>(&self, args: &[&str]) -> Result<T, RedisError> {
        build_command(args).query_async(&mut self.connection.client.clone()).await
    }

    pub async fn execute<T: FromRedisValue>(&self, args: &[&str]) -> Result<T, Fault> {
        self.query_raw(args)
            .await
            .map_err(|error| errors::classify_write_error(&error).with_context(&self.place))
    }

    pub async fn read_user(&self, name: &str) -> Result<Option<AclUser>, Fault> {
        let lines: Vec<String> = self.query(&["ACL", "LIST"]).await?;
        Ok(lines.iter().filter_map(|line| AclUser::parse(line)).find(|user| user.name == name))
    }

    /// Applies ACL rules to a user, and creates it if it does not exist.
    pub async fn set_user(&self, name: &str, rules: &[String]) -> Result<(), Fault> {
        let mut args = vec!["ACL", "SETUSER", name];
        args.extend(rules.iter().map(String::as_str));
        self.execute(&args).await.map_err(|mut fault| {
            // The error quotes the rejected rule, which may be a password hash.
            for rule in rules.iter().filter(|rule| rule.starts_with('#')) {
                fault.message = provider_sdk::secret::redact(&fault.message, [rule.as_str()]);
            }
            fault
        })
    }

    /// Returns the text that a command replies, or `None` if the admin user may not run it.
    async fn query_if_allowed(&self, args: &[&str]) -> Result<Option<String>, Fault> {
        match self.query_raw(args).await {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.code() == Some(errors::NO_PERMISSION) => Ok(None),
            Err(error) => Err(errors::classify_read_error(&error)),
        }
    }

    /// Returns the user that a replica logs in as at its primary, or `None` if that cannot be read.
    pub async fn replication_user(&self) -> Result<Option<String>, Fault> {
        match self.query_raw::<Vec<String>>(&["CONFIG", "GET", "masteruser"]).await {
            Ok(fields) => {
                let user = fields.into_iter().nth(1).filter(|user| !user.is_empty());
                Ok(Some(user.unwrap_or_else(|| "default".to_owned())))
            }
            Err(error) if matches!(error.code(), Some(errors::NO_PERMISSION | errors::GENERIC_ERROR)) => {
                Ok(None)
            }
            Err(error) => Err(errors::classify_read_error(&error).with_context(&self.place)),
        }
    }
}

fn build_command(args: &[&str]) -> Cmd {
    let (name, rest) = args.split_first().expect("a command has a name");
    let mut command = cmd(name);
    command.arg(rest);
    command
}
