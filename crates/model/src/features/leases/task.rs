//! Tasks with steps. Each step has its own logins, which end with it. A task can delegate a subtask to another
//! identity; the subtask gets at most the current step's logins and ends with that step.

mod declared;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::declared::{DeclareTask, TaskDeclaration};
use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    caps,
    features::leases::origin::{RequestOrigin, Requester},
    level::Level,
    name::{GrantId, IdentityName, TargetName, TaskName},
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    process::grant::GrantEnd,
    refusal::{Code, Refusal},
    table::Row,
    time::{Span, Time},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub name: TaskName,
    pub identity: IdentityName,
    pub steps: Vec<TaskStep>,
    /// How many steps were entered. The last entered step is the current one.
    #[serde(rename = "entered")]
    pub entered_steps: u32,
    /// The parent, if this is a subtask.
    pub parent: Option<TaskName>,
    /// The person for whom the task is performed. May be empty.
    pub on_behalf_of: String,
    pub started: Time,
    /// When the task expires.
    pub ends: Time,
    pub ended: Option<Time>,
    /// Who started or declared the task. `None` below feature level 3.
    pub origin: Option<RequestOrigin>,
    /// Set if another principal declared the task for its identity.
    pub declaration: Option<TaskDeclaration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStep {
    pub name: String,
    /// The logins that the step needs.
    pub logins: BTreeSet<TaskLogin>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskLogin {
    pub target: TargetName,
    pub role: String,
}

impl Row for Task {
    type Key = TaskName;
    const TAG: u8 = 74;
}

impl Task {
    #[must_use]
    pub fn is_open(&self, now: Time) -> bool {
        self.ended.is_none() && now < self.ends
    }

    /// The name of the current step, or an empty string before the first step.
    #[must_use]
    pub fn step_name(&self) -> &str {
        self.current_step().map_or("", |step| &step.name)
    }

    /// The step that was entered last.
    #[must_use]
    pub fn current_step(&self) -> Option<&TaskStep> {
        self.steps.get(usize::try_from(self.entered_steps).ok()?.checked_sub(1)?)
    }
}

/// Begins a task. Its first step is entered by [`EnterStep`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartTask {
    pub name: TaskName,
    pub identity: IdentityName,
    pub steps: Vec<TaskStep>,
    pub parent: Option<TaskName>,
    /// May be empty. A subtask inherits it from its parent.
    pub on_behalf_of: String,
    /// The task's ttl. 0 selects the maximum.
    #[serde(rename = "lasts")]
    pub ttl: Span,
}

/// Ends the current step with its logins, and enters a later one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnterStep {
    pub task: TaskName,
    pub step: String,
}

impl Apply for StartTask {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("task/{}", self.name)
    }

    fn detail(&self) -> String {
        let steps: Vec<&str> = self.steps.iter().map(|step| step.name.as_str()).collect();
        format!("by {}: {}", self.identity, steps.join(", "))
    }

    fn context(&self, state: &State) -> String {
        state.describe_task_chain(self.name.as_str())
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Identity(&self.identity)]
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let requester = Requester::from_actor(state, actor);
        let declaration = self.declaration(state, &requester)?;
        self.begin(state, &requester, declaration)
    }

    fn record_more(&self, state: &mut State, actor: &str, outcome: &CommandOutcome) {
        state.raise_outside_task_finding(actor, self.parent.as_ref().map_or("", TaskName::as_str), outcome);
    }
}

impl StartTask {
    fn begin(
        &self,
        state: &mut State,
        requester: &Requester<'_>,
        declaration: Option<TaskDeclaration>,
    ) -> CommandOutcome {
        state.require_identity(&self.identity)?;
        // A lock also blocks new tasks from feature level 3 on.
        if state.level() >= Level::THIRD && state.is_locked(&self.identity) {
            return refuse(Code::IdentityLocked, format!("identity `{}` is on hold", self.identity));
        }
        check::optional_text("onBehalfOf", &self.on_behalf_of)?;
        check::span_in_range("lasts", self.ttl, Span(0), caps::TASK_MAX)?;
        self.check_steps(state)?;
        let now = state.now();
        if state.tasks().get(&self.name).is_some_and(|task| task.is_open(now)) {
            return refuse(Code::AlreadyExists, format!("task `{}` is under way", self.name));
        }
        // A workload must not overwrite a task that was declared for it.
        let replaces_declared =
            state.declared_task(self.name.as_str()).is_some_and(|(old, _)| old.parent.is_none());
        if replaces_declared && requester.is_workload() && (declaration.is_none() || self.parent.is_some()) {
            return refuse(Code::AlreadyExists, format!("`{}` is the name of a declared task", self.name));
        }
        let ttl = if self.ttl == Span(0) { caps::TASK_MAX } else { self.ttl };
        let mut task = Task {
            name: self.name.clone(),
            identity: self.identity.clone(),
            steps: self.steps.clone(),
            entered_steps: 0,
            parent: self.parent.clone(),
            on_behalf_of: self.on_behalf_of.clone(),
            started: now,
            ends: now.plus(ttl),
            ended: None,
            origin: (state.level() >= Level::THIRD).then(|| requester.origin([])),
            declaration,
        };
        if let Some(parent) = &self.parent {
            self.check_subtask(state, parent)?;
            let parent_task = state.open_task(parent)?;
            task.on_behalf_of.clone_from(&parent_task.on_behalf_of);
            task.ends = task.ends.min(parent_task.ends);
        }
        let mut logins = self.steps.iter().flat_map(|step| &step.logins);
        logins.try_for_each(|login| {
            state.check_lease_template_exists(&self.identity, &login.target, &login.role)
        })?;
        state.prune_finished_tasks();
        check::max_count("tasks", state.tasks().len() + 1, caps::MAX_TASKS)?;
        state.archive_task(&self.name);
        state.features.leases.tasks.put(self.name.clone(), task);
        Ok(CommandEffect::Changed)
    }

