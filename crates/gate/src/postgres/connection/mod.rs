//! One caller's connection: moves bytes through the relay, and acts on what happens to its session and login.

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

/// How often requests that are not judged are recorded.
const COUNT_EVERY: Duration = Duration::from_secs(10);
/// How long a transaction may go on when the gate stops.
const STOP_WITHIN: Duration = Duration::from_secs(5);
/// How long after the loss of the upstream the cluster may still tell its cause: two reviews.
const CAUSE_WITHIN: Duration = Duration::from_millis(600);
const TERMINATE: &[u8] = b"X\0\0\0\x04";

/// Polls only those that have woken it, so a message costs nothing for what the connection waits for besides.
type Events = FuturesUnordered<BoxFuture<'static, Event>>;

enum Event {
    /// From the relay.
    Stopped(Stop),
    Over(End),
    Read(Result<Arc<Statement>, Refusal>),
    Rules,
    Stopping,
    Count(Instant),
    /// The relay has begun to sum up calls, and their window is over.
    Summing,
    Summed,
    /// The relay has some to deliver.
    Signals,
    Move,
    /// Comes regularly while the login is superseded.
    Waiting,
}

enum End {
    /// The caller has said goodbye, or is gone.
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
    /// Those that end with the present login.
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
        // The wait for new rules begins before the mode is chosen, so that no change is missed.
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

    /// Ends the caller's login.
    async fn begin(&mut self) -> Result<(), End> {
        if self.is_replication() {
            self.apply_rules().await.map_err(|refusal| End::Cut(refusal.into()))?;
        } else if self.relay.guard.is_former_process_id(self.backend.process_id()) {
            self.replace_first_upstream().await?;
        }
        // Callers compare the process id with those of notifications, so it is the real one.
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

    /// Nothing passes in either direction while earlier statements are read again.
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
                again = visit.read(&text) => read.push((statement, again?)),
                why = visit.session.ended() => return Err(why),
                why = self.login.ended() => return Err(why),
            }
        }
        self.relay.judge_again(read)
    }

    /// The caller gets its answer only afterwards, so a signal cannot hit a statement that is sent after that answer.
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

    /// Names the lock or revocation that the upstream has acted on before the gate heard of it.
    async fn explain(&mut self, end: End) -> End {
        let End::Lost(error) = end else { return end };
        // Where a rotation is the likely cause, the caller is to connect again at once.
        let is_rotated = self.moves.is_single_user || self.login.is_superseded();
        let within = if is_rotated { Duration::ZERO } else { CAUSE_WITHIN };
        let cause = self.relay.guard.session.cause_of_loss(&self.login, within).await;
        End::Lost(cause.map_or(error, |why| UpstreamError::Sql(why.into())))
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

    /// Reads and writes until neither side can go on. The runtime's budget for a task keeps that from being for ever.
    fn pump(&mut self, context: &mut Context<'_>) -> Poll<Result<Event, End>> {
        let (caller, upstream, relay) = (&mut self.caller, &mut self.upstream.peer, &mut self.relay);
        let lost = |error: io::Error| End::Lost(error.into());
        // An upstream that had nothing to read wakes the task again, and is not asked twice.
        let mut may_read = true;
        loop {
            let (is_blocked, mut needed) = (caller.output.len() >= BATCH_BYTES, BATCH_BYTES);
            if may_read && !is_blocked {
                may_read = upstream.poll_read(context).map_err(lost)?.is_ready();
            }
            let mut goes_on = may_read && !is_blocked;
            relay.answers(&mut upstream.input, &mut caller.output).map_err(ended_by)?;
            if !relay.signals.is_empty() {
                return Poll::Ready(Ok(Event::Signals));
            }
            if matches!(caller.poll_write(context), Poll::Ready(Err(_))) {
                caller.output.consume(caller.output.len());
                self.is_caller_gone = true;
            }
            goes_on |= is_blocked && caller.output.len() < BATCH_BYTES;

            // A failed write shows as the end of the upstream's answers, which may still say why.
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

            // What a caller has sent before its goodbye is still done. Without one, what runs is cancelled.
            if self.is_caller_gone && !relay.has_left && !caller.input.bytes().ends_with(TERMINATE) {
                return Poll::Ready(Err(End::Left));
            }
            if !self.is_caller_gone
                && caller.input.len() < needed
                && let Poll::Ready(read) = caller.poll_read(context)
            {
                self.is_caller_gone = read.is_err();
                goes_on = true;
            }
            if !goes_on {
                return Poll::Pending;
            }
        }
    }

    /// Passes on what a new upstream has said at its login.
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
        tracing::debug!(task = relay.guard.session.caller().task, why, "a connection ends");
        relay.record_cut(why);
        let error = error.filter(|_| relay.is_between_answers() && !relay.has_failed);
        let close = async {
            if is_running {
                // PgBouncer finds the query only while the connection is open. The second is for the next one of a pipeline.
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

/// For an error of [`Relay::answers`].
fn ended_by(error: SqlError) -> End {
    if error.code == ADMIN_SHUTDOWN { End::Lost(error.into()) } else { End::Cut(error) }
}

fn after(pause: Duration, event: Event) -> BoxFuture<'static, Event> {
    sleep(pause).map(|()| event).boxed()
}

fn cut(why: Refusal) -> Event {
    Event::Over(End::Cut(why.into()))
}

fn stopped() -> Refusal {
    Refusal::new(Cause::Ended, "the gate is stopping", "connect again")
}
