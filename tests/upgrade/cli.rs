//! Runs a `revolve` binary of any version, and the other tools that the checks use.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use harness::eventually;
use serde_json::Value;

/// The deadline of every wait. It only bounds a test that is failing, so it is generous.
pub const DEADLINE: Duration = Duration::from_secs(120);
/// The exit code of a command that succeeded and has something to report, such as a plan with changes.
pub const EXIT_ATTENTION: i32 = 2;
/// The exit code of a command that found no leader or received no response.
pub const EXIT_UNAVAILABLE: i32 = 3;
pub const EXIT_UNAUTHENTICATED: i32 = 4;

/// A binary with its working directory and environment.
#[derive(Clone)]
pub struct Cli {
    binary: PathBuf,
    directory: PathBuf,
    environment: Vec<(&'static str, OsString)>,
}

impl Cli {
    pub fn new(binary: PathBuf, directory: PathBuf) -> Self {
        let cli = Self { binary, directory: directory.clone(), environment: Vec::new() };
        cli.with_env("PATH", std::env::var_os("PATH").unwrap())
            .with_env("HOME", &directory)
            .with_env("XDG_CONFIG_HOME", &directory)
            .with_env("NO_COLOR", "1")
            .with_env("AWS_EC2_METADATA_DISABLED", "true")
    }

    pub fn with_env(&self, name: &'static str, value: impl Into<OsString>) -> Self {
        let mut cli = self.clone();
        cli.environment.push((name, value.into()));
        cli
    }

    pub fn with_binary(&self, binary: PathBuf) -> Self {
        Self { binary, ..self.clone() }
    }

    /// Authenticates with the token in `<name>.token`.
    pub fn with_token(&self, name: &str) -> Self {
        self.with_env("REVOLVE_TOKEN_FILE", format!("{name}.token"))
    }

    /// Builds the command for `line`, in which single quotes group words as in a shell.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.binary);
        for (index, part) in line.split('\'').enumerate() {
            if index % 2 == 0 {
                command.args(part.split_whitespace());
            } else {
                command.arg(part);
            }
        }
        command.current_dir(&self.directory).env_clear().envs(self.environment.iter().cloned());
        command
    }

    /// Runs a command once, whatever its exit code.
    pub async fn output(&self, line: &str) -> Output {
        let output = tokio::process::Command::from(self.command(line)).kill_on_drop(true).output().await;
        output.unwrap_or_else(|error| panic!("cannot run {}: {error}", self.binary.display()))
    }

    /// Runs a command, asserts its exit code and returns its standard output. Retries during a leader election.
    pub async fn run_expecting(&self, code: i32, line: &str) -> String {
        let output = eventually(format!("a response to `{line}`"), DEADLINE, async || {
            let output = self.output(line).await;
            if output.status.code() == Some(EXIT_UNAVAILABLE) { Err(describe(&output)) } else { Ok(output) }
        })
        .await;
        assert_eq!(output.status.code(), Some(code), "`revolve {line}`: {}", describe(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    pub async fn run(&self, line: &str) -> String {
        self.run_expecting(0, line).await
    }

    pub async fn json(&self, line: &str) -> Value {
        let text = self.run(&format!("{line} -o json")).await;
        serde_json::from_str(&text)
            .unwrap_or_else(|error| panic!("`{line}` printed no JSON ({error}): {text}"))
    }

    /// Repeats a command until its JSON output satisfies `condition`.
    pub async fn wait_until(&self, line: &str, condition: impl Fn(&Value) -> bool) {
        eventually(format!("the expected output of `{line}`"), DEADLINE, async || {
            let value = self.json(line).await;
            if condition(&value) { Ok(()) } else { Err(value.to_string()) }
        })
        .await;
    }
}

pub fn describe(output: &Output) -> String {
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    format!("{}\n{stdout}{stderr}", output.status)
}

/// Runs a tool such as `tar`, asserts that it succeeds and returns its standard output.
pub fn run_tool(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", describe(&output));
    String::from_utf8(output.stdout).unwrap()
}
