//! A caller's session in one database, as the relay sees it.

use std::sync::Arc;

use super::{
    Shared, database_of, lock,
    relay::{Guard, Mode},
    wire::CancelKey,
};
use crate::{
    Database, Refusal, Request, Statement,
    record::Call,
    session::{Login, Session},
    sql::Reader,
};

/// A session in one database.
#[derive(Clone)]
pub(super) struct Visit {
    pub shared: Arc<Shared>,
    pub session: Session,
    pub database: Arc<str>,
    /// Whether this was the login's database when the caller connected.
    is_default_database: bool,
    /// Whether rows and bytes must be counted against limits. The task of a fixed password only uses this listener, so
    /// that depends on this listener's limits alone.
    counts_answers: bool,
    pub reader: Arc<Reader>,
}

impl Visit {
    pub fn new(shared: &Arc<Shared>, session: Session, database: Arc<str>, login: &Login) -> Self {
        let (reader, is_default_database) = (shared.reader(&database), *database == *database_of(login));
        let limits = shared.entrance.listener().limits;
        let counts_answers = shared.fixed.is_none() || limits.rows.is_some() || limits.bytes.is_some();
        Self { shared: Arc::clone(shared), session, database, is_default_database, counts_answers, reader }
    }

    /// Returns the relay mode that the current rules require.
    pub fn mode(&self) -> Mode {
        if !self.shared.settings.judge {
            Mode::Counted
        } else if self.session.needs_sql_verdict() {
            Mode::Judged
        } else {
            Mode::Recorded
        }
    }

    /// Whether a connection of the listener had this process id before a move.
    pub fn is_former_process_id(&self, process_id: i32) -> bool {
        lock(&self.shared.cancellers).values().any(|backend| backend.had_process_id(process_id))
    }

    /// Analyzes a text for a policy check. Loads a catalog only if a policy on `query` applies to the caller.
    pub async fn read(&self, text: &str) -> Result<Arc<Statement>, Refusal> {
        let Self { shared, session, database, reader, .. } = self;
        if !session.needs_sql_catalog() {
            return reader.parse(text).await;
        }
        reader.read(text, |query| shared.catalogs.load(&shared.settings, session, database, query)).await
    }

    fn request<'a>(&'a self, statement: &'a Arc<Statement>) -> Request<'a> {
        let is_default = self.session.is_default_database(&self.database).unwrap_or(self.is_default_database);
        Request::Query(statement, Database { name: &self.database, is_default })
    }
}

impl Guard for Visit {
    fn known(&self, text: &str) -> Option<Arc<Statement>> {
        if self.session.needs_sql_catalog() {
            self.reader.known(text)
        } else {
            self.reader.known_parsed(text)
        }
    }

    fn read_without_catalog(&self, text: &str) -> Arc<Statement> {
        self.reader.read_without_catalog(text)
    }

    fn can_judge(&self, statement: &Statement) -> bool {
        self.session.can_judge(statement)
    }

    fn judge(&self, statement: &Arc<Statement>) -> Result<(), Refusal> {
        self.session.judge(&self.request(statement))
    }

    fn count_request(&self) -> Result<(), Refusal> {
        self.session.count_request()
    }

    fn spend(&self, rows: u64, bytes: u64) -> Result<(), Refusal> {
        if self.counts_answers { self.session.spend(rows, bytes) } else { Ok(()) }
    }

    fn connection_of(&self, process_id: i32) -> Option<CancelKey> {
        let backends = lock(&self.shared.cancellers);
        let mut found = backends.iter().filter(|(_, it)| it.is_known_as(process_id, self.session.caller()));
        found.next().filter(|_| found.next().is_none())?.0.first_chunk().copied()
    }

    fn record(&self, call: Call) {
        self.session.record_sql(&self.database, call);
    }
}
