//! Invariants between the state before a command and the state after it.

use model::{
    State, StepProgress,
    command::{Command, StampedCommand},
    outcome::CommandOutcome,
    process::{
        attempt::{Attempt, Job},
        grant::GrantStage,
        rotation::{RotationCause, RotationStage},
    },
    resource::credential::{Version, VersionState},
};

use super::{
    CheckerHistory, Invariant, InvariantResult, applications, endings, ensure, key_rings, violated, waiting,
};
use crate::secrets::login;

pub(super) fn check(
    history: &mut CheckerHistory,
    before: &State,
    after: &State,
    stamped: &StampedCommand,
    outcome: &CommandOutcome,
) -> InvariantResult {
    ensure(before.now() <= after.now(), Invariant::TimeNeverBack, || {
        format!("from {} to {}", before.now(), after.now())
    })?;
    check_audit_chain(before, after)?;
    if outcome.is_err() {
        return Ok(());
    }
    applications::forget_abandoned_logins(history, before, after, &stamped.command);
    check_revisions(before, after)?;
    check_cursors(before, after)?;
    check_attempts(history, before, after, &stamped.command)?;
    if let Command::FinishAttempt(finish) = &stamped.command {
        let is_current_fence = fences(before, finish.job).contains(&Some(finish.fence));
        ensure(is_current_fence, Invariant::StaleOutcomesRefused, || {
            format!(
                "{} of {} was accepted, but the valid fences are {:?}",
                finish.fence,
                finish.job,
                fences(before, finish.job)
            )
        })?;
    }
    check_rotations(history, before, after)?;
    check_versions(history, before, after, &stamped.command)?;
    check_grants(before, after, &stamped.command)?;
    waiting::check(history, before, after, &stamped.command)?;
    key_rings::check_step(history, before, after, &stamped.command)?;
    let due = after.next_due().filter(|due| *due <= after.now());
    let is_tick = matches!(stamped.command, Command::Tick(_));
    ensure(!is_tick || due.is_none(), Invariant::TicksLeaveNothing, || {
        format!("{due:?} is still due after a tick")
    })
}

/// Checks that new audit records follow the old ones, each chained to its predecessor.
fn check_audit_chain(before: &State, after: &State) -> InvariantResult {
    let mut last = before.audit_head();
    for record in after.audit().range(last.sequence + 1..) {
        let is_chained =
            record.sequence == last.sequence + 1 && record.previous == last.hash && record.is_intact();
        ensure(is_chained, Invariant::AuditVerifies, || {
            format!("record {} is not chained to its predecessor", record.sequence)
        })?;
        last.sequence = record.sequence;
        last.hash = record.hash;
    }
    ensure(last == after.audit_head(), Invariant::AuditVerifies, || "the head is another record".to_owned())
}

fn check_revisions(before: &State, after: &State) -> InvariantResult {
    let new = after.events().range(before.revision() + 1..).map(|(revision, _)| *revision);
    ensure(new.eq(before.revision() + 1..=after.revision()), Invariant::DenseRevisions, || {
        format!("after {} up to {}", before.revision(), after.revision())
    })
}

fn check_cursors(before: &State, after: &State) -> InvariantResult {
    for (name, old) in before.consumers().iter() {
        let Some(new) = after.consumers().get(name) else { continue };
        let moves_forward = old.delivered <= new.delivered
            && old.received.cursor() <= new.received.cursor()
            && old.enforced.cursor() <= new.enforced.cursor();
        let is_within_feed = new.delivered <= after.revision() && new.enforced.cursor() <= after.revision();
        ensure(moves_forward && is_within_feed, Invariant::CursorsNeverBack, || {
            format!("`{name}` went from {old:?} to {new:?}")
        })?;
    }
    Ok(())
}

/// Checks that no open job gets a new attempt while another is in flight.
/// Also records the intents that the command has committed.
fn check_attempts(
    history: &mut CheckerHistory,
    before: &State,
    after: &State,
    command: &Command,
) -> InvariantResult {
    for job in after.open_jobs() {
        let (old, new) = (attempt(before, job), attempt(after, job));
        let Some(new) = new.filter(|new| Some(*new) != old) else { continue };
        let is_finished = |old: &Attempt| {
            matches!(command, Command::FinishAttempt(finish) if finish.fence == old.fence)
                || matches!(command, Command::FinishSteps(steps) if steps.first.fence == old.fence)
        };
        ensure(old.is_none_or(is_finished), Invariant::OneAttempt, || {
            format!("{job} has {old:?} and gets {new:?}")
        })?;
        let last = history.intents.last_key_value().map_or(0, |(last, _)| *last);
        ensure(new.fence > last, Invariant::FencesGrow, || format!("{} after {last}", new.fence))?;
        history.intents.insert(new.fence, (job, new.step));
        endings::check_begun(history, after, job, new.step)?;
    }
    Ok(())
}

fn attempt(state: &State, job: Job) -> Option<&Attempt> {
    progress(state, job)?.attempt.as_ref()
}

fn progress(state: &State, job: Job) -> Option<&StepProgress> {
    match job {
        Job::Rotation(id) => state.rotations().get(&id).map(|row| &row.progress),
        Job::Grant(id) => state.grants().get(&id).map(|row| &row.progress),
    }
}

/// Returns the fences of the attempt in flight and of the cancelled one.
fn fences(state: &State, job: Job) -> [Option<u64>; 2] {
    let in_flight = attempt(state, job).map(|attempt| attempt.fence);
    let cancelled = progress(state, job).and_then(|progress| progress.retry.cancelled_fence);
    [in_flight, cancelled]
}

