//! Break-glass grants: approved by another person, revealed once, and expired automatically.

mod comparison;
mod early_ending;
mod scheduled;
pub(super) mod unapproved;

use super::machine::{START, begin, failed, prepared_for, probed, revoke, still_live, target, unknown};
use super::{Machine, name};
use crate::{
    caps,
    command::{
        ApproveGrant, DenyGrant, EndGrant, FinishAttempt, PutTarget, RaiseLevel, RemoveTarget, RequestGrant,
        RevealGrant, ReviewGrant,
    },
    feed::event::{EventKind, ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::GrantId,
    outcome::CommandEffect,
    process::{
        attempt::{FailureClass, Job, Liveness, Step, StepOutcome},
        grant::{Grant, GrantEnd, GrantStage},
    },
    refusal::Code,
    resource::{
        notification::ResourceSelector,
        teams::{SetTeams, TeamAccess},
    },
    time::{Span, Time},
};

const ID: GrantId = GrantId(1);
const JOB: Job = Job::Grant(ID);
const ACTIVATION: [Step; 2] = [Step::Prepare, Step::Install];
const TEARDOWN: [Step; 4] = [Step::Retire, Step::Sever, Step::ProveRefused, Step::Remove];

pub(super) fn request() -> RequestGrant {
    RequestGrant {
        target: name("db"),
        role: "reader".into(),
        duration: Span::minutes(45),
        ticket: "INC-7".into(),
        reason: "orders are stuck".into(),
        starts: None,
        without_approver: false,
    }
}

fn requested() -> Machine {
    let mut machine = Machine::with_target();
    assert_eq!(machine.ok(request()), CommandEffect::Requested(ID));
    machine
}

fn approved() -> Machine {
    let mut machine = requested();
    machine.ok_by("bob", ApproveGrant { id: ID });
    machine
}

fn active() -> Machine {
    let mut machine = approved();
    perform(&mut machine, &ACTIVATION);
    machine
}

fn perform(machine: &mut Machine, steps: &[Step]) {
    for step in steps {
        let outcome = match step {
            Step::Prepare => prepared_for("bg_1_x"),
            Step::Install
            | Step::Probe
            | Step::Verify
            | Step::Publish
            | Step::Retire
            | Step::Sever
            | Step::ProveRefused
            | Step::Rollback
            | Step::Remove
            | Step::Watch => StepOutcome::Done { note: String::new() },
        };
        machine.attempt(JOB, *step, outcome);
    }
}

fn grant(machine: &Machine) -> Grant {
    machine.state.grants().get(&ID).unwrap().clone()
}

fn stage(machine: &Machine) -> GrantStage {
    grant(machine).stage
}

fn at_level_4() -> Machine {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::FOURTH });
    machine
}

fn findings(machine: &Machine, kind: Kind) -> Vec<String> {
    let found =
        machine.state.findings_of_kinds([kind], &Default::default(), machine.now, &Default::default());
    found.into_iter().map(|finding| finding.text).collect()
}

fn end() -> EndGrant {
    EndGrant { id: ID, reason: "done".into() }
}

#[test]
fn a_grant_goes_from_request_to_review() {
    let mut machine = active();
    let expires = START.plus(Span::minutes(45));
    assert_eq!((stage(&machine), grant(&machine).expires), (GrantStage::Active, Some(expires)));
    assert!(grant(&machine).is_live(machine.now));
    assert_eq!(machine.ok(RevealGrant { id: ID }), CommandEffect::Changed);
    machine.wait(Span(Span::minutes(45).0 - 1));
    assert_eq!(stage(&machine), GrantStage::Active);
    machine.wait(Span(1));
    assert_eq!(grant(&machine).ended, Some((GrantEnd::Expired, expires)));
    perform(&mut machine, &TEARDOWN);
    let ended = grant(&machine);
    assert_eq!(
        (ended.stage, ended.sealed, ended.refused_at),
        (GrantStage::AwaitingReview, None, Some(expires))
    );
    assert_eq!((machine.feed(), ended.ended_revision), (vec![EventKind::GrantEnded], Some(1)));
    assert_eq!(machine.event(1).reason, ReasonCode::BreakGlassEnded);
    let review = ReviewGrant { id: ID, note: "as told".into() };
    machine.refused(Code::OwnGrant, review.clone());
    machine.ok_by("carol", review.clone());
    assert_eq!(stage(&machine), GrantStage::Reviewed);
    machine.refused_by("carol", Code::WrongStage, review);
    machine.ok(RemoveTarget { name: name("db") });
}

