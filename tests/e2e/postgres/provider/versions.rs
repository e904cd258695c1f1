//! On every supported major version, the privileges that Revolve requests are both necessary and sufficient.

use harness::{Postgres, surroundings::other_postgres};
use model::{
    name::GrantId,
    process::attempt::{Step, StepOutcome},
    sealed::associated,
    time::Time,
};
use provider_sdk::Login;
use workers::task::{GrantContext, OpenedVersion, RotationContext};

use super::stage::{ProviderFixture, expect_success, is_session_alive};

/// From this version on, altering or granting a role requires ADMIN OPTION on it.
const ADMIN_OPTION_SINCE: i32 = 160_000;

/// Runs the `count` statements that a refusal suggests. On versions before 16, expects the step to succeed instead.
async fn grant_requested_privileges(
    stage: &ProviderFixture,
    outcome: &StepOutcome,
    version: i32,
    count: usize,
) {
    if version < ADMIN_OPTION_SINCE {
        expect_success(outcome);
        return;
    }
    let StepOutcome::Failed { failure, .. } = outcome else { panic!("{outcome:?}") };
    let message = failure.message.describe();
    let (_, statements) = message.split_once("run: ").unwrap();
    assert_eq!(statements.matches("WITH ADMIN OPTION").count(), count, "{statements}");
    stage.postgres.admin().await.batch_execute(statements).await.unwrap();
}

async fn check_temporary_user(stage: &ProviderFixture, version: i32) {
    let mut grant = GrantContext {
        id: GrantId(7),
        role: "orders".into(),
        permissions: None,
        is_confined: false,
        login: None,
        valid_until: Time(4_000_000_000_000),
        accepted: None,
        relies_on_other_lease: false,
        comparison: None,
        may_keep_user: false,
    };
    let StepOutcome::Prepared { principal, sealed } = stage.perform_grant_step(Step::Prepare, &grant).await
    else {
        panic!()
    };
    let login = Login::new(principal, stage.key.open(&sealed, &associated::grant(GrantId(7))).unwrap());
    grant.login = Some(login.clone());
    grant_requested_privileges(stage, &stage.perform_grant_step(Step::Install, &grant).await, version, 1)
        .await;
    expect_success(&stage.perform_grant_step(Step::Install, &grant).await);
    stage.postgres.admin().await.batch_execute("GRANT CREATE ON SCHEMA public TO orders").await.unwrap();
    let person = stage.session(&OpenedVersion { number: 1, login }).await;
    person.batch_execute("CREATE TABLE public.made ()").await.unwrap();
    for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
        expect_success(&stage.perform_grant_step(step, &grant).await);
    }
    let message = expect_success(&stage.perform_grant_step(Step::Remove, &grant).await).to_owned();
    assert!(message.contains("`orders` now owns its objects: table public.made"), "{message}");
}

mod suite_topologies {
    use super::*;

    #[tokio::test]
    async fn rotation_and_grants_work_on_every_version_with_the_requested_privileges() {
        let versions = other_postgres();
        assert_eq!(versions.len(), 3);
        for version in versions {
            let stage = ProviderFixture::with_server(Postgres::start_version(&version).await).await;
            let number: i32 = {
                let row =
                    stage.postgres.admin().await.query_one("SHOW server_version_num", &[]).await.unwrap();
                row.get::<_, String>(0).parse().unwrap()
            };
            println!("PostgreSQL {number}");
            let run = stage.alternating_rotation();
            let candidate = stage.prepare_version(&run, None, 1).await;
            let install = RotationContext { candidate: Some(candidate), ..run.clone() };
            grant_requested_privileges(&stage, &stage.perform(Step::Install, &install).await, number, 2)
                .await;

            let first = stage.publish_version(&run, None, 1).await;
            let session = stage.session(&first).await;
            let second = stage.publish_version(&run, Some(&first), 2).await;
            let retirement = RotationContext { retiring: vec![first], survivor: Some(second), ..run };
            expect_success(&stage.perform(Step::Retire, &retirement).await);
            assert_eq!(expect_success(&stage.perform(Step::Sever, &retirement).await), "1 session closed");
            assert!(!is_session_alive(&session).await);
            expect_success(&stage.perform(Step::ProveRefused, &retirement).await);
            check_temporary_user(&stage, number).await;
        }
    }
}
