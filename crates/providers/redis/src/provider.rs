//! The operations of the provider, each of which runs at all servers of a target.

mod bulk_ending;
mod places;

use std::collections::BTreeSet;

use async_trait::async_trait;
use futures::future::join_all;
use provider_sdk::{
    AccountControl, ClosedSessions, Fault, Inspector, InstallRequest, IssueSeverity, Login, LoginActivity,
    PartialRead, Password, PreflightIssue, Probe, Provider, Requirements, RetireRequest, RightsByName,
    TEMPORARY_PREFIX, TemporaryUser, TemporaryUsers, Topology, Verification, clients::SamplingGoal,
    preflight::fail_if_blocking, target::protect_admin,
};
use types::{
    observation::TargetSession,
    permissions::LeasePermissions,
    strategy::Strategy,
    target::SecretPolicy,
    time::Time,
    usage::{AccessRight, ObservedUsage},
};

use crate::{
    change,
    change::{ChangeResults, PasswordChange},
    check_strategy, clients, inspection, permissions, preflight,
    servers::{RedisServer, check_all_discovered},
    session::RedisConnector,
    statistics,
};

/// Fresh logins in a row that must succeed before a version counts as verified.
const VERIFY_LOGIN_COUNT: u32 = 2;

/// All servers of one target.
#[derive(Debug)]
pub struct RedisProvider {
    pub connector: RedisConnector,
    pub admin: Login,
}

struct PreflightReport {
    issues: Vec<PreflightIssue>,
    /// The users that can log in with a password now, each with its server's index.
    live_users: Vec<(usize, String)>,
    /// The repairs that `manage_second_user` has to make, each with its server's index.
    repairs: Vec<(usize, preflight::UserRepair)>,
}

impl RedisProvider {
    async fn discover_servers(&self) -> Vec<RedisServer> {
        self.connector.discover_servers(&self.admin).await
    }

    fn protect_admin(&self, request: &RetireRequest<'_>) -> Result<(), Fault> {
        protect_admin(request, |name| name == self.admin.principal)
    }

    /// Runs the read-only checks. If `is_urgent`, one usable server is enough, and issues at the others become notices.
    async fn run_checks(
        &self,
        servers: &[RedisServer],
        requirements: &Requirements<'_>,
        is_urgent: bool,
    ) -> Result<PreflightReport, Fault> {
        let name = &self.admin.principal;
        if let Some(strategy) = requirements.strategy {
            check_strategy(strategy).map_err(Fault::permanent)?;
            if !requirements.is_own_login && strategy.usernames().contains(&name.as_str()) {
                return Err(Fault::permanent(format!(
                    "`{name}` is the administrative user and cannot revoke its own login"
                )));
            }
        }
        let mut repairs = Vec::new();
        let (mut issues, mut live_users, mut faults) = (Vec::new(), Vec::new(), Vec::new());
        for (index, server) in servers.iter().enumerate() {
            match preflight::run_checks(server, self.connector.settings(), requirements, is_urgent).await {
                Ok(result) => {
                    issues.push(result.issues);
                    repairs.extend(result.repair.map(|repair| (index, repair)));
                    live_users.extend(result.live_users.into_iter().map(|name| (index, name)));
                }
                Err(fault) if server.must_respond() && !is_urgent => return Err(fault),
                Err(fault) => faults.push(fault),
            }
        }
        if issues.is_empty()
            && let Some(fault) = faults.first()
        {
            return Err(fault.clone());
        }
        if is_urgent && issues.iter().any(|result| fail_if_blocking(result).is_ok()) {
            let missing =
                issues.iter_mut().flatten().filter(|issue| issue.severity == IssueSeverity::Missing);
            missing.for_each(|issue| issue.severity = IssueSeverity::Notice);
        }
        let mut issues: Vec<PreflightIssue> = issues.into_iter().flatten().collect();
        issues.extend(faults.into_iter().map(|fault| PreflightIssue::notice(fault.message)));
        issues.extend(preflight::check_undeclared_replicas(servers));
        // In an emergency no login works, including that of the replicas, so there is nothing to protect.
        if !is_urgent && let Some(strategy) = requirements.strategy {
            issues.extend(preflight::check_replication_logins(servers, strategy).await?);
        }
        Ok(PreflightReport { issues, live_users, repairs })
    }