#[test]
fn a_finding_says_that_access_has_ended_only_once_its_login_is_refused() {
    let mut machine = at_level_4();
    machine.ok(request());
    machine.ok_by("bob", ApproveGrant { id: ID });
    perform(&mut machine, &ACTIVATION);
    machine.ok(end());
    for step in TEARDOWN {
        let texts = findings(&machine, Kind::BreakglassUsed);
        assert_eq!(texts.iter().any(|text| text.contains("has ended")), step == Step::Remove, "{texts:?}");
        perform(&mut machine, &[step]);
    }
}

#[test]
fn the_findings_of_a_grant_leave_out_the_teams_that_lack_its_role() {
    // The role of the grant is `reader`, and `payments` has a credential at the target.
    let cases = [
        (vec![], vec!["payments"]),
        (vec![("payments", "other"), ("billing", "read*")], vec!["billing"]),
        (vec![("payments", "*"), ("billing", "other")], vec!["payments"]),
        (vec![("payments", "other"), ("billing", "other")], vec!["billing", "payments"]),
        (vec![("billing", "reader")], vec!["billing", "payments"]),
    ];
    for (teams, expected) in cases {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: Level::SIXTH });
        let team = |&(owner, role): &(&str, &str)| TeamAccess {
            break_glass_roles: vec![role.to_owned()],
            ..TeamAccess::of_owner(owner)
        };
        machine.ok(SetTeams { resource: "target/db".into(), teams: teams.iter().map(team).collect() });
        let assert_recipients = |machine: &Machine, kind: Kind| {
            let search = |owners: Vec<String>| {
                let selector = ResourceSelector { owners, ..Default::default() };
                machine.state.findings_of_kinds([kind], &selector, machine.now, &Default::default())
            };
            assert_eq!(search(Vec::new())[0].owners, expected, "{kind} {teams:?}");
            for owner in ["billing", "payments"] {
                let is_notified = !search(vec![owner.to_owned()]).is_empty();
                assert_eq!(is_notified, expected.contains(&owner), "{kind} {owner} {teams:?}");
            }
        };
        machine.ok(request());
        assert_recipients(&machine, Kind::GrantWaiting);
        machine.ok_by("bob", ApproveGrant { id: ID });
        assert_recipients(&machine, Kind::BreakglassUsed);
        perform(&mut machine, &ACTIVATION);
        machine.ok(end());
        perform(&mut machine, &TEARDOWN);
        assert_recipients(&machine, Kind::GrantUnreviewed);
    }
}

#[test]
fn a_request_needs_an_allowed_role_a_ticket_a_reason_and_a_valid_duration() {
    let mut machine = Machine::with_target();
    machine.refused(Code::RoleNotAllowed, RequestGrant { role: "superuser".into(), ..request() });
    for duration in [Span(Span::hours(4).0 + 1), Span(0), Span(u64::MAX)] {
        machine.refused(Code::DurationOutOfBounds, RequestGrant { duration, ..request() });
    }
    machine.refused(Code::TextRequired, RequestGrant { ticket: String::new(), ..request() });
    machine.refused(Code::TextRequired, RequestGrant { reason: " ".into(), ..request() });
    machine.refused(Code::UnknownTarget, RequestGrant { target: name("nowhere"), ..request() });
    machine.ok(RequestGrant { duration: Span::hours(4), ..request() });
}

#[test]
fn nobody_decides_on_their_own_request() {
    let mut machine = requested();
    machine.refused(Code::OwnGrant, ApproveGrant { id: ID });
    machine.refused(Code::OwnGrant, DenyGrant { id: ID, reason: "no".into() });
    machine.refused_by("bob", Code::UnknownGrant, ApproveGrant { id: GrantId(9) });
    machine.ok_by("bob", DenyGrant { id: ID, reason: "no".into() });
    assert_eq!(stage(&machine), GrantStage::Denied);
    machine.refused_by("bob", Code::WrongStage, ApproveGrant { id: ID });
    assert_eq!(machine.state.open_jobs().count(), 0);
}

