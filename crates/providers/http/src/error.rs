//! Errors in the `requests` parameter of an `http` target.

use crate::{template::TemplateError, verb::RequestVerb};

/// The `requests` parameter is invalid. `field` is a dotted path such as `issue.body`. The messages never quote a value
/// that could be a secret.
#[derive(Debug, thiserror::Error)]
pub enum RequestSpecError {
    #[error(transparent)]
    Yaml(YamlError),
    #[error("line {line}, column {column}: {error}")]
    YamlAt { line: u64, column: u64, error: YamlError },
    #[error("there is no request `{}`", .0.as_str())]
    MissingRequest(RequestVerb),
    #[error("`{}` is never sent: check the parameter `value`", .0.as_str())]
    UnusedRequest(RequestVerb),
    #[error("no request uses the parameter `{name}`")]
    UnusedParameter { name: String },
    #[error("`{field}` is missing")]
    MissingField { field: String },
    #[error("`{field}` is not allowed here: it belongs to {belongs_to}")]
    MisplacedField { field: String, belongs_to: String },
    #[error("`{field}` is not an HTTP method")]
    InvalidMethod { field: String },
    #[error("`{field}` must begin with `/`, and must not contain whitespace, `#` or `\\`")]
    InvalidPath { field: String },
    #[error("`{field}`: `{name}` is not a valid header name")]
    InvalidHeader { field: String, name: String },
    #[error("`{field}` must be a user and a password, separated by a colon")]
    InvalidBasicAuth { field: String },
    #[error("`{field}` is not a JSON pointer such as `/data/id`")]
    InvalidPointer { field: String },
    #[error("`{field}`: `{key}` is not a JSON pointer such as `/name`")]
    InvalidPointerKey { field: String, key: String },
    #[error("`{request}`: {code} is not an HTTP response status")]
    InvalidStatus { request: &'static str, code: u16 },
    #[error("`{field}`: {error}")]
    Template { field: String, error: TemplateError },
    #[error("`{request}` does not use `{{{name}}}`")]
    MissingPlaceholder { request: &'static str, name: &'static str },
    #[error(
        "`{field}`: there is no `{{{name}}}` here: use {}`{{access.NAME}}` or a parameter of your own",
        list_placeholders(.available)
    )]
    UnknownPlaceholder { field: String, name: String, available: &'static [&'static str] },
    #[error(
        "`{field}`: `{name}` looks like a secret: give it under `access`, where it is kept sealed, and write `{{access.NAME}}`"
    )]
    LiteralSecret { field: String, name: String },
}

/// A YAML error without the parser's own message, which could quote a misplaced secret.
#[derive(Debug, thiserror::Error)]
pub enum YamlError {
    #[error("unknown field `{field}`: use {expected}")]
    UnknownField { field: String, expected: String },
    #[error("`{field}` is missing")]
    MissingField { field: String },
    #[error("expected {expected}")]
    InvalidType { expected: String },
    #[error("this is not YAML of the expected form")]
    Other,
}

fn list_placeholders(names: &[&str]) -> String {
    names.iter().map(|name| format!("`{{{name}}}`, ")).collect()
}
