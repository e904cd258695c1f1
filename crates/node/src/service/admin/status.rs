//! Builds the summary that `revolve status` shows.

use std::{sync::Arc, time::Duration};

use api::v1;
use model::{
    State, caps,
    finding::FindingFilter,
    process::{
        attempt::{Job, Liveness},
        grant::{Grant, GrantStage},
        rotation::{Rotation, RotationStage},
    },
    resource::credential::VersionState,
    time::Time,
};

use super::finding;
use crate::{cooperative::run_blocking, error::CallError, service::call::ApiCall};
use document::FromRow;

/// The maximum number of entries in each list.
const MAX_ROWS: usize = 100;
/// The timeout for reading the current state. After it, the local state is used.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Also works without a leader, because that is when the status is needed most.
pub(super) async fn get_status(
    call: &ApiCall,
    _: v1::GetStatusRequest,
) -> Result<v1::GetStatusResponse, CallError> {
    let read = tokio::time::timeout(READ_TIMEOUT, call.context.shared_read.read()).await;
    let state = match read {
        Ok(Ok(linearized)) => linearized.state,
        // The local state would show a healthy cluster, although it serves nothing.
        Ok(Err(_)) | Err(_) if call.context.consensus.awaits_archive() => {
            return Err(crate::consensus::ConsensusError::AwaitingArchive.into());
        }
        Ok(Err(_)) | Err(_) => call.context.consensus.local(),
    };
    let now = call.now();
    call.caller.check_token_valid(&state, now)?;
    let view = call.context.consensus.view();
    let voters = view.members.iter().filter(|member| member.voter);
    let reachable = voters.clone().filter(|member| view.can_reach(&state, member.id));
    let (voters, reachable) = (to_u32(voters.count()), to_u32(reachable.count()));
    Ok(v1::GetStatusResponse {
        leader: view.leader.map_or(0, |id| id.0),
        voters,
        reachable,
        findings: document::finding::status_findings(&finding::matching_findings(
            call,
            &state,
            &FindingFilter::default(),
        )),
        has_all_findings: true,
        ..run_blocking(|| status_summary(&state, now))
    })
}

fn status_summary(state: &Arc<State>, now: Time) -> v1::GetStatusResponse {
    let open_rotations: Vec<&Rotation> =
        state.open_jobs().filter_map(|job| rotation_of_job(state, job)).collect();
    let grants: Vec<&Grant> = state.open_jobs().filter_map(|job| grant_of_job(state, job)).collect();
    let to_wire = |rotation: &&Rotation| document::rotation::to_wire(state, rotation);
    let is_quarantined = |rotation: &&&Rotation| matches!(rotation.stage, RotationStage::Quarantined);
    let is_manual = |rotation: &&&Rotation| state.pending_manual_step(Job::Rotation(rotation.id)).is_some();
    let is_failing = |rotation: &&&Rotation| {
        !matches!(rotation.stage, RotationStage::Quarantined) && rotation.progress.retry.count > 0
    };
    let unacknowledged =
        state.consumers_behind().map(|consumer| document::consumer::to_wire(state, consumer, now));
    v1::GetStatusResponse {
        revision: state.revision(),
        overdue_schedules: overdue_schedules(state, now),
        failing: open_rotations.iter().filter(is_failing).map(to_wire).take(MAX_ROWS).collect(),
        quarantined: open_rotations.iter().filter(is_quarantined).map(to_wire).take(MAX_ROWS).collect(),
        by_hand: open_rotations.iter().filter(is_manual).map(to_wire).take(MAX_ROWS).collect(),
        unacknowledged: unacknowledged.take(MAX_ROWS).collect(),
        live_grants: grants
            .iter()
            .filter(|grant| grant.lease.is_none() && may_have_user(grant) && !grant.is_sealed())
            .take(MAX_ROWS)
            .map(|grant| v1::Grant::from_row(*grant))
            .collect(),
        awaiting_review: grants
            .iter()
            .filter(|grant| matches!(grant.stage, GrantStage::AwaitingReview))
            .take(MAX_ROWS)
            .map(|grant| v1::Grant::from_row(*grant))
            .collect(),
        waiting_grants: grants
            .iter()
            .filter(|grant| matches!(grant.stage, GrantStage::Requested))
            .take(MAX_ROWS)
            .map(|grant| v1::Grant::from_row(*grant))
            .collect(),
        overdue_reviews: overdue_reviews(state, now),
        now_ms: now.0,
        identities: to_u32(state.identities().len()),
        credentials: to_u32(state.credentials().len()),
        schedules: to_u32(state.schedules().len()),
        open_rotations: to_u32(open_rotations.len()),
        observing: restoration_status(state),
        continuous_backup: document::continuous_backup(state),
        refused_logins: state
            .refused_logins()
            .take(MAX_ROWS)
            .map(|check| format!("{}: {}", check.credential, check.note))
            .collect(),
        outdated_stores: state
            .failed_store_checks()
            .take(MAX_ROWS)
            .map(|check| format!("{}: {}", check.credential, check.stores))
            .collect(),
        failing_notifications: failing_notifications(state),

        lost_secrets: state.lost().values().take(MAX_ROWS).map(|lost| lost.credential.to_string()).collect(),
        ..Default::default()
    }
}

