//! The MariaDB and MySQL provider. MariaDB receives hashes that are computed here, so no password appears in a
//! statement. A login is verified by logging in with it. Sessions are terminated with `KILL CONNECTION`. The places of
//! a target are its servers, including discovered ones, and the accounts that accept a login.
//!
//! docs/guides/mysql.md lists the privileges that the admin user needs; [`Provider::preflight`] reports missing ones.

mod access_report;
mod accounts;
mod activity;
mod adoption;
mod auth_method;
mod bulk_ending;
mod definers;
mod docs;
mod errors;
mod grants;
mod inspection;
mod members;
mod permissions;
mod places;
mod preflight;
mod privileges;
mod quoting;
mod renamed;
mod second_user;
mod session;
mod settings;
mod sha_crypt;
mod statistics;
mod tls;
mod users;

use std::collections::BTreeSet;

use accounts::Dialect;
use async_trait::async_trait;
use permissions::TableGrant;
use preflight::ConnectionSecurity;
use provider_sdk::{
    AccountControl, Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, KindDocs, Login,
    LoginActivity, Material, NodeSettings, PartialRead, Password, PreflightIssue, Probe, Provider,
    Requirements, RetireRequest, RightsByName, RightsComparison, TargetAddress, TemporaryUser,
    TemporaryUsers, Topology, ValueOrigin, Verification,
    access_report::{AccessQuery, AccessReport},
    adoption::Adoptable,
    clients::SamplingGoal,
    network::Endpoint,
    params::{KindDescription, ParamError},
    preflight::fail_if_blocking,
    provider::{check_wrong_password_refused, verify},
    target::{AccountNameError, StrategyError, TargetKind, invalid_target_fault, protect_admin},
};
use quoting::quote_identifier;
use second_user::UserComparison;
use session::{MySqlConnector, MySqlSession};
use settings::{DESCRIPTION, MySqlSettings};
use types::{
    observation::{FailureClass, TargetSession, split_object_right},
    permissions::LeasePermissions,
    strategy::Strategy,
    target::{SecretPolicy, Target},
    time::Time,
    usage::{AccessRight, ObservedUsage},
};
use users::UserManager;

/// Maximum length of a user name in characters. Every MariaDB version accepts this many; MySQL accepts fewer.
const MAX_USER_NAME_CHARS: usize = 80;

pub struct MySql;

impl TargetKind for MySql {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::OfUsers("accounts, privileges and roles")
    }

    fn administrative_rights(&self) -> Option<fn(&str) -> bool> {
        Some(inspection::is_administrative)
    }

    fn documentation(&self) -> KindDocs {
        docs::DOCS
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        MySqlSettings::parse(&target.params).map(drop)
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        check_strategy(strategy)
    }

    fn adoptable(&self) -> Option<&dyn Adoptable> {
        Some(self)
    }

    fn may_lock_out_admin(&self) -> bool {
        true
    }

    fn key_rules(&self, _: &Target) -> provider_sdk::KeyRules {
        provider_sdk::KeyRules { ends_many_at_once: true, lists_test_logins: true, ..Default::default() }
    }

    fn can_list_sessions(&self) -> bool {
        true
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: ValueOrigin::Generated, distinguishes_sessions: false, expires_users: false }
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        MySqlSettings::parse(&target.params).map(|settings| settings.consumer_address())
    }

    fn server_address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        MySqlSettings::parse(&target.params).map(|settings| settings.server_address())
    }

    fn max_concurrent_steps(&self, target: &Target) -> usize {
        MySqlSettings::parse(&target.params).map_or(1, |settings| settings.max_connections)
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings =
            MySqlSettings::parse(&target.params).map_err(|error| invalid_target_fault(target, &error))?;
        let connector = MySqlConnector::new(settings, &access)?;
        let admin = Login::new(connector.settings().admin_user.clone(), access);
        Ok(Box::new(MySqlProvider { connector, admin }))
    }
}

fn check_strategy(strategy: &Strategy) -> Result<(), StrategyError> {
    if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy
        && first == second
    {
        return Err(StrategyError::SameUserTwice { noun: "users", name: first.clone() });
    }
    Ok(strategy.usernames().into_iter().try_for_each(check_user_name)?)
}

