//! Moves a connection to a newer login between two transactions, and logs why when it cannot.

use std::{io, sync::Arc, time::Duration};

use futures::FutureExt as _;
use tokio::time::timeout;

use super::{Connection, End, Event, after, events_of};
use crate::{
    Caller,
    postgres::{
        Visit,
        backend::process_id_of,
        carry::State,
        login,
        relay::{Pause, Standing},
        upstream::UpstreamError,
        wire::LOCK_NOT_AVAILABLE,
    },
};

/// The caller waits during a move, so a new connection that takes longer is given up.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Before a move is tried again: when too many others are moving, when something holds the connection, and after a failure.
const BUSY_PAUSE: Duration = Duration::from_millis(25);
const HELD_PAUSE: Duration = Duration::from_secs(1);
const FAILED_PAUSES: [Duration; 4] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(5), Duration::from_secs(30)];
/// After this long without a request, a caller is not about to ask for the id of its last INSERT.
const SILENCE: Duration = Duration::from_secs(1);
/// After this many times [`SILENCE`], the log says what a connection is busy with.
const SILENCES_BEFORE_LOG: u32 = 5;

#[derive(Default)]
pub(super) struct MoveProgress {
    /// What the last move has taken along.
    carried: Option<State>,
    /// The connection has moved to a login of the same name.
    pub is_single_user: bool,
    failures: usize,
    /// Why it has not moved, as last logged.
    logged: String,
    /// The number of requests that there were [`SILENCE`] ago, and how many times in a row it has stayed the same.
    requests: Option<u64>,
    silences: u32,
}

impl Connection {
    pub(super) fn check_waiting(&mut self) {
        if self.is_replication() {
            return self.log_stay("it is a replication connection");
        }
        let before = self.moves.requests.replace(self.relay.requests);
        let is_silent = before == self.moves.requests;
        self.moves.silences = if is_silent { self.moves.silences + 1 } else { 0 };
        if is_silent {
            self.relay.was_silent();
        }
        if before.is_some() && self.relay.pause == Pause::ToMove {
            match self.relay.why_busy() {
                Some(why) if self.moves.silences >= SILENCES_BEFORE_LOG => self.log_stay(why),
                _ if self.relay.awaits_id() => {
                    self.log_stay("it inserts without a pause, and may ask for `currval` or `lastval`");
                }
                Some(_) | None => {}
            }
        }
        self.login_events.push(after(SILENCE, Event::Waiting));
    }

    /// An error ends the connection. A move that fails otherwise leaves the old upstream in use.
    pub(super) async fn try_to_move(&mut self) -> Result<(), End> {
        self.relay.pause = Pause::No;
        let (shared, session) = (Arc::clone(&self.relay.guard.shared), self.relay.guard.session.clone());
        let is_between_answers = self.relay.is_between_answers() && self.upstream.peer.input.is_empty();
        let Some(_turn) = shared.moves.try_acquire().ok().filter(|_| is_between_answers) else {
            self.login_events.push(after(BUSY_PAUSE, Event::Move));
            return Ok(());
        };
        self.backend.begin_move();
        let moved = tokio::select! {
            moved = self.move_on() => moved?,
            why = session.ended() => return Err(End::Cut(why.into())),
        };
        self.end_move();
        if let Err((why, pause)) = moved {
            self.log_stay(&why);
            self.login_events.push(after(pause, Event::Move));
        }
        Ok(())
    }

    /// A rotation of a single user ends with all its sessions cut, also those that have just moved. Otherwise the loss is the end.
    pub(super) async fn reconnect(&mut self, loss: End) -> Result<(), End> {
        let state =
            self.moves.carried.take().filter(|_| self.relay.standing == Standing::Terminated).ok_or(loss)?;
        let session = self.relay.guard.session.clone();
        self.backend.begin_move();
        tokio::select! {
            moved = self.take_along(state) => moved?.map_err(End::Lost)?,
            why = session.ended() => return Err(End::Cut(why.into())),
        }
        self.end_move();
        Ok(())
    }

    /// For a new connection whose process id another caller still knows as its own.
    pub(super) async fn replace_first_upstream(&mut self) -> Result<(), End> {
        if let Err(error) = self.take_along(State::default()).await? {
            tracing::warn!(%error, "two connections share a process id, so `pg_cancel_backend` may reach the wrong one");
        }
        self.relay.standing = Standing::Used;
        Ok(())
    }

