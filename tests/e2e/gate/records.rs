//! Every request is recorded in the gate's segments, in the cluster's summaries, and in receipts.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Output,
};

use harness::{eventually, gate::Gate, http::json_request, postgres::connect};
use serde_json::{Value, json};

use super::scene::{AGENT, GateEnv, OLD_PASSWORD, WITHIN};

const LISTENERS: &str = "
listeners:
  - {name: agents, listen: 127.0.0.1:0, lease: pg-main/readonly, postgres: {}}
  - {name: own-proof, listen: 127.0.0.1:0, credential: orders-db, identities: [agent-7], postgres: {}}
  - name: orders
    listen: 127.0.0.1:0
    credential: orders-db
    password: {username: orders, file: old.password}
    literals: true
    postgres: {judge: true}
";
const NO_CUSTOMERS: &str = r#"forbid (principal, action == Action::"query", resource) when { context.tables.contains("shop.customers") };"#;
/// Only the listener `orders` records literals.
const KEPT: &str = "literal-that-is-kept";
const OMITTED: &str = "literal-that-is-left-out";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_survive_a_kill_and_a_modified_segment_is_detected() {
    let env = GateEnv::start().await;
    env.policy("no-customers", NO_CUSTOMERS);
    let mut gate = env.gate(LISTENERS).await;
    receipts_wait_for_the_last_calls(&env, &gate).await;

    let app = connect(gate.address("orders"), "orders", OLD_PASSWORD, "postgres").await.unwrap();
    for number in 0..20 {
        app.batch_execute(&format!("SELECT id FROM shop.orders WHERE item <> '{KEPT}-{number}'"))
            .await
            .unwrap();
    }
    eventually("the calls to be on the disk", WITHIN, async || {
        any_file_contains(&gate.state(), &format!("{KEPT}-19"))
    })
    .await;
    gate.kill();
    gate.start().await;
    eventually("the calls to be committed", WITHIN, async || {
        let runs = daily_runs(&env).await;
        runs.iter().map(|run| run["calls"]["totals"]["done"].as_u64().unwrap()).sum::<u64>() == 20
    })
    .await;
    let records = format!("--records {}", gate.state().display());
    let of_day = |run: &Value| {
        format!("task calls orders --started {} {records} -o json", run["started"].as_str().unwrap())
    };
    let listed: String = daily_runs(&env).await.iter().rev().map(|run| env.run(&of_day(run))).collect();
    let calls: Vec<Value> = listed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(calls.len(), 20, "{listed}");
    for (number, call) in calls.iter().enumerate() {
        assert!(call["literals"].as_str().unwrap().contains(&format!("{KEPT}-{number}")), "{call}");
        assert_eq!((&call["rows"], &call["caller"]["identity"]), (&json!(3), &json!("orders-service")));
    }
    assert!(
        !any_file_contains(&gate.state(), OMITTED) && !any_file_contains(&gate.state(), &env.agent_token)
    );
    assert!(any_file_contains(env.cluster.folder(), "shop.orders"), "the cluster's files must be searchable");
    assert!(!any_file_contains(env.cluster.folder(), "literal-that-is"));

    for task in ["report", "unleased"] {
        a_changed_or_missing_segment_is_reported(&env, &gate, task);
    }
}

/// A task's listing verifies only the segments that hold its calls, and the two tasks may be in different segments.
fn a_changed_or_missing_segment_is_reported(env: &GateEnv, gate: &Gate, task: &str) {
    let command = format!("task calls {task} --records {}", gate.state().display());
    assert_eq!(env.run(&command).lines().count(), 3);
    let has_its_refusal = |path: &PathBuf| {
        let bytes = fs::read(path).unwrap_or_default();
        contains(&bytes, &format!(r#""task":"{task}""#)) && contains(&bytes, "no-customers")
    };
    let segment = files(&gate.state()).into_iter().find(has_its_refusal).unwrap();
    let original = fs::read_to_string(&segment).unwrap();
    let error = || expect_exit(&env.cluster.cli(command.split(' ')), 1);
    fs::write(&segment, original.replace("shop.customers", "shop.catalogue")).unwrap();
    assert!(error().contains(&format!("`{}` was changed", segment.display())));
    fs::remove_file(&segment).unwrap();
    assert!(error().contains(&format!("`{}` is missing", segment.display())));
    fs::write(&segment, original).unwrap();
}

/// The task `report` has a lease, and `unleased` has none.
async fn receipts_wait_for_the_last_calls(env: &GateEnv, gate: &Gate) {
    for (listener, task) in [("agents", "report"), ("own-proof", "unleased")] {
        let agent = env.connect_agent(gate.address(listener), task).await.unwrap();
        for _ in 0..2 {
            agent
                .batch_execute(&format!("SELECT id FROM shop.orders WHERE item <> '{OMITTED}'"))
                .await
                .unwrap();
        }
        agent
            .batch_execute(&format!("SELECT name FROM shop.customers WHERE name = '{OMITTED}'"))
            .await
            .unwrap_err();
        assert!(expect_exit(&env.cluster.cli(["task", "receipt", task]), 2).contains("may be outstanding"));
        env.run(&format!("task complete {task}"));
    }
    let key = env.json("ledger head")["publicKey"].as_str().unwrap().to_owned();
    for (task, logins) in [("report", 1), ("unleased", 0)] {
        let file = env.file(&format!("{task}.jws"));
        let receipt = &env.json(&format!("task receipt {task} --wait --out {}", file.display()))["receipt"];
        let totals = &receipt["calls"]["totals"];
        assert_eq!([&totals["done"], &totals["refused"], &totals["rows"]], [2, 1, 6], "{receipt}");
        assert_eq!(receipt["logins"].as_array().unwrap().len(), logins);
        let shown = env.run(&format!("receipt verify {} --key {key}", file.display()));
        for fact in ["2 done, 1 refused", "no-customers", "gate gate-1, chain"] {
            assert!(shown.contains(fact), "{shown}");
        }
        let route = format!("/v1/tasks/{task}/calls");
        let (status, body) = json_request(&env.cluster, 1, &route, &env.agent_token, None).await.unwrap();
        assert_eq!((status, &body["calls"], &body["identity"]), (200, &receipt["calls"], &json!(AGENT)));
        assert_eq!(env.json(&format!("task calls {task}")), body);
    }
}

/// Returns the runs of the callers with the fixed password. There are two if the test runs across midnight.
async fn daily_runs(env: &GateEnv) -> Vec<Value> {
    let token = fs::read_to_string(env.cluster.token_file()).unwrap();
    let route = "/v1/identities/orders-service/receipts";
    let (_, page) = json_request(&env.cluster, 1, route, token.trim(), None).await.unwrap();
    page["items"].as_array().unwrap().iter().map(|it| it["receipt"].clone()).collect()
}

fn expect_exit(output: &Output, code: i32) -> String {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

fn any_file_contains(dir: &Path, text: &str) -> bool {
    files(dir).iter().any(|path| fs::read(path).is_ok_and(|bytes| contains(&bytes, text)))
}

fn contains(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}
