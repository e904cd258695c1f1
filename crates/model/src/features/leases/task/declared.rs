//! Declared tasks: a person or an authorized identity defines the steps, and the workload only enters them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{StartTask, Task, TaskStep};
use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    caps,
    features::leases::origin::Requester,
    finding::Kind,
    level::Level,
    name::{IdentityName, TaskName},
    note::note,
    outcome::CommandOutcome,
    refusal::{Code, Refusal},
    resource::identity::DeclaredTasks,
    time::Span,
};

/// Refusal codes which show that a workload requested more than was declared.
const OUTSIDE_TASK_CODES: [Code; 4] =
    [Code::OutsideStep, Code::BeyondParent, Code::TaskOver, Code::NotLeased];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskDeclaration {
    /// The identity that declared the task, or `None` for a person.
    pub by: Option<IdentityName>,
    /// The claims that the workload's proof must contain.
    pub claims: BTreeMap<String, String>,
}

/// Starts a task for another identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclareTask {
    pub name: TaskName,
    pub identity: IdentityName,
    pub steps: Vec<TaskStep>,
    /// May be empty.
    pub on_behalf_of: String,
    /// 0 selects the maximum.
    pub ttl: Span,
    /// The claims that the workload's proof must contain.
    pub claims: BTreeMap<String, String>,
}

impl Apply for DeclareTask {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("task/{}", self.name)
    }

    fn detail(&self) -> String {
        let steps: Vec<&str> = self.steps.iter().map(|step| step.name.as_str()).collect();
        let claims: Vec<String> = self.claims.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let bound = if claims.is_empty() { "" } else { "; bound to " };
        format!("for {}: {}{bound}{}", self.identity, steps.join(", "), claims.join(", "))
    }

    fn context(&self, state: &State) -> String {
        state.describe_task_chain(self.name.as_str())
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Identity(&self.identity)]
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let requester = Requester::from_actor(state, actor);
        let by = state.resolve_declarer(&requester, &self.identity, false)?;
        self.check_claims(state)?;
        let Self { name, identity, steps, on_behalf_of, ttl, claims } = self.clone();
        let start = StartTask { name, identity, steps, parent: None, on_behalf_of, ttl };
        start.begin(state, &requester, Some(TaskDeclaration { by, claims }))
    }

    fn record_more(&self, state: &mut State, actor: &str, outcome: &CommandOutcome) {
        state.raise_outside_task_finding(actor, "", outcome);
    }
}

impl DeclareTask {
    fn check_claims(&self, state: &State) -> Result<(), Refusal> {
        let authentication = state.require_identity(&self.identity)?.authentication.as_ref();
        if !self.claims.is_empty()
            && authentication.is_none_or(|authentication| authentication.issuer.is_empty())
        {
            let message = format!(
                "identity `{}` has no `authentication.issuer`, so its proofs have no claims",
                self.identity
            );
            return refuse(Code::InvalidRequest, message);
        }
        check::max_count("claims", self.claims.len(), caps::MAX_CLAIMS)?;
        for (name, value) in &self.claims {
            check::required_text("claims", name, Code::TextRequired)?;
            check::max_length("claims", name, caps::CLAIM_BYTES)?;
            check::required_text(name, value, Code::TextRequired)?;
            check::max_length(name, value, caps::CLAIM_BYTES)?;
        }
        Ok(())
    }
}

impl StartTask {
    /// The task's declaration, if its identity requires one or it inherits one from its parent.
    pub(super) fn declaration(
        &self,
        state: &State,
        requester: &Requester<'_>,
    ) -> Result<Option<TaskDeclaration>, Refusal> {
        if let Some(parent) = &self.parent {
            state.check_task_access(requester, parent.as_str())?;
            let parent_task =
                state.tasks().get(parent).filter(|parent_task| parent_task.identity == self.identity);
            // A subtask of the identity's own task only narrows that task, and stays bound to the same run.
            if let Some(declaration) = parent_task.and_then(|parent_task| parent_task.declaration.clone()) {
                return Ok(Some(declaration));
            }
        }
        if state.declared_task_settings(&self.identity).is_none() {
            return Ok(None);
        }
        let by = state.resolve_declarer(requester, &self.identity, self.parent.is_some())?;
        Ok(Some(TaskDeclaration { by, claims: BTreeMap::new() }))
    }
}

impl State {
    /// Whether the identity may work only in tasks that others have declared.
    #[must_use]
    pub fn needs_declared_tasks(&self, identity: &IdentityName) -> bool {
        self.declared_task_settings(identity).is_some()
    }

    /// The task of this name, if it was declared.
    #[must_use]
    pub fn declared_task(&self, name: &str) -> Option<(&Task, &TaskDeclaration)> {
        let task = self.tasks().get(&name.parse().ok()?)?;
        Some((task, task.declaration.as_ref()?))
    }

    fn declared_task_settings(&self, identity: &IdentityName) -> Option<&DeclaredTasks> {
        self.identities().get(identity)?.declared_tasks.as_deref()
    }

    /// Checks that the requester may declare a task for `identity`. Returns its identity, or `None` for a person.
    fn resolve_declarer(
        &self,
        requester: &Requester<'_>,
        identity: &IdentityName,
        is_subtask: bool,
    ) -> Result<Option<IdentityName>, Refusal> {
        if !requester.is_workload() {
            return Ok(None);
        }
        let Some(declarer) = requester.identity() else {
            return refuse(Code::TokenDead, "the token has expired");
        };
        if declarer == identity {
            return refuse(Code::OutsideTask, note!(OwnTaskDeclared, declarer));
        }
        if !is_subtask && self.needs_declared_tasks(declarer) {
            let message = note!(DeclaresNoTasks, declarer);
            return refuse(Code::OutsideTask, message);
        }
        self.check_declarer(declarer, identity)?;
        if self.proof_matches_both(requester, declarer, identity) {
            let message = note!(ProofMatchesBoth, declarer, identity);
            return refuse(Code::OutsideTask, message);
        }
        Ok(Some(declarer.clone()))
    }

