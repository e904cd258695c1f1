//! Checks that `credential check` and the preflight of a rotation have in common.

use provider_sdk::{
    Fault, Login, Password, PreflightIssue, Requirements, preflight::fail_if_blocking,
    provider::check_wrong_password_refused,
};
use types::{observation::FailureClass, strategy::Strategy};

use crate::PostgresProvider;
use crate::check_strategy;
use crate::preflight;
use crate::random_login;
use crate::rotation_risks;
use crate::second_user::RepairMode;
use crate::second_user::UserPair;
use crate::topology::PrimaryServer;
use crate::topology::ServerTopology;
use crate::topology::SessionSource;

impl PostgresProvider {
    /// Reports a split brain, and consumers that are sent to a former primary.
    pub fn check_topology(&self, topology: &ServerTopology) -> Result<Option<PreflightIssue>, Fault> {
        let primary = topology.primary()?.connector.place_name();
        if let Err(fault) = topology.require_one_primary() {
            return Ok(Some(PreflightIssue { fix: None, ..PreflightIssue::missing(fault.message, "") }));
        }
        let host = self.connector.place_name();
        let is_misdirected =
            primary != host && self.connector.settings().consumer_endpoint().to_string() == host;
        Ok(is_misdirected.then(|| {
            PreflightIssue::notice(format!(
                "the primary is now {primary}, and consumers are still sent to {host}: unless they find the primary \
                 themselves, set `consumer_host` to an address that follows it"
            ))
        }))
    }

    /// Returns the issues that affect `strategy`, and information about each of its roles that exists.
    pub async fn check_rotation(
        &self,
        primary: &PrimaryServer,
        strategy: &Strategy,
        requirements: &Requirements<'_>,
        mode: RepairMode,
    ) -> Result<(Vec<PreflightIssue>, Vec<preflight::RoleInfo>), Fault> {
        let client = &*primary.session;
        check_strategy(strategy).map_err(Fault::permanent)?;
        let names = strategy.usernames();
        let current = requirements.current.map(|login| login.principal.as_str());
        if !requirements.is_own_login && names.contains(&self.admin.principal.as_str()) {
            let message = format!(
                "`{}` is the administrative user and cannot revoke its own login",
                self.admin.principal
            );
            return Err(Fault::permanent(message));
        }
        let (admin, replicating, database, first) = futures::try_join!(
            preflight::read_admin_info(client),
            rotation_risks::check_replication_logins(client, strategy, current),
            preflight::login_database(client, &self.connector.settings().consumer_database),
            preflight::read_role_info(client, names[0]),
        )?;
        let mut issues = preflight::check_server(&admin);
        issues.extend(replicating);
        issues.extend(preflight::check_rotated_role(&admin, names[0], first.as_ref(), &database));
        let mut roles = Vec::from_iter(first);
        if let Strategy::AlternatingUsers { usernames } = strategy {
            // Do not repair anything if the rotation is going to fail anyway.
            let mode = if fail_if_blocking(&issues).is_ok() { mode } else { RepairMode::DryRun };
            let pair =
                UserPair { server: self, primary, admin: &admin, usernames, current, database: &database };
            let mut problems = pair.check(mode).await?;
            // The admin user often lacks the same privileges for both roles.
            problems.retain(|issue| {
                issue.fix.is_none() || !issues.iter().any(|reported| reported.fix == issue.fix)
            });
            issues.extend(problems);
            roles.extend(preflight::read_role_info(client, &usernames[1]).await?);
        }
        Ok((issues, roles))
    }

    /// Describes the rights that the user `old` has and `new` lacks. Changes nothing.
    pub async fn compare_enabled_users(
        &self,
        usernames: &[String; 2],
        old: &str,
        new: &str,
    ) -> Result<Vec<String>, Fault> {
        let topology = self.topology(SessionSource::Cached).await;
        let primary = topology.primary()?;
        let client = &*primary.session;
        let (admin, database) = futures::try_join!(
            preflight::read_admin_info(client),
            preflight::login_database(client, &self.connector.settings().consumer_database),
        )?;
        let pair = UserPair {
            server: self,
            primary,
            admin: &admin,
            usernames,
            current: Some(old),
            database: &database,
        };
        pair.find_losses(old, new).await
    }

    /// Like [`Self::check_rotation`], but also reports what could go wrong in later rotations.
    pub async fn check_future_rotations(
        &self,
        primary: &PrimaryServer,
        strategy: &Strategy,
        requirements: &Requirements<'_>,
    ) -> Result<Vec<PreflightIssue>, Fault> {
        let client = &*primary.session;
        let current = requirements.current.map(|login| login.principal.as_str());
        let (mut issues, roles) =
            self.check_rotation(primary, strategy, requirements, RepairMode::DryRun).await?;
        for role in roles.iter().filter(|role| role.can_login) {
            match check_wrong_password_refused(self, &random_login(&role.name)).await {
                Err(fault) if fault.class == FailureClass::Permanent => {
                    issues.push(PreflightIssue { fix: None, ..PreflightIssue::missing(fault.message, "") });
                }
                checked => checked?,
            }
        }
        if fail_if_blocking(&issues).is_ok() {
            for role in &roles {
                let login = Login::new(&role.name, Password::generate(&self.secrets));
                let form = self.connector.settings().password_form;
                issues.extend(rotation_risks::check_password_accepted(client, &login, form).await?);
            }
        }
        if let Some(name) = current {
            issues.extend(rotation_risks::check_free_connections(client, name).await?);
            if let Some(lifetime) = requirements.lifetime {
                issues.extend(rotation_risks::check_expiry(client, name, lifetime).await?);
            }
        }
        Ok(issues)
    }
}
