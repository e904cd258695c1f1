//! Pages that list, create and revoke tokens.

use api::v1::{self, admin_service_server::AdminService as _};
use axum::{
    extract::Path,
    response::{IntoResponse as _, Redirect},
};
use document::{Span, Tone};
use maud::{Html, html};
use node::auth::permission::Action;
use serde_json::Value;

use crate::{
    components::{badge, list_table, render_message, render_pruned, render_time},
    error::PageResult,
    forms::{
        error::FormError,
        plan::render_code,
        render::FormState,
        schema::{Control, Field},
        values::{FormValues, filled_lines, to_yaml},
    },
    layout::render_page,
    request::{FormData, PageRequest},
};

const PAGE_SIZE: u32 = 100;
const ROLES: [&str; 8] =
    ["admin", "operator", "approver", "auditor", "consumer", "workload", "backup", "scanner"];

pub(super) async fn list_page(request: PageRequest) -> PageResult {
    let message =
        v1::ListTokensRequest { page_size: PAGE_SIZE, page_token: request.param("after").to_owned() };
    let page = request.service.list_tokens(request.service_request(message)).await?.into_inner();
    let may_manage = request.is_allowed(Action::ManageTokens);
    let rows = html! { @for token in &page.tokens { (render_row(&request, token, may_manage)) } };
    let next = serde_urlencoded::to_string([("after", &page.next_page_token)]).unwrap_or_default();
    let body = html! {
        @if may_manage { div.page-actions { a.button.primary href="/ui/new/token" { "Add a token" } } }
        (list_table("Tokens", &["Name", "Used by", "Role", "Expires", "State"], &rows))
        @if !page.next_page_token.is_empty() { p { a href={ "/ui/tokens?" (next) } rel="next" { "More" } } }
        (render_pruned(page.pruned, request.now))
    };
    render_page(&request, "Tokens", &body)
}

fn render_row(request: &PageRequest, token: &v1::Token, may_manage: bool) -> Html {
    let limits =
        [&token.consumer, &token.identity].into_iter().chain(&token.environments).chain(&token.owners);
    let limits: Vec<&str> = limits.map(String::as_str).filter(|limit| !limit.is_empty()).collect();
    let is_expired = token.expires_ms != 0 && token.expires_ms <= request.now.0;
    html! {
        tr {
            th scope="row" { (token.name) }
            td { (token.principal) }
            td { (token.role) @if !limits.is_empty() { " (" (limits.join(", ")) ")" } }
            td { (render_time(token.expires_ms, request.now)) }
            td {
                @if token.revoked_ms > 0 { (badge(Tone::Plain, "revoked")) }
                @else if is_expired { (badge(Tone::Plain, "expired")) }
                @else {
                    span {
                        (badge(Tone::Good, "active"))
                        @if may_manage { " " a href={ "/ui/tokens/" (token.name) } aria-label={ "Revoke " (token.name) } { "Revoke" } }
                    }
                }
            }
        }
    }
}

fn token_fields() -> Vec<Field> {
    let text = |name, label, hint| Field::new(name, label, Control::Text, hint);
    let limit = |name, label| {
        Field::new(
            name,
            label,
            Control::Lines,
            "For operators, approvers and scanners: limit changes and leak checks to these",
        )
        .advanced()
    };
    let roles = Control::Choice(ROLES.map(str::to_owned).into());
    vec![
        text("name", "Name", "A name can be used only once, even after its token is revoked").required(),
        Field::new("role", "Role", roles, "An application that reads credentials needs `consumer`")
            .required(),
        text("consumer", "Consumer", "For the role `consumer`: the consumer that the token acts for"),
        text(
            "ttl",
            "Lifetime",
            "Such as `12h` or `90d`. By default, the token expires after 90 days without use",
        ),
        text("reason", "Reason", "What the token is for"),
        text("principal", "Used by", "The person or service that uses the token; its name by default")
            .advanced(),
        text("identity", "Identity", "For the role `workload`: the identity that its leases belong to")
            .advanced(),
        limit("environments", "Environments"),
        limit("owners", "Owners"),
    ]
}

pub(super) async fn create_page(request: PageRequest) -> PageResult {
    request.require(Action::ManageTokens).await?;
    let mut entered = FormState::default();
    if !request.param("consumer").is_empty() {
        entered.values.set("role", "consumer");
        entered.values.set("consumer", request.param("consumer"));
    }
    token_form_page(&request, &entered)
}

fn token_form_page(request: &PageRequest, entered: &FormState) -> PageResult {
    let actions = html! { button.primary name="step" value="preview" { "Preview" } a.button href="/ui/tokens" { "Cancel" } };
    entered.render_page(request, "Add a token", &entered.render_form(request, &token_fields(), &[], &actions))
}

