//! Returns the head of the ledger, and streams its entries.

use std::sync::Arc;

use api::v1;
use model::{State, ledger::LedgerEntry, refusal::Code};

use crate::{
    error::CallError,
    service::{
        call::ApiCall,
        history::{open_cursor, send_entries},
        stream::{StreamEnd, StreamSender},
    },
};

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
    let head = check_export(&*call.current_state().await?, request.after)?;
    let mut cursor = open_cursor(&call, |history| history.ledger);
    cursor.after = request.after;
    let to_messages = |entries: &[LedgerEntry]| {
        let signer = call.context.keys.ledger_signer(&call.local_state())?;
        let to_message = |entry: &LedgerEntry| {
            let signed =
                v1::LedgerEntry { signature: signer.sign(&entry.hash), ..document::ledger::to_wire(entry) };
            v1::WatchLedgerResponse { entry: Some(signed) }
        };
        Ok(entries.iter().map(to_message).collect())
    };
    send_entries(&call, &sender, cursor, (head, request.follow), to_messages).await
}

/// Returns the number of the last entry, if an export can continue after the entry `after`.
fn check_export(state: &State, after: u64) -> Result<u64, CallError> {
    let head = state.ledger_head().sequence;
    let problem = if state.is_rehearsal() {
        "this cluster is a rehearsal, and a restore would take its revocations for real ones: export the original's ledger"
            .to_owned()
    } else if after > head {
        format!(
            "the export ends with entry {after}, but this cluster's ledger ends with entry {head}, so a restore has \
             lost entries or the export is another cluster's: keep it, and export to a new file"
        )
    } else {
        return Ok(head);
    };
    Err(CallError::refused(Code::InvalidRequest, problem))
}
