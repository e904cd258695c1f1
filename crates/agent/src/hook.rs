//! Runs hooks and checks with a deadline, and captures their last line of output.

use std::{
    io,
    os::fd::OwnedFd,
    path::Path,
    process::{ExitStatus, Stdio},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::{AccessFlags, Pid, access},
};
use tokio::{
    io::AsyncReadExt as _,
    net::unix::pipe,
    process::Command,
    time::{Instant, sleep, timeout},
};

use super::value::CredentialValue;

/// How much of the end of the output is kept.
const MAX_OUTPUT_BYTES: usize = 8 << 10;
const MAX_LINE_BYTES: usize = 512;
/// How long to keep reading after the program exits, because its background processes may hold the pipe open.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
const CHECK_RETRY_DELAY: Duration = Duration::from_secs(1);

/// `output` is the end of the program's output. It is shortened to one line only when the error is formatted, because
/// [`Self::redact`] would not recognize a truncated secret. Call that method before formatting.
#[derive(Debug, thiserror::Error)]
pub enum HookError {
    #[error("no program was specified")]
    NoProgram,
    #[error("failed to create a pipe: {0}")]
    Pipe(io::Error),
    #[error("failed to start `{program}`: {error}")]
    Spawn { program: String, error: io::Error },
    #[error("failed to wait for `{program}`: {error}")]
    Wait { program: String, error: io::Error },
    #[error("`{program}` failed with {status}{}", output_suffix(.output))]
    Failed { program: String, status: ExitStatus, output: String },
    #[error("`{program}` timed out after {limit:?}{}", output_suffix(.output))]
    TimedOut { program: String, limit: Duration, output: String },
}

impl HookError {
    /// Redacts the secrets of `value` in the captured output.
    pub fn redact(&mut self, value: &CredentialValue) {
        if let Self::Failed { output, .. } | Self::TimedOut { output, .. } = self {
            *output = value.redact(output);
        }
    }

    fn without_output(mut self) -> Self {
        if let Self::Failed { output, .. } | Self::TimedOut { output, .. } = &mut self {
            output.clear();
        }
        self
    }
}

/// The check of an installed version.
pub struct CheckCommand {
    pub argv: Vec<String>,
    pub hook_env: [(&'static str, String); 2],
    pub timeout: Duration,
}

impl CheckCommand {
    /// Runs the check once. The error omits its output, because the secrets to redact in it are not at hand.
    pub async fn run(&self) -> Result<(), HookError> {
        run(&self.argv, &self.hook_env, self.timeout).await.map_err(HookError::without_output)
    }
}

fn output_suffix(output: &str) -> String {
    let line = last_line(output);
    if line.is_empty() { String::new() } else { format!(": {line}") }
}

/// Kills a process group on drop. Holds `None` once the program has exited normally.
struct KillGroupOnDrop(Option<Pid>);

impl Drop for KillGroupOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // The group may have just exited.
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

/// Runs a program with extra variables and without the agent's cluster access. Errors include its last line of output.
pub async fn run(argv: &[String], hook_env: &[(&str, String)], limit: Duration) -> Result<(), HookError> {
    let [program, arguments @ ..] = argv else { return Err(HookError::NoProgram) };
    let (output, write_ends) = pipe_for_output().map_err(HookError::Pipe)?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).process_group(0);
    remove_access_variables(&mut command);
    // Only the application, or the agent itself, reports its state to systemd.
    command.env_remove("NOTIFY_SOCKET");
    command.envs(hook_env.iter().map(|(name, text)| (*name, text)));
    let [stdout, stderr] = write_ends;
    let spawned = command.stdout(stdout).stderr(stderr).spawn();
    // The command holds the pipe's write end, which must be closed for the reader to see EOF.
    drop(command);
    let mut child = spawned.map_err(|error| HookError::Spawn { program: program.clone(), error })?;
    let mut group = KillGroupOnDrop(child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw));
    let tail = Arc::new(Mutex::new(Vec::new()));
    let reader_task = tokio::spawn(capture_tail(output, Arc::clone(&tail)));
    let result = timeout(limit, child.wait()).await;
    if result.is_ok() {
        group.0 = None;
    }
    drop(group);
    // Report whatever was read by then.
    let _ = timeout(OUTPUT_DRAIN_TIMEOUT, reader_task).await;
    let output = whole_lines(&tail.lock().unwrap_or_else(PoisonError::into_inner));
    let program = program.clone();
    match result {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(HookError::Failed { program, status, output }),
        Ok(Err(error)) => Err(HookError::Wait { program, error }),
        Err(_) => Err(HookError::TimedOut { program, limit, output }),
    }
}

