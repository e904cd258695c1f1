//! Finds, signals and reaps the processes that belong to the program of `revolve exec`.

use std::{collections::BTreeSet, fs};

use nix::{
    errno::Errno,
    sys::{
        signal::{Signal, kill},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{Pid, getpgrp, getpid, getsid},
};

/// The processes of one run of the program: our descendants, whichever group or session they have moved to.
pub struct ProgramProcesses {
    /// The group that the program leads. It has none if it shares our terminal, and with it Ctrl-C and job control.
    pub own_group: Option<Pid>,
    /// Whether to leave out the processes that have moved to another group, as a daemon does.
    pub spares_daemons: bool,
    /// Children that existed before the program started, such as the `tee` of `> >(tee log)`.
    unrelated: Vec<Pid>,
}

impl ProgramProcesses {
    pub fn before_start() -> Self {
        let children = list_processes().into_iter().filter(|process| process.parent == getpid());
        Self {
            own_group: None,
            spares_daemons: false,
            unrelated: children.map(|process| process.id).collect(),
        }
    }

    /// Signals all of them. `child` is the program's first process, unless it has been reaped.
    pub fn signal(&self, signal: Signal, child: Option<Pid>) {
        let others =
            self.list().into_iter().filter(|it| Some(it.group) != self.own_group && Some(it.id) != child);
        let ids = self.group_as_negative_id().or(child).into_iter().chain(others.map(|it| it.id));
        ids.for_each(|id| signal_process(id, signal));
    }

    /// Returns the processes whose parent has exited, or the whole group on a system that cannot list processes.
    pub fn orphans(&self) -> Vec<Pid> {
        if read_process(getpid().as_raw()).is_none() {
            return Vec::from_iter(self.group_as_negative_id());
        }
        let members = self.list();
        let ids = BTreeSet::from_iter(members.iter().map(|it| it.id));
        members.iter().filter(|it| !ids.contains(&it.parent)).map(|it| it.id).collect()
    }

    /// Whether any process remains. Call this only after the first process has been reaped.
    pub fn any_remain(&mut self) -> bool {
        if let Some(group) = self.group_as_negative_id() {
            // Reap the members that have exited, because a zombie keeps its group alive.
            while waitpid(group, Some(WaitPidFlag::WNOHANG))
                .is_ok_and(|status| status != WaitStatus::StillAlive)
            {}
            if kill(group, None) != Err(Errno::ESRCH) {
                return true;
            }
            // The id of an empty group can be reused.
            self.own_group = None;
        }
        !self.list().is_empty()
    }

    /// Whether one of them has detached into a session of its own.
    pub fn has_daemon(&self) -> bool {
        list_descendants(&self.unrelated).iter().any(|process| getsid(None) != Ok(process.session))
    }

    fn group_as_negative_id(&self) -> Option<Pid> {
        self.own_group.map(|group| Pid::from_raw(-group.as_raw()))
    }

    fn list(&self) -> Vec<ProcessInfo> {
        let group = self.own_group.unwrap_or_else(getpgrp);
        let descendants = list_descendants(&self.unrelated).into_iter();
        descendants.filter(|process| !self.spares_daemons || process.group == group).collect()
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
