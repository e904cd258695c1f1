//! Renders feed events.

use document::{Event, FeedMessage, Heartbeat, Timestamp};
use model::time::Time;
use revolve_client::Update;

use crate::output::{TableCell, TableRow, Tone, time_format};

pub fn to_feed_message(update: &Update) -> FeedMessage {
    match update {
        Update::Event(event) => FeedMessage::Event(event.into()),
        Update::Snapshot(snapshot) => FeedMessage::Snapshot(snapshot.into()),
        Update::CaughtUp { revision, at_ms } => {
            FeedMessage::Heartbeat(Heartbeat { revision: *revision, at: Timestamp(*at_ms) })
        }
    }
}

impl TableRow for FeedMessage {
    const HEADERS: &'static [&'static str] = &["revision", "at", "kind", "about", "reason code", "deadline"];

    fn name(&self) -> String {
        let revision = match self {
            Self::Event(event) => event.revision,
            Self::Snapshot(snapshot) => snapshot.revision,
            Self::Heartbeat(heartbeat) => heartbeat.revision,
        };
        revision.to_string()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        let revision = self.name().into();
        match self {
            Self::Event(event) => {
                let tone = if matches!(event.kind, "credential-rotated" | "credential-staged") {
                    Tone::Plain
                } else {
                    Tone::Warn
                };
                vec![
                    revision,
                    time_format::format_utc(Time(event.at.0)).into(),
                    TableCell::with_tone(event.kind, tone),
                    event_subject(event).into(),
                    event.reason_code.clone().into(),
                    format!("due {}", time_format::format_with_relative(event.deadline.0, now)).into(),
                ]
            }
            Self::Snapshot(snapshot) => {
                vec![revision, format!("snapshot of {} versions", snapshot.versions.len()).into()]
            }
            Self::Heartbeat(heartbeat) => {
                vec![revision, time_format::format_utc(Time(heartbeat.at.0)).into(), "heartbeat".into()]
            }
        }
    }
}

fn event_subject(event: &Event) -> String {
    match (&event.credential, event.version, &event.grant) {
        (Some(credential), Some(version), _) => format!("{credential}@{version}"),
        (_, _, Some(grant)) => format!("{grant} at {}", event.target),
        (Some(_), None, None) | (None, _, None) => event.target.clone(),
    }
}

#[cfg(test)]
mod tests {
    use api::v1::{self, EventKind};
    use model::feed::event::{EventKind as Kind, EventSubject, ReasonCode};

    use super::*;

    fn json_line(update: &Update) -> String {
        serde_json::to_string(&to_feed_message(update)).unwrap()
    }

    #[test]
    fn the_json_output_is_valid_input_for_a_restore() {
        let revoked = v1::Event {
            revision: 7,
            previous_revision: 3,
            at_ms: 1_790_000_000_123,
            kind: EventKind::CredentialRevoked.into(),
            credential: "orders-db".into(),
            version: 2,
            target: "pg-main".into(),
            reason_code: "hold".into(),
            revocation: "rev-4".into(),
            deadline_ms: 1_790_000_900_000,
            ..v1::Event::default()
        };
        let ended = v1::Event {
            revision: 8,
            kind: EventKind::GrantEnded.into(),
            grant: "bg-3".into(),
            target: "pg-main".into(),
            reason_code: "break-glass-ended".into(),
            ..v1::Event::default()
        };
        let version = v1::VersionStanding { credential: "c".into(), version: 1, state: "tainted".into() };
        let updates = [
            Update::Event(revoked),
            Update::Event(ended),
            Update::Snapshot(v1::Snapshot { revision: 9, versions: vec![version] }),
            Update::CaughtUp { revision: 11, at_ms: 1 },
        ];
        let text = updates.iter().map(json_line).collect::<Vec<_>>().join("\n");
        let parsed = server::consumer_file::read_from(text.as_bytes()).unwrap();
        assert_eq!((parsed.revision(), parsed.complete_up_to(6)), (11, 8));
        let first = parsed.events().next().unwrap();
        assert_eq!((first.kind, first.reason), (Kind::CredentialRevoked, ReasonCode::Hold));
        assert_eq!((first.at, first.deadline), (Time(1_790_000_000_123), Time(1_790_000_900_000)));
        assert_eq!(
            first.about,
            EventSubject::Version { credential: "orders-db".parse().unwrap(), version: 2 }
        );
    }
}
