//! Agents written with the official SDKs use tools through the gate.

mod agent;
mod wire;

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use futures::future::join_all;
use harness::{Child, eventually, gate::Gate, port, surroundings};
use serde_json::{Value, json};

use self::agent::Agent;
use super::scene::{AGENT, CREDENTIAL, GateEnv, WITHIN};

const PROGRAMS: [&str; 5] = ["agent.py", "shop.py", "agent.mjs", "conformance.mjs", "examinee.mjs"];

/// Runs `shop.py` as a child process with the listener's login.
const SHOP_ON_STDIO: &str = "
      command: [PYTHON, shop.py]
      env: {PGHOST: '{{host}}', PGPORT: '{{port}}', PGUSER: '{{username}}', PGPASSWORD: '{{password}}'}
      sql: {query: sql}";

const ONLY_ORDERS: &str = r#"forbid (principal, action == Action::"query", resource)
    unless { ["shop.orders"].containsAll(context.tables) };"#;
const NEEDS_APPROVAL: &str = r#"forbid (principal, action == Action::"call", resource)
    when { ["refund", "confirm"].contains(context.tool) } unless { context.approved };"#;

#[tokio::test]
async fn agents_are_subject_to_policies_approvals_and_locks() {
    let env = GateEnv::start().await;
    env.policy("only-orders", ONLY_ORDERS);
    env.policy("ask-first", NEEDS_APPROVAL);
    let mut gate = unstarted_gate(&env, &[("shop", "lease: pg-main/readonly", SHOP_ON_STDIO)]);
    gate.start().await;
    let address = gate.address("shop");
    let (python, typescript, stdio) = tokio::join!(
        Agent::python(&env, &gate, address, "python"),
        Agent::typescript(&env, &gate, address, "typescript"),
        Agent::on_stdio(&env, &gate, "shop", "stdio"),
    );
    let mut agents = [python, typescript, stdio];
    assert_eq!(agents[0].version, "2026-07-28");

    env.policy("no-wiping", &forbid_tool("wipe"));
    for (order, agent) in agents.iter_mut().enumerate() {
        agent.receive("changed").await;
        assert_policies_apply(agent).await;
        let refund = json!({"order": order});
        approve(&env, &agent.call_refused("refund", &refund).await);
        agent.call_refused("refund", &json!({"order": 99})).await;
        assert_eq!(agent.call_ok("refund", &refund).await, format!("refunded {order}"));
        assert!(agent.call_refused("refund", &refund).await.contains("ask-first"));
    }
    // The server asks for confirmation, so the client sends this call twice.
    approve(&env, &agents[0].call_refused("confirm", &json!({})).await);
    assert_eq!(agents[0].call_ok("confirm", &json!({})).await, "confirmed");
    assert_eq!(events(&gate), "refund 0\nrefund 1\nrefund 2\n");

    let mut servers = Vec::new();
    for agent in &mut agents {
        servers.push(leak_login(agent, &gate).await.0);
        agent.start_call("wait", &json!({"in_database": true})).await;
        agent.receive("progress").await;
    }
    env.run(&format!("identity lock {AGENT} --reason misuse --yes"));
    let locked = Instant::now();
    for result in join_all(agents.iter_mut().map(|agent| agent.receive("result"))).await {
        assert!(result["isError"] == true && result["text"].as_str().unwrap().contains("lock"), "{result}");
    }
    println!("all three calls were aborted {:?} after the lock", locked.elapsed());
    assert!(locked.elapsed() < Duration::from_secs(5));
    eventually("the servers to exit", WITHIN, async || !servers.iter().any(|pid| is_running(pid))).await;
    for agent in &agents {
        assert_receipt(&env, &gate, agent.task).await;
    }
}

async fn assert_policies_apply(agent: &mut Agent) {
    assert_eq!(
        agent.tools().await,
        json!(["query", "refund", "confirm", "wait", "blab", "gate_permissions"])
    );
    assert!(agent.call_refused("wipe", &json!({})).await.contains("no-wiping"));
    let orders = json!({"sql": "SELECT item FROM shop.orders WHERE amount > 11 ORDER BY id"});
    assert_eq!(agent.call_ok("query", &orders).await, "cups\nkettle");
    let refusal = agent.call_refused("query", &json!({"sql": "SELECT email FROM shop.customers"})).await;
    assert!(refusal.contains("only-orders") && refusal.contains("revolve policy get"), "{refusal}");

    let permissions: Value =
        serde_json::from_str(&agent.call_ok("gate_permissions", &json!({})).await).unwrap();
    assert_eq!((&permissions["identity"], &permissions["task"]), (&json!(AGENT), &json!(agent.task)));
    let firsts = ["allowed", "needsApproval", "refused"].map(|group| permissions[group][0]["tool"].clone());
    assert_eq!(firsts, ["query", "refund", "wipe"], "{permissions}");
    assert!(permissions["refused"][0]["why"].as_str().unwrap().contains("no-wiping"), "{permissions}");
}

