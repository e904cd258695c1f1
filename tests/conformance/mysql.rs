//! Tests for the behaviour in which MySQL differs from MariaDB.

use harness::{
    MySql,
    sweep::{SweptCalls, WireProtocol},
};
use model::{resource::credential::Strategy, time::Time};
use provider_sdk::{
    InstallRequest, IssueSeverity, Login, PreflightIssue, Probe, Provider, Requirements, RetireRequest,
};

use crate::mariadb::{
    App, alternating, check_other_password_blocks, connect, login, may, overlapping, second_user, test_target,
};

/// Creates the accounts that the conformance suite uses.
pub const SETUP: &str = "CREATE USER revolve@'%' IDENTIFIED BY 'administrator'; \
    GRANT CREATE USER, PROCESS, CONNECTION_ADMIN, REPLICATION SLAVE ON *.* TO revolve@'%'; \
    GRANT SELECT ON mysql.* TO revolve@'%'; GRANT SELECT ON performance_schema.* TO revolve@'%'; \
    CREATE DATABASE shop; CREATE ROLE orders; GRANT ALL ON shop.* TO orders; \
    GRANT orders TO revolve@'%' WITH ADMIN OPTION; \
    CREATE USER app@'%' ACCOUNT LOCK; GRANT SELECT ON shop.* TO app@'%'; \
    CREATE USER app_a@'%', app_b@'%' ACCOUNT LOCK; GRANT orders TO app_a@'%', app_b@'%'; \
    SET DEFAULT ROLE orders TO app_a@'%', app_b@'%'";

