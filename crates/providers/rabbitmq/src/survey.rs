//! Lists RabbitMQ connections and user permissions.

use std::{
    collections::BTreeSet,
    time::{Duration, UNIX_EPOCH},
};

use model::{time::Span, watch::Session};
use provider_sdk::{Fault, Rights};

use crate::{api::Api, connections::OWN};

/// Statistics show Revolve's own connections for some seconds. Anybody can take their name, so older ones count in spite of it.
const OWN_SHOWN_FOR: Span = Span::seconds(15);

pub async fn sessions(api: &Api) -> Result<Vec<Session>, Fault> {
    let (shown, ahead) = api.all_connections().await?;
    let sessions = shown.into_iter().filter_map(|one| {
        let opened = UNIX_EPOCH + Duration::from_millis(one.connected_at.saturating_add_signed(-ahead));
        let idle = Span::seconds(opened.elapsed().unwrap_or_default().as_secs());
        let is_own = one.client() == OWN && idle < OWN_SHOWN_FOR;
        (!is_own).then_some(Session { user: one.user, client: one.peer_host, idle })
    });
    Ok(sessions.collect())
}

/// Patterns cannot be compared, so another one counts as a new right.
pub async fn rights(api: &Api, names: &BTreeSet<String>) -> Result<Rights, Fault> {
    let mut rights = Rights::new();
    for name in names {
        let Some(user) = api.user(name).await? else { continue };
        let mut held: BTreeSet<String> = user.tags().iter().map(|tag| format!("tag {tag}")).collect();
        for it in api.permissions(name).await? {
            let patterns = [("configure", it.configure), ("write", it.write), ("read", it.read)];
            let giving = patterns.iter().filter(|(_, pattern)| !matches!(pattern.as_str(), "" | "^$"));
            held.extend(giving.map(|(verb, pattern)| format!("{verb} `{pattern}` in `{}`", it.vhost)));
        }
        rights.insert(name.clone(), held);
    }
    Ok(rights)
}
