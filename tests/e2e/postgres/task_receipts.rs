//! An auditor verifies the receipt of a task without the cluster, using keys that were saved beforehand.

use std::{fs, path::Path, process::Output};

use api::v1;
use harness::{
    Cluster,
    cluster::revolve,
    eventually,
    http::{get, json_request},
};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use harness::stage::{GROUP, Login, ROTATOR_PASSWORD, Setup, Stage, TARGET, WITHIN};

const IDENTITY: &str = "nightly-report";
/// A second target for the same server, whose consumer address does not serve PostgreSQL.
const POOLED: &str = "pooled";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receipt_records_observations_and_verifies_offline_after_key_rotation() {
    let mut stage = start_fixture().await;
    let folder = stage.cluster.folder().to_owned();
    let path = |name: &str| folder.join(name).to_str().unwrap().to_owned();
    let (saved_keys, receipt, evidence) = (path("jwks.json"), path("nightly.jws"), path("evidence.json"));
    fs::write(&saved_keys, get(&stage.cluster, 1, "/.well-known/jwks.json", None).await.1).unwrap();
    let (own, other) =
        (issue_workload_token(&stage.cluster, IDENTITY), issue_workload_token(&stage.cluster, "other"));
    let as_own =
        |line: &str, code| expect_exit_code(&stage.cluster.cli_as(Path::new(&own), line.split(' ')), code);

    as_own(&format!("task start nightly --step extract={TARGET}/{GROUP} --on-behalf-of ann"), 0);
    let leased = stage.cluster.cli_as(Path::new(&own), ["task", "step", "nightly", "extract", "-o", "json"]);
    let leased: Value = serde_json::from_slice(&leased.stdout).unwrap();
    let text = |name: &str| leased[0][name].as_str().unwrap().to_owned();
    let login = Login { version: 0, username: text("username"), password: text("password") };
    login.session(&stage.postgres).await.batch_execute("SELECT * FROM items").await.unwrap();
    assert_contains_all(&as_own("task receipt nightly", 2), &["the task goes on", "lease-1 has not ended"]);
    as_own("task complete nightly", 0);
    let shown = as_own(&format!("task receipt nightly --wait --out {receipt}"), 0);
    assert!(!login.works(&stage.postgres).await);
    let consumers = format!("localhost:{}: refused at", stage.target_port());
    let facts =
        ["refused at every known place", "token nightly-report", "reports-may-lease", "ann (unproven)"];
    assert_contains_all(&shown, &facts);
    assert_contains_all(&shown, &[&login.username, "read public.items", &consumers]);

    assert_receipts_are_hidden_from(&stage, &other).await;

    let token = fs::read_to_string(&own).unwrap();
    let request = json!({ "target": POOLED, "role": GROUP, "task": "ad/hoc" });
    assert_eq!(
        json_request(&stage.cluster, 1, "/v1/leases", token.trim(), Some(&request)).await.unwrap().0,
        200
    );
    as_own("task complete ad/hoc", 0);
    assert_contains_all(
        &as_own("task receipt ad/hoc --wait", 2),
        &["not proven everywhere", "lease-2 was not tried at"],
    );
    let (status, response) =
        json_request(&stage.cluster, 1, "/v1/tasks/ad%2Fhoc/receipt", token.trim(), None).await.unwrap();
    assert_eq!((status, &response["receipt"]["result"]), (200, &json!("unproven")), "{response}");

    expect_exit_code(
        &stage.cluster.cli(["key", "rotate", "signing", "--immediately", "--reason", "drill", "--yes"]),
        0,
    );
    fs::write(
        &evidence,
        stage.cluster.cli(["report", "evidence", "--identity", IDENTITY, "-o", "json"]).stdout,
    )
    .unwrap();
    replace_root_key(&stage.cluster).await;
    let later = path("later.jws");
    as_own(&format!("task receipt nightly --out {later}"), 0);
    let head: Value =
        serde_json::from_slice(&stage.cluster.cli(["ledger", "head", "-o", "json"]).stdout).unwrap();
    stage.cluster.kill_node(1);

    let verify = |file: &str, extra_args: &[&str], code| {
        expect_exit_code(
            &revolve(["receipt", "verify", file, "--keys", &saved_keys]).args(extra_args).output().unwrap(),
            code,
        )
    };
    assert_contains_all(&verify(&receipt, &[], 0), &facts);
    assert_contains_all(&verify(&evidence, &[], 2), &["Task nightly of", "Task ad/hoc of"]);
    assert_contains_all(&verify(&later, &[], 1), &["if the root key was replaced"]);
    verify(&later, &["--key", head["publicKey"].as_str().unwrap()], 0);
    let jws = fs::read_to_string(&receipt).unwrap();
    fs::write(&receipt, format!("\u{feff}{}\r\n{}\r\n", &jws[..76], jws[76..].trim())).unwrap();
    verify(&receipt, &[], 0);
}

