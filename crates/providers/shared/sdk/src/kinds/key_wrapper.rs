//! Services that encrypt (wrap) the root key, so that it is not stored in plain text.

use std::collections::BTreeMap;

use async_trait::async_trait;
use secrecy::SecretString;

use super::registry::{collect_kinds, find_by_name};
use crate::{
    Fault,
    params::{KindDescription, ParamError},
};

/// A kind of key management service. Keys are passed in base64. A retryable or unreachable [`Fault`] makes a starting
/// node try again.
#[async_trait]
pub trait KeyWrapperKind: Send + Sync {
    fn description(&self) -> &'static KindDescription;

    /// Encrypts `key` and returns the ciphertext, which is not secret.
    async fn wrap_key(&self, request: WrapRequest<'_>, key: &SecretString) -> Result<String, Fault>;

    /// Decrypts a ciphertext from [`Self::wrap_key`]. The caller checks that the result is the expected key.
    async fn unwrap_key(&self, request: WrapRequest<'_>, ciphertext: &str) -> Result<SecretString, Fault>;
}

/// The service to use, and the key that a call is about.
#[derive(Clone, Copy, Debug)]
pub struct WrapRequest<'a> {
    /// The parameters that [`KeyWrapperKind::description`] lists.
    pub params: &'a BTreeMap<String, String>,
    /// The root key's public id.
    pub root_key_id: &'a str,
}

/// Finds a kind by its name. The error lists the kinds that this binary has.
pub fn find_key_wrapper_kind(name: &str) -> Result<&'static dyn KeyWrapperKind, ParamError> {
    find_by_name(&collect_kinds(|registry| registry.key_wrappers), name, KeyWrapperKind::description)
}
