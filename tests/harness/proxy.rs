//! An in-process TCP proxy that injects network faults between a client and a server at a chosen moment.

mod commit;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use memchr::memmem;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use commit::CommitDetector;

const BUFFER_BYTES: usize = 16 * 1024;

/// What the proxy does with connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Pass,
    Refuse,
    Blackhole,
    HoldRequests,
    HoldReplies,
}

impl Mode {
    /// Returns the mode that also holds the direction that `other` holds.
    fn also_holding(self, other: Self) -> Self {
        match self {
            Self::Pass | Self::Refuse => other,
            Self::Blackhole | Self::HoldRequests | Self::HoldReplies if self == other => self,
            Self::Blackhole | Self::HoldRequests | Self::HoldReplies => Self::Blackhole,
        }
    }

    /// Whether this mode holds back `traffic`.
    fn holds(self, traffic: Traffic) -> bool {
        match self {
            Self::Pass | Self::Refuse => false,
            Self::Blackhole => true,
            Self::HoldRequests => traffic != Traffic::Replies,
            Self::HoldReplies => traffic != Traffic::Requests,
        }
    }
}

/// A kind of traffic that the proxy can hold back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Traffic {
    /// Connection setup, which needs packets in both directions.
    Connect,
    Requests,
    Replies,
}

/// The part of the server's response that the client never receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The PostgreSQL response that reports the commit of the request's transaction: the statement's own response, or the
    /// response to COMMIT in an explicit transaction. Earlier responses are forwarded, and so is everything if the transaction
    /// fails or is rolled back. This requires a connection without TLS, and a client that waits for each response before it
    /// sends the next request.
    Committed,
    /// The whole response. The connection is cut once the server has sent this many bytes.
    Bytes(usize),
}

/// A proxy on a loopback port. Dropping it cuts all its connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    acceptor: AbortHandle,
}

impl Proxy {
    /// Starts a proxy in front of `server`. It initially forwards everything.
    ///
    /// # Panics
    ///
    /// Panics if it cannot bind a port.
    pub async fn start(server: SocketAddr) -> Self {
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("failed to bind a loopback port");
        let address = listener.local_addr().expect("a bound socket should have an address");
        let shared = Arc::new(Shared {
            server,
            mode: watch::Sender::new(Mode::Pass),
            cuts: watch::Sender::new(0),
            trap: Mutex::new(None),
            lost: AtomicUsize::new(0),
            accepted: AtomicUsize::new(0),
            open: AtomicUsize::new(0),
        });
        let acceptor = tokio::spawn(accept(listener, shared.clone())).abort_handle();
        Self { address, shared, acceptor }
    }

    /// The address to which clients connect.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The port of [`Proxy::address`].
    #[must_use]
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Resumes forwarding, including the bytes that were held back.
    pub fn pass(&self) {
        self.shared.mode.send_replace(Mode::Pass);
    }

    /// Closes every new connection immediately. Existing connections are not affected.
    pub fn refuse(&self) {
        self.shared.mode.send_replace(Mode::Refuse);
    }

    /// Simulates a network partition: accepts connections and bytes, but forwards nothing in either direction. The held bytes
    /// are delivered after [`Proxy::pass`].
    pub fn blackhole(&self) {
        self.shared.mode.send_replace(Mode::Blackhole);
    }

    /// Holds back bytes from clients and new connections, which need packets in both directions. Bytes from the server are
    /// still forwarded unless they are held too. The held bytes are delivered after [`Proxy::pass`].
    pub fn hold_requests(&self) {
        self.shared.mode.send_modify(|mode| *mode = mode.also_holding(Mode::HoldRequests));
    }

    /// Like [`Proxy::hold_requests`], for bytes from the server.
    pub fn hold_replies(&self) {
        self.shared.mode.send_modify(|mode| *mode = mode.also_holding(Mode::HoldReplies));
    }

    /// Closes both sides of every open connection. New connections are not affected.
    pub fn cut_all(&self) {
        self.shared.cuts.send_modify(|cuts| *cuts += 1);
    }

    /// Sets a one-shot trap, replacing any existing one. The next request that contains `pattern` reaches the server and is
    /// executed, but `reply` is dropped and both sides of the connection are closed.
    ///
    /// # Panics
    ///
    /// Panics if `pattern` is empty.
    pub fn lose_reply(&self, pattern: impl AsRef<[u8]>, reply: Reply) {
        let pattern = pattern.as_ref().to_vec();
        assert!(!pattern.is_empty(), "an empty pattern would match every request");
        *self.shared.trap() = Some(Trap { pattern, reply });
    }

    /// The number of replies dropped so far, which is how often a trap has cut a connection.
    #[must_use]
    pub fn lost_replies(&self) -> usize {
        self.shared.lost.load(Ordering::SeqCst)
    }

    /// How many connections have been accepted so far, refused ones included.
    #[must_use]
    pub fn accepted(&self) -> usize {
        self.shared.accepted.load(Ordering::SeqCst)
    }

    /// How many connections are open now.
    #[must_use]
    pub fn open(&self) -> usize {
        self.shared.open.load(Ordering::SeqCst)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.acceptor.abort();
        self.cut_all();
    }
}

