//! What Revolve cannot see does not count as refused, closed or idle.

use harness::{MySql, Proxy, eventually};
use model::time::Time;
use provider_sdk::{FaultCause, IssueSeverity, Probe, Requirements, RetireRequest};
use tokio::net::TcpSocket;

use super::{App, SETUP, TIMEOUT, connect, login, overlapping, start_mariadb_replication, test_target};

#[tokio::test]
async fn a_renamed_temporary_user_is_locked_and_loses_its_sessions() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    server.run("CREATE USER revolve_bg_1 IDENTIFIED BY 'temporary'; RENAME USER revolve_bg_1 TO kept").await;
    let provider = connect(&test_target(&server, overlapping(), &App(&server)));
    let temporary = login("revolve_bg_1", "temporary");
    let mut session = server.open("kept", "temporary").await.unwrap();
    let probes = provider.probe_everywhere(&temporary).await;
    assert!(probes.iter().any(|(place, probe)| place == "kept@%" && probe.is_accepted()), "{probes:?}");

    provider.retire(&RetireRequest { login: &temporary, survivor: None }).await.unwrap();
    assert!(session.query("SELECT 1").await.is_err());
    assert!(server.open("kept", "temporary").await.is_err());
    assert!(matches!(provider.probe_everywhere(&temporary).await[..], [(_, Probe::Refused(_))]));
}

#[tokio::test]
async fn unreachable_servers_and_lost_privileges_are_reported() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    let application = App(&server);
    let mut subject = test_target(&server, overlapping(), &application);
    let (provider, old) = (connect(&subject), login("app", "the old password"));

    // A port that is bound but not listening refuses every connection.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let down = socket.local_addr().unwrap().to_string();
    subject.params.insert("endpoints", down.clone());
    let fault = connect(&subject).inspector().logins_since(&old, Time(0)).await.unwrap_err();
    assert!(fault.cause == Some(FaultCause::PartlyObserved) && fault.message.contains(&down), "{fault}");

    server.run("REVOKE PROCESS ON *.* FROM revolve@'%'; REVOKE SELECT ON mysql.* FROM revolve@'%'").await;
    provider.inspector().logins_since(&old, Time(0)).await.unwrap_err();
    provider.sever(&RetireRequest { login: &old, survivor: None }).await.unwrap_err();
    assert!(matches!(provider.probe(&old).await, Probe::Unknown(_)));
}

#[tokio::test]
async fn a_role_that_can_write_the_account_tables_is_refused_for_break_glass() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    server.run("CREATE ROLE nested; GRANT nested TO orders").await;
    let provider = connect(&test_target(&server, overlapping(), &App(&server)));
    let roles = ["orders".to_owned()];
    for (privilege, is_refused) in [
        ("UPDATE ON mysql.global_priv", true),
        ("UPDATE (Priv) ON mysql.global_priv", true),
        ("INSERT ON mysql.roles_mapping", true),
        ("INSERT ON `%`.*", true),
        ("UPDATE ON `my_q%`.*", true),
        ("UPDATE ON `my_shop%`.*", false),
        ("UPDATE ON mysql.time_zone", false),
        ("SELECT ON mysql.global_priv", false),
    ] {
        for role in ["orders", "nested"] {
            server.run(&format!("GRANT {privilege} TO {role}")).await;
            let requirements = Requirements { break_glass_roles: &roles, ..Requirements::default() };
            let issues = provider.check(requirements).await.unwrap();
            let has_refusal = issues.iter().any(|issue| issue.severity == IssueSeverity::Refused);
            assert_eq!(has_refusal, is_refused, "{privilege} for {role}: {issues:?}");
            server.run(&format!("REVOKE {privilege} FROM {role}")).await;
        }
    }
}

async fn start_primary_and_replica() -> (MySql, MySql) {
    let (primary, replica) = tokio::join!(
        MySql::mariadb(&["--server-id=1", "--log-bin=changes"]),
        MySql::mariadb(&["--server-id=2", "--read-only"]),
    );
    start_mariadb_replication(&replica, &primary).await;
    primary.run(SETUP).await;
    eventually("the accounts to be replicated", TIMEOUT, async || {
        replica.run("SELECT default_role FROM mysql.user WHERE User = 'app_b'").await == "orders"
    })
    .await;
    (primary, replica)
}

#[tokio::test]
async fn a_refusal_names_a_replica_whose_address_is_unknown() {
    let (primary, replica) = start_primary_and_replica().await;
    primary.run("REVOKE REPLICATION MASTER ADMIN ON *.* FROM revolve@'%'").await;
    primary.run("ALTER USER app@'%' IDENTIFIED BY 'leaked' ACCOUNT UNLOCK").await;
    eventually("the login to be replicated", TIMEOUT, async || replica.open("app", "leaked").await.is_ok())
        .await;
    replica.run("STOP SLAVE SQL_THREAD").await;
    let application = App(&primary);
    let mut subject = test_target(&primary, overlapping(), &application);
    let (provider, leaked) = (connect(&subject), login("app", "leaked"));
    let unseen = provider.inspector().logins_since(&login("app_b", "unused"), Time(0)).await.unwrap_err();
    assert_eq!(unseen.cause, Some(FaultCause::HiddenClients), "{unseen}");
    provider.verify(&leaked).await.unwrap();
    assert!(matches!(provider.probe_everywhere(&leaked).await[..], [(_, Probe::Live)]));

    provider.retire(&RetireRequest { login: &leaked, survivor: None }).await.unwrap();
    let probes = provider.probe_everywhere(&leaked).await;
    let [(_, Probe::Refused(_)), (place, Probe::Untestable(reason))] = &probes[..] else {
        panic!("{probes:?}")
    };
    assert!(place == "other servers" && reason.contains("`endpoints`"), "{probes:?}");

    subject.params.insert("endpoints", format!("127.0.0.1:{}", replica.port()));
    let probes = connect(&subject).probe_everywhere(&leaked).await;
    assert!(matches!(probes[..], [(_, Probe::Refused(_)), (_, Probe::Live)]), "{probes:?}");
}

