//! What a test login proves about a password.

use harness::eventually;
use model::process::attempt::{FailureClass, Step, StepOutcome};
use workers::task::{RotationContext, StepSubject};

use super::stage::{POLL_TIMEOUT, ProviderFixture, expect_success, failure_class, is_session_alive, perform};

#[tokio::test]
async fn server_that_ignores_passwords_proves_nothing() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let both = RotationContext { candidate: Some(first.clone()), retiring: vec![first], ..run };

    stage.prepend_hba_rule("host all app 127.0.0.1/32 trust").await;
    for step in [Step::Install, Step::Verify] {
        let outcome = stage.perform(step, &both).await;
        assert_eq!(failure_class(&outcome), FailureClass::Permanent, "{outcome:?}");
        assert!(format!("{outcome:?}").contains("accepts any password"), "{outcome:?}");
    }
    // A rejection based on the client's address says nothing about the password.
    stage.prepend_hba_rule("host all app 127.0.0.1/32 reject").await;
    let outcome = stage.perform(Step::ProveRefused, &both).await;
    assert_eq!(failure_class(&outcome), FailureClass::RejectedByTarget, "{outcome:?}");
}

#[tokio::test]
async fn password_accepted_without_a_session_counts_as_live() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let both = RotationContext { candidate: Some(first.clone()), retiring: vec![first], ..run };
    let admin = stage.postgres.admin().await;
    for (break_sql, repair) in [
        ("ALTER ROLE app CONNECTION LIMIT 0", "ALTER ROLE app CONNECTION LIMIT -1"),
        ("REVOKE CONNECT ON DATABASE postgres FROM PUBLIC", "GRANT CONNECT ON DATABASE postgres TO PUBLIC"),
    ] {
        // The administrator keeps its own right to connect.
        admin.batch_execute("GRANT CONNECT ON DATABASE postgres TO revolve").await.unwrap();
        admin.batch_execute(break_sql).await.unwrap();
        let outcome = stage.perform(Step::ProveRefused, &both).await;
        assert!(matches!(outcome, StepOutcome::StillLive { .. }), "{break_sql}: {outcome:?}");
        let verified = stage.perform(Step::Verify, &both).await;
        assert!(
            expect_success(&verified).contains("accepted"),
            "the password is still verified: {verified:?}"
        );
        admin.batch_execute(repair).await.unwrap();
    }
    expect_success(&stage.perform(Step::Verify, &both).await);
}

#[tokio::test]
async fn login_is_proven_refused_only_when_every_server_refuses_it() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let version = stage.publish_version(&run, None, 1).await;
    let standby = stage.postgres.start_standby().await;
    let session = standby.client("app", version.login.password(), "postgres").await.unwrap();
    standby.admin().await.batch_execute("SELECT pg_wal_replay_pause()").await.unwrap();
    let retirement = RotationContext { retiring: vec![version], ..run };
    let both = |step| {
        let mut task = stage.task(step, StepSubject::Rotation(retirement.clone()));
        let place = standby.address().to_string();
        task.target.params.insert("standbys".to_owned(), place);
        task
    };
    expect_success(&perform(&both(Step::Retire)).await);
    let live = perform(&both(Step::ProveRefused)).await;
    assert!(
        matches!(live, StepOutcome::StillLive { .. }),
        "the login works on the lagging standby: {live:?}"
    );
    assert_eq!(expect_success(&perform(&both(Step::Sever)).await), "1 session closed");
    assert!(!is_session_alive(&session).await);
    standby.admin().await.batch_execute("SELECT pg_wal_replay_resume()").await.unwrap();
    eventually("the standby to refuse it too", POLL_TIMEOUT, async || {
        let outcome = perform(&both(Step::ProveRefused)).await;
        matches!(outcome, StepOutcome::Observed { note, .. } if note.contains(&standby.address().to_string()))
    })
    .await;
}