/// Returns `None` unless the cluster is observing after a restore.
fn restoration_status(state: &State) -> Option<v1::Restoration> {
    if !state.is_observing() {
        return None;
    }
    let restore = state.restoration().get(&0)?;
    Some(v1::Restoration {
        at_ms: restore.at.0,
        by: restore.by.clone(),
        backup_at_ms: restore.backup_at.0,
        backup_entry: restore.backup.sequence,
        ledger_entry: restore.ledger.sequence,
        accepted_loss: restore.accepted_loss.clone(),
        rehearsal: restore.is_rehearsal,
        ..login_check_summary(state)
    })
}

/// Summarizes the login checks since the restore.
fn login_check_summary(state: &State) -> v1::Restoration {
    let count = |found: &[Liveness]| {
        to_u32(state.login_checks().values().filter(|check| found.contains(&check.found)).count())
    };
    let unexpected = state.login_checks().values().filter_map(|check| {
        let version = state.versions().get(&(check.credential.clone(), check.version))?;
        let is_unexpected = match check.found {
            Liveness::Live => version.state == VersionState::Revoked,
            Liveness::Refused | Liveness::Absent => version.state != VersionState::Revoked,
            Liveness::Unknown => true,
        };
        is_unexpected.then(|| v1::OddVersion {
            credential: check.credential.to_string(),
            version: check.version,
            state: version.state.as_str().to_owned(),
            look: Some(v1::Look::from_row(check)),
        })
    });
    v1::Restoration {
        to_look_at: to_u32(state.restore_check_count()),
        log_in: count(&[Liveness::Live]),
        refused: count(&[Liveness::Refused, Liveness::Absent]),
        not_asked: count(&[Liveness::Unknown]),
        odd: unexpected.take(MAX_ROWS).collect(),
        ..Default::default()
    }
}

fn rotation_of_job(state: &State, job: Job) -> Option<&Rotation> {
    match job {
        Job::Rotation(id) => state.rotations().get(&id),
        Job::Grant(_) => None,
    }
}

fn grant_of_job(state: &State, job: Job) -> Option<&Grant> {
    match job {
        Job::Grant(id) => state.grants().get(&id),
        Job::Rotation(_) => None,
    }
}

/// Whether there may be a temporary user at the target.
pub const fn may_have_user(grant: &Grant) -> bool {
    match grant.stage {
        GrantStage::Prepare
        | GrantStage::Install
        | GrantStage::Uncertain
        | GrantStage::Active
        | GrantStage::Retire
        | GrantStage::Sever
        | GrantStage::ProveRefused
        | GrantStage::Remove => true,
        GrantStage::Requested
        | GrantStage::Scheduled
        | GrantStage::AwaitingReview
        | GrantStage::Reviewed
        | GrantStage::Denied
        | GrantStage::Lapsed => false,
    }
}

fn overdue_schedules(state: &State, now: Time) -> Vec<String> {
    let overdue = state.overdue_schedules(Time(now.0.saturating_sub(caps::SCHEDULE_OVERDUE_AFTER.0)));
    overdue.take(MAX_ROWS).map(ToString::to_string).collect()
}

fn overdue_reviews(state: &State, now: Time) -> Vec<String> {
    state.reviews_due(now).take(MAX_ROWS).map(ToString::to_string).collect()
}

fn failing_notifications(state: &State) -> Vec<String> {
    let failing = state
        .notifications()
        .values()
        .filter_map(|notification| Some((notification, notification.failure.as_ref()?)));
    failing
        .take(MAX_ROWS)
        .map(|(notification, failure)| format!("{}: {}", notification.name, failure.error))
        .collect()
}

fn to_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
