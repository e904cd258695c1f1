//! Gates: templates that issue leases only through them, and callers that have no lease.

use super::{
    Machine,
    access::token,
    declared_task::{declare, with_declarer},
    lease::{create_login, end_task, issue, issue_lease, lease, machine, template},
    machine::{consumer, identity, revoke},
    name,
};
use crate::{
    access::token::Role,
    caps,
    command::{
        AdmitCaller, Command, ConfirmRestore, DeclareTask, EndLeases, EnterStep, IssueLease, IssueToken,
        LockIdentity, PutConsumer, PutIdentity, PutLeaseTemplate, RecordRestore, RemoveConsumer,
        RemoveIdentity, RenewLease, UnlockIdentity, actor_with_token,
    },
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    ledger::LedgerHead,
    level::Level,
    name::GrantId,
    outcome::CommandEffect,
    process::grant::GrantEnd,
    refusal::Code,
    resource::{
        consumer::{ConsumerSettings, Subscription},
        identity::{KeySource, WorkloadAuthentication},
    },
    time::{Span, Time},
    timing::Timing,
};

#[test]
fn a_template_with_gates_issues_leases_only_through_them() {
    let mut machine = with_gates(machine());
    machine.refused(Code::NotLeased, issue_through("gate-1", "open"));
    machine.ok(gated_template(&["gate-1"]));
    for actor in ["report", "admin"] {
        let refusal = machine.send(actor, issue("direct")).unwrap_err();
        assert_eq!(refusal.code, Code::NotLeased);
        assert!(refusal.message.contains("only through gate `gate-1`"), "{refusal}");
    }
    machine.refused(Code::NotLeased, issue_through("gate-2", "other"));
    let id = issue_lease(&mut machine, issue_through("gate-1", "nightly"));
    assert_eq!(machine.state.gate_of(id), Some(&name("gate-1")));
    assert!(machine.state.origin_of(id).unwrap().proof.ends_with("through gate gate-1"));
    assert!(machine.state.audit().values().next_back().unwrap().detail.contains("through gate gate-1"));
}

#[test]
fn a_template_names_only_gates_and_cannot_be_bypassed_by_a_duplicate() {
    let mut machine = with_gates(machine());
    machine.ok(consumer("edge", true));
    machine.refused(Code::UnknownConsumer, gated_template(&["nobody"]));
    machine.refused(Code::InvalidRequest, gated_template(&["edge"]));
    machine.refused(
        Code::TakenByAnother,
        PutLeaseTemplate { name: name("twin"), ..gated_template(&["gate-1"]) },
    );
    machine.ok(gated_template(&["gate-1"]));
    machine.refused(Code::TakenByAnother, PutLeaseTemplate { name: name("a-twin"), ..template() });
    machine.ok(identity("job"));
    machine.ok(PutLeaseTemplate { name: name("a-twin"), identities: [name("job")].into(), ..template() });
    machine.refused(Code::NotLeased, issue("direct"));
    machine.refused(Code::InUse, RemoveConsumer { name: name("gate-1") });
    machine.refused(
        Code::InvalidRequest,
        PutConsumer {
            settings: ConsumerSettings { gate: true, listen_only: true, ..Default::default() },
            ..gate("gate-3")
        },
    );
    assert_eq!(Command::from(gate("gate-3")).level(), Level::THIRD);
    assert_eq!(Command::from(gated_template(&["gate-1"])).level(), Level::THIRD);
}

