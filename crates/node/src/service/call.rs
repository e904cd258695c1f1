//! An authorized API call: its access to the state, its proposals and its response.

use std::sync::{Arc, Mutex, PoisonError};

use model::{
    Actor, State,
    access::token::Role,
    command::AuthorizationBasis,
    command::{Command, IfGeneration, IfUnchanged, actor_with_token},
    level::Level,
    outcome::CommandEffect,
    refusal::Code,
    time::Time,
};
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Extensions, Response, Status, metadata::MetadataMap};

use super::{context::ServiceContext, limits::StreamPermit};
use crate::{
    auth::{
        authenticator::{Caller, ClientAddress, ClientCertificate},
        permission::Action,
    },
    consensus::shared_read::LinearizedState,
    error::CallError,
    trace,
};

const IDEMPOTENCY_KEY: &str = "idempotency-key";
const MAX_IDEMPOTENCY_KEY_BYTES: usize = 255;
/// The maximum number of times that the policies are evaluated for one command, in case they keep changing.
const MAX_POLICY_EVALUATIONS: usize = 5;

/// What must hold when a command is applied.
#[derive(Default)]
pub(crate) struct Conditions {
    /// A resource, as `kind/name`, and its generation.
    pub generation: Option<(String, u64)>,
    pub basis: Option<AuthorizationBasis>,
}

impl Conditions {
    fn wrap(&self, mut command: Command) -> Command {
        if let Some((resource, generation)) = self.generation.clone() {
            command = IfGeneration { resource, generation, command: Box::new(command) }.into();
        }
        match self.basis {
            Some(basis) => IfUnchanged { basis, command: Box::new(command) }.into(),
            None => command,
        }
    }
}

pub struct ApiCall {
    pub context: Arc<ServiceContext>,
    pub caller: Caller,
    /// The client certificate of the connection.
    pub certificate: Option<ClientCertificate>,
    /// The client's IP address; empty if unknown.
    pub address: String,
    /// Whether the client declares that it installs a key ring before it acknowledges an event.
    pub(crate) supports_key_rings: bool,
    /// See [`api::STARTING_INSTANCE`].
    pub(crate) starting_instance: Option<String>,
    request_id: String,
    /// The idempotency key; empty if there is none.
    idempotency_key: String,
    action: Action,
    /// The object of the call as `kind/name`; empty until the handler records it.
    object: Mutex<String>,
    _slot: Option<OwnedSemaphorePermit>,
}

