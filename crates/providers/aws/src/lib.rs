//! The `aws-iam` target, the `aws-secrets-manager` store and the `aws-kms` key wrapper.

mod client;
mod docs;
mod iam;
mod kms;
mod secrets_manager;

pub use iam::AwsIam;
pub use kms::AwsKms;
pub use secrets_manager::AwsSecretsManager;
