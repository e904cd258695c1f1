//! Steps that rely on an earlier test login must still notice what that test could not show.

use harness::eventually;
use model::{
    evidence::{RefusalControl, VersionEvidence},
    name::GrantId,
    process::attempt::{FailureClass, PlaceStatus, Step, StepOutcome},
    time::{Span, Time},
};
use provider_sdk::Login;
use secrecy::SecretString;
use workers::task::{GrantContext, RotationContext};

use super::stage::{POLL_TIMEOUT, ProviderFixture, expect_success, failure_class, is_session_alive};

fn count_logins(stage: &ProviderFixture, user: &str) -> usize {
    stage.postgres.count_in_log(&format!("connection authorized: user={user} "))
}

fn only_result(outcome: &StepOutcome) -> (PlaceStatus, Option<RefusalControl>) {
    let StepOutcome::Observed { places, .. } = outcome else { panic!("{outcome:?}") };
    assert_eq!(places.len(), 1, "{outcome:?}");
    (places[0].observation.found, places[0].observation.test.control)
}

#[tokio::test]
async fn a_second_rotation_needs_two_logins_unless_its_verification_is_old() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let counts =
        || (count_logins(&stage, "app"), stage.postgres.count_in_log("password authentication failed"));
    let (accepted, refused) = counts();

    let second = stage.publish_version(&run, Some(&first), 2).await;
    let mut proof = RotationContext { retiring: vec![first], survivor: Some(second), ..run };
    let verified =
        VersionEvidence { accepted: [(String::new(), Time(1))].into(), ..VersionEvidence::default() };
    proof.proof.versions.insert(2, verified);
    for (age, expected) in [(Span::seconds(1), (1, 1)), (Span::minutes(1), (2, 2))] {
        proof.proof.now = Time(1).plus(age);
        let outcome = stage.perform(Step::ProveRefused, &proof).await;
        assert_eq!(only_result(&outcome), (PlaceStatus::Refused, Some(RefusalControl::AcceptsCurrent)));
        assert_eq!(counts(), (accepted + expected.0, refused + expected.1), "{age}");
    }
}

#[tokio::test]
async fn a_role_that_needs_no_password_is_noticed_after_another_role_has_passed() {
    let stage = ProviderFixture::new().await;
    stage.prepend_hba_rule("host all app 127.0.0.1/32 trust").await;
    let alternating = stage.alternating_rotation();
    let first = stage.publish_version(&alternating, None, 1).await;
    stage.publish_version(&alternating, Some(&first), 2).await;

    let run = stage.single_user_rotation();
    let current = stage.prepare_version(&run, None, 1).await;
    let candidate = stage.prepare_version(&run, Some(&current), 2).await;
    let run = RotationContext { candidate: Some(candidate), current: Some(current), ..run };
    for step in [Step::Install, Step::Verify] {
        let outcome = stage.perform(step, &run).await;
        assert_eq!(failure_class(&outcome), FailureClass::Permanent, "{outcome:?}");
        assert!(outcome.to_string().contains("accepts any password"), "{outcome:?}");
    }
}

#[tokio::test]
async fn an_install_opens_no_connection_for_a_verified_role_until_its_rule_may_have_changed() {
    let stage = ProviderFixture::new().await;
    let (run, admin) = (stage.single_user_rotation(), stage.postgres.admin().await);
    admin.batch_execute("CREATE ROLE trusted; REVOKE orders FROM app").await.unwrap();
    stage.prepend_hba_rule("host all +trusted 127.0.0.1/32 trust").await;
    eventually("the rules to be older than the verification", POLL_TIMEOUT, async || {
        let query = "SELECT now() - pg_conf_load_time() > interval '6 seconds'";
        admin.query_one(query, &[]).await.unwrap().get::<_, bool>(0)
    })
    .await;
    let first = stage.publish_version(&run, None, 1).await;
    let candidate = Some(stage.prepare_version(&run, Some(&first), 2).await);
    let mut run = RotationContext { candidate, current: Some(first), ..run };
    (run.proof.started_ago, run.proof.verified_age) = (Span::minutes(1), Some(Span(1)));

    // On a slow host, the administrative session may expire in between.
    eventually("an install without a connection", POLL_TIMEOUT, async || {
        let before = stage.postgres.count_in_log("connection received");
        expect_success(&stage.perform(Step::Install, &run).await);
        before > 0 && stage.postgres.count_in_log("connection received") == before
    })
    .await;

    admin.batch_execute("GRANT trusted TO app").await.unwrap();
    let as_member = stage.perform(Step::Install, &run).await;
    admin.batch_execute("REVOKE trusted FROM app").await.unwrap();
    stage.prepend_hba_rule("host all app 127.0.0.1/32 trust").await;
    for outcome in [as_member, stage.perform(Step::Install, &run).await] {
        assert!(outcome.to_string().contains("accepts any password"), "{outcome:?}");
    }
}

