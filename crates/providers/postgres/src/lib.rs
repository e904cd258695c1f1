//! The PostgreSQL provider, tested with versions 13, 15, 17 and 18. Passwords are sent as SCRAM-SHA-256 verifiers that
//! are computed here, so no password appears in SQL text unless the target sets `password_form: plain`. A login is
//! verified by logging in with it. Sessions are terminated with `pg_terminate_backend`.
//!
//! docs/guides/postgres.md lists the privileges that the admin user needs; [`Provider::preflight`] reports missing
//! ones.

mod admin_session;
mod answer;
mod catalog;
mod checks;
mod counters;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod grants;
mod label;
mod logins;
mod outlook;
mod permissions;
mod preflight;
mod public;
mod rds;
mod roles;
mod second_user;
mod servers;
mod session;
mod session_cache;
mod settings;
pub(crate) mod statement;
mod survey;
mod temporary;
mod tokens;
mod topology;
mod usage;
mod used;
mod verifier;

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use model::resource::target::ProviderProfile;
use model::{
    process::attempt::FailureClass,
    resource::{
        credential::Strategy,
        permissions::Permissions,
        target::{SecretPolicy, Target},
    },
    time::Time,
    usage::{GateEvidence, Right, Usage},
};
use provider_sdk::{
    AccountControl, Address, Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, Login,
    LoginActivity, Material, NodeSettings, Origin, Password, Place, PreflightIssue, Probe, Provider,
    Requirements, RetireRequest, Rights, TemporaryUser, TemporaryUsers, Verification,
    certificate::{CLIENT_CERTIFICATE, ClientCertificate},
    clients::ClientCounts,
    params::{Description, ParamError},
    preflight::pass,
    provider,
    provider::refuses_any_password,
    target::{AccountNameError, StrategyError, TargetKind, protect_admin, refused},
};
use second_user::RepairMode;
use session::Connector;
use settings::{DESCRIPTION, Settings};
use tokio::sync::Mutex;
use topology::{SessionSource, Topology};

pub struct Postgres;

impl TargetKind for Postgres {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        let settings = Settings::parse(&target.params)?;
        let refused = target
            .break_glass_roles
            .iter()
            .find_map(|role| preflight::refused_by_name(role, &settings.admin_user));
        refused.map_or(Ok(()), |reason| Err(ParamError::invalid("breakGlassRoles", reason)))
    }

    fn supports(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        supports(strategy)
    }

    fn self_service_params(&self) -> Option<&'static [&'static str]> {
        Some(&["host", "port", "database", "tls", "ca_file", "ca_cert", "password_form"])
    }

    fn shows_sessions(&self) -> bool {
        true
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile { default_port: Some(5432), ..ProviderProfile::default() }
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: Origin::Generated, tells_sessions_apart: false, ends_by_itself: true }
    }

    fn address(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(&target.params).map(|settings| settings.address())
    }

    fn server(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(&target.params).map(|settings| settings.server())
    }

    /// Empty if consumers connect through a pooler or another address, which has to follow a failover itself.
    fn standbys(&self, target: &Target) -> Vec<String> {
        let direct =
            Settings::parse(&target.params).ok().filter(|it| it.consumer_endpoint() == it.endpoint());
        direct.iter().flat_map(|settings| &settings.standbys).map(ToString::to_string).collect()
    }

    fn steps_at_once(&self, target: &Target) -> usize {
        Settings::parse(&target.params).map_or(1, |settings| settings.max_connections)
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = Settings::parse(&target.params).map_err(|error| refused(target, &error))?;
        let connector = Connector::new(settings, ClientCertificate::of(&access)?.as_ref())?;
        let admin = Login::new(connector.settings().admin_user.clone(), access);
        let secrets = target.secrets.clone();
        Ok(Box::new(Server { connector, admin, secrets, topology: Mutex::default() }))
    }
}

/// Maximum length of a role name in bytes (`NAMEDATALEN - 1`). PostgreSQL silently truncates longer names.
const ROLE_BYTES: usize = 63;

/// Advice for a refused login when Revolve presents a client certificate. The server does not say whether it rejected
/// the password or the certificate.
const FOREIGN_CERTIFICATE: &str = "where `pg_hba.conf` has `clientcert=verify-full`, a certificate is valid only for the role that it names: \
     use `verify-ca` for Revolve's hosts";

fn supports(strategy: &Strategy) -> Result<(), StrategyError> {
    if let Strategy::Overlapping { .. } = strategy {
        return Err(StrategyError::OnePassword { account: "a PostgreSQL role" });
    }
    if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy
        && first == second
    {
        return Err(StrategyError::SameUserTwice { noun: "roles", name: first.clone() });
    }
    for username in strategy.usernames() {
        check_role(username)?;
    }
    Ok(())
}

fn check_role(name: &str) -> Result<(), AccountNameError> {
    match name.len() {
        0 => Err(AccountNameError::Empty { noun: "a role" }),
        1..=ROLE_BYTES if !name.contains('\0') => Ok(()),
        _ => Err(AccountNameError::invalid(name, "a role", format!("at most {ROLE_BYTES} bytes and no NUL"))),
    }
}

