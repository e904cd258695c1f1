//! Shows the login of an approved break-glass grant. The service returns it once, and only to the requester.

use api::v1::{self, admin_service_server::AdminService as _};
use axum::extract::Path;
use maud::{Html, html};

use crate::{
    components::render_time,
    error::PageResult,
    forms::{plan::render_code, render::FormState},
    layout::render_page,
    request::PageRequest,
};

pub(super) fn render_reveal_form(id: &str) -> Html {
    html! {
        form id="form-reveal" method="post" action={ "/ui/grants/" (id) "/reveal" } {
            p { "Your login is ready. It is shown only once, and the audit log records that." }
            button.primary { "Reveal the login" }
        }
    }
}

pub(super) async fn reveal_login(request: PageRequest, Path(id): Path<String>) -> PageResult {
    let title = format!("Login of grant {id}");
    let back =
        html! { p { a.button href=(request.path().trim_end_matches("/reveal")) { "Back to the grant" } } };
    let login =
        match request.service.reveal_grant(request.service_request(v1::RevealGrantRequest { id })).await {
            Ok(response) => response.into_inner(),
            Err(status) => {
                let refused = FormState { error: Some(status.into()), ..FormState::default() };
                return refused.render_page(&request, &title, &back);
            }
        };
    let body = html! {
        div.callout.warning role="status" { p { "Copy the password now. Revolve does not show it again." } }
        dl id="facts" {
            dt { "User" } dd { code { (login.username) } }
            dt { "Password" } dd { (render_code(&login.password)) }
            @for (name, value) in &login.connection { dt { (name) } dd { code { (value) } } }
            dt { "Expires" } dd { (render_time(login.expires_ms, request.now)) }
        }
        (back)
    };
    render_page(&request, &title, &body)
}
