//! A node and its workers in one process, with the demo service as their target.

use std::sync::{Arc, Mutex};

use futures::stream;
use model::{
    process::attempt::FailureClass,
    resource::{
        permissions::LeasePermissions,
        target::{SecretPolicy, Target},
    },
    time::Time,
};
use provider_sdk::{Effect, InstallRequest, Login, Probe, Provider, RetireRequest, TemporaryUser};
use secrecy::SecretString;
use tokio::{net::TcpListener, sync::mpsc, time::Instant};

use super::{operations::Operation, wire::Argument as _, *};
use crate::{RealTools, StepTools, deadline};

struct Fixture {
    registry: Arc<WorkerRegistry>,
    service: provider_demo::DemoService,
}

/// The worker's end of a connection.
struct WorkerConnection {
    calls: mpsc::Receiver<ToWorker>,
    responses: mpsc::Sender<ToNode>,
}

fn login(user: &str, password: &str) -> Login {
    Login::new(user, SecretString::from(password))
}

fn messages<T>(mut receiver: mpsc::Receiver<T>) -> impl futures::Stream<Item = T> {
    stream::poll_fn(move |context| receiver.poll_recv(context))
}

impl Fixture {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let service = provider_demo::DemoService::start(listener, &login("admin", "of-the-admin")).unwrap();
        Self { registry: Arc::default(), service }
    }

    fn provider_through(&self, relay: Arc<dyn Relay>, network: Option<&str>) -> Box<dyn Provider> {
        let params = [("host", "127.0.0.1".to_owned()), ("port", self.service.address().port().to_string())];
        let target = Target {
            name: "demo".parse().unwrap(),
            provider: "demo".into(),
            params: params.map(|(name, value)| (name.to_owned(), value)).into(),
            admin: Some(vec![1; 8].try_into().unwrap()),
            secrets: SecretPolicy::default(),
            break_glass_roles: Vec::new(),
            network: network.map(|name| name.parse().unwrap()),
            profile: None,
            without_approver: None,
            requires_review: None,
        };
        let tools = RemoteTools { local: Arc::new(RealTools::default()), relay };
        tools.provider(&target, Some(&login("admin", "of-the-admin").material)).unwrap()
    }

    fn provider(&self, network: Option<&str>) -> Box<dyn Provider> {
        self.provider_through(Arc::clone(&self.registry) as Arc<dyn Relay>, network)
    }

    /// A worker that has sent its first heartbeat, and does nothing by itself.
    async fn connect(&self, network: &str, name: &str) -> WorkerConnection {
        let ((to_worker, calls), (responses, to_node)) =
            (mpsc::channel(QUEUE_CAPACITY), mpsc::channel(QUEUE_CAPACITY));
        let (registry, network, name) = (
            Arc::clone(&self.registry),
            network.parse().unwrap(),
            name.parse::<model::name::TokenName>().unwrap(),
        );
        let worker = name.clone();
        tokio::spawn(
            async move { registry.serve_worker(network, worker, messages(to_node), to_worker).await },
        );
        responses.send(ToNode::Heartbeat { clock_ms: 0 }).await.unwrap();
        while !self.registry.workers().values().any(|workers| workers.contains(&name)) {
            tokio::task::yield_now().await;
        }
        WorkerConnection { calls, responses }
    }

    async fn start_worker(&self, network: &str, name: &str) {
        let WorkerConnection { calls, responses } = self.connect(network, name).await;
        tokio::spawn(serve_node(Arc::new(RealTools::default()), messages(calls), responses));
    }

    async fn can_log_in(&self, login: &Login) -> bool {
        self.provider(None).probe(login).await == Probe::Live
    }
}

