//! Lists the instances of an Amazon Aurora cluster.

use provider_sdk::Fault;

use crate::admin_session::AdminSession;
use crate::errors;

/// The instances of an Aurora cluster, by their identifiers.
pub(super) struct AuroraInstances {
    pub writer: Option<String>,
    pub readers: Vec<String>,
}

/// `None` if the server is not Aurora.
pub(super) async fn list_aurora_instances(session: &AdminSession) -> Result<Option<AuroraInstances>, Fault> {
    const IS_AURORA: &str = "SELECT FROM pg_proc WHERE proname = 'aurora_replica_status' \
        AND pronamespace = 'pg_catalog'::regnamespace LIMIT 1";
    // Deleted instances stay in this list. AWS's own drivers ignore rows that are older than 300 seconds.
    const INSTANCES: &str = "SELECT server_id::text, session_id IS NOT DISTINCT FROM 'MASTER_SESSION_ID' \
        FROM aurora_replica_status() WHERE session_id = 'MASTER_SESSION_ID' OR last_update_timestamp IS NULL \
            OR last_update_timestamp >= now() - interval '300 seconds' ORDER BY last_update_timestamp";
    if session.query_opt(IS_AURORA, &[]).await.map_err(|error| errors::classify_read_error(&error))?.is_none()
    {
        return Ok(None);
    }
    let mut instances = AuroraInstances { writer: None, readers: Vec::new() };
    for row in session.query(INSTANCES, &[]).await.map_err(|error| errors::classify_read_error(&error))? {
        if row.get(1) {
            instances.writer = Some(row.get(0));
        } else {
            instances.readers.push(row.get(0));
        }
    }
    Ok(Some(instances))
}
