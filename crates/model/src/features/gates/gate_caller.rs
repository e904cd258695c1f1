//! Callers at gates. A caller with a lease is admitted for as long as the lease is valid. A caller without one is
//! recorded here, so that its sessions can be ended too.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::{Apply, check, refuse},
    caps,
    features::leases::{lease::EndLeases, origin::Requester, task::Task},
    finding::Kind,
    index::min_name,
    level::Level,
    name::{ConsumerName, GrantId, IdentityName},
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    process::grant::GrantEnd,
    refusal::{Code, Refusal},
    table::Row,
    time::Time,
};

/// The sessions without a lease that an identity has for one task at one gate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateCaller {
    /// Sessions admitted before this time have ended.
    pub since: Time,
    /// When the caller was last admitted.
    #[serde(rename = "last")]
    pub last_admitted_at: Time,
    /// For a task with steps: when it started, and how many steps were entered.
    pub run: Option<(Time, u32)>,
    pub ended: Option<GrantEnd>,
}

/// The identity, the task and the gate.
type GateCallerKey = (IdentityName, String, ConsumerName);

impl Row for GateCaller {
    type Key = GateCallerKey;
    const TAG: u8 = 160;
}

/// Records that a gate admits a workload without a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmitCaller {
    pub gate: ConsumerName,
    pub listener: String,
    pub identity: IdentityName,
    pub task: String,
    /// The caller's address, or empty if it is unknown.
    pub from: String,
}

impl Apply for AdmitCaller {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("identity/{}", self.identity)
    }

    fn detail(&self) -> String {
        let from = if self.from.is_empty() { String::new() } else { format!(" from {}", self.from) };
        format!("listener {} for task {}{from}, through gate {}", self.listener, self.task, self.gate)
    }

    fn context(&self, state: &State) -> String {
        state.describe_task_chain(&self.task)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        state.check_restore_confirmed("a session at a gate")?;
        state.check_gate(&self.gate)?;
        check::required_text("task", &self.task, Code::TextRequired)?;
        check::max_length("task", &self.task, caps::GATE_TASK_BYTES)?;
        check::max_length("listener", &self.listener, caps::NAME_BYTES)?;
        let now = state.now();
        let run = state
            .check_identity_and_task(&Requester::from_actor(state, actor), &self.identity, &self.task, now)?
            .map(task_run_marker);
        state.check_unlocked(&self.identity)?;
        let key = (self.identity.clone(), self.task.clone(), self.gate.clone());
        let ongoing =
            state.gate_callers().get(&key).filter(|caller| caller.ended.is_none() && caller.run == run);
        let since = ongoing.map_or(now, |caller| caller.since);
        state
            .features
            .gates
            .gate_callers
            .put(key.clone(), GateCaller { since, last_admitted_at: now, run, ended: None });
        state.evict_old_callers(&key);
        state.record_identity_use(&self.identity);
        if state.is_off_hours(&self.identity, now) {
            let text = note!(GateUsedOffHours, self.identity, self.gate);
            state.record_finding(Kind::UseOffHours, self.object(), text, state.owners_of([&self.identity]));
        }
        Ok(CommandEffect::Changed)
    }

    fn record_more(&self, state: &mut State, actor: &str, outcome: &CommandOutcome) {
        state.raise_outside_task_finding(actor, &self.task, outcome);
    }
}

const fn task_run_marker(task: &Task) -> (Time, u32) {
    (task.started, task.entered_steps)
}

impl State {
    /// The gate through which a lease was issued.
    #[must_use]
    pub fn gate_of(&self, lease: GrantId) -> Option<&ConsumerName> {
        self.origin_of(lease)?.gate.as_ref()
    }

