//! One listener of a running gate, as its protocol sees it.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{Proof, Session, Shared, admit, tls::Certificate};
use crate::{Refusal, config::Listener};

/// Of one listener. Further callers wait in the kernel's queue.
const CONNECTIONS: usize = 4_096;
/// A caller that has vanished gives up its login after about a minute and a half.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(15))
    .with_retries(4);
/// After `accept` has failed, as it does without a free file descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct Entrance(Arc<Inner>);

struct Inner {
    gate: Arc<Shared>,
    listener: Arc<Listener>,
    certificate: Option<Certificate>,
    connections: Arc<Semaphore>,
}

impl Entrance {
    pub(crate) fn new(gate: &Arc<Shared>, listener: Listener, alpn: &str) -> Result<Self, String> {
        gate.passwords.register(&listener);
        let certificate = listener.tls.as_ref().map(|tls| Certificate::load(tls, alpn)).transpose();
        Ok(Self(Arc::new(Inner {
            gate: Arc::clone(gate),
            certificate: certificate.map_err(|why| format!("listener `{}`: `tls`: {why}", listener.name))?,
            listener: Arc::new(listener),
            connections: Arc::new(Semaphore::new(CONNECTIONS)),
        })))
    }

    #[must_use]
    pub fn listener(&self) -> &Listener {
        &self.0.listener
    }

    /// If configured, it asks for a client certificate and proves its key. The chain is left to the cluster.
    #[must_use]
    pub fn tls(&self) -> Option<TlsAcceptor> {
        self.0.certificate.as_ref().map(Certificate::acceptor)
    }

    #[must_use]
    pub fn stopping(&self) -> &CancellationToken {
        &self.0.gate.stopping
    }

    /// The next connection, which counts until its permit is dropped. None when the gate is stopping.
    pub async fn accept(
        &self,
        socket: &TcpListener,
    ) -> Option<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
        let next = async {
            if self.0.connections.available_permits() == 0 {
                self.warn("full", &format!("it has {CONNECTIONS} connections, so further callers wait"));
            }
            let permit = Arc::clone(&self.0.connections).acquire_owned().await.ok()?;
            loop {
                match socket.accept().await {
                    Ok((stream, from)) => match prepare(&stream) {
                        Ok(()) => {
                            return Some((
                                stream,
                                SocketAddr::new(from.ip().to_canonical(), from.port()),
                                permit,
                            ));
                        }
                        Err(error) => tracing::debug!(%error, "a connection has ended at once"),
                    },
                    Err(error) => {
                        self.warn("accept", &format!("a connection cannot be accepted: {error}"));
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        };
        tokio::select! {
            biased;
            () = self.stopping().cancelled() => None,
            next = next => next,
        }
    }

    /// Callers with the same proof, task and address share one session and lease, which ends `linger` after its last handle
    /// is dropped. An empty task stands for the default.
    pub async fn admit(
        &self,
        proof: Proof,
        task: &str,
        from: IpAddr,
        linger: Duration,
    ) -> Result<Session, Refusal> {
        let Inner { gate, listener, .. } = &*self.0;
        let admitted = admit::admit(gate, listener, proof, task, from.to_canonical(), linger).await;
        if let Err(refusal) = &admitted
            && gate.logged.is_news(Some(from), "refused")
        {
            tracing::warn!(listener = listener.name, %from, why = refusal.line(), "a caller is refused");
        }
        admitted
    }

    pub(crate) fn reload_certificate(&self) {
        let listener = &self.0.listener.name;
        match self.0.certificate.as_ref().map(Certificate::reload) {
            Some(Ok(())) => tracing::info!(listener, "the certificate was read again"),
            Some(Err(why)) => tracing::error!(listener, "keeping the previous certificate: {why}"),
            None => {}
        }
    }

    fn warn(&self, kind: &'static str, text: &str) {
        if self.0.gate.logged.is_news(None, kind) {
            tracing::warn!(listener = self.0.listener.name, "{text}");
        }
    }
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)
}
