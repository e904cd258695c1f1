//! The LDAP provider, which acts on all servers of a directory.

mod moved;
mod optional;

use async_trait::async_trait;
use futures::future::join_all;
use provider_sdk::{
    AccountControl, ClosedSessions, Effect, Fault, Inspector, InstallRequest, IssueSeverity, Login,
    PreflightIssue, Probe, Provider, Requirements, RetireRequest, TEMPORARY_PREFIX, TemporaryUser,
    TemporaryUsers, Topology, Verification, network::Endpoint, preflight::fail_if_blocking, provider::verify,
    target::protect_admin,
};
use tokio::sync::OnceCell;
use types::observation::FailureClass;

use crate::{
    check_strategy, entries,
    errors::BindOutcome,
    groups, must_change, names, password, policy, preflight, replicas,
    session::{LdapConnector, LdapSession},
    settings::{DirectoryKind, LdapSettings},
};

pub struct LdapProvider {
    connector: LdapConnector,
    admin: Login,
    /// The result of the first discovery that succeeded.
    servers: OnceCell<Vec<Endpoint>>,
}

struct KnownServers {
    /// The declared and discovered servers, starting with one that responded.
    endpoints: Vec<Endpoint>,
    /// Why the discovery failed. If it did, the directory may have servers that are not in `endpoints`.
    discovery_fault: Option<Fault>,
}

impl KnownServers {
    /// The failure of the discovery, unless it was denied: Revolve does not require the right to list servers.
    fn blocking_fault(&self) -> Option<&Fault> {
        self.discovery_fault.as_ref().filter(|fault| fault.class != FailureClass::RejectedByTarget)
    }
}

/// Tries the servers of a directory in order, until one accepts a change.
struct ServerFailover<'a> {
    provider: &'a LdapProvider,
    remaining: std::vec::IntoIter<Endpoint>,
    /// The most relevant failure so far.
    fault: Option<Fault>,
}

impl LdapProvider {
    pub fn new(connector: LdapConnector, admin: Login) -> Self {
        Self { connector, admin, servers: OnceCell::new() }
    }

    fn settings(&self) -> &LdapSettings {
        self.connector.settings()
    }

    fn account_dn(&self, account: &str) -> Result<String, Fault> {
        self.settings().account_dn(account).map_err(Fault::permanent)
    }

    fn is_admin(&self, account: &str) -> bool {
        self.account_dn(account).is_ok_and(|dn| names::is_same_dn(&dn, &self.settings().admin_user))
    }

    /// The entry of a temporary user. Rejects any other name.
    fn temporary_dn(&self, name: &str) -> Result<String, Fault> {
        match name.starts_with(TEMPORARY_PREFIX) {
            true => self.account_dn(name),
            false => Err(Fault::permanent(format!("`{name}` is not a temporary user"))),
        }
    }

    async fn servers(&self) -> KnownServers {
        match self.servers.get_or_try_init(|| self.discover_servers()).await {
            Ok(endpoints) => KnownServers { endpoints: endpoints.clone(), discovery_fault: None },
            Err(fault) => {
                tracing::debug!(%fault, "failed to discover the directory's other servers");
                KnownServers {
                    endpoints: self.settings().network.servers.clone(),
                    discovery_fault: Some(fault),
                }
            }
        }
    }

    async fn discover_servers(&self) -> Result<Vec<Endpoint>, Fault> {
        let declared = &self.settings().network.servers;
        for (index, server) in declared.iter().enumerate() {
            let is_last = index + 1 == declared.len();
            let discovered = match self.connector.open_admin_session(server, &self.admin).await {
                Ok(mut session) => match replicas::discover(&mut session, self.settings()).await {
                    // A denial limits the proof to the declared servers, so a second attempt has to confirm it.
                    Err(fault) if fault.class == FailureClass::RejectedByTarget => {
                        replicas::discover(&mut session, self.settings()).await?
                    }
                    result => result?,
                },
                Err(fault) if fault.class.is_transient() && !is_last => continue,
                Err(fault) => return Err(fault),
            };
            // Unreachable servers come last, because each costs a full connection timeout.
            let (unreachable, others) = declared.split_at(index);
            return Ok([others, &discovered, unreachable].concat());
        }
        Err(Fault::unreachable("no server is known"))
    }

