//! A PostgreSQL primary and its standby, which can swap roles.

use harness::stage::WITHIN;
use harness::{Postgres, Proxy, eventually};

pub struct Database {
    /// Revolve reaches the servers through these, and the services reach them directly.
    pub proxies: [Proxy; 2],
    pub primary: Postgres,
    pub standby: Postgres,
}

impl Database {
    pub async fn start() -> Self {
        let primary = Postgres::start().await;
        execute(&primary, include_str!("schema.sql")).await;
        // After a switchover, the old primary needs the log from before the promotion.
        execute(&primary, "ALTER SYSTEM SET wal_keep_size = '64MB'").await;
        let standby = primary.start_standby().await;
        let proxies = [Proxy::start(primary.address()).await, Proxy::start(standby.address()).await];
        Self { proxies, primary, standby }
    }

    /// Both servers, as a connection string lists them.
    pub fn hosts(&self) -> String {
        format!("{},{}", self.primary.address(), self.standby.address())
    }

    /// A planned switchover: the primary shuts down cleanly, and returns as the standby of the other server.
    pub async fn switch_over(&mut self) {
        let Self { primary, standby, .. } = self;
        eventually("the standby to be streaming", WITHIN, async || has_streaming_standby(primary).await)
            .await;
        let (host, port, user, password) =
            (standby.host(), standby.port(), standby.superuser(), standby.password());
        let source = format!("host={host} port={port} user={user} password={password}");
        execute(primary, &format!("ALTER SYSTEM SET primary_conninfo = '{source}'")).await;
        primary.stop().await;
        execute(standby, "SELECT pg_promote()").await;
        std::fs::write(primary.folder().join("data/standby.signal"), "").unwrap();
        primary.start_existing().await;
        std::mem::swap(primary, standby);
        eventually("the old primary to follow the new one", WITHIN, async || {
            has_streaming_standby(primary).await
        })
        .await;
    }

    /// Returns the number of orders that a service has written.
    pub async fn orders_of(&self, service: &str) -> u64 {
        let query = "SELECT count(*) FROM orders WHERE service = $1";
        let row = self.primary.admin().await.query_one(query, &[&service]).await.unwrap();
        row.get::<_, i64>(0).try_into().unwrap()
    }

    /// The application's users that have a password.
    pub async fn users_with_password(&self) -> Vec<String> {
        let query =
            "SELECT rolname::text FROM pg_authid WHERE rolname LIKE 'app%' AND rolpassword IS NOT NULL";
        self.primary.admin().await.query(query, &[]).await.unwrap().iter().map(|row| row.get(0)).collect()
    }
}

pub async fn execute(server: &Postgres, sql: &str) {
    server.admin().await.batch_execute(sql).await.unwrap();
}

async fn has_streaming_standby(primary: &Postgres) -> bool {
    let query = "SELECT FROM pg_stat_replication WHERE state = 'streaming'";
    !primary.admin().await.query(query, &[]).await.unwrap().is_empty()
}
