//! The actions and the roles that may perform them, generated from `Permission` in `admin.proto`.

use model::{access::token::Role, refusal::Code};

use crate::error::CallError;

macro_rules! actions {
    ($($(#[$doc:meta])* $name:ident = $text:literal: $($role:ident)*;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Action { $($(#[$doc])* $name,)* }

        impl Action {
            #[cfg(test)]
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The action's name in the audit log.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            #[must_use]
            pub const fn roles(self) -> &'static [Role] {
                match self { $(Self::$name => &[$(Role::$role),*],)* }
            }
        }
    };
}

api::for_each_permission!(actions);

pub fn check_role(role: Role, action: Action) -> Result<(), CallError> {
    if action.roles().contains(&role) {
        return Ok(());
    }
    let roles = action.roles().iter().map(|role| role.as_str()).collect::<Vec<_>>().join(", ");
    let message = format!("role `{}` may not perform {}; allowed: {roles}", role.as_str(), action.as_str());
    Err(CallError::refused(Code::PermissionDenied, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One row per action, one column per role in the order of [`Role::ALL`]: admin, operator, approver, auditor,
    /// consumer, workload, backup, worker, scanner.
    const TABLE: &[(Action, &str)] = &[
        (Action::Apply, "yy......."),
        (Action::Remove, "yy......."),
        (Action::Check, "yy......."),
        (Action::TestNotification, "yy......."),
        (Action::Read, "yyyy....."),
        (Action::ControlSchedule, "yy......."),
        (Action::ControlRotation, "yy......."),
        (Action::Revoke, "yy......."),
        (Action::WaiveReceipt, "yy......."),
        (Action::ReplayConsumer, "yy......."),
        (Action::RequestGrant, "yyy......"),
        (Action::DecideGrant, "y.y......"),
        (Action::EndGrant, "yyy......"),
        (Action::DecideApproval, "y.y......"),
        (Action::Lease, "y....y..."),
        (Action::EndLease, "yy...y..."),
        (Action::DeclareTask, "yy...y..."),
        (Action::ReadTaskReceipt, "yyyy.y..."),
        (Action::RunJob, "....y...."),
        (Action::EndJob, "yy..y...."),
        (Action::ListJobs, "yyyyy...."),
        (Action::ManageIdentity, "yy......."),
        (Action::SignIn, "........."),
        (Action::CollectDebug, "y........"),
        (Action::ChangeCluster, "y........"),
        (Action::ManageKeys, "y........"),
        (Action::AdmitNode, "........."),
        (Action::RecoverAdmin, "........."),
        (Action::SaveBackup, "y.....y.."),
        (Action::ConfirmRestore, "y........"),
        (Action::ReadLedger, "y..y..y.."),
        (Action::ManageTokens, "y........"),
        (Action::ListTokens, "y..y....."),
        (Action::ManageCertificates, "y........"),
        (Action::ListCertificates, "y..y....."),
        (Action::ReadAudit, "y..y....."),
        (Action::RenewCertificate, "yyyyyyyyy"),
        (Action::ServeNetwork, ".......y."),
        (Action::RunGate, "....y...."),
        (Action::RenewToken, "....yy..."),
        (Action::ReadSecret, "y...y...."),
        (Action::WatchOwnFeed, "....y...."),
        (Action::WatchAnyFeed, "yy.y....."),
        (Action::Acknowledge, "....y...."),
        (Action::ManageStream, "....y...."),
        (Action::ReadStatusList, "yyyyy...."),
        (Action::RefreshToken, "yyyyyyyyy"),
        (Action::ScanStore, "y........"),
        (Action::CheckLeaks, "yy......y"),
        (Action::ReportReencryption, "y...y...."),
    ];

    #[test]
    fn each_role_may_perform_exactly_the_expected_actions() {
        assert_eq!(TABLE.iter().map(|(action, _)| *action).collect::<Vec<_>>(), Action::ALL);
        for (action, row) in TABLE {
            for (role, cell) in Role::ALL.into_iter().zip(row.chars()) {
                let allowed = check_role(role, *action);
                assert_eq!(allowed.is_ok(), cell == 'y', "{} {}", role.as_str(), action.as_str());
                if let Err(error) = allowed {
                    assert_eq!(error.reason(), "permission_denied");
                }
            }
        }
    }
}
