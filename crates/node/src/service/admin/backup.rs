//! Streams backups of the state, and confirms restores.

use std::{ops::RangeInclusive, sync::Arc};

use api::v1;
use archive::{Archive, HistoryError};
use history::History;
use model::{
    State,
    audit::AuditRecord,
    command::{ConfirmRestore, RecordBackupCompleted, RecordBackupProgress, RecordBackupStarted},
    history::ChainKind,
    refusal::Code,
    restore::BackupStep,
    table::RowRecord,
};
use workers::{
    RootKey,
    backup::{BackupError, BackupInfo, BackupWriter, next_chunk},
};
use zeroize::Zeroizing;

use crate::{
    error::CallError,
    keys::KeyError,
    service::{
        call::ApiCall,
        history::open_cursor,
        stream::{StreamEnd, StreamSender},
    },
};

type SnapshotSender = StreamSender<v1::SaveSnapshotResponse>;

/// Takes over the archive first, so that the original cluster stops before the restored one changes a target.
pub(super) async fn confirm_restore(
    call: &ApiCall,
    request: v1::ConfirmRestoreRequest,
) -> Result<v1::ConfirmRestoreResponse, CallError> {
    call.record_object("cluster", "restore");
    let (state, force) = (call.current_state().await?, request.force);
    state.check_not_rehearsal().map_err(CallError::Refused)?;
    let command = ConfirmRestore {
        reason: if force && !request.reason.trim().is_empty() {
            format!("{} (forced)", request.reason)
        } else {
            request.reason
        },
    };
    // A takeover cannot be undone, so simulate the command to learn whether it would be accepted.
    let actor = call.caller.principal.as_str().into();
    let simulated = State::clone(&state).simulate(call.now(), &actor, &command.clone().into());
    // The original must stop even if this cluster is not going to continue the backup.
    let is_from_archive = state.restoration().get(&0).is_some_and(|restore| restore.is_from_archive);
    let node = call.context.node.as_ref().filter(|node| node.has_backup || is_from_archive);
    // The state records the backup only a moment after the confirmation.
    let has_backup = node.is_some_and(|node| node.has_backup) || state.backup_progress().is_some();
    let roots = call.context.keys.root_keys(&state);
    match (node.and_then(|node| node.archive.as_deref()), simulated) {
        (Some(archive), Ok(_)) => match take_over(call, archive, &state, force).await {
            Err(error @ HistoryError::Storage { .. }) if force => {
                call.propose(command).await?;
                return Err(CallError::History(format!(
                    "the restore is confirmed, but the archive was not taken over, so the original would not stop: {error}; \
                     confirm again once the archive works"
                )));
            }
            taken => taken.map_err(takeover_refusal)?,
        },
        // The restore is already confirmed, but without a takeover: the archive was unavailable, or an earlier release
        // confirmed it.
        (Some(archive), Err(refusal))
            if refusal.code == Code::NotObserving
                && has_backup
                && has_other_writer(archive, &state, &roots).await? =>
        {
            take_over(call, archive, &state, force).await.map_err(takeover_refusal)?;
            call.propose(RecordBackupProgress { step: BackupStep::Started }).await?;
            return Ok(v1::ConfirmRestoreResponse {});
        }
        (None, _) | (Some(_), Err(_)) => {}
    }
    call.propose(command).await?;
    Ok(v1::ConfirmRestoreResponse {})
}

async fn take_over(
    call: &ApiCall,
    archive: &Archive,
    state: &State,
    force: bool,
) -> Result<(), HistoryError> {
    let roots = &call.context.keys.root_keys(state);
    if !force {
        archive.check_others_have_stopped(state, roots).await?;
    }
    archive.take_over(state, roots, call.now()).await
}

/// Whether another copy of the cluster is the archive's writer.
async fn has_other_writer(
    archive: &Archive,
    state: &State,
    roots: &[Arc<RootKey>],
) -> Result<bool, CallError> {
    match archive.read_position(state, roots).await {
        Err(HistoryError::OtherWriter) => Ok(true),
        position => position.map(|_| false).map_err(takeover_refusal),
    }
}

fn takeover_refusal(error: HistoryError) -> CallError {
    let code = if matches!(error, HistoryError::RecentWrite { .. }) { Code::NotYet } else { Code::InUse };
    CallError::refused(code, error.to_string())
}

