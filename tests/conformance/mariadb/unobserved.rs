//! What Revolve cannot see does not count as refused, closed or idle.

use harness::MySql;
use model::time::Time;
use provider_sdk::{FaultCause, Probe, RetireRequest};
use tokio::net::TcpSocket;

use super::{App, SETUP, connect, login, overlapping, test_target};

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
