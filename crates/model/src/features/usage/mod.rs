//! The rights that a login was granted, and the usage that its target observed.

use crate::{
    finding::{Kind, derive::FindingSource},
    table::group::owned_tables,
};

mod findings;
mod gate;
mod record;
mod suggest;
mod sum;

pub use crate::process::attempt::UsageMeasurement;
pub(crate) use record::format_short_list;
pub use record::*;
pub use suggest::{SuggestedTemplate, UnusedThreshold};
pub use sum::{AccessSource, RightUsage, UsageSum, UsageVerdict};

pub use types::usage::{
    AccessAction, AccessRight, ForwardedRequest, GateEvidence, ObservedUsage, UsageCoverage, sum_by_right,
};

owned_tables! {
    (features.usage):
    pub(crate) login_usages: LoginUsage;
    pub(crate) usage_sums: UsageSum;
    pub(crate) usage_counters: UsageCounters;
}

pub(super) const FINDINGS: &[FindingSource] =
    &[(Kind::RightsUnused, |search| Box::new(search.rights_unused()))];
