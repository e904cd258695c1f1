//! Tests against a standalone MongoDB server and a replica set, with PyMongo as the application.

mod server;

use std::{fs, path::PathBuf};

use async_trait::async_trait;
use harness::{
    certificates::{Client, write_self_signed},
    eventually, port,
    sweep::{SweptCalls, WireProtocol},
};
use model::resource::credential::Strategy;
use provider_conformance::{ApplicationSession, BoxError, TestApplication};
use provider_sdk::{Effect, InstallRequest, Login, NodeSettings, Probe, RetireRequest};
use secrecy::SecretString;
use serde_json::json;

use self::server::{Mongod, ReplicaSet, TIMEOUT, client, create_user};
use crate::{
    checks::{self, INITIAL_PASSWORD, assert_blocked, connect_with, initial_login},
    exam::{TestTarget, assert_covered},
    python_client::PythonClient,
};

fn test_target<'a>(server: &Mongod) -> TestTarget<'a> {
    let params = [
        ("host", "127.0.0.1"),
        ("port", &server.port.to_string()),
        ("admin_user", "revolve"),
        ("database", "orders"),
    ];
    TestTarget {
        kind: "mongodb",
        params: params.map(|(name, value)| (name, value.to_owned())).into(),
        password: Some(INITIAL_PASSWORD),
        strategy: Strategy::AlternatingUsers { usernames: ["orders_a".into(), "orders_b".into()] },
        role: None,
        application: None,
        node: NodeSettings::default(),
        outage: None,
    }
}

/// Starts a server that accepts connections with and without TLS. Returns it with the file of its certificate.
async fn start_standalone(client_ca: &str, argument: &str) -> (Mongod, PathBuf) {
    let tls = "--tlsMode=allowTLS --tlsCertificateKeyFile=identity.pem --tlsCAFile=clients.pem";
    let server = Mongod::new(&format!("{tls} {argument}"));
    let directory = server.directory.path();
    let [certificate, key] = write_self_signed(directory);
    let identity = [&certificate, &key].map(|file| fs::read_to_string(file).unwrap());
    fs::write(directory.join("identity.pem"), identity.concat()).unwrap();
    fs::write(directory.join("clients.pem"), client_ca).unwrap();
    server.start().await;
    server.create_users().await;
    (server, certificate)
}

#[tokio::test]
async fn each_tls_mode_works_with_a_required_client_certificate() {
    let certificate = Client::named("revolve");
    let (server, ca_file) = start_standalone(&certificate.authority, "").await;
    checks::tls_modes(&test_target(&server), &certificate.admin_secrets(INITIAL_PASSWORD), &ca_file).await;
}

#[tokio::test]
async fn a_standalone_server_passes_the_conformance_suite_over_tls() {
    let (server, ca_file) =
        start_standalone(&Client::named("unused").authority, "--tlsAllowConnectionsWithoutCertificates")
            .await;
    let application = App(server.port);
    let mut subject = TestTarget { application: Some(&application), ..test_target(&server) };
    subject.params.insert("ca_cert", fs::read_to_string(ca_file).unwrap());
    checks::admin_is_never_disabled(&*connect_with(&subject, &[]), &initial_login("revolve")).await;
    let reports = subject.run_suite().await;
    let strategy = Strategy::SingleUser { username: "orders_a".into() };
    TestTarget { strategy, ..test_target(&server) }.run_suite().await;

    let info = server.root().request(json!(["orders", "usersInfo", "orders_a", {}])).await.unwrap();
    assert_eq!(info["users"][0]["roles"], json!([{ "role": "readWrite", "db": "orders" }]));
    assert_eq!(info["users"][0]["mechanisms"], json!(["SCRAM-SHA-256"]));
    assert_covered("mongodb", "MongoDB 8.3", &reports);
}

