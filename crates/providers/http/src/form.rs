//! The parameter `requests` as it is written, in YAML.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

/// Most YAML nodes of all requests.
const NODES: usize = 2_000;

/// What is declared, still unchecked.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "requests by their names")]
pub struct Form {
    /// For each request that has no others.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    pub basic: Option<String>,
    pub install: Option<RequestForm>,
    pub issue: Option<RequestForm>,
    pub list: Option<RequestForm>,
    pub retire: Option<RequestForm>,
    pub probe: Option<RequestForm>,
    pub sever: Option<RequestForm>,
    pub check: Option<RequestForm>,
    pub lend: Option<RequestForm>,
    pub remove: Option<RequestForm>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a request with its `path`")]
pub struct RequestForm {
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
    /// What the items of the account have, by pointers.
    #[serde(rename = "where")]
    pub only: Option<BTreeMap<String, String>>,
}

/// Reads the text of the parameter.
pub fn read(text: &str) -> Result<Form, String> {
    let budget = serde_saphyr::budget! { max_documents: 1, max_nodes: NODES, max_events: 2 * NODES };
    // Without snippets and without the parser's own words where they repeat a value: it may be a secret that stands in the wrong place.
    let options = serde_saphyr::options! { with_snippet: false, strict_booleans: true, budget: budget };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| explain(&error))
}

fn explain(error: &serde_saphyr::Error) -> String {
    use serde_saphyr::Error as E;

    #[expect(clippy::wildcard_enum_match_arm, reason = "the library's enum is open")]
    let why = match error.without_snippet() {
        E::SerdeUnknownField { field, expected, .. } => {
            format!("unknown field `{field}`: use {}", expected.join(", "))
        }
        E::SerdeMissingField { field, .. } => format!("`{field}` is missing"),
        E::SerdeInvalidType { expected, .. } => format!("there should be {expected}"),
        _ => "this is not YAML of the expected form".to_owned(),
    };
    match error.location().filter(|at| at.line() > 0) {
        Some(at) => format!("line {}, column {}: {why}", at.line(), at.column()),
        None => why,
    }
}
