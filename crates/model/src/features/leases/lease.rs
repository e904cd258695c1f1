//! Leases: temporary logins that a template allows a workload for one task. They share the life cycle of break-glass
//! grants, without approval or review.

mod eligibility;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, SYSTEM_ACTOR_NAME, check, refuse},
    caps,
    command::split_actor,
    features::leases::{origin::Requester, task::TaskLogin},
    feed::event::{CreateRevocation, ReasonCode, RevocationSubject},
    finding::Kind,
    hooks,
    level::Level,
    name::{ConsumerName, GrantId, IdentityName, TargetName, TaskName},
    note::{Note, note},
    outcome::{CommandEffect, CommandOutcome},
    process::{
        attempt::StepProgress,
        grant::{Grant, GrantEnd, GrantEvent, GrantStage, Lease},
    },
    refusal::{Code, Refusal},
    resource::schedule::RotationPolicy,
    time::{Span, Time},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssueLease {
    pub identity: IdentityName,
    pub target: TargetName,
    pub role: String,
    pub task: String,
    /// May be empty.
    pub step: String,
    /// 0 selects the template's maximum.
    pub ttl: Span,
    /// The requester's address.
    pub from: String,
    /// The gate that receives the login instead of the workload.
    pub gate: Option<ConsumerName>,
}

/// Extends a lease, if the same lease could be issued now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewLease {
    pub id: GrantId,
    /// Counted from now. 0 selects the template's maximum.
    pub ttl: Span,
    /// The requester's address.
    pub from: String,
}

/// Records that a lease's login is about to be returned to its requester.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevealLease {
    pub id: GrantId,
}

/// Ends the leases that match all given filters, and the matching gate sessions that have no lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndLeases {
    pub id: Option<GrantId>,
    /// Filters by task, unless empty.
    pub task: String,
    /// Filters by task step, unless empty.
    pub step: String,
    pub identity: Option<IdentityName>,
    pub reason: String,
}

impl Apply for IssueLease {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("identity/{}", self.identity)
    }

    fn detail(&self) -> String {
        let step = if self.step.is_empty() { String::new() } else { format!(", step {}", self.step) };
        let gate = self.gate.as_ref().map(|gate| format!(", through gate {gate}")).unwrap_or_default();
        format!("role {} at {} for task {}{step}{gate}", self.role, self.target, self.task)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Identity(&self.identity)]
    }

    fn context(&self, state: &State) -> String {
        state.describe_task_chain(&self.task)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        state.check_restore_confirmed("a lease")?;
        check::required_text("task", &self.task, Code::TextRequired)?;
        check::optional_text("step", &self.step)?;
        let requester = Requester::from_actor(state, actor);
        state.check_declared_task(&requester, &self.identity, &self.task)?;
        let (template, ttl) =
            state.check_lease_allowed(&self.identity, &self.target, &self.role, self.ttl)?;
        template.check_request_gate(state, self.gate.as_ref())?;
        let login = TaskLogin { target: self.target.clone(), role: self.role.clone() };
        let task_step = state.step_for_login(&self.task, &self.identity, &login)?;
        let declaration = task_step.and_then(|(task, _)| task.declaration.as_ref());
        if declaration.is_some()
            && task_step.is_some_and(|(_, step)| !self.step.is_empty() && self.step != step.name)
        {
            return refuse(Code::OutsideStep, note!(TaskInOtherStep, self.task, self.step));
        }
        state.check_lease_limits(template, &self.identity)?;
        let origin =
            requester.origin(declaration.into_iter().flat_map(|declaration| declaration.claims.keys()));
        let permissions = template.may.clone().map(Box::new);
        let lease = Lease {
            identity: self.identity.clone(),
            template: template.name.clone(),
            task: self.task.clone(),
            step: task_step.map_or(&self.step, |(_, step)| &step.name).clone(),
            issued_to: self.from.clone(),
        };
        let now = state.now();
        let expires = task_step.map_or(Time::MAX, |(task, _)| task.ends).min(now.plus(ttl));
        state.counters.leases += 1;
        let id = GrantId::lease(state.counters.leases);
        let base = Grant::new_request(id, requester.principal, &self.target, &self.role, ttl, now);
        state.write_grant(Grant {
            stage: GrantStage::Prepare,
            expires: Some(expires),
            // Only the response to this call reveals the secret, and a separate command records when.
            revealed: state.lease_revealed_at_below_level_3(),
            lease: Some(lease),
            may: permissions,
            ..base
        });
        state.record_origin(id, origin, &requester, self.gate.as_ref());
        state.record_identity_use(&self.identity);
        state.track_lease_rate(&self.identity, &self.target);
        Ok(CommandEffect::Requested(id))
    }

    /// Raises a finding for suspicious refusals, and locks the identity after a burst.
    fn record_more(&self, state: &mut State, actor: &str, outcome: &CommandOutcome) {
        state.raise_outside_task_finding(actor, &self.task, outcome);
        let Err(refusal) = outcome else { return };
        let kinds = [(Code::OffSchedule, Kind::LeaseOffSchedule), (Code::LeaseBurst, Kind::LeaseBurst)];
        let Some((_, kind)) = kinds.into_iter().find(|(code, _)| *code == refusal.code) else { return };
        let text = note!(LeaseRefused, split_actor(actor).0, self.identity, refusal.as_note());
        state.record_finding(kind, self.object(), text, state.owners_of([&self.identity]));
        if kind == Kind::LeaseBurst {
            state.auto_lock_identity(&self.identity, refusal.as_note());
        }
    }
}

