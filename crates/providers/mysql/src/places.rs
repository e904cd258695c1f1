//! Runs operations at every server of a MySQL target, and at every account that a login matches.

use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use provider_sdk::{
    ClosedSessions, Fault, Login, LoginActivity, PlaceKind, PreflightIssue, Probe, RetireRequest,
    TEMPORARY_PREFIX, TargetPlace, Topology,
    clients::SamplingGoal,
    network::{Endpoint, check_reachable, is_loopback},
};
use tokio::time::sleep;
use types::{
    observation::{FailureClass, OTHER_NAMES_PLACE, OTHER_SERVERS_PLACE},
    time::Time,
};

use crate::{
    MySqlProvider, accounts, accounts::MySqlAccount, activity, activity::SessionsByAddress, members,
    members::DiscoveredMembers, quoting::quote_account, random_login, renamed::find_renamed,
    session::MySqlSession, users::UserManager,
};

/// How many times to poll replicas for a new password within one attempt.
const MAX_REPLICA_POLLS: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Short, because the check adds to a login, which may itself take the whole `connect_timeout`.
pub const REACHABILITY_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a login is repeated after a refusal that may have happened by chance.
const MAX_REPEATED_LOGINS: usize = 3;
const UNLOCATED_SERVER: &str =
    "a replica or cluster member has no known or trusted address: list it in `endpoints`";

#[async_trait]
impl Topology for MySqlProvider {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        self.list_places().await
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        let (mut probes, discovery) = self.probe_each_place(login).await;
        let has_unlocated = discovery.as_ref().is_ok_and(|members| members.unlocated_count > 0);
        if has_unlocated && probes.iter().any(|(_, probe)| matches!(probe, Probe::Refused(_))) {
            probes.push((OTHER_SERVERS_PLACE.to_owned(), Probe::Untestable(UNLOCATED_SERVER.into())));
        }
        // If the discovery failed, a refusal proves nothing: the login may work at places that were not found.
        if let Err(fault) = discovery
            && let Some((_, probe @ Probe::Refused(_))) = probes.first_mut()
        {
            *probe = Probe::Unknown(fault);
        }
        probes
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        let network = &self.connector.settings().network;
        let proxy = network.separate_consumer_endpoint()?;
        let is_local = is_loopback(&proxy.host);
        let probe = if is_local && !is_loopback(&self.primary().host) {
            Probe::Untestable("the address is local to each consumer's host".into())
        } else if !is_local && network.is_private() && !network.tls.is_enabled() {
            Probe::Untestable("the password would be sent to another host without TLS".into())
        } else {
            self.probe_with_repeats(proxy, login).await
        };
        Some((proxy.to_string(), probe))
    }

    async fn sever_at(
        &self,
        request: &RetireRequest<'_>,
        places: &[String],
    ) -> Result<ClosedSessions, Fault> {
        self.protect_admin(request)?;
        self.terminate_sessions_at_places(&request.login.principal, places).await
    }
}

impl MySqlProvider {
    /// Opens a session at the primary. In a cluster, every member accepts writes, so another one from `endpoints` is
    /// used while the declared one is down.
    pub(super) async fn connect_to_writer(&self) -> Result<(&Endpoint, MySqlSession), Fault> {
        let [primary, others @ ..] = self.connector.servers() else {
            return Err(Fault::permanent("no server is declared"));
        };
        let fault = match self.connector.open_admin_session(primary, &self.admin).await {
            Ok(mut session) => {
                if others.is_empty() || !members::has_lost_quorum(&mut session).await? {
                    return Ok((primary, session));
                }
                Fault::retryable(format!("{primary} has lost contact with the other members of its cluster"))
            }
            Err(fault) if is_transient(&fault) => fault,
            Err(fault) => return Err(fault),
        };
        for other in others {
            if let Ok(mut session) = self.connector.open_admin_session(other, &self.admin).await
                && members::is_writer(&mut session).await?
            {
                return Ok((other, session));
            }
        }
        Err(fault)
    }

