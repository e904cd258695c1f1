//! The users of a credential, and how its versions share them.

use serde::{Deserialize, Serialize};

/// How old and new versions coexist at the target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Strategy {
    /// One user with one value. Installing the new version invalidates the old one.
    SingleUser { username: String },
    /// Two users that take turns. The old one keeps working until it is retired.
    AlternatingUsers { usernames: [String; 2] },
    /// One user with several values at once.
    Overlapping { username: String },
}

impl Strategy {
    /// The name of each variant.
    pub const NAMES: [&str; 3] = ["single-user", "alternating-users", "overlapping"];

    /// Returns the user for a new version, given the user of the current version.
    #[must_use]
    pub fn next_username(&self, current: Option<&str>) -> &str {
        match self {
            Self::SingleUser { username } | Self::Overlapping { username } => username,
            Self::AlternatingUsers { usernames: [first, second] } => {
                if current == Some(first) {
                    second
                } else {
                    first
                }
            }
        }
    }

    #[must_use]
    pub fn usernames(&self) -> Vec<&str> {
        match self {
            Self::SingleUser { username } | Self::Overlapping { username } => vec![username],
            Self::AlternatingUsers { usernames } => usernames.iter().map(String::as_str).collect(),
        }
    }

    /// Whether the old version keeps working after the new one is installed.
    #[must_use]
    pub const fn has_overlap(&self) -> bool {
        !matches!(self, Self::SingleUser { .. })
    }

    /// Whether `next` keeps this strategy's only user and adds a second one.
    #[must_use]
    pub fn gains_second_user(&self, next: &Self) -> bool {
        matches!((&self.usernames()[..], &next.usernames()[..]), ([only], both @ [_, _]) if both.contains(only))
    }

    #[must_use]
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::SingleUser { .. } => Self::NAMES[0],
            Self::AlternatingUsers { .. } => Self::NAMES[1],
            Self::Overlapping { .. } => Self::NAMES[2],
        }
    }
}
