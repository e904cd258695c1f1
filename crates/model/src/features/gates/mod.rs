//! Gates: their callers, fixed passwords, limits, approvals and recorded calls.

use crate::{
    finding::{Kind, derive::FindingSource},
    table::group::owned_tables,
};

pub mod approval;
pub mod calls;
pub mod gate_caller;
pub mod gate_password;
pub mod limits;

owned_tables! {
    (features.gates):
    pub(crate) gate_callers: gate_caller::GateCaller;
    pub(crate) gate_passwords: gate_password::GatePasswords;
    pub(crate) limit_counters: limits::LimitCounters;
    /// Keyed by gate and chain key.
    pub chains: calls::CommittedChain;
    pub task_calls: calls::TaskCalls;
    pub(crate) call_retentions: calls::CallRetention;
    pub approvals: approval::Approval;
}

pub(super) const FINDINGS: &[FindingSource] = &[
    (Kind::ApprovalWaiting, |search| Box::new(search.approvals_waiting())),
    (Kind::EndOutstanding, |search| Box::new(search.revoked_gate_passwords(Kind::EndOutstanding))),
    (Kind::ReplacementMissing, |search| Box::new(search.revoked_gate_passwords(Kind::ReplacementMissing))),
];
