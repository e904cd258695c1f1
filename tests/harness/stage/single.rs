//! A single node with mutual TLS, as created by `revolve cluster init`, and a shell for running commands against it.

use std::{fs, os::unix::fs::symlink, path::PathBuf, process::Command};

use crate::{eventually, port, process::Child, surroundings};
use revolve_client::{Client, Options};
use tempfile::TempDir;

use super::WITHIN;

pub struct SingleNode {
    directory: TempDir,
    port: u16,
}

impl SingleNode {
    pub fn init() -> Self {
        let (directory, port) = (tempfile::tempdir().unwrap(), port::free_range(2));
        symlink(fs::canonicalize(surroundings::revolve_bin()).unwrap(), directory.path().join("revolve"))
            .unwrap();
        let node = Self { directory, port };
        node.run(&format!(
            "revolve cluster init --dir . --listen-client 127.0.0.1:{port} --listen-peer 127.0.0.1:{}",
            port + 1
        ));
        node
    }

    /// Starts the node with additional environment variables, and waits until it accepts requests.
    pub async fn start(&self, variables: &str) -> Child {
        let child = self.spawn("node", &format!("env {variables} revolve server --config node-1.toml"));
        self.run_until_success("revolve token list").await;
        child
    }

    /// A client with the admin's token and certificate.
    pub fn admin(&self) -> Client {
        let read = |name| fs::read_to_string(self.path(name)).unwrap();
        let options =
            Options { timeout: WITHIN, ..Options::new([format!("https://127.0.0.1:{}", self.port)]) };
        let options = options.ca(read("ca.pem")).certificate(read("admin.pem"), read("admin.key").into());
        Client::connect(options.token(read("admin.token").trim().into())).unwrap()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn spawn(&self, name: &str, line: &str) -> Child {
        Child::spawn(name, self.directory.path(), self.shell(&format!("exec {line}")))
    }

    /// Runs a script and returns its stdout followed by its stderr, as an error if the script fails.
    pub fn try_run(&self, script: &str) -> Result<String, String> {
        let output = self.shell(script).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    pub fn run(&self, script: &str) -> String {
        self.try_run(script).unwrap_or_else(|text| panic!("{script}\n{text}"))
    }

    #[track_caller]
    pub fn assert_refused(&self, script: &str, reason: &str) {
        let text = self.try_run(script).unwrap_err();
        assert!(text.contains(reason), "{script}\n{text}");
    }

    pub async fn run_until_success(&self, script: &str) -> String {
        eventually(script.to_owned(), WITHIN, async || self.try_run(script)).await
    }

    /// Returns a script that declares a resource.
    pub fn apply(kind: &str, name: &str, spec: &str) -> String {
        format!(
            "revolve apply -f - <<'END'\n{{apiVersion: revolve/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}}}}}\nEND"
        )
    }

    fn shell(&self, script: &str) -> Command {
        let directory = self.directory.path();
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("umask 077; {script}")]).current_dir(directory).env_clear();
        shell.env("PATH", format!("{}:/usr/bin:/bin", directory.display()));
        shell.env("REVOLVE_ADDR", format!("https://127.0.0.1:{}", self.port));
        shell.envs([
            ("REVOLVE_TOKEN_FILE", "admin.token"),
            ("REVOLVE_CACERT", "ca.pem"),
            ("REVOLVE_CLIENT_CERT", "admin.pem"),
            ("REVOLVE_CLIENT_KEY", "admin.key"),
        ]);
        shell
    }
}
