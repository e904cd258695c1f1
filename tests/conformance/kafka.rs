//! Tests against a Kafka cluster with two brokers, with kafka-python as the application.

mod server;

use std::fs;

use harness::{
    certificates::write_self_signed,
    eventually, port,
    sweep::{FaultSweep, SweptCalls, WireProtocol},
};
use model::resource::credential::Strategy;
use provider_conformance::ServerOutage as _;
use provider_sdk::{InstallRequest, Login, NodeSettings, Probe, Requirements, RetireRequest};
use secrecy::SecretString;
use serde_json::json;

use self::server::{Broker, Listener, MECHANISMS, TIMEOUT};
use crate::{
    checks::{self, INITIAL_PASSWORD, assert_blocked, connect_with, initial_login},
    exam::{TestTarget, assert_covered},
};

fn test_target<'a>(broker: &Broker, listener: Listener) -> TestTarget<'a> {
    let params =
        [("host", "127.0.0.1"), ("port", &broker.port(listener).to_string()), ("admin_user", "revolve")];
    TestTarget {
        kind: "kafka",
        params: params.map(|(name, value)| (name, value.to_owned())).into(),
        password: Some(INITIAL_PASSWORD),
        strategy: Strategy::AlternatingUsers { usernames: ["orders_a".into(), "orders_b".into()] },
        role: None,
        // The suite expects connections to be closed, which Kafka cannot do.
        application: None,
        node: NodeSettings::default(),
        outage: None,
    }
}

#[tokio::test]
async fn kafka_passes_the_conformance_suite_and_the_sweep() {
    let directory = tempfile::Builder::new().prefix("revolve-kafka-").tempdir().unwrap();
    let files = write_self_signed(directory.path());
    let identity = files.each_ref().map(|file| fs::read_to_string(file).unwrap());
    fs::write(directory.path().join("identity.pem"), identity.concat()).unwrap();
    let first =
        Broker::start(directory.path(), None, &["root", "revolve", "orders_a", "orders_b", "reports"]).await;
    missing_acls_are_reported_until_they_are_granted(&first).await;
    only_reauthentication_ends_an_open_connection(&first).await;

    let (calls, relayed) = (SweptCalls::default(), test_target(&first, Listener::Relay));
    calls.relay_from(first.port(Listener::Relay), WireProtocol::Kafka, first.port(Listener::Swept));
    FaultSweep::new(&calls, "kafka", relayed.params, &[("password", INITIAL_PASSWORD)], relayed.strategy)
        .run()
        .await;

    let mut subject = test_target(&first, Listener::Tls);
    checks::tls_modes(&subject, &initial_login("revolve").material, &files[0]).await;
    assert_blocked(&*connect_with(&subject, &[]), ["orders_a", "orders_b"], "check `port` and `tls`").await;
    subject.params.extend([("ca_cert", identity[0].clone()), ("mechanism", MECHANISMS[0].to_owned())]);
    subject.strategy = Strategy::SingleUser { username: "reports".into() };
    subject.run_suite().await;

    let second = Broker::start(directory.path(), Some(&first), &[]).await;
    let mut subject = TestTarget { outage: Some(&second), ..test_target(&second, Listener::Plain) };
    subject.params.insert("endpoints", port::loopback(first.port(Listener::Plain)).to_string());
    let reports = subject.run_suite().await;

    second.begin().await.unwrap();
    let mut root = first.client(Listener::Plain, MECHANISMS[1], &initial_login("root"));
    eventually("the broker to be fenced", TIMEOUT, async || {
        root.request(json!(["count_brokers"])).await == Ok(json!(1))
    })
    .await;
    let places = connect_with(&test_target(&first, Listener::Plain), &[]).places().await.unwrap();
    assert_eq!(places.iter().filter(|place| place.unavailable_reason.is_some()).count(), 1, "{places:?}");
    assert_covered("kafka", "Kafka 4.4", &reports);
}

async fn missing_acls_are_reported_until_they_are_granted(broker: &Broker<'_>) {
    let (subject, users) = (test_target(broker, Listener::Plain), ["orders_a", "orders_b"]);
    let provider = connect_with(&subject, &[]);
    assert_blocked(&*provider, users, "needs `Alter`").await;
    assert_blocked(&*connect_with(&test_target(broker, Listener::Internal), &[]), users, "does not offer")
        .await;
    let mut root = broker.client(Listener::Plain, MECHANISMS[1], &initial_login("root"));
    for user in users {
        root.request(json!(["allow", user, "WRITE", "TOPIC", "orders"])).await.unwrap();
    }
    root.request(json!(["allow", "revolve", "ALTER", "CLUSTER", "kafka-cluster"])).await.unwrap();
    eventually("the ACLs to apply", TIMEOUT, async || {
        provider.preflight(Requirements::rotation(&subject.strategy)).await
    })
    .await;
    assert_blocked(&*provider, ["orders_a", "reports"], "differ for `orders`").await;
    checks::assert_rights_lost(&*provider, ["orders_a", "reports"], "`orders`").await;
    checks::admin_is_never_disabled(&*provider, &initial_login("revolve")).await;
}

async fn only_reauthentication_ends_an_open_connection(broker: &Broker<'_>) {
    let subject = test_target(broker, Listener::Plain);
    let provider = connect_with(&subject, &[]);
    let login = Login::new("orders_a", SecretString::from("another pässword,="));
    provider.install(&InstallRequest::initial(&login)).await.unwrap();
    eventually("the login to work", TIMEOUT, async || provider.verify(&login).await).await;
    let mut lasting = broker.client(Listener::Plain, MECHANISMS[0], &login);
    let mut expiring = broker.client(Listener::Reauth, MECHANISMS[1], &login);
    for client in [&mut lasting, &mut expiring] {
        client.request(json!(["count_brokers"])).await.unwrap();
    }

    provider.retire(&RetireRequest { login: &login, survivor: None }).await.unwrap();
    for mechanism in MECHANISMS {
        let provider = connect_with(&subject, &[("mechanism", mechanism)]);
        eventually("a refusal", TIMEOUT, async || matches!(provider.probe(&login).await, Probe::Refused(_)))
            .await;
    }
    eventually("the connection to end", TIMEOUT, async || {
        expiring.request(json!(["count_brokers"])).await.is_err()
    })
    .await;
    lasting.request(json!(["count_brokers"])).await.unwrap();
    for (listener, expected) in [(Listener::Plain, "keep their access"), (Listener::Reauth, "within 3 s")] {
        let provider = connect_with(&test_target(broker, listener), &[]);
        let note = provider.inspector().hidden_sessions().await.unwrap().unwrap();
        assert!(note.contains(expected), "{note}");
    }
}
