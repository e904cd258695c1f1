//! A login with `may` has exactly those permissions, and leaves nothing behind when it is removed.

use futures::future::join_all;
use harness::{Postgres, surroundings::other_postgres};
use model::resource::permissions::LeasePermissions;
use provider_sdk::{IssueSeverity, Login, Probe, RetireRequest};
use secrecy::SecretString;

use super::shop::{PASSWORD, Shop, TEMPLATE, assert_denied, lease_permissions, query_number};

#[tokio::test]
async fn login_can_access_only_its_tables_columns_and_rows() {
    let shop = Shop::open(Postgres::start().await).await;
    check_tables_and_columns(&shop).await;
    check_row_limits(&shop).await;
}

#[tokio::test]
async fn overly_broad_permissions_are_refused_and_public_grants_are_reported() {
    let shop = Shop::open(Postgres::start().await).await;
    check_refused_permissions(&shop).await;
    check_public_grants(&shop).await;
}

#[tokio::test]
async fn concurrent_leases_on_one_table_are_created_and_removed() {
    let shop = Shop::open(Postgres::start().await).await;
    let may = lease_permissions(&["shop.orders"], &["reports.daily"]);
    shop.apply_fixes(&may).await;
    let before = shop.all_rights().await;
    join_all((0..12).map(async |_| {
        let (name, session) = shop.lease(&may).await;
        assert_eq!(query_number(&session, "SELECT count(*) FROM shop.orders").await, 3);
        shop.provider().temporary_users().remove_user(&name, "no-such-role").await.unwrap();
    }))
    .await;
    assert_eq!(shop.all_rights().await, before);
}

#[tokio::test]
async fn a_renamed_temporary_role_is_ended_with_its_sessions() {
    let shop = Shop::open(Postgres::start().await).await;
    let may = lease_permissions(&["shop.orders"], &[]);
    shop.apply_fixes(&may).await;
    shop.run("CREATE ROLE similar_role LOGIN PASSWORD 'own' VALID UNTIL 'infinity' CONNECTION LIMIT 8").await;
    let provider = shop.provider();
    for change in ["ALTER ROLE kept PASSWORD 'other'", "COMMENT ON ROLE kept IS 'ours'"] {
        let (name, session) = shop.lease(&may).await;
        let login = Login::new(name.as_str(), SecretString::from(PASSWORD));
        let request = RetireRequest { login: &login, survivor: None };
        shop.run(&format!("ALTER ROLE {name} RENAME TO kept; {change}")).await;
        assert!(provider.retire(&request).await.unwrap().contains("renamed to `kept`"));
        assert_eq!(provider.sever(&request).await.unwrap().count, 1);
        assert!(session.batch_execute("SELECT 1").await.is_err());
        assert!(matches!(provider.probe_everywhere(&login).await[..], [(_, Probe::Refused(_))]));
        provider.temporary_users().remove_user(&name, TEMPLATE).await.unwrap();
        assert!(provider.retire(&request).await.unwrap().contains("there is no role"));
    }
    shop.server.try_login("similar_role", "own").await.unwrap();
}

#[tokio::test]
async fn a_missing_role_that_may_still_be_in_use_is_not_proven_refused() {
    let shop = Shop::open(Postgres::start().await).await;
    let provider = shop.provider();
    for (name, change, expected) in [
        ("app", "ALTER ROLE app RENAME TO moved", "`moved`"),
        ("revolve_bg_a", "ALTER ROLE revolve_bg_a RENAME TO kept", "`kept`"),
        ("revolve_bg_b", "DROP ROLE revolve_bg_b", "sessions of a dropped role"),
    ] {
        shop.run(&format!("CREATE ROLE {name} LOGIN PASSWORD '{PASSWORD}' VALID UNTIL 'infinity'")).await;
        let _session = shop.server.client(name, PASSWORD, "postgres").await.unwrap();
        shop.run(change).await;
        let login = Login::new(name, SecretString::from(PASSWORD));
        provider.retire(&RetireRequest { login: &login, survivor: None }).await.unwrap();
        let probes = provider.probe_everywhere(&login).await;
        assert!(
            matches!(&probes[..], [_, (_, Probe::Untestable(reason))] if reason.contains(expected)),
            "{probes:?}"
        );
    }
}

