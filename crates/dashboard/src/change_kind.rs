//! The changes that the dashboard can make, each with its path, label, permission and text field.

use node::auth::permission::Action;

macro_rules! changes {
    ($($change:ident = $path:literal, $label:literal, $action:ident, $text_label:expr;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Change { $($change,)* }

        impl Change {
            #[cfg(test)]
            const ALL: &'static [Self] = &[$(Self::$change,)*];

            pub(super) fn named(path: &str) -> Option<Self> {
                match path { $($path => Some(Self::$change),)* _ => None }
            }

            pub(super) const fn path(self) -> &'static str {
                match self { $(Self::$change => $path,)* }
            }

            pub(super) const fn label(self) -> &'static str {
                match self { $(Self::$change => $label,)* }
            }

            pub(super) const fn action(self) -> Action {
                match self { $(Self::$change => Action::$action,)* }
            }

            /// The label of the change's required text field, if it has one.
            pub(super) const fn asks(self) -> Option<&'static str> {
                match self { $(Self::$change => $text_label,)* }
            }
        }
    };
}

const REASON: Option<&str> = Some("Reason");

changes! {
    Trigger = "trigger", "Rotate now", ControlSchedule, None;
    Pause = "pause", "Pause", ControlSchedule, REASON;
    Resume = "resume", "Resume", ControlSchedule, None;
    Check = "check", "Run checks", Check, None;
    Abort = "abort", "Roll back", ControlRotation, REASON;
    Retry = "retry", "Retry", ControlRotation, None;
    Confirm = "confirm", "Confirm", ControlRotation, Some("What you verified (never the secret)");
    Revoke = "revoke", "Revoke", Revoke, REASON;
    Lift = "lift", "Lift the hold", Revoke, REASON;
    Waive = "waive", "Waive acknowledgement", WaiveReceipt, REASON;
    Wake = "wake", "Resend events", ReplayConsumer, None;
    Ask = "ask", "Request access", RequestGrant, REASON;
    Approve = "approve", "Approve", DecideGrant, None;
    Deny = "deny", "Deny", DecideGrant, REASON;
    Withdraw = "withdraw", "Withdraw", EndGrant, REASON;
    End = "end", "End now", EndGrant, REASON;
    Review = "review", "Submit review", DecideGrant, Some("What you found");
    EndLease = "end-lease", "Revoke lease", EndLease, REASON;
    Close = "close", "Close", ManageIdentity, REASON;
    Lock = "lock", "Lock and revoke all logins", ManageIdentity, REASON;
    Unlock = "unlock", "Unlock", ManageIdentity, REASON;
}

impl Change {
    /// Whether the change revokes logins permanently, and so requires a typed confirmation as well as a reason.
    pub(super) const fn needs_confirmation(self) -> bool {
        matches!(self, Self::Revoke | Self::Lock)
    }

    /// Whether the change can be applied in bulk. The excluded changes need input or a review for each object.
    pub(super) const fn supports_bulk(self) -> bool {
        !matches!(self, Self::Check | Self::Confirm | Self::Waive | Self::Ask | Self::Approve | Self::Review)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_is_found_by_its_path() {
        for change in Change::ALL {
            assert_eq!(Change::named(change.path()), Some(*change));
        }
        assert_eq!(Change::named("reveal"), None);
    }
}
