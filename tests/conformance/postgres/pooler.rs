//! A retired login's idle connections at PgBouncer are closed, or reported as open.

use harness::{PgBouncer, Postgres, port, postgres::connect};
use model::time::Time;
use provider_sdk::{ClosedSessions, FaultCause, Login, Material, NodeSettings, Provider, RetireRequest};
use secrecy::SecretString;

use super::{App, SETUP, test_target};

const PASSWORD: &str = "of an application";

async fn start_server() -> Postgres {
    let server = Postgres::start().await;
    let setup = format!(
        "{SETUP}; ALTER ROLE orders_a PASSWORD '{PASSWORD}'; ALTER ROLE orders_b PASSWORD '{PASSWORD}'"
    );
    server.admin().await.batch_execute(&setup).await.unwrap();
    server
}

fn provider_behind(server: &Postgres, pooler_port: u16, kind: Option<&str>) -> Box<dyn Provider> {
    let application = App(server.address());
    let mut subject = test_target(server, &application);
    subject.params.insert("consumer_port", pooler_port.to_string());
    subject.params.extend(kind.map(|kind| ("pooler", kind.to_owned())));
    let access: Material = SecretString::from("administrator").into();
    provider_sdk::target::connect(&subject.target(), Some(&access), &NodeSettings::default()).unwrap()
}

#[tokio::test]
async fn connections_that_cannot_be_closed_are_reported() {
    let server = start_server().await;
    let pooler = PgBouncer::start_with_auth_file(&server, &[("orders_a", PASSWORD)]).await;
    let login = Login::new("orders_a", SecretString::from(PASSWORD));
    let request = RetireRequest { login: &login, survivor: None };
    let provider = provider_behind(&server, pooler.port(), Some("pgbouncer"));
    let hidden = provider.inspector().hidden_sessions().await.unwrap().unwrap();
    assert!(hidden.contains("admin_users"), "{hidden}");
    let unseen = provider.inspector().logins_since(&login, Time::MAX).await.unwrap_err();
    assert_eq!(unseen.cause, Some(FaultCause::HiddenClients), "{unseen}");
    assert!(unseen.message.contains("admin_users") && !unseen.class.is_transient(), "{unseen}");
    assert_eq!(provider.sever(&request).await.unwrap().missed.len(), 1);
    for kind in [None, Some("none")] {
        let provider = provider_behind(&server, pooler.port(), kind);
        assert_eq!(provider.inspector().hidden_sessions().await.unwrap(), None);
        assert!(provider.sever(&request).await.unwrap().missed.is_empty());
    }
}

#[tokio::test]
async fn a_silent_console_is_awaited_only_once() {
    let server = start_server().await;
    let console = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let provider = provider_behind(&server, console.local_addr().unwrap().port(), Some("pgbouncer"));
    let login = Login::new("orders_a", SecretString::from(PASSWORD));
    let request = RetireRequest { login: &login, survivor: None };
    assert_eq!(provider.sever(&request).await.unwrap().missed.len(), 1);
    // Another attempt would now be refused.
    drop(console);
    let hidden = provider.inspector().hidden_sessions().await.unwrap().unwrap();
    assert!(hidden.contains("the console does not respond"), "{hidden}");
}

mod suite_topologies {
    use harness::{Proxy, proxy::Reply};
    use provider_sdk::LoginActivity;

    use super::*;

    #[tokio::test]
    async fn an_idle_client_is_not_hidden_by_a_lost_reply_or_a_standby_that_is_down() {
        let server = start_server().await;
        let logins = [("revolve", "administrator"), ("orders_a", PASSWORD)];
        let pooler = PgBouncer::start_newest(&server, &server, &logins).await;
        let address = port::loopback(pooler.port());
        let _idle = connect(address, "orders_a", PASSWORD, "postgres").await.unwrap();
        let terminate =
            "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = 'orders_a'";
        server.admin().await.batch_execute(terminate).await.unwrap();
        let old = Login::new("orders_a", SecretString::from(PASSWORD));

        let proxy = Proxy::start(address).await;
        let provider = provider_behind(&server, proxy.port(), Some("pgbouncer"));
        proxy.lose_reply("SHOW CLIENTS", Reply::Bytes(1));
        let fault = provider.inspector().logins_since(&old, Time::MAX).await.unwrap_err();
        assert!(fault.cause == Some(FaultCause::HiddenClients) && fault.class.is_transient(), "{fault}");
        proxy.refuse();
        let fault = provider.inspector().logins_since(&old, Time::MAX).await.unwrap_err();
        assert!(fault.cause == Some(FaultCause::HiddenClients) && fault.class.is_transient(), "{fault}");

        // A port that is bound but not listening refuses every connection.
        let down = tokio::net::TcpSocket::new_v4().unwrap();
        down.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let application = App(server.address());
        let mut subject = test_target(&server, &application);
        subject.params.insert("consumer_port", pooler.port().to_string());
        subject.params.insert("pooler", "pgbouncer".to_owned());
        subject.params.insert("standbys", down.local_addr().unwrap().to_string());
        let access: Material = SecretString::from("administrator").into();
        let provider =
            provider_sdk::target::connect(&subject.target(), Some(&access), &NodeSettings::default())
                .unwrap();
        let activity = provider.inspector().logins_since(&old, Time::MAX).await;
        assert!(
            matches!(&activity, Ok(LoginActivity::Active(clients)) if clients.contains("pooler")),
            "{activity:?}"
        );
    }

    #[tokio::test]
    async fn console_closes_only_the_connections_of_the_retired_login() {
        let (server, unrelated) = tokio::join!(start_server(), start_server());
        let logins = [("revolve", "administrator"), ("orders_a", PASSWORD), ("orders_b", PASSWORD)];
        let pooler = PgBouncer::start_newest(&server, &unrelated, &logins).await;
        let address = port::loopback(pooler.port());
        let retired = connect(address, "orders_a", PASSWORD, "postgres").await.unwrap();
        let surviving = connect(address, "orders_b", PASSWORD, "postgres").await.unwrap();
        let namesake = connect(address, "orders_a", PASSWORD, "unrelated").await.unwrap();
        let [old, new] = ["orders_a", "orders_b"].map(|name| Login::new(name, SecretString::from(PASSWORD)));
        let provider = provider_behind(&server, pooler.port(), Some("pgbouncer"));
        assert_eq!(provider.inspector().hidden_sessions().await.unwrap(), None);

        // No session at the server shows that the idle client is there.
        let terminate =
            "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = 'orders_a'";
        server.admin().await.batch_execute(terminate).await.unwrap();
        for activity in [
            provider.inspector().logins_since(&old, Time::MAX).await.unwrap(),
            provider.inspector().find_first_use(&old, Time::MAX).await.unwrap(),
        ] {
            assert!(
                matches!(&activity, LoginActivity::Active(clients) if clients.contains("pooler")),
                "{activity:?}"
            );
        }

        // The roles keep their passwords and their sessions at the server, so only the console can end a connection.
        let places = [address.to_string()];
        for (survivor, count) in [(&old, 0_u64), (&new, 1), (&new, 0)] {
            let request = RetireRequest { login: &old, survivor: Some(survivor) };
            assert_eq!(provider.sever_at(&request, &places).await.unwrap(), ClosedSessions::from(count));
        }
        assert!(retired.batch_execute("SELECT 1").await.is_err());
        surviving.batch_execute("SELECT 1").await.unwrap();
        namesake.batch_execute("SELECT 1").await.unwrap();
    }
}
