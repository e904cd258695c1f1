//! The gate loses contact with its cluster for a minute, and each listener behaves as configured.

use std::time::{Duration, Instant};

use harness::{
    Proxy,
    canary::{Canary, search},
    eventually,
    gate::Gate,
    postgres::connect,
};
use tokio_postgres::Client;

use super::scene::{GateEnv, OLD_PASSWORD, WITHIN, error_message};

const OUTAGE: Duration = Duration::from_secs(60);
const LISTENERS: &str = "
listeners:
  - {name: orders, listen: '127.0.0.1:0', credential: orders-db, password: {username: orders, file: old.password}, postgres: {}}
  - {name: strict, listen: '127.0.0.1:0', lease: pg-main/readonly, maxStale: 10s, postgres: {}}
  - {name: patient, listen: '127.0.0.1:0', lease: pg-main/readonly, postgres: {}}
";
const BEFORE: &str = "SELECT item FROM shop.orders";
const DURING: &str = "SELECT amount FROM shop.orders";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gate_survives_a_cluster_outage_and_catches_up_afterwards() {
    let env = GateEnv::start().await;
    let network = Proxy::start(env.cluster.client_address(1).parse().unwrap()).await;
    let mut gate =
        Gate::with_node_urls(&[format!("http://{}", network.address())], &env.file("gate.token"), LISTENERS);
    gate.write("old.password", OLD_PASSWORD);
    gate.start().await;
    let (orders, strict) = (gate.address("orders"), gate.address("strict"));
    let application = async || connect(orders, "orders", OLD_PASSWORD, "postgres").await.unwrap();
    let (old, first) = (application().await, env.password());
    let strict_session = env.connect_agent(strict, "strict").await.unwrap();
    let patient_session = env.connect_agent(gate.address("patient"), "patient").await.unwrap();
    for client in [&old, &strict_session, &patient_session] {
        client.batch_execute(BEFORE).await.unwrap();
    }

    network.blackhole();
    network.cut_all();
    let (started, mut queries, mut closed_after) = (Instant::now(), 0, None);
    let mut pace = tokio::time::interval(Duration::from_secs(1));
    while started.elapsed() < OUTAGE {
        for client in [&old, &application().await, &patient_session] {
            client.batch_execute(DURING).await.unwrap();
        }
        queries += 2;
        if closed_after.is_none() && strict_session.batch_execute(BEFORE).await.is_err() {
            closed_after = Some(started.elapsed());
        }
        pace.tick().await;
    }
    let closed_after = closed_after.expect("the strict listener must close its session");
    assert!((5..20).contains(&closed_after.as_secs()), "{closed_after:?}");
    let why = "the gate has had no contact with its cluster for 10s (`maxStale` of listener `strict`)";
    assert!(error_message(&env.connect_agent(strict, "late").await.unwrap_err()).contains(why));
    gate.wait_for_log(&format!("a session is cut: {why}")).await;
    gate.wait_for_log("the cluster is unreachable").await;

    network.pass();
    gate.wait_for_log("the cluster is reachable again").await;
    let user = current_user(&old).await;
    env.rotate().await;
    assert_ne!(current_user(&old).await, user, "the existing connection must switch logins");
    env.connect_agent(strict, "again").await.unwrap().batch_execute(BEFORE).await.unwrap();
    patient_session.batch_execute(BEFORE).await.unwrap();
    env.wait_for_open_leases(1).await;
    eventually("the calls made during the outage to be committed", WITHIN, async || {
        let records = gate.state().display().to_string();
        let calls = env.cluster.cli(["task", "calls", "orders", "--records", &records, "-o", "json"]);
        let committed = String::from_utf8_lossy(&calls.stdout).matches(DURING).count();
        if committed == queries { Ok(()) } else { Err(format!("{committed} of {queries}: {calls:?}")) }
    })
    .await;

    gate.kill();
    std::fs::remove_file(gate.folder().join("old.password")).unwrap();
    let token = std::fs::read_to_string(env.file("gate.token")).unwrap();
    let secrets = [
        Canary::new("the first version", first),
        Canary::new("the second version", env.password()),
        Canary::new("the fixed password", OLD_PASSWORD),
        Canary::new("the agent's token", &env.agent_token),
        Canary::new("the gate's token", token.trim()),
    ];
    assert_eq!(search(&secrets, gate.folder()).unwrap(), []);
}

async fn current_user(client: &Client) -> String {
    client.query_one("SELECT current_user::text", &[]).await.unwrap().get(0)
}
