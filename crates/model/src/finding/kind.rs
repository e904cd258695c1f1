//! The kinds of findings, with severity, title and impact.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{caps, time::Span};

/// Sorts the most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Critical,
    Warning,
    Notice,
}

impl Severity {
    /// Every severity, the most severe first.
    pub const ALL: [Self; 3] = [Self::Critical, Self::Warning, Self::Notice];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Notice => "notice",
        }
    }
}

/// The text is not the name of a [`Severity`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("use `critical`, `warning` or `notice`")]
pub struct UnknownSeverityError;

impl FromStr for Severity {
    type Err = UnknownSeverityError;

    fn from_str(text: &str) -> Result<Self, UnknownSeverityError> {
        Self::ALL.into_iter().find(|severity| severity.as_str() == text).ok_or(UnknownSeverityError)
    }
}

macro_rules! kinds {
    ($($name:ident = $word:literal, $severity:ident, $plural:literal, $title:literal, $impact:literal;)*) => {
        /// The positions are persisted: add new kinds at the end.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Kind { $($name,)* }

        impl Kind {
            pub const ALL: [Self; [$(Self::$name),*].len()] = [$(Self::$name),*];

            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $word,)* }
            }

            #[must_use]
            pub const fn severity(self) -> Severity {
                match self { $(Self::$name => Severity::$severity,)* }
            }

            /// A short heading that is true for every finding of this kind. Kinds with the same cause
            /// and remedy share one.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self { $(Self::$name => $title,)* }
            }

            /// Why it matters, in one sentence.
            #[must_use]
            pub const fn impact(self) -> &'static str {
                match self { $(Self::$name => $impact,)* }
            }

            /// Describes several findings of this kind, after their number.
            #[must_use]
            pub const fn plural(self) -> &'static str {
                match self { $(Self::$name => $plural,)* }
            }
        }
    };
}

