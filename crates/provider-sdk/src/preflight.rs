//! What is missing at a target for a rotation or a grant, found before anything is changed.

use model::{resource::credential::Strategy, time::Span};
use serde::{Deserialize, Serialize};

use crate::{Fault, Login};

/// What a target is asked about.
#[derive(Clone, Copy, Debug, Default)]
pub struct Requirements<'a> {
    /// How a credential is to be rotated.
    pub strategy: Option<&'a Strategy>,
    /// The roles that break-glass is to hand out.
    pub break_glass_roles: &'a [String],
    /// The value in use, where there is one.
    pub current: Option<&'a Login>,
    /// How long each value has to work: until the next one has taken its place.
    pub lifetime: Option<Span>,
    /// The credential is the administrative login itself.
    pub is_own_login: bool,
}

impl<'a> Requirements<'a> {
    #[must_use]
    pub fn rotation(strategy: &'a Strategy) -> Self {
        Self { strategy: Some(strategy), ..Self::default() }
    }
}

/// A problem that a preflight check found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    pub weight: Weight,
    pub what: String,
    /// The command that fixes it at the target.
    pub mend: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Weight {
    /// Informational only.
    Notice,
    /// Blocks changes at the target until it is fixed.
    Missing,
    /// It was declared wrong, and is refused.
    Refused,
    /// The login in use does not work.
    LockedOut,
}

impl Obstacle {
    pub fn notice(what: impl Into<String>) -> Self {
        Self { weight: Weight::Notice, what: what.into(), mend: None }
    }

    pub fn missing(what: impl Into<String>, mend: impl Into<String>) -> Self {
        Self { weight: Weight::Missing, what: what.into(), mend: Some(mend.into()) }
    }

    /// Blocks changes, and no command is known that fixes it.
    pub fn blocking(what: impl Into<String>) -> Self {
        Self { weight: Weight::Missing, what: what.into(), mend: None }
    }

    pub fn refused(what: impl Into<String>) -> Self {
        Self { weight: Weight::Refused, what: what.into(), mend: None }
    }

    pub fn locked_out(what: impl Into<String>) -> Self {
        Self { weight: Weight::LockedOut, what: what.into(), mend: None }
    }

    #[must_use]
    pub fn mended_by(self, statement: impl Into<String>) -> Self {
        Self { mend: Some(statement.into()), ..self }
    }
}

/// Fails if any obstacle is more than a notice. The error lists them with their fixes.
pub fn pass(obstacles: &[Obstacle]) -> Result<(), Fault> {
    let blocking: Vec<&Obstacle> = obstacles.iter().filter(|one| one.weight > Weight::Notice).collect();
    if blocking.is_empty() {
        return Ok(());
    }
    let what: Vec<&str> = blocking.iter().map(|one| one.what.as_str()).collect();
    let mut mends: Vec<&str> = blocking.iter().filter_map(|one| one.mend.as_deref()).collect();
    mends.dedup();
    let advice = if mends.is_empty() { String::new() } else { format!("; run: {}", mends.join("; ")) };
    Err(Fault::rejected(format!("{}{advice}", what.join("; "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_that_is_missing_is_named_in_one_message_with_what_mends_it() {
        assert_eq!(pass(&[Obstacle::notice("worth knowing")]), Ok(()));
        let both = [
            Obstacle::missing("`r` may not change `a`", "GRANT a TO r"),
            Obstacle::notice("worth knowing"),
            Obstacle::missing("`r` may not change `b`", "GRANT b TO r"),
        ];
        let fault = pass(&both).unwrap_err();
        assert_eq!(
            fault.message,
            "`r` may not change `a`; `r` may not change `b`; run: GRANT a TO r; GRANT b TO r"
        );
    }
}
