//! MySQL itself: what it does otherwise than MariaDB.

use harness::MySql;
use model::{resource::credential::Strategy, time::Time};
use provider_sdk::{
    InstallRequest, IssueSeverity, Login, PreflightIssue, Probe, Provider, Requirements, RetireRequest,
};

use crate::mariadb::{App, connect, examined, in_turn, login, may, overlapping, second_user};

/// The accounts of the examination.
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
        other @ (Probe::Admitted(_) | Probe::Unknown(_) | Probe::Unasked(_)) => panic!("{other:?}"),
    }
}

/// One server for all of it: it takes seconds to start.
#[tokio::test]
async fn mysql_is_rotated_as_people_have_it() {
    let server = MySql::itself(&["--password-history=5"]).await;
    server.run(SETUP).await;
    old_passwords_end_whatever_the_history(&server).await;
    the_password_in_use_stays_though_it_is_the_older_one(&server).await;
    users_without_a_password_take_turns(&server).await;
    accounts_for_other_hosts_are_ended_too(&server).await;
    every_right_there_is_will_do(&server).await;
    a_limit_of_refused_logins_is_told(&server).await;
    second_user::is_as_good_as_the_first(&server, |role, user| format!("SET DEFAULT ROLE {role} TO {user}"))
        .await;
    only_roles_and_revokes_that_have_an_effect_are_compared(&server).await;
    server.run("CREATE ROLE everybody; SET GLOBAL mandatory_roles = 'everybody'").await;
    may::holds(&server, 1).await;
}

async fn old_passwords_end_whatever_the_history(server: &MySql) {
    let application = App(server);
    let provider = connect(&examined(server, overlapping(), &application));
    let [first, second, third] =
        ["the first one", "the second one", "the third one"].map(|it| login("app", it));
    provider.install(&InstallRequest::initial(&first)).await.unwrap();
    provider
        .install(&InstallRequest { current: Some(&first), ..InstallRequest::initial(&second) })
        .await
        .unwrap();
    assert!(is_live(&*provider, &first).await && is_live(&*provider, &second).await);
    let said = provider.retire(&RetireRequest { login: &first, survivor: Some(&second) }).await.unwrap();
    assert!(!is_live(&*provider, &first).await && is_live(&*provider, &second).await, "{said}");

    // Taken back: the survivor is the older of two, and the history knows it.
    provider
        .install(&InstallRequest { current: Some(&second), ..InstallRequest::initial(&third) })
        .await
        .unwrap();
    provider.retire(&RetireRequest { login: &third, survivor: Some(&second) }).await.unwrap();
    assert!(!is_live(&*provider, &third).await && is_live(&*provider, &second).await);
}

async fn the_password_in_use_stays_though_it_is_the_older_one(server: &MySql) {
    server
        .run(
            "CREATE USER two@'%' IDENTIFIED BY 'in use'; GRANT SELECT ON shop.* TO two@'%'; \
             ALTER USER two@'%' IDENTIFIED BY 'prepared' RETAIN CURRENT PASSWORD",
        )
        .await;
    let application = App(server);
    let provider = connect(&examined(server, overlapping(), &application));
    let (current, new) = (login("two", "in use"), login("two", "the new one"));
    for _ in 0..2 {
        provider
            .install(&InstallRequest { current: Some(&current), ..InstallRequest::initial(&new) })
            .await
            .unwrap();
        assert!(is_live(&*provider, &current).await && is_live(&*provider, &new).await);
    }
}

async fn users_without_a_password_take_turns(server: &MySql) {
    server.run("CREATE USER a@'%', b@'%'").await;
    let strategy = Strategy::AlternatingUsers { usernames: ["a".into(), "b".into()] };
    let application = App(server);
    let provider = connect(&examined(server, strategy.clone(), &application));
    provider.preflight(Requirements::rotation(&strategy)).await.unwrap();
    let new = login("a", "the first one");
    provider.install(&InstallRequest::initial(&new)).await.unwrap();
    provider.verify(&new).await.unwrap();
}