#[tokio::test]
async fn missing_privileges_and_connections_that_stay_open_are_reported() {
    let server = Mongod::new("--quiet");
    server.start().await;
    server.create_users().await;
    let (subject, mut root) = (test_target(&server), server.root());
    root.request(create_user("admin", "limited", "userAdminAnyDatabase")).await.unwrap();
    root.request(create_user("orders", "reports", "read")).await.unwrap();
    let provider = connect_with(&subject, &[]);
    let users = ["orders_a", "reports"];
    assert_blocked(&*provider, users, "only one has `readWrite` on `orders`").await;
    checks::assert_rights_lost(&*provider, users, "`readWrite` on `orders`").await;
    assert_blocked(&*connect_with(&subject, &[("database", "shop")]), users, "`changePassword`").await;

    let old = initial_login("orders_a");
    let new = Login::new("orders_a", SecretString::from("needs\u{a0}normalization,="));
    provider.install(&InstallRequest::initial(&new)).await.unwrap();
    provider.verify(&new).await.unwrap();
    let mut session = App(server.port).open(&new).await.unwrap();
    let closed = provider.sever(&RetireRequest { login: &old, survivor: Some(&new) }).await.unwrap();
    assert!(closed.is_spared && !closed.is_uncounted, "{closed:?}");
    assert!(session.is_alive().await, "a single user's new connections are spared");

    let limited = connect_with(&subject, &[("admin_user", "limited")]);
    let revocation = RetireRequest { login: &new, survivor: None };
    limited.retire(&revocation).await.unwrap();
    limited.sever(&revocation).await.unwrap();
    assert!(session.is_alive().await);
    assert!(limited.inspector().hidden_sessions().await.unwrap().unwrap().contains("keep their access"));

    let closed = provider.sever(&revocation).await.unwrap();
    assert!(closed.is_uncounted && !closed.is_spared, "{closed:?}");
    provider.install(&InstallRequest::initial(&old)).await.unwrap();
    assert!(!session.is_alive().await, "an idle connection gains nothing from the user's next password");

    let own = Login::new("limited", new.material.clone());
    limited.install(&InstallRequest::initial(&own)).await.unwrap();
    limited.verify(&own).await.unwrap();
    let log = server.process.take().unwrap().stdout();
    assert!(log.contains("updateUser") && !log.contains("normalization"));
}

#[tokio::test]
async fn a_replica_set_passes_the_conformance_suite_through_a_failover() {
    let set = ReplicaSet::start().await;
    let (primary, secondary) = (set.primary().await, set.secondary().await);
    a_change_needs_a_majority_and_waits_for_visible_members(secondary, &set.0[2]).await;

    let application = App(primary.port);
    let mut subject =
        TestTarget { application: Some(&application), outage: Some(&set), ..test_target(primary) };
    subject.params.insert("endpoints", port::loopback(secondary.port).to_string());
    subject.run_suite().await;
    assert_eq!(set.primary().await.port, secondary.port);
}

async fn a_change_needs_a_majority_and_waits_for_visible_members(secondary: &Mongod, hidden: &Mongod) {
    let provider = connect_with(&test_target(secondary), &[("statement_timeout", "6s")]);
    let old = initial_login("orders_b");
    let new = Login::new("orders_b", SecretString::from("another password"));
    let count_live =
        async |login| provider.probe_everywhere(login).await.iter().filter(|it| it.1 == Probe::Live).count();
    eventually("all members to have the user", TIMEOUT, async || count_live(&old).await == 3).await;
    let mut session = App(secondary.port).open(&old).await.unwrap();
    let stop_replication = async |member: &Mongod, mode: &str| {
        member
            .root()
            .request(json!(["admin", "configureFailPoint", "stopReplProducer", { "mode": mode }]))
            .await
            .unwrap();
    };

    stop_replication(secondary, "alwaysOn").await;
    stop_replication(hidden, "alwaysOn").await;
    let fault = provider.install(&InstallRequest::initial(&new)).await.unwrap_err();
    assert!(fault.effect == Effect::Unknown && fault.message.contains("majority"), "{fault:?}");
    let fault = provider.verify(&new).await.unwrap_err();
    assert!(fault.message.contains("only 1 of 3"), "{fault}");

    stop_replication(hidden, "off").await;
    let verified = eventually("a majority", TIMEOUT, async || provider.verify(&new).await).await;
    assert!(verified.places.iter().any(|(_, probe)| probe.is_lagging()), "{verified:?}");
    assert_eq!(count_live(&old).await, 1);
    provider.sever(&RetireRequest { login: &old, survivor: None }).await.unwrap();

    stop_replication(secondary, "off").await;
    eventually("the secondary to log the connection out", TIMEOUT, async || !session.is_alive().await).await;
}

struct App(u16);

#[async_trait]
impl TestApplication for App {
    async fn open(&self, login: &Login) -> Result<Box<dyn ApplicationSession>, BoxError> {
        let mut session = AppSession(client(self.0, Some(("orders", login))));
        assert!(session.is_alive().await);
        Ok(Box::new(session))
    }
}

struct AppSession(PythonClient);

#[async_trait]
impl ApplicationSession for AppSession {
    async fn is_alive(&mut self) -> bool {
        let result = self.0.request(json!(["orders", "find", "items", {}])).await;
        result.inspect_err(|error| assert!(error.contains("requires authentication"), "{error}")).is_ok()
    }
}

#[tokio::test]
async fn mongodb_passes_the_sweep() {
    let server = Mongod::new("--quiet");
    server.start().await;
    server.create_users().await;
    let application = App(server.port);
    let subject = TestTarget { application: Some(&application), ..test_target(&server) };
    subject.sweep(&SweptCalls::default(), WireProtocol::MongoDb).run().await;
}
