//! A gate's summary is evidence for a lease only as far as it is complete, and is about that lease.

use crate::{
    apply::tests::{
        Machine,
        calls::{group, machine, segment, summary},
        lease::{create_login, done, end_task, issue, issue_lease, lease},
        name,
    },
    caps,
    command::{IssueLease, RevealLease},
    features::{
        gates::calls::{CallGroup, CallOutcome, CallSummary, CallTotals},
        usage::GateEvidence,
    },
    name::GrantId,
    process::attempt::{Job, Step},
    time::Span,
};

#[test]
fn the_measurement_waits_briefly_for_the_last_calls_of_a_gate() {
    let mut machine = machine();
    let (reported, silent) = (refused_lease(&mut machine, "reported"), refused_lease(&mut machine, "silent"));
    let awaits = |machine: &Machine, id| machine.state.awaits_gate_calls(Job::Grant(id), machine.now);
    assert!(awaits(&machine, reported) && awaits(&machine, silent));
    commit(&mut machine, 1, reported, Vec::new(), 0);
    assert!(!awaits(&machine, reported) && awaits(&machine, silent));
    machine.wait(Span::seconds(3));
    assert!(!awaits(&machine, silent));
    assert!(evidence(&machine, silent).gap.unwrap().contains("has not committed"));
}

#[test]
fn a_lease_that_no_gate_holds_has_no_gate_evidence() {
    let mut machine = crate::apply::tests::lease::machine();
    let direct = issue_lease(&mut machine, issue("direct"));
    assert_eq!(machine.state.gate_evidence(&lease(&machine, direct)), None);
}

#[test]
fn only_requests_that_certainly_ran_with_this_login_are_counted() {
    let mut machine = machine();
    let first = refused_lease(&mut machine, "t");
    let groups = vec![
        CallGroup { count: 3, ..group("done", CallOutcome::Done, "") },
        group("cut with rows", CallOutcome::Interrupted, "limit"),
        CallGroup { rows: 0, ..group("failed", CallOutcome::Failed, "42501") },
        group("refused", CallOutcome::Refused, "policy"),
        group(&"x".repeat(caps::CALL_TEXT_BYTES + 1), CallOutcome::Done, ""),
        group("shortened…", CallOutcome::Done, ""),
        group("", CallOutcome::Unchecked, ""),
    ];
    commit(&mut machine, 1, first, groups, 0);
    let first_evidence = evidence(&machine, first);
    let requests: Vec<_> =
        first_evidence.requests.iter().map(|request| (request.text.as_deref(), request.runs)).collect();
    let known = [(Some("done"), 3), (Some("cut with rows"), 1), (Some("failed"), 0)];
    assert_eq!(requests, [known, [(None, 1), (None, 1), (None, 0)]].concat());
    assert_eq!(first_evidence.gap, None);

    let second = refused_lease(&mut machine, "t");
    commit(&mut machine, 2, second, Vec::new(), 1);
    let shared = evidence(&machine, second);
    assert_eq!(shared.requests.iter().map(|request| request.runs).collect::<Vec<_>>(), [0; 6]);
    assert!(shared.gap.unwrap().contains("lists only"));
}

/// A lease of the gate that is proven to be refused, and not yet removed.
fn refused_lease(machine: &mut Machine, task: &str) -> GrantId {
    let id = issue_lease(machine, IssueLease { gate: Some(name("gate")), ..issue(task) });
    create_login(machine, id);
    machine.ok(RevealLease { id });
    machine.ok(end_task(task));
    for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
        machine.attempt(Job::Grant(id), step, done());
    }
    id
}

/// Commits the end of the lease's session, with `unlisted` more calls than `requests` has.
fn commit(machine: &mut Machine, number: u8, id: GrantId, requests: Vec<CallGroup>, unlisted: u64) {
    let count = |is_refused| -> u64 {
        requests
            .iter()
            .filter(|request| (request.outcome == CallOutcome::Refused) == is_refused)
            .map(|request| request.count)
            .sum()
    };
    let totals = CallTotals { done: count(false) + unlisted, refused: count(true), ..CallTotals::default() };
    let (task, now) = (lease(machine, id).lease.unwrap().task, machine.now);
    let ended = CallSummary { lease: Some(id), totals, requests, has_ended: true, ..summary(&task, now) };
    machine.ok(segment(number, now, vec![ended]));
}

fn evidence(machine: &Machine, id: GrantId) -> GateEvidence {
    machine.state.gate_evidence(&lease(machine, id)).unwrap()
}
