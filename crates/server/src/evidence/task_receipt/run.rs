//! Which logins and calls belong to which run of a task.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use model::{
    State,
    calls::{RunKey, RunKind, TaskCalls},
    caps,
    name::{ConsumerName, IdentityName},
    process::task_receipt::{LoginRecord, TaskRecord},
    time::{Span, Time},
};

pub(super) const PAUSE: Span = caps::RUN_PAUSE;
/// Most logins in one receipt.
pub(super) const LOGINS: usize = 1_000;

pub(crate) struct Run<'a> {
    pub(crate) identity: IdentityName,
    pub(crate) task: String,
    pub(crate) started: Time,
    /// When it ended or will; [`Time::MAX`] while an undeclared one has a login.
    pub(crate) ends: Time,
    pub(super) declared: Option<Cow<'a, TaskRecord>>,
    pub(super) subtasks: Vec<String>,
    pub(super) logins: Vec<Cow<'a, LoginRecord>>,
    pub(super) calls: Vec<&'a TaskCalls>,
    /// Whether it is a day of the callers with a fixed password.
    pub(super) is_daily: bool,
    pub(super) admissions: Vec<Admission<'a>>,
}

/// A gate has let the task in without a lease.
pub(super) struct Admission<'a> {
    pub(super) gate: &'a ConsumerName,
    pub(super) last: Time,
}

enum Part<'a> {
    Calls(&'a TaskCalls),
    Admission(Admission<'a>),
}

/// The runs on record whose identity and name are `wanted`, the newest first.
pub(crate) fn runs(state: &State, wanted: impl Fn(&IdentityName, &str) -> bool) -> Vec<Run<'_>> {
    let mut runs = BTreeMap::new();
    let mut subtasks: BTreeMap<String, BTreeMap<(Time, String), String>> = BTreeMap::new();
    for task in state.task_records() {
        if let Some(parent) = &task.parent {
            let text = format!("{} by {}", task.name, task.identity);
            subtasks.entry(parent.to_string()).or_default().insert((task.started, text.clone()), text);
        }
        if wanted(&task.identity, task.name.as_str()) {
            let key = (task.identity.clone(), task.name.to_string(), task.started);
            runs.insert(key.clone(), Run { ends: task.ends, declared: Some(task), ..Run::empty(key) });
        }
    }
    for run in runs.values_mut() {
        let later =
            subtasks.get(&run.task).into_iter().flat_map(|it| it.range((run.started, String::new())..));
        let own = later.take_while(|((started, _), _)| *started <= run.ends);
        run.subtasks = own.map(|(_, text)| text.clone()).collect();
    }
    // Logins and what gates say are taken in the order of their starts, because each may prolong a run.
    let mut parts = parts_at_gates(state, &wanted).into_iter().peekable();
    for login in state.login_records(|lease| wanted(&lease.identity, &lease.task)) {
        while let Some((key, part)) = parts.next_if(|(key, _)| key.2 < login.issued) {
            add_part(&mut runs, key, part);
        }
        let own = (login.lease.identity.clone(), login.lease.task.clone(), login.issued);
        let before = runs.range(..=&own).next_back().filter(|(_, run)| run.takes(&login));
        let key = before.map(|(key, _)| key.clone()).unwrap_or(own);
        runs.entry(key.clone()).or_insert_with(|| Run::empty(key)).add(login);
    }
    parts.for_each(|(key, part)| add_part(&mut runs, key, part));
    let days =
        state.task_calls().iter().filter(|(key, row)| row.run == RunKind::Daily && wanted(&key.0, &key.1));
    let days = days.map(|(key, row)| Run {
        ends: TaskCalls::end_of_day(key.2),
        calls: vec![row],
        is_daily: true,
        ..Run::empty(key.clone())
    });
    let mut runs: Vec<Run<'_>> = runs.into_values().chain(days).collect();
    runs.sort_by(|a, b| (b.started, &b.task).cmp(&(a.started, &a.task)));
    runs
}

