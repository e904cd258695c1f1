//! Compares two alternating users, and builds the statements that make them equal. With `manage_second_user`, Revolve
//! runs those that bring the second user in line with the first.

use std::collections::{BTreeMap, BTreeSet};

use provider_sdk::{Fault, Login, PreflightIssue, network::MANAGE_SECOND_USER_HINT};

use crate::{
    accounts,
    accounts::{Dialect, MySqlAccount},
    auth_method::{AuthMethod, NATIVE},
    errors,
    grants::{GLOBAL_SCOPE, GrantSet},
    preflight::AdminInfo,
    privileges,
    privileges::read_fault,
    quoting::{quote_account, quote_identifier, quote_literal},
    session::MySqlSession,
};

const FIRST_USER_BLOCKER: &str = "`manage_second_user` never changes the first user";
const IN_USE_BLOCKER: &str = "`manage_second_user` does not restrict a user that may be in use";
const VALIDATION_BLOCKER: &str =
    "the server validates passwords, so create it with `IDENTIFIED BY` and a password instead";
const NO_RIGHT_BLOCKER: &str = "the administrative user lacks the right to fix this";

/// The result of a comparison.
#[derive(Default)]
pub struct UserComparison {
    /// The host patterns whose accounts get the credential's passwords.
    pub hosts: BTreeSet<String>,
    differences: Vec<AccountDifference>,
    lacks_account: bool,
}

struct AccountDifference {
    message: String,
    statement: String,
    /// Why Revolve does not run the statement itself.
    blocker: Option<&'static str>,
}

/// What an account may do after logging in.
struct AccountProfile {
    /// The quoted account.
    account: String,
    grants: GrantSet,
    /// Quoted roles that are active only because they are this account's default.
    default_roles: BTreeSet<String>,
    /// What follows `REQUIRE`.
    tls: String,
    /// Resource limits by their keywords, without those that are 0.
    limits: BTreeMap<&'static str, String>,
}

/// The server's settings that give roles to every account.
#[derive(Default)]
struct RoleSettings {
    mandatory: BTreeSet<String>,
    activates_all: bool,
    activates_mandatory: bool,
}

/// Compares the accounts of `users` for the declared host, and for every other host that shares their passwords.
pub async fn compare(
    session: &mut MySqlSession,
    admin: &AdminInfo,
    users: [&str; 2],
    declared_host: &str,
    current: Option<&Login>,
) -> Result<UserComparison, Fault> {
    let dialect = admin.server_info.dialect;
    let first = accounts::read_accounts(session, dialect, users[0]).await?;
    let second = accounts::read_accounts(session, dialect, users[1]).await?;
    if account_for_host(&first, declared_host).is_none() {
        return Ok(UserComparison::default());
    }
    let mut hosts = BTreeSet::from([declared_host.to_lowercase()]);
    for (name, user_accounts) in users.into_iter().zip([&first, &second]) {
        let Some(declared) = account_for_host(user_accounts, declared_host) else { continue };
        let password = current.filter(|login| login.principal == name).map(Login::password);
        let sharing = user_accounts.iter().filter(|other| declared.rotates_with(other, password));
        hosts.extend(sharing.map(|other| other.host.to_lowercase()));
    }
    let roles = RoleSettings::read(session, dialect).await?;
    let is_first_current = current.is_some_and(|login| login.principal == users[0]);
    let (mut differences, mut lacks_account) = (Vec::new(), false);
    for host in &hosts {
        let (one, other) = (account_for_host(&first, host), account_for_host(&second, host));
        let is_in_use = !is_first_current && other.is_some_and(|account| !account.is_locked);
        // If the first user lacks an account that the second has, the second is the original.
        let is_reversed = one.is_none();
        let [original, copy] = if is_reversed { [users[1], users[0]] } else { users };
        let Some(existing) = one.or(other) else { continue };
        let original = AccountProfile::read(session, dialect, (original, host), &roles).await?;
        let mut diff =
            DifferenceCollector { dialect, admin: admin.grant_set(), is_in_use, differences: Vec::new() };
        let copy = if one.and(other).is_some() {
            AccountProfile::read(session, dialect, (copy, host), &roles).await?
        } else {
            lacks_account = true;
            diff.add_missing_account(
                &original,
                quote_account(copy, host),
                existing.methods.iter().find(|method| method.is_known()),
                admin.server_info.validation_plugins.is_some().then_some(VALIDATION_BLOCKER),
            )
        };
        diff.compare(&original, &copy);
        if is_reversed {
            diff.differences.iter_mut().for_each(|difference| difference.blocker = Some(FIRST_USER_BLOCKER));
        }
        differences.append(&mut diff.differences);
    }
    Ok(UserComparison { hosts, differences, lacks_account })
}

