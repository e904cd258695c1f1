//! The PostgreSQL provider, tested with versions 13, 15, 17 and 18. Passwords are sent as SCRAM-SHA-256 verifiers that
//! are computed here, so no password appears in SQL text unless the target sets `password_form: plain`. A login is
//! verified by logging in with it. Sessions are terminated with `pg_terminate_backend`.
//!
//! docs/guides/postgres.md lists the privileges that the admin user needs; [`Provider::preflight`] reports missing
//! ones.

mod access_report;
mod access_stats;
mod admin_session;
mod adoption;
mod bulk_ending;
mod catalog;
mod checks;
mod counters;
mod docs;
mod errors;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod grants;
mod handshake;
mod inspection;
mod label;
mod logins;
mod passwordless;
mod permissions;
mod pooler;
mod preflight;
mod rds;
mod renamed;
mod roles;
mod rotation_risks;
mod second_user;
mod servers;
mod session;
mod session_cache;
mod settings;
mod standbys;
pub(crate) mod statement;
mod temporary;
mod tokens;
mod topology;
mod usage;
mod verifier;
mod wrong_password;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use provider_sdk::{
    AccountControl, Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, KeyRules, KindDocs,
    Login, LoginActivity, Material, NodeSettings, PartialRead, Password, PreflightIssue, Probe, Provider,
    Requirements, RetireRequest, RightsByName, RightsComparison, TargetAddress, TargetPlace, TemporaryUser,
    TemporaryUsers, ValueOrigin, Verification,
    access_report::{AccessQuery, AccessReport},
    adoption::Adoptable,
    certificate::{CLIENT_CERTIFICATE, ClientCertificate},
    clients::SamplingGoal,
    params::{KindDescription, ParamError},
    preflight::fail_if_blocking,
    target::{AccountNameError, StrategyError, TargetKind, invalid_target_fault, protect_admin},
};
use second_user::RepairMode;
use session::PostgresConnector;
use settings::{DESCRIPTION, PostgresSettings};
use tokio::sync::Mutex;
use topology::{ServerTopology, SessionSource};
use types::{
    observation::{FailureClass, TargetSession},
    permissions::LeasePermissions,
    strategy::Strategy,
    target::{ProviderProfile, SecretPolicy, Target},
    time::Time,
    usage::{AccessRight, GateEvidence, ObservedUsage},
};

pub struct Postgres;

impl TargetKind for Postgres {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::OfUsers(
            "roles, settings, privileges on databases and objects, row policies, user mappings and `pg_hba.conf`",
        )
    }

    fn administrative_rights(&self) -> Option<fn(&str) -> bool> {
        const PREFIXES: [&str; 5] = [
            "SUPERUSER",
            "CREATEROLE",
            "role pg_execute_server_program",
            "role pg_read_server_files",
            "role pg_write_server_files",
        ];
        Some(|right| PREFIXES.iter().any(|prefix| right.starts_with(*prefix)))
    }

    fn documentation(&self) -> KindDocs {
        docs::DOCS
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        let settings = PostgresSettings::parse(&target.params)?;
        let rejection = target
            .break_glass_roles
            .iter()
            .find_map(|role| preflight::check_break_glass_name(role, &settings.admin_user));
        rejection.map_or(Ok(()), |reason| Err(ParamError::invalid("breakGlassRoles", reason)))
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        check_strategy(strategy)
    }

    fn self_service_params(&self) -> Option<&'static [&'static str]> {
        Some(&["host", "port", "database", "tls", "ca_file", "ca_cert", "password_form"])
    }

    fn adoptable(&self) -> Option<&dyn Adoptable> {
        Some(self)
    }

    fn key_rules(&self, _: &Target) -> KeyRules {
        KeyRules { has_one_password: true, ends_many_at_once: true, ..KeyRules::default() }
    }

    fn can_list_sessions(&self) -> bool {
        true
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile { default_port: Some(5432), ..ProviderProfile::default() }
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: ValueOrigin::Generated, distinguishes_sessions: false, expires_users: true }
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        PostgresSettings::parse(&target.params).map(|settings| settings.consumer_address())
    }

    fn server_address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        PostgresSettings::parse(&target.params).map(|settings| settings.server_address())
    }

    /// Empty if consumers connect through a pooler or another address, which has to follow a failover itself.
    fn standbys(&self, target: &Target) -> Vec<String> {
        let direct = PostgresSettings::parse(&target.params)
            .ok()
            .filter(|settings| settings.consumer_endpoint() == settings.endpoint());
        direct.iter().flat_map(|settings| &settings.standbys).map(ToString::to_string).collect()
    }

    fn max_concurrent_steps(&self, target: &Target) -> usize {
        PostgresSettings::parse(&target.params).map_or(1, |settings| settings.max_connections)
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings =
            PostgresSettings::parse(&target.params).map_err(|error| invalid_target_fault(target, &error))?;
        let connector = PostgresConnector::new(settings, ClientCertificate::from_access(&access)?.as_ref())?;
        let admin = Login::new(connector.settings().admin_user.clone(), access);
        let secrets = target.secrets.clone();
        Ok(Box::new(PostgresProvider {
            connector,
            admin,
            secrets,
            topology: Mutex::default(),
            is_console_silent: false.into(),
        }))
    }
}