kinds! {
    GrantWaiting = "grant-waiting", Warning, "grants wait for approval",
        "Request for emergency access",
        "The requester has no access until another person approves.";
    ReceiptOverdue = "receipt-overdue", Critical, "consumers are behind",
        "Consumer has not acknowledged a change",
        "The consumer may still use an old credential, or accept a revoked one.";
    RotationQuarantined = "rotation-quarantined", Critical, "rotations have stopped",
        "Rotation has stopped",
        "The rotation does not resume by itself.";
    RotationByHand = "rotation-by-hand", Warning, "rotations wait for a manual step",
        "Rotation needs a manual step",
        "The rotation cannot continue until a person changes the target.";
    LoginRefused = "login-refused", Critical, "logins no longer work",
        "Current login does not work",
        "Applications that use the current version are locked out.";
    AccessEnding = "access-ending", Warning, "tokens and certificates expire soon",
        "Token or certificate needs renewal",
        "Requests that use it fail once it has expired.";
    NodeAway = "node-away", Warning, "nodes are unreachable",
        "Node is unreachable",
        "The cluster stops working if it loses the majority of its nodes.";
    BackupOld = "backup-old", Warning, "backups are old",
        "No recent backup",
        "Losing the disks would lose every change since the last usable backup.";
    ReviewOverdue = "review-overdue", Warning, "reviews are overdue",
        "Review is due",
        "Nobody has confirmed that this access is still justified.";
    ConsumerSilent = "consumer-silent", Critical, "consumers are not responding",
        "Consumer has not acknowledged a change",
        "The consumer may still use an old credential, or accept a revoked one.";
    PrivilegeGrown = "privilege-grown", Warning, "privileges have grown",
        "Access may have grown",
        "A workload or person may be able to do more than was first approved.";
    CredentialReused = "credential-reused", Warning, "logins were used twice",
        "Secret may have been copied",
        "Someone else may have the secret.";
    LeaseOffSchedule = "lease-off-schedule", Warning, "leases were requested outside their window",
        "Use outside the declared hours",
        "Someone else may be acting as this identity.";
    LeaseBurst = "lease-burst", Critical, "identities were locked for a burst of leases",
        "Too many lease requests",
        "The identity is locked, and its jobs fail.";
    CredentialShared = "credential-shared", Warning, "credentials are shared",
        "Credential is shared",
        "The target cannot tell the applications apart, and a revocation cuts off all of them.";
    StandingAccess = "standing-access", Warning, "permanent logins could be leases",
        "Permanent login could be a lease",
        "A permanent login stays useful to an attacker for longer than a lease.";
    OwnerGone = "owner-gone", Warning, "identities have lost their owner",
        "Owner has left",
        "Nobody is responsible for the identity.";
    IdentityUnused = "identity-unused", Warning, "identities are not used",
        "Identity appears unused",
        "Nobody would notice its misuse.";
    BreakglassRoutine = "breakglass-routine", Warning, "break-glass has become routine",
        "Emergency access has become routine",
        "Emergency access is being used in place of a missing regular role.";
    RotationMissing = "rotation-missing", Warning, "logins are never rotated",
        "Credential is never rotated",
        "A leaked secret would work forever.";
    EndOutstanding = "end-outstanding", Critical, "logins are not proven to be disabled",
        "Old secret may still work",
        "Anyone who has the old secret may still be able to use it.";
    OldLoginUsed = "old-login-used", Warning, "old logins are still used",
        "Old value may still be in use",
        "Applications that use the old value are locked out when it is disabled.";
    StoreOutdated = "store-outdated", Critical, "stores do not hold the login in use",
        "Store is outdated or not writable",
        "Consumers that read the store are locked out, now or at the next rotation.";
    EnvironmentsMixed = "environments-mixed", Warning, "consumers read logins of several environments",
        "Consumer spans several environments",
        "A breach in one environment reaches another.";
    BreakglassUsed = "breakglass-used", Notice, "break-glass events were recorded",
        "Emergency access activity",
        "A person has or had emergency access.";
    TokenUnending = "token-unending", Warning, "tokens never end",
        "Token expires too late or never",
        "A leaked token would work forever.";
    PersonLeft = "person-left", Warning, "people have left",
        "Person has left",
        "They may still have access that Revolve could not end.";
    SecretExposed = "secret-exposed", Critical, "secrets are known to people who have left",
        "Person who left knows a secret",
        "A person who has left can still log in.";
    UseOffHours = "use-off-hours", Warning, "logins were used outside their hours",
        "Use outside the declared hours",
        "Someone else may be using the login.";
    UseUnusual = "use-unusual", Warning, "identities had far more leases than usual",
        "Unusually high activity",
        "Someone else may be acting as this identity.";
    LoginUnmanaged = "login-unmanaged", Warning, "logins were created manually",
        "Login is not managed",
        "Nothing rotates or revokes this login.";
    ExceptionUnbounded = "exception-unbounded", Warning, "exceptions expire too late",
        "Review or expiry is too far away",
        "Nobody has to check each year whether this access is still justified.";
    BreakglassQuiet = "breakglass-quiet", Notice, "grants are reported on fewer than two channels",
        "Too few notifications report emergency access",
        "Emergency access could go unnoticed.";
    AdminRecovered = "admin-recovered", Critical, "admin tokens were issued by the root key",
        "Root key was used for admin access",
        "If you did not expect this, the root key has leaked and must be rotated.";
    SingleAdmin = "single-admin", Notice, "only one admin token exists",
        "No spare admin token",
        "If the only admin token is lost, you need the root key to regain access.";
    BackupMissing = "backup-missing", Notice, "backups are missing",
        "No continuous backup",
        "Losing the disks would lose current values, and a rollback of the disks may go unnoticed.";
    CertificateOutdated = "certificate-outdated", Warning, "certificates are from a former authority",
        "Client certificate must be reissued",
        "The client will be refused once an admin finishes the rotation of the root key.";
    ReceiptPending = "receipt-pending", Notice, "consumers have events to acknowledge",
        "Consumer has not acknowledged a change",
        "Rotations may wait for the consumer.";
    ReceiptLate = "receipt-late", Warning, "optional consumers are behind",
        "Consumer has not acknowledged a change",
        "The consumer may still use an old credential, or accept a revoked one.";
    RotationFailing = "rotation-failing", Warning, "rotations are failing",
        "Rotation is failing",
        "The rotation cannot finish until the cause is fixed.";
    ScheduleOverdue = "schedule-overdue", Critical, "schedules are overdue",
        "Rotation is overdue",
        "The secret stays in use for longer than its schedule allows.";
    NotificationFailing = "notification-failing", Warning, "notifications are failing",
        "Notifications are failing",
        "People are not notified of findings.";
    GrantUnreviewed = "grant-unreviewed", Warning, "grants wait for a review",
        "Emergency access needs a review",
        "Nobody has checked what was done with the access.";
    GrantStuck = "grant-stuck", Critical, "temporary logins cannot be removed",
        "Temporary login cannot be removed",
        "The login may still work, although its lease or grant has ended.";
    RestoreUnconfirmed = "restore-unconfirmed", Critical, "restores wait for confirmation",
        "Restore needs confirmation",
        "Until it is confirmed, no rotation starts and nothing changes at a target.";
    SecretLost = "secret-lost", Warning, "secrets were not in the backup",
        "Secret may be lost after a restore",
        "The cluster can neither deliver the secret nor prove that it no longer works.";
    ConsumerGone = "consumer-gone", Warning, "receivers are gone",
        "Webhook delivery has stopped",
        "The consumer is not notified of revocations.";
    LegacyKeyDue = "legacy-key-due", Warning, "legacy keys are near their exit date",
        "Legacy key must be replaced",
        "The exception that allows this key to stay unrotated is about to expire.";
    LegacyKeyOverdue = "legacy-key-overdue", Critical, "legacy keys are past their exit date",
        "Legacy key must be replaced",
        "A key that is never rotated stays valid for longer than was agreed.";
    LegacyKeyUsed = "legacy-key-used", Warning, "legacy keys were used from new addresses",
        "Legacy key used from a new address",
        "Someone else may have the key.";
    ControlMissing = "control-missing", Warning, "legacy keys have no compensating control",
        "Legacy key has no safeguard",
        "Nothing limits the harm if the key leaks.";
    ControlUnseen = "control-unseen", Warning, "legacy keys are not monitored",
        "Legacy key is not monitored",
        "Misuse of the key would go unnoticed.";
    ControlBreached = "control-breached", Critical, "legacy keys violate their controls",
        "Legacy key violates its controls",
        "Someone else may have the key, or it can do more than was agreed.";
    JobExpired = "job-expired", Warning, "jobs have expired",
        "Job has expired",
        "The job has died, or may lose its login at the next rotation.";
    JobInterrupted = "job-interrupted", Warning, "jobs have lost their login",
        "Job has lost its login",
        "The job's work may be incomplete.";
    EnvelopeOpened = "envelope-opened", Critical, "envelopes were opened",
        "Emergency envelope was opened",
        "Someone had emergency access that bypassed Revolve.";
    EnvelopeDue = "envelope-due", Warning, "envelopes need attention",
        "Emergency envelope needs attention",
        "Emergency access may fail on the day that it is needed.";
    ScheduleDelayed = "schedule-delayed", Warning, "rotations will be late",
        "Rotation will be late",
        "The secret will stay in use for longer than its schedule allows.";
    WorkerMissing = "worker-missing", Critical, "networks lack a worker",
        "Network needs a worker",
        "Rotations, revocations and grants cannot run at the targets in that network.";
    OutsideTask = "outside-task", Warning, "identities requested access outside their tasks",
        "Request outside a declared task",
        "The workload is trying to do more than its task allows.";
    RightsUnused = "rights-unused", Warning, "rights are not used",
        "Unused permissions",
        "An attacker could do more than the workload needs to.";
    UseNew = "use-new", Warning, "identities did something new",
        "New kind of activity",
        "Someone else may be acting as this identity.";
    UseBurst = "use-burst", Warning, "identities did far more than usual",
        "Unusually high activity",
        "Someone may be copying data.";
    UseRefused = "use-refused", Warning, "identities were refused by targets",
        "Target refused an identity's requests",
        "The workload is failing, or someone is probing what the login can access.";
    ApprovalWaiting = "approval-waiting", Warning, "calls wait for approval",
        "Call needs approval",
        "An agent cannot continue until a person decides.";
    RolloutHalted = "rollout-halted", Critical, "rollouts have halted",
        "Rollout has halted",
        "An instance is down or cannot use the new login.";
    ReviewDue = "review-due", Warning, "reviews and exceptions are due soon",
        "Review is due",
        "Without a review, access that depends on it is refused after the due date.";
    FindingsDropped = "findings-dropped", Warning, "kinds of findings have overflowed",
        "Findings were dropped",
        "Nobody has reviewed the dropped findings.";
    AuditStreamFailing = "audit-stream-failing", Warning, "audit streams are failing",
        "Audit stream is failing",
        "The SIEM does not see what happens, and the waiting records take up disk space.";
    AuditStreamGap = "audit-stream-gap", Critical, "audit streams have skipped records",
        "Audit stream has skipped records",
        "The SIEM lacks part of the audit log.";
    ReplacementMissing = "replacement-missing", Critical, "revoked logins have no replacement",
        "Revoked secret has no replacement",
        "Applications have no login that works.";
    BreakglassUnapproved = "breakglass-unapproved", Critical, "grants were taken without an approver",
        "Emergency access without approval",
        "A person took emergency access alone, and nobody has reviewed it yet.";
    HistoryUnarchived = "history-unarchived", Warning, "logs cannot be archived",
        "History cannot be archived",
        "Nothing is lost, but the disks of the nodes fill up.";
    KeyExpiring = "key-expiring", Warning, "keys expire before they are replaced",
        "Key is expiring or has expired",
        "Applications are locked out when the key expires.";
    SecretLeaked = "secret-leaked", Critical, "leaked secrets may still work",
        "Secret has leaked",
        "Anyone who has found the secret can use it.";
    KeyRotationWaiting = "key-rotation-waiting", Warning, "key rotations are waiting",
        "Key rotation is waiting",
        "The old key stays trusted, and no further rotation can start.";
    RevokedKeyTrusted = "revoked-key-trusted", Critical, "revoked keys may still be trusted",
        "Revoked key may still be trusted",
        "Anyone who has the key can forge what these verifiers accept.";
    DestinationUnapproved = "destination-unapproved", Warning, "secrets go where no admin has approved",
        "Destination needs an admin's approval",
        "A user who is not an admin may be able to read the secrets.";
    RightsChanged = "rights-changed", Critical, "new values have other rights than the old ones",
        "New value has different permissions",
        "The application may be refused, or may be able to do more than before.";
    BackupFailing = "backup-failing", Critical, "continuous backups are failing",
        "Continuous backup is failing",
        "Losing the disks may lose recent changes, and a rollback of the disks may go unnoticed.";
    HistoryLost = "history-lost", Critical, "parts of the history are lost",
        "History may be incomplete",
        "Reports and restores lack what happened in that period.";
    DeliveryFailing = "delivery-failing", Warning, "new values cannot be delivered",
        "New values may not reach an application",
        "Rotations wait, and the replacement of a revoked value would not reach the application.";
    AccessRefused = "access-refused", Critical, "servers refuse Revolve",
        "Target or store refuses Revolve",
        "Rotations and revocations may fail there, and an old secret could work again unnoticed.";
    ServerUnreachable = "server-unreachable", Warning, "servers are unreachable",
        "Target or store is unreachable",
        "Rotations and revocations wait, and nothing is checked there.";
    TeamsUnreviewed = "teams-unreviewed", Warning, "resources give teams access that looks unintended",
        "Team access needs an admin's review",
        "One team may be able to read or change what belongs to another.";
    GrantLeftover = "grant-leftover", Critical, "temporary logins have left something behind",
        "Temporary login has left something behind",
        "Access may outlive the grant, or an application may depend on what remains.";
}

