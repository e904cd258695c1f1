//! The comment on a temporary role. It records facts from the role's creation that later steps need. The role cannot
//! change it.

use postgres_protocol::escape::escape_literal;
use provider_sdk::Fault;
use serde::{Deserialize, Serialize};

use crate::{
    admin_session::AdminSession,
    catalog::query,
    counters,
    counters::rollbacks::{RollbackCount, RollbackStats},
};

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleLabel {
    /// Whether the role was created from `may`, in which case no other role inherits its objects.
    pub has_may: bool,
    /// Creation time by the server's clock.
    pub created_ms: i64,
    /// How many times `pg_stat_statements` had evicted entries when the role was created.
    pub evictions: i64,
    pub rollbacks: Option<RollbackCount>,
}

impl RoleLabel {
    pub async fn new(client: &AdminSession, has_may: bool) -> Result<Self, Fault> {
        let extension = counters::StatsExtension::find(client).await?;
        // Unreadable statistics must not prevent a login from being created. Without the count, the login's usage is
        // reported as partial after any eviction.
        let history = extension.read_history(client).await.unwrap_or_else(|fault| {
            tracing::warn!(%fault, "failed to read `pg_stat_statements_info`");
            None
        });
        let rollbacks = RollbackStats::read(client).await.map_or_else(
            |fault| {
                tracing::warn!(%fault, "failed to read the database's rollback count");
                None
            },
            |it| it.current,
        );
        let evictions = history.map_or(0, |it| it.evictions);
        Ok(Self { has_may, created_ms: extension.now_ms, evictions, rollbacks })
    }

    /// Returns `None` if the role has no comment that Revolve wrote.
    pub async fn read(client: &AdminSession, login: &str) -> Result<Option<Self>, Fault> {
        const QUERY: &str = "SELECT shobj_description(oid, 'pg_authid') FROM pg_roles WHERE rolname = $1";
        let rows = query(client, QUERY, &[&login]).await?;
        Ok(rows.first().and_then(|row| serde_json::from_str(row.get::<_, Option<&str>>(0)?).ok()))
    }

    pub fn to_sql_literal(&self) -> String {
        escape_literal(&serde_json::to_string(self).expect("a label serializes to JSON"))
    }
}
