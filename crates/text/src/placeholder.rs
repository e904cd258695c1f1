//! Templates over the fields of a login: `{{field}}`, or with a filter that quotes it, as in `{{field|url}}`.

use std::{convert::Infallible, fmt::Write as _};

/// Why a template could not be filled. `E` is the error of the field lookup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlaceholderError<E> {
    #[error("line {line} of the template has `{{{{` without `}}}}`")]
    Unclosed { line: usize },
    #[error("line {line} of the template: {error}")]
    Lookup { line: usize, error: E },
    #[error(
        "line {line} of the template: `{filter}` is not known; use `url`, `json`, `list`, `libpq` or `ado`"
    )]
    UnknownFilter { line: usize, filter: String },
}

/// Replaces each placeholder with the value that `lookup` returns. Errors name the line and never contain a value.
pub fn fill<E>(
    template: &str,
    lookup: impl Fn(&str) -> Result<String, E>,
) -> Result<String, PlaceholderError<E>> {
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{") {
        let line = || template[..template.len() - after.len()].lines().count();
        let Some((placeholder, remainder)) = after.split_once("}}") else {
            return Err(PlaceholderError::Unclosed { line: line() });
        };
        let (name, filter) = placeholder.split_once('|').unwrap_or((placeholder, ""));
        let value = lookup(name.trim()).map_err(|error| PlaceholderError::Lookup { line: line(), error })?;
        text.push_str(before);
        match filter.trim() {
            "" => text.push_str(&value),
            "url" => text.push_str(&percent_encode(&value)),
            "json" => text.push_str(&serde_json::Value::from(value).to_string()),
            "list" => text.push_str(&serde_json::Value::from_iter(value.split_terminator(',')).to_string()),
            "libpq" => text.push_str(&quote_libpq(&value)),
            "ado" => text.push_str(&quote_ado(&value, '"')),
            other => return Err(PlaceholderError::UnknownFilter { line: line(), filter: other.to_owned() }),
        }
        rest = remainder;
    }
    Ok(text + rest)
}

/// Checks the braces and filters of a template whose fields are not known yet.
pub fn check_syntax(template: &str) -> Result<(), PlaceholderError<Infallible>> {
    fill(template, |_| Ok(String::new())).map(drop)
}

/// Quotes a value for the `key=value` form of PostgreSQL's connection strings.
#[must_use]
pub fn quote_libpq(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// Quotes a value for an ADO.NET connection string, which accepts single and double quotes.
#[must_use]
pub fn quote_ado(text: &str, quote: char) -> String {
    format!("{quote}{}{quote}", text.replace(quote, &format!("{quote}{quote}")))
}

/// Percent-encodes everything except the unreserved characters of RFC 3986, section 2.3.
#[must_use]
pub fn percent_encode(text: &str) -> String {
    percent_encode_except(text, b"")
}

/// Like [`percent_encode`], but also keeps the ASCII characters in `kept`.
#[must_use]
pub fn percent_encode_except(text: &str, kept: &[u8]) -> String {
    let mut quoted = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || kept.contains(&byte) {
            quoted.push(char::from(byte));
        } else {
            // Writing to a `String` cannot fail.
            let _ = write!(quoted, "%{byte:02X}");
        }
    }
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_characters_are_percent_encoded_unless_they_are_kept() {
        assert_eq!(percent_encode("a b/../c?d#é"), "a%20b%2F..%2Fc%3Fd%23%C3%A9");
        assert_eq!(percent_encode_except("a b/c", b"/"), "a%20b/c");
    }
}
