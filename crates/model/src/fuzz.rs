//! Entry points for the fuzz targets. Each must handle arbitrary input without panicking. Unit tests run them briefly,
//! and `fuzz/` runs them for hours.

use std::{fmt, str::FromStr};

use crate::{
    State,
    access::certificate::CertificateSerial,
    command::StampedCommand,
    name::{
        CertificateName, ConsumerName, CredentialName, FindingId, GrantId, IdentityName, NodeId,
        NotificationName, PolicyName, RevocationId, RotationId, ScheduleName, SignInName, StoreName,
        TargetName, TaskName, TemplateName, TokenName,
    },
    table::{LoadError, RowRecord},
    time::{Span, Time},
    timing::{PERIOD_FLOOR, Timing},
};

const PREVIEWED_FIRES: usize = 3;

/// Decodes commands, each prefixed with its 16-bit length, applies them to one state and checks its consistency.
///
/// # Panics
///
/// Panics if a command does not round-trip through its encoding, or the state through its records.
pub fn commands(mut bytes: &[u8]) {
    let mut state = State::default();
    while let Some((length, rest)) = bytes.split_first_chunk::<2>() {
        let (command, rest) = rest.split_at(usize::from(u16::from_le_bytes(*length)).min(rest.len()));
        if let Ok(stamped) = StampedCommand::decode(command) {
            assert_eq!(
                StampedCommand::decode(&stamped.encode()).as_ref(),
                Ok(&stamped),
                "a command survives its encoding"
            );
            drop(state.apply(&stamped));
        }
        bytes = rest;
    }
    let loaded = State::load(state.records().map(Ok::<_, LoadError>)).expect("our own records load");
    assert_eq!(loaded.digest(), state.digest());
    run_queries(&state);
}

/// Encodes commands as input for [`commands`].
#[must_use]
pub fn joined<'a>(commands: impl IntoIterator<Item = &'a StampedCommand>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in commands {
        let command = command.encode();
        bytes.extend_from_slice(&u16::try_from(command.len()).unwrap_or(u16::MAX).to_le_bytes());
        bytes.extend_from_slice(&command);
    }
    bytes
}

/// Names and ids from requests and page tokens must round-trip.
pub fn names(text: &str) {
    check_round_trip::<IdentityName>(text);
    check_round_trip::<TargetName>(text);
    check_round_trip::<StoreName>(text);
    check_round_trip::<CredentialName>(text);
    check_round_trip::<ScheduleName>(text);
    check_round_trip::<ConsumerName>(text);
    check_round_trip::<TokenName>(text);
    check_round_trip::<CertificateName>(text);
    check_round_trip::<NotificationName>(text);
    check_round_trip::<TemplateName>(text);
    check_round_trip::<PolicyName>(text);
    check_round_trip::<SignInName>(text);
    check_round_trip::<TaskName>(text);
    check_round_trip::<FindingId>(text);
    check_round_trip::<CertificateSerial>(text);
    check_round_trip::<RotationId>(text);
    check_round_trip::<RevocationId>(text);
    check_round_trip::<GrantId>(text);
    check_round_trip::<NodeId>(text);
}

fn check_round_trip<N: FromStr + PartialEq + fmt::Display>(text: &str) {
    if let Ok(name) = text.parse::<N>() {
        assert!(name.to_string().parse().is_ok_and(|parsed: N| parsed == name), "`{name}` is read again");
    }
}

/// Snapshot rows must load into a usable state or be refused. The digest is checked only after loading.
pub fn rows(bytes: &[u8]) {
    let Ok(records) = postcard::from_bytes::<Vec<RowRecord>>(bytes) else { return };
    if let Ok(state) = State::load(records.into_iter().map(Ok::<_, LoadError>)) {
        run_queries(&state);
    }
}

fn run_queries(state: &State) {
    let now = state.now();
    for node in [NodeId(0), NodeId(1)] {
        drop((state.collect_ready_work(node, now), state.attempts_of(node)));
    }
    let _ = (state.next_due(), state.next_work_at(now), state.open_jobs().count(), state.audit_head());
    let _ = (state.founded_at(), state.audit().values().count(), state.records().count());
    let _ = (state.data_keys(), state.sealed_values_after(None).count(), state.leaving_root_key());
    for consumer in state.consumers().values() {
        let _ = (state.events_for_consumer(consumer, 0).count(), state.outstanding_events(consumer).count());
    }
    for revocation in state.revocations().values() {
        let _ = state.is_acked(revocation);
    }
    for rotation in state.rotations().values() {
        state.awaited_consumers(rotation).count();
    }
}

/// Fuzzes schedule timing. The first line is a time zone, the rest an expression; the start time is a hash of the text.
///
/// # Panics
///
/// Panics if the fire times are not strictly increasing.
pub fn timing(text: &str) {
    let (zone, expression) = text.split_once('\n').unwrap_or(("UTC", text));
    let start = Time(text.bytes().fold(0, |sum, byte| sum.rotate_left(7) ^ u64::from(byte)));
    let unchecked = Timing::Cron { expression: expression.into(), zone: zone.into() };
    let parsed = Timing::cron(expression, zone, Time(1_700_000_000_000));
    let (from, to) = expression.split_once(' ').unwrap_or((expression, ""));
    let period = crate::timing::DateRange { from: from.into(), to: to.into() }.resolve(
        zone,
        Default::default(),
        crate::level::Level::NEWEST,
    );
    assert!(period.ok().is_none_or(|period| period.start < period.end), "{text}");
    let every = Timing::every(Span(start.0 >> 20), Span(start.0 & 0xffff), PERIOD_FLOOR);
    for timing in [Some(unchecked), parsed.ok(), every.ok()].into_iter().flatten() {
        for begin in [Time(1_700_000_000_000), start] {
            let mut last = begin;
            for fire in timing.preview(begin, PREVIEWED_FIRES) {
                assert!(fire.at > last, "{timing:?}: {} is not after {last}", fire.at);
                last = fire.at;
            }
        }
    }
}
