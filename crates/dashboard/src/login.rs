//! Signing in with a token, and signing out.

use std::sync::Arc;

use axum::{
    extract::{Request, State as Context},
    http::{StatusCode, header},
    response::{IntoResponse as _, Redirect, Response},
};
use maud::{Markup, html};
use model::{access::token::Role, resource::sign_in::SignInFlow};
use node::error::CallError;

use crate::{
    DashboardContext, HOME,
    components::render_message,
    layout::{PageResult, render_bare_page},
    notice,
    request::{
        FormData, authenticate_token, build_session_cookie, check_origin, clear_session_cookies, query_param,
    },
};

pub(super) const PATH: &str = "/ui/enter";

/// Why a token cannot be used for a dashboard session.
#[derive(Debug, thiserror::Error)]
pub(super) enum SessionTokenError {
    #[error(transparent)]
    Authentication(#[from] CallError),
    #[error("role `{}` is not allowed to use the dashboard: it is meant for machines", .role.as_str())]
    MachineRole { role: Role },
    #[error("the token is not valid")]
    InvalidCookieValue,
}

/// Returns the URL of the sign-in page, which redirects to `next` afterwards.
pub(super) fn sign_in_url(next: &str) -> String {
    let next = serde_urlencoded::to_string([("next", next)]).unwrap_or_default();
    format!("{PATH}?{next}")
}

/// Returns `next` if it is a dashboard URL, and the home page otherwise. This prevents open redirects.
pub(super) fn safe_redirect_target(next: &str) -> &str {
    let is_local = next == HOME || next.starts_with("/ui/") || next.starts_with("/ui?");
    if is_local && next.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\') { next } else { HOME }
}

pub(super) async fn sign_in_page(
    Context(context): Context<Arc<DashboardContext>>,
    request: Request,
) -> Response {
    let message = if notice::has_draft(&context, request.headers()) {
        "Your session has ended, so nothing was done. Sign in, and the form comes back filled in."
    } else {
        ""
    };
    render_sign_in_form(
        &context,
        StatusCode::OK,
        safe_redirect_target(&query_param(request.uri(), "next")),
        message,
    )
}

pub(super) async fn sign_in_with_token(
    Context(context): Context<Arc<DashboardContext>>,
    request: Request,
) -> PageResult {
    check_origin(&request)?;
    let submitted = <FormData as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    let next = safe_redirect_target(submitted.get("next")).to_owned();
    Ok(match session_cookie(&context, submitted.get("token")).await {
        Ok(cookie) => ([(header::SET_COOKIE, cookie)], Redirect::to(&next)).into_response(),
        Err(error) => render_sign_in_form(&context, StatusCode::UNAUTHORIZED, &next, &error.to_string()),
    })
}

/// Checks that the token may use the dashboard, and returns the session cookie for it.
pub(super) async fn session_cookie(
    context: &DashboardContext,
    token: &str,
) -> Result<header::HeaderValue, SessionTokenError> {
    let caller = authenticate_token(context, token).await?;
    if matches!(caller.role, Role::Consumer | Role::Workload | Role::Worker) {
        return Err(SessionTokenError::MachineRole { role: caller.role });
    }
    build_session_cookie(context, token).ok_or(SessionTokenError::InvalidCookieValue)
}

pub(super) async fn sign_out(
    Context(context): Context<Arc<DashboardContext>>,
    request: Request,
) -> PageResult {
    check_origin(&request)?;
    let mut response = Redirect::to(PATH).into_response();
    for cookie in clear_session_cookies(&context) {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

/// Renders a page that forwards to `next`. That navigation is same-site, so the browser sends the session cookie.
pub(super) fn same_site_redirect(next: &str) -> Response {
    let next = safe_redirect_target(next);
    // A second request without a cookie means that the user is not signed in.
    let (path, separator) = if next.contains('?') { (next, '&') } else { (next, '?') };
    let next = if next.contains("again=") { sign_in_url(next) } else { format!("{path}{separator}again=") };
    let body = html! { p { a href=(next) { "Continue" } } };
    let mut response = render_bare_page(StatusCode::OK, "Revolve", &body);
    if let Ok(value) = format!("0; url={next}").parse() {
        response.headers_mut().insert("refresh", value);
    }
    response
}

fn render_sign_in_form(context: &DashboardContext, status: StatusCode, next: &str, alert: &str) -> Response {
    let state = context.consensus.local();
    let providers = state.sign_ins().values().filter(|row| row.allows_flow(SignInFlow::Browser)).map(|row| {
        let next = serde_urlencoded::to_string([("next", next)]).unwrap_or_default();
        (format!("/ui/sign-in/{}?{next}", row.name), row.name.to_string())
    });
    let body: Markup = html! {
        @if !alert.is_empty() { p role="alert" { (render_message(alert)) } }
        @for (url, name) in providers {
            p { a.button href=(url) { "Sign in with " (name) } }
        }
        form method="post" action=(PATH) {
            input type="hidden" name="next" value=(next);
            label for="token" { "Token" }
            input id="token" name="token" type="password" autocomplete="off" required;
            button { "Sign in" }
        }
        p { "If you use the command line, " code { "revolve ui" } " signs you in." }
    };
    render_bare_page(status, "Sign in", &body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_to_other_sites_are_not_allowed() {
        for own_page in ["/ui", "/ui/grants/G-1", "/ui?done=approve"] {
            assert_eq!(safe_redirect_target(own_page), own_page);
        }
        for other in ["", "https://elsewhere", "//elsewhere", "/uix", "/ui/\\elsewhere", "/ui/a\r\nx: y"] {
            assert_eq!(safe_redirect_target(other), HOME, "{other}");
        }
    }
}