/// A PostgreSQL primary with its standbys, or a proxy in front of them.
#[derive(Debug)]
struct Server {
    /// Connects to `host`, which is not always the primary.
    connector: Connector,
    admin: Login,
    secrets: SecretPolicy,
    /// Holds the sessions that the operations of one step share, because logging in costs more than the statements.
    topology: Mutex<Option<Arc<Topology>>>,
}

impl Server {
    /// Refuses to retire the admin role's login unless a newer password replaces it. Without that role, Revolve could
    /// not repair anything.
    fn spare_admin(&self, request: &RetireRequest<'_>) -> Result<(), Fault> {
        protect_admin(request, |name| name == self.admin.principal)
    }
}

#[async_trait]
impl Provider for Server {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let topology = self.topology(SessionSource::Fresh).await;
        let client = Arc::clone(&topology.primary()?.session);
        let admin = preflight::admin(&client).await?;
        let mut issues = match requirements.strategy {
            None => preflight::of_server(&admin),
            Some(strategy) => self.look_ahead(topology.primary()?, strategy, &requirements).await?,
        };
        issues.extend(self.topology_problems(&topology)?);
        issues.extend(self.found().await?.unseen().map(PreflightIssue::notice));
        for role in requirements.break_glass_roles {
            issues.extend(preflight::of_lent(&client, &admin, role).await?);
        }
        Ok(issues)
    }

    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        let Some(strategy) = requirements.strategy else { return Ok(()) };
        let topology = self.topology(SessionSource::Fresh).await;
        // The replacement of a revoked login cannot wait for the end of a split brain. It is installed at every
        // primary.
        if requirements.current.is_some() {
            topology.require_one_primary()?;
        }
        let (issues, roles) =
            self.survey(topology.primary()?, strategy, &requirements, RepairMode::Commit).await?;
        pass(&issues)?;
        for role in roles.iter().filter(|role| role.can_login) {
            refuses_any_password(self, &anyone(&role.name)).await?;
        }
        Ok(())
    }

    async fn probe(&self, login: &Login) -> Probe {
        self.probe_at_primary(login).await
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let has_certificate = !self.admin.material.get(CLIENT_CERTIFICATE.name).is_empty();
        let note = provider::verify(self, login).await.map_err(|fault| {
            let is_refused = has_certificate && fault.class == FailureClass::Retryable;
            if is_refused { fault.advised(FOREIGN_CERTIFICATE) } else { fault }
        })?;
        Ok(Verification { note, places: self.verify_at_standbys(login).await? })
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let InstallRequest { login, needed_until, .. } = *request;
        let form = self.connector.settings().password_form;
        let is_own = login.principal == self.admin.principal;
        let topology = self.topology(SessionSource::Cached).await;
        let mut notes = Vec::new();
        for primary in topology.writable()? {
            let installed = roles::install(&primary.session, login, form, needed_until, is_own).await;
            let is_partial = !notes.is_empty();
            notes.push(
                installed.map_err(|fault| if is_partial { Fault::lost(fault.message) } else { fault })?,
            );
        }
        notes.dedup();
        Ok(notes.join("; "))
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        self.spare_admin(request)?;
        let username = &request.login.principal;
        if request.survivor.is_some_and(|survivor| survivor.principal == *username) {
            return Ok(format!("`{username}` has one password, and it is a newer one"));
        }
        let topology = self.topology(SessionSource::Cached).await;
        let mut notes = Vec::new();
        for primary in topology.writable()? {
            notes.push(roles::retire(&primary.session, username).await?);
        }
        notes.dedup();
        Ok(notes.join("; "))
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        self.spare_admin(request)?;
        let name = request.login.principal.as_str();
        let results = self.everywhere(|client| async move { roles::sever(&client, name).await }).await?;
        let is_standby_reachable = results[1..].iter().any(|(_, result)| result.is_ok());
        let mut closed = ClosedSessions::default();
        for (at, (place, result)) in results.into_iter().enumerate() {
            match result {
                Ok(count) => closed.count += count,
                Err(fault)
                    if at > 0 || (is_standby_reachable && fault.class == FailureClass::Unreachable) =>
                {
                    closed.miss(place, &fault);
                }
                Err(fault) => return Err(fault),
            }
        }
        Ok(closed)
    }

    fn topology(&self) -> Option<&dyn provider_sdk::Topology> {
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
impl provider_sdk::Topology for Server {
    async fn places(&self) -> Result<Vec<Place>, Fault> {
        self.list_places().await
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        let mut probes = self.probe_each(login).await;
        if let [(place, _)] = &mut probes[..] {
            // A target with a single place leaves its name empty.
            place.clear();
        }
        probes
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        self.probe_consumer_address(login).await
    }

    async fn sever_at(
        &self,
        request: &RetireRequest<'_>,
        places: &[String],
    ) -> Result<ClosedSessions, Fault> {
        self.spare_admin(request)?;
        let name = request.login.principal.as_str();
        let is_selected = |place: &str| places.iter().any(|it| it == place);
        let results =
            self.at_those(is_selected, |client| async move { roles::sever(&client, name).await }).await?;
        Ok(results.into_iter().collect())
    }
}

#[async_trait]
impl TemporaryUsers for Server {
    async fn right_to_all_data(&self, role: &str) -> Result<Option<String>, Fault> {
        const QUERY: &str = "SELECT wide.rolname::text FROM pg_roles AS wide, pg_roles AS lent \
            WHERE lent.rolname = $1 AND pg_has_role(lent.oid, wide.oid, 'MEMBER') \
                AND (wide.rolsuper OR wide.rolname IN ('pg_read_all_data', 'pg_write_all_data')) ORDER BY 1 LIMIT 1";
        let row = self.administer().await?.query_opt(QUERY, &[&role]).await;
        Ok(row.map_err(|error| answer::unsent(&error))?.map(|row| row.get(0)))
    }

    async fn check_permissions(&self, may: &Permissions) -> Result<Vec<PreflightIssue>, Fault> {
        let client = self.administer().await?;
        let mut issues = self.plan(&client, may).await?.obstacles;
        issues.extend(counters::Extension::find(&client).await?.advice.map(PreflightIssue::notice));
        Ok(issues)
    }

    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        self.topology(SessionSource::Cached).await.require_one_primary()?;
        match &temporary.may {
            Some(may) => self.install_with(temporary, may).await,
            None => self.install_member(temporary).await,
        }
    }

    async fn remove_user(&self, principal: &str, role: &str) -> Result<String, Fault> {
        self.remove_temporary(principal, role).await
    }
}

