//! TLS certificates from real issuers, served by nginx.

mod acme;
mod servers;
mod site;
mod trust_bundle;
mod vault_pki;
