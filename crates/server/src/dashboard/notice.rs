//! What a page says once: that a change was accepted, or that the end of a session interrupted a form.

use std::{sync::Arc, time::Duration};

use api::document::Tone;
use axum::{
    extract::{FromRequest as _, Request},
    http::{HeaderMap, HeaderValue, Uri, header, uri::PathAndQuery},
    response::{IntoResponse as _, Redirect, Response},
};
use maud::{Markup, html};

use super::{
    HOME,
    changes::Change,
    components::{badge, field, words},
    login,
    request::{Form, PageRequest, cookie, cookie_name, query, said, set},
};
use crate::service::context::ServiceContext;

/// The cookie that names the change that this browser has just made. An address alone cannot claim one.
const ACCEPTED: &str = "revolve-accepted";
const ACCEPTED_TTL: Duration = Duration::from_secs(60);
/// The cookie with the code of a draft.
const DRAFT: &str = "revolve-draft";
const DRAFT_TTL: Duration = Duration::from_secs(1_800);
/// Most drafts that a node keeps.
const DRAFTS: usize = 200;

/// A form that was sent without a session.
pub(super) struct Draft {
    action: String,
    fields: Vec<(String, String)>,
}

/// The cookie for an answer that leads to the result of a change.
pub(super) fn accepted(context: &ServiceContext, response: &Response) -> Option<HeaderValue> {
    let change = query(&said(response.headers(), "location")?.parse().ok()?, "done");
    Change::named(&change)?;
    set(context, &cookie_name(context, ACCEPTED), &change, HOME, "Strict", ACCEPTED_TTL)
}

/// Keeps the form at this node, and leads through the sign-in back to the page that it was on.
pub(super) async fn interrupt(context: &Arc<ServiceContext>, request: Request) -> Response {
    let from: Option<Uri> = said(request.headers(), "referer").and_then(|from| from.parse().ok());
    let from = from.as_ref().and_then(Uri::path_and_query).map(PathAndQuery::as_str);
    let back = login::own(from.filter(|from| !from.starts_with("/ui/do/")).unwrap_or(HOME));
    let mut response = Redirect::to(&login::address(back)).into_response();
    let action = request.uri().path().to_owned();
    let form = match Form::from_request(request, context).await {
        Ok(form) => form,
        Err(error) => return error.into_response(),
    };
    // People paste the new secret into the confirmation of a manual step, so its text is never kept.
    let is_kept = |name: &str| name != "text" || !action.ends_with("/confirm");
    let fields = form.fields().map(|(name, value)| (name, if is_kept(name) { value } else { "" }));
    let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    // Without room the code is one that finds nothing, and the page then says that the form is lost.
    let code = context.links.drafts.put(Draft { action, fields }, DRAFT_TTL, DRAFTS);
    let cookie =
        set(context, &cookie_name(context, DRAFT), code.as_deref().unwrap_or("-"), HOME, "Strict", DRAFT_TTL);
    cookie.map(|cookie| response.headers_mut().append(header::SET_COOKIE, cookie));
    response
}

pub(super) fn is_interrupted(context: &ServiceContext, headers: &HeaderMap) -> bool {
    cookie(headers, &cookie_name(context, DRAFT)).is_some()
}

/// The notices for this page, and the cookies that keep them from coming again.
pub(super) fn take(visit: &PageRequest) -> (Markup, Vec<HeaderValue>) {
    let context = visit.context();
    let (accepted, draft) = (cookie_name(context, ACCEPTED), cookie_name(context, DRAFT));
    let change = visit.cookie(&accepted).filter(|it| *it == visit.asked("done")).and_then(Change::named);
    let code = visit.cookie(&draft);
    let notices = html! {
        @if let Some(change) = change {
            p.done role="status" { (badge(Tone::Good, "accepted")) " “" (change.label()) "”. This page shows what has come of it." }
        }
        @if let Some(code) = code { (interrupted(context.links.drafts.take(code).as_ref())) }
    };
    let shown = change.map(|_| &accepted).into_iter().chain(code.map(|_| &draft));
    (notices, shown.filter_map(|name| set(context, name, "", HOME, "Strict", Duration::ZERO)).collect())
}

/// The script moves the values into the page's own form, if that is still there.
fn interrupted(draft: Option<&Draft>) -> Markup {
    html! {
        div.cause.warn id="draft" {
            p role="alert" {
                (badge(Tone::Warn, "Nothing was done:")) " your session had ended. "
                @if draft.is_some() { "Check the form and send it again." } @else { "The form could not be kept: fill it in again." }
            }
            @if let Some(draft) = draft { (filled_in(draft)) }
        }
    }
}

fn filled_in(draft: &Draft) -> Markup {
    let change = draft.action.split('/').find_map(Change::named);
    let (typed, fixed): (Vec<_>, Vec<_>) = draft.fields.iter().partition(|(name, _)| name == "text");
    html! {
        form.again method="post" action=(draft.action) {
            dl { @for (name, value) in &fixed { dt { (words(name)) } dd { (value) } } }
            @for (name, value) in &fixed { input type="hidden" name=(name) value=(value); }
            @if let Some((name, value)) = typed.last() {
                (field("draft-text", "What you wrote", &html! { input id="draft-text" name=(name) value=(value) required; }))
            }
            button { (change.map_or("Send it again", Change::label)) }
        }
    }
}
