//! Compares the JSON output of a release with today's. New fields and new list entries are always allowed.

use std::collections::BTreeSet;

use serde_json::Value;

/// Fields whose values change with time alone.
const TIME_DEPENDENT_FIELDS: [&str; 4] = ["lastUsed", "next", "oldestOutstanding", "overdue"];

/// Describes each value in `expected` that is missing or different in `actual`.
pub fn lost_values(path: &str, expected: &Value, actual: &Value) -> Vec<String> {
    let compare = |path: String, expected, actual: Option<&Value>| match actual {
        Some(actual) => lost_values(&path, expected, actual),
        None => vec![format!("{path} is missing")],
    };
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => expected
            .iter()
            .filter(|(name, _)| {
                !(TIME_DEPENDENT_FIELDS.contains(&name.as_str()) && actual.contains_key(*name))
            })
            .flat_map(|(name, value)| compare(format!("{path}.{name}"), value, actual.get(name)))
            .collect(),
        (Value::Array(expected), Value::Array(actual)) => expected
            .iter()
            .enumerate()
            .flat_map(|(index, entry)| {
                let counterpart = match entry.get("name") {
                    Some(name) => actual.iter().find(|other| other["name"] == *name),
                    None => actual.get(index),
                };
                compare(format!("{path}[{index}]"), entry, counterpart)
            })
            .collect(),
        _ if expected == actual => Vec::new(),
        _ => vec![format!("{path} was {expected} and is now {actual}")],
    }
}

/// Lists each field of `expected` that is missing from `actual` or has another type there.
pub fn lost_fields(path: &str, expected: &Value, actual: &Value) -> Vec<String> {
    fields(path, expected).difference(&fields(path, actual)).cloned().collect()
}

/// The path of every field, and its type unless it is null. The entries of a list are merged.
fn fields(path: &str, value: &Value) -> BTreeSet<String> {
    let mut found = BTreeSet::from([path.to_owned()]);
    let type_name = match value {
        Value::Null => return found,
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "float",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(entries) => {
            found.extend(entries.iter().flat_map(|entry| fields(&format!("{path}[]"), entry)));
            "array"
        }
        Value::Object(members) => {
            found.extend(members.iter().flat_map(|(name, member)| fields(&format!("{path}.{name}"), member)));
            "object"
        }
    };
    found.insert(format!("{path}: {type_name}"));
    found
}

#[test]
fn a_changed_or_missing_value_is_detected() {
    let before = serde_json::json!([{"name": "a", "ttl": 1, "next": 1}, {"name": "b"}]);
    let after = serde_json::json!([{"name": "new"}, {"name": "a", "ttl": 2, "next": 2, "added": 1}]);
    assert_eq!(lost_values("", &before, &after), ["[0].ttl was 1 and is now 2", "[1] is missing"]);
}

#[test]
fn a_removed_or_retyped_field_is_detected() {
    let before = serde_json::json!([{"id": 1, "note": null, "owner": "a"}]);
    let after = serde_json::json!([{"id": "1", "owner": "b", "added": 1}]);
    assert_eq!(lost_fields("", &before, &after), ["[].id: integer", "[].note"]);
}
