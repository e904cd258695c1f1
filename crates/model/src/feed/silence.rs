//! Consumers that do not acknowledge: deadlines, escalation, suspension and waivers.

use serde::{Deserialize, Serialize};

use crate::{
    State,
    access::scope::Scope,
    apply::{Apply, check, refuse},
    caps,
    feed::event::{Event, EventKind},
    growth::AddedFields,
    name::ConsumerName,
    outcome::{CommandEffect, Outcome},
    refusal::{Code, Refusal},
    resource::consumer::Consumer,
    state::Timer,
    time::{Span, Time},
};

/// How long a consumer may be silent, and what follows then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// Whom to ask at the third party; may be empty.
    pub contact: String,
    /// Time to enforce the end of a version or grant; 0 uses the event's deadline.
    pub revoked_within: Span,
    /// Time to enforce other events; 0 uses the event's deadline.
    pub rotated_within: Span,
    /// Delay from a missed deadline to escalation; 0 means never.
    pub tell_after: Span,
    /// Delay from a missed deadline to suspension; 0 means never. A suspended consumer reads only the secrets that
    /// it must move to.
    pub suspend_after: Span,
}

impl Silence {
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        check::optional_text("silence.contact", &self.contact)?;
        for (field, span) in [
            ("silence.revokedWithin", self.revoked_within),
            ("silence.rotatedWithin", self.rotated_within),
            ("silence.escalateAfter", self.tell_after),
            ("silence.suspendAfter", self.suspend_after),
        ] {
            check::span(field, span, Span(0), caps::ACK_WITHIN_MAX)?;
        }
        Ok(())
    }
}

impl Consumer {
    /// When it must have enforced an event.
    #[must_use]
    pub const fn deadline(&self, event: &Event) -> Time {
        let own = match event.kind {
            EventKind::CredentialRevoked | EventKind::GrantEnded => self.silence.revoked_within,
            EventKind::CredentialRotated | EventKind::CredentialRestored | EventKind::HoldLifted => {
                self.silence.rotated_within
            }
        };
        if own.0 == 0 { event.deadline } else { event.at.plus(own) }
    }
}

/// Excuses a consumer from an event, or for 0 from all that is outstanding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaiveReceipt {
    pub consumer: ConsumerName,
    pub revision: u64,
    pub reason: String,
    /// 0 means permanent.
    pub lasts: Span,
}

impl Apply for WaiveReceipt {
    fn added_fields(&self) -> AddedFields {
        AddedFields::default().with(2, &self.lasts)
    }

    fn object(&self) -> String {
        format!("consumer/{}", self.consumer)
    }

    fn detail(&self) -> String {
        let lasts = if self.lasts.0 == 0 { String::new() } else { format!(" for {}", self.lasts) };
        match self.revision {
            0 => format!("all that is outstanding{lasts}: {}", self.reason),
            revision => format!("revision {revision}{lasts}: {}", self.reason),
        }
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<Scope<'a>> {
        state.scopes_of_consumer(&self.consumer)
    }

    fn apply(&self, state: &mut State, actor: &str) -> Outcome {
        check::text("reason", &self.reason, Code::TextRequired)?;
        check::span("lasts", self.lasts, Span(0), caps::ACK_WITHIN_MAX)?;
        let consumer = state.known_consumer(&self.consumer)?;
        if self.lasts.0 > 0 {
            state.check_is_another(actor, consumer)?;
        }
        // A waiver that ends can be given another end, or none.
        let for_now = consumer.waived_until.keys().filter(|revision| !consumer.enforced.contains(**revision));
        let excused: Vec<u64> = if self.revision == 0 && self.lasts.0 > 0 {
            state.outstanding_of(consumer).map(|event| event.revision).chain(for_now.copied()).collect()
        } else {
            state.check_owed(consumer, self.revision)?;
            let is_open = |revision: &u64| {
                !consumer.has_settled(*revision)
                    || consumer.has_failed_instance(*revision)
                    || for_now.clone().any(|it| it == revision)
            };
            Some(self.revision).filter(is_open).into_iter().collect()
        };
        if excused.is_empty() {
            return Ok(CommandEffect::Unchanged);
        }
        let until = state.now().plus(self.lasts);
        state.timed(Timer::Waivers(self.consumer.clone()), |state| {
            state.consumers.update(&self.consumer, |row| {
                row.waived.extend(&excused);
                row.instance_failures.retain(|_, failure| !excused.contains(&failure.revision));
                row.waived_until.retain(|revision, _| !excused.contains(revision));
                if self.lasts.0 > 0 {
                    row.waived_until.extend(excused.iter().map(|revision| (*revision, until)));
                }
            })
        });
        state.check_drains();
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// Nobody excuses themselves.
    fn check_is_another(&self, actor: &str, consumer: &Consumer) -> Result<(), Refusal> {
        let speaks = self.tokens.values().any(|token| {
            token.consumer.as_ref() == Some(&consumer.name)
                && token.principal == actor
                && token.is_live(self.now())
        });
        if speaks || consumer.owner == actor {
            let message = format!("`{actor}` answers for consumer `{}` and cannot excuse it", consumer.name);
            return refuse(Code::OwnWaiver, message);
        }
        Ok(())
    }

    fn check_owed(&self, consumer: &Consumer, revision: u64) -> Result<(), Refusal> {
        let Some(event) = self.events.get(&revision) else {
            return refuse(
                Code::UnknownRevision,
                format!("there is no event {revision} in the kept history"),
            );
        };
        if !consumer.is_owed(event) {
            let message = format!("event {revision} is not for consumer `{}`", consumer.name);
            return refuse(Code::NotSubscribed, message);
        }
        Ok(())
    }

    /// Waivers of a consumer whose time is over: what it has not enforced meanwhile is outstanding again.
    pub(crate) fn end_waivers(&mut self, name: &ConsumerName) {
        let (before, now) = (self.content_digest(), self.now());
        let mut back = Vec::new();
        self.timed(Timer::Waivers(name.clone()), |state| {
            state.consumers.update(name, |row| {
                let over = row.waived_until.iter().filter(|(_, until)| **until <= now);
                let over: Vec<u64> = over.map(|(revision, _)| *revision).collect();
                for revision in over {
                    row.waived_until.remove(&revision);
                    if row.waived.remove(&revision) {
                        back.push(revision);
                    }
                }
            })
        });
        if !back.is_empty() {
            let detail = format!("revisions {}", crate::apply::list(back.iter()));
            self.record_effect(before, "feed.waiver.end", format!("consumer/{name}"), detail);
        }
    }

    /// The oldest event for which the consumer is suspended.
    #[must_use]
    pub fn suspended_for<'a>(&'a self, consumer: &'a Consumer, now: Time) -> Option<&'a Event> {
        self.late_by(consumer, consumer.silence.suspend_after, now)
    }

    /// The oldest event whose deadline has passed by `span` and more; none where that is 0.
    pub(crate) fn late_by<'a>(&'a self, consumer: &'a Consumer, span: Span, now: Time) -> Option<&'a Event> {
        let is_late = |event: &&Event| consumer.deadline(event).plus(span) <= now;
        if span.0 == 0 { None } else { self.outstanding_of(consumer).find(is_late) }
    }
}
