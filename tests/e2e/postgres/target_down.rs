//! An unreachable target is retried indefinitely. A target that rejects a change is not retried until an operator has fixed the
//! cause. Neither affects the credential in use.

use harness::eventually;
use revolve_client::v1;

use harness::stage::{
    PasswordMonitor, ROTATOR, ROTATOR_PASSWORD, Setup, Stage, WITHIN, alternating_users, describe_rotation,
    no_overlap, single_user,
};

#[tokio::test]
async fn unreachable_target_is_retried_with_backoff_across_a_leader_change() {
    let mut stage = Stage::start(Setup::three_nodes(), &single_user(), no_overlap()).await;
    let old = stage.secret().await;
    stage.postgres.stop().await;
    let id = stage.trigger().await;
    let backing_off = |min_attempts: u32| {
        move |run: &v1::Rotation| {
            run.failed_attempts >= min_attempts
                && run.failure_class == "unreachable"
                && run.history.last().is_some_and(|last| run.not_before_ms > last.at_ms)
        }
    };
    let first = stage.wait_for_rotation_state(&id, "a failed attempt", backing_off(1)).await;
    // Wait for two more failures. Each doubles the delay, which is more than jitter can hide.
    let before = stage
        .wait_for_rotation_state(&id, "more failed attempts", backing_off(first.failed_attempts + 2))
        .await;
    let (short, long) = (backoff_ms(&first), backoff_ms(&before));
    assert!(long > short, "the delay should grow: {short} ms, then {long} ms");
    let failing = stage.status().await.failing;
    assert_eq!(failing.iter().map(|rotation| &rotation.id).collect::<Vec<_>>(), [&id]);

    let leader = stage.cluster.leader().await;
    stage.cluster.kill_node(leader);
    assert_ne!(stage.cluster.leader().await, leader);
    let kept = stage.rotation(&id).await;
    assert!(
        kept.failed_attempts >= before.failed_attempts,
        "the counter was reset: {}",
        describe_rotation(&kept)
    );
    stage
        .wait_for_rotation_state(&id, "one more failed attempt", backing_off(kept.failed_attempts + 1))
        .await;

    stage.postgres.start_existing().await;
    stage.wait_until_settled(&id).await;
    assert_eq!(stage.secret().await.version, old.version + 1);
    assert!(!old.works(&stage.postgres).await);
    stage.assert_only_expected_roles_and_one_live_password().await;
    stage.cluster.start_node(leader);
    stage.assert_nodes_agree().await;
}

#[tokio::test]
async fn rejected_change_is_not_retried_and_leaves_the_old_version_untouched() {
    let stage = Stage::start(Setup::default(), &alternating_users(), no_overlap()).await;
    let break_sql = format!("ALTER ROLE {ROTATOR} NOCREATEROLE");
    stage.postgres.admin().await.batch_execute(&break_sql).await.unwrap();
    let id = trigger_refused_rotation(&stage, "rejected-by-target", "CREATEROLE").await;

    let fix_sql = format!("ALTER ROLE {ROTATOR} CREATEROLE");
    stage.postgres.admin().await.batch_execute(&fix_sql).await.unwrap();
    retry_and_settle(&stage, &id).await;
}

#[tokio::test]
async fn wrong_admin_password_is_not_retried_until_it_is_updated() {
    let stage = Stage::start(Setup::default(), &single_user(), no_overlap()).await;
    let other = format!("{ROTATOR_PASSWORD}-changed-by-somebody");
    let break_sql = format!("ALTER ROLE {ROTATOR} PASSWORD '{other}'");
    stage.postgres.admin().await.batch_execute(&break_sql).await.unwrap();
    let id = trigger_refused_rotation(&stage, "wrong-credential", ROTATOR).await;

    stage.apply(vec![stage.target(&other).into()]).await;
    retry_and_settle(&stage, &id).await;
}

/// Triggers a rotation that the target refuses. Asserts that it stops at once, is reported with its cause, and changes nothing.
async fn trigger_refused_rotation(stage: &Stage, class: &str, cause: &str) -> String {
    let old = stage.secret().await;
    let session = old.session(&stage.postgres).await;
    let witness = PasswordMonitor::start(&stage.postgres).await;
    let id = stage.trigger().await;
    let rotation = stage.wait_for_rotation_stage(&id, "quarantined").await;
    assert_eq!(
        (rotation.failure_class.as_str(), rotation.failed_attempts),
        (class, 1),
        "{}",
        describe_rotation(&rotation)
    );
    assert!(rotation.failure.contains(cause), "{}", describe_rotation(&rotation));
    let shown = stage.status().await.quarantined;
    assert_eq!(shown.iter().map(|rotation| &rotation.id).collect::<Vec<_>>(), [&id]);
    let audited = stage.audit(&format!("rotation/{id}")).await;
    assert!(audited.iter().any(|record| record.detail.contains(class)), "{audited:?}");

    assert_eq!(stage.secret().await, old);
    assert!(old.works(&stage.postgres).await);
    assert!(session.simple_query("SELECT 1").await.is_ok(), "the old version's sessions stay open");
    witness.stop_and_verify(&stage.postgres, &[old]).await;
    stage.assert_only_expected_roles_and_one_live_password().await;
    id
}

/// Retries the rotation once the cause is fixed, and asserts that it completes with the same candidate.
async fn retry_and_settle(stage: &Stage, id: &str) {
    let old = stage.secret().await;
    stage.retry(id).await;
    stage.wait_until_settled(id).await;
    assert_eq!(stage.versions().await, [(1, "destroyed".into()), (2, "active".into())]);
    assert!(!old.works(&stage.postgres).await);
    eventually("the quarantine to be empty", WITHIN, async || stage.status().await.quarantined.is_empty())
        .await;
    stage.assert_only_expected_roles_and_one_live_password().await;
}

/// Returns how long a rotation waits after its last failure.
fn backoff_ms(rotation: &v1::Rotation) -> u64 {
    let failed = rotation.history.last().expect("a failed attempt is in the history").at_ms;
    rotation.not_before_ms.saturating_sub(failed)
}
