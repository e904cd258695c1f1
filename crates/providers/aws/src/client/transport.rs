//! Sends the requests of the AWS SDK through [`OutboundHttpClient`], so that the node's proxy and CAs apply to them.

use std::{sync::Arc, time::Duration};

use aws_smithy_runtime_api::client::{
    http::{HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn},
    orchestrator::{HttpRequest, HttpResponse},
    result::ConnectorError,
};
use provider_sdk::{
    Fault,
    http::{OutboundHttpClient, proxy::OutboundProxy},
    outbound::OutboundSettings,
};

#[derive(Debug)]
struct OutboundConnector {
    /// If the client could not be built, each call fails with that error.
    http: Result<OutboundHttpClient, Fault>,
    timeout: Duration,
}

/// Returns `None` if the node has neither a proxy nor a CA file. The SDK then uses its default client.
pub(super) fn custom_http_client(
    connect_timeout: Duration,
    operation_timeout: Duration,
) -> Option<SharedHttpClient> {
    let outbound = OutboundSettings::installed();
    // The default client would ignore an invalid proxy in the environment, whereas ours reports it.
    if outbound.proxy.is_none() && outbound.ca_file.is_none() && OutboundProxy::from_environment().is_ok() {
        return None;
    }
    let http = proxied_client(connect_timeout);
    Some(http_client_fn(move |settings, _| {
        // The providers of ambient credentials have short timeouts of their own.
        let sdk_timeout =
            settings.read_timeout().map(|read| read + settings.connect_timeout().unwrap_or_default());
        SharedHttpConnector::new(OutboundConnector {
            http: http.clone(),
            timeout: sdk_timeout.unwrap_or(operation_timeout),
        })
    }))
}

/// Uses the node's proxy or, like the SDK's default client, the one in the environment.
pub(super) fn proxied_client(timeout: Duration) -> Result<OutboundHttpClient, Fault> {
    let proxy = match &OutboundSettings::installed().proxy {
        Some(proxy) => Arc::clone(proxy),
        None => Arc::new(OutboundProxy::from_environment()?),
    };
    Ok(OutboundHttpClient::new(None, timeout)?.with_proxy(proxy))
}

impl HttpConnector for OutboundConnector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let (http, time_limit) = (self.http.clone(), self.timeout);
        HttpConnectorFuture::new(async move {
            send_request(http, request, time_limit).await.map_err(|fault| ConnectorError::io(fault.into()))
        })
    }
}

async fn send_request(
    http: Result<OutboundHttpClient, Fault>,
    request: HttpRequest,
    time_limit: Duration,
) -> Result<HttpResponse, Fault> {
    let (http, invalid_request) = (http?, || Fault::permanent("failed to build the request to AWS"));
    let mut builder = http.request(request.method().parse().map_err(|_| invalid_request())?, request.uri());
    for (name, value) in request.headers().iter_bytes() {
        builder = builder.header(name, value);
    }
    let body = request.body().bytes().ok_or_else(invalid_request)?.to_vec();
    let received = http.send_raw(builder.body(body).timeout(time_limit)).await?;
    let invalid_response = |_| Fault::response_lost("failed to parse the response from AWS");
    let status = received.status.as_u16().try_into().map_err(invalid_response)?;
    let mut response = HttpResponse::new(status, received.body.to_vec().into());
    for (name, value) in &received.headers {
        let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
        response.headers_mut().try_append(name.to_string(), value).map_err(invalid_response)?;
    }
    Ok(response)
}
