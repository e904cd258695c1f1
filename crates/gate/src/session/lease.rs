//! Extends the lease of a session for as long as that lasts, and ends it afterwards.

use std::{sync::Arc, time::Duration};

use api::v1;
use tokio::time::{sleep, timeout};

use super::{Shared, registry::Admitted};
use crate::{Cause, Refusal};

/// Shortest time between two tries to extend.
const EXTEND_AGAIN: Duration = Duration::from_millis(250);
/// First and longest wait before a lease is ended again.
const LEAVE_AGAIN: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(10)];

pub(super) async fn keep(gate: Arc<Shared>, admitted: Arc<Admitted>, mut expires_ms: u64) {
    let lease = &admitted.wire.lease;
    let why = tokio::select! {
        biased;
        why = admitted.end.reached() => why,
        why = extend(&gate, lease, &mut expires_ms) => return gate.cut(admitted.wire.id, why),
    };
    let (lease, request) = (lease.clone(), v1::LeaveRequest { lease: lease.clone(), reason: why.message });
    // Its password need not stay in memory while the cluster is away.
    drop(admitted);
    let mut wait = LEAVE_AGAIN[0];
    while gate.now_ms() < expires_ms {
        let turn = gate.lease_calls.acquire().await;
        let request = &request;
        let outcome = gate.link.call(|client| async move { client.leave(request.clone()).await }).await;
        drop(turn);
        match outcome {
            Ok(_) => return tracing::debug!(lease, "the lease is ended"),
            Err(error) if error.is_transient() => {
                tracing::debug!(lease, %error, "the lease is not ended yet")
            }
            Err(error) => {
                return tracing::warn!(lease, %error, "the lease cannot be ended, and ends by itself");
            }
        }
        sleep(wait).await;
        wait = (wait * 2).min(LEAVE_AGAIN[1]);
    }
}

/// Asks when half of the time is left, and returns when the lease has run out.
async fn extend(gate: &Shared, lease: &str, expires_ms: &mut u64) -> Refusal {
    let mut problem = None;
    loop {
        let left = || Duration::from_millis(expires_ms.saturating_sub(gate.now_ms()));
        sleep((left() / 2).max(EXTEND_AGAIN).min(left())).await;
        if left().is_zero() {
            let why = problem.unwrap_or_else(|| "it has lasted as long as it may".to_owned());
            return Refusal::new(Cause::Ended, format!("{lease} has run out: {why}"), "connect again");
        }
        let asking = async {
            let _turn = gate.lease_calls.acquire().await;
            let request = || v1::ExtendRequest { lease: lease.to_owned() };
            gate.link.call(|client| async move { client.extend_gate_lease(request()).await }).await
        };
        let answer = timeout(left(), asking).await;
        let away = || "the cluster was not reached to extend it".to_owned();
        match answer {
            Ok(Ok(extended)) => (*expires_ms, problem) = (extended.expires_ms, None),
            Ok(Err(error)) => {
                if problem.is_none() {
                    tracing::warn!(lease, %error, "the lease is not extended");
                }
                let refused = error.refused().filter(|_| !error.is_transient());
                problem = Some(refused.map_or_else(away, |refused| refused.message.clone()));
            }
            Err(_) => problem = problem.or_else(|| Some(away())),
        }
    }
}
