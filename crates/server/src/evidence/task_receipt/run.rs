//! Which logins and calls belong to which run of a task.

use std::{borrow::Cow, collections::BTreeMap};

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
    /// Each with its start.
    pub(super) calls: Vec<(Time, &'a TaskCalls)>,
    /// Whether it is a day of the callers with a fixed password.
    pub(super) is_daily: bool,
    pub(super) admissions: Vec<Admission<'a>>,
}

/// A gate has let the task in without a lease, for the first and the last time.
pub(super) struct Admission<'a> {
    pub(super) gate: &'a ConsumerName,
    pub(super) since: Time,
    pub(super) last: Time,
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
    let calls = state.task_calls().iter().filter(|(key, _)| wanted(&key.0, &key.1));
    let (days, mut calls): (Vec<_>, Vec<_>) = calls.partition(|(_, row)| row.run == RunKind::Daily);
    calls.sort_by_key(|(key, _)| key.2);
    // Logins and calls are taken in the order of their starts, because each may prolong a run.
    let mut calls = calls.into_iter().peekable();
    for login in state.login_records(|lease| wanted(&lease.identity, &lease.task)) {
        while let Some((key, row)) = calls.next_if(|(key, _)| key.2 < login.issued) {
            run_at(&mut runs, key, row.last).calls.push((key.2, row));
        }
        let own = (login.lease.identity.clone(), login.lease.task.clone(), login.issued);
        let before = runs.range(..=&own).next_back().filter(|(_, run)| run.takes(&login));
        let key = before.map(|(key, _)| key.clone()).unwrap_or(own);
        runs.entry(key.clone()).or_insert_with(|| Run::empty(key)).add(login);
    }
    calls.for_each(|(key, row)| run_at(&mut runs, key, row.last).calls.push((key.2, row)));
    for ((identity, task, gate), since, last) in state.admissions().filter(|(it, ..)| wanted(&it.0, &it.1)) {
        let run = run_at(&mut runs, &(identity.clone(), task.clone(), last), last);
        run.admissions.push(Admission { gate, since, last });
    }
    let days = days.into_iter().map(|(key, row)| Run {
        ends: TaskCalls::end_of_day(key.2),
        calls: vec![(key.2, row)],
        is_daily: true,
        ..Run::empty(key.clone())
    });
    let mut runs: Vec<Run<'_>> = runs.into_values().chain(days).collect();
    runs.sort_by(|a, b| (b.started, &b.task).cmp(&(a.started, &a.task)));
    runs
}

/// The run to which something belongs that began as `own` says, and went on `until`.
fn run_at<'r, 'a>(runs: &'r mut BTreeMap<RunKey, Run<'a>>, own: &RunKey, until: Time) -> &'r mut Run<'a> {
    let before = runs.range(..=own).next_back().filter(|(_, run)| run.covers(&own.0, &own.1, own.2));
    let key = before.map_or(own, |(key, _)| key).clone();
    let run = runs.entry(key.clone()).or_insert_with(|| Run::empty(key));
    if run.declared.is_none() {
        run.ends = run.ends.max(until);
    }
    run
}

impl<'a> Run<'a> {
    /// Calls that a gate commits late can move the start of a run, which is still found by its earlier one.
    pub(crate) fn has_started_at(&self, at: Time) -> bool {
        let mut parts = self.calls.iter().map(|(at, _)| *at).chain(self.logins.iter().map(|it| it.issued));
        let is_moved = !self.calls.is_empty() && parts.any(|it| it == at)
            || self.admissions.iter().any(|it| {
                (it.since.max(Time(self.started.0.saturating_sub(PAUSE.0)))..=it.last).contains(&at)
            });
        self.started == at || self.declared.is_none() && is_moved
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