    /// A request that was sent and cancelled during the move has not reached any upstream.
    fn end_move(&mut self) {
        if self.backend.end_move() {
            self.is_caller_gone |= matches!(self.caller.read().now_or_never(), Some(Err(_)));
            self.relay.is_cancelled = !self.caller.input.is_empty();
        }
    }

    /// The inner error says why it stays, and for how long.
    async fn move_on(&mut self) -> Result<Result<(), (String, Duration)>, End> {
        let state = tokio::select! {
            state = State::of(&mut self.upstream, self.login.username(), &self.relay) => state,
            why = self.login.ended() => return Err(End::Cut(why.into())),
        };
        self.pass_aside()?;
        let error = match state {
            Ok(state) if !state.blockers.is_empty() => {
                return Ok(Err((
                    format!("it has {}", Vec::from_iter(state.blockers).join(", ")),
                    HELD_PAUSE,
                )));
            }
            Ok(state) => match self.take_along(state).await? {
                Ok(()) => return Ok(Ok(())),
                Err(error) => error,
            },
            Err(UpstreamError::Sql(error)) if !error.is_fatal => error.into(),
            Err(error) => return Err(End::Lost(error)),
        };
        if matches!(&error, UpstreamError::Sql(error) if error.code == LOCK_NOT_AVAILABLE) {
            let why = "a locked table has a row policy, or is used by one of its prepared statements";
            return Ok(Err((why.to_owned(), HELD_PAUSE)));
        }
        let pause = FAILED_PAUSES[self.moves.failures.min(FAILED_PAUSES.len() - 1)];
        self.moves.failures += 1;
        Ok(Err((format!("the move has failed: {error}"), pause)))
    }

    /// Replaces the upstream by one with the current login and `state`. After the inner error nothing has changed.
    async fn take_along(&mut self, state: State) -> Result<Result<(), UpstreamError>, End> {
        let visit @ Visit { shared, session, database, .. } = &self.relay.guard;
        let prepare = timeout(MOVE_TIMEOUT, async {
            let login = login(session).await.map_err(io::Error::other)?;
            let mut new = shared.connect(&login, database, &self.parameters).await?;
            let restored = if visit.is_former_process_id(process_id_of(&new.canceller)) {
                Err(io::Error::other("a caller still knows the new process id as its own").into())
            } else {
                state.restore(&mut new).await
            };
            match restored {
                Ok(statements) => Ok((login, new, statements)),
                Err(error) => {
                    new.close().await;
                    Err(error)
                }
            }
        });
        let (login, new, statements) =
            match prepare.await.unwrap_or_else(|late| Err(UpstreamError::Io(late.into()))) {
                Ok(prepared) => prepared,
                Err(error) => return Ok(Err(error)),
            };
        if state.listens() {
            // Both listen now. What only the old one has heard is fetched, so a notification is doubled rather than lost.
            if !matches!(timeout(MOVE_TIMEOUT, self.upstream.sync()).await, Ok(Ok(_))) {
                tracing::warn!("the old upstream was lost during a move; a notification may be missing");
            }
            self.pass_aside()?;
        }
        self.relay.replace_statements(statements);
        self.backend.set_upstream(new.canceller.clone());
        tracing::debug!(from = self.login.username(), to = login.username(), "a connection has moved");
        std::mem::replace(&mut self.upstream, new).close().await;
        let is_single_user = login.username() == self.login.username();
        (self.login_events, self.login) = (events_of(&login), login);
        // A listener would miss notifications between two connections, and must know.
        self.relay.standing = if state.listens() { Standing::Used } else { Standing::AsMoved };
        self.moves = MoveProgress { carried: Some(state), is_single_user, ..MoveProgress::default() };
        self.pass_parameters().map(Ok)
    }

    fn pass_aside(&mut self) -> Result<(), End> {
        self.relay.answers(&mut self.upstream.aside, &mut self.caller.output).map_err(End::Cut)
    }

    fn log_stay(&mut self, why: &str) {
        if self.moves.logged != why {
            let Caller { listener, task, .. } = &**self.relay.guard.session.caller();
            let (login, pid) = (self.login.username(), self.backend.process_id());
            tracing::warn!(listener, task, login, pid, "a connection keeps its old login: {why}");
            why.clone_into(&mut self.moves.logged);
        }
    }
}
