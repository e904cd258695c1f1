//! Ending a login whose role cannot be changed, and the warning about what a temporary login can leave behind.

use std::sync::Arc;

use harness::eventually;
use model::{
    process::attempt::{FailureClass, Step},
    time::Time,
};
use provider_sdk::{Login, access_report::AccessQuery};
use secrecy::SecretString;
use workers::{
    RealTools,
    steps::{FormerLogin, end_at_former_server},
    task::{LoginProbeRequest, RotationContext},
};

use super::stage::{
    ADMIN_PASSWORD, POLL_TIMEOUT, ProviderFixture, STEP_TIMEOUT, expect_success, failure_class,
    is_session_alive,
};

#[tokio::test]
async fn role_that_a_superuser_keeps_locked_loses_its_sessions() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let leaked = stage.publish_version(&run, None, 1).await;
    let session = stage.session(&leaked).await;
    let superuser = stage.postgres.admin().await;
    superuser.batch_execute("BEGIN; ALTER ROLE app CONNECTION LIMIT 5").await.unwrap();
    let retirement = RotationContext { retiring: vec![leaked], ..run };

    let blocked = stage.perform(Step::Retire, &retirement).await;
    assert_eq!(failure_class(&blocked), FailureClass::Retryable, "{blocked:?}");
    assert!(!is_session_alive(&session).await);
    superuser.batch_execute("ROLLBACK").await.unwrap();
    expect_success(&stage.perform(Step::Retire, &retirement).await);
}

#[tokio::test]
async fn former_server_that_rejects_the_change_is_not_taken_for_a_replica() {
    let stage = ProviderFixture::new().await;
    let admin = stage.postgres.admin().await;
    // Revolve's administrative role may not alter a superuser.
    admin.batch_execute("ALTER ROLE app SUPERUSER").await.unwrap();
    let standby = stage.postgres.start_standby().await;
    eventually("the standby to report its progress", POLL_TIMEOUT, async || {
        let streaming = "SELECT FROM pg_stat_replication WHERE replay_lsn IS NOT NULL";
        admin.query_opt(streaming, &[]).await.unwrap().is_some()
    })
    .await;
    // Without the administrative secret, the standbys of a former server cannot even be listed.
    for (port, can_administer, untested_places) in
        [(stage.postgres.port(), true, 1), (standby.port(), true, 0), (stage.postgres.port(), false, 1)]
    {
        let access = if can_administer { ADMIN_PASSWORD } else { "withheld" };
        let mut target = stage.target.clone();
        target.params.insert("port".to_owned(), port.to_string());
        let former = FormerLogin {
            probe_request: LoginProbeRequest {
                target,
                access: Some(SecretString::from(access).into()),
                login: Login::new("app", SecretString::from("an earlier password")),
            },
            can_administer,
            survivors: Vec::new(),
            temporary_role: None,
            was_accepted: true,
            controlled_places: workers::steps::ControlledPlaces::All,
            now: Time(0),
        };
        let refusal =
            end_at_former_server(former, Arc::new(RealTools::default()), STEP_TIMEOUT).await.unwrap();
        assert_eq!(refusal.untested.len(), untested_places, "{refusal:?}");
    }
}

#[tokio::test]
async fn lease_that_may_create_its_first_object_is_warned_about_definers() {
    let stage = ProviderFixture::new().await;
    let query = AccessQuery {
        principal: "revolve_bg_1_x".into(),
        role: "orders".into(),
        is_thorough: false,
        has_ended: false,
        since: None,
    };
    let admin = stage.postgres.admin().await;
    for (privilege, is_warned) in [("USAGE", false), ("CREATE", true)] {
        admin.batch_execute(&format!("GRANT {privilege} ON SCHEMA public TO orders")).await.unwrap();
        let report = stage.provider().temporary_users().report_access(&query).await.unwrap().unwrap();
        let has_warning = report.warnings.iter().any(|warning| warning.contains("SECURITY DEFINER"));
        assert_eq!(has_warning, is_warned, "{privilege}");
    }
}

#[tokio::test]
async fn grant_of_a_role_that_owns_a_table_names_the_unseen_changes_of_row_security() {
    let stage = ProviderFixture::new().await;
    let admin = stage.postgres.admin().await;
    for (statements, is_thorough, is_named) in [
        ("CREATE TABLE salaries (); GRANT SELECT ON salaries TO orders", true, false),
        ("ALTER TABLE salaries OWNER TO orders", true, true),
        ("SELECT 1", false, false),
    ] {
        admin.batch_execute(statements).await.unwrap();
        let query = AccessQuery {
            principal: "revolve_bg_1_x".into(),
            role: "orders".into(),
            is_thorough,
            has_ended: false,
            since: None,
        };
        let report = stage.provider().temporary_users().report_access(&query).await.unwrap().unwrap();
        let has_gap = report.gaps.iter().any(|gap| gap.contains("restrictive policy"));
        assert_eq!(has_gap, is_named, "{statements}");
    }
}

#[tokio::test]
async fn open_transaction_does_not_block_retirement() {
    let stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    let stolen = stage.publish_version(&run, None, 1).await;
    let attacker = stage.session(&stolen).await;
    let (name, password) = (&stolen.login.principal, stolen.login.password());
    attacker.batch_execute(&format!("BEGIN; ALTER ROLE {name} PASSWORD '{password}'")).await.unwrap();
    let pid: i32 = attacker.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
    let holder = format!("session {pid} of `{name}`");
    let retirement = RotationContext { retiring: vec![stolen], ..run };
    let message = expect_success(&stage.perform(Step::Retire, &retirement).await).to_owned();
    assert!(message.contains(&holder), "{message}");
    assert!(!is_session_alive(&attacker).await);
    expect_success(&stage.perform(Step::ProveRefused, &retirement).await);
}
