//! The processes of the application: two pools, each with its agent, and replicas under `revolve exec`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::cluster::revolve_at;
use harness::stage::{CREDENTIAL, WITHIN};
use harness::{Child, Cluster, eventually, port, surroundings};
use secrecy::ExposeSecret as _;
use serde_json::json;
use tempfile::TempDir;

use super::traffic::{Backends, Service, get};

const REPLICAS: usize = 3;
const JDBC_JARS: &str = "REVOLVE_TEST_JDBC_JARS";
const PSYCOPG_PYTHON: &str = "REVOLVE_TEST_PSYCOPG_PYTHON";

pub struct Fleet {
    pub pools: BTreeMap<Service, Pool>,
    pub replicas: Vec<Replica>,
    /// Dropped after the processes.
    pub launcher: Launcher,
}

pub struct Pool {
    pub agent: Child,
    process: Child,
    pub port: u16,
}

pub struct Replica {
    pub name: String,
    pub exec: Child,
    pub port: u16,
}

/// Starts the processes, in a directory with their tokens, files and logs.
pub struct Launcher {
    directory: TempDir,
    cluster_addresses: String,
    database_hosts: String,
    /// The binary of the agents and of `exec`, if it is not the one under test.
    agent: Option<PathBuf>,
}

/// Returns the path of a file in the `services` directory.
pub fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/no_outage/services").join(name)
}

/// Compiles the Java service, and returns the directory of its classes.
pub fn compile_java() -> TempDir {
    let classes = tempfile::tempdir().unwrap();
    let mut javac = Command::new(surroundings::server("javac"));
    javac.args(["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror", "-cp"]);
    javac.arg(tool_path(JDBC_JARS).join("*")).arg("-d").arg(classes.path()).arg(source("Orders.java"));
    let output = javac.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    classes
}

impl Fleet {
    /// Returns once every instance is serving.
    pub async fn start(
        cluster: &Cluster,
        database_hosts: String,
        java_classes: &Path,
        agent: Option<PathBuf>,
    ) -> Self {
        let launcher = Launcher::new(cluster, database_hosts, agent).await;
        let (psycopg, jdbc, replicas) = tokio::join!(
            launcher.start_pool(Service::Psycopg, launcher.psycopg_pool()),
            launcher.start_pool(Service::Jdbc, launcher.jdbc_pool(java_classes)),
            futures::future::join_all(
                (1..=REPLICAS).map(|it| launcher.start_replica(format!("replica-{it}")))
            ),
        );
        Self { pools: [(Service::Psycopg, psycopg), (Service::Jdbc, jdbc)].into(), replicas, launcher }
    }

    pub fn backends(&self) -> Backends {
        let pools = self.pools.iter().map(|(service, pool)| (pool.port, *service));
        pools.chain(self.replicas.iter().map(|replica| (replica.port, Service::Replicas))).collect()
    }

    pub fn agent(&mut self, service: Service) -> &mut Child {
        &mut self.pools.get_mut(&service).unwrap().agent
    }

    /// Asserts the invariant: nothing has failed so far, and no process has exited on its own.
    pub fn assert_no_outage(&mut self) {
        let failures = fs::read_to_string(self.launcher.failures()).unwrap();
        assert!(failures.is_empty(), "the application had an outage:\n{failures}");
        let pools = self.pools.values_mut().flat_map(|pool| [&mut pool.agent, &mut pool.process]);
        for process in pools.chain(self.replicas.iter_mut().map(|replica| &mut replica.exec)) {
            assert_eq!(process.exit_status(), None, "a process has exited:\n{}", process.tail());
        }
    }
}

impl Launcher {
    async fn new(cluster: &Cluster, database_hosts: String, agent: Option<PathBuf>) -> Self {
        let addresses = cluster.ids().into_iter().map(|id| format!("http://{}", cluster.client_address(id)));
        let cluster_addresses = addresses.collect::<Vec<_>>().join(",");
        let launcher =
            Self { directory: tempfile::tempdir().unwrap(), cluster_addresses, database_hosts, agent };
        fs::write(launcher.failures(), "").unwrap();
        for service in Service::ALL {
            let token = cluster.consumer_token(service.name()).await;
            write_private(&launcher.token_file(service), token.expose_secret());
        }
        launcher
    }

    /// The file with a line for each failed login, query or request.
    pub fn failures(&self) -> PathBuf {
        self.directory.path().join("failures")
    }

    pub fn token_file(&self, service: Service) -> PathBuf {
        self.directory.path().join(format!("{}.token", service.name()))
    }

