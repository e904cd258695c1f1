//! Ties an operator's command to the declarations against which a node authorized it. Otherwise two requests that are
//! each harmless could be authorized at the same time, and together send a secret to the operator.

use serde::{Deserialize, Serialize};

use super::generation::inner_command;
use crate::{
    Actor, State,
    apply::{Apply, refuse},
    command::Command,
    level::Level,
    outcome::CommandOutcome,
    refusal::Code,
    table::Row,
};

/// The declarations against which a request was authorized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorizationBasis {
    /// A random number that all commands of the request share.
    pub request: u64,
    /// See [`State::declarations_digest`].
    #[serde(with = "serde_bytes")]
    pub declarations: [u8; 32],
}

/// The only row, under key 0, has the latest request and the declarations as its latest command left them.
impl Row for AuthorizationBasis {
    type Key = u8;
    const TAG: u8 = 253;
    const SINCE: Level = Level::FIFTH;
    const IN_AUDIT_DIGEST: bool = false;
}

/// Applies `command` only if no other request has changed a declaration since this one was authorized.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IfUnchanged {
    pub basis: AuthorizationBasis,
    #[serde(
        serialize_with = "inner_command::serialize",
        deserialize_with = "inner_command::deserialize_conditional"
    )]
    pub command: Box<Command>,
}

impl IfUnchanged {
    pub(crate) fn holds(&self, state: &State) -> bool {
        let current = self.current_basis(state);
        current == self.basis || state.latest_authorization.get(&0) == Some(&current)
    }

    /// Lets the request's further commands build on this one.
    pub(crate) fn record_progress(&self, state: &mut State) {
        state.latest_authorization.put(0, self.current_basis(state));
    }

    fn current_basis(&self, state: &State) -> AuthorizationBasis {
        AuthorizationBasis { request: self.basis.request, declarations: state.declarations_digest() }
    }
}

impl Apply for IfUnchanged {
    const SINCE: Level = Level::FIFTH;

    fn level(&self) -> Level {
        Self::SINCE.max(self.command.level())
    }

    fn object(&self) -> String {
        self.command.object()
    }

    /// Reached only when the condition fails. Otherwise the inner command is applied and audited in place of this one.
    fn apply(&self, _: &mut State, _: &Actor) -> CommandOutcome {
        refuse(Code::Conflict, "another request changed a declaration after this one was authorized")
    }
}

impl State {
    /// Changes whenever a resource is declared, changed or removed.
    #[must_use]
    pub fn declarations_digest(&self) -> [u8; 32] {
        self.generations.digest().to_bytes()
    }
}
