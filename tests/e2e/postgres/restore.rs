//! What a cluster does at a real server after a restore from an archive that had fallen behind.

use std::fs;

use api::v1;
use harness::{
    eventually,
    http::json_request,
    stage::{
        GROUP, Login, Setup, Stage, TARGET, WITHIN, identity, is_session_alive, no_overlap, single_user,
    },
};
use serde_json::json;
use tempfile::TempDir;

/// No cluster has this mark, because their names consist of hexadecimal digits.
const FOREIGN_USER: &str = "revolve_bg_7_zzzzzz";

async fn start_with_archive(nodes: u64) -> (Stage, TempDir) {
    let parent = tempfile::tempdir().unwrap();
    let archive = parent.path().join("archive");
    fs::create_dir(&archive).unwrap();
    let configuration = format!("[history]\nbackup_days = 1\narchive = \"{}\"\n", archive.display());
    let cluster = harness::Setup { nodes, configuration, ..harness::Setup::default() };
    (Stage::start(Setup { cluster, ..Setup::default() }, &single_user(), no_overlap()).await, parent)
}

fn run(stage: &Stage, line: &str) -> String {
    let output = stage.cluster.cli_with_retries(line.split(' '));
    assert!(matches!(output.status.code(), Some(0 | 2)), "{line}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

async fn wait_until_archived(stage: &Stage) {
    eventually("the backup", WITHIN, async || run(stage, "status").contains("up to date; verified")).await;
}

/// Loses every disk, and restores and confirms on the first host. Returns what the restore has printed.
fn restore(stage: &mut Stage, before_restore: impl FnOnce()) -> String {
    stage.cluster.running().into_iter().for_each(|id| stage.cluster.kill_node(id));
    fs::remove_dir_all(stage.cluster.folder().join("node-1")).unwrap();
    before_restore();
    let config = stage.cluster.folder().join("node-1.toml");
    let report = run(stage, &format!("cluster snapshot restore --config {}", config.display()));
    stage.cluster.start_node(1);
    run(stage, "cluster snapshot confirm --reason checked --yes");
    report
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_lease_is_removed_with_its_session_and_the_user_of_another_cluster_stays() {
    let (mut stage, parent) = start_with_archive(1).await;
    let template = v1::LeaseTemplate {
        name: "read-orders".into(),
        target: TARGET.into(),
        role: GROUP.into(),
        max_ttl_ms: 3_600_000,
        identities: vec![identity().name],
        ..Default::default()
    };
    let request = v1::ApplyRequest { resources: vec![template.into()], ..Default::default() };
    stage.client.apply_resources(request).await.unwrap();
    let token = parent.path().join("job.token");
    run(
        &stage,
        &format!("token issue job --role workload --identity {} --out {}", identity().name, token.display()),
    );
    let token = fs::read_to_string(token).unwrap();
    let lease = async |stage: &Stage, task: &str| {
        let request = json!({ "target": TARGET, "role": GROUP, "task": task, "ttl": "15m" });
        let (_, issued) =
            json_request(&stage.cluster, 1, "/v1/leases", token.trim(), Some(&request)).await.unwrap();
        let text = |name: &str| issued[name].as_str().unwrap().to_owned();
        Login { version: 0, username: text("username"), password: text("password") }
    };
    let known = lease(&stage, "known").await.session(&stage.postgres).await;
    wait_until_archived(&stage).await;
    let (archive, away) = (parent.path().join("archive"), parent.path().join("away"));
    fs::rename(&archive, &away).unwrap();
    let lost = lease(&stage, "lost").await;
    let session = lost.session(&stage.postgres).await;
    let admin = stage.postgres.admin().await;
    admin.batch_execute(&format!("CREATE ROLE {FOREIGN_USER} LOGIN PASSWORD 'other'")).await.unwrap();

    restore(&mut stage, || fs::rename(&away, &archive).unwrap());
    eventually("the lost user to be gone", WITHIN, async || {
        !stage.postgres.roles().await.contains(&lost.username)
    })
    .await;
    assert!(!is_session_alive(&session).await && is_session_alive(&known).await);
    stage.postgres.try_login(FOREIGN_USER, "other").await.unwrap();
    let is_reported = |stage: &Stage| {
        run(stage, "finding list --kind secret-lost -o json").contains("lost leases or grants")
    };
    assert!(is_reported(&stage));
    admin.batch_execute(&format!("DROP ROLE {FOREIGN_USER}")).await.unwrap();
    eventually("the finding to be closed", WITHIN, async || !is_reported(&stage)).await;
    let leftovers = run(&stage, "finding list --kind grant-leftover -o json");
    assert!(leftovers.contains("cannot check what they have changed"), "{leftovers}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_node_whose_id_was_removed_gets_another_and_rotates() {
    let (mut stage, _parent) = start_with_archive(3).await;
    stage.cluster.kill_node(1);
    let removal = ["cluster", "remove", "node-1", "--reason", "lost", "--yes"];
    eventually("the removal", WITHIN, async || stage.cluster.cli(removal).status.success()).await;
    wait_until_archived(&stage).await;
    assert!(restore(&mut stage, || ()).contains("runs as node-4"));
    stage.rotate().await;
    assert!(stage.secret().await.works(&stage.postgres).await);
}
