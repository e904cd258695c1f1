//! Leader election with a Kubernetes Lease.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use kube_lease_manager::{LeaseManager, LeaseManagerBuilder, LeaseManagerError};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{OwnNamespace, ProcessError};

const LEASE_NAME: &str = "revolve-operator";
const LEASE_SECONDS: u64 = 20;
const RENEWAL_INTERVAL_SECONDS: u64 = 4;
/// Shorter than the Lease by more than [`CHECK_INTERVAL`], so that a leader stops before another replica starts.
const RENEWAL_DEADLINE: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Election {
    leases: Api<Lease>,
    candidate: String,
    is_leader: watch::Receiver<bool>,
    manager: JoinHandle<Result<LeaseManager, LeaseManagerError>>,
}

impl Election {
    pub(super) async fn join(namespace: &OwnNamespace) -> Result<Self, ProcessError> {
        // A restarted container has the same name, so it resumes without waiting for its Lease to expire.
        let candidate = format!("{}_{}", agent::host_name()?, std::process::id());
        let builder = LeaseManagerBuilder::new(namespace.client.clone(), LEASE_NAME)
            .with_namespace(namespace.name())
            .with_identity(&candidate)
            .with_duration(LEASE_SECONDS)
            .with_grace(LEASE_SECONDS - RENEWAL_INTERVAL_SECONDS);
        let manager = builder.build().await.map_err(|error| ProcessError::Election(error.into()))?;
        let (is_leader, manager) = manager.watch().await;
        Ok(Self { leases: namespace.api(), candidate, is_leader, manager })
    }

    pub(super) async fn wait_until_leader(&mut self) -> Result<(), ProcessError> {
        let elected = self.is_leader.wait_for(|is_leader| *is_leader).await;
        elected.map(drop).map_err(|error| ProcessError::Election(error.into()))
    }

    /// Reads the Lease itself, because the manager reports no change for as long as the API server is unreachable.
    pub(super) async fn wait_until_lost(&self) -> ProcessError {
        let (mut renew_time, mut deadline) = (None, Instant::now() + RENEWAL_DEADLINE);
        loop {
            let check = async {
                sleep(CHECK_INTERVAL).await;
                (
                    Instant::now(),
                    self.leases.get(LEASE_NAME).await.map(|lease| lease.spec.unwrap_or_default()),
                )
            };
            match timeout_at(deadline, check).await {
                Err(_) => return ProcessError::LeadershipLost("it could not renew its Lease in time"),
                Ok((_, Err(error))) => tracing::warn!(%error, "failed to read the Lease"),
                Ok((_, Ok(lease))) if lease.holder_identity.as_ref() != Some(&self.candidate) => {
                    return ProcessError::LeadershipLost("its Lease was taken over");
                }
                Ok((checked, Ok(lease))) if lease.renew_time != renew_time => {
                    (renew_time, deadline) = (lease.renew_time, checked + RENEWAL_DEADLINE);
                }
                Ok(_) => {}
            }
        }
    }

    /// Releases the Lease if this replica holds it.
    pub(super) async fn resign(self) {
        drop(self.is_leader);
        let error = match timeout(RELEASE_TIMEOUT, self.manager).await {
            Ok(Ok(Ok(_))) => return,
            Ok(Ok(Err(error))) => error.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        tracing::warn!(error, "failed to release the Lease; it will expire");
    }

    /// Leaves the Lease as it is, because a release could remove the next holder.
    pub(super) fn abandon(self) {
        self.manager.abort();
    }
}
