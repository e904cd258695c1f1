//! Old segments of the audit log and the ledger move to the archive, and everything that needs them still works.

use std::{
    fs,
    path::{Path, PathBuf},
};

use harness::{
    Cluster, Setup, eventually,
    stage::{WITHIN, demo::DemoStage},
};
use revolve_client::v1;
use serde_json::Value;

/// Seals a segment after a few dozen entries, and deletes it from the nodes as soon as it is archived.
const SMALL_SEGMENTS: &str = "[history]\nsegment_mib = 0.01\nkeep_mib = 0\n";

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_serves_readers_new_nodes_and_restores() {
    let configuration = format!("{SMALL_SEGMENTS}archive = \"archive\"\n");
    let mut cluster = Cluster::start_with(Setup { configuration, ..Setup::three_nodes() }).await;
    let (archive, backup) = (cluster.folder().join("archive"), cluster.folder().join("old.backup"));
    cluster.token("leaked", "leaked", "auditor").await;
    run(&cluster, &format!("cluster snapshot save {} --reason test", backup.display())).unwrap();
    run(&cluster, "token revoke leaked --reason leaked --yes").unwrap();
    revoke_tokens(&cluster, 0..150).await;

    // The archive is a mount that is missing.
    wait_for_finding(&cluster, Some("No such file or directory")).await;
    assert!(cluster.ids().into_iter().all(|id| has_first_segment(&cluster, id, "audit")));
    fs::create_dir(&archive).unwrap();
    wait_for_finding(&cluster, None).await;
    wait_until_deleted(&cluster, "audit").await;
    assert!(has_first_segment(&cluster, 1, "ledger"), "the last backup needs the ledger");
    let newer = cluster.folder().join("new.backup");
    run(&cluster, &format!("cluster snapshot save {} --reason test", newer.display())).unwrap();
    wait_until_deleted(&cluster, "ledger").await;

    // A node that has lost its history gets the rest from the others.
    cluster.stop_node(1, WITHIN).await;
    for chain in ["audit", "ledger"] {
        fs::remove_dir_all(data_dir(&cluster, 1).join(chain)).unwrap();
    }
    cluster.start_node(1);
    assert_whole_history(&cluster).await;

    let archived = fs::read_dir(&archive).unwrap().next().unwrap().unwrap().path();
    let kept = destroy_all_but_a_data_dir(&mut cluster).await;
    let restore = |sources: &[&Path]| {
        let config = cluster.folder().join("node-1.toml");
        let sources = sources.iter().map(|path| format!(" --ledger {}", path.display())).collect::<String>();
        run(
            &cluster,
            &format!("cluster snapshot restore {} --config {}{sources}", backup.display(), config.display()),
        )
    };
    assert!(restore(&[&kept]).unwrap_err().contains("no ledger was found"));
    let start = cluster.folder().join("start");
    fs::create_dir(&start).unwrap();
    let first =
        fs::read_dir(archived.join("ledger")).unwrap().map(|entry| entry.unwrap().path()).min().unwrap();
    fs::copy(&first, start.join(first.file_name().unwrap())).unwrap();
    assert!(restore(&[&start, &kept]).unwrap_err().contains("shows that it went on"));
    assert!(restore(&[&archived]).unwrap_err().contains("never has the newest revocations"));
    restore(&[&kept, &archived]).unwrap();
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    let tokens = json(&cluster, "token list");
    let leaked = tokens.as_array().unwrap().iter().find(|token| token["name"] == "leaked").unwrap();
    assert!(leaked.to_string().contains("\"revoked\":\"2"), "{leaked}");

    // The restored cluster reuses the numbers of audit records that the archive already has.
    run(&cluster, "cluster snapshot confirm --reason test --yes").unwrap();
    revoke_tokens(&cluster, 200..350).await;
    run(&cluster, &format!("cluster snapshot save {}2 --reason test", newer.display())).unwrap();
    wait_until_deleted(&cluster, "audit").await;
    assert_whole_history(&cluster).await;
    assert_eq!(json(&cluster, "audit list --object token/t-0"), Value::Array(Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn history_that_the_only_node_has_lost_is_a_critical_finding() {
    let mut cluster = Cluster::start().await;
    revoke_tokens(&cluster, 0..3).await;
    cluster.stop_node(1, WITHIN).await;
    fs::remove_dir_all(data_dir(&cluster, 1).join("audit")).unwrap();
    cluster.start_node(1);
    let finding = eventually("the finding", WITHIN, async || {
        let findings = json(&cluster, "finding list --kind history-lost");
        if findings[0].is_null() { Err(findings) } else { Ok(findings[0].clone()) }
    })
    .await;
    assert!(
        finding["severity"] == "critical" && finding.to_string().contains("of the audit log"),
        "{finding}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_says_that_records_were_discarded() {
    let configuration = format!("{SMALL_SEGMENTS}discard = true\n");
    let stage = DemoStage::with_credential(Setup { configuration, ..Setup::default() });
    let stage = stage.await;
    let identity = stage.credential().await.identity;
    revoke_tokens(&stage.cluster, 0..50).await;
    wait_until_deleted(&stage.cluster, "audit").await;
    assert!(run(&stage.cluster, "audit verify").unwrap().contains("discarded without an archive"));
    let report = run(&stage.cluster, &format!("report evidence --identity {identity}")).unwrap();
    assert!(report.contains("This report is incomplete. The audit records until"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn evidence_includes_rotations_that_are_no_longer_listed() {
    let configuration = format!("{SMALL_SEGMENTS}archive = \"archive\"\n");
    let stage = DemoStage::with_credential(Setup { configuration, ..Setup::default() });
    let stage = stage.await;
    fs::create_dir(stage.cluster.folder().join("archive")).unwrap();
    let credential = stage.credential().await;
    for _ in 0..18 {
        run(&stage.cluster, &format!("rotate {}", credential.name)).unwrap();
    }
    wait_until_deleted(&stage.cluster, "audit").await;
    let report = json(&stage.cluster, &format!("report evidence --identity {}", credential.identity));
    assert!(
        report["omissions"][0].as_str().unwrap().contains("rotations lacks 2 older"),
        "{}",
        report["omissions"]
    );
    assert!(report["records"].as_array().unwrap().iter().any(|record| record["object"] == "rotation/rot-1"));
    assert_eq!(report["chain"]["intact"], true);

    let files = stage.cluster.folder().join("archive").read_dir().unwrap().next().unwrap().unwrap().path();
    let oldest = files.join("audit").read_dir().unwrap().map(|entry| entry.unwrap().path()).min().unwrap();
    fs::remove_file(oldest).unwrap();
    let report = json(&stage.cluster, &format!("report evidence --identity {}", credential.identity));
    assert!(report["omissions"].to_string().contains("log is not intact"), "{}", report["omissions"]);
}

/// Adds two audit records and a ledger entry for each number.
async fn revoke_tokens(cluster: &Cluster, numbers: std::ops::Range<u32>) {
    let admin = cluster.admin();
    for number in numbers {
        let name = format!("t-{number}");
        cluster.token(&name, "job", "auditor").await;
        harness::retry_until_response("a revocation", WITHIN, async || {
            admin.revoke_token(v1::RevokeTokenRequest { name: name.clone(), reason: "r".repeat(100) }).await
        })
        .await
        .unwrap();
    }
}

/// Waits until the finding about the archive contains `text`, or until there is none.
async fn wait_for_finding(cluster: &Cluster, text: Option<&str>) {
    eventually(format!("the archive's finding to be {text:?}"), WITHIN, async || {
        let findings = json(cluster, "finding list --kind history-unarchived");
        let is_expected = text.map_or(findings[0].is_null(), |text| findings.to_string().contains(text));
        if is_expected { Ok(()) } else { Err(findings) }
    })
    .await;
}

async fn wait_until_deleted(cluster: &Cluster, chain: &str) {
    eventually(format!("the nodes to delete the start of the {chain}"), WITHIN, async || {
        !cluster.ids().into_iter().any(|id| has_first_segment(cluster, id, chain))
    })
    .await;
}

/// Every node verifies the audit log from the first record on, and exports the whole ledger.
async fn assert_whole_history(cluster: &Cluster) {
    for id in cluster.ids() {
        cluster.ready(id).await;
        let client = cluster.client_of(id);
        eventually(format!("node {id} to verify the audit log"), WITHIN, async || {
            let chain = client.verify_audit(v1::VerifyAuditRequest {}).await;
            if chain.as_ref().is_ok_and(|chain| chain.intact && chain.skipped == 0) {
                Ok(())
            } else {
                Err(chain)
            }
        })
        .await;
        let mut entries = client.watch_ledger(v1::WatchLedgerRequest::default()).await.unwrap();
        let mut count = 0;
        while let Some(response) = entries.message().await.unwrap() {
            count += 1;
            assert_eq!(response.entry.unwrap().sequence, count);
        }
        assert_eq!(json(cluster, "ledger head")["sequence"], count);
    }
    assert_eq!(json(cluster, "audit get 1")["sequence"], 1);
    let revoked = json(cluster, "audit list --object token/leaked");
    assert_eq!(revoked[0]["action"], "token.issue", "{revoked}");
}

async fn destroy_all_but_a_data_dir(cluster: &mut Cluster) -> PathBuf {
    for id in cluster.ids() {
        cluster.stop_node(id, WITHIN).await;
    }
    let kept = cluster.folder().join("kept");
    fs::rename(data_dir(cluster, 3), &kept).unwrap();
    for id in [1, 2] {
        fs::remove_dir_all(data_dir(cluster, id)).unwrap();
    }
    kept
}

fn has_first_segment(cluster: &Cluster, id: u64, chain: &str) -> bool {
    data_dir(cluster, id).join(format!("{chain}/{:020}.{chain}", 1)).exists()
}

fn data_dir(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.folder().join(format!("node-{id}"))
}

/// Returns the standard output, or both outputs if the command fails. Exit code 2 only asks for attention.
fn run(cluster: &Cluster, line: &str) -> Result<String, String> {
    let output = cluster.cli_with_retries(line.split(' '));
    let stdout = String::from_utf8(output.stdout).unwrap();
    if matches!(output.status.code(), Some(0 | 2)) {
        Ok(stdout)
    } else {
        Err(stdout + &String::from_utf8_lossy(&output.stderr))
    }
}

fn json(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&run(cluster, &format!("{line} -o json")).unwrap()).unwrap()
}

mod suite_stores {
    use super::{
        super::minio::{Minio, SECRET_KEY},
        *,
    };

    #[tokio::test(flavor = "multi_thread")]
    async fn a_bucket_that_is_missing_or_full_raises_a_finding_and_loses_nothing() {
        let mut minio = Minio::new();
        let mut cluster = Cluster::start_with(minio.cluster_setup(SMALL_SEGMENTS)).await;
        cluster.token("leaked", "leaked", "auditor").await;
        revoke_tokens(&cluster, 0..80).await;
        wait_for_finding(&cluster, Some("`s3://logs/revolve` cannot be used")).await;
        assert!(has_first_segment(&cluster, 1, "audit"));

        minio.start().await;
        wait_for_finding(&cluster, None).await;
        wait_until_deleted(&cluster, "audit").await;

        let set_quota = |bytes: u64| {
            let quota = format!(r#"{{"quota":{bytes},"size":{bytes},"quotatype":"hard"}}"#);
            minio.put("/minio/admin/v3/set-bucket-quota?bucket=logs", &quota).unwrap();
        };
        set_quota(1);
        revoke_tokens(&cluster, 80..160).await;
        wait_for_finding(&cluster, Some("quota")).await;
        let leader = cluster.leader().await;
        let (_, log) = cluster.stop_node(leader, WITHIN).await;
        assert!(!log.contains(SECRET_KEY));
        cluster.start_node(leader);
        set_quota(1 << 30);
        wait_for_finding(&cluster, None).await;
        wait_until_deleted(&cluster, "ledger").await;
        assert_whole_history(&cluster).await;
    }
}
