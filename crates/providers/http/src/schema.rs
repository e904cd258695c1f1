//! The YAML schema of the `requests` parameter.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::error::{RequestSpecError, YamlError};

/// Maximum number of YAML nodes in the parameter.
const MAX_YAML_NODES: usize = 2_000;

/// The parsed requests, before validation.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "requests by their names")]
pub struct RawRequestSpecs {
    /// Default headers, which each request can override.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    pub basic: Option<String>,
    pub install: Option<RawRequestSpec>,
    pub issue: Option<RawRequestSpec>,
    pub list: Option<RawRequestSpec>,
    pub retire: Option<RawRequestSpec>,
    pub probe: Option<RawRequestSpec>,
    pub sever: Option<RawRequestSpec>,
    pub check: Option<RawRequestSpec>,
    pub lend: Option<RawRequestSpec>,
    pub remove: Option<RawRequestSpec>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a request with its `path`")]
pub struct RawRequestSpec {
    pub method: Option<String>,
    pub path: String,
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// User and password for `Authorization: Basic`, with a colon between them.
    pub basic: Option<String>,
    pub body: Option<Value>,
    pub success: Option<Vec<u16>>,
    pub refused: Option<Vec<u16>>,
    pub principal: Option<String>,
    pub secret: Option<String>,
    pub items: Option<String>,
    pub id: Option<String>,
    pub expires: Option<String>,
    #[serde(rename = "lastUsed")]
    pub last_used: Option<String>,
    /// The values that a list item or a probe's response must have, by JSON pointer.
    #[serde(rename = "where")]
    pub conditions: Option<BTreeMap<String, String>>,
}

/// Parses the `requests` parameter.
pub fn parse_yaml(text: &str) -> Result<RawRequestSpecs, RequestSpecError> {
    let budget =
        serde_saphyr::budget! { max_documents: 1, max_nodes: MAX_YAML_NODES, max_events: 2 * MAX_YAML_NODES };
    // Errors must not include snippets or values, which may contain a misplaced secret.
    let options = serde_saphyr::options! { with_snippet: false, strict_booleans: true, budget: budget };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| redact_yaml_error(&error))
}

fn redact_yaml_error(error: &serde_saphyr::Error) -> RequestSpecError {
    use serde_saphyr::Error as E;

    #[expect(clippy::wildcard_enum_match_arm, reason = "the library's enum is non-exhaustive")]
    let redacted = match error.without_snippet() {
        E::SerdeUnknownField { field, expected, .. } => {
            YamlError::UnknownField { field: field.clone(), expected: expected.join(", ") }
        }
        E::SerdeMissingField { field, .. } => YamlError::MissingField { field: field.to_string() },
        E::SerdeInvalidType { expected, .. } => YamlError::InvalidType { expected: expected.clone() },
        _ => YamlError::Other,
    };
    match error.location().filter(|location| location.line() > 0) {
        Some(location) => {
            RequestSpecError::YamlAt { line: location.line(), column: location.column(), error: redacted }
        }
        None => RequestSpecError::Yaml(redacted),
    }
}
