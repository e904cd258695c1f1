//! Grants that are taken without an approver.

use super::*;
use crate::{
    apply::tests::{conditions::notification, directory::rename},
    command::Command,
    resource::target::WithoutApproverPolicy,
};

fn with_policy(roles: &[&str], max_ttl: Span) -> PutTarget {
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    PutTarget {
        break_glass_roles: vec!["reader".into(), "writer".into()],
        without_approver: Some(Box::new(WithoutApproverPolicy { roles, max_ttl })),
        ..target("db")
    }
}

/// A target that allows the role `reader` without an approver for 45 minutes.
pub(in crate::apply::tests) fn lenient_target(text: &str) -> PutTarget {
    PutTarget { name: name(text), ..with_policy(&["reader"], Span::minutes(45)) }
}

fn alone() -> RequestGrant {
    RequestGrant { without_approver: true, ..request() }
}

fn allowed() -> Machine {
    let mut machine = at_level_4();
    machine.ok(lenient_target("db"));
    machine
}

#[test]
fn only_an_explicit_request_within_the_policy_skips_the_approver() {
    at_level_4().refused(Code::ApproverRequired, alone());
    let mut machine = allowed();
    machine.refused(Code::ApproverRequired, RequestGrant { role: "writer".into(), ..alone() });
    machine.refused(Code::ApproverRequired, RequestGrant { duration: Span::minutes(46), ..alone() });
    machine
        .refused(Code::InvalidRequest, RequestGrant { starts: Some(START.plus(Span::hours(1))), ..alone() });
    machine.ok(request());
    assert_eq!(stage(&machine), GrantStage::Requested);
    let commands: [Command; 2] = [alone().into(), lenient_target("db").into()];
    assert_eq!(commands.map(|command| command.level()), [Level::FOURTH; 2]);
}

#[test]
fn every_channel_is_alerted_until_someone_else_reviews_the_grant() {
    let mut machine = allowed();
    let mut narrow = notification("narrow");
    narrow.settings.events = [Kind::BackupOld].into();
    narrow.settings.selector.owners = vec!["another team".into()];
    machine.ok(narrow);
    machine.ok(notification("broad"));
    let alerts = |machine: &Machine| -> Vec<usize> {
        let count = |channel| {
            let found = machine.state.findings_for_notification(channel, machine.now, &Default::default());
            found.iter().filter(|finding| finding.kind == Kind::BreakglassUnapproved).count()
        };
        machine.state.notifications().values().map(count).collect()
    };
    machine.ok(alone());
    assert_eq!(alerts(&machine), [1, 1]);
    let record = machine.state.audit().get(machine.state.audit_head().sequence).unwrap();
    assert!(record.detail.starts_with("without an approver: role reader for 45m"), "{}", record.detail);
    perform(&mut machine, &ACTIVATION);
    machine.ok(RevealGrant { id: ID });
    machine.wait(Span::minutes(45));
    perform(&mut machine, &TEARDOWN);
    let review = ReviewGrant { id: ID, note: "matches the ticket".into() };
    machine.refused(Code::OwnGrant, review.clone());
    assert_eq!(alerts(&machine), [1, 1]);
    machine.ok_by("bob", review);
    assert_eq!(alerts(&machine), [0, 0]);
}

#[test]
fn unreviewed_grants_block_the_same_person_only() {
    let mut machine = allowed();
    for _ in 0..caps::MAX_UNAPPROVED_GRANTS {
        machine.ok(alone());
    }
    machine.refused(Code::ReviewMissing, alone());
    machine.ok(request());
    machine.ok_by("carol", alone());

    let mut machine = allowed();
    machine.ok(alone());
    machine.ok_by("bob", revoke(RevocationSubject::Grant(ID), ReasonCode::KeyCompromise));
    perform(&mut machine, &TEARDOWN);
    machine.wait(caps::GRANT_REVIEW_DEADLINE);
    machine.refused(Code::ReviewMissing, alone());
    machine.ok_by("bob", ReviewGrant { id: ID, note: "never used".into() });
    machine.ok(alone());
}

#[test]
fn an_overdue_review_blocks_a_renamed_person_from_level_6_on() {
    let mut machine = allowed();
    machine.ok(alone());
    machine.ok_by("bob", revoke(RevocationSubject::Grant(ID), ReasonCode::KeyCompromise));
    perform(&mut machine, &TEARDOWN);
    machine.wait(caps::GRANT_REVIEW_DEADLINE);
    machine.ok(rename("1", "alice", "alicia"));
    machine.ok_by("alicia", request());
    machine.ok(RaiseLevel { to: Level::SIXTH });
    machine.refused_by("alicia", Code::ReviewMissing, request());
    machine.ok_by("carol", request());
}

#[test]
fn the_policy_names_offered_roles_and_a_short_ttl() {
    let mut machine = at_level_4();
    let hour = caps::UNAPPROVED_GRANT_MAX;
    machine.refused(Code::TextRequired, with_policy(&[], hour));
    machine.refused(Code::InvalidRequest, with_policy(&["superuser"], hour));
    machine.refused(Code::OutOfRange, with_policy(&["reader"], Span(hour.0 + 1)));
    machine.ok(with_policy(&["reader"], hour));
    assert!(
        findings(&machine, Kind::PrivilegeGrown)[0].contains("alice allows break-glass without an approver")
    );
}

#[test]
fn another_role_more_time_or_another_server_widens_the_policy() {
    let old = lenient_target("db");
    let widens = |new: PutTarget| new.widened_without_approver(Some(&old)).is_some();
    assert!(old.widened_without_approver(None).is_some());
    assert!(widens(with_policy(&["reader", "writer"], Span::minutes(5))));
    assert!(widens(with_policy(&["reader"], Span::minutes(46))));
    assert!(widens(PutTarget { params: [("host".into(), "other".into())].into(), ..old.clone() }));
    assert!(
        !widens(old.clone()) && !widens(with_policy(&["reader"], Span::minutes(5))) && !widens(target("db"))
    );
}

#[test]
fn a_missing_review_stops_a_request_only_in_an_upgraded_cluster_or_where_the_target_says_so() {
    for is_upgraded in [true, false] {
        for requires_review in [None, Some(true), Some(false)] {
            let mut machine = if is_upgraded { at_level_4() } else { Machine::with_target() };
            machine.ok(RaiseLevel { to: Level::SIXTH });
            machine.ok(PutTarget { requires_review, ..lenient_target("db") });
            let is_blocking = requires_review.unwrap_or(is_upgraded);
            machine.ok(alone());
            machine.ok(end());
            perform(&mut machine, &TEARDOWN);
            let warning = findings(&machine, Kind::GrantUnreviewed).remove(0);
            assert_eq!(warning.contains("refuse any further request of `alice`"), is_blocking, "{warning}");
            machine.wait(caps::GRANT_REVIEW_DEADLINE);
            let overdue = |machine: &Machine| {
                let (selector, extra) = (Default::default(), Default::default());
                let found =
                    machine.state.findings_of_kinds([Kind::ReviewOverdue], &selector, machine.now, &extra);
                found.into_iter().find(|finding| finding.object == "grant/bg-1").unwrap()
            };
            let before = overdue(&machine);
            assert_eq!(before.severity, crate::finding::Severity::Critical);
            if is_blocking {
                machine.refused(Code::ReviewMissing, alone());
                continue;
            }
            for _ in 0..=caps::MAX_UNAPPROVED_GRANTS {
                machine.ok(alone());
            }
            let after = overdue(&machine);
            assert!(
                after.revision > before.revision && after.text.contains("has since requested grant bg-5"),
                "{after:?}"
            );
        }
    }
}
