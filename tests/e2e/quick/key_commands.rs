//! Declares a key ring and follows its rotation with the command line.

use std::{path::PathBuf, process::Output};

use harness::{
    Cluster, Setup, eventually,
    stage::{LOOPBACK, WITHIN},
};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::{Value, json};

use crate::{export::write_private, verbs::succeed};

#[tokio::test]
async fn declarations_round_trip_and_only_an_admin_exposes_a_key() {
    let scene = KeyScene::start().await;
    let cluster = &scene.cluster;
    succeed(cluster, &["plan", "-f", &scene.write("keys.yaml", &declarations(true))]);
    let operator = scene.token_file("operator", &cluster.token("operator", "olga", "operator").await);
    let all = ["consumer", "register", "reader", "--owner=team", "--all"];
    assert_refused(&cluster.cli(all), "--accept-loss");
    let reader = document("Consumer", "reader", &json!({ "owner": "team", "subscription": { "all": true } }));
    succeed(cluster, &["apply", "--accept-loss", "-f", &scene.write("reader.yaml", &reader)]);
    let by_name = ["consumer", "register", "reader", "--owner=team", "--credential=data"];
    assert_refused(&cluster.cli_as(&operator, by_name), "would be read by consumer `reader`");
    let check_url = format!("--check-url=data=http://{}/check", cluster.client_address(1));
    succeed(cluster, &by_name);
    for (flag, refusal) in
        [("--key-role=signer", "would give its private keys"), (&check_url, "would sign requests")]
    {
        let arguments = ["consumer", "register", "reader", "--owner=team", "--credential=data", flag];
        assert_refused(&cluster.cli_as(&operator, arguments), refusal);
    }
    succeed(cluster, &["consumer", "register", "reader", "--owner=team", "--credential=data", &check_url]);

    let export = succeed(cluster, &["export"]);
    for expected in ["encryptsData: true", "tokenLifetime: 1s", "role: both", "checkUrl: "] {
        assert!(export.contains(expected), "{export}");
    }
    succeed(cluster, &["plan", "-f", &scene.write("export.yaml", &export)]);
    for (keys, refusal) in [
        (json!([{ "credential": "data", "role": "owner" }]), "keys[0].role"),
        (json!([{ "credential": "data" }, { "credential": "data" }]), "listed twice"),
        (json!([{ "credential": "data", "checkUrl": "not a URL" }]), "checkUrl"),
    ] {
        let file = scene.write("invalid.yaml", &consumer("reader", &keys));
        assert_refused(&cluster.cli(["apply", "-f", &file]), refusal);
    }
}

#[tokio::test]
async fn a_rotation_shows_its_phase_and_waits_for_reencryption_reports() {
    let scene = KeyScene::start().await;
    let cluster = &scene.cluster;
    succeed(cluster, &["schedule", "trigger", "data"]);
    scene
        .wait_for(&[
            "waiting for verifiers (phase 1 of 3)",
            "reader (never connected), writer (never connected)",
        ])
        .await;
    scene.waive(&["reader", "writer"]);
    scene
        .wait_for(&[
            "waiting for applications (phase 2 of 3)",
            "writer (never connected), re-encryption by reader, writer",
        ])
        .await;
    let report = |flags: &[&str]| {
        cluster.cli_as(&scene.reader, [&["consumer", "reencrypted", "data"], flags].concat())
    };
    assert_refused(&report(&["--key-version=2"]), "may still encrypt with the old key");
    scene.waive(&["writer"]);
    assert_refused(&report(&["--key-version=1"]), "is not current");
    assert_refused(&report(&["--key-version=2", "--consumer=writer"]), "only for itself");
    assert!(report(&["--key-version=2"]).status.success());
    scene.wait_for(&["re-encryption by writer"]).await;
    assert_eq!(scene.json(&["credential", "get", "data"])["status"]["ring"], json!([2, 1]));

    let as_admin = ["consumer", "reencrypted", "data", "--key-version=2", "--consumer=writer"];
    assert_refused(&cluster.cli(as_admin), "reason");
    succeed(cluster, &[&as_admin[..], &["--reason=it has no data"]].concat());
    scene.wait_for(&["testing the old value (phase 3 of 3)", "reader (never connected), writer"]).await;
    assert_eq!(scene.json(&["credential", "get", "data"])["status"]["ring"], json!([2]));

    succeed(cluster, &["apply", "--accept-loss", "-f", &scene.write("keys.yaml", &declarations(false))]);
    cluster.cli(["revoke", "data", "--yes", "--timeout=1s"]);
    let status = String::from_utf8(cluster.cli(["revocation", "status", "rev-1"]).stdout).unwrap();
    assert!(status.contains("still trusted by reader, writer"), "{status}");
}

