//! Reports from gates: their fixed passwords, which a revocation for compromise invalidates, and their limit usage.

use super::{
    Machine,
    machine::{consumer, revoke, sealed},
    name,
};
use crate::{
    command::{
        AddFingerprintKey, AttachFingerprints, Command, PutConsumer, RaiseLevel, ReleaseCredential,
        RemoveConsumer, ReportLimitUse, ReportPasswords,
    },
    features::{
        gates::{
            gate_password::{FixedPassword, GatePasswords, PasswordStatus, ReportedPassword},
            limits::{LimitCounter, LimitCounters, LimitUse, ReportedUse},
        },
        leaks::{fingerprint::FingerprintedValue, incident::SecretStatus},
    },
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    ledger::LedgerChainError,
    level::Level,
    name::RevocationId,
    process::attempt::{
        PlaceStatus::{self, CannotBeAsked, NotReached, Refused},
        Step,
    },
    refusal::Code,
    resource::{consumer::ConsumerSettings, credential::LeakAction, notification::ResourceSelector},
    restore::RestoreParams,
    sealed::Fingerprint,
    table::Row as _,
    time::{Span, Time},
};

const FIRST: RevocationId = RevocationId(1);

#[test]
fn a_compromise_invalidates_the_password_and_evidence_tracks_the_reports() {
    let mut machine = with_gate();
    machine.ok(report(1, false));
    assert!(!report(1, false).changes_state(&machine.state));
    compromise(&mut machine);
    assert_eq!(report(1, false).revoked_listeners(&machine.state), [("legacy", FIRST)]);
    assert_eq!((evidence(&machine), findings(&machine)), (vec![(Some("legacy"), NotReached)], vec![]));
    machine.wait(Span::seconds(5));
    assert_eq!(findings(&machine), [Kind::EndOutstanding]);

    machine.ok(report(1, true));
    assert_eq!(evidence(&machine), [(Some("legacy"), Refused)]);
    assert_eq!(findings(&machine), [Kind::ReplacementMissing]);
    machine.ok(report(2, false));
    assert!(report(2, false).revoked_listeners(&machine.state).is_empty());
    assert_eq!((evidence(&machine), findings(&machine)), (vec![(Some("legacy"), Refused)], vec![]));

    machine.ok(RemoveConsumer { name: name("edge") });
    machine.ok(gate("other"));
    let moved = ReportPasswords { gate: name("other"), ..report(1, false) };
    assert_eq!(moved.revoked_listeners(&machine.state), [("legacy", FIRST)]);
}

#[test]
fn a_leak_stays_open_until_the_gate_refuses_its_fixed_password() {
    let mut machine = with_gate();
    let lookup = Fingerprint([7; Fingerprint::BYTES]);
    let with_lookup = |is_refused| {
        let mut report = report(1, is_refused);
        report.passwords[0].lookup = Some(lookup);
        report
    };
    machine.ok(with_lookup(false));
    let found = machine.state.gate_password_matches()[&lookup][0].clone();
    let status = |machine: &Machine| machine.state.secret_status(&found, machine.now).0;
    assert_eq!(status(&machine), SecretStatus::Works);

    machine.ok(super::incident::report(found.subject.clone(), Some(LeakAction::Revoke)));
    assert_eq!(with_lookup(false).revoked_listeners(&machine.state), [("legacy", FIRST)]);
    assert_eq!((status(&machine), machine.credential().rotation), (SecretStatus::Ending, None));
    assert!(machine.state.incidents().values().all(|leak| leak.closed_at.is_none()));
    machine.ok(with_lookup(true));
    assert_eq!(status(&machine), SecretStatus::Refused);
}

