//! Backfills the fingerprints of values that were sealed before the cluster had a fingerprint key. That is needed after
//! an upgrade, and after the restore of an older backup.

use std::time::Duration;

use model::{caps, command::AttachFingerprints};
use tokio_util::sync::CancellationToken;

use crate::{ReconcileContext, data_keys::propose};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a pass that met a value that cannot be opened, because each pass logs an error for it.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(60);

pub async fn run(context: ReconcileContext, shutdown: CancellationToken) {
    let changes = context.consensus.watch();
    let passes = async {
        loop {
            let is_leader = changes.borrow().is_leader;
            let pause = if is_leader { backfill(&context).await } else { POLL_INTERVAL };
            context.runtime.sleep(pause).await;
        }
    };
    shutdown.run_until_cancelled(passes).await;
}

/// Makes one pass over the values, and returns how long to wait for the next.
async fn backfill(context: &ReconcileContext) -> Duration {
    let (mut cursor, mut pause) = (None, POLL_INTERVAL);
    loop {
        let state = context.consensus.local();
        if state.fingerprint_key().is_none() || state.has_all_fingerprints() {
            return pause;
        }
        let (after, mut values) = (cursor.take(), Vec::new());
        for (location, sealed) in
            state.values_without_fingerprints(after.as_ref()).take(caps::MAX_RESEALED_VALUES)
        {
            match context.executor.fingerprint(&state, &location, sealed) {
                Some(value) => values.push(value),
                None => pause = UNREADABLE_PAUSE,
            }
            cursor = Some(location);
        }
        if cursor.is_none() {
            return pause;
        }
        if !values.is_empty() && propose(context, AttachFingerprints { values }.into()).await.is_none() {
            return POLL_INTERVAL;
        }
    }
}
