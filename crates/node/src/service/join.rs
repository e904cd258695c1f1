//! Admits new nodes and recovers admin access. Callers are not yet authenticated, so requests are rate-limited and
//! cheap to handle, and every refusal is audited.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use api::v1::{
    self,
    join_service_server::{JoinService, JoinServiceServer},
};
use document::FieldError;
use model::{
    command::{AdmitNode, Command, Invitation, IssueToken, RecoverAdmin},
    level::Level,
    name::{JoinTokenName, NodeId},
    outcome::CommandEffect,
    refusal::Code,
};
use tokio::time::Instant;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use super::context::ServiceContext;
use crate::{
    auth::{authenticator::ANONYMOUS, permission::Action, principal::ROOT_KEY_ACTOR},
    config::AdmissionPolicy,
    error::CallError,
    join::{JOIN_KEY_PURPOSE, JoinStatement, NONCE_BYTES, is_address, token_actor},
    trace::request_id,
};

const MAX_REQUEST_BYTES: usize = 4 * 1024;
const MAX_ADDRESS_BYTES: usize = 256;
/// The burst size and refill interval of the rate limit.
const BURST: u32 = 20;
const REFILL_INTERVAL: Duration = Duration::from_millis(500);

pub struct JoinHandler {
    context: Arc<ServiceContext>,
    admission_mode: AdmissionPolicy,
    rate_limit: Mutex<JoinRateLimit>,
}

impl JoinHandler {
    pub fn new(context: Arc<ServiceContext>, admission_mode: AdmissionPolicy) -> Self {
        Self {
            context,
            admission_mode,
            rate_limit: Mutex::new(JoinRateLimit { tokens: BURST, last_refill: Instant::now() }),
        }
    }

