//! What the holder of a temporary login can change at a target. A provider reports it before the user is created and after
//! its sessions are closed, and the workers compare the two reports.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// In [`AccessFact::beneficiaries`], marks a change that always needs a person's decision.
pub const ANYONE: &str = "*";
/// Starts the [`AccessFact::key`] of a fact that a rotation brings about when it enables or creates a login, and that the
/// temporary user's role cannot.
pub const LOGIN_KEY_PREFIX: &str = "login ";
/// Starts the [`AccessFact::key`] of a login's password.
pub const PASSWORD_KEY_PREFIX: &str = "password ";
/// Ends such a key if it can also change while the password stays the same.
pub const INEXACT_KEY_SUFFIX: &str = " (inexact)";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AccessQuery {
    pub principal: String,
    pub role: String,
    /// Whether to report all users and memberships, and not only those that the role is known to control.
    pub is_thorough: bool,
    pub has_ended: bool,
    /// The [`AccessReport::marker`] of the first report, or 0 if that had none because the role had no objects.
    pub since: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AccessReport {
    pub facts: Vec<AccessFact>,
    /// The logins whose passwords the role can change.
    pub logins: BTreeSet<String>,
    /// Whether the facts leave out the passwords of those logins.
    pub hides_passwords: bool,
    /// The server's clock or next transaction id, from which a later report finds changes. Thorough reports always have one.
    pub marker: Option<u64>,
    /// What a person should know before they use the login.
    pub warnings: Vec<String>,
    /// What the role can do that no comparison would show.
    pub gaps: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessFact {
    /// The same in both reports if the fact has not changed. Only its digest is stored. `None` if it is known to be new.
    pub key: Option<String>,
    /// What to say if the fact is new.
    pub description: String,
    /// What a person can do if it is unwanted.
    pub advice: String,
    /// The logins that gain access by it.
    pub beneficiaries: Vec<String>,
}