fn check_user_name(name: &str) -> Result<(), AccountNameError> {
    match name.chars().count() {
        0 => Err(AccountNameError::Empty { noun: "a user" }),
        1..=MAX_USER_NAME_CHARS if !name.contains('\0') => Ok(()),
        _ => Err(AccountNameError::invalid(
            name,
            "a user",
            format!("at most {MAX_USER_NAME_CHARS} characters and no NUL"),
        )),
    }
}

/// A server, and the replicas and cluster members that share its accounts.
#[derive(Debug)]
struct MySqlProvider {
    connector: MySqlConnector,
    admin: Login,
}

/// The result of the read-only checks.
#[derive(Default)]
struct PreflightReport {
    issues: Vec<PreflightIssue>,
    /// The users that can currently log in.
    live_users: Vec<String>,
    /// How two alternating users differ.
    comparison: UserComparison,
}

impl MySqlProvider {
    /// Returns the declared primary.
    fn primary(&self) -> &Endpoint {
        &self.connector.servers()[0]
    }

    fn user_host(&self) -> &str {
        &self.connector.settings().user_host
    }

    async fn admin_session(&self) -> Result<MySqlSession, Fault> {
        self.connect_to_writer().await.map(|(_, session)| session)
    }

    async fn user_manager(&self) -> Result<UserManager<'_>, Fault> {
        let mut session = self.admin_session().await?;
        let server_info = accounts::read_server_info(&mut session).await?;
        let is_private = self.connector.settings().network.is_private();
        Ok(UserManager { session, server_info, host: self.user_host(), is_private })
    }

    async fn run_checks(&self, requirements: Requirements<'_>) -> Result<PreflightReport, Fault> {
        let mut session = self.admin_session().await?;
        let admin = preflight::read_admin_info(&mut session).await?;
        let mut report = PreflightReport { issues: admin.check_privileges(), ..PreflightReport::default() };
        if !admin.can_read_accounts() {
            return Ok(report);
        }
        if let Some(strategy) = requirements.strategy {
            check_strategy(strategy).map_err(Fault::permanent)?;
            if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy {
                let host = self.user_host();
                report.comparison =
                    second_user::compare(&mut session, &admin, [first, second], host, requirements.current)
                        .await?;
                if requirements.current.is_some() {
                    report.issues.extend(activity::check_connection_counts(&mut session).await?);
                }
            }
            self.check_users(&mut session, &admin, strategy, requirements, &mut report).await?;
            report.issues.extend(report.comparison.to_issues(self.connector.settings().manages_second_user));
        }
        for role in requirements.break_glass_roles {
            report.issues.extend(preflight::check_break_glass_role(&mut session, &admin, role).await?);
            report
                .issues
                .extend(access_report::check_role(&mut session, admin.server_info.dialect, role).await?);
        }
        Ok(report)
    }

    async fn check_users(
        &self,
        session: &mut MySqlSession,
        admin: &preflight::AdminInfo,
        strategy: &Strategy,
        requirements: Requirements<'_>,
        PreflightReport { issues, live_users, comparison }: &mut PreflightReport,
    ) -> Result<(), Fault> {
        let network = &self.connector.settings().network;
        let connection = ConnectionSecurity {
            has_tls: network.tls.is_enabled(),
            has_certificate: self.connector.has_certificate(),
        };
        let (host, server_info) = (self.user_host(), &admin.server_info);
        let overlaps = matches!(strategy, Strategy::Overlapping { .. });
        issues.extend(preflight::check_password_policy(server_info, overlaps, network.is_private()));
        for name in strategy.usernames() {
            if name == self.admin.principal && !requirements.is_own_login {
                return Err(Fault::permanent(format!(
                    "`{name}` is the administrative user and cannot revoke its own login"
                )));
            }
            let user_accounts = accounts::read_accounts(session, server_info.dialect, name).await?;
            let (account, others) = accounts::split_declared(user_accounts, host);
            let current =
                requirements.current.filter(|current| current.principal == name).map(Login::password);
            // The comparison reports a missing second user, with everything that it needs.
            if account.is_some() || comparison.is_equal() {
                issues.extend(preflight::check_account(name, host, account.as_ref(), connection));
                issues.extend(preflight::check_other_accounts(
                    name,
                    account.as_ref(),
                    &others,
                    current,
                    &comparison.hosts,
                ));
            }
            issues.extend(admin.check_replication_user(name));
            if let Some(account) = account {
                let rotated_together = others.iter().filter(|other| account.rotates_with(other, current));
                for account in std::iter::once(&account).chain(rotated_together) {
                    issues.extend(preflight::check_overlap(name, account, server_info, overlaps));
                    issues.extend(preflight::check_other_passwords(name, account, &requirements));
                }
                issues.extend(preflight::check_lockout(name, &account, server_info, strategy));
                issues.extend(preflight::check_password_lifetime(
                    name,
                    &account,
                    server_info,
                    requirements.lifetime,
                ));
                live_users.extend((!account.is_locked).then(|| name.to_owned()));
            }
        }
        Ok(())
    }

    /// Locks a user. If that stalls, its sessions are terminated early, because they may hold the lock that the change
    /// waits for, such as the global read lock of a dump.
    async fn lock_user(&self, users: &mut UserManager<'_>, login: &Login) -> Result<String, Fault> {
        let mut locking = Box::pin(users.retire(login, None));
        let stall_timeout = self.connector.settings().network.statement_timeout / 3;
        if let Ok(result) = tokio::time::timeout(stall_timeout, &mut locking).await {
            return result;
        }
        // The statement stays queued, so that it runs before a client can reconnect and take the lock again.
        let (locked, closed) = tokio::join!(locking, self.terminate_sessions(&login.principal));
        let sessions = match closed {
            Ok(closed) => format!("sessions terminated while the change was waiting: {}", closed.count),
            Err(fault) => format!("failed to terminate its sessions: {}", fault.message),
        };
        locked.map(|note| format!("{note}; {sessions}")).map_err(|fault| fault.with_advice(&sessions))
    }

    fn protect_admin(&self, request: &RetireRequest<'_>) -> Result<(), Fault> {
        protect_admin(request, |name| name == self.admin.principal)
    }

    /// Checks that the server rejects a wrong password, then logs in with the current one to reset the count of failures.
    async fn check_wrong_password_refused(
        &self,
        name: &str,
        requirements: Requirements<'_>,
    ) -> Result<(), Fault> {
        let checked = check_wrong_password_refused(self, &random_login(name)).await;
        if let Some(current) = requirements.current.filter(|current| current.principal == name)
            && let Probe::Unknown(fault) = self.probe(current).await
            && fault.class.is_transient()
        {
            return checked.and(Err(fault));
        }
        checked
    }

    /// Sets a temporary user's default role, which is active from its next login. The user runs the statement itself,
    /// because setting another user's default role needs write access to the grant tables.
    async fn set_default_role(&self, temporary: &TemporaryUser) -> Result<(), Fault> {
        let login = &temporary.login;
        let opened = self.connector.open(self.primary(), login, None).await;
        let mut session = opened.map_err(|error| match errors::classify_login_error(&error) {
            Probe::Unknown(fault) => fault,
            Probe::Refused(reason) | Probe::Admitted(reason) => Fault::retryable(reason),
            Probe::Live | Probe::Untestable(_) => Fault::retryable("failed to open a session"),
        })?;
        let statement = format!("SET DEFAULT ROLE {}", quote_identifier(&temporary.role));
        session.execute(&statement).await.map_err(|error| errors::classify_write_error(&error))
    }
}

