//! Targets: the systems whose logins Revolve rotates. A [`TargetKind`] describes one kind of system, validates its
//! declarations, and builds the [`Provider`] that talks to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

use secrecy::SecretString;
use types::{
    observation::FailureClass,
    strategy::Strategy,
    target::{ProviderProfile, Target},
};

use crate::{
    Fault, KeyRights, KeyRules, KindDocs, KindSource, Login, Material, NodeSettings, Provider, RetireRequest,
    RightsComparison,
    adoption::Adoptable,
    key_ring::{InvalidValueError, KeyRing, RenderedRing},
    kinds::registry,
    params::{KindDescription, ParamError},
    secret::PASSWORD,
};

/// What may remain of a revoked value at a target about which nothing more is known.
pub const UNKNOWN_REMAINING_ACCESS: &str =
    "a session or token that was obtained with the value can outlive it; end those at the target";

/// A shorter password can be guessed.
const MIN_PASSWORD_CHARS: usize = 8;

/// A target does not support a rotation strategy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StrategyError {
    /// `account` is a noun phrase such as "a PostgreSQL role".
    #[error("{account} has one password: use single-user, or alternating-users for an overlap")]
    OnePassword { account: &'static str },
    #[error("{reason}: use overlapping")]
    NeedsOverlapping { reason: &'static str },
    #[error(
        "an account of this target has one value: use single-user or alternating-users, or declare `overlap: many`"
    )]
    NeedsOverlapMany,
    /// `noun` is a plural such as "roles".
    #[error("alternating-users needs two {noun}, not `{name}` twice")]
    SameUserTwice { noun: &'static str, name: String },
    #[error(transparent)]
    InvalidName(#[from] AccountNameError),
}

/// The name of a user or role is not valid at a target. `noun` includes its article, as in "a role".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccountNameError {
    #[error("the name of {noun} is empty")]
    Empty { noun: &'static str },
    #[error("`{name}` cannot be {noun}: {rule}")]
    Invalid { name: String, noun: &'static str, rule: String },
}

impl AccountNameError {
    pub fn invalid(name: &str, noun: &'static str, rule: impl Display) -> Self {
        Self::Invalid { name: name.to_owned(), noun, rule: rule.to_string() }
    }
}

/// The administrative login of a target cannot rotate its own secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OwnLoginError {
    #[error(transparent)]
    UnknownKind(#[from] ParamError),
    #[error(
        "this target issues its secrets, and cannot take over its own; rotate it through a second target"
    )]
    IssuedSecrets,
    #[error("the administrative user is `{admin}`, not `{user}`")]
    WrongUser { admin: String, user: String },
    #[error("give the current password as `adoptPassword`, so that a failed rotation can return to it")]
    NoCurrentPassword,
    #[error("{product} needs `strategy: overlapping` for it")]
    NeedsOverlapping { product: &'static str },
}

/// Checks that the administrative login of `target` can rotate its own secret with `strategy`.
pub fn check_own_login(
    target: &Target,
    strategy: &Strategy,
    has_current_password: bool,
) -> Result<(), OwnLoginError> {
    let kind = find_target_kind(&target.provider)?;
    if kind.capabilities(target).origin == ValueOrigin::Issued {
        return Err(OwnLoginError::IssuedSecrets);
    }
    let user = strategy.next_username(None);
    let params = crate::params::Params::read(&target.params, kind.description());
    if kind.description().params.iter().any(|param| param.name == "admin_user")
        && let Ok(admin) = params.and_then(|params| params.required("admin_user"))
        && admin != user
    {
        return Err(OwnLoginError::WrongUser { admin: admin.to_owned(), user: user.to_owned() });
    }
    if !has_current_password {
        return Err(OwnLoginError::NoCurrentPassword);
    }
    kind.check_own_login(strategy)
}

/// Describes why the password in `value` is too weak, if it is.
#[must_use]
pub fn password_weakness(value: &Material) -> Option<String> {
    let is_short = (1..MIN_PASSWORD_CHARS).contains(&value.get(PASSWORD).chars().count());
    is_short.then(|| format!("it has fewer than {MIN_PASSWORD_CHARS} characters"))
}

/// The environment variables with the id and the secret of a key.
#[derive(Clone, Copy, Debug)]
pub struct KeyVariables {
    pub id: &'static str,
    pub secret: &'static str,
    /// The name of the secret in a value.
    pub field: &'static str,
}

/// A kind of target, such as PostgreSQL.
pub trait TargetKind: Send + Sync {
    fn description(&self) -> &'static KindDescription;

    fn documentation(&self) -> KindDocs {
        KindDocs::default()
    }

    /// Validates a target's parameters and break-glass roles.
    fn check(&self, target: &Target) -> Result<(), ParamError>;

    /// Validates the form of the administrative secrets, if any were given.
    fn check_access(&self, _access: &Material) -> Result<(), ParamError> {
        Ok(())
    }

    /// Whether the target works with access that the node has, such as its cloud identity or its programs.
    fn uses_ambient_credentials(&self, target: &Target) -> bool {
        self.description().uses_ambient_credentials(target.admin.is_some())
    }

    /// Checks that the strategy can be run at a target.
    fn check_strategy(&self, target: &Target, strategy: &Strategy) -> Result<(), StrategyError>;

    /// What the state machine must know of this kind. It is stored with each target.
    fn profile(&self) -> ProviderProfile {
        ProviderProfile::default()
    }

    fn capabilities(&self, target: &Target) -> Capabilities;

    fn key_rules(&self, _: &Target) -> KeyRules {
        KeyRules::default()
    }

    /// How applications hold a key, if this is a built-in kind whose keys `revolve adopt` takes over.
    fn key_variables(&self) -> Option<KeyVariables> {
        None
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::Unknown
    }

    /// The aspects of [`crate::Inspector::describe_rights`] that the target's parameters set for new values.
    fn declared_rights(&self, _: &Target) -> Result<KeyRights, Fault> {
        Ok(KeyRights::default())
    }

    /// Says which changed parameters do not take effect at once, apart from declared rights.
    fn pending_change(&self, old: &Target, new: &Target) -> Option<String> {
        let (old, new) = (self.connection_fields(old), self.connection_fields(new));
        let changed: Vec<_> = new
            .iter()
            .filter(|(name, value)| old.get(*name) != Some(value))
            .map(|(name, _)| name.as_str())
            .collect();
        (!changed.is_empty()).then(|| {
            format!(
                "running consumers get the new `{}` only with the next rotation: run `revolve rotate`",
                changed.join("` and `")
            )
        })
    }

    /// Where the administrative secret is sent. A target that shares this secret with another target receives its rotated
    /// value only if its own destinations are among the other's. With an empty set, it never does.
    fn access_destinations(&self, _: &Target) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// The parameter that holds the id of this access secret. If Revolve rotates the secret, the access also has the
    /// current id under that name.
    fn access_id_param(&self, _field: &str) -> Option<&'static str> {
        None
    }

    /// Generates a value that is not a password, such as a key pair. With `None`, Revolve generates a password.
    fn generate_value(&self, _: &Target) -> Result<Option<Material>, Fault> {
        Ok(None)
    }

    /// Parses the value that a new credential adopts.
    fn import_value(&self, _: &Target, text: &SecretString) -> Result<Material, InvalidValueError> {
        Ok(text.clone().into())
    }

    /// Describes why an imported value is too weak, if it is.
    fn weakness(&self, value: &Material) -> Option<String> {
        password_weakness(value)
    }

    /// The name, of the form `ACCOUNT/ID`, under which [`crate::Inspector::enabled_users`] knows one of the several keys
    /// that Revolve generates for an account.
    fn key_name(&self, _: &Login) -> Option<String> {
        None
    }

    /// For a trust bundle: whether a certificate is valid and chains to one of the bundle's roots.
    fn has_issued(&self, _root: &Login, _certificate: &Login) -> bool {
        false
    }

    /// For a trust bundle: the identifier by which certificates name one of its roots.
    fn root_identifier(&self, _root: &Login) -> Option<String> {
        None
    }

    /// The fields of a value that are not secret, such as a certificate.
    fn public_fields(&self) -> &'static [&'static str] {
        &[]
    }

    /// The public fields that consumers receive in addition to the address.
    fn connection_fields(&self, _: &Target) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    /// Renders the fields that consumers of a key ring receive. Only a signer may receive a private key.
    fn render_ring(&self, _: &KeyRing, _is_signer: bool) -> Result<RenderedRing, Fault> {
        Err(Fault::permanent("this kind of target has no key ring"))
    }

    /// Checks that the administrative login can rotate its own secret with `strategy`.
    fn check_own_login(&self, _strategy: &Strategy) -> Result<(), OwnLoginError> {
        Ok(())
    }

    /// Returns the parameters that are needed to log in, if every user can change their own password at the target. A
    /// break-glass envelope prints them. Opening it changes the password, which is how the cluster detects the opening.
    fn self_service_params(&self) -> Option<&'static [&'static str]> {
        None
    }

    /// Returns `self` if `revolve adopt` can prepare a server of this kind.
    fn adoptable(&self) -> Option<&dyn Adoptable> {
        None
    }

    /// Whether a target that lists no sessions may report when a value was last used.
    fn may_report_last_use(&self, target: &Target) -> bool {
        self.capabilities(target).origin == ValueOrigin::Issued
    }

    /// Whether this note of the provider's `hidden_sessions` means that connections outlive a revoked login.
    fn keeps_connections_open(&self, _note: &str) -> bool {
        false
    }

    /// Describes the access that a value may still give after its revocation, although the test login is refused.
    /// Revolve can neither end nor see that access.
    fn remaining_access(&self) -> Option<&'static str> {
        None
    }

    /// Recognizes the rights, in [`crate::Inspector::list_rights`], with which a user can take over other users. A team's
    /// pattern does not cover a user that has one.
    fn administrative_rights(&self) -> Option<fn(&str) -> bool> {
        None
    }

    /// Whether failed logins may lock the administrative user. The default takes a kind that lists sessions for a database,
    /// and most databases do not count failed logins.
    fn may_lock_out_admin(&self) -> bool {
        !self.can_list_sessions()
    }

    /// Whether the provider can list sessions and privileges.
    fn can_list_sessions(&self) -> bool {
        false
    }

    /// Whether [`crate::Inspector::logins_since`] sees activity on a session that was opened earlier. If not, a session
    /// that was seen once counts as in use for as long as it is open.
    fn sees_session_activity(&self) -> bool {
        true
    }

    /// The address that consumers connect to.
    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError>;

    /// The server's own address. A login there proves nothing about another server.
    fn server_address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        self.address(target)
    }

    /// The servers, as `host:port`, that may take over from the one at [`TargetKind::address`].
    fn standbys(&self, _: &Target) -> Vec<String> {
        Vec::new()
    }

    /// How many steps one node may run concurrently at a target.
    fn max_concurrent_steps(&self, _: &Target) -> usize {
        usize::MAX
    }

    /// Builds a provider without connecting.
    fn connect(
        &self,
        target: &Target,
        access: Material,
        node: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault>;
}

