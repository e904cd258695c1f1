//! Leases: allowed by a template, ended with their task, and renewed only while they could be issued again.

use super::machine::{START, failed, identity, prepared_for, probed, revoke, unknown};
use super::{Machine, name};
use crate::{
    access::token::{EXCHANGED_TOKEN_PREFIX, Role},
    caps,
    command::{
        EndLeases, IssueLease, IssueToken, LiftRevocation, PutIdentity, PutLeaseTemplate, RaiseLevel,
        RemoveIdentity, RemoveLeaseTemplate, RemoveTarget, RenewLease, RenewToken, RequestGrant, RevealGrant,
        RevealLease, StampedCommand,
    },
    feed::event::{EventKind, ReasonCode, RevocationSubject},
    level::Level,
    name::{GrantId, RevocationId, TokenName},
    outcome::CommandEffect,
    process::{
        attempt::{FailureClass, Job, Liveness, Step, StepOutcome},
        grant::{Grant, GrantStage},
    },
    refusal::Code,
    resource::identity::Autonomy,
    time::{Span, Time},
};

const HOUR: Span = Span::hours(1);

pub(super) fn template() -> PutLeaseTemplate {
    PutLeaseTemplate {
        name: name("read-db"),
        target: name("db"),
        role: "reader".into(),
        max_ttl: HOUR,
        identities: [name("report")].into(),
        at_once: 2,
        per_minute: 0,
        window: None,
        autonomy: Autonomy::Autonomous,
        exception: None,
        may: None,
        gates: [].into(),
    }
}

pub(super) fn issue(task: &str) -> IssueLease {
    IssueLease {
        identity: name("report"),
        target: name("db"),
        role: "reader".into(),
        task: task.into(),
        step: String::new(),
        ttl: Span::minutes(15),
        from: String::new(),
        gate: None,
    }
}

pub(super) fn machine() -> Machine {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(identity("report"));
    machine.ok(template());
    machine
}

pub(super) fn issue_lease(machine: &mut Machine, command: IssueLease) -> GrantId {
    let effect = machine.ok_by("report", command);
    let CommandEffect::Requested(id) = effect else { panic!("{effect:?}") };
    id
}

pub(super) fn done() -> StepOutcome {
    StepOutcome::Done { note: String::new() }
}

pub(super) fn create_login(machine: &mut Machine, id: GrantId) {
    machine.attempt(Job::Grant(id), Step::Prepare, prepared_for("revolve_bg_1_x"));
    machine.attempt(Job::Grant(id), Step::Install, done());
}

pub(super) fn lease(machine: &Machine, id: GrantId) -> Grant {
    machine.state.grants().get(&id).unwrap().clone()
}

pub(super) fn end_task(task: &str) -> EndLeases {
    EndLeases { id: None, task: task.into(), step: String::new(), identity: None, reason: "done".into() }
}

#[test]
fn a_lease_needs_no_approval_or_review_and_ends_with_its_task() {
    let mut machine = machine();
    let id = issue_lease(&mut machine, issue("nightly"));
    assert_eq!(id.to_string(), "lease-1");
    create_login(&mut machine, id);
    assert_eq!(lease(&machine, id).stage, GrantStage::Active);
    assert_eq!(lease(&machine, id).expires, Some(START.plus(Span::minutes(15))));
    machine.refused_by("report", Code::AlreadyRevealed, RevealGrant { id });

    let other = issue_lease(&mut machine, issue("hourly"));
    machine.ok(end_task("nightly"));
    assert!(lease(&machine, other).ended.is_none());
    for step in [Step::Retire, Step::Sever, Step::ProveRefused, Step::Remove] {
        machine.attempt(Job::Grant(id), step, done());
    }
    let ended = lease(&machine, id);
    assert_eq!((ended.stage, ended.sealed), (GrantStage::Reviewed, None));
    assert_eq!(machine.feed(), [EventKind::GrantEnded]);
    assert_eq!(machine.ok(end_task("nightly")), CommandEffect::Unchanged);
}

