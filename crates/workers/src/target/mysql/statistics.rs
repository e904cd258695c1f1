//! What an account did, by `performance_schema` or MariaDB's user statistics. Both count statements by account and tables by
//! server, so a table is named only where the account has no other.

use std::collections::BTreeSet;

use futures::future::join_all;
use model::usage::{Action, Coverage, Right, Usage, counted};

use super::{
    Server,
    accounts::{self, Dialect},
    members::asked,
    privileges::{self, unsent},
    session::Session,
};
use crate::{
    fault::Fault,
    target::{TEMPORARY_PREFIX, network::Endpoint},
};

const BY_ACCOUNT: &str =
    "the server counts an account's statements until it restarts, and only its audit log names their tables";

/// The counters of one account at one server.
#[derive(Debug, Default)]
struct Counters {
    source: &'static str,
    /// Statements, with those that name no table.
    reads: u64,
    writes: u64,
    /// Even a write that fails may have read rows.
    has_tried_writing: bool,
    /// Accesses to rows of any table.
    rows: u64,
    /// Only at MySQL: MariaDB counts them together with wrong passwords, which Revolve tries itself.
    refused: u64,
}

impl Server {
    pub(super) async fn statistics(&self, name: &str) -> Result<Usage, Fault> {
        let members = self.members().await?;
        let all: Vec<&Endpoint> = self.connector.servers().iter().chain(&members.found).collect();
        let (mut told, mut gaps) = (Vec::new(), Vec::new());
        for answer in join_all(all.iter().map(|server| self.counters_at(server, name))).await {
            match answer {
                Ok(counters) => told.push(counters),
                Err(fault) => gaps.push(fault.message),
            }
        }
        if members.nameless > 0 {
            gaps.push("other servers were not asked: name them in `endpoints`".to_owned());
        }
        if told.is_empty() {
            return Ok(Usage::unmeasured(gaps.join("; ")));
        }
        // The rights of a standing user may have changed since the counting began.
        let mut granted = BTreeSet::new();
        if name.starts_with(TEMPORARY_PREFIX) {
            let mut session = self.administer().await?;
            let dialect = accounts::facts(&mut session).await?.dialect;
            granted = privileges::granted(&mut session, dialect, name).await?;
        }
        gaps.insert(0, BY_ACCOUNT.to_owned());
        let sources: BTreeSet<&str> = told.iter().map(|it| it.source).collect();
        let refused = told.iter().map(|it| (Right::new(Action::Other, "statements"), it.refused));
        Ok(Usage {
            coverage: Coverage::Partial,
            source: Vec::from_iter(sources).join(", "),
            gap: gaps.join("; "),
            used: counted(told.iter().flat_map(|it| it.used(&granted))),
            refused: counted(refused.filter(|(_, count)| *count > 0)),
        })
    }

    /// Fails, with what would help, where nothing counts.
    async fn counters_at(&self, server: &Endpoint, name: &str) -> Result<Counters, Fault> {
        let mut session = self.connector.administer(server, &self.admin).await?;
        let dialect = accounts::facts(&mut session).await?.dialect;
        let mut counters = performance_schema(&mut session, dialect, name).await?;
        if counters.is_none() && dialect == Dialect::MariaDb {
            counters = user_statistics(&mut session, name).await?;
        }
        let advice = match dialect {
            Dialect::MariaDb => "SET GLOBAL userstat = ON",
            Dialect::MySql => "turn `performance_schema` on and grant the administrative user SELECT on it",
        };
        counters.ok_or_else(|| Fault::rejected(format!("{server} counts nothing by account: {advice}")))
    }
}

