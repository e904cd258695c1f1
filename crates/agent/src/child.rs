//! Supervises the child of `revolve exec`: starts it, stops it and forwards signals to it.
//!
//! A signal goes only to the program's first process, which knows how to let its workers finish. Any other process gets
//! SIGTERM once its parent has exited, and whatever remains at the time limit is killed.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::File,
    io::{self, IsTerminal as _},
    os::unix::process::ExitStatusExt as _,
    process::ExitStatus,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::select_all;
use nix::{sys::signal::Signal, unistd::Pid};
use secrecy::{ExposeSecret as _, SecretString};
use tokio::{
    process::{Child, Command},
    signal::unix::SignalKind,
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until, timeout, timeout_at},
};

use super::process_group::{self, ProgramProcesses};
use crate::{AgentError, SupervisorError};

/// Default of [`ProgramSpec::kill_after`].
const DEFAULT_KILL_AFTER: Duration = Duration::from_secs(30);
/// How long to wait for killed processes. Without a limit, a zombie that is never reaped would block forever.
const KILL_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// A program that survives Ctrl-C or SIGQUIT this long has handled it, as `psql` does, so rotations restart it again.
const INTERRUPT_HANDLED_AFTER: Duration = Duration::from_secs(30);
/// Polling is needed because only our own children notify us when they exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A program that cannot use a value usually exits immediately, so one that runs this long counts as started.
const STARTED_AFTER: Duration = Duration::from_secs(1);
/// Signals forwarded to the child.
const FORWARDED_SIGNALS: [Signal; 8] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGHUP,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGWINCH,
    Signal::SIGALRM,
];
/// Forwarded only without a terminal, which uses them for job control. Servers use them to pause or to scale their workers.
const JOB_CONTROL_SIGNALS: [Signal; 4] = [Signal::SIGTSTP, Signal::SIGCONT, Signal::SIGTTIN, Signal::SIGTTOU];
/// Signals after which the child is not restarted.
const SHUTDOWN_SIGNALS: [Signal; 3] = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT];

pub struct ProgramSpec {
    /// The program and its arguments.
    pub argv: Vec<OsString>,
    /// How long its processes may take to exit after SIGTERM. If unset, only stops that `exec` initiates have a
    /// timeout, and the caller of `exec` decides how long a shutdown may take.
    pub kill_after: Option<Duration>,
}

pub struct ProgramExit {
    /// A shell-style exit code.
    pub code: u8,
    /// Describes the failure. `None` if the program succeeded or was asked to shut down.
    pub failure: Option<String>,
}

pub enum ChildAction {
    /// Stop the child if it runs, then start it with these variables.
    Start(Vec<(String, SecretString)>),
    Signal(Signal),
    Stop,
}

/// An action, and the channel on which the supervisor confirms that it is complete.
pub type ChildRequest = (ChildAction, oneshot::Sender<()>);

struct SignalStreams(Vec<(Signal, tokio::signal::unix::Signal)>);

impl SignalStreams {
    fn new() -> io::Result<Self> {
        let listen =
            |signal: Signal| Ok((signal, tokio::signal::unix::signal(SignalKind::from_raw(signal as i32))?));
        let mut signals = FORWARDED_SIGNALS.to_vec();
        if !has_terminal() {
            signals.extend(JOB_CONTROL_SIGNALS);
        }
        signals.push(Signal::SIGCHLD);
        signals.into_iter().map(listen).collect::<io::Result<_>>().map(Self)
    }

    async fn next(&mut self) -> Signal {
        let received = self.0.iter_mut().map(|(signal, stream)| {
            Box::pin(async move {
                stream.recv().await;
                *signal
            })
        });
        select_all(received).await.0
    }
}

pub struct ChildSupervisor<'a> {
    program: &'a ProgramSpec,
    signals: SignalStreams,
    child: Option<Child>,
    /// `None` once all of the program's processes have exited.
    processes: Option<ProgramProcesses>,
    has_started: Arc<AtomicBool>,
    is_stopping: watch::Sender<bool>,
    /// The shutdown signal, once received.
    shutdown_signal: Option<Signal>,
    /// When the program should have reacted to that signal.
    shutdown_deadline: Option<Instant>,
}

/// Runs the program until it exits or this process gets a shutdown signal, then stops its remaining processes.
/// Returns its exit code.
pub async fn supervise(
    program: &ProgramSpec,
    mut requests: mpsc::Receiver<ChildRequest>,
) -> Result<u8, AgentError> {
    let mut supervisor = ChildSupervisor::new(program)?;
    let exit = supervisor.run(&mut requests).await;
    supervisor.stop().await?;
    Ok(exit?.code)
}

impl<'a> ChildSupervisor<'a> {
    pub fn new(program: &'a ProgramSpec) -> Result<Self, SupervisorError> {
        let signals = SignalStreams::new().map_err(SupervisorError::Signals)?;
        process_group::adopt_orphans();
        Ok(Self {
            program,
            signals,
            child: None,
            processes: None,
            has_started: Arc::default(),
            is_stopping: watch::Sender::new(false),
            shutdown_signal: None,
            shutdown_deadline: None,
        })
    }

