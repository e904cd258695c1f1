//! The current binary reads what a release stored.

use std::fs;

use harness::{eventually, surroundings::revolve_bin};
use serde_json::Value;

use crate::cli::{DEADLINE, describe};
use crate::cluster::{ARCHIVE_DIRECTORY, Cluster, NODE_IDS};
use crate::fixture::{BACKUP_FILE, Fixture, LEDGER_FILE, Outputs, assert_state};
use crate::release::Release;

/// Starts all three nodes from their data directories.
pub async fn check_data_directories(release: &Release) {
    let (mut cluster, expected) = Fixture::unpack(release).into_cluster();
    cluster.start_all(&revolve_bin()).await;
    assert_state(cluster.cli(), &expected).await;
    assert_leaks_are_recognized(&cluster, &expected).await;
    cluster.wait_until_states_match().await;
}

/// Starts the nodes ten minutes after their last change, with an archive that is missing if they have one.
pub async fn check_start_without_archive(release: &Release) {
    let (mut cluster, expected) = Fixture::unpack(release).into_cluster_after(600);
    if release.has_archive() {
        fs::remove_dir_all(cluster.path().join(ARCHIVE_DIRECTORY)).unwrap();
    }
    for id in NODE_IDS {
        cluster.start_node(id, &revolve_bin());
    }
    let secret = eventually("the secret to be served", DEADLINE, async || {
        let output = cluster.cli().output("secret get shop-db -o json").await;
        let secret = serde_json::from_slice::<Value>(&output.stdout).ok();
        secret.filter(|_| output.status.success()).ok_or_else(|| describe(&output))
    })
    .await;
    assert_eq!(secret["password"], expected["secret get shop-db"]["password"]);
}

/// Restores the backup after all nodes were lost. The scenario revokes a token after it has saved the backup, so the
/// tokens only match if the ledger is applied too.
pub async fn check_restore(release: &Release) {
    let (mut cluster, mut expected) = Fixture::unpack(release).into_cluster();
    remove_data_directories(&cluster);
    let restore =
        format!("cluster snapshot restore {BACKUP_FILE} --ledger {LEDGER_FILE} --config node-1.toml --yes");
    cluster.cli().run(&restore).await;
    cluster.start_all(&revolve_bin()).await;

    // The restore repeats the revocation from the ledger, which therefore has a new time.
    let mut tokens = cluster.cli().json("token list").await;
    let revoked_at = revocation_time(&mut tokens).clone();
    assert!(revoked_at.is_string(), "the revocation in the ledger was not applied");
    *revocation_time(expected.get_mut("token list").unwrap()) = revoked_at;
    // The audit records written after the backup were lost with the nodes.
    let audit = expected.get_mut("audit list").unwrap().as_array_mut().unwrap();
    audit.truncate(audit.iter().position(|record| record["object"] == "token/leaked").unwrap());
    assert_restored(&cluster, expected).await;
}

/// Restores the cluster from its continuous backup, which has every change, after all else but the root key was lost.
pub async fn check_archive(release: &Release) {
    let (mut cluster, mut expected) = Fixture::unpack(release).into_cluster();
    remove_data_directories(&cluster);
    for file in [BACKUP_FILE, LEDGER_FILE] {
        fs::remove_file(cluster.path().join(file)).unwrap();
    }
    cluster.cli().run("cluster snapshot restore --config node-1.toml --yes").await;
    cluster.start_all(&revolve_bin()).await;

    // Consumers may have seen revisions that the archive lacks, so the feed skips ahead and begins with a snapshot.
    for consumer in expected.get_mut("consumer list").unwrap().as_array_mut().unwrap() {
        consumer["status"].as_object_mut().unwrap().remove("outstanding").unwrap();
    }
    assert_restored(&cluster, expected).await;
}

async fn assert_restored(cluster: &Cluster, mut expected: Outputs) {
    // A key that encrypts data is served only after the confirmation, because applications may have a newer one.
    let data_keys: Outputs = expected.remove_entry("secret get card-data").into_iter().collect();
    assert_state(cluster.cli(), &expected).await;
    assert_leaks_are_recognized(cluster, &expected).await;
    cluster.cli().run("cluster snapshot confirm --reason checked --yes").await;
    assert_state(cluster.cli(), &data_keys).await;
    cluster.wait_until_states_match().await;
}

fn remove_data_directories(cluster: &Cluster) {
    for id in NODE_IDS {
        fs::remove_dir_all(cluster.path().join(format!("node-{id}"))).unwrap();
    }
}

/// Values and tokens that were stored without fingerprints get them after the upgrade.
async fn assert_leaks_are_recognized(cluster: &Cluster, recorded: &Outputs) {
    let secret = &recorded["secret get shop-db"];
    fs::write(cluster.path().join("leaked.txt"), secret["password"].as_str().unwrap()).unwrap();
    let first_match = async |file: &str| {
        eventually(format!("a match for {file}"), DEADLINE, async || {
            let output = cluster.cli().output(&format!("leak check {file} -o json")).await;
            let result = serde_json::from_slice::<Value>(&output.stdout).ok();
            result.and_then(|result| result["matches"].get(0).cloned()).ok_or_else(|| describe(&output))
        })
        .await
    };
    let found = first_match("leaked.txt").await;
    assert!(found["name"] == "shop-db" && found["version"] == secret["version"], "{found}");
    assert_eq!(first_match("admin.token").await["kind"], "token");
}

fn revocation_time(tokens: &mut Value) -> &mut Value {
    let mut tokens = tokens.as_array_mut().unwrap().iter_mut();
    &mut tokens.find(|token| token["name"] == "leaked").unwrap()["revoked"]
}
