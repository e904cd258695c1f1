//! Two users at PostgreSQL. The second place is a standby.

use harness::{Postgres, Proxy, stage::SingleNode, surroundings};

use super::site::{Mishap, SecretKind, declare, set_unreachable};

pub const ROLES: &str = "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'admin-of-the-test'; \
    GRANT pg_signal_backend, pg_read_all_stats TO revolve; \
    CREATE ROLE app_a LOGIN ADMIN revolve; CREATE ROLE app_b LOGIN ADMIN revolve";

pub struct DatabaseLogin {
    primary: Postgres,
    standby: Postgres,
    proxy: Proxy,
}

impl SecretKind for DatabaseLogin {
    const FILES: &[(&str, &str, Option<&str>)] =
        &[("shop", "value", Some("user={{username}} password={{password}}"))];

    async fn start(node: &SingleNode) -> Self {
        let primary = Postgres::start().await;
        primary.admin().await.batch_execute(ROLES).await.unwrap();
        let (standby, proxy) = (primary.start_standby().await, Proxy::start(primary.address()).await);
        node.run("printf admin-of-the-test >admin.password");
        let target = format!(
            "provider: postgres, adminPassword: {{file: admin.password}}, \
             params: {{host: 127.0.0.1, port: {}, admin_user: revolve, standbys: '{}'}}",
            proxy.port(),
            standby.address()
        );
        declare(node, "shop", &target, "strategy: alternating-users, usernames: [app_a, app_b]");
        Self { primary, standby, proxy }
    }

    fn use_value(&self, application: &str) -> String {
        log_in(&self.primary, application)
    }

    fn use_copy(&self) -> String {
        format!("{} || {}", log_in(&self.primary, "copy"), log_in(&self.standby, "copy"))
    }

    async fn set_mishap(&mut self, _: &SingleNode, mishap: Mishap, is_on: bool) -> String {
        match mishap {
            Mishap::PlaceDown if is_on => self.standby.stop().await,
            Mishap::PlaceDown => self.standby.start_existing().await,
            Mishap::PlaceRejects => {
                let statement =
                    if is_on { "SELECT pg_wal_replay_pause()" } else { "SELECT pg_wal_replay_resume()" };
                self.standby.admin().await.batch_execute(statement).await.unwrap();
            }
            Mishap::IssuerFails | Mishap::ConsumerDead => return set_unreachable(&self.proxy, is_on),
        }
        self.standby.address().to_string()
    }
}

pub fn log_in(server: &Postgres, file: &str) -> String {
    let psql = surroundings::postgres_bin().join("psql");
    format!(
        r#"{} "host=127.0.0.1 port={} dbname=postgres $(cat {file}.value)" -wc 'SELECT 1'"#,
        psql.display(),
        server.port()
    )
}
