//! Invites, enrolls and lists remote workers, and forwards this node's calls to them.

use std::{sync::Arc, time::Duration};

use api::v1::{
    self, node_message, worker_message,
    worker_service_server::{WorkerService, WorkerServiceServer},
};
use model::{
    State,
    access::{
        token::{Role, Token, TokenTerms},
        worker::{INVITATION_TTL, REPLICA_SUFFIX_BYTES, REUSABLE_INVITATION_TTL},
    },
    command::{EnrollWorker, IssueToken},
    level::Level,
    name::TokenName,
    refusal::Code,
    time::Span,
};
use secrecy::ExposeSecret as _;
use tokio::{sync::mpsc, time::interval};
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};
use workers::remote::{QUEUE_CAPACITY, ToNode, ToWorker, WorkerRegistry};

use super::{
    admin::certificate,
    call::ApiCall,
    context::ServiceContext,
    stream::{self, ResponseStream, StreamEnd, StreamSender},
};
use crate::{
    auth::{bearer_token::BearerToken, permission::Action, principal::check_principal},
    consensus::ConsensusError,
    error::CallError,
};

/// Short, so that certificates of deleted pods do not accumulate. A running worker renews its certificate.
const REPLICA_CERTIFICATE_TTL: Span = Span::days(3);
/// How often to check for new nodes to announce to a worker.
const GREETING_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct WorkerHandler {
    context: Arc<ServiceContext>,
    networks: Arc<WorkerRegistry>,
}

impl WorkerHandler {
    pub fn grpc_server(
        context: Arc<ServiceContext>,
        networks: Arc<WorkerRegistry>,
    ) -> WorkerServiceServer<Self> {
        WorkerServiceServer::new(Self { context, networks }).max_decoding_message_size(api::REQUEST_BYTES)
    }
}

#[tonic::async_trait]
impl WorkerService for WorkerHandler {
    type AttachStream = ResponseStream<v1::NodeMessage>;

    async fn invite(
        &self,
        request: Request<v1::InviteWorkerRequest>,
    ) -> Result<Response<v1::InviteWorkerResponse>, Status> {
        let call = self.context.authorize(&request, Action::ManageTokens).await?;
        call.respond(invite_worker(&call, request.into_inner()).await)
    }

    async fn enroll(
        &self,
        request: Request<v1::EnrollWorkerRequest>,
    ) -> Result<Response<v1::EnrollWorkerResponse>, Status> {
        let call = self.context.authorize(&request, Action::ServeNetwork).await?;
        call.respond(enroll_worker(&call, request.into_inner()).await)
    }

    async fn list(
        &self,
        request: Request<v1::ListWorkersRequest>,
    ) -> Result<Response<v1::ListWorkersResponse>, Status> {
        let call = self.context.authorize(&request, Action::Read).await?;
        call.respond(list_workers(&call).await)
    }

    async fn attach(
        &self,
        request: Request<Streaming<v1::WorkerMessage>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let (metadata, extensions, incoming) = request.into_parts();
        let request = Request::from_parts(metadata, extensions, ());
        let call = self.context.authorize(&request, Action::ServeNetwork).await?;
        let terms = caller_token(&call).await.map_err(|error| call.error_status(&error))?.terms;
        let network = if terms.is_enrolled_worker() { terms.network().cloned() } else { None };
        let Some(network) = network else {
            let message = "an invitation can only enroll a worker: pass it to `revolve worker --invitation`";
            return Err(call.error_status(&CallError::refused(Code::PermissionDenied, message)));
        };
        let networks = Arc::clone(&self.networks);
        stream::open_stream(call, |call, sender| async move {
            let (outgoing, waiting) = mpsc::channel(QUEUE_CAPACITY);
            let incoming = incoming.map_while(parse_worker_message);
            tokio::select! {
                () = networks.serve_worker(network, call.caller.token.clone(), incoming, outgoing) => Ok(()),
                end = forward_to_worker(&call, waiting, &sender) => end,
            }
        })
    }
}

