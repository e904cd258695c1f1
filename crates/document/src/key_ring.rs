//! The key ring settings of credentials and consumers.

use std::collections::BTreeMap;

use model::{
    name::CredentialName,
    resource::{
        consumer::ConsumerSettings,
        key_ring::{ConsumerKey, KeyRingPolicy, KeyRole},
    },
};

use crate::{
    FieldError, Span,
    conversion::{conversions, read, write},
    field::document,
    scalar,
};
use api::v1;

document! {
    /// How long the phases of a key rotation wait
    #[serde(default)]
    struct KeyRingSpec declares v1::KeyRing {
        /// The longest lifetime of a token or session. Verifiers keep the old key this long after signers have switched
        #[serde(skip_serializing_if = "Option::is_none")]
        token_lifetime: Option<Span> = token_lifetime_ms,
        /// Publishes the public keys as a JWKS, which clients may cache for this long
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonzero_option")]
        jwks_max_age: Option<Span> = jwks_max_age_ms,
        /// Keeps an old key until every consumer reports that it has re-encrypted its data
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        encrypts_data: bool,
    }
}

document! {
    /// How a consumer uses one key ring
    struct ConsumerKeySpec declares v1::ConsumerKey {
        /// The credential that has the key ring
        credential: String,
        /// The consumer's `keyRole` by default
        #[serde(default, skip_serializing_if = "String::is_empty", deserialize_with = "scalar::nonempty")]
        #[schemars(extend("enum" = KeyRole::ALL.map(KeyRole::as_str)))]
        role: String,
        /// A URL at which Revolve tests which keys the consumer accepts. Only an admin may set this
        #[serde(default, skip_serializing_if = "String::is_empty")]
        check_url: String,
    }
}

conversions! {
    KeyRingPolicy <=> v1::KeyRing {
        token_lifetime = token_lifetime_ms,
        jwks_max_age = jwks_max_age_ms,
        encrypts_data,
    }
}

pub(super) fn read_keys(wire: &v1::Consumer) -> Result<BTreeMap<CredentialName, ConsumerKey>, FieldError> {
    let mut keys = BTreeMap::new();
    for (index, key) in wire.keys.iter().enumerate() {
        let field = |name: &str| format!("keys[{index}].{name}");
        let credential = read(&field("credential"), &key.credential)?;
        let role = (!key.role.is_empty()).then(|| read(&field("role"), &key.role)).transpose()?;
        if keys.insert(credential, ConsumerKey { role, check_url: key.check_url.clone() }).is_some() {
            return Err(FieldError::new(field("credential"), "is listed twice; merge its entries"));
        }
    }
    Ok(keys)
}

pub(super) fn write_keys(settings: &ConsumerSettings, wire: &mut v1::Consumer) {
    let keys = settings.keys.iter().map(|(credential, key)| v1::ConsumerKey {
        credential: credential.to_string(),
        role: key.role.as_ref().map(write).unwrap_or_default(),
        check_url: key.check_url.clone(),
    });
    wire.keys = keys.collect();
}
