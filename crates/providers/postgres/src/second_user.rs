//! Checks that the next of two alternating users gives the application everything that the current one does.
//!
//! A difference blocks a rotation if the application would lose or gain access because of it. A difference that would
//! matter only after a future migration is a notice.

mod hba;
mod name_use;
mod names;
mod objects;
mod profile;
mod repair;
mod roles;

pub use profile::RoleProfile;
use provider_sdk::{Fault, IssueSeverity, PreflightIssue, network::MANAGE_SECOND_USER_HINT};
pub use repair::repair_statements;

use crate::{PostgresProvider, admin_session::AdminSession, preflight, topology::PrimaryServer};

/// Maximum number of databases to inspect. Each takes a few logins.
const MAX_DATABASES: usize = 32;

/// Whether a managed second user is repaired, or the repair is only tried and rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairMode {
    Commit,
    DryRun,
}

/// The two users of a credential at the primary.
pub struct UserPair<'a> {
    pub server: &'a PostgresProvider,
    pub primary: &'a PrimaryServer,
    pub admin: &'a preflight::AdminInfo,
    pub usernames: &'a [String; 2],
    /// The user that the application has now. Unknown before the first rotation and after a revocation.
    pub current: Option<&'a str>,
    /// The database in which logins are verified.
    pub database: &'a str,
}

/// One direction of a rotation.
#[derive(Clone, Copy)]
struct UserSwitch<'a> {
    from: &'a RoleProfile,
    to: &'a RoleProfile,
}

