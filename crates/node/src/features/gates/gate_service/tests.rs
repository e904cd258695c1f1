//! A cluster with two gates and three workloads: `agent` has a JWT, `robot` a certificate and `job` a token.

mod admit;
mod review;
mod rotations;
mod subtasks;

use std::time::Duration;

use api::v1::admin_service_server::AdminService as _;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use model::{
    access::token::Role,
    command::{
        BeginAttempt, Command, FinishAttempt, IssueToken, PutConsumer, PutIdentity, PutLeaseTemplate,
        PutPolicy,
    },
    name::NodeId,
    outcome::CommandEffect,
    process::{
        attempt::{Job, Step, StepOutcome},
        grant::GrantStage,
    },
    resource::identity::WorkloadAuthentication,
    sealed::associated,
};
use secrecy::ExposeSecret as _;
use serde_json::json;
use tonic_types::StatusExt as _;

use super::*;
use crate::{
    auth::{authenticator::ClientAddress, bearer_token::BearerToken},
    service::limits::ServiceLimits,
    testing::{TestNode, declare_credentials},
};
use document::FromRequest;

const ISSUER: &str = "https://issuer.example";
/// In seconds; JWTs are checked by the wall clock.
const JWT_EXPIRES: u64 = 4_100_000_000;
const GATE_ADDRESS: [u8; 4] = [192, 0, 2, 1];

struct GateFixture {
    node: TestNode,
    key: EncodingKey,
    /// The token of `job`.
    token: String,
}

/// The code of a refusal, and its message.
type Refused = (String, String);

impl GateFixture {
    fn start() -> Self {
        Self::start_with(ServiceLimits::default())
    }

    fn start_with(limits: ServiceLimits) -> Self {
        let node = TestNode::start_with(limits);
        let pair = Ed25519KeyPair::generate().unwrap();
        let key = EncodingKey::from_ed_der(pair.to_pkcs8v1().unwrap().as_ref());
        let mut fixture = Self { node, key, token: String::new() };
        fixture.apply(model::command::RaiseLevel { to: model::level::Level::NEWEST });
        declare_credentials(&fixture.node.cluster, &fixture.node.context.keys, ["orders-db".to_owned()]);
        fixture.declare_identities(&URL_SAFE_NO_PAD.encode(pair.public_key()));
        for (name, gate) in [("gate-1", true), ("gate-2", true), ("plain", false)] {
            let credentials = if name == "gate-2" { Vec::new() } else { vec!["orders-db".into()] };
            let subscription = Some(v1::Subscription { credentials, ..Default::default() });
            let wire = v1::Consumer {
                name: name.into(),
                owner: "ops".into(),
                gate,
                subscription,
                ..Default::default()
            };
            fixture.apply(PutConsumer::from_request(wire).unwrap());
            fixture.node.issue_token(name, Role::Consumer, Some(name), None);
        }
        fixture.apply(template(&["agent", "robot", "job"]));
        fixture.token = fixture.issue("job", Role::Workload);
        tokio::spawn(simulate_worker(Arc::clone(&fixture.node.context)));
        fixture
    }

    fn declare_identities(&self, public_key: &str) {
        let none = WorkloadAuthentication {
            issuer: String::new(),
            audience: String::new(),
            claims: [].into(),
            keys: String::new(),
            certificate: String::new(),
            authorities: String::new(),
        };
        let jwt = WorkloadAuthentication {
            issuer: ISSUER.into(),
            audience: "revolve".into(),
            claims: [("sub".into(), "agent".into())].into(),
            keys: json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": public_key }] }).to_string(),
            ..none.clone()
        };
        let certificate = WorkloadAuthentication { certificate: "robot".into(), ..none };
        for (name, authentication) in [("agent", Some(jwt)), ("robot", Some(certificate)), ("job", None)] {
            self.apply(PutIdentity {
                name: name.parse().unwrap(),
                authentication,
                ..self.identity("orders")
            });
        }
    }

    fn identity(&self, name: &str) -> PutIdentity {
        self.state().identities().get(&name.parse().unwrap()).unwrap().clone()
    }

    fn state(&self) -> Arc<State> {
        self.node.context.consensus.local()
    }

    fn apply(&self, command: impl Into<Command>) {
        self.node.cluster.apply("test", command.into()).unwrap();
    }

    fn policy(&self, text: &str) {
        self.apply(PutPolicy { name: "guard".parse().unwrap(), text: text.into() });
    }

    /// Issues a token. A workload's token is named after its identity.
    fn issue(&self, name: &str, role: Role) -> String {
        let bearer = BearerToken::generate(name.parse().unwrap());
        let identity = (role == Role::Workload).then(|| name.parse().unwrap());
        self.apply(IssueToken {
            role,
            identity,
            ..IssueToken::admin(bearer.name().clone(), name.into(), bearer.hash())
        });
        bearer.to_text().expose_secret().to_owned()
    }

    fn jwt(&self, run: &str) -> String {
        let claims =
            json!({ "iss": ISSUER, "aud": "revolve", "sub": "agent", "exp": JWT_EXPIRES, "run_id": run });
        jsonwebtoken::encode(&Header::new(Algorithm::EdDSA), &claims, &self.key).unwrap()
    }