impl Counters {
    fn used(&self, granted: &BTreeSet<Right>) -> Vec<(Right, u64)> {
        let only = |action| {
            let mut rights = granted.iter().filter(|right| right.action == action);
            rights.next().filter(|right| !right.object.ends_with(".*") && rights.next().is_none()).cloned()
        };
        // `SELECT 1` reads no table, and the rows may be those of a write.
        let may_have_written = self.has_tried_writing && granted.iter().any(|it| it.action == Action::Write);
        let read = only(Action::Read).filter(|_| self.rows > 0 && !may_have_written);
        let write = only(Action::Write).filter(|_| self.rows > 0);
        let all = [
            (read.unwrap_or_else(|| Right::new(Action::Other, "reading statements")), self.reads),
            (write.unwrap_or_else(|| Right::new(Action::Other, "writing statements")), self.writes),
        ];
        all.into_iter().filter(|(_, count)| *count > 0).collect()
    }
}

async fn performance_schema(
    session: &mut Session,
    dialect: Dialect,
    name: &str,
) -> Result<Option<Counters>, Fault> {
    const ENABLED: &str = "SELECT COUNT(*) FROM performance_schema.setup_instruments \
        WHERE NAME = 'statement/sql/select' AND ENABLED = 'YES'";
    const STATEMENTS: &str = "SELECT SUBSTRING_INDEX(EVENT_NAME, '/', -1), COUNT_STAR, SUM_ERRORS \
        FROM performance_schema.events_statements_summary_by_account_by_event_name WHERE USER = ? AND COUNT_STAR > 0";
    const ROWS: &str = "SELECT COUNT_STAR FROM performance_schema.events_waits_summary_by_account_by_event_name \
        WHERE USER = ? AND EVENT_NAME = 'wait/io/table/sql/handler'";
    // A table, a column, an administrative statement, a routine.
    const REFUSED: &str = "SELECT SUM_ERROR_RAISED FROM performance_schema.events_errors_summary_by_account_by_error \
        WHERE USER = ? AND ERROR_NUMBER IN (1142, 1143, 1227, 1370)";
    if asked(session.rows::<u64>(ENABLED).await)? != Some(vec![1]) {
        return Ok(None);
    }
    let Some(statements) = asked(session.rows_for::<(String, u64, u64)>(STATEMENTS, (name,)).await)? else {
        return Ok(None);
    };
    let mut counters = Counters { source: "performance_schema", ..Counters::default() };
    for (verb, count, errors) in statements {
        match verb.split('_').next() {
            Some("select") => counters.reads += count.saturating_sub(errors),
            Some("insert" | "update" | "delete" | "replace") => {
                counters.writes += count.saturating_sub(errors);
                counters.has_tried_writing = true;
            }
            Some(_) | None => {}
        }
    }
    counters.rows = asked(session.rows_for::<u64>(ROWS, (name,)).await)?.into_iter().flatten().sum();
    if dialect == Dialect::MySql {
        counters.refused =
            asked(session.rows_for::<u64>(REFUSED, (name,)).await)?.into_iter().flatten().sum();
    }
    Ok(Some(counters))
}

async fn user_statistics(session: &mut Session, name: &str) -> Result<Option<Counters>, Fault> {
    const QUERY: &str = "SELECT SELECT_COMMANDS, UPDATE_COMMANDS, ROWS_READ, ROWS_INSERTED + ROWS_UPDATED + ROWS_DELETED \
        FROM information_schema.USER_STATISTICS WHERE BINARY USER = ?";
    if session.rows::<bool>("SELECT @@userstat").await.map_err(unsent)? != [true] {
        return Ok(None);
    }
    let rows: Vec<(u64, u64, u64, u64)> = session.rows_for(QUERY, (name,)).await.map_err(unsent)?;
    let (reads, writes, read, changed) = rows.into_iter().next().unwrap_or_default();
    let (has_tried_writing, rows) = (writes > 0, read + changed);
    // It counts refused statements among the others.
    let writes = if changed > 0 { writes } else { 0 };
    Ok(Some(Counters { source: "USER_STATISTICS", reads, writes, has_tried_writing, rows, refused: 0 }))
}
