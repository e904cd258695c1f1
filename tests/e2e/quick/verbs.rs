//! The verbs `get` and `delete` of the nouns that are not resources.

use std::path::Path;

use harness::{
    Cluster, Setup,
    cluster::revolve,
    dev::Dev,
    eventually,
    stage::{CREDENTIAL, WITHIN, demo::DemoStage},
};
use serde_json::Value;

/// Runs the command line as admin, and returns its output.
pub fn succeed(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.cli(arguments.iter().copied());
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{arguments:?}\n{stdout}{stderr}");
    stdout.into_owned()
}

#[tokio::test]
async fn get_shows_what_list_shows_and_delete_needs_the_same_confirmation() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let cluster = &stage.cluster;
    let run = |line: &str| succeed(cluster, &line.split(' ').collect::<Vec<_>>());
    let exit_code = |line: &str| cluster.cli(line.split(' ')).status.code().unwrap();
    let json = |line: &str| serde_json::from_str::<Value>(&run(&format!("{line} -o json"))).unwrap();

    run("token issue ci --role auditor");
    assert_eq!(json("token get ci")["role"], "auditor");
    assert_eq!(json("audit get 2"), json("audit list")[1]);
    assert_eq!(json("secret list")[0]["metadata"]["name"], CREDENTIAL);
    let invitation = cluster.folder().join("plant.invitation");
    run(&format!("worker invite plant --network plant --reason test --out {}", invitation.display()));
    assert_eq!(json("worker get plant"), json("worker list")[0]);

    let unknown =
        ["token get x", "worker get x", "job get x", "task get x", "lease get lease-9", "finding get find-9"];
    for line in unknown.into_iter().chain(["approval get call-1", "certificate get x", "audit get 999999"]) {
        assert_eq!(exit_code(line), 5, "{line}");
    }
    assert_eq!(exit_code("worker delete ci --reason test --yes"), 5, "`ci` is not a worker");
    for line in ["token delete ci --reason test", "worker delete plant --reason test"] {
        assert_eq!(exit_code(line), 64, "{line}");
        run(&format!("{line} --yes"));
    }
    for name in ["ci", "plant"] {
        assert!(json(&format!("token get {name}"))["revoked"].is_string(), "{name}");
    }

    let rotation = json("rotation list")[0]["id"].as_str().unwrap().to_owned();
    assert_eq!(exit_code(&format!("rotation delete {rotation} --yes")), 5);
    run(&format!("rotation get {rotation}"));
    run(&format!("schedule delete {CREDENTIAL} --yes"));
    assert_eq!(json("schedule list"), Value::Array(Vec::new()));
}

#[tokio::test]
async fn leases_tasks_jobs_findings_and_contexts_are_shown_and_deleted() {
    let dev = Dev::start(&[]).await;
    let home = tempfile::tempdir().unwrap();
    let admin = dev.variable("REVOLVE_TOKEN_FILE");
    let run_as = |token: &Path, line: &str| {
        let mut command = revolve(line.split(' ').chain(["-o", "json"]));
        command.env("REVOLVE_ADDR", dev.variable("REVOLVE_ADDR")).env("REVOLVE_TOKEN_FILE", token);
        let output = command.env("XDG_CONFIG_HOME", home.path()).output().unwrap();
        assert!(matches!(output.status.code(), Some(0 | 2)), "{line}: {output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default()
    };
    let run = |line: &str| run_as(admin.as_ref(), line);

    run("task start nightly --identity demo-job --step read=demo/readonly");
    assert_eq!(run("task get nightly")["identity"], "demo-job");
    run("task delete nightly");
    assert!(run("task list --open").as_array().unwrap().iter().all(|task| task["name"] != "nightly"));

    let lease = run("lease issue --identity demo-job --target demo --role readonly --task once");
    let id = lease["id"].as_str().unwrap();
    assert_eq!(run(&format!("lease get {id}"))["task"], "once");
    run(&format!("lease delete {id}"));
    let is_closed =
        async || run("lease list --open").as_array().unwrap().iter().all(|lease| lease["id"] != id);
    eventually("the lease to end", WITHIN, is_closed).await;

    let consumer = home.path().join("consumer.token");
    run(&format!("token issue batch --role consumer --consumer demo-app --out {}", consumer.display()));
    run_as(&consumer, "job start export --credential demo");
    assert_eq!(run("job get export")["credential"], "demo");
    run("job delete export --credential demo --reason test");
    assert_eq!(run("job list"), Value::Array(Vec::new()));

    let finding = run("finding list")[0].clone();
    let (object, kind) = (finding["object"].as_str().unwrap(), finding["kind"].as_str().unwrap());
    assert_eq!(run(&format!("finding get {object} --kind {kind}"))["next"], finding["next"]);

    run("context save dev");
    assert_eq!(run("context get dev"), run("context list")[0]);
    run("context delete dev --yes");
    assert_eq!(run("context list"), Value::Array(Vec::new()));
}

#[tokio::test]
async fn a_review_that_names_another_owner_warns_that_the_identity_keeps_its_own() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let review =
        "identity review orders-service --next 2090-01-01 --permissions a --usage b --expiry c --last-used d";
    for (owner, is_other) in [("Team-Orders", false), ("team-billing", true)] {
        let output = stage.cluster.cli(review.split(' ').chain(["--owner", owner]));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
        assert_eq!(stderr.contains("`team-orders`"), is_other, "{stderr}");
    }
}