#[test]
fn unrevealed_leases_are_listed() {
    let mut machine = machine();
    let (revealed, lost) = (issue_lease(&mut machine, issue("t")), issue_lease(&mut machine, issue("t")));
    machine.ok_by("report", RevealLease { id: revealed });
    let unrevealed = |machine: &Machine, cutoff| machine.state.unrevealed_leases(cutoff).collect::<Vec<_>>();
    assert_eq!(unrevealed(&machine, machine.now), [], "its node may be about to reveal it");
    machine.wait(Span::seconds(1));
    assert_eq!(unrevealed(&machine, machine.now), [lost]);
    machine.refused_by("report", Code::AlreadyRevealed, RevealGrant { id: lost });
    machine.ok(EndLeases { id: Some(lost), ..end_task("") });
    assert_eq!(unrevealed(&machine, machine.now), []);
    machine.refused_by("report", Code::WrongStage, RevealLease { id: lost });
}

#[test]
fn the_leases_of_one_identity_do_not_count_against_the_rate_of_another() {
    let mut machine = machine();
    machine.ok(identity("other"));
    let identities = [name("report"), name("other")].into();
    machine.ok(PutLeaseTemplate { at_once: 0, per_minute: 2, identities, ..template() });
    for identity in ["report", "report", "other", "other"] {
        machine.ok_by(identity, IssueLease { identity: name(identity), ..issue("t") });
    }
    let third = crate::command::StampedCommand {
        at: machine.now,
        actor: "report".into(),
        command: issue("t").into(),
    };
    assert_eq!(machine.state.apply(&third).unwrap_err().code, Code::LeaseBurst);
    assert!(machine.state.is_locked(&name("report")) && !machine.state.is_locked(&name("other")));
}

#[test]
fn only_what_a_template_allows_is_leased() {
    let mut machine = machine();
    machine.ok(identity("other"));
    for (code, command) in [
        (Code::NotLeased, IssueLease { identity: name("other"), ..issue("t") }),
        (Code::NotLeased, IssueLease { role: "writer".into(), ..issue("t") }),
        (Code::UnknownIdentity, IssueLease { identity: name("nobody"), ..issue("t") }),
        (Code::UnknownTarget, IssueLease { target: name("nowhere"), ..issue("t") }),
        (Code::TextRequired, issue(" ")),
        (Code::LeaseTooLong, IssueLease { ttl: Span(HOUR.0 + 1), ..issue("t") }),
        (Code::OutOfRange, IssueLease { ttl: Span(1), ..issue("t") }),
    ] {
        machine.refused(code, command);
    }
    let longest = issue_lease(&mut machine, IssueLease { ttl: Span(0), ..issue("t") });
    assert_eq!(lease(&machine, longest).expires, Some(machine.now.plus(HOUR)));
    issue_lease(&mut machine, issue("t"));
    machine.refused(Code::TooManyLeases, issue("t"));

    machine.refused(Code::OutOfRange, PutLeaseTemplate { max_ttl: Span::hours(13), ..template() });
    machine.refused(Code::TextRequired, PutLeaseTemplate { identities: [].into(), ..template() });
    machine.refused(Code::InUse, RemoveIdentity { name: name("report") });
    machine.refused(Code::InUse, RemoveTarget { name: name("db") });
    machine.ok(RemoveLeaseTemplate { name: name("read-db") });
    machine.refused(Code::InUse, RemoveIdentity { name: name("report") });
    machine.refused(Code::UnknownTemplate, RemoveLeaseTemplate { name: name("read-db") });
    machine.refused(Code::NotLeased, issue("t"));
}

#[test]
fn a_renewal_is_authorized_again_and_applied_at_the_target() {
    let mut machine = machine();
    let id = issue_lease(&mut machine, issue("nightly"));
    create_login(&mut machine, id);
    machine.wait(Span::minutes(10));
    let renew = |minutes| RenewLease { id, ttl: Span::minutes(minutes), from: String::new() };
    assert_eq!(machine.ok(renew(2)), CommandEffect::Unchanged);
    machine.ok(renew(15));
    let renewed = lease(&machine, id);
    assert_eq!(
        (renewed.stage, renewed.expires),
        (GrantStage::Install, Some(machine.now.plus(Span::minutes(15))))
    );
    // A working login does not prove that the target has the new expiry.
    machine.attempt(Job::Grant(id), Step::Install, unknown());
    machine.wait(Span::seconds(1));
    machine.attempt(Job::Grant(id), Step::Probe, probed(Liveness::Live));
    assert_eq!(lease(&machine, id).stage, GrantStage::Install);
    machine.wait(Span::seconds(1));
    machine.attempt(Job::Grant(id), Step::Install, done());

    machine.ok(PutLeaseTemplate { identities: [name("orders")].into(), ..template() });
    machine.refused(Code::NotLeased, renew(30));
    machine.wait(Span::minutes(15));
    assert_eq!(lease(&machine, id).stage, GrantStage::Retire);
    machine.ok(template());
    machine.refused(Code::WrongStage, renew(30));
}

