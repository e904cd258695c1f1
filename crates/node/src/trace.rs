//! Gives each call a tracing span and a request id. The id comes from the caller's `x-request-id` or `traceparent`
//! header, or is generated.

use std::sync::{
    LazyLock,
    atomic::{AtomicU64, Ordering},
};

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderValue},
    middleware::Next,
    response::Response,
};
use cluster::trace::{ORIGIN, TARGET};
use tonic::metadata::MetadataMap;
use tracing::{Instrument as _, Span, debug_span, field::Empty};

/// Carries the request id, in requests and responses.
pub(crate) const REQUEST_ID: &str = "x-request-id";
/// W3C Trace Context.
const TRACEPARENT: &str = "traceparent";
const MAX_ID_BYTES: usize = 64;

/// Runs the call in its span, and returns the request id to the caller.
pub async fn with_span(mut request: Request, next: Next) -> Response {
    let caller_trace = TraceContext::from_headers(request.headers());
    let mut id = choose_request_id(request.headers(), caller_trace.as_ref());
    // The id never repeats, so HTTP/2 should not keep it in its header table.
    id.set_sensitive(true);
    request.headers_mut().insert(REQUEST_ID, id.clone());
    let span = debug_span!(
        target: TARGET, "call", request_id = id.to_str().unwrap_or_default(), method = request.uri().path(),
        trace_id = Empty, actor = Empty, object = Empty
    );
    let mut response = if span.is_disabled() {
        next.run(request).await
    } else {
        let trace = caller_trace.unwrap_or_else(TraceContext::new);
        span.record("trace_id", &trace.id);
        ORIGIN.scope(trace.to_traceparent(), next.run(request)).instrument(span).await
    };
    response.headers_mut().insert(REQUEST_ID, id);
    response
}

/// Returns the request id, which is empty if the call did not pass through [`with_span`].
pub(crate) fn request_id(metadata: &MetadataMap) -> String {
    metadata.get(REQUEST_ID).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned()
}

pub(crate) fn record_actor(actor: &str) {
    Span::current().record("actor", actor);
}

pub(crate) fn record_object(kind: &str, name: &str) {
    Span::current().record("object", tracing::field::display(format_args!("{kind}/{name}")));
}

fn choose_request_id(headers: &HeaderMap, trace: Option<&TraceContext>) -> HeaderValue {
    let is_valid = |id: &&HeaderValue| {
        let plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(byte);
        (1..=MAX_ID_BYTES).contains(&id.len()) && id.as_bytes().iter().all(plain)
    };
    let caller_id = headers.get(REQUEST_ID).filter(is_valid).cloned();
    let text = || trace.map_or_else(generate_request_id, |trace| trace.id.clone());
    caller_id.unwrap_or_else(|| HeaderValue::try_from(text()).expect("hexadecimal digits and a hyphen"))
}

/// Generates an id that is unique across nodes.
fn generate_request_id() -> String {
    static PROCESS: LazyLock<u64> = LazyLock::new(rand::random);
    static CALLS: AtomicU64 = AtomicU64::new(0);
    format!("{:016x}-{:x}", *PROCESS, CALLS.fetch_add(1, Ordering::Relaxed))
}

#[derive(Debug, PartialEq, Eq)]
struct TraceContext {
    id: String,
    parent: String,
}

impl TraceContext {
    fn new() -> Self {
        Self {
            id: format!("{:032x}", rand::random::<u128>()),
            parent: format!("{:016x}", rand::random::<u64>()),
        }
    }

    /// Parses the caller's `traceparent` header. Versions after 00 may carry more fields, which are ignored. Version ff
    /// is invalid (W3C Trace Context, section 3.2.4).
    fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let text = headers.get(TRACEPARENT)?.to_str().ok()?;
        let mut parts = text.split('-');
        let (version, id, parent, flags) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        let is_hex = |text: &str, length: usize| {
            text.len() == length
                && text.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
        };
        let is_nonzero = |text: &str| text.bytes().any(|byte| byte != b'0');
        let is_supported_version =
            if version == "00" { parts.next().is_none() } else { is_hex(version, 2) && version != "ff" };
        let is_valid = is_supported_version
            && is_hex(id, 32)
            && is_hex(parent, 16)
            && is_hex(flags, 2)
            && is_nonzero(id)
            && is_nonzero(parent);
        is_valid.then(|| Self { id: id.to_owned(), parent: parent.to_owned() })
    }

    fn to_traceparent(&self) -> String {
        format!("00-{}-{}-01", self.id, self.parent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn only_a_valid_traceparent_is_adopted() {
        let read = |text: &str| TraceContext::from_headers(&headers(&[(TRACEPARENT, text)]));
        assert_eq!(read(TRACE).unwrap().to_traceparent(), TRACE);
        for newer_version in [
            "01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "cc-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-what-is-new",
        ] {
            assert_eq!(read(newer_version).unwrap().to_traceparent(), TRACE);
        }
        for invalid in [
            "",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "1-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7",
        ] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
        let generated = TraceContext::new();
        assert_eq!(read(&generated.to_traceparent()), Some(generated));
    }

    #[test]
    fn the_callers_request_id_is_used_if_it_is_safe_to_print() {
        let id_for = |pairs: &[(&'static str, &str)]| {
            let headers = headers(pairs);
            choose_request_id(&headers, TraceContext::from_headers(&headers).as_ref())
                .to_str()
                .unwrap()
                .to_owned()
        };
        assert_eq!(id_for(&[(REQUEST_ID, "job-17.a")]), "job-17.a");
        assert_eq!(id_for(&[(TRACEPARENT, TRACE)]), "4bf92f3577b34da6a3ce929d0e0e4736");
        assert_eq!(id_for(&[(REQUEST_ID, "job-17"), (TRACEPARENT, TRACE)]), "job-17");
        for invalid in ["", "two words", "a\"b", &"x".repeat(65)] {
            assert!(id_for(&[(REQUEST_ID, invalid)]) != invalid, "{invalid}");
        }
        assert_ne!(id_for(&[]), id_for(&[]));
    }
}
