//! The endpoint for GitHub's secret scanning partner program.

use std::sync::Arc;

use axum::{
    body::{Body, Bytes},
    extract::{Request, State},
    http::{StatusCode, request::Parts},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use model::refusal::Code;
use node::{
    auth::{
        authenticator::{ANONYMOUS, AUTHENTICATED, Caller},
        permission::Action,
    },
    error::CallError,
};

use super::{LeakEndpoints, limits::SIGNED_BODIES};
use crate::problem::ProblemResponse;

pub(crate) const KEY_HEADER: &str = "Github-Public-Key-Identifier";
pub(crate) const SIGNATURE_HEADER: &str = "Github-Public-Key-Signature";
const ACTOR: &str = "github-secret-scanning";

/// Sends no feedback on which values matched. GitHub signs with the same keys for all its partners, so any of them could
/// forward a signed guess to this endpoint.
pub(super) async fn receive_report(
    State(endpoints): State<Arc<LeakEndpoints>>,
    request: Request,
) -> Result<StatusCode, ProblemResponse> {
    let (head, body) = request.into_parts();
    let body = read_signed_body(&endpoints, &head, body).await?;
    let caller = Caller::external_scanner(ACTOR.parse().expect("the actor is a valid token name"));
    let report = async {
        endpoints.admit(&head).await?;
        endpoints.report_tokens(&head, "github", body).await
    };
    AUTHENTICATED.scope(Ok(caller), report).await
}

async fn read_signed_body(
    endpoints: &LeakEndpoints,
    head: &Parts,
    body: Body,
) -> Result<Bytes, ProblemResponse> {
    let header = |name: &str| head.headers.get(name)?.to_str().ok();
    let refuse = |message: &str| {
        let error = CallError::refused(Code::Unauthenticated, message);
        let request_id = header("x-request-id").unwrap_or_default();
        let status = endpoints.context.error_status(request_id, ANONYMOUS, Action::CheckLeaks, "", &error);
        ProblemResponse::from(status)
            .with_remedy("only GitHub can call this path; send other reports to `/v1/leak-reports`")
    };
    let signature = header(SIGNATURE_HEADER).and_then(|text| BASE64_STANDARD.decode(text).ok());
    let (Some(key_id), Some(signature)) = (header(KEY_HEADER), signature) else {
        return Err(refuse(&format!("the request needs `{KEY_HEADER}`, and `{SIGNATURE_HEADER}` in base64")));
    };
    let keys = endpoints.github_keys.as_ref().ok_or_else(not_enabled)?;
    let key = keys.find(key_id).await?.ok_or_else(|| refuse("the signing key is not one of GitHub's"))?;
    let body = SIGNED_BODIES.read(body).await?;
    key.verify(&body, &signature).map_err(|_| refuse("the signature does not match the body"))?;
    Ok(body)
}

pub(crate) fn not_enabled() -> ProblemResponse {
    ProblemResponse::unknown_path().with_remedy("set `leaks.github_keys_url` in the node's configuration")
}
