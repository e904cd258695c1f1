//! The buttons that lead to the forms, and the mark of resources that come from Git.

use document::kind::Kind;
use maud::{Html, html};
use model::{State, command::SetLabels, resource::labels::Labels};
use node::auth::permission::Action;

use crate::{adopt::may_adopt, request::PageRequest};

/// Whether the user's role may declare this kind. The service still decides about each change.
fn may_declare(request: &PageRequest, kind: Kind) -> bool {
    let is_admin_only = [Kind::LeaseTemplate, Kind::Policy, Kind::SignIn].contains(&kind);
    // Of the roles that may apply, only an admin may read secrets.
    request.is_allowed(Action::Apply) && (!is_admin_only || request.is_allowed(Action::ReadSecret))
}

/// Renders the button beside the title of a list.
pub(crate) fn render_add_button(request: &PageRequest, kind: Kind) -> Html {
    let leads_to_adoption = kind == Kind::Credential && may_adopt(request);
    let url = if leads_to_adoption { "/ui/adopt".to_owned() } else { format!("/ui/new/{kind}") };
    html! {
        @if may_declare(request, kind) { div.page-actions { a.button.primary href=(url) { (super::create_title(kind)) } } }
    }
}

/// Renders the buttons beside the title of a resource's page.
pub(crate) fn render_edit_buttons(request: &PageRequest, state: &State, kind: Kind, name: &str) -> Html {
    let credential = if kind == Kind::Credential { name.parse().ok() } else { None };
    // This command is never sent. It stands for any edit, because a token's limits apply to labels in the same way.
    let edit = SetLabels { resource: format!("{kind}/{name}"), labels: Labels::default() };
    html! {
        @if may_declare(request, kind) && request.is_within_limits(state, Action::Apply, &edit.into()) {
            div.page-actions {
                @if let Some(credential) = &credential {
                    @match state.schedule_of(credential) {
                        Some(schedule) => a.button href={ "/ui/edit/schedule/" (schedule.name) } { "Edit the schedule" },
                        None => a.button href={ "/ui/new/schedule?credential=" (name) } { "Add a schedule" },
                    }
                    a.button href={ "/ui/new/consumer?credential=" (name) } { "Add a consumer" }
                }
                @if kind == Kind::Consumer && request.is_allowed(Action::ManageTokens) {
                    a.button href={ "/ui/new/token?consumer=" (name) } { "Add a token" }
                }
                a.button href={ "/ui/edit/" (kind) "/" (name) } { "Edit" }
            }
        }
    }
}

/// Marks a resource in a list if it was applied from Git or Kubernetes.
pub(crate) fn render_source_badge(state: &State, kind: Kind, name: &str) -> Html {
    let source = state.source_of(&format!("{kind}/{name}"));
    let origin = if source.starts_with("kubernetes:") { "Kubernetes" } else { "Git" };
    html! { @if !source.is_empty() { " " span.badge.plain title=(source) { (origin) } } }
}

/// Names the Git file or the custom resource of a resource on its page.
pub(crate) fn render_source(state: &State, kind: Kind, name: &str) -> Html {
    let source = state.source_of(&format!("{kind}/{name}"));
    html! {
        @if !source.is_empty() {
            p id="source" { (render_source_badge(state, kind, name)) " Applied from " code { (source.trim_start_matches("git:")) } }
        }
    }
}