/// Retries a check until `limit` has passed, because an application takes a moment to read its new value.
pub async fn run_check(
    argv: &[String],
    hook_env: &[(&str, String)],
    limit: Duration,
) -> Result<(), HookError> {
    let deadline = Instant::now() + limit;
    let mut last_failure = None;
    loop {
        match run(argv, hook_env, deadline.saturating_duration_since(Instant::now())).await {
            Ok(()) => return Ok(()),
            // A retry gets only the remaining time, so its timeout says less than the failure before it.
            Err(error @ HookError::TimedOut { .. }) => return Err(last_failure.unwrap_or(error)),
            Err(error) if Instant::now() + CHECK_RETRY_DELAY >= deadline => return Err(error),
            Err(error) => {
                // The output may contain secrets, which only the caller can redact.
                if let HookError::Failed { program, status, .. } = &error {
                    tracing::debug!("the check failed: `{program}` failed with {status}");
                } else {
                    tracing::debug!("the check failed: {error}");
                }
                last_failure = Some(error);
            }
        }
        sleep(CHECK_RETRY_DELAY).await;
    }
}

/// The variables of a hook or a check. The version is empty when the value was revoked.
pub fn hook_env(credential: &str, version: &str) -> [(&'static str, String); 2] {
    [("REVOLVE_CREDENTIAL", credential.to_owned()), ("REVOLVE_VERSION", version.to_owned())]
}

/// Whether `name` is an executable file, at that path or in a directory of `PATH`.
pub fn is_executable(name: &str) -> bool {
    let can_run = |path: &Path| path.is_file() && access(path, AccessFlags::X_OK).is_ok();
    if name.contains('/') {
        return can_run(Path::new(name));
    }
    let directories = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    std::env::split_paths(&directories).any(|directory| can_run(&directory.join(name)))
}

/// Removes the variables that give access to the cluster.
pub fn remove_access_variables(command: &mut Command) {
    let names = std::env::vars_os().map(|(name, _)| name);
    names.filter(|name| name.to_string_lossy().starts_with("REVOLVE_")).for_each(|name| {
        command.env_remove(name);
    });
}

/// Creates one pipe for both stdout and stderr, so that their lines stay in order.
fn pipe_for_output() -> io::Result<(pipe::Receiver, [Stdio; 2])> {
    let (read, write) = io::pipe()?;
    let both = [Stdio::from(write.try_clone()?), Stdio::from(write)];
    Ok((pipe::Receiver::from_owned_fd(OwnedFd::from(read))?, both))
}

async fn capture_tail(mut output: pipe::Receiver, tail: Arc<Mutex<Vec<u8>>>) {
    let mut buffer = [0; 4 << 10];
    while let Ok(read @ 1..) = output.read(&mut buffer).await {
        let mut tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
        tail.extend_from_slice(&buffer[..read]);
        let surplus = tail.len().saturating_sub(MAX_OUTPUT_BYTES);
        tail.drain(..surplus);
    }
}

/// Decodes the captured output. A full buffer may start in the middle of a secret, so its first line is dropped.
fn whole_lines(tail: &[u8]) -> String {
    let text = String::from_utf8_lossy(tail);
    if tail.len() < MAX_OUTPUT_BYTES {
        return text.into_owned();
    }
    match text.split_once('\n') {
        Some((_, rest)) if !rest.trim().is_empty() => rest.to_owned(),
        Some(_) | None => "its last line of output is too long to show".to_owned(),
    }
}

fn last_line(output: &str) -> &str {
    let line = output.lines().rev().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    &line[..line.floor_char_boundary(MAX_LINE_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::tests::value;

    async fn sh(script: &str, limit: Duration) -> Result<(), String> {
        let argv = ["sh", "-c", script].map(str::to_owned);
        run(&argv, &[("REVOLVE_VERSION", "3".into())], limit).await.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn error_includes_the_last_output_line() {
        let minute = Duration::from_secs(60);
        assert_eq!(sh("echo fine", minute).await, Ok(()));
        let result =
            sh("echo one; echo \"version $REVOLVE_VERSION is refused\" >&2; echo; exit 3", minute).await;
        assert_eq!(result.unwrap_err(), "`sh` failed with exit status: 3: version 3 is refused");
        let missing = run(&["/nonexistent".into()], &[], minute).await.unwrap_err().to_string();
        assert!(missing.starts_with("failed to start `/nonexistent`"), "{missing}");
    }

    #[tokio::test]
    async fn a_retried_check_does_not_log_its_output() {
        let dir = tempfile::tempdir().unwrap();
        let log_path = dir.path().join("log");
        let log = Arc::new(std::fs::File::create(&log_path).unwrap());
        let subscriber =
            tracing_subscriber::fmt().with_max_level(tracing::Level::TRACE).with_writer(log).finish();
        let _guard = tracing::subscriber::set_default(subscriber);
        let fails_once = format!(
            "cd {}; test -e tried && exit; touch tried; echo s3cret-word; exit 1",
            dir.path().display()
        );
        run_check(&["sh", "-c", &fails_once].map(str::to_owned), &[], Duration::from_secs(60)).await.unwrap();
        let log = std::fs::read_to_string(log_path).unwrap();
        assert!(log.contains("the check failed: `sh` failed with exit status: 1"), "{log}");
        assert!(!log.contains("s3cret-word"), "{log}");
    }

    #[tokio::test]
    async fn a_check_reports_its_failure_if_the_deadline_interrupts_a_retry() {
        let dir = tempfile::tempdir().unwrap();
        let script = format!(
            "cd {}; test -e tried && sleep 600; touch tried; echo refused; exit 1",
            dir.path().display()
        );
        let argv = ["sh", "-c", &script].map(str::to_owned);
        let error = run_check(&argv, &[], Duration::from_secs(5)).await.unwrap_err();
        assert_eq!(error.to_string(), "`sh` failed with exit status: 1: refused");
    }

    #[tokio::test]
    async fn timeout_kills_the_whole_process_group() {
        let dir = tempfile::tempdir().unwrap();
        let fifo = dir.path().join("held");
        assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        let script = format!("echo waiting; sleep 600 >{} & wait", fifo.display());
        let (result, closed) = tokio::join!(sh(&script, Duration::from_secs(2)), async {
            // End of file comes once every writer has closed the pipe.
            tokio::task::spawn_blocking(move || std::fs::read(fifo)).await.unwrap().unwrap()
        });
        assert_eq!(result.unwrap_err(), "`sh` timed out after 2s: waiting");
        assert_eq!(closed, b"");
    }

    #[tokio::test]
    async fn background_processes_do_not_block_completion() {
        assert_eq!(sh("sleep 20 & echo started", Duration::from_secs(15)).await, Ok(()));
    }

    #[test]
    fn a_long_line_is_cut_between_characters() {
        assert_eq!(last_line(&"é".repeat(400)).len(), MAX_LINE_BYTES);
        assert_eq!(last_line("\n \n"), "");
    }

    /// Returns the redacted message of a hook that prints `output` and fails.
    async fn redacted_failure(output: &str, secret: &str) -> String {
        let argv = ["sh", "-c", "printf %s \"$0\"; exit 1", output].map(str::to_owned);
        let mut error = run(&argv, &[], Duration::from_secs(60)).await.unwrap_err();
        error.redact(&value(secret));
        error.to_string()
    }

    #[tokio::test]
    async fn shortening_the_output_leaves_no_part_of_a_secret() {
        let padding = "x".repeat(MAX_LINE_BYTES - 6);
        let filler = "x".repeat(MAX_OUTPUT_BYTES - 6);
        for (output, secret, shown) in [
            (format!("{padding}s3cret-word"), "s3cret-word", format!("{padding}…")),
            ("bad key: first\nsecond\n".to_owned(), "first\nsecond", "bad key: …".to_owned()),
            (
                format!("s3cret-word{filler}"),
                "s3cret-word",
                "its last line of output is too long to show".to_owned(),
            ),
            (format!("s3cret-word{filler}\nno"), "s3cret-word", "no".to_owned()),
        ] {
            let expected = format!("`sh` failed with exit status: 1: {shown}");
            assert_eq!(redacted_failure(&output, secret).await, expected);
        }
    }
}
