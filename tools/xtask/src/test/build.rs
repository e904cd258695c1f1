//! Builds the tests. Those of the slim build's packages are compiled there, and the full build adds the rest. Both have the
//! same features, and so share most of their results.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::slim;
use super::suites::{QUICK, SUITES, Suite};
use crate::cargo::{cargo, clean_command, command_line, test_env_dir, workspace_root};

/// Takes the place of rustc, to lint each crate while it is compiled.
const LINTING_WRAPPER: &str = "tools/xtask/rustc.sh";

/// The packages of the slim build whose unit tests exist only in the full build.
const TESTED_IN_FULL: [&str; 2] = ["revolve", "provider-registry"];

/// The packages that have doctests. The nightly `cargo xtask verify` would run those of any other.
const WITH_DOCTESTS: [&str; 1] = ["revolve-client"];

/// Lets a test crash or pause a node. The slim build is the README's `cargo dev`, and never has this feature.
const CRASH_POINTS: &str = "--features=revolve/crash-points";

/// Whether the build also reports lints and mistakes in the documentation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lints {
    Reported,
    Skipped,
}

/// The artifacts and warnings of a build.
#[derive(Default)]
pub struct BuildOutput {
    pub test_binaries: Vec<TestBinary>,
    /// From the compiler, clippy and rustdoc.
    pub warnings: BTreeSet<String>,
    /// The library that simulates a node's disk.
    pub volatile_layer: Option<PathBuf>,
    pub revolve: PathBuf,
}

/// An executable with tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestBinary {
    /// The name of its cargo target.
    pub target: String,
    executable: PathBuf,
    package_directory: PathBuf,
}

/// Builds the slim `revolve` binary and, with `tests`, the tests of its packages.
pub fn build_slim(tests: bool, lints: Lints) -> Result<BuildOutput> {
    let mut command = cargo_command("build", lints);
    command.args(slim::packages()?.iter().flat_map(|name| ["--package", name]));
    command.args(["--no-default-features", "--bins"]).args(tests.then_some("--tests"));
    let mut built = BuildOutput::default();
    built.run_cargo(command)?;
    built.finish("slim-build")
}

/// Builds the full `revolve` binary, and the tests of `suites` that the slim build lacks. With lints, it builds every
/// target, so that all are checked.
pub fn build_full(suites: &[&Suite], lints: Lints) -> Result<BuildOutput> {
    let mut built = BuildOutput::default();
    let mut build = |selection: &[&str]| {
        let mut command = cargo_command("build", lints);
        command.args(["--workspace", CRASH_POINTS]).args(selection);
        built.run_cargo(command)
    };
    let linted = if lints == Lints::Reported { SUITES } else { &[] };
    let suites = || suites.iter().copied().chain(linted);
    let mut selection = vec!["--lib", "--bin", "revolve"];
    selection.extend((lints == Lints::Reported).then_some("--bins"));
    let targets = BTreeSet::from_iter(suites().flat_map(|suite| suite.targets));
    selection.extend(targets.into_iter().flat_map(|target| ["--test", target]));
    build(&selection)?;
    // Another build, because `--tests` makes cargo ignore `--test NAME`.
    if suites().any(|suite| suite.name != QUICK && suite.has_unit_tests()) {
        let slim = slim::packages()?;
        let tested = slim.iter().filter(|name| !TESTED_IN_FULL.contains(&name.as_str()));
        build(&Vec::from_iter(tested.flat_map(|name| ["--exclude", name]).chain(["--tests"])))?;
    }
    built.finish("full-build")
}

/// Runs the doctests. Selecting `revolve` too gives their dependencies the features with which they are already built.
pub fn doctest_command(lints: Lints) -> Command {
    let mut command = cargo_command("test", lints);
    command.arg("--doc").args(["revolve"].iter().chain(&WITH_DOCTESTS).flat_map(|name| ["--package", name]));
    command
}

/// A cargo command that shares its results with the other builds of this run.
fn cargo_command(subcommand: &str, lints: Lints) -> Command {
    let mut command = cargo();
    command.args([subcommand, "--locked"]);
    if lints == Lints::Reported {
        command.env("RUSTC_WORKSPACE_WRAPPER", workspace_root().join(LINTING_WRAPPER));
    }
    command
}

impl BuildOutput {
    /// Sorts the tests, and copies the binary to where another build during the tests does not replace it.
    fn finish(mut self, name: &str) -> Result<Self> {
        // Cargo reports them in the order in which they were finished.
        self.test_binaries
            .sort_by_key(|binary| (std::cmp::Reverse(binary.label()), binary.executable.clone()));
        self.test_binaries.dedup();
        let copy = test_env_dir().join(name).join("revolve");
        let temporary = copy.with_extension(std::process::id().to_string());
        std::fs::create_dir_all(test_env_dir().join(name))?;
        std::fs::copy(&self.revolve, &temporary).context("failed to copy the `revolve` binary")?;
        // `--resume` recognizes a binary by this time.
        let built_at = std::fs::metadata(&self.revolve)?.modified()?;
        std::fs::File::open(&temporary)?.set_modified(built_at)?;
        // A rename, so that a server that still runs from the old file keeps it.
        std::fs::rename(&temporary, &copy)?;
        Ok(Self { revolve: copy, ..self })
    }

