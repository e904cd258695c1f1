//! One caller's connection: pumps bytes through the relay, and reacts to changes of its session and login.

mod moving;

use std::{
    future::poll_fn,
    io,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::sleep;

use self::moving::MoveProgress;
use super::{
    Visit,
    backend::Backend,
    buffer::{BATCH_BYTES, Peer},
    lock,
    relay::{ADMIN_SHUTDOWN, Mode, Pause, Relay, SUM_WINDOW, SignalKind, Stop, terminated},
    upstream::{Upstream, UpstreamError},
    wire::{CancelKey, SqlError},
};
use crate::{
    Cause, Refusal, Statement,
    session::{Login, Session},
};

/// How often the count of unchecked requests is recorded.
const COUNT_EVERY: Duration = Duration::from_secs(10);
/// How long a transaction may continue once the gate is stopping.
const STOP_WITHIN: Duration = Duration::from_secs(5);
/// How long to wait for the cluster to explain a lost upstream: two review intervals.
const CAUSE_WITHIN: Duration = Duration::from_millis(600);
const TERMINATE: &[u8] = b"X\0\0\0\x04";

/// Polls only the futures that were woken, so idle event sources add no cost per message.
type Events = FuturesUnordered<BoxFuture<'static, Event>>;

enum Event {
    /// The relay stopped forwarding requests.
    Stopped(Stop),
    Over(End),
    Read(Result<Arc<Statement>, Refusal>),
    Rules,
    Stopping,
    Count(Instant),
    /// The relay started to aggregate calls. The next variant follows when the window ends.
    Summing,
    Summed,
    /// The relay has cancel or terminate signals to deliver.
    Signals,
    Move,
    /// Fires periodically while the login is superseded.
    Waiting,
}

enum End {
    /// The caller sent Terminate or disconnected.
    Left,
    Lost(UpstreamError),
    Cut(SqlError),
}

pub(super) struct Connection {
    relay: Relay<Visit>,
    parameters: Vec<(String, String)>,
    caller: Peer,
    is_caller_gone: bool,
    backend: Arc<Backend>,
    login: Login,
    upstream: Upstream,
    events: Events,
    /// The events of the current login, which are replaced along with it.
    login_events: Events,
    is_summing: bool,
    moves: MoveProgress,
}

impl Connection {
    pub fn new(
        visit: Visit,
        parameters: Vec<(String, String)>,
        caller: Peer,
        login: Login,
        upstream: Upstream,
    ) -> Self {
        let (session, stopping) = (visit.session.clone(), visit.shared.entrance.stopping().clone());
        let backend = Arc::new(Backend::new(Arc::clone(session.caller()), upstream.canceller.clone()));
        // Subscribe to rule changes before choosing the mode, so that no change is missed.
        let events = Events::from_iter([
            next_rules(&session),
            async move { cut(session.ended().await) }.boxed(),
            backend.terminated().map(|()| Event::Over(End::Cut(terminated()))).boxed(),
            stopping.cancelled_owned().map(|()| Event::Stopping).boxed(),
            after(COUNT_EVERY, Event::Count(Instant::now())),
        ]);
        let (mode, literals) = (visit.mode(), visit.shared.entrance.listener().literals);
        Self {
            relay: Relay::new(visit, mode, literals),
            parameters,
            caller,
            is_caller_gone: false,
            backend,
            login_events: events_of(&login),
            login,
            upstream,
            events,
            is_summing: false,
            moves: MoveProgress::default(),
        }
    }

    pub async fn run(mut self) {
        let mut counted = Instant::now();
        let mut outcome = Box::pin(self.begin()).await;
        let end = loop {
            if let Err(end) = outcome {
                break end;
            }
            outcome = Ok(());
            match poll_fn(|context| self.poll(context)).await {
                Event::Over(end @ End::Lost(_)) => outcome = Box::pin(self.reconnect(end)).await,
                Event::Over(end) => break end,
                Event::Stopped(Stop::Left) => break End::Left,
                Event::Stopped(Stop::Paused) if self.relay.pause == Pause::ToStop => {
                    break End::Cut(stopped().into());
                }
                Event::Stopped(Stop::Paused) => outcome = Box::pin(self.try_to_move()).await,
                Event::Stopped(Stop::Read(text)) => {
                    let visit = self.relay.guard.clone();
                    self.events.push(async move { Event::Read(visit.read(&text).await) }.boxed());
                }
                Event::Stopped(Stop::Starved(_) | Stop::Waiting) => {}
                Event::Read(statement) => self.relay.has_read(statement),
                Event::Rules => {
                    self.events.push(next_rules(&self.relay.guard.session));
                    outcome = Box::pin(self.apply_rules()).await.map_err(|refusal| End::Cut(refusal.into()));
                }
                Event::Stopping => {
                    self.relay.pause = Pause::ToStop;
                    self.events.push(after(STOP_WITHIN, cut(stopped())));
                }
                Event::Count(since) => {
                    self.relay.record_count(since);
                    counted = Instant::now();
                    self.events.push(after(COUNT_EVERY, Event::Count(counted)));
                }
                Event::Summing => {
                    self.is_summing = true;
                    self.events.push(after(SUM_WINDOW, Event::Summed));
                }
                Event::Summed => {
                    self.is_summing = false;
                    self.relay.record_sums();
                }
                Event::Signals => Box::pin(self.deliver_signals()).await,
                Event::Move if self.relay.pause == Pause::ToStop || self.is_replication() => {}
                Event::Move => self.relay.pause = Pause::ToMove,
                Event::Waiting => self.check_waiting(),
            }
        };
        self.relay.record_count(counted);
        let end = Box::pin(self.explain(end)).await;
        Box::pin(self.end(end)).await;
    }

    /// Completes the caller's startup, up to the first ReadyForQuery.
    async fn begin(&mut self) -> Result<(), End> {
        if self.is_replication() {
            self.apply_rules().await.map_err(|refusal| End::Cut(refusal.into()))?;
        } else if self.relay.guard.is_former_process_id(self.backend.process_id()) {
            self.replace_first_upstream().await?;
        }
        // Use the real process id, because callers compare it with the ids in notifications.
        let mut key: CancelKey = rand::random();
        key[..4].copy_from_slice(&self.backend.process_id().to_be_bytes());
        self.relay.key = key;
        lock(&self.relay.guard.shared.cancellers).insert(key.into(), Arc::clone(&self.backend));
        self.pass_parameters()?;
        self.relay.report_parameters(&mut self.caller.output);
        self.caller.output.message(b'K', &[&key]);
        self.caller.output.message(b'Z', &[b"I"]);
        Ok(())
    }

    fn is_replication(&self) -> bool {
        self.parameters.iter().any(|(name, _)| name == "replication")
    }

    /// Applies changed rules. Nothing is relayed in either direction while earlier statements are analyzed again.
    async fn apply_rules(&mut self) -> Result<(), Refusal> {
        let visit = self.relay.guard.clone();
        match visit.mode() {
            Mode::Counted => return Ok(()),
            Mode::Recorded => {
                self.relay.stop_judging();
                return Ok(());
            }
            Mode::Judged if self.is_replication() => {
                let message = "a policy now applies to this caller's SQL, and cannot be checked on a replication connection";
                let remedy = "use a listener with a fixed password and `postgres: {judge: false}`";
                return Err(Refusal::new(Cause::Forbidden, message, remedy));
            }
            Mode::Judged => {}
        }
        let mut read = Vec::new();
        for (statement, text) in self.relay.statements_to_read() {
            tokio::select! {
                analyzed = visit.read(&text) => read.push((statement, analyzed?)),
                reason = visit.session.ended() => return Err(reason),
                reason = self.login.ended() => return Err(reason),
            }
        }
        self.relay.judge_again(read)
    }

    /// Runs before the caller gets its response, so a signal cannot hit a statement that is sent after that response.
    async fn deliver_signals(&mut self) {
        for signal in std::mem::take(&mut self.relay.signals) {
            let backend = lock(&self.relay.guard.shared.cancellers).get(&signal.connection[..]).cloned();
            match (backend, signal.kind) {
                (Some(backend), SignalKind::Cancel) => backend.cancel().await,
                (Some(backend), SignalKind::Terminate) => backend.terminate(),
                (None, _) => {}
            }
        }
    }

    /// Replaces an upstream error with its cause, if a lock or revocation reached the upstream before the gate was
    /// notified.
    async fn explain(&mut self, end: End) -> End {
        let End::Lost(error) = end else { return end };
        // If a rotation is the likely cause, do not wait, so that the caller can reconnect immediately.
        let is_rotated = self.moves.is_single_user || self.login.is_superseded();
        let within = if is_rotated { Duration::ZERO } else { CAUSE_WITHIN };
        let cause = self.relay.guard.session.cause_of_loss(&self.login, within).await;
        End::Lost(cause.map_or(error, |reason| UpstreamError::Sql(reason.into())))
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        for events in [&mut self.events, &mut self.login_events] {
            if let Poll::Ready(Some(event)) = events.poll_next_unpin(context) {
                return Poll::Ready(event);
            }
        }
        let pumped = self.pump(context);
        if pumped.is_pending() && !self.is_summing && self.relay.is_summing() {
            return Poll::Ready(Event::Summing);
        }
        pumped.map(|event| event.unwrap_or_else(Event::Over))
    }

    /// Reads and writes until both sides would block. The runtime's cooperative task budget keeps this from looping
    /// forever.
    fn pump(&mut self, context: &mut Context<'_>) -> Poll<Result<Event, End>> {
        let (caller, upstream, relay) = (&mut self.caller, &mut self.upstream.peer, &mut self.relay);
        let lost = |error: io::Error| End::Lost(error.into());
        // An upstream that returned `Pending` will wake the task, so it is not polled again.
        let mut may_read = true;
        loop {
            let (is_blocked, mut needed) = (caller.output.len() >= BATCH_BYTES, BATCH_BYTES);
            if may_read && !is_blocked {
                may_read = upstream.poll_read(context).map_err(lost)?.is_ready();
            }
            let mut can_progress = may_read && !is_blocked;
            relay.answers(&mut upstream.input, &mut caller.output).map_err(ended_by)?;
            if !relay.signals.is_empty() {
                return Poll::Ready(Ok(Event::Signals));
            }
            if matches!(caller.poll_write(context), Poll::Ready(Err(_))) {
                caller.output.consume(caller.output.len());
                self.is_caller_gone = true;
            }
            can_progress |= is_blocked && caller.output.len() < BATCH_BYTES;

            // Ignore write errors: they surface as the end of the upstream's responses, which may still include the
            // reason.
            let mut flush = |upstream: &mut Peer| {
                if matches!(upstream.poll_write(context), Poll::Ready(Err(_))) {
                    upstream.output.consume(upstream.output.len());
                }
            };
            flush(upstream);
            if upstream.output.len() < BATCH_BYTES {
                let stop = relay.requests(&mut caller.input, &mut upstream.output);
                flush(upstream);
                match stop.map_err(End::Cut)? {
                    Stop::Starved(_) if self.is_caller_gone => return Poll::Ready(Err(End::Left)),
                    Stop::Starved(bytes) => needed = needed.max(bytes),
                    Stop::Waiting => {}
                    stop @ (Stop::Read(_) | Stop::Paused | Stop::Left) => {
                        return Poll::Ready(Ok(Event::Stopped(stop)));
                    }
                }
            }

            // Requests sent before a Terminate still run. If the caller disconnects without one, the running request is
            // cancelled.
            if self.is_caller_gone && !relay.has_left && !caller.input.bytes().ends_with(TERMINATE) {
                return Poll::Ready(Err(End::Left));
            }
            if !self.is_caller_gone
                && caller.input.len() < needed
                && let Poll::Ready(read) = caller.poll_read(context)
            {
                self.is_caller_gone = read.is_err();
                can_progress = true;
            }
            if !can_progress {
                return Poll::Pending;
            }
        }
    }

    /// Forwards the messages that a new upstream sent during its login.
    fn pass_parameters(&mut self) -> Result<(), End> {
        self.relay.moved(&mut self.upstream.aside, &mut self.caller.output).map_err(End::Cut)
    }

    async fn end(self, end: End) {
        let Self { mut relay, mut caller, login, upstream, events, login_events, .. } = self;
        drop((events, login_events));
        lock(&relay.guard.shared.cancellers).remove(&relay.key[..]);
        let is_running = relay.is_running() && !matches!(end, End::Lost(_));
        let error = match end {
            End::Left => None,
            End::Cut(error) | End::Lost(UpstreamError::Sql(error)) => Some(error),
            End::Lost(UpstreamError::Io(error)) => Some(SqlError::fatal(
                "08006",
                format!("the gate has lost its upstream: {error}"),
                "connect again",
            )),
        };
        let why = error.as_ref().map_or("the caller has left", |error| &error.message);
        tracing::debug!(task = relay.guard.session.caller().task, why, "closing a connection");
        relay.record_cut(why);
        let error = error.filter(|_| relay.is_between_answers() && !relay.has_failed);
        let close = async {
            if is_running {
                // PgBouncer only finds the query while the connection is open. The second cancel is for the next query
                // of a pipeline.
                let canceller = upstream.canceller.clone();
                canceller.cancel().await;
                drop(upstream);
                canceller.cancel().await;
            } else {
                upstream.close().await;
            }
            drop((login, relay));
        };
        tokio::join!(close, caller.farewell(error.as_ref()));
    }
}

fn events_of(login: &Login) -> Events {
    let [ending, moving, waiting] = [(); 3].map(|()| login.clone());
    Events::from_iter([
        async move { cut(ending.ended().await) }.boxed(),
        async move { moving.superseded().map(|()| Event::Move).await }.boxed(),
        async move { waiting.superseded().map(|()| Event::Waiting).await }.boxed(),
    ])
}

fn next_rules(session: &Session) -> BoxFuture<'static, Event> {
    session.rules_changed().map(|()| Event::Rules).boxed()
}

/// Classifies an error from [`Relay::answers`].
fn ended_by(error: SqlError) -> End {
    if error.code == ADMIN_SHUTDOWN { End::Lost(error.into()) } else { End::Cut(error) }
}

fn after(pause: Duration, event: Event) -> BoxFuture<'static, Event> {
    sleep(pause).map(|()| event).boxed()
}

fn cut(reason: Refusal) -> Event {
    Event::Over(End::Cut(reason.into()))
}

fn stopped() -> Refusal {
    Refusal::new(Cause::Ended, "the gate is stopping", "connect again")
}
