//! Documents of API tokens and join tokens.

use model::{access::token, cluster::membership};
use schemars::JsonSchema;
use secrecy::SecretString;
use serde::Serialize;

use crate::{FromRow, Timestamp, field::document, names::names, or_zero, secret::exposed};
use api::v1;

document! {
    /// A token, without its secret
    struct Token shows v1::Token {
        name: String,
        principal: String,
        #[schemars(extend("enum" = names!(token::Role)))]
        role: String,
        consumer: Option<String>,
        issued: Timestamp = issued_ms,
        expires: Timestamp = expires_ms,
        revoked: Timestamp = revoked_ms,
        issued_by: Option<String>,
        reason: Option<String>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        environments: Vec<String>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        owners: Vec<String>,
        /// The identity that its leases belong to
        #[serde(skip_serializing_if = "Option::is_none")]
        identity: Option<String>,
    }
}

api::restate! {
    /// The new expiry of a renewed token
    TokenRenewed = RenewTokenResponse
}

document! {
    /// A token with which one node can join, without its secret
    struct JoinToken shows v1::JoinToken {
        name: String,
        issued_by: String,
        issued: Timestamp = issued_ms,
        expires: Timestamp = expires_ms,
        revoked: Timestamp = revoked_ms,
        /// The node that joined with it
        used_by: Option<String> = (used_by),
    }
}

/// A newly issued token, which is shown only once
#[derive(Debug, Serialize, JsonSchema)]
pub struct IssuedToken {
    pub name: String,
    #[serde(serialize_with = "exposed")]
    #[schemars(with = "String")]
    pub token: SecretString,
    pub expires: Timestamp,
}

fn used_by(wire: &v1::JoinToken) -> Option<String> {
    (wire.used_by > 0).then(|| format!("node-{}", wire.used_by))
}

impl FromRow<&token::Token> for v1::Token {
    fn from_row(token: &token::Token) -> Self {
        Self {
            name: token.name.to_string(),
            principal: token.principal.clone(),
            role: token.role.as_str().to_owned(),
            consumer: token.consumer.as_ref().map(ToString::to_string).unwrap_or_default(),
            issued_ms: token.issued.0,
            expires_ms: or_zero(token.expires),
            revoked_ms: or_zero(token.revoked),
            issued_by: token.issued_by.clone(),
            reason: token.reason.clone(),
            environments: token.environments.clone(),
            owners: token.owners.clone(),
            identity: token.identity.as_ref().map(ToString::to_string).unwrap_or_default(),
        }
    }
}

impl FromRow<&membership::JoinToken> for v1::JoinToken {
    fn from_row(token: &membership::JoinToken) -> Self {
        Self {
            name: token.name.to_string(),
            issued_by: token.issued_by.clone(),
            issued_ms: token.issued.0,
            expires_ms: token.expires.0,
            revoked_ms: or_zero(token.revoked),
            used_by: token.used_by.map_or(0, |node| node.0),
        }
    }
}