#[test]
fn a_failed_renewal_is_retried_and_the_lease_still_expires() {
    use FailureClass::{Permanent, RejectedByTarget, Retryable, Unreachable, WrongCredential};

    for class in [Retryable, Unreachable, RejectedByTarget, WrongCredential, Permanent] {
        for is_repaired in [true, false] {
            let mut machine = machine();
            let id = issue_lease(&mut machine, issue("nightly"));
            create_login(&mut machine, id);
            machine.ok_by("report", RevealLease { id });
            machine.wait(Span::minutes(10));
            machine.ok(RenewLease { id, ttl: Span::minutes(15), from: String::new() });
            machine.attempt(Job::Grant(id), Step::Install, failed(class, Span::seconds(10)));
            assert_eq!(lease(&machine, id).ended, None, "{class:?}");
            machine.wait(Span::seconds(10));
            if is_repaired {
                machine.attempt(Job::Grant(id), Step::Install, done());
                assert_eq!(lease(&machine, id).stage, GrantStage::Active, "{class:?}");
            }
            machine.wait(Span::minutes(15));
            assert_eq!(lease(&machine, id).stage, GrantStage::Retire, "{class:?}");
        }
    }
}

#[test]
fn an_identity_on_hold_or_past_its_review_has_no_lease() {
    let mut machine = machine();
    let id = issue_lease(&mut machine, issue("nightly"));
    create_login(&mut machine, id);
    let hold = revoke(RevocationSubject::Identity(name("report")), ReasonCode::Hold);
    machine.ok(hold.clone());
    assert_eq!(lease(&machine, id).stage, GrantStage::Retire);
    machine.refused(Code::IdentityLocked, issue("nightly"));
    machine.ok(LiftRevocation { id: RevocationId(1), reason: "seen".into() });
    let id = issue_lease(&mut machine, issue("nightly"));
    machine.ok(revoke(RevocationSubject::Identity(name("report")), ReasonCode::KeyCompromise));
    assert!(lease(&machine, id).ended.is_some());

    machine.ok(PutIdentity { review_by: machine.now.plus(Span::minutes(1)), ..identity("report") });
    machine.wait(Span::minutes(1));
    machine.refused(Code::ReviewOverdue, issue("nightly"));
}

#[test]
fn leases_and_break_glass_grants_are_pruned_separately() {
    let mut machine = machine();
    let request = RequestGrant {
        target: name("db"),
        role: "reader".into(),
        duration: HOUR,
        ticket: "T".into(),
        reason: "why".into(),
        starts: None,
        without_approver: false,
    };
    machine.ok(request);
    let lapsed = GrantId(1);
    machine.wait(HOUR);
    let end_one = |machine: &mut Machine| {
        let id = issue_lease(machine, issue("t"));
        machine.ok(end_task("t"));
        for step in [Step::Retire, Step::Sever, Step::ProveRefused, Step::Remove] {
            machine.attempt(Job::Grant(id), step, done());
        }
        id
    };
    let first = end_one(&mut machine);
    let limit = u64::try_from(caps::MAX_ENDED_GRANTS).unwrap();
    for number in (first.number() + 1)..(first.number() + limit) {
        let id = GrantId::lease(number);
        machine.state.grant.grants.put(id, Grant { id, ..lease(&machine, first) });
        machine.state.counters.leases = number;
    }
    end_one(&mut machine);
    assert_eq!(lease(&machine, lapsed).stage, GrantStage::Lapsed);
    assert_eq!(machine.state.grants().len(), 1 + caps::MAX_ENDED_GRANTS);
    assert!(!machine.state.grants().contains(&first));
}

