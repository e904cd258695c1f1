//! Tests against PostgreSQL with alternating users.

mod cancelled;
mod may;
mod pooler;
mod shop;
mod sweep;
mod used;

use std::net::SocketAddr;

use async_trait::async_trait;
use harness::{PgBouncer, Postgres, port, postgres::connect};
use model::resource::credential::Strategy;
use provider_conformance::{ApplicationSession, BoxError, ServerOutage, TestApplication};
use provider_sdk::{Login, NodeSettings};
use tokio::sync::Mutex;
use tokio_postgres::Client;

use super::exam::{TestTarget, assert_covered};

const SETUP: &str = "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'administrator'; \
    GRANT pg_signal_backend, pg_read_all_stats TO revolve; \
    CREATE ROLE orders; CREATE ROLE orders_a LOGIN IN ROLE orders; CREATE ROLE orders_b LOGIN IN ROLE orders; \
    GRANT orders, orders_a, orders_b TO revolve WITH ADMIN OPTION";

/// An application that connects to the given address.
struct App(SocketAddr);
struct OpenSession(Client);

#[async_trait]
impl TestApplication for App {
    async fn open(&self, login: &Login) -> Result<Box<dyn ApplicationSession>, BoxError> {
        let client = connect(self.0, &login.principal, login.password(), "postgres").await;
        let client = client.map_err(|error| error.to_string())?;
        // A pooler assigns a server connection at the first query. Until then there is no session to terminate.
        client.batch_execute("SELECT 1").await.map_err(|error| error.to_string())?;
        Ok(Box::new(OpenSession(client)))
    }
}

#[async_trait]
impl ApplicationSession for OpenSession {
    async fn is_alive(&mut self) -> bool {
        self.0.batch_execute("SELECT 1").await.is_ok()
    }
}

fn test_target<'a>(server: &Postgres, application: &'a dyn TestApplication) -> TestTarget<'a> {
    TestTarget {
        kind: "postgres",
        params: [
            ("host", server.host().to_owned()),
            ("port", server.port().to_string()),
            ("admin_user", "revolve".to_owned()),
        ]
        .into(),
        password: Some("administrator"),
        strategy: Strategy::AlternatingUsers { usernames: ["orders_a".into(), "orders_b".into()] },
        role: Some("orders"),
        application: Some(application),
        node: NodeSettings::default(),
        outage: None,
    }
}

#[tokio::test]
async fn postgres_passes_the_conformance_suite() {
    let server = Postgres::start().await;
    server.admin().await.batch_execute(SETUP).await.unwrap();
    let reports = test_target(&server, &App(server.address())).run_suite().await;
    assert_covered("postgres", "PostgreSQL 13, 15, 17, 18", &reports);
}

/// The suite stops and restarts a standby. Applications connect through a pooler that looks up passwords on the server.
pub async fn with_a_standby_and_a_pooler() {
    let server = Postgres::start().await;
    server.admin().await.batch_execute(SETUP).await.unwrap();
    let (standby, pooler) = tokio::join!(server.start_standby(), PgBouncer::start(&server));
    let application = App(port::loopback(pooler.port()));
    let mut subject = test_target(&server, &application);
    subject.params.insert("standbys", standby.address().to_string());
    subject.params.insert("consumer_port", pooler.port().to_string());
    let standby = Standby(Mutex::new(standby));
    subject.outage = Some(&standby);
    subject.run_suite().await;
}

struct Standby(Mutex<Postgres>);

#[async_trait(?Send)]
impl ServerOutage for Standby {
    async fn begin(&self) -> Result<(), BoxError> {
        self.0.lock().await.stop().await;
        Ok(())
    }

    async fn end(&self) -> Result<(), BoxError> {
        self.0.lock().await.start_existing().await;
        Ok(())
    }
}
