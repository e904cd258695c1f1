//! Fingerprints outlive their values and rows, within bounds.

use super::{
    Machine,
    access::token,
    findings::finding_objects,
    keys::sealed_under,
    lease,
    machine::{adopt, credential, identity, revoke, sealed, single},
    name,
    workers::{backup, restored},
};
use crate::{
    State,
    access::token::{Role, TokenTerms},
    caps,
    cluster::key::FingerprintKey,
    command::{
        AddFingerprintKey, AdoptedSecret, AttachFingerprints, Command, IssueToken, LiftRevocation,
        PruneHistory, PutCredential, RaiseLevel, RecordDeparture, RecordSecretRead, RefreshToken,
        ReleaseCredential, RemoveIdentity, RevokeToken,
    },
    features::leaks::fingerprint::{
        EndedValue, FingerprintedValue, LeakSubject, RemovedSubject, SubjectFingerprints,
        ValueStatus::{self, Removed, Replaced, Stored},
    },
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::GrantId,
    outcome::CommandEffect,
    process::{
        attempt::{Job, Step, StepOutcome},
        grant::Grant,
    },
    sealed::{Ciphertext, Fingerprint, SecretLocation},
    table::Row,
    time::{Span, Time},
};

fn fingerprint(number: u64) -> Fingerprint {
    Fingerprint(u128::from(number).to_be_bytes())
}

fn value(number: u64) -> Ciphertext {
    sealed(2).with_fingerprints(&[fingerprint(number)])
}

fn version(number: u32) -> LeakSubject {
    LeakSubject::Version(name("orders-db"), number)
}

fn find(state: &State, number: u64) -> Vec<(LeakSubject, ValueStatus)> {
    state.find_by_fingerprint(fingerprint(number)).map(|found| (found.subject, found.status)).collect()
}

fn token_status(state: &State, secret: u8) -> Vec<ValueStatus> {
    state.find_by_token_hash(&[secret; 32]).map(|found| found.status).collect()
}

/// Gives the same fingerprint to every value that has none.
fn backfill(state: &State, number: u64) -> AttachFingerprints {
    let values = state.values_without_fingerprints(None).map(|(location, sealed)| FingerprintedValue {
        location,
        sealed_digest: sealed.digest(),
        fingerprints: vec![fingerprint(number)],
    });
    AttachFingerprints { values: values.collect() }
}

fn with_key(mut machine: Machine) -> Machine {
    machine.ok(RaiseLevel { to: Level::FOURTH });
    machine.ok(AddFingerprintKey { sealed: sealed(5) });
    machine
}

fn rotate_to(machine: &mut Machine, principal: &str, number: u64) {
    let id = machine.trigger();
    let prepared = StepOutcome::Prepared { principal: principal.into(), sealed: value(number) };
    machine.attempt(Job::Rotation(id), Step::Prepare, prepared);
    assert!(!find(&machine.state, number).is_empty(), "a value is known before it is installed");
    machine.run(id);
    machine.wait(Span::hours(1));
    machine.run(id);
}

pub(super) fn any_move(state: &State, number: u8) -> Command {
    match state.active_data_key().filter(|_| state.fingerprint_key().is_none() || number.is_multiple_of(8)) {
        Some(key) => AddFingerprintKey { sealed: sealed_under(key.id, number) }.into(),
        None => backfill(state, number.into()).into(),
    }
}

/// The histories of the property tests are too short to reach a bound.
pub(super) fn check_invariants(before: &State, after: &State) {
    if after.fingerprint_key().is_none() {
        return assert!(after.fingerprints().is_empty() && !after.has_all_fingerprints());
    }
    assert_eq!(after.has_all_fingerprints(), after.values_without_fingerprints(None).next().is_none());
    for (location, sealed) in after.sealed_values_after(None) {
        assert!(sealed.fingerprints().all(|it| after.find_by_fingerprint(it).next().is_some()), "{location}");
    }
    assert!(after.tokens().values().all(|token| after.find_by_token_hash(&token.hash).next().is_some()));
    assert!(before.fingerprints().keys().all(|subject| after.fingerprints().contains(subject)));
}

#[test]
fn older_values_are_backfilled_unless_they_changed_in_the_meantime() {
    let mut machine = with_key(Machine::alternating());
    assert_eq!(machine.ok(AddFingerprintKey { sealed: sealed(6) }), CommandEffect::Unchanged);
    let mut stale = backfill(&machine.state, 1);
    stale.values[0].sealed_digest[0] ^= 1;
    assert_eq!(machine.ok(stale), CommandEffect::Unchanged);
    assert!(!machine.state.has_all_fingerprints());

    let ledger = machine.state.ledger_head();
    machine.ok(backfill(&machine.state, 1));
    assert!(machine.state.has_all_fingerprints());
    assert_eq!(find(&machine.state, 1), [(version(1), Stored)]);
    assert_eq!(machine.version(1).sealed.unwrap().as_bytes(), sealed(1).as_bytes());
    assert_eq!(machine.state.ledger_head(), ledger);
}

