//! Evaluates policies before a command is proposed. The decision is attached to the command, and is valid only while
//! the policies are unchanged.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
};

use model::{
    State,
    access::{
        decision::{Decision, Verdict},
        token::{EXCHANGED, Token},
    },
    command::{Command, IssueLease},
    feed::event::Subject,
    level::Level,
    name::{CredentialName, GrantId, IdentityName, TargetName},
    process::{
        grant::Grant,
        task::{Task, TaskLogin},
    },
    resource::credential::Credential,
    time::{Span, Time},
};
use policy::{Action, Kind, Policies, PolicyContext, PolicyEntity, PolicyError, PolicyRequest};

use crate::{auth::authenticator::Caller, pace::aside};

/// Returns the value of `context.proof`, which tells policies how a workload authenticated.
pub(crate) const fn proof_word(is_exchanged: bool) -> &'static str {
    if is_exchanged { "exchanged" } else { "token" }
}

/// Why the policies do not allow an active lease to continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LeasePolicyError {
    #[error(transparent)]
    InvalidPolicy(#[from] PolicyError),
    #[error("{reason}")]
    Denied { reason: String },
}

/// Evaluates the policies of a state, and caches their parsed form.
#[derive(Default)]
pub struct PolicyEvaluator {
    read: Mutex<Read>,
}

/// The parsed policies and their version.
type Read = Option<(u64, Arc<Policies>)>;

fn known(cache: &Read, version: u64) -> Option<Arc<Policies>> {
    cache.as_ref().filter(|(cached, _)| *cached == version).map(|(_, policies)| Arc::clone(policies))
}

impl PolicyEvaluator {
    /// Evaluates the policies for a command. Returns `None` if policies do not apply to it.
    pub(crate) fn decide(
        &self,
        state: &State,
        caller: &Caller,
        client_address: &str,
        command: &Command,
        now: Time,
    ) -> Option<Decision> {
        if state.level() < Level::SECOND {
            return None;
        }
        let mut requests = questions(state, caller, command, now);
        for request in &mut requests {
            request.context.address = address(state, client_address);
        }
        let first = requests.first()?;
        let request = serde_json::to_string(first).unwrap_or_default();
        let policies = self.policies_of(state);
        let mut verdict = Verdict::Allowed { by: String::new() };
        for request in &requests {
            verdict = match &policies {
                Ok(policies) => policies.judge(request),
                Err(error) => Verdict::Denied { why: error.to_string() },
            };
            if matches!(verdict, Verdict::Denied { .. }) {
                break;
            }
        }
        Some(Decision { policies: state.policy_version(), verdict, request })
    }

    /// Checks whether an existing lease would be renewed now, for the time that it has left.
    pub(crate) fn allows(&self, state: &State, lease: &Grant, now: Time) -> Result<(), LeasePolicyError> {
        let policies = self.policies_of(state)?;
        let check = |action, ttl| match of_lease(state, action, lease, ttl, now).map(|it| policies.judge(&it))
        {
            Some(Verdict::Denied { why }) => Err(LeasePolicyError::Denied { reason: why }),
            Some(Verdict::Allowed { .. }) | None => Ok(()),
        };
        let remaining = lease.expires.unwrap_or_default().since(now.max(state.now()));
        // A policy that limits only the length of renewals does not end a longer lease that may be issued.
        check(Action::Renew, remaining).or_else(|denial| {
            check(Action::Renew, Span(0)).and_then(|()| check(Action::Issue, remaining)).map_err(|_| denial)
        })
    }

    /// Fails if a policy cannot be parsed. A newer version declared that policy, and this node cannot tell what it
    /// forbids.
    fn policies_of(&self, state: &State) -> Result<Arc<Policies>, PolicyError> {
        let version = state.policy_version();
        // The lock is held for long only while policies are parsed.
        if let Some(policies) = self.read.try_lock().ok().and_then(|cache| known(&cache, version)) {
            return Ok(policies);
        }
        aside(|| {
            let mut cache = self.read.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(policies) = known(&cache, version) {
                return Ok(policies);
            }
            let texts = state.policies().values().map(|row| (row.name.as_str(), row.text.as_str()));
            let policies = Policies::read(texts).map(Arc::new)?;
            *cache = Some((version, Arc::clone(&policies)));
            Ok(policies)
        })
    }
}

