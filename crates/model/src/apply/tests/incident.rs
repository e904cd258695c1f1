//! Leak incidents: each response, its deadline and its timeline.

use super::{
    access::token,
    findings::{finding_objects, findings_of},
    lease,
    machine::{Machine, adopt, alternating, consumer, credential, failed, name, overlapping, revoke, target},
    untouched::{deferred, freeze},
    workers::{backup, restored},
};
use crate::{
    State,
    access::token::Role,
    caps,
    command::{
        AbortRotation, AdoptedSecret, Command, ConfirmRestore, ConfirmStep, IssueToken, LiftRevocation,
        PutCredential, PutTarget, RaiseLevel, RecordLeakCheck, ReleaseCredential, ReportLeak,
    },
    features::leaks::{
        fingerprint::{FingerprintMatch, LeakSubject, ValueStatus},
        incident::{Leak, LeakProgress, LeakState, SecretStatus},
    },
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::{LeakId, RevocationId, RotationId},
    outcome::CommandEffect,
    process::attempt::{FailureClass, Job, Step},
    refusal::Code,
    resource::credential::{
        CredentialSettings,
        LeakAction::{self, Alert, ReplaceFirst, Revoke},
        VersionState::{Active, Revoked, Tainted},
    },
    table::Row,
    time::{Span, Time},
};

pub(super) fn report(subject: LeakSubject, action: Option<LeakAction>) -> ReportLeak {
    ReportLeak {
        found: FingerprintMatch { subject, status: ValueStatus::Stored },
        action,
        source: "gitleaks".into(),
        location: "app.env:3".into(),
        reason: String::new(),
        leaked_at: Some(Time(5)),
    }
}

fn version(number: u32) -> LeakSubject {
    LeakSubject::Version(name("orders-db"), number)
}

fn with_policy(on_leak: LeakAction, leak_deadline: Span) -> PutCredential {
    let settings = CredentialSettings { on_leak, leak_deadline, ..Default::default() };
    PutCredential { settings, ..credential("orders-db", alternating()) }
}

fn machine() -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::FOURTH });
    machine.ok(consumer("edge", true));
    machine
}

impl Machine {
    fn report_leak(&mut self, subject: LeakSubject, action: impl Into<Option<LeakAction>>) -> LeakId {
        let effect = self.ok(report(subject, action.into()));
        let CommandEffect::Reported(id) = effect else { panic!("{effect:?}") };
        id
    }

    fn newest_leak(&self) -> &Leak {
        self.state.incidents().values().next_back().unwrap()
    }

    fn leak_progress(&self) -> LeakProgress {
        self.state.leak_progress(self.newest_leak())
    }

    fn running_rotation(&self) -> RotationId {
        self.credential().rotation.unwrap()
    }

    fn switch_consumer(&mut self) {
        self.deliver("edge");
        self.enforce("edge", self.newest_leak().replacement_revision.unwrap());
    }
}

pub(super) fn any_move(state: &State, a: u8, b: u8) -> Command {
    let versions = state.versions().keys().map(|(name, number)| LeakSubject::Version(name.clone(), *number));
    let grants =
        state.grants().values().filter(|row| row.principal.is_some()).map(|row| LeakSubject::Grant(row.id));
    let tokens =
        state.tokens().values().map(|row| LeakSubject::Token { name: row.name.clone(), created: row.issued });
    let matches: Vec<_> = versions.chain(grants).chain(tokens).collect();
    let action = [None, Some(ReplaceFirst), Some(ReplaceFirst), Some(Revoke)][usize::from(b % 4)];
    match matches.get(usize::from(a) % (matches.len() + 1)) {
        Some(subject) => report(subject.clone(), action).into(),
        None => RecordLeakCheck { checked: 1, matched: 1, matches }.into(),
    }
}

