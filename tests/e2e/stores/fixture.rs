//! A node with a store named `estate`, and the servers behind it.

use std::{fs, time::Duration};

use harness::{
    Child, Postgres,
    canary::{Canary, search},
    eventually,
    openbao::{Openbao, ROOT_TOKEN},
    stage::SingleNode,
};
use provider_sdk::http::OutboundHttpClient;
use serde_json::{Value, json};

/// Every password of these tests contains it.
pub const PASSWORD: &str = "never-on-a-disk";
pub const ADOPT: &str = "adopt --from-store estate --owner team-shop --yes";
/// The policy from the guide, with one folder denied.
const POLICY: &str = r#"
path "secret/metadata/*" { capabilities = ["list"] }
path "secret/data/*" { capabilities = ["create", "read", "update"] }
path "secret/metadata/private/*" { capabilities = ["deny"] }
path "database/static-roles/*" { capabilities = ["list", "read"] }
path "database/config/*" { capabilities = ["read"] }"#;

pub struct Estate {
    pub server: Child,
    pub node: SingleNode,
}

impl Estate {
    pub async fn start() -> Self {
        let node = SingleNode::init();
        Self { server: node.start("AWS_EC2_METADATA_DISABLED=true REVOLVE_PAUSE_FILE=pause").await, node }
    }

    /// The spec can refer to `secret` as `{env: SECRET}`.
    pub fn declare(&self, kind: &str, name: &str, spec: &str, secret: &str) {
        self.node.run(&format!("SECRET='{secret}' {}", SingleNode::apply(kind, name, spec)));
    }

    /// Starts the target `pg`, whose administrative user is not a superuser. Each user's password is `PASSWORD-USER`.
    pub async fn add_postgres(&self, users: &[impl AsRef<str>]) -> Postgres {
        let postgres = Postgres::start().await;
        let mut sql = "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'administrator' IN ROLE pg_signal_backend, pg_read_all_stats;".to_owned();
        sql.extend(
            users
                .iter()
                .map(AsRef::as_ref)
                .map(|user| format!("CREATE ROLE {user} LOGIN PASSWORD '{PASSWORD}-{user}' ADMIN revolve;")),
        );
        postgres.admin().await.batch_execute(&sql).await.unwrap();
        let params = format!(
            "host: 127.0.0.1, port: {}, admin_user: revolve, manage_second_user: true, max_connections: 8",
            postgres.port()
        );
        self.declare(
            "Target",
            "pg",
            &format!("provider: postgres, params: {{{params}}}, adminPassword: {{env: SECRET}}"),
            "administrator",
        );
        postgres
    }

    pub async fn add_vault(&self) -> Vault {
        let server = Openbao::start().await;
        let spec = format!(
            "kind: vault-kv, params: {{url: '{}'}}, access: {{token: {{env: SECRET}}}}",
            server.url()
        );
        self.declare("Store", "estate", &spec, &server.token("revolve", POLICY).await);
        Vault { server, http: OutboundHttpClient::new(None, Duration::from_secs(60)).unwrap() }
    }

    /// Runs a command that must exit with `code`, and returns its rows.
    pub fn report(&self, arguments: &str, code: u8) -> Report {
        let notes = self.node.run(&format!("revolve {arguments} -o json >rows.json && code=0 || code=$?; [ $code = {code} ] || {{ cat rows.json; false; }}"));
        let rows = fs::read_to_string(self.node.path("rows.json")).unwrap();
        assert!(!rows.contains(PASSWORD) && !notes.contains(PASSWORD));
        Report { rows: serde_json::from_str(&rows).unwrap(), notes }
    }

    /// Searches the node's data and log, and the files that commands wrote.
    pub fn assert_no_password_on_disk(&self) {
        let sightings = search(&[Canary::new("password", PASSWORD)], &self.node.path("")).unwrap();
        assert!(sightings.is_empty(), "{sightings:?}");
    }
}

pub struct Report {
    pub rows: Vec<Value>,
    pub notes: String,
}

impl Report {
    /// Returns the secret's first row, which must have this status and contain `text`.
    #[track_caller]
    pub fn expect(&self, secret: &str, status: &str, text: &str) -> &Value {
        let row = self.rows.iter().find(|row| row["secret"] == secret).unwrap();
        assert!(row["status"] == status && row.to_string().contains(text), "{row:#}");
        row
    }

    pub fn count(&self, status: &str) -> usize {
        self.rows.iter().filter(|row| row["status"] == status).count()
    }
}

pub struct Vault {
    pub server: Openbao,
    http: OutboundHttpClient,
}

impl Vault {
    pub async fn put(&self, path: &str, data: Value) {
        self.call("POST", &format!("secret/data/{path}"), json!({ "data": data })).await;
    }

    pub async fn get(&self, path: &str) -> Value {
        self.call("GET", &format!("secret/data/{path}"), json!({})).await["data"]["data"].take()
    }

    pub async fn call(&self, method: &str, path: &str, body: Value) -> Value {
        let request = self.http.request(method.parse().unwrap(), &format!("{}/v1/{path}", self.server.url()));
        let reply = self.http.send(request.bearer_auth(ROOT_TOKEN).body(body.to_string())).await.unwrap();
        assert!(reply.status.is_success(), "{path}: {}", reply.readable_text());
        if reply.status == 204 { Value::Null } else { reply.json().unwrap() }
    }
}

pub fn secret_with_keys(port: u16, user: &str) -> Value {
    json!({ "DB_HOST": "127.0.0.1", "DB_PORT": port.to_string(), "DB_USER": user, "DB_PASSWORD": format!("{PASSWORD}-{user}"), "MODE": "live" })
}

pub fn secret_with_url(port: u16, user: &str) -> Value {
    json!({ "DATABASE_URL": format!("postgresql://{user}:{PASSWORD}-{user}@127.0.0.1:{port}/postgres?application_name=shop"), "MODE": "live" })
}

/// Does not log in as `user`, because that would count as use and extend the overlap.
pub async fn wait_until_disabled(postgres: &Postgres, user: &str, within: Duration) {
    let admin = postgres.admin().await;
    let query = "SELECT NOT rolcanlogin OR rolpassword IS NULL FROM pg_authid WHERE rolname = $1";
    eventually("the old login to end", within, async || {
        admin.query_one(query, &[&user]).await.unwrap().get::<_, bool>(0)
    })
    .await;
}

/// Logs in like an application that knows only the secret's original keys. Returns the user.
pub async fn log_in(secret: &Value) -> Result<String, tokio_postgres::Error> {
    assert_eq!(secret["MODE"], "live");
    let text = |key: &str| secret[key].as_str().unwrap();
    let mut config = tokio_postgres::Config::new();
    if let Some(url) = secret["DATABASE_URL"].as_str() {
        config = url.parse()?;
        assert_eq!(config.get_application_name(), Some("shop"));
    } else {
        config.host(text("DB_HOST")).port(text("DB_PORT").parse().unwrap()).dbname("postgres");
        config.user(text("DB_USER")).password(text("DB_PASSWORD"));
    }
    config.connect(tokio_postgres::NoTls).await.map(|_| config.get_user().unwrap().to_owned())
}