/// The statements that copy the account of the session's own user, from what that user may see of it. Default roles and
/// limits are left to a later comparison.
pub async fn copy_own_account(
    session: &mut MySqlSession,
    own: &AdminInfo,
    name: &str,
) -> Result<Vec<String>, Fault> {
    let (user, host) = &own.account_id;
    let account = quote_account(user, host);
    let lines: Vec<String> =
        session.query(&format!("SHOW GRANTS FOR {account}")).await.map_err(read_fault)?;
    let plugin = lines.iter().find_map(|line| line.split_once(" IDENTIFIED VIA ")?.1.split(' ').next());
    let method = plugin.map(|plugin| AuthMethod::new(plugin, ""));
    // MariaDB also lists what the user has through roles.
    let grantee = format!(" {}@{}", quote_identifier(user), quote_identifier(host));
    let own_lines: Vec<String> = lines.iter().filter(|line| line.contains(&grantee)).cloned().collect();
    let (grants, tls) = (GrantSet::parse(&own_lines), "NONE".to_owned());
    let original =
        AccountProfile { account, grants, default_roles: BTreeSet::new(), tls, limits: BTreeMap::new() };
    let dialect = own.server_info.dialect;
    let mut diff =
        DifferenceCollector { dialect, admin: own.grant_set(), is_in_use: false, differences: Vec::new() };
    let copy = diff.add_missing_account(&original, quote_account(name, host), method.as_ref(), None);
    diff.compare(&original, &copy);
    // The name may belong to someone else, and then the statements must stop before they grant anything.
    let statements = diff.differences.into_iter().map(|difference| difference.statement);
    Ok(statements
        .map(|statement| statement.replacen("CREATE USER IF NOT EXISTS", "CREATE USER", 1))
        .collect())
}

fn account_for_host<'a>(user_accounts: &'a [MySqlAccount], host: &str) -> Option<&'a MySqlAccount> {
    user_accounts.iter().find(|account| account.host.eq_ignore_ascii_case(host))
}

impl UserComparison {
    /// The differences, in the order in which their statements must run. They are only notices if Revolve will repair
    /// all.
    pub fn to_issues(&self, is_managed: bool) -> Vec<PreflightIssue> {
        let will_repair =
            is_managed && self.differences.iter().all(|difference| difference.blocker.is_none());
        let mut hint = self
            .differences
            .iter()
            .any(|difference| difference.blocker != Some(FIRST_USER_BLOCKER))
            .then_some(MANAGE_SECOND_USER_HINT);
        let to_issue = |AccountDifference { message, statement, blocker }: &AccountDifference| {
            if will_repair {
                return PreflightIssue::notice(format!("{message}; the next rotation will run: {statement}"));
            }
            let remark = if is_managed { *blocker } else { hint.take() };
            let message = remark.map_or_else(|| message.clone(), |remark| format!("{message} ({remark})"));
            // A missing account does not reject the declaration, because it can still be created afterwards.
            match self.lacks_account {
                true => PreflightIssue::missing(message, statement),
                false => PreflightIssue::refused(message).with_fix(statement),
            }
        };
        self.differences.iter().map(to_issue).collect()
    }

    /// Describes the differences, except for the rights that only the second user has.
    pub fn into_losses(mut self) -> Vec<String> {
        self.differences.retain(|difference| difference.blocker != Some(FIRST_USER_BLOCKER));
        self.differences.into_iter().map(|difference| difference.message).collect()
    }

    pub fn is_equal(&self) -> bool {
        self.differences.is_empty()
    }

