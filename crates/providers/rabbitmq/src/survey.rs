//! Lists RabbitMQ connections and user permissions.

use std::{
    collections::BTreeSet,
    time::{Duration, UNIX_EPOCH},
};

use model::{time::Span, watch::Session};
use provider_sdk::{Fault, Rights};

use crate::{api::Api, connections::OWN};

/// Statistics show Revolve's own connections for a few seconds. Any client can use the same name, so older connections
/// are listed anyway.
const OWN_SHOWN_FOR: Span = Span::seconds(15);

pub async fn sessions(api: &Api) -> Result<Vec<Session>, Fault> {
    let (connections, skew_ms) = api.all_connections().await?;
    let sessions = connections.into_iter().filter_map(|connection| {
        let opened =
            UNIX_EPOCH + Duration::from_millis(connection.connected_at.saturating_add_signed(-skew_ms));
        let idle = Span::seconds(opened.elapsed().unwrap_or_default().as_secs());
        let is_own = connection.client() == OWN && idle < OWN_SHOWN_FOR;
        (!is_own).then_some(Session { user: connection.user, client: connection.peer_host, idle })
    });
    Ok(sessions.collect())
}

/// Patterns cannot be compared, so a changed pattern counts as a new right.
pub async fn rights(api: &Api, names: &BTreeSet<String>) -> Result<Rights, Fault> {
    let mut rights = Rights::new();
    for name in names {
        let Some(user) = api.user(name).await? else { continue };
        let mut held: BTreeSet<String> = user.tags().iter().map(|tag| format!("tag {tag}")).collect();
        for it in api.permissions(name).await? {
            let patterns = [("configure", it.configure), ("write", it.write), ("read", it.read)];
            let granting = patterns.iter().filter(|(_, pattern)| !matches!(pattern.as_str(), "" | "^$"));
            held.extend(granting.map(|(verb, pattern)| format!("{verb} `{pattern}` in `{}`", it.vhost)));
        }
        rights.insert(name.clone(), held);
    }
    Ok(rights)
}
