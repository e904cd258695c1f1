//! An error that is shown beside a form, which keeps its input.

use axum::http::StatusCode;
use http_api::problem::ProblemResponse;
use maud::{Html, html};
use tonic::Status;

use crate::components::render_message;

#[derive(Debug)]
pub(crate) struct FormError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
    /// The next step, if the message does not name one.
    remedy: String,
    /// The name of the input that is wrong, if it is known.
    input: String,
}

impl FormError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), remedy: String::new(), input: String::new() }
    }

    pub(crate) fn from_problem(problem: ProblemResponse) -> Self {
        let (status, problem) = (problem.status(), problem.into_document());
        Self { remedy: problem.remedy, ..Self::new(status, problem.detail) }
    }

    pub(crate) fn at(input: &str, message: impl Into<String>) -> Self {
        Self { input: input.to_owned(), ..Self::new(StatusCode::BAD_REQUEST, message) }
    }

    /// Whether the error concerns an input. The API quotes fields in its messages, as in `timing.every_ms`.
    pub(super) fn concerns(&self, input: &str) -> bool {
        if !self.input.is_empty() {
            return self.input == input;
        }
        // The input for that field is named as in YAML, such as `spec.timing.every`. The leading dot makes the
        // comparison match only whole segments.
        let normalize =
            |path: &str| format!(".{}", path.trim_end_matches("_ms").replace('_', "").to_lowercase());
        let input = normalize(input);
        self.status == StatusCode::BAD_REQUEST
            && document::quoted_names(&self.message).any(|quoted| input.ends_with(&normalize(quoted)))
    }

    pub(crate) fn render(&self) -> Html {
        html! {
            div.callout.error role="alert" {
                p { (render_message(&super::capitalize(&self.message))) }
                @if !self.remedy.is_empty() { p { "Next: " (render_message(&self.remedy)) } }
            }
        }
    }
}

impl From<Status> for FormError {
    fn from(status: Status) -> Self {
        let problem = ProblemResponse::from(status);
        let (status, problem) = (problem.status(), problem.into_document());
        // The position in the request and the advice for invalid requests only help somebody who wrote a file.
        let message = api::position::strip_named_prefix(&problem.detail).unwrap_or(&problem.detail);
        let remedy = if status == StatusCode::BAD_REQUEST { String::new() } else { problem.remedy.clone() };
        Self { remedy, ..Self::new(status, message) }
    }
}
