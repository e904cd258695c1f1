//! A login's usage is collected from every server, and is reported as complete only if nothing can be missing.

use std::time::Duration;

use harness::{Postgres, eventually};
use model::features::usage::{ForwardedRequest, GateEvidence, ObservedUsage, UsageCoverage};

use super::shop::{PASSWORD, Shop, lease_permissions};

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn table_usage_is_counted_once_the_server_is_configured_as_advised() {
    let shop = Shop::open(Postgres::start().await).await;
    let usage = shop.provider().inspector().access_stats("revolve").await.unwrap();
    assert_eq!(usage.coverage, UsageCoverage::Unmeasured);
    assert!(
        usage.gap.contains("shared_preload_libraries") && usage.gap.contains("CREATE EXTENSION"),
        "{usage:?}"
    );

    let shop = Shop { server: shop.server.with_statistics().await, standby: None };
    shop.run("ALTER ROLE revolve SET pg_stat_statements.track = none").await;
    check_table_usage(&shop).await;
    check_indirect_access(&shop).await;
    check_permanent_users(&shop).await;
    check_uncounted_statements(&shop).await;
}

#[tokio::test]
async fn usage_on_standbys_is_counted_and_lost_entries_are_detected() {
    let server = Postgres::start().await.with_statistics().await;
    let mut shop = Shop::open(server).await;
    shop.run("ALTER SYSTEM SET pg_stat_statements.max = 100").await;
    shop.server.stop().await;
    shop.server.start_existing().await;
    let may = lease_permissions(&["shop.orders", "shop.items"], &[]);
    shop.apply_fixes(&may).await;
    shop.run("ALTER ROLE revolve SET pg_stat_statements.track = none").await;
    let standby = shop.server.start_standby().await;
    let (name, session) = shop.lease(&may).await;
    session.batch_execute("TABLE shop.orders").await.unwrap();
    let standby_session = eventually("the login to work on the standby", TIMEOUT, async || {
        standby.client(&name, PASSWORD, "postgres").await
    });
    standby_session.await.batch_execute("TABLE shop.orders; TABLE shop.items").await.unwrap();
    eventually("the standby to be detected", TIMEOUT, async || {
        shop.provider().inspector().access_stats(&name).await.unwrap().gap.contains("add it to `standbys`")
    })
    .await;

    shop.standby = Some(standby);
    let usage = shop.provider().inspector().access_stats(&name).await.unwrap();
    assert_eq!(
        (usage.coverage, format_usage(&usage).as_str()),
        (UsageCoverage::Whole, "read shop.items 1, read shop.orders 2"),
        "{usage:?}"
    );
    shop.standby.as_mut().unwrap().stop().await;
    assert_partial(&shop, &name, "did not respond").await;
    let many: String = (1..120).map(|width| format!("SELECT {}1; ", "1, ".repeat(width))).collect();
    shop.run(&many).await;
    assert_partial(&shop, &name, "raise `pg_stat_statements.max`").await;
    shop.run("SELECT pg_stat_statements_reset()").await;
    assert_partial(&shop, &name, "were reset").await;
}

pub async fn check_table_usage(shop: &Shop) {
    let may = lease_permissions(&["shop.orders", "shop.items", "reports.daily"], &["reports.daily"]);
    shop.apply_fixes(&may).await;
    let (name, session) = shop.lease(&may).await;
    for statement in [
        "SET search_path = shop; SET application_name = 'a literal'",
        "SELECT count(*) FROM orders WHERE card = 'shop.items'",
        "SELECT count(*) FROM orders WHERE card = 'a literal'",
        "BEGIN; INSERT INTO reports.daily (total) SELECT sum(o.id) FROM shop.orders o; COMMIT",
        "SELECT count(*) FROM pg_class",
    ] {
        session.batch_execute(statement).await.unwrap();
    }
    let (usage, version) =
        (shop.provider().inspector().access_stats(&name).await.unwrap(), shop.version().await);
    assert_eq!(format_usage(&usage), "read shop.orders 3, write reports.daily 1");
    assert_eq!(
        usage.coverage,
        if version < 15 { UsageCoverage::Partial } else { UsageCoverage::Whole },
        "{usage:?}"
    );
    assert!(!format!("{usage:?}").contains("literal"));

    session.batch_execute("SELECT count(*) FROM orders t; SELECT count(*) FROM items t").await.unwrap();
    let usage = shop.provider().inspector().access_stats(&name).await.unwrap();
    assert!(
        format_usage(&usage).contains("shop.items") || usage.gap.contains("one alias"),
        "{version}: {usage:?}"
    );
}

async fn check_indirect_access(shop: &Shop) {
    shop.run(
        "CREATE FUNCTION shop.total() RETURNS SETOF int LANGUAGE sql STABLE AS 'SELECT id FROM shop.items'; \
         CREATE VIEW shop.plain AS TABLE shop.items; CREATE VIEW shop.calling AS SELECT shop.total(); \
         CREATE VIEW shop.invoking WITH (security_invoker) AS TABLE shop.items; \
         CREATE FUNCTION shop.look() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM shop.items; RETURN NEW; END'; \
         CREATE TRIGGER look BEFORE INSERT ON shop.staff FOR EACH ROW EXECUTE FUNCTION shop.look()",
    )
    .await;
    let may = lease_permissions(
        &["shop.items", "shop.plain", "shop.calling", "shop.invoking"],
        &["shop.staff", "shop.items"],
    );
    shop.apply_fixes(&may).await;
    for (statement, gap) in [
        ("SELECT * FROM shop.total()", "the function `total`"),
        ("TABLE shop.calling", "a function behind `shop.calling`"),
        ("TABLE shop.invoking", "the view `shop.invoking`"),
        ("INSERT INTO shop.staff VALUES (1)", "a trigger on `shop.staff`"),
        ("DO 'BEGIN PERFORM FROM shop.items; END'", "`DO`"),
        ("SELECT table_to_xml('shop.items', true, true, '')", "`table_to_xml`"),
        ("SELECT * FROM shop.items FOR UPDATE", "write `shop.items`"),
    ] {
        let (name, session) = shop.lease(&may).await;
        session.batch_execute(statement).await.unwrap();
        assert_partial(shop, &name, gap).await;
    }
    let (name, session) = shop.lease(&may).await;
    session.batch_execute("TABLE shop.plain").await.unwrap();
    let usage = shop.provider().inspector().access_stats(&name).await.unwrap();
    assert_eq!(
        (usage.coverage, format_usage(&usage).as_str()),
        (UsageCoverage::Whole, "read shop.plain 1"),
        "{usage:?}"
    );
}

