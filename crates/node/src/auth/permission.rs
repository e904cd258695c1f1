//! The table of actions and the roles that may perform them. Everything else is refused.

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

            pub(crate) const fn roles(self) -> &'static [Role] {
                match self { $(Self::$name => &[$(Role::$role),*],)* }
            }
        }
    };
}

actions! {
    Apply = "resource.apply": Admin Operator;
    Remove = "resource.remove": Admin Operator;
    /// Inspects a target, using its administrative login.
    Check = "target.check": Admin Operator;
    TestNotification = "notification.test": Admin Operator;
    Read = "state.read": Admin Operator Approver Auditor;
    ControlSchedule = "schedule.steer": Admin Operator;
    ControlRotation = "rotation.steer": Admin Operator;
    Revoke = "revocation.create": Admin Operator;
    WaiveReceipt = "feed.waive": Admin Operator;
    ReplayConsumer = "consumer.replay": Admin Operator;
    RequestGrant = "breakglass.request": Admin Operator Approver;
    /// The model refuses to let anyone decide on their own grant.
    DecideGrant = "breakglass.decide": Admin Approver;
    EndGrant = "breakglass.end": Admin Operator Approver;
    /// Also allows listing approval requests with their arguments.
    DecideApproval = "approval.decide": Admin Approver;
    /// A workload gets leases only for its own identity.
    Lease = "lease.issue": Admin Workload;
    EndLease = "lease.end": Admin Operator Workload;
    /// A workload can declare tasks only for identities that name it in `tasksFrom`.
    DeclareTask = "task.declare": Admin Operator Workload;
    /// A workload reads only the receipts of its own identity.
    ReadTaskReceipt = "task.receipt": Admin Operator Approver Auditor Workload;
    RunJob = "job.start": Consumer;
    /// A consumer ends and lists only its own jobs.
    EndJob = "job.end": Admin Operator Consumer;
    ListJobs = "job.list": Admin Operator Approver Auditor Consumer;
    /// Covers identity locks, reviews and risks, departing owners, and findings.
    ManageIdentity = "identity.manage": Admin Operator;
    /// No role has it: the caller presents an ID token.
    SignIn = "sign-in":;
    CollectDebug = "debug.collect": Admin;
    ChangeCluster = "cluster.change": Admin;
    ManageKeys = "key.manage": Admin;
    /// No role has it: a new node proves that it knows a join token or the root key.
    AdmitNode = "node.admit":;
    /// No role has it: the caller proves that it knows the root key.
    RecoverAdmin = "token.recover":;
    SaveBackup = "cluster.snapshot": Admin Backup;
    ConfirmRestore = "cluster.restore.confirm": Admin;
    ReadLedger = "ledger.read": Admin Auditor Backup;
    ManageTokens = "token.manage": Admin;
    ListTokens = "token.list": Admin Auditor;
    ManageCertificates = "certificate.manage": Admin;
    ListCertificates = "certificate.list": Admin Auditor;
    ReadAudit = "audit.read": Admin Auditor;
    RenewCertificate = "certificate.renew": Admin Operator Approver Auditor Consumer Workload Backup Worker;
    /// Lets a remote worker enroll and serve the calls for the network that its token names.
    ServeNetwork = "worker.serve": Worker;
    /// Only for a consumer that is declared as a gate.
    RunGate = "gate.run": Consumer;
    RenewToken = "token.renew": Consumer Workload;
    /// A consumer reads only the credentials that its subscription covers.
    ReadSecret = "secret.read": Admin Consumer;
    WatchOwnFeed = "feed.watch": Consumer;
    WatchAnyFeed = "feed.observe": Admin Operator Auditor;
    Acknowledge = "feed.acknowledge": Consumer;
    /// A consumer manages only its own Shared Signals Framework stream.
    ManageStream = "stream.manage": Consumer;
    /// A consumer reads only the credentials that its subscription covers.
    ReadStatusList = "status-list.read": Admin Operator Approver Auditor Consumer;
}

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
    /// consumer, workload, backup, worker.
    const TABLE: &[(Action, &str)] = &[
        (Action::Apply, "yy......"),
        (Action::Remove, "yy......"),
        (Action::Check, "yy......"),
        (Action::TestNotification, "yy......"),
        (Action::Read, "yyyy...."),
        (Action::ControlSchedule, "yy......"),
        (Action::ControlRotation, "yy......"),
        (Action::Revoke, "yy......"),
        (Action::WaiveReceipt, "yy......"),
        (Action::ReplayConsumer, "yy......"),
        (Action::RequestGrant, "yyy....."),
        (Action::DecideGrant, "y.y....."),
        (Action::EndGrant, "yyy....."),
        (Action::DecideApproval, "y.y....."),
        (Action::Lease, "y....y.."),
        (Action::EndLease, "yy...y.."),
        (Action::DeclareTask, "yy...y.."),
        (Action::ReadTaskReceipt, "yyyy.y.."),
        (Action::RunJob, "....y..."),
        (Action::EndJob, "yy..y..."),
        (Action::ListJobs, "yyyyy..."),
        (Action::ManageIdentity, "yy......"),
        (Action::SignIn, "........"),
        (Action::CollectDebug, "y......."),
        (Action::ChangeCluster, "y......."),
        (Action::ManageKeys, "y......."),
        (Action::AdmitNode, "........"),
        (Action::RecoverAdmin, "........"),
        (Action::SaveBackup, "y.....y."),
        (Action::ConfirmRestore, "y......."),
        (Action::ReadLedger, "y..y..y."),
        (Action::ManageTokens, "y......."),
        (Action::ListTokens, "y..y...."),
        (Action::ManageCertificates, "y......."),
        (Action::ListCertificates, "y..y...."),
        (Action::ReadAudit, "y..y...."),
        (Action::RenewCertificate, "yyyyyyyy"),
        (Action::ServeNetwork, ".......y"),
        (Action::RunGate, "....y..."),
        (Action::RenewToken, "....yy.."),
        (Action::ReadSecret, "y...y..."),
        (Action::WatchOwnFeed, "....y..."),
        (Action::WatchAnyFeed, "yy.y...."),
        (Action::Acknowledge, "....y..."),
        (Action::ManageStream, "....y..."),
        (Action::ReadStatusList, "yyyyy..."),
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
