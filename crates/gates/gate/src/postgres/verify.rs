//! Tries a credential's login at the databases that callers use, before the gate relies on it.

use std::{path::Path, sync::Arc};

use futures::{StreamExt as _, stream};

use super::{
    PostgresSettings,
    databases::{DatabaseDestination, LoadDatabasesError, UsedDatabases},
    default_database, failover,
    upstream::{ScramKeyCache, UpstreamError},
};
use crate::session::{ListenerConfig, UpstreamLogin, VerifyLoginError};

/// Test connections that one listener opens at the same time.
const PARALLEL_LOGINS: usize = 2;

/// Verifies logins for the PostgreSQL listeners that have a credential.
pub struct LoginVerifier(Vec<ListenerVerifier>);

/// A listener, and the databases at which a login has worked for it.
pub struct VerifiedListener {
    pub listener: String,
    pub databases: Vec<String>,
}

struct ListenerVerifier {
    listener: ListenerConfig,
    settings: PostgresSettings,
    databases: Arc<UsedDatabases>,
    scram_keys: ScramKeyCache,
}

impl LoginVerifier {
    /// Reads the callers' databases from the state directory.
    pub(crate) fn for_listeners<'a>(
        listeners: impl Iterator<Item = (&'a ListenerConfig, &'a PostgresSettings)>,
        state_dir: &Path,
    ) -> Result<Self, LoadDatabasesError> {
        let mut verifiers = Vec::new();
        for (listener, settings) in listeners {
            if listener.credential().is_some() {
                verifiers.push(ListenerVerifier {
                    listener: listener.clone(),
                    settings: settings.clone(),
                    databases: Arc::new(UsedDatabases::load(state_dir, &listener.name)?),
                    scram_keys: ScramKeyCache::default(),
                });
            }
        }
        Ok(Self(verifiers))
    }

    /// Logs in for each listener of the credential: to the databases that its callers use, or to the login's own
    /// database if there have been no callers yet.
    ///
    /// # Errors
    ///
    /// If the login fails at any database. The error names the first one.
    pub async fn verify(
        &self,
        credential: &str,
        login: &UpstreamLogin,
    ) -> Result<Vec<VerifiedListener>, VerifyLoginError> {
        let (mut verified, mut problems) = (Vec::new(), Vec::new());
        for verifier in &self.0 {
            if verifier.listener.credential() == Some(credential) {
                let databases = verifier.verify(login, &mut problems).await;
                verified.push(VerifiedListener { listener: verifier.listener.name.clone(), databases });
            }
        }
        let works_elsewhere = verified.iter().any(|listener| !listener.databases.is_empty());
        match problems.into_iter().next() {
            Some(message) => Err(VerifyLoginError { message, works_elsewhere }),
            None => Ok(verified),
        }
    }

    /// The credentials of the listeners that know no database of their callers.
    pub(crate) fn credentials_without_databases(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|it| it.databases.all().is_empty()).filter_map(|it| it.listener.credential())
    }

    pub(crate) fn databases_of(&self, listener: &str) -> Option<Arc<UsedDatabases>> {
        self.0
            .iter()
            .find(|verifier| verifier.listener.name == listener)
            .map(|verifier| Arc::clone(&verifier.databases))
    }
}

impl ListenerVerifier {
    /// Returns the databases where the login works, and adds a problem for each of the others.
    async fn verify(&self, login: &UpstreamLogin, problems: &mut Vec<String>) -> Vec<String> {
        let attempts = self.databases.all().into_iter().map(|destination| self.log_in(login, destination));
        let attempts: Vec<_> = attempts.collect();
        let mut outcomes: Vec<_> = stream::iter(attempts).buffered(PARALLEL_LOGINS).collect().await;
        outcomes.retain(|(destination, outcome)| {
            let is_dropped = outcome.as_ref().is_err_and(UpstreamError::is_unknown_database);
            if is_dropped {
                self.databases.forget(destination);
            }
            !is_dropped
        });
        if outcomes.is_empty() {
            let default_destination =
                DatabaseDestination { database: default_database(login).to_owned(), replication: None };
            outcomes.push(self.log_in(login, default_destination).await);
        }
        let mut working = Vec::new();
        for (DatabaseDestination { database, replication }, outcome) in outcomes {
            let purpose = if replication.is_some() { " (replication)" } else { "" };
            match outcome {
                Ok(()) => working.push(format!("{}{purpose}", database.escape_debug())),
                Err(error) => {
                    let (user, database) = (login.username(), database.escape_debug());
                    problems
                        .push(format!("`{user}` cannot log in to database `{database}`{purpose}: {error}"));
                }
            }
        }
        working
    }

    async fn log_in(
        &self,
        login: &UpstreamLogin,
        destination: DatabaseDestination,
    ) -> (DatabaseDestination, Result<(), UpstreamError>) {
        let mut parameters = vec![("application_name".to_owned(), "revolve gate".to_owned())];
        parameters.extend(destination.replication.clone().map(|mode| ("replication".to_owned(), mode)));
        let attempt = async {
            let (listener, database) = (Some(&self.listener), &destination.database);
            let mut upstream = failover::connect_to_primary(
                &self.settings,
                &self.scram_keys,
                listener,
                login,
                database,
                &parameters,
            )
            .await?;
            // A pooler may accept a login without trying it at the server. Replication connections take SHOW too.
            upstream.query_value("SHOW server_version").await?;
            upstream.close_and_wait().await;
            Ok(())
        };
        let outcome = Box::pin(attempt).await;
        (destination, outcome)
    }
}