#[async_trait]
impl Provider for MySqlProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let PreflightReport { mut issues, live_users, .. } = self.run_checks(requirements).await?;
        issues.extend(self.hidden_sessions().await?.map(PreflightIssue::notice));
        if let Some(strategy) = requirements.strategy {
            issues.extend(self.check_replica_accounts(&strategy.usernames()).await?);
        }
        issues.extend(self.connector.settings().network.tls.unverified_notice());
        for name in live_users {
            match self.check_wrong_password_refused(&name, requirements).await {
                Err(fault) if fault.class == FailureClass::Permanent => {
                    issues.push(PreflightIssue { fix: None, ..PreflightIssue::missing(fault.message, "") });
                }
                checked => checked?,
            }
        }
        Ok(issues)
    }

    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        let PreflightReport { issues, live_users, comparison } = self.run_checks(requirements).await?;
        fail_if_blocking(&issues)?;
        for name in live_users {
            self.check_wrong_password_refused(&name, requirements).await?;
        }
        if comparison.is_equal() {
            return Ok(());
        }
        // Without `manage_second_user`, a difference would have been a blocking issue above.
        let mut users = self.user_manager().await?;
        comparison.repair(&mut users.session, users.server_info.dialect).await?;
        drop(users);
        fail_if_blocking(&self.run_checks(requirements).await?.comparison.to_issues(false))
    }

    async fn probe(&self, login: &Login) -> Probe {
        self.probe_at_writer(login).await
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let note = verify(self, login).await?;
        let mut places = self.probe_after_replication(login).await?;
        self.mark_lagging(login, &mut places).await?;
        Ok(Verification { note, places })
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        self.user_manager().await?.install(request).await
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        self.protect_admin(request)?;
        let survivor = request.survivor.filter(|survivor| survivor.principal == request.login.principal);
        let mut users = match self.user_manager().await {
            Ok(users) => users,
            Err(fault) => return Err(self.lock_at_promoted_replicas(request.login, fault).await),
        };
        if survivor.is_some() {
            return users.retire(request.login, survivor).await;
        }
        let name = &request.login.principal;
        let locked = self.lock_user(&mut users, request.login).await.map_err(|fault| {
            if fault.class.is_transient() || !name.starts_with(provider_sdk::TEMPORARY_PREFIX) {
                return fault;
            }
            let user = quoting::quote_account(name, self.user_host());
            fault.with_advice(&format!("as an administrator, run: ALTER USER {user} ACCOUNT LOCK"))
        });
        let mut notes = vec![locked?];
        notes.extend(self.lock_renamed(&mut users, request.login).await?);
        Ok(notes.join("; "))
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        self.protect_admin(request)?;
        self.terminate_sessions(&request.login.principal).await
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
impl TemporaryUsers for MySqlProvider {
    async fn check_permissions(&self, permissions: &LeasePermissions) -> Result<Vec<PreflightIssue>, Fault> {
        let grants = match TableGrant::from_permissions(permissions) {
            Ok(grants) => grants,
            Err(issues) => return Ok(issues),
        };
        let mut session = self.admin_session().await?;
        let admin = preflight::read_admin_info(&mut session).await?;
        let mut issues = admin.check_privileges();
        if admin.can_read_accounts() {
            issues.extend(permissions::check_grants(&mut session, &admin, &grants).await?);
        }
        issues.extend(permissions::check_default_database(
            self.connector.settings().database.as_deref(),
            &grants,
        ));
        Ok(issues)
    }

    async fn right_to_all_data(&self, role: &str) -> Result<Option<String>, Fault> {
        const ON_DATA: [&str; 5] = ["SELECT", "INSERT", "UPDATE", "DELETE", "ALL PRIVILEGES"];
        let covers_all_data = |right: &String| {
            let (privilege, object) = split_object_right(right).unwrap_or_default();
            ON_DATA.contains(&privilege)
                && ["*.* ", "`%`.* ", "`mysql`."].iter().any(|scope| object.starts_with(scope))
        };
        Ok(self.list_rights(&[role.to_owned()].into()).await?.into_values().flatten().find(covers_all_data))
    }

    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        if let Some(permissions) = &temporary.permissions {
            fail_if_blocking(&self.check_permissions(permissions).await?)?;
            let grants = TableGrant::from_permissions(permissions)
                .expect("`check_permissions` has validated the grants");
            return self.user_manager().await?.install_with_grants(temporary, &grants).await;
        }
        let roles = std::slice::from_ref(&temporary.role);
        let report =
            self.run_checks(Requirements { break_glass_roles: roles, ..Requirements::default() }).await?;
        fail_if_blocking(&report.issues)?;
        let mut users = self.user_manager().await?;
        let note = users.install_temporary(temporary).await?;
        if users.server_info.dialect == Dialect::MariaDb {
            self.set_default_role(temporary).await?;
        }
        Ok(note)
    }

    async fn report_access(&self, query: &AccessQuery) -> Result<Option<AccessReport>, Fault> {
        let UserManager { mut session, server_info, host, .. } = self.user_manager().await?;
        access_report::read(&mut session, &server_info, host, query).await.map(Some)
    }

    async fn remove_user(&self, principal: &str, role: &str) -> Result<String, Fault> {
        self.user_manager().await?.remove_temporary(principal, role).await
    }
}

