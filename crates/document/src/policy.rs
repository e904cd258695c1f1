//! The `Policy` resource and policy simulations.

use model::{
    State,
    command::{Command, PutPolicy, RemovePolicy},
    name::PolicyName,
    refusal::Code,
    resource::policy::Policy,
    table::Table,
    time::Time,
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{FromRow, Summary, Timestamp, conversion::conversions, field::document, kind::ResourceMessage};
use api::v1;

document! {
    /// Rules that each request must pass in addition to the role check
    struct PolicySpec declares v1::Policy {
        /// Cedar statements
        policy: String,
    }
}

api::restate! {
    /// A request whose decision would change
    ChangedAnswer = ChangedAnswer
}

api::restate! {
    /// The decisions that a policy change would alter
    PolicySimulation = SimulatePoliciesResponse
}

/// A policy to simulate
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyToTry {
    pub name: String,
    /// Cedar statements
    pub policy: String,
}

conversions! {
    PutPolicy / Policy <=> v1::Policy { name, text = policy, }
}

impl ResourceMessage for v1::Policy {
    type Spec = PolicySpec;
    type Status = ();
    type Row = Policy;

    const UNKNOWN: Code = Code::UnknownPolicy;

    fn table(state: &State) -> &Table<Policy> {
        state.policies()
    }

    fn of_row(_state: &State, row: &Policy, _now: Time) -> Self {
        v1::Policy::from_row(row)
    }

    fn removal(name: PolicyName) -> Command {
        RemovePolicy { name }.into()
    }

    fn summary(&self) -> Summary {
        let first = self.policy.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
        Summary { about: first.to_owned(), ..Summary::default() }
    }
}
