//! Declared fields that have a deprecated name beside the documented one.
//!
//! `get` prints both names. `apply` accepts either, or both if their values are equal.

use std::{collections::BTreeMap, mem};

use schemars::{Schema, transform::Transform};
use serde::de;
use serde_json::{Value, json};

use crate::{Date, SecretRef, Span};

/// The schema keyword with which a deprecated property names its replacement.
const REPLACED_BY: &str = "x-replaced-by";

/// The type of a field that has two names. Its default value means "not given".
pub(crate) trait RenamedValue: Clone + Default + PartialEq {
    /// Whether one of the two names must be given.
    const REQUIRED: bool;
}

impl<T: Clone + PartialEq> RenamedValue for Option<T> {
    const REQUIRED: bool = false;
}

impl RenamedValue for Date {
    const REQUIRED: bool = true;
}

/// The two names of a field, as they are written in documents.
pub(crate) struct RenamedField {
    name: String,
    deprecated: String,
    required: bool,
}

impl RenamedField {
    pub(crate) fn new<T: RenamedValue>(name: &str, deprecated: &str) -> Self {
        Self { name: camel_case(name), deprecated: camel_case(deprecated), required: T::REQUIRED }
    }

    /// Sets both fields to the value that was given under either name.
    pub(crate) fn merge<T: RenamedValue, E: de::Error>(&self, value: &mut T, old: &mut T) -> Result<(), E> {
        let Self { name, deprecated, required } = self;
        if is_unset(value) {
            *value = mem::take(old);
        } else if !is_unset(old) && old != value {
            return Err(E::custom(format!(
                "`{name}` and its deprecated name `{deprecated}` have different values: remove `{deprecated}`"
            )));
        }
        if *required && is_unset(value) {
            return Err(E::custom(format!("`{name}` is missing")));
        }
        old.clone_from(value);
        Ok(())
    }
}

impl Transform for RenamedField {
    /// Marks the old name as deprecated in the schema of the struct.
    fn transform(&mut self, schema: &mut Schema) {
        let Self { name, deprecated, required } = &*self;
        if let Some(property) = schema.pointer_mut(&format!("/properties/{deprecated}")) {
            property["description"] = format!("Deprecated name of `{name}`").into();
            property["deprecated"] = true.into();
            property[REPLACED_BY] = name.as_str().into();
        }
        if *required
            && let Value::Array(names) = schema.ensure_object().entry("required").or_insert(json!([]))
        {
            names.push(name.as_str().into());
        }
    }
}

/// Lets a deprecated name stand in for a required one, so that an editor accepts existing files. The OpenAPI document
/// omits this, because client generators turn an object with `anyOf` into an untyped union.
pub(super) fn accept_deprecated_names(schema: &mut Schema) {
    let properties = schema.get("properties").and_then(Value::as_object).into_iter().flatten();
    let renames: Vec<_> = properties
        .filter_map(|(old, property)| Some((property.get(REPLACED_BY)?.clone(), old.clone())))
        .collect();
    let Some(Value::Array(required)) = schema.get_mut("required") else { return };
    let mut choices = Vec::new();
    for (name, old) in renames {
        if let Some(index) = required.iter().position(|field| *field == name) {
            required.remove(index);
            choices.push(json!({ "anyOf": [{ "required": [name] }, { "required": [old] }] }));
        }
    }
    if !choices.is_empty() {
        schema.insert("allOf".to_owned(), choices.into());
    }
}

pub(crate) fn is_unset<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn camel_case(field: &str) -> String {
    let mut words = field.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| name + &word[..1].to_uppercase() + &word[1..])
}

/// Clears the deprecated fields of a document at any depth, so that it shows each value once.
pub(crate) trait ClearDeprecated {
    fn clear_deprecated(&mut self) {}
}

impl<T: ClearDeprecated> ClearDeprecated for Option<T> {
    fn clear_deprecated(&mut self) {
        self.iter_mut().for_each(T::clear_deprecated);
    }
}

