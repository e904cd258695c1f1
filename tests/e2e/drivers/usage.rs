//! Usage records of jobs with real drivers. A used privilege is never reported as unused, and connection setup is ignored.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use futures::TryStreamExt as _;
use harness::{Cluster, MySql, redis::Redis, surroundings};
use serde_json::Value;

use crate::gate::scene::{AGENT, GateEnv};

const ADMIN_PASSWORD: &str = "password-of-the-administrator";
const BOTH_TABLES: [&str; 2] = ["read shop.customers 1", "read shop.orders 1"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_never_commits_is_partial_unless_a_gate_has_recorded_it() {
    let env = start_shop().await;
    let suggest = || env.cluster.cli("template suggest extract --min-tasks 1 --min-age 0s".split(' '));
    let port = env.postgres.port();
    for (driver, job) in postgres_jobs() {
        let with = |ending: &str| [job.clone(), vec![port.to_string(), ending.to_owned()]].concat();
        let usage = run_leased(&env.cluster, "pg-main/extract", &format!("{driver}-close"), &with("close"));
        assert_eq!(usage["coverage"], "partial", "{driver}: {usage}");
        let refusal = String::from_utf8(suggest().stderr).unwrap();
        assert!(refusal.contains("never committed"), "{driver}: {refusal}");

        let usage = run_leased(&env.cluster, "pg-main/extract", &format!("{driver}-commit"), &with("commit"));
        assert_eq!(usage["coverage"], "whole", "{driver}: {usage}");
        assert_eq!(format_counts(&usage["used"]), BOTH_TABLES, "{driver}");
        let narrower = String::from_utf8(suggest().stdout).unwrap();
        assert!(narrower.contains("shop.customers") && !narrower.contains("shop.items"), "{narrower}");
    }

    let read_only = r#"permit (principal, action, resource);
        forbid (principal, action == Action::"query", resource) unless { context.writes.isEmpty() };"#;
    env.policy("read-only", read_only);
    let listener =
        "{name: shop, listen: '127.0.0.1:0', lease: pg-main/readonly, limits: {rows: 100}, postgres: {}}";
    let gate = env.gate(&format!("listeners:\n  - {listener}\n")).await;
    for (driver, job) in postgres_jobs() {
        let mut command = Command::new(&job[0]);
        command.args(&job[1..]).args([&gate.address("shop").port().to_string(), "close"]);
        let output = command.env("DB_USER", driver).env("DB_PASSWORD", &env.agent_token).output().unwrap();
        assert!(output.status.success(), "{driver}: {output:?}");
        let usage = recorded_usage(&env.cluster, driver);
        assert_eq!(usage["coverage"], "whole", "{driver}: {usage}");
        assert_eq!(usage["source"], "pg_stat_statements and the gate's records");
        assert_eq!(format_counts(&usage["used"]), BOTH_TABLES, "{driver}");
    }

    // The row limit aborts the statement long before the server could finish and count it.
    let session = env.connect_agent(gate.address("shop"), "cut").await.unwrap();
    let endless = "SELECT a.id FROM shop.items a, shop.items b, shop.items c";
    let rows = session.simple_query_raw(endless).await.unwrap();
    rows.try_collect::<Vec<_>>().await.unwrap_err();
    drop(session);
    let usage = recorded_usage(&env.cluster, "cut");
    assert_eq!(format_counts(&usage["used"]), ["read shop.items 1"], "{usage}");
}

#[tokio::test]
async fn ioredis_connection_setup_is_not_recorded_as_a_refusal() {
    let redis = Redis::start(ADMIN_PASSWORD).await;
    redis.run("SET cart:1 apples").await;
    let target = format!("provider: redis, params: {{host: 127.0.0.1, port: {}}}", redis.port());
    let cluster = cluster_with(&target, &[("carts", "{read: ['cart:*']}")]).await;
    let read =
        |task, key| run_leased(&cluster, "db/carts", task, &node_job("redis_job.cjs", redis.port(), key));

    let usage = read("allowed", "cart:1");
    assert_eq!((&usage["source"], format_counts(&usage["refused"]).len()), (&"ACL LOG".into(), 0), "{usage}");
    let commands = redis.read("INFO commandstats").await.unwrap();
    let is_refused_info = |line: &str| line.starts_with("cmdstat_info:") && line.contains("rejected_calls=1");
    assert!(commands.lines().any(is_refused_info), "the driver did not send INFO: {commands}");
    let findings = String::from_utf8(cluster.cli(["finding", "list", "-o", "json"]).stdout).unwrap();
    assert!(!findings.contains("use-refused"), "{findings}");
    assert_eq!(format_counts(&read("forbidden", "session:1")["refused"]), ["use key session:* 1"]);
}

#[tokio::test]
async fn mysql2_prepared_statements_count_as_usage_but_connection_setup_does_not() {
    for (server, privilege) in [
        (MySql::mariadb(&["--performance-schema=ON"]).await, "CONNECTION ADMIN"),
        (MySql::mariadb(&["--userstat=ON"]).await, "CONNECTION ADMIN"),
        (MySql::start_mysql(&[]).await, "CONNECTION_ADMIN"),
    ] {
        let setup = format!(
            "CREATE DATABASE shop; CREATE TABLE shop.events (id INT PRIMARY KEY); \
             CREATE USER revolve@'%' IDENTIFIED BY '{ADMIN_PASSWORD}'; \
             GRANT CREATE USER, PROCESS, {privilege} ON *.* TO revolve@'%'; GRANT SELECT ON mysql.* TO revolve@'%'; \
             GRANT SELECT ON performance_schema.* TO revolve@'%'; GRANT ALL ON shop.* TO revolve@'%' WITH GRANT OPTION"
        );
        server.run(&setup).await;
        let port = server.port();
        let target =
            format!("provider: mysql, params: {{host: 127.0.0.1, port: {port}, admin_user: revolve}}");
        let templates = [("write", "{write: [shop.events]}"), ("read", "{read: [shop.events]}")];
        let cluster = cluster_with(&target, &templates).await;
        for (action, statement) in [
            ("write", "INSERT INTO shop.events VALUES (?)"),
            ("read", "SELECT id FROM shop.events WHERE id = ?"),
        ] {
            let job = node_job("mysql_job.cjs", port, statement);
            let usage = run_leased(&cluster, &format!("db/{action}"), action, &job);
            assert_eq!(format_counts(&usage["used"]), [format!("{action} shop.events 3")], "{usage}");
            assert_eq!(
                (&usage["coverage"], format_counts(&usage["refused"]).len()),
                (&"partial".into(), 0),
                "{usage}"
            );
        }
    }
}

/// Starts a shop database with statement statistics, a third table, and the template `extract` for direct logins.
async fn start_shop() -> GateEnv {
    let mut env = GateEnv::start().await;
    env.postgres = env.postgres.with_statistics().await;
    let setup = "CREATE TABLE shop.items AS SELECT generate_series(1, 1000) AS id; GRANT SELECT ON shop.items TO readonly; \
        GRANT USAGE ON SCHEMA shop TO revolve WITH GRANT OPTION; \
        GRANT SELECT ON ALL TABLES IN SCHEMA shop TO revolve WITH GRANT OPTION";
    env.postgres.admin().await.batch_execute(setup).await.unwrap();
    env.apply(&template("pg-main", "extract", "{read: [shop.orders, shop.customers, shop.items]}"));
    env
}

/// Starts one node with the target `db`, the given templates (name and `may`), and the file `agent.token`.
async fn cluster_with(target: &str, templates: &[(&str, &str)]) -> Cluster {
    let cluster = Cluster::start().await;
    let path = |name: &str| cluster.folder().join(name).display().to_string();
    fs::write(path("admin.password"), ADMIN_PASSWORD).unwrap();
    fs::set_permissions(path("admin.password"), fs::Permissions::from_mode(0o600)).unwrap();
    let identity =
        "owner: team-reports, purpose: reports, workload: cron, environment: test, reviewBy: 2099-01-01";
    let mut documents = vec![
        document("Identity", AGENT, identity),
        document("Target", "db", &format!("{target}, adminPassword: {{file: admin.password}}")),
    ];
    documents.extend(templates.iter().map(|(name, may)| template("db", name, may)));
    fs::write(path("resources.yaml"), documents.join("---\n")).unwrap();
    for line in [
        format!("apply -f {}", path("resources.yaml")),
        format!("token issue agent --role workload --identity {AGENT} --out {}", path("agent.token")),
    ] {
        let output = cluster.cli(line.split(' '));
        assert!(output.status.success(), "{line}: {output:?}");
    }
    cluster
}

fn template(target: &str, name: &str, may: &str) -> String {
    document(
        "LeaseTemplate",
        name,
        &format!("target: {target}, maxTtl: 10m, identities: [{AGENT}], may: {may}"),
    )
}

fn document(kind: &str, name: &str, spec: &str) -> String {
    format!("apiVersion: revolve/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n")
}

/// Returns the command of each driver's job, without its arguments.
fn postgres_jobs() -> [(&'static str, Vec<String>); 2] {
    let class_path = surroundings::jdbc_jars().join("*").display().to_string();
    let java = surroundings::server("java").display().to_string();
    [
        ("psycopg", vec![surroundings::psycopg_python().display().to_string(), script("job.py")]),
        ("jdbc", vec![java, "-XX:TieredStopAtLevel=1".into(), "-cp".into(), class_path, script("Job.java")]),
    ]
}

fn node_job(name: &str, port: u16, argument: &str) -> Vec<String> {
    let [node, modules] =
        [surroundings::server("node"), surroundings::driver_modules()].map(|it| it.display().to_string());
    vec![node, script(name), modules, port.to_string(), argument.to_owned()]
}

fn script(name: &str) -> String {
    format!("{}/e2e/drivers/usage/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Runs `job` with a lease, and returns the usage in its receipt.
fn run_leased(cluster: &Cluster, lease: &str, task: &str, job: &[String]) -> Value {
    let exec =
        format!("exec --lease {lease} --task {task} --env DB_USER=username --env DB_PASSWORD=password --");
    let arguments = exec.split(' ').chain(job.iter().map(String::as_str));
    let output = cluster.cli_as(&cluster.folder().join("agent.token"), arguments);
    assert!(output.status.success(), "{task}: {output:?}");
    recorded_usage(cluster, task)
}

fn recorded_usage(cluster: &Cluster, task: &str) -> Value {
    let output = cluster.cli(["task", "receipt", task, "--wait", "-o", "json"]);
    assert!(output.status.success(), "{task}: {output:?}");
    let signed: Value = serde_json::from_slice(&output.stdout).unwrap();
    signed["receipt"]["logins"][0]["usage"].clone()
}

fn format_counts(counts: &Value) -> Vec<String> {
    let line = |it: &Value| {
        let [action, object] = ["action", "object"].map(|field| it["right"][field].as_str().unwrap());
        format!("{action} {object} {}", it["count"])
    };
    counts.as_array().unwrap().iter().map(line).collect()
}
