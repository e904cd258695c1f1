//! Checks logins at their targets, on the leader. While a restored cluster is observing, every version is checked once.
//! Otherwise the versions in use are checked daily, because they may have been changed at the target. The checks do not
//! modify the target, and the loop keeps no state of its own.

use std::{iter, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream};
use model::{
    State, caps,
    command::{LoginCheckResult, RecordLoginChecks, StoreCheckResult},
    evidence::KeyRights,
    level::Level,
    name::CredentialName,
    process::attempt::Liveness,
    resource::credential::{Credential, KeyTimes},
};
use node::cooperative::run_blocking;
use tokio_util::sync::CancellationToken;

use crate::{ReconcileContext, SYSTEM_ACTOR, pause::paused_until};

/// Versions per batch. Each batch is one log entry.
const BATCH_SIZE: usize = 64;
/// Maximum number of concurrent logins while the cluster is observing.
const OBSERVING_CONCURRENCY: usize = 8;
/// Maximum number of concurrent logins in normal operation.
const NORMAL_CONCURRENCY: usize = 2;
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for checking all stores of one credential.
const STORES_TIMEOUT: Duration = Duration::from_secs(20);
/// Minimum time between two passes.
const MIN_PAUSE: Duration = Duration::from_millis(250);
/// Pause when no version is due, while the cluster is observing.
const OBSERVING_IDLE_PAUSE: Duration = Duration::from_secs(5);
/// The same pause in normal operation. It is longer because finding due versions scans all of them.
const NORMAL_IDLE_PAUSE: Duration = Duration::from_secs(60);
/// The same pause while a confirmed restore withholds a value until it has passed a test.
const AWAITED_IDLE_PAUSE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const _: () = assert!(BATCH_SIZE <= caps::MAX_LOGIN_CHECKS, "a batch must fit the model's limit");

/// The version that was checked last.
type LoginCheckCursor = Option<(CredentialName, u32)>;

pub async fn run(context: ReconcileContext, shutdown: CancellationToken) {
    let mut changes = context.consensus.watch();
    let mut cursor = None;
    loop {
        let is_leader = changes.borrow_and_update().is_leader;
        let state = context.consensus.local();
        // Daily checks need feature level 2.
        if is_leader && (state.is_observing() || state.level() >= Level::SECOND) {
            // Run on a timer rather than on changes: a pass scans all versions, and its own log entry would trigger
            // another.
            let check_and_pause = async {
                let pause = check_next_batch(&context, &state, &mut cursor).await;
                sleep_unless_awaited(&context, state.is_observing(), pause).await;
            };
            if shutdown.run_until_cancelled(check_and_pause).await.is_none() {
                return;
            }
        } else {
            cursor = None;
            if !context.wait_for_change(&mut changes, POLL_INTERVAL, &shutdown).await {
                return;
            }
        }
    }
}

/// Sleeps for `remaining`, but wakes early when applications wait for the next checks: after a restore was confirmed,
/// while a failed test halts their rollout, or while a store may hand out a revoked value.
async fn sleep_unless_awaited(context: &ReconcileContext, was_observing: bool, mut remaining: Duration) {
    let step = if was_observing { MIN_PAUSE } else { POLL_INTERVAL };
    while remaining > step {
        context.runtime.sleep(step).await;
        remaining -= step;
        let (state, now) = (context.consensus.local(), context.runtime.now());
        let is_confirmed = was_observing && !state.is_observing();
        if is_confirmed || state.has_new_login_to_retest(now) || state.has_urgent_store_check(now) {
            return;
        }
    }
    context.runtime.sleep(remaining).await;
}

