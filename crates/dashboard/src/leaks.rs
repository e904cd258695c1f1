//! The incidents of leaked secrets, and the timeline of each.

pub(super) mod check;
pub(super) mod escalate;

use api::v1::{self, admin_service_server::AdminService as _};
use axum::extract::Path;
use document::{Span, Tone, kind::Kind};
use maud::{Html, html};
use model::{name::TargetName, time::Time};
use node::auth::permission::Action;
use provider_sdk::target::find_target_kind;

use crate::{
    components::{
        badge, is_blank, link, list_table, object_link, render_message, render_time, resource_link,
    },
    error::PageResult,
    forms::capitalize,
    layout::{live_region, render_page},
    request::PageRequest,
};

const PAGE_SIZE: u32 = 50;

pub(super) async fn list_page(request: PageRequest) -> PageResult {
    let message = v1::ListLeaksRequest { limit: PAGE_SIZE, page_token: request.param("after").to_owned() };
    let page = request.service.list_leaks(request.service_request(message)).await?.into_inner();
    let rows = html! {
        @for leak in &page.leaks {
            tr id=(leak.id) {
                th scope="row" { (link(&format!("/ui/leaks/{}", leak.id), &leak.id)) }
                td { @if let Some(secret) = &leak.secret { (render_secret(secret)) } }
                td { (render_state(leak)) }
                td { (leak.source) }
                @for at_ms in [leak.reported_at_ms, leak.refused_at_ms, leak.replaced_at_ms] { td { (render_time(at_ms, request.now)) } }
            }
        }
    };
    let headers = ["Leak", "Secret", "State", "Source", "Reported", "Refused", "Replaced"];
    let next = serde_urlencoded::to_string([("after", &page.next_page_token)]).unwrap_or_default();
    let list = html! {
        @if page.leaks.is_empty() {
            p.empty { "No leaks have been reported. Scanners can " a href="/ui/manual/guides/leak-automation" { "report them automatically" } "." }
        } @else { (list_table("Leaks, newest first", &headers, &rows)) }
        @if !page.next_page_token.is_empty() { p { a href={ "/ui/leaks?" (next) } rel="next" { "More" } } }
    };
    let body = html! {
        @if request.is_allowed(Action::CheckLeaks) { div.page-actions { a.button.primary href=(check::PATH) { (check::TITLE) } } }
        (live_region(&request, &list))
    };
    render_page(&request, "Leaks", &body)
}

pub(super) async fn detail_page(request: PageRequest, Path(id): Path<String>) -> PageResult {
    let leak = fetch_leak(&request, id).await?;
    let secret = leak.secret.clone().unwrap_or_default();
    let awaited: Vec<_> = leak.awaited_consumers.iter().map(|name| format!("consumer/{name}")).collect();
    let facts = [
        ("Secret", render_secret(&secret)),
        ("Status", render_status(&secret)),
        (
            "May remain",
            html! { @if let Some(access) = find_remaining_access(&request, &leak) { (render_message(&capitalize(access))) } },
        ),
        ("Owner", html! { (secret.owner) }),
        ("Used by", render_objects(&secret.dependents)),
        ("Found in", html! { (leak.location) }),
        ("Reported by", html! { (leak.reported_by) }),
        ("Source", html! { (leak.source) }),
        ("Reason", html! { (leak.reason) }),
        ("Response", html! { (leak.action) }),
        ("Escalated", render_escalations(&leak, request.now)),
        (
            "Deadline",
            html! { @if leak.revoke_by_ms > 0 && leak.refused_at_ms == 0 { (render_time(leak.revoke_by_ms, request.now)) } },
        ),
        (
            "Revocation",
            html! { @if !leak.revocation.is_empty() { (link(&format!("/ui/revocations/{}", leak.revocation), &leak.revocation)) } },
        ),
        ("Replacement", html! { @if leak.replacement > 0 { "version " (leak.replacement) } }),
        ("Waiting for", render_objects(&awaited)),
    ];
    let body = html! {
        p { (render_state(&leak)) " " (render_message(&capitalize(&leak.detail))) }
        @if secret.status == "works" && request.is_allowed(Action::Revoke) {
            p { a.button.danger href={ "/ui/leaks/" (leak.id) "/revoke" } { "Revoke" } }
        }
        h2 { "Timeline" }
        (render_timeline(&leak, request.now))
        h2 { "Details" }
        dl id="facts" { @for (name, value) in facts.iter().filter(|(_, value)| !is_blank(value)) { dt { (name) } dd { (value) } } }
    };
    render_page(&request, &format!("Leak {}", leak.id), &live_region(&request, &body))
}

