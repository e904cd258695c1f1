//! The feed: events, snapshots and heartbeats.

use model::{
    feed::event::{self, EventSubject},
    resource::credential::VersionState,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{Timestamp, field::document, names::names};
use api::v1;

/// The state of a version that is on hold, in a snapshot.
pub const HELD: &str = "held";

/// One message of the feed
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum FeedMessage {
    Event(Event),
    Snapshot(Snapshot),
    Heartbeat(Heartbeat),
}

document! {
    /// A numbered event
    struct Event shows v1::Event {
        revision: u64,
        /// The previous event in the same stream, for detecting gaps
        previous_revision: u64,
        at: Timestamp = at_ms,
        /// Such as `credential-revoked`
        #[schemars(extend("enum" = names!(event::EventKind)))]
        kind: &'static str = (kind),
        credential: Option<String>,
        version: Option<u32>,
        grant: Option<String>,
        target: String,
        #[schemars(extend("enum" = names!(event::ReasonCode)))]
        reason_code: String,
        revocation: Option<String>,
        /// The deadline for enforcing the event
        deadline: Timestamp = deadline_ms,
    }
}

api::restate! {
    /// The state as of a revision
    Snapshot = Snapshot
}

document! {
    /// The state of one version
    struct VersionStanding shows v1::VersionStanding {
        credential: String,
        version: u32,
        /// A snapshot lists only versions that are `active`, `tainted` or `held`
        #[schemars(extend("enum" = names!(VersionState; HELD)))]
        state: String,
    }
}

api::restate! {
    /// Confirms that the feed is complete up to a revision
    Heartbeat = Heartbeat
}

/// The next events of a consumer
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FeedPage {
    pub events: Vec<Event>,
    /// The feed is complete up to this revision; continue after it
    pub up_to: u64,
    pub at: Timestamp,
    /// Changes when the subscription changes; read the snapshot then
    pub subscription: String,
    /// A signed statement (JWS) that the feed was complete up to a revision at a given time
    pub checkpoint: String,
}

/// The state as of a revision, for a reader that polls
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Start {
    #[serde(flatten)]
    pub snapshot: Snapshot,
    /// Later pages carry the same value until the subscription changes
    pub subscription: String,
}

api::restate! {
    /// The revision up to which the consumer has enforced all events
    AcknowledgeResult = AcknowledgeResponse
}

fn kind(wire: &v1::Event) -> &'static str {
    use event::EventKind as ModelKind;
    match wire.kind() {
        v1::EventKind::Unspecified if wire.is_staged() => ModelKind::CredentialStaged.as_str(),
        v1::EventKind::Unspecified => "unspecified",
        v1::EventKind::CredentialRotated => ModelKind::CredentialRotated.as_str(),
        v1::EventKind::CredentialRevoked => ModelKind::CredentialRevoked.as_str(),
        v1::EventKind::CredentialRestored => ModelKind::CredentialRestored.as_str(),
        v1::EventKind::HoldLifted => ModelKind::HoldLifted.as_str(),
        v1::EventKind::GrantEnded => ModelKind::GrantEnded.as_str(),
    }
}

const fn wire_kind(kind: event::EventKind) -> i32 {
    use event::EventKind as ModelKind;
    match kind {
        ModelKind::CredentialRotated => v1::EventKind::CredentialRotated as i32,
        ModelKind::CredentialRevoked => v1::EventKind::CredentialRevoked as i32,
        ModelKind::CredentialRestored => v1::EventKind::CredentialRestored as i32,
        ModelKind::HoldLifted => v1::EventKind::HoldLifted as i32,
        ModelKind::GrantEnded => v1::EventKind::GrantEnded as i32,
        ModelKind::CredentialStaged => v1::Event::STAGED_KIND,
    }
}

/// Converts an event to its message. `previous_revision` is the revision of the preceding event in the same stream.
#[must_use]
pub fn to_wire(event: &event::Event, previous_revision: u64) -> v1::Event {
    let (credential, version, grant) = match &event.about {
        EventSubject::Version { credential, version } => (credential.to_string(), *version, String::new()),
        EventSubject::Grant(id) => (String::new(), 0, id.to_string()),
    };
    v1::Event {
        revision: event.revision,
        previous_revision,
        at_ms: event.at.0,
        kind: wire_kind(event.kind),
        credential,
        version,
        grant,
        target: event.target.to_string(),
        reason_code: event.reason.as_str().to_owned(),
        revocation: event.revocation.map(|id| id.to_string()).unwrap_or_default(),
        deadline_ms: event.deadline.0,
    }
}
