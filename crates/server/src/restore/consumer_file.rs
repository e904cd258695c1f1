//! A consumer's own record of the feed: JSON lines as `revolve feed watch -o json` writes them. The file is not
//! authenticated, so it is read as untrusted input.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read as _},
    path::Path,
};

use model::{
    feed::event::{Event, EventKind, EventSubject},
    ledger::{FeedRecord, FeedRecordError, RecordedSnapshot, RecordedState},
    time::Time,
};
use serde::Deserialize;

/// The maximum size of a feed message. A longer line means that the file is corrupt.
const MAX_LINE_BYTES: u64 = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ConsumerFileError {
    #[error("it cannot be read")]
    Io(#[from] io::Error),
    #[error("line {0} is longer than {MAX_LINE_BYTES} bytes")]
    LongLine(u64),
    #[error("line {line} is not one that `revolve feed watch -o json` writes")]
    Malformed { line: u64, source: serde_json::Error },
    #[error("line {line} holds an invalid value")]
    InvalidValue { line: u64, source: FeedRecordError },
}

pub fn read(path: &Path) -> Result<FeedRecord, ConsumerFileError> {
    read_from(BufReader::new(File::open(path)?))
}

/// Ignores a last line that a crash has cut off: its revision was never stored.
pub fn read_from(mut source: impl BufRead) -> Result<FeedRecord, ConsumerFileError> {
    let (mut record, mut text) = (FeedRecord::default(), Vec::new());
    for line in 1.. {
        text.clear();
        let length = source.by_ref().take(MAX_LINE_BYTES + 1).read_until(b'\n', &mut text)?;
        if length == 0 {
            break;
        }
        let is_complete = text.last() == Some(&b'\n');
        if !is_complete && length as u64 > MAX_LINE_BYTES {
            return Err(ConsumerFileError::LongLine(line));
        }
        if text.trim_ascii().is_empty() {
            continue;
        }
        match serde_json::from_slice::<FeedLine>(&text) {
            Ok(parsed) => parsed
                .add_to(&mut record)
                .map_err(|source| ConsumerFileError::InvalidValue { line, source })?,
            Err(source) if !is_complete && source.is_eof() => {}
            Err(source) => return Err(ConsumerFileError::Malformed { line, source }),
        }
    }
    Ok(record)
}

/// Unknown fields are ignored.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case", rename_all_fields = "camelCase")]
enum FeedLine {
    Event {
        revision: u64,
        kind: FeedLineKind,
        credential: Option<ParsedText<model::name::CredentialName>>,
        version: Option<u32>,
        grant: Option<ParsedText<model::name::GrantId>>,
        target: ParsedText<model::name::TargetName>,
        reason_code: ParsedText<model::feed::event::ReasonCode>,
        revocation: Option<ParsedText<model::name::RevocationId>>,
        #[serde(default)]
        at: FeedTimestamp,
        #[serde(default)]
        deadline: FeedTimestamp,
    },
    Snapshot {
        revision: u64,
        versions: Vec<ListedVersion>,
    },
    Heartbeat {
        revision: u64,
    },
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum FeedLineKind {
    CredentialRotated,
    CredentialRevoked,
    CredentialRestored,
    HoldLifted,
    GrantEnded,
    CredentialStaged,
}

#[derive(Deserialize)]
struct ListedVersion {
    credential: ParsedText<model::name::CredentialName>,
    version: u32,
    state: ListedVersionState,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ListedVersionState {
    Active,
    /// Still accepted by the target, but consumers must switch to another version.
    Tainted,
    /// Under a hold, which is a reversible revocation.
    Held,
}

impl FeedLine {
    fn add_to(self, record: &mut FeedRecord) -> Result<(), FeedRecordError> {
        match self {
            Self::Event {
                revision,
                kind,
                credential,
                version,
                grant,
                target,
                reason_code,
                revocation,
                at,
                deadline,
            } => {
                let about = match (credential, version, grant) {
                    (Some(ParsedText(credential)), Some(version), None) => {
                        EventSubject::Version { credential, version }
                    }
                    (None, None, Some(ParsedText(id))) => EventSubject::Grant(id),
                    (_, _, _) => return Err(FeedRecordError::InvalidSubject(revision)),
                };
                record.add_event(Event {
                    revision,
                    at: at.0,
                    kind: kind.into(),
                    about,
                    target: target.0,
                    reason: reason_code.0,
                    revocation: revocation.map(|id| id.0),
                    deadline: deadline.0,
                    escalated: false,
                })
            }
            Self::Snapshot { revision, versions } => {
                let listed = versions
                    .into_iter()
                    .map(|entry| ((entry.credential.0, entry.version), entry.state.into()));
                record.add_snapshot(revision, listed.collect::<RecordedSnapshot>())
            }
            Self::Heartbeat { revision } => record.raise_revision(revision),
        }
    }
}

impl From<FeedLineKind> for EventKind {
    fn from(kind: FeedLineKind) -> Self {
        match kind {
            FeedLineKind::CredentialRotated => Self::CredentialRotated,
            FeedLineKind::CredentialRevoked => Self::CredentialRevoked,
            FeedLineKind::CredentialRestored => Self::CredentialRestored,
            FeedLineKind::HoldLifted => Self::HoldLifted,
            FeedLineKind::CredentialStaged => Self::CredentialStaged,
            FeedLineKind::GrantEnded => Self::GrantEnded,
        }
    }
}

impl From<ListedVersionState> for RecordedState {
    fn from(state: ListedVersionState) -> Self {
        match state {
            ListedVersionState::Active => Self::Active,
            ListedVersionState::Tainted => Self::Tainted,
            ListedVersionState::Held => Self::Held,
        }
    }
}

/// A value that is parsed from its text.
struct ParsedText<T>(T);

impl<'de, T: std::str::FromStr<Err: std::fmt::Display>> Deserialize<'de> for ParsedText<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<str>::deserialize(deserializer)?;
        text.parse().map(Self).map_err(serde::de::Error::custom)
    }
}

/// An RFC 3339 timestamp, or 0 if it is null or missing.
struct FeedTimestamp(Time);

impl Default for FeedTimestamp {
    fn default() -> Self {
        Self(Time(0))
    }
}

impl<'de> Deserialize<'de> for FeedTimestamp {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(Self::default()) };
        let time = humantime::parse_rfc3339_weak(&text).map_err(serde::de::Error::custom)?;
        let since_epoch = time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Ok(Self(Time(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENT: &str = r#"{"type":"event","revision":7,"previousRevision":3,"at":"2026-09-21T14:13:20.123Z","kind":"credential-revoked","credential":"orders-db","version":2,"grant":null,"target":"pg-main","reasonCode":"key-compromise","revocation":"rev-4","deadline":null}"#;
    const GRANT: &str = r#"{"type":"event","revision":8,"kind":"grant-ended","credential":null,"version":null,"grant":"bg-3","target":"pg-main","reasonCode":"break-glass-ended","revocation":null}"#;

    fn read(text: &str) -> Result<FeedRecord, ConsumerFileError> {
        read_from(text.as_bytes())
    }

    #[test]
    fn a_record_is_parsed_from_the_feed_output() {
        let snapshot = r#"{"type":"snapshot","revision":9,"versions":[{"credential":"orders-db","version":3,"state":"active"}]}"#;
        let heartbeat = r#"{"type":"heartbeat","revision":12,"at":"2026-09-21T14:13:20.123Z"}"#;
        let record = read(&[EVENT, "", GRANT, snapshot, heartbeat].join("\n")).unwrap();
        assert_eq!((record.revision(), record.complete_up_to(6)), (12, 8));
        let events: Vec<_> = record.events().collect();
        let about = EventSubject::Version { credential: "orders-db".parse().unwrap(), version: 2 };
        assert_eq!((&events[0].about, events[0].at), (&about, Time(1_790_000_000_123)));
        assert_eq!(events[0].revocation, Some(model::name::RevocationId(4)));
        assert_eq!(events[1].about, EventSubject::Grant(model::name::GrantId(3)));
    }

    #[test]
    fn a_truncated_last_line_is_ignored_and_other_damage_is_reported_with_its_line() {
        let record = read(&format!("{EVENT}\n{}", &GRANT[..40])).unwrap();
        assert_eq!(record.revision(), 7);
        let torn = read(&format!("{}\n{EVENT}\n", &GRANT[..40])).unwrap_err();
        assert!(matches!(torn, ConsumerFileError::Malformed { line: 1, .. }), "{torn}");
        let garbage = read(&format!("{EVENT}\nnothing")).unwrap_err();
        assert!(matches!(garbage, ConsumerFileError::Malformed { line: 2, .. }), "{garbage}");
    }

    #[test]
    fn impossible_values_are_refused() {
        for (from, to) in [
            ("\"revision\":7", "\"revision\":0"),
            ("\"revision\":7", "\"revision\":18446744073709551615"),
            ("\"version\":2", "\"version\":4294967295"),
            ("\"version\":2", "\"version\":null"),
            ("\"grant\":null", "\"grant\":\"bg-1\""),
        ] {
            let error = read(&EVENT.replace(from, to)).unwrap_err();
            assert!(matches!(error, ConsumerFileError::InvalidValue { line: 1, .. }), "{to}: {error}");
        }
        let twice = format!("{EVENT}\n{}\n", EVENT.replace("orders-db", "billing-db"));
        let error = read(&twice).unwrap_err();
        let ConsumerFileError::InvalidValue { line: 2, source: FeedRecordError::Contradiction(7) } = error
        else {
            panic!("{error}")
        };
    }

    #[test]
    fn an_endless_line_is_not_held_in_memory() {
        let endless = io::BufReader::new(io::repeat(b'x'));
        assert!(matches!(read_from(endless), Err(ConsumerFileError::LongLine(1))));
    }
}
