//! Targets: systems that accept credentials, reached through a provider.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    added_fields,
    name::{NetworkName, TargetName},
    permissions::ObjectNaming,
    rds_host::is_rds_proxy,
    sealed::Ciphertext,
    time::Span,
};

/// The prefix of temporary users' names. A user without it is never removed.
pub const TEMPORARY_PREFIX: &str = "revolve_bg_";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub name: TargetName,
    /// Which provider reaches it, such as `postgres`.
    pub provider: String,
    /// Settings for the provider, such as `host` and `port`. Never contains a secret.
    pub params: BTreeMap<String, String>,
    /// The administrative secret, bound with [`crate::sealed::associated::target`].
    pub admin: Option<Ciphertext>,
    pub secrets: SecretPolicy,
    /// The roles that break-glass may grant at this target. Any other role is refused.
    pub break_glass_roles: Vec<String>,
    /// The private network whose remote workers connect to it. If `None`, the nodes connect directly.
    pub network: Option<NetworkName>,
    /// Access it through [`Target::profile`] and [`Target::set_profile`].
    #[serde(default, skip_serializing_if = "added_fields::is_default", with = "added_fields::level_4")]
    pub profile: Option<ProviderProfile>,
    /// The break-glass access that needs no approver. If `None`, every grant needs one.
    #[serde(default, skip_serializing_if = "added_fields::is_default", with = "added_fields::level_4")]
    pub without_approver: Option<Box<WithoutApproverPolicy>>,
    /// Whether a person's next request here is refused while a review is missing. If `None`, the cluster's default applies.
    #[serde(default, skip_serializing_if = "added_fields::is_default", with = "added_fields::level_6")]
    pub requires_review: Option<bool>,
}

/// The limits within which a target allows break-glass without an approver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithoutApproverPolicy {
    /// Each of them is also one of the target's break-glass roles.
    pub roles: Vec<String>,
    pub max_ttl: Span,
}

impl fmt::Display for WithoutApproverPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "break-glass without an approver as {} for up to {}", self.roles.join(", "), self.max_ttl)
    }
}

/// What the state machine must know of a target's provider. It is stored with the target, so that nodes with
/// different sets of providers decide alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderProfile {
    /// Whether a person applies each change, because the target cannot be automated.
    pub is_manual: bool,
    pub naming: ObjectNaming,
    /// The port of a target that has no `port` parameter.
    pub default_port: Option<u16>,
    /// Whether all parameters together identify the system, as at a web service. Otherwise `host` and `port` do.
    #[serde(default, skip_serializing_if = "added_fields::is_default", with = "added_fields::level_4")]
    pub is_identified_by_params: bool,
    /// Whether consumers verify the values themselves, so that they need a new one before it is used.
    #[serde(default, skip_serializing_if = "added_fields::is_default", with = "added_fields::level_4")]
    pub has_key_ring: bool,
    /// Whether the values are certificates.
    #[serde(default, skip_serializing_if = "added_fields::is_default", with = "added_fields::level_4")]
    pub is_certificate: bool,
    /// Whether a test only asks the target whether it knows a value, and does not log in.
    #[serde(default, skip_serializing_if = "added_fields::is_default", with = "added_fields::level_5")]
    pub is_tested_by_lookup: bool,
}

impl Target {
    #[must_use]
    pub fn profile(&self) -> ProviderProfile {
        self.profile.unwrap_or_else(|| implied_profile(&self.provider))
    }

    /// Stores the profile only if the provider's name does not imply it, so that earlier releases can read the target.
    pub fn set_profile(&mut self, profile: ProviderProfile) {
        self.profile = (profile != implied_profile(&self.provider)).then_some(profile);
    }

    /// Whether a user's old password works beside the new one until it is retired, even with `single-user`. The stored
    /// targets of these providers have no profile that could say so.
    #[must_use]
    pub fn keeps_replaced_password(&self) -> bool {
        self.provider == "redis" || self.provider == "mysql"
    }

