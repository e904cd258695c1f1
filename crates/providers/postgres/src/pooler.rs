//! Closes a role's connections at PgBouncer. A pooler checks a password only when the client connects, so an idle client
//! has no session at the server to terminate, and can run queries again once its role has a new password.
//!
//! The admin login is sent to the consumers' address only if the target declares `pooler: pgbouncer`.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use provider_sdk::{
    Fault, RetireRequest, TEMPORARY_PREFIX, certificate::ClientCertificate, network::is_loopback,
};
use tokio::time::timeout;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::{
    PostgresProvider, errors, session::PostgresConnector, settings::PostgresSettings,
    standbys::resolve_addresses, temporary::summarize_list,
};

const CONSOLE_DATABASE: &str = "pgbouncer";
const LOCAL_POOLER: &str = "the address is local to each consumer's host";
/// The first version with `KILL_CLIENT`. The older `KILL` closes the connections of every user.
const KILL_CLIENT_SINCE: (u32, u32) = (1, 24);
/// This is short, because the replacement of a revoked login waits for the console. Version 1.18 never responds to a
/// login there if it would need `auth_query` to find the user.
const CONSOLE_TIMEOUT: Duration = Duration::from_secs(2);

impl PostgresProvider {
    /// Describes the connections at a declared PgBouncer that Revolve cannot close.
    pub async fn describe_pooled_clients(&self) -> Option<String> {
        let settings = self.connector.settings();
        if !settings.has_pgbouncer {
            return None;
        }
        let mut limitation = self.find_console_limitation().await;
        // The result is final, so one lost connection must not decide it.
        if limitation.as_ref().is_err_and(|fault| fault.class.is_transient()) {
            limitation = self.find_console_limitation().await;
        }
        let address = settings.consumer_endpoint().to_string();
        let reason = match limitation {
            Ok(limitation) => limitation?.to_owned(),
            Err(fault) => fault.message_without_place(&address).to_owned(),
        };
        Some(format!(
            "open connections at {address} may still work ({reason}): after a leak, restart PgBouncer"
        ))
    }

    /// Closes the login's connections at a declared PgBouncer, unless the surviving login has the same role. PgBouncer
    /// does not show which password a client has used.
    pub async fn close_pooled_clients(&self, request: &RetireRequest<'_>) -> Result<u64, Fault> {
        let name = request.login.principal.as_str();
        if request.survivor.is_some_and(|survivor| survivor.principal == name) {
            return Ok(0);
        }
        let Some(console) = self.open_console().await? else { return Ok(0) };
        if !console.can_close_clients().await? {
            return Ok(0);
        }
        console.close_clients(name, self.connector.settings()).await
    }

    /// Describes the login's clients at a declared PgBouncer. An idle one may have no session at the server.
    ///
    /// The console is optional, so the fault is transient only if the whole pooler is down or a response was lost.
    pub async fn find_pooled_clients(&self, name: &str) -> Result<Option<String>, Fault> {
        let settings = self.connector.settings();
        if !settings.has_pgbouncer {
            return Ok(None);
        }
        let pooler = settings.consumer_endpoint().to_string();
        let unseen = |fault: Fault| {
            let reason = fault.message_without_place(&pooler);
            Fault::new(fault.class, format!("idle clients of the pooler {pooler} are not seen ({reason})"))
        };
        let console = self.open_console_or_diagnose().await.map_err(unseen)?;
        let clients = console.find_clients(name, "addr", settings).await.map_err(unseen)?;
        let listed = summarize_list(Vec::from_iter(BTreeSet::from_iter(clients.own)));
        Ok((!listed.is_empty()).then(|| format!("clients of the pooler {pooler} from {listed}")))
    }

