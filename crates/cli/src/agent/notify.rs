//! Notifies an application of a new value with a signal, a program or systemd.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::{Pid, geteuid},
};

use super::{
    config::{Receiver, Tell, UnitAction},
    program,
};

/// With `may_be_absent`, the application may not be running yet, because its files have only just appeared.
pub async fn tell(
    whom: &Tell,
    may_be_absent: bool,
    hook_env: &[(&str, String)],
    within: Duration,
) -> Result<(), String> {
    match whom {
        Tell::Nobody => Ok(()),
        Tell::Signal { to, signal } => match send(to, *signal) {
            Err(error) if may_be_absent => {
                tracing::info!("cannot notify the application of the first value: {error:#}");
                Ok(())
            }
            sent => sent.map_err(|error| format!("{error:#}")),
        },
        Tell::Program(words) => program::run(words, hook_env, within).await,
        Tell::Systemd { unit, action } => {
            let verb = match action {
                // Does nothing where the unit does not run.
                UnitAction::Reload => "try-reload-or-restart",
                UnitAction::Restart => "restart",
            };
            let words = ["systemctl", "--no-ask-password", verb, unit].map(str::to_owned);
            program::run(&words, hook_env, within).await
        }
    }
}

fn send(to: &Receiver, signal: Signal) -> Result<()> {
    let found = match to {
        Receiver::PidFile(path) => vec![read_pid(path)?],
        Receiver::Process(name) => {
            let found = find(Path::new("/proc"), name)?;
            ensure!(!found.is_empty(), "no process is called `{name}`");
            found
        }
    };
    found.into_iter().try_for_each(|process| {
        kill(process, signal).with_context(|| format!("process {process} cannot be sent {signal}"))
    })
}

fn read_pid(path: &Path) -> Result<Pid> {
    let shown = path.display();
    let text = server::text::read(path).with_context(|| format!("`{shown}` cannot be read"))?;
    let number = text.split_whitespace().next().and_then(|word| word.parse().ok());
    // 0 and less would be whole groups of processes.
    let number = number.filter(|number| *number > 0);
    Ok(Pid::from_raw(number.with_context(|| format!("`{shown}` holds no process id"))?))
}

/// Finds processes by name that we may signal. Skips their children: a server notifies its own workers.
fn find(proc: &Path, name: &str) -> Result<Vec<Pid>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(proc).context("the processes cannot be listed")? {
        let Some(id) = entry?.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        // Skip a process that has just exited.
        let folder = proc.join(id.to_string());
        let own = geteuid();
        let is_open = own.is_root() || folder.metadata().is_ok_and(|found| found.uid() == own.as_raw());
        if let Some(parent) = parent_if_called(&folder, name).filter(|_| is_open)
            && id != i32::try_from(std::process::id())?
        {
            found.push((id, parent));
        }
    }
    let is_worker = |parent: i32| found.iter().any(|(id, _)| *id == parent);
    Ok(found.iter().filter(|(_, parent)| !is_worker(*parent)).map(|(id, _)| Pid::from_raw(*id)).collect())
}

/// The parent of a process whose program has that name.
fn parent_if_called(process: &Path, name: &str) -> Option<i32> {
    let stat = fs::read_to_string(process.join("stat")).ok()?;
    // The name stands in parentheses, and may hold some itself; the kernel cuts it after 15 bytes.
    let (start, rest) = stat.rsplit_once(')')?;
    let (_, short) = start.split_once('(')?;
    let command = fs::read(process.join("cmdline")).ok()?;
    let program = command.split(|byte| *byte == 0).next().unwrap_or_default();
    let program = String::from_utf8_lossy(program);
    let is_called = short == name || program.rsplit('/').next() == Some(name);
    is_called.then(|| rest.split_whitespace().nth(1)?.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(proc: &Path, id: i32, parent: i32, short: &str, command: &str) {
        let folder = proc.join(id.to_string());
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("stat"), format!("{id} ({short}) S {parent} 1 1")).unwrap();
        fs::write(folder.join("cmdline"), command.replace(' ', "\0")).unwrap();
    }

    #[test]
    fn a_process_is_found_by_name_without_its_workers() {
        let proc = tempfile::tempdir().unwrap();
        process(proc.path(), 10, 1, "nginx", "nginx: master");
        process(proc.path(), 11, 10, "nginx", "nginx: worker");
        process(proc.path(), 12, 1, "a-very-long-nam", "/opt/a-very-long-name-indeed --port 1");
        process(proc.path(), 13, 1, "odd) (one", "odd");
        fs::create_dir(proc.path().join("sys")).unwrap();
        let found = |name| find(proc.path(), name).unwrap().iter().map(|id| id.as_raw()).collect::<Vec<_>>();
        assert_eq!(found("nginx"), [10]);
        assert_eq!(found("a-very-long-name-indeed"), [12]);
        assert_eq!(found("absent"), [0; 0]);
    }

    #[test]
    fn a_pid_file_is_read_as_people_save_it_and_never_means_a_group() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.pid");
        fs::write(&path, "\u{feff} 4711\r\n").unwrap();
        assert_eq!(read_pid(&path).unwrap().as_raw(), 4711);
        for text in ["", "0", "-1", "app"] {
            fs::write(&path, text).unwrap();
            assert!(read_pid(&path).unwrap_err().to_string().ends_with("holds no process id"), "{text}");
        }
    }
}
