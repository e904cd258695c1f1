//! Checks logins at their targets, on the leader: once for every version while a restored cluster is observing, and daily
//! for versions in use otherwise, because somebody may have changed them at the target. It changes nothing there, and keeps
//! no state of its own.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, stream};
use model::{
    State, caps,
    command::{CheckedLogin, CheckedStores, RecordLoginChecks},
    level::Level,
    name::CredentialName,
    resource::credential::Credential,
};
use tokio_util::sync::CancellationToken;

use super::{Context, SYSTEM_ACTOR};
use crate::service::pace::aside;

/// Versions of one pass, which is one log entry.
const BATCH: usize = 64;
/// Most logins at the same time while the cluster only observes.
const AT_ONCE: usize = 8;
/// The same while other work is done.
const AT_ONCE_BESIDE_WORK: usize = 2;
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for checking all stores of one credential.
const STORES_TIMEOUT: Duration = Duration::from_secs(20);
/// Least time between two passes.
const MIN_PAUSE: Duration = Duration::from_millis(250);
/// Pause when no version is due.
const IDLE: Duration = Duration::from_secs(5);
/// The same while other work is done: looking for due versions reads all of them.
const IDLE_BESIDE_WORK: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const _: () = assert!(BATCH <= caps::LOGIN_CHECKS, "the model takes a batch");

/// The version that was checked last.
type Cursor = Option<(CredentialName, u32)>;

pub async fn run(context: Context, shutdown: CancellationToken) {
    let mut changes = context.consensus.watch();
    let mut cursor = None;
    loop {
        let leads = changes.borrow_and_update().is_leader;
        let state = context.consensus.local();
        if leads && (state.is_observing() || state.level() >= Level::SECOND) {
            // A pass reads all versions, and its own log entry would wake it again. So it runs by time and not by changes.
            let rested = async {
                let rest = check_next(&context, &state, &mut cursor).await;
                context.runtime.sleep(rest).await;
            };
            if shutdown.run_until_cancelled(rested).await.is_none() {
                return;
            }
        } else {
            cursor = None;
            if !context.wake(&mut changes, POLL_INTERVAL, &shutdown).await {
                return;
            }
        }
    }
}

/// Checks the next versions, and returns how long to pause.
async fn check_next(context: &Context, state: &State, cursor: &mut Cursor) -> Duration {
    let due: Vec<(CredentialName, u32)> = aside(|| {
        let due = state.to_look_at(cursor.as_ref(), context.runtime.now()).take(BATCH);
        due.map(|version| (version.credential.clone(), version.number)).collect()
    });
    let Some(last) = due.last().cloned() else {
        // The pass is complete. The next one starts over and retries the checks that failed.
        *cursor = None;
        return if state.is_observing() { IDLE } else { IDLE_BESIDE_WORK };
    };
    let at_once = if state.is_observing() { AT_ONCE } else { AT_ONCE_BESIDE_WORK };
    let confirmed = current_for_stores(context, state, &due).await;
    let confirmed = confirmed.as_deref();
    let looks = stream::iter(due).map(|(credential, version)| async move {
        let (found, note) = context.executor.probe_login(state, &credential, version, LOGIN_TIMEOUT).await;
        let stores = look_at_stores(context, confirmed, &credential, version).await;
        (CheckedLogin { credential, version, found, note }, stores)
    });
    let looks: Vec<_> = looks.buffer_unordered(at_once).collect().await;
    let (login_checks, stores): (Vec<_>, Vec<_>) = looks.into_iter().unzip();
    let found = RecordLoginChecks { login_checks, stores: stores.into_iter().flatten().collect() };
    match context.consensus.propose(SYSTEM_ACTOR.to_owned(), found.into()).await {
        Ok(Ok(_)) => *cursor = Some(last),
        Ok(Err(refusal)) => {
            tracing::info!(code = refusal.code.as_str(), %refusal, "the login checks are not recorded")
        }
        Err(error) => tracing::debug!(%error, "the login checks are not recorded; retrying"),
    }
    MIN_PAUSE
}

/// A leader-confirmed state for store checks, so that repairs never write stale values. A restored cluster writes nothing until the
/// restore is confirmed.
async fn current_for_stores(
    context: &Context,
    state: &State,
    due: &[(CredentialName, u32)],
) -> Option<Arc<State>> {
    let has_stores = |name| state.credentials().get(name).is_some_and(|row| !row.stores.is_empty());
    if state.is_observing() || state.level() < Level::THIRD || !due.iter().any(|(name, _)| has_stores(name)) {
        return None;
    }
    let read = context.consensus.read().await;
    read.inspect_err(|error| tracing::debug!(%error, "store checks are postponed")).ok()
}

async fn look_at_stores(
    context: &Context,
    confirmed: Option<&State>,
    credential: &CredentialName,
    version: u32,
) -> Option<CheckedStores> {
    let state = confirmed?;
    let is_current =
        |row: &&Credential| row.current == Some(version) && row.rotation.is_none() && !row.stores.is_empty();
    state.credentials().get(credential).filter(is_current)?;
    let look = context.executor.look_at_stores(state, credential, STORES_TIMEOUT).await;
    for mended in &look.mended {
        tracing::warn!(%credential, mended, "a store did not hold the version in use");
    }
    let (wrong, mended) = (look.in_words(), look.mended.join("; "));
    let is_worth_telling = !wrong.is_empty() || !mended.is_empty();
    is_worth_telling.then(|| CheckedStores { credential: credential.clone(), version, wrong, mended })
}

#[cfg(test)]
mod tests;
