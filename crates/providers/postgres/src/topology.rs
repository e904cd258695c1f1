//! Finds the primary among the servers of a target, as libpq does for `target_session_attrs=read-write`. Every step
//! checks again, because a switchover can happen at any time.

use std::{iter, net::IpAddr, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use provider_sdk::{Fault, FaultCause, network::Endpoint};
use tokio::time::{Instant, timeout, timeout_at};
use types::{observation::FailureClass, time::Span};

use crate::PostgresProvider;
use crate::admin_session::AdminSession;
use crate::errors;
use crate::rds;
use crate::session::PostgresConnector;
use crate::session_cache;
use crate::standbys::{parse_addresses, standby_addresses};

/// How long to wait for the other servers once a primary has responded. One of them may claim to be primary too.
const WAIT_FOR_OTHERS: Duration = Duration::from_secs(1);
const CACHED_SESSION_TIMEOUT: Duration = Duration::from_secs(1);
/// How many undeclared servers are tried on the way from a standby to its primary.
const MAX_DISCOVERED: usize = 3;

/// The current primaries and standbys of a target.
#[derive(Debug, Default)]
pub struct ServerTopology {
    /// The servers that accept writes, in the declared order. More than one is a split brain.
    pub primaries: Vec<PrimaryServer>,
    /// The other servers. Faults are kept only if there is no primary, and those servers then come first.
    pub others: Vec<(PostgresConnector, Option<Fault>)>,
    /// Describes each declared server that did not report whether it is a primary, although another one did.
    pub unchecked: Vec<String>,
    /// The servers that have reported that they accept no writes.
    pub responding_standbys: Vec<Endpoint>,
    /// The addresses of the standbys that replicate from those servers.
    pub cascading_addresses: Vec<Option<IpAddr>>,
    /// Undeclared servers that the standbys replicate from.
    upstreams: Vec<Endpoint>,
}

#[derive(Debug)]
pub struct PrimaryServer {
    pub connector: PostgresConnector,
    pub session: Arc<AdminSession>,
    /// The server's start time. Identifies a server that is declared under two names, such as a virtual address and its
    /// own.
    started_at: String,
    /// The time since the server last read its configuration, which includes `pg_hba.conf`.
    pub configuration_age: Span,
}

/// Whether an admin session may come from the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionSource {
    /// Any cached session will do.
    Cached,
    /// A new login proves that the admin password works.
    Fresh,
    /// Uses a cached session if a login has proven the admin password within this time. That is faster than a new session,
    /// whose backend process has to read the catalogue and plan each query first.
    CachedAfterLogin(Duration),
}

/// A server that has responded.
struct ServerStatus {
    session: AdminSession,
    is_writable: bool,
    started_at: String,
    configuration_age: Span,
    /// Empty at a primary.
    cascading_addresses: Vec<Option<IpAddr>>,
}

impl ServerStatus {
    async fn query(session: AdminSession) -> Result<Self, tokio_postgres::Error> {
        const QUERY: &str = "SELECT NOT pg_is_in_recovery() AND current_setting('transaction_read_only') = 'off', \
            extract(epoch FROM pg_postmaster_start_time())::text, \
            greatest(extract(epoch FROM clock_timestamp() - pg_conf_load_time()) * 1000, 0)::bigint, pg_is_in_recovery()";
        // A separate query, so that changes at the primary do not depend on the right to read these views.
        const CASCADING: &str = concat!("SELECT ", standby_addresses!());
        let row = session.query_one(QUERY, &[]).await?;
        let configuration_age = Span(row.get::<_, i64>(2).unsigned_abs());
        let is_standby: bool = row.get(3);
        let cascading_addresses = if is_standby {
            parse_addresses(&session.query_one(CASCADING, &[]).await?, 0)
        } else {
            Vec::new()
        };
        Ok(Self {
            session,
            is_writable: row.get(0),
            started_at: row.get(1),
            configuration_age,
            cascading_addresses,
        })
    }
}

impl ServerTopology {
    /// Returns the primary. If there are several, returns the one that libpq would choose.
    pub fn primary(&self) -> Result<&PrimaryServer, Fault> {
        self.primaries.first().ok_or_else(|| self.no_primary_fault())
    }

    /// Every primary. A change that must hold wherever applications connect is made at all of them.
    pub fn all_primaries(&self) -> Result<&[PrimaryServer], Fault> {
        self.primary().map(|_| self.primaries.as_slice())
    }

    /// Fails during a split brain, to postpone changes that are not urgent.
    pub fn require_one_primary(&self) -> Result<(), Fault> {
        if self.all_primaries()?.len() == 1 {
            return Ok(());
        }
        let places: Vec<String> =
            self.primaries.iter().map(|primary| primary.connector.place_name()).collect();
        Err(Fault::unreachable(format!(
            "several servers claim to be the primary ({}): stop or demote all but one, or remove them from the target",
            places.join(", ")
        )))
    }

