//! A webhook receiver that records each request and sends a configurable response.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

/// Dropping it stops the server and closes its connections.
#[derive(Debug)]
pub struct Receiver {
    address: SocketAddr,
    shared: Arc<Shared>,
    acceptor: AbortHandle,
}

#[derive(Debug)]
struct Shared {
    requests: Mutex<Vec<Request>>,
    response: Mutex<String>,
}

/// A request that the webhook received.
#[derive(Clone, Debug)]
pub struct Request {
    /// The headers, keyed by lowercase name.
    pub headers: BTreeMap<String, String>,
    /// The text that was signed.
    pub body: String,
    /// The time at which the request was complete.
    pub at: Instant,
}

impl Request {
    /// The webhook id without the part that names the sender, such as `event-7`.
    #[must_use]
    pub fn id(&self) -> &str {
        self.headers["webhook-id"].split('_').next().unwrap_or_default()
    }

    /// The number of secrets that the request was signed with.
    #[must_use]
    pub fn signatures(&self) -> usize {
        self.headers["webhook-signature"].split(' ').count()
    }
}

impl Receiver {
    /// Starts a receiver that responds with status 200 and this body.
    ///
    /// # Panics
    ///
    /// If no port is free.
    pub async fn start(body: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("the listener has an address");
        let shared = Arc::new(Shared { requests: Mutex::default(), response: Mutex::default() });
        let serving = Arc::clone(&shared);
        let acceptor = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve(stream, Arc::clone(&serving)));
            }
        });
        let receiver = Self { address, shared, acceptor: acceptor.abort_handle() };
        receiver.respond_with(200, body);
        receiver
    }

    /// Sets the response to all further requests.
    pub fn respond_with(&self, status: u16, body: &str) {
        let response = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        *self.shared.response.lock().unwrap_or_else(PoisonError::into_inner) = response;
    }

    /// The URL of the webhook.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}/hook", self.address)
    }

    /// All requests so far, in order of arrival.
    #[must_use]
    pub fn requests(&self) -> Vec<Request> {
        self.shared.requests.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The number of requests received.
    #[must_use]
    pub fn count(&self) -> usize {
        self.shared.requests.lock().unwrap_or_else(PoisonError::into_inner).len()
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.acceptor.abort();
    }
}

async fn serve(mut stream: TcpStream, shared: Arc<Shared>) -> Option<()> {
    let mut bytes = Vec::new();
    loop {
        let (request, length) = loop {
            if let Some(found) = parse(&bytes) {
                break found;
            }
            stream.read_buf(&mut bytes).await.ok().filter(|read| *read > 0)?;
        };
        bytes.drain(..length);
        shared.requests.lock().unwrap_or_else(PoisonError::into_inner).push(request);
        let response = shared.response.lock().unwrap_or_else(PoisonError::into_inner).clone();
        stream.write_all(response.as_bytes()).await.ok()?;
    }
}

/// Whether `bytes` holds a request with its complete body.
#[must_use]
pub fn is_complete_request(bytes: &[u8]) -> bool {
    parse(bytes).is_some()
}

/// Returns the first request and its length, if it is complete.
fn parse(bytes: &[u8]) -> Option<(Request, usize)> {
    let head = memchr::memmem::find(bytes, b"\r\n\r\n")?;
    let text = std::str::from_utf8(&bytes[..head]).ok()?;
    let headers = text.lines().skip(1).filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<String, String> =
        headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
    let length = head + 4 + headers.get("content-length").and_then(|text| text.parse().ok()).unwrap_or(0);
    let body = String::from_utf8(bytes.get(head + 4..length)?.to_vec()).ok()?;
    Some((Request { headers, body, at: Instant::now() }, length))
}
