//! Keeps an open page current. `assets/live.js` asks for the page again and names what it shows; the answer is empty if that still holds.

#[cfg(test)]
mod tests;

use std::io::Write as _;

use api::document::Tone;
use axum::{
    body::{Body, to_bytes},
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use flate2::{Compression, write::GzEncoder};
use maud::{Markup, html};
use model::time::Time;
use sha2::{Digest as _, Sha256};

use super::{
    HOME,
    components::badge,
    findings,
    layout::{PageError, respond},
    login, menu,
    request::{PageRequest, said},
};

/// The header with the digest of a refresh: in the request of the last one, in the answer of this one.
pub(super) const SHOWN: &str = "revolve-shown";
/// The header with the cluster's time, since the reader's clock may be wrong.
const NOW: &str = "revolve-now";
/// How `components::when` begins a distance.
const DISTANCE: &str = r#"<small class="distance">"#;
const PAGE_BYTES: usize = 64 << 20;

/// Content that refreshes while the page is open. Rows and parts are recognised by their `id`.
pub(super) fn live(visit: &PageRequest, body: &Markup) -> Markup {
    live_in(visit, "", body)
}

/// Like [`live`], but the rest of the page is refreshed too when the stage changes, because its forms depend on the stage.
pub(super) fn live_in(visit: &PageRequest, stage: &str, body: &Markup) -> Markup {
    html! { @if visit.is_posted { (body) } @else { div.live data-stage=(stage) { (body) } } }
}

/// The refresh of a hidden tab, and of a page without live content.
pub(super) async fn pulse(visit: PageRequest) -> Response {
    respond(StatusCode::OK, frame_parts(&visit, findings::count(&visit)))
}

/// What a refresh brings beside the content.
pub(super) fn frame_parts(visit: &PageRequest, count: usize) -> Markup {
    html! { (menu::counter(count)) (standing(visit)) }
}

/// Says how old the page is. The script takes it over.
pub(super) fn status_line(visit: &PageRequest) -> Markup {
    let now = visit.now.to_string();
    html! { span.beat id="beat" { "as of " (now.get(11..19).unwrap_or_default()) " UTC" } }
}

/// The banner for a page that cannot be trusted. The script fills in and shows `silence` when no answer comes.
pub(super) fn trouble(visit: &PageRequest) -> Markup {
    let (context, state) = (visit.context(), visit.local_state());
    let view = context.consensus.view();
    let scheme = if context.tls.speaks_plain_text() { "http" } else { "https" };
    let address = if visit.is_posted { HOME } else { login::own(&visit.address) };
    let others = view.members.iter().filter(|member| member.id != view.node);
    let others =
        others.filter_map(|member| Some((member.id, &state.nodes().get(&member.id)?.client_address)));
    let others: Vec<_> = others.filter(|(_, at)| !at.is_empty()).collect();
    html! {
        div.trouble {
            p id="silence" role="alert" hidden {}
            (standing(visit))
            p id="signed-out" hidden {
                a href=(login::address(address)) target="_blank" { "Sign in again in a new tab" } ". What you typed here stays."
            }
            @if !others.is_empty() {
                p.others {
                    "Open this page at "
                    @for (place, (node, at)) in others.iter().enumerate() {
                        @if place > 0 { " or " }
                        a href={ (scheme) "://" (at) (address) } { "node " (node.0) }
                    }
                    "."
                }
            }
        }
    }
}

/// A node that is cut off still answers, with what it knew.
fn standing(visit: &PageRequest) -> Markup {
    let is_cut_off = visit.is_unconfirmed() || visit.context().consensus.view().leader.is_none();
    html! {
        p id="cut-off" role="alert" hidden[!is_cut_off] {
            @if is_cut_off { (badge(Tone::Warn, "This node reaches no leader.")) " What it shows may be out of date." }
        }
    }
}

/// Sends a page in as few bytes as the request allows. Pages hold no secret that compression could give away.
pub(super) async fn deliver(asked: &HeaderMap, now: Time, response: Response) -> Response {
    if !said(response.headers(), "content-type").is_some_and(|kind| kind.starts_with("text/html")) {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let mut page = match to_bytes(body, PAGE_BYTES).await {
        Ok(page) => Vec::from(page),
        Err(error) => {
            let why = format!("the page cannot be sent ({error}): narrow it with a filter");
            return PageError::new(StatusCode::INTERNAL_SERVER_ERROR, why).into_response();
        }
    };
    if let Some(shown) = said(asked, SHOWN).filter(|_| head.status == StatusCode::OK) {
        page = without_distances(&String::from_utf8_lossy(&page)).into_bytes();
        let digest = hex::encode(&Sha256::digest(&page)[..8]);
        if digest == shown {
            return (StatusCode::NO_CONTENT, [(NOW, HeaderValue::from(now.0))]).into_response();
        }
        head.headers.insert(SHOWN, HeaderValue::from_str(&digest).expect("hex is a header value"));
        head.headers.insert(NOW, HeaderValue::from(now.0));
    }
    if accepts_gzip(asked) {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        page = encoder.write_all(&page).and_then(|()| encoder.finish()).expect("memory takes every write");
        head.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Response::from_parts(head, Body::from(page))
}

/// The script works distances out, so the passing of time alone changes no page.
fn without_distances(page: &str) -> String {
    let mut parts = page.split(DISTANCE);
    let mut kept = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        kept.extend([DISTANCE, &part[part.find('<').unwrap_or(0)..]]);
    }
    kept
}

fn accepts_gzip(asked: &HeaderMap) -> bool {
    said(asked, "accept-encoding").is_some_and(|all| all.split(',').any(|it| it.trim() == "gzip"))
}
