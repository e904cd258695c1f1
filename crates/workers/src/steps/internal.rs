//! Recognises the steps that call neither a target nor a store. They need no committed intent.

use model::{process::attempt::Step, time::Span};
use provider_sdk::{KeyRules, ValueOrigin};

use super::StepTools;
use crate::task::{RotationContext, StepSubject, StepTask};

/// Whether [`super::step`] would perform `task` without any call to another system.
#[must_use]
pub fn is_internal(task: &StepTask, tools: &dyn StepTools) -> bool {
    #[cfg(debug_assertions)]
    if crate::crash::is_paused(task.step.as_str()) {
        return false;
    }
    let StepSubject::Rotation(rotation) = &task.subject else { return task.step == Step::Prepare };
    match task.step {
        Step::Prepare => tools.capabilities(&task.target).is_ok_and(|it| it.origin == ValueOrigin::Generated),
        // Without a current version, publishing may call the target, to install the replacement at places that missed it.
        Step::Publish => {
            rotation.ring.is_none() && rotation.placements.is_empty() && rotation.current.is_some()
        }
        Step::Retire => {
            rotation.proof.stores.is_none() && is_overwritten(rotation, tools.key_rules(&task.target))
        }
        Step::Install
        | Step::Probe
        | Step::Verify
        | Step::Sever
        | Step::ProveRefused
        | Step::Rollback
        | Step::Remove
        | Step::Watch => false,
    }
}

/// Whether the new password has replaced every login that the rotation has to end. A retirement that is repeated has to
/// check that at the target.
fn is_overwritten(rotation: &RotationContext, rules: KeyRules) -> bool {
    let Some(survivor) = &rotation.survivor else { return false };
    rules.has_one_password
        && !rotation.strategy.has_overlap()
        && rules.usable_after == Span(0)
        && rotation.inherited.is_empty()
        && rotation.proof.revived.is_empty()
        && rotation.retiring.iter().all(|old| rotation.proof.evidence_of(old.number).retired.is_none())
        && rotation
            .retiring
            .iter()
            .all(|old| old.login.principal == survivor.login.principal && old.number < survivor.number)
}
