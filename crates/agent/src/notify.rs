//! Notifies an application of a new value with a signal, a program or systemd.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    errno::Errno,
    sys::signal::{Signal, kill},
    unistd::{Pid, geteuid, getpid},
};

use super::config::NotifyMethod;
use super::config::SignalRecipient;
use super::config::UnitAction;
use crate::hook;
use crate::hook::HookError;

#[derive(Debug, thiserror::Error)]
pub enum NotifyError {
    #[error(transparent)]
    Hook(#[from] HookError),
    #[error("no process is named `{name}`")]
    NoProcess { name: String },
    #[error("failed to send {signal} to process {pid}: {error}")]
    Signal { pid: Pid, signal: Signal, error: Errno },
    #[error("failed to read `{path}`: {error}")]
    ReadPidFile { path: PathBuf, error: io::Error },
    #[error("`{path}` holds no process id")]
    InvalidPidFile { path: PathBuf },
    #[error("failed to list processes: {0}")]
    ListProcesses(io::Error),
    #[error("a process can be found by name only on Linux; use a pid file")]
    NoProcessList,
}

/// Set `may_be_absent` when the files have only just appeared, so the application may not be running yet. A failure
/// to signal it is then only logged.
pub async fn notify_application(
    method: &NotifyMethod,
    may_be_absent: bool,
    hook_env: &[(&str, String)],
    limit: Duration,
) -> Result<(), NotifyError> {
    match method {
        NotifyMethod::None => Ok(()),
        NotifyMethod::Signal { to, signal } => match send_signal(to, *signal) {
            Err(error) if may_be_absent => {
                tracing::info!("cannot notify the application of the first value: {error}");
                Ok(())
            }
            result => result,
        },
        NotifyMethod::Hook(argv) => Ok(hook::run(argv, hook_env, limit).await?),
        NotifyMethod::Systemd { unit, action } => {
            let verb = match action {
                // Does nothing if the unit is not running.
                UnitAction::Reload => "try-reload-or-restart",
                UnitAction::Restart => "restart",
            };
            let argv = ["systemctl", "--no-ask-password", verb, unit].map(str::to_owned);
            Ok(hook::run(&argv, hook_env, limit).await?)
        }
    }
}

fn send_signal(recipient: &SignalRecipient, signal: Signal) -> Result<(), NotifyError> {
    let pids = match recipient {
        SignalRecipient::PidFile(path) => vec![read_pid(path)?],
        SignalRecipient::Process(_) if cfg!(not(target_os = "linux")) => {
            return Err(NotifyError::NoProcessList);
        }
        SignalRecipient::Process(name) => {
            let pids = find_processes(Path::new("/proc"), name).map_err(NotifyError::ListProcesses)?;
            if pids.is_empty() {
                return Err(NotifyError::NoProcess { name: name.clone() });
            }
            pids
        }
    };
    pids.into_iter()
        .try_for_each(|pid| kill(pid, signal).map_err(|error| NotifyError::Signal { pid, signal, error }))
}

fn read_pid(path: &Path) -> Result<Pid, NotifyError> {
    let text = text::read(path).map_err(|error| NotifyError::ReadPidFile { path: path.to_owned(), error })?;
    let number = text.split_whitespace().next().and_then(|word| word.parse::<i32>().ok());
    // Zero and negative ids would signal whole process groups.
    let number = number.filter(|number| *number > 0);
    number.map(Pid::from_raw).ok_or_else(|| NotifyError::InvalidPidFile { path: path.to_owned() })
}

/// Finds the processes with this name that we may signal. Skips their children, because a server notifies its own
/// workers.
fn find_processes(proc: &Path, name: &str) -> io::Result<Vec<Pid>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(proc)? {
        let Some(id) = entry?.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        // Read errors are ignored, because the process may have just exited.
        let dir = proc.join(id.to_string());
        let uid = geteuid();
        let may_signal = uid.is_root() || dir.metadata().is_ok_and(|metadata| metadata.uid() == uid.as_raw());
        if may_signal
            && let Some(parent) = parent_if_named(&dir, name)
            && id != getpid().as_raw()
        {
            found.push((id, parent));
        }
    }
    let is_worker = |parent: i32| found.iter().any(|(id, _)| *id == parent);
    Ok(found.iter().filter(|(_, parent)| !is_worker(*parent)).map(|(id, _)| Pid::from_raw(*id)).collect())
}

/// Returns the parent id of the process if its program is named `name`.
fn parent_if_named(process: &Path, name: &str) -> Option<i32> {
    let stat = fs::read_to_string(process.join("stat")).ok()?;
    // The name is in parentheses and may itself contain some. The kernel truncates it to 15 bytes.
    let (start, rest) = stat.rsplit_once(')')?;
    let (_, short_name) = start.split_once('(')?;
    let command = fs::read(process.join("cmdline")).ok()?;
    let program = command.split(|byte| *byte == 0).next().unwrap_or_default();
    let program = String::from_utf8_lossy(program);
    let has_name = short_name == name || program.rsplit('/').next() == Some(name);
    has_name.then(|| rest.split_whitespace().nth(1)?.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(proc: &Path, id: i32, parent: i32, short_name: &str, command: &str) {
        let dir = proc.join(id.to_string());
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("stat"), format!("{id} ({short_name}) S {parent} 1 1")).unwrap();
        fs::write(dir.join("cmdline"), command.replace(' ', "\0")).unwrap();
    }

    #[test]
    fn a_process_is_found_by_name_without_its_workers() {
        let proc = tempfile::tempdir().unwrap();
        process(proc.path(), 10, 1, "nginx", "nginx: master");
        process(proc.path(), 11, 10, "nginx", "nginx: worker");
        process(proc.path(), 12, 1, "a-very-long-nam", "/opt/a-very-long-name-indeed --port 1");
        process(proc.path(), 13, 1, "odd) (one", "odd");
        fs::create_dir(proc.path().join("sys")).unwrap();
        let found = |name| {
            find_processes(proc.path(), name).unwrap().iter().map(|id| id.as_raw()).collect::<Vec<_>>()
        };
        assert_eq!(found("nginx"), [10]);
        assert_eq!(found("a-very-long-name-indeed"), [12]);
        assert_eq!(found("absent"), [0; 0]);
    }

    #[test]
    fn pid_file_accepts_bom_and_whitespace_but_no_process_group() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("app.pid");
        fs::write(&path, "\u{feff} 4711\r\n").unwrap();
        assert_eq!(read_pid(&path).unwrap().as_raw(), 4711);
        for text in ["", "0", "-1", "app"] {
            fs::write(&path, text).unwrap();
            assert!(read_pid(&path).unwrap_err().to_string().ends_with("holds no process id"), "{text}");
        }
    }
}