impl Kind {
    /// The kinds that concern logins, machine identities and break-glass access.
    pub const IDENTITY_KINDS: [Self; 17] = [
        Self::EndOutstanding,
        Self::OldLoginUsed,
        Self::PrivilegeGrown,
        Self::CredentialReused,
        Self::LeaseOffSchedule,
        Self::LeaseBurst,
        Self::OutsideTask,
        Self::CredentialShared,
        Self::EnvironmentsMixed,
        Self::SecretExposed,
        Self::UseOffHours,
        Self::UseUnusual,
        Self::StandingAccess,
        Self::OwnerGone,
        Self::IdentityUnused,
        Self::BreakglassRoutine,
        Self::RotationMissing,
    ];

    /// How long a finding must be open before it is sent, so that a restart or a retry does not page anyone.
    #[must_use]
    pub const fn notify_delay(self) -> Span {
        if matches!(
            self,
            Self::NodeAway
                | Self::WorkerMissing
                | Self::AuditStreamFailing
                | Self::BackupFailing
                | Self::EndOutstanding
                | Self::GrantStuck
                | Self::ReceiptOverdue
                | Self::ReceiptLate
                | Self::RolloutHalted
                | Self::ReplacementMissing
                | Self::RevokedKeyTrusted
        ) {
            caps::SELF_HEALING_DELAY
        } else if matches!(
            self,
            Self::RotationFailing
                | Self::HistoryUnarchived
                | Self::ScheduleOverdue
                | Self::GrantUnreviewed
                | Self::CertificateOutdated
                | Self::ControlUnseen
        ) {
            caps::TRANSIENT_FINDING_DELAY
        } else {
            Span(0)
        }
    }