/// Maximum length of a role name in bytes (`NAMEDATALEN - 1`). PostgreSQL silently truncates longer names.
const MAX_ROLE_NAME_BYTES: usize = 63;

/// Advice for a refused login when Revolve presents a client certificate. The server does not say whether it rejected
/// the password or the certificate.
const CLIENT_CERTIFICATE_ADVICE: &str = "where `pg_hba.conf` has `clientcert=verify-full`, a certificate is valid only for the role that it names: \
     use `verify-ca` for Revolve's hosts";

fn check_strategy(strategy: &Strategy) -> Result<(), StrategyError> {
    if let Strategy::Overlapping { .. } = strategy {
        return Err(StrategyError::OnePassword { account: "a PostgreSQL role" });
    }
    if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy
        && first == second
    {
        return Err(StrategyError::SameUserTwice { noun: "roles", name: first.clone() });
    }
    for username in strategy.usernames() {
        check_role_name(username)?;
    }
    Ok(())
}

fn check_role_name(name: &str) -> Result<(), AccountNameError> {
    match name.len() {
        0 => Err(AccountNameError::Empty { noun: "a role" }),
        1..=MAX_ROLE_NAME_BYTES if !name.contains('\0') => Ok(()),
        _ => Err(AccountNameError::invalid(
            name,
            "a role",
            format!("at most {MAX_ROLE_NAME_BYTES} bytes and no NUL"),
        )),
    }
}

/// A PostgreSQL primary with its standbys, or a proxy in front of them.
#[derive(Debug)]
struct PostgresProvider {
    /// Connects to `host`, which is not always the primary.
    connector: PostgresConnector,
    admin: Login,
    secrets: SecretPolicy,
    /// Holds the sessions that the operations of one step share, because logging in costs more than the statements.
    topology: Mutex<Option<Arc<ServerTopology>>>,
    /// Whether a login to the pooler's console has timed out. If so, this step does not try again.
    is_console_silent: std::sync::atomic::AtomicBool,
}

impl PostgresProvider {
    /// Refuses to retire the admin role's login unless a newer password replaces it. Without that role, Revolve could
    /// not repair anything.
    fn protect_admin(&self, request: &RetireRequest<'_>) -> Result<(), Fault> {
        protect_admin(request, |name| name == self.admin.principal)
    }
}

