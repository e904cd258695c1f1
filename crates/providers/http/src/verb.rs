//! The requests that an `http` target can declare, and the placeholders of each.

use provider_sdk::ValueOrigin;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestVerb {
    /// Sets a password that Revolve has generated.
    Install,
    /// Has the target create a value.
    Issue,
    List,
    Retire,
    Probe,
    /// Closes the sessions of a login.
    Sever,
    /// Fails if the account does not exist.
    Check,
    /// Creates a temporary user.
    Lend,
    /// Removes a temporary user.
    Remove,
}

impl RequestVerb {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Install => "install",
            Self::Issue => "issue",
            Self::List => "list",
            Self::Retire => "retire",
            Self::Probe => "probe",
            Self::Sever => "sever",
            Self::Check => "check",
            Self::Lend => "lend",
            Self::Remove => "remove",
        }
    }

    /// The verb's own placeholders. Parameters and the secrets under `access` are available to every verb.
    pub const fn variables(self, origin: ValueOrigin) -> &'static [&'static str] {
        match (self, origin) {
            (Self::Install, _) => &["account", "password", "needed_until"],
            (Self::Issue, _) => &["account", "key", "needed_until"],
            (Self::List, _) => &["account", "page"],
            (Self::Probe, _) => &["account", "principal", "password"],
            // Revolve also removes issued values that it never recorded, so it may not know the `password`.
            (Self::Retire | Self::Sever, ValueOrigin::Issued) => &["account", "principal"],
            (Self::Retire | Self::Sever, ValueOrigin::Generated) => {
                &["account", "principal", "password", "random"]
            }
            (Self::Check, _) => &["account"],
            (Self::Lend, _) => &["account", "password", "role", "valid_until"],
            (Self::Remove, _) => &["account", "role"],
        }
    }

    /// The placeholder that the request needs in order to address the right object.
    pub const fn required_placeholder(self, origin: ValueOrigin) -> Option<&'static str> {
        match (self, origin) {
            (Self::Install | Self::Probe | Self::Lend, _) => Some("password"),
            (Self::Retire | Self::Sever, ValueOrigin::Issued) => Some("principal"),
            (Self::Retire | Self::Sever, ValueOrigin::Generated) | (Self::Remove, _) => Some("account"),
            (Self::Issue | Self::List | Self::Check, _) => None,
        }
    }

    pub const fn is_read_only(self) -> bool {
        matches!(self, Self::List | Self::Probe | Self::Check)
    }

    /// Whether the verb removes something, so that 404 and 410 also count as success.
    pub const fn is_removal(self) -> bool {
        matches!(self, Self::Retire | Self::Sever | Self::Remove)
    }
}