    /// Runs `change` at every server concurrently, and returns the results in the order of the servers.
    async fn run_at_each<'a, T, F: Future<Output = Result<T, Fault>>>(
        servers: &'a [RedisServer],
        change: impl Fn(&'a RedisServer) -> F,
    ) -> Vec<Result<T, Fault>> {
        join_all(servers.iter().map(change)).await
    }

    /// Installs the password at each server. The flag is set if a server that is up may have missed it.
    async fn install_at_each(&self, request: &InstallRequest<'_>) -> Result<(ChangeResults, bool), Fault> {
        let servers = self.discover_servers().await;
        let (mut changes, mut results) = (Vec::new(), ChangeResults::default());
        let mut should_retry = servers.iter().any(|server| server.discovery_fault().is_some());
        for server in &servers {
            match PasswordChange::prepare(server, request).await {
                Ok(change) => changes.extend(change),
                Err(fault) if server.must_respond() && !request.is_urgent => return Err(fault),
                Err(fault) => {
                    should_retry |= server.session().is_ok() || server.is_interrupted;
                    results.add(Err(fault));
                }
            }
        }
        for change in changes {
            let result = change.apply(&request.login.principal).await;
            if !request.is_urgent {
                result.clone()?;
            }
            should_retry |= result.is_err();
            results.add_saved(result);
        }
        Ok((results, should_retry))
    }

    /// Logs in twice, then tries a wrong password: a server that accepts any password proves nothing.
    async fn verify_at(&self, server: &RedisServer, login: &Login) -> Result<Probe, Fault> {
        if server.is_interrupted || !server.is_relevant_for(&login.principal).await? {
            return Ok(self.connector.probe_server(server, login).await);
        }
        for _ in 0..VERIFY_LOGIN_COUNT {
            match self.connector.probe_server(server, login).await {
                Probe::Live => {}
                Probe::Refused(reason) => {
                    let message =
                        format!("`{}` is refused at {}: {reason}", login.principal, server.endpoint);
                    return Err(Fault::retryable(message));
                }
                other @ (Probe::Admitted(_) | Probe::Unknown(_) | Probe::Untestable(_)) => return Ok(other),
            }
        }
        self.check_wrong_password_refused(server, login).await.map(|()| Probe::Live)
    }

    async fn check_wrong_password_refused(&self, server: &RedisServer, login: &Login) -> Result<(), Fault> {
        let wrong = login.material.with_all_replaced(&Password::generate(&SecretPolicy::default()));
        match self.connector.probe_server(server, &Login::new(login.principal.clone(), wrong)).await {
            Probe::Live | Probe::Admitted(_) => Err(Fault::permanent(format!(
                "{} accepts any password for `{}`: rotating it would prove nothing",
                server.endpoint, login.principal
            ))),
            Probe::Refused(_) | Probe::Untestable(_) => Ok(()),
            Probe::Unknown(fault) => Err(fault),
        }
    }
}