#[async_trait]
impl Provider for PostgresProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let topology = self.topology(SessionSource::Fresh).await;
        let client = Arc::clone(&topology.primary()?.session);
        let admin = preflight::read_admin_info(&client).await?;
        let mut issues = match requirements.strategy {
            None => preflight::check_server(&admin),
            Some(strategy) => {
                self.check_future_rotations(topology.primary()?, strategy, &requirements).await?
            }
        };
        issues.extend(self.check_topology(&topology)?);
        issues.extend(self.discover_standbys().await?.describe_unchecked().map(PreflightIssue::notice));
        issues.extend(topology.unchecked.iter().cloned().map(PreflightIssue::notice));
        issues.extend(self.describe_pooled_clients().await.map(PreflightIssue::notice));
        for role in requirements.break_glass_roles {
            let role_issues = preflight::check_break_glass_role(&client, &admin, role).await?;
            if fail_if_blocking(&role_issues).is_ok() {
                issues.extend(access_report::check_role(&client, role).await?);
            }
            issues.extend(role_issues);
        }
        Ok(issues)
    }

    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        let Some(strategy) = requirements.strategy else { return Ok(()) };
        let started_ago = Duration::from_millis(requirements.started_ago.0);
        let topology = self.topology(SessionSource::CachedAfterLogin(started_ago)).await;
        // The replacement of a revoked login cannot wait for the end of a split brain. It is installed at every
        // primary.
        if requirements.current.is_some() {
            topology.require_one_primary()?;
        }
        let (issues, roles) =
            self.check_rotation(topology.primary()?, strategy, &requirements, RepairMode::Commit).await?;
        fail_if_blocking(&issues)?;
        for role in roles.iter().filter(|role| role.can_login) {
            self.check_password_is_required(topology.primary()?, role, &requirements).await?;
        }
        Ok(())
    }

    async fn probe(&self, login: &Login) -> Probe {
        self.test_at_primary(login).await.probe
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let has_certificate = !self.admin.material.get(CLIENT_CERTIFICATE.name).is_empty();
        let note = self.verify_at_primary(login).await.map_err(|fault| {
            let is_refused = fault.class == FailureClass::Retryable;
            if is_refused && has_certificate { fault.with_advice(CLIENT_CERTIFICATE_ADVICE) } else { fault }
        })?;
        Ok(Verification { note, places: self.verify_at_standbys(login).await? })
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let InstallRequest { login, needed_until, .. } = *request;
        let form = self.connector.settings().password_form;
        let is_own_login = login.principal == self.admin.principal;
        let topology = self.topology(SessionSource::Cached).await;
        let mut notes = Vec::new();
        for primary in topology.all_primaries()? {
            let installed =
                roles::set_password(&primary.session, login, form, needed_until, is_own_login).await;
            // A failure must not count as "nothing changed" once another primary has the new password.
            let is_partial = !notes.is_empty();
            notes.push(
                installed
                    .map_err(|fault| if is_partial { Fault::response_lost(fault.message) } else { fault })?,
            );
        }
        notes.dedup();
        Ok(notes.join("; "))
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        self.protect_admin(request)?;
        let username = &request.login.principal;
        if request.survivor.is_some_and(|survivor| survivor.principal == *username) {
            return Ok(format!("`{username}` has one password, which stays in use"));
        }
        let topology = self.topology(SessionSource::Cached).await;
        let mut results = Vec::new();
        for primary in topology.all_primaries()? {
            results.push(match roles::retire(primary, request.login).await {
                Err(fault) if username.starts_with(provider_sdk::TEMPORARY_PREFIX) => {
                    self.retire_blocked_temporary(primary, request.login, fault).await
                }
                result => result,
            });
        }
        let mut notes = match results.into_iter().collect::<Result<Vec<String>, Fault>>() {
            Ok(notes) => notes,
            Err(fault) => return Err(self.close_sessions_if_blocked(request, fault).await),
        };
        notes.dedup();
        Ok(notes.join("; "))
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        self.protect_admin(request)?;
        self.close_sessions(request, None).await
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
impl provider_sdk::Topology for PostgresProvider {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        self.list_places().await
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        self.probe_each_place(login).await
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        self.probe_consumer_address(login).await
    }

    async fn sever_at(
        &self,
        request: &RetireRequest<'_>,
        places: &[String],
    ) -> Result<ClosedSessions, Fault> {
        self.protect_admin(request)?;
        self.close_sessions(request, Some(places)).await
    }
}

