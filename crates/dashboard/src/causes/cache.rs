//! Caches the latest findings summary for each selector, because on a large cluster computing one takes longer than a
//! page may wait.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use model::{State, resource::notification::Selector, time::Span};
use node::service::admin::finding::silent;
use tokio::sync::{Semaphore, watch};

use super::Survey;
use crate::{DashboardContext, request::PageRequest};

const SELECTIONS: usize = 32;
/// Up to this many credentials, each page waits for a summary of the exact state that it shows.
/// A consumer counts as [`CONSUMER_WEIGHT`] credentials.
const SMALL: usize = 5_000;
const CONSUMER_WEIGHT: usize = 10;
/// A summary expires even if the state is unchanged, because deadlines pass.
const FRESH_FOR: Span = Span::seconds(1);
/// How long a page waits for a new summary on a large cluster.
const PATIENCE: Duration = Duration::from_millis(40);
/// On a large cluster, a selector is not refreshed again for this multiple of the time that its last refresh took.
const REST: u32 = 4;
const AT_ONCE: usize = 2;

pub(crate) struct SurveyCache {
    /// Most recently used first.
    slots: Mutex<VecDeque<Arc<Slot>>>,
    running: Arc<Semaphore>,
}

struct Slot {
    selector: Selector,
    last: watch::Sender<Option<Arc<Survey>>>,
    turn: Arc<Semaphore>,
}

impl Default for SurveyCache {
    fn default() -> Self {
        Self { slots: Mutex::default(), running: Arc::new(Semaphore::new(AT_ONCE)) }
    }
}

/// Returns the summary of `state`. On a large cluster this may be an older summary, or `None` if there is none yet.
pub(crate) async fn current(
    request: &PageRequest,
    state: &Arc<State>,
    selector: &Selector,
) -> Option<Arc<Survey>> {
    let slot = request.context().surveys.slot(selector);
    if let Some(fresh) = slot.fresh(request, state) {
        return Some(fresh);
    }
    if is_small(state) {
        let (context, state) = (Arc::clone(request.context()), Arc::clone(state));
        return slot.renew_aside(context, state).await;
    }
    let mut updates = slot.last.subscribe();
    if slot.renew_later(request.context(), state) {
        // A timeout is not an error: the latest summary is returned either way.
        let _ = tokio::time::timeout(PATIENCE, updates.changed()).await;
    }
    slot.last.borrow().clone()
}

/// Like [`current`], but uses this node's local state and does not wait on a large cluster.
pub(crate) fn latest(request: &PageRequest, selector: &Selector) -> Option<Arc<Survey>> {
    let (slot, state) = (request.context().surveys.slot(selector), request.local_state());
    if let Some(fresh) = slot.fresh(request, &state) {
        return Some(fresh);
    }
    if is_small(&state) {
        return Some(slot.renew(request.context(), &state));
    }
    slot.renew_later(request.context(), &state);
    slot.last.borrow().clone()
}

fn is_small(state: &State) -> bool {
    state.credentials().len() + CONSUMER_WEIGHT * state.consumers().len() <= SMALL
}

impl SurveyCache {
    fn slot(&self, selector: &Selector) -> Arc<Slot> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let existing = slots.iter().position(|it| it.selector == *selector).and_then(|at| slots.remove(at));
        let slot = existing.unwrap_or_else(|| {
            let (last, turn) = (watch::Sender::new(None), Arc::new(Semaphore::new(1)));
            Arc::new(Slot { selector: selector.clone(), last, turn })
        });
        slots.push_front(Arc::clone(&slot));
        slots.truncate(SELECTIONS);
        slot
    }
}

impl Slot {
    fn fresh(&self, request: &PageRequest, state: &State) -> Option<Arc<Survey>> {
        let last = self.last.borrow().clone();
        last.filter(|it| it.digest == state.digest() && request.now.since(it.at) < FRESH_FOR)
    }

    fn renew(&self, context: &DashboardContext, state: &State) -> Arc<Survey> {
        let now = context.consensus.now();
        let silent_nodes = silent(&context.consensus.view(), now);
        let summary = Arc::new(Survey::take(state, &self.selector, now, &silent_nodes));
        self.last.send_replace(Some(Arc::clone(&summary)));
        summary
    }

    /// Refreshes the summary on the blocking thread pool.
    async fn renew_aside(
        self: Arc<Self>,
        context: Arc<DashboardContext>,
        state: Arc<State>,
    ) -> Option<Arc<Survey>> {
        let result = tokio::task::spawn_blocking(move || self.renew(&context, &state)).await;
        result
            .inspect_err(|error| tracing::error!("failed to compute findings for the dashboard: {error}"))
            .ok()
    }

    /// Starts a refresh in the background unless a limit prevents it. Returns whether one was started.
    fn renew_later(self: &Arc<Self>, context: &Arc<DashboardContext>, state: &Arc<State>) -> bool {
        let Ok(slot_permit) = Arc::clone(&self.turn).try_acquire_owned() else { return false };
        let Ok(global_permit) = Arc::clone(&context.surveys.running).try_acquire_owned() else {
            return false;
        };
        let refresh = Arc::clone(self).renew_aside(Arc::clone(context), Arc::clone(state));
        tokio::spawn(async move {
            let started = Instant::now();
            refresh.await;
            drop(global_permit);
            tokio::time::sleep(started.elapsed() * REST).await;
            drop(slot_permit);
        });
        true
    }
}