/// Builds the policy requests for a command. Most commands need none, and some need several.
fn questions(state: &State, caller: &Caller, command: &Command, now: Time) -> Vec<PolicyRequest> {
    if let Some(request) = for_lease(state, caller, command, now) {
        return vec![request];
    }
    let person = || person(state, caller);
    let of_grant = |action, id: &GrantId| {
        let row = state.grants().get(id)?;
        let context = PolicyContext {
            role: row.role.clone(),
            lasts: row.duration.0,
            by: row.requester.clone(),
            ..PolicyContext::default()
        };
        Some(PolicyRequest {
            context,
            ..PolicyRequest::new(action, person(), target(state, &row.target), now)
        })
    };
    if let Command::ApproveGrant(it) = command {
        return of_grant(Action::Approve, &it.id).into_iter().collect();
    }
    if let Command::RevealGrant(it) = command {
        return of_grant(Action::Reveal, &it.id).into_iter().collect();
    }
    if let Command::RecordRead(it) = command {
        let found = state.credentials().get(&it.credential);
        return found
            .map(|row| PolicyRequest::new(Action::Read, person(), credential(state, row), now))
            .into_iter()
            .collect();
    }
    let (resources, reason_code) = if let Command::Revoke(it) = command {
        (revoked(state, &it.subject), it.code.as_str())
    } else if let Command::LockIdentity(it) = command {
        (vec![identity(state, &it.name)], "hold")
    } else {
        return Vec::new();
    };
    let revoke_request = |resource| {
        let context = PolicyContext { reason_code: reason_code.to_owned(), ..PolicyContext::default() };
        PolicyRequest { context, ..PolicyRequest::new(Action::Revoke, person(), resource, now) }
    };
    resources.into_iter().map(revoke_request).collect()
}

/// Builds the policy request for a command that issues or renews a lease.
fn for_lease(state: &State, caller: &Caller, command: &Command, now: Time) -> Option<PolicyRequest> {
    let by = caller.principal.clone();
    let proof = proof_word(caller.token.as_str().starts_with(EXCHANGED));
    if let Command::IssueLease(it) = command {
        let login = TaskLogin { target: it.target.clone(), role: it.role.clone() };
        let lasts = state.effective_lease_ttl(&it.identity, &login, &it.task, it.ttl, now).0;
        let context = PolicyContext {
            role: it.role.clone(),
            task: it.task.clone(),
            step: step_of(state, it),
            on_behalf_of: done_for(state, &it.task),
            lasts,
            proof: proof.to_owned(),
            by,
            gate: it.gate.as_ref().map(ToString::to_string).unwrap_or_default(),
            ..PolicyContext::default()
        };
        let request =
            PolicyRequest::new(Action::Issue, identity(state, &it.identity), target(state, &it.target), now);
        return Some(PolicyRequest { context: as_declared(state, &it.identity, context), ..request });
    }
    let Command::RenewLease(it) = command else { return None };
    let row = state.grants().get(&it.id)?;
    let (lease, login) =
        (row.lease.as_ref()?, TaskLogin { target: row.target.clone(), role: row.role.clone() });
    let ttl = state.effective_lease_ttl(&lease.identity, &login, &lease.task, it.ttl, now);
    let request = of_lease(state, Action::Renew, row, ttl, now)?;
    // A gate renews on behalf of the workload that it admitted.
    if state.gate_of(it.id).is_some() {
        return Some(request);
    }
    let context = PolicyContext { proof: proof.to_owned(), by, ..request.context };
    Some(PolicyRequest { context, ..request })
}

fn of_lease(state: &State, action: Action, row: &Grant, ttl: Span, now: Time) -> Option<PolicyRequest> {
    let lease = row.lease.as_ref()?;
    let gated = state.origin_of(row.id).filter(|origin| origin.gate.is_some());
    let context = PolicyContext {
        gate: state.gate_of(row.id).map(ToString::to_string).unwrap_or_default(),
        proof: gated.map(|origin| proof_word(origin.is_exchanged()).to_owned()).unwrap_or_default(),
        role: row.role.clone(),
        task: lease.task.clone(),
        step: lease.step.clone(),
        on_behalf_of: done_for(state, &lease.task),
        lasts: ttl.0,
        by: row.requester.clone(),
        address: address(state, &lease.issued_to),
        ..PolicyContext::default()
    };
    let request =
        PolicyRequest::new(action, identity(state, &lease.identity), target(state, &row.target), now);
    Some(PolicyRequest { context: as_declared(state, &lease.identity, context), ..request })
}

/// Replaces a subtask's name and step with those of its declared task, because the workload chooses the subtask's.
fn as_declared(state: &State, identity: &IdentityName, context: PolicyContext) -> PolicyContext {
    let Some(root) = state.declared_root(identity, &context.task) else { return context };
    PolicyContext { task: root.name.to_string(), step: root.step_name().to_owned(), ..context }
}