#[async_trait]
impl TemporaryUsers for PostgresProvider {
    async fn right_to_all_data(&self, role: &str) -> Result<Option<String>, Fault> {
        const QUERY: &str = "SELECT wide.rolname::text FROM pg_roles AS wide, pg_roles AS lent \
            WHERE lent.rolname = $1 AND pg_has_role(lent.oid, wide.oid, 'MEMBER') \
                AND (wide.rolsuper OR wide.rolname IN ('pg_read_all_data', 'pg_write_all_data')) ORDER BY 1 LIMIT 1";
        let row = self.admin_session().await?.query_opt(QUERY, &[&role]).await;
        Ok(row.map_err(|error| errors::classify_read_error(&error))?.map(|row| row.get(0)))
    }

    async fn check_permissions(&self, permissions: &LeasePermissions) -> Result<Vec<PreflightIssue>, Fault> {
        let client = self.admin_session().await?;
        let mut issues = self.plan_grants(&client, permissions).await?.issues;
        issues.extend(counters::StatsExtension::find(&client).await?.advice.map(PreflightIssue::notice));
        Ok(issues)
    }

    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        self.topology(SessionSource::Cached).await.require_one_primary()?;
        match &temporary.permissions {
            Some(permissions) => self.install_with_permissions(temporary, permissions).await,
            None => self.install_member(temporary).await,
        }
    }

    async fn report_access(&self, query: &AccessQuery) -> Result<Option<AccessReport>, Fault> {
        self.read_access_report(query).await.map(Some)
    }

    async fn remove_user(&self, principal: &str, role: &str) -> Result<String, Fault> {
        self.remove_temporary(principal, role).await
    }
}

#[async_trait]
impl Inspector for PostgresProvider {
    async fn find_lost_rights(
        &self,
        strategy: &Strategy,
        old: &Login,
        new: &Login,
    ) -> Result<Vec<String>, Fault> {
        let Strategy::AlternatingUsers { usernames } = strategy else { return Ok(Vec::new()) };
        self.compare_enabled_users(usernames, &old.principal, &new.principal).await
    }

    async fn survey_sessions(&self) -> Result<Option<PartialRead<Vec<TargetSession>>>, Fault> {
        let results =
            self.run_at_all_servers(|client| async move { inspection::list_sessions(&client).await }).await?;
        PartialRead::merge(results).map(Some)
    }

    async fn list_rights(&self, names: &BTreeSet<String>) -> Result<RightsByName, Fault> {
        inspection::list_rights(&*self.admin_session().await?, names).await
    }

    async fn granted_rights(&self, principal: &str) -> Result<BTreeSet<AccessRight>, Fault> {
        catalog::granted_rights(&*self.admin_session().await?, principal).await
    }

    async fn access_stats(&self, principal: &str) -> Result<ObservedUsage, Fault> {
        self.measure_usage(principal, None).await
    }

    async fn access_stats_with_gate(
        &self,
        principal: &str,
        gate: &GateEvidence,
    ) -> Result<ObservedUsage, Fault> {
        self.measure_usage(principal, Some(gate)).await
    }

