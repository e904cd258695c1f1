//! Compares the gate's SQL analysis with the privileges that PostgreSQL requires to run each statement.

use std::{collections::BTreeSet, sync::Arc};

use futures::{SinkExt, TryStreamExt};
use gate::{
    AnalyzedStatement,
    sql::{CatalogQuery, SqlAnalyzer, SqlCatalog},
};
use harness::{Postgres, eventually, postgres::connect};
use tokio_postgres::{Client, error::SqlState, types::Type};

use super::scene::{CREDENTIAL, GateEnv, OLD_PASSWORD, WITHIN, error_message};

/// Each query is substituted into each of [`CONTEXTS`].
const QUERIES: [&str; 6] = [
    "SELECT max(pay) FROM staff",
    "SELECT length(s::text) FROM hr.staff s LIMIT 1",
    "WITH staff AS (SELECT pay FROM staff) SELECT twice(pay) FROM staff",
    "SELECT z FROM staff s(x, y, z) JOIN notes ON body = y",
    "SELECT pay FROM payroll UNION SELECT bonus FROM managers",
    "SELECT pay FROM (SELECT pay FROM staff FOR SHARE) x",
];
const CONTEXTS: [&str; 30] = [
    "SELECT ARRAY({})",
    "SELECT 1, 2, ({}), 3",
    "SELECT tags[({}):] FROM orders",
    "SELECT CASE WHEN EXISTS ({}) THEN 1 END",
    "SELECT greatest(1, ({}))::text COLLATE \"C\"",
    "SELECT make_interval(days => ({}))",
    "SELECT DISTINCT ON (({})) 1",
    "SELECT 1 FROM ({}) x",
    "SELECT 1 FROM generate_series(1, ({}))",
    "SELECT 1 FROM orders JOIN lines ON amount IN ({})",
    "SELECT 1 FROM orders TABLESAMPLE system (1) REPEATABLE (coalesce(({}), 1))",
    "SELECT 1 WHERE 1 = ANY ({})",
    "SELECT 1 GROUP BY ({}) HAVING true",
    "SELECT count(*) OVER (ROWS coalesce(({}), 1) PRECEDING)",
    "SELECT 1 ORDER BY ({})",
    "SELECT 1 UNION SELECT 2 OFFSET ({})",
    "SELECT 1 INTERSECT ({})",
    "WITH a AS MATERIALIZED ({}) TABLE a",
    "INSERT INTO lines (amount) {}",
    "INSERT INTO lines (amount) VALUES (1) LIMIT ({})",
    "INSERT INTO orders (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET total = ({})",
    "UPDATE orders SET tags[coalesce(({}), 1)] = 1",
    "DELETE FROM lines RETURNING ({})",
    "MERGE INTO lines USING orders ON true WHEN MATCHED AND amount = ({}) THEN DO NOTHING",
    "COPY ({}) TO STDOUT",
    "EXPLAIN ANALYZE {}",
    "DECLARE c CURSOR FOR {}; FETCH c",
    "CREATE TEMP TABLE fresh AS {}",
    "SELECT ({}) AS a INTO fresh",
    "SELECT 1; {}",
];

#[tokio::test]
async fn the_reported_privileges_are_enough_to_run_each_statement() {
    let (_postgres, admin) = start().await;
    let analyzer = SqlAnalyzer::for_tracked_connections();
    let written = include_str!("sql/statements.sql").lines().filter(|it| !it.starts_with("--"));
    let combined = CONTEXTS.iter().flat_map(|context| QUERIES.map(|query| context.replace("{}", query)));
    for text in written.map(|it| it.replace('⏎', "\n")).chain(combined) {
        let statement = analyze(&analyzer, &admin, &text).await;
        assert_eq!(statement.opaque, None, "{text}");
        let grants = grants(&statement);
        for path in ["shop, hr", "hr, shop"] {
            let outcome = run(&admin, &grants, path, &text).await;
            assert!(outcome.is_ok(), "{text}\n{statement:?}\n{outcome:?}");
        }
        let refusal = run(&admin, "", "shop, hr", &text).await.expect_err(&text);
        assert_eq!(refusal.code(), Some(&SqlState::INSUFFICIENT_PRIVILEGE), "{text}");
    }
}

