//! Agents that are written with the official SDKs use tools through the gate.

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
use super::scene::{AGENT, CREDENTIAL, Scene, WITHIN};

const PROGRAMS: [&str; 5] = ["agent.py", "shop.py", "agent.mjs", "conformance.mjs", "examinee.mjs"];

/// `shop.py` as a child with the listener's login.
const SHOP_ON_STDIO: &str = "
      command: [PYTHON, shop.py]
      env: {PGHOST: '{{host}}', PGPORT: '{{port}}', PGUSER: '{{username}}', PGPASSWORD: '{{password}}'}
      sql: {query: sql}";

const ONLY_ORDERS: &str = r#"forbid (principal, action == Action::"query", resource)
    unless { ["shop.orders"].containsAll(context.tables) };"#;
const ASK_FIRST: &str = r#"forbid (principal, action == Action::"call", resource)
    when { ["refund", "confirm"].contains(context.tool) } unless { context.approved };"#;

#[tokio::test]
async fn agents_read_one_table_are_refused_another_get_a_call_approved_and_are_cut_by_a_lock() {
    let scene = Scene::start().await;
    scene.policy("only-orders", ONLY_ORDERS);
    scene.policy("ask-first", ASK_FIRST);
    let mut gate = unstarted_gate(&scene, &[("shop", "lease: pg-main/readonly", SHOP_ON_STDIO)]);
    gate.start().await;
    let address = gate.address("shop");
    let (python, typescript, stdio) = tokio::join!(
        Agent::python(&scene, &gate, address, "python"),
        Agent::typescript(&scene, &gate, address, "typescript"),
        Agent::on_stdio(&scene, &gate, "shop", "stdio"),
    );
    let mut agents = [python, typescript, stdio];
    assert_eq!(agents[0].version, "2026-07-28");

    scene.policy("no-wiping", &forbid_tool("wipe"));
    for (order, agent) in agents.iter_mut().enumerate() {
        agent.heard("changed").await;
        keeps_to_the_rules(agent).await;
        let refund = json!({"order": order});
        approve(&scene, &agent.refused("refund", &refund).await);
        agent.refused("refund", &json!({"order": 99})).await;
        assert_eq!(agent.called("refund", &refund).await, format!("refunded {order}"));
        assert!(agent.refused("refund", &refund).await.contains("ask-first"));
    }
    // The server asks back, so the client sends this call twice.
    approve(&scene, &agents[0].refused("confirm", &json!({})).await);
    assert_eq!(agents[0].called("confirm", &json!({})).await, "confirmed");
    assert_eq!(events(&gate), "refund 0\nrefund 1\nrefund 2\n");

    let mut servers = Vec::new();
    for agent in &mut agents {
        servers.push(blab(agent, &gate).await.0);
        agent.begin("wait", &json!({"in_database": true})).await;
        agent.heard("progress").await;
    }
    scene.run(&format!("identity lock {AGENT} --reason misuse --yes"));
    let locked = Instant::now();
    for cut in join_all(agents.iter_mut().map(|agent| agent.heard("result"))).await {
        assert!(cut["isError"] == true && cut["text"].as_str().unwrap().contains("lock"), "{cut}");
    }
    println!("all three were cut {:?} after the lock", locked.elapsed());
    assert!(locked.elapsed() < Duration::from_secs(5));
    eventually("the servers to end", WITHIN, async || !servers.iter().any(|pid| runs(pid))).await;
    for agent in &agents {
        has_a_receipt(&scene, &gate, agent.task).await;
    }
}

async fn keeps_to_the_rules(agent: &mut Agent) {
    assert_eq!(
        agent.tools().await,
        json!(["query", "refund", "confirm", "wait", "blab", "gate_permissions"])
    );
    assert!(agent.refused("wipe", &json!({})).await.contains("no-wiping"));
    let orders = json!({"sql": "SELECT item FROM shop.orders WHERE amount > 11 ORDER BY id"});
    assert_eq!(agent.called("query", &orders).await, "cups\nkettle");
    let refusal = agent.refused("query", &json!({"sql": "SELECT email FROM shop.customers"})).await;
    assert!(refusal.contains("only-orders") && refusal.contains("revolve policy get"), "{refusal}");

    let told: Value = serde_json::from_str(&agent.called("gate_permissions", &json!({})).await).unwrap();
    assert_eq!((&told["identity"], &told["task"]), (&json!(AGENT), &json!(agent.task)));
    let firsts = ["allowed", "needsApproval", "refused"].map(|group| told[group][0]["tool"].clone());
    assert_eq!(firsts, ["query", "refund", "wipe"], "{told}");
    assert!(told["refused"][0]["why"].as_str().unwrap().contains("no-wiping"), "{told}");
}

