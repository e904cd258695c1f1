//! A mock of the Kubernetes Secrets API on a loopback port, based on its documentation. If `REVOLVE_TEST_KUBECONFIG` names a
//! kubeconfig, that real cluster is used instead. The file must be JSON and have the contexts of [`Context`], and the cluster
//! must have the namespace [`NAMESPACE`]. The client uses Python's standard library.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::process::Child;
use crate::{eventually, port, surroundings};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const SERVER_SCRIPT: &str = include_str!("kubernetes_api.py");
const CLIENT_SCRIPT: &str = include_str!("ask_kubernetes.py");
pub const NAMESPACE: &str = "revolve-test";

/// The kubeconfig context that a request uses.
#[derive(Clone, Copy, Debug)]
pub enum Context {
    /// Has all permissions.
    Admin,
    /// May read, create and patch Secrets.
    Revolve,
    /// Has no permissions.
    Stranger,
    /// Fails authentication.
    Nobody,
}

impl Context {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Revolve => "revolve",
            Self::Stranger => "stranger",
            Self::Nobody => "nobody",
        }
    }
}

/// A Kubernetes cluster. Dropping it stops the mock server, if one was started.
#[derive(Debug)]
pub struct Kubernetes {
    _server: Option<Child>,
    _folder: TempDir,
    kubeconfig: PathBuf,
}

impl Kubernetes {
    /// Starts the mock server, or uses the cluster that the environment names.
    ///
    /// # Panics
    ///
    /// If it does not start.
    pub async fn start() -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-kube-").tempdir().expect("a temporary directory");
        if let Some(kubeconfig) = std::env::var_os("REVOLVE_TEST_KUBECONFIG") {
            return Self { _server: None, _folder: folder, kubeconfig: kubeconfig.into() };
        }
        let port = port::free();
        let mut command = Command::new(surroundings::python());
        command.args(["-c", SERVER_SCRIPT, &port.to_string()]).current_dir(folder.path());
        let mut server = Child::spawn("kubernetes", folder.path(), command);
        eventually("the Kubernetes API to listen", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("the API server exited with {status}\n{}", server.tail());
            }
            TcpStream::connect(port::loopback(port)).await
        })
        .await;
        let named = |name: &str, kind: &str, value: Value| json!({ "name": name, kind: value });
        let all = [Context::Admin, Context::Revolve, Context::Stranger, Context::Nobody].map(Context::name);
        let kubeconfig = folder.path().join("config");
        let text = json!({
            "clusters": [named("test", "cluster", json!({ "server": format!("http://127.0.0.1:{port}") }))],
            "users": all.map(|name| named(name, "user", json!({ "token": format!("token-of-{name}") }))),
            "contexts": all.map(|name| named(name, "context", json!({ "cluster": "test", "user": name }))),
        });
        std::fs::write(&kubeconfig, text.to_string()).expect("the test file is accessible");
        Self { _server: Some(server), _folder: folder, kubeconfig }
    }

    #[must_use]
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// Returns the Secret with this name, or null.
    ///
    /// # Panics
    ///
    /// If the server does not respond.
    pub async fn secret(&self, name: &str) -> Value {
        self.run_client(json!({ "method": "GET", "secret": name })).await
    }

    /// Changes a Secret as `kubectl edit` does, or creates it. A null value removes a key.
    ///
    /// # Panics
    ///
    /// If the change is refused.
    pub async fn edit(&self, name: &str, change: Value) {
        let changed = self.run_client(json!({ "method": "PATCH", "secret": name, "body": change })).await;
        if changed.is_null() {
            let mut secret = change;
            secret["metadata"] = json!({ "name": name });
            let secret = self.run_client(json!({ "method": "POST", "body": secret })).await;
            assert!(!secret.is_null(), "failed to create the Secret");
        }
    }

    /// Runs the client. The request is passed on standard input, because it may contain a secret and arguments are public.
    async fn run_client(&self, mut request: Value) -> Value {
        request["namespace"] = NAMESPACE.into();
        request["kubeconfig"] = self.kubeconfig.to_str().expect("the path is UTF-8").into();
        let mut command = tokio::process::Command::new(surroundings::python());
        command.args(["-c", CLIENT_SCRIPT]).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut client = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let mut input = client.stdin.take().expect("stdin is piped");
        input.write_all(request.to_string().as_bytes()).await.expect("the client reads its request");
        drop(input);
        let result = tokio::time::timeout(CALL_TIMEOUT, client.wait_with_output()).await;
        let output = result.expect("the client exits in time").expect("the client can be waited for");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "the client exited with {}\n{errors}", output.status);
        serde_json::from_slice(&output.stdout).expect("the client prints JSON")
    }
}
