//! Invariants of windows, freezes, jobs and revocations: which operations must wait, and which must not. They are
//! derived from the declarations, independently of the model's calendar.

use model::{
    State, caps,
    command::{Command, CreateRevocation},
    feed::event::{ReasonCode, RevocationSubject},
    name::CredentialName,
    process::{
        consumer_job::ConsumerJob,
        rotation::{Rotation, RotationCause, RotationOrder, RotationStage},
    },
    resource::credential::{Strategy, Version},
    time::Span,
    timing::Timing,
};

use super::{CheckerHistory, Invariant, InvariantResult, ensure};
use crate::{
    secrets::login,
    setup::{WINDOWS, format_freeze_time},
    target_state::{TargetContents, TargetRequest},
};

pub(super) fn check(
    history: &mut CheckerHistory,
    before: &State,
    after: &State,
    command: &Command,
) -> InvariantResult {
    for new in after.rotations().values().filter(|row| !row.stage.is_terminal()) {
        let old = before.rotations().get(&new.id);
        check_rotation(history, old, new, after)?;
        if old.is_some_and(|old| old.stage == RotationStage::Drain) && new.stage == RotationStage::Rollback {
            check_rollback(new, after, command)?;
        }
    }
    for new in after.schedules().values() {
        let was_deferred =
            before.schedules().get(&new.name).is_some_and(|old| old.active_deferral().is_some());
        if new.active_deferral().is_some() && !was_deferred {
            history.count_situation(start_blocker(after, &new.credential).unwrap_or("stagger-defers"));
        }
    }
    if let Command::CreateRevocation(revoke) = command {
        return check_revocation(history, before, after, revoke);
    }
    running_jobs(before)
        .filter(|(job, _)| !is_rolled_back(before, job))
        .try_for_each(|(job, _)| check_job_keeps_login(history, job, after, command))
}

/// The login of a running job works at the target, and its sessions are not cut.
pub(super) fn check_target(
    state: &State,
    request: &TargetRequest,
    contents: &TargetContents,
) -> InvariantResult {
    for (job, version) in
        running_jobs(state).filter(|(job, _)| !has_single_user(state, job) && !is_rolled_back(state, job))
    {
        let Some((user, secret)) = login(version) else { continue };
        let is_severed = *request == TargetRequest::Sever { user: user.clone(), secret };
        ensure(contents.accepts(&user, secret) && !is_severed, Invariant::JobsKeepLogins, || {
            format!("{job} has lost its login by {request:?}")
        })?;
    }
    Ok(())
}

fn check_rotation(
    history: &mut CheckerHistory,
    old: Option<&Rotation>,
    new: &Rotation,
    state: &State,
) -> InvariantResult {
    let (id, waits_for_job) = (new.id, new.job_wait_until.is_some());
    // A follow-up has the cause of the rotation whose retirements it completes.
    let is_follow_up = state.credentials().get(&new.credential).is_some_and(|it| it.owed == Some(id));
    if old.is_none() && !is_follow_up && matches!(new.cause, RotationCause::Due { .. }) {
        let blocker = start_blocker(state, &new.credential);
        ensure(blocker.is_none(), Invariant::StartsWhenAllowed, || {
            format!("{id} starts at {} although {blocker:?}", state.now())
        })?;
    }
    let is_revoking = new.order != RotationOrder::OverlapFirst
        && !new.completed_stages.contains(RotationStage::ProveRefused);
    ensure(!(waits_for_job && is_revoking), Invariant::RevocationsNeverWait, || {
        format!("{new:?} waits for a job")
    })?;
    if waits_for_job && old.is_none_or(|old| old.job_wait_until.is_none()) {
        history.count_situation(if new.stage == RotationStage::Drain {
            "job-extends-overlap"
        } else {
            "job-defers"
        });
    }
    let wait_has_ended = !waits_for_job
        && old.is_some_and(|old| old.job_wait_until.is_some())
        && new.stage == RotationStage::Prepare;
    if wait_has_ended
        && matches!(new.cause, RotationCause::Due { .. })
        && start_blocker(state, &new.credential).is_some()
    {
        history.count_situation("job-wait-ends-while-closed");
    }
    let starts_install =
        old.is_some_and(|old| old.stage == RotationStage::Prepare) && new.stage == RotationStage::Install;
    if starts_install && new.cause != RotationCause::Revoked {
        let declared = state.schedule_of(&new.credential).map(|row| row.job_wait);
        let wait = declared.filter(|wait| *wait > Span(0)).unwrap_or(caps::JOB_WAIT);
        let current = state.credentials().get(&new.credential).and_then(|row| row.current);
        let job = running_jobs(state)
            .find(|(job, _)| job.credential == new.credential && Some(job.version) == current);
        ensure(job.is_none() || new.started.plus(wait) <= state.now(), Invariant::JobsKeepLogins, || {
            format!("{id} has not waited {wait} for {job:?}")
        })?;
    }
    Ok(())
}

