//! The temporary users of break-glass grants, and the objects that they leave.

use harness::eventually;
use model::{
    name::GrantId,
    process::{
        attempt::{FailureClass, Step, StepOutcome, UnfinishedStep},
        grant::{AccessBaseline, GrantObservation},
    },
    sealed::associated,
    time::Time,
};
use provider_sdk::{Login, Requirements};
use secrecy::SecretString;
use workers::task::{ComparisonContext, GrantContext, OpenedVersion};

use super::stage::{POLL_TIMEOUT, ProviderFixture, expect_success, failure_class, is_session_alive};

#[tokio::test]
async fn check_names_a_database_of_a_break_glass_role_that_is_closed_to_the_admin() {
    let stage = ProviderFixture::new().await;
    let admin = stage.postgres.admin().await;
    for statements in [
        "CREATE DATABASE shop",
        "CREATE DATABASE unrelated",
        "REVOKE CONNECT ON DATABASE shop, unrelated FROM PUBLIC; GRANT CONNECT ON DATABASE shop TO orders",
    ] {
        admin.batch_execute(statements).await.unwrap();
    }
    let list_fixes = async || {
        let requirements =
            Requirements { break_glass_roles: &stage.target.break_glass_roles, ..Requirements::default() };
        let issues = stage.provider().check(requirements).await.unwrap();
        Vec::from_iter(issues.into_iter().filter_map(|issue| issue.fix))
    };
    let fix = r#"GRANT CONNECT ON DATABASE "shop" TO "revolve""#;
    assert_eq!(list_fixes().await, [fix]);
    admin.batch_execute(fix).await.unwrap();
    assert_eq!(list_fixes().await, [""; 0]);
}

#[tokio::test]
async fn a_grant_without_a_baseline_may_have_given_anyone_access() {
    let stage = ProviderFixture::new().await;
    let mut grant = GrantContext {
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
    };
    for step in [Step::Install, Step::Retire] {
        expect_success(&stage.perform_grant_step(step, &grant).await);
    }
    let mut baseline = AccessBaseline::default();
    let changes = loop {
        grant.comparison = Some(ComparisonContext { baseline, values: Vec::new() });
        let outcome = stage.perform_grant_step(Step::Sever, &grant).await;
        let StepOutcome::Unfinished(UnfinishedStep::Grant(observation)) = outcome else {
            panic!("{outcome:?}")
        };
        match *observation {
            GrantObservation::Baseline { baseline: with_logins, .. } => baseline = with_logins,
            GrantObservation::Compared(comparison) => break comparison.changes,
            GrantObservation::UserKept { reason } => panic!("{reason}"),
        }
    };
    let unchecked = changes.iter().find(|it| it.description.contains("not recorded at the start"));
    assert!(unchecked.is_some_and(|it| !it.beneficiaries.is_empty()), "{changes:?}");
}

#[tokio::test]
async fn short_lock_timeout_does_not_carry_over_to_the_next_step() {
    let stage = ProviderFixture::new().await;
    let login = Login::new("revolve_bg_7_test", SecretString::from("of-the-temporary-user"));
    let valid_until = Time(4_000_000_000_000);
    let grant = GrantContext {
        id: GrantId(7),
        role: "orders".into(),
        permissions: None,
        is_confined: false,
        login: Some(login),
        valid_until,
        accepted: None,
        relies_on_other_lease: false,
        comparison: None,
        may_keep_user: false,
    };
    expect_success(&stage.perform_grant_step(Step::Install, &grant).await);
    // This step waits at most half a second for a lock, and the next step reuses its session.
    expect_success(&stage.perform_grant_step(Step::Retire, &grant).await);
    let (admin, witness) = (stage.postgres.admin().await, stage.postgres.admin().await);
    admin.batch_execute("BEGIN; LOCK TABLE pg_authid IN SHARE MODE").await.unwrap();
    let unlock = async {
        const WAITING: &str = "SELECT FROM pg_stat_activity \
            WHERE wait_event_type = 'Lock' AND query_start < clock_timestamp() - interval '1 s'";
        eventually("the next step to wait longer for the lock", POLL_TIMEOUT, async || {
            !witness.query(WAITING, &[]).await.unwrap().is_empty()
        })
        .await;
        admin.batch_execute("ROLLBACK").await.unwrap();
    };
    let (installed, ()) = tokio::join!(stage.perform_grant_step(Step::Install, &grant), unlock);
    expect_success(&installed);
}

