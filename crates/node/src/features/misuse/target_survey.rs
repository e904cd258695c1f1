//! The leader surveys each target's sessions, logins and rights, and commits the changes. The model interprets them.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use model::{level::Level, name::TargetName, refusal::Refusal};
use provider_sdk::Fault;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::{
    consensus::ConsensusError,
    cooperative::run_blocking,
    service::{
        access_expiry::check_access_expiry,
        context::ServiceContext,
        revived_logins::{RevivalScope, check_ended_logins},
    },
    task::{self, TaskError},
};

/// How often sessions are checked while a break-glass login waits for its first use.
const TICK: Duration = Duration::from_secs(1);
/// About once an hour.
const SURVEYS_PER_EXPIRY_CHECK: u64 = 120;
const MAX_CONCURRENT_SURVEYS: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(20);
/// A slow target is surveyed less often: the next survey waits this many times as long as the last one took.
const BACKOFF_FACTOR: u32 = 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SurveyDepth {
    Sessions,
    Everything,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SurveyError {
    #[error(transparent)]
    Task(#[from] TaskError),
    #[error(transparent)]
    Target(#[from] Fault),
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

struct SurveySchedule {
    due: Instant,
    is_running: bool,
    /// The number of the next complete survey.
    number: u64,
}

pub async fn run(context: &ServiceContext) -> Infallible {
    let survey_interval = context.limits.survey_interval;
    let mut schedules: BTreeMap<TargetName, SurveySchedule> = BTreeMap::new();
    let mut running = FuturesUnordered::new();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            Some((name, schedule)) = running.next() => {
                schedules.insert(name, schedule);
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
            let schedule = schedules.entry(name.clone()).or_insert(SurveySchedule {
                due: now + survey_interval,
                is_running: false,
                number: 0,
            });
            let awaits_use = state.has_unused_break_glass_at(name);
            if !schedule.is_running && (awaits_use || schedule.due <= now) {
                candidates.push((!awaits_use, schedule.due, name.clone(), schedule.number));
            }
        }
        candidates.sort();
        for (_, due, name, number) in candidates.into_iter().take(MAX_CONCURRENT_SURVEYS - running.len()) {
            schedules.insert(name.clone(), SurveySchedule { due, is_running: true, number });
            running.push(run_scheduled_survey(context, name, due, number));
        }
    }
}

/// Surveys a target, and returns its next schedule.
async fn run_scheduled_survey(
    context: &ServiceContext,
    name: TargetName,
    due: Instant,
    number: u64,
) -> (TargetName, SurveySchedule) {
    let started = Instant::now();
    let depth = if due <= started { SurveyDepth::Everything } else { SurveyDepth::Sessions };
    if let Err(error) = survey_target(context, &name, depth, TIMEOUT).await {
        tracing::info!(target = %name, error = error.to_string(), "failed to survey sessions and rights");
    }
    if depth == SurveyDepth::Sessions {
        return (name, SurveySchedule { due, is_running: false, number });
    }
    let pause = context.limits.survey_interval.max(started.elapsed() * BACKOFF_FACTOR);
    if let Err(error) = check_ended_logins(context, &name, RevivalScope::Survey(number), TIMEOUT).await {
        tracing::warn!(target = %name, error = error.to_string(), "failed to check that ended logins stay disabled");
    }
    if number.is_multiple_of(SURVEYS_PER_EXPIRY_CHECK) {
        let state = context.consensus.local();
        let credentials =
            state.credentials_at(&name).into_iter().filter_map(|name| state.credentials().get(name));
        if let Err(error) = check_access_expiry(context, &state, &name, credentials.collect(), TIMEOUT).await
        {
            tracing::info!(target = %name, error = error.to_string(), "failed to read when Revolve's access expires");
        }
    }
    (name, SurveySchedule { due: Instant::now() + pause, is_running: false, number: number + 1 })
}

/// Surveys one target and commits the changes.
pub(crate) async fn survey_target(
    context: &ServiceContext,
    name: &TargetName,
    depth: SurveyDepth,
    timeout: Duration,
) -> Result<(), SurveyError> {
    let state = context.consensus.local();
    // Recording survey results needs feature level 3.
    if state.level() < Level::THIRD || state.is_observing() {
        return Ok(());
    }
    let check = task::build_check(&state, &*context.keys, name, None)?;
    let watched_principals =
        (depth == SurveyDepth::Everything).then(|| run_blocking(|| state.watched_principals_at(name)));
    let survey = workers::survey_target(check, watched_principals, Arc::clone(&context.tools), timeout).await;
    let Some(survey) = survey? else { return Ok(()) };
    for command in run_blocking(|| state.account_changes(name, &survey, context.consensus.now())) {
        context.consensus.propose("system".into(), command.into()).await??;
    }
    Ok(())
}
