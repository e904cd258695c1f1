//! Publishes a verified candidate to the stores of its credential.

use model::process::attempt::StepOutcome;
use provider_sdk::{Fault, Provider};

use super::{
    StepTools, done, proxy,
    rotation::{bundle, candidate, with_store_context},
};
use crate::{
    crash::crash_point,
    task::{RotationContext, StepTask},
};

pub(super) async fn publish(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let bundle = bundle(task, rotation, candidate(rotation)?)?;
    for placement in &rotation.placements {
        let with_context = |fault| with_store_context(fault, placement.store.name.as_str(), &placement.path);
        let store = tools.store(placement).await.map_err(with_context)?;
        // Staged again: a store may have been added, or the target have moved, since the install.
        store.stage(&placement.path, &bundle).await.map_err(with_context)?;
        crash_point!("publish.staged");
        store.promote(&placement.path, &bundle).await.map_err(with_context)?;
    }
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