    pub fn grpc_server(
        context: Arc<ServiceContext>,
        admission_mode: AdmissionPolicy,
    ) -> JoinServiceServer<Self> {
        JoinServiceServer::new(Self::new(context, admission_mode))
            .max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    async fn admit_node(&self, request: &v1::JoinRequest) -> Result<v1::JoinResponse, CallError> {
        let storage = validate_join_request(request)?;
        let key = self.verified_join_key(request).ok_or_else(|| {
            let message = "the new node does not hold the root key of this cluster";
            CallError::refused(Code::RootKeyDiffers, message)
        })?;
        let invitation = self.verify_join_token(request).await?;
        let actor = invitation
            .as_ref()
            .map_or_else(|| ROOT_KEY_ACTOR.to_owned(), |verified| token_actor(&verified.token));
        let command = AdmitNode {
            invitation,
            storage,
            peer_address: request.peer_address.clone(),
            learner: request.learner,
            highest: self.context.consensus.view().highest_id(),
        };
        let effect = self.context.consensus.propose(actor.into(), command.into()).await?;
        let effect = effect.map_err(CallError::RefusedByModel)?;
        let CommandEffect::Admitted(node) = effect else { return Err(CallError::unexpected_effect(&effect)) };
        tracing::info!(%node, address = request.peer_address, "admitted a new node");
        Ok(self.signed_response(request, node, &key))
    }

    /// Accepts only the active root key, because a key that is being replaced may have leaked.
    async fn issue_admin_token(&self, request: v1::RecoverRequest) -> Result<(), CallError> {
        let state = self.context.shared_read.read().await?.state;
        let key = self.context.keys.root_keys(&state).first().map(|root| root.derive(JOIN_KEY_PURPOSE));
        if !key.is_some_and(|key| JoinStatement::for_recovery(&request).verify_proof(&key, &request.proof)) {
            return Err(CallError::refused(
                Code::RootKeyDiffers,
                "this is not the active root key of the cluster",
            ));
        }
        let v1::RecoverRequest { token, hash, principal, reason, .. } = request;
        let name = document::parse("token", &token)?;
        let hash = hash.try_into().map_err(|_| FieldError::new("hash", "must have 32 bytes"))?;
        // Recovery must also work during an upgrade, when older nodes support only `IssueToken`.
        let command: Command = if state.level() < Level::THIRD {
            IssueToken::admin(name, principal, hash).into()
        } else {
            RecoverAdmin { name, principal, hash, reason: reason.clone() }.into()
        };
        let outcome = self.context.consensus.propose(ROOT_KEY_ACTOR.into(), command).await?;
        outcome.map_err(CallError::RefusedByModel)?;
        tracing::warn!(token, reason, "issued an admin token to a holder of the root key");
        Ok(())
    }

    /// Returns the join key that verifies the proof. Two keys are accepted while the root key is being replaced.
    fn verified_join_key(&self, request: &v1::JoinRequest) -> Option<Zeroizing<[u8; 32]>> {
        let statement = JoinStatement::for_request(request);
        let roots = self.context.keys.root_keys(&self.context.consensus.local());
        let mut keys = roots.iter().map(|root| root.derive(JOIN_KEY_PURPOSE));
        keys.find(|key| statement.verify_proof(key, &request.proof))
    }

    /// Verifies the request's join token. Returns `None` if there is no token and the root key is sufficient.
    async fn verify_join_token(&self, request: &v1::JoinRequest) -> Result<Option<Invitation>, CallError> {
        if request.token.is_empty() {
            return match self.admission_mode {
                AdmissionPolicy::RootKey => Ok(None),
                AdmissionPolicy::Token => {
                    let message = "this cluster requires a join token to admit a node";
                    Err(CallError::refused(Code::JoinToken, message))
                }
            };
        }
        let token: JoinTokenName = document::parse("token", &request.token)?;
        let state = self.context.shared_read.read().await?.state;
        let hash = state.join_tokens().get(&token).map(|token| token.hash);
        // Verify even if the token does not exist, so that both cases take the same time.
        let is_proven =
            JoinStatement::for_token(request).verify_proof(&hash.unwrap_or_default(), &request.token_proof);
        match hash {
            Some(hash) if is_proven => Ok(Some(Invitation { token, hash })),
            Some(_) | None => {
                Err(CallError::refused(Code::JoinToken, format!("join token `{token}` is not valid")))
            }
        }
    }

    fn signed_response(&self, request: &v1::JoinRequest, node: NodeId, key: &[u8; 32]) -> v1::JoinResponse {
        let members = self.context.consensus.view().members;
        let peers = members.into_iter().filter(|member| member.id != node);
        let mut response = v1::JoinResponse {
            node: node.0,
            peers: peers.map(|member| (member.id.0, member.peer_address)).collect(),
            proof: Vec::new(),
        };
        response.proof = JoinStatement::for_response(request, &response).compute_proof(key);
        response
    }

    /// Refuses a request without reading it. The audit log groups all such refusals, whatever the callers claim.
    fn refuse_overload(&self, request_id: &str) -> Status {
        let error = CallError::Overloaded("new nodes");
        let (action, code) = (Action::AdmitNode.as_str(), error.reason());
        if self.context.refusals.record(ANONYMOUS, action, "", code) {
            tracing::info!(request = request_id, action, code, "refused");
        }
        error.to_status(request_id)
    }
}

fn validate_join_request(request: &v1::JoinRequest) -> Result<[u8; 16], FieldError> {
    if request.nonce.len() != NONCE_BYTES {
        return Err(FieldError::new("nonce", format!("must be {NONCE_BYTES} random bytes")));
    }
    if request.peer_address.len() > MAX_ADDRESS_BYTES || !is_address(&request.peer_address) {
        return Err(FieldError::new("peerAddress", "must have the form `host:port`".to_owned()));
    }
    let storage = request.storage.as_slice().try_into();
    storage.map_err(|_| FieldError::new("storage", "must be the 16 bytes of a UUID".to_owned()))
}

#[tonic::async_trait]
impl JoinService for JoinHandler {
    async fn recover(
        &self,
        request: Request<v1::RecoverRequest>,
    ) -> Result<Response<v1::RecoverResponse>, Status> {
        let request_id = request_id(request.metadata());
        if !self.rate_limit.lock().unwrap_or_else(PoisonError::into_inner).try_acquire(Instant::now()) {
            return Err(self.refuse_overload(&request_id));
        }
        match self.issue_admin_token(request.into_inner()).await {
            Ok(()) => Ok(Response::new(v1::RecoverResponse {})),
            Err(error) => {
                Err(self.context.error_status(&request_id, ANONYMOUS, Action::RecoverAdmin, "", &error))
            }
        }
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let request_id = request_id(request.metadata());
        if !self.rate_limit.lock().unwrap_or_else(PoisonError::into_inner).try_acquire(Instant::now()) {
            return Err(self.refuse_overload(&request_id));
        }
        let request = request.into_inner();
        match self.admit_node(&request).await {
            Ok(response) => Ok(Response::new(response)),
            // The token name and the address are unverified.
            Err(error) => {
                let actor = if request.token.is_empty() {
                    ANONYMOUS.to_owned()
                } else {
                    format!("{ANONYMOUS} as {}", token_actor(&request.token))
                };
                let object = format!("peer/{}", request.peer_address);
                Err(self.context.error_status(&request_id, &actor, Action::AdmitNode, &object, &error))
            }
        }
    }
}

/// A token bucket.
struct JoinRateLimit {
    tokens: u32,
    last_refill: Instant,
}

impl JoinRateLimit {
    fn try_acquire(&mut self, now: Instant) -> bool {
        let intervals =
            now.saturating_duration_since(self.last_refill).as_millis() / REFILL_INTERVAL.as_millis();
        let refill = u32::try_from(intervals).unwrap_or(u32::MAX);
        if refill > 0 {
            self.tokens = self.tokens.saturating_add(refill).min(BURST);
            self.last_refill = now;
        }
        let is_acquired = self.tokens > 0;
        self.tokens = self.tokens.saturating_sub(1);
        is_acquired
    }
}

#[cfg(test)]
mod tests {
    use model::{
        command::{Command, CreateJoinToken, EdgeRefusal},
        time::Span,
    };
    use tonic_types::StatusExt as _;