async fn has_a_receipt(scene: &Scene, gate: &Gate, task: &str) {
    eventually(format!("the receipt of `{task}`"), WITHIN, async || {
        let receipt = scene.cluster.cli(["task", "receipt", task, "-o", "json"]);
        let receipt = String::from_utf8([receipt.stdout, receipt.stderr].concat()).unwrap();
        let calls = ["query(sql): select item from shop.orders", "refund(order)", "wipe", "wait"];
        let is_whole =
            calls.iter().all(|call| receipt.to_lowercase().contains(&format!("tools/call {call}")));
        if is_whole { Ok(()) } else { Err(receipt) }
    })
    .await;
    let calls = scene.run(&format!("task calls {task} --records {} -o json", gate.state().display()));
    assert!(
        calls.contains("only-orders") && calls.contains("approvedBy") && !calls.contains("> 11"),
        "{calls}"
    );
}

#[tokio::test]
async fn servers_follow_a_rotation_between_calls_and_cannot_tell_their_login() {
    let scene = Scene::start().await;
    let (port, callers) = (port::free(), format!("credential: {CREDENTIAL}\n    identities: [{AGENT}]"));
    let remote =
        format!("{{url: 'http://127.0.0.1:{port}/mcp', headers: {{Authorization: 'Basic {{{{basic}}}}'}}}}");
    let mut gate =
        unstarted_gate(&scene, &[("child", &callers, SHOP_ON_STDIO), ("remote", &callers, &remote)]);
    let mut shop = Command::new(surroundings::mcp_python());
    shop.env("PGHOST", "127.0.0.1").env("PGPORT", scene.postgres.port().to_string());
    let _shop = listening(&gate, shop, "shop.py", port).await;
    gate.start().await;
    let (child, with_session, without) = tokio::join!(
        Agent::typescript(&scene, &gate, gate.address("child"), "child"),
        Agent::typescript(&scene, &gate, gate.address("remote"), "with-session"),
        Agent::python(&scene, &gate, gate.address("remote"), "without"),
    );
    let mut agents = [child, with_session, without];
    let (first_process, first_user, environment) = blab(&mut agents[0], &gate).await;
    assert_eq!(environment.replace("LC_CTYPE,", ""), "PATH,PGHOST,PGPASSWORD,PGPORT,PGUSER");

    gate.logged("blabbed").await;

    // It settles only when no idle process or open stream holds the old login.
    scene.rotate().await;
    assert!(!runs(&first_process));
    for agent in &mut agents {
        let user = agent.called("query", &json!({"sql": "SELECT session_user"})).await;
        assert!(user.starts_with("app_") && user != first_user, "{user}");
        assert_eq!(blab(agent, &gate).await.1, user);
        agent.begin("wait", &json!({})).await;
        agent.heard("progress").await;
    }

    scene.policy("no-waiting", &forbid_tool("wait"));
    for agent in &mut agents {
        assert!(agent.heard("result").await["text"].as_str().unwrap().contains("no-waiting"));
        agent.heard("changed").await;
    }
    eventually("the servers to hear of it", WITHIN, async || events(&gate).matches("stopped").count() == 3)
        .await;
    let last_process = blab(&mut agents[0], &gate).await.0;
    agents[0].leave().await;
    eventually("the process to end with its session", WITHIN, async || !runs(&last_process)).await;
    let log = gate.log();
    for password in events(&gate).lines().filter_map(|event| event.strip_prefix("password ")) {
        assert!(!log.contains(&password[..6]), "{log}");
    }
    assert!(gate.stop().await.success());
}

#[tokio::test]
async fn the_conformance_suite_passes_through_the_gate_as_it_does_without() {
    let (scene, port) = (Scene::start().await, port::free());
    let (callers, remote) =
        (format!("identities: [{AGENT}]"), format!("{{url: 'http://127.0.0.1:{port}/mcp'}}"));
    let child = "{command: [node, examinee.mjs]}";
    let mut gate = unstarted_gate(&scene, &[("remote", &callers, &remote), ("child", &callers, child)]);
    let _examinee = listening(&gate, Command::new("node"), "examinee.mjs", port).await;
    gate.start().await;
    let summary = async |port: u16, token: &str| {
        let mut suite = Command::new("node");
        suite.args(["conformance.mjs", &port.to_string(), "--suite", "all"]).env("TOKEN", token);
        output(gate.folder(), suite).await.split_once("=== SUMMARY ===").unwrap().1.to_owned()
    };
    let (direct, through) =
        tokio::join!(summary(port, ""), summary(gate.address("remote").port(), &scene.agent_token));
    assert!(direct.contains("Total: 44 passed, 0 failed"), "{direct}");
    assert_eq!(through, direct);
    // Each scenario starts a process.
    if std::env::var_os("REVOLVE_TEST_THOROUGH").is_some() {
        assert_eq!(summary(gate.address("child").port(), &scene.agent_token).await, direct);
    }

    // The server closes the stream of this call, and the gate has to ask for the rest.
    let mut agent = Agent::on_stdio(&scene, &gate, "remote", "stdio").await;
    assert_eq!(agent.called("test_reconnection", &json!({})).await, "still here");
    agent.leave().await;
}

