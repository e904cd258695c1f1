//! The body of webhook requests: a Standard Webhooks payload that contains an event or a snapshot.

use serde::Serialize;

use crate::{Event, Snapshot, Timestamp};
use api::v1;

/// The body of a request to a webhook.
#[derive(Clone, Debug, Serialize)]
pub struct WebhookBody {
    /// Such as `credential-revoked`, or `snapshot`.
    r#type: &'static str,
    timestamp: Timestamp,
    data: WebhookData,
    #[serde(skip)]
    revision: u64,
}

#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
enum WebhookData {
    Event(Event),
    Snapshot(Snapshot),
}

const SNAPSHOT: &str = "snapshot";

impl WebhookBody {
    #[must_use]
    pub fn event(event: &v1::Event) -> Self {
        let data = Event::from(event);
        Self {
            r#type: data.kind,
            timestamp: data.at,
            revision: event.revision,
            data: WebhookData::Event(data),
        }
    }

    /// Builds the body for a snapshot of the state at `at_ms`.
    #[must_use]
    pub fn snapshot(snapshot: &v1::Snapshot, at_ms: u64) -> Self {
        Self {
            r#type: SNAPSHOT,
            timestamp: Timestamp(at_ms),
            revision: snapshot.revision,
            data: WebhookData::Snapshot(snapshot.into()),
        }
    }

    /// Returns the prefix of the request's `webhook-id` header.
    #[must_use]
    pub fn id(&self) -> String {
        let kind = match self.data {
            WebhookData::Event(_) => "event",
            WebhookData::Snapshot(_) => SNAPSHOT,
        };
        format!("{kind}-{}", self.revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_body_matches_the_feed_document_and_has_a_stable_id() {
        let event = v1::Event {
            revision: 7,
            previous_revision: 3,
            at_ms: 1_790_000_000_123,
            kind: v1::EventKind::CredentialRevoked.into(),
            credential: "orders-db".into(),
            version: 2,
            target: "pg-main".into(),
            reason_code: "key-compromise".into(),
            revocation: "rev-4".into(),
            deadline_ms: 1_790_000_900_000,
            ..v1::Event::default()
        };
        let body = WebhookBody::event(&event);
        assert_eq!(body.id(), "event-7");
        let expected = serde_json::json!({
            "type": "credential-revoked",
            "timestamp": "2026-09-21T14:13:20.123Z",
            "data": Event::from(&event),
        });
        assert_eq!(serde_json::to_value(&body).unwrap(), expected);
        assert_eq!(expected["data"]["previousRevision"], 3);

        let versions = vec![v1::VersionStanding { credential: "c".into(), version: 1, state: "held".into() }];
        let body = WebhookBody::snapshot(&v1::Snapshot { revision: 9, versions }, 1_790_000_000_000);
        assert_eq!(body.id(), "snapshot-9");
        let expected = serde_json::json!({
            "type": "snapshot",
            "timestamp": "2026-09-21T14:13:20.000Z",
            "data": {"revision": 9, "versions": [{"credential": "c", "version": 1, "state": "held"}]},
        });
        assert_eq!(serde_json::to_value(&body).unwrap(), expected);
    }
}
