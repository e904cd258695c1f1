//! Which logins belong to which run of a task.

use std::{borrow::Cow, collections::BTreeMap};

use model::{
    State,
    name::IdentityName,
    process::task_receipt::{LoginRecord, TaskRecord},
    time::{Span, Time},
};

/// Leases that only name a task are one run until the name was not in use for this long.
pub(super) const PAUSE: Span = Span::hours(1);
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
    for login in state.login_records(|lease| wanted(&lease.identity, &lease.task)) {
        let own = (login.lease.identity.clone(), login.lease.task.clone(), login.issued);
        let before = runs.range(..=&own).next_back().filter(|(_, run)| run.takes(&login));
        let key = before.map(|(key, _)| key.clone()).unwrap_or(own);
        runs.entry(key.clone()).or_insert_with(|| Run::empty(key)).add(login);
    }
    let mut runs: Vec<Run<'_>> = runs.into_values().collect();
    runs.sort_by(|a, b| (b.started, &b.task).cmp(&(a.started, &a.task)));
    runs
}

impl<'a> Run<'a> {
    fn empty((identity, task, started): (IdentityName, String, Time)) -> Self {
        Self {
            identity,
            task,
            started,
            ends: started,
            declared: None,
            subtasks: Vec::new(),
            logins: Vec::new(),
        }
    }

    /// For how long before its start and after its end a login with its name would be one of its own.
    pub(super) const fn slack(&self) -> Span {
        if self.declared.is_some() { Span(0) } else { PAUSE }
    }

    fn takes(&self, login: &LoginRecord) -> bool {
        self.identity == login.lease.identity
            && self.task == login.lease.task
            && login.issued.since(self.ends) <= self.slack()
            && (self.declared.is_some() || self.logins.len() < LOGINS)
    }

    fn add(&mut self, login: Cow<'a, LoginRecord>) {
        if self.declared.is_none() {
            self.ends = self.ends.max(login.ended.as_ref().map_or(Time::MAX, |(_, at)| *at));
        }
        self.logins.push(login);
    }
}
