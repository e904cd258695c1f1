//! Signing in with a token, and signing out.

use std::sync::Arc;

use axum::{
    extract::{Request, State as Context},
    http::{StatusCode, header},
    response::{IntoResponse as _, Redirect, Response},
};
use maud::{Markup, html};
use model::{access::token::Role, resource::sign_in::Flow};

use super::{
    HOME,
    components::prose,
    layout::{Page, bare},
    notice,
    request::{Form, caller, check_origin, forget, keep, query},
};
use crate::service::context::ServiceContext;

pub(super) const PATH: &str = "/ui/enter";

/// The URL of the sign-in page, which then redirects to `next`.
pub(super) fn address(next: &str) -> String {
    let next = serde_urlencoded::to_string([("next", next)]).unwrap_or_default();
    format!("{PATH}?{next}")
}

/// Restricts a redirect to this dashboard.
pub(super) fn own(next: &str) -> &str {
    let is_own = next == HOME || next.starts_with("/ui/") || next.starts_with("/ui?");
    if is_own && next.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\') { next } else { HOME }
}

pub(super) async fn ask(Context(context): Context<Arc<ServiceContext>>, request: Request) -> Response {
    let why = if notice::is_interrupted(&context, request.headers()) {
        "Your session has ended, so nothing was done. Sign in, and the form comes back filled in."
    } else {
        ""
    };
    form(&context, StatusCode::OK, own(&query(request.uri(), "next")), why)
}

pub(super) async fn with_token(Context(context): Context<Arc<ServiceContext>>, request: Request) -> Page {
    check_origin(&request)?;
    let form_sent = <Form as axum::extract::FromRequest<_>>::from_request(request, &context).await?;
    let next = own(form_sent.get("next")).to_owned();
    Ok(match session_cookie(&context, form_sent.get("token")).await {
        Ok(cookie) => ([(header::SET_COOKIE, cookie)], Redirect::to(&next)).into_response(),
        Err(why) => form(&context, StatusCode::UNAUTHORIZED, &next, &why),
    })
}

/// The cookie for a token that may read pages; otherwise what is wrong with it.
pub(super) async fn session_cookie(
    context: &ServiceContext,
    token: &str,
) -> Result<header::HeaderValue, String> {
    let caller = caller(context, token).await.map_err(|error| error.to_string())?;
    if matches!(caller.role, Role::Consumer | Role::Workload | Role::Worker) {
        return Err(format!("this is the token of a program: role `{}` has no pages", caller.role.as_str()));
    }
    keep(context, token).ok_or_else(|| "the token is not valid".to_owned())
}

pub(super) async fn leave(Context(context): Context<Arc<ServiceContext>>, request: Request) -> Page {
    check_origin(&request)?;
    let mut response = Redirect::to(PATH).into_response();
    for cookie in forget(&context) {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

/// A page that leads to `next` by itself, so that the browser sends the cookie with it.
pub(super) fn again(next: &str) -> Response {
    let next = own(next);
    // A second request without a cookie means that the user is not signed in.
    let (path, sign) = if next.contains('?') { (next, '&') } else { (next, '?') };
    let next = if next.contains("again=") { address(next) } else { format!("{path}{sign}again=") };
    let body = html! { p { a href=(next) { "Continue" } } };
    let mut response = bare(StatusCode::OK, "Revolve", &body);
    if let Ok(value) = format!("0; url={next}").parse() {
        response.headers_mut().insert("refresh", value);
    }
    response
}

fn form(context: &ServiceContext, status: StatusCode, next: &str, wrong: &str) -> Response {
    let state = context.consensus.local();
    let providers = state.sign_ins().values().filter(|row| row.offers(Flow::Browser)).map(|row| {
        let next = serde_urlencoded::to_string([("next", next)]).unwrap_or_default();
        (format!("/ui/sign-in/{}?{next}", row.name), row.name.to_string())
    });
    let body: Markup = html! {
        @if !wrong.is_empty() { p role="alert" { (prose(wrong)) } }
        @for (to, name) in providers {
            p { a.button href=(to) { "Sign in with " (name) } }
        }
        form method="post" action=(PATH) {
            input type="hidden" name="next" value=(next);
            label for="token" { "Token" }
            input id="token" name="token" type="password" autocomplete="off" required;
            button { "Sign in" }
        }
        p { "If you use the command line, " code { "revolve ui" } " signs you in." }
    };
    bare(status, "Sign in", &body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_is_led_to_another_site() {
        for own_page in ["/ui", "/ui/grants/G-1", "/ui?done=approve"] {
            assert_eq!(own(own_page), own_page);
        }
        for other in ["", "https://elsewhere", "//elsewhere", "/uix", "/ui/\\elsewhere", "/ui/a\r\nx: y"] {
            assert_eq!(own(other), HOME, "{other}");
        }
    }
}