    /// While the primary fails with `fault`, locks a temporary user at each listed server that accepts writes. Returns
    /// `fault` with the results, because the primary may come back with the user unlocked. A rotated user is left alone,
    /// because such a server may have missed its successor.
    pub(super) async fn lock_at_promoted_replicas(&self, login: &Login, mut fault: Fault) -> Fault {
        if !login.principal.starts_with(TEMPORARY_PREFIX) {
            return fault;
        }
        let others = &self.connector.servers()[1..];
        let results = join_all(others.iter().map(|server| self.lock_if_writable(server, login))).await;
        for (server, result) in others.iter().zip(results) {
            let outcome = match result {
                Ok(true) => format!("the login is disabled at {server}"),
                Ok(false) => format!("{server} is read-only, so the login may still work there"),
                Err(failure) => format!("the login may still work at {}", at_server(server, failure).message),
            };
            fault = fault.with_advice(&outcome);
        }
        fault
    }

    /// Locks a user and terminates its sessions at one server. Returns `false` if the server is read-only.
    async fn lock_if_writable(&self, server: &Endpoint, login: &Login) -> Result<bool, Fault> {
        let mut session = self.connector.open_admin_session(server, &self.admin).await?;
        let server_info = accounts::read_server_info(&mut session).await?;
        if server_info.read_only {
            return Ok(false);
        }
        let is_private = self.connector.settings().network.is_private();
        let mut users = UserManager { session, server_info, host: self.user_host(), is_private };
        let locked = users.retire(login, None).await;
        // Also after a failure, because a session may hold a lock that blocks the change.
        activity::terminate_sessions(&mut users.session, &[login.principal.as_str()]).await?;
        locked.map(|_| true)
    }

    pub(super) async fn probe_at_writer(&self, login: &Login) -> Probe {
        let probe = self.try_login(self.primary(), login).await;
        if let Probe::Unknown(fault) = &probe
            && is_transient(fault)
            && self.connector.servers().len() > 1
            && let Ok((server, _)) = self.connect_to_writer().await
        {
            return self.try_login(server, login).await;
        }
        probe
    }

    /// Discovers the servers that the target reports in addition to the declared ones.
    pub(super) async fn discover_members(&self) -> Result<DiscoveredMembers, Fault> {
        let mut session = self.admin_session().await?;
        let dialect = accounts::read_server_info(&mut session).await?.dialect;
        members::discover(&mut session, dialect, self).await
    }

    pub(super) async fn list_places(&self) -> Result<Vec<TargetPlace>, Fault> {
        let discovered = self.discover_members().await?.endpoints;
        let servers = self.connector.servers().iter().chain(&discovered);
        Ok(join_all(servers.map(|server| self.check_place(server))).await)
    }

    async fn check_place(&self, server: &Endpoint) -> TargetPlace {
        let reason =
            self.connector.open_admin_session(server, &self.admin).await.err().map(|fault| fault.message);
        TargetPlace { name: server.to_string(), kind: PlaceKind::Server, unavailable_reason: reason }
    }

    async fn probe_at(&self, server: &Endpoint, login: &Login) -> (String, Probe) {
        (server.to_string(), self.try_login(server, login).await)
    }

    /// Attempts a login at one server. If the server requests a plugin that the client does not support, compares the
    /// password with the stored hashes instead. MySQL also requests such plugins for unknown user names.
    async fn try_login(&self, server: &Endpoint, login: &Login) -> Probe {
        let probe = self.probe_with_repeats(server, login).await;
        if !matches!(probe, Probe::Untestable(_)) {
            return probe;
        }
        self.probe_by_stored_hash(server, login)
            .await
            .map_or_else(Probe::Unknown, |reported| reported.unwrap_or(probe))
    }

    /// Attempts a login at a server or the proxy, and repeats it if it may have been refused by chance.
    async fn probe_with_repeats(&self, endpoint: &Endpoint, login: &Login) -> Probe {
        let is_admin_login =
            login.principal == self.admin.principal && login.password() == self.admin.password();
        let mut repeats_left = if is_admin_login { 1 } else { MAX_REPEATED_LOGINS };
        loop {
            let probe = self.connector.probe(endpoint, login).await;
            if repeats_left == 0 || !matches!(probe, Probe::Refused(_)) {
                return probe;
            }
            repeats_left -= 1;
            // Reading the account would take another login with the same password.
            if is_admin_login {
                continue;
            }
            match self.may_be_refused_by_chance(endpoint, login).await {
                Ok(true) => {}
                Err(fault) if !self.lacks_admin_login(login, &fault) => return Probe::Unknown(fault),
                // The password under test may have replaced the admin's.
                Err(fault) if fault.class == FailureClass::WrongCredential => repeats_left = 0,
                Ok(false) | Err(_) => return probe,
            }
        }
    }

