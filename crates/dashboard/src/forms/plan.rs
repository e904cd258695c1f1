//! Sends resources to the `Apply` call, and renders the plan that it returns.

use api::v1::{self, admin_service_server::AdminService as _};
use document::{Change, Resource, Tone};
use maud::{Html, html};
use serde_json::{Value, json};
use similar::{ChangeTag, TextDiff};

use super::{error::FormError, values::to_yaml};
use crate::{
    components::{badge, render_message},
    request::PageRequest,
};

/// Applies the resources as the signed-in user, or only plans that.
pub(crate) async fn apply_resources(
    request: &PageRequest,
    resources: Vec<v1::Resource>,
    dry_run: bool,
) -> Result<Vec<Change>, FormError> {
    let message = v1::ApplyRequest { resources, dry_run, ..v1::ApplyRequest::default() };
    let response = request.service.apply(request.service_request(message)).await?;
    Ok(response.into_inner().changes.iter().map(Change::from).collect())
}

/// Returns the declaration of a resource, as a file for `revolve apply` would hold it.
pub(super) fn declaration_of(resource: &Resource) -> Value {
    let mut metadata = json!({ "name": resource.metadata.name });
    if !resource.metadata.labels.is_empty() {
        metadata["labels"] = json!(resource.metadata.labels);
    }
    let mut spec = json!(resource.spec.clone().without_deprecated_names());
    drop_nulls(&mut spec);
    json!({ "apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata, "spec": spec })
}

fn drop_nulls(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|_, member| !member.is_null());
        members.values_mut().for_each(drop_nulls);
    } else if let Value::Array(items) = value {
        items.iter_mut().for_each(drop_nulls);
    }
}

pub(crate) fn render_plan(changes: &[Change]) -> Html {
    html! {
        h2 { "Plan" }
        @for change in changes {
            p {
                @if !change.is_change() { (badge(Tone::Plain, "no change")) }
                @else if change.before.is_some() { (badge(Tone::Warn, "change")) }
                @else { (badge(Tone::Good, "create")) }
                " " (change.kind) " " b { (change.name) }
                @if change.secret_changed { ", with a new secret" }
            }
            @if change.is_change() && change.before.is_some() { (render_diff(change)) }
            @if !change.next.is_empty() {
                p { "The next rotations would start at these times:" }
                ul { @for fire in &change.next { li { (fire.local) @if let Some(note) = &fire.note { " (" (note) ")" } } } }
            }
            @if !change.notes.is_empty() {
                div.callout { @for note in &change.notes { p { (render_message(&super::capitalize(note))) } } }
            }
        }
    }
}

fn render_diff(change: &Change) -> Html {
    let [before, after] = [&change.before, &change.after]
        .map(|resource| resource.as_ref().map(|it| to_yaml(&declaration_of(it))).unwrap_or_default());
    let diff = TextDiff::from_lines(&before, &after);
    html! {
        pre.diff tabindex="0" {
            @for line in diff.iter_all_changes() {
                @match line.tag() {
                    ChangeTag::Equal => { "  " (line.value()) },
                    ChangeTag::Delete => del { "- " (line.value()) },
                    ChangeTag::Insert => ins { "+ " (line.value()) },
                }
            }
        }
    }
}

/// Renders text that users copy. It can take the focus, so that it can be scrolled with the keyboard.
pub(crate) fn render_code(text: &str) -> Html {
    html! { pre tabindex="0" { code { (text) } } }
}
