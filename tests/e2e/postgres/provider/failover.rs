//! Steps follow the primary after a switchover, and wait for standbys that lag.

use harness::{PgBouncer, Postgres, Proxy, eventually};
use model::{
    name::GrantId,
    process::attempt::{FailureClass, PlaceStatus, Step, StepOutcome},
    time::Time,
};
use provider_sdk::Login;
use secrecy::SecretString;
use workers::task::{GrantContext, OpenedVersion, RotationContext, StepSubject, StepTask};

use super::stage::{POLL_TIMEOUT, ProviderFixture, expect_success, failure_class, is_session_alive, perform};

async fn can_log_in(server: &Postgres, version: &OpenedVersion) -> bool {
    server.try_login(&version.login.principal, version.login.password()).await.is_ok()
}

fn lease() -> GrantContext {
    GrantContext {
        id: GrantId(7),
        role: "orders".into(),
        permissions: None,
        is_confined: false,
        login: Some(Login::new("revolve_bg_7_test", SecretString::from("of-the-temporary-user"))),
        valid_until: Time(4_000_000_000_000),
        accepted: None,
        relies_on_other_lease: false,
        comparison: None,
        may_keep_user: false,
    }
}

#[tokio::test]
async fn steps_use_the_new_primary_after_a_switchover() {
    let mut stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let standby = stage.postgres.start_standby().await;
    stage.set_param("port", stage.postgres.port());
    stage.set_param("standbys", standby.address());
    // Only a connected standby receives the last WAL at shutdown. Without it, the old primary could not rejoin.
    eventually("the standby to stream", POLL_TIMEOUT, async || {
        let query =
            "SELECT FROM pg_stat_replication WHERE state = 'streaming' AND application_name = 'walreceiver'";
        stage.postgres.admin().await.query(query, &[]).await.unwrap().len() == 1
    })
    .await;
    stage.postgres.stop().await;
    let candidate = Some(stage.prepare_version(&run, Some(&first), 2).await);
    let install = RotationContext { candidate, current: Some(first.clone()), ..run.clone() };
    assert_eq!(failure_class(&stage.perform(Step::Install, &install).await), FailureClass::Unreachable);

    standby.promote().await;
    let second = stage.publish_version(&run, Some(&first), 2).await;
    assert!(can_log_in(&standby, &second).await);
    let session = standby.client("app_a", first.login.password(), "postgres").await.unwrap();
    let retirement =
        RotationContext { retiring: vec![first.clone()], survivor: Some(second.clone()), ..run.clone() };
    expect_success(&stage.perform(Step::Retire, &retirement).await);
    expect_success(&stage.perform(Step::Sever, &retirement).await);
    assert!(!is_session_alive(&session).await && !can_log_in(&standby, &first).await);
    let StepOutcome::Observed { places, .. } = stage.perform(Step::ProveRefused, &retirement).await else {
        panic!()
    };
    let found: Vec<_> = places.iter().map(|place| place.observation.found).collect();
    assert_eq!(
        found,
        [PlaceStatus::NotReached, PlaceStatus::Refused],
        "the old primary remains to be checked"
    );

    stage.postgres.rejoin(&standby).await;
    eventually("the old primary to catch up", POLL_TIMEOUT, async || {
        !can_log_in(&stage.postgres, &first).await
    })
    .await;
    let third = stage.publish_version(&run, Some(&second), 3).await;
    assert!(can_log_in(&stage.postgres, &third).await, "consumers are still sent there");
    let found = stage.check(&run, Some(&third)).await;
    assert!(
        matches!(&found[..], [only] if only.message.contains("consumers are still sent to")),
        "{found:?}"
    );
    for step in [Step::Install, Step::Retire, Step::Sever, Step::Remove] {
        expect_success(&stage.perform_grant_step(step, &lease()).await);
    }
}

#[tokio::test]
async fn an_ended_lease_is_disabled_at_a_promoted_standby_that_missed_its_end() {
    let (mut stage, lease) = (ProviderFixture::new().await, lease());
    let login = lease.login.as_ref().unwrap();
    expect_success(&stage.perform_grant_step(Step::Install, &lease).await);
    let mut standby = stage.postgres.start_standby().await;
    stage.set_param("port", stage.postgres.port());
    stage.set_param("standbys", standby.address());
    standby.stop().await;
    expect_success(&stage.perform_grant_step(Step::Retire, &lease).await);
    stage.postgres.stop().await;
    standby.start_existing().await;
    standby.promote().await;
    let retry = StepTask { failures: 1, ..stage.task(Step::Sever, StepSubject::Grant(lease.clone())) };
    let superuser = standby.admin().await;
    superuser.batch_execute("ALTER ROLE revolve NOCREATEROLE").await.unwrap();
    let refused = perform(&retry).await;
    assert!(refused.to_string().contains("failed to disable the login again"), "{refused}");
    superuser.batch_execute("ALTER ROLE revolve CREATEROLE").await.unwrap();
    let session = standby.client(&login.principal, login.password(), "postgres").await.unwrap();

    // The failover can happen during either of the steps that wait for every server.
    let proof = stage.perform_grant_step(Step::ProveRefused, &lease).await;
    assert!(matches!(proof, StepOutcome::StillLive { .. }), "{proof}");
    assert_eq!(failure_class(&perform(&retry).await), FailureClass::Unreachable);
    assert!(!is_session_alive(&session).await);
    assert!(standby.try_login(&login.principal, login.password()).await.is_err());
}