    /// The client library drops a final zero byte from the server's challenge, so one in 256 logins with the right
    /// password fails if the challenge is binary. Other refusals are not repeated, because they count towards a lockout.
    async fn may_be_refused_by_chance(&self, endpoint: &Endpoint, login: &Login) -> Result<bool, Fault> {
        let is_proxy = self.connector.settings().network.separate_consumer_endpoint() == Some(endpoint);
        let server = if is_proxy { self.connect_to_writer().await?.0 } else { endpoint };
        let Some(account) = self.read_declared_account(server, login).await? else { return Ok(false) };
        let mut methods = account.methods.iter().filter(|method| method.has_binary_challenge());
        Ok(!account.is_locked && methods.any(|method| method.accepts(login.password()) == Some(true)))
    }

    /// Whether the accounts cannot be read because the login under test is itself the administrative one. That happens
    /// while Revolve's own password is being replaced, and when an adoption tests the application's login.
    fn lacks_admin_login(&self, login: &Login, fault: &Fault) -> bool {
        !is_transient(fault) && login.principal == self.admin.principal
    }

    async fn read_declared_account(
        &self,
        server: &Endpoint,
        login: &Login,
    ) -> Result<Option<MySqlAccount>, Fault> {
        let mut session = self.connector.open_admin_session(server, &self.admin).await?;
        let dialect = accounts::read_server_info(&mut session).await?.dialect;
        let user_accounts = accounts::read_accounts(&mut session, dialect, &login.principal).await?;
        Ok(accounts::split_declared(user_accounts, self.user_host()).0)
    }

    /// Names the replicas that lack an account of the primary, and so never get its passwords. This does not block,
    /// because such a replica may only be lagging.
    pub(super) async fn check_replica_accounts(&self, users: &[&str]) -> Result<Vec<PreflightIssue>, Fault> {
        let discovered = self.discover_members().await?.endpoints;
        let replicas: Vec<&Endpoint> = self.connector.servers()[1..].iter().chain(&discovered).collect();
        let results = join_all(replicas.iter().map(|server| self.find_missing_account(server, users))).await;
        let notices = replicas.into_iter().zip(results).filter_map(|(server, result)| match result {
            Ok(account) => Some(format!(
                "{server} has no account {}, so a rotation may wait for it: unless that server is only \
                 lagging, create the account there",
                account?
            )),
            Err(fault) => {
                Some(format!("failed to check the accounts at {}", at_server(server, fault).message))
            }
        });
        Ok(notices.map(PreflightIssue::notice).collect())
    }

    async fn find_missing_account(
        &self,
        replica: &Endpoint,
        users: &[&str],
    ) -> Result<Option<String>, Fault> {
        for name in users {
            let login = random_login(name);
            if self.read_declared_account(replica, &login).await?.is_none()
                && self.read_declared_account(self.primary(), &login).await?.is_some()
            {
                return Ok(Some(quote_account(name, self.user_host())));
            }
        }
        Ok(None)
    }

    async fn probe_by_stored_hash(&self, server: &Endpoint, login: &Login) -> Result<Option<Probe>, Fault> {
        let Some(account) = self.read_declared_account(server, login).await? else {
            return Ok(Some(Probe::Refused("there is no such account".into())));
        };
        let is_comparable = account.is_locked || account.accepts(login.password()).is_some();
        Ok(if is_comparable { probe_from_hashes(&account, login.password(), true) } else { None })
    }

    /// Attempts a login at each server, and compares the password with the user's accounts for other hosts.
    /// Also returns the discovered servers, or the fault if only the declared servers could be tried.
    async fn probe_each_place(
        &self,
        login: &Login,
    ) -> (Vec<(String, Probe)>, Result<DiscoveredMembers, Fault>) {
        let declared = self.connector.servers().iter();
        let mut probes = join_all(declared.map(|server| self.probe_at(server, login))).await;
        let (members, accounts) = match self.inspect_other_places(login).await {
            Ok(discovered) => discovered,
            Err(fault) => return (probes, Err(fault)),
        };
        let discovered = members.endpoints.iter().map(|server| async move {
            match self.probe_at(server, login).await {
                // The target reports it as running, so the route to it is missing.
                (place, Probe::Unknown(fault)) if !is_interrupted(server, &fault).await => {
                    (place, Probe::Untestable(fault.message))
                }
                tested => tested,
            }
        });
        probes.extend(join_all(discovered).await);
        probes.extend(accounts);
        (probes, Ok(members))
    }