#[test]
fn a_request_lapses_when_nobody_decides() {
    let mut machine = requested();
    machine.wait(Span(caps::GRANT_REQUEST_TTL.0 - 1));
    assert_eq!(stage(&machine), GrantStage::Requested);
    machine.now = machine.now.plus(Span(1));
    machine.refused_by("bob", Code::WrongStage, ApproveGrant { id: ID });
    machine.tick();
    assert_eq!(stage(&machine), GrantStage::Lapsed);
}

#[test]
fn approval_is_refused_if_the_target_no_longer_offers_the_role() {
    let mut machine = requested();
    machine.ok(PutTarget { break_glass_roles: Vec::new(), ..target("db") });
    machine.refused_by("bob", Code::RoleNotAllowed, ApproveGrant { id: ID });
}

#[test]
fn the_secret_of_an_active_grant_is_revealed_once_to_its_requester() {
    let mut machine = approved();
    machine.refused(Code::WrongStage, RevealGrant { id: ID });
    perform(&mut machine, &ACTIVATION);
    machine.refused_by("bob", Code::NotTheRequester, RevealGrant { id: ID });
    machine.ok(RevealGrant { id: ID });
    machine.refused(Code::AlreadyRevealed, RevealGrant { id: ID });

    let mut machine = active();
    machine.now = machine.now.plus(Span::minutes(45));
    machine.refused(Code::WrongStage, RevealGrant { id: ID });
    assert!(!grant(&machine).is_live(machine.state.now()), "the grant has expired, even before a tick");
}

#[test]
fn a_grant_expires_in_every_stage_before_teardown() {
    for done in 0..=ACTIVATION.len() {
        for lost in [false, true] {
            let mut machine = approved();
            perform(&mut machine, &ACTIVATION[..done]);
            if lost && done == 1 {
                machine.attempt(JOB, Step::Install, unknown());
                assert_eq!(stage(&machine), GrantStage::Uncertain);
            }
            machine.wait(Span::minutes(45));
            assert_eq!(stage(&machine), GrantStage::Retire);
            perform(&mut machine, &TEARDOWN);
            assert_eq!(stage(&machine), GrantStage::AwaitingReview);
        }
    }
    for done in 0..TEARDOWN.len() {
        let mut machine = active();
        machine.ok_by("carol", end());
        perform(&mut machine, &TEARDOWN[..done]);
        let before = stage(&machine);
        machine.wait(Span::minutes(45));
        assert_eq!(stage(&machine), before, "teardown has already begun");
    }
}

#[test]
fn a_grant_can_be_ended_early() {
    let mut machine = active();
    machine.refused(Code::TextRequired, EndGrant { id: ID, reason: String::new() });
    machine.ok(end());
    assert_eq!(grant(&machine).ended, Some((GrantEnd::Ended { by: "alice".into() }, START)));
    machine.refused(Code::WrongStage, end());
    machine.refused(Code::WrongStage, RevealGrant { id: ID });
    perform(&mut machine, &TEARDOWN);
    assert_eq!(stage(&machine), GrantStage::AwaitingReview);
    machine.refused(Code::InUse, RemoveTarget { name: name("db") });

    let mut machine = requested();
    machine.ok(end());
    assert_eq!(stage(&machine), GrantStage::Lapsed);
}

#[test]
fn teardown_waits_for_an_install_in_flight() {
    let mut machine = approved();
    perform(&mut machine, &ACTIVATION[..1]);
    let fence = machine.begin(JOB, Step::Install);
    let deadline = grant(&machine).progress.attempt.unwrap().deadline;
    machine.ok(end());
    machine.refused(Code::NotYet, begin(JOB, Step::Retire));
    let outcome = StepOutcome::Done { note: String::new() };
    machine.wait_until(Time(deadline.0 - 1));
    machine.refused(Code::NotYet, begin(JOB, Step::Retire));
    machine.ok_by("node-1", FinishAttempt { job: JOB, fence, outcome, begin_next_on: None });
    assert_eq!(stage(&machine), GrantStage::Retire, "the cancelled attempt's outcome is ignored");
    perform(&mut machine, &TEARDOWN);
}

