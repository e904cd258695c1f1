//! A script of CLI commands that creates every kind of state, as a user of a release would have written it. Run with
//! that release, it produces the fixture. Run with the current binary, it shows that the commands, their exit codes and
//! their JSON fields still work.
//!
//! Each release adds a module with the steps for its new features. The steps of a published release do not change.

mod v0_1_0;
mod v0_2_0;
mod v0_3_0;
mod v0_4_0;
mod v0_5_0;

use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::SystemTime;

use chrono::{DateTime, Days, Utc};
use harness::{Child, Postgres, eventually, port, surroundings};
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};

use crate::cli::{Cli, DEADLINE, describe};
use crate::cluster::{Cluster, NODE_IDS};
use crate::fixture::{BACKUP_FILE, Fixture, LEDGER_FILE, Recording};
use crate::json;
use crate::release::Release;

/// The loopback address of everything in a fixture. No test listens on it, so a node that is started from a fixture
/// cannot reach another test's server through a stored address.
const FIXTURE_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 47);

/// Runs the scenario of `release` with the current binary, for which one node is enough.
pub async fn check(release: &Release) {
    let scenario = Scenario::run(release, &surroundings::revolve_bin(), Ipv4Addr::LOCALHOST, &[1]).await;
    let (expected, actual) = (Fixture::unpack(release).recording, &scenario.recording);
    let mut lost = Vec::new();
    for (expected, actual) in [(&expected.state, &actual.state), (&expected.transient, &actual.transient)] {
        assert!(expected.keys().eq(actual.keys()), "the scenario no longer matches its fixture");
        for (line, value) in expected {
            lost.extend(json::lost_fields(&format!("`{line}` "), value, &actual[line]));
        }
    }
    assert!(lost.is_empty(), "JSON fields were removed or changed their type:\n{}", lost.join("\n"));
}

/// Runs the scenario of `release` with its own binary and saves the result as its fixture.
pub async fn record_fixture(release: &Release) {
    let mut scenario = Scenario::run(release, &release.binary(), FIXTURE_HOST, &NODE_IDS).await;
    let cluster = &mut scenario.cluster;
    assert_eq!(cluster.wait_until_healthy().await, release.format_level, "the format level in releases.txt");
    if release.has_archive() {
        eventually("the archive to have every change", DEADLINE, async || {
            let status = describe(&cluster.cli().output("status").await);
            if status.contains("up to date") { Ok(()) } else { Err(status) }
        })
        .await;
    }
    cluster.wait_until_states_match().await;
    for id in NODE_IDS {
        cluster.stop_node(id).await;
    }
    Fixture::save(release, cluster.path(), &scenario.recording);
}

struct Scenario {
    cluster: Cluster,
    admin: Cli,
    postgres: Postgres,
    /// Where the cluster reaches PostgreSQL.
    postgres_address: SocketAddr,
    /// The queries whose results are recorded once all steps have run.
    state_queries: Vec<&'static str>,
    recording: Recording,
}

impl Scenario {
    async fn run(release: &Release, binary: &Path, host: Ipv4Addr, nodes: &[u64]) -> Self {
        let (cluster, postgres) =
            tokio::join!(Cluster::create(binary, host, nodes, release.has_archive()), Postgres::start());
        let mut scenario = Self {
            admin: cluster.cli().clone(),
            postgres_address: forward(host, postgres.address()).await,
            cluster,
            postgres,
            state_queries: Vec::new(),
            recording: Recording::default(),
        };
        v0_1_0::run(&mut scenario).await;
        if release.is_at_least("0.2.0") {
            v0_2_0::run(&mut scenario).await;
        }
        if release.is_at_least("0.3.0") {
            v0_3_0::run(&mut scenario).await;
        }
        if release.is_at_least("0.4.0") {
            v0_4_0::run(&mut scenario).await;
        }
        if release.is_at_least("0.5.0") {
            v0_5_0::run(&mut scenario).await;
        }
        scenario.finish().await;
        scenario
    }

