//! Protects the applications that no consumer speaks for, such as those that read a store, from the end of an old value.

use std::time::Duration;

use futures::future::join_all;
use model::process::attempt::{StepOutcome, UnfinishedStep};
use provider_sdk::{Fault, Provider};

use super::{
    StepTools,
    stores::{StoreStatus, confirm_store},
    watch::find_old_use,
};
use crate::{
    deadline::at_most,
    task::{RotationContext, StepTask},
};

/// A store that does not respond must not use up the step's time, or the failure would not name it.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Fails if ending the old values would lock an application out. Returns an outcome if the overlap has to start again.
pub(super) async fn check_before_retiring(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<Option<StepOutcome>, Fault> {
    if let Some(repaired) = confirm_stores(rotation, tools).await? {
        return Ok(Some(repaired));
    }
    if rotation.proof.must_confirm_idle
        && let StepOutcome::InUse { by, .. } = find_old_use(task, rotation, tools, provider).await?
    {
        return Err(Fault::retryable(format!("the old login is kept while a client uses it ({by})")));
    }
    Ok(None)
}

/// Returns an outcome if a store had to be repaired. Otherwise fails unless every store holds the current version.
pub(super) async fn confirm_stores(
    rotation: &RotationContext,
    tools: &dyn StepTools,
) -> Result<Option<StepOutcome>, Fault> {
    let Some(published) = &rotation.proof.stores else { return Ok(None) };
    let mut checks = Vec::new();
    for placement in &published.stores {
        checks.push(at_most(STORE_TIMEOUT, confirm_store(published, placement, tools)));
    }
    let statuses = join_all(checks).await;
    let (mut repairs, mut problems) = (Vec::new(), Vec::new());
    for (placement, status) in published.stores.iter().zip(statuses) {
        let location = format!("store `{}`, secret `{}`", placement.store.name, placement.path);
        match status.unwrap_or_else(|| Err(Fault::unreachable("the store does not respond"))) {
            Ok(StoreStatus::InSync) => {}
            Ok(StoreStatus::Repaired(repair)) => repairs.push(format!("{location}: {repair}")),
            Ok(StoreStatus::Problem(issue)) => problems.push(format!("{location}: {}", issue.message)),
            Err(fault) => problems.push(format!("{location}: {}", fault.message)),
        }
    }
    if !repairs.is_empty() {
        Ok(Some(StepOutcome::Unfinished(UnfinishedStep::StoreRepaired { repairs: repairs.join("; ") })))
    } else if problems.is_empty() {
        Ok(None)
    } else {
        Err(Fault::retryable(format!("the old value is kept for the readers of {}", problems.join("; "))))
    }
}