    /// Runs the statements that Revolve may run.
    pub async fn repair(&self, session: &mut MySqlSession, dialect: Dialect) -> Result<(), Fault> {
        if dialect == Dialect::MariaDb {
            // Otherwise `GRANT` would recreate a user that was dropped meanwhile, without a password.
            session.execute("SET SESSION sql_mode = 'NO_AUTO_CREATE_USER'").await.map_err(read_fault)?;
        }
        for AccountDifference { statement, .. } in
            self.differences.iter().filter(|difference| difference.blocker.is_none())
        {
            let advice = format!("to repair the second user, run: {statement}");
            session
                .execute(statement)
                .await
                .map_err(|error| errors::classify_write_error(&error).with_advice(&advice))?;
            tracing::info!(statement, "repaired the second user");
        }
        Ok(())
    }
}

/// Collects the differences between two accounts for one host.
struct DifferenceCollector {
    dialect: Dialect,
    /// The grants of the administrative user, which limit what Revolve can repair.
    admin: GrantSet,
    /// Whether applications may be logging in with the second account.
    is_in_use: bool,
    differences: Vec<AccountDifference>,
}

impl DifferenceCollector {
    fn add(&mut self, message: String, statement: String, blocker: Option<&'static str>) {
        self.differences.push(AccountDifference { message, statement, blocker });
    }

    /// Adds the creation of a locked account with the plugin of `template`, and returns its profile. It is marked as
    /// retired, so that it gets the next password whatever its host.
    fn add_missing_account(
        &mut self,
        original: &AccountProfile,
        account: String,
        template: Option<&AuthMethod>,
        blocker: Option<&'static str>,
    ) -> AccountProfile {
        let options = match self.dialect {
            Dialect::MariaDb => {
                let method = AuthMethod::retired(template.map_or(NATIVE, |method| &method.plugin));
                format!("IDENTIFIED VIA {} ACCOUNT LOCK", method.to_clause())
            }
            Dialect::MySql => {
                let plugin = template
                    .map(|method| format!("WITH {} ", quote_identifier(&method.plugin)))
                    .unwrap_or_default();
                format!(
                    "IDENTIFIED {plugin}BY RANDOM PASSWORD ACCOUNT LOCK ATTRIBUTE '{{\"revolve\": \"ended\"}}'"
                )
            }
        };
        let message = format!("there is no user {account} to alternate with {}", original.account);
        self.add(message, format!("CREATE USER IF NOT EXISTS {account} {options}"), blocker);
        AccountProfile {
            account,
            grants: GrantSet::default(),
            default_roles: BTreeSet::new(),
            tls: "NONE".to_owned(),
            limits: BTreeMap::new(),
        }
    }

    fn compare(&mut self, first: &AccountProfile, second: &AccountProfile) {
        self.compare_grants(first, second, None);
        self.compare_grants(second, first, Some(FIRST_USER_BLOCKER));
        self.compare_partial_revokes(first, second);
        if first.default_roles != second.default_roles {
            match first.default_roles.is_subset(&second.default_roles) {
                true => self.compare_default_roles(second, first, Some(FIRST_USER_BLOCKER)),
                false => self.compare_default_roles(first, second, None),
            }
        }
        let (one, other) = (&first.account, &second.account);
        let in_use = self.is_in_use.then_some(IN_USE_BLOCKER);
        if first.tls != second.tls {
            let message = format!("{one} has REQUIRE {}, but {other} has REQUIRE {}", first.tls, second.tls);
            self.add(message, format!("ALTER USER {other} REQUIRE {}", first.tls), in_use);
        }
        let limits: BTreeSet<_> = first.limits.keys().chain(second.limits.keys()).collect();
        for limit in limits {
            let [expected, actual] =
                [first, second].map(|profile| profile.limits.get(limit).map_or("0", String::as_str));
            if expected != actual {
                let message = format!("{one} has {limit} {expected}, but {other} has {actual}");
                self.add(message, format!("ALTER USER {other} WITH {limit} {expected}"), in_use);
            }
        }
    }

