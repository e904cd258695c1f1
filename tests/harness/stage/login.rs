//! The username and password of a credential version, and checks of whether PostgreSQL accepts them.

use crate::Postgres;
use tokio_postgres::{Client, error::SqlState};

/// The username and password of one version.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The version.
    pub version: u32,
    /// The role.
    pub username: String,
    /// Its password.
    pub password: String,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "version {} of `{}`", self.version, self.username)
    }
}

impl Login {
    /// Whether the server accepts the login. Any error other than an authentication failure fails the test.
    pub async fn works(&self, postgres: &Postgres) -> bool {
        match postgres.try_login(&self.username, &self.password).await {
            Ok(()) => true,
            Err(error) => {
                let refusal_codes =
                    [SqlState::INVALID_PASSWORD, SqlState::INVALID_AUTHORIZATION_SPECIFICATION];
                let refused = error.code().is_some_and(|code| refusal_codes.contains(code));
                assert!(refused, "{self:?} was neither accepted nor refused: {error:?}");
                false
            }
        }
    }

    /// Opens a session with this login.
    pub async fn session(&self, postgres: &Postgres) -> Client {
        let opened = postgres.client(&self.username, &self.password, "postgres").await;
        opened.unwrap_or_else(|error| panic!("{self:?} failed to log in: {error:?}"))
    }
}

/// Whether a session still responds to queries.
pub async fn is_session_alive(session: &Client) -> bool {
    session.simple_query("SELECT 1").await.is_ok()
}