#[tokio::test]
async fn a_replaced_password_is_replaced_again_at_a_promoted_standby_that_missed_it() {
    for is_single_user in [true, false] {
        let mut stage = ProviderFixture::new().await;
        let run = if is_single_user { stage.single_user_rotation() } else { stage.alternating_rotation() };
        let old = stage.publish_version(&run, None, 1).await;
        let mut standby = stage.postgres.start_standby().await;
        standby.stop().await;
        let new = stage.publish_version(&run, None, 2).await;
        stage.postgres.stop().await;
        standby.start_existing().await;
        stage.set_param("port", stage.postgres.port());
        stage.set_param("standbys", standby.address());
        let mut retry = RotationContext { retiring: vec![old.clone()], survivor: Some(new.clone()), ..run };
        retry.proof.versions.entry(1).or_default().retired = Some(Time(0));
        // Without a primary, the step still has to succeed, so that the sessions at the standby are closed next.
        expect_success(&stage.perform(Step::Retire, &retry).await);

        standby.promote().await;
        assert!(can_log_in(&standby, &old).await);
        let task = stage.task(Step::Retire, StepSubject::Rotation(retry));
        assert!(!workers::steps::is_internal(&task, &workers::RealTools::default()));
        expect_success(&perform(&task).await);
        assert!(!can_log_in(&standby, &old).await && can_log_in(&standby, &new).await);

        // A role that a person has disabled stays disabled.
        let disable = format!("ALTER ROLE {} NOLOGIN", new.login.principal);
        standby.admin().await.batch_execute(&disable).await.unwrap();
        expect_success(&perform(&task).await);
        assert!(!can_log_in(&standby, &new).await);
    }
}

#[tokio::test]
async fn with_two_primaries_rotation_waits_and_revocation_acts_on_both() {
    let mut stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    let other_primary = stage.postgres.start_standby().await;
    // Here `host` is another address of the first server, which must not count as a split brain.
    stage.set_param("standbys", format!("{},{}", stage.postgres.address(), other_primary.address()));
    let first = stage.publish_version(&run, None, 1).await;
    let second = stage.publish_version(&run, Some(&first), 2).await;

    other_primary.promote().await;
    let candidate = Some(stage.prepare_version(&run, Some(&second), 3).await);
    let install = RotationContext { candidate, current: Some(second.clone()), ..run.clone() };
    for waiting in [
        stage.perform(Step::Install, &install).await,
        stage.perform_grant_step(Step::Install, &lease()).await,
    ] {
        assert_eq!(failure_class(&waiting), FailureClass::Unreachable);
        assert!(waiting.to_string().contains("claim to be the primary"), "{waiting}");
    }
    expect_success(
        &stage
            .perform(Step::Retire, &RotationContext { retiring: vec![second.clone()], ..run.clone() })
            .await,
    );
    let replacement = stage.publish_version(&run, None, 4).await;
    for server in [&stage.postgres, &other_primary] {
        assert!(!can_log_in(server, &second).await && can_log_in(server, &replacement).await);
    }
}

#[tokio::test]
async fn an_undeclared_primary_is_used_only_if_it_proves_its_host_name() {
    let mut stage = ProviderFixture::new().await;
    let certificate = stage.enable_tls("127.0.0.1").await;
    let standby = stage.postgres.start_standby().await;
    stage.set_param("port", standby.port());
    let run = stage.single_user_rotation();
    let install =
        RotationContext { candidate: Some(stage.prepare_version(&run, None, 1).await), ..run.clone() };
    let advice = format!("{} may be the primary: add it to `standbys`", stage.postgres.address());
    eventually("the standby to name its primary", POLL_TIMEOUT, async || {
        stage.perform(Step::Install, &install).await.to_string().contains(&advice)
    })
    .await;
    stage.set_param("ca_file", certificate.display());
    assert!(can_log_in(&standby, &stage.publish_version(&run, None, 1).await).await);
}

