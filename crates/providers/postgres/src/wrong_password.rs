//! Shows that the server refuses a wrong password. That depends on how the server asks for a role's password and not on
//! the password, and each test leaves a failed login in the server's log. The steps in one process therefore share the
//! result for each server and method for a minute. A role that is let in without a password, or through LDAP or PAM, always
//! gets its own test.

use std::time::Duration;

use provider_sdk::{
    ExpiringList, Fault, Login, Probe, Requirements, TEMPORARY_PREFIX,
    network::Endpoint,
    provider::{check_wrong_password_refused, require_accepted},
};
use types::time::Span;

use crate::{
    PostgresProvider,
    handshake::HashedMethod,
    preflight::RoleInfo,
    random_login,
    session::LoginTest,
    topology::{PrimaryServer, SessionSource},
};

/// Covers the time between the start of a step and its query at the server.
const STEP_DELAY: Span = Span::seconds(5);

static TESTED_METHODS: ExpiringList<(Endpoint, HashedMethod)> = ExpiringList::new(Duration::from_secs(60));

impl PostgresProvider {
    /// Checks that the server refuses a wrong password for a role, before its password is changed. The test is skipped if
    /// the server has passed one within the last minute, and has not reloaded `pg_hba.conf` since this role was verified.
    /// The next verification checks the role again.
    pub async fn check_password_is_required(
        &self,
        primary: &PrimaryServer,
        role: &RoleInfo,
        requirements: &Requirements<'_>,
    ) -> Result<(), Fault> {
        let server = primary.connector.settings().endpoint();
        // Joining a group can change which rule of `pg_hba.conf` applies, without a reload. That matters only without an
        // overlap, because only then does the rotation change the role that is in use.
        let needs_own_test =
            role.is_group_member && !requirements.strategy.is_some_and(|strategy| strategy.has_overlap());
        let role = role.name.as_str();
        if !needs_own_test
            && requirements.current.is_some_and(|login| login.principal == role)
            && requirements.verified_age.is_some_and(|age| age.0 + STEP_DELAY.0 < primary.configuration_age.0)
            && TESTED_METHODS.find(|(tested, _)| (*tested == server).then_some(())).is_some()
        {
            return Ok(());
        }
        let method = primary.connector.ask_method(role).await;
        self.test_wrong_password(&random_login(role), method).await.map(drop)
    }

    /// Proves that the primary accepts `login` because of its password. Returns a note.
    pub async fn verify_at_primary(&self, login: &Login) -> Result<String, Fault> {
        let name = &login.principal;
        let LoginTest { probe, method } = self.test_at_primary(login).await;
        let accepted = match require_accepted(name, probe)? {
            None => format!("`{name}` logged in"),
            Some(reason) => {
                format!("the password of `{name}` was accepted, though it was given no session: {reason}")
            }
        };
        self.check_temporary_role_needs_password(name).await?;
        Ok(format!("{accepted}; {}", self.test_wrong_password(login, method).await?))
    }

    /// A temporary role is verified in the target's database, but `pg_hba.conf` may have another rule for that of the
    /// consumers. The role's expiry would not apply there either, because it is that of its password.
    async fn check_temporary_role_needs_password(&self, name: &str) -> Result<(), Fault> {
        let database = &self.connector.settings().consumer_database;
        if !name.starts_with(TEMPORARY_PREFIX) || *database == self.connector.settings().database {
            return Ok(());
        }
        let topology = self.topology(SessionSource::Cached).await;
        let server = &topology.primary()?.connector;
        if server.ask_method(name).await.is_some() {
            return Ok(());
        }
        match server.probe_in_database(&random_login(name), database).await {
            Probe::Live | Probe::Admitted(_) => Err(Fault::permanent(format!(
                "the database `{database}` accepts any password for `{name}`: require one in `pg_hba.conf`"
            ))),
            Probe::Unknown(fault) if fault.class.is_transient() => Err(fault),
            Probe::Refused(_) | Probe::Unknown(_) | Probe::Untestable(_) => Ok(()),
        }
    }

    async fn test_wrong_password(
        &self,
        login: &Login,
        method: Option<(Endpoint, HashedMethod)>,
    ) -> Result<&'static str, Fault> {
        if method.as_ref().is_some_and(|method| TESTED_METHODS.contains(method)) {
            return Ok("the server checks passwords (tested within the last minute)");
        }
        check_wrong_password_refused(self, login).await?;
        if let Some(method) = method {
            TESTED_METHODS.insert(method);
        }
        Ok("a wrong password was refused")
    }
}
