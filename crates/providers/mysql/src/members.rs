//! Discovers the cluster members and replicas that share accounts with the declared server.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use mysql_async::{Error, Row};
use provider_sdk::{
    Fault,
    network::{Endpoint, check_reachable, is_loopback, parse_endpoints},
};
use tokio::{net::lookup_host, time::timeout};

use crate::MySqlProvider;
use crate::accounts;
use crate::accounts::Dialect;
use crate::errors;
use crate::places::REACHABILITY_TIMEOUT;
use crate::preflight::has_global_privilege;
use crate::session::MySqlSession;
use crate::settings::MySqlSettings;

/// Timeout for resolving host names, which is done to recognize declared servers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Shows a member's status in its Galera cluster.
const GALERA_STATUS_QUERY: &str = "SHOW GLOBAL STATUS LIKE 'wsrep_cluster_status'";
/// Shows whether the server is in a replication group, as in InnoDB Cluster.
const GROUP_NAME_QUERY: &str = "SHOW GLOBAL VARIABLES LIKE 'group_replication_group_name'";

/// The other servers that a server reports, without those in `endpoints`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiscoveredMembers {
    pub endpoints: Vec<Endpoint>,
    /// The number of further servers whose addresses are unknown.
    pub unlocated_count: usize,
}

impl DiscoveredMembers {
    fn add(&mut self, address: Option<Endpoint>) {
        match address {
            Some(address) => self.endpoints.push(address),
            None => self.unlocated_count += 1,
        }
    }

    /// Warns of servers that Revolve cannot locate.
    pub fn unlocated_warning(&self) -> Option<String> {
        let servers = match self.unlocated_count {
            0 => return None,
            1 => "1 other server replicates from this one or is in a cluster with it".to_owned(),
            count => format!("{count} other servers replicate from this one or are in a cluster with it"),
        };
        Some(format!(
            "{servers}, and it does not report their addresses: sessions there are not terminated unless `endpoints` lists them"
        ))
    }
}

/// Discovers the undeclared cluster members and replicas.
pub async fn discover(
    session: &mut MySqlSession,
    dialect: Dialect,
    provider: &MySqlProvider,
) -> Result<DiscoveredMembers, Fault> {
    let settings = provider.connector.settings();
    let port = settings.network.servers[0].port;
    let mut discovered = galera_members(session, port).await?;
    if dialect == Dialect::MySql {
        add_group_members(session, &mut discovered).await?;
        add_aurora_readers(session, settings, &mut discovered).await?;
    }
    add_replicas(session, dialect, settings, &mut discovered).await?;
    let (mut members, possibly_declared) = remove_declared(discovered, &settings.network.servers).await;
    // The counts also agree if a declared server is down and an undeclared one is up. Visiting a server under two names
    // does no harm, so only those that Revolve cannot use under the reported name are left out.
    let usable = join_all(possibly_declared.into_iter().map(|server| keep_if_usable(provider, server))).await;
    members.endpoints.extend(usable.into_iter().flatten());
    Ok(members)
}

async fn keep_if_usable(provider: &MySqlProvider, server: Endpoint) -> Option<Endpoint> {
    check_reachable(&server, REACHABILITY_TIMEOUT).await.ok()?;
    // A server that is full or drops the connection may still have sessions and accept logins.
    let fault = provider.connector.open_admin_session(&server, &provider.admin).await.err();
    fault.is_none_or(|fault| fault.class.is_transient()).then_some(server)
}

/// Whether this server is a cluster member that accepts writes and replicates them to the others.
pub async fn is_writer(session: &mut MySqlSession) -> Result<bool, Fault> {
    const READY: &str = "SHOW GLOBAL STATUS LIKE 'wsrep_ready'";
    let is_ready = read_variable(session, READY).await?.is_some_and(|ready| ready == "ON");
    let is_member = (is_ready
        && read_variable(session, GALERA_STATUS_QUERY).await?.is_some_and(|status| status == "Primary"))
        || read_variable(session, GROUP_NAME_QUERY).await?.is_some_and(|name| !name.is_empty());
    Ok(is_member && !accounts::read_server_info(session).await?.read_only)
}

/// Whether this Galera member has lost quorum, and so accepts no writes.
pub async fn has_lost_quorum(session: &mut MySqlSession) -> Result<bool, Fault> {
    Ok(read_variable(session, GALERA_STATUS_QUERY).await?.is_some_and(|status| status == "non-Primary"))
}

/// Whether this replica applies changes late on purpose. `false` if the administrative user may not see its status.
pub async fn is_delayed(session: &mut MySqlSession) -> Result<bool, Fault> {
    let channels: Vec<Row> =
        none_if_rejected(session.query("SHOW REPLICA STATUS").await)?.unwrap_or_default();
    Ok(channels
        .iter()
        .any(|row| row.get_opt::<u64, _>("SQL_Delay").and_then(Result::ok).is_some_and(|delay| delay > 0)))
}

