//! The `aws-iam` target and the `aws-secrets-manager` store.

mod client;
mod iam;
mod secrets_manager;

pub use iam::AwsIam;
pub use secrets_manager::AwsSecretsManager;
