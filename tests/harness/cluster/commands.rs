//! Runs the `revolve` command line against a cluster.

use std::{
    path::Path,
    process::{Command, Output},
    time::{Duration, Instant},
};

use super::{CLUSTER_READY_TIMEOUT, Cluster, REQUEST_TIMEOUT};
use crate::surroundings;

/// The exit code of a command that received no response, or an incomplete one.
const EXIT_NO_RESPONSE: i32 = 3;
/// The delay before such a command is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Cluster {
    /// Runs the `revolve` CLI once against this cluster as admin.
    pub fn cli<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Output {
        self.cli_as(&self.token_file(), arguments)
    }

    /// Like [`Cluster::cli`], with the token in `token_file`.
    ///
    /// # Panics
    ///
    /// If it cannot be run.
    pub fn cli_as<'a>(&self, token_file: &Path, arguments: impl IntoIterator<Item = &'a str>) -> Output {
        self.command(arguments).env("REVOLVE_TOKEN_FILE", token_file).output().expect("`revolve` can be run")
    }

    /// Like [`Cluster::cli`], for a test that has just caused an outage. See [`output_with_retries`].
    pub fn cli_with_retries<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Output {
        self.cli_as_with_retries(&self.token_file(), arguments)
    }

    /// Like [`Cluster::cli_with_retries`], with the token in `token_file`.
    pub fn cli_as_with_retries<'a>(
        &self,
        token_file: &Path,
        arguments: impl IntoIterator<Item = &'a str>,
    ) -> Output {
        output_with_retries(
            self.command(arguments).env("REVOLVE_TOKEN_FILE", token_file),
            CLUSTER_READY_TIMEOUT,
        )
    }

    /// A `revolve` command with the cluster's addresses and the admin token.
    #[must_use]
    pub fn command<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Command {
        let mut command = revolve(arguments);
        if let Some(authority) = self.network.ca_file() {
            command.env("REVOLVE_CACERT", authority);
        }
        if self.setup.mutual_tls {
            let at = |name| self.folder.path().join(name);
            command.env("REVOLVE_CACERT", at("ca.pem"));
            command.env("REVOLVE_CLIENT_CERT", at("admin.pem")).env("REVOLVE_CLIENT_KEY", at("admin.key"));
        }
        command
            .env("REVOLVE_TIMEOUT", format!("{}s", REQUEST_TIMEOUT.as_secs()))
            .env("REVOLVE_ADDR", self.addresses().join(","))
            .env("REVOLVE_TOKEN_FILE", self.token_file())
            .env("XDG_CONFIG_HOME", self.folder.path());
        command
    }
}

/// Runs a `revolve` command and retries while the cluster does not respond, as during an election. After an attempt with an
/// unknown outcome, the response may be that the change has already been made.
///
/// # Panics
///
/// If it cannot be run.
pub fn output_with_retries(command: &mut Command, within: Duration) -> Output {
    let started = Instant::now();
    loop {
        let output = command.output().expect("`revolve` can be run");
        if output.status.code() != Some(EXIT_NO_RESPONSE) || started.elapsed() >= within {
            return output;
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

/// The `revolve` binary with these arguments.
pub fn revolve<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Command {
    revolve_at(&surroundings::revolve_bin(), arguments)
}

/// Like [`revolve`], with another binary.
pub fn revolve_at<'a>(binary: &Path, arguments: impl IntoIterator<Item = &'a str>) -> Command {
    let mut command = Command::new(binary);
    command.args(arguments);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("REVOLVE_") {
            command.env_remove(name);
        }
    }
    command
}
