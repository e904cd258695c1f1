//! What each step of a rotation does to roles, sessions and logins.

use harness::canary::{self, Canary};
use model::{
    process::attempt::{Liveness, Step, StepOutcome},
    time::Time,
};
use workers::task::{RotationContext, StepSubject};

use super::stage::{ProviderFixture, expect_success, is_session_alive, perform, probed_liveness};

#[tokio::test]
async fn alternating_users_overlap_until_the_old_one_is_retired_and_severed() {
    let stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let old = stage.session(&first).await;
    let second = stage.publish_version(&run, Some(&first), 2).await;
    assert_eq!((first.login.principal.as_str(), second.login.principal.as_str()), ("app_a", "app_b"));
    let new = stage.session(&second).await;
    assert!(
        is_session_alive(&old).await && is_session_alive(&new).await,
        "both sessions work during the overlap"
    );

    let retirement = RotationContext {
        candidate: Some(second.clone()),
        current: Some(first.clone()),
        retiring: vec![first.clone()],
        survivor: Some(second.clone()),
        ..run
    };
    let live = stage.perform(Step::ProveRefused, &retirement).await;
    assert!(matches!(live, StepOutcome::StillLive { .. }), "{live:?}");
    expect_success(&stage.perform(Step::Retire, &retirement).await);
    assert!(is_session_alive(&old).await, "PostgreSQL keeps sessions when a role is disabled");
    assert_eq!(expect_success(&stage.perform(Step::Sever, &retirement).await), "1 session closed");
    assert!(!is_session_alive(&old).await);
    expect_success(&stage.perform(Step::ProveRefused, &retirement).await);
    for step in [Step::Install, Step::Verify, Step::Publish, Step::Retire, Step::Sever, Step::ProveRefused] {
        expect_success(&stage.perform(step, &retirement).await);
    }
    assert!(is_session_alive(&new).await, "repeating a step is harmless");
}

#[tokio::test]
async fn single_user_gets_a_new_password_and_old_sessions_are_terminated() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let old = stage.session(&first).await;
    let second = stage.publish_version(&run, Some(&first), 2).await;
    let retirement = RotationContext {
        candidate: Some(second.clone()),
        current: Some(first.clone()),
        retiring: vec![first.clone()],
        survivor: Some(second.clone()),
        ..run.clone()
    };
    expect_success(&stage.perform(Step::Retire, &retirement).await);
    assert_eq!(expect_success(&stage.perform(Step::Sever, &retirement).await), "1 session closed");
    assert!(!is_session_alive(&old).await);
    expect_success(&stage.perform(Step::ProveRefused, &retirement).await);
    stage.session(&second).await;

    // A revocation leaves no working version, and the next install enables the role again.
    let revoked = RotationContext { retiring: vec![second.clone()], survivor: None, ..run.clone() };
    for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
        expect_success(&stage.perform(step, &revoked).await);
    }
    let third = stage.publish_version(&run, None, 3).await;
    assert!(is_session_alive(&stage.session(&third).await).await);
}

#[tokio::test]
async fn rotation_extends_an_expiring_password() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let admin = stage.postgres.admin().await;
    for expiry in ["2001-01-01", "2090-01-01"] {
        admin.batch_execute(&format!("ALTER ROLE app VALID UNTIL '{expiry}'")).await.unwrap();
        let version = stage.prepare_version(&run, None, 1).await;
        let run = RotationContext {
            candidate: Some(version),
            needed_until: Time(2_500_000_000_000),
            ..run.clone()
        };
        let message = expect_success(&stage.perform(Step::Install, &run).await).to_owned();
        assert_eq!(message.contains("valid until 2049-"), expiry == "2001-01-01", "{message}");
        expect_success(&stage.perform(Step::Verify, &run).await);
    }
}

#[tokio::test]
async fn passwords_are_sent_as_md5_or_plain_text_when_configured() {
    let stage = ProviderFixture::new().await;
    let admin = stage.postgres.admin().await;
    let stored = "SELECT left(rolpassword, 3) FROM pg_authid WHERE rolname = 'app'";
    admin.batch_execute("ALTER SYSTEM SET password_encryption = md5").await.unwrap();
    stage.prepend_hba_rule("host all app 127.0.0.1/32 md5").await;
    let first = stage.publish_version(&stage.single_user_rotation(), None, 1).await;
    assert_eq!(admin.query_one(stored, &[]).await.unwrap().get::<_, String>(0), "md5");

    admin.batch_execute("ALTER SYSTEM SET password_encryption = 'scram-sha-256'").await.unwrap();
    stage.prepend_hba_rule("host all app 127.0.0.1/32 scram-sha-256").await;
    let second = stage.prepare_version(&stage.single_user_rotation(), Some(&first), 2).await;
    let run = RotationContext {
        candidate: Some(second.clone()),
        current: Some(first),
        ..stage.single_user_rotation()
    };
    let mut task = stage.task(Step::Install, StepSubject::Rotation(run));
    task.target.params.insert("password_form".to_owned(), "plain".to_owned());
    expect_success(&perform(&task).await);
    let password_canary = Canary::new("password", second.login.password());
    assert!(
        !canary::search(&[password_canary], stage.postgres.folder()).unwrap().is_empty(),
        "the server received the plain password"
    );
    stage.session(&second).await;
}

#[tokio::test]
async fn rollback_restores_the_old_password_and_keeps_its_sessions() {
    let stage = ProviderFixture::new().await;
    for run in [stage.single_user_rotation(), stage.alternating_rotation()] {
        let first = stage.publish_version(&run, None, 1).await;
        let old = stage.session(&first).await;
        let second = stage.publish_version(&run, Some(&first), 2).await;
        let rollback = RotationContext { candidate: Some(second), current: Some(first.clone()), ..run };
        for _ in 0..2 {
            expect_success(&stage.perform(Step::Rollback, &rollback).await);
            assert_eq!(
                probed_liveness(&stage.perform(Step::Probe, &rollback).await),
                (Liveness::Refused, Liveness::Live)
            );
        }
        assert!(is_session_alive(&old).await);
    }
}

#[tokio::test]
async fn a_rollback_does_not_leave_a_working_user_for_one_with_fewer_rights() {
    let stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let second = stage.publish_version(&run, Some(&first), 2).await;
    let mut rollback =
        RotationContext { candidate: Some(second), current: Some(first), is_reverting: true, ..run };
    let admin = stage.postgres.admin().await;
    for (change, must_compare, is_stopped) in [
        ("REVOKE orders FROM app_b", true, false),
        ("GRANT orders TO app_b; REVOKE orders FROM app_a", true, true),
        ("", false, false),
        ("ALTER ROLE app_b PASSWORD 'another'", true, false),
    ] {
        admin.batch_execute(change).await.unwrap();
        rollback.proof.must_match_new_version = must_compare;
        let outcome = stage.perform(Step::Rollback, &rollback).await;
        if is_stopped {
            assert!(outcome.to_string().contains("has not returned to version 1"), "{outcome}");
        } else {
            expect_success(&outcome);
        }
    }
}

#[tokio::test]
async fn no_password_reaches_the_servers_log() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let second = stage.publish_version(&run, Some(&first), 2).await;
    let canaries = [&first, &second].map(|version| Canary::new("password", version.login.password()));
    // The server logs every statement.
    let found = canary::search(&canaries, stage.postgres.folder()).unwrap();
    assert!(found.is_empty(), "{found:?}");
    let control = [Canary::new("statement", "ALTER ROLE \"app\"")];
    assert!(!canary::search(&control, stage.postgres.folder()).unwrap().is_empty());
}
