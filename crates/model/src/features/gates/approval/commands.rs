//! The approval commands: request, approve, deny and use.

use serde::{Deserialize, Serialize};

use super::{Approval, ApprovalStage, GatedCall};
use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    caps,
    level::Level,
    name::{ApprovalId, ConsumerName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    time::Time,
};

/// Changes nothing if the call has an open approval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestApproval {
    pub gate: ConsumerName,
    pub call: GatedCall,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveCall {
    pub id: ApprovalId,
}

/// Denies a call. This also withdraws an approval that has not been used yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DenyCall {
    pub id: ApprovalId,
    pub reason: String,
}

/// Succeeds once for each approval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseApproval {
    pub id: ApprovalId,
}

impl RequestApproval {
    /// Validates the request. Nodes call this before proposing it, so that a retrying caller does not fill the log.
    pub fn check(&self, state: &State, now: Time) -> Result<(), Refusal> {
        let GatedCall { identity, task, listener, target, operation, text } = &self.call;
        state.check_restore_confirmed("approvals")?;
        state.require_identity(identity)?;
        if state.is_locked(identity) {
            return refuse(Code::IdentityLocked, format!("identity `{identity}` is locked"));
        }
        for (field, value) in
            [("task", task), ("listener", listener), ("target", target), ("what", operation)]
        {
            check::required_text(field, value, Code::TextRequired)?;
        }
        check::max_length("call", text, caps::APPROVAL_CALL_BYTES)?;
        // Other characters can be invisible, resemble different ones, or change the reading order of a line.
        if text.is_empty() || !text.bytes().all(|byte| matches!(byte, b' '..=b'~' | b'\n')) {
            return refuse(Code::InvalidRequest, "`call` must be lines of printable ASCII");
        }
        if state.open_approval_for(&self.call, now).is_some() {
            return Ok(());
        }
        let unexpired = state.approvals().values().filter(|approval| now < approval.expires);
        let open_count = unexpired
            .clone()
            .filter(|approval| approval.is_open(now) && approval.call.identity == *identity)
            .count();
        if open_count >= caps::MAX_APPROVALS_PER_IDENTITY {
            let message = format!(
                "identity `{identity}` has {open_count} calls that wait, are approved or were denied"
            );
            return refuse(Code::TooManyApprovals, message);
        }
        if unexpired.count() >= caps::MAX_APPROVALS {
            let message = format!("{} approvals were asked for and have not expired", caps::MAX_APPROVALS);
            return refuse(Code::TooManyApprovals, message);
        }
        Ok(())
    }
}

impl Apply for RequestApproval {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("identity/{}", self.call.identity)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Identity(&self.call.identity)]
    }

    fn context(&self, state: &State) -> String {
        let approval = state.open_approval_for(&self.call, state.now());
        approval
            .map(|approval| format!("{}: {}", approval.id, describe_call(&approval.call)))
            .unwrap_or_default()
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let now = state.now();
        self.check(state, now)?;
        if state.open_approval_for(&self.call, now).is_some() {
            return Ok(CommandEffect::Unchanged);
        }
        // The id is derived from the time instead of a counter, so that a restored state does not reuse ids.
        let id = ApprovalId(
            state.approvals().keys().next_back().map_or(0, |last| last.0.saturating_add(1)).max(now.0),
        );
        let expired = state.approvals().values().filter(|approval| approval.expires <= now);
        for expired_id in expired.map(|approval| approval.id).collect::<Vec<_>>() {
            state.features.gates.approvals.remove(&expired_id);
        }
        let approval = Approval {
            id,
            call: self.call.clone(),
            gate: self.gate.clone(),
            stage: ApprovalStage::Waiting,
            requested: now,
            expires: now.plus(caps::APPROVAL_TTL),
            decided_by: String::new(),
            reason: String::new(),
        };
        state.features.gates.approvals.put(id, approval);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for ApproveCall {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("approval/{}", self.id)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_approval(self.id)
    }

    fn context(&self, state: &State) -> String {
        state.approvals().get(&self.id).map(|approval| describe_call(&approval.call)).unwrap_or_default()
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        state.check_approval(self.id, &[ApprovalStage::Waiting])?;
        Ok(state.decide_approval(self.id, ApprovalStage::Approved, actor, ""))
    }
}

impl Apply for DenyCall {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("approval/{}", self.id)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_approval(self.id)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        state.check_approval(self.id, &[ApprovalStage::Waiting, ApprovalStage::Approved])?;
        Ok(state.decide_approval(self.id, ApprovalStage::Denied, actor, &self.reason))
    }
}

impl Apply for UseApproval {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("approval/{}", self.id)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_approval(self.id)
    }

    fn context(&self, state: &State) -> String {
        state
            .approvals()
            .get(&self.id)
            .map(|approval| format!("approved by {}", approval.decided_by))
            .unwrap_or_default()
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        state.check_approval(self.id, &[ApprovalStage::Approved])?;
        state.close_approval(self.id);
        Ok(CommandEffect::Changed)
    }
}

impl State {
    fn scopes_of_approval(&self, id: ApprovalId) -> Vec<ChangeScope<'_>> {
        self.approvals()
            .get(&id)
            .map(|approval| ChangeScope::Identity(&approval.call.identity))
            .into_iter()
            .collect()
    }

    fn check_approval(&self, id: ApprovalId, stages: &[ApprovalStage]) -> Result<(), Refusal> {
        let Some(approval) = self.approvals().get(&id) else {
            return refuse(Code::UnknownApproval, format!("there is no {id}"));
        };
        if approval.expires <= self.now() {
            return refuse(Code::ApprovalOver, format!("{id} expired at {}", approval.expires));
        }
        if !stages.contains(&approval.stage) {
            return refuse(Code::ApprovalOver, format!("{id} is {}", approval.stage.as_str()));
        }
        Ok(())
    }

    fn decide_approval(
        &mut self,
        id: ApprovalId,
        stage: ApprovalStage,
        actor: &str,
        reason: &str,
    ) -> CommandEffect {
        let expires = self.now().plus(caps::APPROVAL_TTL);
        self.features.gates.approvals.update(&id, |approval| {
            (approval.stage, approval.expires) = (stage, expires);
            (approval.decided_by, approval.reason) = (actor.to_owned(), reason.to_owned());
        });
        CommandEffect::Changed
    }
}

fn describe_call(call: &GatedCall) -> String {
    let GatedCall { identity, task, listener, operation, .. } = call;
    format!("{operation} by {identity} at {listener}, task {task}, sha256 {}", call.digest())
}