impl<T: ClearDeprecated> ClearDeprecated for Vec<T> {
    fn clear_deprecated(&mut self) {
        self.iter_mut().for_each(T::clear_deprecated);
    }
}

impl<T: ClearDeprecated> ClearDeprecated for BTreeMap<String, T> {
    fn clear_deprecated(&mut self) {
        self.values_mut().for_each(T::clear_deprecated);
    }
}

impl ClearDeprecated for String {}
impl ClearDeprecated for bool {}
impl ClearDeprecated for u32 {}
impl ClearDeprecated for u64 {}
impl ClearDeprecated for Span {}
impl ClearDeprecated for Date {}
impl ClearDeprecated for SecretRef {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Resource, credential::CredentialSpec, schema};
    use api::v1;

    fn parse(fields: &[(&str, Value)]) -> Result<CredentialSpec, String> {
        let mut spec = json!({ "identity": "orders", "target": "db" });
        for (name, value) in fields {
            spec[*name] = value.clone();
        }
        serde_json::from_value(spec).map_err(|error| error.to_string())
    }

    fn exception(name: &str, date: &str) -> Value {
        json!({ "owner": "ann", "reason": "fixed key", name: date })
    }

    fn printed_credential() -> Resource {
        let exception =
            v1::SharedException { owner: "ann".into(), reason: "key".into(), ends_ms: 86_400_000 };
        let credential = v1::Credential { unrotated: Some(exception), ..v1::Credential::default() };
        Resource::of(&credential.into()).unwrap()
    }

    #[test]
    fn either_name_is_accepted_and_both_if_they_are_equal() {
        let new = ("rotationException", exception("expires", "2040-03-31"));
        let old = ("unrotated", exception("ends", "2040-03-31"));
        let expected = parse(std::slice::from_ref(&new)).unwrap();
        assert_eq!(parse(std::slice::from_ref(&old)).unwrap(), expected);
        assert_eq!(parse(&[new, old]).unwrap(), expected);
    }

    #[test]
    fn different_values_are_refused_with_the_name_to_remove() {
        let new = ("rotationException", exception("expires", "2040-03-31"));
        let error = parse(&[new, ("unrotated", exception("expires", "2041-03-31"))]).unwrap_err();
        assert!(error.ends_with("remove `unrotated`"), "{error}");
    }

    #[test]
    fn a_required_field_needs_one_of_its_names() {
        let error = parse(&[("shared", json!({ "owner": "ann", "reason": "key" }))]).unwrap_err();
        assert_eq!(error, "`expires` is missing");
    }

    #[test]
    fn the_output_has_both_names_and_can_be_applied() {
        let spec = serde_json::to_value(printed_credential().spec).unwrap();
        assert_eq!(spec["rotationException"]["expires"], "1970-01-02");
        assert_eq!(spec["unrotated"]["ends"], "1970-01-02");
        let applied: CredentialSpec = serde_json::from_value(spec.clone()).unwrap();
        assert_eq!(serde_json::to_value(applied).unwrap(), spec);
    }

    #[test]
    fn deprecated_names_are_cleared_at_any_depth() {
        let spec = serde_json::to_value(printed_credential().spec.without_deprecated_names()).unwrap();
        assert_eq!(
            spec["rotationException"],
            json!({ "owner": "ann", "reason": "key", "expires": "1970-01-02" })
        );
        assert!(spec.get("unrotated").is_none());
    }

    #[test]
    fn the_schema_marks_the_old_name_and_requires_either() {
        let schema = schema();
        let exception = &schema.as_value()["definitions"]["SharedExceptionSpec"];
        assert_eq!(exception["properties"]["ends"]["deprecated"], true);
        assert!(exception["properties"]["expires"].get("deprecated").is_none());
        assert_eq!(exception["required"], json!(["owner", "reason"]));
        assert_eq!(
            exception["allOf"][0]["anyOf"],
            json!([{ "required": ["expires"] }, { "required": ["ends"] }])
        );
    }
}
