//! Clusters and agents as processes: membership, restarts, TLS, backup and restore.

mod agent;
mod continuous_backup;
mod diagnose;
mod external_secrets;
mod history;
mod issued_values;
mod key_expiry;
mod members;
mod minio;
mod mixed_versions;
mod operate;
mod restore;
mod rolling_restart;
mod service;
mod tls;
mod total_loss;
mod wrapped_root_key;
