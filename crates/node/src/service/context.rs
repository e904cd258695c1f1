//! State shared by all services of a node, and the checks that precede every call: authentication, role and
//! concurrency limit.

use std::{ops::Deref, sync::Arc};

use cluster::Cluster;
use model::{command::split_actor, refusal::Code};
use tokio_util::sync::CancellationToken;
use tonic::{
    Extensions, Request, Status,
    metadata::{AsciiMetadataValue, MetadataMap},
};
use workers::StepTools;

use super::{
    call::ApiCall,
    feed::{CheckpointCache, InstanceConnections, NewLoginTests, webhooks},
    feed_batches::FeedBatches,
    limits::{ConcurrencyLimit, ServiceLimits, ServiceLoad, StreamLimit},
    lost_users::UnremovedUsers,
    policy_evaluator::PolicyEvaluator,
    repeated_reads::SharedReadCounter,
    revived_users::RemovedUsers,
    rewound_target::RewindWatches,
};
use crate::{
    auth::{
        authenticator::{AuthenticationError, Authenticator, Caller, NO_TOKEN_KEY, lacks_bearer_token},
        permission::{Action, check_role},
        refusals::RefusalBatcher,
    },
    consensus::{ClusterOperations, Consensus, shared_read::SharedRead},
    error::CallError,
    features::leaks::lookup_budget::LookupBudget,
    keys::Keyring,
    pki::client_port::ClientPortTls,
    service::exchange::{issuer::IssuerRegistry, key_reader::KeyFetchFiles},
    trace,
};

/// Node-local information that is not part of the replicated state.
pub struct NodeInfo {
    pub cluster: Cluster,
    /// The configuration with secrets removed.
    pub settings: serde_json::Value,
    pub files: KeyFetchFiles,
    pub archive: Option<Arc<archive::Archive>>,
    /// Whether the configuration turns the continuous backup on.
    pub has_backup: bool,
    pub leaks: crate::config::LeaksConfig,
}

/// A request extension that counts the call against the read limit, although its action is allowed to write.
#[derive(Clone, Copy)]
pub(crate) struct ReadOnlyRequest;

/// The parts are behind a trait object to keep build times down. Otherwise the compiler proves again for every handler
/// that each type inside them is `Send` and `Sync`.
pub struct ServiceContext(Box<dyn Deref<Target = ServiceParts> + Send + Sync>);

impl Deref for ServiceContext {
    type Target = ServiceParts;

    fn deref(&self) -> &ServiceParts {
        &self.0
    }
}

pub struct ServiceParts {
    pub consensus: Arc<dyn Consensus>,
    pub operations: Arc<dyn ClusterOperations>,
    pub shared_read: Arc<SharedRead>,
    pub keys: Arc<Keyring>,
    pub tools: Arc<dyn StepTools>,
    pub tls: ClientPortTls,
    pub authenticator: Authenticator,
    pub refusals: Arc<RefusalBatcher>,
    pub(crate) repeated_reads: SharedReadCounter,
    pub(crate) lookup_budget: LookupBudget,
    pub(crate) rewind_watches: RewindWatches,
    pub(crate) unremoved_users: UnremovedUsers,
    pub(crate) removed_users: RemovedUsers,
    /// Serializes the adoptions of one login from a store. The password's id selects the lock.
    pub(crate) adoption_locks: [tokio::sync::Mutex<()>; 32],
    /// Serializes the commits of operators' declarations, which would otherwise keep invalidating each other.
    pub(crate) operator_commits: tokio::sync::Mutex<()>,
    pub feed_batches: FeedBatches,
    pub(crate) connections: InstanceConnections,
    pub(crate) new_login_tests: NewLoginTests,
    pub(crate) issuers: IssuerRegistry,
    pub policy_evaluator: PolicyEvaluator,
    pub(crate) checkpoints: CheckpointCache,
    pub limits: ServiceLimits,
    pub stream_limit: StreamLimit,
    /// None in tests that run no node.
    pub node: Option<NodeInfo>,
    pub shutdown: CancellationToken,
    read_limit: ConcurrencyLimit,
    write_limit: ConcurrencyLimit,
}

impl ServiceContext {
    /// The caller must run [`ServiceContext::run_background_tasks`] alongside the services.
    pub fn new<C: Consensus + ClusterOperations>(
        cluster: Arc<C>,
        keys: Arc<Keyring>,
        tools: Arc<dyn StepTools>,
        tls: ClientPortTls,
        limits: ServiceLimits,
        node: Option<NodeInfo>,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        let consensus = Arc::clone(&cluster) as Arc<dyn Consensus>;
        let shared_read = Arc::new(SharedRead::new(Arc::clone(&consensus)));
        let parts = Box::new(ServiceParts {
            authenticator: Authenticator::new(
                Arc::clone(&consensus),
                Arc::clone(&shared_read),
                Arc::clone(&keys),
            ),
            feed_batches: FeedBatches::new(Arc::clone(&consensus), limits.feed_linger),
            checkpoints: CheckpointCache::default(),
            connections: InstanceConnections::default(),
            new_login_tests: NewLoginTests::default(),
            issuers: IssuerRegistry::default(),
            policy_evaluator: PolicyEvaluator::default(),
            refusals: Arc::default(),
            repeated_reads: SharedReadCounter::default(),
            adoption_locks: Default::default(),
            operator_commits: Default::default(),
            lookup_budget: LookupBudget::default(),
            rewind_watches: RewindWatches::default(),
            unremoved_users: UnremovedUsers::default(),
            removed_users: RemovedUsers::default(),
            stream_limit: StreamLimit::new(&limits),
            read_limit: ConcurrencyLimit::new(&limits),
            write_limit: ConcurrencyLimit::new(&limits),
            operations: cluster,
            consensus,
            shared_read,
            keys,
            tools,
            tls,
            limits,
            node,
            shutdown,
        });
        Arc::new(Self(Box::new(parts)))
    }