    async fn list_logins(&self) -> Result<Vec<String>, Fault> {
        const QUERY: &str = concat!(
            "SELECT rolname::text FROM pg_roles WHERE ",
            roles::can_login!(),
            " AND rolname <> current_user AND rolname !~ '^pg_' ORDER BY 1"
        );
        let client = self.admin_session().await?;
        let rows = client.query(QUERY, &[]).await.map_err(|error| errors::classify_read_error(&error))?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    async fn list_user_databases(&self) -> Result<Vec<(String, String)>, Fault> {
        // Each role's databases are ranked by the evidence that it uses them: a session, then ownership of the database,
        // then objects or grants of the role or its groups. The default database `postgres` comes last.
        const QUERY: &str = "SELECT rolname::text, datname::text FROM ( \
                SELECT usesysid AS role, datid AS database, 1 AS rank FROM pg_stat_activity \
                UNION ALL SELECT datdba, oid, 2 FROM pg_database \
                UNION ALL SELECT coalesce(member, refobjid), database, 3 FROM ( \
                    SELECT DISTINCT refobjid, CASE WHEN classid = 'pg_database'::regclass THEN objid ELSE dbid END AS database \
                    FROM pg_shdepend WHERE refclassid = 'pg_authid'::regclass) AS held \
                LEFT JOIN (SELECT roleid, member FROM pg_auth_members UNION SELECT oid, oid FROM pg_roles) AS members \
                    ON roleid = refobjid) AS uses \
            JOIN pg_roles ON pg_roles.oid = role JOIN pg_database ON pg_database.oid = database \
            WHERE datallowconn AND NOT datistemplate GROUP BY rolname, datname ORDER BY 1, datname = 'postgres', min(rank), 2";
        let client = self.admin_session().await?;
        let rows = client.query(QUERY, &[]).await.map_err(|error| errors::classify_read_error(&error))?;
        Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
    }

    async fn logins_since(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        let activity =
            self.sample_activity(login, since, SamplingGoal::AllClients(usage::SAMPLE_DURATION)).await;
        match &activity {
            Ok(LoginActivity::Idle) => {}
            Err(fault) if fault.is_partial() => {}
            Ok(LoginActivity::Active(_) | LoginActivity::Unsupported) | Err(_) => return activity,
        }
        let activity = match self.find_pooled_clients(&login.principal).await {
            Ok(Some(clients)) => return Ok(LoginActivity::Active(clients)),
            Ok(None) => activity,
            Err(gap) => LoginActivity::with_hidden_clients(activity, gap),
        };
        self.require_visible_standbys().await?;
        activity
    }

    async fn find_first_use(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        let activity = self.sample_activity(login, since, SamplingGoal::FirstUse).await?;
        // A pooler's idle clients count as users of the old login, so a rollout would wait in vain if they did not count here.
        if activity == LoginActivity::Idle
            && let Ok(Some(clients)) = self.find_pooled_clients(&login.principal).await
        {
            return Ok(LoginActivity::Active(clients));
        }
        Ok(activity)
    }

    async fn access_expiry(&self) -> Result<Option<Time>, Fault> {
        const QUERY: &str = "SELECT (extract(epoch FROM rolvaliduntil) * 1000)::bigint FROM pg_roles \
            WHERE rolname = session_user AND isfinite(rolvaliduntil) AND rolvaliduntil > now()";
        let rows = catalog::query(&*self.admin_session().await?, QUERY, &[]).await?;
        Ok(rows.first().map(|row| Time(row.get::<_, i64>(0).unsigned_abs())))
    }

    async fn enabled_users(&self, users: &BTreeSet<String>) -> Result<Option<BTreeSet<String>>, Fault> {
        Ok(Some(self.list_logins().await?.into_iter().filter(|name| users.contains(name)).collect()))
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        // Sessions are terminated at the standbys even while the primary is down.
        let topology = self.topology(SessionSource::Cached).await;
        let standbys = if topology.primaries.is_empty() {
            let mut faults = topology.others.iter().filter_map(|(_, fault)| fault.as_ref());
            if let Some(fault) = faults.find(|fault| fault.class.is_transient()) {
                return Err(fault.clone());
            }
            Some("no primary was found, so undeclared standbys are not known".to_owned())
        } else {
            self.discover_standbys().await?.describe_unchecked()
        };
        let pooled = self.describe_pooled_clients().await;
        Ok(standbys.into_iter().chain(pooled).reduce(|first, second| format!("{first}; {second}")))
    }
}

/// Returns a login for the role `name` with a random password.
fn random_login(name: &str) -> Login {
    Login::new(name, Password::generate(&SecretPolicy::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_strategies_and_invalid_role_names_are_rejected() {
        let overlapping = check_strategy(&Strategy::Overlapping { username: "app".into() });
        assert!(overlapping.unwrap_err().to_string().contains("alternating-users"));
        let twice = Strategy::AlternatingUsers { usernames: ["app".into(), "app".into()] };
        assert!(check_strategy(&twice).is_err());
        for bad in ["", "a\0b", &"x".repeat(64)] {
            assert!(check_strategy(&Strategy::SingleUser { username: bad.into() }).is_err(), "{bad}");
        }
        let two = Strategy::AlternatingUsers { usernames: ["app_a".into(), "app\"; b".into()] };
        assert_eq!(check_strategy(&two), Ok(()));
    }
}
