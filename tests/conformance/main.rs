//! Tests every kind of target and store against a real server, with a shared conformance suite and kind-specific tests.
//!
//! A test belongs to the suite that its top-level module is named after, unless it is in a nested module `suite_NAME`.
//! `cargo xtask test --list` describes the suites.

mod aws;
mod checks;
mod exam;
mod generic_targets;
mod kafka;
mod ldap;
mod mariadb;
mod mongodb;
mod mysql;
mod postgres;
mod python_client;
mod rabbitmq;
mod recipes;
mod redis;
mod stores;
mod topologies;

use provider_registry as _;
