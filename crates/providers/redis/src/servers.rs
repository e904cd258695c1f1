//! Discovers the servers of a target: the declared ones and those that they report. Each keeps its own users, and
//! changes to them are not replicated.

use std::time::Duration;

use futures::future::join_all;
use provider_sdk::{
    Fault, Login, Probe,
    network::{Endpoint, check_reachable, is_loopback},
};
use types::{caps, observation::FailureClass};

use crate::session::RedisConnector;
use crate::session::RedisSession;
use crate::topology::ReportedServer;

/// This follows a failed login, which may already have taken the whole `connect_timeout`.
const REACHABILITY_TIMEOUT: Duration = Duration::from_millis(500);

/// A server and the result of the admin login there.
pub struct RedisServer {
    pub endpoint: Endpoint,
    /// The id under which the cluster or Sentinel knows it.
    id: Option<String>,
    /// Whether it is declared, or is the only server that accepts writes for some keys. A login that such a server
    /// refuses does not work.
    pub is_required: bool,
    /// Whether the other servers cannot reach it either.
    is_down: bool,
    /// Whether it is not required and accepts connections, but the admin session broke off.
    pub is_interrupted: bool,
    /// Whether another server reports it.
    is_reported: bool,
    session: Result<RedisSession, Fault>,
}

impl RedisServer {
    fn matches(&self, other: &ReportedServer) -> bool {
        let run_id = self.session.as_ref().ok().map(|session| &session.info.run_id);
        let is_known = |id: &String| !id.is_empty() && (self.id.as_ref() == Some(id) || run_id == Some(id));
        self.endpoint == other.endpoint || other.id.as_ref().is_some_and(is_known)
    }

    /// Whether both are the same server under different addresses.
    fn is_same_server(&self, other: &Self) -> bool {
        match (&self.session, &other.session) {
            (Ok(session), Ok(other_session)) => {
                !session.info.run_id.is_empty() && session.info.run_id == other_session.info.run_id
            }
            _ => false,
        }
    }

    /// Returns the admin session, or the reason why there is none.
    pub fn session(&self) -> Result<&RedisSession, Fault> {
        self.session.as_ref().map_err(Clone::clone)
    }

    /// Whether the user's login must work here. A server that is not required and does not have the user is skipped.
    pub async fn is_relevant_for(&self, user: &str) -> Result<bool, Fault> {
        match &self.session {
            _ if self.is_required => Ok(true),
            Ok(session) => Ok(session.read_user(user).await?.is_some()),
            Err(fault) if self.is_interrupted => Err(fault.clone()),
            Err(_) => Ok(false),
        }
    }

    /// Whether only its primary knows it, and forgets it while it is down.
    pub const fn is_forgotten_when_down(&self) -> bool {
        !self.is_required && self.id.is_none()
    }

    /// Whether an operation that fails here must be retried later. A server that only Revolve cannot reach is not awaited.
    pub const fn is_awaited(&self) -> bool {
        self.must_respond() || self.is_down
    }

    /// Whether a failure here fails a read or a planned change. The other servers are reported as unavailable places.
    pub const fn must_respond(&self) -> bool {
        self.session.is_ok() || self.is_required || self.is_interrupted
    }

    /// The reason why a server with an admin session did not list the other servers.
    pub fn discovery_fault(&self) -> Option<Fault> {
        self.session.as_ref().ok()?.check_discovery().err()
    }

    fn add_advice(&mut self) {
        let Err(fault) = &mut self.session else { return };
        if fault.class == FailureClass::WrongCredential {
            *fault = fault.clone().with_advice("create this user there as on the other servers");
        } else if self.is_down {
            *fault = fault.clone().with_advice("if it is gone permanently, make the other servers forget it");
        } else if !self.is_interrupted {
            let advice = "the other servers can reach it: add it to `endpoints` with an address that Revolve can reach";
            *fault = fault.clone().with_advice(advice);
        }
    }
}

impl RedisConnector {
    /// Opens an admin session at every server of the target, including those that the declared ones report.
    pub async fn discover_servers(&self, admin: &Login) -> Vec<RedisServer> {
        self.discover_at_most(caps::MAX_REDIS_SERVERS, admin).await
    }