    /// Runs the background tasks, such as batched commits and webhook delivery. Returns after `shutdown`, once all
    /// pending commits have been attempted.
    pub async fn run_background_tasks(self: &Arc<Self>) {
        tokio::join!(
            self.refusals.run(Arc::clone(&self.consensus), self.shutdown.clone()),
            self.repeated_reads.run(&*self.consensus, &self.shutdown),
            self.feed_batches.run(&self.shutdown),
            self.shutdown.run_until_cancelled(self.connections.run(&*self.consensus)),
            webhooks::run(self),
            self.shutdown.run_until_cancelled(self.authenticator.renew_used_tokens()),
            crate::features::run_background_tasks(self),
        );
    }

    /// Authenticates the caller, checks its role and takes a concurrency slot.
    pub fn authorize<'a, M>(
        self: &'a Arc<Self>,
        request: &'a Request<M>,
        action: Action,
    ) -> impl Future<Output = Result<ApiCall, Status>> + use<'a, M> {
        self.authorize_as((request.metadata(), request.extensions()), action, None)
    }

    /// Like [`Self::authorize`]. If `action_of` is given, it determines the action from the caller, and `presumed` is
    /// only the action that the audit log records if authentication fails.
    pub(crate) async fn authorize_as(
        self: &Arc<Self>,
        (metadata, extensions): (&MetadataMap, &Extensions),
        presumed: Action,
        action_of: Option<&(dyn Fn(&Caller) -> Action + Sync)>,
    ) -> Result<ApiCall, Status> {
        let request_id = trace::request_id(metadata);
        if self.shutdown.is_cancelled() {
            return Err(CallError::ShuttingDown.to_status(&request_id));
        }
        let mut caller = match self.authenticator.authenticate(metadata).await {
            Ok(caller) => caller,
            Err(AuthenticationError { actor, error }) => {
                let mut status = self.error_status(&request_id, &actor, presumed, "", &error);
                if lacks_bearer_token(metadata) {
                    status.metadata_mut().insert(NO_TOKEN_KEY, AsciiMetadataValue::from_static("true"));
                }
                return Err(status);
            }
        };
        trace::record_actor(&caller.principal);
        let action = action_of.map_or(presumed, |action_of| action_of(&caller));
        caller.role = caller.role_for(action);
        let is_read = action == Action::Read || extensions.get::<ReadOnlyRequest>().is_some();
        let limit = if is_read { &self.read_limit } else { &self.write_limit };
        let slot = limit.acquire().await.map_err(|error| error.to_status(&request_id))?;
        let call = ApiCall::new(Arc::clone(self), request_id, (metadata, extensions), caller, action, slot);
        if let Some(scope) = call.caller.scope {
            scope.check_allows(action, extensions).map_err(|error| call.error_status(&error))?;
        }
        match check_role(call.caller.role, action) {
            Ok(()) => Ok(call),
            Err(error) => Err(call.error_status(&error)),
        }
    }

    pub fn current_load(&self) -> ServiceLoad {
        ServiceLoad {
            reads: self.read_limit.running(),
            writes: self.write_limit.running(),
            waiting: self.read_limit.waiting() + self.write_limit.waiting(),
            streams: self.stream_limit.open_count(),
            counted_secret_reads: self.repeated_reads.lock().pending(),
        }
    }

    /// Converts an error to the caller's status, and audits or logs it unless another layer does.
    pub fn error_status(
        &self,
        request_id: &str,
        actor: &str,
        action: Action,
        object: &str,
        error: &CallError,
    ) -> Status {
        match error {
            CallError::Refused(refusal) => {
                let (action, code) = (action.as_str(), refusal.code.as_str());
                // Only the first of many equal refusals is logged.
                if self.refusals.record(actor, action, object, code) {
                    let (actor, _) = split_actor(actor);
                    // A pipeline's token is gone once its job ends, so this line is the only record of what was wrong.
                    let detail = (refusal.code == Code::InvalidProof).then_some(refusal.message.as_str());
                    tracing::info!(
                        request = request_id,
                        actor,
                        action,
                        object,
                        code,
                        why = detail,
                        "refused"
                    );
                }
            }
            CallError::Keys(_) | CallError::History(_) | CallError::Internal(_) => {
                let (actor, _) = split_actor(actor);
                tracing::error!(
                    request = request_id,
                    actor,
                    action = action.as_str(),
                    object,
                    "call failed: {error}"
                );
            }
            CallError::RefusedByModel(_)
            | CallError::Consensus(_)
            | CallError::Overloaded(_)
            | CallError::ReaderTooSlow
            | CallError::Withheld(_)
            | CallError::HistoryGone { .. }
            | CallError::ShuttingDown => {}
        }
        error.to_status(request_id)
    }
}