#[async_trait]
impl Provider for RedisProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = self.run_checks(&self.discover_servers().await, &requirements, false).await?.issues;
        issues.extend(self.connector.settings().network.tls.unverified_notice());
        Ok(issues)
    }

    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        let is_urgent = requirements.current.is_none();
        let servers = self.discover_servers().await;
        let PreflightReport { issues, live_users, repairs } =
            self.run_checks(&servers, &requirements, is_urgent).await?;
        fail_if_blocking(&issues)?;
        for (index, name) in live_users {
            let random_login = Login::new(name, Password::generate(&SecretPolicy::default()));
            self.check_wrong_password_refused(&servers[index], &random_login).await?;
        }
        for (index, repair) in repairs {
            let session = servers[index].session()?;
            session.set_user(&repair.user, &repair.rules).await?;
            // The install fails if this is not saved, unless it is urgent.
            session.save_users_if_writable(&session.user_persistence().await?).await?;
        }
        Ok(())
    }

    /// A login is live only if every server accepts it, so that a partial install is repeated.
    async fn probe(&self, login: &Login) -> Probe {
        let servers = self.discover_servers().await;
        let probes = servers.iter().map(|server| async move {
            let probe = self.connector.probe_server(server, login).await;
            if probe == Probe::Live {
                return probe;
            }
            match server.is_relevant_for(&login.principal).await {
                Ok(true) => probe,
                Ok(false) => Probe::Live,
                Err(fault) => Probe::Unknown(fault),
            }
        });
        let mut failed: Vec<Probe> =
            join_all(probes).await.into_iter().filter(|probe| *probe != Probe::Live).collect();
        // An adoption tests the application's login as the administrative user, so that login may lack the rights to list
        // the servers.
        if login.principal != self.admin.principal {
            failed.extend(servers.iter().filter_map(RedisServer::discovery_fault).map(Probe::Unknown));
        }
        let refused = failed.iter().position(|probe| matches!(probe, Probe::Refused(_)));
        if failed.is_empty() { Probe::Live } else { failed.swap_remove(refused.unwrap_or_default()) }
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let name = &request.login.principal;
        let (mut results, should_retry) = self.install_at_each(request).await?;
        if should_retry {
            // A brief failure must not leave a server without the password, because the verification would fail there.
            (results, _) = self.install_at_each(request).await?;
        }
        results.summarize(&format!("`{name}` has a new password"))
    }

    /// Verifies the login at each server that responds. A silent server already has the login, unless it was also down
    /// during the install.
    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let servers = self.discover_servers().await;
        if login.principal != self.admin.principal
            && let Some(fault) =
                servers.iter().filter(|server| server.is_required).find_map(RedisServer::discovery_fault)
        {
            return Err(fault.into_retryable());
        }
        let mut places = Vec::new();
        for (server, result) in
            servers.iter().zip(Self::run_at_each(&servers, |server| self.verify_at(server, login)).await)
        {
            places.push((server.endpoint.to_string(), result?));
        }
        let live_count = places.iter().filter(|(_, probe)| *probe == Probe::Live).count();
        if live_count == 0 {
            let unknown = places.into_iter().find_map(|(_, probe)| match probe {
                Probe::Unknown(fault) => Some(fault),
                Probe::Live | Probe::Admitted(_) | Probe::Refused(_) | Probe::Untestable(_) => None,
            });
            return Err(
                unknown.unwrap_or_else(|| Fault::retryable("no server was available to verify the login"))
            );
        }
        let note = format!(
            "`{}` logged in at {}; a wrong password was refused",
            login.principal,
            change::format_server_count(live_count)
        );
        Ok(Verification { note, places: if places.len() == 1 { Vec::new() } else { places } })
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        self.protect_admin(request)?;
        let name = &request.login.principal;
        let results =
            Self::run_at_each(&self.discover_servers().await, |server| change::retire_login(server, request))
                .await;
        let description = match request.survivor.is_some_and(|survivor| survivor.principal == *name) {
            true => format!("`{name}` no longer has the old password"),
            false => change::describe_disabled(name),
        };
        change::summarize_retirement(results, &description)
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        self.protect_admin(request)?;
        let servers = self.discover_servers().await;
        let results =
            Self::run_at_each(&servers, |server| change::kill_sessions(server, &request.login.principal))
                .await;
        if results.iter().all(Result::is_err) {
            return results.into_iter().collect::<Result<Vec<u64>, _>>().map(|_| ClosedSessions::default());
        }
        // The servers that are left out here are reported by `hidden_sessions`.
        let relevant =
            servers.iter().zip(results).filter(|(server, result)| result.is_ok() || server.is_awaited());
        Ok(relevant.map(|(server, result)| (server.endpoint.to_string(), result)).collect())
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

#[async_trait]
impl TemporaryUsers for RedisProvider {
    async fn check_permissions(&self, permissions: &LeasePermissions) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = permissions::validate(permissions);
        if issues.is_empty() {
            let servers = self.discover_servers().await;
            issues = self.run_checks(&servers, &Requirements::default(), true).await?.issues;
            if fail_if_blocking(&issues).is_ok() {
                issues.extend(preflight::check_default_user(&servers).await?);
            }
        }
        Ok(issues)
    }

    async fn right_to_all_data(&self, role: &str) -> Result<Option<String>, Fault> {
        let is_every_key = |rule: &str| {
            let pattern = rule.trim_end_matches(')').split_once('~').map(|(_, pattern)| pattern);
            pattern.is_some_and(|pattern| {
                pattern.contains('*') && pattern.chars().all(|c| matches!(c, '*' | '?'))
            })
        };
        let rights = self.list_rights(&[role.to_owned()].into()).await?;
        Ok(rights.into_values().flatten().find(|right| right.split(' ').any(is_every_key)))
    }

    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let name = check_temporary_name(&temporary.login.principal)?;
        let role = &temporary.role;
        let (roles, source) = match &temporary.permissions {
            Some(permissions) => {
                fail_if_blocking(&permissions::validate(permissions))?;
                (&[][..], "may")
            }
            None => (std::slice::from_ref(role), role.as_str()),
        };
        let requirements = Requirements { break_glass_roles: roles, ..Requirements::default() };
        let servers = self.discover_servers().await;
        fail_if_blocking(&self.run_checks(&servers, &requirements, true).await?.issues)?;
        let results =
            Self::run_at_each(&servers, |server| change::create_temporary_user(server, name, temporary))
                .await;
        ChangeResults::from_results(results)
            .summarize(&format!("`{name}` has the rules of `{source}` until Revolve removes it,"))
    }

    async fn remove_user(&self, principal: &str, _role: &str) -> Result<String, Fault> {
        let name = check_temporary_name(principal)?;
        let servers = self.discover_servers().await;
        for (server, deleted) in
            servers.iter().zip(Self::run_at_each(&servers, |server| change::delete_user(server, name)).await)
        {
            if server.is_awaited() {
                deleted?;
            }
        }
        Ok(format!("`{name}` is removed"))
    }
}

