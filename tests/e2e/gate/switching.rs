//! How the gate changes logins and servers under its callers, and how it stops.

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
use tokio_postgres::{Client, Error};

use super::scene::{CREDENTIAL, OLD_PASSWORD, Scene, WITHIN, said};

const ORDERS: &str = "
monitoring: {listen: '127.0.0.1:0'}
drainMax: 10m
listeners:
  - {name: orders, listen: '127.0.0.1:0', credential: orders-db, password: {username: orders, file: old.password}, postgres: {}}
";
const WRITE: &str = "INSERT INTO shop.orders (item) VALUES ('tea')";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_that_a_callers_database_refuses_is_not_used_and_a_connection_that_cannot_move_is_closed() {
    let scene = Scene::start().await;
    let admin = scene.postgres.admin().await;
    for sql in ["CREATE DATABASE reports", "CREATE DATABASE dropped"] {
        admin.batch_execute(sql).await.unwrap();
    }
    let hba = scene.postgres.folder().join("data/pg_hba.conf");
    let rules = fs::read_to_string(&hba).unwrap();
    fs::write(&hba, format!("host reports app_b 127.0.0.1/32 reject\n{rules}")).unwrap();
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    let mut gate = scene.gate(ORDERS).await;
    for database in ["reports", "dropped"] {
        assert_eq!(user_at(&gate, database).await, "app_a");
    }
    admin.batch_execute("DROP DATABASE dropped WITH (FORCE)").await.unwrap();

    let rotation = scene.trigger(CREDENTIAL).await;
    eventually("`status` to show the failure", WITHIN, async || {
        let status = String::from_utf8(scene.cluster.cli(["status"]).stdout).unwrap();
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
    scene.reached(&rotation, "drain").await;
    fs::write(&hba, rules).unwrap();
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    scene.reached(&rotation, "settled").await;
    assert_eq!(user_at(&gate, "reports").await, "app_b");

    scene.apply(
        "apiVersion: revolve/v1\nkind: Schedule\nmetadata: {name: orders-db}\n\
         spec: {credential: orders-db, timing: {every: 365d}, policy: {overlapMax: 1s, overlapQuiet: 1s}}\n",
    );
    let leader = application(&gate, "postgres").await.unwrap();
    leader.batch_execute("SELECT pg_advisory_lock(1)").await.unwrap();
    let (cut, ()) = tokio::join!(leader.batch_execute("SELECT pg_sleep(600)"), scene.rotate());
    assert!(said(&cut.unwrap_err()).contains("`overlapMax` has passed"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gate_follows_its_target_through_a_failover_and_serves_its_callers_after_sigterm() {
    let mut scene = Scene::start().await;
    let standby = scene.postgres.follow().await;
    let mut gate = scene.gate(ORDERS).await;
    assert!(get(&gate, "/readyz").await.starts_with("HTTP/1.1 200"));

    // The standby comes first, so the gate has to pass over it.
    scene.apply(&format!(
        "apiVersion: revolve/v1\nkind: Target\nmetadata: {{name: pg-main}}\nspec:\n  provider: postgres\n  \
         params: {{host: 127.0.0.1, port: {}, admin_user: revolve, standbys: '{}'}}\n  \
         adminPassword: {{file: admin.password}}\n",
        standby.port(),
        scene.postgres.address()
    ));
    eventually("the gate to try the new address", WITHIN, async || standby.logged("user=app_a") > 0).await;
    application(&gate, "postgres").await.unwrap().batch_execute(WRITE).await.unwrap();
    scene.postgres.stop().await;
    eventually("both servers to be named", WITHIN, async || {
        let refusal = said(&application(&gate, "postgres").await.unwrap_err());
        if refusal.contains("is a standby") { Ok(()) } else { Err(refusal) }
    })
    .await;
    standby.promote().await;
    let open = application(&gate, "postgres").await.unwrap();
    open.batch_execute(WRITE).await.unwrap();

    gate.process().signal(Signal::SIGTERM);
    gate.logged("draining").await;
    assert!(get(&gate, "/readyz").await.starts_with("HTTP/1.1 503"));
    assert!(get(&gate, "/livez").await.starts_with("HTTP/1.1 200"));
    application(&gate, "postgres").await.unwrap().batch_execute(WRITE).await.unwrap();
    open.batch_execute(WRITE).await.unwrap();
    drop(open);
    assert!(gate.wait().await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn libpq_gets_channel_binding_and_replication_until_a_policy_needs_a_verdict() {
    let (scene, front) = (Scene::start().await, TlsFront::default());
    scene.postgres.admin().await.batch_execute("ALTER ROLE app_a REPLICATION").await.unwrap();
    let mut gate = scene
        .unstarted_gate(&ORDERS.replace("postgres: {}", "tls: {cert: own.pem, key: own.pem}, postgres: {}"));
    gate.write("own.pem", &fs::read_to_string(front.certificate_file()).unwrap());
    gate.start().await;
    let ask = |options: &str, sql: &str| psql(gate.address("orders"), options, sql);
    assert_eq!(ask("channel_binding=require", "SELECT 1"), "1\n");
    assert_eq!(ask("channel_binding=disable options=-e", "SHOW DateStyle"), "ISO, DMY\n");
    for mode in ["true", "database"] {
        let system = ask(&format!("replication={mode}"), "IDENTIFY_SYSTEM");
        assert_eq!(system.split('|').count(), 4, "{system}");
    }
    scene.policy(
        "reads",
        r#"forbid (principal, action == Action::"query", resource) unless { context.writes.isEmpty() };"#,
    );
    eventually("replication to be refused", WITHIN, async || {
        let said = ask("replication=database", "IDENTIFY_SYSTEM");
        if said.contains("cannot be checked on a replication connection") { Ok(()) } else { Err(said) }
    })
    .await;
}

async fn application(gate: &Gate, database: &str) -> Result<Client, Error> {
    connect(gate.address("orders"), "orders", OLD_PASSWORD, database).await
}

async fn user_at(gate: &Gate, database: &str) -> String {
    let client = application(gate, database).await.unwrap();
    client.query_one("SELECT session_user::text", &[]).await.unwrap().get(0)
}

/// The whole response of the monitoring port.
async fn get(gate: &Gate, path: &str) -> String {
    let mut stream = TcpStream::connect(gate.address("monitoring")).await.unwrap();
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: gate\r\n\r\n").as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// All that it prints.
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