    /// Whether no primary was found because every server that responded has refused the admin login.
    pub fn is_admin_refused(&self) -> bool {
        let is_refusal = |fault: &Fault| fault.class == FailureClass::WrongCredential;
        self.primaries.is_empty()
            && self.others.iter().all(|(_, fault)| fault.is_some())
            && self.others.iter().any(|(_, fault)| fault.as_ref().is_some_and(is_refusal))
    }

    /// Every server, primaries first.
    pub fn servers(&self) -> Vec<PostgresConnector> {
        let mut servers: Vec<PostgresConnector> =
            self.primaries.iter().map(|primary| primary.connector.clone()).collect();
        servers.extend(self.others.iter().map(|(connector, _)| connector.clone()));
        servers
    }

    fn add_unchecked(&mut self, server: PostgresConnector, fault: &Fault) {
        let place = server.place_name();
        self.unchecked.push(format!("{place} could not be checked: {}", fault.message_without_place(&place)));
        self.others.push((server, None));
    }

    fn no_primary_fault(&self) -> Fault {
        if let [(_, Some(fault))] = &self.others[..] {
            return fault.clone();
        }
        let mut reasons = Vec::new();
        for (server, fault) in &self.others {
            reasons.push(match fault {
                Some(fault) => fault.message.clone(),
                None => format!("{} is a standby or read-only", server.place_name()),
            });
        }
        for upstream in &self.upstreams {
            reasons.push(format!("{upstream} may be the primary: add it to `standbys`"));
        }
        let first = self.others.first().and_then(|(_, fault)| fault.as_ref());
        let class = first.map_or(FailureClass::Unreachable, |fault| fault.class);
        let fault = Fault::new(class, format!("no primary was found: {}", reasons.join("; ")));
        let are_all_standbys = self.others.iter().all(|(_, failure)| failure.is_none());
        if are_all_standbys { fault.with_cause(FaultCause::ReadOnly) } else { fault }
    }

    /// Whether the topology can be reused within the same step.
    fn is_reusable(&self) -> bool {
        let is_open = self.primaries.iter().all(|primary| !primary.session.is_closed());
        self.is_admin_refused() || (!self.primaries.is_empty() && is_open)
    }

    fn contains(&self, endpoint: &Endpoint) -> bool {
        self.servers().iter().any(|server| server.settings().endpoint() == *endpoint)
    }
}

impl PostgresProvider {
    /// Returns the topology that this step has already discovered, or discovers it.
    pub async fn topology(&self, source: SessionSource) -> Arc<ServerTopology> {
        let mut cached = self.topology.lock().await;
        if let Some(topology) =
            cached.as_ref().filter(|topology| source == SessionSource::Cached && topology.is_reusable())
        {
            return Arc::clone(topology);
        }
        let found = self.find_topology(source).await;
        Arc::clone(cached.insert(Arc::new(found)))
    }

    /// An admin session at the primary.
    pub async fn admin_session(&self) -> Result<Arc<AdminSession>, Fault> {
        let topology = self.topology(SessionSource::Cached).await;
        topology.primary().map(|primary| Arc::clone(&primary.session))
    }

    /// Returns connectors for `host`, then for `standbys`.
    pub fn declared_servers(&self) -> Vec<PostgresConnector> {
        let standbys =
            self.connector.settings().standbys.iter().map(|standby| self.connector.for_server(standby));
        iter::once(self.connector.clone()).chain(standbys).collect()
    }

    pub async fn open_session(&self, server: &PostgresConnector) -> Result<AdminSession, Fault> {
        Ok(self.query_status(server, SessionSource::Cached).await?.session)
    }

    async fn find_topology(&self, source: SessionSource) -> ServerTopology {
        let declared = self.declared_servers();
        let responses = self.query_all_statuses(&declared, source).await;
        let has_primary = responses
            .iter()
            .any(|response| matches!(response, Some(Ok(ServerStatus { is_writable: true, .. }))));
        let mut topology = ServerTopology::default();
        for (server, response) in declared.into_iter().zip(responses) {
            match response {
                Some(Ok(response)) => {
                    self.add_to_topology(&mut topology, server, response, has_primary).await
                }
                Some(Err(fault)) if !has_primary => topology.others.push((server, Some(fault))),
                Some(Err(fault)) => topology.add_unchecked(server, &fault),
                None => topology.add_unchecked(server, &Fault::unreachable("it did not respond in time")),
            }
        }
        self.follow_upstreams(&mut topology).await;
        if topology.primaries.is_empty() {
            topology.others.sort_by_key(|(_, fault)| fault.is_none());
        } else {
            topology.others.iter_mut().for_each(|(_, fault)| *fault = None);
        }
        topology
    }