#[tokio::test]
async fn names_are_resolved_regardless_of_the_search_path() {
    let (_postgres, admin) = start().await;
    let analyzer = SqlAnalyzer::for_tracked_connections();
    let decoy = "CREATE TABLE shop.pg_class (); SET ROLE caller; SET search_path = shop, pg_catalog";
    admin.batch_execute(decoy).await.unwrap();
    for (text, tables) in [
        ("SELECT 1 FROM notes", "hr.notes shop.notes"),
        ("SELECT 1 FROM monday", "shop.events shop.monday"),
        ("SELECT 1 FROM doubled", "hr.managers hr.staff shop.doubled shop.payroll"),
        ("DROP INDEX customers_card_key", "shop.customers"),
        ("SELECT 1 FROM information_schema.tables, pg_type", "information_schema.tables pg_catalog.pg_type"),
        ("SELECT 1 FROM fresh", "?.fresh"),
    ] {
        let statement = analyze(&analyzer, &admin, text).await;
        assert_eq!((joined(&statement.tables).as_str(), &statement.opaque), (tables, &None), "{text}");
    }
    admin.batch_execute("CREATE TEMP TABLE fresh ()").await.unwrap();
    assert_eq!(joined(&analyze(&analyzer, &admin, "SELECT 1 FROM fresh").await.tables), "pg_temp.fresh");
    for (text, reason) in [("TABLE samples", "pg_stats"), ("TABLE exported", "query_to_xml")] {
        let statement = analyze(&analyzer, &admin, text).await;
        assert!(statement.opaque.as_ref().is_some_and(|it| it.contains(reason)), "{statement:?}");
    }
}

#[tokio::test]
async fn a_partial_catalog_lookup_matches_the_full_catalog() {
    let postgres = Postgres::start().await;
    let (admin, stale, full) = (
        postgres.admin().await,
        SqlAnalyzer::for_tracked_connections(),
        SqlAnalyzer::for_tracked_connections(),
    );
    analyze(&stale, &admin, "TABLE pg_type").await;
    admin.batch_execute(include_str!("sql/schema.sql")).await.unwrap();
    for text in [
        "SELECT 1 FROM monday",
        "TABLE doubled",
        "TABLE exported",
        "SELECT s.rank_of FROM staff s, notes",
        "DROP INDEX customers_card_key",
        "TRUNCATE customers, staff CASCADE",
    ] {
        let (found, expected) = (analyze(&stale, &admin, text).await, analyze(&full, &admin, text).await);
        assert_eq!(AnalyzedStatement { id: expected.id, ..(*found).clone() }, *expected);
    }
}

#[tokio::test]
async fn a_new_policy_applies_to_existing_prepared_statements_and_cursors() {
    let env = GateEnv::start().await;
    let password = "{username: orders, file: old.password}";
    let listener = format!(
        "{{name: shop, listen: '127.0.0.1:0', credential: {CREDENTIAL}, password: {password}, postgres: {{}}}}"
    );
    let gate = env.gate(&format!("listeners:\n  - {listener}\n")).await;
    let caller = async || connect(gate.address("shop"), "orders", OLD_PASSWORD, "postgres").await.unwrap();
    let (prepared, declared, parsed, other) =
        (caller().await, caller().await, caller().await, caller().await);
    prepared.batch_execute("PREPARE q AS TABLE shop.customers; EXECUTE q").await.unwrap();
    declared.batch_execute("DECLARE c CURSOR WITH HOLD FOR TABLE shop.customers; FETCH c").await.unwrap();
    other.batch_execute("PREPARE q AS TABLE shop.orders").await.unwrap();
    let _kept = parsed.prepare("TABLE shop.customers").await.unwrap();
    let name = "SELECT name FROM pg_prepared_statements WHERE statement = 'TABLE shop.customers'";
    let by_name = format!("EXECUTE {}", parsed.query_one(name, &[]).await.unwrap().get::<_, &str>(0));
    parsed.batch_execute(&by_name).await.unwrap();

    let forbid = r#"forbid (principal, action == Action::"query", resource) when { context.tables.contains("shop.customers") };"#;
    env.policy("no-customers", forbid);
    // A new connection each time, because the gate closes one whose statement is running when the policy arrives.
    let is_refused = async || caller().await.batch_execute("TABLE shop.customers").await.is_err();
    eventually("the policy", WITHIN, is_refused).await;
    for (caller, text) in [(&prepared, "EXECUTE q"), (&declared, "FETCH c"), (&parsed, by_name.as_str())] {
        let refusal = error_message(&caller.batch_execute(text).await.unwrap_err());
        assert!(refusal.contains("no-customers"), "{text}: {refusal}");
    }
    other.batch_execute(r"EXECUTE q; SELECT 'a' LIKE 'b' ESCAPE '\'").await.unwrap();
}

