//! Sums up the calls of a run, and says why some may be missing.

use api::v1;
use model::{
    State,
    calls::{CallGroup, CallTotals, Head, with_databases},
    caps,
    time::{Span, Time},
};

use super::run::{LOGINS, PAUSE, Run};

/// How long a receipt waits for the last calls of a session that is over.
const REPORTED_WITHIN: Span = Span::minutes(1);

pub(super) struct Gap {
    pub(super) text: String,
    /// Until then it may close by itself.
    pub(super) awaited_until: Time,
}

/// `runs` is left 0.
pub(crate) fn calls_of(state: &State, run: &Run<'_>) -> v1::GetTaskCallsResponse {
    let (mut totals, mut requests, mut databases) = (CallTotals::default(), Vec::new(), Vec::new());
    for row in &run.calls {
        totals.add(&row.totals);
        for (group, database) in with_databases(&row.requests, &row.databases) {
            group.add_to(database, &mut requests, &mut databases);
        }
    }
    let CallTotals { done, failed, refused, cut, passed, approved, rows, bytes } = totals;
    let with_calls = heads(run).into_iter().filter(|head| head.calls > 0);
    v1::GetTaskCallsResponse {
        task: run.task.clone(),
        identity: run.identity.to_string(),
        started_ms: run.started.0,
        runs: 0,
        gaps: gaps(state, run).into_iter().map(|gap| gap.text).collect(),
        totals: Some(v1::CallTotals { done, failed, refused, cut, passed, approved, rows, bytes }),
        requests: with_databases(&requests, &databases)
            .map(|(group, database)| group_to_wire(group.clone(), database))
            .collect(),
        heads: with_calls.map(head_to_wire).collect(),
    }
}

pub(super) fn gaps(state: &State, run: &Run<'_>) -> Vec<Gap> {
    let mut gaps = outstanding(state, run);
    let mut for_good = |text| gaps.push(Gap { text, awaited_until: Time(0) });
    let all = run.calls.iter().map(|row| row.totals.calls()).fold(0, u64::saturating_add);
    let headless = heads(run).iter().fold(all, |rest, head| rest.saturating_sub(head.calls));
    if headless > 0 {
        for_good(format!("{headless} calls have no head: a run keeps those of {} chains", caps::CALL_HEADS));
    }
    let forgotten = state.calls_forgotten_until(&run.identity);
    if let Some(until) = forgotten.filter(|until| run.started.since(*until) <= run.slack()) {
        let room = caps::CALL_BYTES >> 20;
        for_good(format!("calls may be missing: the cluster keeps {room} MiB of them, whole after {until}"));
    }
    gaps
}

/// The sessions whose end no gate has committed.
fn outstanding(state: &State, run: &Run<'_>) -> Vec<Gap> {
    let (mut gaps, mut named) = (Vec::new(), Vec::new());
    for login in run.logins.iter().take(LOGINS).filter(|login| login.username.is_some()) {
        let Some(gate) = login.origin.as_ref().and_then(|origin| origin.gate.as_ref()) else { continue };
        if run.calls.iter().all(|row| !row.closed.contains(&login.id)) {
            let text =
                format!("calls of {} may be outstanding: gate {gate} has not committed its end", login.id);
            let awaited_until = login.ended.as_ref().map_or(Time::MAX, |(_, at)| at.plus(REPORTED_WITHIN));
            gaps.push(Gap { text, awaited_until });
            named.push(gate.clone());
        }
    }
    let awaited_until = run.ends.plus(if run.has_fixed_end() { REPORTED_WITHIN } else { PAUSE });
    let is_past = |head: &Head| {
        let chain = state.chains().get(&(head.gate.clone(), head.chain));
        run.is_daily && chain.is_some_and(|chain| chain.sealed >= run.ends)
    };
    let open = heads(run).into_iter().filter(|head| head.is_open && !is_past(head)).map(|head| head.gate);
    let unheard = run.admissions.iter().filter(|it| {
        let mut later = run.calls.iter().filter(|row| row.last >= it.last);
        !later.any(|row| row.heads.iter().any(|head| head.gate == *it.gate))
    });
    for gate in open.chain(unheard.map(|it| it.gate.clone())) {
        if !named.contains(&gate) {
            let text =
                format!("calls may be outstanding: gate {gate} has not committed the end of a session");
            gaps.push(Gap { text, awaited_until });
            named.push(gate);
        }
    }
    gaps
}

/// One for each chain.
fn heads(run: &Run<'_>) -> Vec<Head> {
    let mut all: Vec<Head> = Vec::new();
    for head in run.calls.iter().flat_map(|row| &row.heads) {
        let Some(known) = all.iter_mut().find(|it| it.chain == head.chain) else {
            if all.len() < caps::CALL_HEADS {
                all.push(head.clone());
            }
            continue;
        };
        *known = Head {
            first: known.first.min(head.first),
            from: known.from.min(head.from),
            until: known.until.max(head.until),
            calls: known.calls.saturating_add(head.calls),
            ..if head.last >= known.last { head.clone() } else { known.clone() }
        };
    }
    all
}

fn group_to_wire(group: CallGroup, database: &str) -> v1::CallGroup {
    let CallGroup { listener, protocol, what, outcome, reason, approved_by, count, rows, bytes } = group;
    let (outcome, database) = (outcome.as_str().to_owned(), database.to_owned());
    v1::CallGroup { listener, protocol, what, outcome, reason, approved_by, count, rows, bytes, database }
}

fn head_to_wire(head: Head) -> v1::RecordsHead {
    v1::RecordsHead {
        gate: head.gate.to_string(),
        chain: hex::encode(head.chain),
        first: head.first,
        last: head.last,
        hash: hex::encode(head.hash),
        from_ms: head.from.0,
        until_ms: head.until.0,
        calls: head.calls,
    }
}
