//! Moves a connection to a newer login between two transactions, and logs why when it cannot.

use std::{io, sync::Arc, time::Duration};

use futures::FutureExt as _;
use tokio::time::timeout;

use super::{CloseReason, ConnectionEvent, ProxyConnection, delayed_event, subscribe_to_login};
use crate::Caller;
use crate::postgres::DatabaseSession;
use crate::postgres::backend::process_id_of;
use crate::postgres::relay::PauseRequest;
use crate::postgres::relay::UpstreamStatus;
use crate::postgres::require_login;
use crate::postgres::session_state::SessionSnapshot;
use crate::postgres::upstream::UpstreamError;
use crate::postgres::wire::LOCK_NOT_AVAILABLE;

/// The caller waits during a move, so a move that takes longer is abandoned.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delays before retrying a move: when too many connections are moving, when session state blocks it, and after
/// failures.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(25);
const BLOCKED_RETRY_DELAY: Duration = Duration::from_secs(1);
const FAILURE_BACKOFF: [Duration; 4] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(5), Duration::from_secs(30)];
/// After this long without a request, a caller is assumed not to query the id of its last INSERT.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// After this many [`IDLE_INTERVAL`] intervals, log what the connection is busy with.
const IDLE_INTERVALS_BEFORE_LOG: u32 = 5;

#[derive(Default)]
pub(super) struct MoveProgress {
    /// The state that the last move transferred.
    last_snapshot: Option<SessionSnapshot>,
    /// Whether the last move kept the same user name.
    pub is_single_user: bool,
    failures: usize,
    /// The last logged reason for not moving.
    logged_reason: String,
    /// The relay's request count at the last progress check.
    last_request_count: Option<u64>,
    /// For how many consecutive checks that count has not changed.
    idle_intervals: u32,
}

/// The result of an attempt to move, when the connection is still usable.
enum MoveOutcome {
    Moved,
    /// The connection keeps its old upstream.
    Postponed {
        reason: String,
        retry_after: Duration,
    },
}

impl ProxyConnection {
    /// Notes whether the caller is idle, logs what prevents the move, and schedules the next check.
    pub(super) fn check_move_progress(&mut self) {
        if self.is_replication() {
            return self.log_blocked_move("it is a replication connection");
        }
        let previous_count = self.moves.last_request_count.replace(self.relay.request_count);
        let is_idle = previous_count == self.moves.last_request_count;
        self.moves.idle_intervals = if is_idle { self.moves.idle_intervals + 1 } else { 0 };
        if is_idle {
            self.relay.mark_idle();
        }
        if previous_count.is_some() && self.relay.pause == PauseRequest::ToMove {
            match self.relay.busy_reason() {
                Some(reason) if self.moves.idle_intervals >= IDLE_INTERVALS_BEFORE_LOG => {
                    self.log_blocked_move(reason)
                }
                _ if self.relay.may_query_insert_id() => {
                    self.log_blocked_move("it inserts without a pause, and may call `currval` or `lastval`");
                }
                Some(_) | None => {}
            }
        }
        self.login_events.push(delayed_event(IDLE_INTERVAL, ConnectionEvent::CheckMoveProgress));
    }

    /// Attempts a move. An error ends the connection; any other failure leaves the old upstream in use.
    pub(super) async fn try_to_move(&mut self) -> Result<(), CloseReason> {
        self.relay.pause = PauseRequest::No;
        let (shared, session) = (Arc::clone(&self.relay.guard.shared), self.relay.guard.session.clone());
        let is_between_responses = self.relay.is_between_responses() && self.upstream.peer.input.is_empty();
        let permit = if is_between_responses { shared.move_permits.try_acquire().ok() } else { None };
        let Some(_permit) = permit else {
            self.login_events.push(delayed_event(BUSY_RETRY_DELAY, ConnectionEvent::MoveDue));
            return Ok(());
        };
        self.backend.begin_move();
        let outcome = tokio::select! {
            outcome = self.perform_move() => outcome?,
            reason = session.ended() => return Err(CloseReason::Aborted(reason.into())),
        };
        self.end_move();
        if let MoveOutcome::Postponed { reason, retry_after } = outcome {
            self.log_blocked_move(&reason);
            self.login_events.push(delayed_event(retry_after, ConnectionEvent::MoveDue));
        }
        Ok(())
    }

    /// Reconnects if the upstream terminated a session that was unused since its move, and otherwise returns `loss`. A
    /// single-user rotation ends by terminating all of the user's sessions, including those that just moved.
    pub(super) async fn reconnect(&mut self, loss: CloseReason) -> Result<(), CloseReason> {
        let snapshot = match self.moves.last_snapshot.take() {
            Some(snapshot) if self.relay.upstream_status == UpstreamStatus::Terminated => snapshot,
            Some(_) | None => return Err(loss),
        };
        let session = self.relay.guard.session.clone();
        self.backend.begin_move();
        tokio::select! {
            moved = self.replace_upstream(snapshot) => moved?.map_err(CloseReason::UpstreamLost)?,
            reason = session.ended() => return Err(CloseReason::Aborted(reason.into())),
        }
        self.end_move();
        Ok(())
    }

    /// Replaces the upstream of a new connection whose process id another caller still uses as its own.
    pub(super) async fn replace_first_upstream(&mut self) -> Result<(), CloseReason> {
        if let Err(error) = self.replace_upstream(SessionSnapshot::default()).await? {
            tracing::warn!(%error, "two connections share a process id, so `pg_cancel_backend` may reach the wrong one");
        }
        self.relay.upstream_status = UpstreamStatus::Used;
        Ok(())
    }