#[async_trait]
impl Inspector for MySqlProvider {
    async fn find_lost_rights(&self, _: &Strategy, old: &Login, new: &Login) -> Result<Vec<String>, Fault> {
        if old.principal == new.principal {
            return Ok(Vec::new());
        }
        let (mut session, users) =
            (self.admin_session().await?, [old.principal.as_str(), new.principal.as_str()]);
        let admin = preflight::read_admin_info(&mut session).await?;
        Ok(second_user::compare(&mut session, &admin, users, self.user_host(), Some(old))
            .await?
            .into_losses())
    }

    async fn survey_sessions(&self) -> Result<Option<PartialRead<Vec<TargetSession>>>, Fault> {
        self.list_all_sessions().await.map(Some)
    }

    async fn list_rights(&self, names: &BTreeSet<String>) -> Result<RightsByName, Fault> {
        inspection::list_rights(&mut self.admin_session().await?, names).await
    }

    async fn granted_rights(&self, principal: &str) -> Result<BTreeSet<AccessRight>, Fault> {
        let mut session = self.admin_session().await?;
        let dialect = accounts::read_server_info(&mut session).await?.dialect;
        privileges::granted_rights(&mut session, dialect, principal).await
    }

    async fn access_stats(&self, principal: &str) -> Result<ObservedUsage, Fault> {
        self.measure_usage(principal).await
    }

