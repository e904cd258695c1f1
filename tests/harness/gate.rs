//! A real `revolve gate` process beside a cluster, in a folder of its own.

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

/// How long it may take to start or stop, on a busy machine.
const WITHIN: Duration = Duration::from_secs(120);
/// Each of these in a configuration becomes a free port, which the gate keeps over restarts.
const ANY_PORT: &str = "127.0.0.1:0";
/// What the gate logs once it lets callers in.
const READY: &str = "the gate is ready";

/// Dropping it kills the process and removes the folder.
#[derive(Debug)]
pub struct Gate {
    // Dropped first: the process ends before its folder goes.
    process: Option<Child>,
    folder: TempDir,
}

impl Gate {
    /// A gate that is not started yet. `yaml` is its configuration without `cluster` and `state`, whose paths are relative to
    /// [`Gate::folder`].
    #[must_use]
    pub fn new(cluster: &Cluster, token_file: &Path, yaml: &str) -> Self {
        let urls = cluster.ids().into_iter().map(|id| format!("http://{}", cluster.client_address(id)));
        Self::of_nodes(&urls.collect::<Vec<_>>(), token_file, yaml)
    }

    /// The same with the URLs of nodes, or of proxies before them.
    ///
    /// # Panics
    ///
    /// When its folder cannot be made.
    #[must_use]
    pub fn of_nodes(urls: &[String], token_file: &Path, yaml: &str) -> Self {
        let folder = tempfile::Builder::new().prefix("revolve-gate-").tempdir().expect("a temporary folder");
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

    /// Writes a file into its folder that only its owner may read.
    ///
    /// # Panics
    ///
    /// When it cannot be written.
    pub fn write(&self, name: &str, text: &str) {
        let mut options = File::options();
        let file = options.write(true).create(true).truncate(true).mode(0o600).open(self.folder().join(name));
        file.and_then(|mut file| file.write_all(text.as_bytes())).expect("a folder of ours");
    }

    /// `revolve gate --config …`, for a story that adds arguments or runs it by itself.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = revolve(["gate", "--config"]);
        command.arg(self.config()).env("REVOLVE_LOG", "info,gate=debug").env("RUST_BACKTRACE", "1");
        command
    }

    /// Starts it, also again, and returns once it lets callers in.
    ///
    /// # Panics
    ///
    /// When it ends instead.
    pub async fn start(&mut self) {
        let before = self.log().matches(READY).count();
        self.spawn();
        eventually("the gate to be ready", WITHIN, async || {
            assert!(self.process().ended().is_none(), "the gate has ended");
            self.log().matches(READY).count() > before
        })
        .await;
    }

    /// Starts it without waiting.
    ///
    /// # Panics
    ///
    /// When it runs already.
    pub fn spawn(&mut self) {
        assert!(self.process.is_none(), "the gate runs already");
        self.process = Some(Child::spawn("gate", self.folder.path(), self.command()));
    }

    /// Where a listener listens, as the log says.
    ///
    /// # Panics
    ///
    /// When the log does not say it.
    #[must_use]
    pub fn address(&self, listener: &str) -> SocketAddr {
        let (log, before) = (self.log(), format!("`{listener}` listens on "));
        let address =
            log.split_once(&before).and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
        address.unwrap_or_else(|| panic!("no listener `{listener}`:\n{log}"))
    }

    /// All that it has logged, over all its runs.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder().join("gate.stderr")).unwrap_or_default()).into_owned()
    }

    /// Waits until it has logged `text`.
    pub async fn logged(&self, text: &str) {
        eventually(format!("the gate to log `{text}`"), WITHIN, async || self.log().contains(text)).await;
    }

    /// The folder with its configuration, its log and its state.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Its configuration file.
    #[must_use]
    pub fn config(&self) -> PathBuf {
        self.folder().join("gate.yaml")
    }

    /// Its `state` folder.
    #[must_use]
    pub fn state(&self) -> PathBuf {
        self.folder().join("state")
    }

    /// Its process.
    ///
    /// # Panics
    ///
    /// When it is not started.
    pub fn process(&mut self) -> &mut Child {
        self.process.as_mut().expect("the gate is started")
    }

    /// Asks it to end without draining (SIGINT), and gives how it ended; it can be started again.
    pub async fn stop(&mut self) -> ExitStatus {
        self.process().signal(Signal::SIGINT);
        self.wait().await
    }

    /// Waits until it ends by itself; it can be started again.
    pub async fn wait(&mut self) -> ExitStatus {
        let status = self.process().wait(WITHIN).await;
        self.process = None;
        status
    }

    /// `kill -9`; it can be started again.
    pub fn kill(&mut self) {
        self.process().kill();
        self.process = None;
    }
}
