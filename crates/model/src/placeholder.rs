//! Templates over the fields of a login: `{{field}}`, `{{field|url}}` and `{{field|json}}`.

use std::fmt::Write as _;

/// Fills each placeholder from `field`. Errors name the line and never contain a value.
pub fn fill(template: &str, field: impl Fn(&str) -> Result<String, String>) -> Result<String, String> {
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{") {
        let line = || template[..template.len() - after.len()].lines().count();
        let Some((inside, behind)) = after.split_once("}}") else {
            return Err(format!("line {} of the template has `{{{{` without `}}}}`", line()));
        };
        let (name, filter) = inside.split_once('|').unwrap_or((inside, ""));
        let value =
            field(name.trim()).map_err(|error| format!("line {} of the template: {error}", line()))?;
        text.push_str(before);
        match filter.trim() {
            "" => text.push_str(&value),
            "url" => text.push_str(&quoted_for_url(&value)),
            "json" => text.push_str(&serde_json::Value::from(value).to_string()),
            other => {
                let line = line();
                return Err(format!(
                    "line {line} of the template: `{other}` is not known; use `url` or `json`"
                ));
            }
        }
        rest = behind;
    }
    Ok(text + rest)
}

/// All but the characters that RFC 3986, section 2.3, leaves alone everywhere.
#[must_use]
pub fn quoted_for_url(text: &str) -> String {
    let mut quoted = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            quoted.push(char::from(byte));
        } else {
            // Writing to a text does not fail.
            let _ = write!(quoted, "%{byte:02X}");
        }
    }
    quoted
}
