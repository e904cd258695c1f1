//! Performs the steps of a plan on a whole deployment, and checks the invariant throughout.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use harness::stage::{CREDENTIAL, Deployment, Login, ROTATOR_PASSWORD, WITHIN, describe_rotation};
use harness::{Cluster, Proxy, Setup, eventually, retry_until_response};
use revolve_client::v1;
use tempfile::TempDir;

use super::database::{Database, execute};
use super::fleet::{Fleet, Replica, source, write_private};
use super::plan::{AbortStage, Step};
use super::traffic::{Service, Traffic, get};

/// The password of `app_a` in schema.sql.
const ADOPTED_PASSWORD: &str = "from-before-revolve";
/// A run with fewer orders for a service has not tested much. A typical run has several hundred.
const MIN_ORDERS: u64 = 30;

/// The fields are dropped in this order, so that nothing fails because of the teardown.
pub struct Scenario {
    traffic: Traffic,
    fleet: Fleet,
    revolve: Deployment,
    database: Database,
    /// Every login that was published.
    logins: Vec<Login>,
    /// The id of the last rotation.
    rotation: String,
    /// Names the crash point at which a node dies. That node removes it.
    crash_file: PathBuf,
    _directory: TempDir,
}

impl Scenario {
    /// Returns once the services are under traffic, with the login that they had before Revolve.
    pub async fn start(java_classes: &Path, agent: Option<PathBuf>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let crash_file = directory.path().join("crash-point");
        let environment = vec![("REVOLVE_CRASH_FILE".to_owned(), crash_file.display().to_string())];
        let (cluster, database) = tokio::join!(
            Cluster::start_with(Setup { environment, ..Setup::three_nodes() }),
            Database::start()
        );
        declare(&cluster, &database, directory.path());
        let fleet = Fleet::start(&cluster, database.hosts(), java_classes, agent).await;
        let traffic = Traffic::start(fleet.backends(), fleet.launcher.failures());
        let revolve = Deployment::new(cluster);
        let (logins, rotation) = (vec![revolve.secret().await], String::new());
        let mut scenario =
            Self { traffic, fleet, revolve, database, logins, rotation, crash_file, _directory: directory };
        scenario.await_current_login_everywhere().await;
        scenario
    }

    pub async fn perform(&mut self, step: &Step) {
        match step {
            Step::StartRotation => self.rotation = self.revolve.trigger().await,
            Step::AwaitPublication => self.await_publication().await,
            Step::AwaitSettled => self.await_end("settled").await,
            Step::Abort(stage, crash_point) => self.abort(*stage, crash_point.as_deref()).await,
            Step::ArmCrashPoint(point) => self.arm_crash_point(point),
            Step::KillLeader => {
                let leader = self.revolve.cluster.leader().await;
                self.revolve.cluster.kill_node(leader);
                self.revolve.cluster.start_node(leader);
            }
            Step::KillAgent(service) => {
                self.fleet.agent(*service).kill();
                let port = self.fleet.pools[service].port;
                *self.fleet.agent(*service) = self.fleet.launcher.start_agent(*service, port);
            }
            Step::KillExec(choice) => {
                let mut replica = self.take_replica(*choice).await;
                replica.exec.kill();
                self.add_replica(replica.name).await;
            }
            Step::KillServer(choice) => self.kill_server(*choice).await,
            Step::ScaleUp => self.add_replica("replica-added".to_owned()).await,
            Step::ScaleDown(choice) => drop(self.take_replica(*choice).await.exec.stop(WITHIN).await),
            Step::Switchover => self.switch_over().await,
            Step::DelayMs(delay) => tokio::time::sleep(Duration::from_millis(*delay)).await,
        }
        self.supervise();
    }

    /// Checks that every order was written exactly once, and that only the current password is left.
    pub async fn finish(mut self) -> String {
        let _paused = self.traffic.pause().await;
        self.supervise();
        let mut summary = Vec::new();
        for service in Service::ALL {
            let (name, confirmed) = (service.name(), self.traffic.orders_of(service));
            assert!(confirmed >= MIN_ORDERS, "{name} has taken only {confirmed} orders");
            assert_eq!(self.database.orders_of(name).await, confirmed, "the orders of {name}");
            summary.push(format!("{confirmed} orders by {name}"));
        }
        let current = self.revolve.secret().await;
        assert_eq!(self.database.users_with_password().await, [current.username.as_str()]);
        for server in [&self.database.primary, &self.database.standby] {
            for login in &self.logins {
                assert_eq!(login.works(server).await, *login == current, "{login:?} at {}", server.address());
            }
        }
        summary.join(", ")
    }

