//! A restore never revives what was revoked, rotated or ended after the backup, even if every node was destroyed.

mod environment;

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use futures::{StreamExt as _, stream};
use harness::{Cluster, Setup, eventually, retry_expecting_success, retry_until_response, stage::WITHIN};
use provider_demo::DemoService;
use provider_sdk::Login;
use revolve_client::{Client, Error, ReceiptStage, SubscribeOptions, v1};
use secrecy::SecretString;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};

use self::environment::RestoreEnv;

/// The number of concurrent calls.
const CONCURRENCY: usize = 48;
/// The time limit for all of them to take effect at the target.
const APPLIED_WITHIN: std::time::Duration = std::time::Duration::from_secs(300);
/// The user that runs the nodes when root performs the restore.
const SERVICE_UID: u32 = 65_532;
const ADMIN_PASSWORD: &str = "the-administrator-of-the-demo";

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_revives_nothing_that_was_invalidated_after_the_backup() {
    restore_after_changes(50, 10).await;
}

mod suite_operations {
    /// Keeps two cores busy for minutes, which would starve the tests that CI runs beside it.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_restore_revives_none_of_2100_invalidated_logins() {
        super::restore_after_changes(1_000, 100).await;
    }
}

/// Takes a backup, revokes `versions` versions, rotates as many, ends `grant_count` grants, and restores the backup.
async fn restore_after_changes(versions: usize, grant_count: usize) {
    let mut env = RestoreEnv::start(3, versions).await;
    let grants = env.open_grants(grant_count).await;
    let backup = env.backup();

    let before = env.invalidate_everything(&grants).await;
    let ledger = env.destroy_all_but_a_ledger().await;
    let refused = env.restore(&backup, &[]);
    assert_eq!(refused.status.code(), Some(5), "{}", output_text(&refused));
    assert!(output_text(&refused).contains("no ledger was found"), "{}", output_text(&refused));

    let restored = env.restore(&backup, &["--ledger", ledger.to_str().unwrap()]);
    assert_eq!(restored.status.code(), Some(2), "secrets are lost: {}", output_text(&restored));
    env.start_all().await;
    env.assert_nothing_revived(&before, &grants).await;
    env.assert_paused_until_confirmed().await;
    env.assert_nothing_revived(&before, &grants).await;
    assert_eq!(
        env.working_logins(&grants).await,
        0,
        "some of {} old logins still work",
        2 * versions + grant_count
    );
}

#[tokio::test]
async fn data_loss_must_be_accepted_explicitly_and_is_audited() {
    let mut env = RestoreEnv::start(1, 4).await;
    let backup = env.backup();
    env.revoke(0).await;
    let seen = env.status().await.revision;
    assert!(seen > 0);
    let export = env.cluster.folder().join("ledger.jsonl");
    let exported = env.cluster.cli(["ledger", "export", export.to_str().unwrap()]);
    assert!(exported.status.success(), "{}", output_text(&exported));
    let verified = env.cluster.cli(["ledger", "verify", export.to_str().unwrap()]);
    assert!(verified.status.success(), "{}", output_text(&verified));
    env.revoke(1).await;
    let newest = env.status().await.revision;
    env.destroy_all_but_a_ledger().await;

    // A later revision has been seen than this ledger contains.
    let (ledger, seen) = (export.to_str().unwrap(), newest.to_string());
    let old = env.restore(&backup, &["--ledger", ledger, "--seen-revision", &seen]);
    assert_eq!(old.status.code(), Some(5), "{}", output_text(&old));
    assert!(output_text(&old).contains("is known to have been seen"), "{}", output_text(&old));
    let arguments = ["--ledger", ledger, "--seen-revision", &seen, "--accept-loss", "--yes"];
    assert_eq!(env.restore(&backup, &arguments).status.code(), Some(64), "a reason is needed");
    let why = "the disks are gone";
    let accepted = env.restore(&backup, &[&arguments[..], &["--reason", why]].concat());
    assert_eq!(accepted.status.code(), Some(2), "{}", output_text(&accepted));

    env.start_all().await;
    let status = env.status().await;
    assert!(status.revision > newest, "revision {} was already used", status.revision);
    assert_eq!(status.observing.and_then(|it| it.accepted_loss).as_deref(), Some(why));
    let restores = eventually("the audit log", WITHIN, async || {
        let records = env.client.watch_audit(v1::WatchAuditRequest::default()).await;
        let mut records = records.map_err(|error| error.to_string())?;
        let mut restores = Vec::new();
        while let Some(message) = records.message().await.map_err(|status| status.to_string())? {
            restores.extend(message.record.filter(|record| record.action == "cluster.restored"));
        }
        Ok::<_, String>(restores)
    })
    .await;
    assert!(restores.len() == 1 && restores[0].detail.contains(why), "{restores:?}");
    assert_eq!(env.read_error_code(0).await, "no_secret", "the ledger's revocation must be replayed");
    assert_eq!(env.read_error_code(2).await, "observing", "a lost version may have replaced this one");
}