#[test]
fn a_refused_token_prunes_expired_ones_only_below_level_4() {
    for (level, is_kept) in [(Level::THIRD, false), (Level::FOURTH, true)] {
        let mut machine = Machine::with_target();
        machine.ok(RaiseLevel { to: level });
        let expired = format!("{EXCHANGED_TOKEN_PREFIX}1");
        machine.ok(IssueToken {
            identity: Some(name("orders")),
            expires: Some(START.plus(HOUR)),
            ..super::access::token(&expired, Role::Workload)
        });
        // `Machine::send` would assert that a refusal changes nothing, which does not hold at level 3.
        let command = super::access::token("unbound", Role::Workload).into();
        let stamped = StampedCommand { at: START.plus(Span::hours(2)), actor: "alice".into(), command };
        assert_eq!(machine.state.apply(&stamped).unwrap_err().code, Code::IdentityBinding);
        assert_eq!(machine.state.tokens().get(&name(&expired)).is_some(), is_kept, "{level:?}");
    }
}

#[test]
fn workload_tokens_need_an_identity_and_are_pruned_after_expiry() {
    let mut machine = machine();
    let token = |text: &str, expires: u64| IssueToken {
        name: text.parse::<TokenName>().unwrap(),
        principal: "report".into(),
        role: Role::Workload,
        consumer: None,
        hash: [1; 32],
        expires: Some(Time(expires)),
        reason: String::new(),
        environments: Vec::new(),
        owners: Vec::new(),
        identity: Some(name("report")),
        terms: Default::default(),
    };
    let soon = machine.now.0 + 1_000;
    machine.refused(Code::IdentityBinding, IssueToken { identity: None, ..token("a", soon) });
    machine.refused(Code::IdentityBinding, IssueToken { role: Role::Auditor, ..token("a", soon) });
    machine.ok(token(&format!("{EXCHANGED_TOKEN_PREFIX}1"), soon));
    machine.ok(token(&format!("{EXCHANGED_TOKEN_PREFIX}2"), soon + 9_000));
    machine.ok(token("kept", soon));
    let of_a_person = format!("{EXCHANGED_TOKEN_PREFIX}0");
    machine.ok(IssueToken { role: Role::Auditor, identity: None, ..token(&of_a_person, soon) });
    machine.wait(Span(900));
    assert_eq!(machine.ok(RenewToken { name: name("kept") }), CommandEffect::Unchanged);
    assert_eq!(
        machine.ok(RenewToken { name: format!("{EXCHANGED_TOKEN_PREFIX}2").parse().unwrap() }),
        CommandEffect::Unchanged
    );
    let renewed = machine.ok(RenewToken { name: format!("{EXCHANGED_TOKEN_PREFIX}1").parse().unwrap() });
    assert_eq!(renewed, CommandEffect::Changed, "a token in use is extended");
    machine.wait(Span::seconds(2));
    machine.ok(token(&format!("{EXCHANGED_TOKEN_PREFIX}3"), soon + 9_000));
    let names: Vec<_> = machine.state.tokens().iter().map(|(name, _)| name.to_string()).collect();
    assert_eq!(
        names,
        [&of_a_person, &format!("{EXCHANGED_TOKEN_PREFIX}2"), &format!("{EXCHANGED_TOKEN_PREFIX}3"), "kept"]
    );
}

#[test]
fn an_overdue_review_is_critical_once_it_stops_leases() {
    use crate::finding::{Kind, Severity};
    let mut machine = Machine::with_target();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::SIXTH });
    let name = template().identities.into_iter().next().unwrap();
    let identity = super::machine::identity(name.as_str());
    machine.ok(crate::command::PutIdentity { review_by: machine.now.plus(Span::days(1)), ..identity });
    machine.wait(Span::days(2));
    let overdue = |machine: &Machine| {
        machine
            .state
            .findings_of_kinds([Kind::ReviewOverdue], &Default::default(), machine.now, &Default::default())
            .remove(0)
    };
    assert_eq!(overdue(&machine).severity, Severity::Warning);
    machine.ok(template());
    assert_eq!(overdue(&machine).severity, Severity::Critical);
    assert!(overdue(&machine).next_step.starts_with(&format!("revolve identity review {name} ")));
}
