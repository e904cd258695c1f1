//! An MCP server that runs as a child process and communicates over stdin and stdout.

use std::{io, process::Stdio, sync::Arc, time::Duration};

use futures::StreamExt as _;
use nix::{
    errno::Errno,
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use secrecy::ExposeSecret as _;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStderr, ChildStdin, ChildStdout, Command},
    sync::{OwnedSemaphorePermit, mpsc, watch},
    time::{Instant, timeout},
};
use tokio_util::codec::{FramedRead, LinesCodec, LinesCodecError};

use super::{
    MAX_SERVER_MESSAGE_BYTES, McpListener, login_ended, login_superseded,
    message::{self, McpMessage},
    router::{MessageRouter, MessageSource},
    unavailable,
    upstream::Interruption,
};
use crate::{Refusal, RefusalCause, http::SecretMask, session::UpstreamLogin};

/// How long to wait for a free process slot. Long enough for a replaced process to exit.
const PROCESS_SLOT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between SIGTERM and SIGKILL.
const KILL_GRACE_PERIOD: Duration = Duration::from_millis(500);
const INPUT_QUEUE: usize = 4;
const MAX_LOG_LINE_BYTES: usize = 4096;
const MAX_LOG_LINES_PER_MINUTE: u32 = 200;

/// A handle to a server process. The process runs until its conversation or its login ends, or until a newer login is
/// available and no call is open.
#[derive(Clone)]
pub struct ServerProcess {
    input: mpsc::Sender<String>,
    state: watch::Sender<ProcessState>,
}

#[derive(Default)]
struct ProcessState {
    open_calls: usize,
    end: Option<Interruption>,
}

/// Keeps the process from being replaced.
pub struct InUseGuard(watch::Sender<ProcessState>);

/// Kills the whole process group when dropped, including when the runtime shuts down.
struct ProcessGroup(Pid);

impl ServerProcess {
    pub async fn start(
        server: &Arc<McpListener>,
        router: &Arc<MessageRouter>,
        login: Option<UpstreamLogin>,
    ) -> Result<(Self, InUseGuard), Refusal> {
        let Ok(Ok(permit)) =
            timeout(PROCESS_SLOT_TIMEOUT, Arc::clone(&server.process_slots).acquire_owned()).await
        else {
            let message =
                format!("the gate already runs {} processes of this server", server.settings.max_processes);
            return Err(Refusal::new(
                RefusalCause::Unavailable,
                message,
                "try again later, or raise `maxProcesses`",
            ));
        };
        router.secrets.add_login(login.as_ref(), |login| {
            SecretMask::for_login(login, server.settings.env.values().map(String::as_str))
        })?;
        let program = &server.settings.command[0];
        let spawn = |mut command: Command| {
            command
                .spawn()
                .map_err(|error| unavailable(format!("the gate cannot start `{program}`: {error}")))
        };
        let child = build_command(server, login.as_ref()).and_then(spawn).inspect_err(|refusal| {
            tracing::error!(listener = server.handle.listener().name, "{refusal}");
            record_process(login.as_ref(), false);
        })?;
        let (input, lines) = mpsc::channel(INPUT_QUEUE);
        let state = watch::Sender::new(ProcessState { open_calls: 1, end: None });
        let supervisor = ProcessSupervisor {
            listener: server.handle.listener().name.clone(),
            router: Arc::clone(router),
            state: state.clone(),
            login,
            _permit: permit,
        };
        server.tasks.spawn(supervisor.run(child, lines));
        Ok((Self { input, state: state.clone() }, InUseGuard(state)))
    }

    /// Marks the process as in use. Returns `None` if it has ended.
    pub fn try_use(&self) -> Option<InUseGuard> {
        let is_running = self.state.send_if_modified(|state| {
            state.open_calls += usize::from(state.end.is_none());
            state.end.is_none()
        });
        is_running.then(|| InUseGuard(self.state.clone()))
    }

    /// Discards the message if the process has ended. [`Self::ended`] reports that.
    pub async fn send(&self, message: &McpMessage) {
        drop(self.input.send(message::serialize(message) + "\n").await);
    }

    pub async fn ended(&self) -> Interruption {
        let mut state = self.state.subscribe();
        let end = state.wait_for(|state| state.end.is_some()).await.ok().and_then(|state| state.end.clone());
        end.expect("the sender lives as long as the handle")
    }
}

impl Drop for InUseGuard {
    fn drop(&mut self) {
        self.0.send_modify(|state| state.open_calls -= 1);
    }
}

/// A rotation halts if processes fail with the new login and none responds.
fn record_process(login: Option<&UpstreamLogin>, has_responded: bool) {
    if let Some(login) = login {
        login.record_process(has_responded);
    }
}

fn build_command(server: &McpListener, login: Option<&UpstreamLogin>) -> Result<Command, Refusal> {
    let settings = &server.settings;
    let (program, arguments) = settings.command.split_first().expect("the settings are checked");
    let mut command = Command::new(program);
    command.args(arguments).current_dir(&settings.working_dir).process_group(0).env_clear();
    command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    for (name, template) in &settings.env {
        match login {
            Some(login) => {
                let with_variable_name = |refusal: Refusal| Refusal {
                    message: format!("`mcp.env`: `{name}`: {refusal}"),
                    ..refusal
                };
                command.env(name, login.fill_template(template).map_err(with_variable_name)?.expose_secret())
            }
            None => command.env(name, template),
        };
    }
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command)
}

