//! Steps that meet a lost reply, an unreachable server or a missing privilege.

use harness::proxy::Reply;
use model::process::attempt::{FailureClass, Liveness, Step, StepOutcome};
use secrecy::SecretString;
use workers::task::{RotationContext, StepSubject};

use super::stage::{ProviderFixture, expect_success, failure_class, perform, probed_liveness};

#[tokio::test]
async fn lost_reply_gives_an_unknown_outcome_that_a_probe_resolves() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let second = stage.prepare_version(&run, Some(&first), 2).await;
    let install = RotationContext { candidate: Some(second), current: Some(first), ..run };
    stage.proxy.lose_reply("ALTER ROLE", Reply::Committed);
    let outcome = stage.perform(Step::Install, &install).await;
    assert!(matches!(outcome, StepOutcome::Unknown { .. }), "{outcome:?}");
    assert_eq!(stage.proxy.lost_replies(), 1);
    let probed = stage.perform(Step::Probe, &install).await;
    assert_eq!(probed_liveness(&probed), (Liveness::Live, Liveness::Refused));
    expect_success(&stage.perform(Step::Install, &install).await);
}

#[tokio::test]
async fn steps_against_an_unreachable_server_fail_as_unreachable() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let install = RotationContext { candidate: Some(first.clone()), retiring: vec![first], ..run };
    stage.proxy.refuse();
    stage.proxy.cut_all();
    for step in [Step::Install, Step::Verify, Step::Retire, Step::Sever, Step::ProveRefused] {
        assert_eq!(
            failure_class(&stage.perform(step, &install).await),
            FailureClass::Unreachable,
            "{step:?}"
        );
    }
    assert_eq!(
        probed_liveness(&stage.perform(Step::Probe, &install).await),
        (Liveness::Unknown, Liveness::Absent)
    );
    stage.proxy.blackhole();
    assert_eq!(failure_class(&stage.perform(Step::Install, &install).await), FailureClass::Unreachable);
    stage.proxy.pass();
    expect_success(&stage.perform(Step::Install, &install).await);
}

#[tokio::test]
async fn missing_privileges_are_reported_before_any_change() {
    let stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    let candidate = stage.prepare_version(&run, None, 1).await;
    let install = RotationContext { candidate: Some(candidate), ..run };
    let admin = stage.postgres.admin().await;
    for (break_sql, expected_message, repair) in [
        (
            "REVOKE pg_signal_backend FROM revolve",
            "GRANT pg_signal_backend TO",
            "GRANT pg_signal_backend TO revolve",
        ),
        (
            "REVOKE pg_read_all_stats FROM revolve",
            "GRANT pg_read_all_stats",
            "GRANT pg_read_all_stats TO revolve",
        ),
        ("ALTER ROLE revolve NOCREATEROLE", "CREATEROLE", "ALTER ROLE revolve CREATEROLE"),
        ("REVOKE orders FROM app_b", "GRANT \"orders\" TO \"app_b\"", "GRANT orders TO app_b"),
        ("ALTER ROLE app_b CREATEDB", "ALTER ROLE \"app_a\" CREATEDB", "ALTER ROLE app_b NOCREATEDB"),
        ("ALTER ROLE app_b CONNECTION LIMIT 3", "CONNECTION LIMIT", "ALTER ROLE app_b CONNECTION LIMIT -1"),
        (
            "ALTER ROLE app_a SET search_path = shop, public",
            "ALTER ROLE \"app_b\" SET search_path = 'shop', 'public'",
            "ALTER ROLE app_a RESET search_path",
        ),
        (
            "REVOKE CONNECT ON DATABASE postgres FROM PUBLIC; GRANT CONNECT ON DATABASE postgres TO revolve",
            "GRANT CONNECT ON DATABASE \"postgres\" TO \"app_a\"; GRANT CONNECT ON DATABASE \"postgres\" TO \"app_b\"",
            "GRANT CONNECT ON DATABASE postgres TO PUBLIC",
        ),
        ("ALTER ROLE app_b RENAME TO gone", "does not exist", "ALTER ROLE gone RENAME TO app_b"),
    ] {
        admin.batch_execute(break_sql).await.unwrap();
        let outcome = stage.perform(Step::Install, &install).await;
        let StepOutcome::Failed { failure, .. } = &outcome else { panic!("{break_sql}: {outcome:?}") };
        assert_eq!(failure.class, FailureClass::RejectedByTarget, "{break_sql}: {failure:?}");
        assert!(failure.message.describe().contains(expected_message), "{break_sql}: {failure:?}");
        admin.batch_execute(repair).await.unwrap();
    }
    expect_success(&stage.perform(Step::Install, &install).await);

    let mut wrong = stage.task(Step::Install, StepSubject::Rotation(install));
    wrong.access = Some(SecretString::from("wrong").into());
    assert_eq!(failure_class(&perform(&wrong).await), FailureClass::WrongCredential);
}
