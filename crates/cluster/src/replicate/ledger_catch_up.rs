//! Writes new ledger entries and fetches missing ones. Entries are missing if the node received a snapshot instead of
//! log entries, or if its ledger files were damaged.

use std::{io, sync::Arc, time::Duration};

use model::ledger::LedgerEntry;

use crate::{background::run_blocking, context::NodeContext, disk::is_disk_full, fatal::DISK_FAILURE_ADVICE};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for writing new entries. They are synced later, but always before the state.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Fetches missing entries until the node stops.
pub(crate) async fn fetch_missing(context: Arc<NodeContext>) {
    let mut logged = false;
    loop {
        // Read the state first, because a new entry reaches the ledger before it reaches the state.
        let state_head = context.view.state().ledger_head();
        let ledger_head = context.ledger.head();
        let is_behind = ledger_head.sequence < state_head.sequence;
        if is_behind && !logged {
            tracing::info!(
                held = ledger_head.sequence,
                wanted = state_head.sequence,
                "the ledger is missing entries"
            );
        }
        logged = is_behind;
        let mut fetched = false;
        if is_behind {
            tokio::select! {
                () = context.shutdown.cancelled() => return,
                progressed = fetch_from_peers(&context) => fetched = progressed,
            }
        }
        if fetched {
            continue;
        }
        tokio::select! {
            () = context.shutdown.cancelled() => return,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Writes new entries until the node stops.
pub(crate) async fn write_pending(context: Arc<NodeContext>) {
    loop {
        tokio::select! {
            () = context.shutdown.cancelled() => return,
            () = tokio::time::sleep(WRITE_INTERVAL) => {}
        }
        if !context.ledger.has_pending() {
            continue;
        }
        let ledger = Arc::clone(&context.ledger);
        match run_blocking(move || ledger.write_pending()).await {
            // The entries stay in memory, and in the log.
            Err(error) if !is_disk_full(&error) => return raise_write_error(&context, &error),
            Ok(()) | Err(_) => {}
        }
    }
}

/// Fetches entries from one of the peers, and returns whether it received any.
async fn fetch_from_peers(context: &NodeContext) -> bool {
    let after = context.ledger.head();
    let mut all_responded = true;
    // The entries that start closest after a gap.
    let mut after_gap: Option<Vec<LedgerEntry>> = None;
    for peer in context.peers.members() {
        match context.peers.fetch_ledger(peer, after.sequence, FETCH_TIMEOUT).await {
            Ok(entries) => match entries.first() {
                Some(first) if first.verify_after(after).is_ok() => {
                    return append_fetched(context, entries, false).await;
                }
                Some(first) if first.sequence > after.sequence + 1 => {
                    let is_nearer = |others: &Vec<LedgerEntry>| others[0].sequence > first.sequence;
                    if after_gap.as_ref().is_none_or(is_nearer) {
                        after_gap = Some(entries);
                    }
                }
                Some(_) | None => {}
            },
            Err(error) => {
                tracing::debug!(error = &error as &dyn std::error::Error, %peer, "failed to fetch ledger entries from this peer");
                all_responded = false;
            }
        }
    }
    if !all_responded {
        return false;
    }
    let log_lost = |to: u64| {
        tracing::error!(from = after.sequence + 1, to, "no node has these ledger entries");
    };
    if let Some(entries) = after_gap {
        log_lost(entries[0].sequence - 1);
        return append_fetched(context, entries, true).await;
    }
    let head = context.view.state().ledger_head();
    if context.ledger.head() == after && head.sequence > after.sequence {
        log_lost(head.sequence);
        context.ledger.skip_to(head);
    }
    false
}

async fn append_fetched(context: &NodeContext, entries: Vec<LedgerEntry>, allow_gap: bool) -> bool {
    let ledger = Arc::clone(&context.ledger);
    match run_blocking(move || ledger.append_fetched(entries, allow_gap)).await {
        Ok(()) => true,
        Err(error) if is_disk_full(&error) => {
            tracing::warn!(%error, "no disk space for the ledger; it will be fetched once space is freed");
            false
        }
        Err(error) => {
            raise_write_error(context, &error);
            false
        }
    }
}

fn raise_write_error(context: &NodeContext, error: &io::Error) {
    context.fatal.raise(format!("the ledger cannot be written: {error}; {DISK_FAILURE_ADVICE}"));
}
