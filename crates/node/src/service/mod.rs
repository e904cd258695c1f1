//! API handlers for operators, consumers and new nodes. Each maps a request to a response.

pub(crate) mod access_expiry;
pub mod admin;
pub mod call;
pub mod context;
pub mod exchange;
pub mod expiry_warning;
pub mod feed;
pub(crate) mod feed_batches;
pub(crate) mod health;
pub mod history;
pub mod join;
pub mod key_ring;
pub mod limits;
pub(crate) mod lost_users;
pub mod metrics;
pub(crate) mod policy_evaluator;
pub(crate) mod repeated_reads;
pub(crate) mod revived_logins;
pub(crate) mod revived_users;
pub(crate) mod rewound_target;
pub(crate) mod standstill;
pub mod stream;
pub mod worker;
