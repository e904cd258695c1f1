//! Shows that the server refuses a wrong password. That depends on its configuration and not on the password, and each
//! test costs the server a process and a line in its log. The steps in one process therefore share a result for a minute:
//!
//! - A verification relies on another one if the same server asked for both passwords in the same way. A role that is
//!   let in without a password, or through LDAP or PAM, always gets its own test.
//! - The check before an install cannot know how a role will be asked. It relies on another check of the same
//!   configuration only if the rotation can be rolled back, in case the verification fails.

use std::time::Duration;

use provider_sdk::{
    Fault, Login, Recent,
    network::Endpoint,
    provider::{check_wrong_password_refused, require_accepted},
};

use crate::{
    PostgresProvider, handshake::HashedMethod, preflight::RoleInfo, random_login, session::LoginTest,
    settings::PostgresSettings, topology::PrimaryServer,
};

const LIFETIME: Duration = Duration::from_secs(60);

static TESTED_METHODS: Recent<(Endpoint, HashedMethod)> = Recent::new(LIFETIME);
/// Each with the time at which the server loaded its configuration.
static TESTED_SERVERS: Recent<(PostgresSettings, String)> = Recent::new(LIFETIME);

impl PostgresProvider {
    pub async fn check_passwords_are_required(
        &self,
        primary: &PrimaryServer,
        roles: &[RoleInfo],
        can_roll_back: bool,
    ) -> Result<(), Fault> {
        let server = (primary.connector.settings().clone(), primary.configured_at.clone());
        if can_roll_back && TESTED_SERVERS.contains(&server) {
            return Ok(());
        }
        for role in roles.iter().filter(|role| role.can_login) {
            check_wrong_password_refused(self, &random_login(&role.name)).await?;
        }
        if roles.iter().any(|role| role.can_login) {
            TESTED_SERVERS.insert(server);
        }
        Ok(())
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
        if method.as_ref().is_some_and(|method| TESTED_METHODS.contains(method)) {
            return Ok(format!(
                "{accepted}; the same method refused a wrong password within the last minute"
            ));
        }
        check_wrong_password_refused(self, login).await?;
        if let Some(method) = method {
            TESTED_METHODS.insert(method);
        }
        Ok(format!("{accepted}; a wrong password was refused"))
    }
}
