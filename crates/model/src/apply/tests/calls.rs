//! Call records that gates commit: each segment is accepted once, in order, and within limits.

use super::{
    Machine,
    lease::{end_task, template},
    machine::{consumer, identity},
    name,
};
use crate::{
    State, caps,
    command::{Command, CommitSegment, PutConsumer, PutLeaseTemplate, StartTask},
    features::{
        gates::calls::{
            CallGroup, CallOutcome, CallRetention, CallSummary, CallTotals, CommittedChain, RunChainHead,
            RunKind, TaskCalls,
        },
        leases::{task::TaskStep, task_receipt::ReceiptRetention},
    },
    name::GrantId,
    outcome::CommandEffect,
    refusal::Code,
    resource::consumer::{ConsumerSettings, Subscription},
    table::Row,
    time::{Span, Time},
};

#[test]
fn a_chain_accepts_the_next_segment_or_a_repeat_and_rejects_forks_and_gaps() {
    let mut machine = machine();
    let now = machine.now;
    let numbered = |number| segment(number, now, vec![summary("t", now)]);
    machine.refused(Code::Conflict, numbered(2));
    machine.refused(Code::Conflict, CommitSegment { number: 0, hash: [0; 32], ..numbered(1) });
    machine.ok(numbered(1));
    assert_eq!(machine.ok(numbered(1)), CommandEffect::Unchanged);
    machine.refused(Code::Conflict, CommitSegment { hash: [9; 32], ..numbered(1) });
    machine.refused(Code::Conflict, CommitSegment { previous: [9; 32], after_loss: true, ..numbered(2) });
    machine.ok(numbered(2));
    machine.refused(Code::Conflict, numbered(1));
    machine.refused(Code::Conflict, numbered(5));
    assert_eq!(done_counts(&machine), [2]);

    machine.ok(CommitSegment { after_loss: true, ..numbered(5) });
    assert!(last_audit_detail(&machine).ends_with("segments 3 to 4 are lost at the gate"));
    let head = &task_calls(&machine)[0].heads[0];
    assert_eq!((head.first, head.last, head.hash, head.calls), (1, 5, [5; 32], 3));
}

#[test]
fn recommitting_an_evicted_chain_does_not_count_its_calls_twice() {
    let mut machine = machine();
    let now = machine.now;
    machine.ok(segment(1, now, vec![summary("t", now), summary("t", now)]));
    machine.wait(Span::seconds(1));
    for number in 0..caps::MAX_CHAINS_PER_GATE {
        let mut chain = [0; 32];
        chain[..8].copy_from_slice(&(number as u64).to_le_bytes());
        machine.ok(CommitSegment { chain, ..segment(1, now, Vec::new()) });
    }
    assert_eq!(machine.state.chains().len(), caps::MAX_CHAINS_PER_GATE);
    assert_eq!(machine.ok(segment(1, now, vec![summary("t", now)])), CommandEffect::Changed);
    assert_eq!(done_counts(&machine), [2]);
}

#[test]
fn a_gate_records_only_for_identities_that_it_serves() {
    let mut machine = machine();
    machine.ok(identity("orders"));
    machine.ok(super::machine::credential("orders-db", super::machine::single()));
    let now = machine.now;
    let of_orders = |is_daily| CallSummary { identity: name("orders"), is_daily, ..summary("t", now) };
    machine.ok(segment(1, now, vec![of_orders(false), summary("t", now)]));
    assert!(last_audit_detail(&machine).ends_with("left out calls of orders, whom it has not let in"));
    assert_eq!(done_counts(&machine), [1]);

    let subscription = Subscription { targets: [name("other")].into(), ..Subscription::default() };
    machine.ok(super::machine::target("other"));
    machine.ok(PutConsumer { subscription, ..consumer("narrow", false) });
    machine.ok(CommitSegment { gate: name("narrow"), ..segment(1, now, vec![of_orders(true)]) });
    assert_eq!(done_counts(&machine), [1]);
    machine.ok(segment(2, now, vec![of_orders(true)]));
    assert_eq!(done_counts(&machine), [1, 1]);
}

#[test]
fn a_flood_of_varied_requests_hides_no_refusal_and_no_approval() {
    let mut machine = machine();
    let now = machine.now;
    let flood = |outcome, reason: &'static str| {
        (0..500).map(move |number| group(&format!("q{number}"), outcome, reason))
    };
    let mut requests: Vec<_> =
        flood(CallOutcome::Done, "").chain(flood(CallOutcome::Refused, "noise")).collect();
    requests.push(group(&"ä".repeat(500), CallOutcome::Refused, "no-salaries"));
    requests.push(CallGroup { approved_by: "ann".into(), ..group("drop", CallOutcome::Done, "") });
    requests.push(group("q0", CallOutcome::Done, ""));
    machine.ok(segment(1, now, vec![CallSummary { requests, ..summary("t", now) }]));
    let listed = task_calls(&machine).remove(0).requests;
    assert_eq!(
        (listed.len(), listed[0].count),
        (caps::MAX_CALL_GROUPS + caps::MAX_CALL_GROUPS_PER_RULE + 2, 2)
    );
    let [.., refused, approved] = listed.as_slice() else { panic!("{listed:?}") };
    assert_eq!((refused.reason.as_str(), refused.what.len()), ("no-salaries", caps::CALL_TEXT_BYTES));
    assert_eq!(approved.approved_by, "ann");
}

