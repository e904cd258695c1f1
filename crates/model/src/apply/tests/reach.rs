//! Scoped tokens, matching of people's names, and time zone rules.

use super::machine::{Machine, START, alternating, credential, identity, name, schedule, target};
use crate::{
    access::token::{Role, Token},
    command::{
        ApproveGrant, Command, IssueToken, PutIdentity, PutStore, RaiseLevel, RecordCertificate,
        RequestGrant, SetZones, TriggerSchedule, actor_with_token, split_actor,
    },
    level::Level,
    name::GrantId,
    refusal::Code,
    resource::teams::{SetTeams, TeamAccess},
    time::{Span, Time},
    timing::Timing,
};

fn limited(environments: &[&str], owners: &[&str]) -> IssueToken {
    let list = |texts: &[&str]| texts.iter().map(ToString::to_string).collect();
    IssueToken {
        name: name("ops"),
        principal: "ops".into(),
        role: Role::Operator,
        consumer: None,
        hash: [7; 32],
        expires: None,
        reason: String::new(),
        environments: list(environments),
        owners: list(owners),
        identity: None,
        terms: Default::default(),
    }
}

/// Two identities in the environment `test`, one target and one credential. `others` owns the second identity.
fn machine() -> Machine {
    let mut machine = Machine::new();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(identity("orders"));
    machine.ok(PutIdentity { owner: "others".into(), ..identity("billing") });
    machine.ok(target("db"));
    machine.ok(credential("a", alternating()));
    machine.ok(schedule("sa", "a"));
    machine
}

fn token(machine: &mut Machine, issue: IssueToken) -> Token {
    let name = issue.name.clone();
    machine.ok(issue);
    machine.state.tokens().get(&name).unwrap().clone()
}

#[test]
fn a_scoped_token_changes_only_resources_in_its_scope() {
    let mut machine = machine();
    let owner = identity("orders").owner;
    let token = token(&mut machine, limited(&[&identity("orders").environment], &[&owner]));
    let violation =
        |machine: &Machine, command: Command| machine.state.scope_violation(&token, &Role::ALL, &command);
    let within: [Command; 4] = [
        identity("orders").into(),
        identity("new").into(),
        credential("a", alternating()).into(),
        TriggerSchedule { name: name("sa") }.into(),
    ];
    for command in within {
        assert_eq!(violation(&machine, command.clone()), None, "{command:?}");
    }
    let request = RequestGrant {
        target: name("db"),
        role: "reader".into(),
        duration: Span::minutes(5),
        ticket: "t".into(),
        reason: "r".into(),
        starts: None,
        without_approver: false,
    };
    assert!(
        violation(&machine, request.clone().into()).is_some(),
        "its credentials do not make the target theirs"
    );
    let team = TeamAccess {
        environment: identity("orders").environment,
        break_glass_roles: vec!["reader".into()],
        ..TeamAccess::of_owner(&owner)
    };
    machine.ok(SetTeams { resource: "target/db".into(), teams: vec![team] });
    assert_eq!(violation(&machine, request.into()), None);
    let own_certificate = RecordCertificate {
        serial: "4f0c".parse().unwrap(),
        name: name("ops"),
        expires: START,
        renews: None,
    };
    assert_eq!(violation(&machine, own_certificate.into()), None, "everybody renews their certificate");
    let outside: [Command; 4] = [
        PutIdentity { owner: "others".into(), ..identity("orders") }.into(),
        PutIdentity { owner, ..identity("billing") }.into(),
        PutStore { name: name("s"), kind: "file".into(), params: [].into(), access: None }.into(),
        target("db").into(),
    ];
    for command in outside {
        assert!(violation(&machine, command.clone()).is_some(), "{command:?}");
    }
}

#[test]
fn a_scope_is_refused_for_an_auditor_or_with_an_empty_value() {
    let mut machine = machine();
    machine.refused(Code::OutOfRange, IssueToken { role: Role::Auditor, ..limited(&["test"], &[]) });
    machine.refused(Code::TextRequired, limited(&[""], &[]));
}

#[test]
fn a_person_is_matched_across_tokens_and_letter_case() {
    let mut machine = machine();
    let (role, reason) = ("reader".to_owned(), "stuck".to_owned());
    let request = RequestGrant {
        target: name("db"),
        role,
        duration: Span::minutes(5),
        ticket: "t".into(),
        reason,
        starts: None,
        without_approver: false,
    };
    machine.ok_by(&actor_with_token("alice", &name("alice-operator")), request);
    let approve = ApproveGrant { id: GrantId(1) };
    for same in ["alice", "Alice", &actor_with_token("ALICE", &name("alice-approver"))] {
        machine.refused_by(same, Code::OwnGrant, approve.clone());
    }
    machine.ok_by("bob", approve);
    let audit_record =
        machine.state.audit().values().find(|record| record.action == "breakglass.request").unwrap();
    assert_eq!(split_actor(&audit_record.actor), ("alice", Some("alice-operator")));
    assert_eq!(machine.state.grants().get(&GrantId(1)).unwrap().requester, "alice");
}

#[test]
fn newer_zone_rules_reschedule_future_runs() {
    let mut machine = machine();
    let timing = Timing::cron("0 9 * * *", "Europe/Prague", START).unwrap();
    let put = crate::command::PutSchedule { timing, ..schedule("sa", "a") };
    machine.ok(put);
    let next = |machine: &Machine| machine.state.schedules().get(&name("sa")).unwrap().next.unwrap();
    assert_eq!(machine.state.outdated_zones("2026f").collect::<Vec<_>>(), ["Europe/Prague"]);
    let before = next(&machine);
    let rules = |release: &str, hours: i8| SetZones {
        release: release.into(),
        rules: [("Europe/Prague".to_owned(), fixed_offset_zone(hours))].into(),
    };
    machine.ok(rules("2026f", 5));
    let nine = |at: Time, hours: u64| at.0 % Span::days(1).0 == Span::hours(9 - hours).0;
    assert!(nine(next(&machine), 5) && !nine(before, 5));
    machine.ok(rules("2026a", 3));
    assert!(nine(next(&machine), 5), "older rules change nothing");
    assert_eq!(machine.state.outdated_zones("2026f").count(), 0);
    machine.state.assert_derived();
}

/// TZif of a clock that is always so many hours ahead.
fn fixed_offset_zone(hours: i8) -> Vec<u8> {
    let mut head = *b"TZif2\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
    (head[39], head[43]) = (1, 4);
    let kind = [&(i32::from(hours) * 3_600).to_be_bytes()[..], &[0, 0], b"ABC\0"].concat();
    [&head[..], &kind, &head, &kind, format!("\nABC-{hours}\n").as_bytes()].concat()
}

#[test]
fn an_actor_without_a_token_is_only_a_principal() {
    assert_eq!(split_actor("alice"), ("alice", None));
}
