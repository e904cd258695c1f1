//! Lists Redis connections and ACL rules.

use std::collections::BTreeSet;

use provider_sdk::{Fault, PartialRead, RightsByName};
use types::{observation::TargetSession, usage::AccessRight};

use crate::{
    clients, permissions,
    servers::{RedisServer, check_all_discovered},
    user::AclUser,
};

/// Lists client sessions, without those of replicas and Sentinels.
pub async fn list_sessions(servers: &[RedisServer]) -> Result<PartialRead<Vec<TargetSession>>, Fault> {
    let mut lists = Vec::new();
    for server in servers_to_read(servers)? {
        lists.push((server.endpoint.to_string(), sessions_at(server).await));
    }
    PartialRead::merge(lists)
}

/// Lists the users of all servers, so a name can occur several times.
pub async fn list_users(servers: &[RedisServer]) -> Result<PartialRead<Vec<AclUser>>, Fault> {
    let mut lists = Vec::new();
    for server in servers_to_read(servers)? {
        lists.push((server.endpoint.to_string(), users_at(server).await));
    }
    PartialRead::merge(lists)
}

pub fn login_names(users: &[AclUser], admin: &str) -> Vec<String> {
    let logins = users.iter().filter(|user| user.can_log_in() && user.name != admin);
    let names: BTreeSet<String> = logins.map(|user| user.name.clone()).collect();
    names.into_iter().collect()
}

/// The keys that a user may read and write at any server.
pub async fn granted_rights(servers: &[RedisServer], name: &str) -> Result<BTreeSet<AccessRight>, Fault> {
    Ok(list_users(servers)
        .await?
        .into_complete()?
        .iter()
        .filter(|user| user.name == name)
        .flat_map(|user| permissions::rights_from_rules(&user.rules))
        .collect())
}

/// Each server has its own users, so a right at any server counts.
pub fn rights_of(users: &[AclUser], names: &BTreeSet<String>) -> RightsByName {
    let mut rights = RightsByName::new();
    for user in users.iter().filter(|user| names.contains(&user.name)) {
        // What `+@all` grants depends on the rules that subtract from it.
        let mut exclusions: Vec<&str> = user
            .rules
            .iter()
            .map(String::as_str)
            .filter(|rule| rule.starts_with('-') && *rule != "-@all")
            .collect();
        // Redis 7.0 lists them in another order after each start.
        exclusions.sort_unstable();
        let granting = user.rules.iter().filter(|rule| rule.starts_with(['+', '~', '%', '&', '(']));
        let granted = granting.map(|rule| {
            if rule.starts_with("+@") {
                [&[rule.as_str()], &exclusions[..]].concat().join(" ")
            } else {
                rule.clone()
            }
        });
        rights
            .entry(user.name.clone())
            .or_default()
            .extend(granted.chain(user.accepts_any_password.then(|| "nopass".to_owned())));
    }
    rights
}

/// Describes the rules that `old` has and `new` lacks, at the servers that respond and where `old` is enabled.
pub async fn find_lost_rules(servers: &[RedisServer], old: &str, new: &str) -> Result<Vec<String>, Fault> {
    let (names, mut lists) = (BTreeSet::from([old.to_owned(), new.to_owned()]), Vec::new());
    for server in servers.iter().filter(|server| server.must_respond()) {
        let place = server.endpoint.to_string();
        let lost = users_at(server).await.map(|mut users| {
            users.retain(|user| user.is_enabled || user.name == new);
            let mut rights = rights_of(&users, &names);
            let [had, has] = [old, new].map(|name| rights.remove(name).unwrap_or_default());
            let rules = had.difference(&has).filter(|rule| *rule != "nopass");
            Vec::from_iter(rules.map(|rule| format!("`{new}` lacks `{rule}` at {place}")))
        });
        lists.push((place, lost));
    }
    Ok(PartialRead::merge(lists)?.found)
}

async fn sessions_at(server: &RedisServer) -> Result<Vec<TargetSession>, Fault> {
    let connections = clients::list(server.session()?).await?.ok_or_else(clients::permission_fault)?;
    Ok(connections
        .into_iter()
        .filter(|client| client.internal_purpose().is_none())
        .map(|client| TargetSession { user: client.user, client: client.host, idle: client.idle })
        .collect())
}

async fn users_at(server: &RedisServer) -> Result<Vec<AclUser>, Fault> {
    let lines: Vec<String> = server.session()?.query(&["ACL", "LIST"]).await?;
    Ok(lines.iter().filter_map(|line| AclUser::parse(line)).collect())
}

fn servers_to_read(servers: &[RedisServer]) -> Result<Vec<&RedisServer>, Fault> {
    check_all_discovered(servers)?;
    Ok(servers.iter().filter(|server| server.must_respond()).collect())
}
