//! Lists Redis connections and ACL rules.

use std::collections::BTreeSet;

use futures::future::join_all;
use provider_sdk::{Fault, RightsByName, provider::merge_server_lists};
use types::{observation::TargetSession, usage::AccessRight};

use crate::{clients, permissions, servers::RedisServer, user::AclUser};

/// Lists client sessions, without those of replicas and Sentinels.
pub async fn list_sessions(servers: &[RedisServer]) -> Result<Vec<TargetSession>, Fault> {
    let permission_fault = || Fault::rejected("the administrative user lacks `+client|list`");
    let lists = join_all(
        servers
            .iter()
            .map(|server| async { clients::list(server.session()?).await?.ok_or_else(permission_fault) }),
    );
    let clients =
        merge_server_lists(lists.await)?.into_iter().filter(|client| client.internal_purpose().is_none());
    Ok(clients
        .map(|client| TargetSession { user: client.user, client: client.host, idle: client.idle })
        .collect())
}

/// The keys that a user may read and write at any server.
pub async fn granted_rights(servers: &[RedisServer], name: &str) -> Result<BTreeSet<AccessRight>, Fault> {
    let users = join_all(
        servers.iter().map(|server| async { server.session()?.read_user(name).await.map(Vec::from_iter) }),
    );
    Ok(merge_server_lists(users.await)?
        .iter()
        .flat_map(|user| permissions::rights_from_rules(&user.rules))
        .collect())
}

/// Each server has its own users, so a right at any server counts.
pub async fn list_rights(servers: &[RedisServer], names: &BTreeSet<String>) -> Result<RightsByName, Fault> {
    let lists = join_all(
        servers.iter().map(|server| async { server.session()?.query::<Vec<String>>(&["ACL", "LIST"]).await }),
    );
    let lines = merge_server_lists(lists.await)?;
    let mut rights = RightsByName::new();
    for user in lines.iter().filter_map(|line| AclUser::parse(line)).filter(|user| names.contains(&user.name))
    {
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