pub(super) fn check_invariants(before: &State, after: &State) {
    for leak in after.incidents().values() {
        let status = after.secret_status(&leak.found, after.now()).0;
        assert!(leak.closed_at.is_none() || !status.is_accepted(), "{leak:?} was closed too early");
        let is_due = leak.action == Revoke || leak.is_past_deadline;
        let is_kept_token = matches!(leak.found.subject, LeakSubject::Token { .. }) && leak.refusal.is_some();
        assert!(!is_due || status != SecretStatus::Works || is_kept_token, "{leak:?} was not revoked");
        assert!(before.incidents().get(&leak.id).is_none_or(|old| old.action <= leak.action));
    }
}

#[test]
fn a_repeated_report_can_only_escalate() {
    let mut machine = machine();
    let id = machine.report_leak(version(1), None);
    assert_eq!((machine.leak_progress().state, machine.credential().rotation), (LeakState::Open, None));
    assert_eq!(machine.leak_progress().secret.dependents, ["consumer/edge", "workload/orders-api"]);
    assert_eq!(finding_objects(&machine, Kind::SecretLeaked), ["leak/leak-1"]);
    assert_eq!(machine.state.repeated_leak(&report(version(1), None)), Some(id));

    machine.ok(with_policy(ReplaceFirst, Span::minutes(1)));
    let deadline = machine.now.plus(Span::minutes(1));
    for action in [None, Some(Alert), Some(ReplaceFirst)] {
        assert_eq!(machine.report_leak(version(1), action), id);
        assert_eq!(
            (machine.newest_leak().action, machine.newest_leak().revoke_by),
            (ReplaceFirst, Some(deadline))
        );
        machine.wait(Span::seconds(1));
    }
    for (given, kept) in [(9, 5), (3, 3)] {
        let (reason, leaked_at) = (format!("INC-{given}"), Some(Time(given)));
        machine.ok(ReportLeak { reason, leaked_at, ..report(version(1), Some(Revoke)) });
        assert_eq!((machine.newest_leak().id, machine.newest_leak().leaked_at), (id, Some(Time(kept))));
    }
    let steps = Vec::from_iter(machine.newest_leak().escalations.iter().map(|it| (it.action, &*it.reason)));
    assert_eq!(steps, [(ReplaceFirst, ""), (Revoke, "INC-9")]);
    assert_eq!(machine.version_state(1), Revoked);
}

#[test]
fn an_incident_says_why_its_revocation_fails() {
    let mut machine = machine();
    machine.report_leak(version(1), Revoke);
    let job = Job::Rotation(machine.running_rotation());
    machine.attempt(job, Step::Retire, failed(FailureClass::WrongCredential, Span(0)));
    let detail = machine.leak_progress().detail;
    assert!(detail.ends_with("the last attempt failed: it failed"), "{detail}");
}

#[test]
fn the_timeline_outlives_the_rows_that_it_came_from() {
    let mut machine = machine();
    machine.report_leak(version(1), Revoke);
    assert_eq!(findings_of(&machine, Kind::SecretLeaked).len(), 1, "it works until it is refused");
    let (rotation, start) = (machine.running_rotation(), machine.now);
    machine.perform(rotation, &[Step::Retire, Step::Sever, Step::ProveRefused]);
    assert_eq!(findings_of(&machine, Kind::SecretLeaked), []);
    machine.wait(Span(1));
    machine.run(rotation);
    assert_eq!(machine.leak_progress().awaited_consumers, [name("edge")]);
    machine.state.resource.versions.remove(&(name("orders-db"), 1));
    machine.state.prune_event(machine.state.revision());
    machine.wait(Span(1));
    machine.switch_consumer();
    let leak = machine.newest_leak();
    let times = [leak.refused_at, leak.replaced_at, leak.switched_at, leak.closed_at];
    assert_eq!(times, [0, 1, 2, 2].map(|ms| Some(start.plus(Span(ms)))));
}

