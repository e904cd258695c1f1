//! Discovers and acts on the primary and its standbys. Roles are replicated, sessions are not.
//!
//! Revolve logs in at an undeclared standby only if its certificate is verified. Anyone who may replicate controls the
//! reported address, and would otherwise receive the admin login.

use std::{collections::BTreeSet, future::Future, net::IpAddr, sync::Arc};

use futures::future::{join, join_all};
use provider_sdk::{
    Fault, Login, PlaceKind, Probe, TargetPlace,
    network::{Endpoint, check_reachable},
};
use tokio::{net::lookup_host, time::timeout};

use crate::PostgresProvider;
use crate::admin_session::AdminSession;
use crate::errors;
use crate::rds;
use crate::session::PostgresConnector;
use crate::settings::PostgresSettings;
use crate::topology::ServerTopology;
use crate::topology::SessionSource;

const UNDECLARED_STANDBY: &str = "this standby is not listed in `standbys`";

/// Standbys that the target does not declare.
#[derive(Default)]
pub struct DiscoveredStandbys {
    /// The standbys where Revolve may log in.
    trusted: Vec<PostgresConnector>,
    /// The other standbys, by their address as far as it is known.
    untrusted: BTreeSet<String>,
}

/// The standbys that a server reports.
#[derive(Default)]
struct ReportedStandbys {
    addresses: Vec<Option<IpAddr>>,
    /// Names of Amazon Aurora readers, which report no address.
    readers: Vec<String>,
}

impl DiscoveredStandbys {
    /// Describes the standbys that go unchecked.
    pub fn describe_unchecked(&self) -> Option<String> {
        let places: Vec<&str> = self.untrusted.iter().map(String::as_str).collect();
        (!places.is_empty()).then(|| {
            format!(
                "some standbys are not listed in `standbys`, so sessions there are not terminated: {}",
                places.join(", ")
            )
        })
    }
}

impl PostgresProvider {
    /// Discovers the standbys of the primary that are not declared.
    pub async fn discover_standbys(&self) -> Result<DiscoveredStandbys, Fault> {
        let topology = self.topology(SessionSource::Cached).await;
        let reported = query_standbys(&topology.primary()?.session).await?;
        Ok(find_undeclared(&topology, reported).await)
    }

    /// Runs `operation` with an admin session at every server concurrently, so a server that is down does not delay the
    /// others. The first result is the primary's or, if none was found, that of a server that failed to respond.
    pub async fn run_at_all_servers<T, F>(
        &self,
        operation: impl Fn(Arc<AdminSession>) -> F + Sync,
    ) -> Result<Vec<(String, Result<T, Fault>)>, Fault>
    where
        T: Send,
        F: Future<Output = Result<T, Fault>> + Send,
    {
        self.run_at_servers(|_| true, operation).await
    }

    /// Like [`Self::run_at_all_servers`], but only at the servers whose place name passes `is_selected`.
    pub async fn run_at_servers<T, F>(
        &self,
        is_selected: impl Fn(&str) -> bool + Sync,
        operation: impl Fn(Arc<AdminSession>) -> F + Sync,
    ) -> Result<Vec<(String, Result<T, Fault>)>, Fault>
    where
        T: Send,
        F: Future<Output = Result<T, Fault>> + Send,
    {
        let topology = self.topology(SessionSource::Cached).await;
        let mut servers: Vec<(PostgresConnector, Option<Result<_, Fault>>)> = Vec::new();
        for primary in &topology.primaries {
            servers.push((primary.connector.clone(), Some(Ok(Arc::clone(&primary.session)))));
        }
        for (server, fault) in &topology.others {
            servers.push((server.clone(), fault.clone().map(Err)));
        }
        if !topology.primaries.is_empty() {
            for server in self.discover_standbys().await?.trusted {
                servers.push((server, None));
            }
        }
        servers.retain(|(server, _)| is_selected(&server.place_name()));
        let operation = &operation;
        let operations = servers.into_iter().map(|(server, session)| async move {
            let session = match session {
                Some(session) => session,
                None => self.open_session(&server).await.map(Arc::new),
            };
            let outcome = match session {
                Ok(session) => operation(session).await,
                Err(fault) => Err(fault),
            };
            (server.place_name(), outcome)
        });
        Ok(join_all(operations).await)
    }

