//! Errors in the configuration of a gate. Each message names the field and says how to fix it.

use std::net::SocketAddr;

use crate::{
    http::HttpSettingsError,
    mcp::McpSettingsError,
    postgres::PostgresSettingsError,
    session::{BoxError, TlsConfigError},
};

#[derive(Debug, thiserror::Error)]
pub enum GateConfigError {
    #[error("`listeners` is empty")]
    NoListeners,
    #[error("listener `{}`: {error}", .name.escape_debug())]
    Listener { name: String, error: Box<ListenerConfigError> },
}

impl GateConfigError {
    pub(super) fn in_listener(name: &str, error: ListenerConfigError) -> Self {
        Self::Listener { name: name.to_owned(), error: Box::new(error) }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ListenerConfigError {
    #[error("`name` must be up to {max_bytes} lowercase letters, digits and hyphens")]
    InvalidName { max_bytes: usize },
    #[error("another listener has the same `name`")]
    DuplicateName,
    #[error("`listen` is already used by listener `{other}`")]
    DuplicateAddress { other: String },
    #[error("`listen` is missing; write one such as `127.0.0.1:5432`")]
    MissingAddress,
    #[error(transparent)]
    InvalidAddress(#[from] ListenAddressError),
    #[error(
        "on `{0}`, passwords and tokens would cross the network in plain text; add `tls`, or \
         `insecurePlaintext: true`"
    )]
    Plaintext(SocketAddr),
    #[error("`tls`: {0}")]
    Tls(TlsConfigError),
    #[error("`credential` is empty")]
    EmptyCredential,
    #[error("`lease` is `{0}`; write TARGET/ROLE, such as `pg-main/readonly`")]
    InvalidLease(String),
    #[error("set only one of `credential` and `lease`")]
    CredentialAndLease,
    #[error("`identities` is empty; name them, or omit the field to use those of the lease's template")]
    EmptyIdentities,
    #[error("no caller could authenticate; add `identities`, or `password`")]
    NoCallers,
    #[error("`password` needs `credential`, whose identity its callers act as")]
    PasswordWithoutCredential,
    #[error(
        "`password` cannot be combined with `identities` or `tls.clientCertificates`; callers with proofs need a \
         listener of their own"
    )]
    PasswordWithProofs,
    #[error("`password.file`: {0}")]
    PasswordFile(BoxError),
    #[error("`password.username` is missing; write the user name that the application sends")]
    MissingUsername,
    #[error("`maxStale`: {0}")]
    InvalidMaxStale(BoxError),
    #[error("`maxStale` is `{0}`; write `1s` or more")]
    MaxStaleTooShort(String),
    #[error("`limits.bytes` is `{0}`; write a whole size such as `10MiB` or `500kB`")]
    InvalidByteLimit(String),
    #[error("`limits.{field}` is 0, so nothing would pass; leave it out for no limit")]
    ZeroLimit { field: &'static str },
    #[error("`limits.rows` applies only to `postgres`; write `limits.bytes`")]
    RowLimitWithoutPostgres,
    #[error("write exactly one of `postgres`, `http` and `mcp`, such as `postgres: {{}}`")]
    NotOneProtocol,
    #[error(transparent)]
    Postgres(#[from] PostgresSettingsError),
    #[error(transparent)]
    Http(#[from] HttpSettingsError),
    #[error(transparent)]
    Mcp(#[from] McpSettingsError),
}

#[derive(Debug, thiserror::Error)]
pub enum ListenAddressError {
    #[error("`{field}` is `{text}`; write an IP address and a port, such as `127.0.0.1:5432`")]
    Invalid { field: &'static str, text: String },
    #[error(
        "`{field}` is `{text}`, but the gate has no Unix sockets; write an IP address and a port, such as \
         `127.0.0.1:5432`"
    )]
    UnixSocket { field: &'static str, text: String },
}
