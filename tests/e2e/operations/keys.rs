//! Keys are rotated under load: no data is lost, no request fails, and the old key is useless afterwards. A node that could not
//! decrypt the cluster's data refuses to run.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use harness::{
    Cluster,
    canary::{self, Canary},
    eventually, retry_until_response,
};
use revolve_client::{Client, v1};
use tokio::task::JoinHandle;

use harness::stage::{ROTATOR_PASSWORD, Setup, Stage, WITHIN, alternating_users, identity, no_overlap};

/// The number of secrets besides the rotated one, enough for many resealing batches.
const TARGETS: usize = 200;
/// The maximum number of resources per request.
const CHUNK_SIZE: usize = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_key_rotation_under_load_survives_a_leader_crash() {
    let mut stage = Stage::start(Setup::three_nodes(), &alternating_users(), no_overlap()).await;
    declare_targets(&stage).await;
    let load = Load::start(stage.client.clone());
    let before = stage.secret().await;
    let leader = stage.cluster.leader().await;
    let unconfirmed = stage.cluster.cli(["key", "rotate", "data", "--reason", "yearly"]);
    assert_eq!(unconfirmed.status.code(), Some(64), "without a terminal, `--yes` is required");
    expect_exit(&stage.cluster.cli(["key", "rotate", "data", "--reason", "yearly", "--yes"]), 0);
    // Only one key rotation may run at a time. Check that before killing the leader, because it finishes within seconds.
    let request = || v1::RotateDataKeyRequest { reason: "too soon".into() };
    let rotate_again = async || stage.client.rotate_data_key(request()).await;
    let again = retry_until_response("a second rotation", WITHIN, rotate_again)
        .await
        .expect_err("the second rotation is refused");
    assert!(again.to_string().contains("still being replaced"), "{again}");
    stage.cluster.kill_node(leader);
    assert_eq!(key_status(&stage.cluster).await.data_keys.len(), 2);
    stage.cluster.leader().await;
    let rotation = stage.rotate().await;
    stage.cluster.start_node(leader);

    let keys = eventually("the old key to be destroyed", WITHIN, async || {
        let keys = key_status(&stage.cluster).await;
        if keys.data_keys[0].state == "destroyed" { Ok(keys) } else { Err(format!("{keys:?}")) }
    })
    .await;
    let (old, new) = (&keys.data_keys[0], &keys.data_keys[1]);
    assert_eq!((old.values, new.state.as_str()), (0, "active"));
    assert!(new.values > TARGETS as u64, "{new:?}");
    load.stop_and_verify(1).await;
    // Applying again compares each target's secret with the declared one, which proves that it decrypts to the same value.
    for change in declare_targets(&stage).await {
        assert_eq!(change.action(), v1::ChangeAction::Unchanged, "{} was lost", change.name);
    }
    assert!(stage.secret().await.works(&stage.postgres).await, "the secret in use logs in");
    assert!(!before.works(&stage.postgres).await, "{} has replaced it", rotation.id);
    stage.rotate().await;
    assert!(stage.secret().await.works(&stage.postgres).await);
    let replaced = stage.audit("data-key/2").await;
    assert!(replaced.iter().any(|record| record.action == "key.add" && record.detail == "yearly"));
    let waited = stage.cluster.cli_with_retries([
        "key",
        "rotate",
        "data",
        "--reason",
        "again",
        "--yes",
        "--wait",
        "--timeout",
        "2m",
    ]);
    assert!(expect_exit(&waited, 0).contains("data key 2 is destroyed"));
    stage.assert_nodes_agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_root_key_is_rotated_under_load_and_the_old_one_refused() {
    let setup = harness::Setup { own_root_keys: true, ..harness::Setup::three_nodes() };
    let setup = Setup { cluster: setup.with_verbose_logs(), ..Setup::default() };
    let mut stage = Stage::start(setup, &alternating_users(), no_overlap()).await;
    let load = Load::start(stage.client.clone());
    let new = generate_root_key(stage.cluster.folder(), "new.key");
    let old_key = fs::read_to_string(stage.cluster.root_key_file(1)).unwrap();
    let rotate = ["key", "rotate", "root", "--reason", "an operator left", "--yes"];
    let finish = ["key", "finish", "root", "--reason", "all nodes have it", "--yes"];
    assert!(expect_exit(&stage.cluster.cli(rotate), 5).contains("[key_not_held]"));
    assert!(expect_exit(&stage.cluster.cli(finish), 5).contains("no root key is being replaced"));

    install_next_key(&new, &stage.cluster, 1);
    wait_for_next_key(&stage.cluster, &[1]).await;
    assert!(expect_exit(&stage.cluster.cli(rotate), 5).contains("not held by: node-2, node-3"));
    install_next_key(&new, &stage.cluster, 2);
    install_next_key(&new, &stage.cluster, 3);
    let id = wait_for_next_key(&stage.cluster, &[1, 2, 3]).await;
    assert!(expect_exit(&stage.cluster.cli(rotate), 0).contains(&id));
    assert!(expect_exit(&stage.cluster.cli(rotate), 5).contains("not finished"));
    expect_exit(&stage.cluster.cli(finish), 0);
    for node in stage.cluster.ids() {
        let key_file = stage.cluster.root_key_file(node);
        fs::rename(next_key_path(&key_file), &key_file).unwrap();
    }
    eventually("the key status to report no pending work", WITHIN, async || {
        let status = stage.cluster.cli(["key", "status"]);
        if status.status.success() { Ok(()) } else { Err(combined_output(&status)) }
    })
    .await;
    // The nodes report their keys shortly after reading them.
    let keys = eventually("the nodes to hold only the new key", WITHIN, async || {
        let keys = key_status(&stage.cluster).await;
        let states = keys.root_keys.iter().map(|key| (key.state.as_str(), key.holders.len()));
        let states: Vec<_> = states.collect();
        let is_done = states.contains(&("active", 3)) && states.contains(&("retired", 0));
        if is_done { Ok(keys) } else { Err(format!("{states:?}")) }
    })
    .await;
    assert!(keys.data_keys.iter().all(|key| key.root_key == id), "{keys:?}");
    stage.rotate().await;
    load.stop_and_verify(3).await;

    for node in stage.cluster.ids() {
        stage.cluster.kill_node(node);
    }
    let key_file = stage.cluster.root_key_file(3);
    write_private(&key_file, &old_key);
    stage.cluster.start_node(3);
    let (status, stderr) = stage.cluster.wait_for_exit(3, WITHIN).await;
    assert_eq!(status.code(), Some(5), "{stderr}");
    assert!(stderr.contains(&id) && stderr.contains("set `root_key_file`"), "{stderr}");
    fs::copy(&new, &key_file).unwrap();
    for node in stage.cluster.ids() {
        stage.cluster.start_node(node);
    }
    stage.cluster.leader().await;
    stage.rotate().await;
    assert!(stage.secret().await.works(&stage.postgres).await);

    let new_key = fs::read_to_string(&new).unwrap();
    let canaries =
        [Canary::new("the former key", old_key.trim()), Canary::new("the new key", new_key.trim())];
    let found = canary::search(&canaries, stage.cluster.folder()).unwrap();
    let stray: Vec<_> = found.iter().filter(|found| !found.place.ends_with(".key")).collect();
    assert!(stray.is_empty(), "{stray:#?}");
}

#[tokio::test]
async fn a_node_without_its_root_key_refuses_to_start_and_names_it() {
    let setup = harness::Setup { own_root_keys: true, ..harness::Setup::default() };
    let mut cluster = Cluster::start_with(setup).await;
    let key_file = cluster.root_key_file(1);
    let correct_key = fs::read_to_string(&key_file).unwrap();
    let id = eventually("the node's key to be known", WITHIN, async || {
        let keys = key_status(&cluster).await;
        let active = keys.root_keys.iter().find(|key| key.state == "active" && key.holders == [1]);
        active.map(|key| key.id.clone()).ok_or(format!("{keys:?}"))
    })
    .await;
    let wrong = generate_root_key(cluster.folder(), "wrong.key");
    cluster.kill_node(1);

    fs::copy(&wrong, &key_file).unwrap();
    cluster.start_node(1);
    let (status, stderr) = cluster.wait_for_exit(1, WITHIN).await;
    let last = stderr.lines().rev().take(3).collect::<Vec<_>>().join("\n");
    assert_eq!(status.code(), Some(5), "{last}");
    assert!(last.contains(&format!("data key 1 is wrapped by root key {id}")), "{last}");
    assert!(last.contains("this node holds") && last.contains("restore it"), "{last}");

    fs::remove_file(&key_file).unwrap();
    cluster.start_node(1);
    let (status, stderr) = cluster.wait_for_exit(1, WITHIN).await;
    assert_eq!(status.code(), Some(64), "{stderr}");
    assert!(
        stderr.lines().rev().take(3).any(|line| line.contains("cannot read the root key file")),
        "{stderr}"
    );

    write_private(&key_file, &correct_key);
    cluster.start_node(1);
    cluster.leader().await;
}

#[tokio::test]
async fn a_node_with_only_the_old_key_stops_after_catching_up() {
    let setup = harness::Setup { own_root_keys: true, ..harness::Setup::three_nodes() };
    let mut cluster = Cluster::start_with(setup).await;
    let new = generate_root_key(cluster.folder(), "new.key");
    for node in cluster.ids() {
        install_next_key(&new, &cluster, node);
    }
    let id = wait_for_next_key(&cluster, &[1, 2, 3]).await;
    expect_exit(&cluster.cli(["key", "rotate", "root", "--reason", "yearly", "--yes"]), 0);
    // Midway through the rotation, this node loses its disk, including its copy of the new key.
    let leader = cluster.leader().await;
    let lost = cluster.ids().into_iter().find(|node| *node != leader).unwrap();
    cluster.kill_node(lost);
    fs::remove_dir_all(cluster.folder().join(format!("node-{lost}"))).unwrap();
    let key_file = cluster.root_key_file(lost);
    fs::remove_file(next_key_path(&key_file)).unwrap();
    cluster.start_node(lost);
    let (status, stderr) = cluster.wait_for_exit(lost, WITHIN).await;
    assert_eq!(status.code(), Some(5), "{stderr}");
    let last = stderr.lines().rev().take(3).collect::<Vec<_>>().join("\n");
    assert!(last.contains(&format!("wrapped by root key {id}")), "{last}");

    fs::copy(&new, next_key_path(&key_file)).unwrap();
    cluster.start_node(lost);
    let client = cluster.client_of(lost);
    eventually("the node to catch up and serve reads", WITHIN, async || {
        client.get_key_status(v1::GetKeyStatusRequest {}).await.map_err(|error| error.to_string())
    })
    .await;
    // The node reports its keys shortly afterwards.
    eventually("the root key rotation to finish", WITHIN, async || {
        let finished = cluster.cli(["key", "finish", "root", "--reason", "all nodes have it", "--yes"]);
        if finished.status.success() { Ok(()) } else { Err(combined_output(&finished)) }
    })
    .await;
}

#[tokio::test]
async fn the_new_key_suffices_when_a_crash_leaves_an_older_stored_state() {
    let setup = harness::Setup { own_root_keys: true, ..harness::Setup::default() };
    let mut cluster = Cluster::start_with(setup).await;
    let (state, older_state) = (cluster.folder().join("node-1/state"), cluster.folder().join("older-state"));
    eventually("the first data key", WITHIN, async || !key_status(&cluster).await.data_keys.is_empty()).await;
    cluster.stop_node(1, WITHIN).await;
    assert!(Command::new("cp").arg("-a").args([&state, &older_state]).status().unwrap().success());
    cluster.start_node(1);
    cluster.leader().await;
    replace_root_key(&cluster).await;

    cluster.kill_node(1);
    fs::remove_dir_all(&state).unwrap();
    fs::rename(older_state, state).unwrap();
    cluster.start_node(1);
    cluster.leader().await;
}

#[tokio::test]
async fn the_new_key_suffices_to_replay_the_log_onto_an_empty_disk() {
    let setup = harness::Setup { own_root_keys: true, ..harness::Setup::three_nodes() };
    let mut cluster = Cluster::start_with(setup).await;
    // Enough entries that the node receives the rotation well after the first data key.
    for batch in 0..20 {
        let identities =
            (0..50).map(|n| v1::Identity { name: format!("i-{batch}-{n}"), ..identity() }.into());
        let request = v1::ApplyRequest { resources: identities.collect(), ..Default::default() };
        retry_until_response("identities", WITHIN, async || cluster.admin().apply(request.clone()).await)
            .await
            .unwrap();
    }
    replace_root_key(&cluster).await;

    let leader = cluster.leader().await;
    let lost = cluster.ids().into_iter().find(|node| *node != leader).unwrap();
    cluster.kill_node(lost);
    fs::remove_dir_all(cluster.folder().join(format!("node-{lost}"))).unwrap();
    cluster.start_node(lost);
    // Only a node that has checked its keys, and is still running, reports another one.
    install_next_key(&generate_root_key(cluster.folder(), "third.key"), &cluster, lost);
    wait_for_next_key(&cluster, &[lost]).await;
}

/// Rotates the root key, and removes the old one from every node.
async fn replace_root_key(cluster: &Cluster) {
    let new = generate_root_key(cluster.folder(), "new.key");
    for node in cluster.ids() {
        install_next_key(&new, cluster, node);
    }
    wait_for_next_key(cluster, &cluster.ids()).await;
    for step in ["rotate", "finish"] {
        expect_exit(&cluster.cli(["key", step, "root", "--reason", "yearly", "--yes"]), 0);
    }
    for key_file in cluster.ids().into_iter().map(|node| cluster.root_key_file(node)) {
        fs::rename(next_key_path(&key_file), &key_file).unwrap();
    }
}

/// A background task that applies one identity after another until it is stopped.
struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    client: Client,
    task: JoinHandle<Vec<String>>,
}

