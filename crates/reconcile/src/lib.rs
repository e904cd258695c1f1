//! A node's reconcilers: background loops that compare the state with the desired state and act. Each rereads the state
//! on a change and on a timer.

pub mod audit_streams;
pub mod backup;
pub mod data_keys;
mod executor;
pub mod fingerprints;
mod former_servers;
pub mod history;
pub mod leader;
pub mod login_checks;
pub mod networks;
pub mod notifications;
mod pause;
pub mod provenance;
pub mod retention;
pub mod runtime;
#[cfg(test)]
mod testing;
mod time_zones;
pub mod worker;

use std::{sync::Arc, time::Duration};

use cluster::RaftProgress;
pub use executor::NodeExecutor;
use futures::future::{BoxFuture, join_all};
use model::{
    State, WorkItem,
    audit::AuditRecord,
    command::{AddDataKey, Command, RecordNotificationDelivery, SetZones},
    evidence::KeyRights,
    features::{
        leaks::fingerprint::FingerprintedValue,
        usage::{ObservedUsage, UsageMeasurement},
    },
    name::{CredentialName, NodeId},
    process::{
        attempt::{Liveness, StepOutcome},
        grant::Grant,
    },
    resource::{
        credential::KeyTimes,
        notification::{FindingChanges, Notification},
        target::Target,
    },
    sealed::{Ciphertext, SecretLocation},
    time::{Span, Time},
};
use node::consensus::Consensus;
#[cfg(test)]
use provider_registry as _;
use provider_sdk::Fault;
use runtime::ReconcileRuntime;
pub use time_zones::NewestTimeZones;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use workers::steps::StoreCheckReport;

/// The actor in the audit log for actions that the cluster takes by itself.
const SYSTEM_ACTOR: &str = "system";
/// Minimum time between two reads of the state.
const MIN_PAUSE: Duration = Duration::from_millis(5);
/// The same on a follower, where the loop only has to notice that the node has become the leader.
const FOLLOWER_PAUSE: Duration = Duration::from_millis(50);