#[async_trait]
impl Inspector for RedisProvider {
    async fn find_lost_rights(&self, _: &Strategy, old: &Login, new: &Login) -> Result<Vec<String>, Fault> {
        if old.principal == new.principal {
            return Ok(Vec::new());
        }
        inspection::find_lost_rules(&self.discover_servers().await, &old.principal, &new.principal).await
    }

    async fn survey_sessions(&self) -> Result<Option<PartialRead<Vec<TargetSession>>>, Fault> {
        inspection::list_sessions(&self.discover_servers().await).await.map(Some)
    }

    async fn survey_users(
        &self,
        names: &BTreeSet<String>,
    ) -> Result<Option<PartialRead<(Vec<String>, RightsByName)>>, Fault> {
        let PartialRead { found, unread } = inspection::list_users(&self.discover_servers().await).await?;
        let logins = inspection::login_names(&found, &self.admin.principal);
        Ok(Some(PartialRead { found: (logins, inspection::rights_of(&found, names)), unread }))
    }

    async fn list_rights(&self, names: &BTreeSet<String>) -> Result<RightsByName, Fault> {
        let users = inspection::list_users(&self.discover_servers().await).await?.into_complete()?;
        Ok(inspection::rights_of(&users, names))
    }

    async fn granted_rights(&self, principal: &str) -> Result<BTreeSet<AccessRight>, Fault> {
        inspection::granted_rights(&self.discover_servers().await, principal).await
    }

    async fn access_stats(&self, principal: &str) -> Result<ObservedUsage, Fault> {
        Ok(statistics::measure_usage(&self.discover_servers().await, &self.admin.principal, principal).await)
    }

    async fn list_logins(&self) -> Result<Vec<String>, Fault> {
        let users = inspection::list_users(&self.discover_servers().await).await?.into_complete()?;
        Ok(inspection::login_names(&users, &self.admin.principal))
    }

    async fn logins_since(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        clients::sample_servers(
            &self.discover_servers().await,
            login,
            since,
            SamplingGoal::AllClients(clients::SAMPLE_DURATION),
        )
        .await
    }

    async fn find_first_use(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        clients::sample_servers(&self.discover_servers().await, login, since, SamplingGoal::FirstUse).await
    }

    /// Each server has its own users, so one that restarts with an old file can enable a user again.
    async fn enabled_users(&self, users: &BTreeSet<String>) -> Result<Option<BTreeSet<String>>, Fault> {
        let mut read = inspection::list_users(&self.discover_servers().await).await?;
        read.found.retain(|user| user.is_enabled && users.contains(&user.name));
        let enabled = if read.found.is_empty() { read.into_complete()? } else { read.found };
        Ok(Some(enabled.into_iter().map(|user| user.name).collect()))
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        let servers = self.discover_servers().await;
        check_all_discovered(&servers)?;
        let hidden = servers.iter().filter(|server| !server.is_awaited());
        let hidden: Vec<String> =
            hidden.filter_map(|server| server.session().err()).map(|fault| fault.message).collect();
        Ok((!hidden.is_empty()).then(|| format!("sessions may remain open at {}", hidden.join("; "))))
    }
}

/// Rejects any name that is not a temporary user's.
fn check_temporary_name(name: &str) -> Result<&str, Fault> {
    match name.starts_with(TEMPORARY_PREFIX) {
        true => Ok(name),
        false => Err(Fault::permanent(format!("`{name}` is not a temporary user"))),
    }
}
