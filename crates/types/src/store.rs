//! Stores: where consumers read the current value of a credential.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{name::StoreName, sealed::Ciphertext};

/// A system from which consumers read the current value. The store `builtin` always exists and is not declared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Store {
    pub name: StoreName,
    /// The kind of store, such as `aws-secrets-manager`.
    pub kind: String,
    /// Settings for that kind, such as `region`. Never contains a secret.
    pub params: BTreeMap<String, String>,
    /// The store's access secret, bound with [`crate::sealed::associated::store`]. `None` uses ambient credentials.
    pub access: Option<Ciphertext>,
}
