//! Lists and closes a RabbitMQ user's connections.

use std::{collections::BTreeSet, time::Duration};

use provider_sdk::{Fault, FaultCause, LoginActivity, clients::ClientCounts};
use tokio::time::{Instant, sleep};
use types::{observation::FailureClass, time::Time};

use crate::api::{ConnectionStats, ManagementApi};

/// Polling interval for connections.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Polling interval for the statistics, which change only every few seconds.
const STATISTICS_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Consecutive polls that must find no connection: a new one is listed slightly after it authenticates.
const REQUIRED_EMPTY_POLLS: u32 = 3;
/// Slightly more than the five seconds by which statistics can lag. After this delay, they show every connection that was
/// opened with a retired password. A closed connection that they no longer show is gone, even if the broker still lists it.
pub const STATISTICS_DELAY: Duration = Duration::from_secs(6);
/// How long to sample connections, to catch short ones.
const SAMPLE_DURATION: Duration = Duration::from_secs(1);
/// The name of Revolve's test logins, which do not count as use. An application would not choose it by accident.
pub const OWN_CONNECTION_NAME: &str = "revolve (test login)";

/// Closes a user's connections and returns once they are gone. With `keeps_password`, the user has a newer password, so
/// later connections are left open.
pub async fn close(api: &ManagementApi, user: &str, keeps_password: bool) -> Result<u64, Fault> {
    let Some(open) = api.connection_names(user).await? else {
        return close_by_name(api, user, keeps_password).await;
    };
    let mut seen = BTreeSet::from_iter(open);
    if !seen.is_empty() {
        api.close_connections(user).await?;
    }
    let (started_at, mut stale) = (Instant::now(), BTreeSet::new());
    let mut empty_polls = 0;
    while empty_polls < REQUIRED_EMPTY_POLLS {
        sleep(POLL_INTERVAL).await;
        let Some(mut remaining) = api.connection_names(user).await? else {
            return Err(Fault::retryable(format!("the broker stopped listing the connections of `{user}`")));
        };
        if started_at.elapsed() > STATISTICS_DELAY {
            for name in &remaining {
                if seen.contains(name) && !api.is_in_statistics(name).await? {
                    stale.insert(name.clone());
                }
            }
        }
        remaining.retain(|name| !stale.contains(name));
        // On the second request, the broker no longer waits for an unresponsive client.
        if keeps_password {
            remaining.retain(|name| seen.contains(name));
            for name in &remaining {
                api.close_connection(name).await?;
            }
        } else if !remaining.is_empty() {
            api.close_connections(user).await?;
        }
        empty_polls = if remaining.is_empty() { empty_polls + 1 } else { 0 };
        seen.extend(remaining);
    }
    Ok(count(&seen))
}

/// Like [`close`], for brokers before 3.10.8, which only list all users' connections, and with a delay. Closes each
/// connection by name.
async fn close_by_name(api: &ManagementApi, user: &str, keeps_password: bool) -> Result<u64, Fault> {
    let (mut seen, mut last_found_at) = (BTreeSet::new(), Instant::now());
    loop {
        let (stats, _) = api.connection_stats(user).await?;
        for ConnectionStats { name, .. } in &stats {
            let is_new = seen.insert(name.clone());
            if is_new || !keeps_password {
                api.close_connection(name).await?;
            }
            if is_new && !keeps_password {
                last_found_at = Instant::now();
            }
        }
        if last_found_at.elapsed() > STATISTICS_DELAY && (keeps_password || stats.is_empty()) {
            return Ok(count(&seen));
        }
        sleep(STATISTICS_POLL_INTERVAL).await;
    }
}

fn count(names: &BTreeSet<String>) -> u64 {
    u64::try_from(names.len()).unwrap_or(u64::MAX)
}

/// Lists the clients that have opened connections as `user` since `since`.
pub async fn sample_activity(api: &ManagementApi, user: &str, since: Time) -> Result<LoginActivity, Fault> {
    let started_at = Instant::now();
    let before = BTreeSet::from_iter(api.connection_names(user).await?.unwrap_or_default());
    let mut new = BTreeSet::new();
    while started_at.elapsed() < SAMPLE_DURATION {
        sleep(POLL_INTERVAL).await;
        let open = api.connection_names(user).await?.unwrap_or_default();
        new.extend(open.into_iter().filter(|name| !before.contains(name)));
    }
    loop {
        let (stats, skew_ms) = match api.connection_stats(user).await {
            Ok(stats) => stats,
            // Statistics may be switched off.
            Err(fault)
                if fault.class == FailureClass::RejectedByTarget
                    && fault.cause != Some(FaultCause::Forbidden) =>
            {
                return Ok(LoginActivity::Unsupported);
            }
            Err(fault) => return Err(fault),
        };
        let since = since.0.saturating_add_signed(skew_ms);
        let mut clients = ClientCounts::default();
        for connection in stats.iter().filter(|connection| {
            connection.connected_at > since && connection.client_name() != OWN_CONNECTION_NAME
        }) {
            clients.add(connection.client_name(), &connection.peer_host);
        }
        // These connections may have closed before the statistics recorded them.
        for name in new.iter().filter(|name| !stats.iter().any(|connection| connection.name == **name)) {
            clients.add("a client", peer_host(name));
        }
        // A connection that is listed but not in the statistics is either new or stale. The statistics will soon show
        // which.
        let open = api.connection_names(user).await?.unwrap_or_default();
        let is_unclear = open.iter().any(|name| !stats.iter().any(|connection| connection.name == *name));
        if !clients.is_empty() || !is_unclear || started_at.elapsed() > STATISTICS_DELAY {
            return Ok(clients.into());
        }
        sleep(STATISTICS_POLL_INTERVAL).await;
    }
}

/// The address of the client in a name such as `10.0.0.5:51404 -> 10.0.0.9:5672`.
fn peer_host(connection: &str) -> &str {
    let client = connection.split(" -> ").next().unwrap_or(connection);
    client.rsplit_once(':').map_or(client, |(host, _)| host)
}
