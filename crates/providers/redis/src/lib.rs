//! Redis (tested with 7.0) and Valkey. A user can have several passwords. Revolve sends hashes, and the password itself
//! only to log in. Users are not replicated, so every change goes to each declared server, cluster member and replica.

mod answer;
mod change;
mod clients;
mod neighbours;
mod permissions;
mod preflight;
mod servers;
mod session;
mod settings;
mod statistics;
mod survey;
mod user;

use std::collections::BTreeSet;

use async_trait::async_trait;
use change::{Change, Tally};
use futures::future::join_all;
use model::resource::target::ProviderProfile;
use model::{
    resource::{
        credential::Strategy,
        permissions::Permissions,
        target::{SecretPolicy, Target},
    },
    time::Time,
    usage::{Right, Usage},
};
use provider_sdk::{
    AccountControl, Address, Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, IssueSeverity,
    Login, LoginActivity, Material, NodeSettings, Origin, Password, Place, PlaceKind, PreflightIssue, Probe,
    Provider, Requirements, RetireRequest, Rights, TEMPORARY_PREFIX, TemporaryUser, TemporaryUsers, Topology,
    Verification,
    params::{Description, ParamError},
    preflight::pass,
    target::{AccountNameError, OwnLoginError, StrategyError, TargetKind, protect_admin, refused},
};
use servers::Server;
use session::Connector;
use settings::{DESCRIPTION, Settings};

/// Fresh logins in a row that must succeed before a version counts as verified.
const VERIFICATIONS: u32 = 2;

pub struct Redis;

impl TargetKind for Redis {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        let settings = Settings::parse(&target.params)?;
        let mut roles = target.break_glass_roles.iter();
        let refused = roles.find_map(|role| match *role == settings.admin_user {
            true => {
                Some(format!("`{role}` is the administrative user, so it is not allowed for break-glass"))
            }
            false => check_user(role).err().map(|error| error.to_string()),
        });
        refused.map_or(Ok(()), |reason| Err(ParamError::invalid("breakGlassRoles", reason)))
    }

    fn supports(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        supports(strategy)
    }

    /// Servers are changed one by one, so a failure in between would leave them with different passwords.
    fn check_own_login(&self, strategy: &Strategy) -> Result<(), OwnLoginError> {
        if matches!(strategy, Strategy::Overlapping { .. }) {
            Ok(())
        } else {
            Err(OwnLoginError::NeedsOverlapping { product: "Redis" })
        }
    }

    fn shows_sessions(&self) -> bool {
        true
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile {
            naming: model::resource::permissions::Naming::KeyPatterns,
            ..ProviderProfile::default()
        }
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: Origin::Generated, tells_sessions_apart: false, ends_by_itself: false }
    }

    fn address(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(&target.params).map(|settings| settings.network.address(DESCRIPTION.name, None))
    }

    fn server(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(&target.params).map(|settings| settings.network.server(DESCRIPTION.name, None))
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = Settings::parse(&target.params).map_err(|error| refused(target, &error))?;
        let connector = Connector::new(settings, &access)?;
        let admin = Login::new(connector.admin_user(), access);
        Ok(Box::new(Redises { connector, admin }))
    }
}

fn supports(strategy: &Strategy) -> Result<(), StrategyError> {
    if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy
        && first == second
    {
        return Err(StrategyError::SameUserTwice { noun: "users", name: first.clone() });
    }
    Ok(strategy.usernames().into_iter().try_for_each(check_user)?)
}

fn check_user(name: &str) -> Result<(), AccountNameError> {
    if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(AccountNameError::invalid(name, "a user", "it must be a name without spaces"));
    }
    Ok(())
}

/// All servers of one target.
#[derive(Debug)]
struct Redises {
    connector: Connector,
    admin: Login,
}

struct Survey {
    found: Vec<PreflightIssue>,
    /// The users that can log in with a password now, each with its server's index.
    live: Vec<(usize, String)>,
    /// The repairs that `manage_second_user` has to make, each with its server's index.
    repairs: Vec<(usize, preflight::UserRepair)>,
}

impl Redises {
    async fn find(&self) -> Vec<Server> {
        self.connector.find(&self.admin).await
    }

    fn protect_admin(&self, request: &RetireRequest<'_>) -> Result<(), Fault> {
        protect_admin(request, |name| name == self.admin.principal)
    }