impl UserPair<'_> {
    /// Lists the problems of the second user, and the differences between both. The caller checks the first.
    pub async fn check(&self, mode: RepairMode) -> Result<Vec<PreflightIssue>, Fault> {
        let [first, second_name] = self.usernames;
        let Some(first) = RoleProfile::read(self.session(), first).await? else {
            return self.check_second().await;
        };
        let mut second = RoleProfile::read(self.session(), second_name).await?;
        let is_second_idle = match self.current {
            Some(current) => current == first.name,
            None => second.as_ref().is_none_or(|second| !second.can_login),
        };
        if self.is_managed() && is_second_idle {
            let statements = repair::repair_statements(&first, second_name, second.as_ref());
            if !statements.is_empty() {
                let failures = repair::run(self, &statements, mode).await?;
                if mode == RepairMode::DryRun {
                    return self.predict_after_repair(&first, second.as_ref(), &statements, failures).await;
                }
                second = RoleProfile::read(self.session(), second_name).await?;
                if second.is_none() {
                    return Ok(failures);
                }
            }
        }
        let Some(second) = second else { return Ok(vec![self.missing_second(&first)]) };
        let mut issues = self.check_second().await?;
        for difference in self.compare(&first, &second).await? {
            if !issues.iter().any(|reported| is_covered(reported, &difference)) {
                issues.push(difference);
            }
        }
        Ok(issues)
    }

    /// Describes the rights that an application loses in a switch from the user `old` to `new`.
    pub async fn find_losses(&self, old: &str, new: &str) -> Result<Vec<String>, Fault> {
        let from = RoleProfile::read(self.session(), old).await?;
        let to = RoleProfile::read(self.session(), new).await?;
        let (Some(from), Some(to)) = (&from, &to) else { return Ok(Vec::new()) };
        let (switch, databases) = (UserSwitch { from, to }, self.databases_used_by(from).0);
        let is_from_first = old == self.usernames[0];
        let (first, second) = if is_from_first { (from, to) } else { (to, from) };
        let shared = objects::shared_role(self.session(), first, second, self.database).await?;
        let mut issues = roles::check_connect(switch);
        // A managed second user mirrors the first, so switching back to the first loses no role that was intended.
        if is_from_first || !self.is_managed() {
            issues.extend(roles::check(self.session(), switch, &databases).await?);
            issues.extend(roles::check_connection_limit(switch));
        }
        issues.extend(objects::check(self, switch, &databases, &shared).await?);
        issues.retain(|issue| issue.severity > IssueSeverity::Notice);
        Ok(issues.into_iter().map(|issue| issue.message).collect())
    }

    fn session(&self) -> &AdminSession {
        &self.primary.session
    }

    fn is_managed(&self) -> bool {
        self.primary.connector.settings().manages_second_user
    }

    async fn check_second(&self) -> Result<Vec<PreflightIssue>, Fault> {
        let name = &self.usernames[1];
        let role = preflight::read_role_info(self.session(), name).await?;
        Ok(preflight::check_rotated_role(self.admin, name, role.as_ref(), self.database))
    }

    fn missing_second(&self, first: &RoleProfile) -> PreflightIssue {
        let second = &self.usernames[1];
        let mut statements = repair::repair_statements(first, second, None);
        statements.extend(self.admin.grant_for_new_role(second));
        let message =
            format!("role `{second}` does not exist: create it with the rights of `{}`", first.name);
        let message =
            if self.is_managed() { message } else { format!("{message} ({MANAGE_SECOND_USER_HINT})") };
        PreflightIssue::missing(message, statements.join("; "))
    }

    /// Returns the issues that a check reports while a repair is pending.
    async fn predict_after_repair(
        &self,
        first: &RoleProfile,
        second: Option<&RoleProfile>,
        statements: &[String],
        mut failures: Vec<PreflightIssue>,
    ) -> Result<Vec<PreflightIssue>, Fault> {
        let name = &self.usernames[1];
        failures.push(PreflightIssue::notice(format!(
            "the next rotation prepares `{name}` with: {}",
            statements.join("; ")
        )));
        if let Some(role) = preflight::read_role_info(self.session(), name).await? {
            failures.extend(preflight::check_admin_privileges(self.admin, &role));
        }
        // The repair makes both users act as one role, so only what depends on the login's name can still differ.
        let as_one_role = UserSwitch { from: first, to: first };
        let by_name =
            objects::check(self, as_one_role, &self.databases_used_by(first).0, &first.name).await?;
        failures.extend(
            by_name.into_iter().map(|issue| if self.current.is_some() { issue } else { as_notice(issue) }),
        );
        let absent = RoleProfile::empty(name);
        let switch = UserSwitch { from: first, to: second.unwrap_or(&absent) };
        // A rule for `+group` will match only after the repair.
        let rejected = hba::check(self, switch, &self.databases_used_by(first).0).await?;
        failures.extend(rejected.into_iter().map(as_notice));
        Ok(failures)
    }

    async fn compare(&self, first: &RoleProfile, second: &RoleProfile) -> Result<Vec<PreflightIssue>, Fault> {
        let is_second_in_use = self.current == Some(second.name.as_str());
        let next = if is_second_in_use {
            UserSwitch { from: second, to: first }
        } else {
            UserSwitch { from: first, to: second }
        };
        let (databases, skipped) = self.databases_used_by(next.from);
        let shared = objects::shared_role(self.session(), first, second, self.database).await?;

        let mut issues = roles::check(self.session(), next, &databases).await?;
        issues.extend(roles::check_connection_limit(next));
        issues.extend(roles::check_settings(next));
        // A managed second user mirrors the first, so switching back to the first loses nothing that was intended.
        if self.is_managed() && (is_second_in_use || self.current.is_none()) {
            issues = issues.into_iter().map(as_notice).collect();
        }
        let mut access_losses = roles::check_connect(next);
        access_losses.extend(objects::check(self, next, &databases, &shared).await?);
        if self.current.is_some() {
            issues.append(&mut access_losses);
        }
        let first_blocking = issues.iter().position(|issue| issue.severity > IssueSeverity::Notice);
        let hba_issues = hba::check(self, next, &databases).await?;
        if self.current.is_some() {
            issues.extend(hba_issues);
        } else {
            access_losses.extend(hba_issues);
        }
        // Losses remain here only if there is no current login. They do not block, because there is no application to
        // protect, and a revoked login must get its replacement.
        issues.extend(access_losses.into_iter().map(as_notice));

        let surplus = self.check_surplus(next, &shared, &issues).await?;
        // The hint comes last, so that `check_surplus` recognizes the issues that both directions report.
        let managing_would_help = !self.is_managed() && !is_second_in_use;
        if managing_would_help && let Some(blocking) = first_blocking.and_then(|index| issues.get_mut(index))
        {
            blocking.message = format!("{} ({MANAGE_SECOND_USER_HINT})", blocking.message);
        }
        issues.extend(surplus);
        issues.extend([first, second].into_iter().flat_map(objects::check_directly_owned_objects));
        issues.extend(skipped);
        Ok(issues)
    }

    /// Lists the rights that only the next user has, by comparing in the reverse direction. Omits those already `reported`.
    async fn check_surplus(
        &self,
        next: UserSwitch<'_>,
        shared_role: &str,
        reported: &[PreflightIssue],
    ) -> Result<Vec<PreflightIssue>, Fault> {
        let reverse = UserSwitch { from: next.to, to: next.from };
        let databases = self.databases_used_by(reverse.from).0;
        let mut role_issues = roles::check(self.session(), reverse, &databases).await?;
        let limit = roles::check_connection_limit(reverse);
        let mut object_issues = objects::check(self, reverse, &databases, shared_role).await?;
        object_issues.retain(|issue| reported.iter().all(|known| known.message != issue.message));
        Ok(if self.is_managed() {
            role_issues.into_iter().chain(limit).chain(object_issues).map(as_notice).collect()
        } else if self.current.is_none() {
            role_issues.extend(limit.into_iter().chain(object_issues.into_iter().map(as_notice)));
            role_issues
        } else {
            let surplus = role_issues.into_iter().chain(object_issues).map(|issue| as_surplus(issue, next));
            surplus.chain(limit.map(as_notice)).collect()
        })
    }

    /// Returns the databases that a user's application needs, and a notice if there are too many to inspect.
    fn databases_used_by(&self, user: &RoleProfile) -> (Vec<String>, Option<PreflightIssue>) {
        let mut used = vec![self.database.to_owned()];
        for (name, access) in &user.databases {
            if access.is_used && access.can_connect && name != self.database {
                used.push(name.clone());
            }
        }
        let skipped = used.split_off(used.len().min(MAX_DATABASES));
        let notice = skipped.first().map(|name| {
            PreflightIssue::notice(format!(
                "objects and `pg_hba.conf` were not checked for {} databases of `{}`, from `{name}` on",
                skipped.len(),
                user.name
            ))
        });
        (used, notice)
    }
}

/// Whether `reported` makes `other` redundant. An equal fix is enough only if it applies to the whole server, because
/// other fixes have to be run once in each database.
fn is_covered(reported: &PreflightIssue, other: &PreflightIssue) -> bool {
    let is_global = |fix: &String| fix.starts_with("GRANT CONNECT") || fix.starts_with("ALTER ROLE");
    reported.severity >= other.severity
        && reported.fix == other.fix
        && (reported.message == other.message || other.fix.as_ref().is_some_and(is_global))
}

fn as_notice(issue: PreflightIssue) -> PreflightIssue {
    PreflightIssue { severity: IssueSeverity::Notice, ..issue }
}

/// Rewords an issue of the reverse comparison. Its fix is dropped, because it would give the application more rights.
fn as_surplus(issue: PreflightIssue, UserSwitch { from, to }: UserSwitch<'_>) -> PreflightIssue {
    if issue.severity == IssueSeverity::Notice {
        return issue;
    }
    let (from, to) = (&from.name, &to.name);
    PreflightIssue::blocking(format!(
        "`{to}` may do more than `{from}`, which is in use: {}. Take that from `{to}`, or give it to `{from}` if the \
         application needs it",
        issue.message
    ))
}
