//! Serves the gate's health checks and metrics over plain HTTP.

use std::{
    convert::Infallible,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use ::http::{Method, Request, Response, StatusCode, header};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use prometheus_client::{
    encoding::text::encode,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};
use tokio::{
    net::TcpListener,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::session::{GateContext, ListenerHandle};

/// Further connections wait in the kernel's accept queue.
const MAX_CONNECTIONS: usize = 64;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

type Labels = [(&'static str, String); 1];

pub(crate) struct MonitoringServer {
    pub gate: Arc<GateContext>,
    pub listeners: Vec<ListenerHandle>,
    pub draining: CancellationToken,
}

impl MonitoringServer {
    /// Runs until it is dropped.
    pub async fn serve(self, socket: TcpListener) {
        let (monitor, mut connections) = (Arc::new(self), JoinSet::new());
        loop {
            while connections.try_join_next().is_some() {}
            if connections.len() >= MAX_CONNECTIONS {
                connections.join_next().await;
            }
            let stream = match socket.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::debug!(%error, "failed to accept a monitoring connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let monitor = Arc::clone(&monitor);
            let service =
                service_fn(move |request| std::future::ready(Ok::<_, Infallible>(monitor.respond(&request))));
            let connection =
                http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
            connections.spawn(async move {
                if !matches!(timeout(REQUEST_TIMEOUT, connection).await, Ok(Ok(()))) {
                    tracing::debug!("a monitoring connection closed without a complete request");
                }
            });
        }
    }

    fn respond<B>(&self, request: &Request<B>) -> Response<Full<Bytes>> {
        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        let (status, media_type, body) = match request.uri().path() {
            "/livez" if is_read => (StatusCode::OK, PLAIN_TEXT, "ok\n".to_owned()),
            "/readyz" if is_read => match self.reasons_not_ready().as_slice() {
                [] => (StatusCode::OK, PLAIN_TEXT, "ok\n".to_owned()),
                reasons => (StatusCode::SERVICE_UNAVAILABLE, PLAIN_TEXT, reasons.join("\n") + "\n"),
            },
            "/metrics" if is_read => (StatusCode::OK, OPEN_METRICS, self.encode_metrics()),
            _ => (StatusCode::NOT_FOUND, PLAIN_TEXT, "use GET /livez, /readyz or /metrics\n".to_owned()),
        };
        let response = Response::builder().status(status).header(header::CONTENT_TYPE, media_type);
        response.body(Full::from(body)).expect("the status and the header are constants")
    }

    fn reasons_not_ready(&self) -> Vec<String> {
        if self.draining.is_cancelled() || self.gate.stopping.is_cancelled() {
            return vec!["the gate is shutting down".to_owned()];
        }
        let reason = |listener_handle: &ListenerHandle| {
            Some(format!(
                "listener `{}`: {}",
                listener_handle.listener().name,
                listener_handle.check_ready().err()?
            ))
        };
        self.listeners.iter().filter_map(reason).collect()
    }

    fn encode_metrics(&self) -> String {
        let mut registry = Registry::with_prefix("revolve_gate");
        let is_ready = i64::from(self.reasons_not_ready().is_empty());
        registry.register("ready", "1 when /readyz returns 200", ConstGauge::new(is_ready));
        if let Some(age) = self.gate.review_age() {
            let help = "Time since the cluster last confirmed the gate's sessions and policies";
            registry.register("cluster_contact_age_seconds", help, ConstGauge::new(age.as_secs_f64()));
        }
        let [open, version, failing, holders] = [
            ("connections", "Open connections of callers"),
            ("login_version", "The version that new connections use, or 0 for none"),
            ("login_failing", "1 while the newest version does not work at the callers' databases"),
            ("old_login_holders", "Connections and requests that still use a replaced version"),
        ]
        .map(|(name, help)| {
            let family = Family::<Labels, Gauge<u64, AtomicU64>>::default();
            registry.register(name, help, family.clone());
            family
        });
        let [accepted, refused, upstream_failures] = [
            ("accepted_connections", "Connections that callers have opened"),
            ("refused_callers", "Callers that were not admitted"),
            ("upstream_login_failures", "Connections to PostgreSQL that could not be opened for callers"),
        ]
        .map(|(name, help)| {
            let family = Family::<Labels, Counter>::default();
            registry.register(name, help, family.clone());
            family
        });
        for listener_handle in &self.listeners {
            let (labels, stats) =
                ([("listener", listener_handle.listener().name.clone())], listener_handle.stats());
            open.get_or_create(&labels).set(stats.open as u64);
            accepted.get_or_create(&labels).inc_by(stats.accepted);
            refused.get_or_create(&labels).inc_by(stats.refused);
            upstream_failures.get_or_create(&labels).inc_by(stats.upstream_failures);
        }
        for (name, stats) in self.gate.credential_stats() {
            let labels = [("credential", name.escape_default().to_string())];
            version.get_or_create(&labels).set(stats.version.into());
            failing.get_or_create(&labels).set(stats.is_failing.into());
            holders.get_or_create(&labels).set(stats.old_login_holders as u64);
        }
        let mut text = String::new();
        encode(&mut text, &registry).expect("writing to a string cannot fail");
        text
    }
}
