//! Runs hooks and checks with a deadline, and captures their last line of output.

use std::{
    io,
    os::fd::OwnedFd,
    path::Path,
    process::Stdio,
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

/// What is kept of the end of the output.
const OUTPUT_BYTES: usize = 8 << 10;
const LINE_BYTES: usize = 512;
/// How long to read on when the program has ended: what it has left running may hold its output open.
const READ_ON: Duration = Duration::from_millis(200);
const CHECK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Kills a program with all that it has started, unless it has ended by itself.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // It may have ended at this moment.
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

/// Runs a program with extra variables and without the agent's cluster access. An error includes its last line of output.
pub async fn run(words: &[String], hook_env: &[(&str, String)], within: Duration) -> Result<(), String> {
    let [program, arguments @ ..] = words else { return Err("no program is named".to_owned()) };
    let (output, ends) = pipe_for_output().map_err(|error| format!("no pipe can be made: {error}"))?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).process_group(0);
    forget_access(&mut command);
    // Only the application, or the agent itself, reports its state to systemd.
    command.env_remove("NOTIFY_SOCKET");
    command.envs(hook_env.iter().map(|(name, text)| (*name, text)));
    let [stdout, stderr] = ends;
    let spawned = command.stdout(stdout).stderr(stderr).spawn();
    // It holds the other end of the pipe, which must be closed here for the output to end.
    drop(command);
    let mut child = spawned.map_err(|error| format!("`{program}` cannot be started: {error}"))?;
    let mut group = Group(child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw));
    let kept = Arc::new(Mutex::new(Vec::new()));
    let reading = tokio::spawn(keep_end(output, Arc::clone(&kept)));
    let ended = timeout(within, child.wait()).await;
    if ended.is_ok() {
        group.0 = None;
    }
    drop(group);
    // Report whatever was read by then.
    let _ = timeout(READ_ON, reading).await;
    let last = last_line(&kept.lock().unwrap_or_else(PoisonError::into_inner));
    let said = if last.is_empty() { String::new() } else { format!(": {last}") };
    match ended {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(format!("`{program}` ended with {status}{said}")),
        Ok(Err(error)) => Err(format!("`{program}` cannot be waited for: {error}")),
        Err(_) => Err(format!("`{program}` did not end within {within:?}{said}")),
    }
}

/// Retries a check until `within` has passed, because an application takes a moment to read its new value.
pub async fn check(words: &[String], hook_env: &[(&str, String)], within: Duration) -> Result<(), String> {
    let end = Instant::now() + within;
    loop {
        match run(words, hook_env, end.saturating_duration_since(Instant::now())).await {
            Ok(()) => return Ok(()),
            Err(why) if Instant::now() + CHECK_AGAIN_AFTER >= end => return Err(why),
            Err(why) => tracing::debug!("the check fails: {why}"),
        }
        sleep(CHECK_AGAIN_AFTER).await;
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
pub fn forget_access(command: &mut Command) {
    let own = std::env::vars_os().map(|(name, _)| name);
    own.filter(|name| name.to_string_lossy().starts_with("REVOLVE_")).for_each(|name| {
        command.env_remove(name);
    });
}

/// One pipe for both outputs, so that the last line is the last.
fn pipe_for_output() -> io::Result<(pipe::Receiver, [Stdio; 2])> {
    let (read, write) = io::pipe()?;
    let both = [Stdio::from(write.try_clone()?), Stdio::from(write)];
    Ok((pipe::Receiver::from_owned_fd(OwnedFd::from(read))?, both))
}

async fn keep_end(mut output: pipe::Receiver, kept: Arc<Mutex<Vec<u8>>>) {
    let mut buffer = [0; 4 << 10];
    while let Ok(read @ 1..) = output.read(&mut buffer).await {
        let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
        kept.extend_from_slice(&buffer[..read]);
        let surplus = kept.len().saturating_sub(OUTPUT_BYTES);
        kept.drain(..surplus);
    }
}

fn last_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let line = text.lines().rev().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    let end = line.char_indices().map(|(place, c)| place + c.len_utf8()).take_while(|end| *end <= LINE_BYTES);
    line[..end.last().unwrap_or_default()].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn sh(script: &str, within: Duration) -> Result<(), String> {
        let words = ["sh", "-c", script].map(str::to_owned);
        run(&words, &[("REVOLVE_VERSION", "3".into())], within).await
    }

    #[tokio::test]
    async fn a_failure_is_told_by_the_last_line() {
        let minute = Duration::from_secs(60);
        assert_eq!(sh("echo fine", minute).await, Ok(()));
        let said =
            sh("echo one; echo \"version $REVOLVE_VERSION is refused\" >&2; echo; exit 3", minute).await;
        assert_eq!(said.unwrap_err(), "`sh` ended with exit status: 3: version 3 is refused");
        let missing = run(&["/nonexistent".into()], &[], minute).await.unwrap_err();
        assert!(missing.starts_with("`/nonexistent` cannot be started"), "{missing}");
    }

    #[tokio::test]
    async fn a_program_that_takes_too_long_ends_with_all_that_it_has_started() {
        let folder = tempfile::tempdir().unwrap();
        let fifo = folder.path().join("held");
        assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        let script = format!("echo waiting; sleep 600 >{} & wait", fifo.display());
        let (said, closed) = tokio::join!(sh(&script, Duration::from_secs(2)), async {
            // End of file comes once every writer has closed the pipe.
            tokio::task::spawn_blocking(move || std::fs::read(fifo)).await.unwrap().unwrap()
        });
        assert_eq!(said.unwrap_err(), "`sh` did not end within 2s: waiting");
        assert_eq!(closed, b"");
    }

    #[tokio::test]
    async fn what_goes_on_in_the_background_holds_nobody_up() {
        assert_eq!(sh("sleep 20 & echo started", Duration::from_secs(15)).await, Ok(()));
    }

    #[test]
    fn a_long_line_is_cut_between_characters() {
        assert_eq!(last_line("é".repeat(400).as_bytes()).len(), LINE_BYTES);
        assert_eq!(last_line(b"\n \n"), "");
    }
}
