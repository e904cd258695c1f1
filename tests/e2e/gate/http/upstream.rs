//! An HTTP service that tries the login of each request at PostgreSQL, and is careless with it.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use harness::{eventually, postgres::connect};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::Notify,
    task::JoinSet,
};

use harness::stage::WITHIN;

pub struct Upstream {
    pub port: u16,
    shared: Arc<Shared>,
    _serving: JoinSet<()>,
}

struct Shared {
    own: SocketAddr,
    postgres: SocketAddr,
    seen: Mutex<Vec<Seen>>,
    release: Notify,
    streams_closed: AtomicUsize,
}

#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Method and target.
    pub line: String,
    pub headers: BTreeMap<String, String>,
    pub password: String,
    pub body: Vec<u8>,
}

impl Upstream {
    pub async fn start(postgres_port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let own = listener.local_addr().unwrap();
        let postgres = harness::port::loopback(postgres_port);
        let (seen, release, streams_closed) = Default::default();
        let shared = Arc::new(Shared { own, postgres, seen, release, streams_closed });
        let (mut serving, served) = (JoinSet::new(), Arc::clone(&shared));
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(answer(BufReader::new(stream), Arc::clone(&served)));
            }
        });
        Self { port: own.port(), shared, _serving: serving }
    }

    pub fn seen(&self) -> Vec<Seen> {
        self.shared.seen.lock().unwrap().clone()
    }

    pub fn last(&self) -> Seen {
        self.seen().pop().unwrap()
    }

    /// Lets the first request for `/stale` have its 401.
    pub fn release(&self) {
        self.shared.release.notify_one();
    }

    pub async fn streams_closed(&self, count: usize) {
        let closed = async || self.shared.streams_closed.load(Ordering::SeqCst) == count;
        eventually("the gate to close the upstream's stream", WITHIN, closed).await;
    }
}

async fn answer(mut stream: BufReader<TcpStream>, shared: Arc<Shared>) -> io::Result<()> {
    let mut seen = read(&mut stream).await?;
    let basic = seen.headers["authorization"].strip_prefix("Basic ").unwrap().to_owned();
    let login = String::from_utf8(BASE64_STANDARD.decode(&basic).unwrap()).unwrap();
    let (user, password) = login.split_once(':').unwrap();
    password.clone_into(&mut seen.password);
    let is_first = shared.seen.lock().unwrap().iter().all(|earlier| earlier.line != seen.line);
    shared.seen.lock().unwrap().push(seen.clone());
    let whole = |status: &str, headers: &str, body: &str| {
        format!(
            "HTTP/1.1 {status}\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    let chunked = |headers: &str, chunks: &[&str]| {
        let chunks: Vec<_> = chunks.iter().map(|chunk| format!("{:x}\r\n{chunk}\r\n", chunk.len())).collect();
        let head = "HTTP/1.1 200 OK\r\nconnection: close\r\ntransfer-encoding: chunked";
        format!("{head}\r\n{headers}\r\n{}", chunks.concat())
    };
    let path = seen.line.split([' ', '?']).nth(1).unwrap();
    let answer = match path {
        _ if connect(shared.postgres, user, password, "postgres").await.is_err() => whole("401 No", "", ""),
        "/stale" if is_first => {
            shared.release.notified().await;
            whole("401 No", "", "")
        }
        "/echo" => {
            let headers = format!("x-echo: {basic}\r\nset-cookie: session=1\r\n");
            chunked(&headers, &["<", &password[..5], &password[5..], "> ", &basic, ""])
        }
        "/zipped" => whole("200 OK", "content-encoding: gzip\r\n", password),
        "/moved" => whole("302 Found", &format!("location: http://{}/orders?a=1\r\n", shared.own), ""),
        "/large" => whole("200 OK", "", &"x".repeat(5_000)),
        "/endless" => chunked("", &[&"x".repeat(5_000), ""]),
        _ if path.starts_with("/events") => chunked("", &["data: first\n\n"]),
        _ => whole("200 OK", "", &format!("hello {user}")),
    };
    stream.write_all(answer.as_bytes()).await?;
    if path.starts_with("/events") {
        assert!(!matches!(stream.read(&mut [0]).await, Ok(1)), "the gate sends more");
        shared.streams_closed.fetch_add(1, Ordering::SeqCst);
    }
    Ok(())
}

async fn read(stream: &mut BufReader<TcpStream>) -> io::Result<Seen> {
    let mut seen = Seen { line: line(stream).await?.replace(" HTTP/1.1", ""), ..Seen::default() };
    while let Some((name, value)) = line(stream).await?.split_once(": ") {
        seen.headers.insert(name.to_lowercase(), value.to_owned());
    }
    if let Some(length) = seen.headers.get("content-length") {
        stream.take(length.parse().unwrap()).read_to_end(&mut seen.body).await?;
    } else if seen.headers.contains_key("transfer-encoding") {
        while let Ok(length @ 1..) = u64::from_str_radix(&line(stream).await?, 16) {
            stream.take(length).read_to_end(&mut seen.body).await?;
            line(stream).await?;
        }
        line(stream).await?;
    }
    Ok(seen)
}

async fn line(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    Ok(line.trim_end().to_owned())
}
