//! Errors for URLs and addresses that Revolve refuses to connect to.

use std::net::IpAddr;

/// Why a URL is not allowed. The messages never quote the URL, which may contain a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("it is not a URL such as `https://host`")]
    NoScheme,
    #[error("it is not a URL: {reason}")]
    Malformed { reason: String },
    #[error("it contains credentials: give them under `access`, where they are kept sealed")]
    EmbeddedCredentials,
    #[error("it has no host")]
    NoHost,
    #[error("`http` is only allowed for a loopback host: secrets would travel in the clear")]
    Plaintext,
    #[error("it is neither `https` nor `http`")]
    UnsupportedScheme,
    #[error(transparent)]
    NonPublicAddress(#[from] NonPublicAddressError),
}

/// A host has only addresses that a guarded client may not connect to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} is not a public address: if that is intended, allow it in every node's settings (`[webhooks] allow`)",
    join_addresses(.0)
)]
pub struct NonPublicAddressError(pub(crate) Vec<IpAddr>);

fn join_addresses(addresses: &[IpAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
