//! The handle through which a protocol accepts connections and admits callers on one listener.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use gate_policy::Refusal;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::{
    CallerProof, CallerSession, GateContext, admit,
    config::ListenerConfig,
    tls::{ListenerCertificate, TlsConfigError},
};

/// Maximum open connections per listener. Further callers wait in the kernel's accept queue.
const MAX_CONNECTIONS: usize = 4_096;
/// Detects a dead caller, and so releases its login, after about 90 seconds.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(15))
    .with_retries(4);
/// Delay after `accept` fails, for example when no file descriptor is free.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct ListenerHandle(Arc<ListenerState>);

struct ListenerState {
    gate: Arc<GateContext>,
    listener: Arc<ListenerConfig>,
    certificate: Option<ListenerCertificate>,
    connections: Arc<Semaphore>,
    accepted: AtomicU64,
    refused: AtomicU64,
    upstream_failures: AtomicU64,
}

/// A listener's TLS certificate could not be loaded.
#[derive(Debug, thiserror::Error)]
#[error("listener `{listener}`: `tls`: {error}")]
pub struct ListenerTlsError {
    listener: String,
    error: TlsConfigError,
}

/// A listener's counters since the gate started.
pub struct ListenerStats {
    pub open: usize,
    pub accepted: u64,
    pub refused: u64,
    pub upstream_failures: u64,
}

impl ListenerHandle {
    pub fn new(
        gate: &Arc<GateContext>,
        listener: ListenerConfig,
        alpn: &str,
    ) -> Result<Self, ListenerTlsError> {
        gate.passwords.register(&listener);
        let certificate = listener.tls.as_ref().map(|tls| ListenerCertificate::load(tls, alpn)).transpose();
        Ok(Self(Arc::new(ListenerState {
            gate: Arc::clone(gate),
            certificate: certificate
                .map_err(|error| ListenerTlsError { listener: listener.name.clone(), error })?,
            listener: Arc::new(listener),
            connections: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            accepted: AtomicU64::default(),
            refused: AtomicU64::default(),
            upstream_failures: AtomicU64::default(),
        })))
    }

    #[must_use]
    pub fn listener(&self) -> &ListenerConfig {
        &self.0.listener
    }

    /// Returns the TLS acceptor. With client certificates enabled, it only verifies that the client holds the key. The
    /// cluster validates the chain.
    #[must_use]
    pub fn tls_acceptor(&self) -> Option<TlsAcceptor> {
        self.0.certificate.as_ref().map(ListenerCertificate::acceptor)
    }

    #[must_use]
    pub fn shutdown_token(&self) -> &CancellationToken {
        &self.0.gate.stopping
    }

    /// Accepts the next connection, which counts toward the limit until its permit is dropped. Returns `None` when the
    /// gate is stopping.
    pub async fn accept(
        &self,
        socket: &TcpListener,
    ) -> Option<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
        let next = async {
            if self.0.connections.available_permits() == 0 {
                self.warn_throttled(
                    "full",
                    &format!("reached {MAX_CONNECTIONS} connections; further callers wait"),
                );
            }
            // Only this loop takes permits, so the permit is still free when a connection arrives.
            drop(self.0.connections.acquire().await);
            loop {
                match socket.accept().await {
                    Ok((stream, from)) => match configure_socket(&stream) {
                        Ok(()) => {
                            let permit = Arc::clone(&self.0.connections).acquire_owned().await.ok()?;
                            self.0.accepted.fetch_add(1, Ordering::Relaxed);
                            return Some((
                                stream,
                                SocketAddr::new(from.ip().to_canonical(), from.port()),
                                permit,
                            ));
                        }
                        Err(error) => tracing::debug!(%error, "failed to set up a new connection"),
                    },
                    Err(error) => {
                        self.warn_throttled("accept", &format!("failed to accept a connection: {error}"));
                        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
            }
        };
        tokio::select! {
            biased;
            () = self.shutdown_token().cancelled() => None,
            next = next => next,
        }
    }

    /// Admits a caller. Callers with the same proof, task and address share one session and lease, which ends `linger`
    /// after its last handle is dropped. An empty `task` selects the default task name.
    pub async fn admit(
        &self,
        proof: CallerProof,
        task: &str,
        from: IpAddr,
        linger: Duration,
    ) -> Result<CallerSession, Refusal> {
        let ListenerState { gate, listener, .. } = &*self.0;
        let admitted = admit::admit_caller(gate, listener, proof, task, from.to_canonical(), linger).await;
        if let Err(refusal) = &admitted {
            self.count_refusal();
            if gate.log_throttle.should_log(Some(from), "refused") {
                tracing::warn!(listener = listener.name, %from, why = refusal.message_with_remedy(), "a caller is refused");
            }
        }
        admitted
    }

    /// The hash of the listener's certificate, to which callers can bind their login.
    pub fn channel_binding(&self) -> Option<Arc<Vec<u8>>> {
        self.0.certificate.as_ref()?.channel_binding()
    }

    /// Counts a caller that the protocol refuses before [`ListenerHandle::admit`].
    pub fn count_refusal(&self) {
        self.0.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub fn count_upstream_failure(&self) {
        self.0.upstream_failures.fetch_add(1, Ordering::Relaxed);
    }

    pub fn stats(&self) -> ListenerStats {
        ListenerStats {
            open: MAX_CONNECTIONS - self.0.connections.available_permits(),
            accepted: self.0.accepted.load(Ordering::Relaxed),
            refused: self.0.refused.load(Ordering::Relaxed),
            upstream_failures: self.0.upstream_failures.load(Ordering::Relaxed),
        }
    }

    /// Refuses if the listener could not serve a new caller now.
    pub fn check_ready(&self) -> Result<(), Refusal> {
        let ListenerState { gate, listener, .. } = &*self.0;
        gate.check_cluster_contact(listener)?;
        gate.passwords.check_not_revoked(listener)?;
        gate.recorder.check_ready()?;
        listener.credential().map_or(Ok(()), |name| gate.credential(name).check_ready())
    }

    pub fn reload_certificate(&self) {
        let listener = &self.0.listener.name;
        match self.0.certificate.as_ref().map(ListenerCertificate::reload) {
            Some(Ok(())) => tracing::info!(listener, "reloaded the certificate"),
            Some(Err(error)) => tracing::error!(listener, "keeping the previous certificate: {error}"),
            None => {}
        }
    }

    fn warn_throttled(&self, kind: &'static str, text: &str) {
        if self.0.gate.log_throttle.should_log(None, kind) {
            tracing::warn!(listener = self.0.listener.name, "{text}");
        }
    }
}

fn configure_socket(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)
}