    /// Whether each occurrence of a recorded finding has something new to say, so that it is sent again.
    pub(super) const fn is_sent_for_each_occurrence(self) -> bool {
        matches!(
            self,
            Self::PrivilegeGrown
                | Self::AuditStreamGap
                | Self::HistoryLost
                | Self::LeaseBurst
                | Self::ControlBreached
                | Self::LegacyKeyUsed
                | Self::UseNew
        )
    }

    /// Whether the kind reports a state that an earlier release accepted without a finding.
    pub(super) const fn is_raised_by_upgrades(self) -> bool {
        matches!(
            self,
            Self::TokenUnending
                | Self::ExceptionUnbounded
                | Self::ControlMissing
                | Self::EnvironmentsMixed
                | Self::RotationMissing
        )
    }

    /// Whether a notification with an empty `events` list sends this kind.
    pub(super) const fn is_sent_by_default(self) -> bool {
        !matches!(
            self,
            Self::SingleAdmin
                | Self::BackupMissing
                | Self::ReceiptPending
                | Self::ReceiptLate
                | Self::NotificationFailing
        )
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a kind of finding; use {all}", all = Kind::ALL.map(Kind::as_str).join(", "))]
pub struct UnknownFindingKindError(String);

impl FromStr for Kind {
    type Err = UnknownFindingKindError;

    fn from_str(text: &str) -> Result<Self, UnknownFindingKindError> {
        let found = Self::ALL.into_iter().find(|kind| kind.as_str() == text);
        found.ok_or_else(|| UnknownFindingKindError(text.chars().take(caps::NAME_BYTES).collect()))
    }
}