    async fn failover(&self) -> ServerFailover<'_> {
        ServerFailover::new(self, self.servers().await.endpoints)
    }

    /// Binds at each of `servers`, and returns each result with its place. The place is empty if there is only one server.
    async fn bind_at_each(&self, servers: &[Endpoint], dn: &str, secret: &str) -> Vec<(String, BindOutcome)> {
        if let [only] = servers {
            return vec![(String::new(), self.bind_at(only, dn, secret).await)];
        }
        let binds = join_all(servers.iter().map(|server| self.bind_at(server, dn, secret))).await;
        servers.iter().map(ToString::to_string).zip(binds).collect()
    }

    /// Binds at the first server that responds.
    async fn bind_at_first(&self, login: &Login) -> BindOutcome {
        let dn = match self.account_dn(&login.principal) {
            Ok(dn) => dn,
            Err(fault) => return Probe::Unknown(fault).into(),
        };
        let mut first_failure = None;
        for server in &self.servers().await.endpoints {
            let bind = self.bind_at(server, &dn, login.password()).await;
            if !matches!(&bind.probe, Probe::Unknown(fault) if fault.class == FailureClass::Unreachable) {
                return bind;
            }
            first_failure.get_or_insert(bind);
        }
        first_failure.unwrap_or_else(|| Probe::Unknown(Fault::unreachable("no server is known")).into())
    }

    /// Returns the issues that affect the requested strategy.
    async fn run_checks(
        &self,
        session: &mut LdapSession,
        requirements: Requirements<'_>,
    ) -> Result<Vec<PreflightIssue>, Fault> {
        let Some(strategy) = requirements.strategy else { return Ok(Vec::new()) };
        let settings = self.settings();
        check_strategy(settings, strategy).map_err(Fault::permanent)?;
        let (mut issues, mut policy_issues) = (Vec::new(), Vec::new());
        let mut entries = Vec::new();
        for name in strategy.usernames() {
            let dn = self.account_dn(name)?;
            if !requirements.is_own_login && names::is_same_dn(&dn, &settings.admin_user) {
                let message = format!("`{dn}` is the administrative user and cannot revoke its own login");
                return Err(Fault::permanent(message));
            }
            issues.extend(preflight::check_entry(session, settings, &dn).await?);
            policy_issues.extend(policy::check_entry(session, settings, &dn, requirements).await?);
            entries.push(dn);
        }
        if let ([], [first, second]) = (&issues[..], &entries[..]) {
            issues = preflight::compare_groups(session, settings, [first, second]).await?;
        }
        issues.append(&mut policy_issues);
        Ok(issues)
    }

    async fn probe_at(&self, server: &Endpoint, dn: &str, secret: &str) -> Probe {
        self.bind_at(server, dn, secret).await.probe
    }

    /// Attempts a login at one server.
    async fn bind_at(&self, server: &Endpoint, dn: &str, secret: &str) -> BindOutcome {
        let bind = self.connector.try_bind(server, dn, secret).await;
        let is_refused = matches!(bind.probe, Probe::Refused(_));
        if !is_refused || self.settings().directory == DirectoryKind::ActiveDirectory {
            return bind;
        }
        self.confirm_refusal(server, dn, secret, bind.probe).await.into()
    }

    /// A locked account refuses every password, so in that case the password is compared with the entry's stored values.
    async fn confirm_refusal(&self, server: &Endpoint, dn: &str, secret: &str, probe: Probe) -> Probe {
        let mut session = match self.connector.open_admin_session(server, &self.admin).await {
            Ok(session) => session,
            // While Revolve's own password is being replaced, there may be no login to read the lock with.
            Err(fault) if fault.class == FailureClass::WrongCredential && self.is_admin(dn) => return probe,
            Err(fault) => return Probe::Unknown(fault),
        };
        match session.read_entry(dn, "(pwdAccountLockedTime=*)", &["pwdAccountLockedTime"]).await {
            Ok(Some(_)) => {}
            Ok(None) => return probe,
            Err(fault) => return Probe::Unknown(fault.with_advice("the account may only be locked")),
        }
        let stored = entries::read_password_values(&mut session, dn).await.unwrap_or_default();
        let matched: Vec<_> =
            stored.iter().map(|value| password::matches_stored_value(value, secret)).collect();
        match &matched[..] {
            matched if matched.contains(&Some(true)) => {
                Probe::Admitted("the password is correct, but the account is locked".into())
            }
            [] => Probe::Unknown(Fault::retryable("the account is locked: it refuses every password")),
            matched if matched.contains(&None) => {
                Probe::Unknown(Fault::retryable("the account is locked: it refuses every password"))
            }
            _ => probe,
        }
    }

    async fn set_password(
        &self,
        session: &mut LdapSession,
        dn: &str,
        login: &Login,
        keeps_others: bool,
    ) -> Result<String, Fault> {
        let directory = self.settings().directory;
        let note = match entries::install(session, directory, dn, login.password(), keeps_others).await {
            // Some policies reject the current password, which an earlier attempt may have set.
            Err(fault) if fault.class == FailureClass::RejectedByTarget => {
                let bind = self.bind_at_first(login).await;
                if bind.probe != Probe::Live && !bind.must_change {
                    return Err(fault);
                }
                format!("`{dn}` has this password already")
            }
            result => result?,
        };
        match must_change::clear_mark(session, directory, dn).await {
            Ok(()) => Ok(note),
            // The password is set, so this step has succeeded. `verify` will find the mark and stop the rotation.
            Err(fault) if fault.class == FailureClass::RejectedByTarget => Ok(format!("{note}; {fault}")),
            Err(fault) => Err(Fault { effect: Effect::Unknown, ..fault }),
        }
    }

    async fn create_temporary_entry(
        &self,
        session: &mut LdapSession,
        dn: &str,
        temporary: &TemporaryUser,
        group: &groups::LdapGroup,
    ) -> Result<String, Fault> {
        let directory = self.settings().directory;
        entries::add_temporary(session, directory, dn, temporary).await?;
        self.set_password(session, dn, &temporary.login, false).await?;
        entries::join_group(session, directory, dn, temporary, group).await
    }

    /// Retires a login at one server. Returns `None` for a replica, which gets the change from the others.
    async fn retire_at(
        &self,
        server: &Endpoint,
        dn: &str,
        request: &RetireRequest<'_>,
    ) -> Result<Option<String>, Fault> {
        let mut session = self.connector.open_admin_session(server, &self.admin).await?;
        let survivor = match request.survivor {
            Some(survivor) if names::is_same_dn(dn, &self.account_dn(&survivor.principal)?) => Some(survivor),
            Some(_) | None => None,
        };
        let result = match survivor {
            Some(survivor) => {
                let passwords = [request.login.password(), survivor.password()];
                match self.retire_password(&mut session, server, dn, passwords).await {
                    // The directory treats removing a password as a reset too, and may demand a password change.
                    Ok(note) => must_change::clear_mark(&mut session, self.settings().directory, dn)
                        .await
                        .map(|()| note),
                    Err(fault) => Err(fault),
                }
            }
            None => self.retire_entry(&mut session, server, dn, request.login).await,
        };
        if session.is_replica { Ok(None) } else { result.map(Some) }
    }

    async fn retire_password(
        &self,
        session: &mut LdapSession,
        server: &Endpoint,
        dn: &str,
        passwords: [&str; 2],
    ) -> Result<String, Fault> {
        let (directory, [old, new]) = (self.settings().directory, passwords);
        let removed = entries::remove_password(session, directory, dn, passwords).await;
        if removed.is_err() && directory == DirectoryKind::ActiveDirectory && !session.is_replica {
            // The removal briefly sets a random password, which a failure may have left in place. Applications cannot wait
            // for the next attempt, so restore the new password now.
            let unrestored = |fault: Fault| Fault {
                effect: Effect::Unknown,
                ..fault.with_advice("the new password may be refused until this step succeeds")
            };
            let reopened = self.connector.open_admin_session(server, &self.admin).await;
            let mut reopened = reopened.map_err(unrestored)?;
            entries::reset_password(&mut reopened, dn, new).await.map_err(unrestored)?;
        }
        if let Some(note) = removed? {
            return Ok(note);
        }
        let already_removed = || Ok(format!("`{dn}` no longer has this password"));
        if entries::has_only_password(session, dn, new).await? {
            return already_removed();
        }
        match self.probe_at(server, dn, old).await {
            Probe::Refused(_) => already_removed(),
            Probe::Live | Probe::Admitted(_) => {
                entries::remove_foreign_password(session, dn, passwords).await
            }
            Probe::Unknown(fault) => Err(fault),
            Probe::Untestable(reason) => Err(Fault::permanent(reason)),
        }
    }
}

