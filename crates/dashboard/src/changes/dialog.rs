//! The button of a change, and the dialog that says what will happen. Without scripts, the dialog opens as a popover.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use document::wording;
use maud::{Html, html};
use model::{State, feed::event::ReasonCode, level::Level};

use super::{
    affected::render_affected,
    offer::{is_offered, render_secret_instructions},
};
use crate::{change_kind::Change, components::labelled_field, forms::capitalize, request::PageRequest};

/// The kinds of revocation that the form offers, with their effects.
fn revocation_kinds(level: Level) -> [(ReasonCode, &'static str); 4] {
    let no_replacement = if level >= Level::SIXTH {
        "Revolve creates no replacement, even on schedule, until you rotate it yourself."
    } else {
        "Revolve creates no replacement now, but its schedule will unless you pause it."
    };
    [
        (ReasonCode::KeyCompromise, "Revolve creates a replacement."),
        (ReasonCode::CessationOfOperation, no_replacement),
        (ReasonCode::AffiliationChanged, no_replacement),
        (
            ReasonCode::Hold,
            "The target still accepts it, but applications lose it until you lift the hold. Supervised programs are stopped.",
        ),
    ]
}

/// Renders the form that applies `change` to the object `name`. The result is empty if the change is not possible or
/// the user may not make it.
pub(crate) fn change_form(request: &PageRequest, change: Change, name: &str, extra_fields: &Html) -> Html {
    let state = request.local_state();
    if !is_offered(request, &state, change, name) {
        return html! {};
    }
    if change == Change::Confirm
        && let Some(instructions) = render_secret_instructions(&state, name)
    {
        return instructions;
    }
    let mut id = format!("{}-{name}", change.path());
    if change == Change::Waive {
        // A consumer has one such form for each event, so the hash of the hidden revision keeps the ids distinct.
        let mut hasher = DefaultHasher::new();
        extra_fields.clone().into_string().hash(&mut hasher);
        id = format!("{id}-{:x}", hasher.finish());
    }
    let (dialog, title) = (format!("dialog-{id}"), format!("{}: {name}", change.label()));
    let (has_dialog, is_destructive) =
        (!matches!(change, Change::Check | Change::Ask), change.needs_confirmation());
    let form = html! {
        form.change id={ "form-" (id) } method="post" action={ "/ui/do/" (change.path()) } {
            input type="hidden" name="name" value=(name);
            (extra_fields)
            @if has_dialog { (render_confirmation_fields(&state, change, &[name], name, "")) }
            @if let Some(text) = describe_old_version(&state, change, name) { p { (text) } }
            @if let Some(label) = change.text_field_label() {
                (labelled_field(&id, label, &html! { input id=(id) name="text" required maxlength="1000" autocomplete="off"; }))
            }
            @if has_dialog {
                div.form-actions {
                    button type="button" popovertarget=(dialog) { "Cancel" }
                    button class=(if is_destructive { "danger" } else { "primary" }) { (change.label()) }
                }
            } @else {
                button.primary[change == Change::Ask] { (change.label()) }
            }
        }
    };
    if !has_dialog {
        return form;
    }
    let is_suggested = matches!(change, Change::Trigger | Change::Approve | Change::Retry | Change::Confirm);
    html! {
        button.primary[is_suggested].destructive[is_destructive] id={ "open-" (id) } type="button" popovertarget=(dialog)
            aria-haspopup="dialog" { (change.label()) }
        dialog id=(dialog) popover="auto" aria-label=(title) { h2 { (title) } (form) }
    }
}

/// Renders a form without extra fields.
pub(crate) fn change_button(request: &PageRequest, change: Change, name: &str) -> Html {
    change_form(request, change, name, &html! {})
}

/// Says what a change does to the objects `names`. For a destructive one, also renders a field in which the user must
/// type `word`. `reason_code` preselects the kind of revocation, and may be empty.
pub(super) fn render_confirmation_fields(
    state: &State,
    change: Change,
    names: &[&str],
    word: &str,
    reason_code: &str,
) -> Html {
    let confirm_id = format!("sure-{word}");
    let code = if reason_code.is_empty() { ReasonCode::KeyCompromise.as_str() } else { reason_code };
    html! {
        p { (change.effect()) }
        (render_affected(state, change, names))
        @if change == Change::Revoke {
            fieldset.radios {
                legend { "Kind of revocation" }
                @for (kind, effect) in revocation_kinds(state.level()).map(|(kind, effect)| (kind.as_str(), effect)) {
                    label {
                        input type="radio" name="code" value=(kind) checked[kind == code] required;
                        span { (capitalize(wording::reason_code(kind))) " " small.below { (effect) } }
                    }
                }
            }
        }
        @if change.needs_confirmation() {
            (labelled_field(&confirm_id, &format!("Type {word} to confirm"), &html! { input id=(confirm_id) name="sure" required autocomplete="off"; }))
        }
    }
}

/// Says what starting or rolling back a rotation means for the version that applications have.
fn describe_old_version(state: &State, change: Change, name: &str) -> Option<String> {
    if change == Change::Abort {
        return Some(match state.rotations().get(&name.parse().ok()?)?.from {
            Some(from) => format!("The credential goes back to version {from}."),
            None => "There is no earlier version, so the credential stays without a login.".to_owned(),
        });
    }
    if change != Change::Trigger {
        return None;
    }
    let schedule = state.schedules().get(&name.parse().ok()?)?;
    let credential = state.credentials().get(&schedule.credential)?;
    let current = credential.current?;
    Some(if state.is_held(&credential.name, current) {
        format!("Version {current} is on hold, and a rotation does not lift the hold.")
    } else if credential.strategy.has_overlap() {
        format!("Revolve keeps version {current} during the overlap, while applications switch.")
    } else {
        format!(
            "Version {current} stops working when the new secret is set, so applications cannot log in until they have switched."
        )
    })
}