    /// Returns the discovered servers, and the result of comparing the password with the accounts for other hosts.
    async fn inspect_other_places(
        &self,
        login: &Login,
    ) -> Result<(DiscoveredMembers, Vec<(String, Probe)>), Fault> {
        let mut session = self.admin_session().await?;
        let dialect = accounts::read_server_info(&mut session).await?.dialect;
        let members = members::discover(&mut session, dialect, self).await?;
        let user_accounts = accounts::read_accounts(&mut session, dialect, &login.principal).await?;
        if user_accounts.is_empty() {
            let renamed = find_renamed(&mut session, dialect, login).await?;
            let probes = renamed.into_iter().filter_map(|(name, account)| {
                let place = format!("{name}@{}", account.host);
                if login.principal.starts_with(TEMPORARY_PREFIX) {
                    return probe_from_hashes(&account, login.password(), false).map(|probe| (place, probe));
                }
                // It may be an unrelated user, so Revolve does not lock it.
                let reason = format!("{place} has the same password, and may be the renamed user");
                Some((OTHER_NAMES_PLACE.to_owned(), Probe::Untestable(reason)))
            });
            return Ok((members, probes.collect()));
        }
        let (declared, others) = accounts::split_declared(user_accounts, self.user_host());
        let probes = others.iter().filter_map(|other| {
            let is_rotated_together =
                declared.as_ref().is_some_and(|declared| declared.rotates_with(other, None));
            let name = format!("{}@{}", login.principal, other.host);
            Some((name, probe_from_hashes(other, login.password(), is_rotated_together)?))
        });
        Ok((members, probes.collect()))
    }

    /// Probes a new password at each place, and gives replicas a short time to catch up. Returns nothing if there is
    /// only one place.
    pub(super) async fn probe_after_replication(&self, login: &Login) -> Result<Vec<(String, Probe)>, Fault> {
        let (mut probes, mut discovery) = self.probe_each_place(login).await;
        for _ in 1..MAX_REPLICA_POLLS {
            if !probes.iter().any(|(_, probe)| matches!(probe, Probe::Refused(_))) {
                break;
            }
            sleep(POLL_INTERVAL).await;
            (probes, discovery) = self.probe_each_place(login).await;
        }
        // An adopted login may lack the rights for the discovery, which is tolerated. A refused admin login is not.
        if let Err(fault) = discovery
            && (fault.class == FailureClass::WrongCredential || !self.lacks_admin_login(login, &fault))
        {
            return Err(fault);
        }
        Ok(if probes.len() > 1 { probes } else { Vec::new() })
    }

    /// Marks the replicas that refuse a new password only because they have not replicated it yet. Temporary users do
    /// not wait for them, because break-glass access must work while replication is broken.
    pub(super) async fn mark_lagging(
        &self,
        login: &Login,
        probes: &mut [(String, Probe)],
    ) -> Result<(), Fault> {
        let is_refused = probes.iter().any(|(_, probe)| matches!(probe, Probe::Refused(_)));
        if !is_refused || login.principal.starts_with(TEMPORARY_PREFIX) {
            return Ok(());
        }
        let (declared, discovered) = (self.connector.servers(), self.discover_members().await?.endpoints);
        for (place, probe) in probes {
            let server = declared.iter().chain(&discovered).find(|server| server.to_string() == *place);
            if let (Probe::Refused(reason), Some(server)) = (&*probe, server)
                && (declared.contains(server) || self.will_catch_up(server).await?)
            {
                *probe = Probe::lagging(reason);
            }
        }
        Ok(())
    }

    /// Whether a discovered replica shares the accounts, and is not known to be delayed on purpose.
    async fn will_catch_up(&self, server: &Endpoint) -> Result<bool, Fault> {
        match self.connector.open_admin_session(server, &self.admin).await {
            Ok(mut session) => Ok(!members::is_delayed(&mut session).await?),
            Err(fault) if fault.class == FailureClass::WrongCredential => Ok(false),
            Err(fault) => Err(fault),
        }
    }

    /// Terminates a user's sessions at the named servers, which were down earlier.
    pub(super) async fn terminate_sessions_at_places(
        &self,
        username: &str,
        places: &[String],
    ) -> Result<ClosedSessions, Fault> {
        let discovered = self.discover_members().await?.endpoints;
        let servers = self.connector.servers().iter().chain(&discovered);
        let selected: Vec<&Endpoint> =
            servers.filter(|server| places.contains(&server.to_string())).collect();
        let results =
            join_all(selected.iter().map(|server| self.terminate_sessions_at(server, username))).await;
        Ok(selected.iter().map(ToString::to_string).zip(results).collect())
    }