#[tokio::test]
async fn verification_waits_until_a_standby_has_replayed_the_password() {
    let mut stage = ProviderFixture::new().await;
    // Creates what the pooler needs on the standby.
    drop(PgBouncer::start(&stage.postgres).await);
    let first = stage.publish_version(&stage.alternating_rotation(), None, 1).await;
    let standby = stage.postgres.start_standby().await;
    let (pooler, balancer) =
        tokio::join!(PgBouncer::start_for_standby(&standby), Proxy::start(standby.address()));
    let control = standby.admin().await;
    control.batch_execute("SELECT pg_wal_replay_pause()").await.unwrap();
    let candidate = Some(stage.prepare_version(&stage.alternating_rotation(), Some(&first), 2).await);
    let planned = RotationContext { candidate, current: Some(first), ..stage.alternating_rotation() };
    let urgent = RotationContext { current: None, ..planned.clone() };
    expect_success(&stage.perform(Step::Install, &planned).await);

    let declared = ("standbys", standby.address().to_string());
    let consumers = |port: u16| ("consumer_port", port.to_string());
    let waiting = [
        (&planned, vec![declared.clone()]),
        (&urgent, vec![declared.clone(), consumers(standby.port())]),
        (&urgent, vec![declared.clone(), consumers(pooler.port())]),
        (&urgent, vec![consumers(balancer.port())]),
    ];
    let verify_all = async || {
        let all = waiting.iter().map(|(run, params)| stage.perform_with(Step::Verify, run, params));
        futures::future::join_all(all).await
    };
    let only_declared = [declared];
    let (outcomes, unblocked) =
        tokio::join!(verify_all(), stage.perform_with(Step::Verify, &urgent, &only_declared));
    for outcome in outcomes {
        assert_eq!(failure_class(&outcome), FailureClass::Unreachable, "{outcome}");
        assert!(outcome.to_string().contains("to replay the password"), "{outcome}");
    }
    expect_success(&unblocked);

    control.batch_execute("SELECT pg_wal_replay_resume()").await.unwrap();
    eventually("every verification to pass", POLL_TIMEOUT, async || {
        verify_all().await.iter().all(|outcome| matches!(outcome, StepOutcome::Observed { .. }))
    })
    .await;

    // An intentionally delayed standby does not block verification.
    for statement in [
        "ALTER SYSTEM SET recovery_min_apply_delay = '1h'",
        "SELECT pg_reload_conf()",
        "SELECT pg_wal_replay_pause()",
    ] {
        control.batch_execute(statement).await.unwrap();
    }
    stage.set_param("standbys", standby.address());
    stage.publish_version(&stage.alternating_rotation(), planned.candidate.as_ref(), 3).await;
}

#[tokio::test]
async fn retirement_does_not_wait_for_a_synchronous_standby() {
    let stage = ProviderFixture::new().await;
    let version = stage.publish_version(&stage.single_user_rotation(), None, 1).await;
    let admin = stage.postgres.admin().await;
    // The checkpointer applies this setting.
    for statement in
        ["ALTER SYSTEM SET synchronous_standby_names = 'gone'", "SELECT pg_reload_conf()", "CHECKPOINT"]
    {
        admin.batch_execute(statement).await.unwrap();
    }
    let run = RotationContext { retiring: vec![version.clone()], ..stage.single_user_rotation() };
    expect_success(&stage.perform(Step::Retire, &run).await);
    assert!(!can_log_in(&stage.postgres, &version).await);
}

#[tokio::test]
async fn lagging_standby_does_not_close_new_sessions_at_the_primary() {
    let mut stage = ProviderFixture::new().await;
    let mut run = stage.single_user_rotation();
    let old = stage.publish_version(&run, None, 1).await;
    let standby = stage.postgres.start_standby().await;
    standby.admin().await.batch_execute("SELECT pg_wal_replay_pause()").await.unwrap();
    let new = stage.publish_version(&run, Some(&old), 2).await;
    stage.set_param("standbys", standby.address());
    let session = stage.session(&new).await;
    run = RotationContext { retiring: vec![old], survivor: Some(new), ..run };
    run.proof.keeps_evidence = true;

    let outcome = stage.perform(Step::ProveRefused, &run).await;
    let StepOutcome::Observed { places, .. } = outcome else { panic!("{outcome:?}") };
    run.places.insert(1, places.into_iter().map(|place| place.observation).collect());
    assert_eq!(run.pending_places(1), Some(vec![standby.address().to_string()]));
    expect_success(&stage.perform(Step::Sever, &run).await);
    assert!(is_session_alive(&session).await);
}
