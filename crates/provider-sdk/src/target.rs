//! Targets: the systems whose logins Revolve rotates. A [`TargetKind`] describes one sort of system, validates its declarations, and
//! builds the [`Provider`] that talks to it.

use model::{
    process::attempt::FailureClass,
    resource::{
        credential::Strategy,
        target::{ProviderProfile, Target},
    },
};

use crate::{
    Fault, Material, NodeSettings, Provider, RetireRequest,
    params::{Description, ParamError},
    registry,
};

/// Checks that the administrative login of `target` can replace its own secret by `strategy`.
pub fn check_own_login(target: &Target, strategy: &Strategy, has_value: bool) -> Result<(), String> {
    let kind = kind(&target.provider).map_err(|error| error.to_string())?;
    if kind.capabilities(target).origin == Origin::Issued {
        return Err(
            "this target issues its secrets, and cannot take over its own; rotate it through a second target"
                .into(),
        );
    }
    let user = strategy.successor_of(None);
    let params = crate::params::Params::read(&target.params, kind.description());
    if kind.description().params.iter().any(|param| param.name == "admin_user")
        && let Ok(admin) = params.and_then(|params| params.required("admin_user"))
        && admin != user
    {
        return Err(format!("the administrative user is `{admin}`, not `{user}`"));
    }
    if !has_value {
        return Err(
            "give the present password as `adoptPassword`, so that a failed rotation can return to it".into(),
        );
    }
    kind.check_own_login(strategy)
}

/// One sort of target, such as PostgreSQL.
pub trait TargetKind: Send + Sync {
    fn description(&self) -> &'static Description;

    /// Validates a target's parameters and break-glass roles.
    fn check(&self, target: &Target) -> Result<(), ParamError>;

    /// Checks that the strategy can be run at a target.
    fn supports(&self, target: &Target, strategy: &Strategy) -> Result<(), String>;

    /// What the state machine must know of this kind. It is stored with each target.
    fn profile(&self) -> ProviderProfile {
        ProviderProfile::default()
    }

    fn capabilities(&self, target: &Target) -> Capabilities;

    /// Checks that the administrative login can replace its own secret by `strategy`.
    fn check_own_login(&self, _strategy: &Strategy) -> Result<(), String> {
        Ok(())
    }

    /// The parameters that a login needs, if every user may change their own password there. A break-glass envelope prints them,
    /// and opening it changes the password, which shows the cluster that it was opened.
    fn self_service_params(&self) -> Option<&'static [&'static str]> {
        None
    }

    /// Whether its providers list sessions and rights.
    fn shows_sessions(&self) -> bool {
        false
    }

    /// Whether [`crate::Inspector::logins_since`] sees activity on a session that was opened earlier. If not, a session that was seen once
    /// counts as in use for as long as it is open.
    fn sees_session_activity(&self) -> bool {
        true
    }

    /// Where consumers find a target.
    fn address(&self, target: &Target) -> Result<Address, ParamError>;

    /// The server's own address. A login there proves nothing about another server.
    fn server(&self, target: &Target) -> Result<Address, ParamError> {
        self.address(target)
    }

    /// The servers, as `host:port`, that may take over from the one at [`TargetKind::address`].
    fn standbys(&self, _: &Target) -> Vec<String> {
        Vec::new()
    }

    /// How many steps one node may take at a target at the same time.
    fn steps_at_once(&self, _: &Target) -> usize {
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

/// What a target can do, as far as rotations depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities {
    pub origin: Origin,
    /// Whether sessions can be attributed to one of a user's several values.
    pub tells_sessions_apart: bool,
    /// Whether a temporary user ends at its time although no node runs.
    pub ends_by_itself: bool,
}

/// Who makes a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Revolve generates it and commits it before sending it to the target.
    Generated,
    /// The target makes it: one that no version records is taken back.
    Issued,
}

/// Where consumers find a target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Address {
    /// The protocol, such as `postgres`.
    pub engine: String,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub database: Option<String>,
}

/// Every kind of target that this binary has.
#[must_use]
pub fn kinds() -> Vec<&'static dyn TargetKind> {
    registry::kinds(|registry| registry.targets)
}

pub fn kind(name: &str) -> Result<&'static dyn TargetKind, ParamError> {
    registry::find_by_name(&kinds(), name, TargetKind::description)
}

/// Builds a provider without connecting.
pub fn connect(
    target: &Target,
    access: Option<&Material>,
    node: &NodeSettings,
) -> Result<Box<dyn Provider>, Fault> {
    let kind = kind(&target.provider)
        .map_err(|error| Fault::permanent(format!("target `{}`: {error}", target.name)))?;
    match access {
        None if kind.description().needs_access() => {
            let message = format!("target `{}` has no administrative password", target.name);
            Err(Fault::new(FailureClass::WrongCredential, message))
        }
        access => kind.connect(target, access.cloned().unwrap_or_default(), node),
    }
}

/// Refuses to retire or disconnect the administrative user, unless it keeps another password. `is_admin` recognizes its name.
pub fn protect_admin(request: &RetireRequest<'_>, is_admin: impl Fn(&str) -> bool) -> Result<(), Fault> {
    let name = &request.login.principal;
    if is_admin(name) && !request.survivor.is_some_and(|survivor| is_admin(&survivor.principal)) {
        return Err(Fault::permanent(format!(
            "`{name}` is the administrative user and cannot end itself: give the target another `admin_user` first"
        )));
    }
    Ok(())
}

/// A validated parameter can still be rejected by a different build.
#[must_use]
pub fn refused(target: &Target, error: &ParamError) -> Fault {
    Fault::permanent(format!("target `{}`: {error}", target.name))
}