async fn check_tables_and_columns(shop: &Shop) {
    const ODD: &str = "shop.\"O\"\"; drop.--'\"";
    shop.run(&format!("CREATE TABLE {ODD} (\"a\"\" b\" int, c int); REVOKE CONNECT ON DATABASE postgres FROM PUBLIC; GRANT CONNECT ON DATABASE postgres TO revolve")).await;
    let odd = "shop.O\"; drop.--'";
    let mut may = lease_permissions(&["shop.orders", "shop.items", odd], &["reports.daily", odd]);
    may.columns.insert("shop.orders".into(), ["id".into(), "region".into()].into());
    may.columns.insert(odd.into(), ["a\" b".into()].into());
    let fault = shop.install("revolve_bg_early", &may).await.unwrap_err();
    assert!(fault.message.contains("TO \"revolve\" WITH GRANT OPTION"), "{fault}");
    shop.apply_fixes(&may).await;
    let before = shop.all_rights().await;

    let (name, session) = shop.lease(&may).await;
    let allowed = format!(
        "SELECT id, region FROM shop.orders; TABLE shop.items; INSERT INTO reports.daily (total) VALUES (1); \
         UPDATE reports.daily SET total = 2; DELETE FROM reports.daily; INSERT INTO {ODD} (\"a\"\" b\") VALUES (1); SELECT lo_create(0)"
    );
    session.batch_execute(&allowed).await.unwrap();
    let denied = [
        "SELECT card FROM shop.orders",
        "TABLE shop.staff",
        "DELETE FROM shop.items",
        "TABLE reports.daily",
        "TRUNCATE reports.daily",
        "SELECT setval('reports.daily_id_seq', 1)",
        "CREATE TABLE shop.mine ()",
        "SET ROLE keeper",
        &format!("DELETE FROM {ODD}"),
        &format!("UPDATE {ODD} SET c = 1"),
    ];
    assert_denied(&session, &denied).await;
    assert_eq!(shop.provider().inspector().granted_rights(&name).await.unwrap(), may.rights());

    let less = super::shop::lease_permissions(&["shop.items"], &[]);
    shop.install(&name, &less).await.unwrap();
    assert_eq!(shop.provider().inspector().granted_rights(&name).await.unwrap(), less.rights());
    let note = shop.provider().temporary_users().remove_user(&name, TEMPLATE).await.unwrap();
    assert!(note.contains("removed with its objects: large object"), "{note}");
    assert_eq!(shop.all_rights().await, before);
    shop.provider().temporary_users().remove_user(&name, TEMPLATE).await.unwrap();
}

async fn check_row_limits(shop: &Shop) {
    let limited = |column: &str, value: &str| LeasePermissions {
        rows: [("shop.orders".into(), [(column.into(), value.into())].into())].into(),
        ..lease_permissions(&["shop.orders"], &["shop.orders"])
    };
    let may = limited("region", "o'\\");
    let issues = format!("{:?}", shop.blocking_issues(&may).await);
    assert!(issues.contains("ENABLE ROW LEVEL SECURITY") && issues.contains("only its owner"), "{issues}");
    shop.apply_fixes(&may).await;
    assert_eq!(shop.blocking_issues(&limited("id", "one")).await[0].severity, IssueSeverity::Refused);
    assert!(shop.blocking_issues(&limited("lost", "1")).await[0].message.contains("no column `lost`"));
    let before = shop.all_rights().await;

    let (name, session) = shop.lease(&may).await;
    let (other, all) = shop.lease(&super::shop::lease_permissions(&["shop.orders"], &[])).await;
    assert_eq!(query_number(&session, "SELECT sum(id) FROM shop.orders").await, 3);
    assert_eq!(session.execute("UPDATE shop.orders SET card = 'x'", &[]).await.unwrap(), 1);
    assert_denied(
        &session,
        &["INSERT INTO shop.orders VALUES (4, 'eu')", "UPDATE shop.orders SET region = 'eu'"],
    )
    .await;
    assert_eq!(query_number(&all, "SELECT sum(id) FROM shop.orders").await, 6);
    for name in [name, other] {
        shop.provider().temporary_users().remove_user(&name, TEMPLATE).await.unwrap();
    }
    assert_eq!(shop.all_rights().await, before);
}

