//! A local HTTP receiver for tests of push delivery.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use model::{State, resource::consumer::Consumer};
use provider_sdk::http::guard::AddressGuard;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

use crate::{service::limits::ServiceLimits, testing::TestNode};

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct ReceivedRequest {
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

pub struct TestReceiver {
    pub url: String,
    requests: watch::Receiver<Vec<ReceivedRequest>>,
    responses: Arc<Mutex<Vec<(u16, &'static str)>>>,
}

impl TestReceiver {
    pub async fn start(status: u16, body: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/hook", listener.local_addr().unwrap());
        let (recorder, requests) = watch::channel(Vec::new());
        let responses = Arc::new(Mutex::new(vec![(status, body)]));
        let script = Arc::clone(&responses);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let Some(request) = read_request(&mut stream).await else { continue };
                let (status, body) = {
                    let mut script = script.lock().unwrap();
                    if script.len() > 1 { script.remove(0) } else { script[0] }
                };
                recorder.send_modify(|received| received.push(request));
                let head =
                    format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}", body.len());
                // An aborted sender has already disconnected.
                let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await;
            }
        });
        Self { url, requests, responses }
    }

    /// Sends these responses in order, then repeats the last one.
    pub fn respond_with(&self, responses: &[(u16, &'static str)]) {
        *self.responses.lock().unwrap() = responses.to_vec();
    }

    /// Waits for at least `count` requests, and returns all received so far.
    pub async fn wait_for_requests(&self, count: usize) -> Vec<ReceivedRequest> {
        let mut requests = self.requests.clone();
        let arrived = timeout(TIMEOUT, requests.wait_for(|received| received.len() >= count)).await.is_ok();
        let received = self.requests.borrow().clone();
        assert!(arrived, "expected {count} requests, got {received:?}");
        received
    }
}

/// A node that may post to localhost.
pub fn posting_node() -> TestNode {
    let address_guard = AddressGuard::new(vec!["127.0.0.0/8".parse().unwrap()]);
    TestNode::start_with(ServiceLimits { allowed_addresses: address_guard, ..ServiceLimits::default() })
}

/// Waits until the state satisfies `condition`.
pub(crate) async fn wait_for_state(node: &TestNode, condition: impl Fn(&State) -> bool) -> Arc<State> {
    let mut changes = node.context.consensus.watch();
    let waiting = async {
        loop {
            changes.borrow_and_update();
            let state = node.context.consensus.local();
            if condition(&state) {
                return state;
            }
            changes.changed().await.unwrap();
        }
    };
    timeout(TIMEOUT, waiting).await.unwrap()
}

/// Waits until the only consumer satisfies `condition`.
pub async fn wait_for_consumer(node: &TestNode, condition: impl Fn(&Consumer) -> bool) -> Consumer {
    let state = wait_for_state(node, |state| state.consumers().values().any(&condition)).await;
    state.consumers().values().next().unwrap().clone()
}

async fn read_request(stream: &mut TcpStream) -> Option<ReceivedRequest> {
    let mut bytes = Vec::new();
    loop {
        stream.read_buf(&mut bytes).await.ok().filter(|read| *read > 0)?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let headers = head.lines().filter_map(|line| line.split_once(": "));
        let headers: BTreeMap<_, _> =
            headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        if headers["content-length"] == body.len().to_string() {
            return Some(ReceivedRequest { headers, body: body.to_owned() });
        }
    }
}