/// The runs of the subtasks of `run` at every depth and of every identity, the oldest first.
pub(super) fn subtask_runs<'a>(state: &'a State, run: &Run<'_>) -> Vec<Run<'a>> {
    if run.subtasks.is_empty() {
        return Vec::new();
    }
    let mut by_parent: BTreeMap<String, Vec<Cow<'_, TaskRecord>>> = BTreeMap::new();
    for task in state.task_records() {
        if let Some(parent) = &task.parent {
            by_parent.entry(parent.to_string()).or_default().push(task);
        }
    }
    let mut found: BTreeSet<RunKey> = BTreeSet::new();
    let mut parents = vec![(run.task.clone(), run.started..=run.ends)];
    while let Some((parent, lifetime)) = parents.pop() {
        for task in by_parent.get(&parent).into_iter().flatten().filter(|it| lifetime.contains(&it.started)) {
            if found.insert((task.identity.clone(), task.name.to_string(), task.started)) {
                parents.push((task.name.to_string(), task.started..=task.ends));
            }
        }
    }
    let names: BTreeSet<&str> = found.iter().map(|(_, name, _)| name.as_str()).collect();
    let named = runs(state, |_, name| names.contains(name)).into_iter().rev();
    named.filter(|it| found.contains(&(it.identity.clone(), it.task.clone(), it.started))).collect()
}

/// Each with its start, the oldest first.
fn parts_at_gates(state: &State, wanted: impl Fn(&IdentityName, &str) -> bool) -> Vec<(RunKey, Part<'_>)> {
    let calls =
        state.task_calls().iter().filter(|(key, row)| row.run != RunKind::Daily && wanted(&key.0, &key.1));
    let mut parts: Vec<_> = calls.map(|(key, row)| (key.clone(), Part::Calls(row))).collect();
    for ((identity, task, gate), since, last) in state.admissions().filter(|(it, ..)| wanted(&it.0, &it.1)) {
        let started = if last.since(since) <= PAUSE { since } else { last };
        parts.push(((identity.clone(), task.clone(), started), Part::Admission(Admission { gate, last })));
    }
    parts.sort_by_key(|(key, _)| key.2);
    parts
}

fn add_part<'a>(runs: &mut BTreeMap<RunKey, Run<'a>>, own: RunKey, part: Part<'a>) {
    let before = runs.range(..=&own).next_back().filter(|(_, run)| run.covers(&own.0, &own.1, own.2));
    let key = before.map(|(key, _)| key.clone()).unwrap_or(own);
    let run = runs.entry(key.clone()).or_insert_with(|| Run::empty(key));
    let (Part::Calls(&TaskCalls { last, .. }) | Part::Admission(Admission { last, .. })) = part;
    if run.declared.is_none() {
        run.ends = run.ends.max(last);
    }
    match part {
        Part::Calls(row) => run.calls.push(row),
        Part::Admission(admission) => run.admissions.push(admission),
    }
}

impl<'a> Run<'a> {
    pub(crate) const fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    /// What gates say later can move the start of an undeclared run, which is still found by its former one.
    pub(crate) fn has_started_at(&self, at: Time) -> bool {
        let can_move = !(self.has_fixed_end() || self.calls.is_empty() && self.admissions.is_empty());
        self.started == at || can_move && self.started.since(at) <= PAUSE && at <= self.ends
    }

    fn empty((identity, task, started): RunKey) -> Self {
        Self {
            identity,
            task,
            started,
            ends: started,
            declared: None,
            subtasks: Vec::new(),
            logins: Vec::new(),
            calls: Vec::new(),
            is_daily: false,
            admissions: Vec::new(),
        }
    }

    /// For how long before its start and after its end a login with its name would be one of its own.
    pub(super) const fn slack(&self) -> Span {
        if self.has_fixed_end() { Span(0) } else { PAUSE }
    }

    pub(super) const fn has_fixed_end(&self) -> bool {
        self.declared.is_some() || self.is_daily
    }

    fn covers(&self, identity: &IdentityName, task: &str, at: Time) -> bool {
        self.identity == *identity && self.task == task && at.since(self.ends) <= self.slack()
    }

    fn takes(&self, login: &LoginRecord) -> bool {
        self.covers(&login.lease.identity, &login.lease.task, login.issued)
            && (self.declared.is_some() || self.logins.len() < LOGINS)
    }

    fn add(&mut self, login: Cow<'a, LoginRecord>) {
        if self.declared.is_none() {
            self.ends = self.ends.max(login.ended.as_ref().map_or(Time::MAX, |(_, at)| *at));
        }
        self.logins.push(login);
    }
}
