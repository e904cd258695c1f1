//! A fixture is an archive of what a release left behind after its scenario: the data directories, configuration and
//! keys of three nodes, a backup, a ledger, the continuous backup if it had one, and the JSON that its commands printed.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use harness::surroundings;
use serde_json::Value;
use tempfile::TempDir;

use crate::cli::{Cli, run_tool};
use crate::cluster::{ARCHIVE_DIRECTORY, Cluster, NODE_IDS, temporary_directory};
use crate::json;
use crate::release::Release;

pub const BACKUP_FILE: &str = "backup.snap";
pub const LEDGER_FILE: &str = "ledger.jsonl";
const MANIFEST_FILE: &str = "manifest.json";

/// The JSON output of commands, by command line.
pub type Outputs = BTreeMap<String, Value>;

/// What the commands of a scenario printed.
#[derive(Default)]
pub struct Recording {
    /// Queries of the final state. A later version must return the same values from the same data.
    pub state: Outputs,
    /// Output that depends on the moment. Only its fields and their types are compared.
    pub transient: Outputs,
}

pub struct Fixture {
    directory: TempDir,
    recorded_at_seconds: i64,
    pub recording: Recording,
}

impl Fixture {
    /// Archives the directory of a stopped cluster as the fixture of `release`.
    pub fn save(release: &Release, directory: &Path, recording: &Recording) {
        let manifest = serde_json::json!({
            "recordedAtSeconds": now_seconds(),
            "state": recording.state,
            "transient": recording.transient,
        });
        fs::write(directory.join(MANIFEST_FILE), format!("{manifest:#}\n")).unwrap();

        let mut tar = Command::new("tar");
        // A large dictionary lets xz find what the three nodes have in common.
        tar.env("XZ_OPT", "-9e");
        tar.current_dir(directory).args(["--owner=0", "--group=0", "-cJf"]).arg(release.fixture_path());
        tar.args([MANIFEST_FILE, BACKUP_FILE, LEDGER_FILE, "root.key", "admin.token"]);
        tar.args(release.has_archive().then_some(ARCHIVE_DIRECTORY));
        for id in NODE_IDS {
            let mut snapshots = fs::read_dir(directory.join(format!("node-{id}/snapshots"))).unwrap();
            assert!(snapshots.next().is_some(), "node {id} has no snapshot");
            tar.args([format!("node-{id}"), format!("node-{id}.toml")]);
        }
        run_tool(&mut tar);
    }

    pub fn unpack(release: &Release) -> Self {
        let directory = temporary_directory();
        run_tool(Command::new("tar").arg("-xJf").arg(release.fixture_path()).current_dir(directory.path()));
        let manifest: Value =
            serde_json::from_slice(&fs::read(directory.path().join(MANIFEST_FILE)).unwrap()).unwrap();
        let outputs = |name: &str| serde_json::from_value(manifest[name].clone()).unwrap();
        Self {
            directory,
            recorded_at_seconds: manifest["recordedAtSeconds"].as_i64().unwrap(),
            recording: Recording { state: outputs("state"), transient: outputs("transient") },
        }
    }

    /// Returns the stopped cluster and its expected state. The cluster's clock starts just after the fixture was
    /// recorded, so its certificates, tokens and review dates never expire.
    pub fn into_cluster(self) -> (Cluster, Outputs) {
        self.into_cluster_after(2)
    }

    /// Like [`Self::into_cluster`], for a cluster that has been down for this many seconds.
    pub fn into_cluster_after(self, seconds: i64) -> (Cluster, Outputs) {
        let mut cluster = Cluster::open(self.directory, surroundings::revolve_bin(), Ipv4Addr::LOCALHOST);
        cluster.shift_clock(self.recorded_at_seconds + seconds - now_seconds());
        (cluster, self.recording.state)
    }
}

/// Repeats the recorded queries and asserts that every recorded value is still returned.
pub async fn assert_state(cli: &Cli, expected: &Outputs) {
    let mut differences = Vec::new();
    for (line, value) in expected {
        differences.extend(json::lost_values(&format!("`{line}` "), value, &cli.json(line).await));
    }
    assert!(differences.is_empty(), "stored data was lost or changed:\n{}", differences.join("\n"));
    cli.run("audit verify").await;
}

fn now_seconds() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs().try_into().unwrap()
}
