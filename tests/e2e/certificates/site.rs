//! The credential `shop` for `shop.test`, its agents and its clients.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use harness::{
    Child, eventually, port,
    stage::{SingleNode, WITHIN},
};
use rustls::{ClientConnection, StreamOwned, client::Resumption};
use serde_json::{Value, json};

/// Each poll starts a process, which would otherwise take the processor from the servers.
const COMMAND_INTERVAL: Duration = Duration::from_millis(400);

/// Declares a target, a credential and a schedule. `credential` has additional fields.
pub fn declaration(name: &str, target: &str, credential: &str) -> String {
    let identity =
        "owner: web, purpose: serves the shop, workload: nginx, environment: test, reviewBy: 2099-12-31";
    let policy = "overlapMax: 2s, overlapQuiet: 1s";
    [
        SingleNode::apply("Identity", name, identity),
        SingleNode::apply("Target", name, target),
        SingleNode::apply("Credential", name, &format!("identity: {name}, target: {name}, {credential}")),
        SingleNode::apply(
            "Schedule",
            name,
            &format!("credential: {name}, timing: {{every: 365d}}, policy: {{{policy}}}"),
        ),
    ]
    .join("\n")
}

/// Starts a rotation, and returns its id.
pub fn trigger(node: &SingleNode) -> String {
    node.run("revolve schedule trigger shop -o json | jq -ej '.rotation // .id'")
}

pub async fn rotate(node: &SingleNode) {
    wait_for_rotation(node, &trigger(node), "stage", "settled").await;
}

/// Waits until a field of the rotation contains `text`.
pub async fn wait_for_rotation(node: &SingleNode, id: &str, field: &str, text: &str) {
    eventually(format!("`{text}` in `{field}` of {id}"), WITHIN, async || {
        tokio::time::sleep(COMMAND_INTERVAL).await;
        let output = node.try_run(&format!("revolve rotation get {id} -o json"))?;
        let rotation: Value = serde_json::from_str(&output).unwrap();
        rotation[field].to_string().contains(text).then_some(()).ok_or(output)
    })
    .await;
}

/// Waits until a command prints `text`, whatever its exit code.
pub async fn wait_for_output(node: &SingleNode, command: &str, text: &str) {
    eventually(format!("`{text}` from `{command}`"), WITHIN, async || {
        tokio::time::sleep(COMMAND_INTERVAL).await;
        let (Ok(output) | Err(output)) = node.try_run(command);
        output.contains(text).then_some(()).ok_or(output)
    })
    .await;
}

/// Saves the current certificate and its key as `NAME.pem`, and returns the serial number.
pub fn save_current(node: &SingleNode, name: &str) -> String {
    node.run(&format!(
        "revolve secret get shop -o json | jq -r '.. | objects | .certificate, .private_key | values' >{name}.pem"
    ));
    parse_serial(&node.run(&format!("openssl x509 -in {name}.pem -noout -serial")))
}

pub fn served_serial(node: &SingleNode, port: u16) -> String {
    parse_serial(
        &node.run(&format!("openssl s_client -connect 127.0.0.1:{port} 2>&1 | openssl x509 -noout -serial")),
    )
}

fn parse_serial(output: &str) -> String {
    output.trim().strip_prefix("serial=").unwrap().to_lowercase()
}

/// Starts an agent that writes `NAME.pem` and reloads that nginx. While `NAME.stuck` exists, the reload silently does nothing.
pub async fn start_agent(node: &SingleNode, name: &str) -> Child {
    node.run(&format!("revolve consumer register {name} --owner web --credential shop"));
    node.run(&format!("revolve token issue {name} --role consumer --consumer {name} --out {name}.token"));
    let path = node.path(name).display().to_string();
    let configuration = json!({
        "cluster": { "tokenFile": format!("{name}.token") },
        "state": format!("{name}.state"),
        "credentials": [{
            "name": "shop",
            "files": [{ "path": format!("{path}.pem"), "format": "template", "template": "{{certificate}}{{private_key}}" }],
            "exec": ["sh", "-c", "test -e $0.stuck || test ! -e $0.pid || kill -HUP $(cat $0.pid)", path],
            "grace": "500ms",
        }],
    });
    fs::write(node.path(&format!("{name}.yaml")), configuration.to_string()).unwrap();
    let agent = node.spawn(
        &format!("{name}-agent"),
        &format!("env -u REVOLVE_TOKEN_FILE revolve agent --config {name}.yaml"),
    );
    node.run_until_success(&format!("test -s {name}.pem")).await;
    agent
}

/// Requests without retries, each with a full handshake that verifies the name and the chain against `root.pem`.
pub struct Traffic {
    running: mpsc::Sender<()>,
    thread: JoinHandle<u32>,
}

impl Traffic {
    pub fn start(node: &SingleNode, port: u16) -> Self {
        let mut config = provider_sdk::tls::client_config(Some(&node.path("root.pem"))).unwrap();
        config.resumption = Resumption::disabled();
        let (config, (running, stopped)) = (Arc::new(config), mpsc::channel());
        let thread = thread::spawn(move || {
            let mut count = 0;
            while stopped.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
                let socket = TcpStream::connect(port::loopback(port)).unwrap();
                socket.set_read_timeout(Some(WITHIN)).unwrap();
                let connection = ClientConnection::new(Arc::clone(&config), "shop.test".try_into().unwrap());
                let (mut stream, mut status) = (StreamOwned::new(connection.unwrap(), socket), [0; 12]);
                stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
                stream.read_exact(&mut status).unwrap();
                assert_eq!(&status, b"HTTP/1.1 200");
                count += 1;
            }
            count
        });
        Self { running, thread }
    }

    pub fn assert_no_failure(self) {
        drop(self.running);
        assert!(self.thread.join().expect("no request should fail") > 0);
    }
}