/// The properties of a target that rotations depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities {
    pub origin: ValueOrigin,
    /// Whether sessions can be attributed to one of a user's several values.
    pub distinguishes_sessions: bool,
    /// Whether the target itself expires a temporary user, even if no node is running.
    pub expires_users: bool,
}

/// Who creates a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueOrigin {
    /// Revolve generates it and commits it before sending it to the target.
    Generated,
    /// The target creates it. A value that no version records is removed again.
    Issued,
}

/// The address that consumers connect to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetAddress {
    /// The protocol, such as `postgres`.
    pub engine: String,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub database: Option<String>,
}

/// Every kind of target that this process has, sorted by name. This parses all recipes.
#[must_use]
pub fn target_kinds() -> Vec<&'static dyn TargetKind> {
    let mut kinds = builtin_target_kinds();
    kinds.extend(registry::sources().flat_map(KindSource::targets));
    kinds.sort_by_key(|kind| kind.description().name);
    kinds
}

/// The kinds that are written in Rust.
pub(crate) fn builtin_target_kinds() -> Vec<&'static dyn TargetKind> {
    registry::collect_kinds(|registry| registry.targets)
}

pub fn find_target_kind(name: &str) -> Result<&'static dyn TargetKind, ParamError> {
    let found = builtin_target_kinds()
        .into_iter()
        .find(|kind| kind.description().name == name)
        .or_else(|| registry::sources().find_map(|source| source.find_target(name)));
    found.ok_or_else(|| {
        registry::unknown_kind_error(
            "target",
            name,
            target_kinds().iter().map(|kind| kind.description().name),
        )
    })
}