#[test]
fn calls_are_assigned_to_their_run_despite_clock_skew_at_the_gate() {
    let mut machine = machine();
    let behind = |at: Time| Time(at.0 - Span::hours(3).0);
    let mut summaries = Vec::new();
    for _ in 0..2 {
        machine.ok(StartTask {
            name: name("nightly"),
            identity: name("report"),
            steps: vec![TaskStep { name: "only".into(), logins: [].into() }],
            parent: None,
            on_behalf_of: String::new(),
            ttl: Span(0),
        });
        summaries.push(summary("nightly", behind(machine.now)));
        machine.ok(end_task("nightly"));
        machine.wait(Span::seconds(1));
    }
    machine.ok(segment(1, behind(machine.now), summaries));
    let starts: Vec<Time> = machine.state.task_records().map(|task| task.started).collect();
    assert_eq!(machine.state.task_calls().iter().map(|(key, _)| key.2).collect::<Vec<_>>(), starts);
    assert_eq!(machine.state.committed_gate_usage(&name("report"), "nightly", machine.now), (2, 30));
}

#[test]
fn a_new_run_starts_after_an_idle_period_or_daily_for_fixed_passwords() {
    let mut machine = machine();
    let lease = GrantId::lease(1);
    let used = |machine: &Machine, later| {
        machine.state.committed_gate_usage(&name("report"), "named", machine.now.plus(later))
    };
    for (number, pause) in [(1, Span::minutes(5)), (2, Span::days(1)), (3, Span(0))] {
        let now = machine.now;
        let named =
            CallSummary { lease: (number == 2).then_some(lease), has_ended: true, ..summary("named", now) };
        machine.ok(segment(number, now, vec![named, CallSummary { is_daily: true, ..summary("old", now) }]));
        machine.wait(pause);
    }
    assert_eq!(done_counts(&machine), [2, 1, 2, 1]);
    assert_eq!(task_calls(&machine)[0].closed, [lease].into());
    assert_eq!([used(&machine, caps::RUN_IDLE_TIMEOUT), used(&machine, Span::hours(2))], [(2, 30), (0, 0)]);
}

#[test]
fn pruning_evicts_the_calls_of_the_busiest_identity_and_records_the_cutoff() {
    let mut machine = machine();
    let started_at = machine.now;
    machine.wait(Span::minutes(1));
    let noisy = (1..=40).map(|number| CallSummary {
        identity: name("agent"),
        ..summary(&format!("t{}", 100 - number), started_at.plus(Span(number)))
    });
    machine.ok(segment(1, machine.now, noisy.chain([summary("quiet", started_at)]).collect()));
    let bytes: u64 = machine.state.call_retentions().values().map(|row| row.0.bytes).sum();
    machine.state.prune_calls(bytes - 1);
    assert_eq!(task_calls(&machine).len(), 37);
    let pruned_until = ["report", "agent"].map(|identity| machine.state.calls_pruned_until(&name(identity)));
    assert_eq!(pruned_until, [None, Some(started_at.plus(Span(4)))]);
}

#[test]
fn rows_keep_their_numbers_and_fields() {
    assert_eq!([CommittedChain::TAG, TaskCalls::TAG, CallRetention::TAG], [165, 166, 167]);
    let chain = CommittedChain { number: 1, hash: [2; 32], sealed: Time(3), committed: Time(4) };
    let retention =
        CallRetention(ReceiptRetention { bytes: 5, forgotten_until: Some(Time(6)), bytes_since_move: 0 });
    let small = postcard::to_vec(&(chain, retention)).unwrap();
    assert_eq!(small, [&[1][..], &[2; 32], &[3, 4, 5, 1, 6]].concat());
    let (from, until) = (Time(7), Time(8));
    let head = RunChainHead {
        gate: name("g"),
        chain: [3; 32],
        first: 4,
        last: 5,
        hash: [6; 32],
        from,
        until,
        calls: 9,
        is_open: true,
    };
    let mut row = TaskCalls {
        run: RunKind::Daily,
        last: Time(2),
        totals: CallTotals::default(),
        requests: Vec::new(),
        heads: vec![head],
        closed: [GrantId(10)].into(),
        databases: vec!["d".into()],
    };
    let parts = [&[2, 2][..], &[0; 9], b"\x01\x01g", &[3; 32], &[4, 5], &[6; 32], &[7, 8, 9, 1, 1, 10]];
    assert!(crate::stored::encode(&row, crate::level::Level::FIRST).ends_with(b"\xa9databases\x91\xa1d"));
    row.databases.clear();
    assert_eq!(postcard::to_vec(&row).unwrap(), parts.concat());
    assert_eq!(
        postcard::to_vec(&(CallOutcome::ALL, RunKind::Named, RunKind::Declared)).unwrap(),
        [0, 1, 2, 3, 4, 0, 1]
    );
}

