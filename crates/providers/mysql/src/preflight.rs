//! Read-only checks of the admin's rights and of the accounts to rotate or grant. Reports all problems at once.

use std::collections::BTreeSet;

use provider_sdk::{Fault, PreflightIssue, Requirements};
use types::{strategy::Strategy, time::Span};

use crate::{
    access_report::role_privileges,
    accounts,
    accounts::{Dialect, MySqlAccount, ServerInfo},
    errors,
    grants::GrantSet,
    privileges::{AccountId, direct_roles},
    quoting::{quote_account, quote_identifier},
    session::MySqlSession,
};

/// Global privileges that allow creating logins or accessing the server's files.
const DANGEROUS_GLOBAL_PRIVILEGES: [&str; 10] = [
    "ALL PRIVILEGES",
    "CREATE USER",
    "FILE",
    "INSERT",
    "ROLE_ADMIN",
    "SET USER",
    "SET_ANY_DEFINER",
    "SET_USER_ID",
    "SUPER",
    "UPDATE",
];
/// The tables of the database `mysql` that define logins, their privileges, and code that runs as another user.
const ACCESS_TABLES: [&str; 15] = [
    "columns_priv",
    "db",
    "default_roles",
    "event",
    "func",
    "global_grants",
    "global_priv",
    "plugin",
    "proc",
    "procs_priv",
    "proxies_priv",
    "role_edges",
    "roles_mapping",
    "tables_priv",
    "user",
];

/// Amazon RDS and Azure do not grant the privilege to end other users' sessions, but provide a procedure for it.
pub const KILL_PROCEDURES: [&str; 2] = ["rds_kill", "az_kill"];

/// The admin user's privileges, and information about the server.
pub struct AdminInfo {
    pub server_info: ServerInfo,
    pub account_id: AccountId,
    /// The quoted account name.
    account: String,
    grants: GrantLines,
    /// The users that replicas log in as to read the binary log.
    replication_users: Vec<String>,
    /// The one of [`KILL_PROCEDURES`] that this user may call.
    kill_procedure: Option<String>,
}

pub async fn read_admin_info(session: &mut MySqlSession) -> Result<AdminInfo, Fault> {
    const REPLICATION_USERS: &str =
        "SELECT DISTINCT USER FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%'";
    const PROCEDURES: &str = "SELECT ROUTINE_NAME FROM information_schema.ROUTINES \
        WHERE ROUTINE_SCHEMA = 'mysql' AND ROUTINE_NAME IN (?, ?)";
    let server_info = accounts::read_server_info(session).await?;
    let name: Vec<String> =
        session.query("SELECT CURRENT_USER()").await.map_err(|error| errors::classify_read_error(&error))?;
    let (name, host) = name.first().and_then(|name| name.rsplit_once('@')).unwrap_or_default();
    let grants = session.query("SHOW GRANTS").await.map_err(|error| errors::classify_read_error(&error))?;
    let replication_users =
        session.query(REPLICATION_USERS).await.map_err(|error| errors::classify_read_error(&error))?;
    let mut procedures: Vec<String> = session
        .query_with_params(PROCEDURES, KILL_PROCEDURES.to_vec())
        .await
        .map_err(|error| errors::classify_read_error(&error))?;
    Ok(AdminInfo {
        server_info,
        account_id: (name.to_owned(), host.to_owned()),
        account: quote_account(name, host),
        grants: GrantLines(grants),
        replication_users,
        kill_procedure: procedures.pop(),
    })
}

/// Without `PROCESS` the server lists only the user's own sessions.
pub async fn require_visible_sessions(session: &mut MySqlSession) -> Result<(), Fault> {
    match has_global_privilege(session, "PROCESS").await? {
        true => Ok(()),
        false => Err(Fault::rejected("the administrative user lacks `PROCESS`")),
    }
}

pub async fn has_global_privilege(session: &mut MySqlSession, privilege: &str) -> Result<bool, Fault> {
    let grants = session.query("SHOW GRANTS").await.map_err(|error| errors::classify_read_error(&error))?;
    Ok(GrantLines(grants).has_any("*.*", &[privilege, "ALL PRIVILEGES"]))
}

/// The lines of `SHOW GRANTS`.
#[derive(Debug, Default)]
struct GrantLines(Vec<String>);