impl ApiCall {
    pub fn new(
        context: Arc<ServiceContext>,
        request_id: String,
        request_parts: (&MetadataMap, &Extensions),
        caller: Caller,
        action: Action,
        slot: OwnedSemaphorePermit,
    ) -> Self {
        let (metadata, extensions) = request_parts;
        let key = metadata.get(IDEMPOTENCY_KEY);
        let address = extensions.get::<ClientAddress>();
        Self {
            context,
            caller,
            certificate: extensions.get().cloned(),
            address: address.map(|ClientAddress(address)| address.to_string()).unwrap_or_default(),
            supports_key_rings: metadata.get(api::KEY_RINGS).is_some_and(|value| value == "1"),
            starting_instance: metadata
                .get(api::STARTING_INSTANCE)
                .and_then(|it| it.to_str().ok())
                .map(str::to_owned),
            request_id,
            idempotency_key: key
                .map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned())
                .unwrap_or_default(),
            action,
            object: Mutex::default(),
            _slot: Some(slot),
        }
    }

    /// Creates the call that a gate makes on behalf of `caller`, which connected to the gate from `address`.
    pub(crate) fn for_gate_caller(&self, caller: Caller, address: String) -> Self {
        Self {
            context: Arc::clone(&self.context),
            caller,
            certificate: None,
            address,
            supports_key_rings: false,
            starting_instance: None,
            request_id: self.request_id.clone(),
            idempotency_key: String::new(),
            action: self.action,
            object: Mutex::default(),
            _slot: None,
        }
    }

    /// Releases the concurrency slot, because streams have their own limit.
    pub fn without_slot(self) -> Self {
        Self { _slot: None, ..self }
    }

    /// Records the object of the call in its span, and for the audit log in case the call is refused.
    pub fn record_object(&self, kind: &'static str, name: &str) {
        let name = model::token_text::redact_token(name);
        trace::record_object(kind, name);
        *self.object.lock().unwrap_or_else(PoisonError::into_inner) = format!("{kind}/{name}");
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.caller.role == Role::Admin
    }

    /// Whether the caller's token is limited to some owners or environments.
    pub(crate) fn is_limited(&self, state: &State) -> bool {
        state.tokens().get(&self.caller.token).is_none_or(|token| !token.is_unlimited())
    }

    /// The time against which expiries are checked.
    pub fn now(&self) -> Time {
        self.context.consensus.now()
    }

    /// Returns a state that includes everything committed before the call. Fails if the caller's token is expired or
    /// revoked in that state.
    pub async fn current_state(&self) -> Result<Arc<State>, CallError> {
        let LinearizedState { state, .. } = self.context.shared_read.read().await?;
        self.caller.check_token_valid(&state, self.now())?;
        Ok(state)
    }

    /// Returns this node's state. It includes this call's commits, but may lack those of other calls.
    pub fn local_state(&self) -> Arc<State> {
        self.context.consensus.local()
    }

    /// Commits a command in the caller's name.
    pub async fn propose(&self, command: impl Into<Command>) -> Result<CommandEffect, CallError> {
        self.propose_with_key("", Conditions::default(), command.into()).await
    }

    /// Commits a command that applies only under these conditions.
    pub(crate) async fn propose_if(
        &self,
        conditions: Conditions,
        command: Command,
    ) -> Result<CommandEffect, CallError> {
        self.propose_with_key("", conditions, command).await
    }

    /// Commits a command at most once per idempotency key.
    pub(crate) async fn propose_once(&self, command: impl Into<Command>) -> Result<CommandEffect, CallError> {
        if !self.idempotency_key.is_empty() {
            self.check_idempotency_key(&self.local_state())?;
        }
        self.propose_with_key(&self.idempotency_key, Conditions::default(), command.into()).await
    }

    async fn propose_with_key(
        &self,
        key: &str,
        conditions: Conditions,
        command: Command,
    ) -> Result<CommandEffect, CallError> {
        let mut state = self.local_state();
        self.check_token_scope(&state, &command)?;
        self.check_access_would_expire(&command)?;
        for _ in 0..MAX_POLICY_EVALUATIONS {
            // Policies must be evaluated against a state that the leader has confirmed as current.
            if !state.policies().is_empty() {
                state = self.current_state().await?;
            }
            let evaluator = &self.context.policy_evaluator;
            let decision =
                evaluator.evaluate_command(&state, &self.caller, &self.address, &command, self.now());
            let actor = Actor {
                principal: self.caller.principal.clone(),
                token: (state.level() >= Level::SECOND).then(|| self.caller.token.to_string()),
                decision: decision.map(Box::new),
                idempotency_key: (!key.is_empty()).then(|| key.to_owned()),
            };
            match self.context.consensus.propose(actor, conditions.wrap(command.clone())).await? {
                Err(refusal) if refusal.code == Code::PoliciesChanged => state = self.current_state().await?,
                outcome => return outcome.map_err(CallError::RefusedByModel),
            }
        }
        Err(CallError::refused(Code::PoliciesChanged, "the policies kept changing during this request"))
    }

    /// Refuses to begin or extend temporary access while the state's time is ahead of the clock, because its expiry
    /// is counted from that time.
    fn check_access_would_expire(&self, command: &Command) -> Result<(), CallError> {
        let sets_expiry =
            matches!(command, Command::IssueLease(_) | Command::RenewLease(_) | Command::ApproveGrant(_))
                || matches!(command, Command::RequestGrant(request) if request.without_approver);
        if sets_expiry && let Some(lead) = self.context.consensus.view().state_lead {
            let message = format!(
                "temporary access would not expire on time, because the cluster's time is {lead} ahead of \
                 the clock and runs at half speed until that has caught up; see `revolve help RevolveClockOff`"
            );
            return Err(CallError::refused(Code::ClusterCannot, message));
        }
        Ok(())
    }

    fn check_idempotency_key(&self, state: &State) -> Result<(), CallError> {
        let is_valid = |key: &str| {
            key.len() <= MAX_IDEMPOTENCY_KEY_BYTES && key.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let problem = if !is_valid(&self.idempotency_key) {
            format!(
                "`{IDEMPOTENCY_KEY}` must have at most {MAX_IDEMPOTENCY_KEY_BYTES} printable characters and no spaces"
            )
        } else if state.level() < Level::SECOND {
            format!("`{IDEMPOTENCY_KEY}` is not supported until all nodes run the new version")
        } else {
            return Ok(());
        };
        Err(CallError::refused(Code::InvalidRequest, problem))
    }

    /// The caller's name in the audit log. It includes the token once all nodes support that format.
    pub fn audit_actor(&self, state: &State) -> String {
        if state.level() >= Level::SECOND {
            actor_with_token(&self.caller.principal, &self.caller.token)
        } else {
            self.caller.principal.clone()
        }
    }

    pub fn stream_permit(&self) -> Result<StreamPermit, CallError> {
        let state = self.context.consensus.local();
        let consumer = self.caller.consumer.as_ref().and_then(|name| state.consumers().get(name));
        let instances = consumer.map_or(0, |consumer| consumer.instances as usize);
        self.context.stream_limit.acquire(&self.caller.token, instances)
    }

    /// Refuses a command outside the environments or owners that the caller's token is limited to.
    pub(crate) fn check_token_scope(&self, state: &State, command: &Command) -> Result<(), CallError> {
        let token = state.tokens().get(&self.caller.token);
        match token.and_then(|token| state.scope_violation(token, self.permitted_roles(), command)) {
            Some(message) => Err(CallError::refused(Code::PermissionDenied, message)),
            None => Ok(()),
        }
    }

    /// The roles that may make this call.
    pub(crate) const fn permitted_roles(&self) -> &'static [Role] {
        self.action.roles()
    }

    pub fn respond<T>(&self, result: Result<T, CallError>) -> Result<Response<T>, Status> {
        result.map(Response::new).map_err(|error| self.error_status(&error))
    }

    pub fn error_status(&self, error: &CallError) -> Status {
        let object = self.object.lock().unwrap_or_else(PoisonError::into_inner);
        let actor = self.audit_actor(&self.local_state());
        let status = self.context.error_status(&self.request_id, &actor, self.action, &object, error);
        if self.caller.role == Role::Workload { error.to_workload_status(&self.request_id) } else { status }
    }
}