    fn compare_grants(
        &mut self,
        source: &AccountProfile,
        destination: &AccountProfile,
        blocker: Option<&'static str>,
    ) {
        let (source_account, destination_account) = (&source.account, &destination.account);
        let mut by_object = BTreeMap::<_, Vec<_>>::new();
        for (privilege, is_grantable) in &source.grants.privileges {
            if !destination.grants.has(&privilege.object, &privilege.name, *is_grantable) {
                by_object.entry((&privilege.object, *is_grantable)).or_default().push(privilege);
            }
        }
        for ((object, is_grantable), privileges) in by_object {
            let names =
                privileges.iter().map(|privilege| privilege.name.as_str()).collect::<Vec<_>>().join(", ");
            let option = if is_grantable { " WITH GRANT OPTION" } else { "" };
            let is_allowed = privileges.iter().all(|privilege| self.admin.can_grant(privilege));
            self.add(
                format!(
                    "{destination_account} lacks {names} ON {object}{option}, which {source_account} has; if \
                     that is intended, revoke it from {source_account} too"
                ),
                format!("GRANT {names} ON {object} TO {destination_account}{option}"),
                blocker.or((!is_allowed).then_some(NO_RIGHT_BLOCKER)),
            );
        }
        for (role, is_admin) in &source.grants.roles {
            if destination.grants.roles.get(role).is_none_or(|is_admin_too| *is_admin && !is_admin_too) {
                let option = if *is_admin { " WITH ADMIN OPTION" } else { "" };
                let is_allowed = self.admin.can_grant_role(role);
                self.add(
                    format!(
                        "{destination_account} lacks the role {role}{option}, which {source_account} has; if that \
                         is intended, revoke it from {source_account} too"
                    ),
                    format!("GRANT {role} TO {destination_account}{option}"),
                    blocker.or((!is_allowed).then_some(NO_RIGHT_BLOCKER)),
                );
            }
        }
    }

    fn compare_partial_revokes(&mut self, first: &AccountProfile, second: &AccountProfile) {
        let (first_account, second_account) = (&first.account, &second.account);
        for privilege in first.grants.revoked.symmetric_difference(&second.grants.revoked) {
            let (name, object) = (&privilege.name, &privilege.object);
            let no_right = (!self.admin.can_grant(privilege)).then_some(NO_RIGHT_BLOCKER);
            if first.grants.revoked.contains(privilege) {
                let message = format!(
                    "{name} ON {object} is revoked from {first_account}, but not from {second_account}"
                );
                let blocker = no_right.or(self.is_in_use.then_some(IN_USE_BLOCKER));
                self.add(message, format!("REVOKE {name} ON {object} FROM {second_account}"), blocker);
            } else if first.grants.has(GLOBAL_SCOPE, name, false) {
                let message = format!(
                    "{name} ON {object} is revoked from {second_account}, but not from {first_account}"
                );
                self.add(message, format!("GRANT {name} ON {object} TO {second_account}"), no_right);
            }
        }
    }

    fn compare_default_roles(
        &mut self,
        source: &AccountProfile,
        destination: &AccountProfile,
        blocker: Option<&'static str>,
    ) {
        let (source_account, destination_account) = (&source.account, &destination.account);
        let roles = source.default_roles.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        let (statement, is_allowed) = match self.dialect {
            Dialect::MySql => (format!("ALTER USER {destination_account} DEFAULT ROLE {roles}"), true),
            Dialect::MariaDb => (
                format!("SET DEFAULT ROLE {roles} FOR {destination_account}"),
                [GLOBAL_SCOPE, "`mysql`.*"].iter().any(|object| self.admin.has(object, "UPDATE", false)),
            ),
        };
        let is_restricting = self.is_in_use && !destination.default_roles.is_subset(&source.default_roles);
        let blocker = blocker
            .or((!is_allowed).then_some(NO_RIGHT_BLOCKER))
            .or(is_restricting.then_some(IN_USE_BLOCKER));
        self.add(
            format!(
                "{source_account} logs in with the default role {roles}, but {destination_account} does not"
            ),
            statement,
            blocker,
        );
    }
}

impl AccountProfile {
    async fn read(
        session: &mut MySqlSession,
        dialect: Dialect,
        (name, host): (&str, &str),
        roles: &RoleSettings,
    ) -> Result<Self, Fault> {
        let account = quote_account(name, host);
        let lines: Vec<String> =
            session.query(&format!("SHOW GRANTS FOR {account}")).await.map_err(read_fault)?;
        let mut grants = GrantSet::parse(&lines);
        grants.roles.retain(|role, is_admin| *is_admin || !roles.mandatory.contains(role));
        let mut default_roles = read_default_roles(session, dialect, (name, host)).await?;
        // Ignore the default roles that make no difference: those that are active anyway, or are not granted.
        default_roles.retain(|role| match roles.mandatory.contains(role) {
            _ if roles.activates_all => false,
            true => !roles.activates_mandatory,
            false => grants.roles.contains_key(role),
        });
        let tls = read_tls_requirement(session, (name, host)).await?;
        let limits = read_limits(session, dialect, (name, host)).await?;
        Ok(Self { account, grants, default_roles, tls, limits })
    }
}