async fn fetch_leak(request: &PageRequest, id: String) -> Result<v1::Leak, tonic::Status> {
    let response = request.service.get_leak(request.service_request(v1::GetLeakRequest { id })).await?;
    Ok(response.into_inner().leak.unwrap_or_default())
}

/// Describes the access that a refused value may still give.
fn find_remaining_access(request: &PageRequest, leak: &v1::Leak) -> Option<&'static str> {
    if leak.refused_at_ms == 0 {
        return None;
    }
    let name: TargetName = leak.secret.as_ref()?.target.parse().ok()?;
    let state = request.local_state();
    let kind = find_target_kind(&state.targets().get(&name)?.provider).ok()?;
    kind.remaining_access()
}

fn render_escalations(leak: &v1::Leak, now: Time) -> Html {
    html! {
        @for step in &leak.escalations {
            div {
                "to " (step.action) " by " (step.actor) ", " (render_time(step.at_ms, now))
                @if !step.reason.is_empty() { ": " (step.reason) }
            }
        }
    }
}

/// Shows the past events in order, followed by those that are still expected.
fn render_timeline(leak: &v1::Leak, now: Time) -> Html {
    let is_version = leak.secret.as_ref().is_some_and(|secret| secret.kind == "version");
    let mut events = vec![
        ("Leaked", leak.leaked_at_ms, false),
        ("Reported", leak.reported_at_ms, true),
        ("Refused", leak.refused_at_ms, true),
        ("Replaced", leak.replaced_at_ms, is_version),
        ("All consumers acknowledged", leak.switched_at_ms, !leak.awaited_consumers.is_empty()),
    ];
    events.retain(|(_, at_ms, is_expected)| *at_ms > 0 || *is_expected && leak.state != "closed");
    events.sort_by_key(|(_, at_ms, _)| (*at_ms == 0, *at_ms));
    html! {
        ol.steps aria-label="Timeline" {
            @for (name, at_ms, _) in events {
                li.passed[at_ms > 0] {
                    (name) " "
                    small {
                        @if at_ms == 0 { "not yet" } @else { (render_time(at_ms, now)) }
                        @if at_ms > leak.reported_at_ms { ", " (Span(at_ms - leak.reported_at_ms)) " after the report" }
                    }
                }
            }
        }
    }
}

fn render_state(leak: &v1::Leak) -> Html {
    let tone = match leak.state.as_str() {
        "closed" => Tone::Good,
        "responding" => Tone::Warn,
        _ => Tone::Bad,
    };
    badge(tone, &leak.state)
}

fn render_secret(secret: &v1::LeakedSecret) -> Html {
    html! {
        span { @match secret.kind.as_str() {
            "version" => { (resource_link(Kind::Credential, &secret.name)) ", version " (secret.version) },
            kind @ ("lease" | "grant") => (link(&format!("/ui/{kind}s/{}", secret.name), &secret.name)),
            "access" => { "access secret of " (object_link(&secret.name)) },
            "cluster-key" => (secret.name),
            kind => { (kind) " " (secret.name) },
        } }
    }
}

fn render_status(secret: &v1::LeakedSecret) -> Html {
    let (tone, text) = match secret.status.as_str() {
        "works" => (Tone::Bad, "still works"),
        "refused" => (Tone::Good, "refused"),
        other => (Tone::Warn, other),
    };
    html! { span { (badge(tone, text)) " " small {
        (render_message(&secret.status_detail))
        @if !secret.next_step.is_empty() { "; " (render_message(&secret.next_step)) }
    } } }
}

fn render_objects(objects: &[String]) -> Html {
    html! { @for (index, object) in objects.iter().enumerate() { @if index > 0 { ", " } (object_link(object)) } }
}
