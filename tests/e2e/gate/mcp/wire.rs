//! Messages that no SDK sends, and the gate's limits.

use std::net::SocketAddr;

use harness::{eventually, gate::Gate};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::{AGENT, CREDENTIAL, GateEnv, SHOP_ON_STDIO, WITHIN, events, forbid_tool, unstarted_gate};

const NO_LEDGER: &str = r#"forbid (principal, action == Action::"call", resource)
    when { context.tool == "shop://books/ledger" || context.method like "*vendor/*" };"#;

/// A server that returns the parameters of each request as its result, byte for byte. It turns `"BAD"` into invalid JSON.
const MIRROR: &str = r#"{command: [sed, -un, 's/"BAD"/NaN/; s/,"method":"[^"]*","params":/,"result":/p']}"#;

#[derive(Clone)]
struct Caller {
    listener: SocketAddr,
    token: String,
    task: &'static str,
    session: String,
}

#[tokio::test]
async fn every_message_is_authorized_and_sessions_belong_to_their_caller() {
    let env = GateEnv::start().await;
    env.policy("no-wiping", &forbid_tool("wipe"));
    env.policy("no-ledger", NO_LEDGER);
    let one_process = format!("{SHOP_ON_STDIO}\n      maxProcesses: 1");
    let few_bytes = "lease: pg-main/readonly\n    limits: {bytes: 2KiB}";
    let mut gate = unstarted_gate(&env, &[("shop", few_bytes, &one_process)]);
    gate.start().await;
    let mut caller = Caller::new(&env, &gate, "shop", "mine");
    assert!(caller.initialize().await.contains("listChanged"));

    let wipe = r#""method":"tools/call","params":{"name":"wipe"}"#;
    for (fields, expected) in [
        (r#""id":1,"method":"tools/call","params":{"name":"refund","name":"wipe"}"#, "no-wiping"),
        (r#""id":1,"method":"tools/call","params":{"name":"refund","Name":"wipe"}"#, "only in case"),
        (wipe, "a request has no `id`"),
        (&format!(r#""id":null,{wipe}"#), " 400 "),
        (r#""id":7,"result":{}"#, "matches no open request"),
        (r#""id":1,"method":"tools/call","params":{"name":"query"}"#, "a string of SQL"),
        (
            r#""id":1,"method":"tools/call","params":{"name":"blab","arguments":{"sql":"CALL a()"}}"#,
            "cannot tell",
        ),
        (r#""id":1,"method":"resources/read","params":{"uri":"shop://books/menu"}"#, "the menu"),
        (r#""id":1,"method":"resources/read","params":{"uri":"shop://books/ledger"}"#, "no-ledger"),
        (r#""id":1,"method":"resources/read","params":{"uri":"shop://books/%6cedger"}"#, "needs none"),
        (r#""id":1,"method":"resources/subscribe","params":{"uri":"shop://books/ledger"}"#, "no-ledger"),
        (
            r#""id":1,"method":"completion/complete","params":{"ref":{"uri":"shop://books/ledger"}}"#,
            "no-ledger",
        ),
        (r#""id":1,"method":"vendor/export""#, "no-ledger"),
        (r#""method":"notifications/vendor/export""#, "no-ledger"),
    ] {
        let response = caller.post(&format!(r#"{{"jsonrpc":"2.0",{fields}}}"#)).await;
        assert!(response.contains(expected), "{fields}\n{response}");
    }
    assert!(
        caller
            .post(&format!(r#"[{{"jsonrpc":"2.0","id":1,{wipe}}}]"#))
            .await
            .contains("batches are not supported")
    );
    assert!(caller.post(&" ".repeat((4 << 20) + 1)).await.contains(" 413 "));
    let large_query = json!({"name": "query", "arguments": {"sql": "SELECT repeat('secret', 500)"}});
    let response = caller.request("tools/call", &large_query).await;
    assert!(response.contains("bytes") && !response.contains("secretsecret"), "{response}");

    let mut other = Caller { task: "theirs", ..caller.clone() };
    assert!(other.request("ping", &json!({})).await.contains(" 404 "));
    // The lease of the refused request ends at once.
    timeout(WITHIN / 4, env.wait_for_open_leases(1)).await.unwrap();
    other.session.clear();
    assert!(other.initialize().await.contains("maxProcesses"));

    let cancel = async {
        let cancellation =
            json!({"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": 1}});
        eventually("the server to stop", WITHIN, async || {
            // A call that is cancelled before the server has it leaves no trace there.
            if events(&gate) == "waiting\n" {
                caller.post(&cancellation.to_string()).await;
            }
            events(&gate) == "waiting\nstopped waiting\n"
        })
        .await;
    };
    let wait = json!({"name": "wait"});
    let (response, ()) = tokio::join!(caller.request("tools/call", &wait), cancel);
    assert!(!response.contains("data:"), "{response}");
}

#[tokio::test]
async fn a_failing_server_is_reported_and_killed_with_its_children() {
    let env = GateEnv::start().await;
    let callers = format!("identities: [{AGENT}]");
    let with_login = format!("credential: {CREDENTIAL}\n    {callers}");
    let hangs = r#"{timeout: 2s, command: [sh, -c, "trap '' TERM; sleep 300 & echo $! > events; wait"]}"#;
    let floods = r#"{command: [sh, -c, "head -c 17000000 /dev/zero"]}"#;
    let listeners = [
        ("hangs", &*callers, hangs),
        ("floods", &callers, floods),
        ("ends", &callers, "{command: [head, -c0]}"),
        ("misspelt", &with_login, "{command: [head], env: {KEY: '{{pasword}}'}}"),
        ("misnamed", &with_login, "{command: [node, examinee.mjs], sql: {qurey: sql}}"),
    ];
    let mut gate = unstarted_gate(&env, &listeners);
    gate.start().await;
    for (listener, expected) in [
        ("hangs", "within 2 s"),
        ("floods", "more than 16 MiB"),
        ("ends", r#""code":503"#),
        ("misspelt", "`mcp.env`: `KEY`"),
    ] {
        let mut caller = Caller::new(&env, &gate, listener, "try");
        let response = caller.initialize().await;
        assert!(response.contains(expected) && caller.session.is_empty(), "{response}");
    }
    gate.wait_for_log("no field `pasword`").await;
    let mut caller = Caller::new(&env, &gate, "misnamed", "try");
    caller.initialize().await;
    caller.request("tools/list", &json!({})).await;
    let response = caller.request("tools/call", &json!({"name": "test_simple_text"})).await;
    assert!(response.contains("`mcp.sql` names the tool `qurey`"), "{response}");
    gate.wait_for_log("`qurey`").await;

    let status = format!("/proc/{}/status", events(&gate).trim().parse::<u32>().unwrap());
    let is_running = || std::fs::read_to_string(&status).is_ok_and(|status| !status.contains("zombie"));
    eventually("the server's child process to exit", WITHIN, async || !is_running()).await;
}

#[tokio::test]
async fn a_new_process_resumes_the_session_and_a_revocation_aborts_calls() {
    let env = GateEnv::start().await;
    let callers = format!("credential: {CREDENTIAL}\n    identities: [{AGENT}]");
    let logging_server =
        r#"{command: [sh, -c, "tee -a events | node examinee.mjs"], env: {KEY: "{{password}}"}}"#;
    let mut gate = unstarted_gate(&env, &[("tools", &callers, logging_server)]);
    gate.start().await;
    let mut caller = Caller::new(&env, &gate, "tools", "try");
    caller.initialize().await;
    caller.request("resources/subscribe", &json!({"uri": "test://watched"})).await;
    let wait_for_input = async |text: &str, times: usize| {
        eventually(format!("the server to receive `{text}`"), WITHIN, async || {
            events(&gate).matches(text).count() == times
        })
        .await;
    };
    env.rotate().await;
    wait_for_input("test://watched", 2).await;

    // The server waits for a sample, which never comes.
    let call = json!({"name": "test_sampling", "ofTomorrow": {"kept": true}});
    let revoke = async {
        wait_for_input(r#""ofTomorrow":{"kept":true}"#, 1).await;
        env.run(&format!(
            "revocation create credential {CREDENTIAL} --reason-code key-compromise --reason drill --yes"
        ));
    };
    let (response, ()) = tokio::join!(caller.request("tools/call", &call), revoke);
    assert!(response.contains("was cut") && response.contains("revoked"), "{response}");
    wait_for_input("test://watched", 3).await;
    assert!(caller.request("tools/call", &json!({"name": "test_simple_text"})).await.contains("some words"));
}

#[tokio::test]
async fn messages_pass_unchanged_and_tasks_and_sessions_stay_with_their_caller() {
    let env = GateEnv::start().await;
    let only_research =
        r#"forbid (principal, action == Action::"call", resource) unless { context.tool == "research" };"#;
    env.policy("tools", only_research);
    let mut gate = unstarted_gate(&env, &[("mirror", &format!("identities: [{AGENT}]"), MIRROR)]);
    gate.start().await;
    let mut caller = Caller::new(&env, &gate, "mirror", "");
    caller.initialize().await;

    let many = vec!["0"; 10_001].join(",");
    let arguments = format!(r#"{{"id":25000000000000000001,"ID":"\u00e9\ud83d","n":[1.10,1e999,{many}]}}"#);
    let params = format!(r#"{{"name":"research","arguments":{arguments},"task":{{"taskId":"7"}}}}"#);
    let call = format!(r#"{{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{params}}}"#);
    assert!(caller.post(&call).await.contains(&format!(r#""result":{params}}}"#)));
    let unreadable = caller.request("tools/call", &json!({"name": "research", "n": "BAD"})).await;
    assert!(unreadable.contains("cannot read"), "{unreadable}");
    gate.wait_for_log("not passed on").await;

    let file = env.file("newer.token");
    env.run(&format!("token issue newer --role workload --identity {AGENT} --out {}", file.display()));
    std::fs::read_to_string(file).unwrap().trim().clone_into(&mut caller.token);
    let result = async |id: &str| caller.request("tasks/result", &json!({"taskId": id})).await;
    assert!(result("7").await.contains(r#""result":{"taskId":"7"}"#));
    assert!(result("8").await.contains("policy `tools`"));
    let named = Caller { task: "another", ..caller.clone() };
    assert!(named.request("ping", &json!({})).await.contains(" 404 "));

    env.policy("tools", &only_research.replace("context.tool", r#"context.arguments.getTag("id")"#));
    eventually("the new policy to apply", WITHIN, async || result("7").await.contains("only in case")).await;
    assert!(caller.post(&call).await.contains("only in case"));
}

impl Caller {
    fn new(env: &GateEnv, gate: &Gate, listener: &str, task: &'static str) -> Self {
        Self {
            listener: gate.address(listener),
            token: env.agent_token.clone(),
            task,
            session: String::new(),
        }
    }

    async fn initialize(&mut self) -> String {
        let client = json!({"name": "wire", "version": "1"});
        let params = json!({"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client});
        let response = self.request("initialize", &params).await;
        if let Some(id) = response.lines().find_map(|line| line.strip_prefix("mcp-session-id: ")) {
            self.session = format!("Mcp-Session-Id: {id}\r\n");
            self.post(r#"{"jsonrpc":"2.0","method":"notifications/initialized"}"#).await;
        }
        response
    }

    async fn request(&self, method: &str, params: &Value) -> String {
        self.post(&json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).to_string()).await
    }

    /// Returns the raw HTTP response, including its headers.
    async fn post(&self, body: &str) -> String {
        let Self { listener, token, task, session } = self;
        let request = format!(
            "POST /mcp HTTP/1.0\r\nHost: {listener}\r\nAuthorization: Bearer {token}\r\nRevolve-Task: {task}\r\n{session}\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let (mut stream, mut response) = (TcpStream::connect(listener).await.unwrap(), String::new());
        stream.write_all(request.as_bytes()).await.unwrap();
        timeout(WITHIN, stream.read_to_string(&mut response)).await.unwrap().unwrap();
        response
    }
}