    /// Terminates a user's sessions at each server, and reports declared servers that do not respond.
    pub(super) async fn terminate_sessions(&self, username: &str) -> Result<ClosedSessions, Fault> {
        let writer_result = self.terminate_sessions_at_writer(username).await;
        let (writer, discovered, mut count) = match &writer_result {
            Ok((server, members, count)) => (Some(*server), members.endpoints.as_slice(), *count),
            Err(fault) if self.connector.servers().len() == 1 => return Err(fault.clone()),
            Err(_) => (None, &[][..], 0),
        };
        let declared: Vec<&Endpoint> =
            self.connector.servers().iter().filter(|server| Some(*server) != writer).collect();
        let (results, others) = tokio::join!(
            join_all(declared.iter().map(|server| self.terminate_sessions_at(server, username))),
            join_all(discovered.iter().map(|server| self.terminate_sessions_at(server, username)))
        );
        let mut missed = Vec::new();
        for (server, result) in discovered.iter().zip(others) {
            match result {
                Ok(terminated) => count += terminated,
                // There may never be a route to it, so [`Self::describe_unreachable_servers`] reports it instead.
                Err(_) if self.check_place(server).await.unavailable_reason.is_some() => {}
                Err(fault) => missed.push((server.to_string(), fault.message)),
            }
        }
        for (server, result) in declared.iter().zip(results) {
            match result {
                Ok(terminated) => count += terminated,
                Err(fault) => missed.push((server.to_string(), fault.message)),
            }
        }
        // After a failure at the writer, fail if no declared server was reached. Also fail if the primary responds after
        // all, because a retry can then reach the servers that only it knows.
        let is_primary_up = missed.iter().all(|(place, _)| *place != self.primary().to_string());
        match writer_result {
            Err(fault) if is_primary_up || missed.len() == declared.len() => Err(fault),
            Ok(_) | Err(_) => Ok(ClosedSessions { count, missed, ..ClosedSessions::default() }),
        }
    }

    /// Discovers the other servers in the same session, because a full server keeps only one connection for admins.
    async fn terminate_sessions_at_writer(
        &self,
        username: &str,
    ) -> Result<(&Endpoint, DiscoveredMembers, u64), Fault> {
        let (server, mut session) = self.connect_to_writer().await?;
        let dialect = accounts::read_server_info(&mut session).await?.dialect;
        let members = members::discover(&mut session, dialect, self).await;
        let terminated = activity::terminate_sessions(&mut session, &[username]).await;
        Ok((
            server,
            members?,
            terminated.map_err(|fault| fault.with_context(&server.to_string()))?.len() as u64,
        ))
    }

    async fn terminate_sessions_at(&self, server: &Endpoint, username: &str) -> Result<u64, Fault> {
        let mut session = self.connector.open_admin_session(server, &self.admin).await?;
        activity::terminate_sessions(&mut session, &[username])
            .await
            .map(|closed| closed.len() as u64)
            .map_err(|fault| fault.with_context(&server.to_string()))
    }

    /// Describes the servers where sessions are not terminated, because they are unreachable or their address is
    /// unknown.
    pub(super) async fn describe_unreachable_servers(&self) -> Result<Option<String>, Fault> {
        let members = self.discover_members().await?;
        let logins =
            members.endpoints.iter().map(|server| self.connector.open_admin_session(server, &self.admin));
        let mut warnings = Vec::new();
        for (server, opened) in members.endpoints.iter().zip(join_all(logins).await) {
            let Err(fault) = opened else { continue };
            if is_interrupted(server, &fault).await
                && self.check_place(server).await.unavailable_reason.is_none()
            {
                continue;
            }
            warnings.push(format!("sessions at an unreachable server are not terminated: {fault}"));
        }
        warnings.extend(members.unlocated_warning());
        Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
    }

    async fn recent_clients_at(
        &self,
        server: &Endpoint,
        username: &str,
        since: Time,
        goal: SamplingGoal,
    ) -> Result<SessionsByAddress, Fault> {
        let mut session = match self.connector.open_admin_session(server, &self.admin).await {
            // A discovered server may never accept Revolve, so it counts as one that is down.
            Err(fault) if !self.connector.servers().contains(server) => {
                return Err(Fault::unreachable(fault));
            }
            opened => opened?,
        };
        let now = accounts::read_server_info(&mut session).await?.now;
        activity::recent_clients(&mut session, username, now.saturating_sub(since.0.div_ceil(1_000)), goal)
            .await
    }