impl GrantLines {
    /// The rights on `object`, such as `*.*`.
    fn privileges_on<'a>(&'a self, object: &'a str) -> impl Iterator<Item = &'a str> {
        let rights = move |line: &'a String| {
            let (rights, rest) = line.strip_prefix("GRANT ")?.split_once(" ON ")?;
            // MariaDB puts a space after each comma. MySQL does not always.
            rest.strip_prefix(object)?.starts_with(" TO ").then(|| rights.split(',').map(str::trim))
        };
        self.0.iter().filter_map(rights).flatten()
    }

    fn has_any(&self, object: &str, privileges: &[&str]) -> bool {
        self.privileges_on(object).any(|right| privileges.contains(&right))
    }

    /// Whether the admin may grant the role.
    fn can_grant_role(&self, role: &str) -> bool {
        let name = quote_identifier(role);
        let names = [name.clone(), format!("{name}@`%`")];
        let has_admin_option = |line: &String| {
            let roles = line.strip_prefix("GRANT ").and_then(|line| line.split_once(" TO "));
            line.ends_with("WITH ADMIN OPTION")
                && roles.is_some_and(|(roles, _)| {
                    roles.split(',').any(|granted| names.iter().any(|name| name == granted.trim()))
                })
        };
        self.has_any("*.*", &["ROLE_ADMIN"]) || self.0.iter().any(has_admin_option)
    }
}

impl AdminInfo {
    pub fn grant_set(&self) -> GrantSet {
        GrantSet::parse(&self.grants.0)
    }

    pub fn can_read_accounts(&self) -> bool {
        let privileges = ["SELECT", "ALL PRIVILEGES"];
        self.grants.has_any("*.*", &privileges) || self.grants.has_any("`mysql`.*", &privileges)
    }

    fn can_kill_sessions(&self, right: &str) -> bool {
        // `SUPER` includes this privilege, except in MariaDB 11 and later.
        let super_suffices = self.server_info.dialect == Dialect::MySql || self.server_info.version.0 < 11;
        self.grants.has_any("*.*", &[right, "ALL PRIVILEGES"])
            || (super_suffices && self.grants.has_any("*.*", &["SUPER"]))
            || self.kill_procedure.is_some()
    }

    fn kill_privilege(&self) -> &'static str {
        match self.server_info.dialect {
            Dialect::MariaDb if self.server_info.version < (10, 5) => "SUPER",
            Dialect::MariaDb => "CONNECTION ADMIN",
            Dialect::MySql => "CONNECTION_ADMIN",
        }
    }

    /// The statements that give a new admin user what it needs at this server.
    pub fn admin_grants(&self, account: &str) -> Vec<String> {
        let (global, procedure) = match &self.kill_procedure {
            Some(name) => {
                (String::new(), Some(format!("GRANT EXECUTE ON PROCEDURE mysql.{name} TO {account}")))
            }
            None => (format!(", {}", self.kill_privilege()), None),
        };
        let grants = [
            format!("GRANT CREATE USER, PROCESS{global} ON *.* TO {account}"),
            format!("GRANT SELECT ON mysql.* TO {account}"),
        ];
        grants.into_iter().chain(procedure).collect()
    }

    /// Reports a read-only server, and the privileges that the admin user lacks.
    pub fn check_privileges(&self) -> Vec<PreflightIssue> {
        let mut issues = Vec::new();
        if self.server_info.read_only {
            let message = "the server is read-only: declare the primary as `host`";
            issues.push(PreflightIssue { fix: None, ..PreflightIssue::missing(message, "") });
        }
        let kill_privilege = self.kill_privilege();
        let has = |right| self.grants.has_any("*.*", &[right, "ALL PRIVILEGES"]);
        let needed = [
            ("CREATE USER", "change accounts", has("CREATE USER")),
            ("PROCESS", "see other users' sessions", has("PROCESS")),
            (kill_privilege, "terminate other users' sessions", self.can_kill_sessions(kill_privilege)),
        ];
        for (right, action, _) in needed.into_iter().filter(|(.., is_granted)| !is_granted) {
            issues.push(
                self.missing_privilege_issue(action, format!("GRANT {right} ON *.* TO {}", self.account)),
            );
        }
        if !self.can_read_accounts() {
            let grant = format!("GRANT SELECT ON mysql.* TO {}", self.account);
            issues.push(self.missing_privilege_issue("read accounts", grant));
        }
        issues
    }

    /// Returns a notice if replicas log in as a user that is to be rotated.
    pub fn check_replication_user(&self, name: &str) -> Option<PreflightIssue> {
        self.replication_users.iter().any(|user| user == name).then(|| {
            PreflightIssue::notice(format!(
                "replicas log in as `{name}`: they stop at their next connection unless they are given each new password, so give them \
                 a user of their own"
            ))
        })
    }

    fn missing_privilege_issue(&self, action: &str, grant: String) -> PreflightIssue {
        PreflightIssue::missing(format!("{} may not {action}", self.account), grant)
    }
}