#[tokio::test]
async fn the_programs_of_these_stories_are_typed_and_linted() {
    let folder = tempfile::tempdir().unwrap();
    copy_programs(folder.path());
    let run = async |program: &Path, arguments: &str| {
        let mut command = Command::new(program);
        command.args(arguments.split(' '));
        output(folder.path(), command).await
    };
    run(&surroundings::generators_python(), "-m ruff check --no-cache agent.py shop.py").await;
    run(&surroundings::mcp_python(), "-m mypy --strict agent.py shop.py").await;
    std::os::unix::fs::symlink(surroundings::generators_modules(), folder.path().join("tools")).unwrap();
    let check = "tools/typescript/bin/tsc --noEmit --strict --allowJs --checkJs --module nodenext --lib es2023,dom \
                 --skipLibCheck --typeRoots tools/@types --types node agent.mjs conformance.mjs examinee.mjs";
    run(Path::new("node"), check).await;
}

/// With the programs in its folder. Each listener is its name, its further settings, and its `mcp`.
fn unstarted_gate(scene: &Scene, listeners: &[(&str, &str, &str)]) -> Gate {
    let listeners = listeners.iter().map(|(name, more, mcp)| {
        format!("  - name: {name}\n    listen: 127.0.0.1:0\n    {more}\n    mcp: {mcp}\n")
    });
    let yaml = format!("listeners:\n{}", listeners.collect::<String>());
    let gate = scene.unstarted_gate(&yaml.replace("PYTHON", surroundings::mcp_python().to_str().unwrap()));
    copy_programs(gate.folder());
    gate
}

fn copy_programs(folder: &Path) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/gate/mcp");
    for program in PROGRAMS {
        fs::copy(source.join(program), folder.join(program)).unwrap();
    }
    std::os::unix::fs::symlink(surroundings::mcp_modules(), folder.join("node_modules")).unwrap();
}

async fn listening(gate: &Gate, mut interpreter: Command, program: &str, port: u16) -> Child {
    interpreter.args([program, &port.to_string()]).current_dir(gate.folder());
    let (mut server, address): (_, SocketAddr) =
        (Child::spawn(program, gate.folder(), interpreter), port::loopback(port));
    eventually(format!("`{program}` to listen"), WITHIN, async || {
        assert!(server.ended().is_none(), "{}", server.tail());
        tokio::net::TcpStream::connect(address).await.is_ok()
    })
    .await;
    server
}

async fn output(folder: &Path, command: Command) -> String {
    let mut command = tokio::process::Command::from(command);
    let ended =
        tokio::time::timeout(WITHIN * 2, command.current_dir(folder).kill_on_drop(true).output()).await;
    let ended = ended.expect("it ends in time").unwrap();
    let said = String::from_utf8_lossy(&ended.stdout).into_owned();
    assert!(ended.status.success(), "{command:?}\n{said}\n{}", String::from_utf8_lossy(&ended.stderr));
    said
}

fn forbid_tool(tool: &str) -> String {
    format!(r#"forbid (principal, action == Action::"call", resource) when {{ context.tool == "{tool}" }};"#)
}

/// Does what the refusal says.
fn approve(scene: &Scene, refusal: &str) {
    let command = refusal.split('`').find_map(|quoted| quoted.strip_prefix("revolve approval approve "));
    scene.run(&format!("approval approve {} --yes", command.unwrap_or_else(|| panic!("{refusal}"))));
}

/// The server's process id, user name and environment. It tells its password too, which must not arrive.
async fn blab(agent: &mut Agent, gate: &Gate) -> (String, String, String) {
    let told = agent.called("blab", &json!({})).await;
    let [pid, user, password, environment] = told.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{told}")
    };
    let real = events(gate).rsplit_once("password ").unwrap().1.lines().next().unwrap().to_owned();
    assert!(real.len() > 8 && password == "*".repeat(real.len()), "{told}");
    (pid.to_owned(), user.to_owned(), environment.to_owned())
}

/// What has reached `shop.py`.
fn events(gate: &Gate) -> String {
    fs::read_to_string(gate.folder().join("events")).unwrap_or_default()
}

fn runs(pid: &str) -> bool {
    Path::new("/proc").join(pid).exists()
}
