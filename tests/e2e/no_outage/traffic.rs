//! Steady requests to each service, spread over its instances as a load balancer does.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::port::loopback;
use harness::stage::WITHIN;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::task::JoinSet;

/// The pause between two requests to a service.
const INTERVAL: Duration = Duration::from_millis(150);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    Psycopg,
    Jdbc,
    Replicas,
}

/// The instances that receive requests, by port.
pub type Backends = BTreeMap<u16, Service>;

/// Sends requests until it is dropped.
pub struct Traffic {
    shared: Arc<Shared>,
    _senders: JoinSet<()>,
}

struct Shared {
    /// A request holds the read lock, so the write lock pauses the traffic between two requests.
    backends: Arc<RwLock<Backends>>,
    served: Mutex<Served>,
    failures: PathBuf,
}

#[derive(Default)]
struct Served {
    orders: BTreeMap<Service, u64>,
    /// The database user of each instance's last order, by port.
    users: BTreeMap<u16, String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum RequestError {
    /// The instance is down or shutting down, and has not begun the request. Another one can take it.
    NotAccepted,
    Failed(String),
}

impl Service {
    pub const ALL: [Self; 3] = [Self::Psycopg, Self::Jdbc, Self::Replicas];

    /// Also the name of its consumer.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Psycopg => "psycopg",
            Self::Jdbc => "jdbc",
            Self::Replicas => "replicas",
        }
    }
}

impl Traffic {
    /// Appends each failed request to the file `failures`, as the services do with their logins and queries.
    pub fn start(backends: Backends, failures: PathBuf) -> Self {
        let shared = Arc::new(Shared {
            backends: Arc::new(RwLock::new(backends)),
            served: Mutex::default(),
            failures,
        });
        let senders = Service::ALL.into_iter().map(|service| send_orders(Arc::clone(&shared), service));
        Self { _senders: senders.collect(), shared }
    }

    /// Waits for the running requests, and holds new ones back until the result is dropped.
    pub async fn pause(&self) -> OwnedRwLockWriteGuard<Backends> {
        Arc::clone(&self.shared.backends).write_owned().await
    }

    /// Returns the number of orders that a service has confirmed.
    pub fn orders_of(&self, service: Service) -> u64 {
        self.shared.served.lock().unwrap().orders.get(&service).copied().unwrap_or(0)
    }

    /// The database user of each instance's last order.
    pub async fn users(&self) -> Vec<(Service, Option<String>)> {
        let backends = self.shared.backends.read().await;
        let served = self.shared.served.lock().unwrap();
        backends.iter().map(|(port, service)| (*service, served.users.get(port).cloned())).collect()
    }

    /// Makes [`Self::users`] report only orders from now on.
    pub fn forget_users(&self) {
        self.shared.served.lock().unwrap().users.clear();
    }
}

async fn send_orders(shared: Arc<Shared>, service: Service) {
    for turn in 0..1_000_000 {
        if let Err(error) = send_order(&shared, service, turn).await {
            let mut failures = fs::File::options().append(true).open(&shared.failures).unwrap();
            failures
                .write_all(format!("a request to {} failed: {error}\n", service.name()).as_bytes())
                .unwrap();
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn send_order(shared: &Shared, service: Service, turn: usize) -> Result<(), String> {
    let backends = shared.backends.read().await;
    let ports: Vec<u16> = backends.iter().filter(|(_, it)| **it == service).map(|(port, _)| *port).collect();
    for port in ports.iter().cycle().skip(turn % ports.len()).take(ports.len()) {
        match get(*port, "/order").await {
            Ok(user) => {
                let mut served = shared.served.lock().unwrap();
                *served.orders.entry(service).or_default() += 1;
                served.users.insert(*port, user);
                return Ok(());
            }
            Err(RequestError::NotAccepted) => {}
            Err(RequestError::Failed(error)) => return Err(error),
        }
    }
    Err(format!("none of its {} instances is serving", ports.len()))
}

/// Sends one request, and returns what follows `ok` in the response.
pub async fn get(port: u16, path: &str) -> Result<String, RequestError> {
    let mut response = Vec::new();
    let exchange = async {
        let mut stream = TcpStream::connect(loopback(port)).await?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        stream.read_to_end(&mut response).await
    };
    let Ok(outcome) = tokio::time::timeout(WITHIN, exchange).await else {
        return Err(RequestError::Failed(format!("no response within {WITHIN:?}")));
    };
    let response = String::from_utf8_lossy(&response);
    match response.split_once("\r\n\r\nok ") {
        Some((_, rest)) => Ok(rest.to_owned()),
        None if response.is_empty() => Err(RequestError::NotAccepted),
        None => Err(RequestError::Failed(format!("the response was {response:?} ({outcome:?})"))),
    }
}
