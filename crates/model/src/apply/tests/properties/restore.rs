//! Restores: for any history and backup point, the ledger prevents revoked access from coming back.

use fuzzing::property_config;
use proptest::prelude::*;

use super::{BEGINNING, invariants, load, moves::Move, sequences};
use crate::{
    State, StateLoader, StatePart,
    apply::tests::restore_params,
    command::{Command, ConfirmRestore, StampedCommand, Tick},
    ledger::{LedgerChainError, LedgerEntry},
    level::Level,
    name::NodeId,
    process::grant::GrantStage,
    resource::credential::VersionState,
    table::{Row, Table},
    time::{Span, Time},
};

/// Runs the moves, and gives the state at the end, what the backup at `cut` would hold, and the entries behind it.
pub(super) fn history(moves: &[Move], cut: usize) -> (State, State, Vec<LedgerEntry>, Time) {
    let (mut state, mut now) = BEGINNING.clone();
    state.drain_ledger();
    let (mut backup, mut entries) = (state.clone(), Vec::new());
    for (step, next_move) in moves.iter().enumerate() {
        if step == cut {
            (backup, entries) = (load(state.records()), Vec::new());
        }
        let stamped = next_move.command(&state, &mut now);
        drop(state.apply(&stamped));
        entries.extend(state.drain_ledger());
    }
    let now = now.max(state.now());
    (state, backup, entries, now)
}

fn restored(mut backup: State, entries: &[LedgerEntry], now: Time) -> State {
    let entries = entries.iter().cloned().map(Ok::<_, LedgerChainError>);
    backup.restore(entries, &restore_params(now)).unwrap();
    backup
}

fn load_in_parts(state: &State, size: usize) -> State {
    let records: Vec<_> = state.records().collect();
    let mut loader = StateLoader::default();
    for chunk in records.chunks(size) {
        let mut part = StatePart::default();
        chunk.iter().try_for_each(|record| part.add_record(record.into())).unwrap();
        loader.merge_part(part);
    }
    loader.finish()
}

proptest! {
    #![proptest_config(property_config(400))]

    #[test]
    fn a_restore_with_the_ledger_revives_nothing(
        moves in sequences(), cut in any::<prop::sample::Index>(),
    ) {
        let (truth, backup, entries, now) = history(&moves, cut.index(moves.len()));
        let mut state = restored(backup.clone(), &entries, now);
        check_versions(&truth, &state);
        check_other_tables(&truth, &backup, &state);
        check_pauses(&truth, &backup, &state);
        state.assert_derived();
        // A node that starts while nothing may fire, and reads its state piece by piece.
        load_in_parts(&state, 5).assert_derived();
        prop_assert!(state.audit().verify(state.audit_head()).is_ok());

        let last = entries.last().map_or(backup.ledger_head(), LedgerEntry::head);
        let follow = state.drain_ledger();
        follow.iter().try_fold(last, |head, entry| entry.verify_after(head).map(|()| entry.head())).unwrap();
        prop_assert_eq!(state.ledger_head(), follow.last().unwrap().head(), "the mark is the last entry");

        // No timer fires until the restore is confirmed, and the invariants hold throughout.
        let far = now.plus(Span::days(400));
        prop_assert!(state.collect_ready_work(NodeId(1), far).iter().all(|work| work.step.is_check_only()));
        for command in [Tick {}.into(), ConfirmRestore { reason: "looked at".into() }.into(), Command::from(Tick {})] {
            let before = state.clone();
            let stamped = StampedCommand { at: now.plus(Span::minutes(1)), actor: "bob".into(), command };
            let rotations = state.rotations().len();
            let outcome = state.apply(&stamped);
            prop_assert!(outcome.is_ok());
            prop_assert!(before.is_observing() == (state.is_observing() || stamped.command.tag() == 131));
            prop_assert!(!state.is_observing() || state.rotations().len() == rotations, "a schedule fired");
            invariants::check(&before, &state, &stamped, &outcome);
        }
        prop_assert!(!state.is_observing());
        state.assert_derived();
    }

    #[test]
    fn a_ledger_that_lacks_an_entry_or_has_it_changed_is_refused(
        moves in sequences(), cut in any::<prop::sample::Index>(), which in any::<prop::sample::Index>(), changed: bool,
    ) {
        let (_, mut backup, mut entries, now) = history(&moves, cut.index(moves.len()));
        if entries.len() > 1 {
            // Skip the last entry, because no later entry would reveal that it is missing.
            let which = which.index(entries.len() - 1);
            if changed {
                entries[which].body[0] ^= 1;
            } else {
                entries.remove(which);
            }
            let refused = backup.restore(entries.into_iter().map(Ok::<_, LedgerChainError>), &restore_params(now));
            prop_assert!(refused.is_err());
        }
    }
}