    /// Lists the clients that have used a login at any server since `since`.
    pub(super) async fn clients_since(
        &self,
        username: &str,
        since: Time,
        goal: SamplingGoal,
    ) -> Result<LoginActivity, Fault> {
        let members = self.discover_members().await;
        let discovered = members.as_ref().map_or(&[][..], |members| members.endpoints.as_slice());
        let servers: Vec<&Endpoint> = self.connector.servers().iter().chain(discovered).collect();
        let results =
            join_all(servers.iter().map(|server| self.recent_clients_at(server, username, since, goal)))
                .await;
        let activities = servers.into_iter().zip(results).map(|(server, result)| to_activity(server, result));
        let unchecked = members.as_ref().err().map(|fault| at_server(self.primary(), fault.clone()));
        let activity = LoginActivity::merge(activities.chain(unchecked.map(Err)));
        // Such a server holds up nothing, because it may be a tool that reads the binary log and cannot be listed.
        if members.as_ref().is_ok_and(|members| members.unlocated_count > 0) {
            return LoginActivity::with_hidden_clients(activity, Fault::rejected(UNLOCATED_SERVER));
        }
        activity
    }
}

/// Whether a call broke off at a server that Revolve has a route to.
async fn is_interrupted(server: &Endpoint, fault: &Fault) -> bool {
    is_transient(fault) && check_reachable(server, REACHABILITY_TIMEOUT).await.is_ok()
}

fn to_activity(server: &Endpoint, result: Result<SessionsByAddress, Fault>) -> Result<LoginActivity, Fault> {
    let mut clients = Vec::new();
    for (client, count) in result.map_err(|fault| at_server(server, fault))? {
        let sessions = if count == 1 { "session" } else { "sessions" };
        clients.push(format!("{count} {sessions} from {client} at {server}"));
    }
    Ok(if clients.is_empty() { LoginActivity::Idle } else { LoginActivity::Active(clients.join(", ")) })
}

/// Makes the message name the server once.
fn at_server(server: &Endpoint, fault: Fault) -> Fault {
    let message = format!("{server}: {}", fault.message_without_place(&server.to_string()));
    Fault { message, ..fault }
}

/// Whether the failure is transient, so another server may be tried instead.
const fn is_transient(fault: &Fault) -> bool {
    matches!(fault.class, FailureClass::Unreachable | FailureClass::Retryable)
}

/// Compares `password` with the hashes of an account that Revolve cannot log in to. Returns `None` if the account has
/// another password and is not rotated with the declared one.
fn probe_from_hashes(account: &MySqlAccount, password: &str, is_rotated_together: bool) -> Option<Probe> {
    match account.accepts(password) {
        _ if account.is_locked => is_rotated_together.then(|| Probe::Refused("it is locked".into())),
        Some(true) => Some(Probe::Admitted("the server holds the hash of this password".into())),
        Some(false) => is_rotated_together
            .then(|| Probe::Refused("the server holds the hash of another password".into())),
        None => Some(Probe::Untestable(format!(
            "the account is for other hosts, and the value that `{}` stores cannot be compared",
            account.unknown_plugin().unwrap_or("its plugin")
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth_method::AuthMethod;

    fn account(method: AuthMethod) -> MySqlAccount {
        MySqlAccount { methods: vec![method], ..MySqlAccount::default() }
    }

    #[test]
    fn accounts_for_other_hosts_are_probed_by_their_hashes() {
        let leaked = account(AuthMethod::from_password("ed25519", "leaked"));
        assert!(matches!(probe_from_hashes(&leaked, "leaked", true), Some(Probe::Admitted(_))));
        assert!(matches!(probe_from_hashes(&leaked, "the next", true), Some(Probe::Refused(_))));
        assert_eq!(probe_from_hashes(&leaked, "the next", false), None, "an unrelated account");
        let Some(Probe::Untestable(reason)) =
            probe_from_hashes(&account(AuthMethod::new("pam", "mariadb")), "leaked", false)
        else {
            panic!("the result should be unknown");
        };
        assert!(reason.contains("`pam`"), "{reason}");
        let locked = MySqlAccount { is_locked: true, ..leaked };
        assert!(matches!(probe_from_hashes(&locked, "leaked", true), Some(Probe::Refused(_))));
        assert_eq!(probe_from_hashes(&locked, "leaked", false), None);
    }
}
