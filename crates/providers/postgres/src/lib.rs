//! PostgreSQL, tested with versions 13, 15, 17 and 18. Passwords reach the server as SCRAM-SHA-256 verifiers computed here, so
//! none travels in SQL text unless the target says so; a login is proven by logging in; sessions are cut with
//! `pg_terminate_backend`.
//!
//! What the administrative user needs is in docs/guides/postgres.md; [`Provider::preflight`] names what is missing.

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
    target::{TargetKind, protect_admin, refused},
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

    fn supports(&self, _: &Target, strategy: &Strategy) -> Result<(), String> {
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

    /// None behind a pooler or another address for consumers, which has to follow a failover by itself.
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

/// Longest name of a role, in bytes (`NAMEDATALEN - 1`); PostgreSQL would cut a longer one short in silence.
const ROLE_BYTES: usize = 63;

/// What is said beside a refused login where Revolve shows a certificate: the server does not say which of the two it refuses.
const FOREIGN_CERTIFICATE: &str = "where `pg_hba.conf` has `clientcert=verify-full`, a certificate opens the role that it names alone: \
     let Revolve's machines in by `verify-ca`";

fn supports(strategy: &Strategy) -> Result<(), String> {
    if let Strategy::Overlapping { .. } = strategy {
        let message =
            "a PostgreSQL role has one password: use single-user, or alternating-users for an overlap";
        return Err(message.into());
    }
    if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy
        && first == second
    {
        return Err(format!("alternating-users needs two roles, not `{first}` twice"));
    }
    for username in strategy.usernames() {
        check_role(username)?;
    }
    Ok(())
}

fn check_role(name: &str) -> Result<(), String> {
    match name.len() {
        0 => Err("the name of a role is empty".into()),
        1..=ROLE_BYTES if !name.contains('\0') => Ok(()),
        _ => Err(format!("`{name}` cannot be a role: at most {ROLE_BYTES} bytes and no NUL")),
    }
}

/// A PostgreSQL primary with its standbys, or what stands in front of them.
#[derive(Debug)]
struct Server {
    /// For `host`, which is not always the primary.
    connector: Connector,
    admin: Login,
    secrets: SecretPolicy,
    /// Holds the sessions that the operations of one step share: a login costs more than what is done with it.
    topology: Mutex<Option<Arc<Topology>>>,
}

impl Server {
    /// Without its administrative role Revolve could not repair anything. Only a newer password ends one of that role.
    fn spare_admin(&self, ending: &RetireRequest<'_>) -> Result<(), Fault> {
        protect_admin(ending, |name| name == self.admin.principal)
    }
}

#[async_trait]
impl Provider for Server {
    async fn check(&self, wanted: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let topology = self.topology(SessionSource::Fresh).await;
        let client = Arc::clone(&topology.primary()?.session);
        let admin = preflight::admin(&client).await?;
        let mut found = match wanted.strategy {
            None => preflight::of_server(&admin),
            Some(strategy) => self.look_ahead(topology.primary()?, strategy, &wanted).await?,
        };
        found.extend(self.topology_problems(&topology)?);
        found.extend(self.found().await?.unseen().map(PreflightIssue::notice));
        for role in wanted.break_glass_roles {
            found.extend(preflight::of_lent(&client, &admin, role).await?);
        }
        Ok(found)
    }

    async fn preflight(&self, wanted: Requirements<'_>) -> Result<(), Fault> {
        let Some(strategy) = wanted.strategy else { return Ok(()) };
        let topology = self.topology(SessionSource::Fresh).await;
        // The replacement of a revoked login cannot wait for the end of a split brain. It is installed at every primary.
        if wanted.current.is_some() {
            topology.require_one_primary()?;
        }
        let (found, roles) = self.survey(topology.primary()?, strategy, &wanted, RepairMode::Commit).await?;
        pass(&found)?;
        for role in roles.iter().filter(|role| role.can_login) {
            refuses_any_password(self, &anyone(&role.name)).await?;
        }
        Ok(())
    }

    async fn probe(&self, login: &Login) -> Probe {
        self.probe_at_primary(login).await
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let is_shown = !self.admin.material.get(CLIENT_CERTIFICATE.name).is_empty();
        let note = provider::verify(self, login).await.map_err(|fault| {
            let is_refused = is_shown && fault.class == FailureClass::Retryable;
            if is_refused { fault.advised(FOREIGN_CERTIFICATE) } else { fault }
        })?;
        Ok(Verification { note, places: self.verify_at_standbys(login).await? })
    }

    async fn install(&self, installing: &InstallRequest<'_>) -> Result<String, Fault> {
        let InstallRequest { login, needed_until, .. } = *installing;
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

    async fn retire(&self, ending: &RetireRequest<'_>) -> Result<String, Fault> {
        self.spare_admin(ending)?;
        let username = &ending.login.principal;
        if ending.survivor.is_some_and(|survivor| survivor.principal == *username) {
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

    async fn sever(&self, ending: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        self.spare_admin(ending)?;
        let name = ending.login.principal.as_str();
        let cut = self.everywhere(|client| async move { roles::sever(&client, name).await }).await?;
        let do_others_answer = cut[1..].iter().any(|(_, cut)| cut.is_ok());
        let mut severed = ClosedSessions::default();
        for (at, (place, cut)) in cut.into_iter().enumerate() {
            match cut {
                Ok(count) => severed.count += count,
                Err(fault) if at > 0 || (do_others_answer && fault.class == FailureClass::Unreachable) => {
                    severed.miss(place, &fault);
                }
                Err(fault) => return Err(fault),
            }
        }
        Ok(severed)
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
        let mut seen = self.probe_each(login).await;
        if let [(place, _)] = &mut seen[..] {
            // One place alone needs no name.
            place.clear();
        }
        seen
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        self.probe_consumer_address(login).await
    }

    async fn sever_at(&self, ending: &RetireRequest<'_>, places: &[String]) -> Result<ClosedSessions, Fault> {
        self.spare_admin(ending)?;
        let name = ending.login.principal.as_str();
        let is_meant = |place: &str| places.iter().any(|it| it == place);
        let cut = self.at_those(is_meant, |client| async move { roles::sever(&client, name).await }).await?;
        Ok(cut.into_iter().collect())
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
        let mut found = self.plan(&client, may).await?.obstacles;
        found.extend(counters::Extension::find(&client).await?.advice.map(PreflightIssue::notice));
        Ok(found)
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
        let seen = self.everywhere(|client| async move { survey::sessions(&client).await }).await?;
        provider::from_all_that_answer(seen.into_iter().map(|(_, seen)| seen)).map(Some)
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
        let mut users = ClientCounts::default();
        let seen = self.everywhere(|client| async move { usage::watch(&client, name, since).await }).await?;
        for (at, (_, seen)) in seen.into_iter().enumerate() {
            match seen {
                Ok(more) => users.extend(more),
                // A standby that is down serves nobody either.
                Err(_) if at > 0 => {}
                Err(fault) => return Err(fault),
            }
        }
        Ok(users.into())
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        // Sessions are cut at the standbys even while the primary is down.
        if self.topology(SessionSource::Cached).await.primaries.is_empty() {
            return Ok(Some("no primary was found, so undeclared standbys are not known".to_owned()));
        }
        Ok(self.found().await?.unseen())
    }
}

/// A login of a role, for its name.
fn anyone(name: &str) -> Login {
    Login::new(name, Password::generate(&SecretPolicy::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strategies_that_a_role_cannot_serve_are_refused_with_another() {
        let overlapping = supports(&Strategy::Overlapping { username: "app".into() });
        assert!(overlapping.unwrap_err().contains("alternating-users"));
        let twice = Strategy::AlternatingUsers { usernames: ["app".into(), "app".into()] };
        assert!(supports(&twice).is_err());
        for bad in ["", "a\0b", &"x".repeat(64)] {
            assert!(supports(&Strategy::SingleUser { username: bad.into() }).is_err(), "{bad}");
        }
        let two = Strategy::AlternatingUsers { usernames: ["app_a".into(), "app\"; b".into()] };
        assert_eq!(supports(&two), Ok(()));
    }
}