#[test]
fn replace_first_ignores_a_freeze_and_revokes_when_consumers_have_switched() {
    let mut machine = machine();
    freeze(&mut machine);
    machine.report_leak(version(1), ReplaceFirst);
    machine.run(machine.running_rotation());
    assert_eq!((machine.version_state(1), machine.leak_progress().state), (Tainted, LeakState::Responding));
    machine.switch_consumer();
    assert_eq!((machine.version_state(1), machine.version_state(2)), (Revoked, Active));
    machine.wait_for_retry(machine.running_rotation());
    machine.run(machine.running_rotation());
    assert_eq!((machine.leak_progress().state, machine.credential().current), (LeakState::Closed, Some(2)));
}

#[test]
fn replace_first_resumes_a_deferred_rotation() {
    let (mut machine, rotation) = deferred();
    machine.report_leak(version(1), ReplaceFirst);
    machine.run(rotation);
    assert_eq!((machine.leak_progress().state, machine.credential().current), (LeakState::Closed, Some(2)));
}

#[test]
fn the_deadline_holds_if_the_rotation_waits_stops_or_is_aborted() {
    let obstacles: [fn(&mut Machine, RotationId); 3] = [
        |machine, id| drop(machine.run(id)),
        |machine, id| {
            machine.attempt(Job::Rotation(id), Step::Prepare, failed(FailureClass::Permanent, Span(0)))
        },
        |machine, id| {
            machine.ok(AbortRotation { id, reason: "not now".into() });
            assert_eq!(
                (machine.credential().rotation, machine.leak_progress().state),
                (None, LeakState::Open)
            );
        },
    ];
    for obstruct in obstacles {
        let mut machine = machine();
        machine.report_leak(version(1), ReplaceFirst);
        let rotation = machine.running_rotation();
        obstruct(&mut machine, rotation);
        machine.wait(Span(caps::LEAK_DEADLINE.0 - 1));
        assert!(machine.version_state(1).is_live());
        assert_eq!(machine.state.next_due(), machine.newest_leak().revoke_by);
        machine.wait(Span(1));
        machine.run(machine.running_rotation());
        assert_eq!(machine.leak_progress().secret.status, SecretStatus::Refused);
    }
}

#[test]
fn a_hold_delays_the_replacement_but_not_the_deadline() {
    for is_lifted in [true, false] {
        let mut machine = machine();
        machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::Hold));
        machine.report_leak(version(1), ReplaceFirst);
        if is_lifted {
            machine.ok(LiftRevocation { id: RevocationId(1), reason: "checked".into() });
        }
        assert_eq!(machine.credential().rotation.is_some(), is_lifted);
        machine.wait(caps::LEAK_DEADLINE);
        assert_eq!(machine.version_state(1), Revoked);
    }
}

#[test]
fn a_leaked_candidate_or_old_version_leaves_the_current_one_alone() {
    let mut machine = machine();
    let rotation = machine.trigger();
    machine.perform(rotation, &[Step::Prepare, Step::Install]);
    machine.report_leak(version(2), ReplaceFirst);
    assert_eq!((machine.version_state(1), machine.version_state(2)), (Active, Revoked));
    machine.run(rotation);
    machine.report_leak(version(1), Revoke);
    assert_eq!(machine.run(rotation), [Step::Retire, Step::Sever, Step::ProveRefused]);
    assert_eq!((machine.credential().current, machine.newest_leak().replacement), (Some(3), Some(3)));
}

#[test]
fn a_refused_version_closes_its_incident_at_once() {
    let mut machine = machine();
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
    machine.run(machine.running_rotation());
    let before = machine.state.content_digest();
    assert_eq!(machine.report_leak(version(1), ReplaceFirst), machine.report_leak(version(1), Revoke));
    assert_eq!((machine.state.content_digest(), machine.leak_progress().state), (before, LeakState::Closed));
    assert_eq!(machine.newest_leak().refused_at, Some(machine.now));
}

