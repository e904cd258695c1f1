//! The commands that request, decide, reveal, end and review a break-glass grant.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::{ChangeScope, TargetUse},
    apply::{Apply, check, refuse},
    caps,
    command::split_actor,
    finding::Kind,
    name::{GrantId, TargetName},
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    process::grant::{Grant, GrantEnd, GrantEvent, GrantReview, GrantStage},
    refusal::{Code, Refusal},
    stored,
    time::{Span, Time},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestGrant {
    pub target: TargetName,
    pub role: String,
    /// How long the grant is valid, counted from `starts` or else from its approval.
    pub duration: Span,
    pub ticket: String,
    pub reason: String,
    /// When the access begins, if not at the approval.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub starts: Option<Time>,
    /// Whether the access begins at once, under the target's policy for break-glass without an approver.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub without_approver: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveGrant {
    pub id: GrantId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DenyGrant {
    pub id: GrantId,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndGrant {
    pub id: GrantId,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevealGrant {
    pub id: GrantId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewGrant {
    pub id: GrantId,
    pub note: String,
}

impl Apply for RequestGrant {
    fn object(&self) -> String {
        format!("target/{}", self.target)
    }

    fn detail(&self) -> String {
        let Self { role, duration, ticket, reason, .. } = self;
        let approver = if self.without_approver { "without an approver: " } else { "" };
        let start = self.starts.map(|at| format!(" from {at}")).unwrap_or_default();
        format!("{approver}role {role} for {duration}{start}, ticket {ticket}: {reason}")
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Target(&self.target, TargetUse::BreakGlass(&self.role))]
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        state.check_restore_confirmed("break-glass")?;
        check::required_text("ticket", &self.ticket, Code::TextRequired)?;
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        state.check_role(&self.target, &self.role)?;
        if self.duration < caps::GRANT_MIN || self.duration > caps::GRANT_MAX {
            let message = format!("{} is outside {} to {}", self.duration, caps::GRANT_MIN, caps::GRANT_MAX);
            return refuse(Code::DurationOutOfBounds, message);
        }
        if self.without_approver {
            state.check_without_approver(self)?;
        }
        self.starts.map_or(Ok(()), |at| state.check_grant_start(at))?;
        state.check_reviews(self, actor)?;
        let id = state.next_grant_id();
        let base = Grant::new_request(id, actor, &self.target, &self.role, self.duration, state.now());
        let Self { ticket, reason, starts, without_approver, .. } = self.clone();
        let mut grant = Grant { ticket, reason, starts, without_approver, ..base };
        if without_approver {
            state.transition_grant(&mut grant, GrantEvent::Approved)?;
            grant.expires = Some(state.now().plus(grant.duration));
        }
        state.write_grant(grant);
        Ok(CommandEffect::Requested(id))
    }
}

impl Apply for ApproveGrant {
    fn object(&self) -> String {
        format!("grant/{}", self.id)
    }

    fn context(&self, state: &State) -> String {
        let starts = state.grants().get(&self.id).and_then(|grant| grant.starts);
        starts.map(|at| format!("starts at {at}")).unwrap_or_default()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_grant(self.id)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        state.check_restore_confirmed("break-glass")?;
        let mut grant = state.grant_of_other_requester(actor, self.id, "approves")?;
        if grant.stage == GrantStage::Requested {
            state.check_grant_request(&grant)?;
        }
        if grant.starts.is_some() {
            state.transition_grant(&mut grant, GrantEvent::Scheduled)?;
        } else {
            state.transition_grant(&mut grant, GrantEvent::Approved)?;
            grant.expires = Some(state.now().plus(grant.duration));
        }
        grant.decided = Some((actor.to_owned(), state.now()));
        state.write_grant(grant);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for DenyGrant {
    fn object(&self) -> String {
        format!("grant/{}", self.id)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_grant(self.id)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let mut grant = state.grant_of_other_requester(actor, self.id, "denies")?;
        state.transition_grant(&mut grant, GrantEvent::Denied)?;
        grant.decided = Some((actor.to_owned(), state.now()));
        state.add_grant_note(&mut grant, note!(GrantDenied, self.reason));
        state.write_grant(grant);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for EndGrant {
    fn object(&self) -> String {
        format!("grant/{}", self.id)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_grant(self.id)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let mut grant = state.known_grant(self.id)?.clone();
        state.add_grant_note(&mut grant, note!(GrantEnded, self.reason));
        state.end_grant_early(grant, GrantEnd::Ended { by: actor.to_owned() })
    }
}

impl Apply for RevealGrant {
    fn object(&self) -> String {
        format!("grant/{}", self.id)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_grant(self.id)
    }

    /// Records the one permitted reveal. The node returns the secret only after this command is committed.
    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        state.check_restore_confirmed("break-glass")?;
        let mut grant = state.known_grant(self.id)?.clone();
        if let Some(envelope) = &grant.envelope {
            let message =
                format!("{} is an envelope, which only {} open", grant.id, envelope.describe_quorum());
            return refuse(Code::WrongStage, message);
        }
        if !state.is_same_person(&grant.requester, actor) {
            return refuse(
                Code::NotTheRequester,
                format!("{} was asked for by `{}`", grant.id, grant.requester),
            );
        }
        // A lease counts as revealed from the start, because the response to its request contained the secret.
        if let Some(at) = grant.revealed.or(grant.lease.is_some().then_some(grant.requested)) {
            return refuse(Code::AlreadyRevealed, format!("the secret of {} was shown at {at}", grant.id));
        }
        if grant.stage == GrantStage::Scheduled
            && let Some(at) = grant.starts
        {
            return refuse(Code::WrongStage, format!("{} has no login before its start at {at}", grant.id));
        }
        if !grant.is_live(state.now()) {
            return refuse(Code::WrongStage, format!("{}, not active", state.describe_grant_stage(&grant)));
        }
        grant.revealed = Some(state.now());
        state.write_grant(grant);
        Ok(CommandEffect::Changed)
    }

    /// A second reveal suggests a lost secret or an impostor.
    fn record_more(&self, state: &mut State, actor: &str, outcome: &CommandOutcome) {
        if outcome.as_ref().is_err_and(|refusal| refusal.code == Code::AlreadyRevealed) {
            let text = note!(SecretRequestedAgain, split_actor(actor).0, self.id);
            state.record_finding(Kind::CredentialReused, self.object(), text, Vec::new());
        }
    }
}

impl Apply for ReviewGrant {
    fn object(&self) -> String {
        format!("grant/{}", self.id)
    }

    fn detail(&self) -> String {
        self.note.clone()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_grant(self.id)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("note", &self.note, Code::TextRequired)?;
        let mut grant = state.grant_of_other_requester(actor, self.id, "reviews")?;
        let mut holders = grant.envelope.iter().flat_map(|envelope| &envelope.holders);
        if grant.opened_at().is_some() && holders.any(|holder| state.may_be_same_person(&holder.name, actor))
        {
            return refuse(
                Code::OwnGrant,
                format!("`{actor}` holds {}; no holder reviews its opening", self.id),
            );
        }
        state.transition_grant(&mut grant, GrantEvent::Reviewed)?;
        grant.review = Some(GrantReview { by: actor.to_owned(), at: state.now(), note: self.note.clone() });
        state.write_grant(grant);
        state.clear_grant_use_finding(self.id);
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// Checks that the request has not lapsed and that the target still offers the role.
    fn check_grant_request(&self, grant: &Grant) -> Result<(), Refusal> {
        if let Some(end) = grant.stage_expires_at().filter(|end| *end <= self.now()) {
            return refuse(Code::WrongStage, format!("{} lapsed at {end}, undecided", grant.id));
        }
        self.check_role(&grant.target, &grant.role)
    }

    pub(crate) const fn next_grant_id(&mut self) -> GrantId {
        self.counters.grants += 1;
        GrantId(self.counters.grants)
    }

    pub(crate) fn check_role(&self, target: &TargetName, role: &str) -> Result<(), Refusal> {
        if self.require_target(target)?.break_glass_roles.iter().any(|allowed| allowed == role) {
            return Ok(());
        }
        refuse(Code::RoleNotAllowed, note!(RoleNotOffered, target, role))
    }

    /// Returns the grant, or refuses if `actor` may be its requester. `verb` names the refused action in the message.
    fn grant_of_other_requester(&self, actor: &str, id: GrantId, verb: &str) -> Result<Grant, Refusal> {
        let grant = self.known_grant(id)?;
        if self.may_be_same_person(&grant.requester, actor) {
            return refuse(
                Code::OwnGrant,
                format!("`{actor}` asked for {id}; nobody {verb} their own grant"),
            );
        }
        Ok(grant.clone())
    }
}
