//! An HTTP service that verifies each request's login against PostgreSQL, and leaks the login in some responses.

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use flate2::{Compression, write::GzEncoder};
use harness::{eventually, postgres::connect};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::Notify,
    task::JoinSet,
};

use harness::stage::WITHIN;

/// The only data that a stream sends. It is short and has no line ending.
pub const FIRST_EVENT: &str = "first";
const GZIP: &str = "content-encoding: gzip\r\n";

pub struct Upstream {
    pub port: u16,
    shared: Arc<Shared>,
    _serving: JoinSet<()>,
}

struct Shared {
    address: SocketAddr,
    postgres: SocketAddr,
    seen: Mutex<Vec<RecordedRequest>>,
    release: Notify,
    streams_closed: AtomicUsize,
}

#[derive(Clone, Debug, Default)]
pub struct RecordedRequest {
    /// The request's method and target.
    pub line: String,
    pub headers: BTreeMap<String, String>,
    pub password: String,
    pub body: Vec<u8>,
}

impl Upstream {
    pub async fn start(postgres_port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let postgres = harness::port::loopback(postgres_port);
        let (seen, release, streams_closed) = Default::default();
        let shared = Arc::new(Shared { address, postgres, seen, release, streams_closed });
        let (mut serving, served) = (JoinSet::new(), Arc::clone(&shared));
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(handle_connection(BufReader::new(stream), Arc::clone(&served)));
            }
        });
        Self { port: address.port(), shared, _serving: serving }
    }

    pub fn requests(&self) -> Vec<RecordedRequest> {
        self.shared.seen.lock().unwrap().clone()
    }

    pub fn last(&self) -> RecordedRequest {
        self.requests().pop().unwrap()
    }

    /// Lets the first request for `/stale` receive its 401.
    pub fn release(&self) {
        self.shared.release.notify_one();
    }

    pub async fn wait_for_closed_streams(&self, count: usize) {
        let closed = async || self.shared.streams_closed.load(Ordering::SeqCst) == count;
        eventually("the gate to close the upstream's stream", WITHIN, closed).await;
    }
}

async fn handle_connection(mut stream: BufReader<TcpStream>, shared: Arc<Shared>) -> io::Result<()> {
    let mut seen = read_request(&mut stream).await?;
    let basic = seen.headers["authorization"].strip_prefix("Basic ").unwrap().to_owned();
    let login = String::from_utf8(BASE64_STANDARD.decode(&basic).unwrap()).unwrap();
    let (user, password) = login.split_once(':').unwrap();
    password.clone_into(&mut seen.password);
    let is_first = shared.seen.lock().unwrap().iter().all(|earlier| earlier.line != seen.line);
    shared.seen.lock().unwrap().push(seen.clone());
    let path = seen.line.split([' ', '?']).nth(1).unwrap();
    let address = shared.address;
    let response = match path {
        _ if connect(shared.postgres, user, password, "postgres").await.is_err() => {
            sized_response("401 No", "", "")
        }
        "/stale" if is_first => {
            shared.release.notified().await;
            sized_response("401 No", "", "")
        }
        "/echo" => {
            let headers = format!("x-echo: {basic}\r\nset-cookie: session=1\r\n");
            let escaped = format!("%{:02x}", password.as_bytes()[4]);
            let chunks =
                ["<", &password[..4], &escaped[..2], &escaped[2..], &password[5..], "> ", &basic, ""];
            chunked(&headers, &chunks)
        }
        "/zipped" => sized_response("200 OK", GZIP, gzip(password)),
        "/zipped/large" => sized_response("200 OK", GZIP, gzip(&"x".repeat(5_000))),
        "/brotli" => sized_response("200 OK", "content-encoding: br\r\n", "unreadable"),
        "/file" => file(&format!("key {password} end"), seen.headers.get("range")),
        "/pages" => {
            let next = format!("http://{address}/pages?page=2");
            let headers = format!("link: <{next}>; rel=next\r\ncontent-type: application/json\r\n{GZIP}");
            chunked(&headers, &[gzip(&format!(r#"{{"next":"{next}"}}"#)), Vec::new()])
        }
        "/moved" => sized_response("302 Found", &format!("location: http://{address}/orders?a=1\r\n"), ""),
        "/large" => sized_response("200 OK", "", "x".repeat(5_000)),
        "/endless" => chunked("", &[&"x".repeat(5_000), ""]),
        _ if path.starts_with("/events") => chunked("", &[FIRST_EVENT]),
        _ => sized_response("200 OK", "", format!("hello {user}")),
    };
    stream.write_all(&response).await?;
    if path.starts_with("/events") {
        assert!(!matches!(stream.read(&mut [0]).await, Ok(1)), "the gate sent unexpected data");
        shared.streams_closed.fetch_add(1, Ordering::SeqCst);
    }
    Ok(())
}

pub fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

fn file(content: &str, range: Option<&String>) -> Vec<u8> {
    let Some((first, last)) = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) else {
        return sized_response("200 OK", "accept-ranges: bytes\r\n", content);
    };
    let (first, last) = (first.parse().unwrap(), last.parse::<usize>().unwrap().min(content.len() - 1));
    let headers = format!("content-range: bytes {first}-{last}/{}\r\n", content.len());
    sized_response("206 Partial Content", &headers, &content[first..=last])
}

fn sized_response(status: &str, headers: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
    let length = body.as_ref().len();
    let head = format!("HTTP/1.1 {status}\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n");
    [head.as_bytes(), body.as_ref()].concat()
}

fn chunked(headers: &str, chunks: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ntransfer-encoding: chunked\r\n{headers}\r\n");
    let mut response = head.into_bytes();
    for chunk in chunks.iter().map(AsRef::as_ref) {
        response.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
    }
    response
}

async fn read_request(stream: &mut BufReader<TcpStream>) -> io::Result<RecordedRequest> {
    let mut seen =
        RecordedRequest { line: line(stream).await?.replace(" HTTP/1.1", ""), ..RecordedRequest::default() };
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