#[test]
fn a_released_value_needs_a_person_and_spares_a_credential_of_the_same_name() {
    let mut machine = machine();
    machine.ok(ReleaseCredential { name: name("orders-db"), reason: "moved".into() });
    let adopt = Some(AdoptedSecret { version: 2, ..adopt(&alternating()) });
    machine.ok(PutCredential { adopt, ..with_policy(Revoke, Span(0)) });
    machine.report_leak(version(1), None);
    assert_eq!((machine.version_state(2), machine.credential().rotation), (Active, None));
    let progress = machine.leak_progress();
    assert_eq!((progress.state, progress.secret.status), (LeakState::Open, SecretStatus::Unknown));
    assert!(findings_of(&machine, Kind::SecretLeaked)[0].id.is_some(), "a person can close it");
}

#[test]
fn a_manual_target_needs_a_person_and_gives_no_proof() {
    let mut machine = lease::machine();
    machine.ok(PutTarget { provider: "manual".into(), break_glass_roles: Vec::new(), ..target("vendor") });
    let adopt = Some(adopt(&overlapping()));
    machine.ok(PutCredential { target: name("vendor"), adopt, ..credential("orders-db", overlapping()) });
    machine.report_leak(version(1), Revoke);
    assert_eq!(machine.leak_progress().state, LeakState::Open);
    let id = machine.running_rotation();
    machine.ok(ConfirmStep { id, evidence: "INC-1".into(), principal: String::new(), sealed: None });
    assert_eq!(
        (machine.leak_progress().secret.status, machine.newest_leak().refused_at),
        (SecretStatus::Unknown, None)
    );
    assert_eq!(findings_of(&machine, Kind::SecretLeaked), []);
}

#[test]
fn the_admin_login_of_revolve_is_revoked_only_after_its_replacement() {
    let mut machine = lease::machine();
    let settings = CredentialSettings { access_for: Some(Box::new(name("target/db"))), ..Default::default() };
    machine.ok(PutCredential {
        settings,
        adopt: Some(adopt(&overlapping())),
        ..credential("orders-db", overlapping())
    });
    machine.report_leak(version(1), Revoke);
    machine.wait(caps::LEAK_DEADLINE);
    assert_eq!((machine.newest_leak().action, machine.version_state(1)), (ReplaceFirst, Active));
    machine.run(machine.running_rotation());
    assert_eq!((machine.leak_progress().state, machine.credential().current), (LeakState::Closed, Some(2)));
}

#[test]
fn a_lease_is_revoked_by_policy() {
    let mut machine = lease::machine();
    let id = lease::issue_lease(&mut machine, lease::issue("run"));
    lease::create_login(&mut machine, id);
    machine.report_leak(LeakSubject::Grant(id), None);
    for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
        assert_eq!(machine.leak_progress().secret.status, SecretStatus::Ending);
        machine.attempt(Job::Grant(id), step, lease::done());
    }
    assert_eq!(machine.leak_progress().state, LeakState::Closed);
}

#[test]
fn a_token_is_revoked_only_on_request_and_never_as_the_last_admin() {
    let mut machine = machine();
    machine.ok(token("root", Role::Admin));
    let subject = LeakSubject::Token { name: name("root"), created: machine.now };
    for status in [ValueStatus::Replaced, ValueStatus::Removed] {
        let found = FingerprintMatch { subject: subject.clone(), status };
        machine.ok(ReportLeak { found, ..report(subject.clone(), Some(Revoke)) });
        assert_eq!(machine.leak_progress().state, LeakState::Closed);
    }
    assert_eq!(machine.report_leak(subject.clone(), None), LeakId(2));
    assert_eq!(machine.audit_count("token.revoke"), 0);
    machine.report_leak(subject.clone(), Revoke);
    assert!(machine.leak_progress().detail.contains("last admin token"));
    machine.ok(token("spare", Role::Admin));
    machine.report_leak(subject.clone(), None);
    assert_eq!((machine.leak_progress().state, machine.audit_count("token.revoke")), (LeakState::Open, 1));
    machine.report_leak(subject, Revoke);
    assert_eq!(machine.leak_progress().state, LeakState::Closed);
}

