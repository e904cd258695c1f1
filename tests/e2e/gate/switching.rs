//! How the gate switches logins and servers while callers are connected, and how it shuts down.

use std::{fs, net::SocketAddr, process::Command};

use harness::{
    cluster::revolve, eventually, gate::Gate, postgres::connect, surroundings::postgres_bin,
    tls_front::TlsFront,
};
use nix::sys::signal::Signal;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_postgres::{Client, Error, error::SqlState};

use super::scene::{CREDENTIAL, GateEnv, OLD_PASSWORD, WITHIN, error_message};

const ORDERS: &str = "
monitoring: {listen: '127.0.0.1:0'}
drainMax: 10m
listeners:
  - {name: orders, listen: '127.0.0.1:0', credential: orders-db, password: {username: orders, file: old.password}, postgres: {}}
";
const WRITE: &str = "INSERT INTO shop.orders (item) VALUES ('tea')";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_login_is_not_used_and_a_stuck_connection_stops_the_rotation() {
    let env = GateEnv::start().await;
    let admin = env.postgres.admin().await;
    for sql in ["CREATE DATABASE reports", "CREATE DATABASE dropped"] {
        admin.batch_execute(sql).await.unwrap();
    }
    let hba = env.postgres.folder().join("data/pg_hba.conf");
    let rules = fs::read_to_string(&hba).unwrap();
    fs::write(&hba, format!("host reports app_b 127.0.0.1/32 reject\n{rules}")).unwrap();
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    let mut gate = env.gate(ORDERS).await;
    for database in ["reports", "dropped"] {
        assert_eq!(user_at(&gate, database).await, "app_a");
    }
    admin.batch_execute("DROP DATABASE dropped WITH (FORCE)").await.unwrap();

    let rotation = env.trigger(CREDENTIAL).await;
    eventually("`status` to show the failure", WITHIN, async || {
        let status = String::from_utf8(env.cluster.cli(["status"]).stdout).unwrap();
        if status.contains("cannot log in to database") { Ok(()) } else { Err(status) }
    })
    .await;
    assert_eq!(user_at(&gate, "reports").await, "app_a");
    let check = || revolve(["gate", "check", "--config"]).arg(gate.config()).output().unwrap();
    let refused = String::from_utf8(check().stderr).unwrap();
    assert!(refused.contains("`app_b` cannot log in to database `reports`"), "{refused}");
    gate.kill();
    gate.start().await;
    assert_eq!(user_at(&gate, "reports").await, "app_a");
    let metrics = get(&gate, "/metrics").await;
    assert!(metrics.contains("revolve_gate_login_failing{credential=\"orders-db\"} 1"), "{metrics}");
    assert!(metrics.contains("revolve_gate_ready 1"), "{metrics}");
    env.wait_for_stage(&rotation, "drain").await;
    fs::write(&hba, rules).unwrap();
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    env.wait_for_stage(&rotation, "settled").await;
    assert_eq!(user_at(&gate, "reports").await, "app_b");

    shorten_overlap(&env, "hold");
    let leader = stuck_connection(&gate).await;
    env.wait_for_stage(&env.trigger(CREDENTIAL).await, "quarantined").await;
    let had_lock: bool = leader.query_one("SELECT pg_advisory_unlock(1)", &[]).await.unwrap().get(0);
    assert!(had_lock);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_connection_is_closed_under_retire_and_after_a_leak() {
    let env = GateEnv::start().await;
    let gate = env.gate(ORDERS).await;
    shorten_overlap(&env, "retire");
    let leader = stuck_connection(&gate).await;
    let (interrupted, ()) = tokio::join!(leader.batch_execute("SELECT pg_sleep(600)"), env.rotate());
    // The target and the gate both end the connection, with the same code and different messages.
    let error = interrupted.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::ADMIN_SHUTDOWN), "{error:?}");
    assert_eq!(user_at(&gate, "postgres").await, "app_b");

    shorten_overlap(&env, "hold");
    let leader = stuck_connection(&gate).await;
    let file = env.file("leaked.env");
    fs::write(&file, format!("DB_PASSWORD={}\n", env.password())).unwrap();
    env.run(&format!("leak revoke {} --replace-first --yes", file.display()));
    gate.wait_for_log("`overlapMax` has passed").await;
    assert!(leader.batch_execute("SELECT 1").await.is_err());
    assert_eq!(user_at(&gate, "postgres").await, "app_a", "the fixed password did not leak");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gate_follows_a_failover_and_drains_after_sigterm() {
    let mut env = GateEnv::start().await;
    let standby = env.postgres.start_standby().await;
    let mut gate = env.gate(ORDERS).await;
    assert!(get(&gate, "/readyz").await.starts_with("HTTP/1.1 200"));

    // The standby is listed first, so the gate has to skip it.
    env.apply(&format!(
        "apiVersion: revolve/v1\nkind: Target\nmetadata: {{name: pg-main}}\nspec:\n  provider: postgres\n  \
         params: {{host: 127.0.0.1, port: {}, admin_user: revolve, standbys: '{}'}}\n  \
         adminPassword: {{file: admin.password}}\n",
        standby.port(),
        env.postgres.address()
    ));
    eventually("the gate to try the new address", WITHIN, async || standby.count_in_log("user=app_a") > 0)
        .await;
    application(&gate, "postgres").await.unwrap().batch_execute(WRITE).await.unwrap();
    env.postgres.stop().await;
    eventually("the error to mention the standby", WITHIN, async || {
        let refusal = error_message(&application(&gate, "postgres").await.unwrap_err());
        if refusal.contains("is a standby") { Ok(()) } else { Err(refusal) }
    })
    .await;
    standby.promote().await;
    let open = application(&gate, "postgres").await.unwrap();
    open.batch_execute(WRITE).await.unwrap();

    gate.process().signal(Signal::SIGTERM);
    gate.wait_for_log("draining").await;
    assert!(get(&gate, "/readyz").await.starts_with("HTTP/1.1 503"));
    assert!(get(&gate, "/livez").await.starts_with("HTTP/1.1 200"));
    application(&gate, "postgres").await.unwrap().batch_execute(WRITE).await.unwrap();
    open.batch_execute(WRITE).await.unwrap();
    drop(open);
    assert!(gate.wait().await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn libpq_gets_channel_binding_and_replication_until_a_policy_applies() {
    let (env, front) = (GateEnv::start().await, TlsFront::default());
    env.postgres.admin().await.batch_execute("ALTER ROLE app_a REPLICATION").await.unwrap();
    let mut gate = env
        .unstarted_gate(&ORDERS.replace("postgres: {}", "tls: {cert: own.pem, key: own.pem}, postgres: {}"));
    gate.write("own.pem", &fs::read_to_string(front.certificate_file()).unwrap());
    gate.start().await;
    let query = |options: &str, sql: &str| psql(gate.address("orders"), options, sql);
    assert_eq!(query("channel_binding=require", "SELECT 1"), "1\n");
    assert_eq!(query("channel_binding=disable options=-e", "SHOW DateStyle"), "ISO, DMY\n");
    for mode in ["true", "database"] {
        let system = query(&format!("replication={mode}"), "IDENTIFY_SYSTEM");
        assert_eq!(system.split('|').count(), 4, "{system}");
    }
    env.policy(
        "reads",
        r#"forbid (principal, action == Action::"query", resource) unless { context.writes.isEmpty() };"#,
    );
    eventually("replication to be refused", WITHIN, async || {
        let output = query("replication=database", "IDENTIFY_SYSTEM");
        if output.contains("cannot be checked on a replication connection") { Ok(()) } else { Err(output) }
    })
    .await;
}

async fn application(gate: &Gate, database: &str) -> Result<Client, Error> {
    connect(gate.address("orders"), "orders", OLD_PASSWORD, database).await
}

fn shorten_overlap(env: &GateEnv, on_end: &str) {
    env.apply(&format!(
        "apiVersion: revolve/v1\nkind: Schedule\nmetadata: {{name: orders-db}}\nspec:\n  \
         credential: orders-db\n  timing: {{every: 365d}}\n  \
         policy: {{overlapMax: 1s, overlapQuiet: 1s, onOverlapEnd: {on_end}}}\n"
    ));
}

/// Opens a connection that cannot move to another login, because it has an advisory lock.
async fn stuck_connection(gate: &Gate) -> Client {
    let client = application(gate, "postgres").await.unwrap();
    client.batch_execute("SELECT pg_advisory_lock(1)").await.unwrap();
    client
}

async fn user_at(gate: &Gate, database: &str) -> String {
    let client = application(gate, database).await.unwrap();
    client.query_one("SELECT session_user::text", &[]).await.unwrap().get(0)
}

/// Returns the raw HTTP response from the monitoring port.
async fn get(gate: &Gate, path: &str) -> String {
    let mut stream = TcpStream::connect(gate.address("monitoring")).await.unwrap();
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: gate\r\n\r\n").as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// Runs `psql`, and returns its standard output and standard error.
fn psql(listener: SocketAddr, options: &str, sql: &str) -> String {
    let target = format!(
        "host=127.0.0.1 port={} user=orders dbname=postgres sslmode=require {options}",
        listener.port()
    );
    let mut command = Command::new(postgres_bin().join("psql"));
    let output =
        command.args(["-XAtw", "-c", sql, &target]).env("PGPASSWORD", OLD_PASSWORD).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}
