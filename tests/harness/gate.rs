//! A real `revolve gate` process that runs next to a cluster, in its own directory.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::cluster::revolve;
use crate::{Child, Cluster, eventually, port};

/// How long the gate may take to start or stop on a busy host.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Each occurrence in a configuration is replaced with a free port, which the gate keeps across restarts.
const ANY_PORT: &str = "127.0.0.1:0";
/// The message that the gate logs once it accepts connections.
const READY_MESSAGE: &str = "the gate is ready";

/// Dropping it kills the process and removes the directory.
#[derive(Debug)]
pub struct Gate {
    // Declared first, so that the process exits before its directory is removed.
    process: Option<Child>,
    folder: TempDir,
}

impl Gate {
    /// Creates a gate without starting it. `yaml` is its configuration without `cluster` and `state`. Paths in it are relative to
    /// [`Gate::folder`].
    #[must_use]
    pub fn new(cluster: &Cluster, token_file: &Path, yaml: &str) -> Self {
        let urls = cluster.ids().into_iter().map(|id| format!("http://{}", cluster.client_address(id)));
        Self::with_node_urls(&urls.collect::<Vec<_>>(), token_file, yaml)
    }

    /// Like [`Gate::new`], with the URLs of the nodes or of proxies in front of them.
    ///
    /// # Panics
    ///
    /// If its directory cannot be created.
    #[must_use]
    pub fn with_node_urls(urls: &[String], token_file: &Path, yaml: &str) -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-gate-").tempdir().expect("a temporary directory");
        let mut text = format!(
            "cluster: {{addr: {urls:?}, tokenFile: '{}'}}\nstate: state\n{yaml}",
            token_file.display()
        );
        while text.contains(ANY_PORT) {
            text = text.replacen(ANY_PORT, &port::loopback(port::free()).to_string(), 1);
        }
        let gate = Self { process: None, folder };
        gate.write("gate.yaml", &text);
        gate
    }

    /// Writes a file that only its owner can read to the gate's directory.
    ///
    /// # Panics
    ///
    /// If it cannot be written.
    pub fn write(&self, name: &str, text: &str) {
        let mut options = File::options();
        let file = options.write(true).create(true).truncate(true).mode(0o600).open(self.folder().join(name));
        file.and_then(|mut file| file.write_all(text.as_bytes())).expect("the test directory is writable");
    }

    /// Returns `revolve gate --config …`, for a test that adds arguments or runs the command itself.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = revolve(["gate", "--config"]);
        command.arg(self.config()).env("REVOLVE_LOG", "info,gate=debug").env("RUST_BACKTRACE", "1");
        command
    }

    /// Starts or restarts the gate, and returns once it accepts connections.
    ///
    /// # Panics
    ///
    /// If the gate exits instead.
    pub async fn start(&mut self) {
        let before = self.log().matches(READY_MESSAGE).count();
        self.spawn();
        eventually("the gate to be ready", TIMEOUT, async || {
            assert!(self.process().exit_status().is_none(), "the gate has exited");
            self.log().matches(READY_MESSAGE).count() > before
        })
        .await;
    }

    /// Starts it without waiting.
    ///
    /// # Panics
    ///
    /// If it is already running.
    pub fn spawn(&mut self) {
        assert!(self.process.is_none(), "the gate is already running");
        self.process = Some(Child::spawn("gate", self.folder.path(), self.command()));
    }

    /// Reads a listener's address from the log.
    ///
    /// # Panics
    ///
    /// If the address is not in the log.
    #[must_use]
    pub fn address(&self, listener: &str) -> SocketAddr {
        let (log, before) = (self.log(), format!("`{listener}` listens on "));
        let address =
            log.split_once(&before).and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
        address.unwrap_or_else(|| panic!("no listener `{listener}`:\n{log}"))
    }

    /// The gate's log, across all restarts.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder().join("gate.stderr")).unwrap_or_default()).into_owned()
    }

    /// Waits until it has logged `text`.
    pub async fn wait_for_log(&self, text: &str) {
        eventually(format!("the gate to log `{text}`"), TIMEOUT, async || self.log().contains(text)).await;
    }

    /// The directory with its configuration, its log and its state.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Its configuration file.
    #[must_use]
    pub fn config(&self) -> PathBuf {
        self.folder().join("gate.yaml")
    }

    /// Its `state` directory.
    #[must_use]
    pub fn state(&self) -> PathBuf {
        self.folder().join("state")
    }

    /// Its process.
    ///
    /// # Panics
    ///
    /// If it is not started.
    pub fn process(&mut self) -> &mut Child {
        self.process.as_mut().expect("the gate is started")
    }

    /// Stops the gate without draining (SIGINT) and returns its exit status. It can be started again.
    pub async fn stop(&mut self) -> ExitStatus {
        self.process().signal(Signal::SIGINT);
        self.wait().await
    }

    /// Waits until the gate exits on its own. It can be started again.
    pub async fn wait(&mut self) -> ExitStatus {
        let status = self.process().wait(TIMEOUT).await;
        self.process = None;
        status
    }

    /// Kills the gate with SIGKILL. It can be started again.
    pub fn kill(&mut self) {
        self.process().kill();
        self.process = None;
    }
}
