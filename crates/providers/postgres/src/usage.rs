//! Samples a server's sessions to find the clients that use a login.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use provider_sdk::{
    Fault, Login, LoginActivity,
    clients::{ClientCounts, SamplingGoal, SessionSampler},
};
use types::{observation::LOCAL_CLIENT, time::Time};

use crate::PostgresProvider;
use crate::admin_session::AdminSession;
use crate::errors;
use crate::session::APPLICATION_NAME;

/// How long to sample sessions, to catch short ones.
pub const SAMPLE_DURATION: Duration = Duration::from_secs(2);

impl PostgresProvider {
    pub async fn sample_activity(
        &self,
        login: &Login,
        since: Time,
        goal: SamplingGoal,
    ) -> Result<LoginActivity, Fault> {
        let name = login.principal.as_str();
        let mut clients = ClientCounts::default();
        let results = self
            .run_at_all_servers(|client| async move { sample_clients(&client, name, since, goal).await })
            .await?;
        let has_response = results.iter().any(|(_, result)| result.is_ok());
        let mut activities: Vec<Result<LoginActivity, Fault>> = Vec::new();
        for (place, result) in results {
            match result {
                Ok(server_clients) => clients.extend(server_clients),
                Err(fault) => {
                    let message = format!("{place}: {}", fault.message_without_place(&place));
                    activities.push(Err(Fault { message, ..fault }));
                }
            }
        }
        if has_response {
            activities.push(Ok(clients.into()));
        }
        LoginActivity::merge(activities)
    }
}

/// Counts the sessions of a role that were opened or active since `since`, or are in a statement or transaction now.
/// `since` is sent as an age, because the server's clock may differ.
///
/// Any client can use Revolve's application name. A session with that name is therefore left out only if its role can be
/// an admin user, or if its last statement is hidden, is that of a test login, or is one that a pooler runs around it.
async fn sample_clients(
    client: &AdminSession,
    username: &str,
    since: Time,
    goal: SamplingGoal,
) -> Result<ClientCounts, Fault> {
    const QUERY: &str = "SELECT pid, extract(epoch FROM backend_start)::text, \
            coalesce(nullif(application_name, ''), nullif(backend_type, 'client backend'), 'an unnamed client'), \
            host(client_addr) \
        FROM pg_stat_activity WHERE usename = $1 \
            AND NOT (application_name = $2 AND (backend_start IS NULL \
                OR coalesce(query, '') ~* '^(SELECT 1|SET .*|DISCARD ALL)?$' \
                OR usesysid IN (SELECT oid FROM pg_roles WHERE rolsuper OR rolcreaterole OR rolname = session_user))) \
            AND (backend_start IS NULL OR backend_type IN ('client backend', 'walsender') \
            AND (greatest(backend_start, state_change) > clock_timestamp() - $3::bigint * interval '1 millisecond' \
                OR state IN ('active', 'fastpath function call', 'idle in transaction')))";
    let (mut sampler, mut seen, mut clients) =
        (SessionSampler::start(goal), BTreeSet::<(i32, String)>::new(), ClientCounts::default());
    loop {
        let age_ms = i64::try_from(age(since).as_millis()).unwrap_or(i64::MAX);
        let sessions = client.query(QUERY, &[&username, &APPLICATION_NAME, &age_ms]).await;
        for session in sessions.map_err(|error| errors::classify_read_error(&error))? {
            let Some(started_at) = session.get::<_, Option<String>>(1) else {
                return Err(Fault::rejected(format!(
                    "the sessions of `{username}` are hidden: grant `pg_read_all_stats` to the administrative user"
                )));
            };
            if seen.insert((session.get(0), started_at)) {
                clients.add(session.get(2), session.get::<_, Option<&str>>(3).unwrap_or(LOCAL_CLIENT));
            }
        }
        if !sampler.next_look(!clients.is_empty()).await {
            return Ok(clients);
        }
    }
}

fn age(since: Time) -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH + Duration::from_millis(since.0)).unwrap_or_default()
}
