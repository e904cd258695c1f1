//! The endpoints at which pipelines, GitHub and GitLab report leaked values. Each credential's policy decides what
//! happens. No error quotes the request, because any part of it may be a secret.

pub(crate) mod github;
pub(crate) mod github_keys;
mod gitlab;
mod limits;
mod lookup;

use std::{sync::Arc, time::Instant};

use axum::{
    Router,
    body::Bytes,
    extract::{Request, State},
    http::{StatusCode, request::Parts},
    response::Response,
    routing::{get, post},
};
use document::Leak;
use github_keys::GitHubKeys;
use leak::{MAX_FINDINGS, Report, ReportError};
pub use limits::REPORT_BODIES;
use limits::ReportRate;
pub use lookup::{CheckedReport, LeakLookup, MatchedValue};
use node::{auth::permission::Action, service::context::ServiceContext};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;

use crate::{problem::ProblemResponse, remaining_access, response::json_response};

pub(crate) const REPORTS_PATH: &str = "/v1/leak-reports";
// GitHub and GitLab send no bearer token. Their paths are outside `/v1/`, because there the body would be discarded.
pub(crate) const GITHUB_PATH: &str = "/leaks/github";
pub(crate) const GITLAB_TYPES_PATH: &str = "/leaks/gitlab/v1/revocable_token_types";
pub(crate) const GITLAB_REVOKE_PATH: &str = "/leaks/gitlab/v1/revoke_tokens";
const REASON: &str = "reported by a secret scanner";

pub(crate) fn routes(context: &Arc<ServiceContext>) -> Router {
    let config = context.node.as_ref().map(|node| node.leaks.clone()).unwrap_or_default();
    let endpoints = LeakEndpoints {
        context: Arc::clone(context),
        github_keys: config.github_keys_url.map(GitHubKeys::new),
        gitlab_rules: config.gitlab_rules,
        rate: ReportRate::new(Instant::now()),
    };
    Router::new()
        .route(REPORTS_PATH, post(receive_report))
        .route(GITHUB_PATH, post(github::receive_report))
        .route(GITLAB_TYPES_PATH, get(gitlab::list_token_types))
        .route(GITLAB_REVOKE_PATH, post(gitlab::revoke_tokens))
        .with_state(Arc::new(endpoints))
}

struct LeakEndpoints {
    context: Arc<ServiceContext>,
    github_keys: Option<Arc<GitHubKeys>>,
    gitlab_rules: Vec<String>,
    rate: ReportRate,
}

impl LeakEndpoints {
    /// Checks the caller's permission and rate.
    async fn admit(&self, head: &Parts) -> Result<(), ProblemResponse> {
        let call = self.context.authorize(&lookup::service_request(head, ()), Action::CheckLeaks).await?;
        self.rate.admit(&call.caller.token, Instant::now())
    }

    /// Handles the list of tokens that GitHub and GitLab send.
    async fn report_tokens(
        &self,
        head: &Parts,
        source: &'static str,
        body: Bytes,
    ) -> Result<StatusCode, ProblemResponse> {
        let lookup = LeakLookup::new(&self.context, head);
        let checked = lookup.check(REASON.to_owned(), move |report| add_tokens(report, &body)).await?;
        let checked = CheckedReport { source, ..checked };
        let leaks = lookup.report(&checked, "").await?;
        for warning in checked.warnings.iter().cloned().chain(checked.unreported(&leaks)) {
            tracing::warn!(source, warning, "a leak report was not handled completely");
        }
        Ok(StatusCode::NO_CONTENT)
    }
}

async fn receive_report(
    State(endpoints): State<Arc<LeakEndpoints>>,
    request: Request,
) -> Result<Response, ProblemResponse> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct ReportQuery {
        name: Option<String>,
    }
    let (head, body) = request.into_parts();
    endpoints.admit(&head).await?;
    let ReportQuery { name } =
        serde_urlencoded::from_str(head.uri.query().unwrap_or_default()).map_err(|_| {
            ProblemResponse::malformed("the only query parameter is `name`; send the report as the body")
        })?;
    let body = REPORT_BODIES.read(body).await?;
    let lookup = LeakLookup::new(&endpoints.context, &head);
    let read = move |report: &mut Report| Ok(report.add_input(name.as_deref().unwrap_or("request"), &body)?);
    let checked = lookup.check(REASON.to_owned(), read).await?;
    let leaks = lookup.report(&checked, "").await?;
    let warnings: Vec<_> = checked.warnings.iter().cloned().chain(checked.unreported(&leaks)).collect();
    let mut leaks: Vec<_> = leaks.iter().map(Leak::from).collect();
    remaining_access::add_to_leaks(&endpoints.context, &mut leaks);
    let result = json!({
        "leaks": leaks,
        "complete": warnings.is_empty(),
        "warnings": warnings,
        "scoped": checked.is_scoped,
        "searched": checked.searched,
        "limits": checked.limits,
    });
    Ok(json_response(StatusCode::OK, &result))
}

fn add_tokens(report: &mut Report, body: &[u8]) -> Result<(), ProblemResponse> {
    #[derive(Deserialize)]
    struct FoundToken {
        /// Required, but GitLab sends `null` for a finding without an extract.
        #[serde(deserialize_with = "Option::deserialize")]
        token: Option<String>,
        #[serde(alias = "url")]
        location: Option<String>,
    }
    // Count the tokens first, which needs no memory, because the parsed tokens are larger than the body.
    if serde_json::from_slice::<Vec<IgnoredAny>>(body).is_ok_and(|tokens| tokens.len() > MAX_FINDINGS) {
        return Err(ReportError::TooManyFindings.into());
    }
    let tokens: Vec<FoundToken> = serde_json::from_slice(body).map_err(|error| {
        let position = format!("line {}, column {}", error.line(), error.column());
        ProblemResponse::malformed(format!(
            "the body is not a JSON array of objects with a `token` ({position})"
        ))
    })?;
    let values = tokens.iter().map(|found| {
        (found.token.as_deref().unwrap_or_default(), found.location.as_deref().unwrap_or_default())
    });
    Ok(report.add_values(values)?)
}
