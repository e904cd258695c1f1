//! Supervises the child of `revolve exec`: starts it, stops it and forwards signals to it.

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::process::ExitStatusExt as _,
    process::ExitStatus,
    time::Duration,
};

use anyhow::Context as _;
use futures::future::select_all;
use nix::{
    errno::Errno,
    sys::{
        signal::{Signal, kill, killpg},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};
use secrecy::{ExposeSecret as _, SecretString};
use tokio::{
    process::{Child, Command},
    signal::unix::SignalKind,
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until, timeout},
};

use crate::exit::CommandError;

/// How long the program and the processes that it started may take to exit before they are killed.
const STOP_WITHIN: Duration = Duration::from_secs(30);
/// How long killed processes are waited for. One that its parent never reaps would be waited for forever.
const KILLED_WITHIN: Duration = Duration::from_secs(5);
/// Nothing reports the exit of a process that is not our child.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A program that cannot use a value mostly ends at once; one that runs this long has started.
const STARTED_AFTER: Duration = Duration::from_secs(1);
/// Signals forwarded to the child.
const HANDED_ON: [Signal; 7] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGHUP,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGWINCH,
];
/// Signals after which the child is not restarted.
const LAST: [Signal; 3] = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT];

pub enum Order {
    /// Stop the child if it runs, then start it with these variables.
    Start(Vec<(String, SecretString)>),
    Signal(Signal),
    Stop,
    /// Exit with an error that no retry can fix.
    Fail(CommandError),
}

pub type ChildRequest = (Order, oneshot::Sender<()>);

struct Signals(Vec<(Signal, tokio::signal::unix::Signal)>);

impl Signals {
    fn new() -> io::Result<Self> {
        let listen =
            |signal: Signal| Ok((signal, tokio::signal::unix::signal(SignalKind::from_raw(signal as i32))?));
        HANDED_ON.into_iter().map(listen).collect::<io::Result<_>>().map(Self)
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

struct Program<'a> {
    words: &'a [OsString],
    signals: Signals,
    child: Option<Child>,
    /// The child's own process group, while any process is left in it.
    group: Option<Pid>,
    /// The shutdown signal, once received.
    last: Option<Signal>,
}

/// Runs the child until it exits or this process gets a shutdown signal. Returns a shell-style exit code.
pub async fn supervise(
    words: &[OsString],
    mut orders: mpsc::Receiver<ChildRequest>,
) -> Result<u8, CommandError> {
    let signals = Signals::new().context("cannot wait for signals")?;
    let mut program = Program { words, signals, child: None, group: None, last: None };
    let mut starting: Option<(Instant, oneshot::Sender<()>)> = None;
    loop {
        let started_at = starting.as_ref().map(|(at, _)| *at);
        tokio::select! {
            status = ended(&mut program.child) => {
                let status = status?;
                program.stop().await?;
                return Ok(code(status));
            }
            signal = program.signals.next() => program.hand_on(signal),
            () = sleep_until(started_at.unwrap_or_else(Instant::now)), if started_at.is_some() => {
                if let Some((_, done)) = starting.take() {
                    // The sender may have moved on to a newer request.
                    let _ = done.send(());
                }
            }
            Some((order, done)) = orders.recv() => {
                starting = None;
                match order {
                    Order::Start(variables) => {
                        program.stop().await?;
                        if program.last.is_none() {
                            program.start(&variables)?;
                            starting = Some((Instant::now() + STARTED_AFTER, done));
                        }
                    }
                    Order::Fail(error) => {
                        program.stop().await?;
                        return Err(error);
                    }
                    Order::Signal(signal) => {
                        program.send(signal);
                        let _ = done.send(());
                    }
                    Order::Stop => {
                        program.stop().await?;
                        let _ = done.send(());
                    }
                }
            }
        }
        if let (None, Some(signal)) = (&program.child, program.last) {
            return Ok(code(ExitStatus::from_raw(signal as i32)));
        }
    }
}

impl Program<'_> {
    fn start(&mut self, variables: &[(String, SecretString)]) -> Result<(), CommandError> {
        let [program, arguments @ ..] = self.words else {
            return Err(CommandError::usage("no program is named", "put it after `--`"));
        };
        let mut command = Command::new(program);
        // The child gets its values, but not the token that could read others.
        command.args(arguments).env_remove("REVOLVE_TOKEN");
        command.envs(variables.iter().map(|(name, text)| (name, text.expose_secret())));
        // Only the foreground process group may read from a terminal.
        let has_group = !io::stdin().is_terminal();
        if has_group {
            command.process_group(0);
        }
        let started = command.spawn().map_err(|error| {
            CommandError::usage(format!("`{}` cannot be started: {error}", program.display()), "")
        })?;
        self.group = pid_of(&started).filter(|_| has_group);
        self.child = Some(started);
        Ok(())
    }