#[test]
fn changing_the_gates_of_a_template_ends_leases_from_other_gates() {
    let mut machine = with_gates(machine());
    let is_open = |machine: &Machine, id| lease(machine, id).ended.is_none();
    let is_grown = |machine: &Machine| {
        machine.state.recorded_finding(Kind::PrivilegeGrown, "template/read-db").is_some()
    };
    let direct = issue_lease(&mut machine, issue("direct"));
    machine.ok(gated_template(&["gate-1", "gate-2"]));
    assert!(!is_open(&machine, direct));
    let [first, second] =
        ["gate-1", "gate-2"].map(|gate| issue_lease(&mut machine, issue_through(gate, "nightly")));
    machine.ok(gated_template(&["gate-2"]));
    assert!(!is_open(&machine, first) && is_open(&machine, second) && !is_grown(&machine));
    machine.ok(template());
    assert!(!is_open(&machine, second) && is_grown(&machine));
}

#[test]
fn leases_and_sessions_end_when_a_consumer_stops_being_a_gate() {
    let mut machine = with_gates(machine());
    machine.ok(gated_template(&["gate-1"]));
    let id = issue_lease(&mut machine, issue_through("gate-1", "nightly"));
    let admitted = enter_gate(&mut machine, "report", "chat");
    machine.ok(consumer("gate-1", true));
    assert!(lease(&machine, id).ended.is_some());
    machine.refused(Code::InvalidRequest, issue_through("gate-1", "nightly"));
    machine.refused(Code::InvalidRequest, admit("chat"));
    machine.refused(Code::NotLeased, issue("direct"));
    machine.ok(gate("gate-1"));
    assert!(end_reason(&machine, "chat", admitted).is_some());
}