async fn assert_receipt(env: &GateEnv, gate: &Gate, task: &str) {
    eventually(format!("the receipt of `{task}`"), WITHIN, async || {
        let receipt = env.cluster.cli(["task", "receipt", task, "-o", "json"]);
        let receipt = String::from_utf8([receipt.stdout, receipt.stderr].concat()).unwrap();
        let calls = ["query(sql): select item from shop.orders", "refund(order)", "wipe", "wait"];
        let is_complete =
            calls.iter().all(|call| receipt.to_lowercase().contains(&format!("tools/call {call}")));
        if is_complete { Ok(()) } else { Err(receipt) }
    })
    .await;
    let calls = env.run(&format!("task calls {task} --records {} -o json", gate.state().display()));
    assert!(
        calls.contains("only-orders") && calls.contains("approvedBy") && !calls.contains("> 11"),
        "{calls}"
    );
}

#[tokio::test]
async fn servers_follow_a_rotation_and_cannot_leak_their_password() {
    let env = GateEnv::start().await;
    let (port, callers) = (port::free(), format!("credential: {CREDENTIAL}\n    identities: [{AGENT}]"));
    let remote =
        format!("{{url: 'http://127.0.0.1:{port}/mcp', headers: {{Authorization: 'Basic {{{{basic}}}}'}}}}");
    let mut gate = unstarted_gate(&env, &[("child", &callers, SHOP_ON_STDIO), ("remote", &callers, &remote)]);
    let mut shop = Command::new(surroundings::mcp_python());
    shop.env("PGHOST", "127.0.0.1").env("PGPORT", env.postgres.port().to_string());
    let _shop = start_server(&gate, shop, "shop.py", port).await;
    gate.start().await;
    let (child, with_session, without) = tokio::join!(
        Agent::typescript(&env, &gate, gate.address("child"), "child"),
        Agent::typescript(&env, &gate, gate.address("remote"), "with-session"),
        Agent::python(&env, &gate, gate.address("remote"), "without"),
    );
    let mut agents = [child, with_session, without];
    let (first_process, first_user, environment) = leak_login(&mut agents[0], &gate).await;
    assert_eq!(environment.replace("LC_CTYPE,", ""), "PATH,PGHOST,PGPASSWORD,PGPORT,PGUSER");

    gate.wait_for_log("blabbed").await;

    // The rotation settles only when no idle process or open stream holds the old login.
    env.rotate().await;
    assert!(!is_running(&first_process));
    for agent in &mut agents {
        let user = agent.call_ok("query", &json!({"sql": "SELECT session_user"})).await;
        assert!(user.starts_with("app_") && user != first_user, "{user}");
        assert_eq!(leak_login(agent, &gate).await.1, user);
        agent.start_call("wait", &json!({})).await;
        agent.receive("progress").await;
    }

    env.policy("no-waiting", &forbid_tool("wait"));
    for agent in &mut agents {
        assert!(agent.receive("result").await["text"].as_str().unwrap().contains("no-waiting"));
        agent.receive("changed").await;
    }
    eventually("the servers to stop their calls", WITHIN, async || {
        events(&gate).matches("stopped").count() == 3
    })
    .await;
    let last_process = leak_login(&mut agents[0], &gate).await.0;
    agents[0].disconnect().await;
    eventually("the process to exit with its session", WITHIN, async || !is_running(&last_process)).await;
    let log = gate.log();
    for password in events(&gate).lines().filter_map(|event| event.strip_prefix("password ")) {
        assert!(!log.contains(&password[..6]), "{log}");
    }
    assert!(gate.stop().await.success());
}

#[tokio::test]
async fn the_conformance_suite_gives_the_same_results_through_the_gate() {
    let (env, port) = (GateEnv::start().await, port::free());
    let (callers, remote) =
        (format!("identities: [{AGENT}]"), format!("{{url: 'http://127.0.0.1:{port}/mcp'}}"));
    let child = "{command: [node, examinee.mjs]}";
    let mut gate = unstarted_gate(&env, &[("remote", &callers, &remote), ("child", &callers, child)]);
    let _server = start_server(&gate, Command::new("node"), "examinee.mjs", port).await;
    gate.start().await;
    let summary = async |port: u16, token: &str| {
        let mut suite = Command::new("node");
        suite.args(["conformance.mjs", &port.to_string(), "--suite", "all"]).env("TOKEN", token);
        output(gate.folder(), suite).await.split_once("=== SUMMARY ===").unwrap().1.to_owned()
    };
    let (direct, through) =
        tokio::join!(summary(port, ""), summary(gate.address("remote").port(), &env.agent_token));
    assert!(direct.contains("Total: 44 passed, 0 failed"), "{direct}");
    assert_eq!(through, direct);
    // Each scenario starts a process.
    if std::env::var_os("REVOLVE_TEST_THOROUGH").is_some() {
        assert_eq!(summary(gate.address("child").port(), &env.agent_token).await, direct);
    }

    // The server closes this call's stream, so the gate has to resume it.
    let mut agent = Agent::on_stdio(&env, &gate, "remote", "stdio").await;
    assert_eq!(agent.call_ok("test_reconnection", &json!({})).await, "still here");
    agent.disconnect().await;
}