    /// Whether the requester's proof also authenticates `other`. The audience is ignored, because most workloads choose
    /// it themselves.
    fn proof_matches_both(
        &self,
        requester: &Requester<'_>,
        declarer: &IdentityName,
        other: &IdentityName,
    ) -> bool {
        let authentication = |name: &IdentityName| self.identities().get(name)?.authentication.as_ref();
        authentication(declarer).zip(authentication(other)).is_some_and(|(declarer, other)| {
            (&declarer.issuer, &declarer.certificate) == (&other.issuer, &other.certificate)
                && other.claims.iter().all(|(name, value)| requester.claim(name) == Some(value))
        })
    }

    /// Checks that `declarer` may declare tasks for `identity`. This is repeated whenever such a task is used, so that
    /// withdrawing the right also invalidates the declared tasks.
    fn check_declarer(&self, declarer: &IdentityName, identity: &IdentityName) -> Result<(), Refusal> {
        let problem = if !self
            .declared_task_settings(identity)
            .is_some_and(|settings| settings.from.contains(declarer))
        {
            note!(NotInTasksFrom)
        } else if self.is_locked(declarer) {
            note!(DeclarerOnHold)
        } else if self.needed_until(self.require_identity(declarer)?) <= self.now() {
            note!(DeclarerReviewOverdue)
        } else {
            return Ok(());
        };
        let message = note!(DeclarerNotAllowed, declarer, identity, problem);
        refuse(Code::OutsideTask, message)
    }

    /// Refuses work outside a declared task if `identity` requires one, and work that belongs to another run.
    pub(crate) fn check_declared_task(
        &self,
        requester: &Requester<'_>,
        identity: &IdentityName,
        task: &str,
    ) -> Result<(), Refusal> {
        let declared = self.declared_task(task).filter(|(task, _)| task.identity == *identity);
        if self.needs_declared_tasks(identity) {
            let Some((_, declaration)) = declared else {
                let message = note!(DeclaredTaskRequired, identity, task);
                return refuse(Code::OutsideTask, message);
            };
            declaration.by.as_ref().map_or(Ok(()), |declarer| self.check_declarer(declarer, identity))?;
        }
        self.check_root_declarer(identity, task)?;
        if declared.is_some() { self.check_task_claims(requester, task) } else { Ok(()) }
    }

    /// From feature level 4 on, a subtask delegated to another identity also needs the declarer of its root task to
    /// still be allowed to declare that task.
    fn check_root_declarer(&self, identity: &IdentityName, task: &str) -> Result<(), Refusal> {
        if self.level() < Level::FOURTH {
            return Ok(());
        }
        if let Some(root) = self.declared_root(identity, task)
            && let Some(declarer) = root.declaration.as_ref().and_then(|declaration| declaration.by.as_ref())
            && self.needs_declared_tasks(&root.identity)
        {
            self.check_declarer(declarer, &root.identity)?;
        }
        Ok(())
    }

    /// Like [`Self::check_declared_task`], for a command that names only the task.
    pub(super) fn check_task_access(&self, requester: &Requester<'_>, task: &str) -> Result<(), Refusal> {
        let owner = self.declared_task(task).map(|(task, _)| &task.identity);
        match (requester.identity(), owner) {
            (Some(requester_identity), Some(owner)) if requester_identity != owner => {
                refuse(Code::OutsideTask, note!(TaskNotDeclared, task, requester_identity))
            }
            (Some(identity), _) | (None, Some(identity)) => {
                self.check_declared_task(requester, identity, task)
            }
            (None, None) => Ok(()),
        }
    }

    /// Refuses a token whose proof lacks a claim that the task is bound to.
    pub(crate) fn check_task_claims(&self, requester: &Requester<'_>, task: &str) -> Result<(), Refusal> {
        if !requester.has_token {
            return Ok(());
        }
        let mut claims =
            self.declared_task(task).into_iter().flat_map(|(_, declaration)| &declaration.claims);
        let Some((name, expected)) = claims.find(|(name, expected)| requester.claim(name) != Some(*expected))
        else {
            return Ok(());
        };
        let actual = requester.claim(name).map_or_else(|| note!(NoClaim), |value| note!(ClaimValue, value));
        let message = note!(ClaimDiffers, task, name, expected, actual);
        refuse(Code::OutsideTask, message)
    }

    /// Raises a finding when a workload's request is refused for going outside its declared task.
    pub(crate) fn raise_outside_task_finding(&mut self, actor: &str, task: &str, outcome: &CommandOutcome) {
        let Err(refusal) = outcome else { return };
        let actor = Actor::from(actor);
        let requester = Requester::from_actor(self, &actor);
        let Some(identity) = requester.identity() else { return };
        let is_declared = self.needs_declared_tasks(identity) || self.declared_task(task).is_some();
        if refusal.code == Code::OutsideTask || (is_declared && OUTSIDE_TASK_CODES.contains(&refusal.code)) {
            let text = note!(OutsideTask, identity, refusal.as_note());
            let owners = self.owners_of([identity]);
            self.record_finding(Kind::OutsideTask, format!("identity/{identity}"), text, owners);
        }
    }
}