#[test]
fn a_value_is_found_after_its_erasure_and_after_the_restore_of_an_earlier_backup() {
    let mut machine = with_key(Machine::alternating());
    machine.ok(backfill(&machine.state, 1));
    let backup = backup(&mut machine);
    rotate_to(&mut machine, "orders_b", 2);
    rotate_to(&mut machine, "orders_a", 1);
    assert_eq!(machine.version(2).sealed, None);
    for state in [&restored(backup, &mut machine), &machine.state] {
        assert_eq!(find(state, 1), [(version(1), Stored), (version(3), Stored)]);
        assert_eq!(find(state, 2), [(version(2), Stored)]);
        assert_eq!(find(state, 3), []);
        state.assert_derived();
    }
}

#[test]
fn a_stream_of_leases_evicts_only_the_oldest_pruned_leases() {
    let mut machine = with_key(Machine::alternating());
    machine.ok(backfill(&machine.state, 0));
    machine.state.resource.versions.remove(&(name("orders-db"), 1));
    let mut other = lease::machine();
    let id = lease::issue_lease(&mut other, lease::issue("nightly"));
    let (template, state) = (lease::lease(&other, id), &mut machine.state);
    // Lease 1 stays, and the others are pruned at once. Commands would take too long.
    for number in 1..=caps::MAX_PRUNED_FINGERPRINTS + 3 {
        let id = GrantId::lease(number);
        state.grant.grants.put(id, Grant { id, sealed: Some(value(number)), ..template.clone() });
        state.discard_ledger_changes();
        if number > 1 {
            state.grant.grants.remove(&id);
            state.discard_ledger_changes();
        }
    }
    assert_eq!(find(state, 0), [(version(1), Removed)]);
    assert_eq!(find(state, 1), [(LeakSubject::Grant(GrantId::lease(1)), Stored)]);
    assert_eq!(find(state, 3), []);
    assert_eq!(find(state, 4), [(LeakSubject::Grant(GrantId::lease(4)), Removed)]);
    assert_eq!(state.fingerprints().len() as u64, caps::MAX_PRUNED_FINGERPRINTS + 2);
    assert_eq!(state.removed_subjects().len() as u64, caps::MAX_PRUNED_FINGERPRINTS + 1);
}

#[test]
fn the_secrets_of_a_token_are_found_after_their_replacement_and_the_reuse_of_its_name() {
    let mut machine = Machine::new();
    let expires = Some(machine.now.plus(caps::TOKEN_IDLE_TIMEOUT));
    machine.ok(IssueToken {
        hash: [1; 32],
        expires,
        terms: TokenTerms::Sliding,
        ..token("job", Role::Backup)
    });
    let (mut machine, mut secret) = (with_key(machine), 1);
    assert_eq!(token_status(&machine.state, 1), [Stored]);
    for _ in 0..200 {
        machine.wait(Span::days(10));
        machine.ok(RefreshToken { name: name("job"), hash: [secret; 32], successor: Some([secret + 1; 32]) });
        secret += u8::from(token_status(&machine.state, secret + 1) == [Stored]);
    }
    let statuses = |state: &State| [1, 2, secret].map(|secret| token_status(state, secret)).concat();
    assert_eq!(statuses(&machine.state), [Replaced, Replaced, Stored]);

    machine.ok(RevokeToken { name: name("job"), reason: "unused".into() });
    machine.wait(caps::HISTORY_RETENTION);
    machine.ok(PruneHistory {});
    machine.ok(IssueToken { hash: [99; 32], expires: None, ..token("job", Role::Auditor) });
    assert_eq!(statuses(&machine.state), [Removed; 3]);
    assert_eq!(token_status(&machine.state, 99), [Stored]);
}

#[test]
fn a_subject_keeps_its_current_fingerprints_and_the_newest_others() {
    let mut machine = with_key(Machine::alternating());
    for number in 1..=caps::MAX_FINGERPRINTS as u64 {
        machine.state.record_fingerprints(&version(1), &[fingerprint(0), fingerprint(number)]);
    }
    assert_eq!([0, 1, 2].map(|number| find(&machine.state, number).len()), [1, 0, 1]);
    machine.state.assert_derived();
    assert_eq!(token_status(&machine.state, 0), [], "a stored fingerprint cannot be passed off as a digest");
}

#[test]
fn a_value_of_the_largest_size_can_carry_fingerprints() {
    let largest = Ciphertext::try_from(vec![1; caps::SEALED_BYTES]).unwrap();
    let attached = largest.with_fingerprints(&[fingerprint(1)]);
    assert_eq!(attached.data_key_id(), largest.data_key_id());
    assert_eq!(Ciphertext::try_from(Vec::from(attached.clone())), Ok(attached));
}

