//! Discovers and acts on the primary and its standbys. Roles are replicated, sessions are not.
//!
//! Revolve logs in at an undeclared standby only if its certificate is verified. Anyone who may replicate controls the
//! reported address, and would otherwise receive the admin login.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    net::IpAddr,
    sync::Arc,
};

use futures::future::{join, join_all, try_join};
use provider_sdk::{
    ClosedSessions, Effect, Fault, FaultCause, Login, PlaceKind, Probe, RetireRequest, TargetPlace,
    network::{Endpoint, check_reachable},
};
use tokio::{
    net::lookup_host,
    time::{Instant, timeout},
};
use tokio_postgres::Row;
use types::observation::{FailureClass, OTHER_NAMES_PLACE};

use crate::PostgresProvider;
use crate::admin_session::AdminSession;
use crate::errors;
use crate::passwordless::{self, PASSWORDLESS_PLACE};
use crate::rds;
use crate::renamed;
use crate::roles;
use crate::session::PostgresConnector;
use crate::settings::PostgresSettings;
use crate::topology::ServerTopology;
use crate::topology::SessionSource;

const UNDECLARED_STANDBY: &str = "this standby is not listed in `standbys`";
const UNKNOWN_STANDBYS_PLACE: &str = "undeclared standbys";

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
    trusted: Vec<PostgresConnector>,
    /// The other standbys, each by its address, its Aurora name or a placeholder.
    untrusted: BTreeSet<String>,
    /// The inactive replication slots, if there are more than declared standbys that are disconnected. They hold up no
    /// rotation, because a slot may be abandoned or belong to a backup tool.
    inactive_slots: Vec<String>,
    /// The trusted standbys that have not listed their own standbys, each with the cause.
    unlisted: BTreeMap<String, Fault>,
}

/// The standbys that a server reports.
#[derive(Clone, Default)]
struct ReportedStandbys {
    addresses: Vec<Option<IpAddr>>,
    /// Names of Amazon Aurora readers, which report no address.
    readers: Vec<String>,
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