#[derive(Clone, Copy)]
pub struct ConnectionSecurity {
    pub has_tls: bool,
    pub has_certificate: bool,
}

/// Checks how an account authenticates, and whether a refused login would prove anything.
pub fn check_account(
    name: &str,
    host: &str,
    account: Option<&MySqlAccount>,
    connection: ConnectionSecurity,
) -> Vec<PreflightIssue> {
    let quoted = quote_account(name, host);
    let Some(account) = account else {
        let message = format!("there is no user {quoted}: create it with its grants first");
        return vec![PreflightIssue::missing(message, format!("CREATE USER {quoted} ACCOUNT LOCK"))];
    };
    if account.needs_certificate && !connection.has_certificate {
        let message = format!(
            "{quoted} requires a client certificate: give the target one, as `client_certificate` and `client_key` in `access`"
        );
        return vec![PreflightIssue::refused(message)];
    }
    if account.needs_tls && !connection.has_tls {
        // Without TLS the server refuses the right password as it does a wrong one.
        return vec![PreflightIssue::refused(format!(
            "{quoted} requires TLS: declare `tls: verify-full` or `tls: verify-ca`"
        ))];
    }
    Vec::new()
}

/// Reports an account that cannot keep an old password beside the new one, if the strategy needs that.
pub fn check_overlap(
    name: &str,
    account: &MySqlAccount,
    server_info: &ServerInfo,
    overlaps: bool,
) -> Option<PreflightIssue> {
    let supports_overlap = server_info.dialect == Dialect::MySql || account.supports_multiple_passwords();
    (overlaps && !supports_overlap).then(|| {
        PreflightIssue::refused(format!(
            "most clients try only one of several passwords with the plugin `{}`, which {} uses: use alternating-users",
            account.plugin(),
            quote_account(name, &account.host)
        ))
    })
}

/// Blocks the rotation of an adopted password while its account has others.
pub fn check_other_passwords(
    name: &str,
    account: &MySqlAccount,
    requirements: &Requirements<'_>,
) -> Option<PreflightIssue> {
    let known @ [adopted, _] = requirements.adopted_and_new_password(name)?;
    let mut passwords = account.methods.iter().filter(|method| !method.is_passwordless());
    let has_other_passwords = !account.is_locked
        && account.methods.len() > 1
        && account.accepts(adopted) == Some(true)
        && passwords.any(|method| known.iter().all(|password| method.accepts(password) != Some(true)));
    has_other_passwords.then(|| {
        PreflightIssue::blocking(format!(
            "{} has other passwords, which the rotation would remove: give their clients a user of their own, and \
             then remove them with `ALTER USER`",
            quote_account(name, &account.host)
        ))
    })
}

/// Consecutive failed logins that Revolve itself may cause by trying a wrong password and retired ones.
const OWN_FAILED_LOGINS: u64 = 4;

