//! Runs cargo and other child processes in the environment that they would have if started from a shell.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// The optimised profile that is quick to rebuild.
pub const BENCHMARK_PROFILE: &str = "benchmark";

/// The root of the workspace.
pub fn workspace_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("tools/xtask is two levels below the root")
}

/// Cargo's target directory.
pub fn target_dir() -> PathBuf {
    workspace_root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// The directory in which test tools are installed.
pub fn test_env_dir() -> PathBuf {
    target_dir().join("test-env")
}

/// Returns a cargo command that runs in the workspace root.
pub fn cargo() -> Command {
    let mut command = clean_command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(workspace_root());
    command
}

/// Returns a command without the variables that the outer `cargo run` set for xtask's own package. Otherwise build
/// scripts that watch them would rerun whenever xtask and cargo alternate, and tests would look for their files here.
pub fn clean_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Runs `command` on this terminal and waits for it. A non-zero exit status is an error that names the command.
pub fn run_checked(command: &mut Command) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let status = command.status().with_context(|| format!("failed to start `{program}`"))?;
    ensure!(status.success(), "`{}` failed with {status}", command_line(command));
    Ok(())
}

/// Formats `command` as a command line for messages.
pub fn command_line(command: &Command) -> String {
    let program = Path::new(command.get_program()).file_name().unwrap_or(command.get_program());
    let words = std::iter::once(program).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}
