//! Gate behaviour that is common to all protocols: signals, restarts, credential versions and session leases.

use std::{
    fs,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use harness::{Proxy, cluster::revolve, eventually, gate::Gate, postgres::connect};
use nix::sys::signal::Signal;
use revolve_client::v1;
use tokio::net::TcpStream;
use tokio_postgres::Client;

use super::scene::{AGENT, CREDENTIAL, GateEnv, OLD_PASSWORD, SINGLE_USER, WITHIN, error_message};

const ORDERS: &str = "
listeners:
  - {name: orders, listen: '127.0.0.1:0', credential: orders-db, password: {username: orders, file: old.password}, postgres: {}}
";
const AGENTS: &str = "
listeners:
  - {name: agents, listen: '127.0.0.1:0', lease: pg-main/readonly, limits: {rows: 5}, postgres: {}}
  - {name: shared, listen: '127.0.0.1:0', credential: orders-db, identities: [agent-7], postgres: {}}
";
const READ: &str = "SELECT item FROM shop.orders";

async fn application(gate: &Gate) -> Client {
    connect(gate.address("orders"), "orders", OLD_PASSWORD, "postgres").await.unwrap()
}

async fn wait_until_closed(client: &Client) {
    eventually("the connection to be closed", WITHIN, async || client.is_closed()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotations_wait_for_transactions_and_holds_close_connections() {
    let env = GateEnv::start().await;
    let mut gate = env.gate(ORDERS).await;
    let busy = application(&gate).await;
    busy.batch_execute("BEGIN; SELECT 1").await.unwrap();
    let rotation = env.trigger(CREDENTIAL).await;
    gate.wait_for_log(
        "version 1 is still used by 1 connection(s) or request(s); the oldest is of task `orders`",
    )
    .await;
    env.wait_for_stage(&rotation, "drain").await;
    busy.batch_execute(READ).await.unwrap();
    gate.kill();
    gate.start().await;
    env.wait_for_stage(&rotation, "settled").await;

    let held = application(&gate).await;
    held.batch_execute("BEGIN; SELECT 1").await.unwrap();
    env.run(&format!("revocation create credential {CREDENTIAL} --reason-code hold --reason drill --yes"));
    let holds = env.json("revocation list");
    let hold = holds[0]["id"].as_str().unwrap();
    wait_until_closed(&held).await;
    gate.wait_for_log(&format!("version 2 of `orders-db` is on hold ({hold})")).await;
    eventually("the hold to be acknowledged", WITHIN, async || {
        let status = env.json("consumer get gate-1")["status"].clone();
        if status["outstanding"] == 0 { Ok(()) } else { Err(status) }
    })
    .await;
    env.run(&format!("revocation lift {hold} --reason over"));
    let last = application(&gate).await;

    last.batch_execute("BEGIN; INSERT INTO shop.orders (item) VALUES ('last')").await.unwrap();
    gate.process().signal(Signal::SIGINT);
    eventually("the port to be closed", WITHIN, async || {
        TcpStream::connect(gate.address("orders")).await.is_err()
    })
    .await;
    last.batch_execute("COMMIT").await.unwrap();
    assert!(gate.wait().await.success());
    let calls = env.run(&format!("task calls orders --records {}", gate.state().display()));
    assert!(calls.contains("COMMIT"), "{calls}");
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_gates_on_one_host_count_as_two_instances_although_one_uses_a_tunnel() {
    let env = GateEnv::start().await;
    let _first = env.gate(ORDERS).await;
    let tunnel = Proxy::start(env.cluster.client_address(1).parse().unwrap()).await;
    let mut second =
        Gate::with_node_urls(&[format!("http://{}", tunnel.address())], &env.file("gate.token"), ORDERS);
    second.write("old.password", OLD_PASSWORD);
    second.start().await;
    second.wait_for_log("another program on this host is named").await;
    env.apply(
        "apiVersion: revolve/v1\nkind: Consumer\nmetadata: {name: gate-1}\n\
         spec: {owner: team-platform, gate: true, instances: 2, subscription: {all: true}}\n",
    );
    env.rotate().await;
    let running = || {
        let output = env.cluster.cli(["consumer", "get", "gate-1", "-o", "json"]);
        let consumer: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        consumer["status"]["runningInstances"].as_array().map_or(0, Vec::len)
    };
    assert_eq!(running(), 2);
    assert!(second.stop().await.success());
    assert_eq!(running(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_connections_wait_out_a_single_user_rotation() {
    let env = GateEnv::start().await;
    env.apply(SINGLE_USER);
    let network = Proxy::start(env.cluster.client_address(1).parse().unwrap()).await;
    let listeners = ORDERS.replace("orders-db", "single");
    let mut gate =
        Gate::with_node_urls(&[format!("http://{}", network.address())], &env.file("gate.token"), &listeners);
    gate.write("old.password", OLD_PASSWORD);
    gate.start().await;
    env.wait_for_stage(&env.trigger("single").await, "settled").await;
    application(&gate).await.batch_execute(READ).await.unwrap();

    // The end of the rotation closes all sessions of the only user, so a consumer that never switches keeps it from ending.
    env.apply(
        "apiVersion: revolve/v1\nkind: Consumer\nmetadata: {name: slow}\n\
         spec: {owner: team-platform, required: true, subscription: {credentials: [single]}}\n",
    );
    // The gap lasts until the gate learns of the new version.
    network.hold_replies();
    let rotation = env.trigger("single").await;
    env.wait_for_stage(&rotation, "drain").await;
    let refusals = || env.postgres.count_in_log("password authentication failed for user \"app\"");
    let before = refusals();
    let (delayed, ()) = tokio::join!(application(&gate), async {
        eventually("the old password to be refused", WITHIN, async || refusals() > before).await;
        network.pass();
    });
    delayed.batch_execute(READ).await.unwrap();
    env.run("consumer delete slow --yes");
    env.wait_for_stage(&rotation, "settled").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_last_as_long_as_their_sessions_and_a_hung_node_does_not_delay_a_lock() {
    let env = GateEnv::start().await;
    env.apply(
        "apiVersion: revolve/v1\nkind: LeaseTemplate\nmetadata: {name: read-shop}\n\
         spec: {target: pg-main, role: readonly, maxTtl: 6s, identities: [agent-7], gates: [gate-1]}\n",
    );
    let node: SocketAddr = env.cluster.client_address(1).parse().unwrap();
    let (first, second) = tokio::join!(Proxy::start(node), Proxy::start(node));
    let urls = [first.address(), second.address()].map(|address| format!("http://{address}"));
    let mut gate = Gate::with_node_urls(&urls, &env.file("gate.token"), AGENTS);
    gate.start().await;
    let agents = gate.address("agents");

    let has_lease = async |task: &str| {
        let leases = env.client.list_leases(v1::ListLeasesRequest::default()).await.unwrap().leases;
        format!("{leases:?}").contains(task)
    };
    first.hold_replies();
    second.hold_replies();
    tokio::select! {
        connected = env.connect_agent(agents, "impatient") => panic!("{connected:?}"),
        () = eventually("its lease to be issued", WITHIN, async || has_lease("impatient").await) => {}
    }
    first.pass();
    gate.wait_for_log("the lease is ended").await;
    second.pass();

    let (long_lived, started) = (env.connect_agent(agents, "lasting").await.unwrap(), Instant::now());

    env.connect_agent(agents, "counted").await.unwrap().batch_execute(READ).await.unwrap();
    env.wait_for_open_leases(1).await;
    let again = env.connect_agent(agents, "counted").await.unwrap();
    assert!(error_message(&again.batch_execute(READ).await.unwrap_err()).contains("limit of 5 rows"));
    drop(again);
    let unauthenticated = connect(agents, "counted", "no-token", "postgres").await.unwrap_err();
    assert_eq!(unauthenticated.code().unwrap().code(), "28P01", "{}", error_message(&unauthenticated));

    eventually("the first lease to outlast its ttl", WITHIN, async || {
        long_lived.batch_execute("SET application_name = 'lasting'").await.unwrap();
        started.elapsed() > Duration::from_secs(7)
    })
    .await;
    // The cluster closes a lease's connections itself, but only the gate can close this one.
    let shared = env.connect_agent(gate.address("shared"), "shared").await.unwrap();
    first.blackhole();
    env.run(&format!("identity lock {AGENT} --reason drill --yes"));
    let locked = Instant::now();
    gate.wait_for_log("a session is cut: identity `agent-7` is locked").await;
    assert!(locked.elapsed() < Duration::from_secs(3), "{:?}", locked.elapsed());
    wait_until_closed(&shared).await;
    wait_until_closed(&long_lived).await;

    env.run(&format!("identity unlock {AGENT} --reason over"));
    let token = env.file("second.token");
    env.run(&format!("token issue second --role workload --identity {AGENT} --out {}", token.display()));
    let idle = connect(agents, "idle", fs::read_to_string(token).unwrap().trim(), "postgres").await.unwrap();
    assert!(gate.stop().await.success());
    assert!(gate.log().rsplit_once("stopping: ").unwrap().1.contains("the lease is ended"));
    env.wait_for_open_leases(0).await;
    wait_until_closed(&idle).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gate_reloads_its_files_and_stops_when_its_token_is_revoked() {
    let env = GateEnv::start().await;
    let secure = "  - {name: secure, listen: '127.0.0.1:0', identities: [agent-7], tls: {cert: gate.pem, key: gate.key}, \
                  http: {upstream: 'http://127.0.0.1:0'}}\n";
    let mut gate = env.unstarted_gate(&format!("{ORDERS}{secure}"));
    let check = |gate: &Gate| revolve(["gate", "check", "--config"]).arg(gate.config()).output().unwrap();
    let mut expired = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let key = rcgen::KeyPair::generate().unwrap();
    gate.write("gate.pem", &expired.self_signed(&key).unwrap().pem());
    gate.write("gate.key", &key.serialize_pem());
    let problem = String::from_utf8(check(&gate).stderr).unwrap();
    assert!(problem.contains("certificate of listener `secure` has expired"), "{problem}");
    let first = renew(&gate);
    let checked = String::from_utf8(check(&gate).stdout).unwrap();
    assert!(
        checked.contains("with credential orders-db") && checked.contains("as consumer `gate-1`"),
        "{checked}"
    );
    let unknown = env.unstarted_gate(&ORDERS.replace("orders-db", "order-db"));
    assert!(
        String::from_utf8(check(&unknown).stderr).unwrap().contains("credential `order-db` does not exist")
    );

    gate.start().await;
    let limits = fs::read_to_string(format!("/proc/{}/limits", gate.process().pid())).unwrap();
    assert!(limits.lines().any(|line| line.split_whitespace().eq("Max core file size 0 0 bytes".split(' '))));
    let open = application(&gate).await;
    assert!(handshake(gate.address("secure"), first).await);
    let second = renew(&gate);
    assert!(!handshake(gate.address("secure"), second.clone()).await);
    gate.process().signal(Signal::SIGHUP);
    gate.wait_for_log("other changes need a restart").await;
    assert!(handshake(gate.address("secure"), second).await);
    open.batch_execute(READ).await.unwrap();

    env.run("token revoke gate-1 --reason drill --yes");
    wait_until_closed(&open).await;
    let refused = connect(gate.address("orders"), "orders", OLD_PASSWORD, "postgres").await.unwrap_err();
    assert!(error_message(&refused).contains("no longer accepts this gate"), "{}", error_message(&refused));
    let mut other = env.unstarted_gate(ORDERS);
    other.spawn();
    assert_eq!(other.wait().await.code(), Some(4), "{}", other.log());

    fs::remove_file(env.file("gate.token")).unwrap();
    let file = env.file("gate.token").display().to_string();
    env.run(&format!("token issue renewed --role consumer --consumer gate-1 --out {file}"));
    gate.process().signal(Signal::SIGHUP);
    let back = eventually("the gate to serve again", WITHIN, async || {
        connect(gate.address("orders"), "orders", OLD_PASSWORD, "postgres").await
    });
    back.await.batch_execute(READ).await.unwrap();
}

/// Writes a new certificate and key to the gate's files.
fn renew(gate: &Gate) -> rustls::pki_types::CertificateDer<'static> {
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    gate.write("gate.pem", &generated.cert.pem());
    gate.write("gate.key", &generated.signing_key.serialize_pem());
    generated.cert.der().clone()
}

/// Returns whether the listener presents this certificate.
async fn handshake(listener: SocketAddr, certificate: rustls::pki_types::CertificateDer<'static>) -> bool {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate).unwrap();
    let config =
        rustls::ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config.with_no_client_auth()));
    connector
        .connect("localhost".try_into().unwrap(), TcpStream::connect(listener).await.unwrap())
        .await
        .is_ok()
}