    fn run_cargo(&mut self, mut command: Command) -> Result<()> {
        command.args(["--keep-going", "--message-format=json"]).stdout(Stdio::piped());
        let mut child = command.spawn().context("failed to start `cargo`")?;
        for line in BufReader::new(child.stdout.take().expect("stdout is a pipe")).lines() {
            self.read_message(&line?);
        }
        let status = child.wait()?;
        ensure!(status.success(), "`{}` failed with {status}", command_line(&command));
        Ok(())
    }

    /// Reads one of cargo's JSON messages, and prints it if it is a warning or an error.
    fn read_message(&mut self, line: &str) {
        let Ok(message) = serde_json::from_str::<Value>(line) else { return };
        if message["reason"] == "compiler-message" {
            // A library is compiled a second time with its tests, and repeats its warnings.
            if let Some(text) = message["message"]["rendered"].as_str()
                && self.warnings.insert(text.to_owned())
            {
                eprint!("{text}");
            }
            return;
        }
        let target = &message["target"];
        let executable = message["executable"].as_str().map(PathBuf::from);
        if message["profile"]["test"] == true {
            self.test_binaries.extend(executable.and_then(|path| TestBinary::from_message(&message, path)));
        } else if target["name"] == "volatile_layer" {
            let files = message["filenames"].as_array().into_iter().flatten();
            self.volatile_layer =
                files.filter_map(Value::as_str).find(|file| file.ends_with(".so")).map(PathBuf::from);
        } else if target["kind"] == json!(["bin"]) && target["name"] == "revolve" {
            self.revolve = executable.unwrap_or_default();
        }
    }
}

impl TestBinary {
    /// The package's directory, and the target if it has another name: `model`, `cli/golden`.
    pub fn label(&self) -> String {
        let package = self.package_directory.file_name().unwrap_or_default().to_string_lossy();
        if package == self.target { self.target.clone() } else { format!("{package}/{}", self.target) }
    }

    /// The executable, in the directory and environment that cargo gives it.
    pub fn command(&self) -> Command {
        let mut command = clean_command(&self.executable);
        command.current_dir(&self.package_directory).env("CARGO_MANIFEST_DIR", &self.package_directory);
        command
    }

    fn from_message(message: &Value, executable: PathBuf) -> Option<Self> {
        let package_directory = Path::new(message["manifest_path"].as_str()?).parent()?.to_owned();
        Some(Self { target: message["target"]["name"].as_str()?.to_owned(), executable, package_directory })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn artifacts_and_warnings_are_read_from_cargo_messages() {
        let mut built = BuildOutput::default();
        for line in [
            r#"{"reason":"compiler-artifact","target":{"kind":["lib"],"name":"cli"},"profile":{"test":false},"executable":null}"#,
            "not json",
            r#"{"reason":"compiler-artifact","target":{"kind":["bin"],"name":"revolve"},"profile":{"test":false},"executable":"/t/debug/revolve"}"#,
            r#"{"reason":"compiler-artifact","manifest_path":"/w/crates/cli/Cargo.toml","target":{"kind":["bin"],"name":"revolve"},"profile":{"test":true},"executable":"/t/debug/deps/revolve-1"}"#,
            r#"{"reason":"compiler-artifact","manifest_path":"/w/crates/cli/Cargo.toml","target":{"kind":["test"],"name":"golden"},"profile":{"test":true},"executable":"/t/debug/deps/golden-1"}"#,
            r#"{"reason":"compiler-artifact","target":{"kind":["cdylib"],"name":"volatile_layer"},"profile":{"test":false},"filenames":["/t/debug/libvolatile_layer.so"],"executable":null}"#,
            r#"{"reason":"compiler-message","message":{"rendered":"warning: one\n"}}"#,
            r#"{"reason":"compiler-message","message":{"rendered":"warning: one\n"}}"#,
            r#"{"reason":"build-finished","success":true}"#,
        ] {
            built.read_message(line);
        }
        assert_eq!(built.revolve, PathBuf::from("/t/debug/revolve"));
        assert_eq!(built.volatile_layer, Some(PathBuf::from("/t/debug/libvolatile_layer.so")));
        assert_eq!(
            built.test_binaries.iter().map(TestBinary::label).collect::<Vec<_>>(),
            ["cli/revolve", "cli/golden"]
        );
        assert_eq!(built.warnings.len(), 1);
    }
}
