//! The leader surveys each target's sessions, logins and rights, and commits the changes. The model interprets them.
//! The same loop checks the health of all targets and stores.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use model::{
    State,
    level::Level,
    name::TargetName,
    refusal::Refusal,
    resource::{credential::ManagedSystem, health::HealthStatus},
};
use provider_sdk::Fault;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::{
    consensus::ConsensusError,
    cooperative::run_blocking,
    service::{
        access_expiry::check_access_expiry,
        context::ServiceContext,
        health::{
            self, HealthResult,
            schedule::{CheckHistory, CheckQueue, SLOW_INTERVALS},
        },
        lost_users::remove_lost_users,
        revived_logins::{RevivalScope, check_ended_logins},
        revived_users::remove_revived_users,
        rewound_target::test_logins_now,
    },
    task::{self, TaskError},
};

/// How often sessions are checked while a break-glass login waits for its first use.
const SESSION_INTERVAL: Duration = Duration::from_millis(900);
/// One regular check starts per tick. Many targets therefore stretch the interval instead of adding load.
const TICK: Duration = Duration::from_millis(250);
/// How often the expiry of Revolve's own access is read: about once an hour.
const SURVEYS_PER_EXPIRY_CHECK: u64 = 120;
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

pub async fn run(context: &ServiceContext) -> Infallible {
    let mut queue = CheckQueue::default();
    // There is no concurrency limit, which stuck systems could use up. The start rate and the timeouts bound this set.
    let mut running = FuturesUnordered::new();
    let (mut awaiting_use, mut scanned_digest, mut next_session_check) = (Vec::new(), None, Instant::now());
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            Some((system, due, history)) = running.next() => {
                queue.finish(system, due, history);
                continue;
            }
        }
        let (state, now) = (context.consensus.local(), Instant::now());
        if !context.consensus.watch().borrow().is_leader || state.is_observing() {
            let was_surveying = scanned_digest.take().is_some();
            if was_surveying {
                running.clear();
                queue = CheckQueue::default();
            }
            next_session_check = now;
            continue;
        }
        queue.follow(&state, now, context.limits.survey_interval);
        if let Some((system, history)) = queue.start_next(now) {
            running.push(run_scheduled_check(context, system, now, history));
        }
        if now < next_session_check {
            continue;
        }
        next_session_check = now + SESSION_INTERVAL;
        if scanned_digest.replace(state.digest()) != Some(state.digest()) {
            awaiting_use = targets_awaiting_use(&state);
        }
        for system in &awaiting_use {
            if let Some((due, history)) = queue.start(system) {
                running.push(run_scheduled_check(context, system.clone(), due, history));
            }
        }
    }
}

fn targets_awaiting_use(state: &State) -> Vec<ManagedSystem> {
    let targets = state.targets().values().filter(|target| state.has_unused_break_glass_at(&target.name));
    targets.map(|target| ManagedSystem::Target(target.name.clone())).collect()
}

/// Checks a system, and returns when it is due again. Before `due`, only the sessions are listed.
async fn run_scheduled_check(
    context: &ServiceContext,
    system: ManagedSystem,
    due: Instant,
    mut history: CheckHistory,
) -> (ManagedSystem, Instant, CheckHistory) {
    let (state, started, previous) = (context.consensus.local(), Instant::now(), history.last);
    let (result, regular_intervals) = match &system {
        ManagedSystem::Target(name) if started < due => {
            let is_newly_refused = !history.is_login_refused()
                && is_login_refused(&survey_and_log(context, name, SurveyDepth::Sessions).await);
            return (system, if is_newly_refused { started } else { due }, history);
        }
        ManagedSystem::Target(name) if health::is_database(context, &state, name) => {
            (check_database(context, name, history.number).await, 1)
        }
        ManagedSystem::Target(name) => {
            (check_service(context, &state, name, history.number).await, SLOW_INTERVALS)
        }
        ManagedSystem::Store(_) => {
            (health::test_access(context, &state, &system, TIMEOUT).await, SLOW_INTERVALS)
        }
    };
    let is_reached = result.status() == HealthStatus::Reached;
    let has_surveyed_database = is_reached && regular_intervals == 1;
    let min_pause = if has_surveyed_database { started.elapsed() * BACKOFF_FACTOR } else { Duration::ZERO };
    history.add_result(&result);
    if !history.is_flapping() && !health::record(context, &state, &system, &result).await {
        // The result proves nothing, because the declaration or Revolve's own login was changing.
        history.last = previous;
    }
    if let ManagedSystem::Target(name) = &system {
        let responds = is_reached || result.status() == HealthStatus::PartlyReached;
        let has_recovered = responds && previous.is_failing() && previous != result.status();
        let starts_refusing = history.last == HealthStatus::Refused && previous != HealthStatus::Refused;
        if has_recovered || starts_refusing {
            test_logins_now(context, name).await;
        }
        if history.number.is_multiple_of(SURVEYS_PER_EXPIRY_CHECK) && !result.is_login_refused() {
            check_expiry(context, name).await;
        }
    }
    history.number += u64::from(regular_intervals);
    let intervals = if health::may_lock_out(&state, &system) {
        history.intervals_to_wait(regular_intervals)
    } else {
        regular_intervals
    };
    let pause = min_pause.max(context.limits.survey_interval * intervals);
    (system, Instant::now() + pause, history)
}

