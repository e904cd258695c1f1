//! A real OpenBao server on a loopback port, and its CLI as a client independent of ours.

use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::process::Child;
use crate::{eventually, port, surroundings};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// A token with all permissions.
pub const ROOT_TOKEN: &str = "root-of-the-test";

/// An in-memory server with a KV version 2 engine mounted at `secret`. Dropping it stops the process.
#[derive(Debug)]
pub struct Openbao {
    _server: Child,
    folder: TempDir,
    port: u16,
}

impl Openbao {
    /// Starts a server and returns once it responds.
    ///
    /// # Panics
    ///
    /// If OpenBao is missing or does not start.
    pub async fn start() -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-bao-").tempdir().expect("a temporary directory");
        // OpenBao also binds the next port.
        let port = port::free_range(2);
        let mut command = Command::new(surroundings::openbao());
        command.args(["server", "-dev", "-dev-no-store-token", "-dev-root-token-id", ROOT_TOKEN]);
        command.arg(format!("-dev-listen-address=127.0.0.1:{port}"));
        command.current_dir(folder.path()).env("HOME", folder.path());
        let mut server = Child::spawn("openbao", folder.path(), command);
        eventually("OpenBao to listen", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("OpenBao exited with {status}\n{}", server.tail());
            }
            // The server listens before the engine is mounted.
            let is_ready = server.stdout().contains("Development mode should NOT be used");
            is_ready && TcpStream::connect(port::loopback(port)).await.is_ok()
        })
        .await;
        Self { _server: server, folder, port }
    }

    #[must_use]
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Runs `bao` with these arguments and this input. Returns its JSON output, or null if there is none.
    ///
    /// # Errors
    ///
    /// The command's error output, if it fails.
    ///
    /// # Panics
    ///
    /// If it cannot be run.
    pub async fn run(&self, arguments: &[&str], input: &str) -> Result<Value, String> {
        let mut command = tokio::process::Command::new(surroundings::openbao());
        command
            .args(arguments)
            .env("BAO_ADDR", self.url())
            .env("BAO_TOKEN", ROOT_TOKEN)
            .env("BAO_FORMAT", "json");
        command.env("HOME", self.folder.path()).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut client = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let mut stdin = client.stdin.take().expect("stdin is piped");
        // A command that reads no input closes the pipe early.
        let _ = stdin.write_all(input.as_bytes()).await;
        drop(stdin);
        let result = tokio::time::timeout(CALL_TIMEOUT, client.wait_with_output()).await;
        let output = result.expect("the client exits in time").expect("the client can be waited for");
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

    /// Creates a token that has only the permissions in `policy`.
    ///
    /// # Panics
    ///
    /// If it cannot be created.
    pub async fn token(&self, name: &str, policy: &str) -> String {
        self.run(&["policy", "write", name, "-"], policy).await.expect("a policy");
        let created = self.run(&["token", "create", "-policy", name], "").await.expect("a token");
        created["auth"]["client_token"].as_str().expect("the token is a string").to_owned()
    }
}