    /// Tries the login at each server. Waits for an unreachable standby only if it is declared.
    pub async fn probe_each_server(&self, login: &Login) -> Vec<(String, Probe)> {
        let declared = self.declared_servers().into_iter();
        let mut probes =
            join_all(declared.map(|server| async move { (server.place_name(), server.probe(login).await) }))
                .await;
        if probes.iter().all(|(_, probe)| matches!(probe, Probe::Unknown(_))) {
            return probes;
        }
        for server in self.topology(SessionSource::Cached).await.servers() {
            if !probes.iter().any(|(place, _)| *place == server.place_name()) {
                probes.push((server.place_name(), server.probe(login).await));
            }
        }
        let discovered = match self.discover_standbys().await {
            Ok(discovered) => discovered,
            Err(fault) => {
                tracing::debug!(%fault, "failed to list the standbys of the server");
                return probes;
            }
        };
        let trusted_probes = discovered.trusted.iter().map(|server| async move {
            let mut probe = server.probe(login).await;
            if let Probe::Unknown(fault) = probe {
                probe = Probe::Untestable(format!("{UNDECLARED_STANDBY}: {fault}"));
            }
            (server.place_name(), probe)
        });
        probes.extend(join_all(trusted_probes).await);
        probes.extend(
            discovered
                .untrusted
                .into_iter()
                .map(|place| (place, Probe::Untestable(UNDECLARED_STANDBY.to_owned()))),
        );
        probes
    }

    /// Lists each server and the consumers' address, with the reason if one is unavailable. Cascading standbys are
    /// included.
    pub async fn list_places(&self) -> Result<Vec<TargetPlace>, Fault> {
        let server = |name, reason| TargetPlace { name, kind: PlaceKind::Server, unavailable_reason: reason };
        let results = self.run_at_all_servers(|client| async move { query_standbys(&client).await }).await?;
        let (mut places, mut reported) = (Vec::new(), ReportedStandbys::default());
        for (name, result) in results {
            let reason = match result {
                Ok(standbys) => {
                    reported.addresses.extend(standbys.addresses);
                    reported.readers.extend(standbys.readers);
                    None
                }
                Err(fault) => Some(fault.message_without_place(&name).to_owned()),
            };
            places.push(server(name, reason));
        }
        let topology = self.topology(SessionSource::Cached).await;
        let DiscoveredStandbys { trusted, mut untrusted } = find_undeclared(&topology, reported).await;
        untrusted.extend(trusted.iter().map(PostgresConnector::place_name));
        untrusted.retain(|name| !places.iter().any(|place| place.name == *name));
        places.extend(untrusted.into_iter().map(|name| server(name, Some(UNDECLARED_STANDBY.to_owned()))));
        if let Some((name, consumer)) = self.connector.settings().consumer_settings() {
            let reached = check_reachable(&consumer.endpoint(), consumer.connect_timeout).await;
            let reason = reached.err().map(|error| error.to_string());
            places.push(TargetPlace { name, kind: PlaceKind::ForConsumers, unavailable_reason: reason });
        }
        Ok(if places.len() > 1 { places } else { Vec::new() })
    }
}