    /// Beyond `limit` addresses, the servers found so far are still returned, so that a revocation reaches them.
    async fn discover_at_most(&self, limit: usize, admin: &Login) -> Vec<RedisServer> {
        let declared = |endpoint: &Endpoint| ReportedServer {
            endpoint: endpoint.clone(),
            id: None,
            is_required: true,
            is_down: false,
        };
        let mut next: Vec<ReportedServer> = self.servers().iter().map(declared).collect();
        let mut servers: Vec<RedisServer> = Vec::new();
        let mut sentinels = self.sentinels();
        // Another address of a known server is not in `servers`, and would be tried again and again.
        let mut tried: Vec<Endpoint> = self.servers().to_vec();
        let mut is_over_limit = false;
        while !next.is_empty() {
            let mut reported = Vec::new();
            for (server, others) in
                join_all(next.into_iter().map(|candidate| self.connect_to(candidate, admin))).await
            {
                reported.extend(others);
                match servers.iter_mut().find(|known| known.is_same_server(&server)) {
                    Some(same) => {
                        same.is_required |= server.is_required;
                        same.is_reported = true;
                    }
                    None => servers.push(server),
                }
            }
            // Sentinel's entries come first, because they have an id and show whether a replica is down.
            let monitored = self.query_sentinels(std::mem::take(&mut sentinels), &mut servers).await;
            next = Vec::new();
            for other in monitored.into_iter().chain(reported) {
                if let Some(known) = servers.iter_mut().find(|known| known.matches(&other)) {
                    known.is_required |= other.is_required;
                    known.is_reported = true;
                    known.id = known.id.take().or(other.id);
                } else if !tried.contains(&other.endpoint) {
                    if tried.len() >= limit {
                        is_over_limit = true;
                        break;
                    }
                    tried.push(other.endpoint.clone());
                    next.push(other);
                }
            }
        }
        if is_over_limit
            && let Some(session) = servers.iter_mut().find_map(|server| server.session.as_mut().ok())
        {
            session.discovery_gap = Some(format!("the target has more than the limit of {limit} servers"));
        }
        remove_duplicate_addresses(&mut servers, self.servers());
        let is_declared = |server: &RedisServer| self.servers().contains(&server.endpoint);
        servers.iter_mut().filter(|server| !is_declared(server)).for_each(RedisServer::add_advice);
        servers
    }

    /// Returns the group (a primary and its replicas) of each known server, or the only group, as the first responding
    /// Sentinel lists them. If none responds, the set of servers is unknown, and a failed entry for a Sentinel is added to
    /// `servers`.
    async fn query_sentinels(
        &self,
        sentinels: &[Endpoint],
        servers: &mut Vec<RedisServer>,
    ) -> Vec<ReportedServer> {
        let mut last_failure = None;
        for sentinel in sentinels {
            match self.list_monitored_servers(sentinel).await {
                Ok(mut groups) => {
                    let is_found =
                        |candidate: &ReportedServer| servers.iter().any(|server| server.matches(candidate));
                    let is_only_group = groups.len() == 1;
                    groups.retain(|group| is_only_group || group.iter().any(is_found));
                    return groups.into_iter().flatten().collect();
                }
                Err(fault) => last_failure = Some((sentinel, fault.message)),
            }
        }
        servers.extend(last_failure.map(|(sentinel, reason)| RedisServer {
            endpoint: sentinel.clone(),
            // Without an id, the entry would be taken for a replica that only its primary knows.
            id: Some(String::new()),
            is_required: false,
            is_down: true,
            is_interrupted: false,
            is_reported: true,
            session: Err(Fault::unreachable(format!(
                "failed to get the list of servers from any Sentinel: {sentinel}: {reason}"
            ))),
        }));
        Vec::new()
    }

    async fn connect_to(
        &self,
        reported: ReportedServer,
        admin: &Login,
    ) -> (RedisServer, Vec<ReportedServer>) {
        let ReportedServer { endpoint, id, is_required, is_down } = reported;
        let opened = match self.check_safe_to_send(&endpoint) {
            Ok(()) => match self.open_admin_session(&endpoint, admin).await {
                // Try again, because a single refusal would skip this server, and no later call would report that.
                Err(fault) if !is_required && fault.class == FailureClass::WrongCredential => {
                    self.open_admin_session(&endpoint, admin).await
                }
                opened => opened,
            },
            Err(fault) => Err(fault),
        };
        let (session, others) = match opened {
            Ok((session, others)) => (Ok(session), others),
            Err(fault) => (Err(fault.with_context(&endpoint.to_string())), Vec::new()),
        };
        let id = session.as_ref().ok().and_then(|session| session.info.id.clone()).or(id);
        let is_transient =
            |fault: &Fault| matches!(fault.class, FailureClass::Unreachable | FailureClass::Retryable);
        let is_interrupted = !is_required
            && !is_down
            && session.as_ref().is_err_and(is_transient)
            && self.check_safe_to_send(&endpoint).is_ok()
            && check_reachable(&endpoint, REACHABILITY_TIMEOUT).await.is_ok();
        (
            RedisServer { endpoint, id, is_required, is_down, is_interrupted, is_reported: false, session },
            others,
        )
    }

