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

use super::{Scene, WITHIN};

pub struct Agent {
    pub task: &'static str,
    pub version: Value,
    process: Child,
    log: PathBuf,
    output: Lines<BufReader<ChildStdout>>,
    /// What it has said that nobody has asked for yet.
    unheard: Vec<Value>,
}

impl Agent {
    pub async fn python(scene: &Scene, gate: &Gate, listener: SocketAddr, task: &'static str) -> Self {
        let mut command = Command::new(surroundings::mcp_python());
        command.args(["agent.py", &format!("http://{listener}/mcp"), task]);
        Self::start(command, scene, gate, task).await
    }

    pub async fn typescript(scene: &Scene, gate: &Gate, listener: SocketAddr, task: &'static str) -> Self {
        let mut command = Command::new("node");
        command.args(["agent.mjs", &format!("http://{listener}/mcp"), task]);
        Self::start(command, scene, gate, task).await
    }

    /// It starts a gate of its own, with the configuration of `gate`.
    pub async fn on_stdio(scene: &Scene, gate: &Gate, listener: &str, task: &'static str) -> Self {
        let (mut command, own) = (Command::new("node"), gate.command());
        command.arg("agent.mjs").arg(own.get_program()).args(own.get_args());
        command.args(["--stdio", listener, "--task", task, "--proof"]).arg(scene.file("agent.token"));
        Self::start(command, scene, gate, task).await
    }

    pub async fn tools(&mut self) -> Value {
        self.say(&json!([])).await;
        self.heard("tools").await
    }

    pub async fn begin(&mut self, tool: &str, arguments: &Value) {
        self.say(&json!([tool, arguments])).await;
    }

    /// The text of a call that succeeds.
    pub async fn called(&mut self, tool: &str, arguments: &Value) -> String {
        self.call(tool, arguments, false).await
    }

    /// The text of a call that fails.
    pub async fn refused(&mut self, tool: &str, arguments: &Value) -> String {
        self.call(tool, arguments, true).await
    }

    /// The first thing that it says, or has said, under `key`.
    pub async fn heard(&mut self, key: &str) -> Value {
        loop {
            if let Some(index) = self.unheard.iter().position(|said| said.get(key).is_some()) {
                return self.unheard.remove(index)[key].take();
            }
            let Ok(Ok(Some(line))) = timeout(WITHIN, self.output.next_line()).await else {
                let log = fs::read_to_string(&self.log).unwrap();
                panic!("`{}` has not said `{key}`, but {:?}\n{log}", self.task, self.unheard);
            };
            self.unheard.push(serde_json::from_str(&line).unwrap());
        }
    }

    pub async fn leave(&mut self) {
        // `wait` closes its input.
        assert!(timeout(WITHIN, self.process.wait()).await.unwrap().unwrap().success());
    }

    async fn start(mut command: Command, scene: &Scene, gate: &Gate, task: &'static str) -> Self {
        command.current_dir(gate.folder()).env("TOKEN", &scene.agent_token).kill_on_drop(true);
        let log = gate.folder().join(format!("{task}.stderr"));
        command.stderr(File::create(&log).unwrap());
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut agent = Self { task, version: Value::Null, process, log, output, unheard: Vec::new() };
        agent.version = agent.heard("version").await;
        agent
    }

    async fn call(&mut self, tool: &str, arguments: &Value, is_error: bool) -> String {
        self.begin(tool, arguments).await;
        let result = self.heard("result").await;
        assert_eq!(result["isError"], is_error, "`{}` calls `{tool}`: {result}", self.task);
        result["text"].as_str().unwrap().to_owned()
    }

    async fn say(&mut self, line: &Value) {
        self.process.stdin.as_mut().unwrap().write_all(format!("{line}\n").as_bytes()).await.unwrap();
    }
}
