//! Once a day, the leader reads from each credential's target which rights its users have and which they used.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, stream};
use model::{
    State,
    command::RecordUsage,
    level::Level,
    name::{CredentialName, TargetName},
    process::attempt::FailureClass,
    resource::credential::{Credential, Strategy},
    time::{Span, Time},
    usage::{Access, Coverage, Measurement},
};
use provider_sdk::Fault;

use super::context::ServiceContext;
use crate::{pace::aside, reconcile::task};

const EVERY: Span = Span::days(1);
const AFTER_FAILURE: Span = Span::hours(1);
const TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of credentials in one round. The rest follow in the next round.
const ROUND: usize = 128;
const TARGETS_AT_ONCE: usize = 4;

pub async fn run(context: &ServiceContext) -> Infallible {
    let mut not_before = BTreeMap::new();
    loop {
        tokio::time::sleep(context.limits.watch_every).await;
        if context.consensus.watch().borrow().is_leader {
            round(context, &mut not_before).await;
        }
    }
}

/// `not_before` holds the next attempt time of each credential, because some attempts leave no trace in the state.
async fn round(context: &ServiceContext, not_before: &mut BTreeMap<CredentialName, Time>) {
    let (state, now) = (context.consensus.local(), context.consensus.now());
    if state.level() < Level::THIRD || state.is_observing() {
        return;
    }
    not_before.retain(|_, at| *at > now);
    let is_due = |row: &&Credential| {
        row.current.is_some()
            && !not_before.contains_key(&row.name)
            && last_look(&state, row).is_none_or(|at| now.since(at) >= EVERY)
    };
    let mut due: BTreeMap<TargetName, Vec<Credential>> = BTreeMap::new();
    for row in aside(|| state.credentials().values().filter(is_due).take(ROUND).cloned().collect::<Vec<_>>())
    {
        due.entry(row.target.clone()).or_default().push(row);
    }
    let measurements: Vec<_> = due.into_values().map(|rows| look_at_target(context, &state, rows)).collect();
    let waits = stream::iter(measurements).buffer_unordered(TARGETS_AT_ONCE).concat().await;
    not_before.extend(waits.into_iter().map(|(name, wait)| (name, now.plus(wait))));
}

fn last_look(state: &State, row: &Credential) -> Option<Time> {
    state.usage_sum(&row.identity, &Access::Credential(row.name.clone())).map(|sum| sum.at)
}

/// Returns how long to wait before measuring each credential again. A failed attempt loses no data, because the target
/// keeps counting.
async fn look_at_target(
    context: &ServiceContext,
    state: &State,
    rows: Vec<Credential>,
) -> Vec<(CredentialName, Span)> {
    let (mut waits, mut is_unreachable) = (Vec::new(), false);
    for row in rows {
        let mut wait = AFTER_FAILURE;
        if !is_unreachable {
            match look(context, state, &row).await {
                Ok(()) => wait = EVERY,
                Err(fault) => {
                    tracing::info!(credential = %row.name, error = fault.message, "failed to measure the credential's usage");
                    is_unreachable = fault.class == FailureClass::Unreachable;
                }
            }
        }
        waits.push((row.name, wait));
    }
    waits
}

async fn look(context: &ServiceContext, state: &State, row: &Credential) -> Result<(), Fault> {
    let check = task::check(state, &*context.keys, &row.target, None);
    let check = check.map_err(|error| Fault::permanent(error.to_string()))?;
    let mut per_user = Vec::new();
    for user in users(state, row) {
        per_user.push(
            workers::steps::measure(check.clone(), user, None, Arc::clone(&context.tools), TIMEOUT).await?,
        );
    }
    // Skip empty measurements, so that targets that report no usage do not fill the log.
    let is_worth_recording = |it: &Measurement| {
        it.usage.coverage != Coverage::Unmeasured || !it.granted.is_empty() || last_look(state, row).is_some()
    };
    let Some(measured) = per_user.into_iter().reduce(Measurement::joined).filter(is_worth_recording) else {
        return Ok(());
    };
    let command = RecordUsage { credential: row.name.clone(), measured };
    let outcome = context.consensus.propose("system".to_owned(), command.into()).await;
    let outcome = outcome.map_err(|error| Fault::retryable(error.to_string()))?;
    outcome.map(drop).map_err(|refusal| Fault::permanent(refusal.message))
}

/// With alternating users, skips a user that has no version yet, because it may not exist at the target.
fn users(state: &State, row: &Credential) -> BTreeSet<String> {
    let exists = |user: &&str| {
        !matches!(row.strategy, Strategy::AlternatingUsers { .. })
            || state.versions_of(&row.name).any(|it| it.principal == **user)
    };
    row.strategy.usernames().into_iter().filter(exists).map(str::to_owned).collect()
}
