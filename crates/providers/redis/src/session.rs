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

use crate::{
    answer,
    neighbours::{Neighbour, ServerInfo, read_info, read_nodes, read_watched},
    settings::{SENTINEL_PASSWORD, Settings},
    user::User,
};

/// Opens connections to the servers of one target.
pub struct Connector {
    settings: Settings,
    tls: Option<TlsConnector>,
    /// The login for Sentinels that require one.
    watcher: RedisConnectionInfo,
}

impl Connector {
    pub fn new(settings: Settings, access: &Material) -> Result<Self, Fault> {
        let tls = &settings.network.tls;
        let certificate = ClientCertificate::of(access)?.filter(|_| tls.is_enabled());
        let tls = tls.client_config(certificate.as_ref())?.map(|config| TlsConnector::from(Arc::new(config)));
        let watcher = RedisConnectionInfo::default().set_skip_set_lib_name();
        let watcher = match access.get(SENTINEL_PASSWORD) {
            "" => watcher,
            password => watcher.set_password(password),
        };
        Ok(Self { settings, tls, watcher })
    }

    /// Returns the declared servers.
    pub fn servers(&self) -> &[Endpoint] {
        &self.settings.network.servers
    }

    pub fn admin_user(&self) -> &str {
        &self.settings.admin_user
    }

    pub fn consumers_elsewhere(&self) -> Option<&Endpoint> {
        self.settings.network.consumers_elsewhere()
    }

    pub const fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Whether connections to the declared servers are safe from eavesdropping.
    pub fn is_private(&self) -> bool {
        self.settings.network.is_private()
    }

    /// Opens an admin session at a server, and returns it with the other servers that this one reports.
    pub async fn administer(
        &self,
        server: &Endpoint,
        admin: &Login,
    ) -> Result<(Session, Vec<Neighbour>), Fault> {
        let opened = self.open(server, as_user(admin)).await;
        let connection = opened.map_err(|error| answer::admin_refused(&error, &admin.principal))?;
        let mut session = Session { connection, place: server.to_string(), about: ServerInfo::default() };
        let Some(info) = session.text_of(&["INFO", "server", "replication", "cluster"]).await? else {
            return Ok((session, Vec::new()));
        };
        let (server_info, mut others) = read_info(&info);
        session.about = server_info;
        if session.about.is_clustered
            && let Some(nodes) = session.text_of(&["CLUSTER", "NODES"]).await?
        {
            (session.about.id, others) = read_nodes(&nodes, self.is_encrypted());
        }
        Ok((session, others))
    }

    pub fn sentinels(&self) -> &[Endpoint] {
        &self.settings.sentinels
    }

    /// Returns the primaries that a Sentinel monitors, each with its replicas.
    pub async fn watched_by(&self, sentinel: &Endpoint) -> Result<Vec<Vec<Neighbour>>, Fault> {
        let opened = self.open(sentinel, self.watcher.clone()).await;
        let connection = opened.map_err(|error| answer::admin_refused(&error, "default"))?;
        let session = Session { connection, place: sentinel.to_string(), about: ServerInfo::default() };
        let mut all = Vec::new();
        for primary in session.ask::<Vec<Vec<String>>>(&["SENTINEL", "MASTERS"]).await? {
            let Some([_, name]) = primary.chunks_exact(2).find(|pair| pair[0] == "name") else { continue };
            let replicas: Vec<Vec<String>> = session.ask(&["SENTINEL", "REPLICAS", name]).await?;
            all.push(
                [&primary].into_iter().chain(&replicas).filter_map(|fields| read_watched(fields)).collect(),
            );
        }
        Ok(all)
    }

    /// Attempts a login at one server.
    pub async fn probe(&self, server: &Endpoint, login: &Login) -> Probe {
        match self.open(server, as_user(login)).await {
            Ok(_) => Probe::Live,
            Err(error) => answer::login_refused(&error),
        }
    }

    /// Opens the stream itself, because the client library cannot be given a TLS configuration.
    async fn open(&self, server: &Endpoint, user: RedisConnectionInfo) -> Result<Connection, RedisError> {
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
            Ok::<_, RedisError>(Connection { client, _driver: AbortOnDropHandle::new(tokio::spawn(driver)) })
        };
        timeout(network.connect_timeout, connect).await.map_err(io::Error::from)?
    }
}

struct Connection {
    client: MultiplexedConnection,
    /// The task that reads and writes the stream. Dropping it closes the connection.
    _driver: AbortOnDropHandle<()>,
}

fn as_user(login: &Login) -> RedisConnectionInfo {
    RedisConnectionInfo::default()
        .set_username(&login.principal)
        .set_password(login.password())
        .set_skip_set_lib_name()
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}

