//! One caller's connection: moves bytes through the relay, and acts on what happens to its session and login.

use std::{
    future::poll_fn,
    io,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use super::{
    Visit,
    buffer::{BATCH_BYTES, Peer},
    carry::State,
    lock, login,
    relay::{ADMIN_SHUTDOWN, Pause, Relay, Standing, Stop},
    upstream::{Upstream, UpstreamError},
    wire::SqlError,
};
use crate::{
    Caller, Cause, Refusal, Statement,
    session::{Login, Session},
};

/// How often requests that are not judged are recorded.
const COUNT_EVERY: Duration = Duration::from_secs(10);
/// How long a transaction may go on when the gate stops.
const STOP_WITHIN: Duration = Duration::from_secs(5);
/// The caller waits during a move, so a new connection that takes longer is given up.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Before a move is tried again: when too many others are moving, when something holds the connection, and after a failure.
const BUSY_PAUSE: Duration = Duration::from_millis(25);
const HELD_PAUSE: Duration = Duration::from_secs(1);
const FAILED_PAUSES: [Duration; 4] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(5), Duration::from_secs(30)];
/// After this long without a request, a caller is not about to ask for the id of its last INSERT.
const SILENCE: Duration = Duration::from_secs(1);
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
    Move,
    /// With the number of requests that there were [`SILENCE`] ago.
    Silence(Option<u64>),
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
    /// What the caller cancels with.
    key: Vec<u8>,
    login: Login,
    upstream: Upstream,
    events: Events,
    /// Those that end with the present login.
    login_events: Events,
    /// What the last move has taken along.
    carried: Option<State>,
    /// It has moved to a login of the same name.
    is_single_user: bool,
    failed_moves: usize,
    /// Why it has not moved, as last logged.
    stays: String,
}

impl Connection {
    pub fn new(
        visit: Visit,
        parameters: Vec<(String, String)>,
        caller: Peer,
        login: Login,
        upstream: Upstream,
    ) -> Self {
        // Callers compare the process id with those of notifications, so it is the real one.
        let process = upstream.canceller.key.first_chunk().copied().unwrap_or([0; 4]);
        let (session, stopping) = (visit.session.clone(), visit.shared.entrance.stopping().clone());
        let events = Events::from_iter([
            next_rules(&session),
            async move { cut(session.ended().await) }.boxed(),
            stopping.cancelled_owned().map(|()| Event::Stopping).boxed(),
            after(COUNT_EVERY, Event::Count(Instant::now())),
        ]);
        let (judges, literals) = (visit.shared.settings.judge, visit.shared.entrance.listener().literals);
        Self {
            relay: Relay::new(visit, judges, literals),
            parameters,
            caller,
            is_caller_gone: false,
            key: [process, rand::random()].concat(),
            login_events: events_of(&login),
            login,
            upstream,
            events,
            carried: None,
            is_single_user: false,
            failed_moves: 0,
            stays: String::new(),
        }
    }

    pub async fn run(mut self) {
        let mut counted = Instant::now();
        let mut outcome = self.use_upstream();
        self.caller.output.message(b'K', &[&self.key]);
        self.caller.output.message(b'Z', &[b"I"]);
        let end = loop {
            if let Err(end) = outcome {
                break end;
            }
            outcome = Ok(());
            match poll_fn(|context| self.poll(context)).await {
                Event::Over(end) => match (self.carried.take(), &end, self.relay.standing) {
                    (Some(state), End::Lost(_), Standing::Terminated) => {
                        outcome = Box::pin(self.reconnect(state)).await
                    }
                    _ => break end,
                },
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
                    outcome = self.relay.judge_again().map_err(|refusal| End::Cut(refusal.into()));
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
                Event::Move if self.relay.pause == Pause::ToStop => {}
                Event::Move => self.relay.pause = Pause::ToMove,
                Event::Silence(before) => self.check_silence(before),
            }
        };
        self.relay.record_count(counted);
        let end = Box::pin(self.explain(end)).await;
        Box::pin(self.end(end)).await;
    }

    fn check_silence(&mut self, before: Option<u64>) {
        if before == Some(self.relay.requests) {
            self.relay.was_silent();
        } else if before.is_some() && self.relay.pause == Pause::ToMove && self.relay.awaits_id() {
            self.log_stay("it inserts without a pause, and may ask for `currval` or `lastval`".to_owned());
        }
        self.login_events.push(after(SILENCE, Event::Silence(Some(self.relay.requests))));
    }

    fn log_stay(&mut self, why: String) {
        if self.stays != why {
            let Caller { listener, task, .. } = &**self.relay.guard.session.caller();
            tracing::warn!(
                listener,
                task,
                login = self.login.username(),
                "a connection keeps its old login: {why}"
            );
            self.stays = why;
        }
    }

    /// Names the lock or revocation that the upstream has acted on before the gate heard of it.
    async fn explain(&mut self, end: End) -> End {
        let End::Lost(error) = end else { return end };
        // Where a rotation is the likely cause, the caller is to connect again at once.
        let is_rotated = self.is_single_user || self.login.is_superseded();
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
        self.pump(context).map(|stop| stop.map_or_else(Event::Over, Event::Stopped))
    }