impl Apply for RenewLease {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("lease/{}", self.id)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_lease(self.id)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        state.check_restore_confirmed("a lease")?;
        let (mut grant, lease) = state.known_lease(self.id)?;
        let (requester, gate) = (Requester::from_actor(state, actor), state.gate_of(self.id));
        if requester.has_token && requester.consumer() != gate {
            let holder = gate.map_or_else(|| note!(ItsWorkload), |gate| note!(GateNamed, gate));
            return refuse(Code::NotLeased, note!(RenewedByOther, holder, self.id));
        }
        // A gate renews with its own token, which lacks the workload's claims. Those were checked on admission.
        let requester = if gate.is_some() { Requester::cluster() } else { requester };
        state.check_declared_task(&requester, &lease.identity, &lease.task)?;
        let (template, ttl) =
            state.check_lease_allowed(&lease.identity, &grant.target, &grant.role, self.ttl)?;
        template.check_request_gate(state, gate)?;
        let login = TaskLogin { target: grant.target.clone(), role: grant.role.clone() };
        let task_step = state.step_for_login(&lease.task, &lease.identity, &login)?;
        let latest_expiry = task_step
            .map_or(Time::MAX, |(task, _)| task.ends)
            .min(grant.requested.plus(caps::LEASE_LIFETIME_MAX));
        let expires = state.now().plus(ttl).min(latest_expiry);
        if !self.from.is_empty() && !lease.issued_to.is_empty() && self.from != lease.issued_to {
            let text = note!(LeaseRenewedElsewhere, self.id, lease.issued_to, self.from);
            let owners = state.owners_of([&lease.identity]);
            state.record_finding(Kind::CredentialReused, self.object(), text, owners);
        }
        if grant.expires.is_some_and(|end| end >= expires) {
            return Ok(CommandEffect::Unchanged);
        }
        state.transition_grant(&mut grant, GrantEvent::Renewed)?;
        grant.progress = StepProgress::default();
        grant.expires = Some(expires);
        state.write_grant(grant);
        Ok(CommandEffect::Changed)
    }

    /// Only `OutsideTask` raises a finding, because a renewal that arrives after its step has ended is not misuse.
    fn record_more(&self, state: &mut State, actor: &str, outcome: &CommandOutcome) {
        if outcome.as_ref().is_err_and(|refusal| refusal.code == Code::OutsideTask) {
            state.raise_outside_task_finding(actor, "", outcome);
        }
    }
}

impl Apply for RevealLease {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("lease/{}", self.id)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_lease(self.id)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let (grant, _) = state.known_lease(self.id)?;
        if grant.ended.is_some() {
            return refuse(Code::WrongStage, format!("{} has ended meanwhile", self.id));
        }
        if grant.revealed.is_some() {
            return Ok(CommandEffect::Unchanged);
        }
        state.write_grant(Grant { revealed: Some(state.now()), ..grant });
        Ok(CommandEffect::Changed)
    }
}

