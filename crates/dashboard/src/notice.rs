//! One-time notices: that a change was accepted, or that a form was submitted after the session had expired.

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{FromRequest as _, Request},
    http::{HeaderMap, HeaderValue, Uri, header, uri::PathAndQuery},
    response::{IntoResponse as _, Redirect, Response},
};
use document::Tone;
use maud::{Html, html};

use crate::{
    DashboardContext, HOME,
    change_kind::Change,
    components::{badge, camel_case_to_words, labelled_field},
    forms::secrets::SECRET_PREFIX,
    redirects::{safe_redirect_target, sign_in_url},
    request::{FormData, PageRequest, build_cookie, cookie_name, find_cookie, header_str, query_param},
};

/// The cookie that names the change this browser just made. Requiring it stops a crafted URL from faking the notice.
const ACCEPTED_COOKIE: &str = "revolve-accepted";
const ACCEPTED_TTL: Duration = Duration::from_secs(60);
/// The cookie that holds the code of a draft.
const DRAFT_COOKIE: &str = "revolve-draft";
const DRAFT_TTL: Duration = Duration::from_secs(1_800);
const MAX_DRAFTS: usize = 200;

/// A form that was submitted without a valid session.
pub(super) struct FormDraft {
    action: String,
    fields: Vec<(String, String)>,
}

/// Returns the cookie to set if `response` redirects to the result of a change.
pub(super) fn accepted_cookie(context: &DashboardContext, response: &Response) -> Option<HeaderValue> {
    let change = query_param(&header_str(response.headers(), "location")?.parse().ok()?, "done");
    Change::named(&change)?;
    build_cookie(context, &cookie_name(context, ACCEPTED_COOKIE), &change, HOME, "Strict", ACCEPTED_TTL)
}

/// Saves the form on this node and redirects to the sign-in page, which then returns to the page that had the form.
pub(super) async fn save_draft_and_redirect(context: &Arc<DashboardContext>, request: Request) -> Response {
    let referer: Option<Uri> =
        header_str(request.headers(), "referer").and_then(|referer| referer.parse().ok());
    let referer = referer.as_ref().and_then(Uri::path_and_query).map(PathAndQuery::as_str);
    let back =
        safe_redirect_target(referer.filter(|referer| !referer.starts_with("/ui/do/")).unwrap_or(HOME));
    let mut response = Redirect::to(&sign_in_url(back)).into_response();
    let action = request.uri().path().to_owned();
    // Everything in a report of a leak may be a secret.
    let code = if action.starts_with("/ui/leaks/") {
        None
    } else {
        match FormData::from_request(request, context).await {
            Ok(form) => {
                context.pending_sign_ins.drafts.put(build_draft(action, &form), DRAFT_TTL, MAX_DRAFTS)
            }
            Err(error) => return error.into_response(),
        }
    };
    // Without a draft, the cookie gets a code that matches none, and the page reports that the form was lost.
    let cookie = build_cookie(
        context,
        &cookie_name(context, DRAFT_COOKIE),
        code.as_deref().unwrap_or("-"),
        HOME,
        "Strict",
        DRAFT_TTL,
    );
    cookie.map(|cookie| response.headers_mut().append(header::SET_COOKIE, cookie));
    response
}

fn build_draft(action: String, form: &FormData) -> FormDraft {
    // Users may paste the new secret when they confirm a manual step, so that text field is saved empty.
    let is_emptied = |name: &str| name == "text" && action.ends_with("/confirm");
    // A draft is shown in a page, so it omits secrets, `url` (which may contain one) and `held` (the code of held
    // secrets). It omits `step` so that sending it again leads to the preview instead of applying the form.
    let is_saved = |name: &str| !name.starts_with(SECRET_PREFIX) && !["url", "step", "held"].contains(&name);
    let fields = form.fields().filter(|(name, _)| is_saved(name));
    let fields = fields.map(|(name, value)| (name, if is_emptied(name) { "" } else { value }));
    let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    FormDraft { action, fields }
}

pub(super) fn has_draft(context: &DashboardContext, headers: &HeaderMap) -> bool {
    find_cookie(headers, &cookie_name(context, DRAFT_COOKIE)).is_some()
}

/// Returns the notices for this page, and the `Set-Cookie` values that stop them from being shown again.
pub(super) fn take_notices(request: &PageRequest) -> (Html, Vec<HeaderValue>) {
    let context = request.context();
    let (accepted, draft) = (cookie_name(context, ACCEPTED_COOKIE), cookie_name(context, DRAFT_COOKIE));
    let change =
        request.cookie(&accepted).filter(|value| *value == request.param("done")).and_then(Change::named);
    let code = request.cookie(&draft);
    let notices = html! {
        @if let Some(change) = change {
            p.done role="status" { (badge(Tone::Good, "accepted")) " Your request “" (change.label()) "” was accepted." }
        }
        @if let Some(code) = code { (render_draft_notice(context.pending_sign_ins.drafts.take(code).as_ref())) }
    };
    let shown = change.map(|_| &accepted).into_iter().chain(code.map(|_| &draft));
    (
        notices,
        shown.filter_map(|name| build_cookie(context, name, "", HOME, "Strict", Duration::ZERO)).collect(),
    )
}

/// Renders the notice for an interrupted form. The script moves the values into the page's own form if it still exists.
fn render_draft_notice(draft: Option<&FormDraft>) -> Html {
    html! {
        div.cause.warn id="draft" {
            p role="alert" {
                (badge(Tone::Warn, "Nothing was done:")) " your session had expired. "
                @if draft.is_some() { "Check the form and send it again." } @else { "The form could not be kept: fill it in again." }
            }
            @if let Some(draft) = draft { (render_draft_form(draft)) }
        }
    }
}

fn render_draft_form(draft: &FormDraft) -> Html {
    let change = draft.action.split('/').find_map(Change::named);
    let (editable, fixed): (Vec<_>, Vec<_>) = draft.fields.iter().partition(|(name, _)| name == "text");
    html! {
        form.again method="post" action=(draft.action) {
            dl { @for (name, value) in fixed.iter().filter(|(_, value)| !value.is_empty()) { dt { (camel_case_to_words(name)) } dd { (value) } } }
            @for (name, value) in &fixed { input type="hidden" name=(name) value=(value); }
            @if let Some((name, value)) = editable.last() {
                (labelled_field("draft-text", "Your input", &html! { input id="draft-text" name=(name) value=(value) required; }))
            }
            button { (change.map_or("Send it again", Change::label)) }
        }
    }
}
