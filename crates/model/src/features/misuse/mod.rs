//! Anomaly detection: sessions and rights at targets, and lease rates of identities.

mod account;
mod control;
mod findings;
mod lease_rate;
mod survey;

pub use account::{AccountReport, RecordAccounts, WatchedAccount};
pub use control::{ControlReport, ControlWatch};
pub use lease_rate::LeaseRate;
pub use survey::{TargetAccounts, TargetSession, TargetSurvey};
