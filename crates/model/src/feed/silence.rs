//! Consumers that do not acknowledge: deadlines, escalation, suspension and waivers.
//!
//! - A consumer's own timeout for revocations or for other events replaces the event's deadline, unless it is 0.
//! - Escalation and suspension each follow a missed deadline after their own delay. A delay of 0 disables them.
//! - Suspension is derived from the outstanding events, so it stops when the overdue ones are enforced or waived.
//! - A permanent waiver names one event. A temporary waiver may cover all outstanding events, and is refused if it
//!   comes from the consumer's owner or from a principal that holds one of its tokens.
//! - A temporary waiver can get a new expiry or become permanent. If it expires, unenforced events are outstanding
//!   again.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    caps,
    feed::event::{Event, EventKind},
    hooks::{self, CoreEvent},
    name::ConsumerName,
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::consumer::Consumer,
    state::Timer,
    time::{Span, Time},
};

/// A consumer's acknowledgement deadlines, and what happens when it misses them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilencePolicy {
    /// The contact at the third party; may be empty.
    pub contact: String,
    /// Time to enforce a revocation or the end of a grant; 0 uses the event's deadline.
    pub revoked_within: Span,
    /// Time to enforce other events; 0 uses the event's deadline.
    pub rotated_within: Span,
    /// Delay from a missed deadline to escalation; 0 means never.
    pub tell_after: Span,
    /// Delay from a missed deadline to suspension; 0 means never. A suspended consumer reads only the secrets that
    /// it must move to.
    pub suspend_after: Span,
}

impl SilencePolicy {
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        check::optional_text("silence.contact", &self.contact)?;
        for (field, span) in [
            ("silence.revokedWithin", self.revoked_within),
            ("silence.rotatedWithin", self.rotated_within),
            ("silence.escalateAfter", self.tell_after),
            ("silence.suspendAfter", self.suspend_after),
        ] {
            check::span_in_range(field, span, Span(0), caps::ACK_WITHIN_MAX)?;
        }
        Ok(())
    }
}

impl Consumer {
    /// The time by which this consumer must have enforced `event`.
    #[must_use]
    pub const fn deadline(&self, event: &Event) -> Time {
        let custom_timeout = match event.kind {
            EventKind::CredentialRevoked | EventKind::GrantEnded => self.silence.revoked_within,
            EventKind::CredentialStaged
            | EventKind::CredentialRotated
            | EventKind::CredentialRestored
            | EventKind::HoldLifted => self.silence.rotated_within,
        };
        if custom_timeout.0 == 0 { event.deadline } else { event.at.plus(custom_timeout) }
    }
}

/// Excuses a consumer from one event. A temporary waiver covers all outstanding events if `revision` is 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaiveReceipt {
    pub consumer: ConsumerName,
    pub revision: u64,
    pub reason: String,
    /// The duration of the waiver; 0 means permanent.
    pub lasts: Span,
}

impl Apply for WaiveReceipt {
    fn object(&self) -> String {
        format!("consumer/{}", self.consumer)
    }

