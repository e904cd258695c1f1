//! The cluster itself: nodes, membership, keys, time zones.

pub mod key;
pub mod membership;
pub mod node;
mod replay;
pub mod signing;
pub mod zones;

use crate::table::group::owned_tables;

owned_tables! {
    (cluster):
    pub nodes: node::Node;
    /// Admissions and removals of nodes.
    pub memberships: membership::Membership;
    pub join_tokens: membership::JoinToken;
    /// All data keys, including destroyed ones, keyed by number.
    pub data_keys: key::DataKey;
    pub root_keys: key::RootKey;
    pub(crate) zones: zones::ZoneRules;
    pub signing_keys: signing::SigningKey;
    pub(crate) fingerprint_keys: key::FingerprintKey;
}
