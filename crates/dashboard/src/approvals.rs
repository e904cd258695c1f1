//! Pages to approve or deny the calls that wait at a gate.

use api::v1::{self, admin_service_server::AdminService as _};
use axum::{
    extract::Path,
    http::StatusCode,
    response::{IntoResponse as _, Redirect},
};
use document::{Tone, approval::to_wire, kind::Kind};
use maud::{Html, html};
use node::auth::permission::Action;

use crate::{
    components::{badge, link, list_table, render_time, resource_link},
    error::{PageError, PageResult},
    forms::{
        error::FormError,
        plan::render_code,
        render::FormState,
        schema::{Control, Field},
        values::FormValues,
    },
    layout::{live_region, render_page},
    request::{FormData, PageRequest},
};

pub(super) async fn list_page(request: PageRequest) -> PageResult {
    let message = v1::ListApprovalsRequest { limit: 0, page_token: request.param("after").to_owned() };
    let page = request.service.list_approvals(request.service_request(message)).await?.into_inner();
    let rows = html! {
        @for call in &page.approvals {
            tr {
                th scope="row" { (link(&format!("/ui/approvals/{}", call.id), &call.id)) }
                td { (call.identity) }
                td { (call.what) " at " (call.target) }
                td { (status_badge(&request, call)) }
                td { (render_time(call.expires_ms, request.now)) }
            }
        }
    };
    let next = serde_urlencoded::to_string([("after", &page.next_page_token)]).unwrap_or_default();
    let body = html! {
        @if page.approvals.is_empty() { p { "No call is waiting for approval at a gate." } }
        @else { (list_table("Gate calls", &["Call", "Identity", "Operation", "State", "Expires"], &rows)) }
        @if !page.next_page_token.is_empty() { p { a href={ "/ui/approvals?" (next) } rel="next" { "More" } } }
    };
    render_page(&request, "Gate calls", &live_region(&request, &body))
}

fn is_waiting(request: &PageRequest, call: &v1::Approval) -> bool {
    call.state == "waiting" && request.now.0 < call.expires_ms
}

fn status_badge(request: &PageRequest, call: &v1::Approval) -> Html {
    match call.state.as_str() {
        _ if is_waiting(request, call) => badge(Tone::Warn, "waiting"),
        "waiting" => badge(Tone::Plain, "expired"),
        "approved" => badge(Tone::Good, "approved"),
        other => badge(Tone::Plain, other),
    }
}

pub(super) async fn detail_page(request: PageRequest, Path(id): Path<String>) -> PageResult {
    call_page(&request, &id, &FormState::default()).await
}

async fn call_page(request: &PageRequest, id: &str, entered: &FormState) -> PageResult {
    request.require(Action::DecideApproval).await?;
    let state = request.state().await?;
    let found = id.parse().ok().and_then(|id| state.approvals().get(&id));
    let call = to_wire(&state, found.ok_or_else(|| PageError::not_found("gate call", id))?);
    let reason = [Field::new("reason", "Reason for a denial", Control::Text, "The caller receives it")];
    // "Deny" comes first, so that pressing Enter in the reason does not approve the call.
    let actions = html! {
        button name="step" value="deny" { "Deny" }
        button.primary name="step" value="approve" { "Approve" }
    };
    let body = html! {
        dl id="facts" {
            dt { "State" } dd { (status_badge(request, &call)) @if !call.decided_by.is_empty() { " by " (call.decided_by) } }
            @if !call.reason.is_empty() { dt { "Reason" } dd { (call.reason) } }
            dt { "Identity" } dd { (resource_link(Kind::Identity, &call.identity)) }
            dt { "Task" } dd { (call.task) @if !call.on_behalf_of.is_empty() { ", on behalf of " (call.on_behalf_of) } }
            dt { "Operation" } dd { (call.what) " at " (call.target) }
            dt { "Gate" } dd { (call.gate) ", listener " (call.listener) }
            dt { "Requested" } dd { (render_time(call.requested_ms, request.now)) }
            dt { "Expires" } dd { (render_time(call.expires_ms, request.now)) }
        }
        h2 { "The complete call" }
        div.wrapped { (render_code(&call.call)) }
        @if is_waiting(request, &call) {
            p { "An approval lets exactly this call pass, once." }
            (entered.render_form(request, &reason, &[], &actions))
        }
    };
    entered.render_page(request, &format!("Gate call {id}"), &body)
}

pub(super) async fn submit_decision(
    request: PageRequest,
    Path(id): Path<String>,
    data: FormData,
) -> PageResult {
    let (service, reason) = (&request.service, data.get("reason").to_owned());
    let error = match data.get("step") {
        "approve" => {
            let message = v1::ApproveCallRequest { id: id.clone() };
            service.approve_call(request.service_request(message)).await.err().map(FormError::from)
        }
        "deny" => {
            let message = v1::DenyCallRequest { id: id.clone(), reason };
            service.deny_call(request.service_request(message)).await.err().map(FormError::from)
        }
        _ => Some(FormError::new(StatusCode::BAD_REQUEST, "choose Approve or Deny")),
    };
    if error.is_none() {
        return Ok(Redirect::to(request.path()).into_response());
    }
    call_page(
        &request,
        &id,
        &FormState { values: FormValues::submitted(&data), error, ..FormState::default() },
    )
    .await
}