/// A connection of the administrative user.
pub struct Session {
    connection: Connection,
    pub place: String,
    pub about: ServerInfo,
}

/// Where a server persists its users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeps {
    InAclFile,
    InConfigFile,
    Nowhere,
    /// The server has no command that reports it.
    Untold,
}

impl Session {
    /// Runs a read-only command.
    pub async fn ask<T: FromRedisValue>(&self, args: &[&str]) -> Result<T, Fault> {
        self.try_ask(args).await.map_err(|error| answer::unsent(&error).within(&self.place))
    }

    /// Runs a command and returns the server's error unclassified.
    pub async fn try_ask<T: FromRedisValue>(&self, args: &[&str]) -> Result<T, RedisError> {
        command(args).query_async(&mut self.connection.client.clone()).await
    }

    pub async fn send<T: FromRedisValue>(&self, args: &[&str]) -> Result<T, Fault> {
        self.try_ask(args).await.map_err(|error| answer::sent(&error).within(&self.place))
    }

    pub async fn user(&self, name: &str) -> Result<Option<User>, Fault> {
        let lines: Vec<String> = self.ask(&["ACL", "LIST"]).await?;
        Ok(lines.iter().filter_map(|line| User::read(line)).find(|user| user.name == name))
    }

    /// Applies ACL rules to a user, and creates it if it does not exist.
    pub async fn set(&self, name: &str, rules: &[String]) -> Result<(), Fault> {
        let mut args = vec!["ACL", "SETUSER", name];
        args.extend(rules.iter().map(String::as_str));
        self.send(&args).await.map_err(|mut fault| {
            // The error quotes the rejected rule, which may be a password hash.
            for rule in rules.iter().filter(|rule| rule.starts_with('#')) {
                fault.message = fault.message.replace(rule.as_str(), "#…");
            }
            fault
        })
    }

    /// Returns the text that a command replies, or `None` if the admin user may not run it.
    async fn text_of(&self, args: &[&str]) -> Result<Option<String>, Fault> {
        match self.try_ask(args).await {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.code() == Some(answer::DENIED) => Ok(None),
            Err(error) => Err(answer::unsent(&error)),
        }
    }

    /// Returns the user that a replica logs in as at its primary, or `None` if that cannot be read.
    pub async fn follows_as(&self) -> Result<Option<String>, Fault> {
        match self.try_ask::<Vec<String>>(&["CONFIG", "GET", "masteruser"]).await {
            Ok(fields) => {
                let user = fields.into_iter().nth(1).filter(|user| !user.is_empty());
                Ok(Some(user.unwrap_or_else(|| "default".to_owned())))
            }
            Err(error) if matches!(error.code(), Some(answer::DENIED | answer::NO_SUCH)) => Ok(None),
            Err(error) => Err(answer::unsent(&error).within(&self.place)),
        }
    }

    pub async fn keeps(&self) -> Result<Keeps, Fault> {
        let file = match self.try_ask::<Vec<String>>(&["CONFIG", "GET", "aclfile"]).await {
            Ok(file) => file,
            Err(error) if error.code() == Some(answer::NO_SUCH) => return Ok(Keeps::Untold),
            Err(error) => return Err(answer::unsent(&error).within(&self.place)),
        };
        if file.get(1).is_some_and(|path| !path.is_empty()) {
            return Ok(Keeps::InAclFile);
        }
        if self.about.run.is_empty() {
            // `INFO` failed when the session was opened. Run it again to get the server's error.
            self.ask::<String>(&["INFO", "server"]).await?;
        }
        Ok(if self.about.has_config_file { Keeps::InConfigFile } else { Keeps::Nowhere })
    }

    /// Persists the users so that they survive a restart.
    pub async fn save(&self) -> Result<(), Fault> {
        let saved = match self.keeps().await? {
            Keeps::InAclFile => self.send(&["ACL", "SAVE"]).await,
            Keeps::InConfigFile => self.send(&["CONFIG", "REWRITE"]).await,
            Keeps::Nowhere => Ok(()),
            Keeps::Untold => match self.try_ask::<()>(&["ACL", "SAVE"]).await {
                Err(error) if answer::has_no_acl_file(&error) => Ok(()),
                saved => saved.map_err(|error| answer::sent(&error).within(&self.place)),
            },
        };
        saved.map_err(|fault| {
            fault.advised("its users would not survive a restart: give it an `aclfile` that it can write")
        })
    }
}

fn command(args: &[&str]) -> Cmd {
    let (name, rest) = args.split_first().expect("a command has a name");
    let mut command = cmd(name);
    command.arg(rest);
    command
}
