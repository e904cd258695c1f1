//! An abort undoes only what its rotation did. A login that Revolve has never changed keeps working.

use harness::eventually;
use harness::stage::revocation::revoke;
use harness::stage::{
    CREDENTIAL, Login, ROTATOR, ROTATOR_PASSWORD, Setup, Stage, WITHIN, alternating_users, is_session_alive,
    no_overlap, single_user,
};
use model::resource::credential::Strategy;
use revolve_client::v1;

#[tokio::test]
async fn early_abort_spares_an_unadopted_login_but_revocation_disables_it() {
    let stage = Stage::start_empty(Setup::default()).await;
    stage.declare(&alternating_users(), no_overlap()).await;
    // The second user lacks this role, so the rotation fails its preflight checks.
    let sql = "ALTER ROLE app_a PASSWORD 'in-use'; CREATE ROLE reports; GRANT reports TO app_a";
    stage.postgres.admin().await.batch_execute(sql).await.unwrap();
    let login = Login { version: 0, username: "app_a".into(), password: "in-use".into() };
    let session = login.session(&stage.postgres).await;

    abort_when_quarantined(&stage).await;
    assert!(login.works(&stage.postgres).await && is_session_alive(&session).await);

    revoke(&stage, "key-compromise", 60_000).await;
    eventually("the revoked login to be refused", WITHIN, async || !login.works(&stage.postgres).await).await;
}

#[tokio::test]
async fn revoking_an_installed_candidate_puts_the_only_password_back() {
    let directory = tempfile::tempdir().unwrap();
    let pause = directory.path().join("pause");
    let environment = vec![("REVOLVE_PAUSE_FILE".to_owned(), pause.display().to_string())];
    let setup =
        Setup { cluster: harness::Setup { environment, ..harness::Setup::default() }, ..Setup::default() };
    let stage = Stage::start(setup, &single_user(), no_overlap()).await;
    let first = stage.secret().await;
    std::fs::write(&pause, "verify").unwrap();
    let id = stage.trigger().await;
    stage.wait_for_rotation_stage(&id, "verify").await;
    assert!(!first.works(&stage.postgres).await);

    let version = format!("{CREDENTIAL}@2");
    let revoked = stage.cluster.cli([
        "revocation",
        "create",
        "version",
        &version,
        "--reason-code",
        "key-compromise",
        "--reason",
        "seen",
        "--yes",
    ]);
    assert!(revoked.status.success(), "{revoked:?}");
    std::fs::write(&pause, "sever").unwrap();
    stage.wait_for_rotation_stage(&id, "sever").await;
    assert!(first.works(&stage.postgres).await);

    std::fs::remove_file(&pause).unwrap();
    stage.wait_until_settled(&id).await;
    assert!(stage.secret().await.works(&stage.postgres).await);
    let shown = String::from_utf8(stage.cluster.cli(["rotation", "get", &id]).stdout).unwrap();
    assert!(shown.contains("version 1 was put back"), "{shown}");
}

#[tokio::test]
async fn an_abort_does_not_disable_the_administrative_user() {
    let stage = Stage::start_empty(Setup::default()).await;
    stage.declare(&Strategy::SingleUser { username: ROTATOR.into() }, no_overlap()).await;
    abort_when_quarantined(&stage).await;
    stage.postgres.try_login(ROTATOR, ROTATOR_PASSWORD).await.unwrap();

    let id = stage.trigger().await;
    stage.wait_for_rotation_stage(&id, "quarantined").await;
    revoke(&stage, "cessation-of-operation", 60_000).await;
    stage.wait_until_settled(&id).await;
    stage
        .postgres
        .try_login(ROTATOR, ROTATOR_PASSWORD)
        .await
        .expect("a revocation does not disable the administrative user");
}

#[tokio::test]
async fn rotation_can_be_aborted_and_released_while_its_server_is_down() {
    let mut stage = Stage::start_empty(Setup::default()).await;
    stage.declare(&alternating_users(), v1::RotationPolicy { step_timeout_ms: 2_000, ..no_overlap() }).await;
    stage.postgres.stop().await;
    let id = stage.trigger().await;
    stage.wait_for_rotation_state(&id, "a failed install", |rotation| rotation.failed_attempts > 0).await;
    let request = v1::AbortRotationRequest { id: id.clone(), reason: "the server is gone".into() };
    stage.client.abort_rotation(request).await.unwrap();
    stage.wait_for_rotation_stage(&id, "aborted").await;
    let released = stage.cluster.cli(["credential", "release", CREDENTIAL, "--reason", "gone", "--yes"]);
    assert!(released.status.success(), "{released:?}");
}