    fn describe_disconnected(&self) -> Option<String> {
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
        // A failure is reported last, so that a revocation still reaches the known servers.
        let discovered = if topology.primaries.is_empty() {
            Ok(DiscoveredStandbys::default())
        } else {
            self.discover_standbys().await
        };
        if let Ok(discovered) = &discovered {
            servers.extend(discovered.trusted.iter().map(|server| (server.clone(), None)));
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
        let mut results = join_all(operations).await;
        let mut unlisted = discovered?.unlisted;
        // The operation may have missed the standbys of such a server.
        for (place, result) in results.iter_mut().filter(|(_, result)| result.is_ok()) {
            if let Some(fault) = unlisted.remove(place) {
                *result = Err(fault);
            }
        }
        Ok(results)
    }

    /// Closes a login's sessions at the servers and at the pooler, or only at those of them that are in `places`.
    pub async fn close_sessions(
        &self,
        request: &RetireRequest<'_>,
        places: Option<&[String]>,
    ) -> Result<ClosedSessions, Fault> {
        let name = request.login.principal.as_str();
        let is_selected =
            |place: &str| places.is_none_or(|places| places.iter().any(|selected| selected == place));
        let pooler = self.connector.settings().consumer_endpoint().to_string();
        let is_pooler_selected = is_selected(&pooler);
        let results = self
            .run_at_servers(is_selected, |client| async move {
                roles::terminate_sessions(&client, &[name]).await.map(|closed| closed.len() as u64)
            })
            .await;
        let pooled = if is_pooler_selected { self.close_pooled_clients(request).await } else { Ok(0) };
        let mut results = results?;
        // The first result is the primary's. Its failure is tolerated only if it is unreachable and a standby responded.
        if places.is_none()
            && let [(_, Err(fault)), standbys @ ..] = &results[..]
        {
            let is_standby_reachable = standbys.iter().any(|(_, result)| result.is_ok());
            if !is_standby_reachable || fault.class != FailureClass::Unreachable {
                return Err(fault.clone());
            }
        }
        results.push((pooler, pooled));
        Ok(results.into_iter().collect())
    }

    /// A role that cannot be disabled yet, for example because a superuser's transaction locks it, must not keep its
    /// sessions meanwhile. Returns `fault`, the failure to disable it, with the result.
    pub async fn close_sessions_if_blocked(&self, request: &RetireRequest<'_>, fault: Fault) -> Fault {
        if fault.class != FailureClass::Retryable || fault.effect != Effect::None {
            return fault;
        }
        match self.close_sessions(request, None).await {
            Ok(closed) if closed.count == 0 => fault,
            Ok(_) => fault.with_advice("its sessions were closed, but it can still log in"),
            Err(other) => fault.with_advice(&format!("its sessions could not be closed either: {other}")),
        }
    }

    /// Tries the login at each server. If one refuses it, also lists where it may still work but could not be tested.
    pub async fn probe_each_place(&self, login: &Login) -> Vec<(String, Probe)> {
        let declared = self.declared_servers().into_iter();
        let mut probes =
            join_all(declared.map(|server| async move { (server.place_name(), server.probe(login).await) }))
                .await;
        let is_down = probes.iter().all(|(_, probe)| matches!(probe, Probe::Unknown(_)));
        let untested = if is_down { Ok(Vec::new()) } else { self.probe_undeclared(login, &mut probes).await };
        if let [(place, _)] = &mut probes[..] {
            // A target with a single place leaves its name empty.
            place.clear();
        }
        let is_incomplete = probes.iter().any(|(_, probe)| matches!(probe, Probe::Unknown(_)));
        if let Some(refusal) = probes.iter().position(|(_, probe)| matches!(probe, Probe::Refused(_))) {
            match untested {
                Ok(untested) => probes.extend(untested),
                // The results already prove nothing, so there is no need to withdraw the refusal.
                Err(_) if is_incomplete => {}
                Err(fault) => {
                    probes[refusal].1 =
                        Probe::Unknown(fault.with_context("failed to look for standbys and renamed roles"))
                }
            }
        }
        probes
    }

    /// Adds the results at undeclared servers to `probes`. Also returns an untestable place for each way in which the login
    /// may still work: at unknown standbys, under another role name, or without a password.
    async fn probe_undeclared(
        &self,
        login: &Login,
        probes: &mut Vec<(String, Probe)>,
    ) -> Result<Vec<(String, Probe)>, Fault> {
        let topology = self.topology(SessionSource::Cached).await;
        for server in topology.servers() {
            if !probes.iter().any(|(place, _)| *place == server.place_name()) {
                probes.push((server.place_name(), server.probe(login).await));
            }
        }
        let has_outage = topology
            .others
            .iter()
            .any(|(_, fault)| fault.as_ref().is_some_and(|fault| fault.class.is_transient()));
        let primary = match topology.primary() {
            Ok(primary) => primary,
            Err(fault) if has_outage => return Err(fault),
            // Logins are also tested at servers that refuse the admin login or have been demoted.
            Err(fault) => {
                return Ok(vec![(UNKNOWN_STANDBYS_PLACE.to_owned(), Probe::Untestable(fault.message))]);
            }
        };
        let discovered = self.discover_standbys().await?;
        let (disconnected, unlisted) = (discovered.describe_disconnected(), &discovered.unlisted);
        // An undeclared standby that cannot be reached counts as untestable, so that retirement does not wait for it.
        let trusted_probes = discovered.trusted.iter().map(|server| async move {
            let started = Instant::now();
            let mut probe = server.probe(login).await;
            // The result is final, so one lost connection must not decide it.
            if matches!(probe, Probe::Unknown(_)) && started.elapsed() < server.settings().connect_timeout {
                probe = server.probe(login).await;
            }
            if let (Probe::Unknown(fault), _) | (Probe::Refused(_), Some(fault)) =
                (&probe, unlisted.get(&server.place_name()))
            {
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
        if probes.iter().any(|(_, probe)| probe.is_accepted()) {
            return Ok(Vec::new());
        }
        let (remains, without_password) = try_join(
            renamed::describe_remains(&primary.session, &login.principal),
            passwordless::describe_logins(&primary.session, &login.principal),
        )
        .await?;
        let gaps = [
            (UNKNOWN_STANDBYS_PLACE, disconnected),
            (OTHER_NAMES_PLACE, remains),
            (PASSWORDLESS_PLACE, without_password),
        ];
        Ok(gaps
            .into_iter()
            .filter_map(|(place, gap)| Some((place.to_owned(), Probe::Untestable(gap?))))
            .collect())
    }

    /// Fails if the sessions of an undeclared standby cannot be read. That is no outage, because the standby is
    /// replicating, and so may have clients.
    pub async fn require_visible_standbys(&self) -> Result<(), Fault> {
        let known = self.topology(SessionSource::Cached).await.servers();
        let mut hidden = Vec::new();
        for place in self.list_servers().await? {
            if place.unavailable_reason.is_some() && known.iter().all(|it| it.place_name() != place.name) {
                hidden.push(place.name);
            }
        }
        if hidden.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the login may be in use at a standby whose clients are not seen: add {} to `standbys`",
            hidden.join(", ")
        );
        Err(Fault::rejected(message).with_cause(FaultCause::UndeclaredServer))
    }

    /// Lists each server, with the reason if it is unavailable. Cascading standbys are included.
    async fn list_servers(&self) -> Result<Vec<TargetPlace>, Fault> {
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
        let DiscoveredStandbys { trusted, mut untrusted, .. } = find_undeclared(&topology, reported).await;
        untrusted.extend(trusted.iter().map(PostgresConnector::place_name));
        untrusted.retain(|name| !places.iter().any(|place| place.name == *name));
        places.extend(untrusted.into_iter().map(|name| server(name, Some(UNDECLARED_STANDBY.to_owned()))));
        Ok(places)
    }

    /// Lists each server and the consumers' address, with the reason if one is unavailable.
    pub async fn list_places(&self) -> Result<Vec<TargetPlace>, Fault> {
        let mut places = self.list_servers().await?;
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

async fn query_standbys(client: &AdminSession) -> Result<ReportedStandbys, Fault> {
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