#[test]
fn only_a_compromise_invalidates_the_password_even_for_a_revoked_version() {
    let mut machine = with_gate();
    machine.ok(report(1, false));
    let version = |code| revoke(RevocationSubject::Version(name("orders-db"), 1), code);
    machine.ok(version(ReasonCode::Superseded));
    assert!(report(1, false).revoked_listeners(&machine.state).is_empty() && evidence(&machine).is_empty());

    machine.ok(version(ReasonCode::KeyCompromise));
    assert_eq!(report(1, false).revoked_listeners(&machine.state), [("legacy", RevocationId(2))]);
    machine.ok(report(2, false));
    machine.ok(version(ReasonCode::KeyCompromise));
    assert!(
        report(2, false).revoked_listeners(&machine.state).is_empty(),
        "a repeat does not end the new password"
    );
    machine.refused(Code::UnknownConsumer, ReportPasswords { gate: name("none"), ..report(1, false) });
}

#[test]
fn a_compromised_version_spares_only_a_password_that_is_known_to_differ() {
    let [same, other] = [7, 8].map(|byte| Some(Fingerprint([byte; Fingerprint::BYTES])));
    let version = || RevocationSubject::Version(name("orders-db"), 1);
    for (level, subject, of_version, of_password, is_ended) in [
        (Level::SIXTH, version(), other, same, false),
        (Level::SIXTH, version(), same, same, true),
        (Level::SIXTH, version(), None, same, true),
        (Level::SIXTH, version(), other, None, true),
        (Level::SIXTH, RevocationSubject::Credential(name("orders-db")), other, same, true),
        (Level::FIFTH, version(), other, same, true),
    ] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: level });
        machine.ok(gate("edge"));
        machine.ok(AddFingerprintKey { sealed: sealed(5) });
        if let Some(fingerprint) = of_version {
            let values =
                machine.state.values_without_fingerprints(None).map(|(location, value)| FingerprintedValue {
                    location,
                    sealed_digest: value.digest(),
                    fingerprints: vec![fingerprint],
                });
            let attach = AttachFingerprints { values: values.collect() };
            machine.ok(attach);
        }
        let mut reported = report(1, false);
        reported.passwords[0].lookup = of_password;
        machine.ok(reported.clone());
        machine.ok(revoke(subject.clone(), ReasonCode::KeyCompromise));
        let ended = reported.revoked_listeners(&machine.state).len();
        assert_eq!(ended, usize::from(is_ended), "{level:?} {subject} {of_version:?} {of_password:?}");
    }
}

#[test]
fn a_listener_that_accepts_a_revoked_value_stays_in_the_evidence_after_the_event_is_pruned() {
    let mut machine = with_gate();
    let fingerprint = Fingerprint([7; Fingerprint::BYTES]);
    machine.ok(AddFingerprintKey { sealed: sealed(5) });
    let values = machine.state.values_without_fingerprints(None).map(|(location, value)| {
        FingerprintedValue { location, sealed_digest: value.digest(), fingerprints: vec![fingerprint] }
    });
    let attach = AttachFingerprints { values: values.collect() };
    machine.ok(attach);
    let mut reported = report(1, false);
    reported.passwords[0].lookup = Some(fingerprint);
    machine.ok(reported);
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Superseded));
    assert_eq!(evidence(&machine), [(Some("legacy"), PlaceStatus::Works)]);
    machine.state.prune_event(1);
    assert_eq!(evidence(&machine), [(Some("legacy"), PlaceStatus::Works)]);
}

#[test]
fn a_pruned_event_keeps_its_revocation_for_a_gate_only_from_level_6() {
    for level in [Level::FIFTH, Level::SIXTH] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: level });
        let fingerprint = Fingerprint([7; Fingerprint::BYTES]);
        machine.ok(AddFingerprintKey { sealed: sealed(5) });
        let values = machine.state.values_without_fingerprints(None).map(|(location, value)| {
            FingerprintedValue { location, sealed_digest: value.digest(), fingerprints: vec![fingerprint] }
        });
        let attach = AttachFingerprints { values: values.collect() };
        machine.ok(attach);
        let id = machine.trigger();
        machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        machine.ok(gate("edge"));
        let mut reported = report(1, false);
        reported.passwords[0].lookup = Some(fingerprint);
        machine.ok(reported);
        machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::Superseded));
        let revocation = machine.state.revocations().get(&FIRST).unwrap().clone();
        assert_eq!(revocation.revisions.len(), 2, "{level:?}");
        assert!(machine.state.revocations_needed_by_gates()(&revocation), "{level:?}");

        let version = machine.state.versions().get(&(name("orders-db"), 1)).unwrap();
        let revision = version.revoked_revision.unwrap();
        machine.state.prune_event(revision);
        let is_needed = machine.state.revocations_needed_by_gates()(&revocation);
        assert_eq!(is_needed, level == Level::SIXTH, "{level:?}");
    }
}

