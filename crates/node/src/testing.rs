//! Test fixtures: a fake cluster without consensus that runs the real model, and whose clock advances with every
//! command. They are not behind a feature, because tests would then compile this crate and its dependents a second time.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use cluster::{NodeOperationError, RaftProgress};
use futures::future::BoxFuture;
use history::History;
use model::{
    Actor, State,
    access::token::Role,
    command::{AdoptedSecret, Command, IssueToken, PutCredential, PutIdentity, PutTarget, StampedCommand},
    name::{CredentialName, NodeId},
    outcome::CommandOutcome,
    resource::{credential::Strategy, target::SecretPolicy},
    sealed::associated,
    time::{Span, Time},
};
use secrecy::{ExposeSecret as _, SecretString};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Request;

use crate::{
    auth::{bearer_token::BearerToken, permission::Action},
    config::NodeConfig,
    consensus::{ClusterMemberView, ClusterOperations, ClusterView, Consensus, ConsensusError, MemberChange},
    keys::Keyring,
    pki::client_port::ClientPortTls,
    service::{admin, context::ServiceContext, feed, limits::ServiceLimits},
};

/// Far in the future, so that the wall clock of a test run does not matter.
const START: Time = Time(4_000_000_000_000);
const STEP: Span = Span(10);

pub struct FakeCluster {
    state: Mutex<State>,
    clock: AtomicU64,
    progress: watch::Sender<RaftProgress>,
    proposed: Mutex<Vec<(String, Command)>>,
    leaderless: AtomicBool,
    history: Mutex<History>,
}

impl FakeCluster {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            clock: AtomicU64::new(START.0),
            progress: watch::Sender::new(RaftProgress { is_leader: true, ..RaftProgress::default() }),
            proposed: Mutex::default(),
            leaderless: AtomicBool::new(false),
            history: Mutex::default(),
        })
    }

    pub fn apply(&self, actor: &str, command: Command) -> CommandOutcome {
        self.apply_as(actor.into(), command)
    }

    fn apply_as(&self, actor: Actor, command: Command) -> CommandOutcome {
        let at = Time(self.clock.fetch_add(STEP.0, Ordering::SeqCst));
        self.proposed.lock().unwrap().push((actor.audit_name(), command.clone()));
        let outcome = {
            let mut state = self.state.lock().unwrap();
            let audited = state.audit_head().sequence;
            let outcome = state.apply(&StampedCommand { at, actor, command });
            state.drain_changes();
            let mut added: Vec<_> =
                state.audit().values().rev().take_while(|it| it.sequence > audited).collect();
            added.reverse();
            let history = self.history.lock().unwrap();
            history.audit.append(added);
            history.ledger.append(state.drain_ledger());
            outcome
        };
        self.progress
            .send_modify(|progress| progress.applied = Some(progress.applied.unwrap_or_default() + 1));
        outcome
    }

    /// Forgets the audit log and the ledger, as a node does once they are archived.
    pub fn drop_history(&self) {
        *self.history.lock().unwrap() = History::default();
    }

    pub fn proposed_commands(&self) -> Vec<(String, Command)> {
        self.proposed.lock().unwrap().clone()
    }

    pub fn set_leaderless(&self, is_leaderless: bool) {
        self.leaderless.store(is_leaderless, Ordering::SeqCst);
    }

    pub fn advance(&self, span: Span) {
        self.clock.fetch_add(span.0, Ordering::SeqCst);
        self.progress.send_modify(|_| ());
    }

    fn check_leader(&self) -> Result<(), ConsensusError> {
        if self.leaderless.load(Ordering::SeqCst) { Err(ConsensusError::NoLeader) } else { Ok(()) }
    }
}

