//! The invariant that revoked values are ended before other work begins at their server. It reads the rows, not the model's
//! indexes.

use model::{
    State,
    level::Level,
    process::{
        attempt::{Job, Step},
        rotation::{Rotation, RotationOrder, RotationStage},
    },
    resource::credential::VersionState,
    time::Span,
};

use super::{CheckerHistory, Invariant, InvariantResult, ensure};

/// Checks a step that has just begun in `state`.
pub(super) fn check_begun(
    history: &mut CheckerHistory,
    state: &State,
    job: Job,
    step: Step,
) -> InvariantResult {
    let server = |job| state.target_of_job(job).map(|target| &target.name);
    let mut due = state.rotations().values().filter(|rotation| is_due_ending(state, rotation));
    let Some(ending) = due.find(|rotation| server(Job::Rotation(rotation.id)) == server(job)) else {
        return Ok(());
    };
    history.count_situation("step-beside-a-due-ending");
    ensure(
        state.level() < Level::SIXTH || may_go_ahead(state, job, step),
        Invariant::EndingsComeFirst,
        || format!("`{}` of {job} begins while {} has a revoked value to end", step.as_str(), ending.id),
    )
}

fn is_due_ending(state: &State, rotation: &Rotation) -> bool {
    let (progress, name) = (&rotation.progress, &rotation.credential);
    let is_untried =
        progress.attempt.is_none() && progress.retry.count == 0 && rotation.failed_retirements == 0;
    let is_revoked = |number: &u32| {
        state.versions().get(&(name.clone(), *number)).is_some_and(|it| it.state == VersionState::Revoked)
    };
    // With a follow-up, two rotations take turns at the same accounts.
    let is_blocked =
        state.is_observing() || state.credentials().get(name).is_some_and(|it| it.owed.is_some());
    matches!(rotation.stage, RotationStage::Retire | RotationStage::Sever)
        && rotation.order != RotationOrder::OverlapFirst
        && rotation.retiring.iter().any(is_revoked)
        && is_untried
        && progress.retry.not_before <= state.now()
        && state.now().since(rotation.last_entry_at()) <= Span::minutes(1)
        && !is_blocked
}

/// Whether the step ends a login itself, or finishes replacing a user's only password.
fn may_go_ahead(state: &State, job: Job, step: Step) -> bool {
    let is_ending = matches!(step, Step::Retire | Step::Sever);
    let Job::Rotation(id) = job else { return is_ending };
    state.rotations().get(&id).is_some_and(|rotation| {
        let has_overlap =
            state.credentials().get(&rotation.credential).is_some_and(|it| it.strategy.has_overlap());
        let follows_install = matches!(step, Step::Probe | Step::Verify | Step::Publish | Step::Rollback);
        is_ending && rotation.order != RotationOrder::OverlapFirst || follows_install && !has_overlap
    })
}
