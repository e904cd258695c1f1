//! A restored cluster observes before it acts: it probes the logins that it holds, reports the results, and changes nothing on a
//! real PostgreSQL until an admin confirms the restore.

use std::{fs, path::PathBuf, process::Output};

use harness::{Proxy, eventually};
use revolve_client::v1;
use serde_json::Value;

use harness::stage::{Login, Setup, Stage, TARGET, WITHIN, identity};

/// The name of an unreachable target.
const AWAY: &str = "away";

#[tokio::test]
async fn a_restored_cluster_reports_working_logins_before_changing_anything() {
    let cluster = harness::Setup::default();
    let mut stage = Stage::start_empty(Setup { proxy: true, cluster, ..Setup::default() }).await;
    let unreachable_proxy = Proxy::start(stage.postgres.address()).await;
    unreachable_proxy.refuse();
    declare(&stage, &unreachable_proxy).await;
    assert!(combined_output(&stage.cluster.cli(["cluster", "status"])).contains("backup   none yet"));
    let backup = back_up(&stage);

    // The revocation is recorded but not yet enforced when the cluster is lost, so `over` can still log in.
    stage.proxy().refuse();
    let subject = v1::revocation_subject::Subject::Credential("over".into());
    let revocation = v1::CreateRevocationRequest {
        subject: Some(v1::RevocationSubject { subject: Some(subject) }),
        reason_code: "cessation-of-operation".into(),
        reason: "not needed any more".into(),
        ack_within_ms: 3_600_000,
    };
    stage.client.create_revocation(revocation).await.unwrap();
    let ledger = stage.cluster.folder().join("kept.ledger").display().to_string();
    assert_success(&stage.cluster.cli(["ledger", "export", &ledger]));
    stage.cluster.kill_node(1);
    fs::remove_dir_all(stage.cluster.folder().join("node-1")).unwrap();
    // This password is changed outside Revolve in the meantime, so the ledger has no record of it.
    execute_sql(&stage, "ALTER ROLE app PASSWORD 'replaced-behind-the-back'").await;

    let config = stage.cluster.folder().join("node-1.toml").display().to_string();
    let backup = backup.to_str().unwrap();
    let restore = ["cluster", "snapshot", "restore", backup, "--config", &config, "--ledger", &ledger];
    let restored = stage.cluster.cli(restore);
    assert!(restored.status.success(), "{}", combined_output(&restored));
    stage.proxy().pass();
    let before = verifiers(&stage).await;
    stage.cluster.start_node(1);
    stage.cluster.leader().await;

    let restoration = wait_for_probes(&stage, 1).await;
    let odd: Vec<_> =
        restoration.odd.iter().map(|odd| (odd.credential.as_str(), probe_result(odd))).collect();
    assert_eq!(
        (restoration.to_look_at, restoration.log_in, restoration.refused, restoration.not_asked),
        (4, 2, 1, 1),
        "{restoration:?}"
    );
    assert_eq!(odd, [("away", "unknown"), ("over", "live"), ("replaced", "refused")]);
    let printed = combined_output(&stage.cluster.cli(["status"]));
    for line in [
        "2 of 4 versions work, 1 refused, 1 could not be tested",
        "replaced@1 (active) should work but is REFUSED",
        "over@1 (revoked) should be disabled but STILL WORKS",
        "away@1 (active) could not be tested",
    ] {
        assert!(printed.contains(line), "`{line}` is not in: {printed}");
    }
    let shown = combined_output(&stage.cluster.cli(["credential", "get", "replaced", "-o", "yaml"]));
    assert!(shown.contains("found: refused"), "{shown}");
    let report: Value = serde_json::from_slice(&stage.cluster.cli(["doctor", "-o", "json"]).stdout).unwrap();
    let logins = report["findings"].as_array().unwrap().iter().filter(|it| it["check"] == "logins");
    assert_eq!(logins.count(), 3, "{report}");
    assert_revocations_name_the_restore(&stage);
    assert_eq!(verifiers(&stage).await, before, "something was changed at the target");
    let revoked = Login { version: 1, username: "app_b".into(), password: "of-over".into() };
    assert!(revoked.works(&stage.postgres).await, "the revoked login still works before the confirmation");

    assert_success(&stage.cluster.cli(["cluster", "snapshot", "confirm", "--reason", "looked at", "--yes"]));
    eventually("the revoked login to be refused", WITHIN, async || {
        if revoked.works(&stage.postgres).await { Err("the login still works") } else { Ok(()) }
    })
    .await;
    let status = stage.status().await;
    assert_eq!(status.observing, None);
    eventually("the replaced login to be reported", WITHIN, async || {
        let refused = stage.status().await.refused_logins;
        if refused.iter().any(|login| login.starts_with("replaced: ")) { Ok(()) } else { Err(refused) }
    })
    .await;
}