#[tokio::test]
async fn only_a_worker_of_its_own_network_reaches_a_target() {
    let (fixture, app) = (Fixture::new().await, login("app", "first"));
    let remote = fixture.provider(Some("dmz"));
    let mut other_network = fixture.connect("office", "stranger").await;
    let fault = remote.install(&InstallRequest::initial(&app)).await.unwrap_err();
    assert_eq!((fault.class, fault.effect), (FailureClass::Unreachable, Effect::None));
    assert!(fault.message.contains("no worker of network `dmz`"), "{fault}");
    assert!(!fixture.can_log_in(&app).await, "the node must not call the target directly");
    let consumer_probe = remote.probe_for_consumers(&app).await;
    assert_eq!(
        consumer_probe,
        Some((String::new(), Probe::Unknown(fault))),
        "a failed call differs from a target without a consumer address"
    );

    fixture.start_worker("dmz", "one").await;
    remote.install(&InstallRequest::initial(&app)).await.unwrap();
    assert_eq!(remote.verify(&app).await, fixture.provider(None).verify(&app).await);
    assert_eq!(remote.probe_for_consumers(&app).await, None);
    assert_eq!(
        remote.issuer().list_keys("app").await,
        fixture.provider(None).issuer().list_keys("app").await,
        "a fault is passed on unchanged"
    );
    remote.retire(&RetireRequest { login: &app, survivor: None }).await.unwrap();
    assert!(matches!(remote.probe(&app).await, Probe::Refused(_)));
    assert!(other_network.calls.try_recv().is_err());
}

