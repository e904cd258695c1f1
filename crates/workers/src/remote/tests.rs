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

struct Scene {
    networks: Arc<WorkerRegistry>,
    service: provider_demo::DemoService,
}

/// The worker's end of a connection.
struct Wire {
    calls: mpsc::Receiver<ToWorker>,
    answers: mpsc::Sender<ToNode>,
}

fn login(user: &str, password: &str) -> Login {
    Login::new(user, SecretString::from(password))
}

fn messages<T>(mut receiver: mpsc::Receiver<T>) -> impl futures::Stream<Item = T> {
    stream::poll_fn(move |context| receiver.poll_recv(context))
}

impl Scene {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let service = provider_demo::DemoService::start(listener, &login("admin", "of-the-admin")).unwrap();
        Self { networks: Arc::default(), service }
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
        };
        let tools = RemoteTools { local: Arc::new(RealTools::default()), relay };
        tools.provider(&target, Some(&login("admin", "of-the-admin").material)).unwrap()
    }

    fn provider(&self, network: Option<&str>) -> Box<dyn Provider> {
        self.provider_through(Arc::clone(&self.networks) as Arc<dyn Relay>, network)
    }

    /// A worker that has sent its first heartbeat, and does nothing by itself.
    async fn connect(&self, network: &str, name: &str) -> Wire {
        let ((to_worker, calls), (answers, to_node)) =
            (mpsc::channel(QUEUE_CAPACITY), mpsc::channel(QUEUE_CAPACITY));
        let (networks, network, name) = (
            Arc::clone(&self.networks),
            network.parse().unwrap(),
            name.parse::<model::name::TokenName>().unwrap(),
        );
        let worker = name.clone();
        tokio::spawn(
            async move { networks.serve_worker(network, worker, messages(to_node), to_worker).await },
        );
        answers.send(ToNode::Heartbeat { clock_ms: 0 }).await.unwrap();
        while !self.networks.workers().values().any(|workers| workers.contains(&name)) {
            tokio::task::yield_now().await;
        }
        Wire { calls, answers }
    }

    async fn start_worker(&self, network: &str, name: &str) {
        let Wire { calls, answers } = self.connect(network, name).await;
        tokio::spawn(serve_node(Arc::new(RealTools::default()), messages(calls), answers));
    }

    async fn works(&self, login: &Login) -> bool {
        self.provider(None).probe(login).await == Probe::Live
    }
}

#[tokio::test]
async fn only_a_worker_of_its_own_network_reaches_a_target() {
    let (scene, app) = (Scene::new().await, login("app", "first"));
    let remote = scene.provider(Some("dmz"));
    let mut stranger = scene.connect("office", "stranger").await;
    let fault = remote.install(&InstallRequest::initial(&app)).await.unwrap_err();
    assert_eq!((fault.class, fault.effect), (FailureClass::Unreachable, Effect::None));
    assert!(fault.message.contains("no worker of network `dmz`"), "{fault}");
    assert!(!scene.works(&app).await, "the node could have reached it, and has not");
    let unasked = remote.probe_for_consumers(&app).await;
    assert_eq!(unasked, Some((String::new(), Probe::Unknown(fault))), "which is not the same as no address");

    scene.start_worker("dmz", "one").await;
    remote.install(&InstallRequest::initial(&app)).await.unwrap();
    assert_eq!(remote.verify(&app).await, scene.provider(None).verify(&app).await);
    assert_eq!(remote.probe_for_consumers(&app).await, None);
    assert_eq!(
        remote.issuer().list_keys("app").await,
        scene.provider(None).issuer().list_keys("app").await,
        "a fault stays as it is"
    );
    remote.retire(&RetireRequest { login: &app, survivor: None }).await.unwrap();
    assert!(matches!(remote.probe(&app).await, Probe::Refused(_)));
    assert!(stranger.calls.try_recv().is_err());
}

#[tokio::test]
async fn a_call_holds_its_own_secrets_and_nothing_sealed() {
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
    let remote = Scene::new().await.provider_through(Arc::clone(&recorder) as Arc<dyn Relay>, Some("dmz"));
    let Probe::Unknown(fault) = remote.probe(&login("app", "first")).await else {
        panic!("it was understood")
    };
    assert!(!fault.message.contains("hunter22"), "{fault}");
    let mut sent: serde_json::Value = serde_json::from_slice(&recorder.0.lock().unwrap()).unwrap();
    assert!(sent["target"].take()["admin"].is_null());
    let operation = serde_json::json!({"Probe": {"principal": "app", "material": {"password": "first"}}});
    let access = serde_json::json!({"password": "of-the-admin"});
    assert_eq!(sent, serde_json::json!({"target": null, "access": access, "operation": operation}));
}