/// Returns `None` below feature level 3, because older nodes cannot parse a recorded request with an address.
fn address(state: &State, text: &str) -> Option<IpAddr> {
    text.parse().ok().filter(|_| state.level() >= Level::THIRD)
}

fn person(state: &State, caller: &Caller) -> PolicyEntity {
    let person = PolicyEntity::new(Kind::Person, &caller.principal).with("role", caller.role.as_str());
    match state.tokens().get(&caller.token).map(Token::groups).unwrap_or_default() {
        [] => person,
        groups => person.with("groups", groups),
    }
}

/// For a task with steps, a lease belongs to the current step, whichever step the request names.
fn step_of(state: &State, lease: &IssueLease) -> String {
    let current = state.task_of(&lease.identity, &lease.task).and_then(Task::present);
    current.map_or(&lease.step, |step| &step.name).clone()
}

/// Returns the person on whose behalf a task with steps runs.
fn done_for(state: &State, task: &str) -> String {
    let task = task.parse().ok().and_then(|name| state.tasks().get(&name));
    task.map(|task| task.on_behalf_of.clone()).unwrap_or_default()
}

fn revoked(state: &State, subject: &Subject) -> Vec<PolicyEntity> {
    let by_name = |name: &CredentialName| state.credentials().get(name).map(|row| credential(state, row));
    match subject {
        Subject::Credential(name) | Subject::Version(name, _) => by_name(name).into_iter().collect(),
        Subject::Credentials(names) => names.iter().filter_map(by_name).collect(),
        Subject::Identity(name) => vec![identity(state, name)],
        Subject::Grant(id) => {
            state.grants().get(id).map(|row| target(state, &row.target)).into_iter().collect()
        }
    }
}

pub(crate) fn identity(state: &State, name: &IdentityName) -> PolicyEntity {
    let entity = PolicyEntity::new(Kind::Identity, name).with("risk", state.standing_of(name).risk.as_str());
    let Some(row) = state.identities().get(name) else { return entity };
    entity
        .with("owner", &row.owner)
        .with("environment", &row.environment)
        .with("workload", &row.workload)
        .with("purpose", &row.purpose)
        .with("autonomy", row.autonomy.as_str())
}

fn target(state: &State, name: &TargetName) -> PolicyEntity {
    let provider = state.targets().get(name).map(|row| row.provider.as_str()).unwrap_or_default();
    PolicyEntity::new(Kind::Target, name).with("provider", provider)
}

fn credential(state: &State, row: &Credential) -> PolicyEntity {
    let entity = PolicyEntity::new(Kind::Credential, &row.name)
        .with("identity", row.identity.as_str())
        .with("target", row.target.as_str());
    let Some(identity) = state.identities().get(&row.identity) else { return entity };
    entity.with("owner", &identity.owner).with("environment", &identity.environment)
}

/// Rebuilds a recorded request with the current attributes of its entities.
fn again(state: &State, recorded: &str, at: Time) -> Option<PolicyRequest> {
    let request: PolicyRequest = serde_json::from_str(recorded).ok()?;
    let refresh = |entity: PolicyEntity| {
        let current = match entity.kind {
            Kind::Identity => entity.name.parse().ok().map(|name| identity(state, &name)),
            Kind::Target => entity.name.parse().ok().map(|name| target(state, &name)),
            Kind::Credential => {
                let row = entity.name.parse().ok().and_then(|name| state.credentials().get(&name));
                row.map(|row| credential(state, row))
            }
            Kind::Person => None,
        };
        current.unwrap_or(entity)
    };
    let (principal, resource) = (refresh(request.principal), refresh(request.resource));
    Some(PolicyRequest { principal, resource, now: at, ..request })
}

pub(crate) struct ChangedDecision {
    pub(crate) at: Time,
    pub(crate) question: PolicyRequest,
    pub(crate) verdict: Verdict,
}

/// Re-evaluates the requests of the last `since`. Returns their count and the decisions that changed.
pub(crate) fn simulate(
    state: &State,
    policies: &Policies,
    since: Span,
    now: Time,
) -> (u32, Vec<ChangedDecision>) {
    let cutoff = Time(now.0.saturating_sub(since.0));
    let (mut evaluated, mut changed) = (0, Vec::new());
    for row in state.asked().values().filter(|row| row.at >= cutoff) {
        let Some(question) = again(state, &row.request, row.at) else { continue };
        evaluated += 1;
        let verdict = policies.judge(&question);
        if matches!(verdict, Verdict::Denied { .. }) != row.denied {
            changed.push(ChangedDecision { at: row.at, question, verdict });
        }
    }
    (evaluated, changed)
}

#[cfg(test)]
mod tests;
