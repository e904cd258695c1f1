//! Feature levels: below a level, this build behaves exactly like the older one.

use super::machine::{Machine, START, name};
use crate::{
    State,
    access::token::{Role, Token},
    command::{Command, DecodeError, IssueToken, RaiseLevel, StampedCommand},
    level::{FeatureLevel, Level},
    outcome::CommandEffect,
    table::{LoadError, Row as _, RowRecord},
    time::Time,
};

fn token(text: &str, reason: &str) -> IssueToken {
    let (principal, reason) = (text.to_owned(), reason.to_owned());
    IssueToken {
        name: name(text),
        principal,
        role: Role::Admin,
        consumer: None,
        hash: [7; 32],
        expires: None,
        reason,
        environments: Vec::new(),
        owners: Vec::new(),
        identity: None,
        terms: Default::default(),
    }
}

fn raise() -> RaiseLevel {
    RaiseLevel { to: Level::NEWEST }
}

fn row_of(state: &State, table: u8) -> Vec<RowRecord> {
    state.records().filter(|record| record.table == table).collect()
}

#[test]
fn new_fields_are_written_from_their_level_on() {
    let mut machine = Machine::new();
    machine.ok_by("ann", token("old", ""));
    let released = row_of(&machine.state, Token::TAG);
    assert_eq!(machine.ok(raise()), CommandEffect::Changed);
    assert_eq!(row_of(&machine.state, Token::TAG), released, "existing rows are unchanged");
    machine.ok_by("ann", token("new", "nightly job"));
    let row = |text| machine.state.tokens().get(&name(text)).unwrap().clone();
    assert_eq!((row("old").issued_by.as_str(), row("old").reason.as_str()), ("", ""));
    assert_eq!((row("new").issued_by.as_str(), row("new").reason.as_str()), ("ann", "nightly job"));
    let bytes = row_of(&machine.state, Token::TAG).remove(0).value.unwrap();
    assert!(bytes.ends_with(b"\x00\x00\x03ann\x0bnightly job"), "new fields follow the released ones");
    let loaded = State::load(machine.state.records().map(Ok::<_, LoadError>)).unwrap();
    assert_eq!((loaded.digest(), loaded.level()), (machine.state.digest(), Level::NEWEST));
}

#[test]
fn a_command_reports_its_required_level() {
    let level = |command: Command| command.level().0;
    assert_eq!([level(token("a", "").into()), level(token("a", "why").into())], [1, 2]);
    assert_eq!(level(raise().into()), 1, "raising the level needs only level 1");
}

#[test]
fn the_level_only_rises() {
    let mut machine = Machine::new();
    assert_eq!(machine.state.level(), Level::FIRST);
    machine.ok(raise());
    assert_eq!(machine.ok(raise()), CommandEffect::Unchanged);
    assert_eq!(machine.ok(RaiseLevel { to: Level::FIRST }), CommandEffect::Unchanged);
    assert_eq!(machine.state.level(), Level::NEWEST);
}

#[test]
fn a_newer_level_fails_to_decode_and_load() {
    let newer = Level(Level::NEWEST.0 + 1);
    let raised =
        StampedCommand { at: START, actor: "system".into(), command: RaiseLevel { to: newer }.into() };
    assert_eq!(StampedCommand::decode(&raised.encode()), Err(DecodeError::UnknownLevel(newer)));
    let row = FeatureLevel { level: newer, since: Time(1) };
    let record =
        RowRecord { table: FeatureLevel::TAG, key: vec![0], value: Some(postcard::to_vec(&row).unwrap()) };
    assert_eq!(State::load([Ok(record)]).err(), Some(LoadError::NewerLevel(newer)));
}

#[test]
fn every_release_can_decode_the_level_of_an_upgraded_cluster() {
    for from in (1..=Level::NEWEST.0).map(Level) {
        let mut state = State::default();
        for to in [from, Level::NEWEST] {
            state
                .apply(&StampedCommand {
                    at: START,
                    actor: "system".into(),
                    command: RaiseLevel { to }.into(),
                })
                .unwrap();
        }
        let record = state.records().nth(1).unwrap();
        assert_eq!((record.table, record.key), (FeatureLevel::TAG, vec![0]));
        assert_eq!(record.value, Some(postcard::to_vec(&(Level::NEWEST, START)).unwrap()), "from {from}");
        assert_eq!(state.requires_reviews_by_default(), (Level::THIRD..Level::SIXTH).contains(&from));
    }
}
