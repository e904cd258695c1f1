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

use super::{forecast::RotationCalendar, query::CalendarQuery};
use crate::{DashboardContext, error::PageError};

const TTL: Span = Span::minutes(1);
/// A calendar older than this is not shown, even while its replacement is being computed.
const MAX_STALE_AGE: Span = Span::minutes(5);
/// How long a request waits for a calendar. If it takes longer, a live refresh fills it in.
const COMPUTE_WAIT: Duration = Duration::from_millis(40);
const MAX_CACHED: usize = 64;
/// Maximum number of queued computations. If the queue is full, the page tries again on its next refresh.
const MAX_QUEUED: usize = 8;

pub(crate) struct CalendarCache {
    slots: Mutex<HashMap<CalendarQuery, watch::Sender<CalendarSlot>>>,
    pub(super) compute_permit: Semaphore,
}

#[derive(Clone, Debug, thiserror::Error)]
enum CalendarError {
    #[error("the node is shutting down")]
    ShuttingDown,
    #[error("{0}")]
    TaskFailed(Arc<JoinError>),
}

#[derive(Default)]
struct CalendarSlot {
    outcome: Option<Result<Arc<RotationCalendar>, CalendarError>>,
    finished_at: Time,
    is_queued: bool,
}

impl Default for CalendarCache {
    fn default() -> Self {
        Self { slots: Mutex::default(), compute_permit: Semaphore::new(1) }
    }
}

/// Returns the newest calendar for `query`, or `None` while the first one is being computed.
pub(super) async fn get_or_compute(
    context: &Arc<DashboardContext>,
    state: &Arc<State>,
    query: &CalendarQuery,
) -> Result<Option<Arc<RotationCalendar>>, PageError> {
    let now = context.consensus.now();
    let Some(mut slot) = queue_if_stale(context, state, query, now) else { return Ok(None) };
    tokio::select! {
        _ = slot.wait_for(|slot| !slot.is_queued) => {}
        () = tokio::time::sleep(COMPUTE_WAIT) => {}
    }
    let slot = slot.borrow();
    if now.since(slot.finished_at) >= MAX_STALE_AGE {
        return Ok(None);
    }
    slot.outcome.clone().transpose().map_err(|error| {
        let message = format!("failed to compute the calendar: {error}; try again in a minute");
        PageError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    })
}

/// Queues a computation unless the calendar is fresh, it is already queued, or the queue is full.
fn queue_if_stale(
    context: &Arc<DashboardContext>,
    state: &Arc<State>,
    query: &CalendarQuery,
    now: Time,
) -> Option<watch::Receiver<CalendarSlot>> {
    let mut slots = context.calendars.slots.lock().unwrap_or_else(PoisonError::into_inner);
    let has_room = slots.values().filter(|slot| slot.borrow().is_queued).count() < MAX_QUEUED;
    let is_current = |slot: &CalendarSlot| slot.is_queued || now.since(slot.finished_at) < TTL;
    if !has_room || slots.get(query).is_some_and(|slot| is_current(&slot.borrow())) {
        return slots.get(query).map(watch::Sender::subscribe);
    }
    if slots.len() >= MAX_CACHED {
        let done = slots.iter().filter(|(_, slot)| !slot.borrow().is_queued);
        let oldest = done.min_by_key(|(_, slot)| slot.borrow().finished_at).map(|(query, _)| query.clone());
        slots.retain(|query, _| Some(query) != oldest.as_ref());
    }
    let slot = slots.entry(query.clone()).or_insert_with(|| watch::Sender::new(CalendarSlot::default()));
    slot.send_modify(|slot| slot.is_queued = true);
    tokio::spawn(compute_calendar(Arc::clone(context), Arc::clone(state), query.clone(), now, slot.clone()));
    Some(slot.subscribe())
}

async fn compute_calendar(
    context: Arc<DashboardContext>,
    state: Arc<State>,
    query: CalendarQuery,
    now: Time,
    slot: watch::Sender<CalendarSlot>,
) {
    let _permit = context.calendars.compute_permit.acquire().await.expect("the semaphore is never closed");
    let shutdown = context.shutdown.clone();
    let outcome =
        tokio::task::spawn_blocking(move || RotationCalendar::compute(&state, &query, now, &shutdown)).await;
    let outcome = match outcome {
        Ok(_) if context.shutdown.is_cancelled() => Err(CalendarError::ShuttingDown),
        Ok(calendar) => Ok(Arc::new(calendar)),
        Err(error) => Err(CalendarError::TaskFailed(Arc::new(error))),
    };
    slot.send_replace(CalendarSlot {
        outcome: Some(outcome),
        finished_at: context.consensus.now(),
        is_queued: false,
    });
}
