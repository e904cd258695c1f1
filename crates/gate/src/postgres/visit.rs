//! A caller's session in one database, as the relay sees it.

use std::sync::Arc;

use super::{Shared, catalog, login, relay::Guard};
use crate::{Refusal, Request, Statement, record::Call, session::Session, sql::Reader};

/// A session in one database.
#[derive(Clone)]
pub(super) struct Visit {
    pub shared: Arc<Shared>,
    pub session: Session,
    pub database: Arc<str>,
    pub reader: Arc<Reader>,
}

impl Visit {
    pub async fn read(&self, text: &str) -> Result<Arc<Statement>, Refusal> {
        let load = || async {
            catalog(&self.shared.settings, &login(&self.session).await?, Some(&self.database)).await
        };
        self.reader.read(text, load).await
    }
}

impl Guard for Visit {
    fn known(&self, text: &str) -> Option<Arc<Statement>> {
        self.reader.known(text)
    }

    fn judge(&self, statement: &Arc<Statement>) -> Result<(), Refusal> {
        self.session.judge(&Request::Query(statement))
    }

    fn check(&self, statement: Option<&Arc<Statement>>) -> Result<(), Refusal> {
        match statement {
            Some(statement) => self.session.check(&Request::Query(statement)),
            None => self.session.count_request(),
        }
    }

    fn spend(&self, rows: u64, bytes: u64) -> Result<(), Refusal> {
        self.session.spend(rows, bytes)
    }

    fn record(&self, call: Call) {
        self.session.record(call);
    }
}
