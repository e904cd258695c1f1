//! What `exec`, `http` and recipe targets share: who creates values, how many an account can hold, and how they
//! are retired.

use secrecy::ExposeSecret as _;
use types::{strategy::Strategy, target::Target};

use crate::{
    Capabilities, Fault, InstallRequest, KeyRules, Login, Material, Probe, Provider, RetireRequest,
    ValueOrigin,
    params::{Param, ParamError, ParamType, Params},
    provider::unknown_password_fault,
    target::StrategyError,
};

/// What may remain of a revoked value at an `exec` or `http` target, which cannot declare how long its service caches one.
pub const GENERIC_REMAINING_ACCESS: &str =
    "a cached login, session or token can outlive the value; end those at the target";

pub const VALUE: Param = Param::default(
    "value",
    ParamType::OneOf(&["generated", "issued"]),
    "generated",
    "who creates a value: Revolve (`install`), or the target (`issue` and `list`)",
);
pub const OVERLAP: Param = Param::default(
    "overlap",
    ParamType::OneOf(&["one", "many"]),
    "one",
    "how many values an account has at a time",
);
pub const PORT: Param = Param::optional("port", ParamType::Port, "the port for consumers");
pub const DATABASE: Param = Param::optional("database", ParamType::Text, "database for consumers");

/// Why a service responds with 404 for something that exists.
pub const NOT_FOUND_CAUSES: &str =
    "the target's `access` has lost the right to see it, or the request has the wrong path or id";

#[derive(Clone, Copy, Debug)]
pub struct ValueSettings {
    pub origin: ValueOrigin,
    /// Whether an account can have several valid values at the same time.
    pub allows_multiple: bool,
}

impl ValueSettings {
    pub fn read(params: Params<'_>) -> Result<Self, ParamError> {
        let origin = if params.choice("value")? == Some("issued") {
            ValueOrigin::Issued
        } else {
            ValueOrigin::Generated
        };
        Ok(Self { origin, allows_multiple: params.choice("overlap")? == Some("many") })
    }

    /// Rejects break-glass roles if the target cannot create users.
    pub fn check_roles(self, target: &Target) -> Result<(), ParamError> {
        if self.origin == ValueOrigin::Generated || target.break_glass_roles.is_empty() {
            return Ok(());
        }
        let reason = "a target that issues its own values cannot create temporary users: set `value: generated`, or remove the roles";
        Err(ParamError::invalid("breakGlassRoles", reason))
    }

    pub fn check_strategy(self, strategy: &Strategy) -> Result<(), StrategyError> {
        match strategy {
            Strategy::Overlapping { .. } if self.allows_multiple => Ok(()),
            Strategy::Overlapping { .. } => Err(StrategyError::NeedsOverlapMany),
            Strategy::SingleUser { .. } | Strategy::AlternatingUsers { .. } if self.allows_multiple => {
                let reason = "an account of this target has several values at a time";
                Err(StrategyError::NeedsOverlapping { reason })
            }
            Strategy::SingleUser { .. } | Strategy::AlternatingUsers { .. } => Ok(()),
        }
    }

    pub const fn capabilities(self) -> Capabilities {
        Capabilities {
            origin: self.origin,
            distinguishes_sessions: self.allows_multiple,
            expires_users: true,
        }
    }

    /// The rules of an `exec` or `http` target, about whose service nothing else is known.
    #[must_use]
    pub fn generic_key_rules(self) -> KeyRules {
        KeyRules { may_cache_keys: self.origin == ValueOrigin::Issued, ..KeyRules::default() }
    }

    /// Revokes an unknown value by overwriting it with `stand_in` and retiring that. This only works if an account has
    /// a single value.
    pub async fn close_user(self, provider: &dyn Provider, stand_in: &Login) -> Result<String, Fault> {
        if self.allows_multiple {
            return Err(unknown_password_fault());
        }
        provider.install(&InstallRequest::initial(stand_in)).await?;
        provider.retire(&RetireRequest { login: stand_in, survivor: None }).await
    }

    /// Returns a note if there is nothing to retire because a newer value has overwritten the old one.
    pub fn already_replaced_note(self, request: &RetireRequest<'_>) -> Option<String> {
        let name = &request.login.principal;
        let is_same_account = request.survivor.is_some_and(|survivor| survivor.principal == *name);
        (is_same_account && !self.allows_multiple)
            .then(|| format!("`{name}` has one value, which stays in use"))
    }
}

impl Default for ValueSettings {
    fn default() -> Self {
        Self { origin: ValueOrigin::Generated, allows_multiple: false }
    }
}

/// Refuses to retire the secret that Revolve itself uses at the target (`access`), unless the account keeps another one.
pub fn protect_access(access: &Material, request: &RetireRequest<'_>) -> Result<(), Fault> {
    let login = request.login;
    let is_access = !login.password().is_empty()
        && access.iter().any(|(_, secret)| secret.expose_secret().trim() == login.password().trim());
    if is_access && request.survivor.is_none_or(|survivor| survivor.principal != login.principal) {
        return Err(Fault::permanent(format!(
            "`{}` is the target's own `access` and cannot revoke itself: give the target another one first",
            login.principal
        )));
    }
    Ok(())
}

/// Explains a 404 from `retire`. Many services also return 404 to a caller that lacks permission, so it proves
/// nothing.
pub async fn explain_not_found(provider: &dyn Provider, login: &Login) -> String {
    let name = &login.principal;
    let probe = if login.password().is_empty() { None } else { Some(provider.probe(login).await) };
    match probe {
        Some(Probe::Refused(_)) => {
            format!("`{name}` was not found: `retire` got HTTP 404, and a login with it failed")
        }
        Some(Probe::Live | Probe::Admitted(_)) => {
            format!(
                "`{name}` is not ended: `retire` got HTTP 404, but it still logs in; most likely {NOT_FOUND_CAUSES}"
            )
        }
        Some(Probe::Unknown(_) | Probe::Untestable(_)) | None => {
            format!("`retire` got HTTP 404 for `{name}`: either it was already gone, or {NOT_FOUND_CAUSES}")
        }
    }
}