    /// Runs the read-only checks. If `is_urgent`, one usable server is enough, and issues at the others become notices.
    async fn survey(
        &self,
        servers: &[Server],
        requirements: &Requirements<'_>,
        is_urgent: bool,
    ) -> Result<Survey, Fault> {
        let name = &self.admin.principal;
        if let Some(strategy) = requirements.strategy {
            supports(strategy).map_err(Fault::permanent)?;
            if !requirements.is_own_login && strategy.usernames().contains(&name.as_str()) {
                return Err(Fault::permanent(format!(
                    "`{name}` is the administrative user and cannot revoke its own login"
                )));
            }
        }
        let mut repairs = Vec::new();
        let (mut found, mut live, mut faults) = (Vec::new(), Vec::new(), Vec::new());
        for (index, server) in servers.iter().enumerate() {
            match preflight::at(server, self.connector.settings(), requirements).await {
                Ok(result) => {
                    found.push(result.obstacles);
                    repairs.extend(result.repair.map(|repair| (index, repair)));
                    live.extend(result.live.into_iter().map(|name| (index, name)));
                }
                Err(fault) if server.is_needed && !is_urgent => return Err(fault),
                Err(fault) => faults.push(fault),
            }
        }
        if found.is_empty()
            && let Some(fault) = faults.first()
        {
            return Err(fault.clone());
        }
        if is_urgent && found.iter().any(|result| pass(result).is_ok()) {
            let missing = found.iter_mut().flatten().filter(|one| one.severity == IssueSeverity::Missing);
            missing.for_each(|one| one.severity = IssueSeverity::Notice);
        }
        let mut found: Vec<PreflightIssue> = found.into_iter().flatten().collect();
        found.extend(faults.into_iter().map(|fault| PreflightIssue::notice(fault.message)));
        found.extend(preflight::of_replicas(servers));
        // In an emergency no login works, including that of the replicas, so there is nothing to protect.
        if let Some(strategy) = requirements.strategy.filter(|_| !is_urgent) {
            found.extend(preflight::of_followers(servers, strategy).await?);
        }
        Ok(Survey { found, live, repairs })
    }

    /// Runs `change` at every server concurrently, and returns the results in the order of the servers.
    async fn at_each<'a, T, F: Future<Output = Result<T, Fault>>>(
        servers: &'a [Server],
        change: impl Fn(&'a Server) -> F,
    ) -> Vec<Result<T, Fault>> {
        join_all(servers.iter().map(change)).await
    }

    /// Logs in twice, then tries a wrong password: a server that accepts any password proves nothing.
    async fn verify_at(&self, server: &Server, login: &Login) -> Result<Probe, Fault> {
        if !server.concerns(&login.principal).await {
            return Ok(self.connector.try_at(server, login).await);
        }
        for _ in 0..VERIFICATIONS {
            match self.connector.try_at(server, login).await {
                Probe::Live => {}
                Probe::Refused(reason) => {
                    let message =
                        format!("`{}` is refused at {}: {reason}", login.principal, server.endpoint);
                    return Err(Fault::retryable(message));
                }
                other @ (Probe::Admitted(_) | Probe::Unknown(_) | Probe::Unasked(_)) => return Ok(other),
            }
        }
        self.refuse_any_password(server, login).await.map(|()| Probe::Live)
    }

    async fn refuse_any_password(&self, server: &Server, login: &Login) -> Result<(), Fault> {
        let wrong = login.material.altered(&Password::generate(&SecretPolicy::default()));
        match self.connector.try_at(server, &Login::new(login.principal.clone(), wrong)).await {
            Probe::Live | Probe::Admitted(_) => Err(Fault::permanent(format!(
                "{} accepts any password for `{}`: rotating it would prove nothing",
                server.endpoint, login.principal
            ))),
            Probe::Refused(_) | Probe::Unasked(_) => Ok(()),
            Probe::Unknown(fault) => Err(fault),
        }
    }
}

