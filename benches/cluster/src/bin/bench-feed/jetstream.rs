//! Three nodes of NATS with JetStream, and as much of a client as the measurement needs: the protocol is lines of text.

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

use super::{AT_ONCE, Feed, WITHIN, heard};

const NODES: usize = 3;
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

pub struct JetStream {
    _nodes: Vec<Child>,
    _folder: TempDir,
    publisher: Connection,
    consumers: usize,
    acknowledged: UnboundedReceiver<()>,
}

impl JetStream {
    pub async fn start(consumers: usize, together: bool) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (clients, routes) = ([(); NODES].map(|()| port::free()), [(); NODES].map(|()| port::free()));
        let known: Vec<String> = routes.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect();
        let nodes = (0..NODES).map(|at| {
            let store = folder.path().join(format!("store-{at}"));
            let configuration = format!(
                "server_name: n{at}\nlisten: 127.0.0.1:{}\njetstream {{ store_dir: {store:?} }}\n\
                 cluster {{ name: c, listen: 127.0.0.1:{}, routes: [{}] }}\n",
                clients[at],
                routes[at],
                known.join(", ")
            );
            let file = folder.path().join(format!("n{at}.conf"));
            fs::write(&file, configuration).unwrap();
            let mut command = Command::new("nats-server");
            command.arg("-c").arg(file);
            Child::spawn(&format!("nats-{at}"), folder.path(), command)
        });
        let nodes = nodes.collect();
        let address = clients[0];
        eventually("a port that answers", WITHIN, async || {
            TcpStream::connect(("127.0.0.1", address)).await.map(drop).map_err(|error| error.to_string())
        })
        .await;
        let publisher = Connection::open(address, None).await;
        let stream = json!({ "name": "R", "subjects": ["r"], "num_replicas": NODES, "storage": "file" });
        eventually("a stream on three nodes", WITHIN, async || {
            let answer = publisher.ask("$JS.API.STREAM.CREATE.R", &stream).await;
            if answer["error"].is_null() { Ok(()) } else { Err(answer.to_string()) }
        })
        .await;
        let (sender, acknowledged) = mpsc::unbounded_channel();
        // Each is a group of its own among the nodes, which takes a tenth of a second to form.
        let receivers = stream::iter(0..consumers).map(async |at| {
            let subject = format!("d.{at}");
            let receives = Receives { subject: subject.clone(), together, told: sender.clone() };
            let receiver = Connection::open(clients[at % NODES], Some(receives)).await;
            let durable = format!("c{at}");
            let policy = if together { "all" } else { "explicit" };
            let config = json!({ "durable_name": durable, "deliver_subject": subject, "ack_policy": policy });
            let request = json!({ "stream_name": "R", "config": config });
            let path = format!("$JS.API.CONSUMER.DURABLE.CREATE.R.{durable}");
            let answer = receiver.ask(&path, &request).await;
            assert!(answer["error"].is_null(), "{answer}");
        });
        receivers.buffer_unordered(AT_ONCE).collect::<()>().await;
        let mut this = Self { _nodes: nodes, _folder: folder, publisher, consumers, acknowledged };
        this.tell(1).await;
        this
    }
}

impl Feed for JetStream {
    async fn tell(&mut self, events: usize) -> Duration {
        let began = Instant::now();
        for _ in 0..events {
            let answer = self.publisher.ask("r", &json!({ "revoked": "orders" })).await;
            assert!(answer["error"].is_null(), "{answer}");
        }
        heard(&mut self.acknowledged, events * self.consumers).await;
        began.elapsed()
    }
}

type Waiting = Arc<Mutex<BTreeMap<String, oneshot::Sender<Vec<u8>>>>>;

/// Messages on `subject` are acknowledged; each is told of when the server has confirmed that.
struct Receives {
    subject: String,
    /// Only the last of the messages that have arrived together is acknowledged, which covers the others.
    together: bool,
    told: UnboundedSender<()>,
}

/// One client. What is asked has an inbox of its own.
struct Connection {
    out: UnboundedSender<Vec<u8>>,
    waiting: Waiting,
    inbox: String,
}

impl Connection {
    async fn open(port: u16, receives: Option<Receives>) -> Self {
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
        if let Some(Receives { subject, .. }) = &receives {
            hello.push_str(&format!("SUB {subject} 2\r\n"));
        }
        out.send(hello.into_bytes()).unwrap();
        let waiting = Waiting::default();
        tokio::spawn(read_all(read, out.clone(), Arc::clone(&waiting), inbox.clone(), receives));
        Self { out, waiting, inbox }
    }

    async fn ask(&self, subject: &str, body: &Value) -> Value {
        let answer = send(&self.out, &self.waiting, &self.inbox, subject, &body.to_string());
        match tokio::time::timeout(ANSWERED_WITHIN, answer).await {
            Ok(bytes) => serde_json::from_slice(&bytes.unwrap()).unwrap_or(Value::Null),
            // Nobody listens yet.
            Err(_) => json!({ "error": "no answer" }),
        }
    }
}

fn send(
    out: &UnboundedSender<Vec<u8>>,
    waiting: &Waiting,
    inbox: &str,
    subject: &str,
    body: &str,
) -> oneshot::Receiver<Vec<u8>> {
    let (sender, answer) = oneshot::channel();
    let reply = format!("{inbox}.{:x}", rand::random::<u64>());
    waiting.lock().unwrap().insert(reply.clone(), sender);
    out.send(format!("PUB {subject} {reply} {}\r\n{body}\r\n", body.len()).into_bytes()).unwrap();
    answer
}

async fn read_all(
    read: tokio::net::tcp::OwnedReadHalf,
    out: UnboundedSender<Vec<u8>>,
    waiting: Waiting,
    inbox: String,
    receives: Option<Receives>,
) {
    let mut lines = BufReader::new(read);
    let mut line = String::new();
    // Where the last message is acknowledged, and how many are not yet.
    let (mut last, mut unacknowledged) = (String::new(), 0_usize);
    while lines.read_line(&mut line).await.unwrap_or_default() > 0 {
        let words: Vec<&str> = line.split_whitespace().collect();
        match &words[..] {
            ["PING"] => out.send(b"PONG\r\n".to_vec()).unwrap(),
            // Subject, subscription, reply if one is wanted, length of the headers if there are any, length of it all.
            [kind @ ("MSG" | "HMSG"), subject, subscription, rest @ .., size] => {
                let mut body = vec![0; size.parse::<usize>().unwrap() + 2];
                lines.read_exact(&mut body).await.unwrap();
                body.truncate(body.len() - 2);
                let reply = rest.first().filter(|_| rest.len() > usize::from(*kind == "HMSG"));
                if *subscription == "1" {
                    if let Some(sender) = waiting.lock().unwrap().remove(*subject) {
                        drop(sender.send(body));
                    }
                } else if let Some(reply) = reply {
                    last = (*reply).to_owned();
                    unacknowledged += 1;
                }
            }
            ["-ERR", ..] => panic!("NATS refuses: {line}"),
            _ => {}
        }
        line.clear();
        if let Some(Receives { together, told, .. }) = &receives
            && unacknowledged > 0
            && (!together || lines.buffer().is_empty())
        {
            let (confirmed, told) = (send(&out, &waiting, &inbox, &last, "+ACK"), told.clone());
            let covered = std::mem::take(&mut unacknowledged);
            tokio::spawn(async move {
                confirmed.await.unwrap();
                for _ in 0..covered {
                    told.send(()).unwrap();
                }
            });
        }
    }
}
