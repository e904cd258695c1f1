//! Accepts connections and completes their TLS handshakes, bounded in number and time so that silent clients cannot
//! block others.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use rustls::ServerConfig;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::{ConnectionTracker, HandshakeFailure, TrackedStream, classify_handshake_error};

/// Maximum number of concurrent handshakes.
const MAX_CONCURRENT_HANDSHAKES: usize = 256;
/// A connection that has not finished its handshake by then is dropped.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits on time and reads for draining a refused connection.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_DRAIN_READS: usize = 64;
/// Maximum number of accepted connections that wait to be served.
const ACCEPT_QUEUE_LEN: usize = 64;
/// The delay after `accept` fails, for example because the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

pub type AcceptedConnection = TrackedStream<TlsStream<TcpStream>>;

/// Called for each refused connection.
pub type OnRefused = Arc<dyn Fn(SocketAddr, &HandshakeFailure) + Send + Sync>;

pub struct AcceptOptions {
    pub config: Arc<ServerConfig>,
    pub connections: ConnectionTracker,
    pub on_refused: OnRefused,
    pub shutdown: CancellationToken,
}

/// Returns a stream of the TLS connections accepted on `listener`. It ends at shutdown.
#[must_use]
pub fn accept(
    listener: TcpListener,
    options: AcceptOptions,
) -> ReceiverStream<io::Result<AcceptedConnection>> {
    let (sender, receiver) = mpsc::channel(ACCEPT_QUEUE_LEN);
    tokio::spawn(accept_loop(listener, options, sender));
    ReceiverStream::new(receiver)
}

async fn accept_loop(
    listener: TcpListener,
    options: AcceptOptions,
    sender: mpsc::Sender<io::Result<AcceptedConnection>>,
) {
    let AcceptOptions { config, connections, on_refused, shutdown } = options;
    let acceptor = TlsAcceptor::from(config);
    let handshakes = Arc::new(Semaphore::new(MAX_CONCURRENT_HANDSHAKES));
    loop {
        let next = async {
            let permit =
                Arc::clone(&handshakes).acquire_owned().await.expect("the semaphore is never closed");
            (permit, listener.accept().await)
        };
        let (permit, accepted) = tokio::select! {
            next = next => next,
            () = shutdown.cancelled() => return,
            () = sender.closed() => return,
        };
        match accepted {
            Ok((stream, remote_address)) => {
                let handshake = Handshake {
                    acceptor: acceptor.clone(),
                    connections: connections.clone(),
                    on_refused: Arc::clone(&on_refused),
                    permit,
                };
                tokio::spawn(handshake.run(stream, remote_address, sender.clone()));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

struct Handshake {
    acceptor: TlsAcceptor,
    connections: ConnectionTracker,
    on_refused: OnRefused,
    permit: OwnedSemaphorePermit,
}

impl Handshake {
    async fn run(
        self,
        stream: TcpStream,
        remote_address: SocketAddr,
        sender: mpsc::Sender<io::Result<AcceptedConnection>>,
    ) {
        if let Err(error) = stream.set_nodelay(true) {
            return tracing::debug!(from = %remote_address, %error, "the connection closed before the TLS handshake");
        }
        let handshake = self.acceptor.accept(stream).into_fallible();
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => {
                let peer_certificate =
                    stream.get_ref().1.peer_certificates().and_then(|chain| chain.first()).cloned();
                let connection = self.connections.track(stream, peer_certificate);
                drop(self.permit);
                // Sending fails only if the port is shutting down.
                drop(sender.send(Ok(connection)).await);
            }
            Ok(Err((error, stream))) => {
                match classify_handshake_error(&error) {
                    Some(refusal) => (self.on_refused)(remote_address, &refusal),
                    None => {
                        tracing::debug!(from = %remote_address, %error, "the peer aborted the TLS handshake")
                    }
                }
                drain_and_close(stream).await;
            }
            Err(_) => tracing::debug!(from = %remote_address, "the TLS handshake timed out"),
        }
    }
}

/// Drains and closes a refused connection. Unread data would cause a reset, and the peer would lose the TLS alert.
async fn drain_and_close(mut stream: TcpStream) {
    let mut rest = [0; 1_024];
    let drain = async {
        stream.shutdown().await?;
        for _ in 0..MAX_DRAIN_READS {
            if stream.read(&mut rest).await? == 0 {
                break;
            }
        }
        io::Result::Ok(())
    };
    // The connection is closed whether or not draining succeeds.
    drop(tokio::time::timeout(DRAIN_TIMEOUT, drain).await);
}
