//! Exceptions to least-privilege rules.

use serde::{Deserialize, Serialize};

use crate::{
    State,
    apply::{check, refuse},
    level::Level,
    refusal::{Code, Refusal},
    time::Time,
};

/// A time-limited exception with an owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleException {
    pub owner: String,
    pub reason: String,
    pub ends: Time,
}

impl RuleException {
    /// Refuses, with `code`, an exception that has no owner, has no reason or has expired.
    pub(crate) fn check(&self, field: &str, code: Code, state: &State) -> Result<(), Refusal> {
        check::required_text(&format!("{field}.owner"), &self.owner, code)?;
        check::required_text(&format!("{field}.reason"), &self.reason, code)?;
        if self.ends <= state.now() {
            // The message is part of the audit log, and so of the state. Release 0.3 renamed the field.
            let expiry = if state.level() >= Level::THIRD { "expires" } else { "ends" };
            return refuse(code, format!("`{field}.{expiry}` is missing or lies in the past"));
        }
        Ok(())
    }
}
