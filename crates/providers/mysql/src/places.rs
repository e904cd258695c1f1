//! Runs operations at every server of a MySQL target, and at every account that a login matches.

use std::time::Duration;

use futures::future::join_all;
use model::{process::attempt::FailureClass, time::Time};
use provider_sdk::{
    ClosedSessions, Fault, Login, LoginActivity, Place, PlaceKind, Probe, TEMPORARY_PREFIX, network::Endpoint,
};
use tokio::time::sleep;

use crate::{
    Server, accounts, accounts::Account, activity, activity::Clients, members, members::Members,
    session::Session,
};

/// How often to poll replicas for a new password within one attempt.
const LOOKS: u32 = 20;
const BETWEEN_LOOKS: Duration = Duration::from_millis(100);

impl Server {
    /// A session at the primary. Each member of a cluster does: while the declared one is down, another one of `endpoints`
    /// serves.
    pub(super) async fn writer(&self) -> Result<(&Endpoint, Session), Fault> {
        let [primary, others @ ..] = self.connector.servers() else {
            return Err(Fault::permanent("no server is declared"));
        };
        let fault = match self.connector.administer(primary, &self.admin).await {
            Ok(mut session) => {
                if others.is_empty() || !members::is_cut_off(&mut session).await? {
                    return Ok((primary, session));
                }
                Fault::retryable(format!("{primary} has lost the other members of its cluster"))
            }
            Err(fault) if is_away(&fault) => fault,
            Err(fault) => return Err(fault),
        };
        for other in others {
            if let Ok(mut session) = self.connector.administer(other, &self.admin).await
                && members::is_writer(&mut session).await?
            {
                return Ok((other, session));
            }
        }
        Err(fault)
    }

    pub(super) async fn probe_at_writer(&self, login: &Login) -> Probe {
        let probe = self.attempt(self.primary(), login).await;
        if let Probe::Unknown(fault) = &probe
            && is_away(fault)
            && self.connector.servers().len() > 1
            && let Ok((server, _)) = self.writer().await
        {
            return self.attempt(server, login).await;
        }
        probe
    }

    /// Servers that the target itself names beside those that are declared.
    pub(super) async fn members(&self) -> Result<Members, Fault> {
        let mut session = self.administer().await?;
        let dialect = accounts::facts(&mut session).await?.dialect;
        members::others(&mut session, dialect, self.connector.settings()).await
    }

    pub(super) async fn all_servers(&self) -> Result<Vec<Place>, Fault> {
        let found = self.members().await?.found;
        let all = self.connector.servers().iter().chain(&found);
        Ok(join_all(all.map(|server| self.place(server))).await)
    }

    async fn place(&self, server: &Endpoint) -> Place {
        let hindrance = self.connector.administer(server, &self.admin).await.err().map(|fault| fault.message);
        Place { name: server.to_string(), kind: PlaceKind::Server, hindrance }
    }

    async fn probe_at(&self, server: &Endpoint, login: &Login) -> (String, Probe) {
        (server.to_string(), self.attempt(server, login).await)
    }

    /// Attempts a login at one server. Where that asks for a plugin which no client has here, the hashes tell. MySQL does so for names
    /// that it does not know, too.
    async fn attempt(&self, server: &Endpoint, login: &Login) -> Probe {
        let probe = self.connector.probe(server, login).await;
        if !matches!(probe, Probe::Unasked(_)) {
            return probe;
        }
        self.stored_at(server, login).await.map_or_else(Probe::Unknown, |reported| reported.unwrap_or(probe))
    }

    async fn stored_at(&self, server: &Endpoint, login: &Login) -> Result<Option<Probe>, Fault> {
        let mut session = self.connector.administer(server, &self.admin).await?;
        let dialect = accounts::facts(&mut session).await?.dialect;
        let all = accounts::named(&mut session, dialect, &login.principal).await?;
        let Some(account) = accounts::declared(all, self.user_host()).0 else {
            return Ok(Some(Probe::Refused("there is no such account".into())));
        };
        let is_comparable = account.is_locked || account.takes(login.password()).is_some();
        Ok(if is_comparable { compared(&account, login.password(), true) } else { None })
    }

    /// Attempts a login at each server, and compares the password with each account of the name that is for other hosts.
    pub(super) async fn probe_each(&self, login: &Login) -> Vec<(String, Probe)> {
        let declared = self.connector.servers().iter();
        let mut seen = join_all(declared.map(|server| self.probe_at(server, login))).await;
        let (members, accounts) = match self.beside(login).await {
            Ok(found) => found,
            Err(fault) => {
                // The login may work at places that only the server knows.
                if let Some((_, probe @ Probe::Refused(_))) = seen.first_mut() {
                    *probe = Probe::Unknown(fault);
                }
                return seen;
            }
        };
        for (place, probe) in join_all(members.found.iter().map(|server| self.probe_at(server, login))).await
        {
            // The target reports it as running, so the route to it is missing.
            let probe = if let Probe::Unknown(fault) = probe { Probe::Unasked(fault.message) } else { probe };
            seen.push((place, probe));
        }
        seen.extend(accounts);
        seen
    }