async fn accounts_for_other_hosts_are_ended_too(server: &MySql) {
    server
        .run(
            "CREATE USER far@'%' IDENTIFIED BY 'leaked', far@'10.%' IDENTIFIED BY 'leaked', far@'10.1.%' IDENTIFIED BY 'its own'; \
             GRANT SELECT ON shop.* TO far@'%'",
        )
        .await;
    let application = App(server);
    let provider = connect(&examined(server, overlapping(), &application));
    let (leaked, new) = (login("far", "leaked"), login("far", "the new one"));
    let seen = provider.probe_everywhere(&leaked).await;
    assert!(matches!(&seen[1..], [(name, Probe::Admitted(_))] if name == "far@10.%"), "{seen:?}");
    provider.retire(&RetireRequest { login: &leaked, survivor: None }).await.unwrap();
    let seen = provider.probe_everywhere(&leaked).await;
    assert!(seen.len() == 2 && seen.iter().all(|(_, probe)| matches!(probe, Probe::Refused(_))), "{seen:?}");
    provider.install(&InstallRequest::initial(&new)).await.unwrap();
    let seen = provider.probe_everywhere(&new).await;
    assert!(matches!(&seen[..], [(_, Probe::Live), (_, Probe::Admitted(_))]), "opened together: {seen:?}");
    let own = "SELECT account_locked FROM mysql.user WHERE Host = '10.1.%'";
    assert_eq!(server.run(own).await, "N", "it never had that password");
}

async fn only_roles_and_revokes_that_have_an_effect_are_compared(server: &MySql) {
    let (application, strategy) = (App(server), in_turn());
    let provider = connect(&examined(server, in_turn(), &application));
    let fixes = async |change: &str| {
        server.run(change).await;
        let found = provider.check(Requirements::rotation(&strategy)).await.unwrap();
        found.into_iter().filter_map(|obstacle| obstacle.fix).collect::<Vec<_>>().join("; ")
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

async fn every_right_there_is_will_do(server: &MySql) {
    server.run("CREATE USER root2@'%' IDENTIFIED BY 'administrator'; GRANT ALL ON *.* TO root2@'%' WITH GRANT OPTION").await;
    let application = App(server);
    let mut examined = examined(server, in_turn(), &application);
    examined.params.insert("admin_user", "root2".to_owned());
    let (strategy, roles) = (in_turn(), ["orders".to_owned()]);
    let wanted = Requirements { break_glass_roles: &roles, ..Requirements::rotation(&strategy) };
    assert_eq!(connect(&examined).check(wanted).await.unwrap(), []);
}

async fn a_limit_of_refused_logins_is_told(server: &MySql) {
    server.run("ALTER USER app@'%' FAILED_LOGIN_ATTEMPTS 2 PASSWORD_LOCK_TIME 1").await;
    let application = App(server);
    let provider = connect(&examined(server, overlapping(), &application));
    let strategy = overlapping();
    let found = provider.check(Requirements::rotation(&strategy)).await.unwrap();
    let missing: Vec<&PreflightIssue> =
        found.iter().filter(|one| one.severity == IssueSeverity::Missing).collect();
    assert!(missing.len() == 1 && missing[0].message.contains("2 refused logins"), "{found:?}");
    server.run(missing[0].fix.as_deref().unwrap()).await;
    provider.preflight(Requirements::rotation(&strategy)).await.unwrap();

    server.run("ALTER USER app@'%' FAILED_LOGIN_ATTEMPTS 1").await;
    let wrong = login("app", "wrong");
    assert!(!matches!(provider.probe(&wrong).await, Probe::Live));
    let blocked = provider.probe(&wrong).await;
    assert!(matches!(blocked, Probe::Unknown(_)), "whatever the password: {blocked:?}");
    let again = login("app", "opens it again");
    provider
        .install(&InstallRequest { needed_until: Time(0), ..InstallRequest::initial(&again) })
        .await
        .unwrap();
    assert!(is_live(&*provider, &again).await);
}
