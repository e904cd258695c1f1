//! Streams backups of the state, and confirms restores.

use std::{ops::RangeInclusive, sync::Arc};

use api::v1;
use archive::HistoryError;
use history::History;
use model::{
    State,
    audit::AuditRecord,
    command::{ConfirmRestore, RecordBackupCompleted, RecordBackupStarted},
    history::ChainKind,
    table::RowRecord,
};
use workers::backup::{BackupError, BackupInfo, BackupWriter, next_chunk};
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

pub(super) async fn confirm_restore(
    call: &ApiCall,
    request: v1::ConfirmRestoreRequest,
) -> Result<v1::ConfirmRestoreResponse, CallError> {
    call.record_object("cluster", "restore");
    call.propose(ConfirmRestore { reason: request.reason }).await?;
    Ok(v1::ConfirmRestoreResponse {})
}

/// Records the request in the audit log, then streams the resulting state and the audit records that are not archived.
pub(super) async fn save_snapshot(
    call: Arc<ApiCall>,
    request: v1::SaveSnapshotRequest,
    sender: Arc<SnapshotSender>,
) -> Result<(), StreamEnd> {
    let reason = request.reason;
    call.propose(RecordBackupStarted { reason: reason.clone() }).await?;
    let applied = call.context.consensus.view().applied;
    let state = call.current_state().await?;
    let audit = unarchived_records(&call.context.operations.history(), &state).map_err(CallError::from)?;
    let records =
        state.count_records() + audit.iter().map(|range| range.end() - range.start() + 1).sum::<u64>();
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
        let (records, plaintext) = (chunk.len() as u64, postcard::to_stdvec(&chunk));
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
    for sequences in audit {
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