#[tokio::test]
async fn rotation_of_a_user_revolve_cannot_alter_can_be_aborted() {
    let stage = Stage::start_empty(Setup::default()).await;
    stage
        .postgres
        .admin()
        .await
        .batch_execute("CREATE ROLE boss LOGIN SUPERUSER PASSWORD 'in-use'")
        .await
        .unwrap();
    stage.declare(&Strategy::SingleUser { username: "boss".into() }, no_overlap()).await;
    abort_when_quarantined(&stage).await;
    stage.postgres.try_login("boss", "in-use").await.unwrap();
}

async fn abort_when_quarantined(stage: &Stage) {
    let id = stage.trigger().await;
    stage.wait_for_rotation_stage(&id, "quarantined").await;
    let request = v1::AbortRotationRequest { id: id.clone(), reason: "not today".into() };
    stage.client.abort_rotation(request).await.unwrap();
    stage.wait_for_rotation_stage(&id, "aborted").await;
}

#[tokio::test]
async fn a_difference_of_the_idle_user_does_not_hold_up_a_replacement() {
    let stage = Stage::start(Setup::default(), &alternating_users(), no_overlap()).await;
    stage.postgres.admin().await.batch_execute("GRANT pg_read_all_data TO app_b").await.unwrap();
    revoke(&stage, "key-compromise", 60_000).await;
    eventually("the replacement", WITHIN, async || stage.versions().await.contains(&(2, "active".into())))
        .await;
    assert!(stage.secret().await.works(&stage.postgres).await);
}

#[tokio::test]
async fn an_abort_does_not_unlock_a_user_that_somebody_else_has_locked() {
    let policy = v1::RotationPolicy { overlap_max_ms: 3_600_000, ..v1::RotationPolicy::default() };
    let stage = Stage::start(Setup::default(), &alternating_users(), policy).await;
    let (old, id) = (stage.secret().await, stage.trigger().await);
    stage.wait_for_rotation_stage(&id, "drain").await;
    stage.postgres.admin().await.batch_execute("ALTER ROLE app_a NOLOGIN").await.unwrap();

    let output = stage.cluster.cli(["rotation", "abort", &id, "--reason", "test", "--yes"]);
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && message.contains("`app_a` is refused"), "{message}");
    stage
        .wait_for_rotation_state(&id, "the overlap again", |rotation| {
            rotation.stage == "drain" && rotation.history.iter().any(|entry| entry.stage == "rollback")
        })
        .await;
    assert!(stage.secret().await.works(&stage.postgres).await && !old.works(&stage.postgres).await);
}

#[tokio::test]
async fn an_abort_waits_until_the_old_user_gets_a_session() {
    let policy = v1::RotationPolicy { overlap_max_ms: 3_600_000, ..v1::RotationPolicy::default() };
    let stage = Stage::start(Setup::default(), &alternating_users(), policy).await;
    let mut feed =
        stage.consumer("edge").await.subscribe_as("a", revolve_client::SubscribeOptions::default());
    feed.next().await.unwrap();
    let id = stage.trigger().await;
    stage
        .wait_for_rotation_state(&id, "the instance", |it| it.stage == "drain" && !it.waiting_for.is_empty())
        .await;
    let admin = stage.postgres.admin().await;
    admin.batch_execute("ALTER ROLE app_a CONNECTION LIMIT 0").await.unwrap();

    let abort = v1::AbortRotationRequest { id: id.clone(), reason: "test".into() };
    stage.client.abort_rotation(abort).await.unwrap();
    stage
        .wait_for_rotation_state(&id, "the cause", |it| it.failure.contains("until it gets a session"))
        .await;
    assert!(stage.secret().await.works(&stage.postgres).await);
    admin.batch_execute("ALTER ROLE app_a CONNECTION LIMIT -1").await.unwrap();
    eventually("the old version", WITHIN, async || stage.secret().await.version == 1).await;
}

#[tokio::test]
async fn an_abort_returns_to_a_user_with_fewer_rights_only_when_it_is_repeated() {
    let policy = v1::RotationPolicy { overlap_max_ms: 3_600_000, ..v1::RotationPolicy::default() };
    let stage = Stage::start(Setup::default(), &alternating_users(), policy).await;
    let id = stage.trigger().await;
    stage.wait_for_rotation_stage(&id, "drain").await;
    let migration = "CREATE TABLE invoices (id int); GRANT SELECT ON invoices TO app_b";
    stage.postgres.admin().await.batch_execute(migration).await.unwrap();

    let abort = || stage.cluster.cli(["rotation", "abort", &id, "--reason", "test", "--yes"]);
    assert!(abort().status.success());
    stage.wait_for_rotation_state(&id, "the cause", |it| it.failure.contains("to return anyway")).await;
    assert_eq!(stage.secret().await.version, 2);
    assert!(abort().status.success());
    eventually("the old version", WITHIN, async || stage.secret().await.version == 1).await;
}