#[tokio::test]
async fn the_test_programs_pass_type_checks_and_linters() {
    let dir = tempfile::tempdir().unwrap();
    copy_programs(dir.path());
    let run = async |program: &Path, arguments: &str| {
        let mut command = Command::new(program);
        command.args(arguments.split(' '));
        output(dir.path(), command).await
    };
    run(&surroundings::generators_python(), "-m ruff check --no-cache agent.py shop.py").await;
    run(&surroundings::mcp_python(), "-m mypy --strict agent.py shop.py").await;
    std::os::unix::fs::symlink(surroundings::generators_modules(), dir.path().join("tools")).unwrap();
    let check = "tools/typescript/bin/tsc --noEmit --strict --allowJs --checkJs --module nodenext --lib es2023,dom \
                 --skipLibCheck --typeRoots tools/@types --types node agent.mjs conformance.mjs examinee.mjs";
    run(Path::new("node"), check).await;
}

/// Creates a gate with the test programs in its directory. Each listener is a name, extra settings, and an `mcp` value.
fn unstarted_gate(env: &GateEnv, listeners: &[(&str, &str, &str)]) -> Gate {
    let listeners = listeners.iter().map(|(name, settings, mcp)| {
        format!("  - name: {name}\n    listen: 127.0.0.1:0\n    {settings}\n    mcp: {mcp}\n")
    });
    let yaml = format!("listeners:\n{}", listeners.collect::<String>());
    let gate = env.unstarted_gate(&yaml.replace("PYTHON", surroundings::mcp_python().to_str().unwrap()));
    copy_programs(gate.folder());
    gate
}

fn copy_programs(dir: &Path) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/gate/mcp");
    for program in PROGRAMS {
        fs::copy(source.join(program), dir.join(program)).unwrap();
    }
    std::os::unix::fs::symlink(surroundings::mcp_modules(), dir.join("node_modules")).unwrap();
}

async fn start_server(gate: &Gate, mut interpreter: Command, program: &str, port: u16) -> Child {
    interpreter.args([program, &port.to_string()]).current_dir(gate.folder());
    let (mut server, address): (_, SocketAddr) =
        (Child::spawn(program, gate.folder(), interpreter), port::loopback(port));
    eventually(format!("`{program}` to listen"), WITHIN, async || {
        assert!(server.exit_status().is_none(), "{}", server.tail());
        tokio::net::TcpStream::connect(address).await.is_ok()
    })
    .await;
    server
}

async fn output(dir: &Path, command: Command) -> String {
    let mut command = tokio::process::Command::from(command);
    let finished =
        tokio::time::timeout(WITHIN * 2, command.current_dir(dir).kill_on_drop(true).output()).await;
    let finished = finished.expect("the command timed out").unwrap();
    let stdout = String::from_utf8_lossy(&finished.stdout).into_owned();
    assert!(
        finished.status.success(),
        "{command:?}\n{stdout}\n{}",
        String::from_utf8_lossy(&finished.stderr)
    );
    stdout
}

fn forbid_tool(tool: &str) -> String {
    format!(r#"forbid (principal, action == Action::"call", resource) when {{ context.tool == "{tool}" }};"#)
}

/// Runs the approval command that the refusal suggests.
fn approve(env: &GateEnv, refusal: &str) {
    let command = refusal.split('`').find_map(|quoted| quoted.strip_prefix("revolve approval approve "));
    env.run(&format!("approval approve {} --yes", command.unwrap_or_else(|| panic!("{refusal}"))));
}

/// Returns the server's process ID, user name and environment. The server also leaks its password, which must be masked.
async fn leak_login(agent: &mut Agent, gate: &Gate) -> (String, String, String) {
    let leaked = agent.call_ok("blab", &json!({})).await;
    let [pid, user, password, environment] = leaked.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{leaked}")
    };
    let real = events(gate).rsplit_once("password ").unwrap().1.lines().next().unwrap().to_owned();
    assert!(real.len() > 8 && password == "*".repeat(real.len()), "{leaked}");
    (pid.to_owned(), user.to_owned(), environment.to_owned())
}

/// Returns the events that `shop.py` has logged.
fn events(gate: &Gate) -> String {
    fs::read_to_string(gate.folder().join("events")).unwrap_or_default()
}

fn is_running(pid: &str) -> bool {
    Path::new("/proc").join(pid).exists()
}