    async fn list_logins(&self) -> Result<Vec<String>, Fault> {
        // Skips roles, which have no host, and the server's built-in users.
        const QUERY: &str = "SELECT User FROM mysql.user WHERE Host = ? AND Host <> '' \
            AND User <> ? AND User <> '' AND User NOT LIKE 'mysql.%' AND User <> 'mariadb.sys' ORDER BY User";
        let mut session = self.admin_session().await?;
        let names = session.query_with_params(QUERY, (self.user_host(), self.admin.principal.as_str())).await;
        names.map_err(|error| errors::classify_read_error(&error))
    }

    async fn list_user_databases(&self) -> Result<Vec<(String, String)>, Fault> {
        // A grant on a pattern names no database.
        const QUERY: &str = "SELECT User, REPLACE(Db, CONCAT(CHAR(92 USING ascii), '_'), '_') AS name FROM mysql.db \
            WHERE Host = ? AND INSTR(Db, '%') = 0 UNION SELECT User, Db FROM mysql.tables_priv WHERE Host = ? ORDER BY 1, 2";
        let mut session = self.admin_session().await?;
        let pairs = session.query_with_params(QUERY, (self.user_host(), self.user_host())).await;
        pairs.map_err(|error| errors::classify_read_error(&error))
    }

    async fn logins_since(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        self.clients_since(&login.principal, since, SamplingGoal::AllClients(activity::SAMPLE_DURATION)).await
    }

    async fn find_first_use(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        self.clients_since(&login.principal, since, SamplingGoal::FirstUse).await
    }

    async fn enabled_users(&self, users: &BTreeSet<String>) -> Result<Option<BTreeSet<String>>, Fault> {
        inspection::unlocked_users(&mut self.admin_session().await?, users, self.user_host()).await.map(Some)
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        self.describe_unreachable_servers().await
    }
}

/// Returns a login for the user `name` with a random password.
fn random_login(name: &str) -> Login {
    Login::new(name, Password::generate(&SecretPolicy::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_and_invalid_user_names_are_rejected() {
        let twice = Strategy::AlternatingUsers { usernames: ["app".into(), "app".into()] };
        assert!(check_strategy(&twice).is_err());
        for bad in ["", "a\0b", &"x".repeat(81)] {
            assert!(check_strategy(&Strategy::Overlapping { username: bad.into() }).is_err(), "{bad}");
        }
        assert_eq!(check_strategy(&Strategy::SingleUser { username: "app`; b".into() }), Ok(()));
    }
}