    /// Becomes true when the program is first started.
    pub fn started_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.has_started)
    }

    /// Becomes true when the program is asked to shut down.
    pub fn watch_stopping(&self) -> watch::Receiver<bool> {
        self.is_stopping.subscribe()
    }

    pub const fn was_asked_to_stop(&self) -> bool {
        self.shutdown_signal.is_some()
    }

    /// Handles requests until the program exits or this process gets a shutdown signal. Returns immediately after a
    /// failure, so that the caller can report it. The caller must then call [`Self::stop`].
    pub async fn run(
        &mut self,
        requests: &mut mpsc::Receiver<ChildRequest>,
    ) -> Result<ProgramExit, AgentError> {
        let mut pending_start: Option<(Instant, oneshot::Sender<()>)> = None;
        loop {
            let confirm_start_at = pending_start.as_ref().map(|(at, _)| *at);
            tokio::select! {
                status = wait_for_child(&mut self.child) => return Ok(self.handle_child_exit(status?).await?),
                signal = self.signals.next() => self.forward_signal(signal),
                () = sleep_until_some(self.shutdown_deadline) => self.handle_shutdown_timeout(),
                () = sleep_until_some(confirm_start_at) => {
                    if let Some((_, done)) = pending_start.take() {
                        // The sender may have moved on to a newer request.
                        let _ = done.send(());
                    }
                }
                Some((action, done)) = requests.recv() => {
                    pending_start = None;
                    match action {
                        ChildAction::Start(variables) => {
                            self.stop().await?;
                            if self.shutdown_signal.is_none() {
                                self.start(&variables)?;
                                pending_start = Some((Instant::now() + STARTED_AFTER, done));
                            }
                        }
                        ChildAction::Signal(signal) => {
                            self.send_signal(signal);
                            // Delay the confirmation, because a program without a handler for the signal exits.
                            pending_start = Some((Instant::now() + STARTED_AFTER, done));
                        }
                        ChildAction::Stop => {
                            self.stop().await?;
                            let _ = done.send(());
                        }
                    }
                }
            }
            if let (None, Some(signal)) = (&self.child, self.shutdown_signal) {
                return Ok(ProgramExit {
                    code: shell_exit_code(ExitStatus::from_raw(signal as i32)),
                    failure: None,
                });
            }
        }
    }

    /// Sends SIGTERM to the program and waits for all of its processes. A start script usually exits at once,
    /// while its server still finishes requests and holds its port.
    pub async fn stop(&mut self) -> Result<(), SupervisorError> {
        // Many servers treat a second signal as a request to drop in-flight work.
        if self.shutdown_signal != Some(Signal::SIGTERM) {
            self.send_signal(Signal::SIGTERM);
        }
        let kill_after = self.program.kill_after.unwrap_or(DEFAULT_KILL_AFTER);
        // The time that the first process took to shut down counts too.
        let deadline = match self.shutdown_deadline {
            Some(deadline) if self.shutdown_signal == Some(Signal::SIGTERM) => deadline,
            Some(_) | None => Instant::now() + kill_after,
        };
        if self.wait_for_exit(deadline, Signal::SIGTERM).await? {
            return Ok(());
        }
        warn_of_kill(kill_after);
        if !self.wait_for_exit(Instant::now() + KILL_WAIT_TIMEOUT, Signal::SIGKILL).await? {
            tracing::warn!("some processes of the program still exist after SIGKILL");
            (self.child, self.processes) = (None, None);
        }
        Ok(())
    }

    fn start(&mut self, variables: &[(String, SecretString)]) -> Result<(), AgentError> {
        let [program, arguments @ ..] = self.program.argv.as_slice() else {
            return Err(AgentError::NoProgram);
        };
        let mut command = Command::new(program);
        // The child gets its values, but no access with which it could read others.
        crate::hook::remove_access_variables(command.args(arguments));
        command.envs(variables.iter().map(|(name, text)| (name, text.expose_secret())));
        // Only the foreground process group may read from a terminal, so the program stays in ours.
        let (has_own_group, mut processes) = (!io::stdin().is_terminal(), ProgramProcesses::before_start());
        if has_own_group {
            command.process_group(0);
        }
        let child = command.spawn().map_err(|error| AgentError::Spawn { program: program.clone(), error })?;
        processes.own_group = if has_own_group { pid_of(&child) } else { None };
        self.processes = Some(processes);
        self.child = Some(child);
        self.has_started.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn handle_child_exit(&mut self, status: ExitStatus) -> Result<ProgramExit, SupervisorError> {
        // Terminals and systemd signal the program and this process together, and the program may have reacted first.
        let deadline = Instant::now() + POLL_INTERVAL;
        while let Ok(signal) = timeout_at(deadline, self.signals.next()).await {
            self.forward_signal(signal);
        }
        if let Some(processes) = &mut self.processes {
            // A command that succeeds may have been meant to start a daemon.
            processes.spares_daemons = status.success() && self.shutdown_signal.is_none();
            if processes.spares_daemons && processes.has_daemon() {
                tracing::warn!(
                    "the program has exited and left a daemon running, which will not get new values or be stopped \
                     at a revocation; run a server in the foreground, or use `revolve agent`"
                );
            }
        }
        let has_failed = !status.success() && self.shutdown_signal.is_none();
        if !has_failed {
            self.stop().await?;
        }
        Ok(ProgramExit {
            code: shell_exit_code(status),
            failure: has_failed.then(|| format!("the program failed with {status}")),
        })
    }

    /// Kills a program that is still running at the shutdown deadline. Without `kill_after`, or after a signal from the
    /// terminal, assumes instead that the program has handled the signal, and cancels the shutdown.
    fn handle_shutdown_timeout(&mut self) {
        self.shutdown_deadline = None;
        if let Some(kill_after) = self.program.kill_after
            && !self.shutdown_signal.is_some_and(is_from_terminal)
        {
            warn_of_kill(kill_after);
            self.signal_all(Signal::SIGKILL);
        } else {
            self.shutdown_signal = None;
            self.is_stopping.send_replace(false);
        }
    }

    /// Forwards signals until every process has exited. Returns `false` if `deadline` comes first. SIGTERM is sent once
    /// to each process that is left behind. SIGKILL is repeated, so that it also reaches newly forked processes.
    async fn wait_for_exit(&mut self, deadline: Instant, signal: Signal) -> Result<bool, SupervisorError> {
        let mut terminated = BTreeSet::new();
        loop {
            if signal == Signal::SIGKILL {
                self.signal_all(signal);
            }
            if let Some(child) = &mut self.child
                && child.try_wait().map_err(SupervisorError::Wait)?.is_some()
            {
                self.child = None;
            }
            if self.child.is_none() {
                self.processes.take_if(|processes| !processes.any_remain());
                let orphans = self.processes.iter().flat_map(ProgramProcesses::orphans);
                orphans
                    .filter(|id| terminated.insert(*id))
                    .for_each(|id| process_group::signal_process(id, signal));
            }
            let has_exited = self.child.is_none() && self.processes.is_none();
            if has_exited || Instant::now() >= deadline {
                return Ok(has_exited);
            }
            if let Ok(signal) = timeout(POLL_INTERVAL, self.signals.next()).await {
                self.forward_signal(signal);
            }
        }
    }

    fn send_signal(&self, signal: Signal) {
        match self.child.as_ref().and_then(pid_of) {
            Some(child) => process_group::signal_process(child, signal),
            // `wait_for_exit` sends SIGTERM to the processes that are left behind.
            None if signal == Signal::SIGTERM => {}
            None => {
                let orphans = self.processes.iter().flat_map(ProgramProcesses::orphans);
                orphans.for_each(|id| process_group::signal_process(id, signal));
            }
        }
    }

    fn signal_all(&self, signal: Signal) {
        if let Some(processes) = &self.processes {
            processes.signal(signal, self.child.as_ref().and_then(pid_of));
        }
    }

    fn forward_signal(&mut self, signal: Signal) {
        if signal == Signal::SIGCHLD {
            return process_group::reap_orphans(self.child.as_ref().and_then(pid_of));
        }
        if SHUTDOWN_SIGNALS.contains(&signal) {
            // A Java program survives SIGQUIT, and only prints its threads.
            self.is_stopping.send_modify(|is_stopping| *is_stopping |= signal != Signal::SIGQUIT);
            let limit = if is_from_terminal(signal) {
                Some(INTERRUPT_HANDLED_AFTER)
            } else {
                let has_only_seen_sigquit = !*self.is_stopping.borrow();
                self.program.kill_after.or(has_only_seen_sigquit.then_some(INTERRUPT_HANDLED_AFTER))
            };
            (self.shutdown_signal, self.shutdown_deadline) =
                (Some(signal), limit.map(|limit| Instant::now() + limit));
        }
        if is_from_terminal(signal) {
            return;
        }
        // Ctrl-C is meant for all processes, but does not reach those of a program whose input is redirected.
        if signal == Signal::SIGINT && has_terminal() {
            self.signal_all(signal);
        } else {
            self.send_signal(signal);
        }
    }
}

fn warn_of_kill(limit: Duration) {
    tracing::warn!(
        "the program did not exit within {limit:?}; killing it, so its unfinished work is lost. Give it more time with \
         `--kill-after`. A start script must `exec` its server, or pass signals on"
    );
}

fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Whether the signal came from the terminal, in which case the program has received it too.
fn is_from_terminal(signal: Signal) -> bool {
    matches!(signal, Signal::SIGINT | Signal::SIGQUIT | Signal::SIGWINCH) && io::stdin().is_terminal()
}

fn pid_of(child: &Child) -> Option<Pid> {
    child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw)
}

async fn sleep_until_some(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

async fn wait_for_child(child: &mut Option<Child>) -> Result<ExitStatus, SupervisorError> {
    match child {
        Some(child) => child.wait().await.map_err(SupervisorError::Wait),
        None => std::future::pending().await,
    }
}

fn shell_exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(1);
    u8::try_from(code).unwrap_or(1)
}
