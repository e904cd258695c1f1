//! `revolve dev` as a process.

use std::path::Path;

use tempfile::TempDir;

use crate::{Child, cluster::revolve_at, eventually, port, stage::WITHIN, surroundings};

/// The last heading of the introduction; after it the demo continues by itself.
const LAST_INTRO_HEADING: &str = "Try, in another terminal:";

/// `revolve dev`, once it has printed its introduction.
pub struct Dev {
    pub process: Child,
    _folder: TempDir,
}

impl Dev {
    pub async fn start(arguments: &[&str]) -> Self {
        Self::start_binary(&surroundings::revolve_bin(), arguments).await
    }

    pub async fn start_binary(binary: &Path, arguments: &[&str]) -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-dev-").tempdir().expect("a temporary directory");
        let port = port::free_range(6).to_string();
        let mut command = revolve_at(binary, ["dev", "--port", &port]);
        command.args(arguments).env("TMPDIR", folder.path());
        let mut process = Child::spawn("dev", folder.path(), command);
        eventually("the introduction of `revolve dev`", WITHIN, async || {
            assert!(process.exit_status().is_none(), "`revolve dev` exited\n{}", process.tail());
            process.stdout().contains(LAST_INTRO_HEADING).then_some(()).ok_or_else(|| process.stdout())
        })
        .await;
        // The variables follow in the last lines of the introduction.
        eventually("the variables to be printed", WITHIN, async || {
            process.stdout().contains("revolve adopt")
        })
        .await;
        Self { process, _folder: folder }
    }

    /// What it has printed so far.
    pub fn output(&self) -> String {
        self.process.stdout()
    }

    /// Returns the value that it printed for an environment variable.
    pub fn variable(&self, name: &str) -> String {
        let output = self.process.stdout();
        let value = output.split_whitespace().find_map(|word| word.strip_prefix(&format!("{name}=")));
        value.unwrap_or_else(|| panic!("`{name}` was not printed:\n{output}")).to_owned()
    }
}
