//! GitLab's Token Revocation API.

use std::{collections::BTreeSet, sync::Arc};

use axum::{
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header::AUTHORIZATION, request::Parts},
    response::Response,
};
use serde_json::json;

use super::{LeakEndpoints, REPORT_BODIES};
use crate::{problem::ProblemResponse, response::json_response};

/// Revolve's own rules, and GitLab's default rules for the kinds of secret that Revolve manages.
const RULE_IDS: [&str; 10] = [
    "revolve-token",
    "revolve-value",
    "Password in URL",
    "AzureEntraClientSecret",
    "GCP API key",
    "Google (GCP) Service-account",
    "gitlab_personal_access_token_routable",
    "Grafana API token",
    "open ai token",
    "Sendgrid API token",
];

/// GitLab requests this list before each report, and leaves out the findings of all other rules.
pub(super) async fn list_token_types(
    State(endpoints): State<Arc<LeakEndpoints>>,
    head: Parts,
) -> Result<Response, ProblemResponse> {
    endpoints.admit(&with_bearer_scheme(head)).await?;
    let rules = RULE_IDS.into_iter().chain(endpoints.gitlab_rules.iter().map(String::as_str));
    let types: BTreeSet<_> =
        rules.map(|rule| format!("gitleaks_rule_id_{}", rule.replace(' ', "_").to_lowercase())).collect();
    Ok(json_response(StatusCode::OK, &json!({ "types": types })))
}

/// Accepts tokens of every type, since only the value identifies a credential.
pub(super) async fn revoke_tokens(
    State(endpoints): State<Arc<LeakEndpoints>>,
    request: Request,
) -> Result<StatusCode, ProblemResponse> {
    let (head, body) = request.into_parts();
    let head = with_bearer_scheme(head);
    endpoints.admit(&head).await?;
    endpoints.report_tokens(&head, "gitlab", REPORT_BODIES.read(body).await?).await
}

/// GitLab sends its configured token as the whole header, without a scheme.
fn with_bearer_scheme(mut head: Parts) -> Parts {
    if let Some(value) = head.headers.get_mut(AUTHORIZATION)
        && !value.as_bytes().contains(&b' ')
        && let Ok(bearer) = HeaderValue::from_bytes(&[b"Bearer ", value.as_bytes()].concat())
    {
        *value = bearer;
    }
    head
}
