//! Through the gate, an application sees what it would see when connected directly to PostgreSQL. This holds without policies,
//! across rotations, and until the first policy appears.

use std::{fs, net::SocketAddr, process::Command};

use harness::{Child, eventually, gate::Gate, postgres::connect, surroundings::postgres_bin};
use tokio_postgres::{Client, Error, Row, SimpleQueryMessage, Statement};

use super::scene::{CREDENTIAL, GateEnv, OLD_PASSWORD, WITHIN, error_message};

const TABLES: &str = "
    CREATE SCHEMA other; GRANT USAGE ON SCHEMA other TO orders;
    CREATE TABLE shop.payments (id serial, amount bigint, paid timestamp, quantity int);
    CREATE TABLE shop.readings (value int); INSERT INTO shop.readings VALUES (25);
    CREATE TABLE shop.replaced (owner text, payee text); INSERT INTO shop.replaced VALUES ('ann', 'bob');
    CREATE TABLE shop.dropped (name text, price int); CREATE TABLE shop.added (name text);
    CREATE TABLE shop.tenant (id int); CREATE TABLE other.tenant (id real);
    GRANT ALL ON ALL TABLES IN SCHEMA shop, other TO orders; GRANT ALL ON ALL SEQUENCES IN SCHEMA shop TO orders";
const MIGRATION: &str = "
    ALTER TABLE shop.payments ALTER amount TYPE float8, ALTER paid TYPE timestamptz, ALTER quantity TYPE bigint;
    ALTER TABLE shop.readings ALTER value TYPE real;
    ALTER TABLE shop.replaced DROP owner, ADD owner text DEFAULT 'ann';
    ALTER TABLE shop.dropped DROP name; ALTER TABLE shop.added ADD price int;
    ALTER DATABASE postgres SET search_path = other";
const CHANGED_RESULTS: [&str; 4] =
    ["TABLE shop.readings", "TABLE shop.replaced", "TABLE shop.dropped", "TABLE shop.added"];
const CHANGED_RESULT: &str = "0A000 RevalidateCachedQuery";

