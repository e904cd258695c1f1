//! Drives `agent.py` and `agent.mjs`.

use std::{
    fs::{self, File},
    net::SocketAddr,
    path::PathBuf,
    process::Stdio,
};

use harness::{gate::Gate, surroundings};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

use super::{GateEnv, WITHIN};

pub struct Agent {
    pub task: &'static str,
    pub version: Value,
    process: Child,
    log: PathBuf,
    output: Lines<BufReader<ChildStdout>>,
    /// Messages that the agent has printed and the test has not consumed yet.
    pending: Vec<Value>,
}

impl Agent {
    pub async fn python(env: &GateEnv, gate: &Gate, listener: SocketAddr, task: &'static str) -> Self {
        let mut command = Command::new(surroundings::mcp_python());
        command.args(["agent.py", &format!("http://{listener}/mcp"), task]);
        Self::start(command, env, gate, task).await
    }

    pub async fn typescript(env: &GateEnv, gate: &Gate, listener: SocketAddr, task: &'static str) -> Self {
        let mut command = Command::new("node");
        command.args(["agent.mjs", &format!("http://{listener}/mcp"), task]);
        Self::start(command, env, gate, task).await
    }

    /// Starts an agent that spawns its own gate, with the configuration of `gate`.
    pub async fn on_stdio(env: &GateEnv, gate: &Gate, listener: &str, task: &'static str) -> Self {
        let (mut command, own) = (Command::new("node"), gate.command());
        command.arg("agent.mjs").arg(own.get_program()).args(own.get_args());
        command.args(["--stdio", listener, "--task", task, "--proof"]).arg(env.file("agent.token"));
        Self::start(command, env, gate, task).await
    }

    pub async fn tools(&mut self) -> Value {
        self.send(&json!([])).await;
        self.receive("tools").await
    }

    pub async fn start_call(&mut self, tool: &str, arguments: &Value) {
        self.send(&json!([tool, arguments])).await;
    }

    /// Calls a tool, asserts that it succeeds, and returns the text.
    pub async fn call_ok(&mut self, tool: &str, arguments: &Value) -> String {
        self.call(tool, arguments, false).await
    }

    /// Calls a tool, asserts that it fails, and returns the text.
    pub async fn call_refused(&mut self, tool: &str, arguments: &Value) -> String {
        self.call(tool, arguments, true).await
    }

    /// Waits for the first unconsumed message that has `key`, and returns that value.
    pub async fn receive(&mut self, key: &str) -> Value {
        loop {
            if let Some(index) = self.pending.iter().position(|message| message.get(key).is_some()) {
                return self.pending.remove(index)[key].take();
            }
            let Ok(Ok(Some(line))) = timeout(WITHIN, self.output.next_line()).await else {
                let log = fs::read_to_string(&self.log).unwrap();
                panic!("`{}` did not print `{key}`, only {:?}\n{log}", self.task, self.pending);
            };
            self.pending.push(serde_json::from_str(&line).unwrap());
        }
    }

    pub async fn disconnect(&mut self) {
        // `wait` closes the agent's standard input.
        assert!(timeout(WITHIN, self.process.wait()).await.unwrap().unwrap().success());
    }

    async fn start(mut command: Command, env: &GateEnv, gate: &Gate, task: &'static str) -> Self {
        command.current_dir(gate.folder()).env("TOKEN", &env.agent_token).kill_on_drop(true);
        let log = gate.folder().join(format!("{task}.stderr"));
        command.stderr(File::create(&log).unwrap());
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut agent = Self { task, version: Value::Null, process, log, output, pending: Vec::new() };
        agent.version = agent.receive("version").await;
        agent
    }

    async fn call(&mut self, tool: &str, arguments: &Value, is_error: bool) -> String {
        self.start_call(tool, arguments).await;
        let result = self.receive("result").await;
        assert_eq!(result["isError"], is_error, "`{}` calls `{tool}`: {result}", self.task);
        result["text"].as_str().unwrap().to_owned()
    }

    async fn send(&mut self, line: &Value) {
        self.process.stdin.as_mut().unwrap().write_all(format!("{line}\n").as_bytes()).await.unwrap();
    }
}
