//! Returns the head of the ledger, and streams its entries.

use std::sync::Arc;

use api::v1;
use model::ledger::LedgerEntry;

use crate::{
    error::CallError,
    service::{
        call::ApiCall,
        stream::{StreamEnd, StreamSender, send_rows_after},
    },
};

/// How many bytes of entries are read at a time.
const BATCH_BYTES: usize = 256 * 1024;

pub(super) async fn get_ledger(
    call: &ApiCall,
    _: v1::GetLedgerRequest,
) -> Result<v1::GetLedgerResponse, CallError> {
    let state = call.current_state().await?;
    let head = state.ledger_head();
    Ok(v1::GetLedgerResponse {
        sequence: head.sequence,
        hash: head.hash.to_vec(),
        revision: state.revision(),
        public_key: call.context.keys.ledger_signer(&state)?.public_key(),
    })
}

pub(super) async fn watch_ledger(
    call: Arc<ApiCall>,
    request: v1::WatchLedgerRequest,
    sender: Arc<StreamSender<v1::WatchLedgerResponse>>,
) -> Result<(), StreamEnd> {
    let head = call.current_state().await?.ledger_head().sequence;
    let operations = &call.context.operations;
    let entries_after = async |last_sent: u64| {
        let entries = operations.read_ledger(last_sent, BATCH_BYTES).await.map_err(|error| {
            CallError::Internal(format!("failed to read this node's ledger; try another node: {error}"))
        })?;
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        let signer = call.context.keys.ledger_signer(&call.local_state())?;
        let message = |entry: &LedgerEntry| {
            let signed = v1::LedgerEntry {
                signature: signer.sign(&entry.hash),
                ..api::document::ledger::to_wire(entry)
            };
            (entry.sequence, v1::WatchLedgerResponse { entry: Some(signed) })
        };
        Ok(entries.iter().map(message).collect())
    };
    let last_sent = send_rows_after(&call, &sender, request.after, request.follow, entries_after).await?;
    if last_sent >= head {
        return Ok(());
    }
    // The node has installed a snapshot and is still fetching the ledger.
    let message = format!("this node has only {last_sent} of {head} ledger entries so far; try another node");
    Err(CallError::Internal(message).into())
}
