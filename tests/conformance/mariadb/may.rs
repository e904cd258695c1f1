//! Temporary users with `may` permissions: what they are granted, and what usage is reported.

use harness::{MySql, eventually};
use model::{
    features::usage::{AccessAction, AccessRight, UsageCoverage},
    resource::permissions::LeasePermissions,
    time::Time,
};
use provider_sdk::{IssueSeverity, PreflightIssue, Provider, TemporaryUser};

use super::{App, SETUP, TIMEOUT, connect, login, overlapping, test_target};

const TABLES: &str = "CREATE TABLE shop.orders (id INT PRIMARY KEY); INSERT INTO shop.orders VALUES (1); \
    CREATE TABLE shop.people (id INT PRIMARY KEY, card INT); CREATE TABLE shop.`da``i.ly` (id INT PRIMARY KEY); \
    CREATE VIEW shop.hashes AS SELECT authentication_string FROM mysql.user; \
    CREATE VIEW shop.harmless AS SELECT * FROM shop.hashes; \
    CREATE VIEW shop.first AS SELECT id FROM shop.orders WHERE id = 1 WITH CHECK OPTION";
const PASSWORD: &str = "lent for a while";

#[tokio::test]
async fn mariadb_login_has_exactly_the_permissions_in_may() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    let usage = provider(&server).inspector().access_stats("app").await.unwrap();
    assert!(usage.coverage == UsageCoverage::Unmeasured && usage.gap.contains("userstat = ON"), "{usage:?}");
    server.run("SET GLOBAL userstat = ON").await;
    server.run("GRANT ALL ON `test\\_%`.* TO PUBLIC; CREATE ROLE everybody; GRANT everybody TO PUBLIC").await;
    server.run("INSERT INTO mysql.db (Host, Db, User, Select_priv) VALUES ('%', 'te\\\\_st', '', 'Y')").await;
    check_lease_permissions(&server, 3).await;

    server.run("GRANT SELECT ON shop.orders TO PUBLIC").await;
    let check = async |table| {
        provider(&server).temporary_users().check_permissions(&read_access(table)).await.unwrap()
    };
    assert_eq!(check("shop.orders").await, [], "the task needs it anyway");
    assert_eq!(check("shop.people").await.len(), 1);
}

/// Checks `may` on a server with the suite's accounts. `defaults` is the number of grants that apply to every account.
pub async fn check_lease_permissions(server: &MySql, defaults: usize) {
    server.run(TABLES).await;
    suggested_fixes_resolve_all_issues(server, defaults).await;
    nothing_else_is_allowed(server).await;
    overly_broad_permissions_are_refused(server).await;
    only_granted_table_is_reported_as_used(server).await;
    let permanent_rights = provider(server).inspector().granted_rights("app_a").await.unwrap();
    assert_eq!(
        permanent_rights,
        [AccessAction::Read, AccessAction::Write].map(|it| AccessRight::new(it, "shop.*")).into()
    );
}

/// Checks that the login has its grants on a replica, and that its usage there is counted.
pub async fn check_lease_permissions_on_replica(provider: &dyn Provider, primary: &MySql, other: &MySql) {
    primary.run(TABLES).await;
    primary.run("GRANT SELECT ON shop.orders TO revolve@'%' WITH GRANT OPTION").await;
    if other.run("SELECT VERSION()").await.contains("MariaDB") {
        other.run("SET GLOBAL userstat = ON").await;
    }
    let name = "revolve_bg_far";
    provider.temporary_users().install_user(&temporary_user(name, read_access("shop.orders"))).await.unwrap();
    let mut session = eventually("the login to work on the other server", TIMEOUT, async || {
        other.open(name, PASSWORD).await
    })
    .await;
    assert_eq!(session.query("SELECT id FROM shop.orders").await.unwrap(), "1");
    assert!(session.query("SELECT id FROM shop.people").await.unwrap_err().contains("denied"));
    eventually("the read to be reported", TIMEOUT, async || {
        let used = provider.inspector().access_stats(name).await.unwrap().used;
        used.iter().any(|(right, _)| *right == AccessRight::new(AccessAction::Read, "shop.orders"))
    })
    .await;
    provider.temporary_users().remove_user(name, "nightly").await.unwrap();
}

async fn suggested_fixes_resolve_all_issues(server: &MySql, defaults: usize) {
    let (provider, may) = (provider(server), nightly_permissions());
    let fault = provider
        .temporary_users()
        .install_user(&temporary_user("revolve_bg_early", may.clone()))
        .await
        .unwrap_err();
    assert!(fault.message.contains("every account has"), "{fault}");
    assert_eq!(server.run("SELECT User FROM mysql.user WHERE User = 'revolve_bg_early'").await, "");
    server.run("REVOKE orders FROM revolve@'%'").await;
    let issues = provider.temporary_users().check_permissions(&may).await.unwrap();
    assert_eq!(issues.len(), defaults + may.rights().len(), "{issues:#?}");
    for issue in issues {
        server.run(&issue.fix.unwrap()).await;
    }
    assert_eq!(provider.temporary_users().check_permissions(&may).await.unwrap(), []);
    server.run("GRANT orders TO revolve@'%' WITH ADMIN OPTION").await;
}