async fn find_undeclared(topology: &ServerTopology, reported: ReportedStandbys) -> DiscoveredStandbys {
    let servers = topology.servers();
    let primary = &servers[0];
    let settings = primary.settings();
    let known: Vec<Endpoint> = servers.iter().map(|server| server.settings().endpoint()).collect();
    let mut discovered = DiscoveredStandbys::default();
    let mut add = |host: Option<String>, known_as| match host.filter(|_| settings.verifies_host()) {
        Some(host) => discovered.trusted.push(primary.for_server(&Endpoint { host, port: settings.port })),
        None => drop(discovered.untrusted.insert(known_as)),
    };
    for reader in reported.readers {
        let host =
            known.iter().find_map(|server| provider_sdk::rds_host::instance_host(&server.host, &reader));
        if !known.iter().any(|server| host.as_ref() == Some(&server.host)) {
            add(host, reader);
        }
    }
    let unmatched = unmatched_addresses(settings, &known[1..], reported.addresses).await;
    // A standby on the same host must use another port.
    let primary_addresses =
        if unmatched.is_empty() { Vec::new() } else { resolve_addresses(&known[0], settings).await };
    for address in unmatched {
        let known_as = address.map_or("an address that is not shown".to_owned(), |ip| ip.to_string());
        add(address.filter(|ip| !primary_addresses.contains(ip)).map(|ip| ip.to_string()), known_as);
    }
    discovered
}

async fn query_standbys(client: &AdminSession) -> Result<ReportedStandbys, Fault> {
    // Skips clients that receive only a backup, the WAL or single tables: these roles do not log in there.
    const QUERY: &str = "SELECT ARRAY(SELECT host(client_addr) FROM pg_stat_replication AS follower \
            WHERE (state IS NULL OR (state <> 'backup' AND replay_lsn IS NOT NULL)) AND NOT EXISTS \
                (SELECT FROM pg_replication_slots WHERE active_pid = follower.pid AND slot_type = 'logical'))";
    let (row, aurora) = join(client.query_one(QUERY, &[]), rds::list_aurora_instances(client)).await;
    let row = row.map_err(|error| errors::classify_read_error(&error))?;
    let addresses = row.get::<_, Vec<Option<String>>>(0);
    let addresses = addresses.iter().map(|text| text.as_deref()?.parse().ok()).collect();
    let readers = aurora?.map(|instances| instances.readers).unwrap_or_default();
    Ok(ReportedStandbys { addresses, readers })
}

/// Returns the replication addresses that match no declared standby. NAT may rewrite addresses, so they are assumed to
/// be the declared standbys unless there are more of them.
async fn unmatched_addresses(
    settings: &PostgresSettings,
    standbys: &[Endpoint],
    mut connected: Vec<Option<IpAddr>>,
) -> Vec<Option<IpAddr>> {
    if connected.len() <= standbys.len() {
        return Vec::new();
    }
    let mut unmatched = 0;
    for standby in standbys {
        let declared = resolve_addresses(standby, settings).await;
        match connected.iter().position(|address| address.is_some_and(|address| declared.contains(&address)))
        {
            Some(index) => drop(connected.swap_remove(index)),
            None => unmatched += 1,
        }
    }
    if connected.len() <= unmatched { Vec::new() } else { connected }
}

/// Resolves the host name. Returns an empty list if that fails.
async fn resolve_addresses(server: &Endpoint, settings: &PostgresSettings) -> Vec<IpAddr> {
    let resolved = timeout(settings.connect_timeout, lookup_host((server.host.as_str(), server.port))).await;
    match resolved {
        Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_undeclared_standbys_are_unmatched() {
        let given = [("host", "127.0.0.1"), ("admin_user", "r"), ("standbys", "127.0.0.2,127.0.0.3:7")];
        let given = given.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let settings = PostgresSettings::parse(&given).unwrap();
        let address = |last: u8| Some(IpAddr::from([127, 0, 0, last]));
        for (connected, expected) in [
            (vec![address(2), address(3)], vec![]),
            (vec![address(2), address(4), address(3)], vec![address(4)]),
            // The primary may see the two declared standbys under other addresses.
            (vec![address(8), address(9)], vec![]),
            (vec![address(2), address(9)], vec![]),
            (vec![address(2), address(3), None], vec![None]),
        ] {
            assert_eq!(
                unmatched_addresses(&settings, &settings.standbys, connected.clone()).await,
                expected,
                "{connected:?}"
            );
        }
    }
}
