//! Revokes the secret of an existing incident after a confirmation, without its value.

use api::v1::{self, admin_service_server::AdminService as _};
use axum::{
    extract::Path,
    response::{IntoResponse as _, Redirect},
};
use maud::html;
use node::auth::permission::Action;

use super::{
    check::{MAX_REASON_CHARS, render_choices, respond},
    fetch_leak, render_objects, render_secret, render_status,
};
use crate::{
    error::PageResult,
    forms::error::FormError,
    request::{FormData, PageRequest},
};

pub(crate) async fn revoke_page(request: PageRequest, Path(id): Path<String>) -> PageResult {
    render_form(&request, id, None).await
}

pub(crate) async fn submit(request: PageRequest, Path(id): Path<String>, form: FormData) -> PageResult {
    let message = v1::ReportLeaksRequest {
        incident: Some(v1::ReportedIncident { id: id.clone(), leaked_at_ms: 0 }),
        action: form.get("step").to_owned(),
        reason: form.get("reason").to_owned(),
        ..Default::default()
    };
    match request.service.report_leaks(request.service_request(message)).await {
        Ok(_) => Ok(Redirect::to(&format!("/ui/leaks/{id}")).into_response()),
        Err(status) => render_form(&request, id, Some(status.into())).await,
    }
}

async fn render_form(request: &PageRequest, id: String, error: Option<FormError>) -> PageResult {
    request.require(Action::Revoke).await?;
    let leak = fetch_leak(request, id).await?;
    let (secret, path) = (leak.secret.unwrap_or_default(), format!("/ui/leaks/{}", leak.id));
    let body = html! {
        dl id="facts" {
            dt { "Secret" } dd { (render_secret(&secret)) }
            dt { "Status" } dd { (render_status(&secret)) }
            @if !secret.dependents.is_empty() { dt { "Used by" } dd { (render_objects(&secret.dependents)) } }
        }
        form.form method="post" action={ (path) "/revoke" } autocomplete="off" {
            div.field {
                label for="reason" { "Reason" }
                textarea id="reason" name="reason" rows="2" maxlength=(MAX_REASON_CHARS) aria-describedby="reason-notes" {}
                p.hint id="reason-notes" { "This is recorded unchanged, so do not include the leaked value." }
            }
            (render_choices(&path))
        }
    };
    respond(request, &format!("Revoke the secret of {}", leak.id), error, &body)
}
