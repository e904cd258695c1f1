//! Streams backups of the state, and confirms restores.

use std::sync::Arc;

use api::v1;
use model::{
    State,
    command::{ConfirmRestore, RecordBackupCompleted, RecordBackupStarted},
    table::RowRecord,
};
use workers::backup::{BackupError, BackupInfo, BackupWriter};
use zeroize::Zeroizing;

use crate::{
    error::CallError,
    keys::KeyError,
    service::{
        call::ApiCall,
        stream::{StreamEnd, StreamSender},
    },
};

/// A chunk ends when its records have this many bytes.
const CHUNK_BYTES: usize = 256 * 1024;
/// How many bytes of a hash identify the cluster.
const CLUSTER_NAME_BYTES: usize = 8;

type SnapshotSender = StreamSender<v1::SaveSnapshotResponse>;

pub(super) async fn confirm_restore(
    call: &ApiCall,
    request: v1::ConfirmRestoreRequest,
) -> Result<v1::ConfirmRestoreResponse, CallError> {
    call.record_object("cluster", "restore");
    call.propose(ConfirmRestore { reason: request.reason }).await?;
    Ok(v1::ConfirmRestoreResponse {})
}

/// Records the request in the audit log, then streams the resulting state.
pub(super) async fn save_snapshot(
    call: Arc<ApiCall>,
    request: v1::SaveSnapshotRequest,
    sender: Arc<SnapshotSender>,
) -> Result<(), StreamEnd> {
    let reason = request.reason;
    call.propose(RecordBackupStarted { reason: reason.clone() }).await?;
    let applied = call.context.consensus.view().applied;
    let state = call.current_state().await?;
    let info = BackupInfo {
        cluster: cluster_name(&state),
        created_at: call.now(),
        applied,
        revision: state.revision(),
        ledger: state.ledger_head(),
        data_key: state.active_data_key().map(|key| key.id),
        digest: state.digest().to_bytes(),
        records: state.count_records(),
    };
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
    let mut records = state.records().peekable();
    loop {
        let (mut chunk, mut bytes) = (Vec::<RowRecord>::new(), 0);
        while bytes < CHUNK_BYTES
            && let Some(record) = records.next()
        {
            bytes += record.key.len() + record.value.as_ref().map_or(0, Vec::len);
            chunk.push(record);
        }
        let is_last = records.peek().is_none();
        let count = chunk.len() as u64;
        let plaintext =
            postcard::to_stdvec(&chunk).map_err(|error| CallError::Internal(error.to_string()))?;
        let data = writer.encrypt_chunk(Zeroizing::new(plaintext), is_last).map_err(backup_error)?;
        sender.send(v1::SaveSnapshotResponse { data, records: count, total }).await?;
        if is_last {
            record_backup(&call, completion).await;
            return Ok(());
        }
    }
}

/// The backup is complete even if this fails, but the previous backup is then reported as the latest.
async fn record_backup(call: &ApiCall, completion: RecordBackupCompleted) {
    if let Err(error) = call.propose(completion).await {
        tracing::warn!(%error, "failed to record the completed backup");
    }
}

/// Names the cluster by the hash of its first audit record.
fn cluster_name(state: &State) -> String {
    let first = state.audit().get(1).map(|record| record.hash).unwrap_or_default();
    hex::encode(&first[..CLUSTER_NAME_BYTES])
}

fn backup_error(error: BackupError) -> CallError {
    CallError::Internal(format!("failed to create the backup: {error}"))
}
