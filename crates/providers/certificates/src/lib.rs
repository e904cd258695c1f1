//! TLS certificates. Revolve generates each private key, has an ACME server or Vault sign it, and checks with handshakes
//! which certificate the servers present. A trust bundle holds the root CAs that verify them.

mod acme;
mod authority;
mod chain;
mod kind;
mod order;
mod path;
mod provider;
mod rights;
mod settings;
mod trust_bundle;
mod vault_pki;

pub use acme::ACME;
pub use trust_bundle::TrustBundle;
pub use vault_pki::VAULT_PKI;