async fn start() -> (Postgres, Client) {
    let postgres = Postgres::start().await;
    let admin = postgres.admin().await;
    admin.batch_execute(include_str!("sql/schema.sql")).await.unwrap();
    (postgres, admin)
}

async fn analyze(analyzer: &SqlAnalyzer, client: &Client, text: &str) -> Arc<AnalyzedStatement> {
    let load = |query: CatalogQuery| async move {
        let parameters: Vec<_> = query.parameters.iter().map(|it| (it as _, Type::TEXT)).collect();
        let rows = client.query_typed(query.sql, &parameters).await.unwrap();
        Ok(SqlCatalog::from_rows(rows.iter().map(|row| vec![row.get(0), row.get(1)]).collect()))
    };
    analyzer.analyze(text, load).await.unwrap()
}

/// Grants privileges per column, even for `*`, because the reported columns must be complete without it.
fn grants(statement: &AnalyzedStatement) -> String {
    let quoted = |name: &str| if name.starts_with('"') { name.to_owned() } else { format!("\"{name}\"") };
    let mut grants = String::new();
    for table in statement.tables.iter().filter(|it| !it.ends_with(".fresh")) {
        let columns = statement.columns.iter().filter_map(|it| it.strip_prefix(table)?.strip_prefix('.'));
        let columns =
            joined(&columns.filter(|it| *it != "*").chain(["spare"]).map(|it| quoted(it) + ",").collect());
        let columns = columns.trim_end_matches(',');
        let mut privileges = format!("SELECT ({columns})");
        if statement.writes.contains(table) {
            privileges += &format!(", INSERT ({columns}), UPDATE ({columns}), DELETE, TRUNCATE");
        }
        // `LIKE` requires a privilege on the table itself.
        if statement.text.contains("(LIKE") && statement.columns.contains(&format!("{table}.*")) {
            privileges += ", SELECT";
        }
        let (schema, name) = table.split_once('.').unwrap();
        grants += &format!("GRANT {privileges} ON {schema}.{} TO caller;", quoted(name));
    }
    for function in statement.functions.iter().filter(|it| ["rank_of", "twice"].contains(&it.as_str())) {
        grants += &format!("GRANT EXECUTE ON FUNCTION shop.{function} TO caller;");
    }
    grants
}

/// Runs `text` in a transaction that is rolled back.
async fn run(admin: &Client, grants: &str, path: &str, text: &str) -> Result<(), tokio_postgres::Error> {
    let begin = format!("BEGIN; {grants} SET LOCAL ROLE caller; SET LOCAL search_path = {path}");
    admin.batch_execute(&begin).await.expect(&begin);
    let outcome = async {
        if text.contains("TO STDOUT") {
            admin.copy_out(text).await?.try_collect::<Vec<_>>().await.map(drop)
        } else if text.contains("FROM STDIN") && !grants.is_empty() {
            // If this call is refused, the driver gets out of sync with the server.
            std::pin::pin!(admin.copy_in::<_, &'static [u8]>(text).await?).close().await
        } else {
            admin.batch_execute(text).await
        }
    }
    .await;
    admin.batch_execute("ROLLBACK; DEALLOCATE ALL").await.unwrap();
    outcome
}

fn joined(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(" ")
}
