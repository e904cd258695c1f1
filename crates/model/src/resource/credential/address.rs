//! The address at which the consumers of one credential connect.

use serde::{Deserialize, Serialize};

use crate::{apply::check, caps, refusal::Refusal};

/// Overrides parts of the target's address for consumers. An empty string or a zero port keeps the target's value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerAddress {
    pub database: String,
    pub host: String,
    pub port: u16,
}

impl ConsumerAddress {
    pub(super) fn check(&self) -> Result<(), Refusal> {
        check::max_length("database", &self.database, caps::PLACE_BYTES)?;
        check::max_length("consumerHost", &self.host, caps::PLACE_BYTES)
    }
}