/// A node's side effects outside the cluster. The simulation has its own implementation.
pub trait StepExecutor: Send + Sync + 'static {
    /// The commands that a new cluster needs first.
    fn bootstrap_commands(&self, state: &State) -> Vec<Command>;

    /// Time zone rules that are newer than the cluster's.
    fn newer_time_zones(&self, _state: &State) -> Option<SetZones> {
        None
    }

    /// The maximum number of concurrent steps that this node may perform at the target.
    fn max_concurrent_steps(&self, _target: &Target) -> usize {
        usize::MAX
    }

    /// Whether [`Self::end_together`] is worth calling for the target.
    fn ends_many_at_once(&self, _target: &Target) -> bool {
        false
    }

    /// Performs the same ending for many jobs at one target, and returns their outcomes in order. Each step comes with the
    /// fencing number of its intent.
    fn end_together<'a>(
        &'a self,
        state: &'a State,
        steps: &'a [(WorkItem, u64)],
        timeout: Duration,
    ) -> BoxFuture<'a, Vec<StepOutcome>> {
        Box::pin(join_all(steps.iter().map(|(work, fence)| self.perform(state, work, *fence, timeout))))
    }

    /// Generates the next data key. Returns `None` if this node cannot wrap it.
    fn new_data_key(&self, _state: &State, _reason: String) -> Option<AddDataKey> {
        None
    }

    /// Reseals a value under the active data key. Returns `None` if it cannot be opened.
    fn reseal(&self, _state: &State, _place: &SecretLocation, _sealed: &Ciphertext) -> Option<Ciphertext> {
        None
    }

    /// Computes the fingerprints of a stored value. Returns `None` if it cannot be opened.
    fn fingerprint(&self, _: &State, _: &SecretLocation, _: &Ciphertext) -> Option<FingerprintedValue> {
        None
    }

    /// Tries to log in once, without changing the target. Also returns a human-readable reason.
    fn probe_login<'a>(
        &'a self,
        _state: &'a State,
        _credential: &'a CredentialName,
        _version: u32,
        _timeout: Duration,
    ) -> BoxFuture<'a, (Liveness, String)> {
        Box::pin(async { (Liveness::Unknown, "this node cannot test logins".to_owned()) })
    }

    /// Reads the expiry and the last use of a version at its target.
    fn read_key_times<'a>(
        &'a self,
        _state: &'a State,
        _credential: &'a CredentialName,
        _version: u32,
        _timeout: Duration,
    ) -> BoxFuture<'a, Result<KeyTimes, Fault>> {
        Box::pin(async { Ok(KeyTimes::default()) })
    }

    /// Reads the rights of a version at its target.
    fn read_rights<'a>(
        &'a self,
        _state: &'a State,
        _credential: &'a CredentialName,
        _version: u32,
        _timeout: Duration,
    ) -> BoxFuture<'a, Result<Option<KeyRights>, Fault>> {
        Box::pin(async { Ok(None) })
    }

    /// Checks a credential's stores and repairs them where that is safe.
    fn check_stores<'a>(
        &'a self,
        _state: &'a State,
        _credential: &'a CredentialName,
        _now: Time,
        _timeout: Duration,
    ) -> BoxFuture<'a, StoreCheckReport> {
        Box::pin(async { StoreCheckReport::default() })
    }

    /// Queries the target for the privileges and activity of a lease's login. If the query fails, the measurement
    /// says why the usage is unknown.
    fn measure_lease<'a>(&'a self, _state: &'a State, _lease: &'a Grant) -> BoxFuture<'a, UsageMeasurement> {
        let usage = ObservedUsage::unmeasured("this node cannot query targets");
        Box::pin(async { UsageMeasurement { usage, ..UsageMeasurement::default() } })
    }

    /// Sends a notification and returns the result to commit.
    fn notify<'a>(
        &'a self,
        _state: &'a State,
        notification: &'a Notification,
        _changes: FindingChanges,
        _now: Time,
    ) -> BoxFuture<'a, RecordNotificationDelivery> {
        let failure = Some(("this node cannot send notifications".to_owned(), Span::minutes(1)));
        let (name, since) = (notification.name.clone(), notification.since);
        Box::pin(async move {
            RecordNotificationDelivery { failure, ..RecordNotificationDelivery::empty(name, since) }
        })
    }

    /// Sends records to the receiver of an audit stream, and returns once it has accepted them.
    fn send_audit_records<'a>(
        &'a self,
        _state: &'a State,
        _stream: &'a Notification,
        _records: Vec<AuditRecord>,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async { Err(Fault::permanent("this node cannot send audit records")) })
    }

    /// Performs a step if it is [internal](workers::steps::is_internal), and so needs no intent. Otherwise returns `None`.
    fn perform_if_internal<'a>(
        &'a self,
        _: &'a State,
        _: &'a WorkItem,
    ) -> BoxFuture<'a, Option<StepOutcome>> {
        Box::pin(async { None })
    }

    /// Performs a step. `fence` is the fencing number of its intent, which `state` includes.
    fn perform<'a>(
        &'a self,
        state: &'a State,
        work: &'a WorkItem,
        fence: u64,
        timeout: Duration,
    ) -> BoxFuture<'a, StepOutcome>;
}

#[derive(Clone)]
pub struct ReconcileContext {
    pub node: NodeId,
    pub consensus: Arc<dyn Consensus>,
    pub executor: Arc<dyn StepExecutor>,
    pub runtime: Arc<dyn ReconcileRuntime>,
    pub concurrent_steps: usize,
}

impl ReconcileContext {
    /// The actor in the audit log.
    fn actor(&self) -> String {
        self.node.to_string()
    }

    /// Waits for a change or for `max_wait`, and returns false at shutdown. Changes that follow each other closely
    /// are coalesced. This is for the loops that work only on the leader.
    async fn wait_for_change(
        &self,
        changes: &mut watch::Receiver<RaftProgress>,
        max_wait: Duration,
        shutdown: &CancellationToken,
    ) -> bool {
        let pause = if changes.borrow().is_leader { MIN_PAUSE } else { FOLLOWER_PAUSE };
        self.wait_for_next_change(changes, Some(pause), max_wait, shutdown).await
    }

    async fn wait_for_next_change(
        &self,
        changes: &mut watch::Receiver<RaftProgress>,
        pause: Option<Duration>,
        max_wait: Duration,
        shutdown: &CancellationToken,
    ) -> bool {
        let changed = async {
            if let Some(pause) = pause {
                self.runtime.sleep(pause).await;
            }
            changes.changed().await
        };
        tokio::select! {
            biased;
            () = shutdown.cancelled() => false,
            changed = changed => changed.is_ok(),
            () = self.runtime.sleep(max_wait) => true,
        }
    }
}
