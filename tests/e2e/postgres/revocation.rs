//! A revocation takes effect at once, is tracked until the last consumer acknowledges it, and survives the crash of any node.

use harness::eventually;
use revolve_client::v1;

use harness::stage::revocation::{receipt, revoke, wait_for_revocation_state};
use harness::stage::{Consumer, Setup, Stage, WITHIN, alternating_users};

/// Long enough for connected consumers to acknowledge on a busy host, and short enough to wait for another to become overdue.
const ACK_WITHIN_MS: u64 = 20_000;

#[tokio::test]
async fn revocation_stays_open_until_the_offline_consumer_acknowledges() {
    let mut stage =
        Stage::start(Setup::three_nodes(), &alternating_users(), v1::RotationPolicy::default()).await;
    let (api, worker, batch) =
        (stage.consumer("api").await, stage.consumer("worker").await, stage.consumer("batch").await);
    let (api, worker) = (Consumer::follow(&api), Consumer::follow(&worker));
    let compromised = stage.secret().await;
    let session = compromised.session(&stage.postgres).await;

    let id = revoke(&stage, "key-compromise", ACK_WITHIN_MS).await;
    let status = wait_for_revocation_state(
        &stage,
        &id,
        "two of three have enforced it and one is overdue",
        |status| {
            let states = |name: &str| receipt(status, name).map(|row| (row.enforced, row.overdue));
            states("api") == Some((true, false))
                && states("worker") == Some((true, false))
                && states("batch") == Some((false, true))
        },
    )
    .await;
    assert!(!status.revocation.unwrap().acked);
    assert!(
        !receipt(&wait_for_revocation_state(&stage, &id, "any", |_| true).await, "batch").unwrap().delivered
    );

    let status = wait_for_revocation_state(&stage, &id, "the refusal is proven", |status| {
        status.evidence.iter().all(|row| row.refused_ms > 0)
    })
    .await;
    assert_eq!(status.evidence.len(), 1);
    assert!(!compromised.works(&stage.postgres).await);
    assert!(!harness::stage::is_session_alive(&session).await);

    let leader = stage.cluster.leader().await;
    stage.cluster.kill_node(leader);
    stage.cluster.leader().await;
    let after = wait_for_revocation_state(&stage, &id, "any", |_| true).await;
    assert!(receipt(&after, "api").unwrap().enforced, "receipts are not lost with the leader");
    assert!(!after.revocation.unwrap().acked);

    let batch = Consumer::follow(&batch);
    let closed = wait_for_revocation_state(&stage, &id, "acknowledged by all", |status| {
        status.revocation.as_ref().is_some_and(|row| row.acked)
    })
    .await;
    assert!(receipt(&closed, "batch").unwrap().enforced);
    let repair = stage.rotations().await.remove(0);
    stage.wait_until_settled(&repair.id).await;
    let current = stage.credential().await.current_version;
    assert!(current > compromised.version, "a new version replaced the compromised one");
    eventually("all consumers to receive the same events", WITHIN, async || {
        let seen = [&api, &worker, &batch].map(|consumer| {
            consumer.received_events().iter().map(|event| (event.revision, event.version)).collect::<Vec<_>>()
        });
        if seen[0].len() >= 2 && seen.iter().all(|one| *one == seen[0]) { Ok(()) } else { Err(seen) }
    })
    .await;

    let audit = stage.audit("").await;
    assert_eq!(audit.iter().filter(|record| record.action == "receipt.overdue").count(), 1, "escalated once");
    stage.cluster.start_node(leader);
    stage.assert_nodes_agree().await;
    stage.assert_only_expected_roles_and_one_live_password().await;
}
