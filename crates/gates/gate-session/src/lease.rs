//! Renews a session's lease while the session is open, and ends the lease afterwards.

use std::{sync::Arc, time::Duration};

use api::v1;
use gate_policy::{Refusal, RefusalCause};
use tokio::time::{sleep, timeout};

use crate::{GateContext, registry::AdmittedSession};

/// Minimum delay between two renewal attempts.
const MIN_RENEWAL_DELAY: Duration = Duration::from_millis(250);
/// Initial and maximum delay between attempts to end a lease.
const MIN_END_LEASE_DELAY: Duration = Duration::from_secs(1);
const MAX_END_LEASE_DELAY: Duration = Duration::from_secs(10);

pub(super) async fn maintain_lease(
    gate: Arc<GateContext>,
    admitted: Arc<AdmittedSession>,
    mut expires_ms: u64,
) {
    let lease = &admitted.wire.lease;
    let reason = tokio::select! {
        biased;
        reason = admitted.end.wait() => reason,
        reason = renew_until_expired(&gate, lease, &mut expires_ms) => return gate.cut_session(admitted.wire.id, reason),
    };
    let (lease, request) = (lease.clone(), v1::LeaveRequest { lease: lease.clone(), reason: reason.message });
    // Do not keep the lease's password in memory while the cluster is unreachable.
    drop(admitted);
    let mut retry_delay = MIN_END_LEASE_DELAY;
    while gate.now_ms() < expires_ms {
        let permit = gate.lease_permits.acquire().await;
        let request = &request;
        let outcome = gate.link.call(|client| async move { client.leave(request.clone()).await }).await;
        drop(permit);
        match outcome {
            Ok(_) => return tracing::debug!(lease, "the lease is ended"),
            Err(error) if error.is_transient() => {
                tracing::debug!(lease, %error, "failed to end the lease; retrying")
            }
            Err(error) => {
                return tracing::warn!(lease, %error, "failed to end the lease; it will expire");
            }
        }
        sleep(retry_delay).await;
        retry_delay = (retry_delay * 2).min(MAX_END_LEASE_DELAY);
    }
}

/// Renews the lease whenever half of its remaining time has passed. Returns once it has expired.
async fn renew_until_expired(gate: &GateContext, lease: &str, expires_ms: &mut u64) -> Refusal {
    let mut problem = None;
    loop {
        let remaining = || Duration::from_millis(expires_ms.saturating_sub(gate.now_ms()));
        sleep((remaining() / 2).max(MIN_RENEWAL_DELAY).min(remaining())).await;
        if remaining().is_zero() {
            let reason = problem.unwrap_or_else(|| "it reached its maximum lifetime".to_owned());
            return Refusal::new(
                RefusalCause::Ended,
                format!("{lease} has expired: {reason}"),
                "connect again",
            );
        }
        let renewal = async {
            let _permit = gate.lease_permits.acquire().await;
            let request = || v1::ExtendRequest { lease: lease.to_owned() };
            gate.link.call(|client| async move { client.extend_gate_lease(request()).await }).await
        };
        let result = timeout(remaining(), renewal).await;
        let unreachable = || "the cluster was unreachable, so it was not extended".to_owned();
        match result {
            Ok(Ok(extended)) => (*expires_ms, problem) = (extended.expires_ms, None),
            Ok(Err(error)) => {
                if problem.is_none() {
                    tracing::warn!(lease, %error, "failed to extend the lease");
                }
                problem = Some(match error.refused() {
                    Some(refused) if !error.is_transient() => refused.message.clone(),
                    Some(_) | None => unreachable(),
                });
            }
            Err(_) => problem = problem.or_else(|| Some(unreachable())),
        }
    }
}