    /// Returns why the console does not reach every client.
    async fn find_console_limitation(&self) -> Result<Option<&'static str>, Fault> {
        let Some(console) = self.open_console().await? else {
            return Ok(Some(LOCAL_POOLER));
        };
        if !console.can_close_clients().await? {
            return Ok(Some("closing them needs PgBouncer 1.24 or later"));
        }
        let settings = self.connector.settings();
        let addresses = resolve_addresses(&settings.consumer_endpoint(), settings).await;
        // One IPv4 and one IPv6 address count as one host. A name that cannot be resolved may have several.
        let has_several_hosts = addresses.is_empty()
            || addresses
                .iter()
                .any(|one| addresses.iter().any(|other| one != other && one.is_ipv4() == other.is_ipv4()));
        let config = console.show("SHOW CONFIG", ["key", "value"]).await?;
        let shares_port = config.iter().any(|[key, value]| key == "so_reuseport" && value != "0");
        Ok((has_several_hosts || shares_port).then_some("several processes may serve that address"))
    }

    /// A console that is not set up for Revolve can fail in the same ways as one that is down. Its failure counts as
    /// permanent if it happens twice, and the pooler responds to an ordinary login in between.
    async fn open_console_or_diagnose(&self) -> Result<AdminConsole, Fault> {
        let mut opened = self.open_console().await;
        if opened.as_ref().is_err_and(|fault| fault.class.is_transient()) && self.is_pooler_up().await {
            self.is_console_silent.store(false, Ordering::Relaxed);
            opened = self.open_console().await.map_err(Fault::rejected);
        }
        opened?.ok_or_else(|| Fault::rejected(LOCAL_POOLER))
    }

    async fn is_pooler_up(&self) -> bool {
        let Ok(Some(connector)) = self.pooler_connector() else { return false };
        timeout(CONSOLE_TIMEOUT, connector.responds_to(&self.admin.principal)).await.unwrap_or(false)
    }

    /// Returns `None` if no console is declared, or if each consumer runs a pooler of its own.
    fn pooler_connector(&self) -> Result<Option<PostgresConnector>, Fault> {
        let settings = self.connector.settings();
        let consumer =
            settings.consumer_settings().map_or_else(|| settings.clone(), |(_, consumer)| consumer);
        let is_local_to_consumers = is_loopback(&consumer.host) && !is_loopback(&settings.host);
        if !settings.has_pgbouncer || is_local_to_consumers {
            return Ok(None);
        }
        let certificate = ClientCertificate::from_access(&self.admin.material)?;
        PostgresConnector::new(consumer, certificate.as_ref()).map(Some)
    }

    async fn open_console(&self) -> Result<Option<AdminConsole>, Fault> {
        let Some(connector) = self.pooler_connector()? else { return Ok(None) };
        if !self.is_console_silent.load(Ordering::Relaxed)
            && let Ok(opened) =
                timeout(CONSOLE_TIMEOUT, connector.open_client(&self.admin, CONSOLE_DATABASE)).await
        {
            let advice = "check that PgBouncer is running, and its `admin_users` and `auth_dbname`";
            return Ok(Some(AdminConsole { client: opened.map_err(|fault| fault.with_advice(advice))? }));
        }
        self.is_console_silent.store(true, Ordering::Relaxed);
        Err(Fault::unreachable("the console does not respond")
            .with_advice("it needs PgBouncer 1.24 or later, `admin_users` and `auth_dbname`"))
    }
}

#[derive(Default)]
struct PooledClients {
    /// The requested column of `SHOW CLIENTS`, for each client that uses the target's servers.
    own: Vec<String>,
    /// A database that has a client of the role, and may or may not be at one of the target's servers.
    unknown_database: Option<String>,
}

struct AdminConsole {
    client: Client,
}

impl AdminConsole {
    async fn can_close_clients(&self) -> Result<bool, Fault> {
        let rows = self.show("SHOW VERSION", ["version"]).await?;
        let version = rows.first().and_then(|[text]| parse_version(text));
        Ok(version.ok_or_else(|| unexpected_response("SHOW VERSION"))? >= KILL_CLIENT_SINCE)
    }

