//! Anomaly detection: sessions and rights at targets, and lease rates of identities.

use crate::{
    finding::{Kind, derive::FindingSource},
    table::group::owned_tables,
};

mod account;
mod control;
mod findings;
mod lease_rate;
mod survey;

pub use account::{AccountReport, RecordAccounts, WatchedAccount};
pub use control::{ControlReport, ControlWatch};
pub use lease_rate::LeaseRate;
pub use survey::{TargetAccounts, TargetSession, TargetSurvey};

owned_tables! {
    (features.misuse):
    /// The accounts observed at targets, keyed by target and account name.
    pub accounts: WatchedAccount;
    /// The lease rate of each identity.
    pub(crate) lease_rates: LeaseRate;
    pub(crate) control_watches: ControlWatch;
}

pub(super) const FINDINGS: &[FindingSource] = &[
    (Kind::ControlUnseen, |search| Box::new(search.controls_unmonitored())),
    (Kind::ControlBreached, |search| Box::new(search.privileges_exceeded())),
];
