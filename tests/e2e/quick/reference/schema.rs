//! Renders JSON Schemas as Markdown tables.

use serde_json::Value;

/// The named types that the page of resource fields explains in its introduction.
const SCALAR_NAMES: [(&str, &str); 4] =
    [("SecretRef", "secret"), ("Span", "duration"), ("Date", "date"), ("Text", "string")];

/// How to show a field whose type is a named schema.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Nested {
    /// Its fields follow in the same table.
    Inline,
    /// It links to the heading with its name.
    Linked,
}

pub struct SchemaTables<'a> {
    /// The document in which references are resolved.
    pub root: &'a Value,
    pub nested: Nested,
}

impl<'a> SchemaTables<'a> {
    /// Follows a reference, if `schema` is one.
    pub fn resolve(&self, schema: &'a Value) -> &'a Value {
        schema["$ref"].as_str().map_or(schema, |reference| self.root.pointer(&reference[1..]).unwrap())
    }

    /// Returns the table of an object's fields, or nothing if it has none.
    pub fn field_table(&self, schema: &'a Value) -> String {
        table("field", &self.field_rows("", schema))
    }

    pub fn row(&self, name: &str, schema: &'a Value, is_required: bool) -> String {
        let default = &schema["default"];
        let default =
            if default.is_null() { String::new() } else { format!(" The default is {}.", literal(default)) };
        let (required, about) = (if is_required { "yes" } else { "" }, sentence(&schema["description"]));
        format!("| `{name}` | {} | {required} | {} |\n", self.type_name(schema), (about + &default).trim())
    }

    pub fn type_name(&self, schema: &'a Value) -> String {
        if let Some(name) = referenced_name(schema) {
            return match (self.nested, scalar_name(schema)) {
                (Nested::Linked, _) => format!("[{name}](#{})", name.to_lowercase()),
                (Nested::Inline, Some(scalar)) => scalar.to_owned(),
                (Nested::Inline, None) => self.type_name(self.resolve(schema)),
            };
        }
        let values = items(&schema["enum"]).chain([&schema["const"]]).filter(|value| !value.is_null());
        let mut names: Vec<_> = values.map(literal).collect();
        if !names.is_empty() {
            return names.join(", ");
        }
        let types = items(&schema["type"]).chain([&schema["type"]]).filter_map(Value::as_str);
        names.extend(types.map(|name| match name {
            "array" => format!("list of {}", self.type_name(&schema["items"])),
            "object" if schema["additionalProperties"].is_object() => {
                format!("map of {}", self.type_name(&schema["additionalProperties"]))
            }
            name => name.to_owned(),
        }));
        if names.is_empty() {
            names.extend(alternatives(schema).map(|choice| self.type_name(choice)));
        }
        // In a declaration, `null` is the same as leaving the field out.
        if self.nested == Nested::Inline && names.len() > 1 {
            names.retain(|name| name != "null");
        }
        names.dedup();
        if names.is_empty() { "any".to_owned() } else { names.join(" or ") }
    }

    fn field_rows(&self, prefix: &str, schema: &'a Value) -> String {
        if scalar_name(schema).is_some()
            || (self.nested == Nested::Linked && referenced_name(schema).is_some())
        {
            return String::new();
        }
        let schema = self.resolve(schema);
        // A required field that has a deprecated name is the first of two choices.
        let renamed = items(&schema["allOf"]).map(|choices| &choices["anyOf"][0]["required"][0]);
        let required: Vec<_> = items(&schema["required"]).chain(renamed).collect();
        let mut rows = String::new();
        for (name, field) in entries(&schema["properties"]) {
            let path = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
            rows.push_str(&self.row(&path, field, required.iter().any(|required| *required == name)));
            if field["deprecated"] != true {
                rows.push_str(&self.field_rows(&path, field));
            }
        }
        if schema["items"].is_object() {
            rows.push_str(&self.field_rows(&format!("{prefix}[]"), &schema["items"]));
        }
        rows.extend(alternatives(schema).map(|choice| self.field_rows(prefix, choice)));
        rows
    }
}

/// Puts a header above rows from [`SchemaTables::row`], if there are any.
pub fn table(first_column: &str, rows: &str) -> String {
    if rows.is_empty() {
        return String::new();
    }
    format!("\n| {first_column} | type | required | description |\n|---|---|---|---|\n{rows}")
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Turns a description into one line that ends with a full stop and is safe in a Markdown table.
pub fn sentence(description: &Value) -> String {
    let Some(text) = description.as_str() else { return String::new() };
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let parts = text.trim_end_matches('.').split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('<', "&lt;").replace('*', "\\*").replace('[', "\\["),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`").replace('|', "\\|") + "."
}

fn alternatives(schema: &Value) -> impl Iterator<Item = &Value> {
    ["anyOf", "oneOf", "allOf"].into_iter().flat_map(|keyword| items(&schema[keyword]))
}

fn referenced_name(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.rsplit('/').next()
}

fn scalar_name(schema: &Value) -> Option<&'static str> {
    let name = referenced_name(schema)?;
    SCALAR_NAMES.iter().find(|(known, _)| *known == name).map(|(_, scalar)| *scalar)
}

fn literal(value: &Value) -> String {
    let text =
        value.as_str().filter(|text| !text.is_empty()).map_or_else(|| value.to_string(), str::to_owned);
    format!("`{}`", text.replace('|', "\\|"))
}