    /// Whether the gate has admitted a caller for this task, with this lease or without one.
    #[must_use]
    pub fn was_admitted_by(
        &self,
        gate: &ConsumerName,
        identity: &IdentityName,
        task: &str,
        lease: Option<GrantId>,
    ) -> bool {
        let Some(id) = lease else {
            return self.gate_callers().contains(&(identity.clone(), task.to_owned(), gate.clone()));
        };
        let lease = self.grants().get(&id).and_then(|grant| grant.lease.as_ref());
        self.gate_of(id) == Some(gate)
            && lease.is_some_and(|lease| lease.identity == *identity && lease.task == task)
    }

    /// Returns why a session without a lease that began at `admitted_at` must end, or `None` if it may continue.
    #[must_use]
    pub fn caller_end_reason(&self, key: &GateCallerKey, admitted_at: Time, now: Time) -> Option<String> {
        let (identity, task, _) = key;
        // Reveal nothing about an identity that the gate has not admitted.
        let Some(caller) = self.gate_callers().get(key).filter(|caller| caller.since <= admitted_at) else {
            return Some("the session is no longer on record at the cluster".to_owned());
        };
        let reason = match &caller.ended {
            Some(GrantEnd::Ended { by }) => format!("task `{task}` was ended by {by}"),
            Some(_) if self.is_locked(identity) => format!("identity `{identity}` is locked"),
            Some(_) => format!("identity `{identity}` was revoked"),
            None if self.restoration().get(&0).is_some_and(|restored| admitted_at < restored.at) => {
                "the cluster was restored from a backup".to_owned()
            }
            None if now.since(admitted_at.min(caller.last_admitted_at)) >= caps::LEASE_LIFETIME_MAX => {
                format!("a session lasts {} at most", caps::LEASE_LIFETIME_MAX)
            }
            None => match self.check_identity_and_task(&Requester::cluster(), identity, task, now) {
                Ok(current) if current.map(task_run_marker) == caller.run => return None,
                Ok(_) => format!("task `{task}` has gone on to another step"),
                Err(refusal) => refusal.message,
            },
        };
        Some(reason)
    }

    /// Whether the command matches a current or former caller without a lease.
    #[must_use]
    pub fn has_matching_caller(&self, command: &EndLeases) -> bool {
        self.callers_matching(command).next().is_some()
    }