/// Reports a lockout policy, under which the server refuses even the right password after too many failed logins.
pub fn check_lockout(
    name: &str,
    account: &MySqlAccount,
    server_info: &ServerInfo,
    strategy: &Strategy,
) -> Option<PreflightIssue> {
    let quoted = quote_account(name, &account.host);
    let (limit, fix) = match account.max_failed_logins {
        Some(limit) => (limit, format!("ALTER USER {quoted} FAILED_LOGIN_ATTEMPTS 10")),
        None => (server_info.max_failed_logins?, "SET GLOBAL max_password_errors = 100".to_owned()),
    };
    let lockout = format!("after {limit} refused logins in a row the server locks out {quoted}");
    if limit <= OWN_FAILED_LOGINS {
        let message = format!("{lockout}, and Revolve tries wrong and retired passwords on purpose");
        return Some(PreflightIssue::missing(message, fix));
    }
    let has_one_user = !matches!(strategy, Strategy::AlternatingUsers { .. });
    (has_one_user && limit <= MAX_RELEVANT_LOCKOUT_LIMIT).then(|| {
        PreflightIssue::notice(format!(
            "{lockout}: one client that keeps using an old password locks out all others, unless the strategy is alternating-users"
        ))
    })
}

/// A client that keeps retrying soon reaches this many failures. A higher limit is effectively no limit.
const MAX_RELEVANT_LOCKOUT_LIMIT: u64 = 10_000;

/// Reports passwords that expire before the next rotation.
pub fn check_password_lifetime(
    name: &str,
    account: &MySqlAccount,
    server_info: &ServerInfo,
    needed: Option<Span>,
) -> Option<PreflightIssue> {
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
    let days = u64::try_from(account.password_lifetime_days.unwrap_or(server_info.password_lifetime_days))
        .ok()
        .filter(|days| *days > 0)?;
    let needed = needed?.0.div_ceil(DAY_MS);
    (!account.is_locked && days < needed).then(|| {
        let quoted = quote_account(name, &account.host);
        PreflightIssue::notice(format!(
            "passwords of {quoted} expire after {days} days, before the next rotation: new ones get {needed} days, but the current one is not extended"
        ))
    })
}

/// Checks that the server's password handling allows setting a password, and keeping two if `overlaps` is set.
pub fn check_password_policy(
    server_info: &ServerInfo,
    overlaps: bool,
    is_private: bool,
) -> Option<PreflightIssue> {
    const FIX: &str = "SET GLOBAL strict_password_validation = OFF";
    let plugins = server_info.validation_plugins.as_ref();
    if server_info.dialect == Dialect::MySql {
        let message = "MySQL receives new passwords unhashed, so they need TLS: declare `tls: verify-full` or `tls: verify-ca`";
        return (!is_private).then(|| PreflightIssue::refused(message));
    }
    let plugins = plugins?;
    let policy = format!("the server checks passwords itself (`{plugins}`) and does not accept hashes");
    if overlaps {
        let message =
            format!("{policy}, so it cannot keep the old one beside the new: use alternating-users");
        return Some(PreflightIssue::refused(message).with_fix(FIX));
    }
    if !is_private {
        let message = format!("{policy}, and without TLS the password would be sent unencrypted");
        return Some(PreflightIssue::refused(message).with_fix(FIX));
    }
    Some(PreflightIssue::notice(format!("{policy}: new passwords may appear in its query log")))
}

/// Reports what happens to the user's accounts for other hosts, or suggests one if the declared account does not exist.
/// `shared_hosts` are the host patterns at which both alternating users get the credential's passwords.
pub fn check_other_accounts(
    name: &str,
    declared: Option<&MySqlAccount>,
    others: &[MySqlAccount],
    current: Option<&str>,
    shared_hosts: &BTreeSet<String>,
) -> Vec<PreflightIssue> {
    let quoted = |account: &MySqlAccount| quote_account(name, &account.host);
    let Some(declared) = declared else {
        let existing: Vec<String> = others.iter().map(quoted).collect();
        let refused = |other: &MySqlAccount| {
            PreflightIssue::refused(format!(
                "there is {}: declare `user_host: {}` to rotate it",
                existing.join(", "),
                other.host
            ))
        };
        return others.first().map(refused).into_iter().collect();
    };
    let notice = |other: &MySqlAccount| {
        let message = match (declared.rotates_with(other, current), other.is_locked) {
            (true, _) => "has the same password and gets the new ones with it",
            (false, _) if shared_hosts.contains(&other.host.to_lowercase()) => {
                "gets the new passwords too, like the other user's account for this host"
            }
            (false, true) => "is locked and stays locked",
            (false, false) => {
                "keeps its password, so clients from that host cannot use the new ones; its sessions are terminated too, because \
                 the server identifies a session's user only by name"
            }
        };
        PreflightIssue::notice(format!("{} {message}", quoted(other)))
    };
    others.iter().map(notice).collect()
}

