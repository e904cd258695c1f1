//! API handlers for operators, consumers and new nodes. Each maps a request to a response.

pub(crate) mod admin;
pub(crate) mod approval;
pub(crate) mod call;
pub(crate) mod context;
mod envelope_watch;
pub(crate) mod feed;
pub(crate) mod feed_batches;
pub(crate) mod gate;
pub(crate) mod join;
mod lease_reevaluation;
pub(crate) mod limits;
pub(crate) mod metrics;
pub(crate) mod pace;
pub(crate) mod policy_evaluator;
pub(crate) mod records;
mod standing_usage;
pub(crate) mod stream;
mod watch;
pub(crate) mod worker;
