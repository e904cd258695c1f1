//! Finds out whether `pg_hba.conf` admits the next user wherever it admits the current one.

use std::net::IpAddr;

use provider_sdk::{Fault, PreflightIssue, Probe};
use types::observation::FailureClass;

use super::{UserPair, UserSwitch};
use crate::{
    admin_session::AdminSession,
    catalog::query,
    passwordless::{HBA_NOT_LOADED, is_hba_loaded},
    random_login,
};

const RELOAD: &str = "SELECT pg_reload_conf()";

/// A line of `pg_hba.conf` for TCP connections.
struct HbaRule {
    kind: String,
    databases: Vec<String>,
    /// An IP address, a host name or a keyword.
    address: String,
    netmask: Option<IpAddr>,
    rejects: bool,
    /// Whether the rule applies to the user that the rotation switches from.
    matches_from: bool,
    matches_to: bool,
}

/// The properties of a connection that `pg_hba.conf` rules match on.
struct HbaClient {
    database: String,
    address: IpAddr,
    uses_tls: bool,
}

pub async fn check(
    pair: &UserPair<'_>,
    switch: UserSwitch<'_>,
    databases: &[String],
) -> Result<Vec<PreflightIssue>, Fault> {
    let UserSwitch { from, to } = switch;
    let problem = |database: &str, source: &str| {
        format!(
            "`pg_hba.conf` admits `{}` to the database `{database}` from {source}, and not `{}`: name both users in that line",
            from.name, to.name
        )
    };
    let mut issues = Vec::new();
    let mut reported = Vec::new();
    for database in databases {
        if is_rejected(pair, &to.name, database).await? && !is_rejected(pair, &from.name, database).await? {
            issues.push(PreflightIssue::missing(problem(database, "Revolve's address"), RELOAD));
            reported.push(database.as_str());
        }
    }
    // Applications connect from other addresses than Revolve, so their access can only be derived from the rules.
    let rules = read_rules(pair.session(), switch).await?;
    if rules.is_empty() {
        return Ok(issues);
    }
    if is_hba_loaded(pair.session()).await? == Some(false) {
        issues.push(PreflightIssue::notice(HBA_NOT_LOADED.to_owned()).with_fix(RELOAD));
    }
    let is_lost =
        |client: &HbaClient| !reported.contains(&client.database.as_str()) && is_locked_out(&rules, client);
    let initial_issue_count = issues.len();
    for client in list_clients(pair.session(), &from.name).await?.iter().filter(|client| is_lost(client)) {
        issues.push(PreflightIssue::missing(problem(&client.database, &client.address.to_string()), RELOAD));
    }
    // No connected client is affected, so look for rules that would lock out one that connects later.
    if issues.len() == initial_issue_count {
        for rule in rules.iter().filter(|rule| rule.matches_from && !rule.matches_to) {
            let Ok(address) = rule.address.parse() else { continue };
            let uses_tls = rule.kind != "hostnossl";
            let mut possible =
                databases.iter().map(|database| HbaClient { database: database.clone(), address, uses_tls });
            if let Some(client) = possible.find(|client| is_lost(client)) {
                issues
                    .push(PreflightIssue::notice(problem(&client.database, &rule.address)).with_fix(RELOAD));
            }
        }
    }
    Ok(issues)
}

/// The server consults `pg_hba.conf` before it checks the password, so any password works for this test.
async fn is_rejected(pair: &UserPair<'_>, user: &str, database: &str) -> Result<bool, Fault> {
    match pair.primary.connector.probe_in_database(&random_login(user), database).await {
        Probe::Unknown(fault) if fault.class.is_transient() => Err(fault),
        Probe::Unknown(fault) => Ok(fault.class == FailureClass::RejectedByTarget),
        Probe::Live | Probe::Admitted(_) | Probe::Refused(_) | Probe::Untestable(_) => Ok(false),
    }
}