#[tokio::test]
async fn prepared_statements_and_process_ids_survive_a_migration_and_rotations() {
    let (env, gate) = start().await;
    let admin = env.postgres.admin().await;
    admin.batch_execute(TABLES).await.unwrap();
    let (app, untouched) = (application(&gate).await, application(&gate).await);
    let setup =
        "SET TimeZone = 'Europe/Berlin'; SET search_path = shop; PREPARE reading AS TABLE shop.readings;
        PREPARE pay AS INSERT INTO shop.payments (amount) VALUES ($1); BEGIN; DECLARE c CURSOR FOR SELECT 1";
    app.batch_execute(setup).await.unwrap();
    let fetch = app.prepare("FETCH c").await.unwrap();
    app.batch_execute("COMMIT").await.unwrap();
    let pay =
        app.prepare("INSERT INTO shop.payments (amount, paid, quantity) VALUES ($1, $2, $3)").await.unwrap();
    let tenant = app.prepare("TABLE tenant").await.unwrap();
    let mut changed = Vec::new();
    for text in CHANGED_RESULTS {
        changed.push(app.prepare(text).await.unwrap());
    }
    let process_id: i32 = value(&app, "SELECT pg_backend_pid()").await.parse().unwrap();
    app.batch_execute("SET search_path = other").await.unwrap();
    admin.batch_execute(MIGRATION).await.unwrap();

    let noon = std::time::UNIX_EPOCH + std::time::Duration::from_secs(12 * 3600);
    for rotations in 0..3 {
        if rotations > 0 {
            env.rotate().await;
        }
        app.execute(&pay, &[&30_i64, &noon, &7_i32]).await.unwrap();
        // The parameter is still a `bigint`, which rounds.
        app.batch_execute("EXECUTE pay(1.5)").await.unwrap();
        for statement in changed.iter().chain([&tenant]) {
            assert_eq!(run(&app, statement).await.unwrap_err(), CHANGED_RESULT, "{rotations}: {statement:?}");
        }
        assert!(failure(&app.batch_execute("EXECUTE reading").await.unwrap_err()).starts_with("0A000"));
        assert_eq!(value(&untouched, "SHOW search_path").await, r#""$user", public"#);
    }
    let stored =
        "SELECT string_agg(DISTINCT concat_ws(' ', amount, paid::time, quantity), ', ') FROM shop.payments";
    assert_eq!(value(&app, stored).await, "2, 30 12:00:00 7");
    app.batch_execute("SET search_path = shop; DEALLOCATE reading; BEGIN; DECLARE c CURSOR FOR SELECT 1")
        .await
        .unwrap();
    assert_eq!((run(&app, &tenant).await, run(&app, &fetch).await), (Ok(0), Ok(1)));
    app.batch_execute("COMMIT").await.unwrap();

    let cancel = async {
        let sleeping = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        eventually("the long query", WITHIN, async || admin.query(sleeping, &[]).await.unwrap().len() == 1)
            .await;
        let row: Row = untouched.query_one("SELECT pg_cancel_backend($1)", &[&process_id]).await.unwrap();
        assert!(row.get::<_, bool>("pg_cancel_backend"));
    };
    let (cancelled, ()) = tokio::join!(app.batch_execute("SELECT pg_sleep(600)"), cancel);
    assert!(failure(&cancelled.unwrap_err()).starts_with("57014"));
    assert_eq!(value(&untouched, &format!("SELECT pg_terminate_backend({process_id})")).await, "t");
    app.batch_execute("SELECT 1").await.unwrap_err();
}

#[tokio::test]
async fn nothing_is_refused_until_the_first_policy_reaches_open_connections() {
    let (env, gate) = start().await;
    let (admin, address) = (env.postgres.admin().await, gate.address("orders"));
    admin.batch_execute("ALTER ROLE app_a REPLICATION; ALTER ROLE app_b REPLICATION").await.unwrap();
    let (invoice, script) = (env.file("invoice"), env.file("script.sql"));
    fs::write(&invoice, "an invoice").unwrap();
    let import =
        format!("\\lo_import '{}'\nSELECT convert_from(lo_get(:LASTOID), 'UTF8');\n", invoice.display());
    let legacy_settings = b"SET standard_conforming_strings = off; SET escape_string_warning = off;
        SELECT 'O\\'Brien'; SET client_encoding = LATIN1;
        SELECT length('M\xfcller');";
    let huge = format!("SELECT length('{}');", "x".repeat(17 << 20));
    fs::write(&script, [import.as_bytes(), legacy_settings, huge.as_bytes()].concat()).unwrap();
    let output =
        client("psql", address).args(["-XAtq", "-vON_ERROR_STOP=1", "-f"]).arg(script).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(printed, "an invoice\nO'Brien\n6\n17825792\n");

    let (wal_dir, mut receive) = (env.file("wal"), client("pg_receivewal", address));
    fs::create_dir(&wal_dir).unwrap();
    receive.args(["--no-loop", "--synchronous", "-D"]).arg(wal_dir);
    let mut standby = Child::spawn("pg_receivewal", env.cluster.folder(), receive);
    let confirmed = "SELECT FROM pg_stat_replication WHERE flush_lsn IS NOT NULL";
    eventually("a reply from the standby", WITHIN, async || {
        admin.query(confirmed, &[]).await.unwrap().len() == 1
    })
    .await;

    let (idle, writing) = (application(&gate).await, application(&gate).await);
    let allowed = idle.prepare("TABLE shop.orders").await.unwrap();
    let forbidden = idle.prepare("DELETE FROM shop.customers").await.unwrap();
    writing.batch_execute("BEGIN; DELETE FROM shop.orders WHERE id > 0").await.unwrap();
    let own = "SELECT count(*) FROM pg_stat_activity WHERE usename IN ('app_a', 'app_b') AND application_name = 'revolve gate'";
    assert_eq!(value(&admin, own).await, "0");

    let read_only =
        r#"forbid (principal, action == Action::"query", resource) unless { context.writes.isEmpty() };"#;
    env.policy("read-only", read_only);
    eventually("the transaction to be terminated", WITHIN, async || writing.is_closed()).await;
    eventually("replication to be terminated", WITHIN, async || standby.exit_status().is_some()).await;
    assert_eq!(run(&idle, &allowed).await, Ok(3));
    assert!(error_message(&idle.execute(&forbidden, &[]).await.unwrap_err()).contains("read-only"));
}

async fn start() -> (GateEnv, Gate) {
    let env = GateEnv::start().await;
    let listener = format!(
        "{{name: orders, listen: 127.0.0.1:0, credential: {CREDENTIAL}, \
         password: {{username: orders, file: old.password}}, postgres: {{}}}}"
    );
    let gate = env.gate(&format!("listeners: [{listener}]")).await;
    (env, gate)
}

async fn application(gate: &Gate) -> Client {
    connect(gate.address("orders"), "orders", OLD_PASSWORD, "postgres").await.unwrap()
}

/// Returns a command that runs one of PostgreSQL's client programs as the application.
fn client(program: &str, address: SocketAddr) -> Command {
    let mut command = Command::new(postgres_bin().join(program));
    command.arg("-wd").arg(format!("host=127.0.0.1 port={} user=orders dbname=postgres", address.port()));
    command.env("PGPASSWORD", OLD_PASSWORD);
    command
}

/// Returns the number of rows, or the error.
async fn run(client: &Client, statement: &Statement) -> Result<usize, String> {
    client.query(statement, &[]).await.map(|rows| rows.len()).map_err(|error| failure(&error))
}

/// Returns the fields that drivers rely on: the SQLSTATE and the routine.
fn failure(error: &Error) -> String {
    let error = error.as_db_error().unwrap_or_else(|| panic!("{error:?}"));
    format!("{} {}", error.code().code(), error.routine().unwrap_or_default())
}

async fn value(client: &Client, sql: &str) -> String {
    let messages = client.simple_query(sql).await.unwrap();
    let Some(SimpleQueryMessage::Row(row)) = messages.get(1) else { panic!("`{sql}` has no row") };
    row.get(0).unwrap().to_owned()
}