    fn check_steps(&self, state: &State) -> Result<(), Refusal> {
        if self.steps.is_empty() {
            return refuse(Code::TextRequired, "the task has no step");
        }
        check::max_count("steps", self.steps.len(), caps::MAX_TASK_STEPS)?;
        let mut names = BTreeSet::new();
        for step in &self.steps {
            check::required_text("step", &step.name, Code::TextRequired)?;
            check::max_count("logins", step.logins.len(), caps::MAX_TASK_STEPS)?;
            if !names.insert(&step.name) {
                return refuse(Code::AlreadyExists, format!("two steps are called `{}`", step.name));
            }
            for login in &step.logins {
                state.require_target(&login.target)?;
                check::required_text("role", &login.role, Code::TextRequired)?;
            }
        }
        Ok(())
    }

    /// A subtask gets at most the logins of its parent's current step, and acts for the same person.
    fn check_subtask(&self, state: &State, parent: &TaskName) -> Result<(), Refusal> {
        let parent_task = state.open_task(parent)?;
        if state.task_ancestors(parent).count() + 1 >= caps::MAX_TASK_DEPTH {
            let message = note!(TaskTooDeep, parent, caps::MAX_TASK_DEPTH - 1);
            return refuse(Code::BeyondParent, message);
        }
        if !self.on_behalf_of.is_empty() && self.on_behalf_of != parent_task.on_behalf_of {
            let message = note!(TaskForOtherPerson, parent, self.on_behalf_of);
            return refuse(Code::BeyondParent, message);
        }
        let parent_has =
            |login: &TaskLogin| parent_task.current_step().is_some_and(|step| step.logins.contains(login));
        let excess = self.steps.iter().flat_map(|step| &step.logins).find(|login| !parent_has(login));
        match excess {
            Some(login) => {
                let message = note!(ParentLacksRole, parent, login.role, login.target);
                refuse(Code::BeyondParent, message)
            }
            None => Ok(()),
        }
    }
}

impl Apply for EnterStep {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("task/{}", self.task)
    }

    fn detail(&self) -> String {
        self.step.clone()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.tasks().get(&self.task).map(|task| ChangeScope::Identity(&task.identity)).into_iter().collect()
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let requester = Requester::from_actor(state, actor);
        state.check_task_access(&requester, self.task.as_str())?;
        let mut task = state.open_task(&self.task)?.clone();
        let index = task.steps.iter().position(|step| step.name == self.step);
        let Some(number) = index.and_then(|index| u32::try_from(index + 1).ok()) else {
            let steps: Vec<&str> = task.steps.iter().map(|step| step.name.as_str()).collect();
            let message = note!(StepUnknown, self.task, steps.join(", "));
            return refuse(Code::OutsideStep, message);
        };
        if number == task.entered_steps {
            return Ok(CommandEffect::Unchanged);
        }
        if number < task.entered_steps {
            let message = note!(StepIsOver, self.step, self.task);
            return refuse(Code::OutsideStep, message);
        }
        // Check first, so that a refusal does not end the current leases.
        for login in task.steps.iter().filter(|step| step.name == self.step).flat_map(|step| &step.logins) {
            state.check_lease_allowed(&task.identity, &login.target, &login.role, Span(0))?;
        }
        let end = GrantEnd::Ended { by: requester.principal.to_owned() };
        state.end_subtasks_of(&self.task, &end);
        state.end_leases(state.leases_of_task(&self.task), &end);
        task.entered_steps = number;
        state.features.leases.tasks.put(self.task.clone(), task);
        Ok(CommandEffect::Changed)
    }

    fn record_more(&self, state: &mut State, actor: &str, outcome: &CommandOutcome) {
        state.raise_outside_task_finding(actor, self.task.as_str(), outcome);
    }
}

impl State {
    pub(crate) fn open_task(&self, name: &TaskName) -> Result<&Task, Refusal> {
        match self.tasks().get(name) {
            Some(task) if task.is_open(self.now()) => Ok(task),
            Some(_) => refuse(Code::TaskOver, note!(TaskIsOver, name)),
            None => refuse(Code::UnknownTask, format!("there is no task `{name}`")),
        }
    }

