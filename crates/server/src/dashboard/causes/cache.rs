//! Keeps the last survey of each selection, because one of a large cluster takes longer than a page may.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use model::{State, resource::notification::Selector, time::Span};
use tokio::sync::{Semaphore, watch};

use super::Survey;
use crate::{
    dashboard::request::PageRequest,
    service::{admin::finding::silent, context::ServiceContext},
};

const SELECTIONS: usize = 32;
/// Up to this many credentials every page gets a survey of its own state. A consumer counts as [`CONSUMER_WEIGHT`] of them.
const SMALL: usize = 5_000;
const CONSUMER_WEIGHT: usize = 10;
/// Deadlines pass while the state stays the same.
const FRESH_FOR: Span = Span::seconds(1);
/// How long a page of a large cluster waits for a new survey.
const PATIENCE: Duration = Duration::from_millis(40);
/// After a survey of a large cluster its selection rests this many times as long as it took.
const REST: u32 = 4;
const AT_ONCE: usize = 2;

pub(crate) struct SurveyCache {
    /// The one that was used last comes first.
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

/// The survey of `state`. Of a large cluster it may be an earlier one, or none yet.
pub(in crate::dashboard) async fn current(
    visit: &PageRequest,
    state: &Arc<State>,
    selector: &Selector,
) -> Option<Arc<Survey>> {
    let slot = visit.context().surveys.slot(selector);
    if let Some(fresh) = slot.fresh(visit, state) {
        return Some(fresh);
    }
    if is_small(state) {
        let (context, state) = (Arc::clone(visit.context()), Arc::clone(state));
        return slot.renew_aside(context, state).await;
    }
    let mut renewed = slot.last.subscribe();
    if slot.renew_later(visit.context(), state) {
        // Too late is as good as done: the last one is shown either way.
        let _ = tokio::time::timeout(PATIENCE, renewed.changed()).await;
    }
    slot.last.borrow().clone()
}

/// Like [`current`], for what this node knows, and without waiting for a large cluster.
pub(in crate::dashboard) fn latest(visit: &PageRequest, selector: &Selector) -> Option<Arc<Survey>> {
    let (slot, state) = (visit.context().surveys.slot(selector), visit.local_state());
    if let Some(fresh) = slot.fresh(visit, &state) {
        return Some(fresh);
    }
    if is_small(&state) {
        return Some(slot.renew(visit.context(), &state));
    }
    slot.renew_later(visit.context(), &state);
    slot.last.borrow().clone()
}

fn is_small(state: &State) -> bool {
    state.credentials().len() + CONSUMER_WEIGHT * state.consumers().len() <= SMALL
}

impl SurveyCache {
    fn slot(&self, selector: &Selector) -> Arc<Slot> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let known = slots.iter().position(|it| it.selector == *selector).and_then(|at| slots.remove(at));
        let slot = known.unwrap_or_else(|| {
            let (last, turn) = (watch::Sender::new(None), Arc::new(Semaphore::new(1)));
            Arc::new(Slot { selector: selector.clone(), last, turn })
        });
        slots.push_front(Arc::clone(&slot));
        slots.truncate(SELECTIONS);
        slot
    }
}

impl Slot {
    fn fresh(&self, visit: &PageRequest, state: &State) -> Option<Arc<Survey>> {
        let last = self.last.borrow().clone();
        last.filter(|it| it.digest == state.digest() && visit.now.since(it.at) < FRESH_FOR)
    }

    fn renew(&self, context: &ServiceContext, state: &State) -> Arc<Survey> {
        let now = context.consensus.now();
        let away = silent(&context.consensus.view(), now);
        let survey = Arc::new(Survey::take(state, &self.selector, now, &away));
        self.last.send_replace(Some(Arc::clone(&survey)));
        survey
    }

    /// Off the threads that serve calls.
    async fn renew_aside(
        self: Arc<Self>,
        context: Arc<ServiceContext>,
        state: Arc<State>,
    ) -> Option<Arc<Survey>> {
        let done = tokio::task::spawn_blocking(move || self.renew(&context, &state)).await;
        done.inspect_err(|error| tracing::error!("the dashboard cannot list findings: {error}")).ok()
    }

    /// Says whether a new survey has begun.
    fn renew_later(self: &Arc<Self>, context: &Arc<ServiceContext>, state: &Arc<State>) -> bool {
        let Ok(turn) = Arc::clone(&self.turn).try_acquire_owned() else { return false };
        let Ok(running) = Arc::clone(&context.surveys.running).try_acquire_owned() else { return false };
        let renewal = Arc::clone(self).renew_aside(Arc::clone(context), Arc::clone(state));
        tokio::spawn(async move {
            let began = Instant::now();
            renewal.await;
            drop(running);
            tokio::time::sleep(began.elapsed() * REST).await;
            drop(turn);
        });
        true
    }
}
