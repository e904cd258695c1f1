//! What a credential declares as the response to a leak.

use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// The response to a leak. Stronger responses sort last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LeakAction {
    /// Only raise a finding.
    #[default]
    Alert,
    /// Rotate now, and revoke when the consumers have switched or at the deadline.
    ReplaceFirst,
    Revoke,
}

impl LeakAction {
    crate::enum_names! {
        Alert = "alert",
        ReplaceFirst = "replace-first",
        Revoke = "revoke",
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("use `alert`, `replace-first` or `revoke`")]
pub struct UnknownLeakActionError;

impl FromStr for LeakAction {
    type Err = UnknownLeakActionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|action| action.as_str() == text).ok_or(UnknownLeakActionError)
    }
}
