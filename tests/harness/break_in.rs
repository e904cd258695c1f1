//! Servers with many logins, for the tests and the benchmark of a break-in. Whether a leaked password still works is asked at
//! the server.
#![expect(clippy::missing_panics_doc, reason = "every method panics if its server refuses a statement")]

use revolve_client::v1;

use crate::{MySql, Postgres, Redis, mysql, redis};

/// The password of the user `revolve`, which administers each server.
pub const ADMIN_PASSWORD: &str = "the-administrator";
/// The password with which every login starts.
pub const FIRST_PASSWORD: &str = "the-first-password-of-all";
const ACCEPTED: &str = "the server accepts it";

/// A server, and a superuser's session at it.
pub enum LoginServer {
    Postgres(Postgres, tokio_postgres::Client),
    MySql(MySql, mysql::Client),
    /// With the commands that try the leaked logins. Listing the users would keep the server busy.
    Redis(Redis, redis::Connection, Vec<String>),
}

impl LoginServer {
    pub async fn postgres(server: Postgres) -> Self {
        let session = server.admin().await;
        let setup = format!(
            "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD '{ADMIN_PASSWORD}'; CREATE ROLE model PASSWORD '{FIRST_PASSWORD}'; \
             CREATE ROLE readonly; GRANT pg_signal_backend, pg_read_all_stats TO revolve; \
             GRANT readonly TO revolve WITH ADMIN OPTION; CREATE TABLE leaked (rolname name, rolpassword text)"
        );
        session.batch_execute(&setup).await.expect(ACCEPTED);
        Self::Postgres(server, session)
    }

    pub async fn mysql(server: MySql) -> Self {
        let setup = format!(
            "CREATE USER revolve@'%' IDENTIFIED BY '{ADMIN_PASSWORD}'; GRANT ALL ON *.* TO revolve@'%' WITH GRANT OPTION; CREATE DATABASE judge; \
             CREATE TABLE judge.leaked (name VARBINARY(64), secret VARBINARY(255))"
        );
        server.run(&setup).await;
        let session = server.open("revolve", ADMIN_PASSWORD).await.expect(ACCEPTED);
        Self::MySql(server, session)
    }

    pub async fn redis() -> Self {
        let server = Redis::start("superuser").await;
        let mut session = server.open("default", "superuser").await.expect(ACCEPTED);
        session
            .command(&format!("ACL SETUSER revolve on >{ADMIN_PASSWORD} ~* &* +@all"))
            .await
            .expect(ACCEPTED);
        Self::Redis(server, session, Vec::new())
    }

    #[must_use]
    pub fn target(&self, name: &str) -> v1::Resource {
        let (provider, port) = match self {
            Self::Postgres(server, _) => ("postgres", server.port()),
            Self::MySql(server, _) => ("mysql", server.port()),
            Self::Redis(server, ..) => ("redis", server.port()),
        };
        let params = [
            ("host", "127.0.0.1".to_owned()),
            ("port", port.to_string()),
            ("admin_user", "revolve".to_owned()),
        ];
        v1::Target {
            name: name.into(),
            provider: provider.into(),
            params: params.map(|(name, value)| (name.to_owned(), value)).into(),
            admin_password: ADMIN_PASSWORD.into(),
            ..Default::default()
        }
        .into()
    }

    /// Runs SQL, or one Redis command.
    pub async fn run(&mut self, statements: &str) {
        match self {
            Self::Postgres(_, session) => session.batch_execute(statements).await.expect(ACCEPTED),
            Self::MySql(_, session) => drop(session.query(statements).await.expect(ACCEPTED)),
            Self::Redis(_, session, _) => drop(session.command(statements).await.expect(ACCEPTED)),
        }
    }

    /// Creates users that log in with [`FIRST_PASSWORD`].
    pub async fn create(&mut self, users: &[String]) {
        let statement = match self {
            // Hashing the password for each role would take longer than all else.
            Self::Postgres(..) => format!(
                "DO $$ DECLARE name text; secret text := (SELECT rolpassword FROM pg_authid WHERE rolname = 'model'); BEGIN \
                 FOREACH name IN ARRAY ARRAY[{}] LOOP EXECUTE format('CREATE ROLE %I LOGIN PASSWORD %L', name, secret); END LOOP; END $$",
                join(users, |user| format!("'{user}'"))
            ),
            Self::MySql(..) => format!(
                "CREATE USER {}",
                join(users, |user| format!("{user} IDENTIFIED BY '{FIRST_PASSWORD}'"))
            ),
            Self::Redis(..) => {
                for user in users {
                    self.run(&format!("ACL SETUSER {user} on >{FIRST_PASSWORD} ~* +@read +ping")).await;
                }
                return;
            }
        };
        self.run(&statement).await;
    }