#[async_trait]
impl Provider for Redises {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = self.survey(&self.find().await, &requirements, false).await?.found;
        issues.extend(self.connector.settings().network.tls.unverified_notice());
        Ok(issues)
    }

    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        let is_urgent = requirements.current.is_none();
        let servers = self.find().await;
        let Survey { found, live, repairs } = self.survey(&servers, &requirements, is_urgent).await?;
        pass(&found)?;
        for (index, name) in live {
            let random_login = Login::new(name, Password::generate(&SecretPolicy::default()));
            self.refuse_any_password(&servers[index], &random_login).await?;
        }
        for (index, repair) in repairs {
            let session = servers[index].session()?;
            session.set(&repair.user, &repair.rules).await?;
            session.save().await?;
        }
        Ok(())
    }

    /// A login is live only if every server accepts it, so that a partial install is repeated.
    async fn probe(&self, login: &Login) -> Probe {
        let servers = self.find().await;
        let probes = servers.iter().map(|server| async move {
            match server.concerns(&login.principal).await {
                true => self.connector.try_at(server, login).await,
                false => Probe::Live,
            }
        });
        let mut failed: Vec<Probe> =
            join_all(probes).await.into_iter().filter(|probe| *probe != Probe::Live).collect();
        let refused = failed.iter().position(|probe| matches!(probe, Probe::Refused(_)));
        if failed.is_empty() { Probe::Live } else { failed.swap_remove(refused.unwrap_or_default()) }
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let name = &request.login.principal;
        let servers = self.find().await;
        let (mut changes, mut tally) = (Vec::new(), Tally::default());
        for server in &servers {
            match Change::prepare(server, request).await {
                Ok(change) => changes.extend(change),
                Err(fault) if server.is_needed && !request.is_urgent => return Err(fault),
                Err(fault) => tally.add(Err(fault)),
            }
        }
        for change in changes {
            let result = change.make(name).await;
            if !request.is_urgent {
                result.clone()?;
            }
            tally.add(result);
        }
        tally.tell(&format!("`{name}` has a new password"))
    }

    /// Verifies the login at each server that responds. One that does not either has the login, or was already down
    /// when it was installed.
    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let servers = self.find().await;
        let mut places = Vec::new();
        for (server, result) in
            servers.iter().zip(Self::at_each(&servers, |server| self.verify_at(server, login)).await)
        {
            places.push((server.endpoint.to_string(), result?));
        }
        let live = places.iter().filter(|(_, probe)| *probe == Probe::Live).count();
        if live == 0 {
            let unknown = places.into_iter().find_map(|(_, probe)| match probe {
                Probe::Unknown(fault) => Some(fault),
                Probe::Live | Probe::Admitted(_) | Probe::Refused(_) | Probe::Unasked(_) => None,
            });
            return Err(
                unknown.unwrap_or_else(|| Fault::retryable("no server was available to verify the login"))
            );
        }
        let note = format!(
            "`{}` logged in at {}; a wrong password was refused",
            login.principal,
            change::count(live)
        );
        Ok(Verification { note, places: if places.len() == 1 { Vec::new() } else { places } })
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        self.protect_admin(request)?;
        let name = &request.login.principal;
        let results = Self::at_each(&self.find().await, |server| change::end(server, request)).await;
        Tally::of(results).tell(&match request.survivor.is_some_and(|survivor| survivor.principal == *name) {
            true => format!("`{name}` no longer has the old password"),
            false => format!("`{name}` is off and has no password"),
        })
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        self.protect_admin(request)?;
        let servers = self.find().await;
        let results = Self::at_each(&servers, |server| change::cut(server, &request.login.principal)).await;
        if results.iter().all(Result::is_err) {
            return results.into_iter().collect::<Result<Vec<u64>, _>>().map(|_| ClosedSessions::default());
        }
        // `hidden_sessions` reports unreachable servers that are not awaited.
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
impl Topology for Redises {
    async fn places(&self) -> Result<Vec<Place>, Fault> {
        let servers = self.find().await;
        let place = |server: &Server| Place {
            name: server.endpoint.to_string(),
            kind: PlaceKind::Server,
            hindrance: server.session().err().map(|fault| fault.message),
        };
        Ok(if servers.len() == 1 { Vec::new() } else { servers.iter().map(place).collect() })
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        let servers = self.find().await;
        let probes = servers.iter().map(|server| async move {
            (server.endpoint.to_string(), self.connector.try_at(server, login).await)
        });
        join_all(probes).await
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        self.connector.try_for_consumers(login).await
    }

    async fn sever_at(
        &self,
        request: &RetireRequest<'_>,
        places: &[String],
    ) -> Result<ClosedSessions, Fault> {
        self.protect_admin(request)?;
        let all = self.find().await;
        let servers: Vec<Server> =
            all.into_iter().filter(|server| places.contains(&server.endpoint.to_string())).collect();
        let results = Self::at_each(&servers, |server| change::cut(server, &request.login.principal)).await;
        Ok(servers.iter().map(|server| server.endpoint.to_string()).zip(results).collect())
    }
}