/// Checks the next versions, and returns how long to pause.
async fn check_next_batch(
    context: &ReconcileContext,
    state: &State,
    cursor: &mut LoginCheckCursor,
) -> Duration {
    let due: Vec<(CredentialName, u32)> = run_blocking(|| {
        let due = state.versions_due_for_login_check(cursor.as_ref(), context.runtime.now()).take(BATCH_SIZE);
        due.map(|version| (version.credential.clone(), version.number)).collect()
    });
    let is_awaited = state.awaited_login_checks().next().is_some();
    if due.is_empty() {
        // The pass is complete. The next one starts over and retries the checks that failed.
        *cursor = None;
        return if state.is_observing() {
            OBSERVING_IDLE_PAUSE
        } else if is_awaited {
            AWAITED_IDLE_PAUSE
        } else {
            NORMAL_IDLE_PAUSE
        };
    }
    let concurrency =
        if state.is_observing() || is_awaited { OBSERVING_CONCURRENCY } else { NORMAL_CONCURRENCY };
    let confirmed = state_for_store_checks(context, state, &due).await;
    let confirmed = confirmed.as_deref();
    // When a revocation pauses other work, the checks that have not started are left for the next batch.
    let is_paused = || paused_until(&context.consensus.local(), context.runtime.now()).is_some();
    let mut due = due.into_iter();
    let checks = stream::iter(iter::from_fn(|| if is_paused() { None } else { due.next() }));
    let checks = checks.map(|(credential, version)| async move {
        // The last use is read before the test login, because the target counts that login as a use.
        let times = read_key_times(context, state, &credential, version).await;
        let rights = read_rights(context, state, &credential, version).await;
        let (liveness, mut note) =
            context.executor.probe_login(state, &credential, version, LOGIN_TIMEOUT).await;
        for problem in [times.as_ref().err(), rights.as_ref().err()].into_iter().flatten() {
            tracing::warn!(%credential, %problem, "a login check is incomplete");
            // If the login has failed, the note gives only the reason for that.
            if liveness == Liveness::Live {
                note = if note.is_empty() { problem.clone() } else { format!("{note}; {problem}") };
            }
        }
        // The defaults leave the recorded values as they are.
        let (times, rights) = (times.unwrap_or_default(), rights.unwrap_or_default());
        let stores = check_stores(context, confirmed, &credential, version).await;
        (LoginCheckResult { credential, version, found: liveness, note, times, rights }, stores)
    });
    let checks: Vec<_> = checks.buffer_unordered(concurrency).collect().await;
    let (login_checks, stores): (Vec<LoginCheckResult>, Vec<_>) = checks.into_iter().unzip();
    let Some(last) = login_checks.iter().map(|check| (check.credential.clone(), check.version)).max() else {
        return MIN_PAUSE;
    };
    let command = RecordLoginChecks { login_checks, stores: stores.into_iter().flatten().collect() };
    match context.consensus.propose(SYSTEM_ACTOR.into(), command.into()).await {
        Ok(Ok(_)) => *cursor = Some(last),
        Ok(Err(refusal)) => {
            tracing::info!(code = refusal.code.as_str(), %refusal, "recording the login checks was refused")
        }
        Err(error) => tracing::debug!(%error, "failed to record the login checks; retrying"),
    }
    MIN_PAUSE
}

async fn read_key_times(
    context: &ReconcileContext,
    state: &State,
    credential: &CredentialName,
    version: u32,
) -> Result<KeyTimes, String> {
    // Recording them needs feature level 4.
    if state.level() < Level::FOURTH {
        return Ok(KeyTimes::default());
    }
    let times = context.executor.read_key_times(state, credential, version, LOGIN_TIMEOUT).await;
    times.map_err(|fault| format!("its expiry and last use are unknown: {fault}"))
}

async fn read_rights(
    context: &ReconcileContext,
    state: &State,
    credential: &CredentialName,
    version: u32,
) -> Result<Option<KeyRights>, String> {
    if !state.keeps_evidence() {
        return Ok(None);
    }
    let rights = context.executor.read_rights(state, credential, version, LOGIN_TIMEOUT).await;
    let rights = rights.map_err(|fault| format!("its rights are unknown: {fault}"))?;
    // Unchanged rights are not written to the log again.
    Ok(rights.filter(|rights| rights.is_storable() && state.recorded_rights(credential) != Some(rights)))
}

/// A leader-confirmed state for store checks, so that repairs never write stale values. A restored cluster writes
/// nothing until the restore is confirmed.
async fn state_for_store_checks(
    context: &ReconcileContext,
    state: &State,
    due: &[(CredentialName, u32)],
) -> Option<Arc<State>> {
    let has_stores =
        |name| state.credentials().get(name).is_some_and(|credential| !credential.stores.is_empty());
    // Recording store checks needs feature level 3.
    if state.is_observing() || state.level() < Level::THIRD || !due.iter().any(|(name, _)| has_stores(name)) {
        return None;
    }
    let read = context.consensus.read().await;
    read.inspect_err(|error| tracing::debug!(%error, "store checks are postponed")).ok()
}

async fn check_stores(
    context: &ReconcileContext,
    confirmed: Option<&State>,
    credential: &CredentialName,
    version: u32,
) -> Option<StoreCheckResult> {
    let state = confirmed?;
    let is_current = |stored: &&Credential| {
        stored.current == Some(version) && stored.rotation.is_none() && !stored.stores.is_empty()
    };
    state.credentials().get(credential).filter(is_current)?;
    let result =
        context.executor.check_stores(state, credential, context.runtime.now(), STORES_TIMEOUT).await;
    for repair in &result.repaired {
        tracing::warn!(%credential, mended = repair, "a store did not hold the version in use");
    }
    let (problems, repairs) = (result.summary(), result.repaired.join("; "));
    let first_servers = if state.level() >= Level::SIXTH { result.first_servers } else { Vec::new() };
    let should_report = !problems.is_empty() || !repairs.is_empty() || !first_servers.is_empty();
    should_report.then(|| StoreCheckResult {
        credential: credential.clone(),
        version,
        problems,
        repairs,
        first_servers,
    })
}

#[cfg(test)]
mod tests;
