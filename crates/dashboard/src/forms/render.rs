//! Renders forms. They need no scripts, and they stay outside live regions, so a refresh never touches them.

use maud::{Html, html};

use super::{
    error::FormError,
    schema::{Control, Field},
    secrets::{SECRET_PREFIX, Secrets},
    values::{FormValues, filled_lines},
};
use crate::{
    components::{is_blank, render_message},
    error::PageResult,
    layout::render_page,
    request::PageRequest,
};

/// The number of empty rows that a list offers.
const SPARE_ROWS: usize = 2;

/// What the user has entered so far.
#[derive(Default)]
pub(crate) struct FormState {
    pub(crate) values: FormValues,
    pub(crate) secrets: Secrets,
    pub(crate) error: Option<FormError>,
    /// Whether the resource exists, so that an empty secret keeps the stored one.
    pub(crate) is_edit: bool,
}

impl FormState {
    pub(crate) fn submitted(request: &PageRequest, form: &crate::request::FormData) -> Self {
        let (secrets, error) = Secrets::collect(request, form);
        Self { values: FormValues::submitted(form), secrets, error, is_edit: false }
    }

    /// Renders a page with the error above `body`, and with the error's status.
    pub(crate) fn render_page(&self, request: &PageRequest, title: &str, body: &Html) -> PageResult {
        let body = html! { @if let Some(error) = &self.error { (error.render()) } (body) };
        let mut page = render_page(request, title, &body)?;
        if let Some(error) = &self.error {
            *page.status_mut() = error.status;
        }
        Ok(page)
    }

    /// Renders a form with the common fields first. `hidden` names the inputs that it passes on unchanged.
    pub(crate) fn render_form(
        &self,
        request: &PageRequest,
        fields: &[Field],
        hidden: &[&str],
        actions: &Html,
    ) -> Html {
        let (common, advanced): (Vec<_>, Vec<_>) = fields.iter().partition(|field| field.is_common);
        let advanced = html! { @for field in advanced { (self.render_field(field, "", false)) } };
        html! {
            form.form method="post" action=(request.path()) autocomplete="off" {
                @for name in hidden { input type="hidden" name=(name) value=(self.values.get(name)); }
                input type="hidden" name="held" value=(self.secrets.hold(request));
                @for field in common { (self.render_field(field, "", true)) }
                @if !is_blank(&advanced) {
                    details open[has_error(&advanced)] { summary { "Advanced" } (advanced) }
                }
                div.form-actions { (actions) }
            }
        }
    }

    /// Renders the form below a preview, which passes on everything that was entered.
    pub(crate) fn render_confirmation(&self, request: &PageRequest, actions: &Html) -> Html {
        html! {
            form.form method="post" action=(request.path()) {
                @for (name, text) in self.values.iter() { input type="hidden" name=(name) value=(text); }
                input type="hidden" name="held" value=(self.secrets.hold(request));
                div.form-actions { (actions) button name="step" value="edit" { "Back to the form" } }
            }
        }
    }

    /// `may_require` is false inside an optional group, row or section, where the browser must not insist on a value.
    fn render_field(&self, field: &Field, prefix: &str, may_require: bool) -> Html {
        let (name, is_required) = (field.input_name(prefix), may_require && field.is_required);
        let needs_input = is_required && self.secrets.get(&name).is_none();
        let error = self.error.as_ref().filter(|error| error.concerns(&name));
        let notes = html! {
            div id={ (name) "-notes" } {
                @let hint = self.hint(field, &name);
                @if !hint.is_empty() { p.hint { (render_message(&hint)) } }
                @if let Some(error) = error { p.field-error { (render_message(&error.message)) } }
            }
        };
        let input = Input {
            name: &name,
            text: self.values.get(&name),
            is_required: needs_input,
            is_invalid: error.is_some(),
        };
        let secret_name = format!("{SECRET_PREFIX}{name}");
        let secret = Input { text: "", is_required: needs_input && !self.is_edit, ..input };
        let fieldset = |content: Html| html! { fieldset { legend { (field.label) } (notes) (content) } };
        let control = match &field.control {
            Control::Group(members) => return fieldset(self.render_members(members, &name, is_required)),
            Control::Rows(members) => return fieldset(self.render_rows(field, members, &name)),
            Control::Choices(choices) => return fieldset(input.checkboxes(choices)),
            // A single-line input would drop the line breaks of a stored value.
            Control::Text if input.text.contains('\n') => input.text_area(&name),
            Control::Text | Control::Integer => input.line("text", &name, &field.default),
            Control::Multiline | Control::Lines | Control::Pairs | Control::Yaml => input.text_area(&name),
            Control::Flag => input.select(["true", "false"].into_iter(), &field.default),
            Control::Choice(choices) => input.select(choices.iter().map(String::as_str), &field.default),
            Control::Secret => secret.line("password", &secret_name, ""),
            Control::MultilineSecret | Control::SecretPairs => secret.text_area(&secret_name),
        };
        html! {
            div.field {
                label for=(name) { (field.label) @if is_required { span.required aria-hidden="true" { " *" } } }
                (control)
                (notes)
            }
        }
    }

