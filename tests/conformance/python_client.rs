//! A third-party client in a Python process. Each line of its input is a request in JSON, and each line of its output
//! has either a `result` or an `error`.

use std::{path::Path, process::Stdio};

use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
};

pub struct PythonClient {
    process: Child,
    responses: Lines<BufReader<ChildStdout>>,
}

impl PythonClient {
    /// Starts `script`, which reads `settings` from the variable `CLIENT_SETTINGS`.
    pub fn start(python: &Path, script: &str, settings: &Value) -> Self {
        let mut command = Command::new(python);
        command.args(["-I", "-u", "-c", script]).env("CLIENT_SETTINGS", settings.to_string());
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let responses = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { process, responses }
    }

    pub async fn request(&mut self, request: Value) -> Result<Value, String> {
        self.process.stdin.as_mut().unwrap().write_all(format!("{request}\n").as_bytes()).await.unwrap();
        let line = self.responses.next_line().await.unwrap().expect("the client keeps running");
        let response: Value = serde_json::from_str(&line).unwrap();
        response.get("result").cloned().ok_or(line)
    }
}