#[async_trait]
impl TemporaryUsers for Redises {
    async fn check_permissions(&self, may: &Permissions) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = permissions::obstacles(may);
        if issues.is_empty() {
            let servers = self.find().await;
            issues = self.survey(&servers, &Requirements::default(), true).await?.found;
            if pass(&issues).is_ok() {
                issues.extend(preflight::of_default_user(&servers).await?);
            }
        }
        Ok(issues)
    }

    async fn right_to_all_data(&self, role: &str) -> Result<Option<String>, Fault> {
        let is_every_key = |rule: &str| {
            let pattern = rule.trim_end_matches(')').split_once('~').map(|(_, pattern)| pattern);
            pattern.is_some_and(|it| it.contains('*') && it.chars().all(|c| matches!(c, '*' | '?')))
        };
        let rights = self.list_rights(&[role.to_owned()].into()).await?;
        Ok(rights.into_values().flatten().find(|right| right.split(' ').any(is_every_key)))
    }

    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let name = temporary_user(&temporary.login.principal)?;
        let role = &temporary.role;
        let (roles, source) = match &temporary.may {
            Some(may) => {
                pass(&permissions::obstacles(may))?;
                (&[][..], "may")
            }
            None => (std::slice::from_ref(role), role.as_str()),
        };
        let requirements = Requirements { break_glass_roles: roles, ..Requirements::default() };
        let servers = self.find().await;
        pass(&self.survey(&servers, &requirements, true).await?.found)?;
        let results = Self::at_each(&servers, |server| change::lend(server, name, temporary)).await;
        Tally::of(results).tell(&format!("`{name}` has the rules of `{source}` until Revolve removes it,"))
    }

    async fn remove_user(&self, principal: &str, _role: &str) -> Result<String, Fault> {
        let name = temporary_user(principal)?;
        let servers = self.find().await;
        for (server, deleted) in
            servers.iter().zip(Self::at_each(&servers, |server| change::delete(server, name)).await)
        {
            if server.is_awaited() {
                deleted?;
            }
        }
        Ok(format!("`{name}` is removed"))
    }
}

#[async_trait]
impl AccountControl for Redises {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        provider_sdk::provider::close_user(self, stand_in, stand_in.principal == self.admin.principal).await
    }
}

#[async_trait]
impl Inspector for Redises {
    async fn list_sessions(&self) -> Result<Option<Vec<model::watch::Session>>, Fault> {
        survey::sessions(&self.find().await).await.map(Some)
    }

    async fn list_rights(&self, names: &BTreeSet<String>) -> Result<Rights, Fault> {
        survey::rights(&self.find().await, names).await
    }

    async fn granted_rights(&self, principal: &str) -> Result<BTreeSet<Right>, Fault> {
        survey::granted(&self.find().await, principal).await
    }

    async fn access_stats(&self, principal: &str) -> Result<Usage, Fault> {
        Ok(statistics::used(&self.find().await, &self.admin.principal, principal).await)
    }

    async fn list_logins(&self) -> Result<Vec<String>, Fault> {
        let servers = self.find().await;
        let reachable = servers.iter().find(|server| server.session().is_ok()).unwrap_or(&servers[0]);
        // Each line is `user NAME` and the rules.
        let lines: Vec<String> = reachable.session()?.ask(&["ACL", "LIST"]).await?;
        let names = lines.iter().filter_map(|line| line.split(' ').nth(1));
        Ok(names.filter(|name| *name != self.admin.principal).map(str::to_owned).collect())
    }

    async fn logins_since(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        let servers = self.find().await;
        let sessions: Vec<_> = servers.iter().filter_map(|server| server.session().ok()).collect();
        match sessions.is_empty() {
            true => servers[0].session().map(|_| LoginActivity::Unsupported),
            false => clients::usage(&sessions, &login.principal, since).await,
        }
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        let servers = self.find().await;
        let hidden = servers.iter().filter(|server| !server.is_awaited());
        let hidden: Vec<String> =
            hidden.filter_map(|it| it.session().err()).map(|fault| fault.message).collect();
        Ok((!hidden.is_empty()).then(|| format!("sessions may remain open at {}", hidden.join("; "))))
    }
}

/// Rejects any name that is not a temporary user's.
fn temporary_user(name: &str) -> Result<&str, Fault> {
    match name.starts_with(TEMPORARY_PREFIX) {
        true => Ok(name),
        false => Err(Fault::permanent(format!("`{name}` is not a temporary user"))),
    }
}
