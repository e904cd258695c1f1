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
    features::usage::{AccessSource, UsageCoverage, UsageMeasurement},
    level::Level,
    name::{CredentialName, TargetName},
    process::attempt::FailureClass,
    resource::credential::{Credential, Strategy},
    time::{Span, Time},
};
use provider_sdk::Fault;

use crate::{cooperative::run_blocking, service::context::ServiceContext, task};

const MEASUREMENT_INTERVAL: Span = Span::days(1);
const RETRY_INTERVAL: Span = Span::hours(1);
const TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of credentials in one round. The rest follow in the next round.
const MAX_CREDENTIALS_PER_ROUND: usize = 128;
const MAX_CONCURRENT_TARGETS: usize = 4;

pub async fn run(context: &ServiceContext) -> Infallible {
    let mut not_before = BTreeMap::new();
    loop {
        tokio::time::sleep(context.limits.survey_interval).await;
        if context.consensus.watch().borrow().is_leader {
            measure_due_credentials(context, &mut not_before).await;
        }
    }
}

/// `not_before` holds the next attempt time of each credential, because some attempts leave no trace in the state.
async fn measure_due_credentials(context: &ServiceContext, not_before: &mut BTreeMap<CredentialName, Time>) {
    let (state, now) = (context.consensus.local(), context.consensus.now());
    // Recording usage needs feature level 3.
    if state.level() < Level::THIRD || state.is_observing() {
        return;
    }
    not_before.retain(|_, at| *at > now);
    let is_due = |credential: &&Credential| {
        credential.current.is_some()
            && !not_before.contains_key(&credential.name)
            && last_measured_at(&state, credential).is_none_or(|at| now.since(at) >= MEASUREMENT_INTERVAL)
    };
    let mut due: BTreeMap<TargetName, Vec<Credential>> = BTreeMap::new();
    for credential in run_blocking(|| {
        state
            .credentials()
            .values()
            .filter(is_due)
            .take(MAX_CREDENTIALS_PER_ROUND)
            .cloned()
            .collect::<Vec<_>>()
    }) {
        due.entry(credential.target.clone()).or_default().push(credential);
    }
    let measurements: Vec<_> =
        due.into_values().map(|credentials| measure_at_target(context, &state, credentials)).collect();
    let waits = stream::iter(measurements).buffer_unordered(MAX_CONCURRENT_TARGETS).concat().await;
    not_before.extend(waits.into_iter().map(|(name, wait)| (name, now.plus(wait))));
}

fn last_measured_at(state: &State, credential: &Credential) -> Option<Time> {
    state
        .usage_sum(&credential.identity, &AccessSource::Credential(credential.name.clone()))
        .map(|sum| sum.at)
}

/// Returns how long to wait before measuring each credential again. A failed attempt loses no data, because the target
/// keeps counting.
async fn measure_at_target(
    context: &ServiceContext,
    state: &State,
    credentials: Vec<Credential>,
) -> Vec<(CredentialName, Span)> {
    let (mut waits, mut is_unreachable) = (Vec::new(), false);
    for credential in credentials {
        let mut wait = RETRY_INTERVAL;
        if !is_unreachable {
            match measure_credential(context, state, &credential).await {
                Ok(()) => wait = MEASUREMENT_INTERVAL,
                Err(fault) => {
                    tracing::info!(credential = %credential.name, error = fault.message, "failed to measure the credential's usage");
                    is_unreachable = fault.class == FailureClass::Unreachable;
                }
            }
        }
        waits.push((credential.name, wait));
    }
    waits
}

async fn measure_credential(
    context: &ServiceContext,
    state: &State,
    credential: &Credential,
) -> Result<(), Fault> {
    let check = task::build_check(state, &*context.keys, &credential.target, None);
    let check = check.map_err(|error| Fault::permanent(error.to_string()))?;
    let mut per_user = Vec::new();
    for user in existing_usernames(state, credential) {
        per_user.push(
            workers::steps::measure_usage(check.clone(), user, None, Arc::clone(&context.tools), TIMEOUT)
                .await?,
        );
    }
    // Skip empty measurements, so that targets that report no usage do not fill the log.
    let is_worth_recording = |measurement: &UsageMeasurement| {
        measurement.usage.coverage != UsageCoverage::Unmeasured
            || !measurement.granted.is_empty()
            || last_measured_at(state, credential).is_some()
    };
    let Some(measured) = per_user.into_iter().reduce(UsageMeasurement::merge).filter(is_worth_recording)
    else {
        return Ok(());
    };
    let command = RecordUsage { credential: credential.name.clone(), measured };
    let outcome = context.consensus.propose("system".into(), command.into()).await;
    let outcome = outcome.map_err(|error| Fault::retryable(error.to_string()))?;
    outcome.map(drop).map_err(|refusal| Fault::permanent(refusal.message))
}

/// With alternating users, skips a user that has no version yet, because it may not exist at the target.
fn existing_usernames(state: &State, credential: &Credential) -> BTreeSet<String> {
    let exists = |user: &&str| {
        !matches!(credential.strategy, Strategy::AlternatingUsers { .. })
            || state.versions_of(&credential.name).any(|version| version.principal == **user)
    };
    credential.strategy.usernames().into_iter().filter(exists).map(str::to_owned).collect()
}
