//! Reads the audit log and the ledger for API calls.

use std::sync::Arc;

use archive::HistoryCursor;
use history::{ChainEntry, History, SegmentLog};

use super::{
    call::ApiCall,
    stream::{StreamEnd, StreamSender},
};
use crate::error::CallError;

/// Returns a cursor before the first entry of the chain that `select` picks.
pub fn open_cursor<E: ChainEntry>(
    call: &ApiCall,
    select: impl FnOnce(History) -> Arc<SegmentLog<E>>,
) -> HistoryCursor<E> {
    let archive = call.context.node.as_ref().and_then(|node| node.archive.clone());
    HistoryCursor::new(select(call.context.operations.history()), archive)
}

/// Sends a message for each entry up to sequence number `through`, and with `follow` for all later ones too.
pub(crate) async fn send_entries<E: ChainEntry, M>(
    call: &ApiCall,
    sender: &StreamSender<M>,
    mut cursor: HistoryCursor<E>,
    (through, follow): (u64, bool),
    to_messages: impl Fn(&[E]) -> Result<Vec<M>, CallError>,
) -> Result<(), StreamEnd> {
    let mut progress = call.context.consensus.watch();
    loop {
        progress.borrow_and_update();
        let state = call.local_state();
        let through = if follow { state.chain_head(E::KIND).sequence } else { through };
        let entries = cursor.next(&state, through).await.map_err(CallError::from)?;
        drop(state);
        match entries {
            Some(entries) => {
                for message in to_messages(&entries)? {
                    sender.send(message).await?;
                }
            }
            None if follow => progress.changed().await.map_err(|_| CallError::ShuttingDown)?,
            None => return Ok(()),
        }
    }
}