async fn invite_worker(
    call: &ApiCall,
    request: v1::InviteWorkerRequest,
) -> Result<v1::InviteWorkerResponse, CallError> {
    call.record_object("token", &request.name);
    let bearer = BearerToken::generate(document::parse("name", &request.name)?);
    check_principal(&request.name)?;
    check_replaceable(&*call.current_state().await?, bearer.name(), request.replace)?;
    let network = document::parse("network", &request.network)?;
    let (terms, default_ttl) = match request.max_workers {
        0 => (TokenTerms::Invitation { network }, INVITATION_TTL),
        max_workers => (TokenTerms::ReusableInvitation { network, max_workers }, REUSABLE_INVITATION_TTL),
    };
    let ttl = if request.ttl_ms == 0 { default_ttl } else { Span(request.ttl_ms) };
    let is_reusable = terms.max_workers().is_some();
    let expires = if is_reusable { call.context.consensus.expiry_after(ttl) } else { call.now().plus(ttl) };
    call.propose(IssueToken {
        role: Role::Worker,
        expires: Some(expires),
        reason: request.reason,
        terms,
        ..IssueToken::admin(bearer.name().clone(), request.name, bearer.hash())
    })
    .await?;
    Ok(v1::InviteWorkerResponse { token: bearer.to_text().expose_secret().to_owned(), expires_ms: expires.0 })
}

/// A new invitation revokes the existing worker with that name, so a mistyped name could disconnect a running worker.
fn check_replaceable(state: &State, name: &TokenName, replace: bool) -> Result<(), CallError> {
    let Some(old) = state.tokens().get(name).filter(|token| token.role == Role::Worker) else {
        return Ok(());
    };
    if state.level() < Level::FOURTH {
        let message = format!(
            "inviting `{name}` again needs feature level {}, and the cluster is at {}; until then, choose another name",
            Level::FOURTH,
            state.level()
        );
        return Err(ConsensusError::Unsupported(message).into());
    }
    let mut workers = state.replicas_of(name).chain([old]).filter(|token| token.is_live(state.now()));
    match workers.find(|token| state.nodes_of_worker(token).next().is_some()) {
        Some(connected) if !replace => Err(CallError::refused(
            Code::AlreadyExists,
            format!("worker `{}` is connected; add --replace to revoke it", connected.name),
        )),
        Some(_) | None => Ok(()),
    }
}

async fn enroll_worker(
    call: &ApiCall,
    request: v1::EnrollWorkerRequest,
) -> Result<v1::EnrollWorkerResponse, CallError> {
    let invitation = caller_token(call).await?;
    if invitation.terms.is_enrolled_worker() {
        let message = format!("worker `{}` has enrolled already", invitation.name);
        return Err(CallError::refused(Code::PermissionDenied, message));
    }
    let (bearer, certificate_pem) = if invitation.terms.max_workers().is_some() {
        let suffix = hex::encode(rand::random::<[u8; REPLICA_SUFFIX_BYTES / 2]>());
        let name = document::parse("name", &format!("{}.{suffix}", invitation.name))?;
        // Issue the token first, so that the invitation's limit also limits the certificates.
        let bearer = issue_token(call, &invitation, name).await?;
        let pem =
            issue_certificate(call, bearer.name(), request.request_pem, REPLICA_CERTIFICATE_TTL).await?;
        (bearer, pem)
    } else {
        // Issue the certificate first, so that a bad request does not use up the invitation.
        let pem = issue_certificate(call, &invitation.name, request.request_pem, Span(0)).await?;
        (issue_token(call, &invitation, invitation.name.clone()).await?, pem)
    };
    let (token, name) = (bearer.to_text().expose_secret().to_owned(), bearer.name().to_string());
    Ok(v1::EnrollWorkerResponse { token, certificate_pem, name })
}

async fn issue_token(call: &ApiCall, invitation: &Token, name: TokenName) -> Result<BearerToken, CallError> {
    let bearer = BearerToken::generate(name.clone());
    call.propose(EnrollWorker { name, hash: bearer.hash() }).await?;
    // The command refers to the invitation by name, and a new invitation may have replaced it during this call.
    if call.local_state().tokens().get(&invitation.name).is_none_or(|token| token.issued != invitation.issued)
    {
        return Err(CallError::refused(
            Code::TokenDead,
            format!("invitation `{}` was replaced", invitation.name),
        ));
    }
    Ok(bearer)
}

/// Returns an empty string if the worker needs no certificate. A `ttl` of zero means the default.
async fn issue_certificate(
    call: &ApiCall,
    name: &TokenName,
    request_pem: String,
    ttl: Span,
) -> Result<String, CallError> {
    if request_pem.is_empty() {
        return Ok(String::new());
    }
    let request = v1::IssueCertificateRequest { name: name.to_string(), request_pem, ttl_ms: ttl.0 };
    Ok(certificate::issue_certificate(call, request).await?.certificate_pem)
}

