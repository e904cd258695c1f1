//! Publishes a verified candidate to the stores of its credential.

use model::process::attempt::{FailureClass, StepOutcome};
use provider_sdk::{Fault, Provider};

use super::{
    StepTools, done, proxy,
    rotation::{bundle, candidate, with_store_context, without_effect},
};
use crate::{
    crash::crash_point,
    placement::StorePlacement,
    task::{RotationContext, StepTask},
};

pub(super) async fn publish(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let bundle = bundle(task, rotation, candidate(rotation)?)?;
    let mut first_fault = None;
    for placement in &rotation.placements {
        let published = async {
            let store = tools.store(placement).await?;
            // Staged again: a store may have been added, or the target have moved, since the install.
            store.stage(&placement.path, &bundle).await?;
            crash_point!("publish.staged");
            store.promote(&placement.path, &bundle).await
        };
        if let Err(fault) = published.await {
            let fault = with_store_context(fault, placement.store.name.as_str(), &placement.path);
            // The readers of the other stores need the value now, and must not wait for this one.
            if !is_urgent(rotation) {
                return Err(fault);
            }
            first_fault.get_or_insert(fault);
        }
    }
    first_fault.map_or(Ok(()), Err)?;
    let store_note = match rotation.ring.as_ref().map_or(&rotation.placements, |ring| &ring.stores).len() {
        0 => "no stores beside `builtin`".to_owned(),
        1 => "1 store flipped".to_owned(),
        count => format!("{count} stores flipped"),
    };
    if proxy::reads_store(task, rotation)
        && let Some(proxy_note) = proxy::verify(task, rotation, provider).await?
    {
        return Ok(done(format!("{store_note}; {proxy_note}")));
    }
    Ok(done(store_note))
}

/// Judges what a store has answered before the target changes. One that fails or rejects the value holds up a rotation,
/// and is retried. It does not hold up the replacement of a value that is revoked or about to expire.
pub(super) fn judge_preparation(
    rotation: &RotationContext,
    placement: &StorePlacement,
    result: Result<(), Fault>,
) -> Result<(), Fault> {
    let Some(mut fault) = result.err().filter(|_| !is_urgent(rotation)) else { return Ok(()) };
    if fault.class == FailureClass::RejectedByTarget {
        fault.class = FailureClass::Unreachable;
    }
    // A value that is staged and not installed does no harm, so the outcome is not in doubt.
    Err(without_effect(with_store_context(fault, placement.store.name.as_str(), &placement.path)))
}

fn is_urgent(rotation: &RotationContext) -> bool {
    is_replacement(rotation) || rotation.proof.keeps_evidence && rotation.proof.is_about_to_expire
}

/// Whether the rotation replaces a revoked value, so that no application has one.
pub(super) fn is_replacement(rotation: &RotationContext) -> bool {
    rotation.proof.keeps_evidence && rotation.proof.expects_replacement && rotation.current.is_none()
}
