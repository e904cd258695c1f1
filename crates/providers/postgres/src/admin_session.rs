//! A session of the admin user. It caches prepared statements, because planning a catalogue query takes up to ten times
//! as long as running it.

use std::{
    collections::BTreeMap,
    ops::Deref,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tokio_postgres::{Client, Error, Row, Statement, error::SqlState, types::ToSql};

/// Maximum number of prepared statements that one session caches.
const MAX_PREPARED_STATEMENTS: usize = 64;

#[derive(Debug)]
pub struct AdminSession {
    /// Keyed by SQL text.
    prepared: Mutex<BTreeMap<String, Statement>>,
    client: Client,
    opened: Instant,
}

impl AdminSession {
    pub fn new(client: Client) -> Self {
        Self { prepared: Mutex::default(), client, opened: Instant::now() }
    }

    pub fn age(&self) -> Duration {
        self.opened.elapsed()
    }

    pub async fn query(&self, text: &str, values: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, Error> {
        match self.client.query(&self.prepare_cached(text).await?, values).await {
            Err(error) if is_unprepared(&error) => self.client.query(text, values).await,
            outcome => outcome,
        }
    }

    pub async fn query_one(&self, text: &str, values: &[&(dyn ToSql + Sync)]) -> Result<Row, Error> {
        match self.client.query_one(&self.prepare_cached(text).await?, values).await {
            Err(error) if is_unprepared(&error) => self.client.query_one(text, values).await,
            outcome => outcome,
        }
    }

    pub async fn query_opt(&self, text: &str, values: &[&(dyn ToSql + Sync)]) -> Result<Option<Row>, Error> {
        match self.client.query_opt(&self.prepare_cached(text).await?, values).await {
            Err(error) if is_unprepared(&error) => self.client.query_opt(text, values).await,
            outcome => outcome,
        }
    }

    pub fn prepared_count(&self) -> usize {
        self.lock_prepared().len()
    }

    async fn prepare_cached(&self, text: &str) -> Result<Statement, Error> {
        let cached = self.lock_prepared().get(text).cloned();
        if let Some(statement) = cached {
            return Ok(statement);
        }
        let statement = self.client.prepare(text).await?;
        let mut prepared = self.lock_prepared();
        if prepared.len() < MAX_PREPARED_STATEMENTS {
            prepared.insert(text.to_owned(), statement.clone());
        }
        Ok(statement)
    }

    fn lock_prepared(&self) -> MutexGuard<'_, BTreeMap<String, Statement>> {
        self.prepared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Deref for AdminSession {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

/// Whether a pooler has switched to a server connection on which the statement was not prepared.
fn is_unprepared(error: &Error) -> bool {
    error.code() == Some(&SqlState::INVALID_SQL_STATEMENT_NAME)
}