#[test]
fn a_credential_is_not_released_while_a_gate_serves_it() {
    let release = || ReleaseCredential { name: name("orders-db"), reason: "moved".into() };
    let mut machine = with_gate();
    machine.ok(report(1, false));
    machine.refused(Code::InUse, release());

    let mut edge = gate("edge");
    edge.subscription.all = false;
    machine.ok(edge.clone());
    edge.subscription.credentials.insert(name("orders-db"));
    machine.ok(PutConsumer { name: name("agents"), ..edge });
    machine.refused(Code::InUse, release());
    machine.ok(RemoveConsumer { name: name("agents") });
    machine.ok(release());
}

#[test]
fn a_credential_that_a_gate_has_read_is_not_released_under_any_subscription() {
    let release = || ReleaseCredential { name: name("orders-db"), reason: "moved".into() };
    for is_by_target in [false, true] {
        let (mut machine, mut edge) = (with_gate(), gate("edge"));
        if is_by_target {
            edge.subscription.all = false;
            edge.subscription.targets.insert(machine.credential().target);
            // A subscription by target covers only the credentials of the consumer's own team.
            edge.owner
                .clone_from(&machine.state.identities().get(&machine.credential().identity).unwrap().owner);
            machine.ok(edge.clone());
        }
        machine.ok(crate::command::RecordSecretRead {
            credential: name("orders-db"),
            version: 1,
            reader: Some(name("edge")),
            address: String::new(),
        });
        assert_eq!(machine.state.readers_of(&machine.credential()).len(), 1, "by target: {is_by_target}");
        machine.refused(Code::InUse, release());
        edge.subscription.all = false;
        edge.subscription.targets.clear();
        machine.ok(edge);
        machine.ok(release());
    }
}

#[test]
fn an_unreported_gate_stays_in_the_evidence_until_its_password_changes() {
    let mut machine = with_gate();
    machine.ok(ReportPasswords { passwords: Vec::new(), is_complete: false, ..report(1, false) });
    compromise(&mut machine);
    assert_eq!(
        (evidence(&machine), findings(&machine)),
        (vec![(None, CannotBeAsked)], vec![Kind::EndOutstanding])
    );
    machine.ok(gate("later"));
    machine.ok(report(1, false));
    assert_eq!(evidence(&machine), [(Some("legacy"), CannotBeAsked)]);
    assert_eq!(findings(&machine), [Kind::EndOutstanding], "the listener's finding replaces the gate's");
    machine.ok(report(2, false));
    assert_eq!(evidence(&machine), []);
}

#[test]
fn a_gate_that_runs_only_on_standard_input_settles_a_compromise_with_a_new_password() {
    let mut machine = with_gate();
    machine.ok(PutConsumer {
        settings: ConsumerSettings { gate: true, ..Default::default() },
        ..consumer("edge", false)
    });
    let on_stdio = |fingerprint| ReportPasswords { is_complete: false, ..report(fingerprint, false) };
    machine.ok(on_stdio(1));
    compromise(&mut machine);
    machine.wait(Span::seconds(5));
    assert_eq!(findings(&machine), [Kind::EndOutstanding]);
    machine.ok(on_stdio(2));
    assert_eq!((evidence(&machine), findings(&machine)), (vec![(Some("legacy"), Refused)], vec![]));
    assert_eq!(on_stdio(1).revoked_listeners(&machine.state), [("legacy", FIRST)]);
}

