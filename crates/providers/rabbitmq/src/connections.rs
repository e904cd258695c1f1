//! Lists and closes a RabbitMQ user's connections.

use std::{collections::BTreeSet, time::Duration};

use model::{process::attempt::FailureClass, time::Time};
use provider_sdk::{Fault, LoginActivity, clients::ClientCounts};
use tokio::time::{Instant, sleep};

use crate::api::{Api, Connection};

/// Polling interval for connections.
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// Consecutive polls that must find no connection: a new one is listed slightly after it authenticates.
const EMPTY_LOOKS: u32 = 3;
/// Statistics are at most five seconds old. So long after it was closed, a connection that they do not show is gone, although the broker
/// still lists it; and so long after a password has ended, they show every connection that it has opened.
pub const STATISTICS_AFTER: Duration = Duration::from_secs(6);
/// How long to sample connections, to catch short ones.
const WATCHED_FOR: Duration = Duration::from_secs(1);
/// How the connections of Revolve call themselves.
pub const OWN: &str = "revolve";

/// Closes the connections of a user and returns once they are gone. Where the user `lives_on`, those that come later are left alone.
pub async fn close(api: &Api, user: &str, lives_on: bool) -> Result<u64, Fault> {
    let Some(open) = api.connections(user).await? else { return close_shown(api, user, lives_on).await };
    let mut seen = BTreeSet::from_iter(open);
    if !seen.is_empty() {
        api.close_connections(user).await?;
    }
    let (begun, mut gone) = (Instant::now(), BTreeSet::new());
    let mut empty_looks = 0;
    while empty_looks < EMPTY_LOOKS {
        sleep(LOOK_AGAIN).await;
        let mut left = api.connections(user).await?.unwrap_or_default();
        if begun.elapsed() > STATISTICS_AFTER {
            for one in &left {
                if seen.contains(one) && !api.is_shown(one).await? {
                    gone.insert(one.clone());
                }
            }
        }
        left.retain(|one| !gone.contains(one));
        if lives_on {
            left.retain(|one| seen.contains(one));
        } else if !left.is_empty() {
            // The second time, the broker no longer waits for a client that does not answer.
            api.close_connections(user).await?;
        }
        empty_looks = if left.is_empty() { empty_looks + 1 } else { 0 };
        seen.extend(left);
    }
    Ok(count(&seen))
}

/// The same before version 3.10.8, where a broker tells the connections of all users, and late. Each is closed by its name.
async fn close_shown(api: &Api, user: &str, lives_on: bool) -> Result<u64, Fault> {
    let (mut seen, mut last_found) = (BTreeSet::new(), Instant::now());
    loop {
        let (shown, _) = api.shown_connections(user).await?;
        for Connection { name, .. } in &shown {
            let is_new = seen.insert(name.clone());
            if is_new || !lives_on {
                api.close_connection(name).await?;
            }
            if is_new && !lives_on {
                last_found = Instant::now();
            }
        }
        if last_found.elapsed() > STATISTICS_AFTER && (lives_on || shown.is_empty()) {
            return Ok(count(&seen));
        }
        sleep(LOOK_AGAIN * 5).await;
    }
}

fn count(names: &BTreeSet<String>) -> u64 {
    u64::try_from(names.len()).unwrap_or(u64::MAX)
}

/// Who has opened connections as a user since `since`.
pub async fn watch(api: &Api, user: &str, since: Time) -> Result<LoginActivity, Fault> {
    let begun = Instant::now();
    let before = BTreeSet::from_iter(api.connections(user).await?.unwrap_or_default());
    let mut new = BTreeSet::new();
    while begun.elapsed() < WATCHED_FOR {
        sleep(LOOK_AGAIN).await;
        let open = api.connections(user).await?.unwrap_or_default();
        new.extend(open.into_iter().filter(|name| !before.contains(name)));
    }
    loop {
        let (shown, ahead) = match api.shown_connections(user).await {
            Ok(shown) => shown,
            // Statistics may be switched off.
            Err(fault) if fault.class == FailureClass::RejectedByTarget => {
                return Ok(LoginActivity::Unsupported);
            }
            Err(fault) => return Err(fault),
        };
        let since = since.0.saturating_add_signed(ahead);
        let mut users = ClientCounts::default();
        for one in shown.iter().filter(|one| one.connected_at > since && one.client() != OWN) {
            users.add(one.client(), &one.peer_host);
        }
        // These may have ended before the statistics knew of them.
        for name in new.iter().filter(|name| !shown.iter().any(|one| one.name == **name)) {
            users.add("a client", peer(name));
        }
        // One that is listed and not shown has just begun, or was forgotten: soon the statistics know.
        let open = api.connections(user).await?.unwrap_or_default();
        let is_unclear = open.iter().any(|name| !shown.iter().any(|one| one.name == *name));
        if !users.is_empty() || !is_unclear || begun.elapsed() > STATISTICS_AFTER {
            return Ok(users.into());
        }
        sleep(LOOK_AGAIN * 5).await;
    }
}

/// The address of the client in a name such as `10.0.0.5:51404 -> 10.0.0.9:5672`.
fn peer(connection: &str) -> &str {
    let client = connection.split(" -> ").next().unwrap_or(connection);
    client.rsplit_once(':').map_or(client, |(host, _)| host)
}