async fn list_workers(call: &ApiCall) -> Result<v1::ListWorkersResponse, CallError> {
    let (state, now) = (call.current_state().await?, call.now());
    let worker = |token: &Token| {
        Some(v1::Worker {
            name: token.name.to_string(),
            network: token.terms.network()?.to_string(),
            enrolled: token.terms.is_enrolled_worker(),
            invitation: token.terms.invitation().map(ToString::to_string).unwrap_or_default(),
            max_workers: token.terms.max_workers().unwrap_or_default(),
            nodes: state.nodes_of_worker(token).map(|node| node.0).collect(),
            expires_ms: token.expires?.0,
        })
    };
    let live = state.tokens().values().filter(|token| token.is_live(now));
    Ok(v1::ListWorkersResponse { workers: live.filter_map(worker).collect() })
}

/// Returns the caller's token, which alone determines the network that a worker serves.
async fn caller_token(call: &ApiCall) -> Result<Token, CallError> {
    call.record_object("token", call.caller.token.as_str());
    let state = call.current_state().await?;
    Ok(state.tokens().get(&call.caller.token).expect("`current_state` has checked the token").clone())
}

async fn forward_to_worker(
    call: &ApiCall,
    mut queue: mpsc::Receiver<ToWorker>,
    sender: &StreamSender<v1::NodeMessage>,
) -> Result<(), StreamEnd> {
    let (mut checks, mut last_greeting) = (interval(GREETING_CHECK_INTERVAL), None);
    loop {
        let message = tokio::select! {
            biased;
            _ = checks.tick() => {
                let state = call.local_state();
                // Unlike other streams, this one must also end when the token's row has been removed.
                call.caller.check_token_valid(&state, call.now())?;
                // `open_stream` records uses too rarely for a replica's token, which could expire in between.
                if let Some(token) = state.tokens().get(&call.caller.token) {
                    call.context.authenticator.record_use(token);
                }
                let greeting = node_greeting(call, &state);
                if last_greeting.replace(greeting.clone()).is_some_and(|last_greeting| last_greeting == greeting) {
                    continue;
                }
                node_message::Message::Greeting(greeting)
            }
            message = queue.recv() => match message {
                None => return Ok(()),
                Some(ToWorker::HeartbeatAck { clock_ms }) => node_message::Message::HeardMs(clock_ms),
                Some(ToWorker::Call { id, deadline_ms, payload }) => {
                    node_message::Message::Call(v1::WorkerCall { id, deadline_ms, payload: payload.into() })
                }
            },
        };
        sender.send(v1::NodeMessage { message: Some(message) }).await?;
    }
}

fn node_greeting(call: &ApiCall, state: &State) -> v1::NodeGreeting {
    let nodes = state.nodes().values().map(|node| (node.id.0, node.client_address.clone()));
    v1::NodeGreeting { node: call.context.consensus.view().node.0, nodes: nodes.collect() }
}

fn parse_worker_message(message: Result<v1::WorkerMessage, Status>) -> Option<ToNode> {
    let message = message.inspect_err(|status| tracing::info!(%status, "a worker's stream failed"));
    Some(match message.ok()?.message? {
        worker_message::Message::ClockMs(clock_ms) => ToNode::Heartbeat { clock_ms },
        worker_message::Message::Answer(v1::WorkerAnswer { id, payload }) => {
            ToNode::Response { id, payload: payload.into() }
        }
    })
}

#[cfg(test)]
mod tests {
    use model::command::RaiseLevel;

    use super::*;
    use crate::testing::TestNode;

    #[tokio::test]
    async fn inviting_a_worker_again_names_the_level_that_it_needs() {
        let node = TestNode::start();
        let service = WorkerHandler { context: Arc::clone(&node.context), networks: Arc::default() };
        let request =
            v1::InviteWorkerRequest { name: "one".into(), network: "dmz".into(), ..Default::default() };
        node.cluster.apply("system", RaiseLevel { to: Level::THIRD }.into()).unwrap();
        service.invite(node.request("admin", request.clone())).await.unwrap();
        let error_status = service.invite(node.request("admin", request.clone())).await.unwrap_err();
        assert!(error_status.message().contains("needs feature level 4"), "{error_status}");
        node.cluster.apply("system", RaiseLevel { to: Level::FOURTH }.into()).unwrap();
        service.invite(node.request("admin", request)).await.unwrap();
    }
}
