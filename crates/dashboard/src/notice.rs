//! One-time notices: that a change was accepted, or that a form was submitted after the session had expired.

use std::{sync::Arc, time::Duration};

use api::document::Tone;
use axum::{
    extract::{FromRequest as _, Request},
    http::{HeaderMap, HeaderValue, Uri, header, uri::PathAndQuery},
    response::{IntoResponse as _, Redirect, Response},
};
use maud::{Markup, html};

use crate::{
    DashboardContext, HOME,
    changes::Change,
    components::{badge, field, words},
    login,
    request::{Form, PageRequest, cookie, cookie_name, query, said, set},
};

/// The cookie that names the change this browser just made. Requiring it stops a crafted URL from faking the notice.
const ACCEPTED: &str = "revolve-accepted";
const ACCEPTED_TTL: Duration = Duration::from_secs(60);
/// The cookie that holds the code of a draft.
const DRAFT: &str = "revolve-draft";
const DRAFT_TTL: Duration = Duration::from_secs(1_800);
const DRAFTS: usize = 200;

/// A form that was submitted without a valid session.
pub(super) struct Draft {
    action: String,
    fields: Vec<(String, String)>,
}

/// Returns the cookie to set if `response` redirects to the result of a change.
pub(super) fn accepted(context: &DashboardContext, response: &Response) -> Option<HeaderValue> {
    let change = query(&said(response.headers(), "location")?.parse().ok()?, "done");
    Change::named(&change)?;
    set(context, &cookie_name(context, ACCEPTED), &change, HOME, "Strict", ACCEPTED_TTL)
}

/// Saves the form on this node and redirects to the sign-in page, which then returns to the page that had the form.
pub(super) async fn interrupt(context: &Arc<DashboardContext>, request: Request) -> Response {
    let referer: Option<Uri> = said(request.headers(), "referer").and_then(|referer| referer.parse().ok());
    let referer = referer.as_ref().and_then(Uri::path_and_query).map(PathAndQuery::as_str);
    let back = login::own(referer.filter(|referer| !referer.starts_with("/ui/do/")).unwrap_or(HOME));
    let mut response = Redirect::to(&login::address(back)).into_response();
    let action = request.uri().path().to_owned();
    let form = match Form::from_request(request, context).await {
        Ok(form) => form,
        Err(error) => return error.into_response(),
    };
    // Users may paste the new secret when they confirm a manual step, so that text field is never saved.
    let is_kept = |name: &str| name != "text" || !action.ends_with("/confirm");
    let fields = form.fields().map(|(name, value)| (name, if is_kept(name) { value } else { "" }));
    let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    // If the store is full, the cookie gets a code that matches no draft, and the page reports that the form was lost.
    let code = context.links.drafts.put(Draft { action, fields }, DRAFT_TTL, DRAFTS);
    let cookie =
        set(context, &cookie_name(context, DRAFT), code.as_deref().unwrap_or("-"), HOME, "Strict", DRAFT_TTL);
    cookie.map(|cookie| response.headers_mut().append(header::SET_COOKIE, cookie));
    response
}

pub(super) fn is_interrupted(context: &DashboardContext, headers: &HeaderMap) -> bool {
    cookie(headers, &cookie_name(context, DRAFT)).is_some()
}

/// Returns the notices for this page, and the `Set-Cookie` values that stop them from being shown again.
pub(super) fn take(request: &PageRequest) -> (Markup, Vec<HeaderValue>) {
    let context = request.context();
    let (accepted, draft) = (cookie_name(context, ACCEPTED), cookie_name(context, DRAFT));
    let change = request.cookie(&accepted).filter(|it| *it == request.asked("done")).and_then(Change::named);
    let code = request.cookie(&draft);
    let notices = html! {
        @if let Some(change) = change {
            p.done role="status" { (badge(Tone::Good, "accepted")) " “" (change.label()) "”. This page shows what has come of it." }
        }
        @if let Some(code) = code { (interrupted(context.links.drafts.take(code).as_ref())) }
    };
    let shown = change.map(|_| &accepted).into_iter().chain(code.map(|_| &draft));
    (notices, shown.filter_map(|name| set(context, name, "", HOME, "Strict", Duration::ZERO)).collect())
}

/// Renders the notice for an interrupted form. The script moves the values into the page's own form if it still exists.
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
    let (editable, fixed): (Vec<_>, Vec<_>) = draft.fields.iter().partition(|(name, _)| name == "text");
    html! {
        form.again method="post" action=(draft.action) {
            dl { @for (name, value) in &fixed { dt { (words(name)) } dd { (value) } } }
            @for (name, value) in &fixed { input type="hidden" name=(name) value=(value); }
            @if let Some((name, value)) = editable.last() {
                (field("draft-text", "What you wrote", &html! { input id="draft-text" name=(name) value=(value) required; }))
            }
            button { (change.map_or("Send it again", Change::label)) }
        }
    }
}
