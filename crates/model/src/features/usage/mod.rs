//! The rights that a login was granted, and the usage that its target observed.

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
