//! The error type of page handlers, and the page that shows it.

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use http_api::problem::ProblemResponse;
use maud::{Html, html};
use provider_sdk::params::ParamError;
use tonic::Status;

use crate::{HOME, components::render_message, document::render_bare_page, redirects::SIGN_IN_PATH};

pub(super) type PageResult = Result<Response, PageError>;

#[derive(Debug)]
pub(super) struct PageError(Box<ProblemResponse>);

impl PageError {
    pub(super) fn new(status: StatusCode, message: String) -> Self {
        Self(Box::new(ProblemResponse::new(status, "", message, "")))
    }

    pub(super) fn not_found(kind: &str, name: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("there is no {kind} `{name}`"))
    }

    /// Like [`Self::not_found`], but if the slim build leaves this kind out, says how to get it.
    pub(super) fn unknown_kind(noun: &str, name: &str) -> Self {
        if provider_sdk::is_omitted_kind(name) {
            return Self::new(StatusCode::NOT_FOUND, ParamError::OmittedKind(name.to_owned()).to_string());
        }
        Self::not_found(noun, name)
    }

    /// Returns the status, and the rendered message with the suggested next step.
    pub(super) fn into_parts(self) -> (StatusCode, Html) {
        let (status, problem) = (self.0.status(), self.0.into_document());
        let explanation = html! {
            p role="alert" { (render_message(&problem.detail)) }
            @if !problem.remedy.is_empty() { p { "Next: " (render_message(&problem.remedy)) } }
        };
        (status, explanation)
    }

    #[cfg(test)]
    pub(super) const fn status(&self) -> StatusCode {
        self.0.status()
    }
}

impl From<Status> for PageError {
    fn from(status: Status) -> Self {
        Self(Box::new(status.into()))
    }
}

impl From<ProblemResponse> for PageError {
    fn from(problem: ProblemResponse) -> Self {
        Self(Box::new(problem))
    }
}

impl From<document::FieldError> for PageError {
    fn from(error: document::FieldError) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error.to_string())
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        let (status, explanation) = self.into_parts();
        let title = match status {
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => "Not allowed",
            _ => "The request failed",
        };
        let body = html! {
            (explanation)
            p { a href=(HOME) { "Back to the overview" } " · " a href=(SIGN_IN_PATH) { "Sign in as someone else" } }
        };
        render_bare_page(status, title, &body)
    }
}