/// The kind of a target that was already declared.
pub fn kind_of(target: &Target) -> Result<&'static dyn TargetKind, Fault> {
    find_target_kind(&target.provider).map_err(|_| {
        registry::missing_kind_fault(&target.provider).with_context(&format!("target `{}`", target.name))
    })
}

/// Builds a provider without connecting.
pub fn connect(
    target: &Target,
    access: Option<&Material>,
    node: &NodeSettings,
) -> Result<Box<dyn Provider>, Fault> {
    let kind = kind_of(target)?;
    match access {
        None if kind.description().needs_access() => {
            let message = format!("target `{}` has no administrative password", target.name);
            Err(Fault::new(FailureClass::WrongCredential, message))
        }
        access => kind.connect(target, access.cloned().unwrap_or_default(), node),
    }
}

/// Refuses to retire or disconnect the administrative user, unless it keeps another password. `is_admin` recognizes its
/// name.
pub fn protect_admin(request: &RetireRequest<'_>, is_admin: impl Fn(&str) -> bool) -> Result<(), Fault> {
    let name = &request.login.principal;
    if is_admin(name) && !request.survivor.is_some_and(|survivor| is_admin(&survivor.principal)) {
        return Err(Fault::permanent(format!(
            "`{name}` is the administrative user and cannot revoke its own login: give the target another `admin_user` first"
        )));
    }
    Ok(())
}

/// Converts a parameter error into a fault. A parameter that was validated can still be rejected by a different build.
#[must_use]
pub fn invalid_target_fault(target: &Target, error: &ParamError) -> Fault {
    Fault::permanent(format!("target `{}`: {error}", target.name))
}
