//! Discovers the servers of a target: the declared ones and those that they report. Each keeps its own users, and
//! changes to them are not replicated.

use futures::future::join_all;
use model::{caps, process::attempt::FailureClass};
use provider_sdk::{
    Fault, Login, Probe,
    network::{Endpoint, is_loopback},
};

use crate::{
    neighbours::Neighbour,
    session::{Connector, Session},
};

/// A server and the result of the admin login there.
pub struct Server {
    pub endpoint: Endpoint,
    /// The id under which the cluster or Sentinel knows it.
    id: Option<String>,
    /// Whether it is declared, or is the only server that accepts writes for some keys. A login that such a server
    /// refuses does not work.
    pub is_needed: bool,
    /// Whether the other servers cannot reach it either.
    is_away: bool,
    /// Whether another server reports it.
    is_named: bool,
    session: Result<Session, Fault>,
}

impl Server {
    fn is(&self, other: &Neighbour) -> bool {
        let run = self.session.as_ref().ok().map(|session| &session.about.run);
        let is_known = |id: &String| !id.is_empty() && (self.id.as_ref() == Some(id) || run == Some(id));
        self.endpoint == other.endpoint || other.id.as_ref().is_some_and(is_known)
    }

    /// Whether both are the same server under different addresses.
    fn is_twin(&self, other: &Self) -> bool {
        match (&self.session, &other.session) {
            (Ok(one), Ok(two)) => !one.about.run.is_empty() && one.about.run == two.about.run,
            _ => false,
        }
    }

    /// Returns the admin session, or the reason why there is none.
    pub fn session(&self) -> Result<&Session, Fault> {
        self.session.as_ref().map_err(Clone::clone)
    }

    /// Whether the user's login must work here. A server that is not required and does not have the user is skipped.
    pub async fn concerns(&self, user: &str) -> bool {
        match &self.session {
            _ if self.is_needed => true,
            Ok(session) => session.user(user).await.is_ok_and(|found| found.is_some()),
            Err(_) => false,
        }
    }

    /// Whether only its primary knows it, and forgets it while it is down.
    pub const fn is_forgotten_when_away(&self) -> bool {
        !self.is_needed && self.id.is_none()
    }

    /// Whether an operation that fails here must be retried later.
    pub const fn is_awaited(&self) -> bool {
        self.session.is_ok() || self.is_needed || self.is_away
    }

    fn advise(&mut self) {
        let Err(fault) = &mut self.session else { return };
        if fault.class == FailureClass::WrongCredential {
            *fault = fault.clone().advised("create this user there as on the other servers");
        } else if self.is_away {
            *fault = fault.clone().advised("if it is gone permanently, make the other servers forget it");
        } else {
            let advice = "the other servers can reach it: add it to `endpoints` with an address that Revolve can reach";
            *fault = fault.clone().advised(advice);
        }
    }
}

impl Connector {
    /// Opens an admin session at every server of the target, including those that the declared ones report.
    pub async fn find(&self, admin: &Login) -> Vec<Server> {
        let declared = |endpoint: &Endpoint| Neighbour {
            endpoint: endpoint.clone(),
            id: None,
            is_needed: true,
            is_away: false,
        };
        let mut next: Vec<Neighbour> = self.servers().iter().map(declared).collect();
        let mut found: Vec<Server> = Vec::new();
        let mut sentinels = self.sentinels();
        while !next.is_empty() {
            let mut reported = Vec::new();
            for (server, others) in join_all(next.into_iter().map(|one| self.enter(one, admin))).await {
                reported.extend(others);
                match found.iter_mut().find(|known| known.is_twin(&server)) {
                    Some(same) => {
                        same.is_needed |= server.is_needed;
                        same.is_named = true;
                    }
                    None => found.push(server),
                }
            }
            // Sentinel's entries come first, because Sentinel knows more.
            let watched = self.ask_sentinels(std::mem::take(&mut sentinels), &mut found).await;
            next = Vec::new();
            for other in watched.into_iter().chain(reported) {
                if let Some(known) = found.iter_mut().find(|known| known.is(&other)) {
                    known.is_needed |= other.is_needed;
                    known.is_named = true;
                    known.id = known.id.take().or(other.id);
                } else if !next.iter().any(|it: &Neighbour| it.endpoint == other.endpoint) {
                    next.push(other);
                }
            }
            next.truncate(caps::PLACES.saturating_sub(found.len()));
        }
        leave_out_other_names(&mut found, self.servers());
        let is_declared = |server: &Server| self.servers().contains(&server.endpoint);
        found.iter_mut().filter(|server| !is_declared(server)).for_each(Server::advise);
        found
    }

