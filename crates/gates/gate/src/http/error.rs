//! Errors in the `http` settings of a listener, and in the settings that `http` and `mcp` have in common.

use http::HeaderName;
use text::placeholder::PlaceholderError;

use crate::session::TlsConfigError;

#[derive(Debug, thiserror::Error)]
pub enum HttpSettingsError {
    #[error("`http.upstream` {0}")]
    InvalidUpstream(UpstreamUrlError),
    #[error("`http.upstream` has a path or query; leave it out, callers send the whole path")]
    UpstreamWithPath,
    #[error("`http.upstream` is the listener itself; name the service behind it")]
    UpstreamIsListener,
    #[error("`http.cacert`: {0}")]
    InvalidCacert(TlsConfigError),
    #[error("`http.cacert` needs an `http.upstream` that begins with `https://`")]
    CacertWithoutTls,
    #[error("`http.headers`: {0}")]
    InvalidHeaders(HeaderSettingsError),
    #[error(
        "`http.headers` is missing, so the upstream would not get the secret; add one such as \
         `Authorization: \"Bearer {{{{password}}}}\"`"
    )]
    MissingHeaders,
    #[error("`http.callers`: {0}")]
    InvalidCallers(CallerSettingsError),
}

/// Each message is written to follow the name of the field.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamUrlError {
    #[error("must be a URL that begins with `https://` or `http://`")]
    NotHttp,
    #[error("contains a login; move it to `headers`")]
    ContainsLogin,
    #[error("would get the secret without TLS; use `https://`, or set `insecurePlaintext: true` beside it")]
    Plaintext,
}

#[derive(Debug, thiserror::Error)]
pub enum HeaderSettingsError {
    #[error("`{0}` is not a valid header name")]
    InvalidName(String),
    #[error("header `{0}` belongs to the connection and cannot be set")]
    ConnectionHeader(HeaderName),
    #[error("header `{0}` is set twice")]
    Duplicate(HeaderName),
    #[error("header `{0}` has a line break or another control character")]
    ControlCharacter(HeaderName),
    #[error("`{name}` {error}")]
    InvalidTemplate { name: HeaderName, error: LoginTemplateError },
}

/// Each message is written to follow the name of the header or environment variable.
#[derive(Debug, thiserror::Error)]
pub enum LoginTemplateError {
    #[error("has a placeholder, but the listener has neither `credential` nor `lease`")]
    NoLogin,
    #[error("is invalid: {0}")]
    Syntax(PlaceholderError<MissingFieldError>),
}

#[derive(Debug, thiserror::Error)]
#[error("a placeholder has no field name; write one such as `{{{{password}}}}`")]
pub struct MissingFieldError;

/// Each message names a field below `callers`.
#[derive(Debug, thiserror::Error)]
pub enum CallerSettingsError {
    #[error("`hosts` has `{0}`; write a name without a port, such as `gate.example.com`")]
    InvalidHost(String),
    #[error("`origins` has `{0}`; write one such as `https://app.example.com`")]
    InvalidOrigin(String),
    #[error("`passwordHeader` is `{0}`; name a header other than `Authorization`")]
    InvalidPasswordHeader(String),
    #[error("`oauth` and `password` exclude each other")]
    OAuthWithPassword,
    #[error("`oauth.resource` must be the listener's URL as callers know it, without a query")]
    InvalidResource,
    #[error("`oauth.issuers` must be one or more URLs")]
    InvalidIssuers,
    #[error("`oauth.scopes` must be words without spaces or quotes")]
    InvalidScopes,
}
