//! Truncated ledgers: a revocation that only a consumer recorded survives the restore.

use std::collections::{BTreeMap, BTreeSet};

use fuzzing::property_config;
use proptest::prelude::*;

use super::{invariants, moves::Move, restore::history, sequences};
use crate::{
    RestoreParams, State,
    apply::tests::restore_params,
    command::{ConfirmRestore, StampedCommand},
    feed::event::{Event, EventKind, EventSubject, ReasonCode},
    ledger::{FeedRecord, LedgerChainError, LedgerEntry, LedgerFact, RecordedState},
    name::CredentialName,
    time::Span,
};

/// The true state, the backup, a truncated ledger, and the last revision that those two know.
struct Scene {
    truth: State,
    backup: State,
    entries: Vec<LedgerEntry>,
    known: u64,
    params: RestoreParams,
}

fn scene(moves: &[Move], cut: usize, end: prop::sample::Index) -> Scene {
    let (truth, backup, mut entries, now) = history(moves, cut);
    entries.truncate(end.index(entries.len() + 1));
    let mut reported = entries.iter().filter_map(|entry| {
        let LedgerFact::Event(event) = entry.statement().unwrap().fact else { return None };
        Some(event.revision)
    });
    let known = reported.next_back().unwrap_or_default().max(backup.revision());
    Scene { truth, backup, entries, known, params: restore_params(now) }
}

impl Scene {
    fn restore(&self, records: FeedRecord) -> (State, u64) {
        let mut state = self.backup.clone();
        let entries = self.entries.iter().cloned().map(Ok::<_, LedgerChainError>);
        let summary = state
            .restore(entries, &RestoreParams { consumer_records: records, ..self.params.clone() })
            .unwrap();
        (state, summary.from_consumers)
    }
}

impl Scene {
    /// The versions that have ended according to the backup and the ledger alone.
    fn dead(&self) -> BTreeSet<(CredentialName, u32)> {
        let mut states: BTreeMap<_, _> =
            self.backup.versions().iter().map(|(key, row)| (key.clone(), row.state)).collect();
        for entry in &self.entries {
            if let LedgerFact::Version(row) = entry.statement().unwrap().fact {
                states.insert((row.credential, row.number), row.state);
            }
        }
        states.into_iter().filter(|(_, state)| !state.is_live()).map(|(key, _)| key).collect()
    }
}

fn full_feed_record(truth: &State) -> FeedRecord {
    let mut records = FeedRecord::default();
    truth.events().values().for_each(|event| records.add_event(event.clone()).unwrap());
    records
}

