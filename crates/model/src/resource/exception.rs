//! Exceptions to least-privilege rules.

use serde::{Deserialize, Serialize};

use crate::{
    State,
    apply::{check, refuse},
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
            let expiry = state.expiry_field_below_level_3().unwrap_or("expires");
            return refuse(code, format!("`{field}.{expiry}` is missing or lies in the past"));
        }
        Ok(())
    }
}