    fn detail(&self) -> String {
        let duration = if self.lasts.0 == 0 { String::new() } else { format!(" for {}", self.lasts) };
        match self.revision {
            0 => format!("all that is outstanding{duration}: {}", self.reason),
            revision => format!("revision {revision}{duration}: {}", self.reason),
        }
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_consumer(&self.consumer)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        check::span_in_range("lasts", self.lasts, Span(0), caps::ACK_WITHIN_MAX)?;
        let consumer = state.require_consumer(&self.consumer)?;
        if self.lasts.0 > 0 {
            state.check_not_own_waiver(actor, consumer)?;
        }
        // A temporary waiver can be given a new expiry, or made permanent.
        let temporary =
            consumer.waived_until.keys().filter(|revision| !consumer.enforced.contains(**revision));
        let rotations = state.announced.iter().filter_map(|id| state.rotations().get(id));
        let delayed = rotations.filter(|rotation| state.holds_retiring_version(consumer, rotation));
        // The events of rotations whose old version an instance still holds, even if the consumer has enforced them.
        let unswitched = Vec::from_iter(delayed.filter_map(|rotation| rotation.published_revision));
        // A late consumer is never sent these events, but their rotations keep the old version for it.
        let missed = state.announcements_missed_by(&self.consumer);
        let to_waive: Vec<u64> = if self.revision == 0 && self.lasts.0 > 0 {
            state
                .outstanding_events(consumer)
                .map(|event| event.revision)
                .chain(
                    state.missed_revocations_of(consumer).into_iter().filter(|it| !consumer.has_settled(*it)),
                )
                .chain(temporary.copied())
                .chain(unswitched)
                .chain(missed)
                .collect()
        } else if missed.contains(&self.revision) {
            vec![self.revision]
        } else {
            state.check_event_is_for_consumer(consumer, self.revision)?;
            let is_open = |revision: &u64| {
                !consumer.has_settled(*revision)
                    || consumer.has_failed_instance(*revision)
                    || unswitched.contains(revision)
                    || temporary.clone().any(|waived| waived == revision)
            };
            Some(self.revision).filter(is_open).into_iter().collect()
        };
        if to_waive.is_empty() {
            return Ok(CommandEffect::Unchanged);
        }
        let until = state.now().plus(self.lasts);
        state.write_with_timer(Timer::Waivers(self.consumer.clone()), |state| {
            state.update_consumer_progress(&self.consumer, |consumer| {
                consumer.waived.extend(&to_waive);
                consumer.retain_failures(|_, failure| !to_waive.contains(&failure.revision));
                consumer.waived_until.retain(|revision, _| !to_waive.contains(revision));
                if self.lasts.0 > 0 {
                    consumer.waived_until.extend(to_waive.iter().map(|revision| (*revision, until)));
                }
            })
        });
        hooks::announce(state, CoreEvent::ConsumerProgressed);
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// Refuses a waiver from the consumer's owner, or from a principal that holds one of its tokens.
    fn check_not_own_waiver(&self, actor: &str, consumer: &Consumer) -> Result<(), Refusal> {
        let holds_token = self.tokens().values().any(|token| {
            token.consumer.as_ref() == Some(&consumer.name)
                && token.principal == actor
                && token.is_live(self.now())
        });
        if holds_token || consumer.owner == actor {
            let message = format!("`{actor}` answers for consumer `{}` and cannot excuse it", consumer.name);
            return refuse(Code::OwnWaiver, message);
        }
        Ok(())
    }

    fn check_event_is_for_consumer(&self, consumer: &Consumer, revision: u64) -> Result<(), Refusal> {
        if self.missed_revocations_of(consumer).contains(&revision) {
            return Ok(());
        }
        let Some(event) = self.events().get(&revision) else {
            return refuse(
                Code::UnknownRevision,
                format!("there is no event {revision} in the kept history"),
            );
        };
        if !consumer.is_recipient_of(event) {
            let message = format!("event {revision} is not for consumer `{}`", consumer.name);
            return refuse(Code::NotSubscribed, message);
        }
        Ok(())
    }

    /// Removes a consumer's expired waivers. Events that it has not enforced in the meantime become outstanding again.
    pub(crate) fn expire_waivers(&mut self, name: &ConsumerName) {
        let (before, now) = (self.content_digest(), self.now());
        let mut reopened = Vec::new();
        self.write_with_timer(Timer::Waivers(name.clone()), |state| {
            state.update_consumer_progress(name, |consumer| {
                let expired = consumer.waived_until.iter().filter(|(_, until)| **until <= now);
                let expired: Vec<u64> = expired.map(|(revision, _)| *revision).collect();
                for revision in expired {
                    consumer.waived_until.remove(&revision);
                    if consumer.waived.remove(&revision) {
                        reopened.push(revision);
                    }
                }
            })
        });
        if !reopened.is_empty() {
            let detail = format!("revisions {}", crate::apply::join_with_spaces(reopened.iter()));
            self.audit_system_change(before, "feed.waiver.end", format!("consumer/{name}"), detail);
        }
    }

    /// The oldest event for which the consumer is suspended.
    #[must_use]
    pub fn suspending_event<'a>(&'a self, consumer: &'a Consumer, now: Time) -> Option<&'a Event> {
        self.first_event_overdue_by(consumer, consumer.silence.suspend_after, now)
    }

    /// The oldest outstanding event that is at least `span` past its deadline. Returns `None` if `span` is 0.
    pub(crate) fn first_event_overdue_by<'a>(
        &'a self,
        consumer: &'a Consumer,
        span: Span,
        now: Time,
    ) -> Option<&'a Event> {
        let is_late = |event: &&Event| consumer.deadline(event).plus(span) <= now;
        if span.0 == 0 { None } else { self.outstanding_events(consumer).find(is_late) }
    }
}
