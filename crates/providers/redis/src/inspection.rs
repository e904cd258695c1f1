//! Lists Redis connections and ACL rules.

use std::collections::BTreeSet;

use provider_sdk::{Fault, RightsByName};
use types::{observation::TargetSession, usage::AccessRight};

use crate::{
    clients, permissions,
    servers::{RedisServer, check_all_discovered},
    session::RedisSession,
    user::AclUser,
};

/// Lists client sessions, without those of replicas and Sentinels.
pub async fn list_sessions(servers: &[RedisServer]) -> Result<Vec<TargetSession>, Fault> {
    let mut connections = Vec::new();
    for session in sessions_to_read(servers)? {
        connections.extend(clients::list(session).await?.ok_or_else(clients::permission_fault)?);
    }
    Ok(connections
        .into_iter()
        .filter(|client| client.internal_purpose().is_none())
        .map(|client| TargetSession { user: client.user, client: client.host, idle: client.idle })
        .collect())
}

/// Lists the users of all servers, so a name can occur several times.
pub async fn list_users(servers: &[RedisServer]) -> Result<Vec<AclUser>, Fault> {
    let mut users = Vec::new();
    for session in sessions_to_read(servers)? {
        let lines: Vec<String> = session.query(&["ACL", "LIST"]).await?;
        users.extend(lines.iter().filter_map(|line| AclUser::parse(line)));
    }
    Ok(users)
}

/// The keys that a user may read and write at any server.
pub async fn granted_rights(servers: &[RedisServer], name: &str) -> Result<BTreeSet<AccessRight>, Fault> {
    Ok(list_users(servers)
        .await?
        .iter()
        .filter(|user| user.name == name)
        .flat_map(|user| permissions::rights_from_rules(&user.rules))
        .collect())
}

/// Each server has its own users, so a right at any server counts.
pub async fn list_rights(servers: &[RedisServer], names: &BTreeSet<String>) -> Result<RightsByName, Fault> {
    let mut rights = RightsByName::new();
    for user in list_users(servers).await?.into_iter().filter(|user| names.contains(&user.name)) {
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
    Ok(rights)
}

fn sessions_to_read(servers: &[RedisServer]) -> Result<Vec<&RedisSession>, Fault> {
    check_all_discovered(servers)?;
    servers.iter().filter(|server| server.must_respond()).map(RedisServer::session).collect()
}
