//! TLS certificates from real issuers, served by nginx.

mod acme;
pub mod servers;
mod site;
mod trust_bundle;
mod vault_pki;