#[derive(Debug)]
struct Trap {
    pattern: Vec<u8>,
    reply: Reply,
}

#[derive(Debug)]
struct Shared {
    server: SocketAddr,
    mode: watch::Sender<Mode>,
    /// A counter that closes every connection when it is incremented.
    cuts: watch::Sender<u64>,
    trap: Mutex<Option<Trap>>,
    lost: AtomicUsize,
    accepted: AtomicUsize,
    open: AtomicUsize,
}

impl Shared {
    fn trap(&self) -> MutexGuard<'_, Option<Trap>> {
        self.trap.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `traffic` is no longer held back.
    async fn wait_until_forwarding(&self, traffic: Traffic) {
        let mut mode = self.mode.subscribe();
        // `self` owns the sender, so the wait cannot fail.
        drop(mode.wait_for(|mode| !mode.holds(traffic)).await);
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    loop {
        let Ok((client, _)) = listener.accept().await else { continue };
        shared.accepted.fetch_add(1, Ordering::SeqCst);
        if *shared.mode.borrow() != Mode::Refuse {
            let cuts = shared.cuts.subscribe();
            tokio::spawn(serve_connection(client, shared.clone(), cuts));
        }
    }
}

/// Serves one connection until either side closes it or it is cut.
async fn serve_connection(client: TcpStream, shared: Arc<Shared>, mut cuts: watch::Receiver<u64>) {
    shared.open.fetch_add(1, Ordering::SeqCst);
    tokio::select! {
        _cut = cuts.changed() => {}
        _ended = relay(client, &shared) => {}
    }
    shared.open.fetch_sub(1, Ordering::SeqCst);
}

async fn relay(client: TcpStream, shared: &Shared) -> io::Result<()> {
    shared.wait_until_forwarding(Traffic::Connect).await;
    let server = TcpStream::connect(shared.server).await?;
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let triggered = Mutex::new(None);
    tokio::try_join!(
        forward_requests(from_client, to_server, shared, &triggered),
        forward_replies(from_server, to_client, shared, &triggered)
    )?;
    Ok(())
}

async fn forward_requests(
    mut client: OwnedReadHalf,
    mut server: OwnedWriteHalf,
    shared: &Shared,
    triggered: &Mutex<Option<ReplyFilter>>,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut earlier = Vec::new();
    loop {
        let count = client.read(&mut buffer).await?;
        shared.wait_until_forwarding(Traffic::Requests).await;
        if count == 0 {
            return server.shutdown().await;
        }
        // Check the trap before forwarding the request, so that the response cannot slip through.
        let filter = trigger_trap(&mut shared.trap(), &mut earlier, &buffer[..count]);
        if filter.is_some() {
            *triggered.lock().unwrap_or_else(PoisonError::into_inner) = filter;
        }
        server.write_all(&buffer[..count]).await?;
    }
}

/// Triggers the trap if a match of its pattern ends in `sent`. A match may start in an earlier read, so `earlier` keeps as many
/// of the bytes sent since the trap was set as a match can span.
fn trigger_trap(trap: &mut Option<Trap>, earlier: &mut Vec<u8>, sent: &[u8]) -> Option<ReplyFilter> {
    let Some(Trap { pattern, reply }) = trap else {
        earlier.clear();
        return None;
    };
    earlier.extend_from_slice(sent);
    if memmem::find(earlier, pattern).is_none() {
        earlier.drain(..earlier.len().saturating_sub(pattern.len() - 1));
        return None;
    }
    let reply = *reply;
    *trap = None;
    earlier.clear();
    Some(match reply {
        Reply::Committed => ReplyFilter::Commit(CommitDetector::default()),
        Reply::Bytes(left) => ReplyFilter::Bytes { left },
    })
}

async fn forward_replies(
    mut server: OwnedReadHalf,
    mut client: OwnedWriteHalf,
    shared: &Shared,
    triggered: &Mutex<Option<ReplyFilter>>,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let count = server.read(&mut buffer).await?;
        shared.wait_until_forwarding(Traffic::Replies).await;
        if count == 0 {
            return client.shutdown().await;
        }
        let verdict = match &mut *triggered.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(filter) => filter.process(&buffer[..count]),
            None => Verdict::Forward(buffer[..count].to_vec()),
        };
        match verdict {
            Verdict::Forward(bytes) => client.write_all(&bytes).await?,
            Verdict::Cut => {
                shared.lost.fetch_add(1, Ordering::SeqCst);
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        }
    }
}

/// A triggered trap, which filters the server's response as it arrives.
#[derive(Debug)]
enum ReplyFilter {
    Commit(CommitDetector),
    Bytes { left: usize },
}

/// What to do with bytes from the server.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Forward(Vec<u8>),
    Cut,
}

impl ReplyFilter {
    fn process(&mut self, bytes: &[u8]) -> Verdict {
        match self {
            Self::Commit(commit) => commit.process(bytes),
            Self::Bytes { left } => {
                *left = left.saturating_sub(bytes.len());
                if *left == 0 { Verdict::Cut } else { Verdict::Forward(Vec::new()) }
            }
        }
    }
}