    use super::*;
    use crate::{
        consensus::Consensus as _,
        join::{JoinRequestError, JoinToken, RootKey, SignedJoinRequest},
        testing::TestNode,
    };

    fn token(node: &TestNode, name: &str) -> JoinToken {
        let token = JoinToken::generate(name.parse().unwrap(), None);
        let (name, hash) = (token.name().clone(), token.hash());
        let create = CreateJoinToken { name, hash, ttl: Span::hours(1), reason: "a test".into() };
        node.cluster.apply("admin", create.into()).unwrap();
        token
    }

    fn root_of(node: &TestNode) -> Arc<RootKey> {
        node.context.keys.root_keys(&node.context.consensus.local()).remove(0)
    }

    async fn refusal_code(service: &JoinHandler, request: v1::JoinRequest) -> String {
        let status = service.join(Request::new(request)).await.unwrap_err();
        status.get_details_error_info().unwrap().reason
    }

    #[tokio::test]
    async fn joining_requires_both_a_join_token_and_the_root_key() {
        let (node, other) = (TestNode::start(), RootKey::generate());
        let root = root_of(&node);
        let service = JoinHandler::new(Arc::clone(&node.context), AdmissionPolicy::Token);
        let token = token(&node, "rack");
        let signed = |root: &RootKey, token, storage| {
            SignedJoinRequest::new(root, token, [storage; 16], "n:1", false).unwrap()
        };

        let wrong = signed(&other, Some(&token), 1).to_wire();
        assert_eq!(refusal_code(&service, wrong).await, "root_key_differs");
        assert_eq!(refusal_code(&service, signed(&root, None, 1).to_wire()).await, "join_token");
        let forged = JoinToken::generate("rack".parse().unwrap(), None);
        assert_eq!(refusal_code(&service, signed(&root, Some(&forged), 1).to_wire()).await, "join_token");
        let unknown = JoinToken::generate("unknown".parse().unwrap(), None);
        assert_eq!(refusal_code(&service, signed(&root, Some(&unknown), 1).to_wire()).await, "join_token");
        let mut elsewhere = signed(&root, Some(&token), 1).to_wire();
        elsewhere.peer_address = "m:1".into();
        assert_eq!(
            refusal_code(&service, elsewhere).await,
            "root_key_differs",
            "the request was tampered with"
        );
        let mut malformed = signed(&root, Some(&token), 1).to_wire();
        malformed.storage.pop();
        assert_eq!(refusal_code(&service, malformed).await, "invalid_request");

        let good = signed(&root, Some(&token), 1);
        let response = service.join(Request::new(good.to_wire())).await.unwrap().into_inner();
        assert_eq!(good.verify(&response).unwrap().node, NodeId(2));
        assert_eq!(
            signed(&root, Some(&token), 1).verify(&response),
            Err(JoinRequestError::WrongCluster),
            "the response belongs to another request"
        );
        assert_eq!(refusal_code(&service, signed(&root, Some(&token), 2).to_wire()).await, "join_token");
    }

