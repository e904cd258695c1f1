//! A test gate without a cluster. Tests supply the cluster's responses.

use std::sync::Arc;

use api::v1::{self, EventKind};
use gate_policy::Refusal;
use gate_records::{CallRecorder, DEFAULT_RECORD_RETENTION};
use tempfile::TempDir;

use crate::{
    CallerProof, CallerSession, ClusterLink, GateContext, ListenerHandle,
    config::{CallerAuth, ListenerConfig, LoginSource},
    review::ReviewLoop,
};

pub const CREDENTIAL: &str = "orders-db";
pub const IDENTITY: &str = "orders-service";

pub struct TestGate {
    pub gate: Arc<GateContext>,
    pub listener: ListenerHandle,
    _state: TempDir,
    /// A listening socket that never responds.
    _node: std::net::TcpListener,
}

pub fn listener() -> ListenerConfig {
    let callers = CallerAuth::Password { username: "orders".into(), password: "old".into() };
    ListenerConfig::new("orders", LoginSource::Credential(CREDENTIAL.into()), callers)
}

pub fn review() -> v1::ReviewResponse {
    let credential = v1::GateCredential {
        name: CREDENTIAL.into(),
        identity: IDENTITY.into(),
        target: "pg".into(),
        ..Default::default()
    };
    v1::ReviewResponse {
        gate: "gate-1".into(),
        policy_version: "1".into(),
        identities: vec![v1::GateIdentity { name: IDENTITY.into(), ..Default::default() }],
        credentials: vec![credential],
        ..Default::default()
    }
}

pub fn event(revision: u64, kind: EventKind, version: u32) -> v1::Event {
    v1::Event { revision, kind: kind.into(), credential: CREDENTIAL.into(), version, ..Default::default() }
}

pub fn secret(version: u32) -> v1::GetSecretResponse {
    let (username, password) = (format!("app_{version}"), format!("p@ss \"{version}\""));
    v1::GetSecretResponse { version, username, password, ..Default::default() }
}

impl TestGate {
    /// Creates a gate that has not been reviewed yet.
    pub fn new(listener: ListenerConfig) -> Self {
        Self::with_credentials(listener, &[CREDENTIAL])
    }

    pub fn with_credentials(listener: ListenerConfig, credentials: &[&str]) -> Self {
        let (state, node) =
            (tempfile::tempdir().unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let url = format!("http://{}", node.local_addr().unwrap());
        let link = ClusterLink::new(move || Ok(revolve_client::Options::new([url.clone()])), None).unwrap();
        let recorder = CallRecorder::open(state.path(), DEFAULT_RECORD_RETENTION).unwrap();
        let gate = GateContext::new(link, recorder, Some("here".into()), credentials.iter().copied());
        Self { listener: ListenerHandle::new(&gate, listener, "").unwrap(), gate, _state: state, _node: node }
    }

    /// Creates a gate that has been reviewed and holds version 1.
    pub async fn ready(listener: ListenerConfig) -> Self {
        let fixture = Self::new(listener);
        fixture.apply_review(review()).await;
        fixture.complete_fetch(1).await;
        fixture
    }

    pub async fn apply_review(&self, response: v1::ReviewResponse) {
        let mut reviewer = ReviewLoop::new(&self.gate);
        reviewer.handle_response(&reviewer.build_request(0).0, response).await;
    }

    /// Completes the gate's pending fetch with this version.
    pub async fn complete_fetch(&self, version: u32) {
        let credential = self.gate.credential(CREDENTIAL);
        credential.accept_version(credential.wait_until_stale().await, secret(version));
    }

    pub async fn admit(&self) -> Result<CallerSession, Refusal> {
        self.listener.admit(CallerProof::Password, "", [127, 0, 0, 1].into(), std::time::Duration::ZERO).await
    }
}