pub(super) async fn submit_token(request: PageRequest, data: FormData) -> PageResult {
    request.require(Action::ManageTokens).await?;
    let mut entered = FormState { values: FormValues::submitted(&data), ..FormState::default() };
    match (data.get("step"), build_issue_request(&entered.values)) {
        ("edit", _) => {}
        (_, Err(error)) => entered.error = Some(error),
        ("apply", Ok(message)) => match request.service.issue_token(request.service_request(message)).await {
            Ok(issued) => return issued_page(&request, entered.values.get("name"), issued.get_ref()),
            Err(status) => entered.error = Some(status.into()),
        },
        (_, Ok(message)) => return preview_page(&request, &entered, &message),
    }
    token_form_page(&request, &entered)
}

fn build_issue_request(values: &FormValues) -> Result<v1::IssueTokenRequest, FormError> {
    let text = |name| values.get(name).to_owned();
    let list = |name| filled_lines(values.get(name)).map(str::to_owned).collect();
    let invalid = |_| FormError::at("ttl", "the lifetime is not a duration: write it like `12h` or `90d`");
    let ttl_ms = match values.get("ttl") {
        "" => 0,
        ttl => Span::parse_nonzero(ttl).map_err(invalid)?.0,
    };
    Ok(v1::IssueTokenRequest {
        name: text("name"),
        principal: text("principal"),
        role: text("role"),
        consumer: text("consumer"),
        ttl_ms,
        reason: text("reason"),
        environments: list("environments"),
        owners: list("owners"),
        identity: text("identity"),
    })
}

fn preview_page(request: &PageRequest, entered: &FormState, message: &v1::IssueTokenRequest) -> PageResult {
    let given = token_fields().into_iter().filter_map(|field| {
        let name = field.input_name("");
        let text = Some(entered.values.get(&name)).filter(|text| !text.is_empty())?;
        let is_list = matches!(field.control, Control::Lines);
        Some((name, if is_list { filled_lines(text).collect() } else { Value::from(text) }))
    });
    let body = html! {
        h2 { "Plan" }
        p { (badge(Tone::Good, "create")) " token " b { (message.name) } " with the role " b { (message.role) } }
        h2 { "YAML" }
        p { "Tokens are not resources, so this is only for your review and cannot be applied from a file." }
        (render_code(&to_yaml(&given.collect())))
        (entered.render_confirmation(request, &html! { button.primary name="step" value="apply" { "Create the token" } }))
    };
    render_page(request, &format!("Review token {}", message.name), &body)
}

fn issued_page(request: &PageRequest, name: &str, issued: &v1::IssueTokenResponse) -> PageResult {
    let body = html! {
        div.callout.success role="status" { p { "Copy the token now. Revolve stores only its hash and cannot show it again." } }
        (render_code(&issued.token))
        @for warning in &issued.warnings { div.callout.warning { p { (render_message(warning)) } } }
        p { a.button href="/ui/tokens" { "Back to the tokens" } }
    };
    render_page(request, &format!("Token {name}"), &body)
}

pub(super) async fn revoke_page(request: PageRequest, Path(name): Path<String>) -> PageResult {
    request.require(Action::ManageTokens).await?;
    revoke_form_page(&request, &name, &FormState::default())
}

fn revoke_form_page(request: &PageRequest, name: &str, entered: &FormState) -> PageResult {
    let fields = [Field::new("reason", "Reason", Control::Text, "The audit log records it").required()];
    let actions = html! { button.danger { "Revoke the token" } a.button href="/ui/tokens" { "Cancel" } };
    let body = html! {
        div.callout.warning {
            p { "Everything that uses this token loses access at once. This cannot be undone." }
            @if request.caller.token.as_str() == name { p { "You are signed in with this token, so you will be signed out." } }
        }
        (entered.render_form(request, &fields, &[], &actions))
    };
    entered.render_page(request, &format!("Revoke token {name}"), &body)
}

pub(super) async fn submit_revocation(
    request: PageRequest,
    Path(name): Path<String>,
    data: FormData,
) -> PageResult {
    let message = v1::RevokeTokenRequest { name: name.clone(), reason: data.get("reason").to_owned() };
    match request.service.revoke_token(request.service_request(message)).await {
        Ok(_) => Ok(Redirect::to("/ui/tokens").into_response()),
        Err(status) => {
            let (values, error) = (FormValues::submitted(&data), Some(status.into()));
            revoke_form_page(&request, &name, &FormState { values, error, ..FormState::default() })
        }
    }
}
