//! The fixture of the gate tests: one node, PostgreSQL with a shop database, a gate's consumer, a credential and an agent.

use std::{fs, net::SocketAddr, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Output};

use harness::{Cluster, Postgres, eventually, gate::Gate, postgres::connect, retry_expecting_success};
use revolve_client::v1;
use serde_json::Value;
use tokio_postgres::{Client, Error};

pub use harness::stage::WITHIN;

/// The gate's consumer, which subscribes to everything.
pub const GATE: &str = "gate-1";
/// Alternates between the roles `app_a` and `app_b`, which read and write the shop. Its identity is `orders-service`.
pub const CREDENTIAL: &str = "orders-db";
/// The identity that may lease `pg-main/readonly` (template `read-shop`) through the gate, which reads the whole shop.
pub const AGENT: &str = "agent-7";
/// The contents of the file `old.password` next to each gate's configuration.
pub const OLD_PASSWORD: &str = "the-password-in-the-code";
/// The credential `single` with its schedule, for the one role `app`.
pub const SINGLE_USER: &str = "
apiVersion: revolve/v1
kind: Credential
metadata: {name: single}
spec: {identity: orders-service, target: pg-main, strategy: single-user, usernames: [app]}
---
apiVersion: revolve/v1
kind: Schedule
metadata: {name: single}
spec: {credential: single, timing: {every: 365d}}
";

/// The shop's roles and tables, which are created in the database `postgres`.
const SHOP: &str = "
    CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'the-administrator-of-the-shop';
    GRANT pg_signal_backend, pg_read_all_stats TO revolve;
    CREATE ROLE orders; CREATE ROLE readonly;
    CREATE ROLE app LOGIN IN ROLE orders; CREATE ROLE app_a LOGIN IN ROLE orders; CREATE ROLE app_b LOGIN IN ROLE orders;
    CREATE SCHEMA shop;
    CREATE TABLE shop.customers (id int PRIMARY KEY, name text, email text, country text);
    CREATE TABLE shop.orders (id serial PRIMARY KEY, customer int, item text, amount int);
    INSERT INTO shop.customers VALUES (1, 'Ann', 'ann@example.com', 'DE'), (2, 'Bob', 'bob@example.com', 'FR');
    INSERT INTO shop.orders (customer, item, amount) VALUES (1, 'tea', 3), (1, 'cups', 12), (2, 'kettle', 30);
    GRANT USAGE ON SCHEMA shop TO orders, readonly;
    GRANT SELECT ON ALL TABLES IN SCHEMA shop TO readonly;
    GRANT ALL ON ALL TABLES IN SCHEMA shop TO orders;
    GRANT ALL ON ALL SEQUENCES IN SCHEMA shop TO orders";

const RESOURCES: &str = "
apiVersion: revolve/v1
kind: Target
metadata: {name: pg-main}
spec:
  provider: postgres
  params: {host: 127.0.0.1, port: 'PORT', admin_user: revolve}
  adminPassword: {file: admin.password}
---
apiVersion: revolve/v1
kind: Identity
metadata: {name: orders-service}
spec: {owner: team-orders, purpose: takes orders, workload: orders, environment: test, reviewBy: 2099-01-01}
---
apiVersion: revolve/v1
kind: Identity
metadata: {name: agent-7}
spec: {owner: team-reports, purpose: answers questions, workload: agent, environment: test, reviewBy: 2099-01-01}
---
apiVersion: revolve/v1
kind: Credential
metadata: {name: orders-db}
spec: {identity: orders-service, target: pg-main, strategy: alternating-users, usernames: [app_a, app_b]}
---
apiVersion: revolve/v1
kind: Schedule
metadata: {name: orders-db}
spec: {credential: orders-db, timing: {every: 365d}, policy: {overlapQuiet: 1s}}
---
apiVersion: revolve/v1
kind: Consumer
metadata: {name: gate-1}
spec: {owner: team-platform, gate: true, subscription: {all: true}}
---
apiVersion: revolve/v1
kind: LeaseTemplate
metadata: {name: read-shop}
spec: {target: pg-main, role: readonly, maxTtl: 1h, identities: [agent-7], gates: [gate-1]}
";

pub struct GateEnv {
    pub cluster: Cluster,
    pub postgres: Postgres,
    /// An admin client.
    pub client: revolve_client::Client,
    /// The workload token of [`AGENT`].
    pub agent_token: String,
}

impl GateEnv {
    /// Declares all resources. The gate's consumer is declared after [`CREDENTIAL`] has its first version.
    pub async fn start() -> Self {
        Self::start_with(harness::Setup::default()).await
    }