#[test]
fn stored_forms_keep_their_numbers_and_fields() {
    let tags = [SubjectFingerprints::TAG, FingerprintKey::TAG, RemovedSubject::TAG];
    assert_eq!(tags, [230, 231, 232]);
    let mut machine = with_key(Machine::alternating());
    machine.ok(backfill(&machine.state, 1));
    machine.state.resource.versions.remove(&(name("orders-db"), 1));
    machine.state.discard_ledger_changes();
    let commands = &machine.sent[machine.sent.len() - 2..];
    assert!(commands.iter().all(|sent| sent.command.level() == Level::FOURTH));
    let rows = machine.state.records().filter(|record| tags.contains(&record.table));
    let fact = crate::ledger::LedgerFact::Fingerprints {
        subject: LeakSubject::Grant(GrantId(1)),
        fingerprints: vec![fingerprint(1)],
    };
    let token = LeakSubject::Token { name: name("job"), created: Time(2) };
    let others = postcard::to_vec(&(SecretLocation::FingerprintKey, fact, token)).unwrap();
    let encoded = (commands.iter().map(|sent| sent.encode()))
        .chain(rows.flat_map(|record| [record.key, record.value.unwrap()]))
        .chain([others, value(1).into()]);
    let lines: Vec<_> = encoded.map(|bytes| bytes.escape_ascii().to_string()).collect();
    insta::assert_snapshot!("stored-forms", lines.join("\n"));
}

fn adoption(identity: &str, version: u32) -> PutCredential {
    let adopt = Some(AdoptedSecret { version, sealed: value(7), ..adopt(&single()) });
    PutCredential { identity: name(identity), adopt, ..credential("orders-db", single()) }
}

fn with_adopted_value() -> Machine {
    let mut machine = with_key(Machine::with_target());
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(adoption("orders", 1));
    machine
}

#[test]
fn readers_follow_a_value_to_another_identity() {
    let mut machine = with_adopted_value();
    let (credential, address) = (name("orders-db"), String::new());
    machine.ok_by("ada", RecordSecretRead { credential, version: 1, reader: None, address });
    machine.ok(ReleaseCredential { name: name("orders-db"), reason: "new identity".into() });
    machine.ok(identity("billing"));
    machine.ok(adoption("billing", 2));
    machine.ok(RecordDeparture { owner: "ada".into(), has_left: true, reason: "left".into() });
    assert_eq!(finding_objects(&machine, Kind::SecretExposed), ["credential/orders-db"]);
}

#[test]
fn readers_follow_a_value_to_any_name() {
    for (text, next_version) in [("orders-db", 2), ("billing-db", 1)] {
        for (number, removes_identity) in [(7, false), (7, true), (8, false), (8, true)] {
            let mut machine = with_adopted_value();
            let (credential, address) = (name("orders-db"), String::new());
            machine.ok_by("ada", RecordSecretRead { credential, version: 1, reader: None, address });
            machine.ok(ReleaseCredential { name: name("orders-db"), reason: "moved".into() });
            if removes_identity {
                machine.ok(RemoveIdentity { name: name("orders") });
            }
            machine.ok(identity("billing"));
            let adopt =
                Some(AdoptedSecret { version: next_version, sealed: value(number), ..adopt(&single()) });
            machine.ok(PutCredential { name: name(text), adopt, ..adoption("billing", next_version) });
            machine.ok(RecordDeparture { owner: "ada".into(), has_left: true, reason: "left".into() });
            let exposed = finding_objects(&machine, Kind::SecretExposed).len();
            assert_eq!(exposed, usize::from(number == 7), "{text}, {number}, {removes_identity}");
        }
    }
}

#[test]
fn an_owner_who_has_left_knows_an_original_value_under_any_name() {
    for (steps, number, exposed) in [
        ("pause leave release", 7, true),
        ("pause leave handover release", 7, true),
        ("release leave", 7, true),
        ("release leave", 8, false),
        ("release", 7, false),
        ("rotate release leave", 8, false),
    ] {
        let mut machine = with_adopted_value();
        machine.ok(super::machine::schedule("nightly", "orders-db"));
        let owned_by_ledger = |text| crate::command::PutIdentity { owner: "ledger".into(), ..identity(text) };
        for step in steps.split(' ') {
            let reason = step.to_owned();
            let command: Command = match step {
                "pause" => {
                    crate::command::PauseSchedule { name: name("nightly"), reason, until: None }.into()
                }
                "leave" => RecordDeparture { owner: "Payments".into(), has_left: true, reason }.into(),
                "handover" => owned_by_ledger("orders").into(),
                "release" => ReleaseCredential { name: name("orders-db"), reason }.into(),
                _ => {
                    rotate_to(&mut machine, single().next_username(None), 8);
                    continue;
                }
            };
            machine.ok(command);
        }
        machine.ok(owned_by_ledger("billing"));
        let adopt = Some(AdoptedSecret { sealed: value(number), ..adopt(&single()) });
        machine.ok(PutCredential { name: name("billing-db"), adopt, ..adoption("billing", 1) });
        let objects = finding_objects(&machine, Kind::SecretExposed);
        assert_eq!(objects.iter().any(|it| it == "credential/billing-db"), exposed, "{steps}, {number}");
    }
}