    #[test]
    fn a_root_key_that_does_not_match_the_token_is_detected_before_sending() {
        let (root, other) = (RootKey::generate(), RootKey::generate());
        let fingerprint = crate::pki::authority(&root).unwrap().fingerprint();
        let token = JoinToken::generate("rack".parse().unwrap(), Some(fingerprint));
        assert!(SignedJoinRequest::new(&root, Some(&token), [1; 16], "n:1", false).is_ok());
        let error = SignedJoinRequest::new(&other, Some(&token), [1; 16], "n:1", false).err();
        assert_eq!(error, Some(JoinRequestError::WrongRootKey));
    }

    #[tokio::test]
    async fn the_root_key_is_sufficient_if_configured() {
        let node = TestNode::start();
        let root = root_of(&node);
        let service = JoinHandler::new(Arc::clone(&node.context), AdmissionPolicy::RootKey);
        let signed = SignedJoinRequest::new(&root, None, [1; 16], "n:1", false).unwrap();
        for _ in 0..2 {
            let response = service.join(Request::new(signed.to_wire())).await.unwrap().into_inner();
            assert_eq!(
                signed.verify(&response).unwrap().node,
                NodeId(2),
                "the same storage gets the same id"
            );
        }
        let foreign = SignedJoinRequest::new(&RootKey::generate(), None, [2; 16], "n:1", false).unwrap();
        assert_eq!(refusal_code(&service, foreign.to_wire()).await, "root_key_differs");
    }

    #[tokio::test]
    async fn rate_limited_requests_share_one_audit_record() {
        const REQUESTS: u32 = 200;
        let node = TestNode::start();
        let service = JoinHandler::new(Arc::clone(&node.context), AdmissionPolicy::Token);
        let mut rate_limited = 0;
        for number in 0..REQUESTS {
            let request = v1::JoinRequest {
                peer_address: format!("n{number}:1"),
                token: format!("t{number}"),
                ..Default::default()
            };
            rate_limited += u32::from(refusal_code(&service, request).await == "overloaded");
        }
        assert!(rate_limited > 0 && rate_limited <= REQUESTS - BURST, "{rate_limited}");
        let mut changes = node.cluster.watch();
        let mut records = Vec::new();
        while records.iter().map(|record: &EdgeRefusal| record.count).sum::<u32>() < rate_limited {
            changes.changed().await.unwrap();
            let proposed = node.cluster.proposed_commands().into_iter();
            let refusals = proposed.filter_map(|(_, command)| {
                if let Command::RecordRefusals(body) = command { Some(body.refusals) } else { None }
            });
            records = refusals.flatten().filter(|record| record.code == "overloaded").collect();
        }
        // A slow run commits several records.
        assert!(records.len() < 10, "{records:?}");
        for record in &records {
            let fields = (record.actor.as_str(), record.action.as_str(), record.object.as_str());
            assert_eq!(fields, (ANONYMOUS, "node.admit", ""));
        }
        assert_eq!(records.iter().map(|record| record.count).sum::<u32>(), rate_limited);
    }

    #[tokio::test]
    async fn the_rate_limit_allows_a_burst_and_then_refills() {
        let start = Instant::now();
        let mut rate = JoinRateLimit { tokens: BURST, last_refill: start };
        let accepted_of_100 = |rate: &mut JoinRateLimit, now: Instant| {
            (0..100).map(|_| u32::from(rate.try_acquire(now))).sum::<u32>()
        };
        assert_eq!(accepted_of_100(&mut rate, start), 20);
        assert!(rate.try_acquire(start + REFILL_INTERVAL));
        assert!(!rate.try_acquire(start + REFILL_INTERVAL));
        let later = start + REFILL_INTERVAL * 1_000;
        assert_eq!(accepted_of_100(&mut rate, later), 20, "idle time does not raise the burst");
    }
}