    /// Returns once the replica is serving. Like a new pod, it has a new address even if it reuses a name.
    pub async fn start_replica(&self, name: String) -> Replica {
        let (service, port) = (Service::Replicas, port::free());
        let mut command = self.revolve(service, "exec");
        command.args(["--credential", CREDENTIAL, "--consumer", service.name(), "--instance", &name]);
        command.args(["--env", "PGUSER=username", "--env", "PGPASSWORD=password"]);
        command.arg("--check").arg(source("is-ready.sh")).arg("--").arg(source("start.sh"));
        command.env("PYTHON", tool_path(PSYCOPG_PYTHON)).env("DATABASE_URL", self.libpq_url());
        let mut exec = self.spawn(&name, service, port, command);
        wait_until_serving(&mut exec, port).await;
        Replica { name, exec, port }
    }

    pub fn start_agent(&self, service: Service, port: u16) -> Child {
        let (name, directory) = (service.name(), self.directory.path());
        let path = self.login_file(service);
        let credential = if service == Service::Psycopg {
            json!({
                "name": CREDENTIAL,
                "files": [{"path": path, "format": "json"}],
                "signal": {"pidFile": self.pid_file(service), "signal": "HUP"},
                "check": [source("is-ready.sh")],
            })
        } else {
            let reload = format!("http://127.0.0.1:{port}/reload");
            json!({
                "name": CREDENTIAL,
                "files": [{"path": path, "format": "properties"}],
                "exec": [surroundings::server("curl"), "--silent", "--show-error", "--noproxy", "*", reload],
                "grace": "1s",
            })
        };
        let state = directory.join(format!("{name}-state"));
        let config = directory.join(format!("{name}-agent.yaml"));
        fs::write(
            &config,
            json!({"instance": name, "state": state, "credentials": [credential]}).to_string(),
        )
        .unwrap();
        let mut command = self.revolve(service, "agent");
        command.arg("--config").arg(config);
        self.spawn(&format!("{name}-agent"), service, port, command)
    }

    async fn start_pool(&self, service: Service, mut command: Command) -> Pool {
        let (port, login_file) = (port::free(), self.login_file(service));
        let mut agent = self.start_agent(service, port);
        eventually("the agent to write its file", WITHIN, async || {
            assert_eq!(agent.exit_status(), None, "{}", agent.tail());
            login_file.exists()
        })
        .await;
        command.arg(login_file);
        let mut process = self.spawn(service.name(), service, port, command);
        wait_until_serving(&mut process, port).await;
        // The pid file is written last, because SIGHUP would kill a service that is still starting.
        fs::write(self.pid_file(service), process.pid().to_string()).unwrap();
        Pool { agent, process, port }
    }

    fn psycopg_pool(&self) -> Command {
        let mut command = Command::new(tool_path(PSYCOPG_PYTHON));
        command.arg(source("orders.py")).arg("pool").env("DATABASE_URL", self.libpq_url());
        command
    }

    fn jdbc_pool(&self, classes: &Path) -> Command {
        let class_path = std::env::join_paths([classes, &tool_path(JDBC_JARS).join("*")]).unwrap();
        let mut command = Command::new(surroundings::server("java"));
        // These options limit the CPU and memory use of a short-lived JVM.
        command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx64m"]);
        command.arg("-cp").arg(class_path).arg("Orders");
        let options = "targetServerType=primary&hostRecheckSeconds=0&loginTimeout=0";
        command.env("DATABASE_URL", format!("jdbc:postgresql://{}/postgres?{options}", self.database_hosts));
        command
    }

    fn libpq_url(&self) -> String {
        format!("postgresql://{}/postgres?target_session_attrs=primary", self.database_hosts)
    }

    fn login_file(&self, service: Service) -> PathBuf {
        self.directory.path().join(format!("{}.login", service.name()))
    }

    fn pid_file(&self, service: Service) -> PathBuf {
        self.directory.path().join(format!("{}.pid", service.name()))
    }

    fn revolve(&self, service: Service, verb: &str) -> Command {
        let mut command = revolve_at(&self.agent.clone().unwrap_or_else(surroundings::revolve_bin), [verb]);
        command
            .env("REVOLVE_ADDR", &self.cluster_addresses)
            .env("REVOLVE_TOKEN_FILE", self.token_file(service));
        command.env("XDG_CONFIG_HOME", self.directory.path());
        command
    }

    fn spawn(&self, name: &str, service: Service, port: u16, mut command: Command) -> Child {
        command.env("SERVICE", service.name()).env("PORT", port.to_string()).env("FAILURES", self.failures());
        Child::spawn(name, self.directory.path(), command)
    }
}

pub fn write_private(path: &Path, text: &str) {
    fs::File::options().write(true).create_new(true).mode(0o600).open(path).unwrap();
    fs::write(path, text).unwrap();
}

fn tool_path(variable: &str) -> PathBuf {
    let path = std::env::var_os(variable);
    path.unwrap_or_else(|| panic!("`{variable}` is not set; run `cargo xtask test no-outage`")).into()
}

async fn wait_until_serving(process: &mut Child, port: u16) {
    eventually("a service to start", WITHIN, async || {
        assert_eq!(process.exit_status(), None, "{}", process.tail());
        get(port, "/health").await
    })
    .await;
}
