//! Grants that are approved now and start at a later time.

use crate::{
    State,
    apply::refuse,
    caps,
    finding::Kind,
    note::{Note, note},
    process::grant::{Grant, GrantEvent, GrantStage},
    refusal::{Code, Refusal},
    time::Time,
};

impl State {
    pub(super) fn check_grant_start(&self, at: Time) -> Result<(), Refusal> {
        let (now, max) = (self.now(), caps::GRANT_LEAD_MAX);
        if now < at && at.since(now) <= max {
            return Ok(());
        }
        let message = format!(
            "the start must be within the next {max}, but it is {at} and the cluster's time is {now}"
        );
        refuse(Code::OutOfRange, message)
    }

    /// Starts a grant if its approval still holds. A late start does not move the end, because the approver agreed to
    /// that period only.
    pub(crate) fn start_scheduled_grant(&mut self, mut grant: Grant) {
        let end = grant.starts.unwrap_or_default().plus(grant.duration);
        if end <= self.now() {
            return self.cancel_scheduled_grant(grant, &note!(PeriodPassed));
        }
        let started = self
            .check_role(&grant.target, &grant.role)
            .and_then(|()| self.transition_grant(&mut grant, GrantEvent::Started));
        if let Err(refusal) = started {
            return self.cancel_scheduled_grant(grant, &refusal.as_note());
        }
        let (before, object) = (self.content_digest(), format!("grant/{}", grant.id));
        self.write_grant(Grant { expires: Some(end), ..grant });
        self.audit_system_change(before, "breakglass.start", object, format!("valid until {end}"));
    }

    /// Cancels every grant that waits for its start.
    pub(crate) fn cancel_scheduled_grants(&mut self, reason: &Note) {
        let is_scheduled = |grant: &&Grant| grant.stage == GrantStage::Scheduled;
        let scheduled: Vec<Grant> = self.grants().values().filter(is_scheduled).cloned().collect();
        for grant in scheduled {
            self.cancel_scheduled_grant(grant, reason);
        }
    }

    /// Also records a finding, because the requester is counting on the access.
    fn cancel_scheduled_grant(&mut self, mut grant: Grant, reason: &Note) {
        if self.transition_grant(&mut grant, GrantEvent::Lapsed).is_err() {
            return;
        }
        let (before, object) = (self.content_digest(), format!("grant/{}", grant.id));
        let note = note!(GrantNotStarted, reason);
        let text = note!(ScheduledGrantCancelled, grant.id, grant.requester, grant.target, note);
        self.record_finding_at(&grant.target, None, Kind::BreakglassUsed, &object, text);
        self.add_grant_note(&mut grant, note.clone());
        self.write_grant(grant);
        self.audit_system_change(before, "breakglass.expire", object, note.frozen_text());
    }
}
