//! The gate loses its cluster for a minute, and each listener goes on as its configuration says.

use std::time::{Duration, Instant};

use harness::{
    Proxy,
    canary::{Canary, search},
    eventually,
    gate::Gate,
    postgres::connect,
};
use tokio_postgres::Client;

use super::scene::{OLD_PASSWORD, Scene, WITHIN, said};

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
async fn the_gate_goes_on_for_a_minute_without_its_cluster_and_catches_up_afterwards() {
    let scene = Scene::start().await;
    let network = Proxy::start(scene.cluster.client_address(1).parse().unwrap()).await;
    let mut gate =
        Gate::of_nodes(&[format!("http://{}", network.address())], &scene.file("gate.token"), LISTENERS);
    gate.write("old.password", OLD_PASSWORD);
    gate.start().await;
    let (orders, strict) = (gate.address("orders"), gate.address("strict"));
    let application = async || connect(orders, "orders", OLD_PASSWORD, "postgres").await.unwrap();
    let (old, first) = (application().await, scene.password());
    let cut = scene.connect_agent(strict, "strict").await.unwrap();
    let kept = scene.connect_agent(gate.address("patient"), "patient").await.unwrap();
    for client in [&old, &cut, &kept] {
        client.batch_execute(BEFORE).await.unwrap();
    }

    network.blackhole();
    network.cut_all();
    let (began, mut queries, mut cut_after) = (Instant::now(), 0, None);
    let mut pace = tokio::time::interval(Duration::from_secs(1));
    while began.elapsed() < OUTAGE {
        for client in [&old, &application().await, &kept] {
            client.batch_execute(DURING).await.unwrap();
        }
        queries += 2;
        if cut_after.is_none() && cut.batch_execute(BEFORE).await.is_err() {
            cut_after = Some(began.elapsed());
        }
        pace.tick().await;
    }
    let cut_after = cut_after.expect("the strict listener has cut its session");
    assert!((5..20).contains(&cut_after.as_secs()), "{cut_after:?}");
    let why = "the gate has had no contact with its cluster for 10s (`maxStale` of listener `strict`)";
    assert!(said(&scene.connect_agent(strict, "late").await.unwrap_err()).contains(why));
    gate.logged(&format!("a session is cut: {why}")).await;
    gate.logged("the cluster is unreachable").await;

    network.pass();
    gate.logged("the cluster is reachable again").await;
    let user = current_user(&old).await;
    scene.rotate().await;
    assert_ne!(current_user(&old).await, user, "the connection from before has moved");
    scene.connect_agent(strict, "again").await.unwrap().batch_execute(BEFORE).await.unwrap();
    kept.batch_execute(BEFORE).await.unwrap();
    scene.open_leases(1).await;
    eventually("the calls of that minute to be committed", WITHIN, async || {
        let records = gate.state().display().to_string();
        let calls = scene.cluster.cli(["task", "calls", "orders", "--records", &records, "-o", "json"]);
        let committed = String::from_utf8_lossy(&calls.stdout).matches(DURING).count();
        if committed == queries { Ok(()) } else { Err(format!("{committed} of {queries}: {calls:?}")) }
    })
    .await;

    gate.kill();
    std::fs::remove_file(gate.folder().join("old.password")).unwrap();
    let token = std::fs::read_to_string(scene.file("gate.token")).unwrap();
    let secrets = [
        Canary::new("the first version", first),
        Canary::new("the second version", scene.password()),
        Canary::new("the fixed password", OLD_PASSWORD),
        Canary::new("the agent's token", &scene.agent_token),
        Canary::new("the gate's token", token.trim()),
    ];
    assert_eq!(search(&secrets, gate.folder()).unwrap(), []);
}

async fn current_user(client: &Client) -> String {
    client.query_one("SELECT current_user::text", &[]).await.unwrap().get(0)
}