    /// Sends SIGTERM to the program's whole process group and waits for it. A start script usually exits at once,
    /// while its server still finishes requests and holds its port.
    async fn stop(&mut self) -> anyhow::Result<()> {
        // Many servers take a second signal as an order to drop their requests.
        if self.last != Some(Signal::SIGTERM) {
            self.send(Signal::SIGTERM);
        }
        if !self.wait_for_exit(STOP_WITHIN).await? {
            tracing::warn!("the program did not exit within {STOP_WITHIN:?} and is killed");
            self.send(Signal::SIGKILL);
            if !self.wait_for_exit(KILLED_WITHIN).await? {
                tracing::warn!("some processes of the program are still there after SIGKILL");
                (self.child, self.group) = (None, None);
            }
        }
        Ok(())
    }

    /// Forwards signals until every process has exited, and returns whether that happened `within` this time.
    async fn wait_for_exit(&mut self, within: Duration) -> anyhow::Result<bool> {
        let deadline = Instant::now() + within;
        loop {
            if let Some(child) = &mut self.child
                && child.try_wait().context("failed to wait for the program")?.is_some()
            {
                self.child = None;
            }
            if self.child.is_none() {
                self.group = self.group.filter(|group| has_processes(*group));
            }
            let has_exited = self.child.is_none() && self.group.is_none();
            if has_exited || Instant::now() >= deadline {
                return Ok(has_exited);
            }
            if let Ok(signal) = timeout(POLL_INTERVAL, self.signals.next()).await {
                self.hand_on(signal);
            }
        }
    }

    fn send(&self, signal: Signal) {
        // An id is not reused while the child is not reaped, or while its group has a process.
        let result = match (self.group, self.child.as_ref().and_then(pid_of)) {
            (Some(group), _) => killpg(group, signal),
            (None, Some(child)) => kill(child, signal),
            (None, None) => Ok(()),
        };
        match result {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => tracing::warn!(%error, "failed to send {signal} to the program"),
        }
    }

    fn hand_on(&mut self, signal: Signal) {
        if LAST.contains(&signal) {
            self.last = Some(signal);
        }
        // A terminal has sent these to the program as well.
        let is_of_terminal = matches!(signal, Signal::SIGINT | Signal::SIGQUIT | Signal::SIGWINCH);
        if !(is_of_terminal && io::stdin().is_terminal()) {
            self.send(signal);
        }
    }
}

fn pid_of(child: &Child) -> Option<Pid> {
    child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw)
}

/// Whether a process is left in a group whose leader has been reaped.
fn has_processes(group: Pid) -> bool {
    // As the first process of a container, `exec` inherits the orphans and has to reap them.
    let reap = || waitpid(Pid::from_raw(-group.as_raw()), Some(WaitPidFlag::WNOHANG));
    while reap().is_ok_and(|status| status != WaitStatus::StillAlive) {}
    killpg(group, None) != Err(Errno::ESRCH)
}

async fn ended(child: &mut Option<Child>) -> anyhow::Result<ExitStatus> {
    match child {
        Some(child) => child.wait().await.context("the program cannot be waited for"),
        None => std::future::pending().await,
    }
}

fn code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(1);
    u8::try_from(code).unwrap_or(1)
}