impl Apply for EndLeases {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        match (&self.id, &self.identity) {
            (Some(id), _) => format!("lease/{id}"),
            (None, _) if !self.task.is_empty() => format!("task/{}", self.task),
            (None, Some(identity)) => format!("identity/{identity}"),
            (None, None) => String::new(),
        }
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        let callers = state.callers_ended_by(self).map(|(identity, _, _)| ChangeScope::Identity(identity));
        self.matching_leases(state).flat_map(|id| state.scopes_of_lease(id)).chain(callers).collect()
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        if self.id.is_none() && self.task.is_empty() && self.identity.is_none() {
            return refuse(
                Code::TextRequired,
                "say which leases: by their task, by one id, or by an identity",
            );
        }
        if let Some(id) = self.id {
            state.known_lease(id)?;
        }
        let ending: Vec<GrantId> = self.matching_leases(state).collect();
        let task = self.task_to_end(state);
        let callers: Vec<_> = state.callers_ended_by(self).cloned().collect();
        if ending.is_empty() && task.is_none() && callers.is_empty() {
            return Ok(CommandEffect::Unchanged);
        }
        let requester = Requester::from_actor(state, actor);
        // A workload must not end a declared task of its identity that is bound to the claims of another run.
        let leases = ending.iter().filter_map(|id| state.grants().get(id)?.lease.as_ref());
        let names = leases.map(|lease| &lease.task).chain(callers.iter().map(|(_, task, _)| task));
        for name in names.map(String::as_str).chain(task.as_ref().map(TaskName::as_str)) {
            if state
                .declared_task(name)
                .is_some_and(|(declared, _)| Some(&declared.identity) == requester.identity())
            {
                state.check_task_claims(&requester, name)?;
            }
        }
        let end = GrantEnd::Ended { by: requester.principal.to_owned() };
        if let Some(task) = task {
            state.end_task(&task, &end);
        }
        state.end_leases(ending, &end);
        state.end_callers(&callers, &end);
        Ok(CommandEffect::Changed)
    }

    fn record_more(&self, state: &mut State, actor: &str, outcome: &CommandOutcome) {
        state.raise_outside_task_finding(actor, "", outcome);
    }
}

impl EndLeases {
    /// The task that this command ends entirely, if it is a task with steps.
    fn task_to_end(&self, state: &State) -> Option<TaskName> {
        let task = self.task.parse().ok().and_then(|name| state.tasks().get(&name))?;
        let is_whole = self.id.is_none() && self.step.is_empty() && task.is_open(state.now());
        let matches_identity = self.identity.as_ref().is_none_or(|name| *name == task.identity);
        (is_whole && matches_identity).then(|| task.name.clone())
    }

    fn matching_leases<'a>(&'a self, state: &'a State) -> impl Iterator<Item = GrantId> + 'a {
        let matches_filter = |filter: &str, value: &str| filter.is_empty() || filter == value;
        let is_selected = move |(id, lease): &(GrantId, &Lease)| {
            self.id.is_none_or(|selected| selected == *id)
                && matches_filter(&self.task, &lease.task)
                && matches_filter(&self.step, &lease.step)
                && self.identity.as_ref().is_none_or(|name| *name == lease.identity)
        };
        state
            .open_leases_in(self.id.unwrap_or(GrantId::FIRST_LEASE)..=self.id.unwrap_or(GrantId(u64::MAX)))
            .filter(is_selected)
            .map(|(id, _)| id)
    }
}

impl State {
    /// Whether any current or past lease matches `predicate`.
    pub fn has_lease_matching(&self, predicate: impl Fn(&Lease) -> bool) -> bool {
        let leases = self.grants().range(GrantId::FIRST_LEASE..);
        leases.into_iter().any(|(_, grant)| grant.lease.as_ref().is_some_and(&predicate))
    }

    /// Puts a misbehaving identity on hold. Its leases end, but its long-lived logins keep working.
    fn auto_lock_identity(&mut self, identity: &IdentityName, reason: Note) {
        let command = CreateRevocation {
            subject: RevocationSubject::Identity(identity.clone()),
            code: ReasonCode::Hold,
            reason: reason.stored_at(self.level()),
            ack_within: RotationPolicy::default().ack_within,
        };

        // Either the identity has at least one lease to end, or it is already on hold.
        drop(hooks::apply_follow_up(self, SYSTEM_ACTOR_NAME, command));
    }

    /// Open leases requested before `cutoff` whose login was never returned, because the serving node stopped.
    pub fn unrevealed_leases(&self, cutoff: Time) -> impl Iterator<Item = GrantId> {
        self.open_leases().map(|(id, _)| id).filter(move |id| {
            self.grants().get(id).is_some_and(|grant| grant.revealed.is_none() && grant.requested < cutoff)
        })
    }

    fn known_lease(&self, id: GrantId) -> Result<(Grant, Lease), Refusal> {
        let grant = self.grants().get(&id).and_then(|grant| Some((grant.clone(), grant.lease.clone()?)));
        grant.ok_or_else(|| Refusal::new(Code::UnknownLease, format!("there is no lease {id}")))
    }

    fn scopes_of_lease(&self, id: GrantId) -> Vec<ChangeScope<'_>> {
        let lease = self.grants().get(&id).and_then(|grant| grant.lease.as_ref());
        lease.map(|lease| ChangeScope::Identity(&lease.identity)).into_iter().collect()
    }
}
