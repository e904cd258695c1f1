//! The second of two alternating users, on MariaDB and MySQL.

use harness::MySql;
use model::resource::credential::Strategy;
use provider_sdk::{InstallRequest, IssueSeverity, PreflightIssue, Probe, Provider, Requirements};

use super::{App, SETUP, connect, login, test_target};
use crate::checks::{assert_rights_lost, lost_rights};

const FIRST_USER: &str = "CREATE DATABASE books; CREATE TABLE books.items (id INT, `a, TO b` INT); \
    CREATE TABLE shop.sales (id INT); \
    CREATE USER one@'%' IDENTIFIED BY 'in use', one@'10.%' IDENTIFIED BY 'in use' WITH MAX_USER_CONNECTIONS 50; \
    ALTER USER one@'10.%' REQUIRE SSL; GRANT orders TO one@'%'; GRANT SELECT ON books.* TO one@'10.%'; \
    GRANT SELECT (id, `a, TO b`), INSERT ON books.items TO one@'%'";

#[tokio::test]
async fn second_mariadb_user_gets_the_same_privileges_as_the_first() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    server.run("GRANT UPDATE ON mysql.* TO revolve@'%'").await;
    check_matches_first_user(&server, |role, user| format!("SET DEFAULT ROLE {role} FOR {user}")).await;
}

/// `default_role` builds the server's statement from a role and a user.
pub async fn check_matches_first_user(server: &MySql, default_role: fn(&str, &str) -> String) {
    server.run(&format!("{FIRST_USER}; {}", default_role("orders", "one"))).await;
    let application = App(server);
    let mut subject = test_target(server, strategy("second"), &application);
    let unmanaged = connect(&subject);
    subject.params.insert("manage_second_user", "true".into());
    let managed = connect(&subject);

    // The reported statements create a missing user, with everything that the first has.
    let issues = blocking_issues(&*unmanaged, "second").await;
    assert!(issues[0].message.contains("manage_second_user: true"), "{issues:#?}");
    run_fixes(server, &issues).await;
    assert_rotates_to(server, &*unmanaged, "second").await;

    for (change, reported) in [
        (default_role("NONE", "second"), "default role"),
        ("ALTER USER second@'10.%' REQUIRE NONE".to_owned(), "REQUIRE SSL"),
        ("ALTER USER second@'%' WITH MAX_USER_CONNECTIONS 1".to_owned(), "MAX_USER_CONNECTIONS 50"),
        ("REVOKE SELECT (id) ON books.items FROM second@'%'".to_owned(), "SELECT (`id`)"),
    ] {
        server.run(&change).await;
        let issues = blocking_issues(&*unmanaged, "second").await;
        assert!(issues.len() == 1 && issues[0].message.contains(reported), "{change}: {issues:#?}");
        preflight(&*unmanaged, "second").await.unwrap_err();
        run_fixes(server, &issues).await;
    }

    // Revolve changes nothing unless it has all the privileges it needs, and a check never changes anything.
    let exists = async || server.run("SELECT COUNT(*) FROM mysql.user WHERE User = 'third'").await != "0";
    let fault = preflight(&*managed, "third").await.unwrap_err();
    assert!(fault.message.contains("lacks the right") && !exists().await, "{fault}");
    server.run("GRANT SELECT, INSERT ON books.* TO revolve@'%' WITH GRANT OPTION").await;
    assert!(blocking_issues(&*managed, "third").await.is_empty() && !exists().await);
    assert_rotates_to(server, &*managed, "third").await;
    assert_eq!(blocking_issues(&*unmanaged, "third").await, []);

    for users in [["one", "third"], ["third", "one"]] {
        assert_eq!(lost_rights(&*managed, users).await, "", "{users:?}");
    }

    server.run("GRANT INSERT ON books.* TO third@'%'").await;
    assert_rights_lost(&*managed, ["third", "one"], "lacks INSERT").await;
    assert_eq!(lost_rights(&*managed, ["one", "third"]).await, "");
    let fault = preflight(&*managed, "third").await.unwrap_err();
    assert!(fault.message.contains("never changes the first user"), "{fault}");
    assert!(fault.message.contains("revoke it from"), "{fault}");
}

/// Rotates from `one` to `second`, which then works with the default role, and from the first user's other hosts.
async fn assert_rotates_to(server: &MySql, provider: &dyn Provider, second: &str) {
    let (current, new) = (login("one", "in use"), login(second, "the new password"));
    preflight(provider, second).await.unwrap();
    provider
        .install(&InstallRequest { current: Some(&current), ..InstallRequest::initial(&new) })
        .await
        .unwrap();
    let mut session = server.open(second, new.password()).await.unwrap();
    session.query("SELECT id FROM shop.sales; SELECT `a, TO b` FROM books.items").await.unwrap();
    let probes = provider.probe_everywhere(&new).await;
    assert!(matches!(&probes[..], [(_, Probe::Live), (_, Probe::Admitted(_))]), "{probes:?}");
}

fn strategy(second: &str) -> Strategy {
    Strategy::AlternatingUsers { usernames: ["one".into(), second.into()] }
}

async fn preflight(provider: &dyn Provider, second: &str) -> Result<(), provider_sdk::Fault> {
    let (strategy, current) = (strategy(second), login("one", "in use"));
    provider.preflight(Requirements { current: Some(&current), ..Requirements::rotation(&strategy) }).await
}

async fn blocking_issues(provider: &dyn Provider, second: &str) -> Vec<PreflightIssue> {
    let (strategy, current) = (strategy(second), login("one", "in use"));
    let issues =
        provider.check(Requirements { current: Some(&current), ..Requirements::rotation(&strategy) }).await;
    issues.unwrap().into_iter().filter(|issue| issue.severity > IssueSeverity::Notice).collect()
}

async fn run_fixes(server: &MySql, issues: &[PreflightIssue]) {
    for issue in issues {
        server.run(issue.fix.as_deref().unwrap()).await;
    }
}