#[tokio::test]
async fn a_declared_replica_that_is_down_does_not_hide_an_undeclared_one() {
    let (primary, replica) = start_primary_and_replica().await;
    primary.run("ALTER USER app@'%' IDENTIFIED BY 'leaked' ACCOUNT UNLOCK").await;
    eventually("the login to be replicated", TIMEOUT, async || replica.open("app", "leaked").await.is_ok())
        .await;
    let mut session = replica.open("app", "leaked").await.unwrap();
    let down = TcpSocket::new_v4().unwrap();
    down.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let application = App(&primary);
    let mut subject = test_target(&primary, overlapping(), &application);
    subject.params.insert("endpoints", down.local_addr().unwrap().to_string());
    let leaked = login("app", "leaked");
    let closed = connect(&subject).sever(&RetireRequest { login: &leaked, survivor: None }).await.unwrap();
    assert_eq!(closed.missed.len(), 1, "{closed:?}");
    assert!(session.query("SELECT 1").await.is_err());
}

#[tokio::test]
async fn an_undeclared_replica_that_drops_connections_is_not_taken_for_a_declared_one() {
    let down = TcpSocket::new_v4().unwrap();
    down.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let dropping = Proxy::start(down.local_addr().unwrap()).await;
    dropping.refuse();
    let reported_port = format!("--report-port={}", dropping.port());
    let primary = MySql::mariadb(&["--server-id=1", "--log-bin=changes"]).await;
    let replica = MySql::mariadb(&["--server-id=2", "--report-host=127.0.0.1", &reported_port]).await;
    start_mariadb_replication(&replica, &primary).await;
    primary.run(SETUP).await;
    eventually("the accounts to be replicated", TIMEOUT, async || {
        replica.run("SELECT default_role FROM mysql.user WHERE User = 'app_b'").await == "orders"
    })
    .await;
    let application = App(&primary);
    let mut subject = test_target(&primary, overlapping(), &application);
    subject.params.insert("endpoints", down.local_addr().unwrap().to_string());
    let hidden = connect(&subject).inspector().hidden_sessions().await.unwrap();
    assert!(hidden.as_ref().is_some_and(|it| it.contains(&dropping.address().to_string())), "{hidden:?}");
}

#[tokio::test]
async fn an_ended_lease_is_disabled_at_a_promoted_replica_that_missed_its_end() {
    let (primary, replica) = start_primary_and_replica().await;
    primary.run("CREATE USER revolve_bg_1 IDENTIFIED BY 'temporary'").await;
    let log_in = async || replica.open("revolve_bg_1", "temporary").await;
    eventually("the login to be replicated", TIMEOUT, async || log_in().await.is_ok()).await;
    let application = App(&primary);
    let mut subject = test_target(&primary, overlapping(), &application);
    subject.params.insert("endpoints", format!("127.0.0.1:{}", replica.port()));
    let (provider, temporary) = (connect(&subject), login("revolve_bg_1", "temporary"));
    let request = RetireRequest { login: &temporary, survivor: None };
    replica.run("STOP SLAVE").await;
    provider.retire(&request).await.unwrap();
    primary.kill();

    // The step keeps failing for as long as the primary is down.
    let fault = provider.retire(&request).await.unwrap_err();
    let mut session = log_in().await.unwrap();
    assert!(fault.message.contains(&format!(":{} is read-only", replica.port())), "{fault}");
    replica.run("RESET SLAVE ALL; SET GLOBAL read_only = 0").await;
    provider.retire(&request).await.unwrap_err();
    assert!(session.query("SELECT 1").await.is_err());
    assert!(log_in().await.is_err());
}

#[tokio::test]
async fn a_replica_without_the_account_is_named_before_a_rotation() {
    let (primary, replica) = start_primary_and_replica().await;
    let (provider, strategy) =
        (connect(&test_target(&primary, overlapping(), &App(&primary))), overlapping());
    assert_eq!(provider.check(Requirements::rotation(&strategy)).await.unwrap(), []);
    replica.run("DROP USER app@'%'").await;
    let issues = provider.check(Requirements::rotation(&strategy)).await.unwrap();
    let expected = format!("127.0.0.1:{} has no account `app`@`%`", replica.port());
    assert!(matches!(&issues[..], [issue] if issue.message.starts_with(&expected)), "{issues:?}");
}

#[tokio::test]
async fn a_renamed_rotated_user_is_reported_under_its_other_name() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    server.run("ALTER USER app IDENTIFIED BY 'leaked' ACCOUNT UNLOCK; RENAME USER app TO kept").await;
    let provider = connect(&test_target(&server, overlapping(), &App(&server)));
    let probes = provider.probe_everywhere(&login("app", "leaked")).await;
    let [(_, Probe::Refused(_)), (place, Probe::Untestable(reason))] = &probes[..] else {
        panic!("{probes:?}")
    };
    assert!(place == "other role names" && reason.contains("kept@%"), "{probes:?}");
}