    /// Queries the servers concurrently. Returns `None` for those that do not respond within [`WAIT_FOR_OTHERS`] of the
    /// first primary.
    async fn query_all_statuses(
        &self,
        servers: &[PostgresConnector],
        source: SessionSource,
    ) -> Vec<Option<Result<ServerStatus, Fault>>> {
        let mut pending = FuturesUnordered::new();
        let mut responses = Vec::new();
        for (index, server) in servers.iter().enumerate() {
            pending.push(async move { (index, self.query_status(server, source).await) });
            responses.push(None);
        }
        let mut deadline = None;
        loop {
            let next = match deadline {
                Some(deadline) => timeout_at(deadline, pending.next()).await.unwrap_or(None),
                None => pending.next().await,
            };
            let Some((index, response)) = next else { return responses };
            if matches!(response, Ok(ServerStatus { is_writable: true, .. })) {
                deadline.get_or_insert(Instant::now() + WAIT_FOR_OTHERS);
            }
            responses[index] = Some(response);
        }
    }

    async fn query_status(
        &self,
        server: &PostgresConnector,
        source: SessionSource,
    ) -> Result<ServerStatus, Fault> {
        let may_reuse = match source {
            SessionSource::Cached => true,
            SessionSource::Fresh => false,
            SessionSource::CachedAfterLogin(within) => {
                session_cache::confirm_login(server, &self.admin, within).await
            }
        };
        if may_reuse && let Some(status) = self.query_cached_session(server).await {
            return Ok(status);
        }
        let fresh = server.open_admin_session(&self.admin, None).await?;
        let status = ServerStatus::query(fresh).await;
        status.map_err(|error| errors::classify_read_error(&error).with_context(&server.place_name()))
    }

    /// Returns the status from the first cached session that responds, and drops those that do not.
    async fn query_cached_session(&self, server: &PostgresConnector) -> Option<ServerStatus> {
        loop {
            let session = session_cache::take(server.settings(), &self.admin)?;
            if let Ok(Ok(status)) = timeout(CACHED_SESSION_TIMEOUT, ServerStatus::query(session)).await {
                return Some(status);
            }
        }
    }

    async fn add_to_topology(
        &self,
        topology: &mut ServerTopology,
        server: PostgresConnector,
        response: ServerStatus,
        has_primary: bool,
    ) {
        let ServerStatus { session, is_writable, started_at, configuration_age, cascading_addresses } =
            response;
        if is_writable && !topology.primaries.iter().any(|primary| primary.started_at == started_at) {
            topology.primaries.push(PrimaryServer {
                connector: server,
                session: Arc::new(session),
                started_at,
                configuration_age,
            });
            return;
        }
        if !is_writable {
            topology.responding_standbys.push(server.settings().endpoint());
            topology.cascading_addresses.extend(cascading_addresses);
        }
        if !has_primary {
            match query_upstream(&session, &server).await {
                Ok(Some(upstream)) if !topology.upstreams.contains(&upstream) => {
                    topology.upstreams.push(upstream)
                }
                Ok(_) => {}
                Err(fault) => tracing::debug!(%fault, "failed to read where a standby replicates from"),
            }
        }
        session_cache::put(server.settings(), &self.admin, session);
        topology.others.push((server, None));
    }

    /// Looks for an undeclared primary. Like an undeclared standby, it must prove its host name with a certificate.
    async fn follow_upstreams(&self, topology: &mut ServerTopology) {
        let mut upstreams = std::mem::take(&mut topology.upstreams);
        upstreams.retain(|upstream| !topology.contains(upstream));
        topology.upstreams = upstreams;
        if !self.connector.settings().verifies_host() {
            return;
        }
        for _ in 0..MAX_DISCOVERED {
            if !topology.primaries.is_empty() {
                return;
            }
            let next = topology.upstreams.iter().find(|upstream| !topology.contains(upstream));
            let Some(next) = next else { return };
            let server = self.connector.for_server(next);
            match self.query_status(&server, SessionSource::Cached).await {
                Ok(response) => self.add_to_topology(topology, server, response, false).await,
                Err(fault) => topology.others.push((server, Some(Fault::unreachable(fault.message)))),
            }
        }
    }
}

impl Drop for PostgresProvider {
    fn drop(&mut self) {
        let Some(topology) = self.topology.get_mut().take().and_then(Arc::into_inner) else { return };
        for PrimaryServer { connector, session, .. } in topology.primaries {
            if let Some(session) = Arc::into_inner(session) {
                session_cache::put(connector.settings(), &self.admin, session);
            }
        }
    }
}

/// The server that a standby replicates from.
async fn query_upstream(
    session: &AdminSession,
    standby: &PostgresConnector,
) -> Result<Option<Endpoint>, Fault> {
    const SENDER: &str = "SELECT sender_host, sender_port FROM pg_stat_wal_receiver \
        WHERE sender_host !~ '^[/@]' AND sender_port IS NOT NULL";
    let settings = standby.settings();
    if let Some(instances) = rds::list_aurora_instances(session).await? {
        let host = instances
            .writer
            .and_then(|writer| provider_sdk::rds_host::instance_host(&settings.host, &writer));
        return Ok(host.map(|host| Endpoint { host, port: settings.port }));
    }
    let row = session.query_opt(SENDER, &[]).await.map_err(|error| errors::classify_read_error(&error))?;
    Ok(row.and_then(|row| Some(Endpoint { host: row.get(0), port: row.get::<_, i32>(1).try_into().ok()? })))
}
