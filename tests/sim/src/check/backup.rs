//! Invariants of the continuous backup. Every disk could be lost at any moment, so each request to the target is compared
//! with the state that a restore would produce just then.

use cluster::LoggedCommand;
use model::{
    State,
    command::StampedCommand,
    process::{
        attempt::Job,
        rotation::{RotationCause, RotationOrder, RotationStage},
    },
};

use super::{Checker, CheckerHistory, Invariant, InvariantResult, ensure, violated};
use crate::{
    secrets::login,
    target_state::{TargetContents, TargetRequest},
};

/// What a restore would produce, and the index of its last entry.
pub(super) type RestoredState = (u64, State);

impl Checker {
    pub(crate) fn on_state_archived(&self, index: u64, state: &State) {
        self.0.run_check(|history| {
            if history.restored.as_ref().is_none_or(|(known, _)| *known < index) {
                history.restored = Some((index, state.clone()));
            }
            Ok(())
        });
    }

    /// Replays the commands between two entries, which must lead to `expected`.
    pub(crate) fn on_log_archived(
        &self,
        (after, last): (u64, u64),
        commands: &[LoggedCommand],
        expected: &State,
    ) {
        self.0.run_check(|history| {
            let Some((index, state)) = history.restored.as_mut().filter(|(index, _)| *index >= after) else {
                return violated(
                    Invariant::ArchiveReplays,
                    format!("the archive lacks the log before entry {after}"),
                );
            };
            if *index >= last {
                return Ok(());
            }
            for (_, command) in commands.iter().filter(|(entry, _)| entry > index) {
                drop(StampedCommand::decode(command).map(|command| state.apply(&command)));
            }
            drop((state.drain_changes(), state.drain_ledger(), state.drain_audit(0)));
            *index = last;
            ensure(state.digest() == expected.digest(), Invariant::ArchiveReplays, || {
                format!("the replay differs at entry {last}")
            })
        });
    }
}

pub(super) fn check_target(
    history: &mut CheckerHistory,
    job: Job,
    request: &TargetRequest,
    contents: &TargetContents,
) -> InvariantResult {
    let (Some((_, restored)), Job::Rotation(id)) = (&history.restored, job) else { return Ok(()) };
    let reference = &history.reference;
    let Some(rotation) = reference.rotations().get(&id) else { return Ok(()) };
    let name = &rotation.credential;
    // Revocations and aborts do not wait for an archive that fails, so the restore may lack them until it has caught up.
    let has_urgent_work = reference.rotations().values().filter(|it| it.credential == *name).any(|it| {
        let is_urgent = it.order != RotationOrder::OverlapFirst
            || it.cause == RotationCause::Revoked
            || it.history.iter().any(|entry| entry.stage == RotationStage::Rollback)
            || it.stage == RotationStage::Rollback;
        is_urgent && restored.rotations().get(&it.id).is_none_or(|known| !known.stage.is_terminal())
    });
    if has_urgent_work {
        return Ok(());
    }
    let logins = || restored.versions_of(name).filter(|version| version.state.is_live()).filter_map(login);
    if let TargetRequest::Install { secret, .. } | TargetRequest::Publish { secret, .. } = request {
        ensure(logins().any(|(_, known)| known == *secret), Invariant::RestoresLoseNoValue, || {
            format!("a restore would lose the secret of {request:?}")
        })?;
    }
    let has_value = restored.credentials().get(name).is_some_and(|credential| credential.current.is_some());
    ensure(
        !has_value || logins().any(|(user, secret)| contents.accepts(&user, secret)),
        Invariant::RestoresLoseNoValue,
        || format!("after {request:?}, no version of `{name}` that a restore would have logs in"),
    )?;
    for revocation in reference.revocations().values().filter(|it| it.at < restored.now()) {
        ensure(restored.revocations().contains(&revocation.id), Invariant::RestoresKeepRevocations, || {
            format!("a restore that is complete until {} would lack {}", restored.now(), revocation.id)
        })?;
    }
    history.count_situation("restore-has-the-value");
    Ok(())
}