/// The first revocation is refused, and the second waits until its timeout.
fn assert_revocations_name_the_restore(stage: &Stage) {
    for command in ["revoke away@9 --yes", "revoke away --yes --timeout 1s"] {
        let printed = combined_output(&stage.cluster.cli(command.split(' ')));
        assert!(printed.contains("its restore is not confirmed"), "`{command}` printed: {printed}");
    }
}

/// Adopts four existing credentials: one stays valid, one will be replaced, one will be revoked, and one is unreachable.
async fn declare(stage: &Stage, unreachable_proxy: &Proxy) {
    let roles = [("lives", "app_a", TARGET), ("replaced", "app", TARGET), ("over", "app_b", TARGET)];
    for (name, role, _) in roles {
        execute_sql(stage, &format!("ALTER ROLE {role} LOGIN PASSWORD 'of-{name}'")).await;
    }
    let mut unreachable = v1::Target { name: AWAY.into(), ..stage.target(harness::stage::ROTATOR_PASSWORD) };
    unreachable.params.insert("port".into(), unreachable_proxy.port().to_string());
    let mut resources =
        vec![identity().into(), stage.target(harness::stage::ROTATOR_PASSWORD).into(), unreachable.into()];
    for (name, role, target) in roles.into_iter().chain([("away", "app_a", AWAY)]) {
        let credential = v1::Credential {
            name: name.into(),
            identity: identity().name,
            target: target.into(),
            strategy: "single-user".into(),
            usernames: vec![role.into()],
            adopt_password: format!("of-{name}"),
            ..v1::Credential::default()
        };
        resources.push(credential.into());
    }
    stage.apply(resources).await;
}

/// Takes a backup, and checks that the cluster status reports it.
fn back_up(stage: &Stage) -> PathBuf {
    let path = stage.cluster.folder().join("backup");
    assert_success(&stage.cluster.cli([
        "cluster",
        "snapshot",
        "save",
        path.to_str().unwrap(),
        "--reason",
        "nightly",
    ]));
    let status_json: Value =
        serde_json::from_slice(&stage.cluster.cli(["cluster", "status", "-o", "json"]).stdout).unwrap();
    let last = &status_json["lastBackup"];
    assert!(last["at"].is_string() && last["applied"].as_u64() > Some(0), "{status_json}");
    let printed = combined_output(&stage.cluster.cli(["cluster", "status"]));
    assert!(printed.contains("\nbackup   20") && printed.contains(", up to entry "), "{printed}");
    path
}

/// Waits until all but `unreachable` versions were probed, and returns the results. A login that timed out is retried.
async fn wait_for_probes(stage: &Stage, unreachable: u32) -> v1::Restoration {
    eventually("every version to be probed", WITHIN, async || {
        let restoration = stage.status().await.observing.ok_or("the cluster is not observing")?;
        let probed = restoration.log_in + restoration.refused + restoration.not_asked;
        let is_done = probed == restoration.to_look_at && probed > 0 && restoration.not_asked == unreachable;
        if is_done { Ok(restoration) } else { Err(format!("{restoration:?}")) }
    })
    .await
}

fn probe_result(odd: &v1::OddVersion) -> &str {
    odd.look.as_ref().map_or("", |look| look.found.as_str())
}

/// Returns the name, password verifier and login flag of every PostgreSQL role.
async fn verifiers(stage: &Stage) -> Vec<(String, Option<String>, bool)> {
    let query = "SELECT rolname::text, rolpassword, rolcanlogin FROM pg_authid ORDER BY rolname";
    let rows = stage.postgres.admin().await.query(query, &[]).await.unwrap();
    rows.iter().map(|row| (row.get(0), row.get(1), row.get(2))).collect()
}

async fn execute_sql(stage: &Stage, statement: &str) {
    stage.postgres.admin().await.batch_execute(statement).await.unwrap();
}

fn assert_success(output: &Output) {
    assert!(output.status.success(), "{}", combined_output(output));
}

fn combined_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
