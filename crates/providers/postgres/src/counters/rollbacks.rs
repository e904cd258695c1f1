//! Detects statements that `pg_stat_statements` has missed. It counts a statement only when it ends normally. A
//! statement that fails, is cancelled, or is still open when its client disconnects is lost, even if it has returned
//! all its rows. Each of these rolls a transaction back, and `pg_stat_database` counts that, though only for all users
//! of the database together.

use provider_sdk::Fault;

use crate::{
    admin_session::AdminSession,
    errors,
    label::{RoleLabel, RollbackCount},
};

pub struct RollbackStats {
    /// `None` with `track_counts = off`, and before PostgreSQL 15, whose collector may delay or drop counts.
    pub current: Option<RollbackCount>,
    reset_ms: Option<i64>,
}

impl RollbackStats {
    pub async fn read(client: &AdminSession) -> Result<Self, Fault> {
        const QUERY: &str = "SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000)::bigint, \
                CASE WHEN is_counted THEN pg_stat_get_db_xact_rollback(oid) END, \
                CASE WHEN is_counted THEN (extract(epoch FROM pg_stat_get_db_stat_reset_time(oid)) * 1000)::bigint END \
            FROM pg_database, (SELECT current_setting('server_version_num')::int >= 150000 \
                AND current_setting('track_counts')::bool) AS server(is_counted) \
            WHERE datname = current_database()";
        let row = client.query_one(QUERY, &[]).await.map_err(|error| errors::classify_read_error(&error))?;
        let current =
            row.get::<_, Option<i64>>(1).map(|count| RollbackCount { server_started_ms: row.get(0), count });
        Ok(Self { current, reset_ms: row.get(2) })
    }

    /// Why a statement may have been lost since `label` was written, or at any time if there is none.
    fn loss_reason(&self, label: Option<RoleLabel>) -> Option<&'static str> {
        let Some(now) = self.current else {
            return Some("only PostgreSQL 15 and later, with `track_counts`, show that there were none");
        };
        let baseline = label
            .and_then(|label| label.rollbacks)
            .filter(|baseline| baseline.server_started_ms == now.server_started_ms);
        if self.reset_ms.is_some_and(|reset_ms| label.is_none_or(|label| reset_ms > label.created_ms)) {
            Some("the database's statistics were reset")
        } else if now.count != baseline.map_or(0, |baseline| baseline.count) {
            Some("the database has rolled back transactions")
        } else {
            None
        }
    }
}

/// Why `pg_stat_statements` may have lost a statement of `login` at this server; `None` if it cannot have.
pub async fn possible_loss(
    client: &AdminSession,
    login: &str,
    label: Option<RoleLabel>,
) -> Result<Option<&'static str>, Fault> {
    const BUSY: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE usename = $1 AND state <> 'idle')";
    // A session reports its rollbacks before it leaves `pg_stat_activity`, so that view is read first. A permanent
    // login is measured again later, and transactions that are open now are covered then.
    if label.is_some() {
        let row =
            client.query_one(BUSY, &[&login]).await.map_err(|error| errors::classify_read_error(&error))?;
        if row.get(0) {
            return Ok(Some("a transaction of the login is still open"));
        }
    }
    Ok(RollbackStats::read(client).await?.loss_reason(label))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_is_compared_only_with_an_earlier_one_of_the_same_server() {
        let count = |server_started_ms, count| Some(RollbackCount { server_started_ms, count });
        let label = Some(RoleLabel { created_ms: 100, rollbacks: count(1, 7), ..RoleLabel::default() });
        let previous_release_label = serde_json::from_str(r#"{"has_may":true,"created_ms":100}"#).ok();
        for (current, reset_ms, label, is_trusted) in [
            (count(1, 7), None, label, true),
            (count(1, 7), Some(99), label, true),
            (count(1, 8), None, label, false),
            (count(1, 7), Some(101), label, false),
            (count(2, 7), None, label, false),
            (count(2, 0), None, label, true),
            (None, None, label, false),
            (count(1, 7), None, previous_release_label, false),
            (count(1, 0), None, None, true),
            (count(1, 0), Some(1), None, false),
        ] {
            let reason = RollbackStats { current, reset_ms }.loss_reason(label);
            assert_eq!(reason.is_none(), is_trusted, "{current:?}, {reset_ms:?}, {label:?}: {reason:?}");
        }
    }
}
