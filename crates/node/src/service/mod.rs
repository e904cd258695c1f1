//! API handlers for operators, consumers and new nodes. Each maps a request to a response.

mod access_expiry;
pub mod admin;
pub mod approval;
pub mod call;
pub mod context;
mod credential_usage;
mod envelope_watch;
pub mod exchange;
pub mod feed;
pub(crate) mod feed_batches;
pub mod gate;
pub mod history;
pub mod join;
pub mod key_ring;
mod lease_reevaluation;
pub mod limits;
mod lookup_budget;
pub mod metrics;
pub(crate) mod policy_evaluator;
pub mod records;
pub(crate) mod repeated_reads;
mod revived_logins;
pub mod stream;
mod target_survey;
pub mod worker;
