//! A three-node NATS JetStream cluster, and a minimal client for its line-based text protocol.

use std::{
    collections::BTreeMap,
    fs,
    process::Command,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures::{StreamExt as _, stream};
use harness::{Child, eventually, port};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    sync::{
        mpsc::{self, UnboundedReceiver, UnboundedSender},
        oneshot,
    },
};

use super::{Feed, SETUP_CONCURRENCY, TIMEOUT, wait_for_acknowledgements};

const NODES: usize = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub struct JetStream {
    _nodes: Vec<Child>,
    _directory: TempDir,
    publisher: Connection,
    consumers: usize,
    acknowledged: UnboundedReceiver<()>,
}

impl JetStream {
    pub async fn start(consumers: usize, together: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (clients, routes) = ([(); NODES].map(|()| port::free()), [(); NODES].map(|()| port::free()));
        let route_urls: Vec<String> = routes.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect();
        let nodes = (0..NODES).map(|index| {
            let store = directory.path().join(format!("store-{index}"));
            let configuration = format!(
                "server_name: n{index}\nlisten: 127.0.0.1:{}\njetstream {{ store_dir: {store:?} }}\n\
                 cluster {{ name: c, listen: 127.0.0.1:{}, routes: [{}] }}\n",
                clients[index],
                routes[index],
                route_urls.join(", ")
            );
            let file = directory.path().join(format!("n{index}.conf"));
            fs::write(&file, configuration).unwrap();
            let mut command = Command::new("nats-server");
            command.arg("-c").arg(file);
            Child::spawn(&format!("nats-{index}"), directory.path(), command)
        });
        let nodes = nodes.collect();
        let address = clients[0];
        eventually("NATS to accept connections", TIMEOUT, async || {
            TcpStream::connect(("127.0.0.1", address)).await.map(drop).map_err(|error| error.to_string())
        })
        .await;
        let publisher = Connection::open(address, None).await;
        let stream = json!({ "name": "R", "subjects": ["r"], "num_replicas": NODES, "storage": "file" });
        eventually("a stream on three nodes", TIMEOUT, async || {
            let response = publisher.request("$JS.API.STREAM.CREATE.R", &stream).await;
            if response["error"].is_null() { Ok(()) } else { Err(response.to_string()) }
        })
        .await;
        let (sender, acknowledged) = mpsc::unbounded_channel();
        // Each consumer is a separate Raft group, which takes a tenth of a second to form.
        let receivers = stream::iter(0..consumers).map(async |index| {
            let subject = format!("d.{index}");
            let delivery = Subscription { subject: subject.clone(), together, on_confirmed: sender.clone() };
            let receiver = Connection::open(clients[index % NODES], Some(delivery)).await;
            let durable = format!("c{index}");
            let policy = if together { "all" } else { "explicit" };
            let config = json!({ "durable_name": durable, "deliver_subject": subject, "ack_policy": policy });
            let request = json!({ "stream_name": "R", "config": config });
            let path = format!("$JS.API.CONSUMER.DURABLE.CREATE.R.{durable}");
            let response = receiver.request(&path, &request).await;
            assert!(response["error"].is_null(), "{response}");
        });
        receivers.buffer_unordered(SETUP_CONCURRENCY).collect::<()>().await;
        let mut this = Self { _nodes: nodes, _directory: directory, publisher, consumers, acknowledged };
        this.tell(1).await;
        this
    }
}

impl Feed for JetStream {
    async fn tell(&mut self, events: usize) -> Duration {
        let started = Instant::now();
        for _ in 0..events {
            let response = self.publisher.request("r", &json!({ "revoked": "orders" })).await;
            assert!(response["error"].is_null(), "{response}");
        }
        wait_for_acknowledgements(&mut self.acknowledged, events * self.consumers).await;
        started.elapsed()
    }
}

type PendingReplies = Arc<Mutex<BTreeMap<String, oneshot::Sender<Vec<u8>>>>>;

/// Acknowledges the messages on `subject`, and reports each one once the server has confirmed the acknowledgement.
struct Subscription {
    subject: String,
    /// Acknowledge only the last of the messages that arrive together, which covers the others.
    together: bool,
    on_confirmed: UnboundedSender<()>,
}

