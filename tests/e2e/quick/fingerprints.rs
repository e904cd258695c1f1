//! A leaked value is recognized after it was erased, after both keys were replaced, and after a restore.

use std::{fs, process::Output};

use harness::stage::break_glass::{People, wait_for_grant_end};
use harness::stage::demo::DemoStage;
use harness::stage::{CREDENTIAL, Consumer, WITHIN};
use harness::{Cluster, Setup, eventually};
use revolve_client::v1;
use secrecy::ExposeSecret as _;
use serde_json::Value;

#[tokio::test]
async fn a_value_is_found_after_erasure_key_rotation_and_restore() {
    let mut stage = DemoStage::with_credential(Setup::default()).await;
    let _billing = Consumer::follow(&stage.consumer("billing").await);
    let first = stage.secret().await;
    stage.rotate().await;
    assert!(stage.log_in(&first).await.is_none());
    let people = People::create(&stage).await;
    let (grant, login) = people.activate_grant(3_600_000).await;
    people.alice.end_grant(v1::EndGrantRequest { id: grant.clone(), reason: "done".into() }).await.unwrap();
    wait_for_grant_end(&stage, &people.bob, &grant).await;
    let token = stage.cluster.token("ci", "ci", "auditor").await;
    let mut values = vec![
        (first.password, format!("{CREDENTIAL}@1")),
        (stage.secret().await.password, format!("{CREDENTIAL}@2")),
        (login.password, grant),
        (token.expose_secret().to_owned(), "ci".to_owned()),
    ];
    assert_found(&stage.cluster, &values);

    replace_keys(&stage.cluster).await;
    assert_found(&stage.cluster, &values);

    run(&stage.cluster, "cluster snapshot save backup.snap --reason test", 0);
    stage.rotate().await;
    values.push((stage.secret().await.password, format!("{CREDENTIAL}@3")));
    run(&stage.cluster, "ledger export kept.ledger", 0);
    // An export that is ahead of the cluster, as after a lossy restore, would never get another entry.
    let ahead = stage.cluster.cli(["ledger", "export", "--after", "1000000"]);
    assert!(
        !ahead.status.success() && String::from_utf8_lossy(&ahead.stderr).contains("new file"),
        "{ahead:?}"
    );
    stage.cluster.kill_node(1);
    fs::remove_dir_all(stage.cluster.folder().join("node-1")).unwrap();
    // The exit code reports that the value of version 3 is lost. Only the ledger has its fingerprint.
    run(&stage.cluster, "cluster snapshot restore backup.snap --config node-1.toml --ledger kept.ledger", 2);
    stage.cluster.start_node(1);
    stage.cluster.ready(1).await;
    assert_found(&stage.cluster, &values);
}

/// Replaces the data key and the root key, and destroys the old ones.
async fn replace_keys(cluster: &Cluster) {
    run(cluster, "key rotate data --reason test --yes --wait --timeout 2m", 0);
    run(cluster, "key generate root --to new.key", 0);
    let next = format!("{}.next", cluster.root_key_file(1).display());
    fs::rename(cluster.folder().join("new.key"), &next).unwrap();
    eventually("the node to accept the next root key", WITHIN, async || {
        cluster.cli(["key", "rotate", "root", "--reason", "test", "--yes"]).status.success()
    })
    .await;
    run(cluster, "key finish root --reason test --yes", 0);
    fs::rename(next, cluster.root_key_file(1)).unwrap();
}

/// Asserts that each value matches exactly its subject.
fn assert_found(cluster: &Cluster, values: &[(String, String)]) {
    for (value, subject) in values {
        fs::write(cluster.folder().join("leaked.txt"), value).unwrap();
        let result: Value =
            serde_json::from_slice(&output(cluster, "leak check leaked.txt -o json").stdout).unwrap();
        let found = result["matches"].as_array().unwrap().iter().map(|found| {
            let name = found["name"].as_str().unwrap();
            if found["kind"] == "version" { format!("{name}@{}", found["version"]) } else { name.to_owned() }
        });
        assert_eq!(found.collect::<Vec<_>>(), [subject.as_str()]);
    }
}

fn run(cluster: &Cluster, line: &str, exit_code: i32) {
    let output = output(cluster, line);
    assert_eq!(output.status.code(), Some(exit_code), "`{line}`: {output:?}");
}

fn output(cluster: &Cluster, line: &str) -> Output {
    harness::cluster::output_with_retries(
        cluster.command(line.split(' ')).current_dir(cluster.folder()),
        WITHIN,
    )
}
