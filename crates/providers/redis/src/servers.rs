//! The servers of a target: those that are declared, and those that they name. Each keeps its own users, and none hears of a change at
//! another.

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
    /// By which the members of its cluster, or Sentinel, know it.
    id: Option<String>,
    /// Whether it was declared, or some of the keys are written there alone: a login that is refused there does not work.
    pub is_needed: bool,
    /// Whether the others do not reach it either.
    is_away: bool,
    /// Whether another one names it by the same address.
    is_named: bool,
    session: Result<Session, Fault>,
}

impl Server {
    fn is(&self, other: &Neighbour) -> bool {
        let run = self.session.as_ref().ok().map(|session| &session.about.run);
        let is_known = |id: &String| !id.is_empty() && (self.id.as_ref() == Some(id) || run == Some(id));
        self.endpoint == other.endpoint || other.id.as_ref().is_some_and(is_known)
    }

    /// Whether it is another address of a server.
    fn is_twin(&self, other: &Self) -> bool {
        match (&self.session, &other.session) {
            (Ok(one), Ok(two)) => !one.about.run.is_empty() && one.about.run == two.about.run,
            _ => false,
        }
    }

    /// What the administrative user acts with, or why it cannot, and what helps.
    pub fn session(&self) -> Result<&Session, Fault> {
        self.session.as_ref().map_err(Clone::clone)
    }

    /// Whether a login counts here: a server that was found, and does not know the user, is left alone.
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

    /// Whether what cannot be done here at present is to be done later.
    pub const fn is_awaited(&self) -> bool {
        self.session.is_ok() || self.is_needed || self.is_away
    }

    fn advise(&mut self) {
        let Err(fault) = &mut self.session else { return };
        if fault.class == FailureClass::WrongCredential {
            *fault = fault.clone().advised("make this user there as at the others");
        } else if self.is_away {
            *fault = fault.clone().advised("if it is gone permanently, let the others forget it");
        } else {
            let advice = "the other servers do reach it: name it in `endpoints` by an address that leads there from here";
            *fault = fault.clone().advised(advice);
        }
    }
}

impl Connector {
    /// Connects the administrative user to every server of the target, those included that the declared ones name.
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
            let mut named = Vec::new();
            for (server, others) in join_all(next.into_iter().map(|one| self.enter(one, admin))).await {
                named.extend(others);
                match found.iter_mut().find(|known| known.is_twin(&server)) {
                    Some(twin) => {
                        twin.is_needed |= server.is_needed;
                        twin.is_named = true;
                    }
                    None => found.push(server),
                }
            }
            // They come first: they know more.
            let watched = self.ask_sentinels(std::mem::take(&mut sentinels), &mut found).await;
            next = Vec::new();
            for other in watched.into_iter().chain(named) {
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

    /// The servers that belong together with those that were found, by the first Sentinel that answers. Where none does, it is open
    /// which servers there are.
    async fn ask_sentinels(&self, sentinels: &[Endpoint], found: &mut Vec<Server>) -> Vec<Neighbour> {
        let mut silent = None;
        for sentinel in sentinels {
            match self.watched_by(sentinel).await {
                Ok(mut all) => {
                    let is_found = |one: &Neighbour| found.iter().any(|server| server.is(one));
                    let is_alone = all.len() == 1;
                    all.retain(|together| is_alone || together.iter().any(is_found));
                    return all.into_iter().flatten().collect();
                }
                Err(fault) => silent = Some((sentinel, fault.message)),
            }
        }
        found.extend(silent.map(|(sentinel, why)| Server {
            endpoint: sentinel.clone(),
            id: Some(String::new()),
            is_needed: false,
            is_away: true,
            is_named: true,
            session: Err(Fault::unreachable(format!(
                "no Sentinel tells which servers there are: {sentinel}: {why}"
            ))),
        }));
        Vec::new()
    }

    async fn enter(&self, one: Neighbour, admin: &Login) -> (Server, Vec<Neighbour>) {
        let Neighbour { endpoint, id, is_needed, is_away } = one;
        let entered = match self.may_send_to(&endpoint) {
            Ok(()) => self.administer(&endpoint, admin).await,
            Err(fault) => Err(fault),
        };
        let (session, others) = match entered {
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
                "no password is sent to another machine in the clear, unless it is declared",
            )),
            false => Ok(()),
        }
    }

    /// Attempts a login where consumers connect, where that is another address.
    pub async fn try_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        let place = self.consumers_elsewhere().filter(|place| self.may_send_to(place).is_ok())?;
        Some((place.to_string(), self.probe(place, login).await))
    }

    /// Attempts a login at a server. Of one that nobody could act at it is not said that the login is dead or alive.
    pub async fn try_at(&self, server: &Server, login: &Login) -> Probe {
        let seen = match &server.session {
            // To find out the same again would take as long once more.
            Err(fault) if fault.class == FailureClass::Unreachable => Probe::Unknown(fault.clone()),
            Ok(_) | Err(_) => self.probe(&server.endpoint, login).await,
        };
        match (seen, &server.session) {
            (seen, _) if server.is_needed => seen,
            (Probe::Live, Err(fault)) => {
                let what = format!("`{}` logs in there, and cannot be changed: {fault}", login.principal);
                Probe::Unknown(Fault { message: what, ..fault.clone() })
            }
            (Probe::Unknown(_), Err(fault)) if !server.is_away => Probe::Unasked(fault.message.clone()),
            (seen, _) => seen,
        }
    }
}

/// Servers in networks of their own announce addresses that lead nowhere from here. Where as many were declared by other addresses, they
/// are the same ones. Members of a cluster are known by their ids.
fn leave_out_other_names(found: &mut Vec<Server>, declared: &[Endpoint]) {
    for is_replica in [false, true] {
        let is_lost = |server: &Server| {
            let is_found = server.id.is_none() && !declared.contains(&server.endpoint);
            is_found && server.session.is_err() && server.is_needed != is_replica
        };
        let is_renamed = |server: &Server| {
            let session = server.session.as_ref().ok().filter(|_| !server.is_named);
            session.is_some_and(|it| it.about.is_replica == is_replica && !it.about.is_clustered)
        };
        if found.iter().filter(|it| is_lost(it)).count() <= found.iter().filter(|it| is_renamed(it)).count() {
            found.retain(|server| !is_lost(server));
        }
    }
}
