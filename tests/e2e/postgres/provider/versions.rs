//! The same at each major version that is supported: what is asked for is enough, and nothing less is.

use harness::{Postgres, surroundings::other_postgres};
use model::{
    name::GrantId,
    process::attempt::{Step, StepOutcome},
    sealed::associated,
    time::Time,
};
use provider_sdk::Login;
use workers::task::{GrantContext, OpenedVersion, RotationContext};

use super::stage::{Stage, alive, note};

/// From this version on, a role is changed and lent by whoever has ADMIN OPTION on it.
const ADMIN_OPTION_SINCE: i32 = 160_000;

/// Runs the statements that a refusal names, from the version on where there must be `count` of them.
async fn grant_what_is_asked_for(stage: &Stage, outcome: &StepOutcome, version: i32, count: usize) {
    if version < ADMIN_OPTION_SINCE {
        note(outcome);
        return;
    }
    let StepOutcome::Failed { failure, .. } = outcome else { panic!("{outcome:?}") };
    let (_, statements) = failure.message.split_once("run: ").unwrap();
    assert_eq!(statements.matches("WITH ADMIN OPTION").count(), count, "{statements}");
    stage.postgres.admin().await.batch_execute(statements).await.unwrap();
}

async fn lend(stage: &Stage, version: i32) {
    let mut grant = GrantContext {
        id: GrantId(7),
        role: "orders".into(),
        may: None,
        is_confined: false,
        login: None,
        valid_until: Time(4_000_000_000_000),
    };
    let StepOutcome::Prepared { principal, sealed } = stage.grant(Step::Prepare, &grant).await else {
        panic!()
    };
    let login = Login::new(principal, stage.key.open(&sealed, &associated::grant(GrantId(7))).unwrap());
    grant.login = Some(login.clone());
    grant_what_is_asked_for(stage, &stage.grant(Step::Install, &grant).await, version, 1).await;
    note(&stage.grant(Step::Install, &grant).await);
    stage.postgres.admin().await.batch_execute("GRANT CREATE ON SCHEMA public TO orders").await.unwrap();
    let person = stage.session(&OpenedVersion { number: 1, login }).await;
    person.batch_execute("CREATE TABLE public.made ()").await.unwrap();
    for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
        note(&stage.grant(step, &grant).await);
    }
    let told = note(&stage.grant(Step::Remove, &grant).await).to_owned();
    assert!(told.contains("`orders` now owns its objects: table public.made"), "{told}");
}

mod suite_topologies {
    use super::*;

    #[tokio::test]
    async fn every_supported_version_is_rotated_and_lent_with_the_grants_that_are_asked_for() {
        let versions = other_postgres();
        assert_eq!(versions.len(), 3);
        for version in versions {
            let stage = Stage::at(Postgres::start_version(&version).await).await;
            let number: i32 = {
                let row =
                    stage.postgres.admin().await.query_one("SHOW server_version_num", &[]).await.unwrap();
                row.get::<_, String>(0).parse().unwrap()
            };
            println!("PostgreSQL {number}");
            let run = stage.alternating();
            let candidate = stage.prepared(&run, None, 1).await;
            let install = RotationContext { candidate: Some(candidate), ..run.clone() };
            grant_what_is_asked_for(&stage, &stage.perform(Step::Install, &install).await, number, 2).await;

            let first = stage.introduced(&run, None, 1).await;
            let session = stage.session(&first).await;
            let second = stage.introduced(&run, Some(&first), 2).await;
            let ending = RotationContext { retiring: vec![first], survivor: Some(second), ..run };
            note(&stage.perform(Step::Retire, &ending).await);
            assert_eq!(note(&stage.perform(Step::Sever, &ending).await), "1 session cut");
            assert!(!alive(&session).await);
            note(&stage.perform(Step::ProveRefused, &ending).await);
            lend(&stage, number).await;
        }
    }
}