proptest! {
    #![proptest_config(property_config(300))]

    #[test]
    fn a_revocation_recorded_by_a_consumer_survives_a_restore(
        moves in sequences(), cut in any::<prop::sample::Index>(), end in any::<prop::sample::Index>(),
    ) {
        let scene = scene(&moves, cut.index(moves.len()), end);
        let records = full_feed_record(&scene.truth);
        prop_assert_eq!(records.complete_up_to(scene.known), scene.truth.revision());
        let (mut state, reported) = scene.restore(records);
        prop_assert_eq!(reported, scene.truth.revision() - scene.known);
        prop_assert_eq!(state.revision(), scene.truth.revision());
        check_revocations(&scene.truth, &state);
        state.assert_derived();
        prop_assert!(state.audit().verify(state.audit_head()).is_ok());

        // The consumer's records are now in the ledger, so the next restore applies them too.
        let last = scene.entries.last().map_or(scene.backup.ledger_head(), LedgerEntry::head);
        let stated = state.drain_ledger();
        stated.iter().try_fold(last, |head, entry| entry.verify_after(head).map(|()| entry.head())).unwrap();
        let longer = scene.entries.iter().chain(&stated).cloned().map(Ok::<_, LedgerChainError>);
        let mut restored_again = scene.backup.clone();
        restored_again.restore(longer, &scene.params).unwrap();
        check_revocations(&scene.truth, &restored_again);
        prop_assert_eq!(restored_again.revision(), scene.truth.revision());

        let before = state.clone();
        let command = ConfirmRestore { reason: "looked at".into() }.into();
        let stamped = StampedCommand { at: scene.params.at.plus(Span::minutes(1)), actor: "bob".into(), command };
        let outcome = state.apply(&stamped);
        prop_assert!(outcome.is_ok());
        invariants::check(&before, &state, &stamped, &outcome);
        state.assert_derived();
    }

    #[test]
    fn a_ledger_truncated_mid_command_still_applies_its_revocation_events(
        moves in sequences(), cut in any::<prop::sample::Index>(), end in any::<prop::sample::Index>(),
    ) {
        let scene = scene(&moves, cut.index(moves.len()), end);
        let (mut state, _) = scene.restore(FeedRecord::default());
        let reported = state.events().values().filter(|event| event.kind == EventKind::CredentialRevoked);
        for event in reported.filter(|event| event.reason != ReasonCode::Hold) {
            let EventSubject::Version { credential, version } = &event.about else { continue };
            let row = state.versions().get(&(credential.clone(), *version)).unwrap();
            prop_assert!(!row.state.is_live(), "`{credential}@{version}` has come back to life");
        }
        state.assert_derived();
        let before = state.clone();
        let command = ConfirmRestore { reason: "looked at".into() }.into();
        let stamped = StampedCommand { at: scene.params.at.plus(Span::minutes(1)), actor: "bob".into(), command };
        let outcome = state.apply(&stamped);
        invariants::check(&before, &state, &stamped, &outcome);
    }

    #[test]
    fn consumer_records_cannot_revive_a_version(
        moves in sequences(), cut in any::<prop::sample::Index>(), end in any::<prop::sample::Index>(),
    ) {
        let scene = scene(&moves, cut.index(moves.len()), end);
        let (without, _) = scene.restore(FeedRecord::default());
        let mut forged = FeedRecord::default();
        let mut revision = scene.known;
        for version in without.versions().values() {
            let credential = version.credential.clone();
            let about = EventSubject::Version { credential: credential.clone(), version: version.number };
            for kind in [EventKind::CredentialRotated, EventKind::CredentialRestored, EventKind::HoldLifted] {
                revision += 1;
                let target = "pg-main".parse().unwrap();
                let (at, deadline) = (scene.params.at, scene.params.at);
                let reason = ReasonCode::Superseded;
                let about = about.clone();
                forged.add_event(Event { revision, at, kind, about, target, reason, revocation: None, deadline, escalated: false })
                    .unwrap();
            }
            forged.add_snapshot(revision, [((credential, version.number), RecordedState::Active)].into()).unwrap();
        }
        let (state, _) = scene.restore(forged);
        for key in scene.dead() {
            prop_assert!(!state.versions().get(&key).unwrap().state.is_live(), "{key:?} has come back to life");
        }
        for id in without.revocations().values().filter(|row| row.lifted.is_none()).map(|row| row.id) {
            prop_assert!(state.revocations().get(&id).unwrap().lifted.is_none(), "{id} was lifted");
        }
        state.assert_derived();
    }
}

fn check_revocations(truth: &State, state: &State) {
    for event in truth.events().values() {
        let is_hold = event.reason == ReasonCode::Hold;
        match &event.about {
            EventSubject::Version { credential, version } => {
                let key = (credential.clone(), *version);
                let row = state.versions().get(&key).unwrap_or_else(|| panic!("{key:?} may be used again"));
                if event.kind == EventKind::CredentialRevoked && !is_hold {
                    assert!(!row.state.is_live(), "{key:?} has come back to life");
                }
                let held = truth.is_held(credential, *version);
                let known =
                    state.credentials().contains(credential) && truth.credentials().contains(credential);
                let reported = event.kind == EventKind::CredentialRevoked && is_hold;
                assert!(
                    !(held && known && reported) || state.is_held(credential, *version),
                    "{key:?} was held"
                );
            }
            EventSubject::Grant(id) => {
                let open =
                    state.grants().get(id).is_some_and(|row| row.ended.is_none() && !row.stage.is_terminal());
                assert!(!open, "{id} has come back to life");
            }
        }
    }
}