/// Returns no rules if the admin user may not read them, which is the default.
async fn read_rules(session: &AdminSession, switch: UserSwitch<'_>) -> Result<Vec<HbaRule>, Fault> {
    const IS_READABLE: &str = "SELECT WHERE has_table_privilege('pg_hba_file_rules', 'SELECT') \
        AND has_function_privilege('pg_hba_file_rules()', 'EXECUTE')";
    const RULES: &str = "SELECT type, database, address, netmask, auth_method = 'reject', \
            ARRAY(SELECT login FROM unnest($1::text[]) AS login, unnest(user_name) AS entry \
                WHERE entry IN ('all', login) OR CASE left(entry, 1) WHEN '/' THEN login ~ substr(entry, 2) \
                    WHEN '+' THEN EXISTS (SELECT FROM pg_roles AS own, pg_roles AS granted WHERE own.rolname = login \
                        AND granted.rolname = substr(entry, 2) AND pg_has_role(own.oid, granted.oid, 'MEMBER')) END) \
        FROM pg_hba_file_rules WHERE error IS NULL AND type IN ('host', 'hostssl', 'hostnossl')";
    if query(session, IS_READABLE, &[]).await?.is_empty() {
        return Ok(Vec::new());
    }
    let users = vec![switch.from.name.as_str(), switch.to.name.as_str()];
    let mut rules = Vec::new();
    for row in query(session, RULES, &[&users]).await? {
        let matched: Vec<String> = row.get(5);
        rules.push(HbaRule {
            kind: row.get(0),
            databases: row.get(1),
            address: row.get::<_, Option<String>>(2).unwrap_or_default(),
            netmask: row.get::<_, Option<&str>>(3).and_then(|mask| mask.parse().ok()),
            rejects: row.get(4),
            matches_from: matched.contains(&switch.from.name),
            matches_to: matched.contains(&switch.to.name),
        });
    }
    Ok(rules)
}

async fn list_clients(session: &AdminSession, user: &str) -> Result<Vec<HbaClient>, Fault> {
    const QUERY: &str = "SELECT DISTINCT datname::text, client_addr, coalesce(ssl, false) \
        FROM pg_stat_activity LEFT JOIN pg_stat_ssl USING (pid) \
        WHERE usename = $1 AND datname IS NOT NULL AND client_addr IS NOT NULL ORDER BY 1, 2";
    let rows = query(session, QUERY, &[&user]).await?;
    Ok(rows
        .iter()
        .map(|row| HbaClient { database: row.get(0), address: row.get(1), uses_tls: row.get(2) })
        .collect())
}

/// Whether the rules certainly reject the next user, and may admit the current one. The first rule that matches
/// decides.
fn is_locked_out(rules: &[HbaRule], client: &HbaClient) -> bool {
    let may_admit = |matches_user: fn(&HbaRule) -> bool| {
        // In case of doubt, a rule that admits counts as matching, and one that rejects does not.
        let decisive = |rule: &&HbaRule| matches_user(rule) && rule.covers(client).unwrap_or(!rule.rejects);
        rules.iter().find(decisive).is_some_and(|rule| !rule.rejects)
    };
    may_admit(|rule| rule.matches_from) && !may_admit(|rule| rule.matches_to)
}

impl HbaRule {
    /// Whether the rule matches `client`. `None` if only the server can decide: for host names, patterns and keywords
    /// such as `samenet`.
    fn covers(&self, client: &HbaClient) -> Option<bool> {
        let other_kind = if client.uses_tls { "hostnossl" } else { "hostssl" };
        let is_named = self.databases.iter().any(|name| name == "all" || *name == client.database);
        let is_pattern = self.databases.iter().any(|name| name.starts_with("same") || name.starts_with('/'));
        if self.kind == other_kind || !(is_named || is_pattern) {
            return Some(false);
        }
        let is_within = match (self.address.parse::<IpAddr>(), self.netmask, client.address) {
            _ if self.address == "all" => true,
            (Ok(IpAddr::V4(network)), Some(IpAddr::V4(mask)), IpAddr::V4(ip)) => network & mask == ip & mask,
            (Ok(IpAddr::V6(network)), Some(IpAddr::V6(mask)), IpAddr::V6(ip)) => network & mask == ip & mask,
            (Ok(_), ..) => false,
            (Err(_), ..) => return None,
        };
        // If only a pattern might match the database, the address can rule a match out, but cannot confirm it.
        (is_named || !is_within).then_some(is_within)
    }
}
