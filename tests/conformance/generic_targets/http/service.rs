//! An unreliable web API with users and keys. It is slow, rate-limits, fails, and drops responses to completed requests.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use provider_conformance::{ApplicationSession, BoxError, TestApplication};
use provider_sdk::Login;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::AbortHandle,
    time::sleep,
};

pub const ADMIN: &str = "the-token-of-the-administrator";
const RESPONSE_DELAY: Duration = Duration::from_millis(3);
/// Every nth request is rejected with status 429.
const RATE_LIMIT_EVERY: u64 = 5;
const PAGE_SIZE: usize = 2;

pub struct Service {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
    acceptor: AbortHandle,
}

#[derive(Default)]
struct State {
    /// The password of each user, or `None` if the user is locked.
    users: BTreeMap<String, Option<String>>,
    /// Account, token and name by id.
    keys: BTreeMap<u64, (String, String, Value)>,
    /// The user of each session, by session id.
    sessions: BTreeMap<u64, String>,
    is_reliable: bool,
    request_count: u64,
    write_count: u64,
    last_id: u64,
}

struct Request {
    method: String,
    path: Vec<String>,
    query: String,
    login: String,
    body: Value,
}

/// The status, the body, and whether the response is delivered to the client.
type Response = (u16, Value, bool);

impl Drop for Service {
    fn drop(&mut self) {
        self.acceptor.abort();
    }
}

impl Service {
    pub fn make_reliable(&self) {
        self.state.lock().unwrap().is_reliable = true;
    }

    pub async fn start(users: &[&str]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let users = users.iter().map(|name| ((*name).to_owned(), None)).collect();
        let state = Arc::new(Mutex::new(State { users, ..State::default() }));
        let shared = Arc::clone(&state);
        let acceptor = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, Arc::clone(&shared)));
            }
        });
        Self { address, state, acceptor: acceptor.abort_handle() }
    }

    pub const fn port(&self) -> u16 {
        self.address.port()
    }

    pub fn url(&self) -> String {
        format!("http://{}/api", self.address)
    }

    /// Returns the number of keys across all accounts.
    pub fn keys(&self) -> usize {
        self.state.lock().unwrap().keys.len()
    }
}

/// A session of a user.
pub struct UserSession {
    state: Arc<Mutex<State>>,
    id: u64,
}

#[async_trait]
impl TestApplication for Service {
    async fn open(&self, login: &Login) -> Result<Box<dyn ApplicationSession>, BoxError> {
        let mut state = self.state.lock().unwrap();
        if state.users.get(&login.principal).and_then(Option::as_deref) != Some(login.password()) {
            return Err(format!("`{}` is refused", login.principal).into());
        }
        let id = state.next_id();
        state.sessions.insert(id, login.principal.clone());
        Ok(Box::new(UserSession { state: Arc::clone(&self.state), id }))
    }
}

#[async_trait]
impl ApplicationSession for UserSession {
    async fn is_alive(&mut self) -> bool {
        self.state.lock().unwrap().sessions.contains_key(&self.id)
    }
}

async fn serve(mut stream: TcpStream, state: Arc<Mutex<State>>) -> Option<()> {
    let request = read(&mut stream).await?;
    let (status, body, is_delivered) = state.lock().unwrap().respond(&request);
    sleep(RESPONSE_DELAY).await;
    let body = if status == 204 { String::new() } else { body.to_string() };
    let retry_after = if status == 429 { "Retry-After: 0\r\n" } else { "" };
    let head = format!(
        "HTTP/1.1 {status} X\r\nConnection: close\r\n{retry_after}Content-Length: {}\r\n\r\n",
        body.len()
    );
    if is_delivered {
        stream.write_all((head + &body).as_bytes()).await.ok()?;
    }
    stream.shutdown().await.ok()
}

async fn read(stream: &mut TcpStream) -> Option<Request> {
    let (mut text, mut part) = (Vec::new(), [0; 4_096]);
    loop {
        let read = stream.read(&mut part).await.ok().filter(|read| *read > 0)?;
        text.extend_from_slice(&part[..read]);
        let whole = String::from_utf8_lossy(&text).into_owned();
        let Some((head, body)) = whole.split_once("\r\n\r\n") else { continue };
        let header = |name: &str| {
            let lines = head.lines().filter_map(|line| line.split_once(": "));
            lines
                .into_iter()
                .find(|(given, _)| given.eq_ignore_ascii_case(name))
                .map(|(_, value)| value.to_owned())
        };
        if body.len() < header("content-length").map_or(0, |length| length.parse().unwrap()) {
            continue;
        }
        let mut first = head.split(' ');
        let (method, address) = (first.next()?.to_owned(), first.next()?);
        let (path, query) = address.split_once('?').unwrap_or((address, ""));
        return Some(Request {
            method,
            path: path.split('/').skip(2).map(percent_decode).collect(),
            query: query.to_owned(),
            login: header("authorization").unwrap_or_default(),
            body: serde_json::from_str(body).unwrap_or_default(),
        });
    }
}

