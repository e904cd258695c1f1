//! The end-to-end tests of the named suites, with real processes and real servers.
//!
//! A test belongs to the suite that its top-level module is named after, unless it is in a nested module `suite_NAME`.
//! `cargo xtask test --list` describes the suites.

mod adoption;
mod aws;
mod break_in;
mod certificates;
mod cluster;
mod dashboard;
mod drivers;
mod durability;
mod faults;
mod frameworks;
mod gate;
mod http_api;
mod incidents;
mod integrations;
mod keys;
mod leaks;
mod mariadb;
mod mishaps;
mod no_outage;
mod operations;
mod operator;
mod own_logins;
mod postgres;
mod recipe_servers;
mod redis;
mod sdk;
mod slim;
mod ssh;
mod stores;
mod test_tools;

use provider_registry as _;