impl Load {
    fn start(client: Client) -> Self {
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stopped, counted, caller) = (Arc::clone(&stop), Arc::clone(&done), client.clone());
        let task = tokio::spawn(async move {
            let mut written = Vec::new();
            while !stopped.load(Ordering::SeqCst) {
                let name = format!("load-{}", written.len());
                let resource = v1::Identity { name: name.clone(), ..identity() };
                let request =
                    || v1::ApplyRequest { resources: vec![resource.clone().into()], ..Default::default() };
                // Transient errors during a leader change are retried; any other error fails the test.
                let write = async {
                    while let Err(error) = caller.apply(request()).await {
                        assert!(error.is_transient(), "a write failed: {error:?}");
                        tokio::task::yield_now().await;
                    }
                };
                tokio::time::timeout(WITHIN, write).await.expect("a write completes in time");
                written.push(name);
                counted.fetch_add(1, Ordering::SeqCst);
            }
            written
        });
        Self { stop, done, client, task }
    }

    /// Stops the load after at least `min_writes` writes, and checks that all of them were stored.
    async fn stop_and_verify(self, min_writes: u64) {
        eventually("some load", WITHIN, async || {
            let done = self.done.load(Ordering::SeqCst);
            if done >= min_writes { Ok(()) } else { Err(done) }
        })
        .await;
        self.stop.store(true, Ordering::SeqCst);
        let written = self.task.await.expect("no write fails");
        for name in written {
            let kind = v1::ResourceKind::Identity.into();
            let request = || v1::GetResourceRequest { kind, name: name.clone() };
            let found =
                retry_until_response(&name, WITHIN, async || self.client.get_resource(request()).await).await;
            assert!(found.is_ok(), "{name} was acknowledged and is lost: {found:?}");
        }
    }
}

