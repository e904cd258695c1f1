//! A caller's session in one database, as the relay sees it.

use std::sync::Arc;

use super::{Shared, database_of, relay::Guard};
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
    is_default_database: bool,
    pub reader: Arc<Reader>,
}

impl Visit {
    pub fn new(shared: &Arc<Shared>, session: Session, database: Arc<str>, login: &Login) -> Self {
        let (reader, is_default_database) = (shared.reader(&database), *database == *database_of(login));
        Self { shared: Arc::clone(shared), session, database, is_default_database, reader }
    }

    /// Reads a text for a verdict. It loads a catalog only if a policy on `query` applies to the caller.
    pub async fn read(&self, text: &str) -> Result<Arc<Statement>, Refusal> {
        let Self { shared, session, database, reader, .. } = self;
        if !session.needs_sql_catalog() {
            return reader.parse(text).await;
        }
        reader.read(text, |query| shared.catalogs.load(&shared.settings, session, database, query)).await
    }

    fn request<'a>(&'a self, statement: &'a Arc<Statement>) -> Request<'a> {
        Request::Query(statement, Database { name: &self.database, is_default: self.is_default_database })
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

    fn judge(&self, statement: &Arc<Statement>) -> Result<(), Refusal> {
        self.session.judge(&self.request(statement))
    }

    fn check(&self, statement: Option<&Arc<Statement>>) -> Result<(), Refusal> {
        match statement {
            Some(statement) => self.session.check(&self.request(statement)),
            None => self.session.count_request(),
        }
    }

    fn spend(&self, rows: u64, bytes: u64) -> Result<(), Refusal> {
        self.session.spend(rows, bytes)
    }

    fn record(&self, call: Call) {
        self.session.record_sql(&self.database, call);
    }
}
