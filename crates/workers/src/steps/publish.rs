//! Publishes a verified candidate to the stores of its credential.

use model::process::attempt::StepOutcome;
use provider_sdk::{Fault, Provider};

use super::{
    Tools, done, proxy,
    rotation::{at_store, bundle, candidate},
};
use crate::{
    crash::crash_point,
    task::{Rotation, Task},
};

pub(super) async fn publish(
    task: &Task,
    rotation: &Rotation,
    tools: &dyn Tools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let bundle = bundle(task, rotation, candidate(rotation)?)?;
    for placed in &rotation.placements {
        let within = |fault| at_store(fault, placed.store.name.as_str(), &placed.path);
        let store = tools.store(placed).await.map_err(within)?;
        // Staged again: a store may have been added, or the target have moved, since the install.
        store.stage(&placed.path, &bundle).await.map_err(within)?;
        crash_point!("publish.staged");
        store.promote(&placed.path, &bundle).await.map_err(within)?;
    }
    let flipped = match rotation.placements.len() {
        0 => "no stores beside `builtin`".to_owned(),
        1 => "1 store flipped".to_owned(),
        many => format!("{many} stores flipped"),
    };
    if proxy::reads_store(task, rotation)
        && let Some(at_proxy) = proxy::verify(task, rotation, provider).await?
    {
        return Ok(done(format!("{flipped}; {at_proxy}")));
    }
    Ok(done(flipped))
}
