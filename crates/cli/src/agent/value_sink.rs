//! The interface between the feed follower and the destination of values: the agent's files, or the child of `revolve exec`.

use std::time::Duration;

use model::time::Time;

use super::value::Value;
use crate::exit::CommandError;

pub trait ValueSink {
    fn credentials(&self) -> Vec<String>;

    /// What is held of a credential; none when there is no value.
    fn held(&self, credential: &str) -> Option<InstalledValue>;

    /// Whether the application has no value of this credential to work with.
    fn is_missing(&self, credential: &str) -> bool;

    /// Whether an application depends on this process. Until then, an error that retrying cannot fix ends it.
    fn is_serving(&self) -> bool;

    /// Stores values that were missing, before any of them is taken, because an application starts only when it has them all.
    /// Fails only if the configuration does not fit the values.
    async fn stage(&mut self, values: &[&Value]) -> Result<(), CommandError>;

    /// Installs a value. A retry resumes at the failed step. The error goes into the acknowledgement.
    async fn take(&mut self, value: &Value) -> Result<(), String>;

    /// Withdraws a revoked value that has no successor. Idempotent.
    async fn lose(&mut self, credential: &str) -> Result<(), String>;

    /// Whether a change briefly interrupts the application.
    fn interrupts(&self, credential: &str) -> bool;

    /// How long the application may still use the previous version.
    fn grace(&self, credential: &str) -> Duration;

    /// Everything up to this revision is acknowledged, and at this instant the cluster has confirmed what is in use.
    fn note_place(&mut self, place: u64, confirmed: Time);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstalledValue {
    pub version: u32,
    /// Whether everybody uses it who should.
    pub is_in_use: bool,
}
