//! Computes calendars one at a time on the blocking thread pool, and caches each for a minute.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::http::StatusCode;
use model::{
    State,
    time::{Span, Time},
};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinError,
};

use super::{forecast::Calendar, query::Query};
use crate::{DashboardContext, layout::PageError};

const TTL: Span = Span::minutes(1);
/// A calendar older than this is not shown, even while its replacement is being computed.
const SHOWN_FOR: Span = Span::minutes(5);
/// How long a request waits for a calendar. If it takes longer, a live refresh fills it in.
const WAIT: Duration = Duration::from_millis(40);
const KEPT: usize = 64;
/// Maximum number of queued computations. If the queue is full, the page tries again on its next refresh.
const QUEUED: usize = 8;

pub(crate) struct Calendars {
    slots: Mutex<HashMap<Query, watch::Sender<Slot>>>,
    pub(super) turn: Semaphore,
}

#[derive(Clone, Debug, thiserror::Error)]
enum CalendarError {
    #[error("the node is shutting down")]
    ShuttingDown,
    #[error("{0}")]
    TaskFailed(Arc<JoinError>),
}

#[derive(Default)]
struct Slot {
    outcome: Option<Result<Arc<Calendar>, CalendarError>>,
    finished: Time,
    is_queued: bool,
}

impl Default for Calendars {
    fn default() -> Self {
        Self { slots: Mutex::default(), turn: Semaphore::new(1) }
    }
}

/// Returns the newest calendar for `query`, or `None` while the first one is being computed.
pub(super) async fn get(
    context: &Arc<DashboardContext>,
    state: &Arc<State>,
    query: &Query,
) -> Result<Option<Arc<Calendar>>, PageError> {
    let now = context.consensus.now();
    let Some(mut slot) = renew(context, state, query, now) else { return Ok(None) };
    tokio::select! {
        _ = slot.wait_for(|slot| !slot.is_queued) => {}
        () = tokio::time::sleep(WAIT) => {}
    }
    let slot = slot.borrow();
    slot.outcome.clone().filter(|_| now.since(slot.finished) < SHOWN_FOR).transpose().map_err(|error| {
        let message = format!("failed to compute the calendar: {error}; try again in a minute");
        PageError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    })
}

/// Queues a computation unless the calendar is fresh, it is already queued, or the queue is full.
fn renew(
    context: &Arc<DashboardContext>,
    state: &Arc<State>,
    query: &Query,
    now: Time,
) -> Option<watch::Receiver<Slot>> {
    let mut slots = context.calendars.slots.lock().unwrap_or_else(PoisonError::into_inner);
    let has_room = slots.values().filter(|slot| slot.borrow().is_queued).count() < QUEUED;
    let is_current = |slot: &Slot| slot.is_queued || now.since(slot.finished) < TTL;
    if !has_room || slots.get(query).is_some_and(|slot| is_current(&slot.borrow())) {
        return slots.get(query).map(watch::Sender::subscribe);
    }
    if slots.len() >= KEPT {
        let done = slots.iter().filter(|(_, slot)| !slot.borrow().is_queued);
        let oldest = done.min_by_key(|(_, slot)| slot.borrow().finished).map(|(query, _)| query.clone());
        slots.retain(|query, _| Some(query) != oldest.as_ref());
    }
    let slot = slots.entry(query.clone()).or_insert_with(|| watch::Sender::new(Slot::default()));
    slot.send_modify(|slot| slot.is_queued = true);
    tokio::spawn(work_out(Arc::clone(context), Arc::clone(state), query.clone(), now, slot.clone()));
    Some(slot.subscribe())
}

async fn work_out(
    context: Arc<DashboardContext>,
    state: Arc<State>,
    query: Query,
    now: Time,
    slot: watch::Sender<Slot>,
) {
    let _permit = context.calendars.turn.acquire().await.expect("the semaphore is never closed");
    let shutdown = context.shutdown.clone();
    let outcome = tokio::task::spawn_blocking(move || Calendar::of(&state, &query, now, &shutdown)).await;
    let outcome = match outcome {
        Ok(_) if context.shutdown.is_cancelled() => Err(CalendarError::ShuttingDown),
        Ok(calendar) => Ok(Arc::new(calendar)),
        Err(error) => Err(CalendarError::TaskFailed(Arc::new(error))),
    };
    slot.send_replace(Slot { outcome: Some(outcome), finished: context.consensus.now(), is_queued: false });
}
