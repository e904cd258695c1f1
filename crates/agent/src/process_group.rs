//! Finds, signals and reaps the processes that belong to the program of `revolve exec`.

use std::{collections::BTreeSet, fs};

use nix::{
    errno::Errno,
    sys::{
        signal::{Signal, kill, killpg},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{Pid, getpgrp, getpid, getsid},
};

/// A process that moves to another group, as a daemon does, no longer belongs to the program.
pub enum ProcessGroup {
    /// A group that the program leads.
    Own(Pid),
    /// The program shares our group, and with it the terminal, Ctrl-C and job control. The group may also contain the
    /// shell and the rest of a pipeline, so only our descendants count.
    Shared {
        /// Children that existed before the program started, such as the `tee` of `> >(tee log)`.
        unrelated: Vec<Pid>,
    },
}

impl ProcessGroup {
    /// Call this before the program is started.
    pub fn shared() -> Self {
        let children = list_processes().into_iter().filter(|process| process.parent == getpid());
        Self::Shared { unrelated: children.map(|process| process.id).collect() }
    }

    /// `child` is the program's first process, unless it has been reaped.
    pub fn signal(&self, signal: Signal, child: Option<Pid>) {
        match self {
            // The id cannot be reused until the child is reaped and its group is empty.
            Self::Own(group) => signal_process(Pid::from_raw(-group.as_raw()), signal),
            // An interactive shell moves itself to another group.
            Self::Shared { unrelated } => {
                let others =
                    find_descendants(unrelated).into_iter().map(|it| it.id).filter(|id| Some(*id) != child);
                child.into_iter().chain(others).for_each(|id| signal_process(id, signal));
            }
        }
    }

    /// The processes whose parent has exited. Where processes cannot be listed, it is the whole group as a negative id.
    pub fn orphans(&self) -> Vec<Pid> {
        let members = match self {
            Self::Own(group) if read_process(getpid().as_raw()).is_none() => {
                return vec![Pid::from_raw(-group.as_raw())];
            }
            Self::Own(group) => {
                list_processes().into_iter().filter(|it| it.group == *group && !it.is_zombie).collect()
            }
            Self::Shared { unrelated } => find_descendants(unrelated),
        };
        let ids = BTreeSet::from_iter(members.iter().map(|it| it.id));
        members.iter().filter(|it| !ids.contains(&it.parent)).map(|it| it.id).collect()
    }

    /// Whether any process remains. Call this only after the first process has been reaped.
    pub fn has_processes(&self) -> bool {
        match self {
            Self::Own(group) => {
                let reap = || waitpid(Pid::from_raw(-group.as_raw()), Some(WaitPidFlag::WNOHANG));
                while reap().is_ok_and(|status| status != WaitStatus::StillAlive) {}
                killpg(*group, None) != Err(Errno::ESRCH)
            }
            Self::Shared { unrelated } => !find_descendants(unrelated).is_empty(),
        }
    }
}

/// A negative id names a process group.
pub fn signal_process(id: Pid, signal: Signal) {
    // A suspended process would not see the request to exit.
    for signal in [signal].into_iter().chain((signal == Signal::SIGTERM).then_some(Signal::SIGCONT)) {
        if let Some(error) = kill(id, signal).err().filter(|error| *error != Errno::ESRCH) {
            tracing::warn!(%error, "failed to send {signal} to the program");
        }
    }
}

/// Makes this process a subreaper, so that a server remains our descendant when its start script exits.
pub fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    if let Err(error) = nix::sys::prctl::set_child_subreaper(true) {
        tracing::warn!(%error, "cannot track the processes that the program leaves behind");
    }
}

/// Reaps adopted processes that have exited. Skips `child` and checks (group leaders in our session), which Tokio reaps.
pub fn reap_orphans(child: Option<Pid>) {
    for process in list_processes() {
        let is_check = process.id == process.group && getsid(None) == Ok(process.session);
        if process.is_zombie && process.parent == getpid() && Some(process.id) != child && !is_check {
            // It may have been reaped with its group meanwhile.
            let _ = waitpid(process.id, Some(WaitPidFlag::WNOHANG));
        }
    }
}

struct ProcessInfo {
    id: Pid,
    parent: Pid,
    group: Pid,
    session: Pid,
    is_zombie: bool,
}

pub fn all_descendants() -> Vec<Pid> {
    list_descendants(&[]).into_iter().map(|process| process.id).collect()
}

/// Returns our running descendants in our own process group, parents first.
fn find_descendants(unrelated: &[Pid]) -> Vec<ProcessInfo> {
    list_descendants(unrelated).into_iter().filter(|process| process.group == getpgrp()).collect()
}

fn list_descendants(unrelated: &[Pid]) -> Vec<ProcessInfo> {
    let mut candidates = list_processes();
    candidates.retain(|process| !process.is_zombie && !unrelated.contains(&process.id));
    let (mut parents, mut found) = (vec![getpid()], Vec::new());
    while let Some(parent) = parents.pop() {
        for process in candidates.extract_if(.., |process| process.parent == parent) {
            parents.push(process.id);
            found.push(process);
        }
    }
    found
}

/// Lists the processes in `/proc`, skipping those that exit during the scan. Systems other than Linux have no such
/// list, so there a program that shares our group is signalled without its descendants.
fn list_processes() -> Vec<ProcessInfo> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| read_process(entry.file_name().to_str()?.parse().ok()?)).collect()
}

fn read_process(id: i32) -> Option<ProcessInfo> {
    let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The name is in parentheses and may itself contain some.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let is_zombie = fields.next()? == "Z";
    let mut next_id = || fields.next()?.parse().ok().map(Pid::from_raw);
    Some(ProcessInfo {
        id: Pid::from_raw(id),
        parent: next_id()?,
        group: next_id()?,
        session: next_id()?,
        is_zombie,
    })
}