impl Consensus for FakeCluster {
    fn propose(
        &self,
        actor: Actor,
        command: Command,
    ) -> BoxFuture<'_, Result<CommandOutcome, ConsensusError>> {
        Box::pin(async move {
            self.check_leader()?;
            Ok(self.apply_as(actor, command))
        })
    }

    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, ConsensusError>> {
        Box::pin(async move {
            self.check_leader()?;
            Ok(self.local())
        })
    }

    fn local(&self) -> Arc<State> {
        Arc::new(self.state.lock().unwrap().clone())
    }

    fn watch(&self) -> watch::Receiver<RaftProgress> {
        self.progress.subscribe()
    }

    fn view(&self) -> ClusterView {
        let leader = self.check_leader().is_ok().then_some(NodeId(1));
        let member = ClusterMemberView {
            id: NodeId(1),
            peer_address: "127.0.0.1:1".into(),
            voter: true,
            ..ClusterMemberView::default()
        };
        let digest = self.local().digest();
        ClusterView { node: NodeId(1), leader, members: vec![member], digest, ..ClusterView::default() }
    }

    fn now(&self) -> Time {
        Time(self.clock.load(Ordering::SeqCst))
    }
}

impl ClusterOperations for FakeCluster {
    fn transfer_leader(&self, to: NodeId) -> BoxFuture<'_, Result<(), NodeOperationError>> {
        Box::pin(async move {
            if to == NodeId(1) {
                Ok(())
            } else {
                Err(NodeOperationError::Refused(format!("`{to}` is not a voter")))
            }
        })
    }

    fn permit_rejoin(&self, node: NodeId) -> BoxFuture<'_, Result<(), NodeOperationError>> {
        Box::pin(async move { Err(NodeOperationError::Refused(format!("`{node}` takes part already"))) })
    }

    fn change_members(&self, change: MemberChange) -> BoxFuture<'_, Result<(), NodeOperationError>> {
        Box::pin(async move { Err(NodeOperationError::Refused(format!("{change:?} leaves no cluster"))) })
    }

    fn history(&self) -> History {
        self.history.lock().unwrap().clone()
    }
}

fn test_config() -> NodeConfig {
    let text = "node = 1\ndata = \"d\"\n[listen]\nclient = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\n[peers]\n1 = \"127.0.0.1:2\"";
    toml::from_str(text).unwrap()
}

/// The services of a node, and a token for each role.
pub struct TestNode {
    pub cluster: Arc<FakeCluster>,
    pub context: Arc<ServiceContext>,
    pub shutdown: CancellationToken,
    tokens: Mutex<BTreeMap<String, String>>,
}

impl TestNode {
    pub fn start() -> Self {
        Self::start_with(ServiceLimits::default())
    }

    /// Starts a node whose cluster is at the newest feature level.
    pub fn start_upgraded() -> Self {
        Self::start().upgraded()
    }

    pub(crate) fn upgraded(self) -> Self {
        let node = self;
        let raise = model::command::RaiseLevel { to: model::level::Level::NEWEST };
        node.cluster.apply("system", raise.into()).unwrap();
        let key = node.context.keys.new_fingerprint_key(&node.cluster.local()).unwrap();
        node.cluster.apply("system", key.into()).unwrap();
        node
    }

    pub(crate) fn start_with(limits: ServiceLimits) -> Self {
        let cluster = FakeCluster::new();
        let root = workers::RootKey::generate();
        let clock = tls::CertificateClock::new(|| std::time::Duration::from_millis(START.0));
        let tls = ClientPortTls::new(&test_config(), &[&root], clock).unwrap();
        let keys = Arc::new(Keyring::new(vec![root]));
        let added = keys.new_data_key(&cluster.local(), "test".to_owned()).unwrap();
        cluster.apply("node-1", added.into()).unwrap();
        let shutdown = CancellationToken::new();
        let allowed_addresses = limits.allowed_addresses.clone();
        let node = provider_sdk::NodeSettings { allowed_addresses, ..Default::default() };
        let context = ServiceContext::new(
            Arc::clone(&cluster),
            keys,
            Arc::new(workers::RealTools { node }),
            tls,
            limits,
            None,
            shutdown.clone(),
        );
        let running = Arc::clone(&context);
        tokio::spawn(async move { running.run_background_tasks().await });
        let node = Self { cluster, context, shutdown, tokens: Mutex::default() };
        for role in [Role::Admin, Role::Operator, Role::Approver, Role::Auditor] {
            node.issue_token(role.as_str(), role, None, None);
        }
        node
    }

    /// Issues a token. `name` is both its name and its principal.
    pub fn issue_token(&self, name: &str, role: Role, consumer: Option<&str>, expires: Option<Time>) {
        self.issue_token_for_environments(name, role, consumer, expires, &[]);
    }

