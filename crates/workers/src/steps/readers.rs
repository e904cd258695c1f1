//! Keeps a retirement from locking out applications that are not registered as consumers, such as those that read a store.

use std::time::Duration;

use futures::future::{join, join_all};
use model::{
    process::attempt::{KeepReason, StepOutcome, UnfinishedStep},
    time::Span,
};
use provider_sdk::{Fault, Provider};

use super::{
    StepTools, key_ring, proxy, rights,
    stores::{RepairMode, StoreStatus, confirm_store, confirm_unchanged, describe_write_only_stores},
    survivor,
    watch::find_old_use,
};
use crate::{
    deadline::at_most,
    task::{RotationContext, StepTask},
};

/// A store that does not respond must not use up the step's time, or the failure would not name it.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a retirement checks again for users of the old login. Each check is written to the log.
const PAUSE_WHILE_USED: Span = Span::seconds(30);

/// Returns a failure if ending the old values would lock an application out, or an outcome that has to be recorded first.
pub(super) async fn check_before_retiring(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Option<StepOutcome> {
    let checked = Box::pin(run_checks(task, rotation, tools, provider)).await;
    checked
        .unwrap_or_else(|fault| Some(survivor::keep_old_value(task, tools, fault, KeepReason::Unconfirmed)))
}

async fn run_checks(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<Option<StepOutcome>, Fault> {
    // Both wait for a server that hangs, so they run together.
    let (kept, lost_rights) = join(
        Box::pin(survivor::confirm(task, rotation, tools, provider)),
        Box::pin(rights::find_lost_rights(&task.target, rotation, provider)),
    )
    .await;
    if kept.is_some() {
        return Ok(kept);
    }
    if let Some(outcome) = confirm_stores(rotation, tools).await? {
        return Ok(Some(outcome));
    }
    Box::pin(proxy::confirm_survivor(task, rotation, provider)).await?;
    if rotation.proof.stores.is_some() && task.target.is_manual() {
        return Ok(Some(StepOutcome::Unfinished(UnfinishedStep::StoresConfirmed)));
    }
    if rotation.proof.must_confirm_idle
        && let StepOutcome::InUse { by, .. } = find_old_use(task, rotation, tools, provider).await?
    {
        return Ok(Some(StepOutcome::InUse { by, retry_after: PAUSE_WHILE_USED, new_use: None }));
    }
    // This comes last, because reading the rights of the old value can count as a use of it.
    let compared =
        Box::pin(rights::confirm_before_retiring(task, rotation, tools, provider, lost_rights)).await;
    if let Err((fault, reason)) = compared {
        return Ok(Some(survivor::keep_old_value(task, tools, fault, reason)));
    }
    let user = rotation.proof.fallback_user.clone();
    Ok(user.map(|by| StepOutcome::InUse { by, retry_after: PAUSE_WHILE_USED, new_use: None }))
}

/// Names the stores that [`confirm_stores`] has passed without seeing their content.
pub(super) fn describe_unconfirmed_stores(rotation: &RotationContext) -> Vec<String> {
    rotation.proof.stores.as_ref().map(|it| describe_write_only_stores(&it.stores)).unwrap_or_default()
}

/// Returns an outcome if a change of a store or its repair has to be recorded.
/// Otherwise fails unless every store that can be read holds the current version.
pub(super) async fn confirm_stores(
    rotation: &RotationContext,
    tools: &dyn StepTools,
) -> Result<Option<StepOutcome>, Fault> {
    let Some(published) = &rotation.proof.stores else { return Ok(None) };
    let recorded = rotation.proof.store_change.as_ref();
    let mode = if recorded.is_some() { RepairMode::WhereSafe } else { RepairMode::AfterRecording };
    let mut checks = Vec::new();
    for placement in &published.stores {
        checks.push(at_most(STORE_TIMEOUT, async move {
            let status = match &rotation.ring {
                Some(ring) => key_ring::confirm_store(published, &ring.keys, placement, tools, mode).await?,
                None => confirm_store(published, placement, tools, mode).await?,
            };
            if matches!(status, StoreStatus::InSync) {
                let store = tools.store(placement).await?;
                store.confirm_replicas(&placement.path).await?;
                if rotation.ring.is_none() {
                    let written_ago = rotation.proof.stores_written_ago;
                    return confirm_unchanged(published, placement, tools, &*store, written_ago, mode).await;
                }
            }
            Ok(status)
        }));
    }
    let statuses = join_all(checks).await;
    let (mut repairs, mut changes, mut faults) = (Vec::new(), Vec::new(), Vec::new());
    for (placement, status) in published.stores.iter().zip(statuses) {
        let location = format!("store `{}`, secret `{}`", placement.store.name, placement.path);
        match status.unwrap_or_else(|| Err(Fault::unreachable("the store does not respond"))) {
            Ok(StoreStatus::InSync) => {}
            Ok(StoreStatus::Repaired(repair)) => repairs.push(format!("{location}: {repair}")),
            Ok(StoreStatus::Problem(issue)) => changes.push(format!("{location}: {}", issue.message)),
            Err(fault) => faults.push(format!("{location}: {}", fault.message)),
        }
    }
    let unfinished = if !repairs.is_empty() {
        Some(UnfinishedStep::StoreRepaired { repairs: repairs.join("; ") })
    } else if recorded.is_none() && !changes.is_empty() {
        Some(UnfinishedStep::StoreChanged { change: changes.join("; ") })
    } else if changes.is_empty() && faults.is_empty() {
        // Every store is in sync, so a change that was recorded earlier has been repaired.
        recorded
            .map(|change| UnfinishedStep::StoreRepaired { repairs: format!("the problem was in {change}") })
    } else {
        let problems = [changes, faults].concat().join("; ");
        let (ending, _) = rotation.version_labels();
        let fault = Fault::retryable(format!("the {ending} value is kept for the readers of {problems}"));
        return Err(Fault { is_at_store: true, ..fault });
    };
    Ok(unfinished.map(StepOutcome::Unfinished))
}