    /// Reads and writes until neither side can go on. The runtime's budget for a task keeps that from being for ever.
    fn pump(&mut self, context: &mut Context<'_>) -> Poll<Result<Stop, End>> {
        let (caller, upstream, relay) = (&mut self.caller, &mut self.upstream.peer, &mut self.relay);
        let lost = |error: io::Error| End::Lost(error.into());
        loop {
            let (is_blocked, mut needed) = (caller.output.len() >= BATCH_BYTES, BATCH_BYTES);
            let mut goes_on = !is_blocked && upstream.poll_read(context).map_err(lost)?.is_ready();
            relay.answers(&mut upstream.input, &mut caller.output).map_err(ended_by)?;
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
                match stop.map_err(|violation| End::Cut(violation.into()))? {
                    Stop::Starved(_) if self.is_caller_gone => return Poll::Ready(Err(End::Left)),
                    Stop::Starved(bytes) => needed = needed.max(bytes),
                    Stop::Waiting => {}
                    stop @ (Stop::Read(_) | Stop::Paused | Stop::Left) => return Poll::Ready(Ok(stop)),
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

    /// An error ends the connection. A move that fails otherwise leaves the old upstream in use.
    async fn try_to_move(&mut self) -> Result<(), End> {
        self.relay.pause = Pause::No;
        let (shared, session) = (Arc::clone(&self.relay.guard.shared), self.relay.guard.session.clone());
        let is_between_answers = self.relay.is_between_answers() && self.upstream.peer.input.is_empty();
        let Some(_turn) = shared.moves.try_acquire().ok().filter(|_| is_between_answers) else {
            self.login_events.push(after(BUSY_PAUSE, Event::Move));
            return Ok(());
        };
        let moved = tokio::select! {
            moved = self.move_on() => moved?,
            why = session.ended() => return Err(End::Cut(why.into())),
        };
        if let Err((why, pause)) = moved {
            self.log_stay(why);
            self.login_events.push(after(pause, Event::Move));
        }
        Ok(())
    }

    /// The inner error says why it stays, and for how long.
    async fn move_on(&mut self) -> Result<Result<(), (String, Duration)>, End> {
        let state = tokio::select! {
            state = State::of(&mut self.upstream, self.login.username(), &self.relay) => state,
            why = self.login.ended() => return Err(End::Cut(why.into())),
        };
        self.pass_aside()?;
        let state = match state {
            Ok(state) if state.obstacles.is_empty() => state,
            Ok(state) => {
                return Ok(Err((
                    format!("it has {}", Vec::from_iter(state.obstacles).join(", ")),
                    HELD_PAUSE,
                )));
            }
            Err(UpstreamError::Sql(error)) if !error.is_fatal => {
                return Ok(Err(self.failed(&error.to_string())));
            }
            Err(error) => return Err(End::Lost(error)),
        };
        match self.take_along(state).await? {
            Ok(()) => Ok(Ok(())),
            Err(error) => Ok(Err(self.failed(&error.to_string()))),
        }
    }

    /// A rotation of a single user ends with all its sessions cut, also those that have just moved.
    async fn reconnect(&mut self, state: State) -> Result<(), End> {
        let session = self.relay.guard.session.clone();
        tokio::select! {
            moved = self.take_along(state) => moved?.map_err(End::Lost),
            why = session.ended() => Err(End::Cut(why.into())),
        }
    }

    /// Replaces the upstream by one with the current login and `state`. After the inner error nothing has changed.
    async fn take_along(&mut self, state: State) -> Result<Result<(), UpstreamError>, End> {
        let Visit { shared, session, database, .. } = &self.relay.guard;
        let prepare = timeout(MOVE_TIMEOUT, async {
            let login = login(session).await.map_err(io::Error::other)?;
            let mut new = shared.connect(&login, database, &self.parameters).await?;
            let missing = state.restore(&mut new, &self.relay).await?;
            Ok::<_, UpstreamError>((login, new, missing))
        });
        let (login, new, missing) =
            match prepare.await.unwrap_or_else(|late| Err(UpstreamError::Io(late.into()))) {
                Ok(prepared) => prepared,
                Err(error) => return Ok(Err(error)),
            };
        if state.listens {
            // Both listen now. What only the old one has heard is fetched, so a notification is doubled rather than lost.
            if !matches!(timeout(MOVE_TIMEOUT, self.upstream.sync()).await, Ok(Ok(_))) {
                tracing::warn!("the old upstream was lost during a move; a notification may be missing");
            }
            self.pass_aside()?;
        }
        missing.into_iter().for_each(|name| self.relay.miss(name));
        tracing::debug!(from = self.login.username(), to = login.username(), "a connection has moved");
        std::mem::replace(&mut self.upstream, new).close().await;
        self.is_single_user = login.username() == self.login.username();
        (self.login_events, self.login) = (events_of(&login), login);
        (self.failed_moves, self.stays) = (0, String::new());
        // A listener would miss notifications between two connections, and must know.
        self.relay.standing = if state.listens { Standing::Used } else { Standing::AsMoved };
        self.carried = Some(state);
        self.use_upstream().map(Ok)
    }

    fn failed(&mut self, error: &str) -> (String, Duration) {
        let pause = FAILED_PAUSES[self.failed_moves.min(FAILED_PAUSES.len() - 1)];
        self.failed_moves += 1;
        (format!("the move has failed: {error}"), pause)
    }

    fn pass_aside(&mut self) -> Result<(), End> {
        self.relay.answers(&mut self.upstream.aside, &mut self.caller.output).map_err(End::Cut)
    }

    fn use_upstream(&mut self) -> Result<(), End> {
        lock(&self.relay.guard.shared.cancellers).insert(self.key.clone(), self.upstream.canceller.clone());
        self.relay.moved(&mut self.upstream.aside, &mut self.caller.output).map_err(End::Cut)
    }

    async fn end(self, end: End) {
        let Self { mut relay, mut caller, key, login, upstream, events, login_events, .. } = self;
        drop((events, login_events));
        lock(&relay.guard.shared.cancellers).remove(&key);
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
        async move { waiting.superseded().map(|()| Event::Silence(None)).await }.boxed(),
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