    async fn close_clients(&self, name: &str, settings: &PostgresSettings) -> Result<u64, Fault> {
        let PooledClients { own, unknown_database } = self.find_clients(name, "id", settings).await?;
        let mut count = 0;
        for id in own {
            count += u64::from(self.close_client(&id).await?);
        }
        match unknown_database {
            None => Ok(count),
            Some(database) => Err(Fault::retryable(format!(
                "`{name}` is connected to the database `{database}`, which may be at this server or another: check \
                 `consumer_database` and that database's `host`, or close those connections yourself"
            ))),
        }
    }

    /// Finds the clients of the role `name` that use the target's servers.
    ///
    /// One PgBouncer can serve unrelated servers, where a role of the same name is another user. It can also know one
    /// server under several host names, so only another port shows that a server is unrelated.
    async fn find_clients(
        &self,
        name: &str,
        column: &'static str,
        settings: &PostgresSettings,
    ) -> Result<PooledClients, Fault> {
        let mut clients = self.show("SHOW CLIENTS", ["user", "database", column]).await?;
        clients.retain(|[user, database, _]| user == name && database != CONSOLE_DATABASE);
        let databases = self.show("SHOW DATABASES", ["name", "host", "port"]).await?;
        let server_of = |database: &str| {
            let row = databases.iter().find(|[alias, ..]| alias == database);
            row.map(|[_, host, port]| (host.clone(), port.clone()))
        };
        let consumers_server = server_of(&settings.consumer_database);
        let mut servers = vec![(settings.host.clone(), settings.port.to_string())];
        servers
            .extend(settings.standbys.iter().map(|standby| (standby.host.clone(), standby.port.to_string())));
        servers.extend(consumers_server.clone());
        let mut found = PooledClients::default();
        for [_, database, value] in clients {
            match server_of(&database) {
                // No other server has a temporary user of this name.
                _ if name.starts_with(TEMPORARY_PREFIX) => found.own.push(value),
                Some(server) if servers.contains(&server) => found.own.push(value),
                Some((_, port))
                    if consumers_server.is_some() && servers.iter().all(|(_, own)| *own != port) => {}
                Some(_) | None => found.unknown_database = Some(database),
            }
        }
        Ok(found)
    }

    /// Returns `false` if the client has already left.
    async fn close_client(&self, id: &str) -> Result<bool, Fault> {
        let id: u64 = id.parse().map_err(|_| unexpected_response("SHOW CLIENTS"))?;
        match self.send(&format!("KILL_CLIENT {id}")).await? {
            Ok(_) => Ok(true),
            // The console has one code for all errors.
            Err(error) if error.as_db_error().is_some_and(|error| error.message() == "client not found") => {
                Ok(false)
            }
            Err(error) => Err(errors::classify_write_error(&error)),
        }
    }

    /// Returns these columns of each row. A null, such as the host of a Unix socket, is empty.
    async fn show<const N: usize>(
        &self,
        command: &str,
        columns: [&'static str; N],
    ) -> Result<Vec<[String; N]>, Fault> {
        let messages = self.send(command).await?.map_err(|error| errors::classify_read_error(&error))?;
        let mut rows = Vec::new();
        for message in messages {
            let SimpleQueryMessage::Row(row) = message else { continue };
            let mut values = columns.map(|_| String::new());
            for (value, column) in values.iter_mut().zip(columns) {
                value.push_str(
                    row.try_get(column).map_err(|_| unexpected_response(command))?.unwrap_or_default(),
                );
            }
            rows.push(values);
        }
        Ok(rows)
    }

    async fn send(
        &self,
        command: &str,
    ) -> Result<Result<Vec<SimpleQueryMessage>, tokio_postgres::Error>, Fault> {
        let response = timeout(CONSOLE_TIMEOUT, self.client.simple_query(command)).await;
        response.map_err(|_| Fault::unreachable(format!("PgBouncer did not respond to `{command}` in time")))
    }
}

fn parse_version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.strip_prefix("PgBouncer ")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

fn unexpected_response(command: &str) -> Fault {
    Fault::rejected(format!("PgBouncer sent an unexpected response to `{command}`"))
}