async fn start_fixture() -> Stage {
    let cluster = harness::Setup { own_root_keys: true, ..harness::Setup::default() };
    let stage = Stage::start_empty(Setup { cluster, ..Setup::default() }).await;
    let table = format!("CREATE TABLE items (id int); GRANT SELECT ON items TO {GROUP}");
    stage.postgres.admin().await.batch_execute(&table).await.unwrap();
    let pool = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (mut direct, mut pooled) = (stage.target(ROTATOR_PASSWORD), stage.target(ROTATOR_PASSWORD));
    direct.params.insert("consumer_host".into(), "localhost".into());
    direct.params.insert("pooler".into(), "none".into());
    pooled.params.insert("consumer_port".into(), pool.local_addr().unwrap().port().to_string());
    pooled.name = POOLED.into();
    tokio::spawn(async move { while pool.accept().await.is_ok() {} });
    let identity = |name: &str| v1::Identity { name: name.into(), ..harness::stage::identity() };
    let template = |target: &str| v1::LeaseTemplate {
        name: format!("read-{target}"),
        target: target.into(),
        role: GROUP.into(),
        max_ttl_ms: 3_600_000,
        identities: vec![IDENTITY.into()],
        ..Default::default()
    };
    let policy = v1::Policy {
        name: "reports-may-lease".into(),
        policy: r#"permit (principal, action in [Action::"issue", Action::"renew"], resource);"#.into(),
    };
    let resources = vec![
        identity(IDENTITY).into(),
        identity("other").into(),
        direct.into(),
        pooled.into(),
        template(TARGET).into(),
        template(POOLED).into(),
        policy.into(),
    ];
    let request = v1::ApplyRequest { resources, ..Default::default() };
    stage
        .call_with_retry("the declarations", async || stage.client.apply_resources(request.clone()).await)
        .await;
    stage
}

/// Issues a workload token for this identity, and returns the path of its file.
fn issue_workload_token(cluster: &Cluster, identity: &str) -> String {
    let file = cluster.folder().join(format!("{identity}.token")).to_str().unwrap().to_owned();
    expect_exit_code(
        &cluster.cli([
            "token",
            "issue",
            identity,
            "--role",
            "workload",
            "--identity",
            identity,
            "--out",
            &file,
        ]),
        0,
    );
    file
}

async fn replace_root_key(cluster: &Cluster) {
    let draft = cluster.folder().join("draft.key");
    expect_exit_code(&revolve(["key", "generate", "root", "--to"]).arg(&draft).output().unwrap(), 0);
    fs::rename(draft, cluster.root_key_file(1).with_extension("key.next")).unwrap();
    eventually("the next root key to be accepted", WITHIN, async || {
        let output = cluster.cli(["key", "rotate", "root", "--reason", "yearly", "--yes"]);
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    })
    .await;
}

fn expect_exit_code(output: &Output, code: i32) -> String {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

fn assert_contains_all(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "`{part}` is not in:\n{text}");
    }
}

/// Checks that the token in the file `other` can read no receipt of this identity.
async fn assert_receipts_are_hidden_from(stage: &Stage, other: &str) {
    let foreign =
        expect_exit_code(&stage.cluster.cli_as(Path::new(other), ["task", "receipt", "nightly"]), 5);
    assert_contains_all(&foreign, &["no task `nightly` of `other`"]);
    let foreign = fs::read_to_string(other).unwrap();
    for route in
        ["/v1/tasks/nightly/receipt?identity=nightly-report", "/v1/identities/nightly-report/receipts"]
    {
        assert_eq!(
            json_request(&stage.cluster, 1, route, foreign.trim(), None).await.unwrap().0,
            403,
            "{route}"
        );
    }
}