#[test]
fn an_install_of_unknown_outcome_is_probed() {
    for (liveness, next) in [
        (Liveness::Live, GrantStage::Active),
        (Liveness::Refused, GrantStage::Install),
        (Liveness::Absent, GrantStage::Install),
        (Liveness::Unknown, GrantStage::Uncertain),
    ] {
        let mut machine = approved();
        perform(&mut machine, &ACTIVATION[..1]);
        machine.attempt(JOB, Step::Install, unknown());
        machine.attempt(JOB, Step::Probe, probed(liveness));
        assert_eq!(stage(&machine), next);
    }
}

#[test]
fn an_activation_that_cannot_succeed_is_cleaned_up_and_reviewed() {
    for class in [FailureClass::RejectedByTarget, FailureClass::WrongCredential, FailureClass::Permanent] {
        let mut machine = approved();
        perform(&mut machine, &ACTIVATION[..1]);
        machine.attempt(JOB, Step::Install, failed(class, Span(0)));
        assert_eq!(grant(&machine).ended, Some((GrantEnd::ActivationFailed, START)));
        perform(&mut machine, &TEARDOWN);
        assert_eq!(stage(&machine), GrantStage::AwaitingReview);
    }
}

#[test]
fn teardown_is_retried_until_it_succeeds() {
    let mut machine = active();
    machine.ok(end());
    for step in TEARDOWN {
        for class in [FailureClass::Permanent, FailureClass::WrongCredential, FailureClass::Retryable] {
            machine.attempt(JOB, step, failed(class, Span::seconds(1)));
            machine.refused(Code::NotYet, begin(JOB, step));
            machine.wait(Span::seconds(1));
        }
        machine.begin(JOB, step);
        machine.wait(Span::minutes(1));
        machine.wait_until(grant(&machine).progress.retry.not_before.max(machine.now));
        if step == Step::ProveRefused {
            machine.attempt(JOB, step, still_live());
            assert_eq!(stage(&machine), GrantStage::Retire);
            machine.wait(Span::seconds(3));
            perform(&mut machine, &[Step::Retire, Step::Sever]);
        }
        perform(&mut machine, &[step]);
    }
    assert_eq!(stage(&machine), GrantStage::AwaitingReview);
}

#[test]
fn revoking_a_grant_ends_it_and_emits_one_event() {
    let mut machine = active();
    let subject = RevocationSubject::Grant(ID);
    machine.refused(Code::OutOfRange, revoke(subject.clone(), ReasonCode::Hold));
    let first = machine.ok_by("carol", revoke(subject.clone(), ReasonCode::PrivilegeWithdrawn));
    assert_eq!(machine.feed(), [EventKind::GrantEnded]);
    assert_eq!(grant(&machine).ended, Some((GrantEnd::Revoked, START)));
    assert_eq!(machine.ok_by("carol", revoke(subject.clone(), ReasonCode::KeyCompromise)), first);
    perform(&mut machine, &TEARDOWN);
    assert_eq!(machine.feed().len(), 1, "the event is emitted once");
    let mut machine = active();
    machine.ok(end());
    machine.refused(Code::NothingToRevoke, revoke(subject, ReasonCode::KeyCompromise));
}

#[test]
fn an_empty_or_oversized_username_is_refused() {
    let mut machine = approved();
    let fence = machine.begin(JOB, Step::Prepare);
    for username in [String::new(), "x".repeat(caps::USERNAME_BYTES + 1)] {
        let outcome = prepared_for(&username);
        machine
            .refused(Code::OutcomeMismatch, FinishAttempt { job: JOB, fence, outcome, begin_next_on: None });
    }
}

#[test]
fn only_the_newest_finished_grants_are_kept() {
    let mut machine = requested();
    for id in 2..=u64::try_from(caps::MAX_ENDED_GRANTS).unwrap() + 3 {
        // Not through the machine, which would check the whole state after each command.
        let deny = DenyGrant { id: GrantId(id), reason: "no".into() };
        for (actor, command) in [("alice", request().into()), ("bob", deny.into())] {
            let stamped = crate::command::StampedCommand { at: machine.now, actor: actor.into(), command };
            machine.state.apply(&stamped).unwrap();
        }
    }
    machine.state.assert_derived();
    assert_eq!(machine.state.grants().len(), caps::MAX_ENDED_GRANTS + 1);
    assert!(machine.state.grants().contains(&ID), "an open grant is never pruned");
    assert!(!machine.state.grants().contains(&GrantId(3)) && machine.state.grants().contains(&GrantId(4)));
}