    async fn abort(&mut self, stage: AbortStage, crash_point: Option<&str>) {
        let before = self.revolve.secret().await;
        self.set_hold(stage, true).await;
        self.rotation = self.revolve.trigger().await;
        let is_attempted = matches!(stage, AbortStage::Install | AbortStage::Verify | AbortStage::Publish);
        self.await_rotation(stage.name(), |rotation| {
            rotation.stage == stage.name() && !(is_attempted && rotation.attempt_node.is_empty())
        })
        .await;
        if stage == AbortStage::Drain {
            self.await_publication().await;
            self.await_users("a replica and a pool to use the new login", |users, new| {
                let has_moved = |service| users.contains(&(service, Some(new.to_owned())));
                has_moved(Service::Replicas) && has_moved(Service::Jdbc)
            })
            .await;
        }
        if let Some(point) = crash_point {
            self.arm_crash_point(point);
        }
        let request = v1::AbortRotationRequest { id: self.rotation.clone(), reason: "not today".into() };
        let client = &self.revolve.client;
        if let Err(error) =
            retry_until_response("the abort", WITHIN, async || client.abort_rotation(request.clone()).await)
                .await
        {
            // The first request was carried out, and its response was lost.
            assert!(error.refused().is_some_and(|it| it.code == "rotation_ended"), "{error:?}");
        }
        self.set_hold(stage, false).await;
        self.await_end("aborted").await;
        assert_eq!(self.revolve.secret().await, before, "the abort returns to the previous login");
    }

    /// Creates or removes a real reason for a rotation to stay in `stage`.
    async fn set_hold(&mut self, stage: AbortStage, is_held: bool) {
        match stage {
            AbortStage::Prepare => {
                let arguments =
                    ["job", if is_held { "start" } else { "end" }, "import", "--credential", CREDENTIAL];
                let token = self.fleet.launcher.token_file(Service::Psycopg);
                let output = self.revolve.cluster.cli_as_with_retries(&token, arguments);
                assert!(output.status.success(), "{output:?}");
            }
            AbortStage::Install | AbortStage::Uncertain => {
                self.database.proxies.iter().for_each(if is_held { Proxy::blackhole } else { Proxy::pass });
            }
            AbortStage::Verify => {
                let verb = if is_held { "pause" } else { "resume" };
                execute(&self.database.standby, &format!("SELECT pg_wal_replay_{verb}()")).await;
            }
            AbortStage::Publish => {
                let file = store_directory(&self.revolve.cluster).join("hold");
                if is_held { fs::write(file, "") } else { fs::remove_file(file) }.unwrap();
            }
            AbortStage::Drain if is_held => self.fleet.agent(Service::Psycopg).pause(),
            AbortStage::Drain => self.fleet.agent(Service::Psycopg).resume(),
            AbortStage::Quarantined => {
                // The rotation stops if the next user's attributes differ from the current user's.
                let next = if self.revolve.secret().await.username == "app_a" { "app_b" } else { "app_a" };
                let limit = if is_held { 50 } else { -1 };
                execute(&self.database.primary, &format!("ALTER ROLE {next} CONNECTION LIMIT {limit}")).await;
            }
        }
    }

    /// As in a planned switchover, requests wait and the pools reconnect afterwards, so no failure has to be tolerated.
    async fn switch_over(&mut self) {
        let _paused = self.traffic.pause().await;
        for pool in self.fleet.pools.values() {
            get(pool.port, "/pause").await.unwrap();
        }
        self.database.switch_over().await;
        for pool in self.fleet.pools.values() {
            get(pool.port, "/resume").await.unwrap();
        }
    }

    async fn kill_server(&mut self, choice: usize) {
        let mut replica = self.take_replica(choice).await;
        // The request is repeated, because the server may be restarting with a new login.
        eventually("`revolve exec` to exit with its server", WITHIN, async || {
            let response = get(replica.port, "/crash").await;
            replica.exec.exit_status().ok_or(response)
        })
        .await;
        self.add_replica(replica.name).await;
    }

