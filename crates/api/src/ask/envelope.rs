//! Requests about envelopes.

use schemars::JsonSchema;
use serde::Deserialize;

use super::{Ask, IntoValue};
use crate::{
    FieldError,
    document::{Span, scalar},
    v1,
};

/// A person who holds a share
#[derive(Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EnvelopeHolder {
    pub name: String,
    /// An age recipient, or an armored OpenPGP public key
    pub key: String,
}

impl IntoValue<Vec<v1::EnvelopeHolder>> for Vec<EnvelopeHolder> {
    fn into_value(self) -> Vec<v1::EnvelopeHolder> {
        self.into_iter().map(|it| v1::EnvelopeHolder { name: it.name, key: it.key }).collect()
    }
}

requests! {
    struct EnvelopeWanted {
        target: String,
        /// One of the target's `breakGlassRoles`
        role: String,
        /// How long the envelope is valid after approval; two years by default
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        ttl: Option<Span> = ttl_ms,
        /// How many holders are needed to open the envelope, at least 2
        threshold: u32,
        holders: Vec<EnvelopeHolder>,
        reason: String,
    } for SealEnvelopeRequest;
    struct Drill {
        id: String,
        /// The proof that `revolve breakglass drill` computes from the holders' shares
        proof: String,
    } for DrillEnvelopeRequest;
}
