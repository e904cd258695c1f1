//! The HTTP requests that poll the feed and acknowledge events.

use schemars::JsonSchema;
use serde::Deserialize;

use super::Ask;
use crate::{FieldError, Span};
use api::v1;

/// A poll of the feed.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FeedPlace {
    /// The last revision that the reader has received; 0 for the first poll
    #[serde(default)]
    pub after: u64,
    /// How long to wait for a new event; at most `60s`
    pub wait: Option<Span>,
    /// Maximum number of events; the default and upper limit is 500
    pub limit: Option<usize>,
    /// The consumer whose feed to read, for roles that may read any; this does not count as delivery
    pub consumer: Option<String>,
    /// Read all events, for roles that may read any feed
    #[serde(default)]
    pub all: bool,
    /// The instance that is reading. Until it leaves, it counts as running and rotations wait for its acknowledgement
    pub instance: Option<String>,
}

/// An instance of a consumer that has shut down cleanly.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InstanceDeparture {
    pub instance: String,
}

impl Ask<v1::LeaveInstanceRequest> for InstanceDeparture {
    fn into_message(self) -> Result<v1::LeaveInstanceRequest, FieldError> {
        Ok(v1::LeaveInstanceRequest { instance: self.instance })
    }
}

/// A consumer's acknowledgement of events.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Acknowledgement {
    pub stage: Stage,
    pub ranges: Vec<Range>,
    /// For `failed`: what went wrong. For `enforced`, optionally what that rests on: `check-passed`, `pool-closed`,
    /// `port-listening`, `process-alive` or `grace-elapsed`
    pub detail: Option<String>,
    /// The instance that acknowledges, if the consumer has several
    pub instance: Option<String>,
}

/// How far a consumer has processed an event
#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The consumer has stored the event
    #[default]
    Received,
    /// The consumer enforces the event
    Enforced,
    /// The consumer failed to enforce the event
    Failed,
}

/// An inclusive range of revisions
#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Range {
    pub first: u64,
    pub last: u64,
}

impl Ask<v1::AcknowledgeRequest> for Acknowledgement {
    fn into_message(self) -> Result<v1::AcknowledgeRequest, FieldError> {
        let stage = match self.stage {
            Stage::Received => v1::ReceiptStage::Received,
            Stage::Enforced => v1::ReceiptStage::Enforced,
            Stage::Failed => v1::ReceiptStage::Failed,
        };
        let ranges = self.ranges.iter().map(|&Range { first, last }| v1::RevisionRange { first, last });
        let ranges = ranges.collect();
        Ok(v1::AcknowledgeRequest { stage: stage.into(), ranges, detail: self.detail.unwrap_or_default() })
    }
}
