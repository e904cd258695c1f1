//! Redis (tested with 7.0) and Valkey. A user can have several passwords. Revolve sends hashes, and the password itself only
//! to log in. Users are not replicated, so every change goes to each declared server, cluster member and replica.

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
    target::{TargetKind, protect_admin, refused},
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
            true => Some(format!("`{role}` administers the server: break-glass does not hand it out")),
            false => check_user(role).err(),
        });
        refused.map_or(Ok(()), |reason| Err(ParamError::invalid("breakGlassRoles", reason)))
    }

    fn supports(&self, _: &Target, strategy: &Strategy) -> Result<(), String> {
        supports(strategy)
    }

    /// Each server is changed by itself: a failure in between would leave two different passwords.
    fn check_own_login(&self, strategy: &Strategy) -> Result<(), String> {
        if matches!(strategy, Strategy::Overlapping { .. }) {
            Ok(())
        } else {
            Err("Redis needs `strategy: overlapping` for it".into())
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

fn supports(strategy: &Strategy) -> Result<(), String> {
    if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy
        && first == second
    {
        return Err(format!("alternating-users needs two users, not `{first}` twice"));
    }
    strategy.usernames().into_iter().try_for_each(check_user)
}

fn check_user(name: &str) -> Result<(), String> {
    if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(format!("`{name}` cannot be a user: it must be a name without spaces"));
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
    /// What `manage_second_user` has to do, each with its server's index.
    repairs: Vec<(usize, preflight::UserRepair)>,
}

impl Redises {
    async fn find(&self) -> Vec<Server> {
        self.connector.find(&self.admin).await
    }

    fn protect_admin(&self, request: &RetireRequest<'_>) -> Result<(), Fault> {
        protect_admin(request, |name| name == self.admin.principal)
    }

    /// Finds obstacles. If `is_urgent`, one usable server is enough, and obstacles at the others become notices.
    async fn survey(
        &self,
        servers: &[Server],
        wanted: &Requirements<'_>,
        is_urgent: bool,
    ) -> Result<Survey, Fault> {
        let name = &self.admin.principal;
        if let Some(strategy) = wanted.strategy {
            supports(strategy).map_err(Fault::permanent)?;
            if !wanted.is_own_login && strategy.usernames().contains(&name.as_str()) {
                return Err(Fault::permanent(format!(
                    "`{name}` is the administrative user and cannot end itself"
                )));
            }
        }
        let mut repairs = Vec::new();
        let (mut found, mut live, mut faults) = (Vec::new(), Vec::new(), Vec::new());
        for (index, server) in servers.iter().enumerate() {
            match preflight::at(server, self.connector.settings(), wanted).await {
                Ok(here) => {
                    found.push(here.obstacles);
                    repairs.extend(here.repair.map(|repair| (index, repair)));
                    live.extend(here.live.into_iter().map(|name| (index, name)));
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
        if is_urgent && found.iter().any(|here| pass(here).is_ok()) {
            let missing = found.iter_mut().flatten().filter(|one| one.severity == IssueSeverity::Missing);
            missing.for_each(|one| one.severity = IssueSeverity::Notice);
        }
        let mut found: Vec<PreflightIssue> = found.into_iter().flatten().collect();
        found.extend(faults.into_iter().map(|fault| PreflightIssue::notice(fault.message)));
        found.extend(preflight::of_replicas(servers));
        // Nobody has a login in an emergency: that of the replicas has ended as well.
        if let Some(strategy) = wanted.strategy.filter(|_| !is_urgent) {
            found.extend(preflight::of_followers(servers, strategy).await?);
        }
        Ok(Survey { found, live, repairs })
    }

    /// Changes every server at once; in the order of the servers.
    async fn at_each<'a, T, F: Future<Output = Result<T, Fault>>>(
        servers: &'a [Server],
        change: impl Fn(&'a Server) -> F,
    ) -> Vec<Result<T, Fault>> {
        join_all(servers.iter().map(change)).await
    }

    /// Logs in twice, and then with a wrong password: a server that takes any proves nothing.
    async fn verify_at(&self, server: &Server, login: &Login) -> Result<Probe, Fault> {
        if !server.concerns(&login.principal).await {
            return Ok(self.connector.try_at(server, login).await);
        }
        for _ in 0..VERIFICATIONS {
            match self.connector.try_at(server, login).await {
                Probe::Live => {}
                Probe::Refused(why) => {
                    let what = format!("`{}` is refused at {}: {why}", login.principal, server.endpoint);
                    return Err(Fault::retryable(what));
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
    async fn check(&self, wanted: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let mut found = self.survey(&self.find().await, &wanted, false).await?.found;
        found.extend(self.connector.settings().network.tls.unverified_notice());
        Ok(found)
    }

    async fn preflight(&self, wanted: Requirements<'_>) -> Result<(), Fault> {
        let is_urgent = wanted.current.is_none();
        let servers = self.find().await;
        let Survey { found, live, repairs } = self.survey(&servers, &wanted, is_urgent).await?;
        pass(&found)?;
        for (index, name) in live {
            let anyone = Login::new(name, Password::generate(&SecretPolicy::default()));
            self.refuse_any_password(&servers[index], &anyone).await?;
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
        let tried = servers.iter().map(|server| async move {
            match server.concerns(&login.principal).await {
                true => self.connector.try_at(server, login).await,
                false => Probe::Live,
            }
        });
        let mut failed: Vec<Probe> =
            join_all(tried).await.into_iter().filter(|probe| *probe != Probe::Live).collect();
        let refused = failed.iter().position(|probe| matches!(probe, Probe::Refused(_)));
        if failed.is_empty() { Probe::Live } else { failed.swap_remove(refused.unwrap_or_default()) }
    }

    async fn install(&self, installing: &InstallRequest<'_>) -> Result<String, Fault> {
        let name = &installing.login.principal;
        let servers = self.find().await;
        let (mut changes, mut tally) = (Vec::new(), Tally::default());
        for server in &servers {
            match Change::prepare(server, installing).await {
                Ok(change) => changes.extend(change),
                Err(fault) if server.is_needed && !installing.is_urgent => return Err(fault),
                Err(fault) => tally.add(Err(fault)),
            }
        }
        for change in changes {
            let made = change.make(name).await;
            if !installing.is_urgent {
                made.clone()?;
            }
            tally.add(made);
        }
        tally.tell(&format!("`{name}` has a new password"))
    }

    /// Proves it at each server that answers: one that does not was down when the login was installed, or has it.
    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let servers = self.find().await;
        let mut places = Vec::new();
        for (server, seen) in
            servers.iter().zip(Self::at_each(&servers, |server| self.verify_at(server, login)).await)
        {
            places.push((server.endpoint.to_string(), seen?));
        }
        let live = places.iter().filter(|(_, probe)| *probe == Probe::Live).count();
        if live == 0 {
            let unknown = places.into_iter().find_map(|(_, probe)| match probe {
                Probe::Unknown(fault) => Some(fault),
                Probe::Live | Probe::Admitted(_) | Probe::Refused(_) | Probe::Unasked(_) => None,
            });
            return Err(
                unknown.unwrap_or_else(|| Fault::retryable("no server was there to try the login at"))
            );
        }
        let note = format!(
            "`{}` logged in at {}; a wrong password was refused",
            login.principal,
            change::count(live)
        );
        Ok(Verification { note, places: if places.len() == 1 { Vec::new() } else { places } })
    }

    async fn retire(&self, ending: &RetireRequest<'_>) -> Result<String, Fault> {
        self.protect_admin(ending)?;
        let name = &ending.login.principal;
        let ended = Self::at_each(&self.find().await, |server| change::end(server, ending)).await;
        Tally::of(ended).tell(&match ending.survivor.is_some_and(|survivor| survivor.principal == *name) {
            true => format!("`{name}` has one password less"),
            false => format!("`{name}` is off and has no password"),
        })
    }

    async fn sever(&self, ending: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        self.protect_admin(ending)?;
        let servers = self.find().await;
        let cut = Self::at_each(&servers, |server| change::cut(server, &ending.login.principal)).await;
        if cut.iter().all(Result::is_err) {
            return cut.into_iter().collect::<Result<Vec<u64>, _>>().map(|_| ClosedSessions::default());
        }
        // `unseen` reports unreachable servers that are not awaited.
        let relevant = servers.iter().zip(cut).filter(|(server, cut)| cut.is_ok() || server.is_awaited());
        Ok(relevant.map(|(server, cut)| (server.endpoint.to_string(), cut)).collect())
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
        let tried = servers.iter().map(|server| async move {
            (server.endpoint.to_string(), self.connector.try_at(server, login).await)
        });
        join_all(tried).await
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        self.connector.try_for_consumers(login).await
    }

    async fn sever_at(&self, ending: &RetireRequest<'_>, places: &[String]) -> Result<ClosedSessions, Fault> {
        self.protect_admin(ending)?;
        let all = self.find().await;
        let servers: Vec<Server> =
            all.into_iter().filter(|server| places.contains(&server.endpoint.to_string())).collect();
        let cut = Self::at_each(&servers, |server| change::cut(server, &ending.login.principal)).await;
        Ok(servers.iter().map(|server| server.endpoint.to_string()).zip(cut).collect())
    }
}

#[async_trait]
impl TemporaryUsers for Redises {
    async fn check_permissions(&self, may: &Permissions) -> Result<Vec<PreflightIssue>, Fault> {
        let mut found = permissions::obstacles(may);
        if found.is_empty() {
            let servers = self.find().await;
            found = self.survey(&servers, &Requirements::default(), true).await?.found;
            if pass(&found).is_ok() {
                found.extend(preflight::of_default_user(&servers).await?);
            }
        }
        Ok(found)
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
        let wanted = Requirements { break_glass_roles: roles, ..Requirements::default() };
        let servers = self.find().await;
        pass(&self.survey(&servers, &wanted, true).await?.found)?;
        let lent = Self::at_each(&servers, |server| change::lend(server, name, temporary)).await;
        Tally::of(lent).tell(&format!("`{name}` has the rules of `{source}` until Revolve removes it,"))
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
        let answering = servers.iter().find(|server| server.session().is_ok()).unwrap_or(&servers[0]);
        // Each line is `user NAME` and the rules.
        let lines: Vec<String> = answering.session()?.ask(&["ACL", "LIST"]).await?;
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
        let unseen = servers.iter().filter(|server| !server.is_awaited());
        let unseen: Vec<String> =
            unseen.filter_map(|it| it.session().err()).map(|fault| fault.message).collect();
        Ok((!unseen.is_empty()).then(|| format!("sessions may go on at {}", unseen.join("; "))))
    }
}

/// Rejects any name that is not a temporary user's.
fn temporary_user(name: &str) -> Result<&str, Fault> {
    match name.starts_with(TEMPORARY_PREFIX) {
        true => Ok(name),
        false => Err(Fault::permanent(format!("`{name}` is not a temporary user"))),
    }
}