/// Records the request in the audit log, then streams the resulting state and the audit records that are not archived.
pub(super) async fn save_snapshot(
    call: Arc<ApiCall>,
    request: v1::SaveSnapshotRequest,
    sender: Arc<SnapshotSender>,
) -> Result<(), StreamEnd> {
    if call.local_state().is_rehearsal() {
        let message = "this cluster is a rehearsal, whose backup could be mistaken for the real cluster's";
        return Err(CallError::refused(Code::InvalidRequest, message).into());
    }
    let reason = request.reason;
    call.propose(RecordBackupStarted { reason: reason.clone() }).await?;
    let applied = call.context.consensus.view().applied;
    let state = call.current_state().await?;
    let audit_ranges =
        unarchived_records(&call.context.operations.history(), &state).map_err(CallError::from)?;
    let records =
        state.count_records() + audit_ranges.iter().map(|range| range.end() - range.start() + 1).sum::<u64>();
    let info = BackupInfo { created_at: call.now(), ..BackupInfo::of(&state, applied, records) };
    let total = info.records;
    let completion = RecordBackupCompleted {
        at: info.created_at,
        applied: info.applied,
        revision: info.revision,
        ledger: info.ledger.sequence,
        reason,
    };
    // Use the root key that wraps the data keys, because it also unseals the secrets in the backup.
    let roots = call.context.keys.root_keys(&state);
    let root = roots.first().ok_or(KeyError::NoDataKey).map_err(CallError::from)?;
    let (mut writer, head) = BackupWriter::begin(info, root).map_err(backup_error)?;
    sender.send(v1::SaveSnapshotResponse { data: head, records: 0, total }).await?;
    let mut sent = 0;
    let mut encrypt = |chunk: Vec<RowRecord>| {
        let (records, plaintext) = (chunk.len() as u64, postcard::to_vec(&chunk));
        let plaintext = plaintext.map_err(|error| CallError::Internal(error.to_string()))?;
        sent += records;
        let data = writer.encrypt_chunk(Zeroizing::new(plaintext), sent == total).map_err(backup_error)?;
        Ok::<_, CallError>(v1::SaveSnapshotResponse { data, records, total })
    };
    let mut rows = state.records();
    while let Some(chunk) = next_chunk(&mut rows) {
        sender.send(encrypt(chunk)?).await?;
    }
    let mut cursor = open_cursor(&call, |history| history.audit);
    for sequences in audit_ranges {
        cursor.after = sequences.start() - 1;
        while let Some(records) =
            cursor.next(&call.local_state(), *sequences.end()).await.map_err(CallError::from)?
        {
            let mut rows = records.iter().map(AuditRecord::to_row);
            while let Some(chunk) = next_chunk(&mut rows) {
                sender.send(encrypt(chunk)?).await?;
            }
        }
    }
    if sent != total {
        return Err(CallError::Internal(
            "audit records were deleted during the backup; take it again".into(),
        )
        .into());
    }
    record_backup(&call, completion).await;
    Ok(())
}

/// The backup is complete even if this fails, but the previous backup is then reported as the latest.
async fn record_backup(call: &ApiCall, completion: RecordBackupCompleted) {
    if let Err(error) = call.propose(completion).await {
        tracing::warn!(%error, "failed to record the completed backup");
    }
}

/// The audit records that a backup includes besides the state: those that this node has and the archive does not.
fn unarchived_records(history: &History, state: &State) -> Result<Vec<RangeInclusive<u64>>, HistoryError> {
    // Unless they are detached, the records are part of the state.
    if !state.audit().is_detached() {
        return Ok(Vec::new());
    }
    let (chain, head) = (ChainKind::Audit, state.audit_head().sequence);
    let archived = state.archive_progress(chain).head.sequence;
    if let Some(gap) = history.audit.missing(head).iter().find(|gap| *gap.end() > archived) {
        return Err(HistoryError::Fetching { chain, sequence: *gap.end() });
    }
    let held = history.audit.held().into_iter();
    let unarchived = held.map(|held| (archived + 1).max(*held.start())..=head.min(*held.end()));
    Ok(unarchived.filter(|sequences| !sequences.is_empty()).collect())
}

fn backup_error(error: BackupError) -> CallError {
    CallError::Internal(format!("failed to create the backup: {error}"))
}
