//! Lists Redis connections and ACL rules.

use std::collections::BTreeSet;

use futures::future::join_all;
use model::{usage::Right, watch::Session};
use provider_sdk::{Fault, Rights, provider::from_all_that_answer};

use crate::{clients, permissions, servers::Server, user::User};

/// Lists client sessions, without those of replicas and Sentinels.
pub async fn sessions(servers: &[Server]) -> Result<Vec<Session>, Fault> {
    let hidden = || Fault::rejected("the administrative user lacks `+client|list`");
    let lists = join_all(
        servers.iter().map(|server| async { clients::list(server.session()?).await?.ok_or_else(hidden) }),
    );
    let clients = from_all_that_answer(lists.await)?.into_iter().filter(|it| it.duty().is_none());
    Ok(clients.map(|it| Session { user: it.user, client: it.host, idle: it.idle }).collect())
}

/// The keys that a user may read and write at any server.
pub async fn granted(servers: &[Server], name: &str) -> Result<BTreeSet<Right>, Fault> {
    let users = join_all(
        servers.iter().map(|server| async { server.session()?.user(name).await.map(Vec::from_iter) }),
    );
    Ok(from_all_that_answer(users.await)?.iter().flat_map(|user| permissions::rights(&user.rules)).collect())
}

/// Each server has its own users, so a right at any server counts.
pub async fn rights(servers: &[Server], names: &BTreeSet<String>) -> Result<Rights, Fault> {
    let lists = join_all(
        servers.iter().map(|server| async { server.session()?.ask::<Vec<String>>(&["ACL", "LIST"]).await }),
    );
    let lines = from_all_that_answer(lists.await)?;
    let mut rights = Rights::new();
    for user in lines.iter().filter_map(|line| User::read(line)).filter(|user| names.contains(&user.name)) {
        // What `+@all` grants depends on the rules that subtract from it.
        let mut exclusions: Vec<&str> = user
            .rules
            .iter()
            .map(String::as_str)
            .filter(|it| it.starts_with('-') && *it != "-@all")
            .collect();
        // Redis 7.0 lists them in another order after each start.
        exclusions.sort_unstable();
        let granting = user.rules.iter().filter(|rule| rule.starts_with(['+', '~', '%', '&', '(']));
        let held = granting.map(|rule| {
            if rule.starts_with("+@") {
                [&[rule.as_str()], &exclusions[..]].concat().join(" ")
            } else {
                rule.clone()
            }
        });
        rights
            .entry(user.name.clone())
            .or_default()
            .extend(held.chain(user.takes_any.then(|| "nopass".to_owned())));
    }
    Ok(rights)
}
