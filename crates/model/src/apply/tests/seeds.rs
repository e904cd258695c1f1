//! Least-privilege requirements for machine identities. Tests against a real target are in
//! tests/e2e/postgres/least_privilege.rs and tests/e2e/postgres/leases.rs.

use super::{
    Machine,
    findings::{finding_objects, findings_of},
    lease::{create_login, end_task, issue, issue_lease, lease, machine, template},
    machine::{START, alternating, consumer, credential, identity, revoke, single, target},
    name,
};
use crate::{
    access::token::Role,
    caps,
    command::{
        ApproveGrant, EnterStep, IssueLease, IssueToken, LockIdentity, PutCredential, PutIdentity,
        PutLeaseTemplate, RaiseLevel, RecordDeparture, RecordSecretRead, RequestGrant, ReviewGrant,
        StartTask,
    },
    features::leases::task::{TaskLogin, TaskStep},
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::GrantId,
    process::{
        attempt::{Job, Step},
        grant::GrantStage,
        rotation::RotationStage,
    },
    refusal::Code,
    resource::credential::{RuleException, VersionState},
    time::{Span, Time},
};

fn exception(ends: Time) -> RuleException {
    RuleException {
        owner: "ann".into(),
        reason: "the vendor knows no other way; the network is pinned".into(),
        ends,
    }
}

fn request() -> RequestGrant {
    RequestGrant {
        target: name("db"),
        role: "reader".into(),
        duration: Span::hours(1),
        ticket: "INC-1".into(),
        reason: "an outage".into(),
        starts: None,
        without_approver: false,
    }
}

#[test]
fn identities_need_an_owner_purpose_and_workload_and_exceptions_need_an_expiry() {
    let mut machine = Machine::with_target();
    machine.refused(Code::OwnerRequired, PutIdentity { owner: "ann, bob".into(), ..identity("x") });
    machine.refused(Code::PurposeRequired, PutIdentity { purpose: String::new(), ..identity("x") });
    machine.refused(Code::WorkloadRequired, PutIdentity { workload: String::new(), ..identity("x") });
    machine.refused(Code::ReviewDateRequired, PutIdentity { review_by: START, ..identity("x") });
    let two = PutCredential { workloads: vec!["a".into(), "b".into()], ..credential("c", single()) };
    machine.refused(Code::SharedExceptionRequired, two.clone());
    machine.refused(
        Code::SharedExceptionRequired,
        PutCredential { shared: Some(exception(START)), ..two.clone() },
    );
    machine.ok(PutCredential { shared: Some(exception(START.plus(Span::days(9)))), ..two });
}

#[test]
fn an_orphaned_identity_is_reported_and_then_suspended() {
    let mut machine = machine();
    machine.ok(RecordDeparture { owner: "payments".into(), has_left: true, reason: "directory".into() });
    assert_eq!(finding_objects(&machine, Kind::OwnerGone), ["identity/orders", "identity/report"]);
    machine.wait(caps::ORPHANED_IDENTITY_GRACE);
    machine.refused(Code::ReviewOverdue, issue("t"));
}

#[test]
fn every_lease_and_grant_expires() {
    let mut machine = machine();
    for ttl in [0, 1, 1_000, 60_000, 3_600_000, 43_200_000, 86_400_000, u64::MAX] {
        let ttl = Span(ttl);
        let outcomes = [
            machine.send("report", IssueLease { ttl, ..issue("t") }),
            machine.send("ann", RequestGrant { duration: ttl, ..request() }),
        ];
        for effect in outcomes.into_iter().flatten() {
            let crate::outcome::CommandEffect::Requested(id) = effect else { panic!("{effect:?}") };
            // An undecided request expires too.
            let ends = lease(&machine, id).stage_expires_at().expect("it ends by itself");
            assert!(ends.since(machine.now) <= caps::LEASE_MAX, "{ttl}");
        }
        machine.ok(end_task("t"));
        drop(machine.send("ann", PutLeaseTemplate { max_ttl: ttl, ..template() }));
        assert!(machine.state.templates().values().all(|row| row.max_ttl <= caps::LEASE_MAX));
    }
}

#[test]
fn a_subtask_uses_its_own_identity_within_the_limits_of_its_parent() {
    let mut machine = machine();
    machine.ok(identity("agent"));
    machine.ok(target("secrets"));
    machine.ok(PutLeaseTemplate { identities: [name("report"), name("agent")].into(), ..template() });
    let step = |target_name: &str| {
        let login = TaskLogin { target: name(target_name), role: "reader".into() };
        vec![TaskStep { name: "read".into(), logins: [login].into() }]
    };
    let whole = StartTask {
        name: name("whole"),
        identity: name("report"),
        steps: step("db"),
        parent: None,
        on_behalf_of: "ann".into(),
        ttl: Span(0),
    };
    let part = StartTask {
        name: name("part"),
        identity: name("agent"),
        parent: Some(name("whole")),
        on_behalf_of: String::new(),
        ..whole.clone()
    };
    machine.ok(whole);
    machine.ok(EnterStep { task: name("whole"), step: "read".into() });
    machine.refused(Code::BeyondParent, StartTask { steps: step("secrets"), ..part.clone() });
    machine.ok(part);
    machine.ok(EnterStep { task: name("part"), step: "read".into() });
    let id = issue_lease(&mut machine, IssueLease { identity: name("agent"), ..issue("part") });
    let detail = machine.state.audit().values().next_back().unwrap().detail;
    assert!(detail.contains("part of whole by report, on behalf of ann"), "{detail}");
    let records = machine.state.audit_head().sequence;
    machine.ok(end_task("whole"));
    assert!(lease(&machine, id).ended.is_some() && machine.state.audit_head().sequence == records + 1);
}