/// Removes the declared servers. They may be reported under another name, so unless more servers are reported than
/// `endpoints` lists, the remaining addresses are returned separately, as possibly declared.
async fn remove_declared(
    discovered: DiscoveredMembers,
    servers: &[Endpoint],
) -> (DiscoveredMembers, Vec<Endpoint>) {
    let other_declared_count = servers.len() - 1;
    let total = discovered.endpoints.len() + discovered.unlocated_count;
    if total == 0 {
        return (discovered, Vec::new());
    }
    let mut known = BTreeSet::new();
    for server in servers {
        known.extend(resolve_addresses(server).await);
    }
    let mut undeclared = Vec::new();
    for server in discovered.endpoints {
        if !servers.contains(&server) && known.is_disjoint(&resolve_addresses(&server).await) {
            undeclared.push(server);
        }
    }
    if total <= other_declared_count {
        return (DiscoveredMembers::default(), undeclared);
    }
    let unlocated_count = (total - other_declared_count).saturating_sub(undeclared.len());
    (DiscoveredMembers { endpoints: undeclared, unlocated_count }, Vec::new())
}

async fn resolve_addresses(server: &Endpoint) -> BTreeSet<std::net::SocketAddr> {
    let addresses = timeout(LOOKUP_TIMEOUT, lookup_host((server.host.as_str(), server.port))).await;
    addresses.ok().and_then(Result::ok).map(Iterator::collect).unwrap_or_default()
}

/// The members of a Galera cluster.
async fn galera_members(session: &mut MySqlSession, port: u16) -> Result<DiscoveredMembers, Fault> {
    const SIZE: &str = "SHOW GLOBAL STATUS LIKE 'wsrep_cluster_size'";
    const OWN: &str = "SHOW GLOBAL STATUS LIKE 'wsrep_gcomm_uuid'";
    const OTHERS: &str = "SELECT node_incoming_address FROM mysql.wsrep_cluster_members WHERE node_uuid <> ?";
    let mut members = DiscoveredMembers::default();
    let size = read_variable(session, SIZE).await?.and_then(|text| text.parse().ok()).unwrap_or(0_usize);
    if size < 2 {
        return Ok(members);
    }
    let own_uuid = read_variable(session, OWN).await?.unwrap_or_default();
    let others: Vec<String> =
        none_if_rejected(session.query_with_params(OTHERS, (own_uuid,)).await)?.unwrap_or_default();
    others.iter().for_each(|text| members.add(parse_member_address(text, port)));
    members.unlocated_count += (size - 1).saturating_sub(others.len());
    Ok(members)
}

/// Parses the address that a Galera member reports. It reports `AUTO` if it does not know it.
fn parse_member_address(text: &str, port: u16) -> Option<Endpoint> {
    let text = Some(text).filter(|text| !text.is_empty() && *text != "AUTO");
    parse_endpoints("endpoints", text, port).ok()?.pop()
}

/// Adds the members of a replication group.
async fn add_group_members(session: &mut MySqlSession, members: &mut DiscoveredMembers) -> Result<(), Fault> {
    const OTHERS: &str = "SELECT MEMBER_HOST, MEMBER_PORT FROM performance_schema.replication_group_members \
        WHERE MEMBER_ID <> @@server_uuid AND MEMBER_STATE <> 'OFFLINE'";
    if read_variable(session, GROUP_NAME_QUERY).await?.is_none_or(|name| name.is_empty()) {
        return Ok(());
    }
    match none_if_rejected(session.query::<(String, u16)>(OTHERS).await)? {
        Some(others) => {
            others.into_iter().for_each(|(host, port)| members.add(Some(Endpoint { host, port })))
        }
        None => members.add(None),
    }
    Ok(())
}

/// The readers of Amazon Aurora. The rows of deleted instances linger, so old ones are ignored, as AWS's drivers do.
async fn add_aurora_readers(
    session: &mut MySqlSession,
    settings: &MySqlSettings,
    members: &mut DiscoveredMembers,
) -> Result<(), Fault> {
    const VERSION: &str = "SHOW GLOBAL VARIABLES LIKE 'aurora_version'";
    const READERS: &str = "SELECT SERVER_ID FROM information_schema.REPLICA_HOST_STATUS \
        WHERE SESSION_ID <> 'MASTER_SESSION_ID' AND LAST_UPDATE_TIMESTAMP >= NOW() - INTERVAL 300 SECOND";
    if read_variable(session, VERSION).await?.is_none() {
        return Ok(());
    }
    let writer = &settings.network.servers[0];
    let Some(names) = none_if_rejected(session.query::<String>(READERS).await)? else {
        members.add(None);
        return Ok(());
    };
    for name in names {
        let host = provider_sdk::rds_host::instance_host(&writer.host, &name);
        members.add(host.map(|host| Endpoint { host, port: writer.port }));
    }
    Ok(())
}