    /// The callers without a lease that the command ends.
    pub(crate) fn callers_ended_by<'a>(
        &'a self,
        command: &'a EndLeases,
    ) -> impl Iterator<Item = &'a GateCallerKey> {
        self.callers_matching(command).filter(|(_, caller)| caller.ended.is_none()).map(|(key, _)| key)
    }

    /// The identity's callers without a lease that have not been ended.
    pub(crate) fn open_callers_of(&self, identity: &IdentityName) -> Vec<GateCallerKey> {
        self.callers_of(identity)
            .filter(|(_, caller)| caller.ended.is_none())
            .map(|(key, _)| key.clone())
            .collect()
    }

    pub(crate) fn end_callers(&mut self, callers: &[GateCallerKey], end: &GrantEnd) {
        for key in callers {
            self.features.gates.gate_callers.update(key, |caller| caller.ended = Some(end.clone()));
        }
    }

    /// Must be called when an identity is removed.
    pub(crate) fn remove_callers_of(&mut self, identity: &IdentityName) {
        let callers = self.callers_of(identity).map(|(key, _)| key.clone()).collect();
        self.remove_callers(callers);
    }

    /// Makes the identity's callers authenticate again. A gate checks a proof only when a session starts, and then
    /// admits new requests into that session and renews its lease.
    pub(crate) fn end_gate_sessions_of(&mut self, identity: &IdentityName, actor: &str) {
        let end = GrantEnd::Ended { by: actor.to_owned() };
        let leases: Vec<GrantId> = self
            .open_leases()
            .filter(|(id, lease)| lease.identity == *identity && self.gate_of(*id).is_some())
            .map(|(id, _)| id)
            .collect();
        self.end_leases(leases, &end);
        let callers = self.open_callers_of(identity);
        self.end_callers(&callers, &end);
    }

    /// Ends all leases and sessions that went through a consumer that is no longer a gate.
    pub(crate) fn close_gate(&mut self, gate: &ConsumerName, actor: &str) {
        let leases = self.open_leases().map(|(id, _)| id).filter(|id| self.gate_of(*id) == Some(gate));
        self.end_leases(leases.collect(), &GrantEnd::Ended { by: actor.to_owned() });
        let callers =
            self.gate_callers().keys().filter(|(_, _, caller_gate)| caller_gate == gate).cloned().collect();
        self.remove_callers(callers);
        self.remove_passwords_of(gate);
    }

    /// Checks the identity and the task as for a lease, but ignores a lock. Returns the task if it has steps.
    fn check_identity_and_task(
        &self,
        requester: &Requester<'_>,
        identity: &IdentityName,
        task: &str,
        now: Time,
    ) -> Result<Option<&Task>, Refusal> {
        self.check_review_current(self.require_identity(identity)?, now)?;
        self.check_declared_task(requester, identity, task)?;
        let Some(stored_task) = task.parse().ok().and_then(|name| self.tasks().get(&name)) else {
            return Ok(None);
        };
        if !stored_task.is_open(now) {
            return refuse(Code::TaskOver, note!(TaskIsOver, task));
        }
        if stored_task.identity != *identity {
            return refuse(Code::OutsideStep, note!(TaskOfOtherIdentity, task, stored_task.identity));
        }
        Ok(Some(stored_task))
    }

    fn callers_matching<'a>(
        &'a self,
        command: &'a EndLeases,
    ) -> impl Iterator<Item = (&'a GateCallerKey, &'a GateCaller)> {
        let candidates: Box<dyn Iterator<Item = (&'a GateCallerKey, &'a GateCaller)> + 'a> =
            match (command.id, &command.identity) {
                (Some(_), _) => Box::new(std::iter::empty()),
                (None, Some(identity)) => Box::new(self.callers_of(identity)),
                (None, None) => Box::new(self.gate_callers().iter()),
            };
        let is_in_step = move |task: &str| {
            let stored_task = task.parse().ok().and_then(|name| self.tasks().get(&name));
            stored_task.and_then(Task::current_step).is_some_and(|step| step.name == command.step)
        };
        candidates.filter(move |((_, task, _), _)| {
            (command.task.is_empty() || command.task == *task)
                && (command.step.is_empty() || is_in_step(task))
        })
    }

    fn callers_of<'a>(
        &'a self,
        identity: &'a IdentityName,
    ) -> impl Iterator<Item = (&'a GateCallerKey, &'a GateCaller)> {
        let first: GateCallerKey = (identity.clone(), String::new(), min_name());
        self.gate_callers().range(first..).take_while(move |((owner, _, _), _)| owner == identity)
    }

    /// Makes room for `newest`. The limit is per identity, so that one identity cannot evict the callers of others.
    fn evict_old_callers(&mut self, newest: &GateCallerKey) {
        let now = self.now();
        let others = || self.callers_of(&newest.0).filter(|(key, _)| *key != newest);
        let is_expired = |caller: &GateCaller| now.since(caller.last_admitted_at) >= caps::LEASE_LIFETIME_MAX;
        let mut evicted: Vec<GateCallerKey> =
            others().filter(|(_, caller)| is_expired(caller)).map(|(key, _)| key.clone()).collect();
        if evicted.is_empty() && others().count() >= caps::MAX_GATE_CALLERS {
            evicted.extend(
                others()
                    .min_by_key(|(_, caller)| (caller.ended.is_none(), caller.last_admitted_at))
                    .map(|(key, _)| key.clone()),
            );
        }
        self.remove_callers(evicted);
    }

    fn remove_callers(&mut self, callers: Vec<GateCallerKey>) {
        for key in callers {
            self.features.gates.gate_callers.remove(&key);
        }
    }
}