/// A cluster with version 1 of the key `data`, and two consumers that never acknowledge.
struct KeyScene {
    cluster: Cluster,
    directory: tempfile::TempDir,
    /// The token file of the consumer `reader`.
    reader: PathBuf,
}

impl KeyScene {
    async fn start() -> Self {
        let cluster = Cluster::start_with(Setup { configuration: LOOPBACK.into(), ..Setup::default() }).await;
        let mut scene = Self { cluster, directory: tempfile::tempdir().unwrap(), reader: PathBuf::new() };
        succeed(&scene.cluster, &["apply", "-f", &scene.write("keys.yaml", &declarations(true))]);
        assert!(succeed(&scene.cluster, &["rotate", "data"]).contains("now uses version 1"));
        for (name, keys) in
            [("reader", json!([])), ("writer", json!([{ "credential": "data", "role": "both" }]))]
        {
            succeed(&scene.cluster, &["apply", "-f", &scene.write("consumer.yaml", &consumer(name, &keys))]);
        }
        scene.reader = scene.token_file("reader", &scene.cluster.consumer_token("reader").await);
        scene
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    fn token_file(&self, name: &str, token: &SecretString) -> PathBuf {
        write_private(&self.directory.path().join(name), token.expose_secret()).into()
    }

    fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&succeed(&self.cluster, &[arguments, &["-o", "json"]].concat())).unwrap()
    }

    fn waive(&self, consumers: &[&str]) {
        for consumer in consumers {
            succeed(&self.cluster, &["consumer", "waive", consumer, "--reason=it is stopped"]);
        }
    }

    async fn wait_for(&self, texts: &[&str]) {
        eventually(format!("a rotation to show {texts:?}"), WITHIN, async || {
            let list = succeed(&self.cluster, &["rotation", "list"]);
            if texts.iter().all(|text| list.contains(text)) { Ok(()) } else { Err(list) }
        })
        .await;
    }
}

fn declarations(encrypts_data: bool) -> String {
    let identity = json!({ "owner": "team", "purpose": "encrypts", "workload": "app", "environment": "test", "reviewBy": "2099-01-01" });
    let ring = json!({ "tokenLifetime": "1s", "encryptsData": encrypts_data });
    [
        document("Identity", "app", &identity),
        document("Target", "keys", &json!({ "provider": "signing-key" })),
        document("Credential", "data", &json!({ "identity": "app", "target": "keys", "keyRing": ring })),
        document("Schedule", "data", &json!({ "credential": "data", "timing": { "every": "90d" } })),
    ]
    .join("\n---\n")
}

fn consumer(name: &str, keys: &Value) -> String {
    document(
        "Consumer",
        name,
        &json!({ "owner": "team", "subscription": { "credentials": ["data"] }, "keys": keys }),
    )
}

fn document(kind: &str, name: &str, spec: &Value) -> String {
    json!({ "apiVersion": document::API_VERSION, "kind": kind, "metadata": { "name": name }, "spec": spec })
        .to_string()
}

#[track_caller]
fn assert_refused(output: &Output, text: &str) {
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(text), "{output:?}");
}