    /// Ends a move. A request that was sent and cancelled during the move has not reached any upstream, so the relay
    /// must fail it.
    fn end_move(&mut self) {
        // While its cancel request is held, a driver sends no new query, so any input is the cancelled request.
        if let Some(_held_cancel) = self.backend.end_move() {
            self.is_caller_gone |= matches!(self.caller.read().now_or_never(), Some(Err(_)));
            self.relay.is_cancelled = !self.caller.input.is_empty();
        }
    }

    /// Captures the session's state and restores it on a new upstream, unless something blocks the move.
    async fn perform_move(&mut self) -> Result<MoveOutcome, CloseReason> {
        let snapshot = tokio::select! {
            snapshot = SessionSnapshot::capture(&mut self.upstream, self.login.username(), &self.relay) => snapshot,
            reason = self.login.ended() => return Err(CloseReason::Aborted(reason.into())),
        };
        self.forward_deferred()?;
        let error = match snapshot {
            Ok(snapshot) if !snapshot.blockers.is_empty() => {
                let reason = format!("it has {}", Vec::from_iter(snapshot.blockers).join(", "));
                return Ok(MoveOutcome::Postponed { reason, retry_after: BLOCKED_RETRY_DELAY });
            }
            Ok(snapshot) => match self.replace_upstream(snapshot).await? {
                Ok(()) => return Ok(MoveOutcome::Moved),
                Err(error) => error,
            },
            Err(UpstreamError::Sql(error)) if !error.is_fatal => error.into(),
            Err(error) => return Err(CloseReason::UpstreamLost(error)),
        };
        if matches!(&error, UpstreamError::Sql(error) if error.code == LOCK_NOT_AVAILABLE) {
            let reason = "a locked table has a row policy, or is used by one of its prepared statements";
            return Ok(MoveOutcome::Postponed {
                reason: reason.to_owned(),
                retry_after: BLOCKED_RETRY_DELAY,
            });
        }
        let retry_after = FAILURE_BACKOFF[self.moves.failures.min(FAILURE_BACKOFF.len() - 1)];
        self.moves.failures += 1;
        Ok(MoveOutcome::Postponed { reason: format!("the move failed: {error}"), retry_after })
    }

    /// Replaces the upstream with one that uses the current login and has `snapshot`. If the inner result is an error,
    /// nothing has changed.
    async fn replace_upstream(
        &mut self,
        snapshot: SessionSnapshot,
    ) -> Result<Result<(), UpstreamError>, CloseReason> {
        let db_session @ DatabaseSession { shared, session, database, .. } = &self.relay.guard;
        let prepare = timeout(MOVE_TIMEOUT, async {
            let login = require_login(session).await.map_err(io::Error::other)?;
            let mut new_upstream = shared.connect(&login, database, &self.parameters).await?;
            let restored = if db_session.is_former_process_id(process_id_of(&new_upstream.canceller)) {
                Err(io::Error::other("a caller still uses the new process id as its own").into())
            } else {
                snapshot.restore(&mut new_upstream).await
            };
            match restored {
                Ok(statements) => Ok((login, new_upstream, statements)),
                Err(error) => {
                    new_upstream.close().await;
                    Err(error)
                }
            }
        });
        let (login, new_upstream, statements) =
            match prepare.await.unwrap_or_else(|elapsed| Err(UpstreamError::Io(elapsed.into()))) {
                Ok(prepared) => prepared,
                Err(error) => return Ok(Err(error)),
            };
        if snapshot.is_listening() {
            // Both upstreams are listening now. Drain the old one, so that a notification is duplicated rather than
            // lost.
            if !matches!(timeout(MOVE_TIMEOUT, self.upstream.sync()).await, Ok(Ok(_))) {
                tracing::warn!("the old upstream was lost during a move; a notification may be missing");
            }
            self.forward_deferred()?;
        }
        self.relay.replace_statements(statements);
        self.backend.set_upstream(new_upstream.canceller.clone());
        tracing::debug!(from = self.login.username(), to = login.username(), "a connection has moved");
        std::mem::replace(&mut self.upstream, new_upstream).close().await;
        let is_single_user = login.username() == self.login.username();
        (self.login_events, self.login) = (subscribe_to_login(&login), login);
        // A session with `LISTEN` would miss notifications while reconnecting, so its caller must see the disconnect.
        self.relay.upstream_status =
            if snapshot.is_listening() { UpstreamStatus::Used } else { UpstreamStatus::UnusedSinceMove };
        self.moves =
            MoveProgress { last_snapshot: Some(snapshot), is_single_user, ..MoveProgress::default() };
        self.forward_startup_messages().map(Ok)
    }

    fn forward_deferred(&mut self) -> Result<(), CloseReason> {
        self.relay
            .relay_responses(&mut self.upstream.deferred, &mut self.caller.output)
            .map_err(CloseReason::Aborted)
    }

    fn log_blocked_move(&mut self, reason: &str) {
        if self.moves.logged_reason != reason {
            let Caller { listener, task, .. } = &**self.relay.guard.session.caller();
            let (login, pid) = (self.login.username(), self.backend.process_id());
            tracing::warn!(listener, task, login, pid, "a connection keeps its old login: {reason}");
            self.login.set_blocker(reason);
            reason.clone_into(&mut self.moves.logged_reason);
        }
    }
}