async fn is_live(provider: &dyn Provider, login: &Login) -> bool {
    match provider.probe(login).await {
        Probe::Live => true,
        Probe::Refused(_) => false,
        other @ (Probe::Admitted(_) | Probe::Unknown(_) | Probe::Untestable(_)) => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn mysql_passes_the_sweep() {
    let server = MySql::start_mysql(&[]).await;
    server.run(SETUP).await;
    let application = App(&server);
    let mut subject = test_target(&server, alternating(), &application);
    subject.params.insert("tls", "disable".into());
    subject.sweep(&SweptCalls::default(), WireProtocol::MySql).run().await;
}

/// All cases share one server, because it takes seconds to start.
#[tokio::test]
async fn mysql_rotates_in_common_configurations() {
    let server = MySql::start_mysql(&["--password-history=5"]).await;
    server.run(SETUP).await;
    old_passwords_are_retired_despite_password_history(&server).await;
    current_password_is_kept_even_if_it_is_the_secondary(&server).await;
    users_without_a_password_can_alternate(&server).await;
    accounts_for_other_hosts_are_retired_too(&server).await;
    admin_with_all_privileges_passes_preflight(&server).await;
    failed_login_limit_is_reported(&server).await;
    second_user::check_matches_first_user(&server, |role, user| format!("SET DEFAULT ROLE {role} TO {user}"))
        .await;
    only_roles_and_revokes_that_have_an_effect_are_compared(&server).await;
    server.run("CREATE ROLE everybody; SET GLOBAL mandatory_roles = 'everybody'").await;
    may::check_lease_permissions(&server, 1).await;
}

async fn old_passwords_are_retired_despite_password_history(server: &MySql) {
    let application = App(server);
    let provider = connect(&test_target(server, overlapping(), &application));
    let [first, second, third] =
        ["the first one", "the second one", "the third one"].map(|it| login("app", it));
    provider.install(&InstallRequest::initial(&first)).await.unwrap();
    provider
        .install(&InstallRequest { current: Some(&first), ..InstallRequest::initial(&second) })
        .await
        .unwrap();
    assert!(is_live(&*provider, &first).await && is_live(&*provider, &second).await);
    let note = provider.retire(&RetireRequest { login: &first, survivor: Some(&second) }).await.unwrap();
    assert!(!is_live(&*provider, &first).await && is_live(&*provider, &second).await, "{note}");

    // Roll back: the surviving password is the older of the two, and is already in the password history.
    provider
        .install(&InstallRequest { current: Some(&second), ..InstallRequest::initial(&third) })
        .await
        .unwrap();
    provider.retire(&RetireRequest { login: &third, survivor: Some(&second) }).await.unwrap();
    assert!(!is_live(&*provider, &third).await && is_live(&*provider, &second).await);
}

async fn current_password_is_kept_even_if_it_is_the_secondary(server: &MySql) {
    server
        .run(
            "CREATE USER two@'%' IDENTIFIED BY 'in use'; GRANT SELECT ON shop.* TO two@'%'; \
             ALTER USER two@'%' IDENTIFIED BY 'prepared' RETAIN CURRENT PASSWORD",
        )
        .await;
    check_other_password_blocks(server).await;
    let application = App(server);
    let provider = connect(&test_target(server, overlapping(), &application));
    let (current, new) = (login("two", "in use"), login("two", "the new one"));
    for _ in 0..2 {
        provider
            .install(&InstallRequest { current: Some(&current), ..InstallRequest::initial(&new) })
            .await
            .unwrap();
        assert!(is_live(&*provider, &current).await && is_live(&*provider, &new).await);
    }
}

async fn users_without_a_password_can_alternate(server: &MySql) {
    server.run("CREATE USER a@'%', b@'%'").await;
    let strategy = Strategy::AlternatingUsers { usernames: ["a".into(), "b".into()] };
    let application = App(server);
    let provider = connect(&test_target(server, strategy.clone(), &application));
    provider.preflight(Requirements::rotation(&strategy)).await.unwrap();
    let new = login("a", "the first one");
    provider.install(&InstallRequest::initial(&new)).await.unwrap();
    provider.verify(&new).await.unwrap();
}

async fn accounts_for_other_hosts_are_retired_too(server: &MySql) {
    server
        .run(
            "CREATE USER far@'%' IDENTIFIED BY 'leaked', far@'10.%' IDENTIFIED BY 'leaked', far@'10.1.%' IDENTIFIED BY 'its own'; \
             GRANT SELECT ON shop.* TO far@'%'",
        )
        .await;
    let application = App(server);
    let provider = connect(&test_target(server, overlapping(), &application));
    let (leaked, new) = (login("far", "leaked"), login("far", "the new one"));
    let probes = provider.probe_everywhere(&leaked).await;
    assert!(matches!(&probes[1..], [(name, Probe::Admitted(_))] if name == "far@10.%"), "{probes:?}");
    provider.retire(&RetireRequest { login: &leaked, survivor: None }).await.unwrap();
    let probes = provider.probe_everywhere(&leaked).await;
    assert!(
        probes.len() == 2 && probes.iter().all(|(_, probe)| matches!(probe, Probe::Refused(_))),
        "{probes:?}"
    );
    provider.install(&InstallRequest::initial(&new)).await.unwrap();
    let probes = provider.probe_everywhere(&new).await;
    assert!(
        matches!(&probes[..], [(_, Probe::Live), (_, Probe::Admitted(_))]),
        "both should be unlocked: {probes:?}"
    );
    let lock_query = "SELECT account_locked FROM mysql.user WHERE Host = '10.1.%'";
    assert_eq!(server.run(lock_query).await, "N", "the account with another password should stay unlocked");
}

async fn only_roles_and_revokes_that_have_an_effect_are_compared(server: &MySql) {
    let (application, strategy) = (App(server), alternating());
    let provider = connect(&test_target(server, alternating(), &application));
    let fixes = async |change: &str| {
        server.run(change).await;
        let issues = provider.check(Requirements::rotation(&strategy)).await.unwrap();
        issues.into_iter().filter_map(|issue| issue.fix).collect::<Vec<_>>().join("; ")
    };
    let default_role = "ALTER USER `app_b`@`%` DEFAULT ROLE `orders`@`%`";
    assert_eq!(fixes("SET DEFAULT ROLE NONE TO app_b").await, default_role);
    assert_eq!(fixes("SET GLOBAL activate_all_roles_on_login = ON").await, "");
    assert_eq!(fixes("REVOKE orders FROM app_b").await, "GRANT `orders`@`%` TO `app_b`@`%`");
    assert_eq!(fixes("SET GLOBAL mandatory_roles = 'orders'").await, "");
    let partial = "SET GLOBAL partial_revokes = ON; GRANT DELETE ON *.* TO app_a, app_b; REVOKE DELETE ON mysql.* FROM app_a";
    assert_eq!(fixes(partial).await, "REVOKE DELETE ON `mysql`.* FROM `app_b`@`%`");
    let restore = "REVOKE DELETE ON *.* FROM app_a, app_b; GRANT orders TO app_b; \
        SET GLOBAL partial_revokes = OFF, GLOBAL mandatory_roles = '', GLOBAL activate_all_roles_on_login = OFF";
    assert_eq!(fixes(&format!("{restore}; {default_role}")).await, "");
}

async fn admin_with_all_privileges_passes_preflight(server: &MySql) {
    server.run("CREATE USER root2@'%' IDENTIFIED BY 'administrator'; GRANT ALL ON *.* TO root2@'%' WITH GRANT OPTION").await;
    let application = App(server);
    let mut subject = test_target(server, alternating(), &application);
    subject.params.insert("admin_user", "root2".to_owned());
    let (strategy, roles) = (alternating(), ["orders".to_owned()]);
    let requirements = Requirements { break_glass_roles: &roles, ..Requirements::rotation(&strategy) };
    let issues = connect(&subject).check(requirements).await.unwrap();
    // No privilege makes MySQL hand over an object.
    assert!(matches!(&issues[..], [only] if only.message.contains("cannot hand over a view")), "{issues:?}");
}

async fn failed_login_limit_is_reported(server: &MySql) {
    server.run("ALTER USER app@'%' FAILED_LOGIN_ATTEMPTS 2 PASSWORD_LOCK_TIME 1").await;
    let application = App(server);
    let provider = connect(&test_target(server, overlapping(), &application));
    let strategy = overlapping();
    let issues = provider.check(Requirements::rotation(&strategy)).await.unwrap();
    let missing: Vec<&PreflightIssue> =
        issues.iter().filter(|issue| issue.severity == IssueSeverity::Missing).collect();
    assert!(missing.len() == 1 && missing[0].message.contains("2 refused logins"), "{issues:?}");
    server.run(missing[0].fix.as_deref().unwrap()).await;
    provider.preflight(Requirements::rotation(&strategy)).await.unwrap();

    server.run("ALTER USER app@'%' FAILED_LOGIN_ATTEMPTS 1").await;
    let wrong = login("app", "wrong");
    assert!(!matches!(provider.probe(&wrong).await, Probe::Live));
    let blocked = provider.probe(&wrong).await;
    assert!(matches!(blocked, Probe::Unknown(_)), "a locked account rejects any password: {blocked:?}");
    let again = login("app", "opens it again");
    provider
        .install(&InstallRequest { needed_until: Time(0), ..InstallRequest::initial(&again) })
        .await
        .unwrap();
    assert!(is_live(&*provider, &again).await);
}
