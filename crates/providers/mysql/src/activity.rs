//! Lists and kills a user's sessions at one MySQL server.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use mysql_async::Error;
use provider_sdk::Fault;
use tokio::time::{Instant, sleep};

use crate::{answer, session::Session};

/// Polling interval for sessions.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// Consecutive polls that must find no session: a new one is listed slightly after it authenticates.
const EMPTY_LOOKS: u32 = 3;
/// The user shown for a session that has not authenticated yet.
const NOBODY_YET: &str = "unauthenticated user";
/// How long to sample sessions, to catch short ones.
const WATCHED_FOR: Duration = Duration::from_secs(1);

/// How many sessions there are from each address.
pub type Clients = BTreeMap<String, usize>;

/// Terminates the sessions of a user that were opened before `session`, and returns once none is left.
///
/// A session that used an old password began before the password was retired, and so before this call: none is missed.
/// Clients that reconnect with a new password are spared.
pub async fn sever(session: &mut Session, username: &str) -> Result<u64, Fault> {
    const OPEN: &str = "SELECT ID, USER FROM information_schema.PROCESSLIST \
        WHERE ID < CONNECTION_ID() AND USER IN (?, ?)";
    let mut terminated = BTreeSet::<u64>::new();
    let mut empty_polls = 0;
    while empty_polls < EMPTY_LOOKS {
        let open: Vec<(u64, String)> =
            session.rows_for(OPEN, (username, NOBODY_YET)).await.map_err(|error| answer::unsent(&error))?;
        // The server's comparison ignores case, but user names are case-sensitive.
        let mut waiting = false;
        for (id, user) in open {
            if user == username {
                kill(session, id).await?;
                terminated.insert(id);
                waiting = true;
            }
            // It may have read its password before that was retired, so wait until it has authenticated.
            waiting |= user == NOBODY_YET;
        }
        empty_polls = if waiting { 0 } else { empty_polls + 1 };
        if empty_polls < EMPTY_LOOKS {
            sleep(LOOK_AGAIN).await;
        }
    }
    Ok(u64::try_from(terminated.len()).unwrap_or(u64::MAX))
}

/// Amazon RDS does not grant the privilege to kill other users' sessions, but provides a procedure for it.
async fn kill(session: &mut Session, id: u64) -> Result<(), Fault> {
    let mut killed = session.run(&format!("KILL CONNECTION {id}")).await;
    if killed.as_ref().is_err_and(|error| answer::code(error) == Some(answer::NOT_OWNER)) {
        let called = session.run(&format!("CALL mysql.rds_kill({id})")).await;
        // If there is no such procedure, the first error says which privilege is missing.
        if !called
            .as_ref()
            .is_err_and(|error| answer::code(error).is_some_and(|code| answer::NO_PROCEDURE.contains(&code)))
        {
            killed = called;
        }
    }
    match killed {
        Err(error) if answer::code(&error) != Some(answer::NO_SUCH_SESSION) => Err(answer::sent(&error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Counts by address the user's sessions that were opened or active in the last `elapsed` seconds. Samples for one
/// second to catch short sessions.
pub async fn recent(session: &mut Session, username: &str, elapsed: u64) -> Result<Clients, Fault> {
    const OPEN: &str = "SELECT ID, USER, HOST, COMMAND = 'Sleep', CAST(TIME AS SIGNED) FROM information_schema.PROCESSLIST \
        WHERE USER = ?";
    let end = Instant::now() + WATCHED_FOR;
    let initial_counts = connections(session, username).await?;
    let mut before = None;
    let mut seen = BTreeMap::<String, BTreeSet<u64>>::new();
    loop {
        let open: Vec<(u64, String, String, bool, i64)> =
            session.rows_for(OPEN, (username,)).await.map_err(|error| answer::unsent(&error))?;
        let newest = *before.get_or_insert_with(|| open.iter().map(|row| row.0).max().unwrap_or_default());
        for (id, user, client, is_idle, seconds) in open {
            let is_recent =
                !is_idle || id > newest || u64::try_from(seconds).is_ok_and(|idle| idle < elapsed);
            if user == username && is_recent {
                seen.entry(address(&client).to_owned()).or_default().insert(id);
            }
        }
        if Instant::now() >= end {
            break;
        }
        sleep(LOOK_AGAIN).await;
    }
    let mut clients: Clients = seen.into_iter().map(|(host, ids)| (host, ids.len())).collect();
    for (host, count) in connections(session, username).await? {
        let more = count.saturating_sub(initial_counts.get(&host).copied().unwrap_or_default());
        if more > 0 {
            let seen = clients.entry(host).or_default();
            *seen = more.max(*seen);
        }
    }
    Ok(clients)
}

/// Returns how many connections a user has opened from each address since the server began to count. Empty if the
/// server does not count them or denies access.
async fn connections(session: &mut Session, username: &str) -> Result<Clients, Fault> {
    const COUNTED: &str = "SELECT HOST, TOTAL_CONNECTIONS FROM performance_schema.accounts WHERE USER = ?";
    match session.rows_for::<(String, usize)>(COUNTED, (username,)).await {
        Ok(rows) => Ok(rows.into_iter().collect()),
        Err(error @ Error::Server(_)) if !answer::ends_session(&error) => Ok(Clients::new()),
        Err(error) => Err(answer::unsent(&error)),
    }
}

pub fn address(client: &str) -> &str {
    client.rsplit_once(':').map_or(client, |(host, _)| host)
}
