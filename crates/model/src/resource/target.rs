//! Targets: systems that accept credentials, reached through a provider.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    State,
    access::scope::ChangeScope,
    apply::{Apply, check, put_if_changed, refuse},
    caps,
    finding::Kind,
    level::Level,
    name::{NetworkName, TargetName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::{credential::ManagedSystem, permissions::ObjectNaming},
    sealed::Ciphertext,
    stored,
    table::Row,
    time::Span,
};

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
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub profile: Option<ProviderProfile>,
    /// The break-glass access that needs no approver. If `None`, every grant needs one.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub without_approver: Option<Box<WithoutApproverPolicy>>,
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
    /// Whether the parameters as a whole identify the system, as with a project at a web service, and not `host` and `port`.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub is_identified_by_params: bool,
    /// Whether consumers verify the values themselves, so that they need a new one before it is used.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub has_key_ring: bool,
    /// Whether the values are certificates.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub is_certificate: bool,
}

impl Row for Target {
    type Key = TargetName;
    const TAG: u8 = 2;
    const IN_LEDGER: bool = true;

    fn sealed_secret(&self) -> Option<&Ciphertext> {
        self.admin.as_ref()
    }
}

impl Target {
    #[must_use]
    pub fn profile(&self) -> ProviderProfile {
        self.profile.unwrap_or_else(|| stored::implied_profile(&self.provider))
    }

    /// Stores the profile only if the provider's name does not imply it, so that earlier releases can read the target.
    pub fn set_profile(&mut self, profile: ProviderProfile) {
        self.profile = (profile != stored::implied_profile(&self.provider)).then_some(profile);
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
    /// Whether values have a prefix and a checksum for secret scanners. If `None`, they have not.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub findable: Option<bool>,
}

impl SecretPolicy {
    #[must_use]
    pub fn is_findable(&self) -> bool {
        self.findable == Some(true)
    }

    fn check(&self) -> Result<(), Refusal> {
        let (length, max) = (self.length, caps::SECRET_MAX);
        let (min, reason) = if self.is_findable() {
            (caps::FINDABLE_SECRET_MIN, ", which `secrets.findable` needs")
        } else {
            (caps::SECRET_MIN, "")
        };
        if (min..=max).contains(&length) {
            return Ok(());
        }
        refuse(Code::OutOfRange, format!("a secret length of {length} is outside {min} to {max}{reason}"))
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

/// Declares a target. Without a secret it keeps the existing one.
pub type PutTarget = Target;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveTarget {
    pub name: TargetName,
}

impl Apply for PutTarget {
    fn object(&self) -> String {
        format!("target/{}", self.name)
    }

    fn detail(&self) -> String {
        let network = self.network.as_ref().map(|network| format!(" in network {network}"));
        let policy = self.without_approver.as_ref().map(|policy| format!("; allows {policy}"));
        format!("provider {}{}{}", self.provider, network.unwrap_or_default(), policy.unwrap_or_default())
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Shared("a target")]
    }

    fn apply(&self, state: &mut State, actor: &str) -> CommandOutcome {
        check::required_text("provider", &self.provider, Code::TextRequired)?;
        check::params(state.level(), &self.params)?;
        state.check_data_key_usable(self.admin.as_ref())?;
        self.check_break_glass()?;
        self.secrets.check()?;
        let old = state.targets.get(&self.name).cloned();
        let old = old.as_ref();
        if let Some(old) = old.filter(|old| old.provider != self.provider) {
            return refuse(
                Code::Immutable,
                format!("target `{}` is of provider `{}`", self.name, old.provider),
            );
        }
        let target = Target {
            name: self.name.clone(),
            provider: self.provider.clone(),
            params: self.params.clone(),
            admin: self.admin.clone().or_else(|| old.and_then(|old| old.admin.clone())),
            secrets: self.secrets.clone(),
            break_glass_roles: self.break_glass_roles.clone(),
            network: self.network.clone(),
            profile: self.profile,
            without_approver: self.without_approver.clone(),
        };
        let added_roles = self.added_break_glass_roles(state);
        if let Some(old) = old {
            state.record_target_move(old, &target)?;
            state.index.remove_target(old);
            if old.admin != target.admin {
                state.forget_access_expiry(&ManagedSystem::Target(self.name.clone()));
            }
        }
        state.index.add_target(&target);
        if !added_roles.is_empty() {
            let text = format!(
                "{actor} lets break-glass at `{}` hand out {} too",
                self.name,
                added_roles.join(", ")
            );
            state.record_finding(Kind::PrivilegeGrown, self.object(), text, Vec::new());
        }
        if let Some(policy) = old.and_then(|old| self.widened_without_approver(Some(old))) {
            let text = format!("{actor} allows {policy} at `{}`", self.name);
            state.record_finding(Kind::PrivilegeGrown, self.object(), text, Vec::new());
        }
        let effect = put_if_changed(&mut state.targets, self.name.clone(), target);
        state.sync_networks(self.network.as_ref());
        Ok(effect)
    }
}

impl Target {
    fn check_break_glass(&self) -> Result<(), Refusal> {
        check::max_count("breakGlassRoles", self.break_glass_roles.len(), caps::MAX_LIST_ENTRIES)?;
        for role in &self.break_glass_roles {
            check::required_text("breakGlassRoles", role, Code::TextRequired)?;
        }
        let Some(policy) = &self.without_approver else { return Ok(()) };
        let field = "breakGlassWithoutApprover.roles";
        check::max_count(field, policy.roles.len(), caps::MAX_LIST_ENTRIES)?;
        if policy.roles.is_empty() {
            return refuse(Code::TextRequired, format!("`{field}` must name at least one role"));
        }
        if let Some(role) = policy.roles.iter().find(|role| !self.break_glass_roles.contains(role)) {
            let message = format!("`{field}` names `{role}`, which is not in `breakGlassRoles`");
            return refuse(Code::InvalidRequest, message);
        }
        let (min, max) = (caps::GRANT_MIN, caps::UNAPPROVED_GRANT_MAX);
        check::span_in_range("breakGlassWithoutApprover.maxTtl", policy.max_ttl, min, max)
    }

