//! Renders the kinds of targets, stores and notifications.

use api::resource::Kind;
use model::time::Time;
use provider_sdk::params::{Description, Need, Param};
use serde::Serialize;

use crate::output::{Cell, Output, Screen, Show};

#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct Row(pub &'static Description);

impl Show for Row {
    const HEADS: &'static [&'static str] = &["kind", "about"];

    fn name(&self) -> String {
        self.0.name.to_owned()
    }

    fn cells(&self, _: Time) -> Vec<Cell> {
        vec![self.0.name.into(), self.0.about.into()]
    }
}

#[derive(Debug, Serialize)]
pub struct KindDetails {
    #[serde(skip)]
    pub of: Kind,
    #[serde(flatten)]
    pub kind: &'static Description,
}

impl Screen for KindDetails {
    fn screen(&self, output: &Output) -> String {
        let Description { name, about, params, access, is_open } = self.kind;
        let mut text = format!("{name}: {about}\n\n{}", output.table(&rows(params)));
        if *is_open {
            text.push_str("Other parameters and secrets are handed on.\n");
        }
        if !access.is_empty() {
            text.push_str(&format!("\nSecrets, under `access`\n{}", output.table(&rows(access))));
        }
        format!("{text}\nAn example\n\n{}", example(self.of, self.kind))
    }
}

fn rows(params: &'static [Param]) -> Vec<ParamRow> {
    params.iter().map(ParamRow).collect()
}

#[derive(Debug, Serialize)]
#[serde(transparent)]
struct ParamRow(&'static Param);

impl Show for ParamRow {
    const HEADS: &'static [&'static str] = &["name", "form", "default", "about"];

    fn name(&self) -> String {
        self.0.name.to_owned()
    }

    fn cells(&self, _: Time) -> Vec<Cell> {
        let form = self.0.form.to_string();
        vec![self.0.name.into(), form.into(), default(self.0.need).into(), self.0.help.into()]
    }
}

const fn default(need: Need) -> &'static str {
    match need {
        Need::Required => "required",
        Need::Optional => "",
        Need::Default(value) => value,
    }
}

/// Renders an example declaration with the required fields.
fn example(resource_kind: Kind, kind: &Description) -> String {
    let field = if resource_kind == Kind::Target { "provider" } else { "kind" };
    let owner = if resource_kind == Kind::Notification { "  owner: …\n" } else { "" };
    let required = |params: &'static [Param]| params.iter().filter(|param| param.need == Need::Required);
    let params: String = required(kind.params).map(|param| format!("    {}: …\n", param.name)).collect();
    let access: String = required(kind.access)
        .map(|param| format!("    {name}: {{file: {name}.secret}}\n", name = param.name))
        .collect();
    let params = if params.is_empty() { params } else { format!("  params:\n{params}") };
    let access = if access.is_empty() { access } else { format!("  access:\n{access}") };
    format!(
        "apiVersion: revolve/v1\nkind: {resource_kind:?}\nmetadata: {{name: …}}\nspec:\n{owner}  {field}: {}\n{params}{access}",
        kind.name
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::kind::{notifications, stores, targets};

    /// `TRYCMD=overwrite` regenerates the page.
    #[test]
    fn the_reference_of_kinds_is_up_to_date() {
        let part = |title: &str, kinds: Vec<&'static Description>| {
            let kinds: String = kinds.into_iter().map(section).collect();
            format!("\n## {title}\n{kinds}")
        };
        let page = format!(
            "# Kinds of targets, stores and notifications\n\nWhat `spec.params` and `spec.access` hold, as `revolve target explain`, \
             `store explain` and `notification explain` show it.\n{}{}{}",
            part("Targets", targets()),
            part("Stores", stores()),
            part("Notifications", notifications())
        );
        let golden = snapbox::Data::read_from(
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/kinds.md").as_ref(),
            None,
        );
        snapbox::Assert::new().action_env("TRYCMD").eq(page, golden.raw());
    }

    fn section(kind: &'static Description) -> String {
        let mut text = format!("\n### `{}`\n\n{}.\n", kind.name, kind.about);
        text.push_str(&table("parameter", kind.params));
        text.push_str(&table("secret", kind.access));
        if kind.is_open {
            text.push_str("\nOther parameters and secrets are handed on.\n");
        }
        text
    }

    fn table(head: &str, params: &'static [Param]) -> String {
        if params.is_empty() {
            return String::new();
        }
        let row = |param: &Param| {
            let default = match param.need {
                Need::Default(value) => format!("`{value}`"),
                Need::Required | Need::Optional => default(param.need).to_owned(),
            };
            format!("| `{}` | {} | {default} | {} |\n", param.name, param.form, param.help)
        };
        format!(
            "\n| {head} | form | default | |\n|---|---|---|---|\n{}",
            params.iter().map(row).collect::<String>()
        )
    }
}