#[test]
fn an_unused_identity_is_a_finding_and_an_overdue_review_suspends_it() {
    let mut machine = machine();
    machine.wait(caps::UNUSED_AFTER);
    assert!(finding_objects(&machine, Kind::IdentityUnused).contains(&"identity/report".to_owned()));
    issue_lease(&mut machine, issue("t"));
    assert!(!finding_objects(&machine, Kind::IdentityUnused).contains(&"identity/report".to_owned()));
    machine.wait(Span::days(365));
    assert!(!findings_of(&machine, Kind::ReviewOverdue).is_empty());
    machine.refused(Code::ReviewOverdue, issue("t"));
}

#[test]
fn shared_credentials_are_reported_and_split_ones_rotate_independently() {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    for reader in ["api", "batch"] {
        machine.ok(consumer(reader, false));
        machine.ok(RecordSecretRead {
            credential: name("orders-db"),
            version: 1,
            reader: Some(name(reader)),
            address: String::new(),
        });
    }
    assert_eq!(finding_objects(&machine, Kind::CredentialShared), ["credential/orders-db"]);
    machine.refused(Code::TakenByAnother, credential("batch-db", alternating()));
    machine.ok(credential("batch-db", single()));
    let rotation = machine.trigger();
    machine.run(rotation);
    assert_eq!(machine.state.credentials().get(&name("batch-db")).unwrap().rotation, None);
}

#[test]
fn a_silent_consumer_does_not_delay_revoking_a_leaked_login() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("vendor", true));
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let rotation = machine.credential().rotation.unwrap();
    let leaked_at = machine.now;
    machine.perform(rotation, &[Step::Retire, Step::Sever, Step::ProveRefused]);
    assert!(
        machine.version(1).refused.is_some_and(|at| at >= leaked_at),
        "the time of the refused login is recorded"
    );
    machine.wait(Span::minutes(5));
    assert_eq!(finding_objects(&machine, Kind::ReceiptOverdue), ["consumer/vendor"]);
}

#[test]
fn an_unrotated_key_needs_an_exception_with_an_expiry() {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    let adopt = Some(super::machine::adopt(&single()));
    let key = |unrotated| PutCredential { unrotated, ..credential("legacy", single()) };
    machine.refused(Code::ExceptionRequired, key(Some(exception(START))));
    machine.ok(PutCredential { adopt, ..key(None) });
    machine.wait(caps::UNSCHEDULED_CREDENTIAL_GRACE);
    assert_eq!(finding_objects(&machine, Kind::RotationMissing), ["credential/legacy"]);
    machine.ok(key(Some(exception(machine.now.plus(Span::days(30))))));
    assert_eq!(findings_of(&machine, Kind::RotationMissing), []);
    machine.wait(Span::days(30));
    assert_eq!(finding_objects(&machine, Kind::RotationMissing), ["credential/legacy"]);
}

#[test]
fn the_old_version_works_until_a_required_consumer_has_switched() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("job", true));
    let rotation = machine.trigger();
    machine.perform(rotation, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
    assert_eq!(machine.stage(rotation), RotationStage::Drain);
    machine.wait(Span::minutes(10));
    assert_eq!(
        machine.version_state(1),
        VersionState::Tainted,
        "the old version works until the job has switched"
    );
    machine.deliver("job");
    machine.enforce("job", 1);
    assert_eq!(machine.stage(rotation), RotationStage::Retire);
    machine.run(rotation);
    assert_eq!(machine.version_state(1), VersionState::Destroyed);
}

#[test]
fn break_glass_is_short_reviewed_by_another_and_never_routine() {
    let mut machine = machine();
    machine.refused(Code::DurationOutOfBounds, RequestGrant { duration: Span::hours(5), ..request() });
    for number in 1..=3 {
        let id = GrantId(number);
        machine.ok_by("ann", request());
        machine.refused_by("ann", Code::OwnGrant, ApproveGrant { id });
        machine.ok_by("bob", ApproveGrant { id });
        create_login(&mut machine, id);
        machine.wait(Span::hours(1));
        for step in [Step::Retire, Step::Sever, Step::ProveRefused, Step::Remove] {
            machine.attempt(Job::Grant(id), step, super::lease::done());
        }
        assert_eq!(lease(&machine, id).stage, GrantStage::AwaitingReview);
        machine.refused_by("ann", Code::OwnGrant, ReviewGrant { id, note: "fine".into() });
        machine.ok_by("bob", ReviewGrant { id, note: "fine".into() });
    }
    assert_eq!(finding_objects(&machine, Kind::BreakglassRoutine), ["target/db/reader"]);
}

#[test]
fn exchanged_tokens_are_short_lived_and_a_lock_ends_all_leases() {
    let mut machine = machine();
    let id = issue_lease(&mut machine, issue("t"));
    machine.ok(LockIdentity { name: name("report"), reason: "odd".into() });
    assert!(lease(&machine, id).ended.is_some());
    assert!(caps::EXCHANGED_TOKEN_TTL <= Span::minutes(10));
    let token = IssueToken {
        name: name("exchanged.1"),
        principal: "report".into(),
        role: Role::Workload,
        consumer: None,
        hash: [1; 32],
        expires: Some(machine.now.plus(caps::EXCHANGED_TOKEN_TTL)),
        reason: String::new(),
        environments: Vec::new(),
        owners: Vec::new(),
        identity: Some(name("report")),
        terms: Default::default(),
    };
    machine.ok(token);
    machine.refused(Code::IdentityLocked, issue("t"));
}
