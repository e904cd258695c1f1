//! The page frame and error pages.

use axum::{
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Redirect, Response},
};
use http_api::problem::ProblemResponse;
use maud::{DOCTYPE, Markup, PreEscaped, html};
use tonic::Status;

pub(super) use crate::live::{live_region, live_region_with_stage};
use crate::{
    HOME,
    components::render_message,
    findings,
    live::{render_connection_warnings, render_frame_parts, render_status_line},
    login, menu, notice,
    request::PageRequest,
    with_security_headers,
};

pub(super) type PageResult = Result<Response, PageError>;

/// Renders a full page with navigation. For a live refresh, renders only the parts that can change.
#[expect(clippy::unnecessary_wraps, reason = "handlers return its result directly")]
pub(super) fn render_page(request: &PageRequest, title: &str, body: &Markup) -> PageResult {
    let count = findings::attention_count(request);
    let content = html! { h1 { (title) } (hide_repeated_caption(title, body)) };
    if request.is_refresh {
        return Ok(html_response(
            StatusCode::OK,
            html! { (render_frame_parts(request, count)) div id="content" { (content) } },
        ));
    }
    let (notices, cookies) = notice::take_notices(request);
    let inner = html! {
        header data-now=(request.now.0) {
            a.brand href=(HOME) { "Revolve" }
            (menu::render_menu(request, count))
            (render_status_line(request))
            form.me method="post" action="/ui/leave" {
                span { (request.caller.principal) " (" (request.caller.role.as_str()) ")" }
                button { "Sign out" }
            }
        }
        main id="main" tabindex="-1" { (render_connection_warnings(request)) (notices) div id="content" { (content) } }
    };
    let title = if count == 0 { title.to_owned() } else { format!("({count}) {title}") };
    let mut response = render_html_document(StatusCode::OK, &title, &inner);
    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

/// Visually hides a table caption that repeats the page title. Screen readers still read it.
fn hide_repeated_caption(title: &str, body: &Markup) -> Markup {
    let title = html! { (title) }.into_string();
    PreEscaped(body.0.replace(&format!("<caption>{title}"), &format!("<caption class=\"hidden\">{title}")))
}

/// Renders a page without navigation, for sign-in and errors.
pub(super) fn render_bare_page(status: StatusCode, title: &str, body: &Markup) -> Response {
    let inner = html! {
        header { a.brand href=(HOME) { "Revolve" } }
        main.narrow id="main" tabindex="-1" { h1 { (title) } (body) }
    };
    render_html_document(status, title, &inner)
}

fn render_html_document(status: StatusCode, title: &str, inner: &Markup) -> Response {
    let version = node::version::current_version();
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Revolve" }
                link rel="stylesheet" href={ "/ui/style.css?" (version) };
                link rel="icon" href="/ui/icon.svg";
                script type="module" src={ "/ui/script.js?" (version) } {}
            }
            body {
                a.skip href="#main" { "Skip to the content" }
                (inner)
            }
        }
    };
    html_response(status, page)
}

pub(super) fn html_response(status: StatusCode, page: Markup) -> Response {
    (
        status,
        [(header::CONTENT_TYPE, "text/html; charset=utf-8")],
        replace_invisible_chars(&page.into_string()),
    )
        .into_response()
}

/// Replaces characters that hide or reorder text, so that a crafted reason cannot mislead an approver.
fn replace_invisible_chars(page: &str) -> String {
    page.replace(|c| matches!(c, '\u{200b}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'), "\u{fffd}")
}

/// The fallback handler for paths that match neither a page nor a gRPC method.
pub async fn handle_unknown_path(request: Request) -> Response {
    let is_grpc = |content_type: &HeaderValue| content_type.as_bytes().starts_with(b"application/grpc");
    if request.headers().get(header::CONTENT_TYPE).is_some_and(is_grpc) {
        return Status::unimplemented("unknown gRPC method").into_http();
    }
    let path = request.uri().path();
    with_security_headers(match path.strip_suffix('/').filter(|path| path.starts_with(HOME)) {
        Some(path) => Redirect::to(path).into_response(),
        None => PageError::not_found("page", path).into_response(),
    })
}

#[derive(Debug)]
pub(super) struct PageError(Box<ProblemResponse>);

impl PageError {
    pub(super) fn new(status: StatusCode, message: String) -> Self {
        Self(Box::new(ProblemResponse::new(status, "", message, "")))
    }

    pub(super) fn not_found(kind: &str, name: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("there is no {kind} `{name}`"))
    }

    /// Returns the status, and the rendered message with the suggested next step.
    pub(super) fn into_parts(self) -> (StatusCode, Markup) {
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

impl From<api::FieldError> for PageError {
    fn from(error: api::FieldError) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error.to_string())
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        let (status, explanation) = self.into_parts();
        let title = match status {
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => "Not allowed",
            _ => "That did not work",
        };
        let body = html! {
            (explanation)
            p { a href=(HOME) { "Back to the overview" } " · " a href=(login::PATH) { "Sign in as someone else" } }
        };
        render_bare_page(status, title, &body)
    }
}