/// Returns the parts of a `SHOW GRANTS` line before and after `user`, without the authentication clause and its hash.
pub fn split_grant_line(line: &str, user: &str) -> (String, String) {
    let (before, after) = line.split_once(user).unwrap_or((line, ""));
    let Some((_, secret)) = after.split_once(" IDENTIFIED ") else {
        return (before.to_owned(), after.to_owned());
    };
    let clause_end = [" REQUIRE ", " WITH "].iter().filter_map(|word| secret.find(word)).min();
    (before.to_owned(), clause_end.map_or_else(String::new, |index| secret[index..].to_owned()))
}

/// Checks that a break-glass role exists, can be granted and is not too privileged.
pub async fn check_break_glass_role(
    session: &mut MySqlSession,
    admin: &AdminInfo,
    role: &str,
) -> Result<Vec<PreflightIssue>, Fault> {
    let name = quote_identifier(role);
    let dialect = admin.server_info.dialect;
    let mut query = format!("SHOW GRANTS FOR {name}");
    // Unlike MariaDB, MySQL lists the privileges of nested roles only on request.
    if dialect == Dialect::MySql {
        let nested = direct_roles(session, dialect, &(role.to_owned(), "%".to_owned())).await?;
        let nested: Vec<String> = nested.iter().map(|(role, host)| quote_account(role, host)).collect();
        if !nested.is_empty() {
            query = format!("{query} USING {}", nested.join(", "));
        }
    }
    let grants = match session.query(&query).await {
        Ok(lines) => GrantLines(lines),
        Err(error) if errors::server_code(&error) == Some(errors::NO_SUCH_GRANT) => {
            let message = format!("there is no role {name}: create it with its grants first");
            return Ok(vec![PreflightIssue::missing(message, format!("CREATE ROLE {name}"))]);
        }
        Err(error) => return Err(errors::classify_read_error(&error)),
    };
    let can_write_access_tables = role_privileges(session, dialect, role)
        .await?
        .iter()
        .any(|it| ["INSERT", "UPDATE"].contains(&it.verb.as_str()) && it.covers_system_table(&ACCESS_TABLES));
    if can_write_access_tables || grants.has_any("*.*", &DANGEROUS_GLOBAL_PRIVILEGES) {
        return Ok(vec![PreflightIssue::refused(format!(
            "{name} can create logins that outlive a grant, or access the server's files, so it is not allowed for break-glass"
        ))]);
    }
    let grant = format!("GRANT {name} TO {} WITH ADMIN OPTION", admin.account);
    let can_grant = admin.grants.can_grant_role(role);
    Ok((!can_grant)
        .then(|| admin.missing_privilege_issue(&format!("grant {name}"), grant))
        .into_iter()
        .collect())
}

#[cfg(test)]
mod tests {
    use provider_sdk::IssueSeverity;

    use super::*;
    use crate::auth_method::AuthMethod;

    /// Output of MariaDB 10.11.
    fn grants() -> GrantLines {
        let lines = [
            "GRANT `shop` TO `revolve`@`%` WITH ADMIN OPTION",
            "GRANT `other` TO `revolve`@`%`",
            "GRANT PROCESS, CREATE USER, CONNECTION ADMIN ON *.* TO `revolve`@`%` IDENTIFIED BY PASSWORD '*9F'",
            "GRANT SELECT ON `mysql`.* TO `revolve`@`%`",
        ];
        GrantLines(lines.map(str::to_owned).to_vec())
    }

    #[test]
    fn mariadb_grants_are_parsed() {
        let grants = grants();
        assert!(grants.has_any("*.*", &["CREATE USER"]) && grants.has_any("`mysql`.*", &["SELECT"]));
        assert!(!grants.has_any("*.*", &["SELECT"]) && !grants.has_any("*.*", &["USER"]));
        assert!(
            grants.can_grant_role("shop") && !grants.can_grant_role("other") && !grants.can_grant_role("sho")
        );
    }