    /// Issues a token that is limited to `environments`.
    pub fn issue_token_for_environments(
        &self,
        name: &str,
        role: Role,
        consumer: Option<&str>,
        expires: Option<Time>,
        environments: &[&str],
    ) {
        self.issue_token_with(name, role, |token| {
            (token.consumer, token.expires) = (consumer.map(|consumer| consumer.parse().unwrap()), expires);
            token.environments = environments.iter().map(ToString::to_string).collect();
        });
    }

    /// Issues a token after `customize` has changed the command.
    pub(crate) fn issue_token_with(&self, name: &str, role: Role, customize: impl FnOnce(&mut IssueToken)) {
        self.issue_token_as("test", name, role, customize);
    }

    pub(crate) fn issue_token_as(
        &self,
        issuer: &str,
        name: &str,
        role: Role,
        customize: impl FnOnce(&mut IssueToken),
    ) {
        let bearer = BearerToken::generate(name.parse().unwrap());
        let mut command =
            IssueToken { role, ..IssueToken::admin(bearer.name().clone(), name.to_owned(), bearer.hash()) };
        customize(&mut command);
        self.cluster.apply(issuer, command.into()).unwrap();
        self.tokens.lock().unwrap().insert(name.to_owned(), bearer.to_text().expose_secret().to_owned());
    }

    pub fn request<M>(&self, token: &str, message: M) -> Request<M> {
        let mut request = Request::new(message);
        let text = format!("Bearer {}", self.tokens.lock().unwrap()[token]);
        request.metadata_mut().insert("authorization", text.parse().unwrap());
        request
    }

    /// Whether the routes of secrets allow the token `operator` to take the cluster from one state to the other.
    pub async fn may_operator_change(&self, before: &State, after: &State) -> bool {
        let call = self.context.authorize(&self.request("operator", ()), Action::Apply).await.unwrap();
        admin::Operator::new(&call, before, &[]).check_step(&call, before, after).is_ok()
    }

    pub fn admin(&self) -> admin::AdminHandler {
        admin::AdminHandler::new(Arc::clone(&self.context))
    }

    pub fn feed(&self) -> feed::FeedHandler {
        feed::FeedHandler::new(Arc::clone(&self.context))
    }
}

/// Declares the identity `orders`, the target `db`, and one credential with an adopted first version for each name.
pub fn declare_credentials(cluster: &FakeCluster, keys: &Keyring, names: impl IntoIterator<Item = String>) {
    let put = |command: Command| drop(cluster.apply("test", command).unwrap());
    put(PutIdentity {
        name: "orders".parse().unwrap(),
        owner: "team-orders".into(),
        purpose: "reads orders".into(),
        workload: "orders-api".into(),
        environment: "test".into(),
        review_by: Time(5_000_000_000_000),
        authentication: None,
        autonomy: model::resource::identity::Autonomy::default(),
        hours: None,
        keys_from: None,
        declared_tasks: None,
        api_access: None,
    }
    .into());
    put(PutTarget {
        name: "db".parse().unwrap(),
        provider: "postgres".into(),
        params: [("host".to_owned(), "localhost".to_owned())].into(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    }
    .into());
    for name in names {
        adopt_credential(cluster, keys, &name, &"adopted".into());
    }
}

/// Declares a credential with this value, for the identity and target that [`declare_credentials`] creates.
pub fn adopt_credential(cluster: &FakeCluster, keys: &Keyring, username: &str, value: &SecretString) {
    let name: CredentialName = username.parse().unwrap();
    let sealed = keys.seal(&cluster.local(), value, &associated::version(&name, 1)).unwrap();
    let command = PutCredential {
        name,
        identity: "orders".parse().unwrap(),
        target: "db".parse().unwrap(),
        strategy: Strategy::SingleUser { username: username.to_owned() },
        stores: vec![],
        workloads: vec![],
        shared: None,
        adopt: Some(AdoptedSecret {
            username: username.to_owned(),
            version: 1,
            sealed,
            rights: None,
            unclaimed_user: None,
            times: Default::default(),
        }),
        unrotated: None,
        settings: Default::default(),
    };
    cluster.apply("test", command.into()).unwrap();
}