    fn render_members(&self, members: &[Field], name: &str, may_require: bool) -> Html {
        html! { @for member in members { (self.render_field(member, &format!("{name}."), may_require)) } }
    }

    fn render_rows(&self, field: &Field, members: &[Field], name: &str) -> Html {
        let count = self.values.row_count(name);
        html! {
            @for index in 0..count + SPARE_ROWS {
                @let title = format!("{}: entry {}", field.label, index + 1);
                details open[index < count || index == 0 && field.is_required] {
                    summary { (title) @if index >= count { " (new)" } }
                    (self.render_members(members, &format!("{name}.{index}"), false))
                }
            }
        }
    }

    fn hint(&self, field: &Field, name: &str) -> String {
        let usage = match &field.control {
            _ if self.secrets.get(name).is_some() => {
                "What you typed is held on the node; leave this empty to use it"
            }
            Control::Secret | Control::MultilineSecret | Control::SecretPairs if self.is_edit => {
                "Leave all secrets empty to keep the stored ones; to change one, enter all of them"
            }
            Control::SecretPairs => "Write `name=secret` on each line",
            Control::Pairs => "Write `name=value` on each line",
            Control::Lines => "Write one on each line",
            Control::Yaml => "Write it in YAML",
            Control::Rows(_) => "To remove an entry, empty its fields",
            Control::Text
            | Control::Multiline
            | Control::Integer
            | Control::Flag
            | Control::Choice(_)
            | Control::Choices(_)
            | Control::Secret
            | Control::MultilineSecret
            | Control::Group(_) => "",
        };
        let sentences = [field.hint.trim_end_matches('.'), usage].into_iter().filter(|text| !text.is_empty());
        sentences.map(|text| format!("{text}.")).collect::<Vec<_>>().join(" ")
    }
}

/// Whether a rendered field shows an error. User input is escaped, so it cannot match this markup.
fn has_error(fields: &Html) -> bool {
    fields.clone().into_string().contains("<p class=\"field-error\">")
}

#[derive(Clone, Copy)]
struct Input<'a> {
    name: &'a str,
    text: &'a str,
    is_required: bool,
    is_invalid: bool,
}

impl Input<'_> {
    fn line(self, input_type: &str, submitted_as: &str, default: &str) -> Html {
        html! {
            input id=(self.name) name=(submitted_as) type=(input_type) value=(self.text) required[self.is_required]
                placeholder=[(!default.is_empty()).then_some(default)] spellcheck="false"
                autocomplete=(if input_type == "password" { "new-password" } else { "off" })
                aria-describedby={ (self.name) "-notes" } aria-invalid=[self.is_invalid.then_some("true")];
        }
    }

    fn text_area(self, submitted_as: &str) -> Html {
        html! {
            textarea id=(self.name) name=(submitted_as) rows=(self.text.lines().count().clamp(2, 20))
                required[self.is_required] spellcheck="false"
                aria-describedby={ (self.name) "-notes" } aria-invalid=[self.is_invalid.then_some("true")] { (self.text) }
        }
    }

    fn select<'a>(self, choices: impl Iterator<Item = &'a str>, default: &str) -> Html {
        let choices: Vec<&str> = choices.collect();
        html! {
            select id=(self.name) name=(self.name) required[self.is_required]
                aria-describedby={ (self.name) "-notes" } aria-invalid=[self.is_invalid.then_some("true")] {
                option value="" {
                    @if self.is_required { "Choose one" } @else if default.is_empty() { "Not set" }
                    @else { "Default (" (choice_label(default)) ")" }
                }
                @for choice in &choices { option value=(choice) selected[*choice == self.text] { (choice_label(choice)) } }
                // A stored value that is no longer offered must survive the edit of another field.
                @if !self.text.is_empty() && !choices.contains(&self.text) { option selected { (self.text) } }
            }
        }
    }

    fn checkboxes(self, choices: &[String]) -> Html {
        let chosen: Vec<&str> = filled_lines(self.text).collect();
        // The chosen ones come first and in their stored order, so that submitting them again changes nothing.
        let others = choices.iter().map(String::as_str).filter(|choice| !chosen.contains(choice));
        html! {
            // Browsers omit unchecked boxes, so this input tells an empty choice from an absent field.
            input type="hidden" name=(self.name) value="";
            details {
                summary { "Choose from " (choices.len()) @if !chosen.is_empty() { " (" (chosen.len()) " chosen)" } }
                div.choices {
                    @for choice in chosen.iter().copied().chain(others) {
                        label { input type="checkbox" name=(self.name) value=(choice) checked[chosen.contains(&choice)]; " " (choice) }
                    }
                }
            }
        }
    }
}

fn choice_label(choice: &str) -> &str {
    match choice {
        "true" => "yes",
        "false" => "no",
        _ => choice,
    }
}