async fn check_permanent_users(shop: &Shop) {
    shop.run(
        "CREATE ROLE reader; GRANT USAGE ON SCHEMA shop TO reader; GRANT SELECT ON shop.orders, shop.items TO reader; \
         CREATE ROLE app LOGIN PASSWORD 'app' IN ROLE reader",
    )
    .await;
    assert_eq!(
        shop.provider().inspector().granted_rights("app").await.unwrap(),
        lease_permissions(&["shop.orders", "shop.items"], &[]).rights()
    );
    let session = shop.server.client("app", "app", "postgres").await.unwrap();
    session.batch_execute("TABLE shop.orders").await.unwrap();
    let usage = shop.provider().inspector().access_stats("app").await.unwrap();
    assert_eq!(
        (usage.coverage, format_usage(&usage).as_str()),
        (UsageCoverage::Whole, "read shop.orders 1"),
        "{usage:?}"
    );
    session.batch_execute("SET ROLE reader; TABLE shop.items").await.unwrap();
    assert_partial(shop, "app", "`SET ROLE`").await;
}

/// PostgreSQL counts none of these statements, although each has read `shop.items`.
async fn check_uncounted_statements(shop: &Shop) {
    let may = lease_permissions(&["shop.orders", "shop.items"], &[]);
    shop.apply_fixes(&may).await;
    shop.run("INSERT INTO shop.items VALUES (1), (0)").await;
    let failing = "SELECT 1 / id FROM shop.items";
    let (name, session) = shop.lease(&may).await;
    session.batch_execute(&format!("BEGIN; SAVEPOINT s; {failing}")).await.unwrap_err();
    session.batch_execute("ROLLBACK TO s; COMMIT").await.unwrap();
    assert_partial(shop, &name, "the login has rolled back").await;

    let (name, session) = shop.lease(&may).await;
    session.batch_execute("TABLE shop.orders; BEGIN").await.unwrap();
    session.query("TABLE shop.items", &[]).await.unwrap();
    assert_partial(shop, &name, "still open").await;
    drop(session);
    eventually("the session to end", TIMEOUT, async || shop.server.sessions(&name).await == 0).await;
    assert_partial(shop, &name, "has rolled back transactions, and no gate").await;

    let both = "read shop.items 1, read shop.orders 1";
    let unknown = "read shop.orders 1";
    for (text, runs, gap, expected) in [
        (Some("begin; select * from shop.items where id > $?"), 1, None, (UsageCoverage::Whole, both)),
        (Some("table shop.items"), 1, Some("some are not listed"), (UsageCoverage::Partial, both)),
        (Some("table shop.items"), 0, None, (UsageCoverage::Partial, unknown)),
        (None, 1, None, (UsageCoverage::Partial, unknown)),
    ] {
        let requests = [(Some("table shop.orders"), 1), (text, runs)].map(|(text, runs)| ForwardedRequest {
            protocol: "postgres".into(),
            database: String::new(),
            text: text.map(Into::into),
            runs,
        });
        let evidence = GateEvidence { requests: requests.into(), gap: gap.map(Into::into) };
        let usage = shop.provider().inspector().access_stats_with_gate(&name, &evidence).await.unwrap();
        assert_eq!((usage.coverage, format_usage(&usage).as_str()), expected, "{evidence:?}: {usage:?}");
    }

    let request = |protocol: &str, database: &str| ForwardedRequest {
        protocol: protocol.into(),
        database: database.into(),
        text: Some("table shop.items".into()),
        runs: 1,
    };
    for (requests, gap) in [
        (vec![request("mcp", "")], "MCP or HTTP server"),
        (Vec::new(), "MCP or HTTP server"),
        (vec![request("postgres", "archive")], "another database"),
    ] {
        let evidence = GateEvidence { requests, gap: None };
        let usage = shop.provider().inspector().access_stats_with_gate(&name, &evidence).await.unwrap();
        assert!(
            usage.coverage == UsageCoverage::Partial && usage.gap.contains(gap),
            "{evidence:?}: {usage:?}"
        );
        assert_eq!(format_usage(&usage), unknown);
    }
}

async fn assert_partial(shop: &Shop, login: &str, gap: &str) {
    let usage = shop.provider().inspector().access_stats(login).await.unwrap();
    assert!(usage.coverage == UsageCoverage::Partial && usage.gap.contains(gap), "{gap}: {usage:?}");
}

fn format_usage(usage: &ObservedUsage) -> String {
    let used =
        usage.used.iter().map(|(right, count)| format!("{} {} {count}", right.action.as_str(), right.object));
    used.collect::<Vec<_>>().join(", ")
}