#[tokio::test]
async fn a_rollback_puts_the_password_back_although_this_host_needs_none() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let candidate = Some(stage.publish_version(&run, Some(&first), 2).await);
    stage.prepend_hba_rule("host postgres app 127.0.0.1/32 trust").await;
    let log_in_elsewhere =
        async || stage.postgres.client("app", first.login.password(), "template1").await.is_ok();
    assert!(!log_in_elsewhere().await);

    let rollback = RotationContext { candidate, current: Some(first.clone()), ..run };
    let outcome = stage.perform(Step::Rollback, &rollback).await;
    assert!(outcome.to_string().contains("was put back, but cannot be tested"), "{outcome:?}");
    assert!(log_in_elsewhere().await);
}

fn lease(number: u64, role: &str) -> GrantContext {
    GrantContext {
        id: GrantId::lease(number),
        role: role.into(),
        permissions: None,
        is_confined: false,
        login: Some(Login::new(format!("revolve_bg_{number}_test"), SecretString::from("of-the-lease"))),
        valid_until: Time(4_000_000_000_000),
        accepted: Some([].into()),
        relies_on_other_lease: false,
        comparison: None,
        may_keep_user: false,
    }
}

#[tokio::test]
async fn a_lease_relies_on_the_test_of_one_with_the_same_role_and_is_still_proven_refused() {
    let stage = ProviderFixture::new().await;
    for (number, role, expected) in [(1, "orders", 1), (2, "orders", 0), (3, "app_a", 1)] {
        let outcome = stage.perform_grant_step(Step::Install, &lease(number, role)).await;
        assert!(
            matches!(&outcome, StepOutcome::Observed { places, .. } if places.len() == expected),
            "{outcome:?}"
        );
        assert_eq!(count_logins(&stage, &format!("revolve_bg_{number}_test")), expected);
    }
    let untested = GrantContext { relies_on_other_lease: true, ..lease(2, "orders") };
    let too_early = stage.perform_grant_step(Step::ProveRefused, &untested).await;
    assert!(matches!(too_early, StepOutcome::StillLive { .. }), "{too_early:?}");
    expect_success(&stage.perform_grant_step(Step::Retire, &untested).await);
    let outcome = stage.perform_grant_step(Step::ProveRefused, &untested).await;
    assert_eq!(only_result(&outcome), (PlaceStatus::Refused, Some(RefusalControl::AcceptedOtherLease)));
}

#[tokio::test]
async fn a_lease_is_tested_in_the_database_of_its_consumers() {
    let mut stage = ProviderFixture::new().await;
    stage.postgres.admin().await.batch_execute("CREATE DATABASE shop").await.unwrap();
    stage.set_param("consumer_database", "shop");
    stage
        .prepend_hba_rule(
            "host shop revolve_bg_2_test 127.0.0.1/32 reject\nhost shop revolve_bg_3_test 127.0.0.1/32 trust",
        )
        .await;
    expect_success(&stage.perform_grant_step(Step::Install, &lease(1, "orders")).await);
    // The rule may reject only Revolve's address.
    let rejected = stage.perform_grant_step(Step::Install, &lease(2, "orders")).await;
    assert!(expect_success(&rejected).contains("the test login got no session at"), "{rejected:?}");
    let open = stage.perform_grant_step(Step::Install, &lease(3, "orders")).await;
    assert!(open.to_string().contains("accepts any password"), "{open:?}");
}

#[tokio::test]
async fn after_a_failed_test_every_lease_is_tested() {
    let stage = ProviderFixture::new().await;
    stage.prepend_hba_rule("host all revolve_bg_1_test 127.0.0.1/32 reject").await;
    let failed = stage.perform_grant_step(Step::Install, &lease(1, "orders")).await;
    assert_eq!(failure_class(&failed), FailureClass::RejectedByTarget, "{failed:?}");
    for number in [2, 3] {
        expect_success(&stage.perform_grant_step(Step::Install, &lease(number, "orders")).await);
        assert_eq!(count_logins(&stage, &format!("revolve_bg_{number}_test")), 1);
    }
}

#[tokio::test]
async fn a_session_that_has_passed_the_password_check_but_is_not_listed_yet_is_closed() {
    let stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let version = stage.publish_version(&run, None, 1).await;
    stage.postgres.admin().await.batch_execute("ALTER SYSTEM SET post_auth_delay = 1").await.unwrap();
    // This reloads the configuration. The administrative session is open already, and so is not delayed.
    stage.prepend_hba_rule("# no rule").await;
    let before = count_logins(&stage, "app");
    let retirement = RotationContext { retiring: vec![version.clone()], ..run };
    let sever = async {
        eventually("the password to be accepted", POLL_TIMEOUT, async || {
            count_logins(&stage, "app") > before
        })
        .await;
        stage.perform(Step::Sever, &retirement).await
    };
    let (session, severed) =
        tokio::join!(stage.postgres.client("app", version.login.password(), "postgres"), sever);
    assert!(expect_success(&severed).starts_with("1 session closed"), "{severed:?}");
    if let Ok(session) = session {
        assert!(!is_session_alive(&session).await);
    }
}