async fn check_database(context: &ServiceContext, name: &TargetName, survey_number: u64) -> HealthResult {
    let survey = survey_and_log(context, name, SurveyDepth::Everything).await;
    if !is_login_refused(&survey)
        && let Err(error) = remove_lost_users(context, name).await
    {
        tracing::warn!(target = %name, error = error.to_string(), "failed to look for temporary users that a restore has lost");
    }
    let ended = if is_login_refused(&survey) {
        Ok(())
    } else {
        let logins = check_ended_and_log(context, name, survey_number).await;
        logins.and(remove_revived_and_log(context, name).await)
    };
    HealthResult::of_survey(&survey, &ended)
}

async fn check_service(
    context: &ServiceContext,
    state: &State,
    name: &TargetName,
    survey_number: u64,
) -> HealthResult {
    if let Some(skipped) = health::skip_if_shared_user_is_refused(state, name) {
        return skipped;
    }
    let result = health::test_access(context, state, &ManagedSystem::Target(name.clone()), TIMEOUT).await;
    if !result.is_login_refused() {
        // Each survey checks different accounts, so counting this result would make the health flap.
        let _ = check_ended_and_log(context, name, survey_number).await;
        let _ = remove_revived_and_log(context, name).await;
    }
    result
}

fn is_login_refused(survey: &Result<(), SurveyError>) -> bool {
    HealthResult::of_survey(survey, &Ok(())).is_login_refused()
}

async fn survey_and_log(
    context: &ServiceContext,
    name: &TargetName,
    depth: SurveyDepth,
) -> Result<(), SurveyError> {
    survey_target(context, name, depth, TIMEOUT).await.inspect_err(|error| {
        tracing::info!(target = %name, error = error.to_string(), "failed to survey sessions and rights");
    })
}

async fn check_ended_and_log(
    context: &ServiceContext,
    name: &TargetName,
    survey_number: u64,
) -> Result<(), SurveyError> {
    let scope = RevivalScope::Survey(survey_number);
    check_ended_logins(context, name, scope, TIMEOUT).await.inspect_err(|error| {
        tracing::warn!(target = %name, error = error.to_string(), "failed to check that ended logins stay disabled");
    })
}

async fn remove_revived_and_log(context: &ServiceContext, name: &TargetName) -> Result<(), SurveyError> {
    Box::pin(remove_revived_users(context, name)).await.inspect_err(|error| {
        tracing::warn!(target = %name, error = error.to_string(), "failed to check that temporary users stay removed");
    })
}

async fn check_expiry(context: &ServiceContext, name: &TargetName) {
    let state = context.consensus.local();
    let credentials: Vec<_> =
        state.credentials_at(name).into_iter().filter_map(|name| state.credentials().get(name)).collect();
    if let Err(error) = check_access_expiry(context, &state, name, credentials, TIMEOUT).await {
        tracing::info!(target = %name, error = error.to_string(), "failed to read when Revolve's access expires");
    }
}

/// Surveys one target and commits the changes. It then fails if one of the servers could not be read.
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
    for command in run_blocking(|| state.account_changes(name, &survey.found, context.consensus.now())) {
        context.consensus.propose("system".into(), command.into()).await??;
    }
    survey.into_complete().map(drop).map_err(SurveyError::Target)
}
