//! The page frame, and the response to an unknown path.

use axum::{
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Redirect, Response},
};
use document::kind::Kind;
use maud::{Html, html};
use tonic::Status;

pub(super) use crate::live::{live_region, live_region_with_stage};
use crate::{
    HOME,
    document::{html_response, render_html_document},
    error::{PageError, PageResult},
    live::{render_connection_warnings, render_frame_parts, render_status_line},
    menu, notice,
    request::PageRequest,
    with_security_headers,
};

/// Renders a full page with navigation. For a live refresh, renders only the parts that can change.
/// If `body` starts with a `div.page-actions`, its buttons are shown next to the title.
#[expect(clippy::unnecessary_wraps, reason = "handlers return its result directly")]
pub(super) fn render_page(request: &PageRequest, title: &str, body: &Html) -> PageResult {
    let count = menu::attention_count(request);
    let description = describe_page(request.path_and_query.split('?').next().unwrap_or(HOME));
    let body = hide_repeated_caption(description.unwrap_or(title), &hide_repeated_caption(title, body));
    let content = html! {
        div.page-title { h1 { (title) } @if let Some(description) = description { p { (description) } } }
        (body)
    };
    if request.is_refresh {
        return Ok(html_response(
            StatusCode::OK,
            html! { (render_frame_parts(request, count)) div id="content" { (content) } },
        ));
    }
    let (notices, cookies) = notice::take_notices(request);
    let inner = html! {
        header.top data-now=(request.now.0) {
            (menu::render_brand())
            (menu::render_menu(request, count))
            (crate::search::global::render_search_box(request))
            (render_status_line(request))
        }
        main id="main" tabindex="-1" {
            (render_connection_warnings(request)) (notices) (menu::render_parent_link(request))
            div id="content" { (content) }
        }
    };
    let title = if count == 0 { title.to_owned() } else { format!("({count}) {title}") };
    let mut response = render_html_document(StatusCode::OK, &title, &inner);
    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

/// Returns the line below the title of a page in the sidebar.
fn describe_page(path: &str) -> Option<&'static str> {
    Some(match path.strip_prefix("/ui/")? {
        "findings" => "Problems and risks that Revolve has detected, grouped by cause",
        "timeline" => "Upcoming rotations, maintenance windows and freezes",
        "rotations" => "Each rotation replaces a secret and retires the previous one",
        "revocations" => "Revoked logins, with proof that their targets refuse them",
        "leaks" => "Leaked secrets, from the report until they are refused and replaced",
        "grants" => "Temporary emergency access for people",
        "leases" => "Short-lived logins for tasks",
        "approvals" => "Calls that wait at a gate until a person approves them",
        "tokens" => "What people and applications authenticate with",
        "manual" => "The manual of the version that this node runs",
        "audit" => "A tamper-evident record of who did what, and why",
        "evidence" => "A report for auditors on one identity: its credentials, rotations and revocations",
        "cluster" => "The health of the nodes that run Revolve",
        plural => Kind::ALL.into_iter().find(|kind| kind.plural() == plural)?.about(),
    })
}

/// Visually hides a table caption that repeats the page title. Screen readers still read it.
fn hide_repeated_caption(title: &str, body: &Html) -> Html {
    let title = html! { (title) }.into_string();
    Html::from_already_escaped(
        body.clone()
            .into_string()
            .replace(&format!("<caption>{title}"), &format!("<caption class=\"hidden\">{title}")),
    )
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
