//! Checks a value against the keywords of JSON Schema that our documents use.

use regex::Regex;
use serde_json::Value;

/// `root` resolves references. Unlike in the standard, an object may have only the properties that its schema lists, so
/// that a field missing from the OpenAPI document is noticed.
pub(super) fn validate(root: &Value, schema: &Value, value: &Value) -> Result<(), String> {
    let ensure = |is_satisfied: bool, keyword: &str| match schema.get(keyword) {
        Some(rule) if !is_satisfied => Err(format!("{value} violates `{keyword}`: {rule}")),
        Some(_) | None => Ok(()),
    };
    let list = |keyword: &str| schema[keyword].as_array().into_iter().flatten();
    let count_matching =
        |keyword| list(keyword).filter(|option| validate(root, option, value).is_ok()).count();
    if schema.get("$ref").is_some() {
        validate(root, resolve(root, schema), value)?;
    }
    list("allOf").try_for_each(|part| validate(root, part, value))?;
    ensure(count_matching("anyOf") > 0, "anyOf")?;
    ensure(count_matching("oneOf") == 1, "oneOf")?;
    ensure(list("type").chain([&schema["type"]]).any(|name| has_type(value, name)), "type")?;
    ensure(list("enum").any(|word| word == value), "enum")?;
    ensure(schema["const"] == *value, "const")?;
    match value {
        Value::Number(number) => {
            ensure(number.as_f64() >= schema["minimum"].as_f64(), "minimum")?;
            ensure(number.as_f64() <= schema["maximum"].as_f64(), "maximum")
        }
        Value::String(text) => {
            let length = u64::try_from(text.chars().count()).ok();
            ensure(length >= schema["minLength"].as_u64(), "minLength")?;
            ensure(length <= schema["maxLength"].as_u64(), "maxLength")?;
            ensure(
                schema["pattern"].as_str().is_none_or(|pattern| Regex::new(pattern).unwrap().is_match(text)),
                "pattern",
            )
        }
        Value::Array(items) => items.iter().try_for_each(|item| validate(root, &schema["items"], item)),
        Value::Object(fields) => {
            ensure(list("required").all(|name| fields.contains_key(name.as_str().unwrap())), "required")?;
            let lists_all_properties = schema.get("properties").is_some() && schema.get("$ref").is_none();
            fields.iter().try_for_each(|(name, field)| match schema["properties"].get(name) {
                Some(property) => validate(root, property, field),
                None if lists_all_properties => Err(format!("`{name}` is not described")),
                None => validate(root, &schema["additionalProperties"], field),
            })
        }
        Value::Null | Value::Bool(_) => Ok(()),
    }
}

/// Resolves a `$ref`, and returns any other value unchanged.
pub(super) fn resolve<'a>(root: &'a Value, part: &'a Value) -> &'a Value {
    let Some(target) = part["$ref"].as_str() else { return part };
    root.pointer(target.trim_start_matches('#')).unwrap_or_else(|| panic!("`{target}` does not resolve"))
}

fn has_type(value: &Value, name: &Value) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || name == "integer" && !number.is_f64(),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}