fn percent_decode(part: &str) -> String {
    let mut pieces = part.split('%');
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        bytes.push(u8::from_str_radix(&piece[..2], 16).unwrap());
        bytes.extend_from_slice(&piece.as_bytes()[2..]);
    }
    String::from_utf8(bytes).unwrap()
}

impl State {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn respond(&mut self, request: &Request) -> Response {
        let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
        self.request_count += 1;
        if !self.is_reliable && self.request_count.is_multiple_of(RATE_LIMIT_EVERY) {
            return (429, json!({ "message": "not so fast" }), true);
        }
        if path == ["me"] {
            return match self.is_valid_login(&request.login) {
                true => (200, json!({ "you": "are known" }), true),
                // The error echoes the credentials, as careless APIs do.
                false => (401, json!({ "message": format!("`{}` is no login", request.login) }), true),
            };
        }
        if request.login != format!("Bearer {ADMIN}") {
            return (
                401,
                json!({ "message": format!("`{}` is not the administrator", request.login) }),
                true,
            );
        }
        let is_write = !self.is_reliable
            && matches!(request.method.as_str(), "POST" | "PUT")
            && request.body["name"] != "exam";
        self.write_count += u64::from(is_write);
        match self.write_count % 4 {
            1 if is_write => (500, json!({ "message": "nothing was done" }), true),
            2 if is_write => {
                self.perform(request, &path);
                (0, Value::Null, false)
            }
            3 if is_write => {
                let (_, response_body) = self.perform(request, &path);
                (502, response_body, true)
            }
            _ => {
                let (status, response_body) = self.perform(request, &path);
                (status, response_body, true)
            }
        }
    }

    fn is_valid_login(&self, login: &str) -> bool {
        if let Some(token) = login.strip_prefix("Bearer ") {
            return self.keys.values().any(|(_, known, _)| known == token);
        }
        let login = login.strip_prefix("Basic ").and_then(|login| BASE64_STANDARD.decode(login).ok());
        let login = login.and_then(|login| String::from_utf8(login).ok()).unwrap_or_default();
        login.split_once(':').is_some_and(|(user, password)| {
            self.users.get(user).is_some_and(|known| known.as_deref() == Some(password))
        })
    }

    fn perform(&mut self, request: &Request, path: &[&str]) -> (u16, Value) {
        let text = |field: &str| request.body[field].as_str().map(str::to_owned);
        match (request.method.as_str(), path) {
            ("PUT", ["users", user]) => {
                self.users.insert((*user).to_owned(), text("password"));
                (204, Value::Null)
            }
            (_, ["users" | "accounts", user, ..]) if !self.users.contains_key(*user) => {
                (404, json!({ "message": "there is no such user" }))
            }
            ("GET", ["users", _]) => (200, json!({})),
            ("DELETE", ["users", user]) => {
                self.users.remove(*user);
                (204, Value::Null)
            }
            ("DELETE", ["users", user, "password"]) => {
                self.users.insert((*user).to_owned(), None);
                (204, Value::Null)
            }
            ("DELETE", ["users", user, "sessions"]) => {
                self.sessions.retain(|_, owner| owner != user);
                (204, Value::Null)
            }
            ("POST", ["accounts", account, "keys"]) => {
                let id = self.next_id();
                let token = format!("token-{id}-of-a-key");
                self.keys.insert(id, ((*account).to_owned(), token.clone(), request.body["name"].clone()));
                (201, json!({ "data": { "id": id, "token": token } }))
            }
            ("GET", ["accounts", _, "keys"]) => {
                let page: usize = request.query.trim_start_matches("page=").parse().unwrap();
                // List the keys of all accounts, so that the declaration's filter has to select the right ones.
                let items = self.keys.iter().skip((page - 1) * PAGE_SIZE).take(PAGE_SIZE);
                let items = items.map(
                    |(id, (owner, _, name))| json!({ "id": id, "name": name, "owner": { "name": owner } }),
                );
                (200, json!({ "data": items.collect::<Vec<_>>() }))
            }
            ("DELETE", ["accounts", account, "keys", id]) => {
                let id = id.parse().unwrap();
                match self.keys.get(&id).is_some_and(|(owner, ..)| owner == account) {
                    true => (self.keys.remove(&id).map_or(404, |_| 204), Value::Null),
                    false => (404, json!({ "message": "there is no such key" })),
                }
            }
            _ => (405, json!({ "message": "there is no such request" })),
        }
    }
}