/// A manual abort waits for no job. An abort by policy waits for the jobs that started during the overlap.
fn check_rollback(rotation: &Rotation, state: &State, command: &Command) -> InvariantResult {
    let is_manual = matches!(command, Command::AbortRotation(_) | Command::CreateRevocation(_));
    let job = running_jobs(state).find(|(job, _)| {
        job.credential == rotation.credential
            && Some(job.version) == rotation.to
            && rotation.drain_until.is_none_or(|end| job.started < end)
    });
    ensure(is_manual || job.is_none(), Invariant::JobsKeepLogins, || {
        format!("{} rolls back while a job is running: {job:?}", rotation.id)
    })
}

fn is_rolled_back(state: &State, job: &ConsumerJob) -> bool {
    let rotation =
        state.credentials().get(&job.credential).and_then(|row| state.rotations().get(&row.rotation?));
    rotation.is_some_and(|row| row.stage == RotationStage::Rollback && row.to == Some(job.version))
}

/// Checks that the revoked subject has ended when the command returns, and that a rotation is pending for the target.
fn check_revocation(
    history: &mut CheckerHistory,
    before: &State,
    after: &State,
    revoke: &CreateRevocation,
) -> InvariantResult {
    let (credential, number) = match &revoke.subject {
        _ if revoke.code == ReasonCode::Hold => return Ok(()),
        RevocationSubject::Credential(name) => (name, None),
        RevocationSubject::Version(name, number) => (name, Some(*number)),
        RevocationSubject::Identity(_) | RevocationSubject::Grant(_) | RevocationSubject::Credentials(_) => {
            return Ok(());
        }
    };
    let is_named = |row: &&Version| row.state.is_live() && number.is_none_or(|number| number == row.number);
    if !before.versions_of(credential).any(|row| is_named(&row) && row.verified.is_some()) {
        return Ok(());
    }
    if start_blocker(before, credential).is_some() {
        history.count_situation("revocation-while-closed");
    }
    if running_jobs(before).any(|(job, _)| job.credential == *credential) {
        history.count_situation("revocation-during-a-job");
    }
    let rotation = after.credentials().get(credential).and_then(|row| after.rotations().get(&row.rotation?));
    let is_rotation_running =
        rotation.is_some_and(|row| row.job_wait_until.is_none() && row.stage.step().is_some());
    let has_ended = !after.versions_of(credential).any(|row| is_named(&row));
    ensure(is_rotation_running && has_ended, Invariant::RevocationsNeverWait, || {
        format!("{revoke:?} leaves {rotation:?}")
    })
}

fn check_job_keeps_login(
    history: &mut CheckerHistory,
    job: &ConsumerJob,
    after: &State,
    command: &Command,
) -> InvariantResult {
    let has_ended = matches!(command, Command::EndJob(end) if end.name == job.name);
    let is_still_running =
        running_jobs(after).any(|(row, _)| row.name == job.name && row.version == job.version);
    if is_still_running || has_ended {
        return Ok(());
    }
    if job.expires <= after.now() {
        history.count_situation("job-expires");
        return Ok(());
    }
    // A single user has only one value, so its job is safe only for `jobWait`, which is checked when the rotation begins.
    ensure(has_single_user(after, job), Invariant::JobsKeepLogins, || {
        format!("{job} has lost version {} by {}", job.version, command.action())
    })
}

/// Returns the jobs whose version is live.
fn running_jobs(state: &State) -> impl Iterator<Item = (&ConsumerJob, &Version)> {
    state.consumer_jobs().values().filter_map(|job| {
        let version = state.versions().get(&(job.credential.clone(), job.version))?;
        version.state.is_live().then_some((job, version))
    })
}

fn has_single_user(state: &State, job: &ConsumerJob) -> bool {
    state
        .credentials()
        .get(&job.credential)
        .is_some_and(|credential| matches!(credential.strategy, Strategy::SingleUser { .. }))
}

/// Returns the reason, if any, why a credential's schedule must not start a rotation now.
fn start_blocker(state: &State, credential: &CredentialName) -> Option<&'static str> {
    let (now, target) = (format_freeze_time(state.now()), &state.credentials().get(credential)?.target);
    let mut freezes = state
        .freezes()
        .values()
        .filter(|freeze| freeze.selector.targets.is_empty() || freeze.selector.targets.contains(target));
    if freezes.any(|freeze| freeze.dates.iter().any(|range| range.from <= now && now < range.to)) {
        return Some("freeze-defers");
    }
    let Timing::Cron { expression, .. } = state.schedule_of(credential)?.settings.window.as_ref()? else {
        return None;
    };
    let is_odd = !(state.now().0 / Span::minutes(1).0).is_multiple_of(2);
    (expression != WINDOWS[usize::from(is_odd)]).then_some("window-defers")
}
