//! A server with the tables of a shop, and an admin that is not a superuser.

use std::sync::atomic::{AtomicU32, Ordering};

use harness::Postgres;
use model::{resource::permissions::LeasePermissions, time::Time};
use provider_sdk::{
    Fault, IssueSeverity, Login, Material, NodeSettings, PreflightIssue, Provider, TemporaryUser,
};
use secrecy::SecretString;
use tokio_postgres::{Client, error::SqlState};

use super::{App, test_target};

pub const PASSWORD: &str = "of a lease";
/// The name of a lease template, which happens to be the name of a role too.
pub const TEMPLATE: &str = "keeper";

const SETUP: &str = "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'administrator'; \
    GRANT pg_signal_backend, pg_read_all_stats TO revolve; \
    CREATE ROLE keeper; CREATE SCHEMA shop AUTHORIZATION keeper; CREATE SCHEMA reports AUTHORIZATION keeper; SET ROLE keeper; \
    CREATE TABLE shop.orders (id int, region text, card text); CREATE TABLE shop.items (id int); \
    CREATE TABLE shop.staff (id int); CREATE TABLE reports.daily (id serial, total int, note text); \
    INSERT INTO shop.orders VALUES (1, 'eu', 'a'), (2, 'us', 'b'), (3, 'o''\\', 'c'); RESET ROLE";

pub struct Shop {
    pub server: Postgres,
    pub standby: Option<Postgres>,
}

impl Shop {
    pub async fn open(server: Postgres) -> Self {
        let shop = Self { server, standby: None };
        shop.run(SETUP).await;
        shop
    }

    /// Runs the statements as the superuser.
    pub async fn run(&self, statements: &str) {
        self.server.admin().await.batch_execute(statements).await.unwrap();
    }

    pub async fn version(&self) -> i64 {
        query_number(
            &self.server.admin().await,
            "SELECT current_setting('server_version_num')::bigint / 10000",
        )
        .await
    }

    pub fn provider(&self) -> Box<dyn Provider> {
        let application = App(self.server.address());
        let mut subject = test_target(&self.server, &application);
        if let Some(standby) = &self.standby {
            subject.params.insert("standbys", standby.address().to_string());
        }
        let access: Material = SecretString::from("administrator").into();
        provider_sdk::target::connect(&subject.target(), Some(&access), &NodeSettings::default()).unwrap()
    }

    /// Returns the issues that prevent a login from being created.
    pub async fn blocking_issues(&self, may: &LeasePermissions) -> Vec<PreflightIssue> {
        let mut issues = self.provider().temporary_users().check_permissions(may).await.unwrap();
        issues.retain(|it| it.severity > IssueSeverity::Notice);
        issues
    }

    /// Runs the suggested fixes, and asserts that no blocking issue remains.
    pub async fn apply_fixes(&self, may: &LeasePermissions) {
        for issue in self.blocking_issues(may).await {
            self.run(issue.fix.as_deref().unwrap_or_else(|| panic!("{issue:?}"))).await;
        }
        assert_eq!(self.blocking_issues(may).await, []);
    }

    pub async fn install(&self, name: &str, may: &LeasePermissions) -> Result<String, Fault> {
        let login = Login::new(name, SecretString::from(PASSWORD));
        let (role, may) = (TEMPLATE.to_owned(), Some(may.clone()));
        let temporary = TemporaryUser { login, role, permissions: may, valid_until: Time(4_000_000_000_000) };
        self.provider().temporary_users().install_user(&temporary).await
    }

    /// Creates a login, and returns its name and an open session.
    pub async fn lease(&self, may: &LeasePermissions) -> (String, Client) {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("revolve_bg_{}_x", NEXT.fetch_add(1, Ordering::Relaxed));
        self.install(&name, may).await.unwrap();
        let session = self.server.client(&name, PASSWORD, "postgres").await.unwrap();
        (name, session)
    }

    /// Returns every grant, policy and role as text.
    pub async fn all_rights(&self) -> String {
        const QUERY: &str = "SELECT string_agg(it, ' ' ORDER BY it) FROM (SELECT relname || relacl::text FROM pg_class \
            UNION ALL SELECT attname || attacl::text FROM pg_attribute UNION ALL SELECT nspacl::text FROM pg_namespace \
            UNION ALL SELECT datacl::text FROM pg_database UNION ALL SELECT polname::text FROM pg_policy \
            UNION ALL SELECT rolname::text FROM pg_roles) AS every(it)";
        self.server.admin().await.query_one(QUERY, &[]).await.unwrap().get(0)
    }
}

pub fn lease_permissions(read: &[&str], write: &[&str]) -> LeasePermissions {
    let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    LeasePermissions { read: set(read), write: set(write), ..LeasePermissions::default() }
}

pub async fn query_number(session: &Client, query: &str) -> i64 {
    session.query_one(query, &[]).await.unwrap().get(0)
}

pub async fn assert_denied(session: &Client, statements: &[&str]) {
    for statement in statements {
        let error = session.batch_execute(statement).await.expect_err(statement);
        assert_eq!(error.code(), Some(&SqlState::INSUFFICIENT_PRIVILEGE), "{statement}: {error:?}");
    }
}