#[tokio::test]
async fn revocations_that_only_a_consumer_recorded_survive_a_restore() {
    let mut env = RestoreEnv::start(1, 4).await;
    let grants = env.open_grants(1).await;
    let backup = env.backup();
    env.revoke(0).await;
    let early = env.cluster.folder().join("early.ledger");
    let exported = env.cluster.cli(["ledger", "export", early.to_str().unwrap()]);
    assert!(exported.status.success(), "{}", output_text(&exported));
    let known = env.status().await.revision;
    let before = env.invalidate_everything(&grants).await;
    let record = env.save_consumer_record(before.revision);
    env.destroy_all_but_a_ledger().await;

    // One record has a gap, and the other has been tampered with.
    let (early, kept) = (early.to_str().unwrap(), record.to_str().unwrap());
    let lines = fs::read_to_string(&record).unwrap();
    let (holes, forged) = (record.with_extension("holes"), record.with_extension("forged"));
    let with_a_hole = lines.lines().filter(|line| !line.contains(&format!("\"revision\":{},", known + 1)));
    fs::write(&holes, with_a_hole.map(|line| format!("{line}\n")).collect::<String>()).unwrap();
    fs::write(&forged, lines.replacen("\"c-0\"", "\"c-3\"", 1)).unwrap();
    for (file, problem) in [
        (&holes, format!("no record holds revision {}", known + 1)),
        (&forged, "contradict each other".to_owned()),
    ] {
        let refused = env.restore(&backup, &["--ledger", early, "--consumer", file.to_str().unwrap()]);
        assert_eq!(refused.status.code(), Some(5), "{}", output_text(&refused));
        assert!(output_text(&refused).contains(&problem), "{}", output_text(&refused));
    }

    let restored = env.restore(&backup, &["--ledger", early, "--consumer", &format!("edge={kept}")]);
    assert_eq!(restored.status.code(), Some(2), "{}", output_text(&restored));
    let summary = format!("{} events after the ledger's end", before.revision - known);
    assert!(output_text(&restored).contains(&summary), "{}", output_text(&restored));
    env.start_all().await;
    let status = env.status().await;
    assert_eq!(status.observing.and_then(|it| it.accepted_loss), None, "nothing was lost");
    assert_eq!(status.revision, before.revision);
    for number in 0..2 * env.each {
        assert_eq!(env.read_error_code(number).await, "no_secret", "of credential {number}");
    }
    let consumer = env.consumer().await;
    assert!(consumer.delivered_up_to >= before.consumer.delivered_up_to, "{consumer:?}");
    let edge = env.cluster.client(env.cluster.consumer_token("edge").await);
    let acknowledge = async || edge.acknowledge(ReceiptStage::Enforced, [1..=before.revision], "").await;
    let again = retry("the acknowledgement to be accepted", acknowledge).await;
    assert_eq!(again, before.revision, "the consumer can acknowledge all that it received");
    env.confirm_and_wait().await;
    assert_eq!(env.working_logins(&grants).await, 0, "some old logins still work");
    let request = || v1::GetGrantRequest { id: grants[0].id.clone() };
    let grant = retry("the grant", async || env.client.get_grant(request()).await).await.grant.unwrap();
    assert_eq!(grant.stage, "awaiting-review", "{grant:?}");
}

async fn retry<T>(what: &str, call: impl AsyncFn() -> Result<T, Error>) -> T {
    retry_expecting_success(what, WITHIN, call).await
}

/// Waits for the cluster to respond, and returns the code of its refusal.
///
/// # Panics
///
/// Panics immediately if the call succeeds.
async fn refusal(call: impl AsyncFn() -> Result<(), Error>) -> String {
    let error = retry_until_response("a refusal", WITHIN, call).await.expect_err("the call must be refused");
    error.refused().unwrap_or_else(|| panic!("{error:?}")).code.clone()
}

fn name(number: usize) -> String {
    format!("c-{number}")
}

fn user(number: usize) -> String {
    format!("user_{number}")
}

fn password(number: usize) -> String {
    format!("the-first-password-of-{number}")
}

fn credential(number: usize) -> v1::Credential {
    v1::Credential {
        name: name(number),
        identity: harness::stage::identity().name,
        target: "demo".into(),
        strategy: "overlapping".into(),
        usernames: vec![user(number)],
        adopt_password: password(number),
        ..v1::Credential::default()
    }
}

fn schedule(number: usize) -> v1::Schedule {
    v1::Schedule {
        name: name(number),
        credential: name(number),
        ..harness::stage::schedule(harness::stage::no_overlap())
    }
}

fn output_text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn sequence(output: &Output) -> u64 {
    let value: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    value["sequence"].as_u64().unwrap_or_default()
}