#[test]
fn a_restore_invalidates_known_passwords_and_marks_others_unverified() {
    let mut machine = with_gate();
    machine.ok(report(1, false));
    machine.state.drain_ledger();
    let (mut restored, backup_at) = (machine.state.clone(), machine.now);
    machine.wait(Span::seconds(1));
    machine.ok(report(2, false));
    compromise(&mut machine);
    let params = RestoreParams { backup_at, ..super::restore_params(machine.now) };
    restored
        .restore(machine.state.drain_ledger().into_iter().map(Ok::<_, LedgerChainError>), &params)
        .unwrap();
    machine.state = restored;
    assert_eq!(report(1, false).revoked_listeners(&machine.state), [("legacy", FIRST)]);
    machine.ok(report(2, false));
    assert_eq!(evidence(&machine), [(Some("legacy"), CannotBeAsked)]);
    assert_eq!(findings(&machine), [Kind::EndOutstanding]);
}

#[test]
fn limit_counters_are_merged_without_loss_and_reset_after_an_idle_period() {
    let mut machine = with_gate();
    let rows = |machine: &Machine| machine.state.limit_use(&name("orders"), "chat", machine.now).rows;
    for counter in 1..=300 {
        machine.ok(limit_use(counter, 2));
    }
    machine.ok(limit_use(300, 1));
    assert_eq!(rows(&machine), 600);
    machine.wait(Span::hours(2));
    assert_eq!(rows(&machine), 0);
}

#[test]
fn the_rows_keep_their_numbers_and_fields() {
    let ended = PasswordStatus::Ended { by: RevocationId(3), refused: Some(Time(4)), is_replaced: true };
    let password = FixedPassword {
        lookup: None,
        listener: "l".into(),
        credential: name("c"),
        fingerprint: [7; 16],
        status: ended,
    };
    let passwords = GatePasswords { reported: Some(Time(2)), passwords: vec![password] };
    let counter =
        LimitCounter { id: 1, used: LimitUse { rows: 2, bytes: 3, requests: 4 }, updated_at: Time(5) };
    let all = (
        passwords,
        PasswordStatus::Accepted,
        PasswordStatus::Unverified(FIRST),
        LimitCounters(vec![counter]),
    );
    // JSON shows the names that the tagged encoding stores.
    insta::assert_snapshot!("gate-rows", serde_json::to_string(&all).unwrap());
    assert_eq!([GatePasswords::TAG, LimitCounters::TAG], [161, 162]);
}

/// A move of the property tests.
pub(super) fn any_move(number: u8) -> Command {
    match number % 4 {
        0 => limit_use(u64::from(number % 3), u64::from(number)).into(),
        _ => report(number % 3, number.is_multiple_of(2)).into(),
    }
}

pub(super) fn limit_use(counter: u64, rows: u64) -> ReportLimitUse {
    let (task, used) =
        ((name("orders"), "chat".to_owned(), Time(0)), LimitUse { rows, bytes: 2, requests: 3 });
    ReportLimitUse { gate: name("edge"), counters: vec![ReportedUse { task, counter, used }] }
}

pub(super) fn report(fingerprint: u8, is_refused: bool) -> ReportPasswords {
    let (listener, credential) = ("legacy".to_owned(), name("orders-db"));
    let password =
        ReportedPassword { lookup: None, listener, credential, fingerprint: [fingerprint; 16], is_refused };
    ReportPasswords { gate: name("edge"), passwords: vec![password], is_complete: true }
}

fn with_gate() -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(gate("edge"));
    machine
}

fn gate(text: &str) -> PutConsumer {
    PutConsumer { settings: ConsumerSettings { gate: true, ..Default::default() }, ..consumer(text, true) }
}

fn compromise(machine: &mut Machine) {
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
}

fn evidence(machine: &Machine) -> Vec<(Option<&str>, PlaceStatus)> {
    let all = machine.state.password_evidence(machine.state.revocations().get(&FIRST).unwrap());
    all.into_iter().map(|entry| (entry.listener, entry.status)).collect()
}

/// The kinds of the findings about gates.
fn findings(machine: &Machine) -> Vec<Kind> {
    let kinds = [Kind::EndOutstanding, Kind::ReplacementMissing];
    let all = machine.state.findings_of_kinds(kinds, &ResourceSelector::default(), machine.now, &[].into());
    all.into_iter()
        .filter(|finding| finding.object.starts_with("consumer/"))
        .map(|finding| finding.kind)
        .collect()
}
