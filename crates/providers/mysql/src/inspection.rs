//! Lists MySQL sessions and the rights of users and roles.

use std::collections::BTreeSet;

use futures::future::join_all;
use provider_sdk::{Fault, PartialRead, RightsByName, network::Endpoint};
use types::{observation, time::Span};

use crate::{
    MySqlProvider,
    activity::strip_port,
    errors,
    preflight::{require_visible_sessions, split_grant_line},
    quoting::{quote_account, quote_identifier},
    session::MySqlSession,
};

impl MySqlProvider {
    pub(super) async fn list_all_sessions(
        &self,
    ) -> Result<PartialRead<Vec<observation::TargetSession>>, Fault> {
        let discovered = self.discover_members().await?.endpoints;
        let servers = self.connector.servers().iter().chain(&discovered);
        let lists = join_all(servers.clone().map(|server| self.sessions_at(server))).await;
        PartialRead::merge(servers.map(ToString::to_string).zip(lists))
    }

    async fn sessions_at(&self, server: &Endpoint) -> Result<Vec<observation::TargetSession>, Fault> {
        const OPEN: &str = "SELECT USER, HOST, CAST(IF(COMMAND = 'Sleep', GREATEST(TIME, 0), 0) AS UNSIGNED) \
            FROM information_schema.PROCESSLIST WHERE HOST <> ''";
        let mut session = self.connector.open_admin_session(server, &self.admin).await?;
        require_visible_sessions(&mut session).await?;
        let rows: Vec<(String, String, u64)> =
            session.query(OPEN).await.map_err(|error| errors::classify_read_error(&error))?;
        let sessions = rows.into_iter().map(|(user, client, idle)| observation::TargetSession {
            user,
            client: strip_port(&client).to_owned(),
            idle: Span::seconds(idle),
        });
        Ok(sessions.collect())
    }
}

/// Returns those of `users` whose account for `user_host` is not locked.
pub async fn unlocked_users(
    session: &mut MySqlSession,
    users: &BTreeSet<String>,
    user_host: &str,
) -> Result<BTreeSet<String>, Fault> {
    let (dialect, mut unlocked) =
        (crate::accounts::read_server_info(session).await?.dialect, BTreeSet::new());
    for user in users {
        let (declared, _) = crate::accounts::split_declared(
            crate::accounts::read_accounts(session, dialect, user).await?,
            user_host,
        );
        unlocked.extend(declared.filter(|account| !account.is_locked).map(|_| user.clone()));
    }
    Ok(unlocked)
}

/// Lists the rights of every account with one of these names, whatever its host: each account is another way to log in.
pub async fn list_rights(
    session: &mut MySqlSession,
    names: &BTreeSet<String>,
) -> Result<RightsByName, Fault> {
    let accounts: Vec<(String, String)> = session
        .query("SELECT User, Host FROM mysql.user")
        .await
        .map_err(|error| errors::classify_read_error(&error))?;
    let mut rights = RightsByName::new();
    for (name, host) in accounts.into_iter().filter(|(name, _)| names.contains(name)) {
        // MariaDB roles have no host.
        let account = if host.is_empty() { quote_identifier(&name) } else { quote_account(&name, &host) };
        let user_rights = rights.entry(name).or_default();
        let (mut pending, mut seen) = (vec![account.clone()], BTreeSet::from([account]));
        while let Some(account) = pending.pop() {
            let lines: Vec<String> = session
                .query(&format!("SHOW GRANTS FOR {account}"))
                .await
                .map_err(|error| errors::classify_read_error(&error))?;
            for line in &lines {
                user_rights.extend(parse_rights(line, &account));
                pending
                    .extend(parse_granted_roles(line).into_iter().filter(|role| seen.insert(role.clone())));
            }
        }
    }
    Ok(rights)
}

/// Whether a right from [`list_rights`] lets its holder manage users, act as them, or change the schema `mysql`, which holds
/// their passwords and privileges.
pub fn is_administrative(right: &str) -> bool {
    const PRIVILEGES: &str = "ALL PRIVILEGES,INSERT,UPDATE,DELETE,ALTER,DROP,\
        CREATE USER,SUPER,FILE,ROLE_ADMIN,SET USER,SET_USER_ID,SET_ANY_DEFINER";
    let Some((privilege, object)) = right.split_once(" on ") else { return false };
    let without_columns = privilege.split(" (").next().unwrap_or(privilege);
    let database = object.strip_prefix('`').and_then(|rest| rest.split_once("`."));
    let includes_accounts = object.starts_with("*.*")
        || database.is_some_and(|(pattern, _)| matches_like(pattern.as_bytes(), b"mysql"));
    includes_accounts && PRIVILEGES.split(',').any(|name| name == without_columns)
}

