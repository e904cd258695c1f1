//! Clusters and agents as processes: membership, restarts, TLS, backup and restore.

mod agent;
mod diagnose;
mod external_secrets;
mod history;
mod issued_values;
mod key_expiry;
mod members;
mod mixed_versions;
mod operate;
mod restore;
mod rolling_restart;
mod service;
mod tls;
mod wrapped_root_key;