    /// Output of MySQL 9.7, which puts no space between dynamic privileges or between roles.
    #[test]
    fn mysql_grants_are_parsed() {
        let lines = [
            "GRANT SELECT, CREATE USER, PROCESS ON *.* TO `revolve`@`%` WITH GRANT OPTION",
            "GRANT BACKUP_ADMIN,CONNECTION_ADMIN,XA_RECOVER_ADMIN ON *.* TO `revolve`@`%` WITH GRANT OPTION",
            "GRANT `orders`@`%`,`shop`@`%` TO `revolve`@`%` WITH ADMIN OPTION",
        ];
        let grants = GrantLines(lines.map(str::to_owned).to_vec());
        for right in ["CREATE USER", "PROCESS", "CONNECTION_ADMIN"] {
            assert!(grants.has_any("*.*", &[right]), "{right}");
        }
        assert!(
            grants.can_grant_role("shop")
                && grants.can_grant_role("orders")
                && !grants.can_grant_role("other")
        );
    }

    #[test]
    fn lockout_policies_are_reported() {
        let server_info = |max_failed_logins| ServerInfo {
            dialect: Dialect::MySql,
            version: (9, 7),
            now: 0,
            read_only: false,
            password_lifetime_days: 0,
            max_failed_logins,
            validation_plugins: None,
        };
        let lockout_issue = |max_failed_logins, strategy: &Strategy| {
            check_lockout(
                "app",
                &MySqlAccount { max_failed_logins, ..MySqlAccount::default() },
                &server_info(None),
                strategy,
            )
            .map(|issue| (issue.severity, issue.fix.is_some()))
        };
        let overlapping = Strategy::Overlapping { username: "app".into() };
        let alternating = Strategy::AlternatingUsers { usernames: ["app".into(), "b".into()] };
        assert_eq!(lockout_issue(Some(3), &alternating), Some((IssueSeverity::Missing, true)));
        assert_eq!(lockout_issue(Some(10), &overlapping), Some((IssueSeverity::Notice, false)));
        assert_eq!((lockout_issue(Some(10), &alternating), lockout_issue(None, &overlapping)), (None, None));
        let by_server =
            check_lockout("app", &MySqlAccount::default(), &server_info(Some(2)), &alternating).unwrap();
        assert!(by_server.fix.unwrap().contains("max_password_errors"));
        assert_eq!(
            check_lockout(
                "app",
                &MySqlAccount::default(),
                &server_info(Some(u64::from(u32::MAX))),
                &overlapping
            ),
            None
        );
    }

    #[test]
    fn accounts_for_other_hosts_are_reported_with_the_effect_on_them() {
        let account = |host: &str, password: &str| MySqlAccount {
            host: host.into(),
            methods: vec![AuthMethod::from_password("ed25519", password)],
            ..MySqlAccount::default()
        };
        let others = [account("10.%", "leaked"), account("localhost", "its own")];
        let reported =
            check_other_accounts("app", Some(&account("%", "leaked")), &others, None, &BTreeSet::new());
        assert!(
            reported[0].message.contains("gets the new ones")
                && reported[1].message.contains("keeps its password"),
            "{reported:?}"
        );
        let reported = check_other_accounts("app", None, &others, None, &BTreeSet::new());
        assert!(reported.len() == 1 && reported[0].message.contains("`user_host: 10.%`"), "{reported:?}");
    }

    #[test]
    fn rights_are_compared_without_user_and_password() {
        let user = "`a`@`%`";
        let line = |text: &str| split_grant_line(text, user);
        assert_eq!(
            line(
                "GRANT USAGE ON *.* TO `a`@`%` IDENTIFIED BY PASSWORD '*9F' REQUIRE SSL WITH MAX_USER_CONNECTIONS 5"
            ),
            ("GRANT USAGE ON *.* TO ".to_owned(), " REQUIRE SSL WITH MAX_USER_CONNECTIONS 5".to_owned())
        );
        assert_eq!(
            line("GRANT USAGE ON *.* TO `a`@`%` IDENTIFIED BY PASSWORD '*9F'"),
            line("GRANT USAGE ON *.* TO `a`@`%`")
        );
        assert_eq!(line("GRANT SELECT ON `s`.* TO `a`@`%` WITH GRANT OPTION").1, " WITH GRANT OPTION");
    }
}