impl<'a> ServerFailover<'a> {
    fn new(provider: &'a LdapProvider, servers: Vec<Endpoint>) -> Self {
        Self { provider, remaining: servers.into_iter(), fault: None }
    }

    /// Opens a session at the next server that responds.
    async fn next_session(&mut self) -> Result<LdapSession, Fault> {
        let LdapProvider { connector, admin, .. } = self.provider;
        while let Some(server) = self.remaining.next() {
            match connector.open_admin_session(&server, admin).await {
                Ok(session) => return Ok(session),
                Err(fault) => self.record_failure(fault)?,
            }
        }
        Err(self.fault.take().unwrap_or_else(|| Fault::unreachable("no server is known")))
    }

    /// Records a failure if another server may succeed. Otherwise returns it.
    fn record_failure(&mut self, fault: Fault) -> Result<(), Fault> {
        if !fault.class.is_transient() || fault.effect != Effect::None {
            return Err(fault);
        }
        // An unreachable server is more useful to report than a read-only replica.
        if self.fault.is_none() || fault.class == FailureClass::Unreachable {
            self.fault = Some(fault);
        }
        Ok(())
    }
}

fn into_probes(binds: Vec<(String, BindOutcome)>) -> Vec<(String, Probe)> {
    binds.into_iter().map(|(place, bind)| (place, bind.probe)).collect()
}

