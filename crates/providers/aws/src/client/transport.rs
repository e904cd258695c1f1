//! Carries the requests of AWS's clients over [`Http`], so that the node's proxy and authorities apply to them.

use std::{sync::Arc, time::Duration};

use aws_smithy_runtime_api::client::{
    http::{HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn},
    orchestrator::{HttpRequest, HttpResponse},
    result::ConnectorError,
};
use provider_sdk::{
    Fault,
    http::{Http, proxy::Proxy},
    outbound::Outbound,
};

#[derive(Debug)]
struct Transport {
    http: Result<Http, Fault>,
    within: Duration,
}

/// `None` if the node has no such settings: AWS's own client serves then.
pub(super) fn client(connect_timeout: Duration, operation_timeout: Duration) -> Option<SharedHttpClient> {
    let outbound = Outbound::installed();
    if outbound.proxy.is_none() && outbound.ca_file.is_none() {
        return None;
    }
    // AWS's own client follows the environment too.
    let proxy = outbound.proxy.clone().unwrap_or_else(|| Arc::new(Proxy::from_environment()));
    let http = Http::new(None, connect_timeout).map(|http| http.through(proxy));
    Some(http_client_fn(move |settings, _| {
        // The providers of ambient credentials have short timeouts of their own.
        let own = settings.read_timeout().map(|read| read + settings.connect_timeout().unwrap_or_default());
        SharedHttpConnector::new(Transport { http: http.clone(), within: own.unwrap_or(operation_timeout) })
    }))
}

impl HttpConnector for Transport {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let (http, within) = (self.http.clone(), self.within);
        HttpConnectorFuture::new(async move {
            exchange(http, request, within).await.map_err(|fault| ConnectorError::io(fault.into()))
        })
    }
}

async fn exchange(
    http: Result<Http, Fault>,
    request: HttpRequest,
    within: Duration,
) -> Result<HttpResponse, Fault> {
    let (http, unmade) = (http?, || Fault::permanent("the request to AWS cannot be made"));
    let mut sent = http.request(request.method().parse().map_err(|_| unmade())?, request.uri());
    for (name, value) in request.headers().iter_bytes() {
        sent = sent.header(name, value);
    }
    let body = request.body().bytes().ok_or_else(unmade)?.to_vec();
    let answer = http.exchange(sent.body(body).timeout(within)).await?;
    let unread = |_| Fault::lost("AWS gave an answer that cannot be read");
    let status = answer.status.as_u16().try_into().map_err(unread)?;
    let mut response = HttpResponse::new(status, answer.body.to_vec().into());
    for (name, value) in &answer.headers {
        let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
        response.headers_mut().try_append(name.to_string(), value).map_err(unread)?;
    }
    Ok(response)
}
