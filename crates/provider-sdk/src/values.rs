//! Parameters that `exec` and `http` targets share: who creates values, and how many an account can hold.

use model::resource::{credential::Strategy, target::Target};

use crate::{
    Capabilities, Fault, InstallRequest, Login, Origin, Provider, RetireRequest,
    params::{Form, Param, ParamError, Params},
    provider::unknown_password,
};

pub const VALUE: Param = Param::default(
    "value",
    Form::OneOf(&["generated", "issued"]),
    "generated",
    "who makes a value: Revolve (`install`), or the target (`issue` and `list`)",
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
    /// Whether an account has several at a time.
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
        let reason =
            "a target that issues its values lends no users: say `value: generated`, or leave them out";
        Err(ParamError::invalid("breakGlassRoles", reason))
    }

    pub fn supports(self, strategy: &Strategy) -> Result<(), String> {
        match strategy {
            Strategy::Overlapping { .. } if self.has_many => Ok(()),
            Strategy::Overlapping { .. } => {
                Err("an account of this target has one value: use single-user or alternating-users, or declare `overlap: many`".into())
            }
            Strategy::SingleUser { .. } | Strategy::AlternatingUsers { .. } if self.has_many => {
                Err("an account of this target has several values at a time: use overlapping".into())
            }
            Strategy::SingleUser { .. } | Strategy::AlternatingUsers { .. } => Ok(()),
        }
    }

    pub const fn capabilities(self) -> Capabilities {
        Capabilities { origin: self.origin, tells_sessions_apart: self.has_many, ends_by_itself: true }
    }

    /// Where an account has one value, another one takes the place of the unknown, and is ended.
    pub async fn close_user(self, provider: &dyn Provider, stand_in: &Login) -> Result<String, Fault> {
        if self.has_many {
            return Err(unknown_password());
        }
        provider.install(&InstallRequest::first(stand_in)).await?;
        provider.retire(&RetireRequest { login: stand_in, survivor: None }).await
    }

    /// Why there is nothing to end, where a newer value has taken the place of the old.
    pub fn replaced(self, ending: &RetireRequest<'_>) -> Option<String> {
        let name = &ending.login.principal;
        let is_same = ending.survivor.is_some_and(|survivor| survivor.principal == *name);
        (is_same && !self.has_many).then(|| format!("`{name}` has one value, and it is a newer one"))
    }
}

impl Default for Values {
    fn default() -> Self {
        Self { origin: Origin::Generated, has_many: false }
    }
}