    /// Returns the servers that the first responding Sentinel groups with those in `found`. If none responds, the set
    /// of servers is unknown, and a failed entry for a Sentinel is added to `found`.
    async fn ask_sentinels(&self, sentinels: &[Endpoint], found: &mut Vec<Server>) -> Vec<Neighbour> {
        let mut last_failure = None;
        for sentinel in sentinels {
            match self.watched_by(sentinel).await {
                Ok(mut all) => {
                    let is_found = |one: &Neighbour| found.iter().any(|server| server.is(one));
                    let is_only_group = all.len() == 1;
                    all.retain(|group| is_only_group || group.iter().any(is_found));
                    return all.into_iter().flatten().collect();
                }
                Err(fault) => last_failure = Some((sentinel, fault.message)),
            }
        }
        found.extend(last_failure.map(|(sentinel, reason)| Server {
            endpoint: sentinel.clone(),
            id: Some(String::new()),
            is_needed: false,
            is_away: true,
            is_named: true,
            session: Err(Fault::unreachable(format!(
                "failed to get the list of servers from any Sentinel: {sentinel}: {reason}"
            ))),
        }));
        Vec::new()
    }

    async fn enter(&self, neighbour: Neighbour, admin: &Login) -> (Server, Vec<Neighbour>) {
        let Neighbour { endpoint, id, is_needed, is_away } = neighbour;
        let opened = match self.may_send_to(&endpoint) {
            Ok(()) => self.administer(&endpoint, admin).await,
            Err(fault) => Err(fault),
        };
        let (session, others) = match opened {
            Ok((session, others)) => (Ok(session), others),
            Err(fault) => (Err(fault.within(&endpoint.to_string())), Vec::new()),
        };
        let id = session.as_ref().ok().and_then(|session| session.about.id.clone()).or(id);
        (Server { endpoint, id, is_needed, is_away, is_named: false, session }, others)
    }

    /// A loopback target never sends a password unencrypted to another host, whatever address a server reports.
    fn may_send_to(&self, endpoint: &Endpoint) -> Result<(), Fault> {
        match self.is_private() && !self.is_encrypted() && !is_loopback(&endpoint.host) {
            true => Err(Fault::unreachable(
                "a password is not sent unencrypted to another host unless that host is declared",
            )),
            false => Ok(()),
        }
    }

    /// Attempts a login at the consumers' address, if that differs from the server's.
    pub async fn try_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        let place = self.consumers_elsewhere().filter(|place| self.may_send_to(place).is_ok())?;
        Some((place.to_string(), self.probe(place, login).await))
    }

    /// Attempts a login at a server. If the server is not required and has no admin session, a successful login is
    /// reported as unknown.
    pub async fn try_at(&self, server: &Server, login: &Login) -> Probe {
        let probe = match &server.session {
            // Trying again would only wait for the same timeout.
            Err(fault) if fault.class == FailureClass::Unreachable => Probe::Unknown(fault.clone()),
            Ok(_) | Err(_) => self.probe(&server.endpoint, login).await,
        };
        match (probe, &server.session) {
            (probe, _) if server.is_needed => probe,
            (Probe::Live, Err(fault)) => {
                let message = format!("`{}` logs in there, and cannot be changed: {fault}", login.principal);
                Probe::Unknown(Fault { message, ..fault.clone() })
            }
            (Probe::Unknown(_), Err(fault)) if !server.is_away => Probe::Unasked(fault.message.clone()),
            (probe, _) => probe,
        }
    }
}

/// Removes servers that appear twice because they announce an address in a private network, which Revolve cannot reach.
/// If at least as many servers were declared under other addresses, they are assumed to be the same ones. Cluster
/// members are matched by id instead.
fn leave_out_other_names(found: &mut Vec<Server>, declared: &[Endpoint]) {
    for is_replica in [false, true] {
        let is_unreachable = |server: &Server| {
            let is_discovered = server.id.is_none() && !declared.contains(&server.endpoint);
            is_discovered && server.session.is_err() && server.is_needed != is_replica
        };
        let is_unreported = |server: &Server| {
            let session = server.session.as_ref().ok().filter(|_| !server.is_named);
            session.is_some_and(|it| it.about.is_replica == is_replica && !it.about.is_clustered)
        };
        if found.iter().filter(|it| is_unreachable(it)).count()
            <= found.iter().filter(|it| is_unreported(it)).count()
        {
            found.retain(|server| !is_unreachable(server));
        }
    }
}