    /// Further servers, and how the password stands at accounts for other hosts.
    async fn beside(&self, login: &Login) -> Result<(Members, Vec<(String, Probe)>), Fault> {
        let mut session = self.administer().await?;
        let dialect = accounts::facts(&mut session).await?.dialect;
        let members = members::others(&mut session, dialect, self.connector.settings()).await?;
        let all = accounts::named(&mut session, dialect, &login.principal).await?;
        let (declared, others) = accounts::declared(all, self.user_host());
        let seen = others.iter().filter_map(|other| {
            let moves = declared.as_ref().is_some_and(|declared| declared.moves_with(other, None));
            let name = format!("{}@{}", login.principal, other.host);
            Some((name, compared(other, login.password(), moves)?))
        });
        Ok((members, seen.collect()))
    }

    /// How a new password stands at each place, where there are several; those that follow are given a moment.
    pub(super) async fn followed(&self, login: &Login) -> Vec<(String, Probe)> {
        let mut seen = self.probe_each(login).await;
        for _ in 1..LOOKS {
            if !seen.iter().any(|(_, probe)| matches!(probe, Probe::Refused(_))) {
                break;
            }
            sleep(BETWEEN_LOOKS).await;
            seen = self.probe_each(login).await;
        }
        if seen.len() > 1 { seen } else { Vec::new() }
    }

    /// Marks the replicas that refuse a new password only because they have not replicated it yet. Temporary users do not
    /// wait for them, because break-glass access must work while replication is broken.
    pub(super) async fn mark_lagging(
        &self,
        login: &Login,
        seen: &mut [(String, Probe)],
    ) -> Result<(), Fault> {
        let is_refused = seen.iter().any(|(_, probe)| matches!(probe, Probe::Refused(_)));
        if !is_refused || login.principal.starts_with(TEMPORARY_PREFIX) {
            return Ok(());
        }
        let (declared, found) = (self.connector.servers(), self.members().await?.found);
        for (place, probe) in seen {
            let server = declared.iter().chain(&found).find(|server| server.to_string() == *place);
            if let (Probe::Refused(why), Some(server)) = (&*probe, server)
                && (declared.contains(server) || self.will_catch_up(server).await?)
            {
                *probe = Probe::lagging(why);
            }
        }
        Ok(())
    }

    /// Whether a discovered replica shares the accounts, and is not known to be delayed on purpose.
    async fn will_catch_up(&self, server: &Endpoint) -> Result<bool, Fault> {
        match self.connector.administer(server, &self.admin).await {
            Ok(mut session) => Ok(!members::is_delayed(&mut session).await?),
            Err(fault) if is_away(&fault) => Err(fault),
            Err(_) => Ok(false),
        }
    }

    /// Closes the sessions of a user at servers that were down before.
    pub(super) async fn cut_late(&self, username: &str, places: &[String]) -> Result<ClosedSessions, Fault> {
        let found = self.members().await?.found;
        let all = self.connector.servers().iter().chain(&found);
        let meant: Vec<&Endpoint> = all.filter(|server| places.contains(&server.to_string())).collect();
        let cut = join_all(meant.iter().map(|server| self.cut_at(server, username))).await;
        Ok(meant.iter().map(ToString::to_string).zip(cut).collect())
    }

    /// Kills a user's sessions at each server and reports declared servers that do not answer.
    pub(super) async fn cut(&self, username: &str) -> Result<ClosedSessions, Fault> {
        let first = self.cut_at_writer(username).await;
        let (done, found, mut count) = match &first {
            Ok((server, members, count)) => (Some(*server), members.found.as_slice(), *count),
            Err(_) => (None, &[][..], 0),
        };
        let declared: Vec<&Endpoint> =
            self.connector.servers().iter().filter(|server| Some(*server) != done).collect();
        let (cut, others) = tokio::join!(
            join_all(declared.iter().map(|server| self.cut_at(server, username))),
            join_all(found.iter().map(|server| self.cut_at(server, username)))
        );
        // `out_of_reach` reports the other unreachable servers.
        count += others.into_iter().flatten().sum::<u64>();
        let mut missed = Vec::new();
        for (server, cut) in declared.iter().zip(cut) {
            match cut {
                Ok(cut) => count += cut,
                Err(fault) => missed.push((server.to_string(), fault.message)),
            }
        }
        match first {
            Err(fault) if missed.len() == declared.len() => Err(fault),
            Ok(_) | Err(_) => Ok(ClosedSessions { count, missed }),
        }
    }