    /// A loopback target never sends a password unencrypted to another host, whatever address a server reports.
    fn check_safe_to_send(&self, endpoint: &Endpoint) -> Result<(), Fault> {
        match self.is_private() && !self.is_encrypted() && !is_loopback(&endpoint.host) {
            true => Err(Fault::unreachable(
                "a password is not sent unencrypted to another host unless that host is declared",
            )),
            false => Ok(()),
        }
    }

    /// Attempts a login at the consumers' address, if that differs from the server's.
    pub async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        let place =
            self.separate_consumer_endpoint().filter(|place| self.check_safe_to_send(place).is_ok())?;
        Some((place.to_string(), self.probe(place, login).await))
    }

    /// Attempts a login at a server, even if that refuses the administrative user.
    pub async fn probe_server(&self, server: &RedisServer, login: &Login) -> Probe {
        let probe = match &server.session {
            // Trying again would only wait for the same timeout.
            Err(fault) if fault.class == FailureClass::Unreachable => Probe::Unknown(fault.clone()),
            Ok(_) | Err(_) => self.probe(&server.endpoint, login).await,
        };
        match (probe, &server.session) {
            (Probe::Unknown(_), Err(fault)) if !server.is_awaited() => {
                Probe::Untestable(fault.message.clone())
            }
            (probe, _) => probe,
        }
    }
}

/// Fails if a server refused to list the others, or if the only known server could not be queried.
pub fn check_all_discovered(servers: &[RedisServer]) -> Result<(), Fault> {
    if let [only] = servers {
        only.session()?;
    }
    servers.iter().find_map(RedisServer::discovery_fault).map_or(Ok(()), Err)
}

/// Removes servers that appear twice because they announce an address in a private network, which Revolve cannot reach.
/// If at least as many servers were declared under other addresses, they are assumed to be the same ones. Cluster
/// members are matched by id instead.
fn remove_duplicate_addresses(servers: &mut Vec<RedisServer>, declared: &[Endpoint]) {
    for is_replica in [false, true] {
        let is_unreachable = |server: &RedisServer| {
            let is_discovered = server.id.is_none() && !declared.contains(&server.endpoint);
            // Of the discovered servers, only primaries are required.
            let has_role = server.is_required != is_replica;
            is_discovered && server.session.is_err() && !server.is_interrupted && has_role
        };
        let is_unreported = |server: &RedisServer| {
            let Ok(session) = &server.session else { return false };
            !server.is_reported && session.info.is_replica == is_replica && !session.info.is_clustered
        };
        if servers.iter().filter(|server| is_unreachable(server)).count()
            <= servers.iter().filter(|server| is_unreported(server)).count()
        {
            servers.retain(|server| !is_unreachable(server));
        }
    }
}

#[cfg(test)]
mod tests {
    use provider_sdk::Material;
    use tokio::{
        io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
        net::TcpListener,
    };

    use super::*;
    use crate::settings::RedisSettings;

    /// Starts a server that accepts every login, and returns its port.
    async fn start_server(replica_port: Option<u16>) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let info = replica_port.map(|port| format!("slave0:ip=127.0.0.1,port={port}")).unwrap_or_default();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (reader, mut writer) = stream.into_split();
                let mut lines = BufReader::new(reader).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    let reply = match line.as_str() {
                        "AUTH" => "+OK\r\n".to_owned(),
                        "INFO" => format!("${}\r\n{info}\r\n", info.len()),
                        _ => continue,
                    };
                    writer.write_all(reply.as_bytes()).await.unwrap();
                }
            }
        });
        port
    }

    #[tokio::test]
    async fn discovery_stops_at_its_limit_and_says_so() {
        let mut port = start_server(None).await;
        for _ in 0..2 {
            port = start_server(Some(port)).await;
        }
        let params = [("host".to_owned(), "127.0.0.1".to_owned()), ("port".to_owned(), port.to_string())];
        let settings = RedisSettings::parse(&params.into()).unwrap();
        let connector = RedisConnector::new(settings, &Material::default()).unwrap();
        let admin = Login::new("default", Material::default());
        assert_eq!(check_all_discovered(&connector.discover_at_most(3, &admin).await), Ok(()));
        let servers = connector.discover_at_most(2, &admin).await;
        assert_eq!(servers.len(), 2);
        let fault = check_all_discovered(&servers).unwrap_err();
        assert!(fault.message.contains("more than the limit of 2 servers"), "{fault}");
    }
}