#[test]
fn a_restore_keeps_the_revocation_and_suspends_a_deadline_until_it_is_confirmed() {
    let mut machine = machine();
    machine.report_leak(version(1), ReplaceFirst);
    let copy = backup(&mut machine);
    machine.state = restored(copy, &mut machine);
    machine.wait(Span::hours(1));
    assert_eq!((machine.version_state(1), machine.leak_progress().state), (Active, LeakState::Open));
    machine.ok(ConfirmRestore { reason: "checked".into() });
    let copy = backup(&mut machine);
    machine.tick();
    machine.state = restored(copy, &mut machine);
    assert_eq!(machine.version_state(1), Revoked);
}

#[test]
fn a_limited_scanner_sees_only_its_own_identities() {
    let mut machine = machine();
    for (owner, is_visible) in [("payments", true), ("search", false)] {
        machine.ok(IssueToken { owners: vec![owner.into()], ..token(owner, Role::Scanner) });
        let scanner = machine.state.tokens().get(&name(owner)).unwrap();
        let sees = |subject| machine.state.is_leak_in_scope(scanner, &report(subject, None).found);
        assert_eq!(sees(version(1)), is_visible);
        assert!(!sees(LeakSubject::Version(name("removed"), 1)));
        assert!(!sees(LeakSubject::Token { name: name(owner), created: machine.now }));
    }
}

#[test]
fn only_closed_incidents_are_evicted() {
    let mut machine = machine();
    let open = machine.report_leak(version(1), None);
    let gone = |number| LeakSubject::Token { name: name("gone"), created: Time(number) };
    let oldest = machine.report_leak(gone(1), None);
    for id in (3..).map(LeakId).take(caps::MAX_CLOSED_LEAKS) {
        machine.state.features.leaks.incidents.put(id, Leak { id, ..machine.newest_leak().clone() });
    }
    let count = machine.state.incidents().len();
    machine.report_leak(gone(2), None);
    let leaks = machine.state.incidents();
    assert_eq!((leaks.len(), leaks.contains(&open), leaks.contains(&oldest)), (count, true, false));
}

#[test]
fn stored_forms_keep_their_numbers_and_fields() {
    let mut machine = machine();
    machine.refused(Code::OutOfRange, with_policy(Revoke, Span::days(8)));
    machine.sent.clear();
    machine.ok(token("ci", Role::Scanner));
    machine.ok(with_policy(ReplaceFirst, Span(7)));
    machine.ok(RecordLeakCheck { checked: 2, matched: 1, matches: vec![version(1)] });
    machine.report_leak(version(1), Revoke);
    assert!(machine.sent.iter().all(|sent| sent.command.level() == Level::FOURTH));
    let row = machine.state.records().find(|record| record.table == Leak::TAG).unwrap();
    let encoded =
        machine.sent.iter().map(|sent| sent.encode()).chain([vec![row.table], row.key, row.value.unwrap()]);
    let lines: Vec<_> = encoded.map(|bytes| bytes.escape_ascii().to_string()).collect();
    insta::assert_snapshot!("stored-forms", lines.join("\n"));
}

#[test]
fn a_lookup_is_not_called_a_test_login() {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::FIFTH });
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.running_rotation();
    machine.run(id);
    let mut vault = target("db");
    let profile = vault.profile();
    vault.profile.insert(profile).is_tested_by_lookup = true;
    machine.ok(vault);
    for number in [1, 2] {
        let detail = machine.state.leaked_secret(&report(version(number), None).found, None).status_detail;
        assert!(detail.contains("a lookup") && !detail.contains("login"), "{detail}");
    }
}
