//! Tests the PostgreSQL provider against a real server: what each step does to roles, sessions and logins, and how it handles a
//! lost reply, a missing privilege, and a server that does not check passwords.

mod admin;
mod failover;
mod places;
mod retirement;
mod second_user;
mod shared_tests;
mod stage;
mod store_proxy;
mod tls;
mod versions;

use std::path::Path;

use harness::{
    canary::{self, Canary},
    eventually,
    proxy::Reply,
};
use model::{
    name::GrantId,
    process::attempt::{FailureClass, Liveness, Step, StepOutcome},
    sealed::associated,
    time::Time,
};
use provider_sdk::{Login, Requirements};
use secrecy::SecretString;
use stage::{
    POLL_TIMEOUT, ProviderFixture, expect_success, failure_class, is_session_alive, perform, probed_liveness,
    self_signed_certificate,
};
use workers::task::{GrantContext, OpenedVersion, RotationContext, StepSubject};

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
async fn tls_requires_a_verified_certificate_or_channel_binding() {
    let stage = ProviderFixture::new().await;
    let first = stage.publish_version(&stage.single_user_rotation(), None, 1).await;
    let both = RotationContext { candidate: Some(first), ..stage.single_user_rotation() };
    let own = stage.enable_tls("localhost").await;
    let foreign = stage.postgres.folder().join("foreign.pem");
    std::fs::write(&foreign, self_signed_certificate("localhost").0).unwrap();

    let verified = async |host: &str, tls: &str, ca_file: Option<&Path>| {
        let mut task = stage.task(Step::Verify, StepSubject::Rotation(both.clone()));
        let mut set = |name: &str, value: &str| task.target.params.insert(name.to_owned(), value.to_owned());
        set("host", host);
        set("port", &stage.postgres.port().to_string());
        set("tls", tls);
        ca_file.map(|path| set("ca_file", path.to_str().unwrap()));
        perform(&task).await
    };
    expect_success(&verified("localhost", "verify", Some(&own)).await);
    expect_success(&verified("127.0.0.1", "require", None).await);
    for (host, ca_file) in [("127.0.0.1", &own), ("localhost", &foreign)] {
        let outcome = verified(host, "verify", Some(ca_file)).await;
        assert_eq!(failure_class(&outcome), FailureClass::Permanent, "{host}: {outcome:?}");
    }
    stage.prepend_hba_rule("hostnossl all app 127.0.0.1/32 reject").await;
    let outcome = verified("localhost", "disable", None).await;
    assert_eq!(failure_class(&outcome), FailureClass::RejectedByTarget, "{outcome:?}");
    expect_success(&verified("localhost", "verify", Some(&own)).await);

    // Channel binding needs SCRAM, so without it the server is not authenticated.
    stage.prepend_hba_rule("hostssl all app 127.0.0.1/32 password").await;
    let outcome = verified("127.0.0.1", "require", None).await;
    assert_eq!(failure_class(&outcome), FailureClass::Permanent, "{outcome:?}");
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
