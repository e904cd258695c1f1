//! The services of a Revolve node. It authorizes calls and audits refusals; the `model` crate makes the decisions, and
//! `workers` acts on targets. The reconcilers, the HTTP API and the dashboard are built on this crate.

pub mod auth;
pub mod config;
pub mod consensus;
pub mod cooperative;
pub mod error;
pub mod evidence;
pub mod features;
pub mod files;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod join;
pub mod keys;
pub mod ledger_file;
pub mod logs;
pub mod notification;
pub mod pki;
pub mod service;
pub mod task;
#[doc(hidden)]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod testing;
pub mod time_zones;
pub mod trace;
pub mod transport;
pub mod version;

#[cfg(test)]
use provider_registry as _;