    /// Returns the current step if it allows leasing `login`, or `None` if the task has no steps.
    pub(crate) fn step_for_login(
        &self,
        task: &str,
        identity: &IdentityName,
        login: &TaskLogin,
    ) -> Result<Option<(&Task, &TaskStep)>, Refusal> {
        let existing = task.parse().ok().filter(|name| self.tasks().contains(name));
        let Some(name) = existing else { return Ok(None) };
        let task = self.open_task(&name)?;
        if task.identity != *identity {
            let message = note!(TaskOfOtherIdentity, name, task.identity);
            return refuse(Code::OutsideStep, message);
        }
        match task.current_step() {
            Some(step) if step.logins.contains(login) => Ok(Some((task, step))),
            Some(step) => {
                let message = note!(StepLacksRole, step.name, name, login.role, login.target);
                refuse(Code::OutsideStep, message)
            }
            None => refuse(Code::OutsideStep, note!(NoStepEntered, name)),
        }
    }

    /// The task of this name, if it has steps and belongs to `identity`.
    #[must_use]
    pub fn task_of(&self, identity: &IdentityName, name: &str) -> Option<&Task> {
        self.tasks().get(&name.parse().ok()?).filter(|task| task.identity == *identity)
    }

    /// The outermost declared ancestor of a subtask. Policies and limits apply to that task, because the workload
    /// chooses the names of its subtasks and of their steps.
    #[must_use]
    pub fn declared_root(&self, identity: &IdentityName, subtask: &str) -> Option<&Task> {
        let subtask = self.task_of(identity, subtask)?;
        let mut child_started = subtask.started;
        // The name of a parent that has ended may have been reused by a newer task.
        let parents = self.task_ancestors(&subtask.name).take_while(|parent| {
            let is_real_parent = parent.started <= child_started;
            child_started = parent.started;
            is_real_parent
        });
        parents.filter(|parent| parent.declaration.is_some()).last()
    }

    /// The ancestors of a task, nearest first.
    fn task_ancestors(&self, name: &TaskName) -> impl Iterator<Item = &Task> {
        let parent_of = |task: &Task| self.tasks().get(task.parent.as_ref()?);
        std::iter::successors(self.tasks().get(name).and_then(parent_of), move |task| parent_of(task))
            .take(caps::MAX_TASK_DEPTH)
    }

    /// Describes a task's ancestors and the person it is performed for, for the audit log.
    pub(crate) fn describe_task_chain(&self, task: &str) -> String {
        let Some(task) = task.parse().ok().and_then(|name| self.tasks().get(&name)) else {
            return String::new();
        };
        let parents = self.task_ancestors(&task.name);
        let mut chain: Vec<String> =
            parents.map(|parent| format!("part of {} by {}", parent.name, parent.identity)).collect();
        if !task.on_behalf_of.is_empty() {
            chain.push(format!("on behalf of {}", task.on_behalf_of));
        }
        chain.join(", ")
    }

    fn leases_of_task(&self, task: &TaskName) -> Vec<GrantId> {
        self.open_leases().filter(|(_, lease)| lease.task == task.as_str()).map(|(id, _)| id).collect()
    }

    /// Ends a task with its leases and all its subtasks.
    pub(crate) fn end_task(&mut self, name: &TaskName, end: &GrantEnd) {
        self.end_subtasks_of(name, end);
        self.end_leases(self.leases_of_task(name), end);
        let now = self.now();
        if self.tasks().get(name).is_some_and(|task| task.is_open(now)) {
            self.features.leases.tasks.update(name, |task| task.ended = Some(now));
        }
    }

    fn end_subtasks_of(&mut self, name: &TaskName, end: &GrantEnd) {
        let now = self.now();
        let subtasks =
            self.tasks().values().filter(|task| task.parent.as_ref() == Some(name) && task.is_open(now));
        let subtasks: Vec<TaskName> = subtasks.map(|task| task.name.clone()).collect();
        // There are no cycles: a subtask starts while its parent is open.
        subtasks.iter().for_each(|subtask| self.end_task(subtask, end));
    }

    pub(crate) fn end_tasks_of(&mut self, identity: &IdentityName, end: &GrantEnd) {
        let now = self.now();
        let open_tasks = self.tasks().values().filter(|task| task.identity == *identity && task.is_open(now));
        let open_tasks: Vec<TaskName> = open_tasks.map(|task| task.name.clone()).collect();
        open_tasks.iter().for_each(|name| self.end_task(name, end));
    }

    /// Removes finished tasks once the table is full.
    fn prune_finished_tasks(&mut self) {
        let now = self.now();
        if self.tasks().len() < caps::MAX_TASKS {
            return;
        }
        let finished: Vec<TaskName> =
            self.tasks().values().filter(|task| !task.is_open(now)).map(|task| task.name.clone()).collect();
        for name in finished {
            self.archive_task(&name);
            self.features.leases.tasks.remove(&name);
        }
    }
}
