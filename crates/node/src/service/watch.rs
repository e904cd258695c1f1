//! The leader surveys each target's sessions, logins and rights, and commits the changes. The model interprets them.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use model::{level::Level, name::TargetName, refusal::Refusal};
use provider_sdk::Fault;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::context::ServiceContext;
use crate::{
    consensus::ConsensusError,
    pace::aside,
    reconcile::task::{self, TaskError},
};

/// How often sessions are checked while a break-glass login waits for its first use.
const TICK: Duration = Duration::from_secs(1);
const AT_ONCE: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(20);
/// A slow target is surveyed less often: the next survey waits this many times as long as the last one took.
const REST_FACTOR: u32 = 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Sessions,
    Everything,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SurveyError {
    #[error(transparent)]
    Task(#[from] TaskError),
    #[error(transparent)]
    Target(#[from] Fault),
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

struct Turn {
    due: Instant,
    is_running: bool,
}

pub async fn run(context: &ServiceContext) -> Infallible {
    let every = context.limits.watch_every;
    let mut schedules: BTreeMap<TargetName, Turn> = BTreeMap::new();
    let mut running = FuturesUnordered::new();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            Some((name, due)) = running.next() => {
                schedules.insert(name, Turn { due, is_running: false });
                continue;
            }
        }
        if !context.consensus.watch().borrow().is_leader {
            continue;
        }
        let (state, now) = (context.consensus.local(), Instant::now());
        schedules.retain(|name, _| state.targets().contains(name));
        let mut candidates = Vec::new();
        for (name, _) in state.targets().iter() {
            let schedule =
                schedules.entry(name.clone()).or_insert(Turn { due: now + every, is_running: false });
            let awaits_use = state.awaits_use_at(name);
            if !schedule.is_running && (awaits_use || schedule.due <= now) {
                candidates.push((!awaits_use, schedule.due, name.clone()));
            }
        }
        candidates.sort();
        for (_, due, name) in candidates.into_iter().take(AT_ONCE - running.len()) {
            schedules.insert(name.clone(), Turn { due, is_running: true });
            running.push(take_turn(context, name, due));
        }
    }
}

/// Surveys a target, and returns when it is next due.
async fn take_turn(context: &ServiceContext, name: TargetName, due: Instant) -> (TargetName, Instant) {
    let started = Instant::now();
    let depth = if due <= started { Depth::Everything } else { Depth::Sessions };
    if let Err(error) = look(context, &name, depth, TIMEOUT).await {
        tracing::info!(target = %name, error = error.to_string(), "failed to survey sessions and rights");
    }
    let rest = context.limits.watch_every.max(started.elapsed() * REST_FACTOR);
    (name, if depth == Depth::Everything { Instant::now() + rest } else { due })
}

/// Surveys one target and commits the changes.
pub(super) async fn look(
    context: &ServiceContext,
    name: &TargetName,
    depth: Depth,
    timeout: Duration,
) -> Result<(), SurveyError> {
    let state = context.consensus.local();
    if state.level() < Level::THIRD || state.is_observing() {
        return Ok(());
    }
    let check = task::check(&state, &*context.keys, name, None)?;
    let watched = (depth == Depth::Everything).then(|| aside(|| state.watched_at(name)));
    let survey = workers::survey(check, watched, Arc::clone(&context.tools), timeout).await;
    let Some(survey) = survey? else { return Ok(()) };
    for command in aside(|| state.account_changes(name, &survey, context.consensus.now())) {
        context.consensus.propose("system".to_owned(), command.into()).await??;
    }
    Ok(())
}