async fn nothing_else_is_allowed(server: &MySql) {
    let (provider, name) = (provider(server), "revolve_bg_nightly");
    let user = temporary_user(name, nightly_permissions());
    provider.temporary_users().install_user(&user).await.unwrap();
    server.run(&format!("GRANT SELECT (card) ON shop.people TO {name}@'%'")).await;
    for _ in 0..2 {
        provider.temporary_users().install_user(&user).await.unwrap();
    }
    provider.verify(&user.login).await.unwrap();
    assert_eq!(provider.inspector().granted_rights(name).await.unwrap(), nightly_permissions().rights());
    assert_eq!(
        provider.inspector().access_stats(name).await.unwrap().refused,
        [],
        "Revolve's own probes should not count as refusals"
    );
    let query = async |statement| server.open(name, PASSWORD).await.unwrap().query(statement).await;
    let work = "SELECT id FROM shop.people; INSERT INTO shop.`da``i.ly` SELECT id FROM shop.orders; \
        DELETE FROM shop.`da``i.ly`";
    query(work).await.unwrap();
    for statement in [
        "SELECT card FROM shop.people",
        "SELECT id FROM shop.`da``i.ly`",
        "DELETE FROM shop.orders",
        "CREATE TABLE shop.mine (id INT)",
        "SELECT User FROM mysql.user",
    ] {
        assert!(query(statement).await.unwrap_err().contains("denied"), "{statement}");
    }
    let usage = provider.inspector().access_stats(name).await.unwrap();
    let rights: Vec<AccessRight> = usage.used.iter().map(|(right, _)| right.clone()).collect();
    let expected = [
        AccessRight::new(AccessAction::Write, "shop.da`i.ly"),
        AccessRight::new(AccessAction::Other, "reading statements"),
    ];
    assert_eq!((usage.coverage, &rights[..]), (UsageCoverage::Partial, &expected[..]), "{usage:?}");
    let refusals: u64 = usage.refused.iter().map(|(_, count)| count).sum();
    assert_eq!(refusals > 0, !server.run("SELECT VERSION()").await.contains("MariaDB"), "{usage:?}");
    let note = provider.temporary_users().remove_user(name, "nightly").await.unwrap();
    assert!(note.contains("no objects defined by it were found"), "{note}");
    assert!(server.open(name, PASSWORD).await.is_err());
}

async fn overly_broad_permissions_are_refused(server: &MySql) {
    server
        .run("GRANT SELECT ON `sh_p`.* TO revolve@'%' WITH GRANT OPTION; REVOKE orders FROM revolve@'%'")
        .await;
    let provider = provider(server);
    let single_issue = async |may: LeasePermissions| {
        let [issue] = <[PreflightIssue; 1]>::try_from(
            provider.temporary_users().check_permissions(&may).await.unwrap(),
        )
        .unwrap();
        assert!(
            provider.temporary_users().install_user(&temporary_user("revolve_bg_wide", may)).await.is_err()
        );
        issue
    };
    for _ in ["harmless", "hashes"] {
        server.run(&single_issue(read_access("shop.harmless")).await.fix.unwrap()).await;
    }
    for table in ["mysql.user", "shop.hashes", "shop.harmless", "shop.*"] {
        assert_eq!(single_issue(read_access(table)).await.severity, IssueSeverity::Refused, "{table}");
    }
    assert!(single_issue(read_access("shop.typo")).await.message.contains("there is no table"));
    let columns = [("shop.orders".to_owned(), ["typo".to_owned()].into())].into();
    assert!(
        single_issue(LeasePermissions { columns, ..read_access("shop.orders") })
            .await
            .message
            .contains("no column")
    );
    let rows = [("shop.orders".to_owned(), [("id".to_owned(), "1".to_owned())].into())].into();
    assert!(
        single_issue(LeasePermissions { rows, ..read_access("shop.orders") })
            .await
            .message
            .contains("create a view")
    );
    server
        .run("GRANT SHOW VIEW ON shop.first TO revolve@'%'; GRANT orders TO revolve@'%' WITH ADMIN OPTION")
        .await;
}

async fn only_granted_table_is_reported_as_used(server: &MySql) {
    let (provider, name) = (provider(server), "revolve_bg_reader");
    provider.temporary_users().install_user(&temporary_user(name, read_access("shop.first"))).await.unwrap();
    let is_read = async || {
        let used = provider.inspector().access_stats(name).await.unwrap().used;
        used.iter().any(|(right, _)| *right == AccessRight::new(AccessAction::Read, "shop.first"))
    };
    let mut session = server.open(name, PASSWORD).await.unwrap();
    assert!(!is_read().await, "a statement without a table reads none");
    assert_eq!(session.query("SELECT id FROM shop.first").await.unwrap(), "1");
    assert!(is_read().await);
    provider.temporary_users().remove_user(name, "reader").await.unwrap();
}

fn provider(server: &MySql) -> Box<dyn Provider> {
    connect(&test_target(server, overlapping(), &App(server)))
}

fn read_access(table: &str) -> LeasePermissions {
    LeasePermissions { read: [table.to_owned()].into(), ..LeasePermissions::default() }
}

fn nightly_permissions() -> LeasePermissions {
    LeasePermissions {
        read: ["shop.orders".to_owned(), "shop.people".to_owned()].into(),
        write: ["shop.da`i.ly".to_owned()].into(),
        columns: [("shop.people".to_owned(), ["id".to_owned()].into())].into(),
        ..LeasePermissions::default()
    }
}

fn temporary_user(name: &str, may: LeasePermissions) -> TemporaryUser {
    TemporaryUser {
        login: login(name, PASSWORD),
        role: "nightly".into(),
        permissions: Some(may),
        valid_until: Time(0),
    }
}
