//! The audit log leaves the state at feature level 4, and the state records how much of it was archived.

use super::machine::{Machine, START, identity};
use crate::{
    State,
    audit::verify_audit_chain,
    command::{RaiseLevel, RecordArchiveProgress},
    history::{ArchiveStep, ChainHead, ChainKind},
    level::Level,
    refusal::Code,
    table::{LoadError, RowRecord},
    time::Span,
};

fn load(rows: impl Iterator<Item = RowRecord>) -> State {
    State::load(rows.map(Ok::<_, LoadError>)).unwrap()
}

#[test]
fn the_state_hands_over_its_records_and_remembers_its_origin() {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::THIRD });
    for number in 0..100 {
        machine.ok(identity(&format!("app-{number}")));
    }
    let mut records = machine.state.drain_audit(0);
    let (snapshot, name): (Vec<_>, _) =
        (machine.state.grouped_records().collect(), machine.state.cluster_name());
    assert_eq!(machine.state.audit().len(), records.len(), "older nodes still need them in the state");
    machine.state.drain_changes();

    machine.wait(Span::hours(1));
    machine.ok(identity("before"));
    machine.ok(RaiseLevel { to: Level::FOURTH });
    machine.ok(identity("after"));
    let (digest, rows) = (machine.state.digest(), machine.state.count_records());
    records.extend(machine.state.drain_audit(records.len() as u64));
    verify_audit_chain(&records, machine.state.audit_head()).unwrap();
    assert!(machine.state.audit().is_empty());
    assert_eq!(machine.state.records().count() as u64, rows);

    let changes = machine.state.drain_changes();
    let from_old_snapshot = load(snapshot.into_iter().chain(changes));
    let from_backup = load(machine.state.records().chain(records.iter().map(|record| record.to_row())));
    for state in [&machine.state, &from_old_snapshot, &from_backup] {
        assert_eq!((state.digest(), state.founded_at(), state.cluster_name()), (digest, START, name.clone()));
        assert!(state.audit().is_empty());
    }
}

#[test]
fn archiving_only_moves_forward_and_ends_a_failure() {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::FOURTH });
    let report = |step| RecordArchiveProgress { chain: ChainKind::Audit, step };
    let archived = |sequence| report(ArchiveStep::Archived(ChainHead { sequence, hash: [1; 32] }));
    machine.ok(report(ArchiveStep::Failed("full".into())));
    machine.wait(Span::hours(1));
    machine.ok(report(ArchiveStep::Failed("down".into())));
    assert_eq!(machine.state.archive_progress(ChainKind::Audit).problem, Some((START, "down".into())));
    machine.refused(Code::InvalidRequest, archived(1_000));
    machine.ok(archived(2));
    machine.refused(Code::InvalidRequest, archived(2));
    let progress = machine.state.archive_progress(ChainKind::Audit);
    assert_eq!((progress.head.sequence, progress.problem), (2, None));
}