    /// Removes a replica from the traffic, because a request that the test itself interrupts says nothing about Revolve.
    async fn take_replica(&mut self, choice: usize) -> Replica {
        let replica = self.fleet.replicas.remove(choice % self.fleet.replicas.len());
        self.traffic.pause().await.remove(&replica.port);
        replica
    }

    async fn add_replica(&mut self, name: String) {
        let replica = self.fleet.launcher.start_replica(name).await;
        self.traffic.pause().await.insert(replica.port, Service::Replicas);
        self.fleet.replicas.push(replica);
    }

    fn arm_crash_point(&self, point: &str) {
        // A node may read the file at any moment.
        let draft = self.crash_file.with_extension("draft");
        fs::write(&draft, point).unwrap();
        fs::rename(&draft, &self.crash_file).unwrap();
    }

    async fn await_publication(&mut self) {
        let is_published = |rotation: &v1::Rotation| rotation.history.iter().any(|it| it.stage == "drain");
        self.await_rotation("published", |rotation| rotation.stage == "drain" || is_published(rotation))
            .await;
        let login = self.revolve.secret().await;
        assert!(!self.logins.contains(&login), "{login:?} is not new");
        self.logins.push(login);
    }

    async fn await_end(&mut self, stage: &str) {
        self.await_rotation(stage, |rotation| rotation.stage == stage).await;
        assert!(!self.crash_file.exists(), "no node reached the crash point");
        self.await_current_login_everywhere().await;
    }

    async fn await_current_login_everywhere(&mut self) {
        self.traffic.forget_users();
        self.await_users("every instance to use the current login", |users, current| {
            users.iter().all(|(_, user)| user.as_deref() == Some(current))
        })
        .await;
    }

    /// Waits for a condition on the users that the instances write orders as, and the user of the current login.
    async fn await_users(&mut self, what: &str, is_met: impl Fn(&[(Service, Option<String>)], &str) -> bool) {
        let current = self.revolve.secret().await.username;
        eventually(what, WITHIN, async || {
            self.supervise();
            let users = self.traffic.users().await;
            is_met(&users, &current).then_some(()).ok_or(users)
        })
        .await;
    }

    async fn await_rotation(&mut self, what: &str, is_met: impl Fn(&v1::Rotation) -> bool) {
        eventually(format!("{}: {what}", self.rotation), WITHIN, async || {
            let rotation = self.revolve.rotation(&self.rotation).await;
            self.supervise();
            if is_met(&rotation) {
                return Ok(());
            }
            let has_stopped = ["settled", "aborted", "quarantined"].contains(&rotation.stage.as_str());
            assert!(!has_stopped, "{} should be {what}, but: {}", rotation.id, describe_rotation(&rotation));
            // Each request costs the nodes processor time, which the other seeds need.
            tokio::time::sleep(Duration::from_millis(100)).await;
            Err(describe_rotation(&rotation))
        })
        .await;
    }

    /// Checks the invariant, and restarts the nodes that have crashed.
    fn supervise(&mut self) {
        self.fleet.assert_no_outage();
        for node in self.revolve.cluster.reap() {
            self.revolve.cluster.start_node(node);
        }
    }
}

fn store_directory(cluster: &Cluster) -> PathBuf {
    cluster.folder().join("programs/store")
}

fn declare(cluster: &Cluster, database: &Database, directory: &Path) {
    let store = store_directory(cluster);
    fs::create_dir_all(&store).unwrap();
    let programs = ["stage", "promote", "restore"].map(|verb| store.join(verb));
    for program in &programs {
        fs::copy(source("store.sh"), program).unwrap();
    }
    // Revolve refuses programs that others may change, whatever the umask is.
    for path in programs.iter().map(PathBuf::as_path).chain(store.ancestors().take(2)) {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    write_private(&directory.join("revolve.password"), ROTATOR_PASSWORD);
    write_private(&directory.join("app.password"), ADOPTED_PASSWORD);
    let [first, second] = database.proxies.each_ref().map(|proxy| proxy.port().to_string());
    let resources = fs::read_to_string(source("../resources.yaml")).unwrap();
    let file = directory.join("resources.yaml");
    fs::write(&file, resources.replace("$FIRST_PORT", &first).replace("$SECOND_PORT", &second)).unwrap();
    let output = cluster.cli(["apply", "-f", file.to_str().unwrap()]);
    assert!(output.status.success(), "{output:?}");
}