struct ProcessSupervisor {
    listener: String,
    router: Arc<MessageRouter>,
    state: watch::Sender<ProcessState>,
    login: Option<UpstreamLogin>,
    _permit: OwnedSemaphorePermit,
}

impl ProcessSupervisor {
    async fn run(self, mut child: Child, lines: mpsc::Receiver<String>) {
        let group =
            child.id().and_then(|id| i32::try_from(id).ok()).map(|id| ProcessGroup(Pid::from_raw(id)));
        let (Some(group), Some(stdin), Some(stdout), Some(stderr)) =
            (group, child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            unreachable!("a new child has an id, and the pipes that were configured");
        };
        let (listener, router) = (self.listener.clone(), Arc::clone(&self.router));
        let mut logging = tokio::spawn(async move { log_stderr(&listener, &router, stderr).await });
        let end = tokio::select! {
            refusal = self.router.ended() => Interruption::Failed(refusal),
            refusal = login_ended(self.login.as_ref()) => Interruption::Failed(refusal),
            () = self.wait_until_replaceable() => Interruption::Replaced,
            refusal = self.relay_stdio(stdin, stdout, lines) => {
                tracing::warn!(listener = %self.listener, "{refusal}");
                record_process(self.login.as_ref(), false);
                self.router.end(refusal.clone());
                Interruption::Failed(refusal)
            }
        };
        self.state.send_modify(|state| state.end = Some(end));
        group.signal(Signal::SIGTERM);
        let ended_in_time = timeout(KILL_GRACE_PERIOD, child.wait()).await.is_ok();
        // Sends SIGKILL to whatever is left of the group.
        drop(group);
        let status = child.wait().await;
        tracing::debug!(listener = %self.listener, ended_in_time, ?status, "the server process exited");
        // A process that has left the group may still hold the pipe.
        if timeout(KILL_GRACE_PERIOD, &mut logging).await.is_err() {
            logging.abort();
        }
    }

    /// Waits for a newer login and for the open calls to finish, then stops accepting calls.
    async fn wait_until_replaceable(&self) {
        login_superseded(self.login.as_ref()).await;
        let mut changes = self.state.subscribe();
        let retire = |state: &mut ProcessState| {
            state.open_calls == 0 && state.end.replace(Interruption::Replaced).is_none()
        };
        while !self.state.send_if_modified(retire) && changes.changed().await.is_ok() {}
    }

    async fn relay_stdio(
        &self,
        stdin: ChildStdin,
        stdout: ChildStdout,
        lines: mpsc::Receiver<String>,
    ) -> Refusal {
        tokio::select! {
            refusal = self.read_stdout(stdout) => refusal,
            Err(error) = write_stdin(stdin, lines) => unavailable(format!("failed to write to the server: {error}")),
        }
    }

    async fn read_stdout(&self, stdout: ChildStdout) -> Refusal {
        let mut lines = FramedRead::new(stdout, LinesCodec::new_with_max_length(MAX_SERVER_MESSAGE_BYTES));
        loop {
            match lines.next().await {
                Some(Ok(line)) => {
                    if self.router.receive(line.as_bytes(), MessageSource::Stdio).await {
                        record_process(self.login.as_ref(), true);
                    }
                }
                Some(Err(LinesCodecError::MaxLineLengthExceeded)) => return super::message_too_large(),
                Some(Err(LinesCodecError::Io(error))) => {
                    return unavailable(format!("failed to read the server's output: {error}"));
                }
                None => return unavailable("the server process has exited"),
            }
        }
    }
}

async fn write_stdin(mut stdin: ChildStdin, mut lines: mpsc::Receiver<String>) -> io::Result<()> {
    while let Some(line) = lines.recv().await {
        stdin.write_all(line.as_bytes()).await?;
    }
    Ok(())
}

/// Logs the server's stderr. An overlong line is omitted entirely, because a truncated one could end in part of a
/// secret.
async fn log_stderr(listener: &str, router: &MessageRouter, stderr: ChildStderr) {
    let (mut stderr, mut bytes) = (BufReader::new(stderr), Vec::new());
    let (mut window_start, mut logged_lines, mut is_too_long) = (Instant::now(), 0, false);
    while let Ok(length @ 1..) =
        (&mut stderr).take(MAX_LOG_LINE_BYTES as u64).read_until(b'\n', &mut bytes).await
    {
        let mut line = String::from_utf8_lossy(&std::mem::take(&mut bytes)).into_owned();
        if length == MAX_LOG_LINE_BYTES && !line.ends_with('\n') {
            is_too_long = true;
            continue;
        }
        if std::mem::take(&mut is_too_long) {
            line = format!("(a line of more than {MAX_LOG_LINE_BYTES} bytes)");
        }
        if window_start.elapsed() > Duration::from_secs(60) {
            (window_start, logged_lines) = (Instant::now(), 0);
        }
        if logged_lines < MAX_LOG_LINES_PER_MINUTE {
            logged_lines += 1;
            let line = router.secrets.mask_text(&line).unwrap_or(line);
            tracing::info!(listener, line = ?line.trim_end(), "the server logs");
        }
    }
}

impl ProcessGroup {
    fn signal(&self, signal: Signal) {
        match killpg(self.0, signal) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => {
                tracing::warn!(group = %self.0, %error, "failed to signal the server's process group")
            }
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::SIGKILL);
    }
}
