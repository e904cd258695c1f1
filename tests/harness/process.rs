//! Child processes whose output is kept in files. They are stopped by process id and never outlive the test.

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::eventually;

/// The number of output lines that a failure message includes.
const TAIL_LINES: usize = 40;
/// The number of warnings and errors that are also printed when a test panics.
const WARNING_LINES: usize = 60;
/// The polling interval for blocking waits.
const REAP_INTERVAL: Duration = Duration::from_millis(5);

/// A running process. Dropping it kills the process and waits for it to exit. If the test is panicking, the last warnings and the
/// end of the output are printed.
#[derive(Debug)]
pub struct Child {
    name: String,
    process: std::process::Child,
    ended: Option<ExitStatus>,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Child {
    /// Starts `command` and appends its output to `<logs>/<name>.stdout` and `<logs>/<name>.stderr`, so that a restart under the
    /// same name continues those files. The child inherits no `REVOLVE_*` variables, and sees only those that are set on
    /// `command`.
    ///
    /// # Panics
    ///
    /// If the process or its files cannot be created.
    #[must_use]
    pub fn spawn(name: &str, logs: &Path, mut command: Command) -> Self {
        let stdout = logs.join(format!("{name}.stdout"));
        let stderr = logs.join(format!("{name}.stderr"));
        remove_inherited_settings(&mut command);
        command.stdin(Stdio::null()).stdout(open_for_append(&stdout)).stderr(open_for_append(&stderr));
        let process = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        Self { name: name.to_string(), process, ended: None, stdout, stderr }
    }

    /// The process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// The exit status, if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        if self.ended.is_none() {
            self.ended = self.process.try_wait().expect("the child process can be waited for");
        }
        self.ended
    }

    /// Sends `signal`, unless the process has exited.
    pub fn signal(&mut self, signal: Signal) {
        // The process has not been reaped, so its id cannot have been reused.
        if self.exit_status().is_none() {
            let pid = Pid::from_raw(i32::try_from(self.pid()).expect("a process id is positive"));
            kill(pid, signal)
                .unwrap_or_else(|error| panic!("cannot send {signal} to {}: {error}", self.name));
        }
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        self.ended = Some(self.process.wait().expect("the child process can be waited for"));
    }

    /// Suspends the process with SIGSTOP until [`Child::resume`] is called.
    pub fn pause(&mut self) {
        self.signal(Signal::SIGSTOP);
    }

    /// Resumes a paused process with SIGCONT.
    pub fn resume(&mut self) {
        self.signal(Signal::SIGCONT);
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Panics
    ///
    /// If it is still running after `within`.
    pub async fn stop(&mut self, within: Duration) -> ExitStatus {
        self.signal(Signal::SIGTERM);
        self.wait(within).await
    }

    /// Waits for the process to exit on its own.
    ///
    /// # Panics
    ///
    /// If it is still running after `within`.
    pub async fn wait(&mut self, within: Duration) -> ExitStatus {
        let what = format!("process {} ({}) to exit", self.pid(), self.name);
        eventually(what, within, async || self.exit_status()).await
    }

    /// Sends `signal` and waits synchronously, for use in `Drop`. Returns whether the process has exited.
    pub fn stop_blocking(&mut self, signal: Signal, within: Duration) -> bool {
        self.signal(signal);
        let start = Instant::now();
        while self.exit_status().is_none() && start.elapsed() < within {
            std::thread::sleep(REAP_INTERVAL);
        }
        self.ended.is_some()
    }

    /// Everything written to standard output so far, over all runs under this name.
    #[must_use]
    pub fn stdout(&self) -> String {
        read(&self.stdout)
    }

    /// Everything written to standard error so far, over all runs under this name.
    #[must_use]
    pub fn stderr(&self) -> String {
        read(&self.stderr)
    }

    /// The end of both outputs, for failure messages.
    #[must_use]
    pub fn tail(&self) -> String {
        [("stdout", self.stdout()), ("stderr", self.stderr())]
            .iter()
            .filter(|(_, text)| !text.is_empty())
            .map(|(stream, text)| format!("--- {} {stream}\n{}\n", self.name, last_lines(text)))
            .collect()
    }

    /// The last warnings and errors in the log. With verbose logging they can be far from its end.
    fn warnings(&self) -> String {
        let text = self.stderr();
        let is_warning = |line: &&str| line.contains(" WARN ") || line.contains(" ERROR ");
        let warnings: Vec<&str> = text.lines().filter(is_warning).collect();
        if warnings.is_empty() {
            return String::new();
        }
        let last = &warnings[warnings.len().saturating_sub(WARNING_LINES)..];
        format!("--- {} warnings\n{}\n", self.name, last.join("\n"))
    }
}

impl Drop for Child {
    #[allow(clippy::print_stderr, reason = "the test harness captures it and shows it with the failure")]
    fn drop(&mut self) {
        if self.exit_status().is_none() {
            self.kill();
        }
        // Its directory may have been dropped first, and a second panic would abort the test without the other logs.
        if std::thread::panicking() && self.stderr.exists() {
            eprint!("{}{}", self.warnings(), self.tail());
        }
    }
}

/// Removes the inherited `REVOLVE_*` variables, which the child would read as its own settings.
fn remove_inherited_settings(command: &mut Command) {
    let explicit: Vec<_> = command.get_envs().map(|(name, _)| name.to_os_string()).collect();
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("REVOLVE_") && !explicit.contains(&name) {
            command.env_remove(name);
        }
    }
}

fn open_for_append(path: &Path) -> File {
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.unwrap_or_else(|error| panic!("cannot open `{}`: {error}", path.display()))
}

fn read(path: &Path) -> String {
    let bytes =
        std::fs::read(path).unwrap_or_else(|error| panic!("cannot read `{}`: {error}", path.display()));
    String::from_utf8_lossy(&bytes).into_owned()
}

fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}
