//! Opens TLS connections to a server and verifies its name.

use std::{io, pin::Pin, sync::Arc, time::Duration};

use http::Uri;
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tower::Service;

use crate::{ConnectionTracker, TrackedStream};

/// Opens TLS connections. It is a `tower` service because tonic requires one.
#[derive(Clone)]
pub struct TrackedTlsConnector {
    connector: TlsConnector,
    name: ServerName<'static>,
    connections: ConnectionTracker,
    timeout: Duration,
    tcp: HttpConnector,
}

impl TrackedTlsConnector {
    /// Requires a server certificate for `name`. `timeout` includes the handshake, because the kernel accepts
    /// connections even for a hung process.
    #[must_use]
    pub fn new(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        connections: ConnectionTracker,
        timeout: Duration,
    ) -> Self {
        Self {
            connector: config.into(),
            name,
            connections,
            timeout,
            tcp: split_connect_timeout(HttpConnector::new(), timeout),
        }
    }

    async fn connect(mut self, uri: Uri) -> io::Result<TokioIo<TrackedStream<TlsStream<TcpStream>>>> {
        let stream = self.tcp.call(uri).await.map_err(io::Error::other)?.into_inner();
        let stream = self.connector.connect(self.name, stream).await?;
        let peer_certificate =
            stream.get_ref().1.peer_certificates().and_then(|chain| chain.first()).cloned();
        Ok(TokioIo::new(self.connections.track(stream, peer_certificate)))
    }
}

/// Splits the timeout among a name's addresses: the first may be dead or firewalled.
fn split_connect_timeout<R>(mut tcp: HttpConnector<R>, timeout: Duration) -> HttpConnector<R> {
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(timeout));
    tcp.set_happy_eyeballs_timeout(Some(timeout / 4));
    tcp
}

impl Service<Uri> for TrackedTlsConnector {
    type Response = TokioIo<TrackedStream<TlsStream<TcpStream>>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<io::Result<()>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = tokio::time::timeout(self.timeout, self.clone().connect(uri));
        Box::pin(async move { connecting.await? })
    }
}

#[cfg(test)]
mod tests {
    use std::{future::ready, net::SocketAddr};

    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn connects_when_the_first_address_of_a_name_is_dead() {
        let alive = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let alive = alive.local_addr().unwrap();
        // The kernel drops connection attempts once the accept queue is full.
        let dead = SocketAddr::from(([127, 0, 0, 2], alive.port()));
        let silent = TcpSocket::new_v4().unwrap();
        silent.bind(dead).unwrap();
        let _listener = silent.listen(0).unwrap();
        let mut queue = Vec::new();
        let step = Duration::from_millis(100);
        while let Ok(stream) = tokio::time::timeout(step, TcpStream::connect(dead)).await {
            queue.push(stream.unwrap());
        }
        let names = tower::service_fn(move |_| ready(Ok::<_, io::Error>(vec![dead, alive].into_iter())));
        let timeout = Duration::from_secs(1);
        let mut tcp = split_connect_timeout(HttpConnector::new_with_resolver(names), timeout);
        let uri = format!("https://node:{}", alive.port()).parse().unwrap();
        let reached = tokio::time::timeout(timeout, tcp.call(uri)).await.unwrap().unwrap();
        assert_eq!(reached.inner().peer_addr().unwrap(), alive);
    }
}
