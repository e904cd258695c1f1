//! What policies see of a caller's SQL, and what the call records keep of it.

use harness::{eventually, postgres::connect};
use tokio_postgres::Client;

use super::scene::{AGENT, GateEnv, OLD_PASSWORD, WITHIN, error_message};

const LISTENERS: &str = "
listeners:
  - {name: agents, listen: 127.0.0.1:0, lease: pg-main/readonly, postgres: {}}
  - {name: orders, listen: 127.0.0.1:0, credential: orders-db, password: {username: orders, file: old.password}, postgres: {}}
";
const ONLY_ORDERS: &str = r#"forbid (principal == Identity::"agent-7", action == Action::"query", resource)
    unless { ["shop.orders"].containsAll(context.tables) };"#;
const NO_CUSTOMERS: &str = r#"forbid (principal, action == Action::"query", resource) when { context.tables.contains("shop.customers") };"#;
const OTHER_SHOP: &str =
    "CREATE SCHEMA shop; CREATE TABLE shop.orders (id int); GRANT USAGE ON SCHEMA shop TO readonly;
    GRANT SELECT ON shop.orders TO readonly";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_is_confined_to_its_database_and_literals_are_not_recorded() {
    let env = GateEnv::start().await;
    let admin = env.postgres.admin().await;
    admin.batch_execute("CREATE DATABASE globex").await.unwrap();
    let address = ([127, 0, 0, 1], env.postgres.port()).into();
    admin.batch_execute("CREATE ROLE owner SUPERUSER LOGIN PASSWORD 'owner'").await.unwrap();
    connect(address, "owner", "owner", "globex").await.unwrap().batch_execute(OTHER_SHOP).await.unwrap();
    admin.batch_execute("CREATE TYPE shop.size AS ENUM ('small')").await.unwrap();
    env.policy("only-orders", ONLY_ORDERS);
    let mut gate = env.gate(LISTENERS).await;

    let agent = env.connect_agent(gate.address("agents"), "report").await.unwrap();
    // The driver looks the type up in the catalog.
    agent.prepare("SELECT $1::shop.size[] FROM shop.orders").await.unwrap();
    agent.batch_execute("TABLE information_schema.columns; TABLE shop.orders").await.unwrap();
    for table in
        ["pg_shadow", "pg_stats", "pg_largeobject", "pg_stat_activity", "pg_user_mappings", "pg_roles"]
    {
        let refusal = error_message(&agent.batch_execute(&format!("TABLE {table}")).await.unwrap_err());
        assert!(refusal.contains("policy") && refusal.contains(table), "{refusal}");
    }
    let elsewhere = connect(gate.address("agents"), "report", &env.agent_token, "globex").await.unwrap();
    let refusal = error_message(&elsewhere.batch_execute("TABLE shop.orders").await.unwrap_err());
    assert!(refusal.contains("in database `globex`") && refusal.contains("context.database"), "{refusal}");

    // The gate parses the agent's SQL. The application's SQL is parsed only by the server.
    let application = connect(gate.address("orders"), "orders", OLD_PASSWORD, "postgres").await.unwrap();
    for caller in [&agent, &application] {
        for text in ["SELECT 'O'Brien', 'hunter2'", "SELECT 'O'Brien', 'hunter2', 'D'Arcy'"] {
            caller.batch_execute(text).await.unwrap_err();
        }
    }
    application.batch_execute("DO $$ BEGIN END $$").await.unwrap();
    drop((agent, elsewhere, application));
    gate.stop().await;

    let summary = env.json(&format!("task calls report --identity {AGENT}"));
    let requests = summary["calls"]["requests"].as_array().unwrap();
    assert!(requests.iter().any(|it| it["database"] == "globex" && it["outcome"] == "refused"), "{summary}");
    for task in ["report", "orders"] {
        let calls = env.run(&format!("task calls {task} --records {} -o json", gate.state().display()));
        assert!(calls.contains("SELECT…") && calls.contains(r#""database":"postgres""#), "{calls}");
        assert!(!calls.contains("hunter2") && !calls.contains("Brien"), "{calls}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_the_credentials_database_reaches_open_connections() {
    let env = GateEnv::start().await;
    env.postgres.admin().await.batch_execute("CREATE DATABASE globex").await.unwrap();
    env.policy("only-orders", &ONLY_ORDERS.replace(AGENT, "orders-service"));
    let gate = env.gate(LISTENERS).await;
    let application = connect(gate.address("orders"), "orders", OLD_PASSWORD, "postgres").await.unwrap();
    // The lock keeps the connection from moving to a new login.
    application.batch_execute("SELECT pg_advisory_lock(1)").await.unwrap();
    let statement = application.prepare("TABLE shop.orders").await.unwrap();
    let declare = |database: &str| {
        env.apply(&format!(
            "apiVersion: revolve/v1\nkind: Credential\nmetadata: {{name: orders-db}}\nspec: {{identity: orders-service, \
             target: pg-main, strategy: alternating-users, usernames: [app_a, app_b], database: {database}}}"
        ));
    };

    declare("globex");
    let refusal =
        eventually("a refusal", WITHIN, async || application.query(&statement, &[]).await.err()).await;
    assert!(error_message(&refusal).contains("in database `postgres`"), "{refusal:?}");
    declare("postgres");
    eventually("the query to pass", WITHIN, async || application.query(&statement, &[]).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_tables_share_a_catalog_connection_and_a_full_pool_is_explained() {
    let env = GateEnv::start().await;
    let admin = env.postgres.admin().await;
    admin.batch_execute("GRANT CREATE ON SCHEMA shop TO orders").await.unwrap();
    env.policy("no-customers", NO_CUSTOMERS);
    let gate = env.gate(LISTENERS).await;
    let application = connect(gate.address("orders"), "orders", OLD_PASSWORD, "postgres").await.unwrap();

    let mut backends = Vec::new();
    for number in 0..10 {
        application.batch_execute(&format!("CREATE TABLE shop.t{number} (id int)")).await.unwrap();
        application.batch_execute(&format!("INSERT INTO shop.t{number} VALUES (1)")).await.unwrap();
        backends.extend(catalog_backends(&admin).await);
    }
    backends.dedup();
    // On a very slow host the connection may expire in between.
    assert!((1..5).contains(&backends.len()), "{backends:?}");
    admin.batch_execute("CREATE VIEW shop.names AS SELECT name FROM shop.customers").await.unwrap();
    let refusal = error_message(&application.batch_execute("TABLE shop.names").await.unwrap_err());
    assert!(refusal.contains("no-customers"), "{refusal}");

    eventually("the idle connection to close", WITHIN, async || catalog_backends(&admin).await.is_empty())
        .await;
    admin
        .batch_execute("ALTER ROLE app_a CONNECTION LIMIT 1; ALTER ROLE app_b CONNECTION LIMIT 1")
        .await
        .unwrap();
    let refusal = error_message(&application.batch_execute("TABLE shop.unknown").await.unwrap_err());
    assert!(refusal.contains("a policy applies") && refusal.contains("CONNECTION LIMIT"), "{refusal}");
}

async fn catalog_backends(admin: &Client) -> Vec<i32> {
    let query = "SELECT pid FROM pg_stat_activity WHERE application_name = 'revolve gate'";
    admin.query(query, &[]).await.unwrap().iter().map(|row| row.get(0)).collect()
}