#[tokio::test]
async fn a_call_contains_only_its_own_secrets_and_no_sealed_ones() {
    #[derive(Default)]
    struct Recorder(Mutex<Vec<u8>>);

    #[async_trait]
    impl Relay for Recorder {
        async fn call(&self, _: &NetworkName, call: Payload, _: bool) -> Result<Payload, Fault> {
            assert!(!format!("{call:?}").contains("first"));
            *self.0.lock().unwrap() = call.into();
            Ok(br#"{"Ok": {"Live": "hunter22"}}"#.to_vec().into())
        }
    }

    let recorder = Arc::new(Recorder::default());
    let remote = Fixture::new().await.provider_through(Arc::clone(&recorder) as Arc<dyn Relay>, Some("dmz"));
    let Probe::Unknown(fault) = remote.probe(&login("app", "first")).await else {
        panic!("the malformed response was accepted")
    };
    assert!(!fault.message.contains("hunter22"), "{fault}");
    let mut sent: serde_json::Value = serde_json::from_slice(&recorder.0.lock().unwrap()).unwrap();
    assert!(sent["target"].take()["admin"].is_null());
    let operation = serde_json::json!({"Probe": {"principal": "app", "material": {"password": "first"}}});
    let access = serde_json::json!({"password": "of-the-admin"});
    let expected = serde_json::json!({"target": null, "access": access, "operation": operation, "knows_unseen_places": true});
    assert_eq!(sent, expected);
}

#[tokio::test]
async fn permissions_and_usage_pass_through_a_worker_unchanged() {
    struct ExpectPermissions(LeasePermissions);

    #[async_trait]
    impl Relay for ExpectPermissions {
        async fn call(&self, _: &NetworkName, call: Payload, changes: bool) -> Result<Payload, Fault> {
            let operation = call::ProviderCall::read(&call)?.operation;
            assert!(changes);
            assert!(
                matches!(operation, Operation::InstallTemporary(user) if user.view().permissions.as_ref() == Some(&self.0))
            );
            Ok(br#"{"Ok": "made"}"#.to_vec().into())
        }
    }

    let fixture = Fixture::new().await;
    fixture.start_worker("dmz", "one").await;
    let (local, remote) = (fixture.provider(None), fixture.provider(Some("dmz")));
    let permissions = LeasePermissions {
        read: ["shop.orders".to_owned()].into(),
        rows: [("shop.orders".to_owned(), [("region".to_owned(), "eu".to_owned())].into())].into(),
        ..LeasePermissions::default()
    };
    assert_eq!(
        remote.temporary_users().check_permissions(&permissions).await.unwrap(),
        local.temporary_users().check_permissions(&permissions).await.unwrap()
    );
    assert_eq!(
        remote.inspector().granted_rights("app").await.unwrap(),
        local.inspector().granted_rights("app").await.unwrap()
    );
    assert_eq!(
        remote.inspector().access_stats("app").await.unwrap(),
        local.inspector().access_stats("app").await.unwrap()
    );
    let gate = model::features::usage::GateEvidence::default();
    assert_eq!(
        remote.inspector().access_stats_with_gate("app", &gate).await.unwrap(),
        local.inspector().access_stats("app").await.unwrap()
    );
    assert_eq!(remote.temporary_users().right_to_all_data("app").await, Ok(None));

    let read = fixture.provider_through(Arc::new(ExpectPermissions(permissions.clone())), Some("dmz"));
    let temporary = TemporaryUser {
        login: login("app", "first"),
        role: "shop".into(),
        permissions: Some(permissions),
        valid_until: Time::MAX,
    };
    assert_eq!(read.temporary_users().install_user(&temporary).await.unwrap(), "made");
}

#[tokio::test]
async fn a_read_only_call_is_retried_on_another_worker_immediately() {
    let (fixture, app) = (Fixture::new().await, login("app", "first"));
    fixture.service.add_password(&app);
    let mut dying = fixture.connect("dmz", "dying").await;
    fixture.start_worker("dmz", "other").await;
    let remote = fixture.provider(Some("dmz"));
    let (probe, ()) = tokio::join!(remote.probe(&app), async move {
        assert!(matches!(dying.calls.recv().await, Some(ToWorker::Call { .. })));
        drop(dying);
    });
    assert_eq!(probe, Probe::Live);
}

#[tokio::test]
async fn a_change_is_reported_lost_only_after_the_silent_worker_has_timed_out() {
    let (fixture, app) = (Fixture::new().await, login("app", "first"));
    // The worker gets the call only after the node has given up, as if the network had delayed it.
    let (delayed, incoming) = mpsc::channel(QUEUE_CAPACITY);
    let (outgoing, _unread) = mpsc::channel(QUEUE_CAPACITY);
    let worker = tokio::spawn(serve_node(Arc::new(RealTools::default()), messages(incoming), outgoing));
    tokio::task::yield_now().await;
    let started_at = Instant::now();
    let mut connection = fixture.connect("dmz", "frozen").await;

    let fault = fixture.provider(Some("dmz")).install(&InstallRequest::initial(&app)).await.unwrap_err();
    assert_eq!(fault.effect, Effect::Unknown);
    assert!(started_at.elapsed() > SILENCE_TIMEOUT && fixture.registry.workers().is_empty());
    drop(delayed.send(connection.calls.recv().await.unwrap()).await);
    worker.await.unwrap();
    assert!(!fixture.can_log_in(&app).await);
}

#[tokio::test]
async fn a_call_that_arrives_after_its_deadline_is_not_executed() {
    let (fixture, app) = (Fixture::new().await, login("app", "first"));
    let (delayed, incoming) = mpsc::channel(QUEUE_CAPACITY);
    let (outgoing, mut responses) = mpsc::channel(QUEUE_CAPACITY);
    tokio::spawn(serve_node(Arc::new(RealTools::default()), messages(incoming), outgoing));
    responses.recv().await.unwrap();
    let mut connection = fixture.connect("dmz", "slow").await;

    let (remote, request) = (fixture.provider(Some("dmz")), InstallRequest::initial(&app));
    deadline::timeout(Duration::from_millis(50), remote.install(&request)).await.unwrap_err();
    delayed.send(connection.calls.recv().await.unwrap()).await.unwrap();
    let response = loop {
        if let ToNode::Response { payload, .. } = responses.recv().await.unwrap() {
            break call::decode_response::<String>(&payload);
        }
    };
    assert!(response.unwrap_err().message.contains("not done in time"));
    assert!(!fixture.can_log_in(&app).await);
}