/// The database of a grant is a `LIKE` pattern.
fn matches_like(pattern: &[u8], name: &[u8]) -> bool {
    match (pattern, name) {
        ([], _) => name.is_empty(),
        ([b'%', rest @ ..], _) => (0..=name.len()).any(|skipped| matches_like(rest, &name[skipped..])),
        ([first, rest @ ..], [character, tail @ ..]) => {
            (*first == b'_' || first.eq_ignore_ascii_case(character)) && matches_like(rest, tail)
        }
        (_, []) => false,
    }
}

/// Returns the quoted roles that a line of `SHOW GRANTS` grants.
fn parse_granted_roles(line: &str) -> Vec<String> {
    let list = line.strip_prefix("GRANT ").filter(|rest| rest.starts_with('`')).unwrap_or_default();
    let mut is_quoted = false;
    let parts = list.split_inclusive(|c| {
        is_quoted ^= c == '`';
        !is_quoted && matches!(c, ',' | ' ')
    });
    parts
        .take_while(|part| part.starts_with('`'))
        .map(|part| part.trim_end_matches([',', ' ']).to_owned())
        .collect()
}

/// Splits a line of `SHOW GRANTS` into single rights, so that revoking one does not make the others look new.
fn parse_rights(line: &str, account: &str) -> Vec<String> {
    let roles = parse_granted_roles(line);
    if !roles.is_empty() {
        return roles.iter().map(|role| format!("role {role}")).collect();
    }
    let (before, after) = split_grant_line(line, &format!(" TO {account}"));
    // Skips the lines of other accounts, which are read when those accounts are queried.
    if before == line {
        return Vec::new();
    }
    let grant = before.strip_prefix("GRANT ");
    let Some((privileges, object)) = grant.and_then(|text| text.split_once(" ON ")) else {
        return Vec::new();
    };
    let mut is_in_column_list = false;
    let names = privileges.split(|c| {
        is_in_column_list = c == '(' || is_in_column_list && c != ')';
        c == ',' && !is_in_column_list
    });
    let names = names.map(str::trim).chain(after.contains("GRANT OPTION").then_some("GRANT OPTION"));
    // `USAGE` stands for the account itself, and the server omits it if the account has other privileges.
    let rights =
        names.filter(|name| *name != "USAGE").map(|name| format!("{name} on {object} for {account}"));
    rights.chain([format!("account {account}")]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_who_can_write_to_the_accounts_is_an_administrator() {
        for (grant, expected) in [
            ("CREATE USER ON *.*", true),
            ("SELECT, UPDATE ON *.*", true),
            ("ALL PRIVILEGES ON `mysql`.*", true),
            ("INSERT ON `mysql`.`global_priv`", true),
            ("UPDATE (`Host`, `User`) ON `mysql`.`user`", true),
            ("INSERT ON `%`.*", true),
            ("INSERT ON `m_s%`.*", true),
            ("SELECT, PROCESS ON *.*", false),
            ("SELECT ON `mysql`.`time_zone`", false),
            ("ALL PRIVILEGES ON `mysql_shop`.*", false),
            ("ALL PRIVILEGES ON `%_test`.*", false),
            ("INSERT ON `shop`.`mysql`", false),
        ] {
            let rights = parse_rights(&format!("GRANT {grant} TO `u`@`%`"), "`u`@`%`");
            assert_eq!(rights.iter().any(|right| is_administrative(right)), expected, "{grant}");
        }
    }

    #[test]
    fn grants_are_read_right_by_right_and_without_the_password() {
        let line = "GRANT SELECT (`a`, `b`), INSERT ON `s`.`t` TO `u`@`%` IDENTIFIED BY PASSWORD '*9F' WITH GRANT OPTION";
        let rights = ["SELECT (`a`, `b`)", "INSERT", "GRANT OPTION"]
            .map(|name| format!("{name} on `s`.`t` for `u`@`%`"));
        assert_eq!(parse_rights(line, "`u`@`%`")[..3], rights);
        assert_eq!(parse_rights(line, "`other`@`%`"), [""; 0]);
        assert_eq!(
            parse_granted_roles("GRANT `a, b`@`%`,`c``d`@`%` TO `u`@`%`"),
            ["`a, b`@`%`", "`c``d`@`%`"]
        );
    }
}