fn check_rotations(history: &mut CheckerHistory, before: &State, after: &State) -> InvariantResult {
    for (id, old) in before.rotations().iter() {
        let new = after.rotations().get(id);
        let is_preserved =
            if old.stage.is_terminal() { new.is_none_or(|new| new == old) } else { new.is_some() };
        ensure(is_preserved, Invariant::EndsAreFinal, || format!("{old:?} became {new:?}"))?;
    }
    for (id, new) in after.rotations().iter() {
        let Some(old) = before.rotations().get(id) else {
            let follow_up = after.credentials().get(&new.credential).and_then(|credential| credential.owed);
            if follow_up == Some(*id) {
                continue;
            }
            if let RotationCause::Due { schedule, at } = &new.cause {
                let is_first = history.fired_schedules.insert((schedule.clone(), *at));
                ensure(is_first, Invariant::OneEffectPerInstant, || format!("`{schedule}` at {at} again"))?;
                ensure(!before.is_withdrawn(&new.credential), Invariant::RevokedStayDead, || {
                    format!("`{schedule}` rotates a withdrawn credential")
                })?;
            }
            let others = after.rotations().values().filter(|row| {
                row.credential == new.credential && !row.stage.is_terminal() && follow_up != Some(row.id)
            });
            let count = others.count();
            ensure(count <= 1, Invariant::OneRotation, || format!("`{}` has {count}", new.credential))?;
            continue;
        };
        // An abort after publication runs the overlap in reverse, with the two versions swapped.
        let is_swapped = old.reverting.is_some() && (new.from, new.to) == (old.to, old.from);
        if let Some(old_candidate) =
            old.to.filter(|old_candidate| new.to != Some(*old_candidate) && !is_swapped)
        {
            let old_candidate = after.versions().get(&(new.credential.clone(), old_candidate));
            ensure(
                old_candidate.is_none_or(|old_candidate| !old_candidate.state.is_live()),
                Invariant::OneCandidate,
                || format!("{id} dropped its live candidate {old_candidate:?}"),
            )?;
        }
    }
    Ok(())
}

fn check_versions(
    history: &mut CheckerHistory,
    before: &State,
    after: &State,
    command: &Command,
) -> InvariantResult {
    for (key, old) in before.versions().iter() {
        let Some(new) = after.versions().get(key) else {
            return violated(Invariant::RevokedStayDead, format!("{key:?} was forgotten"));
        };
        if old.state == new.state {
            continue;
        }
        let is_legal = match old.state {
            VersionState::Prepared => true,
            VersionState::Active | VersionState::Tainted => new.state != VersionState::Prepared,
            VersionState::Revoked => new.state > VersionState::Revoked,
            VersionState::Destroyed => false,
        };
        ensure(is_legal, Invariant::RevokedStayDead, || {
            format!("{key:?}: {:?} to {:?}", old.state, new.state)
        })?;
        if old.state.is_live() && !new.state.is_live() {
            check_version_end(before, new, command)?;
        }
        if new.state == VersionState::Destroyed {
            history.destroyed_logins.extend(login(old));
        }
    }
    Ok(())
}

fn check_version_end(before: &State, version: &Version, command: &Command) -> InvariantResult {
    if matches!(command, Command::CreateRevocation(_)) {
        return Ok(());
    }
    let rotation = if let Command::FinishAttempt(finish) = command
        && let Job::Rotation(id) = finish.job
    {
        before.rotations().get(&id)
    } else {
        None
    };
    let is_allowed = rotation.is_some_and(|rotation| {
        if rotation.stage == RotationStage::Rollback {
            return rotation.to == Some(version.number);
        }
        let has_expired = version.times.expires.is_some_and(|expires| expires <= before.now());
        // A rotation that took over an overlap ends its old version first, whose successor is the current one.
        let current = before.credentials().get(&rotation.credential).and_then(|it| it.current);
        let successor = rotation.to.or(current.filter(|current| *current != version.number));
        let successor = successor.and_then(|it| before.versions().get(&(rotation.credential.clone(), it)));
        rotation.retiring.contains(&version.number)
            && (has_expired
                || successor.is_some_and(|row| row.verified.is_some() && row.state == VersionState::Active))
    });
    ensure(is_allowed, Invariant::RetiredAfterVerified, || {
        format!("{}@{} was ended by {}", version.credential, version.number, command.action())
    })
}

fn check_grants(before: &State, after: &State, command: &Command) -> InvariantResult {
    for (id, new) in after.grants().iter() {
        let has_expired = new.expires.is_some_and(|end| end <= after.now());
        // Between its expiry and the tick that records it, a grant must permit nothing, so check the row itself.
        let survived_tick = matches!(command, Command::Tick(_)) && new.stage <= GrantStage::Active;
        let outlives_expiry = has_expired && (survived_tick || new.is_live(after.now()));
        let old = before.grants().get(id);
        let is_revived = old.is_some_and(|old| old.ended.is_some()) && new.stage <= GrantStage::Active;
        let changed_after_end = old.is_some_and(|old| old.stage.is_terminal() && old != new);
        ensure(!outlives_expiry && !is_revived, Invariant::GrantsEnd, || {
            format!("{id} is {:?} after its end", new.stage)
        })?;
        ensure(!changed_after_end, Invariant::EndsAreFinal, || format!("{id} was over and has changed"))?;
    }
    Ok(())
}
