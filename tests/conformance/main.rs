//! Every kind of target and store against its real server: one conformance suite for all, and what is particular to each.
//!
//! A test belongs to the suite that its top-level module is named after, unless it is in a nested module `suite_NAME`.
//! `cargo xtask test --list` describes the suites.
#![expect(clippy::print_stdout, reason = "each finding is shown when a check fails")]
#![expect(clippy::unwrap_used, reason = "in the functions that tests share, as in the tests themselves")]

mod aws;
mod checks;
mod exam;
mod generic_targets;
mod ldap;
mod mariadb;
mod mysql;
mod postgres;
mod rabbitmq;
mod redis;
mod stores;
mod topologies;

use providers as _;