    pub async fn remove(&mut self, users: &[String]) {
        let statement = match self {
            Self::Postgres(..) | Self::MySql(..) => format!("DROP USER {}", users.join(", ")),
            Self::Redis(..) => format!("ACL DELUSER {}", users.join(" ")),
        };
        self.run(&statement).await;
    }

    /// Disables a user, removes its password and closes its sessions, as a person's script would.
    pub async fn end_by_hand(&mut self, user: &str) {
        let statements = match self {
            Self::Postgres(..) => vec![
                format!("ALTER ROLE {user} NOLOGIN PASSWORD NULL"),
                format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{user}'"),
            ],
            Self::MySql(..) => vec![format!(
                "ALTER USER {user} IDENTIFIED VIA mysql_native_password USING 'invalid' ACCOUNT LOCK; KILL USER {user}"
            )],
            Self::Redis(..) => {
                vec![format!("ACL SETUSER {user} off resetpass"), format!("CLIENT KILL USER {user}")]
            }
        };
        for statement in statements {
            self.run(&statement).await;
        }
    }

    /// Takes the current passwords of these users as the leaked ones. At Redis, they must still be the first ones.
    pub async fn leak(&mut self, users: &[String]) {
        let names = join(users, |user| format!("'{user}'"));
        let statements = match self {
            Self::Postgres(..) => format!(
                "TRUNCATE leaked; INSERT INTO leaked SELECT rolname, rolpassword FROM pg_authid WHERE rolname IN ({names}); \
                 ANALYZE leaked"
            ),
            Self::MySql(..) => format!(
                "TRUNCATE judge.leaked; \
                 INSERT INTO judge.leaked SELECT User, authentication_string FROM mysql.user WHERE User IN ({names})"
            ),
            Self::Redis(_, _, logins) => {
                *logins = users.iter().map(|user| format!("AUTH {user} {FIRST_PASSWORD}")).collect();
                return;
            }
        };
        self.run(&statements).await;
    }

    /// How many users still have their leaked password.
    pub async fn count_working(&mut self) -> usize {
        match self {
            Self::Postgres(_, session) => {
                const QUERY: &str = "SELECT count(*) FROM leaked JOIN pg_authid USING (rolname, rolpassword)";
                let count: i64 = session.query_one(QUERY, &[]).await.expect(ACCEPTED).get(0);
                count.try_into().expect("a count is not negative")
            }
            Self::MySql(_, session) => {
                const QUERY: &str = "SELECT count(*) FROM mysql.user WHERE (BINARY User, BINARY authentication_string) IN \
                    (SELECT name, secret FROM judge.leaked)";
                session.query(QUERY).await.expect(ACCEPTED).parse().expect("a count is a number")
            }
            Self::Redis(server, _, logins) => {
                let mut session = server.open("default", "superuser").await.expect(ACCEPTED);
                session.count_successes(logins).await.expect(ACCEPTED)
            }
        }
    }
}

/// The credential of a user that [`LoginServer::create`] has created, under the user's name. Its identity is `apps`.
#[must_use]
pub fn adopted_credential(user: &str, target: &str) -> v1::Resource {
    v1::Credential {
        name: user.into(),
        identity: "apps".into(),
        target: target.into(),
        strategy: "single-user".into(),
        usernames: vec![user.into()],
        adopt_password: FIRST_PASSWORD.into(),
        ..Default::default()
    }
    .into()
}

/// Returns the names `PREFIX0`, `PREFIX1` and so on.
#[must_use]
pub fn user_names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|index| format!("{prefix}{index}")).collect()
}

fn join(users: &[String], each: impl Fn(&String) -> String) -> String {
    users.iter().map(each).collect::<Vec<_>>().join(", ")
}
