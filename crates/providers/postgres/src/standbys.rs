//! Discovers the standbys that a target does not declare.
//!
//! Revolve logs in at an undeclared standby only if its certificate is verified. Anyone who may replicate controls the
//! reported address, and would otherwise receive the admin login.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use futures::future::{join, join_all};
use provider_sdk::{Fault, network::Endpoint};
use tokio::{net::lookup_host, time::timeout};
use tokio_postgres::Row;

use crate::PostgresProvider;
use crate::admin_session::AdminSession;
use crate::errors;
use crate::rds;
use crate::session::PostgresConnector;
use crate::settings::PostgresSettings;
use crate::topology::{ServerTopology, SessionSource};

/// An SQL array of the addresses of a server's standbys. It skips clients that receive only a backup, the WAL or single
/// tables, because the primary's roles cannot log in there.
macro_rules! standby_addresses {
    () => {
        "ARRAY(SELECT host(client_addr) FROM pg_stat_replication AS follower \
            WHERE (state IS NULL OR (state <> 'backup' AND replay_lsn IS NOT NULL)) AND NOT EXISTS \
                (SELECT FROM pg_replication_slots WHERE active_pid = follower.pid AND slot_type = 'logical'))"
    };
}
pub(crate) use standby_addresses;

/// Standbys that the target does not declare.
#[derive(Default)]
pub struct DiscoveredStandbys {
    /// The standbys where Revolve may log in.
    pub trusted: Vec<PostgresConnector>,
    /// The other standbys, each by its address, its Aurora name or a placeholder.
    pub untrusted: BTreeSet<String>,
    /// The inactive replication slots, if there are more than declared standbys that are disconnected. They hold up no
    /// rotation, because a slot may be abandoned or belong to a backup tool.
    inactive_slots: Vec<String>,
    /// The trusted standbys that have not listed their own standbys, each with the cause.
    pub unlisted: BTreeMap<String, Fault>,
}

/// The standbys that a server reports.
#[derive(Clone, Default)]
pub struct ReportedStandbys {
    pub addresses: Vec<Option<IpAddr>>,
    /// Names of Amazon Aurora readers, which report no address.
    pub readers: Vec<String>,
    inactive_slots: Vec<String>,
}

impl DiscoveredStandbys {
    /// Describes the standbys that go unchecked.
    pub fn describe_unchecked(&self) -> Option<String> {
        let places: Vec<&str> = self.untrusted.iter().map(String::as_str).collect();
        let connected = (!places.is_empty()).then(|| {
            format!(
                "some standbys are not listed in `standbys`, so their clients are not seen, and sessions there are not terminated: {}",
                places.join(", ")
            )
        });
        connected
            .into_iter()
            .chain(self.describe_disconnected())
            .reduce(|first, second| format!("{first}; {second}"))
    }

    pub fn describe_disconnected(&self) -> Option<String> {
        (!self.inactive_slots.is_empty()).then(|| {
            format!(
                "a disconnected standby may still accept old logins, because replication slots are inactive (`{}`): list \
                 it in `standbys`, or drop its slot",
                self.inactive_slots.join("`, `")
            )
        })
    }
}

impl PostgresProvider {
    /// Discovers the undeclared standbys of the primary and of every standby at which Revolve may log in.
    pub async fn discover_standbys(&self) -> Result<DiscoveredStandbys, Fault> {
        let topology = self.topology(SessionSource::Cached).await;
        let mut reported = query_standbys(&topology.primary()?.session).await?;
        reported.addresses.extend_from_slice(&topology.cascading_addresses);
        let (mut asked, mut unlisted) = (BTreeSet::new(), BTreeMap::new());
        loop {
            let discovered = find_undeclared(&topology, reported.clone()).await;
            let unasked =
                Vec::from_iter(discovered.trusted.iter().filter(|it| asked.insert(it.place_name())));
            let results = join_all(unasked.iter().map(|server| self.query_standbys_of(server))).await;
            let known_count = reported.addresses.len();
            for (server, result) in unasked.into_iter().zip(results) {
                match result {
                    Ok(further) => reported.addresses.extend(further.addresses),
                    Err(fault) => {
                        let fault = fault.with_context("failed to list its own standbys");
                        unlisted.insert(server.place_name(), fault);
                    }
                }
            }
            if reported.addresses.len() == known_count {
                return Ok(DiscoveredStandbys { unlisted, ..discovered });
            }
        }
    }

