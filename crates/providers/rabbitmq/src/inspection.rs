//! Lists RabbitMQ connections and user permissions.

use std::{
    collections::BTreeSet,
    time::{Duration, UNIX_EPOCH},
};

use provider_sdk::{Fault, RightsByName};
use types::{observation::TargetSession, time::Span};

use crate::{api::ManagementApi, connections::OWN_CONNECTION_NAME};

/// Statistics show Revolve's own connections for a few seconds. Any client can use the same name, so older connections
/// are listed anyway.
const OWN_CONNECTION_MAX_AGE: Span = Span::seconds(15);

pub async fn list_sessions(api: &ManagementApi) -> Result<Vec<TargetSession>, Fault> {
    let (connections, skew_ms) = api.all_connection_stats().await?;
    let sessions = connections.into_iter().filter_map(|connection| {
        let opened_at =
            UNIX_EPOCH + Duration::from_millis(connection.connected_at.saturating_add_signed(-skew_ms));
        let idle = Span::seconds(opened_at.elapsed().unwrap_or_default().as_secs());
        let is_own = connection.client_name() == OWN_CONNECTION_NAME && idle < OWN_CONNECTION_MAX_AGE;
        (!is_own).then_some(TargetSession { user: connection.user, client: connection.peer_host, idle })
    });
    Ok(sessions.collect())
}

/// Patterns cannot be compared, so a changed pattern counts as a new right.
pub async fn list_rights(api: &ManagementApi, names: &BTreeSet<String>) -> Result<RightsByName, Fault> {
    let mut rights = RightsByName::new();
    for name in names {
        let Some(user) = api.user(name).await? else { continue };
        let mut user_rights: BTreeSet<String> = user.tags().iter().map(|tag| format!("tag {tag}")).collect();
        for permission in api.permissions(name).await? {
            let patterns =
                [("configure", permission.configure), ("write", permission.write), ("read", permission.read)];
            let granting = patterns.iter().filter(|(_, pattern)| !matches!(pattern.as_str(), "" | "^$"));
            user_rights.extend(
                granting.map(|(verb, pattern)| format!("{verb} `{pattern}` in `{}`", permission.vhost)),
            );
        }
        rights.insert(name.clone(), user_rights);
    }
    Ok(rights)
}