    /// Like [`Self::start`], with custom settings for the node.
    pub async fn start_with(setup: harness::Setup) -> Self {
        let (cluster, postgres) = tokio::join!(Cluster::start_with(setup), Postgres::start());
        postgres.admin().await.batch_execute(SHOP).await.unwrap();
        let mut env = Self { client: cluster.admin(), cluster, postgres, agent_token: String::new() };
        fs::write(env.file("admin.password"), "the-administrator-of-the-shop").unwrap();
        fs::set_permissions(env.file("admin.password"), fs::Permissions::from_mode(0o600)).unwrap();
        let resources = RESOURCES.replace("PORT", &env.postgres.port().to_string());
        let (first, gate_resources) =
            resources.split_at(resources.find("apiVersion: revolve/v1\nkind: Consumer").unwrap());
        env.apply(first.trim_end_matches("---\n"));
        env.rotate().await;
        env.apply(gate_resources);
        let (gate, agent) = (env.file("gate.token"), env.file("agent.token"));
        env.run(&format!("token issue {GATE} --role consumer --consumer {GATE} --out {}", gate.display()));
        env.run(&format!("token issue {AGENT} --role workload --identity {AGENT} --out {}", agent.display()));
        fs::read_to_string(agent).unwrap().trim().clone_into(&mut env.agent_token);
        env
    }

    /// Starts a gate. `yaml` begins with `listeners:`; use `listen: 127.0.0.1:0` and [`Gate::listener_address`].
    pub async fn gate(&self, yaml: &str) -> Gate {
        let mut gate = self.unstarted_gate(yaml);
        gate.start().await;
        gate
    }

    /// Creates a gate without starting it, for tests that add files or use `--stdio`.
    pub fn unstarted_gate(&self, yaml: &str) -> Gate {
        let gate = Gate::new(&self.cluster, &self.file("gate.token"), yaml);
        gate.write("old.password", OLD_PASSWORD);
        gate
    }

    /// Connects as [`AGENT`] for a task, through a PostgreSQL listener.
    pub async fn connect_agent(&self, listener: SocketAddr, task: &str) -> Result<Client, Error> {
        connect(listener, task, &self.agent_token, "postgres").await
    }

    /// Returns a path in the cluster's directory, which holds `gate.token` and `agent.token`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.cluster.folder().join(name)
    }

    /// Declares resources. File paths in them are relative to the cluster's directory.
    pub fn apply(&self, yaml: &str) {
        let file = self.file("resources.yaml");
        fs::write(&file, yaml).unwrap();
        self.run(&format!("apply -f {}", file.display()));
    }

    /// Declares a policy.
    pub fn policy(&self, name: &str, cedar: &str) {
        let text = Value::from(cedar);
        self.apply(&format!(
            "apiVersion: revolve/v1\nkind: Policy\nmetadata: {{name: {name}}}\nspec: {{policy: {text}}}\n"
        ));
    }

    /// Runs the CLI as admin with `line` split at spaces, asserts that it succeeds, and returns its standard output.
    pub fn run(&self, line: &str) -> String {
        let Output { status, stdout, stderr } = self.cluster.cli(line.split(' '));
        let stdout = String::from_utf8(stdout).unwrap();
        assert!(status.success(), "`{line}`: {status}\n{stdout}{}", String::from_utf8_lossy(&stderr));
        stdout
    }

    /// Like [`Self::run`], with `-o json`.
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -o json"))).unwrap()
    }

    /// Rotates [`CREDENTIAL`] and waits until the old version is retired, which requires the gate to switch.
    pub async fn rotate(&self) {
        let rotation = self.trigger(CREDENTIAL).await;
        self.wait_for_stage(&rotation, "settled").await;
    }

    /// Returns the current password of [`CREDENTIAL`].
    pub fn password(&self) -> String {
        self.json(&format!("secret get {CREDENTIAL}"))["password"].as_str().unwrap().to_owned()
    }

    /// Waits until exactly `count` leases are open.
    pub async fn wait_for_open_leases(&self, count: usize) {
        eventually(format!("{count} open lease(s)"), WITHIN, async || {
            let open = self.json("lease list --open");
            if open.as_array().unwrap().len() == count { Ok(()) } else { Err(open) }
        })
        .await;
    }

    /// Starts a rotation by its schedule, and returns its id.
    pub async fn trigger(&self, schedule: &str) -> String {
        let request = || v1::TriggerScheduleRequest { name: schedule.into() };
        retry_expecting_success("a rotation", WITHIN, async || self.client.trigger_schedule(request()).await)
            .await
            .rotation
    }

    /// Waits until a rotation is in `stage`.
    pub async fn wait_for_stage(&self, id: &str, stage: &str) {
        eventually(format!("{id} to be {stage}"), WITHIN, async || {
            let response = self.client.get_rotation(v1::GetRotationRequest { id: id.into() }).await;
            let rotation = response.map_err(|error| error.to_string())?.rotation.unwrap();
            if rotation.stage == stage { Ok(()) } else { Err(format!("{rotation:?}")) }
        })
        .await;
    }
}

/// Returns the error message from PostgreSQL or from the gate.
pub fn error_message(error: &Error) -> String {
    error.as_db_error().map_or_else(|| error.to_string(), ToString::to_string)
}