    async fn query_standbys_of(&self, server: &PostgresConnector) -> Result<ReportedStandbys, Fault> {
        query_standbys(&self.open_session(server).await?).await
    }
}

pub async fn find_undeclared(topology: &ServerTopology, reported: ReportedStandbys) -> DiscoveredStandbys {
    let servers = topology.servers();
    let primary = &servers[0];
    let settings = primary.settings();
    let known: Vec<Endpoint> = servers.iter().map(|server| server.settings().endpoint()).collect();
    let mut discovered = DiscoveredStandbys::default();
    let mut add = |host: Option<String>, known_as| match host {
        Some(host) if settings.verifies_host() => {
            discovered.trusted.push(primary.for_server(&Endpoint { host, port: settings.port }))
        }
        Some(_) | None => drop(discovered.untrusted.insert(known_as)),
    };
    for reader in reported.readers {
        let host =
            known.iter().find_map(|server| provider_sdk::rds_host::instance_host(&server.host, &reader));
        if !known.iter().any(|server| host.as_ref() == Some(&server.host)) {
            add(host, reader);
        }
    }
    let connected_count = reported.addresses.len();
    let unmatched =
        unmatched_addresses(settings, &known[1..], &topology.responding_standbys, reported.addresses).await;
    let declared_count = topology.responding_standbys.len() + topology.unchecked.len();
    let disconnected_count = declared_count.saturating_sub(connected_count - unmatched.len());
    // A standby on the primary's host listens on another port, which is unknown, so Revolve cannot log in there.
    let primary_addresses =
        if unmatched.is_empty() { Vec::new() } else { resolve_addresses(&known[0], settings).await };
    for address in unmatched {
        let known_as = address.map_or("an address that is not shown".to_owned(), |ip| ip.to_string());
        add(address.filter(|ip| !primary_addresses.contains(ip)).map(|ip| ip.to_string()), known_as);
    }
    if reported.inactive_slots.len() > disconnected_count {
        discovered.inactive_slots = reported.inactive_slots;
    }
    discovered
}

pub async fn query_standbys(client: &AdminSession) -> Result<ReportedStandbys, Fault> {
    const QUERY: &str = concat!(
        "SELECT ",
        standby_addresses!(),
        ", ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active ORDER BY 1)"
    );
    let (row, aurora) = join(client.query_one(QUERY, &[]), rds::list_aurora_instances(client)).await;
    let row = row.map_err(|error| errors::classify_read_error(&error))?;
    let readers = aurora?.map(|instances| instances.readers).unwrap_or_default();
    Ok(ReportedStandbys { addresses: parse_addresses(&row, 0), readers, inactive_slots: row.get(1) })
}

/// Reads a column that `standby_addresses!` has produced.
pub fn parse_addresses(row: &Row, column: usize) -> Vec<Option<IpAddr>> {
    let addresses: Vec<Option<String>> = row.get(column);
    addresses.iter().map(|text| text.as_deref()?.parse().ok()).collect()
}

/// Returns the replication addresses that match no declared standby. NAT may rewrite addresses, so they are assumed to
/// be the declared standbys that are `responding`, unless there are more of them.
async fn unmatched_addresses(
    settings: &PostgresSettings,
    standbys: &[Endpoint],
    responding: &[Endpoint],
    mut connected: Vec<Option<IpAddr>>,
) -> Vec<Option<IpAddr>> {
    if connected.len() <= responding.len() {
        return Vec::new();
    }
    let mut unmatched_standbys = 0;
    for standby in standbys {
        let declared = resolve_addresses(standby, settings).await;
        match connected.iter().position(|address| address.is_some_and(|address| declared.contains(&address)))
        {
            Some(index) => drop(connected.swap_remove(index)),
            None => unmatched_standbys += usize::from(responding.contains(standby)),
        }
    }
    if connected.len() <= unmatched_standbys { Vec::new() } else { connected }
}

/// Resolves the host name. Returns an empty list if that fails.
pub async fn resolve_addresses(server: &Endpoint, settings: &PostgresSettings) -> Vec<IpAddr> {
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
                unmatched_addresses(&settings, &settings.standbys, &settings.standbys, connected.clone())
                    .await,
                expected,
                "{connected:?}"
            );
        }
    }
}
