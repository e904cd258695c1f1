use std::{fs, path::Path};

use document::{Resource, schema};
use regex::Regex;
use serde_json::{Map, Value};

/// Returns the schema violations in a YAML text. Supports only the keywords that our schema uses.
fn schema_violations(text: &str) -> Vec<String> {
    let (root, documents) = (schema(), serde_saphyr::from_multiple::<Value>(text).unwrap());
    let mut violations = Vec::new();
    for document in &documents {
        check(root.as_value(), root.as_value(), document, "", &mut violations);
    }
    assert!(!documents.is_empty());
    violations
}

fn check(root: &Value, schema: &Value, value: &Value, path: &str, violations: &mut Vec<String>) {
    let is_valid_against = |schema: &Value| {
        let mut inner = Vec::new();
        check(root, schema, value, path, &mut inner);
        inner.is_empty()
    };
    let Some(schema) = schema.as_object() else { return assert_eq!(schema, &Value::Bool(true)) };
    for (keyword, expected) in schema {
        let list = || expected.as_array().unwrap().iter();
        let is_valid = match keyword.as_str() {
            "$ref" => {
                let pointer = expected.as_str().unwrap().strip_prefix('#').unwrap();
                check(root, root.pointer(pointer).unwrap(), value, path, violations);
                true
            }
            "allOf" => {
                list().for_each(|part| check(root, part, value, path, violations));
                true
            }
            "if" => {
                if is_valid_against(expected) {
                    check(root, &schema["then"], value, path, violations);
                }
                true
            }
            "anyOf" => list().any(is_valid_against),
            "oneOf" => list().filter(|part| is_valid_against(part)).count() == 1,
            "const" => value == expected,
            "enum" => list().any(|option| option == value),
            "type" if expected.is_array() => list().any(|option| is_of_type(value, option)),
            "type" => is_of_type(value, expected),
            "pattern" => value
                .as_str()
                .is_none_or(|text| Regex::new(expected.as_str().unwrap()).unwrap().is_match(text)),
            "maxLength" => value.as_str().is_none_or(|text| text.len() as u64 <= expected.as_u64().unwrap()),
            "minimum" => value.as_f64().is_none_or(|number| number >= expected.as_f64().unwrap()),
            "required" => value
                .as_object()
                .is_none_or(|map| list().all(|name| map.contains_key(name.as_str().unwrap()))),
            "items" => {
                let items = value.as_array().into_iter().flatten();
                items.for_each(|item| check(root, expected, item, path, violations));
                true
            }
            "properties" => {
                value.as_object().is_none_or(|map| check_fields(root, schema, map, path, violations))
            }
            "additionalProperties" if schema.contains_key("properties") => true,
            "additionalProperties" => {
                let values = value.as_object().into_iter().flatten();
                values.for_each(|(name, value)| {
                    check(root, expected, value, &format!("{path}.{name}"), violations)
                });
                true
            }
            "then" | "$schema" | "definitions" | "title" | "description" | "default" | "format"
            | "writeOnly" | "deprecated" | "x-replaced-by" => true,
            unknown => panic!("unsupported schema keyword: {unknown}"),
        };
        if !is_valid {
            violations.push(format!("{path}: {keyword}"));
        }
    }
}

/// Checks the known fields, and returns false if the object has a field that is not allowed.
fn check_fields(
    root: &Value,
    schema: &Map<String, Value>,
    map: &Map<String, Value>,
    path: &str,
    violations: &mut Vec<String>,
) -> bool {
    let (fields, allows_unknown_fields) =
        (&schema["properties"], schema.get("additionalProperties").is_none());
    for (name, value) in map {
        if let Some(field) = fields.get(name) {
            check(root, field, value, &format!("{path}.{name}"), violations);
        }
    }
    allows_unknown_fields || map.keys().all(|name| fields.get(name).is_some())
}

fn is_of_type(value: &Value, name: &Value) -> bool {
    match name.as_str().unwrap() {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "boolean" => value.is_boolean(),
        "number" => value.is_number(),
        "integer" => value.is_i64() || value.is_u64(),
        "null" => value.is_null(),
        unknown => panic!("unknown JSON type: {unknown}"),
    }
}

#[test]
fn every_example_matches_the_schema() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples");
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let examples: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "yaml")).collect();
    assert!(examples.len() > 2);
    for path in examples {
        assert_eq!(schema_violations(&fs::read_to_string(&path).unwrap()), [""; 0], "{}", path.display());
    }
}

#[test]
fn printed_resources_match_the_schema() {
    let consumer = api::v1::Consumer { name: "edge".into(), owner: "team".into(), ..Default::default() };
    let yaml = crate::output::to_yaml(&Resource::of(&consumer.into()).unwrap()).unwrap();
    assert!(yaml.contains("status:"));
    assert_eq!(schema_violations(&yaml), [""; 0]);
}

#[test]
fn a_required_field_may_have_its_deprecated_name() {
    let credential = |fields: &str| {
        let spec = format!("{{identity: a, target: b, shared: {{owner: c, reason: d, {fields}}}}}");
        schema_violations(&format!(
            "apiVersion: revolve/v1\nkind: Credential\nmetadata: {{name: db}}\nspec: {spec}"
        ))
    };
    for fields in ["expires: 2040-01-01", "ends: 2040-01-01", "expires: 2040-01-01, ends: 2040-01-01"] {
        assert_eq!(credential(fields), [""; 0], "{fields}");
    }
    assert_eq!(credential(""), [".spec.shared: anyOf"]);
}

#[test]
fn resources_that_apply_rejects_violate_the_schema() {
    let target =
        |spec: &str| format!("apiVersion: revolve/v1\nkind: Target\nmetadata: {{name: pg}}\nspec: {spec}");
    assert_eq!(schema_violations(&target("{provider: demo, params: {port: 5432, tls: true}}")), [""; 0]);
    for (spec, violation) in [
        ("{provider: demo, adminPassword: hunter2}", ".spec.adminPassword: anyOf"),
        ("{provider: demo, breakGlasRoles: [dba]}", ".spec: properties"),
        ("{provider: demo, secrets: {length: 0}}", ".spec.secrets: anyOf"),
        ("{params: {}}", ".spec: required"),
    ] {
        assert_eq!(schema_violations(&target(spec)), [violation]);
    }
    assert_eq!(schema_violations(&target("{provider: demo}").replace("Target", "Taget")), [".kind: enum"]);
}
