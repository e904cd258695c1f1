//! Preflight checks, which find what a target lacks for a rotation or a grant before anything is changed.

use std::fmt::Display;

use serde::{Deserialize, Serialize};
use types::{strategy::Strategy, time::Span};

use crate::{Fault, KeyRights, Login};

/// The requirements that a preflight check tests a target against.
#[derive(Clone, Copy, Debug, Default)]
pub struct Requirements<'a> {
    /// The rotation strategy of the credential.
    pub strategy: Option<&'a Strategy>,
    /// The roles that break-glass grants hand out.
    pub break_glass_roles: &'a [String],
    /// The value in use, if there is one.
    pub current: Option<&'a Login>,
    /// The generated value that is about to be installed. An earlier attempt may have installed it already.
    pub candidate: Option<&'a Login>,
    /// How long each value must stay valid: until the next one has replaced it.
    pub lifetime: Option<Span>,
    /// The credential is the administrative login itself.
    pub is_own_login: bool,
    /// See [`crate::IssueRequest::inherited`].
    pub inherited: Option<&'a KeyRights>,
    /// How long ago the rotation began. A test that another step has made since then need not be repeated.
    pub started_ago: Span,
    /// The age of the value in use, if a rotation has created and verified it.
    pub verified_age: Option<Span>,
}

impl<'a> Requirements<'a> {
    #[must_use]
    pub fn rotation(strategy: &'a Strategy) -> Self {
        Self { strategy: Some(strategy), ..Self::default() }
    }

    /// Returns the current and the new password of `user`, if the current one was adopted and is about to be replaced. The
    /// caller must block this rotation if the user has any other password, because its clients would get no replacement.
    /// Later rotations remove such passwords instead, so that adding one cannot stop them.
    #[must_use]
    pub fn adopted_and_new_password(&self, user: &str) -> Option<[&'a str; 2]> {
        let adopted = self.current.filter(|login| self.verified_age.is_none() && login.principal == user)?;
        Some([adopted.password(), self.candidate?.password()])
    }
}

/// A problem that a preflight check found. The serialized names are those that released workers send.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreflightIssue {
    #[serde(rename = "weight")]
    pub severity: IssueSeverity,
    #[serde(rename = "what")]
    pub message: String,
    /// The command that fixes it at the target.
    #[serde(rename = "mend")]
    pub fix: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum IssueSeverity {
    /// Informational only.
    Notice,
    /// Blocks changes at the target until it is fixed.
    Missing,
    /// The declaration is invalid and is rejected.
    Refused,
    /// The login in use does not work.
    LockedOut,
}

impl PreflightIssue {
    pub fn notice(message: impl Into<String>) -> Self {
        Self { severity: IssueSeverity::Notice, message: message.into(), fix: None }
    }

    pub fn missing(message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { severity: IssueSeverity::Missing, message: message.into(), fix: Some(fix.into()) }
    }

    /// Blocks changes, and no command is known that fixes it.
    pub fn blocking(message: impl Into<String>) -> Self {
        Self { severity: IssueSeverity::Missing, message: message.into(), fix: None }
    }

    pub fn refused(message: impl Display) -> Self {
        Self { severity: IssueSeverity::Refused, message: message.to_string(), fix: None }
    }

    pub fn locked_out(message: impl Into<String>) -> Self {
        Self { severity: IssueSeverity::LockedOut, message: message.into(), fix: None }
    }

    #[must_use]
    pub fn with_fix(self, statement: impl Into<String>) -> Self {
        Self { fix: Some(statement.into()), ..self }
    }
}

/// Fails if any issue is more than a notice. The error lists them with their fixes.
pub fn fail_if_blocking(issues: &[PreflightIssue]) -> Result<(), Fault> {
    let blocking: Vec<&PreflightIssue> =
        issues.iter().filter(|issue| issue.severity > IssueSeverity::Notice).collect();
    if blocking.is_empty() {
        return Ok(());
    }
    let messages: Vec<&str> = blocking.iter().map(|issue| issue.message.as_str()).collect();
    let mut fixes: Vec<&str> = blocking.iter().filter_map(|issue| issue.fix.as_deref()).collect();
    fixes.dedup();
    let advice = if fixes.is_empty() { String::new() } else { format!("; run: {}", fixes.join("; ")) };
    Err(Fault::rejected(format!("{}{advice}", messages.join("; "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_message_lists_every_blocking_issue_and_its_fix() {
        assert_eq!(fail_if_blocking(&[PreflightIssue::notice("worth knowing")]), Ok(()));
        let issues = [
            PreflightIssue::missing("`r` may not change `a`", "GRANT a TO r"),
            PreflightIssue::notice("worth knowing"),
            PreflightIssue::missing("`r` may not change `b`", "GRANT b TO r"),
        ];
        let fault = fail_if_blocking(&issues).unwrap_err();
        assert_eq!(
            fault.message,
            "`r` may not change `a`; `r` may not change `b`; run: GRANT a TO r; GRANT b TO r"
        );
    }
}