    async fn finish(&mut self) {
        self.admin.run("token issue leaked --role auditor").await;
        self.admin.run(&format!("cluster snapshot save {BACKUP_FILE} --reason 'before the upgrade'")).await;
        // This revocation is in the ledger but not in the backup.
        self.admin.run("token revoke leaked --reason 'found in a log' --yes").await;
        self.admin.run(&format!("ledger export {LEDGER_FILE}")).await;
        for line in &self.state_queries {
            self.recording.state.insert((*line).to_owned(), self.admin.json(line).await);
        }
        self.admin.run("audit verify").await;
        self.cluster.assert_no_node_exited();
    }

    /// Runs a command and records its JSON output.
    async fn record(&mut self, line: &str) {
        self.recording.transient.insert(line.to_owned(), self.admin.json(line).await);
    }

    async fn sql(&self, statements: &str) {
        self.postgres.admin().await.batch_execute(statements).await.unwrap();
    }

    /// Writes a file that only its owner can read into the working directory of the commands.
    fn write_file(&self, name: &str, content: &str) {
        let mut options = fs::File::options();
        let file = options.write(true).create_new(true).mode(0o600).open(self.cluster.path().join(name));
        file.unwrap().write_all(content.as_bytes()).unwrap();
    }

    /// Writes a file of resources with its placeholders filled in. The dates are relative because the scenario runs
    /// at the real time, which PostgreSQL compares with the expiry of temporary logins.
    fn write_resources(&self, name: &str, template: &str) {
        let text = template
            .replace("$HOST", &self.postgres_address.ip().to_string())
            .replace("$POSTGRES_PORT", &self.postgres_address.port().to_string())
            .replace("$CLOSED_PORT", &port::free().to_string())
            .replace("$WEEKDAY_IN_3_DAYS", &days_from_now(3).format("%w").to_string())
            .replace("$DATE_IN_300_DAYS", &date_in(300))
            .replace("$DATE_IN_9_YEARS", &date_in(9 * 365))
            .replace("$DATE_IN_10_YEARS", &date_in(10 * 365));
        self.write_file(name, &text);
    }

    async fn wait_until_rotations_settle(&self) {
        self.admin
            .wait_until("rotation list", |list| all(list, |rotation| rotation["stage"] == "settled"))
            .await;
    }

    /// Starts `feed watch` as a consumer.
    fn watch_feed(&self, consumer: &str) -> Feed {
        let cli = self.admin.with_token(consumer);
        let watcher = Child::spawn(consumer, self.cluster.path(), cli.command("feed watch -o json"));
        Feed { cli, watcher }
    }
}

/// A consumer that follows the revocation feed.
struct Feed {
    cli: Cli,
    watcher: Child,
}

impl Feed {
    /// Waits for an event about a version of a credential and returns the event.
    async fn wait_for(&self, kind: &str, credential: &str, version: u64) -> Value {
        eventually(format!("the event `{kind}` of {credential}@{version}"), DEADLINE, async || {
            let text = self.watcher.stdout();
            // The last line may be incomplete.
            let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            let mut events = lines.map(|line| serde_json::from_str::<Value>(line).unwrap());
            events
                .find(|event| {
                    event["kind"] == kind && event["credential"] == credential && event["version"] == version
                })
                .ok_or_else(|| self.watcher.tail())
        })
        .await
    }

    async fn acknowledge_up_to(&self, revision: u64) {
        self.cli.run(&format!("feed ack --stage enforced 1-{revision}")).await;
    }
}

fn all(list: &Value, condition: impl Fn(&Value) -> bool) -> bool {
    list.as_array().unwrap().iter().all(condition)
}

fn days_from_now(days: u64) -> DateTime<Utc> {
    DateTime::<Utc>::from(SystemTime::now()) + Days::new(days)
}

fn date_in(days: u64) -> String {
    days_from_now(days).date_naive().to_string()
}

/// Forwards connections from a new port on `host` to `target` until the test ends.
async fn forward(host: Ipv4Addr, target: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind((host, port::free())).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut client, _) = listener.accept().await.unwrap();
            // An I/O error closes the connection, which is how the client learns of it.
            tokio::spawn(async move {
                let mut server = TcpStream::connect(target).await?;
                client.set_nodelay(true)?;
                server.set_nodelay(true)?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    address
}