    /// Returns the break-glass roles that this declaration adds. A new target is compared with the other targets on
    /// the same server, if there are any.
    fn added_break_glass_roles(&self, state: &State) -> Vec<&str> {
        // Targets on the same server are compared from level 4 on.
        let is_comparable = state.level() >= Level::FOURTH && self.params.contains_key("host");
        let before: Vec<&Self> = match state.targets.get(&self.name) {
            Some(old) => vec![old],
            None if is_comparable && !self.break_glass_roles.is_empty() => {
                state.index.targets_on_same_server(self).filter_map(|name| state.targets.get(name)).collect()
            }
            None => Vec::new(),
        };
        let is_added = |role: &&String| {
            !before.is_empty() && before.iter().all(|other| !other.break_glass_roles.contains(role))
        };
        self.break_glass_roles.iter().filter(is_added).map(String::as_str).collect()
    }
}

impl Apply for RemoveTarget {
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("target/{}", self.name)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Shared("a target")]
    }

    fn apply(&self, state: &mut State, _: &str) -> CommandOutcome {
        state.require_target(&self.name)?;
        state.check_has_no_access_credential(&ManagedSystem::Target(self.name.clone()))?;
        if let Some(credential) = state.credentials.values().find(|credential| credential.target == self.name)
        {
            return refuse(
                Code::InUse,
                format!("credential `{}` is honoured at target `{}`", credential.name, self.name),
            );
        }
        state.check_no_template_refers_to(|template| template.target == self.name)?;
        if let Some(grant) =
            state.grants.values().find(|grant| grant.target == self.name && !grant.stage.is_terminal())
        {
            return refuse(Code::InUse, format!("grant `{}` is for target `{}`", grant.id, self.name));
        }
        if let Some(removed) = state.targets.remove(&self.name) {
            state.index.remove_target(&removed);
        }
        state.remove_accounts(&self.name);
        state.former_servers.remove(&self.name);
        state.forget_access_expiry(&ManagedSystem::Target(self.name.clone()));
        state.sync_networks(None);
        Ok(CommandEffect::Changed)
    }
}
