//! The certificates of the client port and of its clients. Their authority is derived from the root key.

mod authority;
mod client_certificate;
pub mod client_port;
mod endpoint;

pub use authority::server_certificate_name;
pub(crate) use authority::{authority, server_name};
pub use client_certificate::{
    IssuedFiles, PkiError, TemporaryCertificate, issue_files, temporary_certificate, temporary_certificates,
};
pub(crate) use client_port::ClientKey;
pub use endpoint::{EndpointError, TlsOptions, client_endpoint};
