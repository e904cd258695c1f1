//! Performs the same ending for many jobs at one target with a single call. This works only for jobs that disable
//! entire users or close all of their sessions. Every other job is left out, and gets an attempt of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use model::process::attempt::{FailureClass, Step, StepOutcome, UnfinishedStep};
use provider_sdk::{ClosedSessions, Fault, Login, Provider, TargetPlace};

use super::{
    StepTools, describe_closed_sessions, done, failure_outcome, join_notes, open_sessions, places, proof,
    proxy,
};
use crate::{
    crash::crash_point,
    deadline,
    remote::is_unknown_call,
    task::{StepSubject, StepTask},
    thread_pool,
};

const LEFT_OUT: StepOutcome = StepOutcome::Unfinished(UnfinishedStep::LeftOut);

/// Returns an outcome for each task. All must have the same target, and the same step: `Retire` or `Sever`.
pub async fn end_together(
    tasks: Vec<StepTask>,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Vec<StepOutcome> {
    let (tasks, pool_tools) = (Arc::new(tasks), Arc::clone(&tools));
    let pool_tasks = Arc::clone(&tasks);
    let secrets = tasks.iter().flat_map(StepTask::secrets).collect();
    let ended = thread_pool::run(secrets, async move {
        deadline::timeout(within, end_each(&pool_tasks, &*pool_tools))
            .await
            .unwrap_or_else(|_| Err(Fault::retryable(format!("timed out after {} ms", within.as_millis()))))
    });
    match ended.await.flatten() {
        Ok(outcomes) => outcomes,
        // An older worker reports an unknown call as `Unreachable` too, but can still end the logins one by one.
        Err(fault) if fault.class == FailureClass::Unreachable && !is_unknown_call(&fault) => {
            tasks.iter().map(|task| failure_outcome(task, &*tools, fault.clone())).collect()
        }
        Err(fault) => {
            tracing::info!(logins = tasks.len(), %fault, "failed to end logins together; ending them one by one");
            vec![LEFT_OUT; tasks.len()]
        }
    }
}

async fn end_each(tasks: &[StepTask], tools: &dyn StepTools) -> Result<Vec<StepOutcome>, Fault> {
    let known_places = places_for_last_tests(tasks, tools).await?;
    let logins: Vec<Vec<&Login>> =
        tasks.iter().map(|task| whole_users(task, tools, known_places.as_deref())).collect();
    if logins.iter().all(Vec::is_empty) {
        return Ok(vec![LEFT_OUT; tasks.len()]);
    }
    let first = &tasks[0];
    let provider = tools.provider(&first.target, first.access.as_ref())?;
    crash_point!("{}.before", first.step.as_str());
    #[cfg(debug_assertions)]
    crate::crash::pause_before(first.step.as_str()).await;
    let outcomes = if first.step == Step::Retire {
        let all: Vec<Login> = logins.iter().flatten().copied().cloned().collect();
        let notes = provider.accounts().retire_many(&all).await?;
        logins
            .iter()
            .map(|of_task| results_of(of_task, &notes).map_or(LEFT_OUT, |notes| done(join_notes(notes))))
            .collect()
    } else {
        sever_each(first, tasks.iter().zip(&logins).collect(), &*provider).await?
    };
    crash_point!("{}.after", first.step.as_str());
    Ok(outcomes)
}

/// Lists the target's places if that can spare a task its last test. `None` if they are unknown.
async fn places_for_last_tests(
    tasks: &[StepTask],
    tools: &dyn StepTools,
) -> Result<Option<Vec<TargetPlace>>, Fault> {
    let needs_last_test = |task: &&StepTask| match &task.subject {
        StepSubject::Rotation(rotation) if task.step == Step::Retire => rotation
            .retiring
            .iter()
            .any(|version| proof::needs_last_test(task, rotation, tools, version.number)),
        StepSubject::Rotation(_) | StepSubject::Grant(_) => false,
    };
    let Some(task) = tasks.iter().find(needs_last_test) else { return Ok(None) };
    let provider = tools.provider(&task.target, task.access.as_ref())?;
    Ok(deadline::at_most(proof::LAST_TEST_TIMEOUT, provider.places()).await.and_then(Result::ok))
}

async fn sever_each(
    first: &StepTask,
    tasks: Vec<(&StepTask, &Vec<&Login>)>,
    provider: &dyn Provider,
) -> Result<Vec<StepOutcome>, Fault> {
    let users = tasks.iter().flat_map(|(_, logins)| *logins).map(|login| login.principal.clone()).collect();
    let counts = provider.accounts().sever_many(&users).await?;
    let hidden = open_sessions::describe(first, provider).await?;
    let proxy_clients = proxy::describe_unseen_clients(first).await;
    let outcome_of = |(task, logins): (&StepTask, &Vec<&Login>)| {
        let Some(counts) = results_of(logins, &counts) else { return LEFT_OUT };
        let closed = ClosedSessions::from(counts.into_iter().sum::<u64>());
        match &task.subject {
            StepSubject::Rotation(rotation) => {
                places::sever_outcome(task, rotation, &closed, hidden.clone(), proxy_clients.clone())
            }
            StepSubject::Grant(_) => done(describe_closed_sessions(&closed)),
        }
    };
    Ok(tasks.into_iter().map(outcome_of).collect())
}

/// Returns the result for each user of `logins`, or `None` if `logins` is empty or a user has no result.
fn results_of<T: Clone>(logins: &[&Login], results: &BTreeMap<String, T>) -> Option<Vec<T>> {
    if logins.is_empty() {
        return None;
    }
    let users: BTreeSet<&String> = logins.iter().map(|login| &login.principal).collect();
    users.into_iter().map(|user| results.get(user).cloned()).collect()
}

/// Returns the task's logins, if its step only has to disable their users or close their sessions.
fn whole_users<'a>(
    task: &'a StepTask,
    tools: &dyn StepTools,
    known_places: Option<&[TargetPlace]>,
) -> Vec<&'a Login> {
    match &task.subject {
        StepSubject::Grant(grant) if grant.comparison.is_none() => grant.login.iter().collect(),
        StepSubject::Grant(_) => Vec::new(),
        StepSubject::Rotation(rotation) => {
            let keeps_a_value = rotation.survivor.is_some() || rotation.is_reverting;
            let has_other_users = !rotation.inherited.is_empty() || !rotation.proof.revived.is_empty();
            let needs_own_attempt = rotation.retiring.iter().any(|version| {
                let is_repeated = rotation.pending_places(version.number).is_some();
                let needs_last_test = || {
                    proof::needs_last_test(task, rotation, tools, version.number)
                        && !known_places
                            .is_some_and(|all| proof::was_accepted_at_each(rotation, version.number, all))
                };
                let may_be_foreign = rotation.proof.unclaimed_user.as_ref() == Some(&version.login.principal);
                is_repeated || may_be_foreign || (task.step == Step::Retire && needs_last_test())
            });
            if keeps_a_value || has_other_users || needs_own_attempt {
                return Vec::new();
            }
            rotation.retiring.iter().map(|version| &version.login).collect()
        }
    }
}
