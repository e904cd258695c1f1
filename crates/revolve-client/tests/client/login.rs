//! Tests of `WorkloadLogin` against a fake node, whose tokens can expire much sooner than real ones.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use futures::{
    StreamExt as _,
    future::try_join_all,
    stream::{self, BoxStream},
};
use revolve_client::{
    Client, Error, Options, OptionsError, ReceiptStage, SubscribeOptions, Update, WorkloadLogin,
    proto::{
        AcknowledgeRequest, AcknowledgeResponse, Event, ExchangeTokenRequest, ExchangeTokenResponse,
        WatchRequest, WatchResponse,
        feed_service_server::{FeedService, FeedServiceServer},
        login_service_server::{LoginService, LoginServiceServer},
        watch_response::Message,
    },
};
use tokio::{net::TcpListener, time::sleep};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, transport::Server};

/// The fake node accepts any text as a proof.
const PROOF_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");

/// Issues the tokens 1, 2, 3 and so on.
#[derive(Default)]
struct FakeNode {
    ttl_ms: u64,
    issued: AtomicU64,
    revoked_up_to: AtomicU64,
}

#[tonic::async_trait]
impl LoginService for FakeNode {
    async fn exchange_token(
        &self,
        _: Request<ExchangeTokenRequest>,
    ) -> Result<Response<ExchangeTokenResponse>, Status> {
        let token = (self.issued.fetch_add(1, SeqCst) + 1).to_string();
        Ok(Response::new(ExchangeTokenResponse { token, ttl_ms: self.ttl_ms }))
    }
}

#[tonic::async_trait]
impl FeedService for FakeNode {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let events = stream::iter(request.get_ref().after_revision..).then(|previous_revision| async move {
            sleep(Duration::from_millis(5)).await;
            let event = Event { revision: previous_revision + 1, previous_revision, ..Event::default() };
            Ok(WatchResponse { message: Some(Message::Event(event)) })
        });
        Ok(Response::new(events.boxed()))
    }

    /// Responds with the number of the caller's token.
    async fn acknowledge(
        &self,
        request: Request<AcknowledgeRequest>,
    ) -> Result<Response<AcknowledgeResponse>, Status> {
        let header = request.metadata().get("authorization").unwrap().to_str().unwrap();
        let token: u64 = header.trim_start_matches("Bearer ").parse().unwrap();
        if token <= self.revoked_up_to.load(SeqCst) {
            return Err(Status::unauthenticated("revoked"));
        }
        Ok(Response::new(AcknowledgeResponse { enforced_up_to: token }))
    }
}

async fn start(ttl_ms: u64) -> (Arc<FakeNode>, Client) {
    let node = Arc::new(FakeNode { ttl_ms, ..FakeNode::default() });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client =
        Client::connect(Options::new([format!("http://{}", listener.local_addr().unwrap())])).unwrap();
    let server = Server::builder()
        .add_service(LoginServiceServer::from_arc(Arc::clone(&node)))
        .add_service(FeedServiceServer::from_arc(Arc::clone(&node)));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    (node, client.with_workload_login(WorkloadLogin::new(PROOF_FILE)))
}

async fn token_used(client: &Client) -> Result<u64, Error> {
    client.acknowledge(ReceiptStage::Received, [1..=1], "").await
}

#[tokio::test]
async fn calls_share_one_sign_in_and_replace_a_rejected_token_once() {
    let (node, client) = start(600_000).await;
    assert_eq!(try_join_all((0..20).map(|_| token_used(&client))).await.unwrap(), [1; 20]);
    assert!(!format!("{:?}", client.workload_login()).contains("Bearer"));
    let other = client.with_workload_login(client.workload_login().unwrap().clone().consumer("other"));
    assert_eq!(token_used(&other).await.unwrap(), 2);

    node.revoked_up_to.store(1, SeqCst);
    assert_eq!(token_used(&client).await.unwrap(), 3);
    node.revoked_up_to.store(u64::MAX, SeqCst);
    assert!(matches!(token_used(&client).await, Err(Error::Unauthenticated(_))));
    assert_eq!(node.issued.load(SeqCst), 4);
}

#[tokio::test]
async fn a_subscriber_moves_to_each_new_token_without_a_gap() {
    let (_, client) = start(400).await;
    let mut feed = client.subscribe(SubscribeOptions::default());
    for revision in 1..10_000 {
        assert!(matches!(feed.next().await.unwrap(), Update::Event(event) if event.revision == revision));
        if feed.progress().connections() >= 4 {
            return;
        }
    }
    panic!("the stream has kept an expired token");
}

#[tokio::test]
async fn a_proof_is_not_sent_in_plain_text() {
    // The proof file does not exist, so nothing could be sent even without the check.
    let client = Client::connect(Options::new(["http://node.invalid:7800"])).unwrap();
    let error = token_used(&client.with_workload_login(WorkloadLogin::new("missing"))).await.unwrap_err();
    assert!(matches!(error, Error::Options(OptionsError::Plaintext { .. })), "{error}");
}