/// The replicas that are connected.
async fn add_replicas(
    session: &mut MySqlSession,
    dialect: Dialect,
    settings: &MySqlSettings,
    members: &mut DiscoveredMembers,
) -> Result<(), Fault> {
    const READERS: &str = "SELECT HOST FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%'";
    let readers: Vec<String> =
        session.query(READERS).await.map_err(|error| errors::classify_read_error(&error))?;
    if readers.is_empty() {
        return Ok(());
    }
    let (list, privilege) = match dialect {
        Dialect::MariaDb => ("SHOW SLAVE HOSTS", "REPLICATION MASTER ADMIN"),
        Dialect::MySql => ("SHOW REPLICAS", "REPLICATION SLAVE"),
    };
    let listed = session.query::<Row>(list).await;
    // Without the privilege to see the list, or before MySQL 8.0.22, the connections still show how many replicas there are.
    if let Err(error) = &listed
        && errors::server_code(error).is_some_and(|code| code != errors::SYNTAX_ERROR)
        && has_global_privilege(session, privilege).await?
    {
        return Err(errors::classify_read_error(error));
    }
    let Some(listed) = none_if_rejected(listed)? else {
        members.unlocated_count += readers.len();
        return Ok(());
    };
    // A reader that is not listed is a backup or change data capture tool, and has no accounts.
    let replica_count = listed.len();
    let client_hosts: BTreeSet<&str> = readers.iter().map(|host| without_port(host)).collect();
    let sole_client_host = if client_hosts.len() == 1 { client_hosts.first().copied() } else { None };
    let listed: Vec<(String, u16)> =
        listed.iter().filter_map(|row| Some((row.get("Host")?, row.get("Port")?))).collect();
    for (host, port) in &listed {
        let host = if host.is_empty() { sole_client_host } else { Some(host.as_str()) };
        let server = host.map(|host| Endpoint { host: host.to_owned(), port: *port });
        members.add(server.filter(|server| is_trusted_replica(server, settings)));
    }
    members.unlocated_count += replica_count.saturating_sub(listed.len());
    Ok(())
}

/// Whether to send the admin password to a replica. A replica reports its own address and needs fewer rights than an
/// admin, so a private CA must vouch for it unless it is on this machine.
fn is_trusted_replica(server: &Endpoint, settings: &MySqlSettings) -> bool {
    is_loopback(&server.host) || settings.network.tls.ca.is_declared()
}

fn without_port(client: &str) -> &str {
    client.rsplit_once(':').map_or(client, |(host, _)| host)
}

/// The value of one variable; `None` if there is no such variable.
async fn read_variable(session: &mut MySqlSession, query: &str) -> Result<Option<String>, Fault> {
    let rows: Vec<(String, String)> =
        session.query(query).await.map_err(|error| errors::classify_read_error(&error))?;
    Ok(rows.into_iter().next().map(|(_, value)| value))
}

/// Converts an error from the server into `None`, unless it is transient or ended the session.
pub fn none_if_rejected<T>(result: Result<T, Error>) -> Result<Option<T>, Fault> {
    match result {
        Ok(rows) => Ok(Some(rows)),
        Err(error) if !errors::classify_read_error(&error).class.is_transient() => Ok(None),
        Err(error) => Err(errors::classify_read_error(&error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(host: &str, port: u16) -> Endpoint {
        Endpoint { host: host.into(), port }
    }

    #[test]
    fn member_addresses_are_parsed_unless_unknown() {
        assert_eq!(parse_member_address("10.0.0.2:3307", 3306), Some(server("10.0.0.2", 3307)));
        assert_eq!(parse_member_address("db-2", 3306), Some(server("db-2", 3306)));
        for unknown in ["AUTO", "", "10.0.0.2:0"] {
            assert_eq!(parse_member_address(unknown, 3306), None, "{unknown}");
        }
    }

    #[tokio::test]
    async fn servers_that_are_declared_are_not_found_again() {
        let discovered = DiscoveredMembers {
            endpoints: vec![server("127.0.0.1", 3307), server("127.0.0.1", 3308)],
            unlocated_count: 0,
        };
        let primary = server("localhost", 3306);
        let (one, _) =
            remove_declared(discovered.clone(), &[primary.clone(), server("localhost", 3307)]).await;
        assert_eq!(one, DiscoveredMembers { endpoints: vec![server("127.0.0.1", 3308)], unlocated_count: 0 });
        let both = [primary, server("localhost", 1), server("localhost", 2)];
        assert_eq!(
            remove_declared(discovered.clone(), &both).await,
            (DiscoveredMembers::default(), discovered.endpoints),
            "possibly declared under other names"
        );
    }
}
