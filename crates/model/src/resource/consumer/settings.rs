//! The declared settings of a consumer.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    name::{CredentialName, IdentityName},
    resource::key_ring::{ConsumerKey, KeyRole},
    stored,
};

/// The declared fields that a consumer takes from [`super::PutConsumer`] unchanged. New ones belong here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerSettings {
    /// The environment that it runs in; empty if not declared.
    pub environment: String,
    /// Whether it receives only events and may not read secrets.
    pub listen_only: bool,
    /// Whether it is a gate, which admits workloads and holds their leases.
    pub gate: bool,
    /// The identity whose workloads may act as this consumer.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub identity: Option<IdentityName>,
    /// Its role for the key rings that `keys` does not override.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub key_role: KeyRole,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub keys: BTreeMap<CredentialName, ConsumerKey>,
}