async fn read_default_roles(
    session: &mut MySqlSession,
    dialect: Dialect,
    account: (&str, &str),
) -> Result<BTreeSet<String>, Fault> {
    let query = match dialect {
        Dialect::MariaDb => "SELECT default_role, '' FROM mysql.user WHERE User = ? AND Host = ?",
        Dialect::MySql => {
            "SELECT DEFAULT_ROLE_USER, DEFAULT_ROLE_HOST FROM mysql.default_roles WHERE USER = ? AND HOST = ?"
        }
    };
    let roles: Vec<(String, String)> = session.query_with_params(query, account).await.map_err(read_fault)?;
    let quote = |(name, host): &(String, String)| match dialect {
        Dialect::MariaDb => quote_identifier(name),
        Dialect::MySql => quote_account(name, host),
    };
    Ok(roles.iter().map(quote).collect())
}

async fn read_tls_requirement(session: &mut MySqlSession, account: (&str, &str)) -> Result<String, Fault> {
    const QUERY: &str =
        "SELECT ssl_type, ssl_cipher, x509_issuer, x509_subject FROM mysql.user WHERE User = ? AND Host = ?";
    type Requirement = (String, Vec<u8>, Vec<u8>, Vec<u8>);
    let rows: Vec<Requirement> = session.query_with_params(QUERY, account).await.map_err(read_fault)?;
    let (kind, cipher, issuer, subject) = rows.into_iter().next().unwrap_or_default();
    Ok(match kind.as_str() {
        "" => "NONE".to_owned(),
        "ANY" => "SSL".to_owned(),
        "X509" => kind,
        _ => {
            let parts = [("CIPHER", cipher), ("ISSUER", issuer), ("SUBJECT", subject)];
            let specified = parts.iter().filter(|(_, value)| !value.is_empty());
            let clauses = specified
                .map(|(word, value)| format!("{word} {}", quote_literal(&String::from_utf8_lossy(value))));
            clauses.collect::<Vec<_>>().join(" AND ")
        }
    })
}

async fn read_limits(
    session: &mut MySqlSession,
    dialect: Dialect,
    account: (&str, &str),
) -> Result<BTreeMap<&'static str, String>, Fault> {
    const KEYWORDS: [&str; 5] = [
        "MAX_QUERIES_PER_HOUR",
        "MAX_UPDATES_PER_HOUR",
        "MAX_CONNECTIONS_PER_HOUR",
        "MAX_USER_CONNECTIONS",
        "MAX_STATEMENT_TIME",
    ];
    let statement_time = if dialect == Dialect::MariaDb { "max_statement_time" } else { "0" };
    let query = format!(
        "SELECT CONCAT_WS(' ', max_questions, max_updates, max_connections, max_user_connections, {statement_time}) \
         FROM mysql.user WHERE User = ? AND Host = ?"
    );
    let rows: Vec<String> = session.query_with_params(&query, account).await.map_err(read_fault)?;
    let values = rows.iter().flat_map(|row| row.split(' ')).map(str::to_owned);
    Ok(KEYWORDS
        .into_iter()
        .zip(values)
        .filter(|(_, value)| value.contains(|c| !matches!(c, '0' | '.')))
        .collect())
}

impl RoleSettings {
    async fn read(session: &mut MySqlSession, dialect: Dialect) -> Result<Self, Fault> {
        if dialect == Dialect::MariaDb {
            return Ok(Self::default());
        }
        let variables: Vec<(String, String)> =
            session.query("SHOW GLOBAL VARIABLES LIKE 'activate%roles%'").await.map_err(read_fault)?;
        let is_on = |variable: &str| variables.iter().any(|(name, value)| name == variable && value == "ON");
        let mandatory = privileges::mandatory_roles(session).await?;
        Ok(Self {
            mandatory: mandatory.iter().map(|(name, host)| quote_account(name, host)).collect(),
            activates_all: is_on("activate_all_roles_on_login"),
            activates_mandatory: is_on("activate_mandatory_roles"),
        })
    }
}
