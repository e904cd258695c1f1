//! The usual setup: a cluster with the chart in the namespace `revolve`, and PostgreSQL as the target `pg-main`.

use std::io::Write;

use harness::kube_cluster::{APP_IMAGE, KubeCluster, expect_success, wait_for};
use harness::surroundings;
use serde_json::Value;
use tempfile::NamedTempFile;

// These match fixture/database.yaml.
pub const DATABASE_HOST: &str = "postgres.database.svc.cluster.local";
pub const DATABASE_NAME: &str = "shop";
pub const ADMIN_USER: &str = "revolve";
pub const ADMIN_PASSWORD: &str = "the-admin-of-the-shop";
const SUPERUSER_PASSWORD: &str = "the-superuser";

pub struct Fixture {
    pub cluster: KubeCluster,
    /// The environment of the admin's `revolve` commands, as `NAME=VALUE`.
    admin_variables: Vec<String>,
}

impl Fixture {
    pub async fn start() -> Self {
        Self::with_values("").await
    }

    /// Installs the chart with further values in YAML, and declares the target `pg-main` and the identity `orders`.
    pub async fn with_values(values: &str) -> Self {
        let mut fixture = Self::without_revolve().await;
        let install = "install revolve deploy/helm/revolve -n revolve --create-namespace --set trial=true --wait --values -";
        expect_success(fixture.cluster.run("helm", &Vec::from_iter(install.split(' ')), values).await);
        fixture.sign_in().await;
        fixture.declare_target().await;
        fixture
    }

    /// Starts only the cluster and PostgreSQL.
    pub async fn without_revolve() -> Self {
        let fixture = Self { cluster: KubeCluster::start().await, admin_variables: Vec::new() };
        fixture.cluster.apply(include_str!("fixture/database.yaml")).await;
        let url = database_url(ADMIN_USER, ADMIN_PASSWORD);
        wait_for("PostgreSQL", async || fixture.psql(&url, "SELECT 1").await).await;
        fixture
    }

    /// Runs statements as the superuser, and returns their rows without headers.
    pub async fn sql(&self, statements: &str) -> String {
        let url = database_url("postgres", SUPERUSER_PASSWORD);
        expect_success(self.psql(&url, statements).await).trim_end().to_owned()
    }

    /// Whether PostgreSQL accepts or refuses the login. Any other outcome fails the test.
    pub async fn can_log_in(&self, url: &str) -> bool {
        let Err(error) = self.psql(url, "SELECT 1").await else { return true };
        let refusals = ["password authentication failed", "is not permitted to log in"];
        assert!(refusals.iter().any(|refusal| error.contains(refusal)), "{error}");
        false
    }

    /// Runs the command line as the admin.
    pub async fn revolve(&self, args: &[&str]) -> String {
        expect_success(self.try_revolve(args).await)
    }

    pub async fn try_revolve(&self, args: &[&str]) -> Result<String, String> {
        let binary = surroundings::revolve_bin();
        let variables = Vec::from_iter(self.admin_variables.iter().map(String::as_str));
        self.cluster.run("env", &[&variables[..], &[binary.to_str().unwrap()], args].concat(), "").await
    }

    pub async fn revolve_json(&self, args: &[&str]) -> Value {
        let output = self.revolve(&[args, &["--output", "json"]].concat()).await;
        serde_json::from_str(&output).unwrap_or_else(|error| panic!("{error}: {output}"))
    }

    pub async fn revolve_apply(&self, yaml: &str) {
        self.revolve(&["apply", "-f", &self.write_private_file(yaml)]).await;
    }

    /// Creates the roles `NAME_a` and `NAME_b`, with underscores for hyphens, and returns their names.
    pub async fn create_users(&self, name: &str) -> [String; 2] {
        let group = name.replace('-', "_");
        let users = [format!("{group}_a"), format!("{group}_b")];
        let mut statements = format!("CREATE ROLE {group} ADMIN {ADMIN_USER};");
        for user in &users {
            statements += &format!("CREATE ROLE {user} LOGIN IN ROLE {group} ADMIN {ADMIN_USER};");
            statements += &format!("ALTER ROLE {user} SET role = {group};");
        }
        self.sql(&statements).await;
        users
    }

    /// Declares a credential with [two alternating users](Self::create_users) and a schedule, and creates its first version.
    pub async fn declare_credential(&self, name: &str) {
        let users = self.create_users(name).await.join(", ");
        self.revolve_apply(&format!(
            "apiVersion: revolve/v1
kind: Credential
metadata: {{name: {name}}}
spec: {{identity: orders, target: pg-main, strategy: alternating-users, usernames: [{users}]}}
---
apiVersion: revolve/v1
kind: Schedule
metadata: {{name: {name}}}
spec: {{credential: {name}, timing: {{every: 365d}}, policy: {{overlapQuiet: 2s}}}}
"
        ))
        .await;
        self.revolve(&["rotate", name]).await;
    }

    async fn sign_in(&mut self) {
        let token =
            expect_success(self.cluster.secret_value("revolve", "revolve-bootstrap", "admin.token").await);
        let ca = self
            .cluster
            .kubectl(&["-n", "revolve", "get", "configmap/revolve-ca", "-o", r"jsonpath={.data.ca\.pem}"])
            .await;
        self.admin_variables = vec![
            "REVOLVE_ADDR=https://revolve-client.revolve.svc:7800".to_owned(),
            format!("REVOLVE_TOKEN_FILE={}", self.write_private_file(&token)),
            format!("REVOLVE_CACERT={}", self.write_private_file(&ca)),
        ];
        wait_for("Revolve", async || self.try_revolve(&["cluster", "status"]).await).await;
    }

    async fn declare_target(&self) {
        let password_file = self.write_private_file(ADMIN_PASSWORD);
        self.revolve_apply(&format!(
            "apiVersion: revolve/v1
kind: Identity
metadata: {{name: orders}}
spec: {{owner: team-orders, purpose: takes orders, workload: orders, environment: test, reviewBy: 2099-01-01}}
---
apiVersion: revolve/v1
kind: Target
metadata: {{name: pg-main}}
spec:
  provider: postgres
  params: {{host: {DATABASE_HOST}, database: {DATABASE_NAME}, admin_user: {ADMIN_USER}, tls: disable}}
  adminPassword: {{file: {password_file}}}
"
        ))
        .await;
    }

    async fn psql(&self, url: &str, statements: &str) -> Result<String, String> {
        let psql = surroundings::postgres_bin().join("psql");
        self.cluster.run(psql, &["-AtqXw", "--set", "ON_ERROR_STOP=1", url], statements).await
    }

    /// Returns the path of the file, which is removed with the cluster.
    fn write_private_file(&self, content: &str) -> String {
        let (mut file, path) = NamedTempFile::new_in(self.cluster.directory()).unwrap().keep().unwrap();
        file.write_all(content.as_bytes()).unwrap();
        path.display().to_string()
    }
}

pub fn database_url(user: &str, password: &str) -> String {
    format!("postgres://{user}:{password}@{DATABASE_HOST}/{DATABASE_NAME}?connect_timeout=30")
}

/// A Deployment of the test application that takes its environment from `secret`, and its Service.
pub fn app_manifest(namespace: &str, name: &str, secret: &str, replicas: usize) -> String {
    include_str!("fixture/app.yaml")
        .replace("$NAMESPACE", namespace)
        .replace("$NAME", name)
        .replace("$SECRET", secret)
        .replace("$REPLICAS", &replicas.to_string())
        .replace("$IMAGE", APP_IMAGE)
}