/// Declares targets with one admin secret each, and returns the resulting changes.
async fn declare_targets(stage: &Stage) -> Vec<v1::ResourceChange> {
    let target = |number: usize| v1::Target {
        name: format!("target-{number}"),
        ..stage.target(&format!("{ROTATOR_PASSWORD}-{number}"))
    };
    let all: Vec<v1::Resource> = (0..TARGETS).map(|number| target(number).into()).collect();
    let mut changes = Vec::new();
    for chunk in all.chunks(CHUNK_SIZE) {
        let request = || v1::ApplyRequest { resources: chunk.to_vec(), ..Default::default() };
        let response = stage.call_with_retry("targets", async || stage.client.apply(request()).await).await;
        changes.extend(response.changes);
    }
    changes
}

async fn key_status(cluster: &Cluster) -> v1::GetKeyStatusResponse {
    let client = cluster.admin();
    eventually("the status of the keys", WITHIN, async || {
        client.get_key_status(v1::GetKeyStatusRequest {}).await.map_err(|error| error.to_string())
    })
    .await
}

/// Waits until exactly these nodes hold the next root key, and returns its id.
async fn wait_for_next_key(cluster: &Cluster, nodes: &[u64]) -> String {
    eventually(format!("the next root key on {nodes:?}"), WITHIN, async || {
        let keys = key_status(cluster).await;
        let next = keys.root_keys.iter().find(|key| key.state == "held" && key.holders == nodes);
        next.map(|key| key.id.clone()).ok_or(format!("{keys:?}"))
    })
    .await
}

/// Generates a root key with the CLI.
fn generate_root_key(folder: &Path, name: &str) -> PathBuf {
    let path = folder.join(name);
    let output = harness::cluster::revolve(["key", "generate", "root", "--to"]).arg(&path).output().unwrap();
    assert!(output.status.success(), "{}", combined_output(&output));
    path
}

/// Atomically installs the next root key where the node looks for it, with private permissions from the start.
fn install_next_key(key: &Path, cluster: &Cluster, node: u64) {
    let next = next_key_path(&cluster.root_key_file(node));
    let draft = next.with_extension("draft.key");
    fs::copy(key, &draft).unwrap();
    fs::rename(draft, next).unwrap();
}

fn next_key_path(key_file: &Path) -> PathBuf {
    let mut name = key_file.to_path_buf().into_os_string();
    name.push(".next");
    name.into()
}

fn write_private(path: &Path, content: &str) {
    use std::os::unix::fs::PermissionsExt;
    fs::write(path, content).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

/// Asserts a command's exit code, and returns its stdout and stderr.
fn expect_exit(output: &Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{}", combined_output(output));
    combined_output(output)
}

fn combined_output(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}
