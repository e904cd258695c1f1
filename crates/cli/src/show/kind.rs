//! Renders the kinds of targets, stores and notifications.

use api::resource::Kind;
use model::time::Time;
use provider_sdk::params::{KindDescription, Param, Requiredness};
use serde::Serialize;

use crate::output::{Output, TableCell, TableRow, TextView};

#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct KindRow(pub &'static KindDescription);

impl TableRow for KindRow {
    const HEADERS: &'static [&'static str] = &["kind", "about"];

    fn name(&self) -> String {
        self.0.name.to_owned()
    }

    fn cells(&self, _: Time) -> Vec<TableCell> {
        vec![self.0.name.into(), self.0.about.into()]
    }
}

#[derive(Debug, Serialize)]
pub struct KindDetails {
    #[serde(skip)]
    pub of: Kind,
    #[serde(flatten)]
    pub kind: &'static KindDescription,
}

impl TextView for KindDetails {
    fn render_text(&self, output: &Output) -> String {
        let KindDescription { name, about, params, access, is_open } = self.kind;
        let mut text = format!("{name}: {about}\n\n{}", output.render_table(&param_rows(params)));
        if *is_open {
            text.push_str("Other parameters and secrets are handed on.\n");
        }
        if !access.is_empty() {
            text.push_str(&format!(
                "\nSecrets, under `access`\n{}",
                output.render_table(&param_rows(access))
            ));
        }
        format!("{text}\nAn example\n\n{}", render_example(self.of, self.kind))
    }
}

fn param_rows(params: &'static [Param]) -> Vec<ParamRow> {
    params.iter().map(ParamRow).collect()
}

#[derive(Debug, Serialize)]
#[serde(transparent)]
struct ParamRow(&'static Param);

impl TableRow for ParamRow {
    const HEADERS: &'static [&'static str] = &["name", "form", "default", "about"];

    fn name(&self) -> String {
        self.0.name.to_owned()
    }

    fn cells(&self, _: Time) -> Vec<TableCell> {
        let form = self.0.param_type.to_string();
        vec![self.0.name.into(), form.into(), default_text(self.0.requiredness).into(), self.0.help.into()]
    }
}

const fn default_text(requiredness: Requiredness) -> &'static str {
    match requiredness {
        Requiredness::Required => "required",
        Requiredness::Optional => "",
        Requiredness::Default(value) => value,
    }
}

/// Renders an example declaration with the required fields.
fn render_example(resource_kind: Kind, kind: &KindDescription) -> String {
    let field = if resource_kind == Kind::Target { "provider" } else { "kind" };
    let owner = if resource_kind == Kind::Notification { "  owner: …\n" } else { "" };
    let required =
        |params: &'static [Param]| params.iter().filter(|param| param.requiredness == Requiredness::Required);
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
    use crate::command::kind::{notification_kinds, store_kinds, target_kinds};

    /// `TRYCMD=overwrite` regenerates the page.
    #[test]
    fn the_reference_of_kinds_is_up_to_date() {
        let part = |title: &str, kinds: Vec<&'static KindDescription>| {
            let kinds: String = kinds.into_iter().map(section).collect();
            format!("\n## {title}\n{kinds}")
        };
        let page = format!(
            "# Kinds of targets, stores and notifications\n\nWhat `spec.params` and `spec.access` hold, as `revolve target explain`, \
             `store explain` and `notification explain` show it.\n{}{}{}",
            part("Targets", target_kinds()),
            part("Stores", store_kinds()),
            part("Notifications", notification_kinds())
        );
        let golden = snapbox::Data::read_from(
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/kinds.md").as_ref(),
            None,
        );
        snapbox::Assert::new().action_env("TRYCMD").eq(page, golden.raw());
    }

    fn section(kind: &'static KindDescription) -> String {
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
            let default = match param.requiredness {
                Requiredness::Default(value) => format!("`{value}`"),
                Requiredness::Required | Requiredness::Optional => {
                    default_text(param.requiredness).to_owned()
                }
            };
            format!("| `{}` | {} | {default} | {} |\n", param.name, param.param_type, param.help)
        };
        format!(
            "\n| {head} | form | default | |\n|---|---|---|---|\n{}",
            params.iter().map(row).collect::<String>()
        )
    }
}
