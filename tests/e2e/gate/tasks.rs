//! What holds across gates and restarts: the limits of a declared task, and the revocation of a leaked fixed password.

use std::{cell::Cell, fs, net::SocketAddr};

use harness::{eventually, postgres::connect};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_postgres::{Client, Config, Error, NoTls};

use super::scene::{AGENT, CREDENTIAL, GateEnv, OLD_PASSWORD, WITHIN, error_message};

const AGENTS: &str = "
listeners:
  - {name: agents, listen: 127.0.0.1:0, lease: pg-main/readonly, limits: {rows: 100}, postgres: {}}
  - {name: tools, listen: 127.0.0.1:0, lease: pg-main/readonly, mcp: {command: [sh]}}
";
const APPLICATIONS: &str = "
listeners:
  - {name: legacy, listen: 127.0.0.1:0, credential: orders-db, password: {username: app, file: old.password}, postgres: {}}
  - name: api
    listen: 127.0.0.1:0
    credential: orders-db
    password: {file: old.password}
    http: {upstream: 'http://127.0.0.1:0', headers: {X-Key: '{{password}}'}}
";
const CUSTOMERS_ONLY_TO_NOTIFY: &str = r#"
    forbid (principal, action == Action::"query", resource) when { context.tables.contains("shop.customers") }
    unless { context.step == "notify" || context.task == "part" };"#;

#[tokio::test]
async fn a_subtask_shares_its_parents_limits_and_policies_across_gates() {
    let env = GateEnv::start().await;
    env.policy("customers", CUSTOMERS_ONLY_TO_NOTIFY);
    let (one, other) = tokio::join!(env.gate(AGENTS), env.gate(AGENTS));
    env.run(&format!("task declare job --identity {AGENT} --step extract=pg-main/readonly"));
    let job = env.connect_agent(one.address("agents"), "job").await.unwrap();
    env.run(&format!("task start part --parent job --identity {AGENT} --step notify=pg-main/readonly"));
    let part = env.connect_agent(other.address("agents"), "part").await.unwrap();
    let refused = error_message(&part.simple_query("SELECT email FROM shop.customers").await.unwrap_err());
    assert!(refused.contains("customers"), "{refused}");

    // Both connections stay open, so a gate can learn of the other's rows only through its periodic reviews.
    read_rows(&job, 100).await.unwrap();
    let tries = Cell::new(0);
    let limit = eventually("the other gate to count the task's rows", WITHIN, async || {
        tries.set(tries.get() + 1);
        read_rows(&part, 1).await.err().ok_or("not yet")
    })
    .await;
    assert!(
        error_message(&limit).contains("`limits.rows`") && tries.get() <= 100,
        "{tries:?}: {}",
        error_message(&limit)
    );

    let (token, address) = (env.agent_token.as_str(), one.address("agents"));
    for (user, database, application) in
        [(token, "postgres", "a"), ("t", token, "a"), ("t", "postgres", token)]
    {
        let mut config = Config::new();
        config.host("127.0.0.1").port(address.port()).password(token);
        let connected = config.user(user).dbname(database).application_name(application).connect(NoTls).await;
        let refused = error_message(&connected.map(drop).unwrap_err());
        assert!(refused.contains("contains a token"), "{refused}");
    }
    let response = http_get(one.address("tools"), token, token).await;
    assert!(response.contains("contains a token"), "{response}");
    for text in [one.log(), env.run("audit list -o json"), env.run("lease list -o json")] {
        assert!(!text.contains(token));
    }
}

#[tokio::test]
async fn a_compromised_fixed_password_is_refused_until_it_is_replaced() {
    let env = GateEnv::start().await;
    let mut gate = env.gate(APPLICATIONS).await;
    let (legacy, api) = (gate.address("legacy"), gate.address("api"));
    let open = connect(legacy, "app", OLD_PASSWORD, "postgres").await.unwrap();
    assert!(connect(legacy, OLD_PASSWORD, "app", "postgres").await.is_err());
    let status = env.json(&format!(
        "revocation create credential {CREDENTIAL} --reason-code key-compromise --reason leaked --yes --wait=refused"
    ));
    let evidence = status["evidence"].as_array().unwrap();
    let is_closed =
        |it: &&Value| it["subject"].as_str().unwrap().contains("listener") && it["refused"].is_string();
    assert_eq!(evidence.iter().filter(is_closed).count(), 2, "{status}");
    assert!(read_rows(&open, 1).await.is_err());

    gate.kill();
    fs::remove_dir_all(gate.state()).unwrap();
    gate.start().await;
    let refused =
        error_message(&connect(legacy, "app", OLD_PASSWORD, "postgres").await.map(drop).unwrap_err());
    assert!(refused.contains("revoked as compromised (rev-1)"), "{refused}");
    let response = http_get(api, OLD_PASSWORD, "").await;
    assert!(response.starts_with("HTTP/1.1 401") && response.contains("rev-1"), "{response}");
    assert!(!gate.log().contains(OLD_PASSWORD));

    let check = |gate: &harness::gate::Gate| {
        harness::cluster::revolve(["gate", "check", "--config"]).arg(gate.config()).output().unwrap()
    };
    let checked = check(&gate);
    assert!(!checked.status.success(), "{checked:?}");
    assert!(
        String::from_utf8_lossy(&checked.stderr).contains("revoked as compromised (rev-1)"),
        "{checked:?}"
    );

    gate.kill();
    gate.write("old.password", "a-new-password");
    let reports = || env.run("audit list -o json").matches("accepts its password").count();
    let (reports_before, checked) = (reports(), check(&gate));
    assert!(checked.status.success(), "{checked:?}");
    assert_eq!(reports(), reports_before, "`gate check` must not write audit records");
    gate.start().await;
    read_rows(&connect(legacy, "app", "a-new-password", "postgres").await.unwrap(), 1).await.unwrap();
}

/// Returns the whole response.
async fn http_get(listener: SocketAddr, bearer: &str, task: &str) -> String {
    let headers = format!("Host: {listener}\r\nAuthorization: Bearer {bearer}\r\nRevolve-Task: {task}\r\n");
    let (mut stream, mut response) = (TcpStream::connect(listener).await.unwrap(), String::new());
    stream
        .write_all(format!("GET /mcp HTTP/1.1\r\n{headers}Connection: close\r\n\r\n").as_bytes())
        .await
        .unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

async fn read_rows(client: &Client, count: u32) -> Result<(), Error> {
    client.simple_query(&format!("SELECT generate_series(1, {count})")).await.map(drop)
}