#[async_trait]
impl AccountControl for Server {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        provider_sdk::provider::close_user(self, stand_in, stand_in.principal == self.admin.principal).await
    }
}

#[async_trait]
impl Inspector for Server {
    async fn list_sessions(&self) -> Result<Option<Vec<model::watch::Session>>, Fault> {
        let results = self.everywhere(|client| async move { survey::sessions(&client).await }).await?;
        provider::from_all_that_answer(results.into_iter().map(|(_, result)| result)).map(Some)
    }

    async fn list_rights(&self, names: &BTreeSet<String>) -> Result<Rights, Fault> {
        survey::rights(&*self.administer().await?, names).await
    }

    async fn granted_rights(&self, principal: &str) -> Result<BTreeSet<Right>, Fault> {
        catalog::granted(&*self.administer().await?, principal).await
    }

    async fn access_stats(&self, principal: &str) -> Result<Usage, Fault> {
        self.find_used(principal, None).await
    }

    async fn access_stats_with_gate(&self, principal: &str, gate: &GateEvidence) -> Result<Usage, Fault> {
        self.find_used(principal, Some(gate)).await
    }

    async fn list_logins(&self) -> Result<Vec<String>, Fault> {
        const QUERY: &str = "SELECT rolname::text FROM pg_roles \
            WHERE rolcanlogin AND rolname <> current_user AND rolname !~ '^pg_' ORDER BY 1";
        let client = self.administer().await?;
        let rows = client.query(QUERY, &[]).await.map_err(|error| answer::unsent(&error))?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    async fn logins_since(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        let name = login.principal.as_str();
        let mut clients = ClientCounts::default();
        let results =
            self.everywhere(|client| async move { usage::watch(&client, name, since).await }).await?;
        for (at, (_, result)) in results.into_iter().enumerate() {
            match result {
                Ok(more) => clients.extend(more),
                // A standby that is down has no clients.
                Err(_) if at > 0 => {}
                Err(fault) => return Err(fault),
            }
        }
        Ok(clients.into())
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        // Sessions are terminated at the standbys even while the primary is down.
        if self.topology(SessionSource::Cached).await.primaries.is_empty() {
            return Ok(Some("no primary was found, so undeclared standbys are not known".to_owned()));
        }
        Ok(self.found().await?.unseen())
    }
}

/// Returns a login for the role `name` with a random password.
fn anyone(name: &str) -> Login {
    Login::new(name, Password::generate(&SecretPolicy::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_strategies_and_invalid_role_names_are_rejected() {
        let overlapping = supports(&Strategy::Overlapping { username: "app".into() });
        assert!(overlapping.unwrap_err().to_string().contains("alternating-users"));
        let twice = Strategy::AlternatingUsers { usernames: ["app".into(), "app".into()] };
        assert!(supports(&twice).is_err());
        for bad in ["", "a\0b", &"x".repeat(64)] {
            assert!(supports(&Strategy::SingleUser { username: bad.into() }).is_err(), "{bad}");
        }
        let two = Strategy::AlternatingUsers { usernames: ["app_a".into(), "app\"; b".into()] };
        assert_eq!(supports(&two), Ok(()));
    }
}