#[async_trait]
impl Provider for LdapProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let servers = self.servers().await;
        if let Some(fault) = servers.blocking_fault() {
            return Err(fault.clone());
        }
        let mut failover = ServerFailover::new(self, servers.endpoints);
        loop {
            let mut session = failover.next_session().await?;
            let mut issues = match self.run_checks(&mut session, requirements).await {
                Ok(issues) => issues,
                Err(fault) => {
                    failover.record_failure(fault)?;
                    continue;
                }
            };
            for role in requirements.break_glass_roles {
                issues.extend(
                    preflight::check_break_glass_group(&mut session, self.settings(), role).await?.err(),
                );
            }
            if let Some(fault) = &servers.discovery_fault {
                issues.push(PreflightIssue::notice(format!(
                    "the directory's other servers could not be listed: {fault}"
                )));
            }
            issues.extend(failover.fault.as_ref().map(|fault| {
                PreflightIssue::notice(format!("another server was checked instead of {fault}"))
            }));
            issues.extend(self.settings().network.tls.unverified_notice());
            return Ok(issues);
        }
    }

    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        if requirements.strategy.is_none() {
            return Ok(());
        }
        let mut issues = self.check(Requirements { break_glass_roles: &[], ..requirements }).await?;
        // A locked-out login must not block the rotation, because a new password is what fixes it.
        issues.retain(|issue| issue.severity != IssueSeverity::LockedOut);
        fail_if_blocking(&issues)
    }

    async fn probe(&self, login: &Login) -> Probe {
        self.bind_at_first(login).await.probe
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let login = request.login;
        let dn = self.account_dn(&login.principal)?;
        let mut failover = self.failover().await;
        loop {
            let mut session = failover.next_session().await?;
            match self.set_password(&mut session, &dn, login, request.overlaps).await {
                Ok(note) => return Ok(note),
                Err(fault) => failover.record_failure(fault)?,
            }
        }
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let note = verify(self, login).await?;
        let name = &login.principal;
        let (dn, servers) = (self.account_dn(name)?, self.servers().await);
        // These logins also reset the count of failures, which the test of a wrong password above has raised.
        let places = self.bind_at_each(&servers.endpoints, &dn, login.password()).await;
        if let Some(fault) = servers.blocking_fault() {
            return Err(fault.clone());
        }
        if places.iter().any(|(_, bind)| bind.must_change)
            && !places.iter().any(|(_, bind)| bind.probe == Probe::Live)
        {
            return Err(Fault::rejected(format!(
                "`{name}` can bind, but must change its password before it can work: let Revolve write `pwdReset` (389 Directory \
                 Server: `passwordExpirationTime`; Active Directory: `pwdLastSet`), or exempt the entry from that policy"
            )));
        }
        let is_behind = |bind: &BindOutcome| matches!(bind.probe, Probe::Refused(_)) || bind.must_change;
        if let Some((place, _)) = places.iter().find(|(_, bind)| is_behind(bind)) {
            let message = format!("waiting for {place} to replicate the new password of `{name}`");
            // A rotation can wait indefinitely, but a person is waiting for a grant.
            let is_temporary = name.starts_with(TEMPORARY_PREFIX);
            return Err(if is_temporary { Fault::retryable(message) } else { Fault::unreachable(message) });
        }
        Ok(Verification { note, places: if places.len() > 1 { into_probes(places) } else { Vec::new() } })
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        protect_admin(request, |name| self.is_admin(name))?;
        let dn = self.account_dn(&request.login.principal)?;
        let servers = self.servers().await;
        let results =
            join_all(servers.endpoints.iter().map(|server| self.retire_at(server, &dn, request))).await;
        let (mut notes, mut faults) = (Vec::new(), Vec::new());
        for result in results {
            match result {
                Ok(note) => notes.extend(note),
                Err(fault) => faults.push(fault),
            }
        }
        notes.dedup();
        if notes.is_empty() {
            let replicas = || Fault::retryable("all known servers are read-only replicas");
            return Err(faults.into_iter().next().unwrap_or_else(replicas));
        }
        if let Some(fault) = servers.discovery_fault {
            notes.push(format!("the directory's other servers could not be listed: {fault}"));
        }
        notes.extend(faults.into_iter().map(|fault| fault.message));
        Ok(notes.join("; "))
    }

    /// Directories offer no way to close another client's connections.
    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Ok(ClosedSessions::default())
    }

    fn topology(&self) -> Option<&dyn Topology> {
        Some(self)
    }

    fn temporary_users(&self) -> &dyn TemporaryUsers {
        self
    }

    fn accounts(&self) -> &dyn AccountControl {
        self
    }

    fn inspector(&self) -> &dyn Inspector {
        self
    }
}