#[test]
fn the_same_request_is_listed_once_for_each_database() {
    let mut machine = machine();
    let now = machine.state.now();
    for (number, database) in [(1, ""), (2, "shop"), (3, "globex"), (4, "shop")] {
        let databases = vec![vec![database.to_owned()]];
        let commit = CommitSegment { databases, ..segment(number, now, vec![summary("t", now)]) };
        assert_eq!(Command::from(commit.clone()).level(), crate::level::Level::FOURTH);
        machine.ok(commit);
    }
    let row = task_calls(&machine).remove(0);
    let listed = crate::features::gates::calls::with_databases(&row.requests, &row.databases)
        .map(|(request, database)| (database, request.count));
    assert_eq!(listed.collect::<Vec<_>>(), [("", 1), ("shop", 2), ("globex", 1)]);
}

pub(super) fn golden() -> Vec<Command> {
    let summary = CallSummary {
        identity: name("i"),
        task: "t".into(),
        lease: Some(GrantId(6)),
        is_daily: false,
        first: Time(7),
        last: Time(8),
        totals: CallTotals {
            done: 1,
            failed: 2,
            refused: 3,
            cut: 4,
            passed: 5,
            approved: 6,
            rows: 7,
            bytes: 8,
        },
        requests: vec![CallGroup {
            approved_by: "a".into(),
            count: 9,
            rows: 10,
            bytes: 11,
            ..group("w", CallOutcome::Refused, "r")
        }],
        has_ended: true,
        is_open: false,
    };
    let commit = CommitSegment {
        gate: name("g"),
        chain: [1; 32],
        number: 2,
        previous: [2; 32],
        hash: [3; 32],
        after_loss: true,
        sealed: Time(4),
        sent: Time(5),
        summaries: vec![summary],
        databases: Vec::new(),
    };
    vec![commit.into()]
}

/// For the property tests: mostly the next segment, and sometimes a repeat or a gap.
pub(super) fn any_move(state: &State, a: u8, b: u8) -> Command {
    let gate = name::<crate::name::ConsumerName>("edge");
    let identity = state.identities().values().next().map_or_else(|| name("report"), |row| row.name.clone());
    let last = state.chains().get(&(gate.clone(), [1; 32])).map_or(0, |row| row.number);
    let number = u8::try_from(last + [1_u64, 1, 0, 2][usize::from(b % 4)]).unwrap_or(u8::MAX);
    let summary = CallSummary { identity, is_daily: !a.is_multiple_of(3), ..summary("nightly", state.now()) };
    CommitSegment { gate, after_loss: b > 127, ..segment(number, state.now(), vec![summary]) }.into()
}

pub(super) fn machine() -> Machine {
    let mut machine = super::lease::machine();
    machine.ok(PutConsumer {
        settings: ConsumerSettings { gate: true, ..Default::default() },
        ..consumer("gate", false)
    });
    machine.ok(identity("agent"));
    let (gates, identities) = ([name("gate")].into(), [name("report"), name("agent")].into());
    machine.ok(PutLeaseTemplate { gates, identities, ..template() });
    machine
}

pub(super) fn segment(number: u8, sent: Time, summaries: Vec<CallSummary>) -> CommitSegment {
    CommitSegment {
        gate: name("gate"),
        chain: [1; 32],
        number: number.into(),
        previous: [number.saturating_sub(1); 32],
        hash: [number; 32],
        after_loss: false,
        sealed: sent,
        sent,
        summaries,
        databases: Vec::new(),
    }
}

pub(super) fn summary(task: &str, at: Time) -> CallSummary {
    CallSummary {
        identity: name("report"),
        task: task.into(),
        lease: None,
        is_daily: false,
        first: at,
        last: at,
        totals: CallTotals { done: 1, rows: 2, bytes: 30, ..CallTotals::default() },
        requests: vec![group("select ?", CallOutcome::Done, "")],
        has_ended: false,
        is_open: true,
    }
}

pub(super) fn group(what: &str, outcome: CallOutcome, reason: &str) -> CallGroup {
    CallGroup {
        listener: "l".into(),
        protocol: "p".into(),
        what: what.into(),
        outcome,
        reason: reason.into(),
        approved_by: String::new(),
        count: 1,
        rows: 2,
        bytes: 30,
    }
}

fn task_calls(machine: &Machine) -> Vec<TaskCalls> {
    machine.state.task_calls().values().cloned().collect()
}

fn done_counts(machine: &Machine) -> Vec<u64> {
    task_calls(machine).iter().map(|row| row.totals.done).collect()
}

fn last_audit_detail(machine: &Machine) -> String {
    machine.state.audit().values().next_back().unwrap().detail
}