#[test]
fn leases_and_sessions_end_when_authentication_is_narrowed() {
    let pem = |body: &str| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
    let report_with = |certificate: &str, authorities: String| PutIdentity {
        authentication: Some(WorkloadAuthentication {
            issuer: String::new(),
            audience: String::new(),
            claims: [].into(),
            keys: String::new(),
            certificate: certificate.into(),
            authorities,
        }),
        ..identity("report")
    };
    let with_issuer = |audience: &str, keys: &str| PutIdentity {
        authentication: Some(WorkloadAuthentication {
            issuer: "https://issuer.test".into(),
            audience: audience.into(),
            claims: [("sub".into(), "report".into())].into(),
            keys: keys.into(),
            certificate: String::new(),
            authorities: String::new(),
        }),
        ..identity("report")
    };
    let keys_from = |url: &str| PutIdentity {
        keys_from: Some(Box::new(KeySource { url: url.into(), ..KeySource::default() })),
        ..with_issuer("revolve", "")
    };
    let one_key = r#"{"keys":[{"kid":"a"}]}"#;
    let (by_ca, by_key) =
        (&report_with("spiffe://corp/report", pem("AAAA")), &with_issuer("revolve", one_key));
    for (first, change, stays_open) in [
        (by_ca, report_with("spiffe://corp/report", [pem("BBBB"), pem("AA\nAA")].concat()), true),
        (by_ca, report_with("spiffe://corp/report", pem("BBBB")), false),
        (by_ca, report_with("spiffe://corp/other", pem("AAAA")), false),
        (by_ca, identity("report"), false),
        (by_key, with_issuer("revolve", r#"{"keys": [{"kid": "b"}, {"kid": "a"}]}"#), true),
        (by_key, with_issuer("revolve", r#"{"keys":[{"kid":"b"}]}"#), false),
        (by_key, with_issuer("revolve", ""), false),
        (by_key, with_issuer("other", one_key), false),
        (&keys_from("https://issuer.test/a"), keys_from("https://issuer.test/b"), false),
    ] {
        let mut machine = with_gates(machine());
        machine.ok(first.clone());
        machine.ok(gated_template(&["gate-1"]));
        let id = issue_lease(&mut machine, issue_through("gate-1", "nightly"));
        let admitted = enter_gate(&mut machine, "report", "chat");
        machine.ok(change);
        let readmitted = enter_gate(&mut machine, "report", "chat");
        assert_eq!(lease(&machine, id).ended.is_none(), stays_open);
        assert_eq!(end_reason(&machine, "chat", admitted).is_none(), stays_open);
        assert_eq!(end_reason(&machine, "chat", readmitted), None);
    }
}

#[test]
fn only_its_gate_renews_a_lease_also_in_a_task_that_is_bound_to_a_run() {
    let (machine, report, queue) = with_declarer();
    let mut machine = with_gates(machine);
    machine.ok(PutLeaseTemplate {
        identities: [name("report"), name("other")].into(),
        ..gated_template(&["gate-1"])
    });
    let [issuing_gate, other_gate] = ["gate-1", "gate-2"].map(|gate| {
        machine.ok(IssueToken { consumer: Some(name(gate)), ..token(gate, Role::Consumer) });
        actor_with_token(gate, &name(gate))
    });
    machine.ok_by(&queue, bound_task("nightly", "7"));
    machine.ok_by(&report, enter_step("nightly", "read"));
    let CommandEffect::Requested(id) = machine.ok_by(&report, issue_through("gate-1", "nightly")) else {
        panic!()
    };
    create_login(&mut machine, id);
    machine.wait(Span::minutes(1));
    let renew = || RenewLease { id, ttl: Span(0), from: String::new() };
    machine.refused_by(&report, Code::NotLeased, renew());
    machine.refused_by(&other_gate, Code::NotLeased, renew());
    assert_eq!(machine.ok_by(&issuing_gate, renew()), CommandEffect::Changed);
    machine.ok_by(&report, enter_step("nightly", "write"));
    assert!(lease(&machine, id).ended.is_some());
}

#[test]
fn a_caller_without_a_lease_passes_the_checks_of_a_lease() {
    let (machine, report, queue) = with_declarer();
    let mut machine = with_gates(machine);
    machine.refused_by(&report, Code::OutsideTask, admit("mine"));
    assert!(machine.state.recorded_finding(Kind::OutsideTask, "identity/report").is_some());
    machine.ok_by(&queue, bound_task("another-run", "8"));
    machine.refused_by(&report, Code::OutsideTask, admit("another-run"));
    machine.ok_by(&queue, bound_task("nightly", "7"));
    machine.refused(Code::OutsideStep, AdmitCaller { identity: name("other"), ..admit("nightly") });
    machine.ok_by(&report, admit("nightly"));
    assert_eq!(machine.audit_count("gate.admit"), 4);
    machine.ok_by(&report, end_task("nightly"));
    machine.refused_by(&report, Code::TaskOver, admit("nightly"));

    let other = |task: &str| AdmitCaller { identity: name("other"), ..admit(task) };
    machine.refused(Code::TooLong, other(&"t".repeat(caps::GATE_TASK_BYTES + 1)));
    machine.ok(LockIdentity { name: name("other"), reason: "odd".into() });
    machine.refused(Code::IdentityLocked, other("chat"));
    machine.ok(PutIdentity { review_by: machine.now.plus(Span::hours(1)), ..identity("other") });
    machine.wait(Span::hours(1));
    machine.refused(Code::ReviewOverdue, other("chat"));
}

#[test]
fn a_caller_outside_its_hours_is_found() {
    let mut machine = with_gates(machine());
    let hours = Timing::cron("* 0 * * *", "UTC", machine.now).unwrap();
    machine.ok(PutIdentity { hours: Some(Box::new(hours)), ..identity("report") });
    machine.wait(Span::hours(2));
    machine.ok(admit("chat"));
    assert!(machine.state.recorded_finding(Kind::UseOffHours, "identity/report").is_some());
}

#[test]
fn an_ended_session_stays_ended_after_the_caller_is_readmitted() {
    let lock = LockIdentity { name: name("chatbot"), reason: "odd".into() };
    let unlock = UnlockIdentity { name: name("chatbot"), reason: "fine".into() };
    let revocation = revoke(RevocationSubject::Identity(name("chatbot")), ReasonCode::KeyCompromise);
    let by_identity = EndLeases { identity: Some(name("chatbot")), ..end_task("") };
    let ledger = LedgerHead::default();
    let restore = RecordRestore {
        is_from_archive: false,
        is_rehearsal: false,
        backup_at: Time(1),
        backup: ledger,
        ledger,
        accepted_loss: None,
    };
    let cases: [(Command, Option<Command>, &str); 7] = [
        (lock.into(), Some(unlock.into()), "is locked"),
        (revocation.clone().into(), None, "was revoked"),
        (revocation.into(), None, "was revoked"),
        (end_task("chat").into(), None, "ended by alice"),
        (by_identity.into(), None, "ended by alice"),
        (RemoveIdentity { name: name("chatbot") }.into(), Some(identity("chatbot").into()), "on record"),
        (restore.into(), Some(ConfirmRestore { reason: "seen".into() }.into()), "restored"),
    ];
    // It has neither a credential nor a template.
    let mut machine = with_gates(machine());
    machine.ok(identity("chatbot"));
    let end_reason = |machine: &Machine, admitted| {
        machine.state.caller_end_reason(
            &(name("chatbot"), "chat".into(), name("gate-1")),
            admitted,
            machine.now,
        )
    };
    let mut admitted = enter_gate(&mut machine, "chatbot", "chat");
    for (ending, undoing, reason) in cases {
        enter_gate(&mut machine, "chatbot", "chat");
        machine.ok(end_task("another"));
        assert_eq!(end_reason(&machine, admitted), None, "{reason}");
        machine.wait(Span::seconds(1));
        machine.ok(ending);
        assert!(
            end_reason(&machine, admitted).unwrap().contains(reason),
            "{reason}: {:?}",
            end_reason(&machine, admitted)
        );
        if let Some(undoing) = undoing {
            machine.ok(undoing);
        }
        let readmitted = enter_gate(&mut machine, "chatbot", "chat");
        assert!(end_reason(&machine, admitted).is_some(), "{reason}");
        admitted = readmitted;
    }
}

#[test]
fn a_session_ends_with_its_step_its_task_and_after_a_day() {
    let (machine, report, queue) = with_declarer();
    let mut machine = with_gates(machine);
    machine.ok_by(&queue, declare("nightly"));
    machine.ok_by(&report, enter_step("nightly", "read"));
    let reading = enter_gate(&mut machine, "report", "nightly");
    machine.ok(EndLeases { step: "write".into(), ..end_task("nightly") });
    assert_eq!(end_reason(&machine, "nightly", reading), None);
    machine.ok_by(&report, enter_step("nightly", "write"));
    assert!(end_reason(&machine, "nightly", reading).unwrap().contains("another step"));
    let writing = enter_gate(&mut machine, "report", "nightly");
    assert!(
        end_reason(&machine, "nightly", reading).is_some()
            && end_reason(&machine, "nightly", writing).is_none()
    );
    machine.wait(Span::hours(1));
    assert!(end_reason(&machine, "nightly", writing).unwrap().contains("is over"));
    machine.ok_by(&queue, declare("nightly"));
    assert!(end_reason(&machine, "nightly", writing).is_some(), "another run of that name");

    machine.ok(identity("report"));
    let chatting = enter_gate(&mut machine, "report", "chat");
    machine.wait(Span::hours(23));
    assert_eq!(end_reason(&machine, "chat", chatting), None);
    machine.wait(Span::hours(1));
    assert!(end_reason(&machine, "chat", chatting).unwrap().contains("at most"));
    enter_gate(&mut machine, "report", "later");
    assert_eq!(machine.state.gate_callers().len(), 1);
}

#[test]
fn an_identity_with_too_many_tasks_loses_only_its_own_oldest() {
    let mut machine = with_gates(machine());
    machine.ok(identity("chatbot"));
    enter_gate(&mut machine, "chatbot", "chat");
    let oldest = enter_gate(&mut machine, "report", "oldest");
    let next = enter_gate(&mut machine, "report", "next");
    let row =
        machine.state.gate_callers().get(&(name("report"), "next".into(), name("gate-1"))).unwrap().clone();
    for number in 2..caps::MAX_GATE_CALLERS {
        machine
            .state
            .features
            .gates
            .gate_callers
            .put((name("report"), format!("task-{number}"), name("gate-1")), row.clone());
    }
    enter_gate(&mut machine, "report", "next");
    assert_eq!(end_reason(&machine, "oldest", oldest), None);
    enter_gate(&mut machine, "report", "one-more");
    assert!(end_reason(&machine, "oldest", oldest).is_some() && end_reason(&machine, "next", next).is_none());
    assert_eq!(machine.state.gate_callers().len(), caps::MAX_GATE_CALLERS + 1);
}

/// A gate, its template, the origin of its lease and a caller, with every field set.
pub(super) fn write_golden_rows(into: &mut Machine) {
    let mut source = with_gates(machine());
    source.ok(gated_template(&["gate-1"]));
    let id = issue_lease(&mut source, issue_through("gate-1", "nightly"));
    source.ok(admit("chat"));
    let key = (name("report"), "chat".to_owned(), name("gate-1"));
    let mut caller = source.state.gate_callers().get(&key).unwrap().clone();
    (caller.run, caller.ended) = (Some((Time(3), 2)), Some(GrantEnd::Revoked));
    into.state.features.gates.gate_callers.put(key, caller);
    into.state.resource.consumers.put(name("gate-1"), source.consumer("gate-1"));
    into.state
        .resource
        .templates
        .put(name("gated"), PutLeaseTemplate { name: name("gated"), ..gated_template(&["gate-1"]) });
    into.state.features.leases.origins.put(GrantId::lease(2), source.state.origin_of(id).unwrap().clone());
}

/// A move of the property tests.
pub(super) fn any_move(number: u8) -> Command {
    match number % 4 {
        0 => PutConsumer {
            settings: ConsumerSettings { gate: true, ..Default::default() },
            ..consumer("edge", true)
        }
        .into(),
        _ => AdmitCaller { gate: name("edge"), identity: name("orders"), ..admit("nightly") }.into(),
    }
}

pub(super) fn admit(task: &str) -> AdmitCaller {
    AdmitCaller {
        gate: name("gate-1"),
        listener: "orders".into(),
        identity: name("report"),
        task: task.into(),
        from: "10.0.0.7".into(),
    }
}

fn with_gates(mut machine: Machine) -> Machine {
    machine.ok(gate("gate-1"));
    machine.ok(gate("gate-2"));
    machine
}

fn gate(text: &str) -> PutConsumer {
    PutConsumer {
        settings: ConsumerSettings { gate: true, ..Default::default() },
        subscription: Subscription::default(),
        ..consumer(text, true)
    }
}

fn gated_template(gates: &[&str]) -> PutLeaseTemplate {
    PutLeaseTemplate { gates: gates.iter().map(|gate| name(gate)).collect(), ..template() }
}

fn issue_through(gate: &str, task: &str) -> IssueLease {
    IssueLease { gate: Some(name(gate)), ..issue(task) }
}

fn bound_task(task: &str, run: &str) -> DeclareTask {
    DeclareTask { claims: [("run_id".into(), run.into())].into(), ..declare(task) }
}

fn enter_step(task: &str, step: &str) -> EnterStep {
    EnterStep { task: name(task), step: step.into() }
}

/// Admits the caller after one second, and returns that time.
fn enter_gate(machine: &mut Machine, identity: &str, task: &str) -> Time {
    machine.wait(Span::seconds(1));
    machine.ok(AdmitCaller { identity: name(identity), ..admit(task) });
    machine.now
}

fn end_reason(machine: &Machine, task: &str, admitted: Time) -> Option<String> {
    machine.state.caller_end_reason(&(name("report"), task.into(), name("gate-1")), admitted, machine.now)
}