    /// In the session that asks who else there is: a full server has one connection left for administrators.
    async fn cut_at_writer(&self, username: &str) -> Result<(&Endpoint, Members, u64), Fault> {
        let (server, mut session) = self.writer().await?;
        let dialect = accounts::facts(&mut session).await?.dialect;
        let members = members::others(&mut session, dialect, self.connector.settings()).await?;
        let cut = activity::sever(&mut session, username).await;
        Ok((server, members, cut.map_err(|fault| fault.within(&server.to_string()))?))
    }

    async fn cut_at(&self, server: &Endpoint, username: &str) -> Result<u64, Fault> {
        let mut session = self.connector.administer(server, &self.admin).await?;
        activity::sever(&mut session, username).await.map_err(|fault| fault.within(&server.to_string()))
    }

    /// Where sessions go on, because the target names a server that cannot be reached, or has one that it does not name.
    pub(super) async fn out_of_reach(&self) -> Result<Option<String>, Fault> {
        let members = self.members().await?;
        let hindrances = join_all(members.found.iter().map(|server| self.place(server))).await;
        let mut reported: Vec<String> = hindrances
            .into_iter()
            .filter_map(|place| place.hindrance)
            .map(|why| format!("sessions at another server are not cut, which cannot be reached: {why}"))
            .collect();
        reported.extend(members.nameless());
        Ok((!reported.is_empty()).then(|| reported.join("; ")))
    }

    async fn used_at(&self, server: &Endpoint, username: &str, since: Time) -> Result<Clients, Fault> {
        let mut session = self.connector.administer(server, &self.admin).await?;
        let now = accounts::facts(&mut session).await?.now;
        activity::recent(&mut session, username, now.saturating_sub(since.0.div_ceil(1_000))).await
    }

    /// Who has used a login since then, at any server.
    pub(super) async fn clients_since(&self, username: &str, since: Time) -> Result<LoginActivity, Fault> {
        let found = self.members().await?.found;
        let all: Vec<&Endpoint> = self.connector.servers().iter().chain(&found).collect();
        let seen = join_all(all.iter().map(|server| self.used_at(server, username, since))).await;
        let (mut clients, mut missed) = (Vec::new(), false);
        for (server, seen) in all.iter().zip(seen) {
            missed |= seen.is_err();
            clients.extend(seen.into_iter().flatten().map(|(client, count)| {
                let sessions = if count == 1 { "session" } else { "sessions" };
                format!("{count} {sessions} from {client} at {server}")
            }));
        }
        Ok(match (clients.is_empty(), missed) {
            (false, _) => LoginActivity::Active(clients.join(", ")),
            // It may be in use at a server that was not checked.
            (true, true) => LoginActivity::Unsupported,
            (true, false) => LoginActivity::Idle,
        })
    }
}

/// Whether another server may serve instead.
const fn is_away(fault: &Fault) -> bool {
    matches!(fault.class, FailureClass::Unreachable | FailureClass::Retryable)
}

/// What the hashes of an account tell that nobody can log in to from here; `None` if it has another password and always had.
fn compared(account: &Account, password: &str, moves: bool) -> Option<Probe> {
    match account.takes(password) {
        _ if account.is_locked => moves.then(|| Probe::Refused("it is locked".into())),
        Some(true) => Some(Probe::Admitted("the server holds the hash of this password".into())),
        Some(false) => moves.then(|| Probe::Refused("the server holds the hash of another password".into())),
        None => Some(Probe::Unasked(format!(
            "it is for other hosts, and what `{}` stores cannot be compared",
            account.unknown_plugin().unwrap_or("its plugin")
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::method::Method;

    fn account(method: Method) -> Account {
        Account { methods: vec![method], ..Account::default() }
    }

    #[test]
    fn an_account_for_other_hosts_is_refused_only_if_its_hash_says_so() {
        let leaked = account(Method::password("ed25519", "leaked"));
        assert!(matches!(compared(&leaked, "leaked", true), Some(Probe::Admitted(_))));
        assert!(matches!(compared(&leaked, "the next", true), Some(Probe::Refused(_))));
        assert_eq!(compared(&leaked, "the next", false), None, "an account of its own");
        let Some(Probe::Unasked(why)) = compared(&account(Method::new("pam", "mariadb")), "leaked", false)
        else {
            panic!("nobody knows");
        };
        assert!(why.contains("`pam`"), "{why}");
        let locked = Account { is_locked: true, ..leaked };
        assert!(matches!(compared(&locked, "leaked", true), Some(Probe::Refused(_))));
        assert_eq!(compared(&locked, "leaked", false), None);
    }
}
