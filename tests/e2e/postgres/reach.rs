//! Revolve reports what logins did on a real server next to what they may do, and suggests a narrower template from that.

use api::v1;
use harness::{eventually, http::get};
use secrecy::ExposeSecret as _;

use harness::stage::{GROUP, Login, Setup, Stage, TARGET, WITHIN, identity, no_overlap, single_user};

#[tokio::test]
async fn a_role_is_narrowed_to_what_its_leases_have_used() {
    let stage = start_fixture().await;
    let name = identity().name;
    let suggest =
        || stage.cluster.cli(["template", "suggest", "extract", "--min-tasks", "2", "--min-age", "0s"]);
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();

    assert_eq!(run_task(&stage, &["SELECT * FROM shop.orders"]).await, [true]);
    wait_for_usage(&stage, 1).await;
    let early = suggest();
    let message = text(early.stderr);
    assert!(early.status.code() == Some(5) && message.contains("has 1 wholly measured tasks"), "{message}");
    assert_eq!(run_task(&stage, &["SELECT * FROM shop.orders"]).await, [true]);
    let reach = wait_for_usage(&stage, 2).await;
    let verdicts = |access: &v1::AccessUsage| -> Vec<String> {
        access.rights.iter().map(|it| format!("{} {} {}", it.object, it.verdict, it.uses)).collect()
    };
    assert_eq!(verdicts(&reach[0]), ["shop.customers unused 0", "shop.orders used 2"], "{reach:?}");
    assert_eq!(verdicts(&reach[1]), ["shop.customers used 1", "shop.orders unknown 0"], "{reach:?}");
    assert!(reach[1].gap.contains("rolled back"), "{reach:?}");

    let report = text(stage.cluster.cli(["identity", "reach", &name, "--window", "1h"]).stdout);
    assert!(report.contains("2 of 2 tasks wholly measured by pg_stat_statements"), "{report}");
    let token = stage.cluster.admin_token();
    for (path, code, message) in [
        (format!("/v1/identities/{name}/reach?window=1h"), 200, "unused"),
        ("/v1/templates/extract/suggestion?minTasks=2&minAge=0s".to_owned(), 200, "read shop.customers"),
        ("/v1/templates/extract/suggestion?minTasks=2".to_owned(), 409, "no_suggestion"),
    ] {
        let response = get(&stage.cluster, 1, &path, Some(token.expose_secret())).await;
        assert!(response.0 == code && response.1.contains(message), "{path}: {response:?}");
    }

    let file = stage.cluster.folder().join("narrower.yaml");
    std::fs::write(&file, suggest().stdout).unwrap();
    let applied = stage.cluster.cli(["apply", "-f", file.to_str().unwrap()]);
    assert!(applied.status.success(), "{}", text(applied.stderr));
    assert_eq!(
        run_task(&stage, &["SELECT * FROM shop.orders", "SELECT * FROM shop.customers"]).await,
        [true, false]
    );
}

/// Sets up statement statistics, a standing login that has read one table and rolled back, and a template for a two-table role.
async fn start_fixture() -> Stage {
    let limits = vec![("watch_every_ms".to_owned(), 1_000)];
    let cluster = harness::Setup { limits, ..harness::Setup::default() };
    let mut stage = Stage::start_empty(Setup { cluster, ..Setup::default() }).await;
    let preload = "ALTER SYSTEM SET shared_preload_libraries = 'pg_stat_statements'";
    stage.postgres.admin().await.batch_execute(preload).await.unwrap();
    stage.postgres.stop().await;
    stage.postgres.start_existing().await;
    let admin = stage.postgres.admin().await;
    let tables = format!(
        "CREATE EXTENSION pg_stat_statements; CREATE SCHEMA shop; \
         CREATE TABLE shop.orders (id int); CREATE TABLE shop.customers (id int); \
         GRANT USAGE ON SCHEMA shop TO {GROUP}, revolve WITH GRANT OPTION; \
         GRANT SELECT ON ALL TABLES IN SCHEMA shop TO {GROUP}; \
         GRANT SELECT ON ALL TABLES IN SCHEMA shop TO revolve WITH GRANT OPTION; \
         SET ROLE app; SELECT * FROM shop.customers"
    );
    admin.batch_execute(&tables).await.unwrap();
    admin.batch_execute("BEGIN; ROLLBACK").await.unwrap();
    stage.declare(&single_user(), no_overlap()).await;
    let template = v1::LeaseTemplate {
        name: "extract".into(),
        target: TARGET.into(),
        role: GROUP.into(),
        max_ttl_ms: 600_000,
        identities: vec![identity().name],
        ..Default::default()
    };
    let request = v1::ApplyRequest { resources: vec![template.into()], ..Default::default() };
    stage.client.apply_resources(request).await.unwrap();
    stage.rotate().await;
    // A session reports its rollbacks with a delay. One from this setup would make the first task's measurement partial.
    drop(admin);
    eventually("the rollbacks of the setup to be counted", WITHIN, async || {
        let query = "SELECT xact_rollback FROM pg_stat_database WHERE datname = current_database()";
        let counted: i64 = stage.postgres.admin().await.query_one(query, &[]).await.unwrap().get(0);
        usize::try_from(counted).unwrap() >= stage.postgres.count_in_log("ROLLBACK")
    })
    .await;
    stage
}

/// Runs one task, and returns which of its statements were allowed.
async fn run_task(stage: &Stage, statements: &[&str]) -> Vec<bool> {
    let request = v1::IssueLeaseRequest {
        identity: identity().name,
        target: TARGET.into(),
        role: GROUP.into(),
        task: "nightly".into(),
        ..Default::default()
    };
    let issued = stage.client.issue_lease(request).await.unwrap();
    let login = Login { version: 0, username: issued.username, password: issued.password };
    let session = login.session(&stage.postgres).await;
    let mut allowed = Vec::new();
    for statement in statements {
        allowed.push(session.batch_execute(statement).await.is_ok());
    }
    let done = v1::EndLeasesRequest { task: "nightly".into(), reason: "done".into(), ..Default::default() };
    stage.client.end_leases(done).await.unwrap();
    allowed
}

/// Waits until `tasks` tasks and the standing login are measured, and returns the usage of the template and the credential.
async fn wait_for_usage(stage: &Stage, tasks: u64) -> Vec<v1::AccessUsage> {
    eventually("the logins to be measured", WITHIN, async || {
        let request = v1::GetReachRequest { name: identity().name, window_ms: 0 };
        let found = stage.client.get_reach(request).await.map_err(|error| error.to_string())?.accesses;
        if found[0].runs == tasks && found[1].runs == 1 { Ok(found) } else { Err(format!("{found:?}")) }
    })
    .await
}