    /// A certificate for `robot`, issued by this cluster's CA.
    fn certificate(&self) -> Vec<u8> {
        self.certificate_under(&self.node.context.keys.root_keys(&self.state())[0])
    }

    fn certificate_under(&self, root: &workers::RootKey) -> Vec<u8> {
        let now = Duration::from_millis(self.state().now().0);
        let lifetime = Duration::from_secs(3_600);
        let leaf = tls::CertificateSpec {
            name: "robot".into(),
            hosts: Vec::new(),
            server_auth: false,
            client_auth: true,
            lifetime,
        };
        let issued =
            crate::pki::authority(root).unwrap().issue(&leaf, &tls::CertificateClock::new(move || now));
        issued.unwrap().certificate.to_vec()
    }

    fn service(&self) -> GateHandler {
        GateHandler { context: Arc::clone(&self.node.context) }
    }

    fn request<M>(&self, gate: &str, message: M) -> Request<M> {
        let mut request = self.node.request(gate, message);
        request.extensions_mut().insert(ClientAddress(GATE_ADDRESS.into()));
        request
    }

    async fn admit_at(&self, gate: &str, request: v1::AdmitRequest) -> Result<v1::AdmitResponse, Refused> {
        into_result(self.service().admit(self.request(gate, request)).await)
    }

    async fn admit(&self, request: v1::AdmitRequest) -> Result<v1::AdmitResponse, Refused> {
        self.admit_at("gate-1", request).await
    }

    async fn session(&self, request: v1::AdmitRequest) -> v1::GateSession {
        self.admit(request).await.unwrap().session.unwrap()
    }

    async fn review_at(&self, gate: &str, request: v1::ReviewRequest) -> Result<v1::ReviewResponse, Refused> {
        into_result(self.service().review(self.request(gate, request)).await)
    }

    /// The reason why `gate-1` must close the session, if any.
    async fn close_reason(&self, session: &v1::GateSession) -> Option<String> {
        let (sessions, credentials) = (vec![session.clone()], vec!["orders-db".into()]);
        let request = v1::ReviewRequest { sessions, credentials, ..Default::default() };
        self.review_at("gate-1", request).await.unwrap().ended.remove(&session.id)
    }

    async fn end_task(&self, task: &str) -> Result<v1::EndLeasesResponse, Refused> {
        let request = v1::EndLeasesRequest { task: task.into(), reason: "done".into(), ..Default::default() };
        into_result(self.node.admin().end_leases(self.node.request("operator", request)).await)
    }
}

fn template(identities: &[&str]) -> PutLeaseTemplate {
    let wire = v1::LeaseTemplate {
        name: "read".into(),
        target: "db".into(),
        role: "readers".into(),
        max_ttl_ms: 600_000,
        identities: identities.iter().map(ToString::to_string).collect(),
        gates: vec!["gate-1".into()],
        ..Default::default()
    };
    FromRequest::from_request(wire).unwrap()
}

fn with_lease(token: &str) -> v1::AdmitRequest {
    v1::AdmitRequest {
        token: token.into(),
        task: "nightly".into(),
        target: "db".into(),
        role: "readers".into(),
        address: "10.1.2.3".into(),
        listener: "orders".into(),
        ..Default::default()
    }
}

fn without_lease(token: &str) -> v1::AdmitRequest {
    let identities = ["agent", "robot", "job"].map(String::from).into();
    v1::AdmitRequest { identities, target: String::new(), role: String::new(), ..with_lease(token) }
}

fn into_result<T>(result: Result<Response<T>, Status>) -> Result<T, Refused> {
    let refused =
        |status: Status| (status.get_details_error_info().unwrap().reason, status.message().to_owned());
    result.map(Response::into_inner).map_err(refused)
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Refused>, code: &str, fragment: &str) {
    let (found, message) = result.unwrap_err();
    assert!(found == code && message.contains(fragment), "{found}: {message}");
}

/// Simulates a worker whose target creates every login immediately.
async fn simulate_worker(context: Arc<ServiceContext>) {
    let mut changes = context.consensus.watch();
    loop {
        let state = context.consensus.local();
        let leases: Vec<_> = state.grants().values().map(|grant| (grant.id, grant.stage)).collect();
        for (id, stage) in leases {
            let (step, outcome) = if stage == GrantStage::Prepare {
                let sealed = context.keys.seal(&state, &"lent".into(), &associated::grant(id)).unwrap();
                (Step::Prepare, StepOutcome::Prepared { principal: "user".into(), sealed })
            } else if stage == GrantStage::Install {
                (Step::Install, StepOutcome::Done { note: String::new() })
            } else {
                continue;
            };
            let job = Job::Grant(id);
            let begin = BeginAttempt { job, step, node: NodeId(1), measured: None };
            let begun = context.consensus.propose("node-1".into(), begin.into()).await.unwrap();
            let Ok(CommandEffect::Begun { fence }) = begun else { panic!("{begun:?}") };
            let finish = FinishAttempt { job, fence, outcome, begin_next_on: None };
            context.consensus.propose("node-1".into(), finish.into()).await.unwrap().unwrap();
        }
        changes.changed().await.unwrap();
    }
}
