//! Caches the latest findings summary for each selector, because on a large cluster computing one takes longer than a
//! page may wait.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use model::{State, resource::notification::ResourceSelector, time::Span};
use tokio::sync::{Semaphore, watch};

use super::FindingsSummary;
use crate::{DashboardContext, request::PageRequest};

const MAX_CACHED_SELECTORS: usize = 32;
/// Up to this many credentials, each page waits for a summary of the exact state that it shows.
/// A consumer counts as [`CONSUMER_WEIGHT`] credentials.
const SMALL_CLUSTER_SIZE: usize = 5_000;
const CONSUMER_WEIGHT: usize = 10;
/// A summary expires even if the state is unchanged, because deadlines pass.
const SUMMARY_TTL: Span = Span::seconds(1);
/// How long a page waits for a new summary on a large cluster.
const REFRESH_WAIT: Duration = Duration::from_millis(40);
/// On a large cluster, a selector is not refreshed again for this multiple of the time that its last refresh took.
const COOLDOWN_FACTOR: u32 = 4;
const MAX_CONCURRENT_REFRESHES: usize = 2;

pub(crate) struct FindingsCache {
    /// Most recently used first.
    slots: Mutex<VecDeque<Arc<SummarySlot>>>,
    refresh_permits: Arc<Semaphore>,
}

struct SummarySlot {
    selector: ResourceSelector,
    latest: watch::Sender<Option<Arc<FindingsSummary>>>,
    refresh_permit: Arc<Semaphore>,
}

impl Default for FindingsCache {
    fn default() -> Self {
        Self { slots: Mutex::default(), refresh_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_REFRESHES)) }
    }
}

/// Returns the summary of `state`. On a large cluster this may be an older summary, or `None` if there is none yet.
pub(crate) async fn current_summary(
    request: &PageRequest,
    state: &Arc<State>,
    selector: &ResourceSelector,
) -> Option<Arc<FindingsSummary>> {
    let slot = request.context().findings_cache.slot_for(selector);
    if let Some(fresh) = slot.get_if_fresh(request, state) {
        return Some(fresh);
    }
    if is_small_cluster(state) {
        let (context, state) = (Arc::clone(request.context()), Arc::clone(state));
        return slot.refresh_on_blocking_pool(context, state).await;
    }
    let mut updates = slot.latest.subscribe();
    if slot.try_start_refresh(request.context(), state) {
        // A timeout is not an error: the latest summary is returned either way.
        let _ = tokio::time::timeout(REFRESH_WAIT, updates.changed()).await;
    }
    slot.latest.borrow().clone()
}

/// Like [`current_summary`], but uses this node's local state and does not wait on a large cluster.
pub(crate) fn local_summary(
    request: &PageRequest,
    selector: &ResourceSelector,
) -> Option<Arc<FindingsSummary>> {
    let (slot, state) = (request.context().findings_cache.slot_for(selector), request.local_state());
    if let Some(fresh) = slot.get_if_fresh(request, &state) {
        return Some(fresh);
    }
    if is_small_cluster(&state) {
        return Some(slot.refresh(request.context(), &state));
    }
    slot.try_start_refresh(request.context(), &state);
    slot.latest.borrow().clone()
}

fn is_small_cluster(state: &State) -> bool {
    state.credentials().len() + CONSUMER_WEIGHT * state.consumers().len() <= SMALL_CLUSTER_SIZE
}

impl FindingsCache {
    fn slot_for(&self, selector: &ResourceSelector) -> Arc<SummarySlot> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let existing =
            slots.iter().position(|slot| slot.selector == *selector).and_then(|index| slots.remove(index));
        let slot = existing.unwrap_or_else(|| {
            let (latest, refresh_permit) = (watch::Sender::new(None), Arc::new(Semaphore::new(1)));
            Arc::new(SummarySlot { selector: selector.clone(), latest, refresh_permit })
        });
        slots.push_front(Arc::clone(&slot));
        slots.truncate(MAX_CACHED_SELECTORS);
        slot
    }
}

impl SummarySlot {
    fn get_if_fresh(&self, request: &PageRequest, state: &State) -> Option<Arc<FindingsSummary>> {
        let latest = self.latest.borrow().clone();
        latest.filter(|summary| {
            summary.state_digest == state.digest() && request.now.since(summary.computed_at) < SUMMARY_TTL
        })
    }

    fn refresh(&self, context: &DashboardContext, state: &State) -> Arc<FindingsSummary> {
        let (now, view) = (context.consensus.now(), context.consensus.view());
        let summary = Arc::new(FindingsSummary::compute(state, &self.selector, now, &view));
        self.latest.send_replace(Some(Arc::clone(&summary)));
        summary
    }

    async fn refresh_on_blocking_pool(
        self: Arc<Self>,
        context: Arc<DashboardContext>,
        state: Arc<State>,
    ) -> Option<Arc<FindingsSummary>> {
        let result = tokio::task::spawn_blocking(move || self.refresh(&context, &state)).await;
        result
            .inspect_err(|error| tracing::error!("failed to compute findings for the dashboard: {error}"))
            .ok()
    }

    /// Starts a refresh in the background unless a limit prevents it. Returns whether one was started.
    fn try_start_refresh(self: &Arc<Self>, context: &Arc<DashboardContext>, state: &Arc<State>) -> bool {
        let Ok(slot_permit) = Arc::clone(&self.refresh_permit).try_acquire_owned() else { return false };
        let Ok(global_permit) = Arc::clone(&context.findings_cache.refresh_permits).try_acquire_owned()
        else {
            return false;
        };
        let refresh = Arc::clone(self).refresh_on_blocking_pool(Arc::clone(context), Arc::clone(state));
        tokio::spawn(async move {
            let started = Instant::now();
            refresh.await;
            drop(global_permit);
            tokio::time::sleep(started.elapsed() * COOLDOWN_FACTOR).await;
            drop(slot_permit);
        });
        true
    }
}
