//! What a provider observes at its target.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    caps,
    time::{Span, Time},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureClass {
    /// Retried up to the policy's number of attempts.
    Retryable,
    /// The target understood the request and rejected the value or statement.
    RejectedByTarget,
    /// The administrative login was refused. Retrying could lock it out.
    WrongCredential,
    /// The target could not be reached. Retried indefinitely.
    Unreachable,
    /// No retry can succeed.
    Permanent,
}

impl FailureClass {
    /// Whether a retry may succeed without manual intervention.
    #[must_use]
    pub const fn is_transient(self) -> bool {
        match self {
            Self::Retryable | Self::Unreachable => true,
            Self::RejectedByTarget | Self::WrongCredential | Self::Permanent => false,
        }
    }

    crate::enum_names! {
        Retryable = "retryable",
        RejectedByTarget = "rejected-by-target",
        WrongCredential = "wrong-credential",
        Unreachable = "unreachable",
        Permanent = "permanent",
    }
}

/// Whether a target accepts a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Liveness {
    Live,
    Refused,
    Absent,
    Unknown,
}

impl Liveness {
    crate::enum_names! {
        Live = "live",
        Refused = "refused",
        Absent = "absent",
        Unknown = "unknown",
    }
}

/// What a target has reported about a value. A time is `None` if it is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyTimes {
    /// When the target itself stops accepting the value.
    pub expires: Option<Time>,
    pub last_used: Option<Time>,
    /// When a certificate should be renewed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renew_at: Option<Time>,
}

impl KeyTimes {
    /// When to renew a certificate if its issuer suggests no time: after two thirds of its lifetime.
    #[must_use]
    pub fn default_renewal(starts: Time, expires: Time) -> Time {
        Time(expires.0 - expires.since(starts).0 / 3)
    }
}

/// What a value may do. Each aspect, such as `scopes`, is JSON text, and is named after the parameter that declares it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRights(pub BTreeMap<String, String>);

impl KeyRights {
    #[must_use]
    pub fn is_storable(&self) -> bool {
        self.0.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() <= caps::RIGHTS_BYTES
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetSession {
    pub user: String,
    /// The client's address, without the port.
    pub client: String,
    /// The time since the last statement, or since the session was opened if the target does not report that.
    pub idle: Span,
}

/// Replaces the missing address of a client on the server's own host. The text is stored, so it must not change.
pub const LOCAL_CLIENT: &str = "its own machine";
/// The place that stands for the names that a missing role may have now. The text is stored, so it must not change.
pub const OTHER_NAMES_PLACE: &str = "other role names";
/// The place that stands for the servers of a target that cannot be listed or located. It is always untestable.
pub const OTHER_SERVERS_PLACE: &str = "other servers";

/// Splits a right of the form `PRIVILEGE on OBJECT`, as providers list it. A role or an attribute has no object.
#[must_use]
pub fn split_object_right(right: &str) -> Option<(&str, &str)> {
    right.split_once(" on ")
}