#[tokio::test]
async fn permissions_and_their_use_go_through_a_worker_as_they_are() {
    struct Reader(LeasePermissions);

    #[async_trait]
    impl Relay for Reader {
        async fn call(&self, _: &NetworkName, call: Payload, changes: bool) -> Result<Payload, Fault> {
            let operation = call::ProviderCall::read(&call)?.operation;
            assert!(changes);
            assert!(
                matches!(operation, Operation::InstallTemporary(user) if user.view().may.as_ref() == Some(&self.0))
            );
            Ok(br#"{"Ok": "made"}"#.to_vec().into())
        }
    }

    let scene = Scene::new().await;
    scene.start_worker("dmz", "one").await;
    let (local, remote) = (scene.provider(None), scene.provider(Some("dmz")));
    let may = LeasePermissions {
        read: ["shop.orders".to_owned()].into(),
        rows: [("shop.orders".to_owned(), [("region".to_owned(), "eu".to_owned())].into())].into(),
        ..LeasePermissions::default()
    };
    assert_eq!(
        remote.temporary_users().check_permissions(&may).await.unwrap(),
        local.temporary_users().check_permissions(&may).await.unwrap()
    );
    assert_eq!(
        remote.inspector().granted_rights("app").await.unwrap(),
        local.inspector().granted_rights("app").await.unwrap()
    );
    assert_eq!(
        remote.inspector().access_stats("app").await.unwrap(),
        local.inspector().access_stats("app").await.unwrap()
    );
    let gate = model::usage::GateEvidence::default();
    assert_eq!(
        remote.inspector().access_stats_with_gate("app", &gate).await.unwrap(),
        local.inspector().access_stats("app").await.unwrap()
    );
    assert_eq!(remote.temporary_users().right_to_all_data("app").await, Ok(None));

    let read = scene.provider_through(Arc::new(Reader(may.clone())), Some("dmz"));
    let temporary = TemporaryUser {
        login: login("app", "first"),
        role: "shop".into(),
        may: Some(may),
        valid_until: Time::MAX,
    };
    assert_eq!(read.temporary_users().install_user(&temporary).await.unwrap(), "made");
}

#[tokio::test]
async fn another_worker_answers_at_once_what_changes_nothing() {
    let (scene, app) = (Scene::new().await, login("app", "first"));
    scene.service.add_password(&app);
    let mut dying = scene.connect("dmz", "dying").await;
    scene.start_worker("dmz", "other").await;
    let remote = scene.provider(Some("dmz"));
    let (probe, ()) = tokio::join!(remote.probe(&app), async move {
        assert!(matches!(dying.calls.recv().await, Some(ToWorker::Call { .. })));
        drop(dying);
    });
    assert_eq!(probe, Probe::Live);
}

#[tokio::test]
async fn a_change_is_lost_only_when_its_silent_worker_cannot_make_it_any_more() {
    let (scene, app) = (Scene::new().await, login("app", "first"));
    // The worker gets the call only after the node has given up, as if the line had held it.
    let (late, incoming) = mpsc::channel(QUEUE_CAPACITY);
    let (outgoing, _unheard) = mpsc::channel(QUEUE_CAPACITY);
    let worker = tokio::spawn(serve_node(Arc::new(RealTools::default()), messages(incoming), outgoing));
    tokio::task::yield_now().await;
    let begun = Instant::now();
    let mut wire = scene.connect("dmz", "frozen").await;

    let fault = scene.provider(Some("dmz")).install(&InstallRequest::initial(&app)).await.unwrap_err();
    assert_eq!(fault.effect, Effect::Unknown);
    assert!(begun.elapsed() > SILENCE_TIMEOUT && scene.networks.workers().is_empty());
    drop(late.send(wire.calls.recv().await.unwrap()).await);
    worker.await.unwrap();
    assert!(!scene.works(&app).await);
}

#[tokio::test]
async fn a_call_that_arrives_after_the_deadline_of_its_step_is_not_made() {
    let (scene, app) = (Scene::new().await, login("app", "first"));
    let (late, incoming) = mpsc::channel(QUEUE_CAPACITY);
    let (outgoing, mut answers) = mpsc::channel(QUEUE_CAPACITY);
    tokio::spawn(serve_node(Arc::new(RealTools::default()), messages(incoming), outgoing));
    answers.recv().await.unwrap();
    let mut wire = scene.connect("dmz", "slow").await;

    let (remote, request) = (scene.provider(Some("dmz")), InstallRequest::initial(&app));
    deadline::timeout(Duration::from_millis(50), remote.install(&request)).await.unwrap_err();
    late.send(wire.calls.recv().await.unwrap()).await.unwrap();
    let answer = loop {
        if let ToNode::Response { payload, .. } = answers.recv().await.unwrap() {
            break call::decode_response::<String>(&payload);
        }
    };
    assert!(answer.unwrap_err().message.contains("not done in time"));
    assert!(!scene.works(&app).await);
}