    /// Whether consumers connect to a proxy that gets its passwords from a store. Unless the target declares where they come
    /// from, the host name of an RDS Proxy implies that.
    #[must_use]
    pub fn has_proxy_reading_store(&self) -> bool {
        match self.params.get("consumer_auth") {
            Some(source) => source.trim() == "store",
            None => self.params.get("consumer_host").is_some_and(|host| is_rds_proxy(host)),
        }
    }

    #[must_use]
    pub fn is_manual(&self) -> bool {
        self.profile().is_manual
    }

    /// Returns the policy if it allows something without an approver that `old` did not: another role, a longer time,
    /// or the same roles under other connection settings, which may lead to other data.
    #[must_use]
    pub fn widened_without_approver(&self, old: Option<&Self>) -> Option<&WithoutApproverPolicy> {
        let same_place = old.filter(|old| old.params == self.params && old.network == self.network);
        let before = same_place.and_then(|old| old.without_approver.as_deref());
        self.without_approver.as_deref().filter(|policy| {
            before.is_none_or(|before| {
                policy.max_ttl > before.max_ttl
                    || policy.roles.iter().any(|role| !before.roles.contains(role))
            })
        })
    }

    /// Identifies the target's server. Two targets may point to the same one.
    #[must_use]
    pub fn server_key(&self) -> ServerKey {
        let param = |name: &str| self.params.get(name).map(|value| value.trim().to_lowercase());
        let host = if self.profile().is_identified_by_params {
            self.params.iter().flat_map(|(name, value)| [name, "=", value.trim(), "\n"]).collect()
        } else if self.provider == "aws-iam"
            && let Some(role) = param("role_arn")
        {
            // Each AWS account has its own users, so the account id in the ARN takes the place of the host.
            role.split(':').nth(4).unwrap_or_default().to_owned()
        } else {
            param("host").unwrap_or_default()
        };
        let is_local = host == "localhost" || host == "::1" || host.starts_with("127.");
        let host = if is_local { "localhost".to_owned() } else { host };
        // Private networks reuse names and addresses.
        let host = self.network.as_ref().map(|network| format!("{network}/{host}")).unwrap_or(host);
        let default_port = self.profile().default_port.map(|port| port.to_string());
        (self.provider.clone(), host, param("port").or(default_port).unwrap_or_default())
    }
}

/// A provider, a host and a port.
pub type ServerKey = (String, String, String);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretPolicy {
    pub length: u16,
    /// The characters to draw from.
    pub alphabet: Alphabet,
    /// Whether values have a prefix and a checksum for secret scanners. `None` means that they do not.
    #[serde(default, skip_serializing_if = "added_fields::is_default", with = "added_fields::level_4")]
    pub findable: Option<bool>,
}

impl SecretPolicy {
    #[must_use]
    pub fn is_findable(&self) -> bool {
        self.findable == Some(true)
    }
}

impl Default for SecretPolicy {
    fn default() -> Self {
        Self { length: 40, alphabet: Alphabet::Alphanumeric, findable: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Alphabet {
    /// `A-Z a-z 0-9`.
    Alphanumeric,
    /// Alphanumeric and `-._~`, safe in URLs (RFC 3986, unreserved).
    UrlSafe,
    /// Alphanumeric, plus symbols that have no special meaning in shells, env files and most configuration formats.
    Symbols,
}

impl Alphabet {
    crate::enum_names! {
        Alphanumeric = "alphanumeric",
        UrlSafe = "url-safe",
        Symbols = "symbols",
    }

    /// The characters, all ASCII.
    #[must_use]
    pub const fn characters(self) -> &'static str {
        match self {
            Self::Alphanumeric => "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789",
            Self::UrlSafe => "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~",
            Self::Symbols => "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789!%*+,-.=?^_",
        }
    }
}

/// Targets stored no profile before feature level 4, because these providers were recognized by name.
fn implied_profile(provider: &str) -> ProviderProfile {
    ProviderProfile {
        is_manual: provider == "manual",
        naming: if provider == "redis" { ObjectNaming::KeyPatterns } else { ObjectNaming::Tables },
        default_port: (provider == "postgres").then_some(5432),
        ..ProviderProfile::default()
    }
}
