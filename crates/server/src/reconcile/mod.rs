//! Reconcilers: loops that compare the state with the desired state and act. Each rereads the state on a change and on a timer.

pub(crate) mod access;
pub(crate) mod consumer_address;
pub mod data_keys;
mod executor;
mod former_servers;
pub mod leader;
pub mod login_checks;
pub(crate) mod networks;
pub mod notifications;
pub mod runtime;
pub mod task;
pub mod worker;

use std::{sync::Arc, time::Duration};

use cluster::Progress;
use futures::future::BoxFuture;
use model::{
    State, Work,
    command::{Command, RecordNews, SetZones},
    name::{CredentialName, NodeId},
    process::{
        attempt::{Liveness, StepOutcome},
        grant::Grant,
    },
    resource::{
        notification::{FindingChanges, Notification},
        target::Target,
    },
    sealed::{Ciphertext, Place},
    time::{Span, Time},
    usage::{Measurement, Usage},
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use workers::steps::StoreLook;

pub(crate) use executor::NodeExecutor;

use crate::consensus::Consensus;
use runtime::Runtime;

/// The actor in the audit log when nobody asked.
const SYSTEM_ACTOR: &str = "system";
/// Least time between two reads of the state.
const MIN_PAUSE: Duration = Duration::from_millis(5);

/// What a node can do outside the cluster. The simulation has its own.
pub trait StepExecutor: Send + Sync + 'static {
    /// The commands that a new cluster needs first.
    fn bootstrap_commands(&self, state: &State) -> Vec<Command>;

    /// Time zone rules that are newer than the cluster's.
    fn zones(&self, _state: &State) -> Option<SetZones> {
        None
    }

    /// How many steps this node may take at the target at the same time.
    fn steps_at_once(&self, _target: &Target) -> usize {
        usize::MAX
    }

    /// Seals a value again under the active data key. None when it cannot be opened.
    fn reseal(&self, _state: &State, _place: &Place, _sealed: &Ciphertext) -> Option<Ciphertext> {
        None
    }

    /// Tries to log in once, and changes nothing at the target. Returns a reason for people as well.
    fn probe_login<'a>(
        &'a self,
        _state: &'a State,
        _credential: &'a CredentialName,
        _version: u32,
        _within: Duration,
    ) -> BoxFuture<'a, (Liveness, String)> {
        Box::pin(async { (Liveness::Unknown, "this node cannot log in anywhere".to_owned()) })
    }

    /// Checks a credential's stores and repairs them where that is safe.
    fn look_at_stores<'a>(
        &'a self,
        _state: &'a State,
        _credential: &'a CredentialName,
        _within: Duration,
    ) -> BoxFuture<'a, StoreLook> {
        Box::pin(async { StoreLook::default() })
    }

    /// Asks the target what the login of a lease was granted and did. A failure is an answer too, with its cause as the gap.
    fn measure<'a>(&'a self, _state: &'a State, _lease: &'a Grant) -> BoxFuture<'a, Measurement> {
        let usage = Usage::unmeasured("this node cannot ask targets");
        Box::pin(async { Measurement { usage, ..Measurement::default() } })
    }

    /// Sends a notification and returns the result to commit.
    fn notify<'a>(
        &'a self,
        _state: &'a State,
        row: &'a Notification,
        _news: FindingChanges,
        _now: Time,
    ) -> BoxFuture<'a, RecordNews> {
        let failure = Some(("this node cannot tell anybody".to_owned(), Span::minutes(1)));
        let (name, since) = (row.name.clone(), row.since);
        Box::pin(async move { RecordNews { failure, ..RecordNews::empty(name, since) } })
    }

    /// Performs a step. `fence` is the fencing number of its intent, which `state` includes.
    fn perform<'a>(
        &'a self,
        state: &'a State,
        work: &'a Work,
        fence: u64,
        within: Duration,
    ) -> BoxFuture<'a, StepOutcome>;
}

#[derive(Clone)]
pub struct Context {
    pub node: NodeId,
    pub consensus: Arc<dyn Consensus>,
    pub executor: Arc<dyn StepExecutor>,
    pub runtime: Arc<dyn Runtime>,
    pub concurrent_steps: usize,
}

impl Context {
    /// The actor in the audit log.
    fn actor(&self) -> String {
        self.node.to_string()
    }

    /// Waits for a change or for `longest`, and returns false at shutdown. Changes within [`MIN_PAUSE`] wake it once.
    async fn wake(
        &self,
        changes: &mut watch::Receiver<Progress>,
        longest: Duration,
        shutdown: &CancellationToken,
    ) -> bool {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => false,
            changed = self.change_after_pause(changes) => changed.is_ok(),
            () = self.runtime.sleep(longest) => true,
        }
    }

    async fn change_after_pause(
        &self,
        changes: &mut watch::Receiver<Progress>,
    ) -> Result<(), watch::error::RecvError> {
        self.runtime.sleep(MIN_PAUSE).await;
        changes.changed().await
    }
}