/// A client connection. Each request has its own reply inbox.
struct Connection {
    out: UnboundedSender<Vec<u8>>,
    pending: PendingReplies,
    inbox: String,
}

impl Connection {
    async fn open(port: u16, delivery: Option<Subscription>) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (read, mut write) = stream.into_split();
        let (out, mut queue) = mpsc::unbounded_channel::<Vec<u8>>();
        tokio::spawn(async move {
            while let Some(bytes) = queue.recv().await {
                if write.write_all(&bytes).await.is_err() {
                    return;
                }
            }
        });
        let inbox = format!("_INBOX.{:x}", rand::random::<u64>());
        let mut hello = "CONNECT {\"verbose\":false,\"pedantic\":false}\r\n".to_owned();
        hello.push_str(&format!("SUB {inbox}.* 1\r\n"));
        if let Some(Subscription { subject, .. }) = &delivery {
            hello.push_str(&format!("SUB {subject} 2\r\n"));
        }
        out.send(hello.into_bytes()).unwrap();
        let pending = PendingReplies::default();
        tokio::spawn(read_all(read, out.clone(), Arc::clone(&pending), inbox.clone(), delivery));
        Self { out, pending, inbox }
    }

    async fn request(&self, subject: &str, body: &Value) -> Value {
        let response = send(&self.out, &self.pending, &self.inbox, subject, &body.to_string());
        match tokio::time::timeout(REQUEST_TIMEOUT, response).await {
            Ok(bytes) => serde_json::from_slice(&bytes.unwrap()).unwrap_or(Value::Null),
            // There is no responder yet.
            Err(_) => json!({ "error": "no answer" }),
        }
    }
}

fn send(
    out: &UnboundedSender<Vec<u8>>,
    pending: &PendingReplies,
    inbox: &str,
    subject: &str,
    body: &str,
) -> oneshot::Receiver<Vec<u8>> {
    let (sender, response) = oneshot::channel();
    let reply = format!("{inbox}.{:x}", rand::random::<u64>());
    pending.lock().unwrap().insert(reply.clone(), sender);
    out.send(format!("PUB {subject} {reply} {}\r\n{body}\r\n", body.len()).into_bytes()).unwrap();
    response
}

async fn read_all(
    read: tokio::net::tcp::OwnedReadHalf,
    out: UnboundedSender<Vec<u8>>,
    pending: PendingReplies,
    inbox: String,
    delivery: Option<Subscription>,
) {
    let mut lines = BufReader::new(read);
    let mut line = String::new();
    // The reply subject of the last message, and the number of unacknowledged messages.
    let (mut last, mut unacknowledged) = (String::new(), 0_usize);
    while lines.read_line(&mut line).await.unwrap_or_default() > 0 {
        let words: Vec<&str> = line.split_whitespace().collect();
        match &words[..] {
            ["PING"] => out.send(b"PONG\r\n".to_vec()).unwrap(),
            // The fields are the subject, subscription, optional reply subject, optional header length, and total length.
            [kind @ ("MSG" | "HMSG"), subject, subscription, rest @ .., size] => {
                let mut body = vec![0; size.parse::<usize>().unwrap() + 2];
                lines.read_exact(&mut body).await.unwrap();
                body.truncate(body.len() - 2);
                let header_length_fields = usize::from(*kind == "HMSG");
                let has_reply_subject = rest.len() > header_length_fields;
                if *subscription == "1" {
                    if let Some(sender) = pending.lock().unwrap().remove(*subject) {
                        drop(sender.send(body));
                    }
                } else if has_reply_subject {
                    rest[0].clone_into(&mut last);
                    unacknowledged += 1;
                }
            }
            ["-ERR", ..] => panic!("NATS returned an error: {line}"),
            _ => {}
        }
        line.clear();
        if let Some(Subscription { together, on_confirmed, .. }) = &delivery
            && unacknowledged > 0
            && (!together || lines.buffer().is_empty())
        {
            let (confirmed, on_confirmed) =
                (send(&out, &pending, &inbox, &last, "+ACK"), on_confirmed.clone());
            let covered = std::mem::take(&mut unacknowledged);
            tokio::spawn(async move {
                confirmed.await.unwrap();
                for _ in 0..covered {
                    on_confirmed.send(()).unwrap();
                }
            });
        }
    }
}
