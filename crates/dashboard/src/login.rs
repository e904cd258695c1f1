//! Signing in with a token, signing out, and the middleware that requires a session.

use std::sync::Arc;

use axum::{
    extract::{Request, State as Context},
    http::{HeaderMap, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Redirect, Response},
};
use maud::{Html, html};
use model::{access::token::Role, resource::sign_in::SignInFlow};
use node::{auth::authenticator::AUTHENTICATED, error::CallError, features::people::openid};

use crate::{
    DashboardContext,
    components::render_message,
    document::render_bare_page,
    error::{PageError, PageResult},
    live, notice,
    redirects::{SIGN_IN_PATH, safe_redirect_target, sign_in_url},
    request::{
        DIGEST_HEADER, FormData, SESSION_COOKIE, authenticate_token, build_session_cookie, check_origin,
        clear_session_cookies, cookie_name, find_cookie, header_str, query_param, request_path_and_query,
    },
};

/// Marks a URL that was already forwarded once. If the cookie is still missing, the user is not signed in.
const FORWARDED_MARKER: &str = "again=";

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

/// Requires a valid token in the cookie, and otherwise redirects to the sign-in page.
pub(super) async fn require_sign_in(
    Context(context): Context<Arc<DashboardContext>>,
    request: Request,
    next: Next,
) -> Response {
    if let Err(error) = check_origin(&request) {
        return error.into_response();
    }
    let (headers, is_post) = (request.headers().clone(), request.method() == Method::POST);
    if headers.contains_key("hx-request") {
        // The request comes from a page of an earlier release that is still open. Tell its script to reload the page.
        return [("hx-refresh", "true")].into_response();
    }
    let token = session_token(&context, &headers);
    let is_refresh = headers.contains_key(DIGEST_HEADER);
    let Ok(caller) = authenticate_token(&context, token).await else {
        if is_post {
            return notice::save_draft_and_redirect(&context, request).await;
        }
        let address = request_path_and_query(&request.into_parts().0);
        let is_cross_site = header_str(&headers, "sec-fetch-site") == Some("cross-site");
        return if is_refresh {
            StatusCode::UNAUTHORIZED.into_response()
        } else if token.is_empty() && is_cross_site && !address.contains(FORWARDED_MARKER) {
            // Browsers withhold the cookie after a cross-site navigation, but send it when this page redirects.
            same_site_redirect(&address)
        } else {
            Redirect::to(&sign_in_url(&address)).into_response()
        };
    };
    let mut response = AUTHENTICATED.scope(Ok(caller), next.run(request)).await;
    let cookie = match (is_post, is_refresh) {
        (true, _) => notice::accepted_cookie(&context, &response),
        (false, false) => build_session_cookie(&context, token),
        (false, true) => None,
    };
    cookie.map(|cookie| response.headers_mut().append(header::SET_COOKIE, cookie));
    live::finalize_response(&headers, context.consensus.now(), response).await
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
    if matches!(caller.role, Role::Consumer | Role::Workload | Role::Worker | Role::Scanner) {
        return Err(SessionTokenError::MachineRole { role: caller.role });
    }
    build_session_cookie(context, token).ok_or(SessionTokenError::InvalidCookieValue)
}

pub(super) async fn sign_out(
    Context(context): Context<Arc<DashboardContext>>,
    request: Request,
) -> PageResult {
    check_origin(&request)?;
    let token = session_token(&context, request.headers()).to_owned();
    let revoked = match authenticate_token(&context, &token).await {
        // A scoped token has the name of the token that it was derived from, so revoking it would revoke that one.
        Ok(caller) if caller.scope.is_none() => openid::sign_out(&context, caller.token).await,
        Ok(_) | Err(CallError::Refused(_)) => Ok(()),
        Err(error) => Err(error),
    };
    let mut response = match revoked {
        Ok(()) => Redirect::to(SIGN_IN_PATH).into_response(),
        Err(error) => {
            let message = format!("this browser is signed out, but revoking its session failed: {error}");
            PageError::new(StatusCode::SERVICE_UNAVAILABLE, message).into_response()
        }
    };
    for cookie in clear_session_cookies(&context) {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

/// Renders a page that forwards to `next`. That navigation is same-site, so the browser sends the session cookie.
pub(super) fn same_site_redirect(next: &str) -> Response {
    let next = safe_redirect_target(next);
    let separator = if next.contains('?') { '&' } else { '?' };
    let next = if next.contains(FORWARDED_MARKER) {
        next.to_owned()
    } else {
        format!("{next}{separator}{FORWARDED_MARKER}")
    };
    let body = html! { p { a href=(next) { "Continue" } } };
    let mut response = render_bare_page(StatusCode::OK, "Revolve", &body);
    if let Ok(value) = format!("0; url={next}").parse() {
        response.headers_mut().insert("refresh", value);
    }
    response
}

fn session_token<'a>(context: &DashboardContext, headers: &'a HeaderMap) -> &'a str {
    find_cookie(headers, &cookie_name(context, SESSION_COOKIE))
        .or_else(|| find_cookie(headers, SESSION_COOKIE))
        .unwrap_or_default()
}

fn render_sign_in_form(context: &DashboardContext, status: StatusCode, next: &str, alert: &str) -> Response {
    let state = context.consensus.local();
    let providers =
        state.sign_ins().values().filter(|sign_in| sign_in.allows_flow(SignInFlow::Browser)).map(|sign_in| {
            let next = serde_urlencoded::to_string([("next", next)]).unwrap_or_default();
            (format!("/ui/sign-in/{}?{next}", sign_in.name), sign_in.name.to_string())
        });
    let body: Html = html! {
        @if !alert.is_empty() { p role="alert" { (render_message(alert)) } }
        @for (url, name) in providers {
            p { a.button href=(url) { "Sign in with " (name) } }
        }
        form method="post" action=(SIGN_IN_PATH) {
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
    fn a_sign_in_leads_to_its_page_even_if_that_was_forwarded_before() {
        for next in ["/ui/grants", "/ui/grants?again="] {
            assert_eq!(same_site_redirect(next).headers()["refresh"], "0; url=/ui/grants?again=");
        }
    }
}
