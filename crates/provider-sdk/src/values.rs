//! Parameters that `exec` and `http` targets share: who creates values, and how many an account can hold.

use model::resource::{credential::Strategy, target::Target};

use crate::{
    Capabilities, Fault, InstallRequest, Login, Origin, Provider, RetireRequest,
    params::{Form, Param, ParamError, Params},
    provider::unknown_password,
    target::StrategyError,
};

pub const VALUE: Param = Param::default(
    "value",
    Form::OneOf(&["generated", "issued"]),
    "generated",
    "who creates a value: Revolve (`install`), or the target (`issue` and `list`)",
);
pub const OVERLAP: Param = Param::default(
    "overlap",
    Form::OneOf(&["one", "many"]),
    "one",
    "how many values an account has at a time",
);
pub const PORT: Param = Param::optional("port", Form::Port, "the port for consumers");
pub const DATABASE: Param = Param::optional("database", Form::Text, "database for consumers");

#[derive(Clone, Copy, Debug)]
pub struct Values {
    pub origin: Origin,
    /// Whether an account can have several valid values at the same time.
    pub has_many: bool,
}

impl Values {
    pub fn read(params: Params<'_>) -> Result<Self, ParamError> {
        let origin = if params.word("value")? == Some("issued") { Origin::Issued } else { Origin::Generated };
        Ok(Self { origin, has_many: params.word("overlap")? == Some("many") })
    }

    /// Rejects break-glass roles if the target cannot create users.
    pub fn check_roles(self, target: &Target) -> Result<(), ParamError> {
        if self.origin == Origin::Generated || target.break_glass_roles.is_empty() {
            return Ok(());
        }
        let reason = "a target that issues its own values cannot create temporary users: set `value: generated`, or remove the roles";
        Err(ParamError::invalid("breakGlassRoles", reason))
    }

    pub fn supports(self, strategy: &Strategy) -> Result<(), StrategyError> {
        match strategy {
            Strategy::Overlapping { .. } if self.has_many => Ok(()),
            Strategy::Overlapping { .. } => Err(StrategyError::NeedsOverlapMany),
            Strategy::SingleUser { .. } | Strategy::AlternatingUsers { .. } if self.has_many => {
                let reason = "an account of this target has several values at a time";
                Err(StrategyError::NeedsOverlapping { reason })
            }
            Strategy::SingleUser { .. } | Strategy::AlternatingUsers { .. } => Ok(()),
        }
    }

    pub const fn capabilities(self) -> Capabilities {
        Capabilities { origin: self.origin, tells_sessions_apart: self.has_many, ends_by_itself: true }
    }

    /// Revokes an unknown value by overwriting it with `stand_in` and retiring that. This only works if an account has
    /// a single value.
    pub async fn close_user(self, provider: &dyn Provider, stand_in: &Login) -> Result<String, Fault> {
        if self.has_many {
            return Err(unknown_password());
        }
        provider.install(&InstallRequest::first(stand_in)).await?;
        provider.retire(&RetireRequest { login: stand_in, survivor: None }).await
    }

    /// Returns a note if there is nothing to retire because a newer value has overwritten the old one.
    pub fn replaced(self, request: &RetireRequest<'_>) -> Option<String> {
        let name = &request.login.principal;
        let is_same = request.survivor.is_some_and(|survivor| survivor.principal == *name);
        (is_same && !self.has_many).then(|| format!("`{name}` has one value, and it is a newer one"))
    }
}

impl Default for Values {
    fn default() -> Self {
        Self { origin: Origin::Generated, has_many: false }
    }
}