fn check_versions(truth: &State, state: &State) {
    for (key, true_version) in truth.versions().iter() {
        let version = state.versions().get(key).unwrap_or_else(|| panic!("{key:?} may be used again"));
        assert!(true_version.state.is_live() || !version.state.is_live(), "{key:?} has come back to life");
        assert!(
            true_version.state < VersionState::Destroyed || version.sealed.is_none(),
            "{key:?} has its secret"
        );
    }
    for credential in state.credentials().values() {
        let expected = truth.credentials().get(&credential.name).unwrap();
        assert!(
            credential.current.is_none() || credential.current == expected.current,
            "of `{}`",
            credential.name
        );
        let lost = state.lost().get(&credential.name).map(|lost| lost.version);
        assert_eq!(credential.current.or(lost), expected.current, "a lost version is recorded as lost");
        let active =
            state.versions_of(&credential.name).filter(|version| version.state == VersionState::Active);
        let active: Vec<u32> = active.map(|version| version.number).collect();
        assert_eq!(active, credential.current.into_iter().collect::<Vec<_>>());
    }
}

fn check_pauses(truth: &State, backup: &State, state: &State) {
    if backup.level() < Level::SIXTH {
        return;
    }
    for (name, restored) in state.schedules().iter() {
        assert_eq!(restored.paused, truth.schedules().get(name).unwrap().paused, "the pause of `{name}`");
    }
}

fn check_other_tables(truth: &State, backup: &State, state: &State) {
    for (id, _) in truth.grants().iter().filter(|(_, grant)| grant.ended.is_some()) {
        let known = state.grants().get(id).unwrap();
        assert!(known.stage >= GrantStage::Retire && known.ended.is_some(), "{id} has come back to life");
    }
    for (name, token) in truth.tokens().iter().filter(|(_, token)| token.revoked.is_some()) {
        assert!(
            state.tokens().get(name).is_none_or(|restored| restored.revoked.is_some()),
            "`{name}`: {token:?}"
        );
    }
    assert!(truth.departures().iter().eq(state.departures().iter()), "departures");
    assert!(truth.directory_users().iter().eq(state.directory_users().iter()), "directory users");
    assert!(truth.revocations().iter().eq(state.revocations().iter()), "revocations and holds");
    check_removed(truth.identities(), backup.identities(), state.identities());
    check_removed(truth.targets(), backup.targets(), state.targets());
    check_removed(truth.credentials(), backup.credentials(), state.credentials());
    check_removed(truth.schedules(), backup.schedules(), state.schedules());
    check_removed(truth.freezes(), backup.freezes(), state.freezes());
    check_removed(truth.consumers(), backup.consumers(), state.consumers());

    assert_eq!(state.revision(), truth.revision(), "the feed continues at the same revision");
    assert!(truth.now() <= state.now());
    assert!(
        truth
            .events()
            .iter()
            .map(|(revision, event)| (revision, &event.about, event.kind))
            .eq(state.events().iter().map(|(revision, event)| (revision, &event.about, event.kind)))
    );
    for (name, expected) in truth.consumers().iter() {
        let Some(row) = state.consumers().get(name) else { continue };
        if backup.consumers().get(name).is_some_and(|old| old.since == expected.since) {
            assert!(expected.delivered <= row.delivered, "a cursor of `{name}` went back");
            assert!(expected.received.cursor() <= row.received.cursor());
            assert!(expected.enforced.cursor() <= row.enforced.cursor());
        }
    }
}

fn check_removed<V: Row<Key: std::fmt::Display>>(truth: &Table<V>, backup: &Table<V>, state: &Table<V>) {
    for (name, _) in backup.iter().filter(|(name, _)| !truth.contains(name)) {
        assert!(!state.contains(name), "`{name}` was removed");
    }
}
