//! A test gate without a cluster. Tests supply the cluster's responses.

use std::sync::Arc;

use api::v1::{self, EventKind};
use gate_policy::Refusal;
use gate_records::{KEEP, Recorder};
use tempfile::TempDir;

use crate::{
    Entrance, Link, Proof, Session, Shared,
    config::{Callers, Listener, LoginSource},
    review::Reviewer,
};

pub const CREDENTIAL: &str = "orders-db";
pub const IDENTITY: &str = "orders-service";

pub struct Scene {
    pub gate: Arc<Shared>,
    pub entrance: Entrance,
    _state: TempDir,
    /// A listening socket that never responds.
    _node: std::net::TcpListener,
}

pub fn listener() -> Listener {
    let callers = Callers::Password { username: "orders".into(), password: "old".into() };
    Listener::new("orders", LoginSource::Credential(CREDENTIAL.into()), callers)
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

impl Scene {
    /// Creates a gate that has not been reviewed yet.
    pub fn new(listener: Listener) -> Self {
        let (state, node) =
            (tempfile::tempdir().unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let url = format!("http://{}", node.local_addr().unwrap());
        let link = Link::new(move || Ok(client::Options::new([url.clone()]))).unwrap();
        let recorder = Recorder::open(state.path(), KEEP).unwrap();
        let gate = Shared::new(link, recorder, Some("here".into()), [CREDENTIAL].into_iter());
        Self { entrance: Entrance::new(&gate, listener, "").unwrap(), gate, _state: state, _node: node }
    }

    /// Creates a gate that has been reviewed and holds version 1.
    pub async fn ready(listener: Listener) -> Self {
        let scene = Self::new(listener);
        scene.hear(review()).await;
        scene.fetch(1).await;
        scene
    }

    pub async fn hear(&self, response: v1::ReviewResponse) {
        let mut reviewer = Reviewer::new(&self.gate);
        reviewer.take(&reviewer.question(0).0, response).await;
    }

    /// Completes the gate's pending fetch with this version.
    pub async fn fetch(&self, version: u32) {
        let credential = self.gate.credential(CREDENTIAL);
        credential.take(credential.unsettled().await, secret(version));
    }

    pub async fn admit(&self) -> Result<Session, Refusal> {
        self.entrance.admit(Proof::Password, "", [127, 0, 0, 1].into(), std::time::Duration::ZERO).await
    }
}
