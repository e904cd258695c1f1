//! The features around the core, and the lists of their tables, findings and commands.
//!
//! A feature may read every table, and changes the core through its named methods. Only its own folder can write its
//! tables. The core is everything outside of this folder, and reaches features only through `hooks.rs`.

pub mod breakglass;
pub mod consumer_health;
pub mod credential_health;
pub mod gates;

pub mod leaks;
pub mod leases;
pub mod misuse;
pub mod people;

pub mod usage;

use crate::{finding::derive::FindingSource, table::group::table_group};

table_group! {
    /// Break-glass has no table of its own, because its grants are the core's temporary logins.
    struct FeatureTables {
        leases: leases::Tables,
        gates: gates::Tables,
        usage: usage::Tables,
        people: people::Tables,
        leaks: leaks::Tables,
        misuse: misuse::Tables,
    }
}

pub(crate) const FINDINGS: &[&[FindingSource]] = &[
    breakglass::FINDINGS,
    gates::FINDINGS,
    usage::FINDINGS,
    people::FINDINGS,
    leaks::FINDINGS,
    misuse::FINDINGS,
];

/// Adds the features' commands to the core's, each with its persisted number and its audit action. A number that is
/// used twice does not compile.
macro_rules! commands_with_features {
    ($($core:tt)*) => {
        crate::resource::commands_with_resources! {
            $($core)*

            50 "breakglass.request" RequestGrant in features::breakglass;
            51 "breakglass.approve" ApproveGrant in features::breakglass;
            52 "breakglass.deny" DenyGrant in features::breakglass;
            53 "breakglass.end" EndGrant in features::breakglass;
            54 "breakglass.reveal" RevealGrant in features::breakglass;
            55 "breakglass.review" ReviewGrant in features::breakglass;
            231 "breakglass.seal" SealEnvelope in features::breakglass::envelope;
            232 "breakglass.print" PrintEnvelope in features::breakglass::envelope;
            233 "breakglass.drill" DrillEnvelope in features::breakglass::envelope;
            234 "breakglass.opened" RecordEnvelopeOpening in features::breakglass::envelope;
            236 "breakglass.key-expiry" RecordExpiringKey in features::breakglass::envelope;

            182 "lease.issue" IssueLease in features::leases::lease;
            183 "lease.renew" RenewLease in features::leases::lease;
            184 "lease.end" EndLeases in features::leases::lease;
            185 "lease.show" RevealLease in features::leases::lease;
            200 "task.start" StartTask in features::leases::task;
            201 "task.step" EnterStep in features::leases::task;
            420 "task.declare" DeclareTask in features::leases::task;

            500 "gate.admit" AdmitCaller in features::gates::gate_caller;
            501 "gate.passwords" ReportPasswords in features::gates::gate_password;
            502 "gate.use" ReportLimitUse in features::gates::limits;
            510 "gate.record" CommitSegment in features::gates::calls;
            520 "approval.request" RequestApproval in features::gates::approval;
            521 "approval.approve" ApproveCall in features::gates::approval;
            522 "approval.deny" DenyCall in features::gates::approval;
            523 "approval.use" UseApproval in features::gates::approval;

            410 "identity.usage" RecordUsage in features::usage;

            214 "owner.leave" RecordDeparture in features::people::departure;
            218 "owner.sync" ChangeDirectoryUser in features::people::directory;

            660 "key.fingerprint" AddFingerprintKey in features::leaks::fingerprint;
            661 "key.fingerprint.backfill" AttachFingerprints in features::leaks::fingerprint;
            670 "leak.check" RecordLeakCheck in features::leaks::incident;
            671 "leak.report" ReportLeak in features::leaks::incident;
            726 "leak.at-issuer" RecordIssuerRevocation in features::leaks::incident;

            230 "target.watch" RecordAccounts in features::misuse;
        }
    };
}

pub(crate) use commands_with_features;
