//! The comment on a temporary role: what later steps must know of its beginning. The role cannot change it.

use postgres_protocol::escape::escape_literal;
use provider_sdk::Fault;
use serde::{Deserialize, Serialize};

use crate::{
    admin_session::AdminSession,
    catalog::query,
    counters,
    counters::rollbacks::{RollbackCount, RollbackCounts},
};

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Label {
    /// It has `may`, so no role inherits what it makes.
    pub has_may: bool,
    /// By the clock of the server.
    pub created_ms: i64,
    /// How often `pg_stat_statements` had dropped entries by then.
    pub evictions: i64,
    pub rollbacks: Option<RollbackCount>,
}

impl Label {
    pub async fn new(client: &AdminSession, has_may: bool) -> Result<Self, Fault> {
        let extension = counters::Extension::find(client).await?;
        // Statistics must not keep a login from being made. Without the number its usage is partial after any eviction.
        let history = extension.history(client).await.unwrap_or_else(|fault| {
            tracing::warn!(%fault, "`pg_stat_statements_info` cannot be read");
            None
        });
        let rollbacks = RollbackCounts::read(client).await.map_or_else(
            |fault| {
                tracing::warn!(%fault, "the database's rollbacks cannot be read");
                None
            },
            |it| it.counted,
        );
        let evictions = history.map_or(0, |it| it.evictions);
        Ok(Self { has_may, created_ms: extension.now_ms, evictions, rollbacks })
    }

    /// `None` if the role has no comment of ours.
    pub async fn of(client: &AdminSession, login: &str) -> Result<Option<Self>, Fault> {
        const QUERY: &str = "SELECT shobj_description(oid, 'pg_authid') FROM pg_roles WHERE rolname = $1";
        let rows = query(client, QUERY, &[&login]).await?;
        Ok(rows.first().and_then(|row| serde_json::from_str(row.get::<_, Option<&str>>(0)?).ok()))
    }

    pub fn literal(&self) -> String {
        escape_literal(&serde_json::to_string(self).expect("numbers and a flag are JSON"))
    }
}