#[test]
fn an_adoption_inherits_the_readers_of_all_released_logins_with_its_password() {
    let mut machine = with_key(Machine::with_target());
    machine.ok(RaiseLevel { to: Level::NEWEST });
    let put = |text: &str, number| PutCredential {
        adopt: Some(AdoptedSecret { sealed: value(number), ..adopt(&single()) }),
        ..credential(text, single())
    };
    for (text, number, reader) in [("a", 7, "ada"), ("b", 7, "adam"), ("c", 6, "bo"), ("d", 8, "cy")] {
        machine.ok(put(text, number));
        let read =
            RecordSecretRead { credential: name(text), version: 1, reader: None, address: String::new() };
        machine.ok_by(reader, read);
        machine.ok(ReleaseCredential { name: name(text), reason: "moved".into() });
    }
    machine.ok(put("orders-db", 7));
    let activity = machine.state.identity_activity(&name("orders"));
    let readers = activity.read_by.get(&machine.credential().name).unwrap();
    assert_eq!(Vec::from_iter(readers.keys().map(String::as_str)), ["ada", "adam"]);
}

#[test]
fn a_hold_outlives_a_release_and_its_event() {
    let subjects = [
        RevocationSubject::Version(name("orders-db"), 1),
        RevocationSubject::Credential(name("orders-db")),
        RevocationSubject::Credentials([name("orders-db")].into()),
        RevocationSubject::Identity(name("orders")),
    ];
    for subject in subjects {
        for is_released in [false, true] {
            let mut machine = with_adopted_value();
            let effect = machine.ok(revoke(subject.clone(), ReasonCode::Hold));
            let CommandEffect::Revoked { id, revisions } = effect else { panic!("{effect:?}") };
            for revision in revisions {
                machine.state.prune_event(revision);
            }
            if is_released {
                machine.ok(ReleaseCredential { name: name("orders-db"), reason: "moved".into() });
            }
            let found = machine.state.find_ended_values([Some(&value(7))]);
            assert_eq!(found, [Some(EndedValue::Held("orders-db@1".into(), id))], "{subject}, {is_released}");
            machine.ok(LiftRevocation { id, reason: "false alarm".into() });
            assert_eq!(
                machine.state.find_ended_values([Some(&value(7))]),
                [None],
                "{subject}, {is_released}"
            );
        }
    }
}

#[test]
fn a_former_owner_knows_only_the_value_from_their_time() {
    for (number, exposed) in [(7, 1), (8, 0)] {
        let mut machine = with_adopted_value();
        machine.ok(RecordDeparture { owner: "payments".into(), has_left: true, reason: "left".into() });
        machine.ok(crate::command::PutIdentity { owner: "ledger".into(), ..identity("orders") });
        machine.run(machine.credential().rotation.unwrap());
        machine.ok(ReleaseCredential { name: name("orders-db"), reason: "moved".into() });
        let adopt = Some(AdoptedSecret { version: 3, sealed: value(number), ..adopt(&single()) });
        machine.ok(PutCredential { adopt, ..credential("orders-db", single()) });
        assert_eq!(finding_objects(&machine, Kind::SecretExposed).len(), exposed, "{number}");
    }
}

#[test]
fn a_former_owner_may_know_a_value_that_cannot_be_compared() {
    for (first, second) in [(sealed(2), value(7)), (value(7), sealed(2)), (sealed(2), sealed(2))] {
        let mut machine = with_key(Machine::with_target());
        machine.ok(RaiseLevel { to: Level::NEWEST });
        let put = |version, sealed| PutCredential {
            adopt: Some(AdoptedSecret { version, sealed, ..adopt(&single()) }),
            ..credential("orders-db", single())
        };
        machine.ok(put(1, first));
        machine.ok(RecordDeparture { owner: "payments".into(), has_left: true, reason: "left".into() });
        machine.ok(crate::command::PutIdentity { owner: "ledger".into(), ..identity("orders") });
        machine.run(machine.credential().rotation.unwrap());
        machine.ok(ReleaseCredential { name: name("orders-db"), reason: "moved".into() });
        machine.ok(put(3, second));
        assert_eq!(finding_objects(&machine, Kind::SecretExposed), ["credential/orders-db"]);
    }
}
