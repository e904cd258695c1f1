//! Sends requests through a proxy's tunnels. reqwest's own proxy support would pass the host name to the proxy, which
//! could resolve it to a different address from the one that the guard checked.

use std::{
    error::Error as _,
    fmt,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http::{HeaderValue, Uri, header};
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::{Client, Error},
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use reqwest::{Body, Request, Response, Url};
use rustls::ClientConfig;
use tokio::{net::TcpStream, time::timeout};

use super::{
    IDLE_TIMEOUT, RawResponse, USER_AGENT, describe_request_error, guard::AddressGuard, proxy::OutboundProxy,
    read_response, with_causes,
};
use crate::Fault;

#[derive(Clone)]
pub(super) struct ProxiedClient {
    client: Client<HttpsConnector<TunnelConnector>, Body>,
    proxy: Arc<OutboundProxy>,
    timeout: Duration,
}

#[derive(Clone)]
struct TunnelConnector {
    proxy: Arc<OutboundProxy>,
    address_guard: Option<Arc<AddressGuard>>,
    timeout: Duration,
}

impl ProxiedClient {
    pub(super) fn new(
        proxy: Arc<OutboundProxy>,
        tls: Arc<ClientConfig>,
        address_guard: Option<Arc<AddressGuard>>,
        time_limit: Duration,
    ) -> Self {
        // Tunnels time out before the request does, so that the error names the proxy.
        let tunnels =
            TunnelConnector { proxy: Arc::clone(&proxy), address_guard, timeout: time_limit * 3 / 4 };
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(1)
            .build(HttpsConnector::from((tunnels, tls)));
        Self { client, proxy, timeout: time_limit }
    }

    pub(super) fn handles(&self, url: &Url) -> bool {
        url.scheme() == "https" && url.host_str().is_some_and(|host| self.proxy.handles(host))
    }

    pub(super) async fn send_raw(&self, request: Request, max_bytes: usize) -> Result<RawResponse, Fault> {
        let time_limit = request.timeout().copied().unwrap_or(self.timeout);
        let mut request = http::Request::<Body>::try_from(request)
            .map_err(|error| Fault::unreachable(describe_request_error(&error)))?;
        for (name, value) in [(header::USER_AGENT, USER_AGENT), (header::ACCEPT, "*/*")] {
            request.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
        }
        let exchange = async {
            let response = self.client.request(request).await.map_err(|error| classify_error(&error))?;
            read_response(Response::from(response.map(Body::wrap)), max_bytes).await
        };
        let timed_out = |_| Err(Fault::response_lost("the request through the proxy timed out"));
        timeout(time_limit, exchange).await.unwrap_or_else(timed_out)
    }
}

fn classify_error(error: &Error) -> Fault {
    if let Some(fault) = error.source().and_then(|cause| cause.downcast_ref::<Fault>()) {
        return fault.clone();
    }
    if error.is_connect() {
        return Fault::unreachable(with_causes("failed to connect through the proxy", error));
    }
    Fault::response_lost(with_causes("the connection through the proxy was lost before the response", error))
}

impl tower::Service<Uri> for TunnelConnector {
    type Response = TokioIo<TcpStream>;
    type Error = Fault;
    type Future = BoxFuture<'static, Result<Self::Response, Fault>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Fault>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { proxy, address_guard, timeout: time_limit } = self.clone();
        Box::pin(async move {
            let (host, port) = (uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(443));
            proxy.open_tunnel(host, port, address_guard.as_deref(), time_limit).await.map(TokioIo::new)
        })
    }
}

impl fmt::Debug for ProxiedClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.proxy.fmt(f)
    }
}
