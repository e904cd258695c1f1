//! Sends ACME requests through the node's HTTP client, which applies its proxy, CAs and size limit.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};
use provider_sdk::{
    Fault,
    http::{OutboundHttpClient, check_url},
};

use crate::order::CertificateOrder;

#[derive(Clone)]
pub struct AcmeTransport {
    pub http: OutboundHttpClient,
    /// The order that a `Retry-After` pauses. A limit may apply to its names only, so other orders go on.
    pub order: Option<Arc<CertificateOrder>>,
}

impl HttpClient for AcmeTransport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let transport = self.clone();
        Box::pin(
            async move { send(&transport, request).await.map_err(|fault| Error::Other(Box::new(fault))) },
        )
    }
}

/// The last part of a problem's type, such as `rateLimited`.
pub fn problem_type(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or_default()
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors are all reported alike")]
pub fn to_fault(error: Error) -> Fault {
    match error {
        Error::Api(problem) => match problem_type(&problem) {
            "badNonce" | "serverInternal" | "rateLimited" => Fault::retryable(problem),
            "externalAccountRequired" => {
                Fault::rejected(problem).with_advice("register `account_key` with another ACME client first")
            }
            _ => Fault::rejected(problem),
        },
        Error::Json(error) => Fault::retryable(format!("the response is not valid ACME: {error}"))
            .with_advice("check that `url` is the server's directory"),
        Error::Other(error) => error.downcast::<Fault>().map_or_else(Fault::retryable, |fault| *fault),
        error => Fault::retryable(error),
    }
}

async fn send(
    AcmeTransport { http, order }: &AcmeTransport,
    request: Request<BodyWrapper<Bytes>>,
) -> Result<BytesResponse, Fault> {
    let (head, body) = request.into_parts();
    let url = head.uri.to_string();
    check_url(&url)
        .map_err(|error| Fault::rejected(format!("the ACME server sent an unusable URL: {error}")))?;
    let Ok(body) = body.collect().await;
    if let Some(order) = order {
        order.wait_out_pause().await?;
    }
    let received =
        http.send(http.request(head.method, &url).headers(head.headers).body(body.to_bytes())).await?;
    if let (Some(order), Some(seconds), 429 | 503) = (order, received.retry_after, received.status.as_u16()) {
        order.pause_for(seconds, received.to_fault(&received.readable_text()).message);
    }
    if received.status.is_server_error() {
        return Err(Fault::unreachable(received.to_fault(&received.readable_text())));
    }
    let mut response = Response::new(Full::new(Bytes::copy_from_slice(&received.body)));
    *response.status_mut() = received.status;
    *response.headers_mut() = received.headers;
    Ok(response.into())
}