async fn check_refused_permissions(shop: &Shop) {
    shop.run(
        "CREATE VIEW shop.hashes AS SELECT rolname, rolpassword FROM pg_authid; CREATE VIEW shop.above AS TABLE shop.hashes; \
         CREATE MATERIALIZED VIEW shop.copy AS SELECT passwd FROM pg_shadow WITH NO DATA; \
         CREATE VIEW shop.file AS SELECT pg_read_file('PG_VERSION')",
    )
    .await;
    for (table, reason) in [
        ("pg_catalog.pg_authid", "system catalogue"),
        ("information_schema.user_mapping_options", "system catalogue"),
        ("shop.above", "exposes `pg_authid`"),
        ("shop.copy", "exposes `pg_shadow`"),
        ("shop.file", "`pg_read_file`"),
        ("shop.a\0", "NUL"),
    ] {
        let may = lease_permissions(&[table], &[]);
        let issues = shop.blocking_issues(&may).await;
        assert!(
            issues[0].severity == IssueSeverity::Refused && issues[0].message.contains(reason),
            "{issues:?}"
        );
        assert!(shop.install("revolve_bg_refused", &may).await.unwrap_err().message.contains(reason));
    }
    assert!(
        shop.blocking_issues(&lease_permissions(&["orders"], &[])).await[0]
            .message
            .contains("`schema.table`")
    );
    assert!(!shop.server.roles().await.contains(&"revolve_bg_refused".to_owned()));
}

async fn check_public_grants(shop: &Shop) {
    let mut may = lease_permissions(&["shop.orders"], &[]);
    may.columns.insert("shop.orders".into(), ["id".into()].into());
    shop.apply_fixes(&may).await;
    shop.run(
        "GRANT SELECT ON shop.orders, shop.above, shop.staff, reports.daily TO PUBLIC; GRANT CREATE ON SCHEMA public TO PUBLIC; \
         CREATE FUNCTION shop.lookup() RETURNS text LANGUAGE sql SECURITY DEFINER AS 'SELECT min(passwd) FROM pg_shadow'; \
         CREATE FUNCTION shop.today() RETURNS int LANGUAGE sql SECURITY DEFINER AS 'SELECT 1'",
    )
    .await;
    let blocking: Vec<String> =
        shop.blocking_issues(&may).await.into_iter().filter_map(|it| it.fix).collect();
    let expected =
        ["SELECT ON TABLE shop.above", "SELECT ON TABLE shop.orders", "EXECUTE ON ROUTINE shop.lookup()"];
    assert_eq!(blocking, expected.map(|right| format!("REVOKE {right} FROM PUBLIC")));
    shop.install("revolve_bg_1_y", &may).await.unwrap_err();
    shop.apply_fixes(&may).await;

    let note = shop.install("revolve_bg_1_y", &may).await.unwrap();
    for right in
        ["TABLE shop.staff", "CREATE ON SCHEMA public", "shop.today()", "TEMPORARY", "DATABASE template1"]
    {
        assert!(note.contains(right), "{note}");
    }
    assert!(!note.contains("reports.daily"), "the login has no access to that schema: {note}");
    let granted = shop.provider().inspector().granted_rights("revolve_bg_1_y").await.unwrap();
    assert_eq!(granted, super::shop::lease_permissions(&["shop.orders", "shop.staff"], &[]).rights());

    for statement in shop
        .provider()
        .temporary_users()
        .check_permissions(&may)
        .await
        .unwrap()
        .into_iter()
        .filter_map(|it| it.fix)
    {
        shop.run(&statement).await;
    }
    assert!(!shop.install("revolve_bg_2_y", &may).await.unwrap().contains("through `PUBLIC`"));
    let (_, session) = shop.lease(&may).await;
    let denied =
        ["TABLE shop.staff", "SELECT shop.today()", "CREATE TEMP TABLE t ()", "CREATE TABLE public.t ()"];
    assert_denied(&session, &denied).await;
}

mod suite_topologies {
    use super::*;

    #[tokio::test]
    async fn permissions_and_usage_work_on_every_supported_version() {
        join_all(other_postgres().iter().map(async |version| {
            let shop = Shop::open(Postgres::start_version(version).await.with_statistics().await).await;
            crate::postgres::used::check_table_usage(&shop).await;
            check_tables_and_columns(&shop).await;
            check_row_limits(&shop).await;
            check_refused_permissions(&shop).await;
        }))
        .await;
    }
}
