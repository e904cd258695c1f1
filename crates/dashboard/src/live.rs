//! Live refresh of open pages. `assets/live.js` requests the page again and sends a digest of the content that it
//! shows. The response is empty if the content has not changed.

#[cfg(test)]
mod tests;

use axum::{
    body::{Body, to_bytes},
    http::{HeaderMap, HeaderValue, StatusCode},
    response::{IntoResponse as _, Response},
};
use document::Tone;
use maud::{Html, html};
use model::time::Time;
use sha2::{Digest as _, Sha256};

use crate::{
    HOME,
    components::badge,
    document::html_response,
    error::PageError,
    menu,
    redirects::{safe_redirect_target, sign_in_url},
    request::{DIGEST_HEADER, PageRequest, header_str},
};

/// The header with the cluster's time, because the browser's clock may be wrong.
const CLUSTER_TIME_HEADER: &str = "revolve-now";
/// The start of a relative time, as `components.rs` renders it.
const RELATIVE_TIME_TAG: &str = "<time ";
const MAX_PAGE_BYTES: usize = 64 << 20;

/// Wraps content that is refreshed while the page is open. The script matches rows and sections by their `id`.
pub(super) fn live_region(request: &PageRequest, body: &Html) -> Html {
    live_region_with_stage(request, "", body)
}

/// Like [`live_region`], but a change of `stage` also refreshes the rest of the page, whose forms depend on the stage.
pub(super) fn live_region_with_stage(request: &PageRequest, stage: &str, body: &Html) -> Html {
    html! { @if request.is_post { (body) } @else { div.live data-stage=(stage) { (body) } } }
}

/// Handles the refresh of a hidden tab or of a page without live content.
pub(super) async fn handle_pulse(request: PageRequest) -> Response {
    html_response(StatusCode::OK, render_frame_parts(&request, menu::attention_count(&request)))
}

/// Renders the parts outside the content that every refresh updates.
pub(super) fn render_frame_parts(request: &PageRequest, attention_count: usize) -> Html {
    html! { (menu::render_attention_count(attention_count)) (render_no_leader_warning(request)) }
}

/// Renders the time at which the page was loaded. The script updates it from then on.
pub(super) fn render_status_line(request: &PageRequest) -> Html {
    let timestamp = request.now.to_string();
    let time_of_day = timestamp.get(11..19).unwrap_or_default();
    html! { span.beat id="beat" { "Loaded at " (time_of_day) " UTC" } }
}

/// Renders the warnings for a page that may be out of date. The script fills in and shows the `silence` element when
/// the node stops responding.
pub(super) fn render_connection_warnings(request: &PageRequest) -> Html {
    let (context, state) = (request.context(), request.local_state());
    let view = context.consensus.view();
    let scheme = if context.tls.is_plaintext() { "http" } else { "https" };
    let page_path = if request.is_post { HOME } else { safe_redirect_target(&request.path_and_query) };
    let others = view.members.iter().filter(|member| member.id != view.node);
    let others =
        others.filter_map(|member| Some((member.id, &state.nodes().get(&member.id)?.client_address)));
    let others: Vec<_> = others.filter(|(_, client_address)| !client_address.is_empty()).collect();
    html! {
        div.trouble {
            p id="silence" role="alert" hidden {}
            (render_no_leader_warning(request))
            p id="signed-out" hidden {
                a href=(sign_in_url(page_path)) target="_blank" { "Sign in again in a new tab" }
                ". Your input on this page is kept."
            }
            @if !others.is_empty() {
                p.others {
                    "Open this page at "
                    @for (index, (node, client_address)) in others.iter().enumerate() {
                        @if index > 0 { " or " }
                        a href={ (scheme) "://" (client_address) (page_path) } { "node " (node.0) }
                    }
                    "."
                }
            }
        }
    }
}

/// Renders the warning for a node that cannot reach a leader. Such a node still serves its local state.
fn render_no_leader_warning(request: &PageRequest) -> Html {
    let has_no_leader = request.is_unconfirmed() || request.context().consensus.view().leader.is_none();
    html! {
        p id="cut-off" role="alert" hidden[!has_no_leader] {
            @if has_no_leader { (badge(Tone::Warn, "This node cannot reach a leader.")) " This page may be out of date." }
        }
    }
}

/// Replaces an HTML response by a 204 if a refresh finds no change.
pub(super) async fn finalize_response(
    request_headers: &HeaderMap,
    now: Time,
    response: Response,
) -> Response {
    if !header_str(response.headers(), "content-type")
        .is_some_and(|content_type| content_type.starts_with("text/html"))
    {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let mut page = match to_bytes(body, MAX_PAGE_BYTES).await {
        Ok(page) => Vec::from(page),
        Err(error) => {
            let message = format!("failed to send the page ({error}): use a filter to make it smaller");
            return PageError::new(StatusCode::INTERNAL_SERVER_ERROR, message).into_response();
        }
    };
    if head.status == StatusCode::OK
        && let Some(client_digest) = header_str(request_headers, DIGEST_HEADER)
    {
        page = strip_relative_times(&String::from_utf8_lossy(&page)).into_bytes();
        let digest = hex::encode(&Sha256::digest(&page)[..8]);
        if digest == client_digest {
            return (StatusCode::NO_CONTENT, [(CLUSTER_TIME_HEADER, HeaderValue::from(now.0))])
                .into_response();
        }
        head.headers.insert(DIGEST_HEADER, HeaderValue::from_str(&digest).expect("hex is a header value"));
        head.headers.insert(CLUSTER_TIME_HEADER, HeaderValue::from(now.0));
    }
    Response::from_parts(head, Body::from(page))
}

/// Removes the relative times, which the script computes, so that the passage of time alone does not change the digest.
fn strip_relative_times(page: &str) -> String {
    let mut parts = page.split(RELATIVE_TIME_TAG);
    let mut stripped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (attributes, rest) = part.split_once('>').unwrap_or((part, ""));
        stripped.extend([RELATIVE_TIME_TAG, attributes, ">", &rest[rest.find('<').unwrap_or(0)..]]);
    }
    stripped
}