#[tokio::test]
async fn break_glass_objects_pass_to_the_role_without_exposing_privileges() {
    let stage = ProviderFixture::new().await;
    let admin = stage.postgres.admin().await;
    admin
        .batch_execute(
            "GRANT CREATE ON SCHEMA public TO orders; CREATE TABLE items (); GRANT SELECT ON items TO orders; \
             CREATE ROLE clerk LOGIN PASSWORD 'clerk'; ALTER ROLE app PASSWORD 'app'",
        )
        .await
        .unwrap();
    let mut grant = GrantContext {
        id: GrantId(8),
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
    let login = Login::new(principal, stage.key.open(&sealed, &associated::grant(GrantId(8))).unwrap());
    grant.login = Some(login.clone());
    expect_success(&stage.perform_grant_step(Step::Install, &grant).await);
    let person = stage.session(&OpenedVersion { number: 1, login }).await;
    person
        .batch_execute(
            "CREATE VIEW recent AS SELECT * FROM items; CREATE FUNCTION repair(q text) RETURNS void \
             LANGUAGE plpgsql SECURITY DEFINER AS 'begin execute q; end'",
        )
        .await
        .unwrap();
    for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
        expect_success(&stage.perform_grant_step(step, &grant).await);
    }
    let message = expect_success(&stage.perform_grant_step(Step::Remove, &grant).await).to_owned();
    assert!(
        message.contains("function public.repair(text)") && message.contains("view public.recent"),
        "{message}"
    );
    let owners = "SELECT DISTINCT proowner::regrole::text FROM pg_proc WHERE proname = 'repair' \
        UNION SELECT relowner::regrole::text FROM pg_class WHERE relname = 'recent'";
    let owners = admin.query(owners, &[]).await.unwrap();
    assert_eq!(owners.iter().map(|row| row.get(0)).collect::<Vec<String>>(), ["orders"]);
    let clerk = stage.postgres.client("clerk", "clerk", "postgres").await.unwrap();
    let escalation = clerk.batch_execute("SELECT repair('ALTER ROLE clerk CREATEDB')").await;
    assert!(escalation.is_err(), "the function has the privileges of the administrative user");
    let app = stage.postgres.client("app", "app", "postgres").await.unwrap();
    app.batch_execute("SELECT * FROM recent; SELECT repair('SELECT 1')").await.unwrap();
    let joined = "SELECT pg_has_role('revolve', 'orders', 'MEMBER')";
    assert!(
        !admin.query_one(joined, &[]).await.unwrap().get::<_, bool>(0),
        "the membership was only temporary"
    );
}

#[tokio::test]
async fn overprivileged_roles_are_refused_for_break_glass() {
    let stage = ProviderFixture::new().await;
    let admin = stage.postgres.admin().await;
    for role in ["makers CREATEROLE", "machine IN ROLE pg_execute_server_program", "helpers IN ROLE revolve"]
    {
        admin.batch_execute(&format!("CREATE ROLE {role}")).await.unwrap();
        let name = role.split(' ').next().unwrap();
        let login = Login::new("revolve_bg_9_x", SecretString::from("x"));
        let grant = GrantContext {
            id: GrantId(9),
            role: name.into(),
            permissions: None,
            is_confined: false,
            login: Some(login),
            valid_until: Time(4_000_000_000_000),
            accepted: None,
            relies_on_other_lease: false,
            comparison: None,
            may_keep_user: false,
        };
        let outcome = stage.perform_grant_step(Step::Install, &grant).await;
        assert!(format!("{outcome:?}").contains("is not allowed for break-glass"), "{outcome:?}");
    }
    let mut target = stage.target.clone();
    target.break_glass_roles = vec!["revolve".into()];
    assert!(provider_sdk::target::find_target_kind("postgres").unwrap().check(&target).is_err());
}

#[tokio::test]
async fn temporary_user_expires_on_the_server_and_its_objects_remain() {
    let stage = ProviderFixture::new().await;
    let admin = stage.postgres.admin().await;
    admin.batch_execute("CREATE DATABASE elsewhere").await.unwrap();
    for database in ["postgres", "elsewhere"] {
        let (user, password) = (stage.postgres.superuser(), stage.postgres.password());
        let client = stage.postgres.client(user, password, database).await.unwrap();
        client.batch_execute("GRANT CREATE ON SCHEMA public TO orders").await.unwrap();
    }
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
    let prepared = stage.perform_grant_step(Step::Prepare, &grant).await;
    let StepOutcome::Prepared { principal, sealed } = prepared else { panic!("{prepared:?}") };
    let password = stage.key.open(&sealed, &associated::grant(GrantId(7))).unwrap();
    let login = Login::new(principal.clone(), password);
    grant.login = Some(login.clone());
    expect_success(&stage.perform_grant_step(Step::Install, &grant).await);
    expect_success(&stage.perform_grant_step(Step::Install, &grant).await);
    let here = stage.session(&OpenedVersion { number: 1, login: login.clone() }).await;
    here.batch_execute("CREATE TABLE public.made_here ()").await.unwrap();
    let there = stage.postgres.client(&principal, login.password(), "elsewhere").await.unwrap();
    there.batch_execute("CREATE TABLE public.made_there ()").await.unwrap();

    expect_success(&stage.perform_grant_step(Step::Retire, &grant).await);
    assert_eq!(expect_success(&stage.perform_grant_step(Step::Sever, &grant).await), "2 sessions closed");
    assert!(!is_session_alive(&here).await && !is_session_alive(&there).await);
    for step in
        [Step::ProveRefused, Step::Remove, Step::Remove, Step::Retire, Step::Sever, Step::ProveRefused]
    {
        expect_success(&stage.perform_grant_step(step, &grant).await);
    }
    assert!(!stage.postgres.roles().await.contains(&principal));
    let kept = "SELECT count(*) FROM pg_tables WHERE tablename = 'made_here'";
    assert_eq!(admin.query_one(kept, &[]).await.unwrap().get::<_, i64>(0), 1);

    // The server expires the user on its own, without a retire step.
    let clock = "SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint + 1500";
    let soon: i64 = admin.query_one(clock, &[]).await.unwrap().get(0);
    grant.valid_until = Time(soon.unsigned_abs());
    expect_success(&stage.perform_grant_step(Step::Install, &grant).await);
    eventually("the temporary user to be refused", POLL_TIMEOUT, async || {
        matches!(stage.perform_grant_step(Step::ProveRefused, &grant).await, StepOutcome::Done { .. })
    })
    .await;
    let other = GrantContext { login: Some(Login::new("app", SecretString::from("x"))), ..grant };
    assert_eq!(failure_class(&stage.perform_grant_step(Step::Remove, &other).await), FailureClass::Permanent);
    assert!(stage.postgres.roles().await.contains(&"app".to_owned()));
}
