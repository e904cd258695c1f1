//! Polls PostgreSQL to record which passwords exist and to check that at least one is valid at all times.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::Postgres;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_postgres::{Client, ToStatement};

use super::{Login, ROLES, Stage};

/// The delay between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A temporary role for testing a verifier. It is dropped before any test lists the roles.
const TEMPORARY_ROLE: &str = "stand_in";
const VERIFIERS_QUERY: &str = "SELECT rolname::text, rolpassword FROM pg_authid \
    WHERE rolcanlogin AND rolpassword IS NOT NULL AND rolname LIKE 'app%'";

/// The verifiers of the application roles that may log in, by role.
type Verifiers = BTreeSet<(String, String)>;

/// Continuously polls the application roles.
#[derive(Debug)]
pub struct PasswordMonitor {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Verifiers>,
}

impl PasswordMonitor {
    /// Starts polling.
    pub async fn start(postgres: &Postgres) -> Self {
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(poll_verifiers(postgres.admin().await, stopped));
        Self { stop, task }
    }

    /// Stops polling, and asserts that some role could log in at every poll and that every observed password belongs to one of
    /// `versions`.
    ///
    /// # Panics
    ///
    /// Panics if either condition was violated.
    pub async fn stop_and_verify(self, postgres: &Postgres, versions: &[Login]) {
        drop(self.stop);
        let observed = self.task.await.unwrap_or_else(|error| panic!("the password monitor failed: {error}"));
        let admin = postgres.admin().await;
        for (role, verifier) in observed {
            let mut known = false;
            for login in versions.iter().filter(|login| login.username == role) {
                known |= verifier_matches(postgres, &admin, &verifier, &login.password).await;
            }
            assert!(known, "`{role}` had a password that matches none of {versions:?}");
        }
    }
}

async fn poll_verifiers(admin: Client, mut stopped: oneshot::Receiver<()>) -> Verifiers {
    let mut all = Verifiers::new();
    let statement = admin.prepare(VERIFIERS_QUERY).await.expect("the query is valid");
    while let Err(oneshot::error::TryRecvError::Empty) = stopped.try_recv() {
        let observed = verifiers(&admin, &statement).await;
        assert!(!observed.is_empty(), "no version can log in at this moment");
        all.extend(observed);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    all
}

async fn verifiers(admin: &Client, query: &(impl ToStatement + ?Sized)) -> Verifiers {
    let rows = admin.query(query, &[]).await.expect("the superuser should be able to read the verifiers");
    rows.iter().map(|row| (row.get(0), row.get(1))).collect()
}

/// Whether a verifier matches a password. A SCRAM verifier is not bound to its role, so it can be tested on another role.
async fn verifier_matches(postgres: &Postgres, admin: &Client, verifier: &str, password: &str) -> bool {
    let create = format!("CREATE ROLE {TEMPORARY_ROLE} LOGIN PASSWORD '{verifier}'");
    admin.batch_execute(&create).await.expect("a verifier should be accepted as a password");
    let login = Login { version: 0, username: TEMPORARY_ROLE.into(), password: password.into() };
    let works = login.works(postgres).await;
    admin
        .batch_execute(&format!("DROP ROLE {TEMPORARY_ROLE}"))
        .await
        .expect("failed to drop the temporary role");
    works
}

impl Stage {
    /// Asserts the expected server state between rotations: no role was added, the current version can log in, and no other
    /// application role can log in with a password.
    ///
    /// # Panics
    ///
    /// Panics if the server is in any other state.
    pub async fn assert_only_expected_roles_and_one_live_password(&self) {
        assert_eq!(self.postgres.roles().await, ROLES);
        let current = self.secret().await;
        assert!(current.works(&self.postgres).await, "{current:?} is current but cannot log in");
        let observed = verifiers(&self.postgres.admin().await, VERIFIERS_QUERY).await;
        let roles: Vec<&str> = observed.iter().map(|(role, _)| role.as_str()).collect();
        assert_eq!(roles, [current.username.as_str()], "roles with a live password");
    }
}
