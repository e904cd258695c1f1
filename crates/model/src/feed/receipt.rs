//! Records which events were delivered to consumers, and their acknowledgements.
//!
//! - A consumer can acknowledge only revisions that were delivered to it. A range may span events that are not for the
//!   consumer, but must not consist of a single such event.
//! - Each acknowledgement in a batch is applied separately. A refused one is audited and does not block the others.
//! - Every receipt for an event marks it as received. A failure never undoes an enforcement or a waiver.
//! - A consumer that declares several instances must name the one that enforced an event.
//! - Cursors skip events that are not for the consumer, but never one that a rotation waits for, even if it is pruned.
//! - Required consumers that have not enforced an event by its deadline, or by the time it is pruned, are audited once.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::{Apply, check, join_with_spaces, refuse},
    caps,
    evidence::AckBasis,
    feed::event::{Event, EventKind, EventSubject, ReasonCode},
    finding::Kind,
    hooks::{self, CoreEvent},
    level::Level,
    mutations::{Mutation, is_mutated},
    name::{ConsumerName, CredentialName, RevocationId, RotationId, TargetName},
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::consumer::{Consumer, RevisionSet},
    state::Timer,
    stored,
    time::Span,
};

const MAX_AUDITED_RANGES: usize = 8;

/// Records deliveries to many consumers in one command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDelivery {
    /// Each consumer with the highest revision about to be delivered to it. From level 6 on, it can also be a revision that
    /// the consumer claims to have and that this state lacks, which is a sign of outdated disks.
    pub upto: BTreeMap<ConsumerName, u64>,
}

/// Records acknowledgements from many consumers in one command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcknowledgeEvents {
    /// The acknowledgements, in order of arrival.
    #[serde(rename = "answers")]
    pub acks: Vec<ConsumerAck>,
    /// The name of the instance that sent each of `acks`, by position. The list is empty if none names an instance.
    pub instances: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerAck {
    pub consumer: ConsumerName,
    pub receipt: Receipt,
    /// The acknowledged revisions, as inclusive ranges. For a webhook, a range that starts at 0 stands for a snapshot
    /// of the whole state at the range's last revision.
    pub ranges: Vec<(u64, u64)>,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub basis: AckBasis,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Receipt {
    Received,
    Enforced,
    /// The consumer could not enforce the event.
    Failed {
        detail: String,
    },
    /// The leader cannot deliver to the webhook and keeps retrying. This refers to no event.
    Undelivered {
        detail: String,
    },
    /// The leader stops posting to the webhook. This refers to no event.
    Gone {
        detail: String,
        /// Whether the receiver itself reported that it is gone.
        #[serde(rename = "said_so")]
        reported_by_receiver: bool,
    },
}

impl Apply for RecordDelivery {
    fn object(&self) -> String {
        format!("{} consumers", self.upto.len())
    }

    fn detail(&self) -> String {
        join_with_spaces(self.upto.iter().map(|(consumer, upto)| format!("{consumer}:{upto}")))
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        for (name, upto) in &self.upto {
            state.require_consumer(name)?;
            if *upto > state.revision() && state.level() < Level::SIXTH {
                return refuse(Code::UnknownRevision, format!("revision {upto} does not exist yet"));
            }
        }
        let mut has_changed = false;
        for (name, upto) in &self.upto {
            if *upto > state.revision() {
                // Only a finding follows, because the consumer may be wrong and must not stop the cluster.
                let text = note!(ConsumerAhead, name, upto, state.revision());
                state.record_finding(Kind::HistoryLost, format!("consumer/{name}"), text, Vec::new());
                has_changed = true;
            } else if state.consumers().get(name).is_some_and(|consumer| consumer.delivered < *upto) {
                state.update_consumer_progress(name, |consumer| consumer.delivered = *upto);
                has_changed = true;
            }
        }
        Ok(if has_changed { CommandEffect::Changed } else { CommandEffect::Unchanged })
    }
}

impl State {
    /// Whether a [`RecordDelivery`] of an unknown revision to this consumer would open a finding.
    #[must_use]
    pub fn is_unknown_revision_news(&self, name: &ConsumerName) -> bool {
        self.level() >= Level::SIXTH
            && self.recorded_finding(Kind::HistoryLost, &format!("consumer/{name}")).is_none()
    }
}

impl Apply for AcknowledgeEvents {
    fn level(&self) -> Level {
        let required_level = |ack: &ConsumerAck| match ack.receipt {
            Receipt::Received | Receipt::Enforced | Receipt::Failed { .. } => Level::FIRST,
            Receipt::Undelivered { .. } => Level::SECOND,
            Receipt::Gone { .. } => Level::THIRD,
        };
        self.acks.iter().map(required_level).fold(Level::FIRST, Level::max)
    }

    fn object(&self) -> String {
        format!("{} answers", self.acks.len())
    }

    fn detail(&self) -> String {
        describe_acks(self)
    }

    fn record_more(&self, state: &mut State, actor: &str, outcome: &CommandOutcome) {
        if let Ok(CommandEffect::Acknowledged { refused }) = outcome {
            state.audit_refused_acks(actor, self, refused);
        }
    }

    /// Applies the acknowledgements one by one. A refused one does not block the others.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let mut refused = Vec::new();
        let announced = state.awaited_announcements();
        let instances = self.instances.iter().map(String::as_str).chain(std::iter::repeat(""));
        for ((index, ack), instance) in (0..).zip(&self.acks).zip(instances) {
            if let Err(refusal) = state.apply_ack(ack, instance, &announced) {
                refused.push((index, refusal));
            }
        }
        hooks::announce(state, CoreEvent::ConsumerProgressed);
        Ok(CommandEffect::Acknowledged { refused })
    }
}

impl State {
    /// Appends an event with the next revision. Returns `None` only if its subject no longer exists. If the event would
    /// make readers accept a version that is on hold, a second one announces the hold again.
    pub(crate) fn append_event(
        &mut self,
        kind: EventKind,
        about: EventSubject,
        reason: ReasonCode,
        revocation: Option<RevocationId>,
        ack_within: Span,
    ) -> Option<u64> {
        let target = self.target_of(&about)?.clone();
        self.counters.revision += if is_mutated(Mutation::RevisionSkipped) { 2 } else { 1 };
        let revision = self.counters.revision;
        let now = self.now();
        let deadline = now.plus(ack_within);
        let event =
            Event { revision, at: now, kind, about, target, reason, revocation, deadline, escalated: false };
        self.require_reports_after(&event);
        self.write_with_timer(Timer::Event(revision), |state| state.feed.events.put(revision, event));
        if let Some(old) =
            revision.checked_sub(caps::MAX_FEED_EVENTS).filter(|old| self.events().contains(old))
        {
            self.escalate_overdue_event(old);
            if let Some(event) =
                self.write_with_timer(Timer::Event(old), |state| state.feed.events.remove(&old))
            {
                self.require_snapshots_for_pruned(&event);
                self.record_missed_revocation(&event);
            }
        }
        self.repeat_hold_after(revision, ack_within);
        Some(revision)
    }

    /// The ranges of `ack` without the unenforced events about credentials that are not in `followed`. An instance cannot
    /// leave those out itself when it acknowledges a snapshot, which does not list the events that it replaces.
    #[must_use]
    pub fn ranges_for_credentials(&self, ack: &ConsumerAck, followed: &[CredentialName]) -> Vec<(u64, u64)> {
        let is_valid = ack.ranges.iter().all(|(first, last)| first <= last && *last <= self.revision());
        // An invalid acknowledgement is refused when it is applied.
        if !is_valid {
            return ack.ranges.clone();
        }
        let Some(consumer) = self.consumers().get(&ack.consumer) else { return ack.ranges.clone() };
        let others = self.revisions_of_other_credentials(consumer, followed);
        let (mut ranges, mut next) = (Vec::new(), 0);
        for &(first, last) in BTreeSet::from_iter(&ack.ranges) {
            next = first.max(next);
            for &other in others.range(next..).take_while(|other| **other <= last) {
                ranges.push((next, other - 1));
                next = other + 1;
            }
            ranges.push((next, last));
            next = next.max(last + 1);
        }
        ranges.retain(|&(first, last)| {
            first <= last && !self.is_single_unsubscribed_event(consumer, (first, last))
        });
        ranges
    }

    fn revisions_of_other_credentials(
        &self,
        consumer: &Consumer,
        followed: &[CredentialName],
    ) -> BTreeSet<u64> {
        let retained = self.events_for_consumer(consumer, consumer.enforced.cursor()).filter(|event| {
            matches!(&event.about, EventSubject::Version { credential, .. } if !followed.contains(credential))
        });
        let announced = self.awaited_announcements().into_iter().filter(|(_, credential, target)| {
            consumer.subscription.covers_credential(credential, target) && !followed.contains(credential)
        });
        let revisions = retained.map(|event| event.revision).chain(announced.map(|(revision, ..)| revision));
        revisions.filter(|revision| !consumer.enforced.contains(*revision)).collect()
    }

    /// Whether a range names a single event, which is not for the consumer.
    fn is_single_unsubscribed_event(&self, consumer: &Consumer, (first, last): (u64, u64)) -> bool {
        first == last && self.events().get(&first).is_some_and(|event| !consumer.is_recipient_of(event))
    }

    /// Audits each refused acknowledgement under the consumer that it claimed to come from.
    pub(crate) fn audit_refused_acks(
        &mut self,
        actor: &str,
        command: &AcknowledgeEvents,
        refused: &[(u32, Refusal)],
    ) {
        for (index, refusal) in refused {
            let claimed = usize::try_from(*index).ok().and_then(|index| command.acks.get(index));
            let object = claimed.map(|ack| format!("consumer/{}", ack.consumer)).unwrap_or_default();
            let digest = self.content_digest();
            self.append_audit_record(
                digest,
                actor,
                "feed.acknowledge",
                object,
                refusal.message.clone(),
                Some(refusal.code.as_str()),
            );
        }
    }

    /// The events that running rotations wait for. Consumers must acknowledge them even after they are pruned.
    pub(crate) fn awaited_announcements(&self) -> Vec<(u64, CredentialName, TargetName)> {
        let announcement = |id: &RotationId| {
            let rotation = self.rotations().get(id)?;
            let credential = self.credentials().get(&rotation.credential)?;
            let revisions = rotation.published_revision.into_iter().chain(self.verifier_revisions(rotation));
            Some(revisions.map(|revision| (revision, credential.name.clone(), credential.target.clone())))
        };
        self.announced.iter().filter_map(announcement).flatten().collect()
    }

    fn apply_ack(
        &mut self,
        ack: &ConsumerAck,
        instance: &str,
        announced: &[(u64, CredentialName, TargetName)],
    ) -> Result<(), Refusal> {
        let consumer = self.require_consumer(&ack.consumer)?.clone();
        match &ack.receipt {
            Receipt::Undelivered { detail } => self.record_delivery_failure(consumer, detail),
            Receipt::Gone { detail, reported_by_receiver } => {
                self.record_receiver_gone(consumer, detail, *reported_by_receiver)
            }
            Receipt::Received | Receipt::Enforced | Receipt::Failed { .. } => {
                self.apply_receipt(consumer, ack, instance, announced)?;
                self.infer_state_from_receipt(&ack.consumer, instance, &ack.receipt);
                self.record_unchecked_revisions(ack, instance, announced);
                self.record_receipt_of_lost_instance(ack, instance, announced);
                Ok(())
            }
        }
    }

    fn record_unchecked_revisions(
        &mut self,
        ack: &ConsumerAck,
        instance: &str,
        announced: &[(u64, CredentialName, TargetName)],
    ) {
        if !self.has_restart_budget() || ack.receipt != Receipt::Enforced {
            return;
        }
        let key = (ack.consumer.clone(), instance.to_owned());
        let Some(row) = self.instances().get(&key).filter(|row| row.status.program != 0) else { return };
        let is_unchecked = |revision: &u64| {
            let is_covered = ack.ranges.iter().any(|(first, last)| (first..=last).contains(&revision));
            if is_covered { ack.basis.is_weak() } else { row.unchecked_revisions.contains(revision) }
        };
        let unchecked =
            BTreeSet::from_iter(announced.iter().map(|(revision, ..)| *revision).filter(is_unchecked));
        if unchecked != row.unchecked_revisions {
            self.feed.instances.update(&key, |row| row.unchecked_revisions = unchecked);
        }
    }

    fn apply_receipt(
        &mut self,
        mut consumer: Consumer,
        ack: &ConsumerAck,
        instance: &str,
        announced: &[(u64, CredentialName, TargetName)],
    ) -> Result<(), Refusal> {
        check::max_count("ranges", ack.ranges.len(), caps::MAX_ACK_RANGES)?;
        check_instance(&consumer, instance, &ack.receipt)?;
        if ack.ranges.is_empty() {
            return refuse(Code::InvalidRange, "no revision is named");
        }
        for range in &ack.ranges {
            self.check_range(&consumer, *range)?;
        }
        if let Receipt::Failed { detail } = &ack.receipt {
            check::optional_text("detail", detail)?;
        }
        if self.has_restart_budget() {
            self.update_failures(&mut consumer, ack, instance);
            if instance.is_empty()
                && ack.receipt == Receipt::Enforced
                && !consumer.channel.has_server_cursor()
            {
                consumer.unnamed_streams.enforced_at = Some(self.now());
                let highest = &mut consumer.unnamed_streams.enforced_up_to;
                *highest = ack.ranges.iter().map(|(_, last)| *last).fold(*highest, u64::max);
            }
        } else {
            self.update_rollout_below_level_6(&mut consumer, ack, instance, announced.iter().map(|it| it.0));
        }
        let missed = self.missed_revocations_of(&consumer);
        for &(first, last) in &ack.ranges {
            self.record_ack_latency(&mut consumer, &ack.receipt, last);
            consumer.received.insert_range(first, last);
            match &ack.receipt {
                Receipt::Received | Receipt::Undelivered { .. } | Receipt::Gone { .. } => {}
                Receipt::Enforced if !self.is_only_instance(&consumer, instance) => {
                    let awaited = announced.iter().map(|(revision, ..)| *revision);
                    let awaited = awaited.chain(missed.iter().copied());
                    let awaited_in_range = awaited.filter(|revision| (first..=last).contains(revision));
                    let retained = self.events().range(first..=last).map(|(revision, _)| *revision);
                    consumer.record_instance_enforced(instance, first, last);
                    self.mark_enforced_if_complete(&mut consumer, awaited_in_range.chain(retained));
                }
                Receipt::Enforced => {
                    consumer.enforced.insert_range(first, last);
                    consumer.failed.retain(|revision, _| !(first..=last).contains(revision));
                }
                Receipt::Failed { .. } if is_mutated(Mutation::CursorBack) => {
                    consumer.enforced = RevisionSet::default();
                }
                Receipt::Failed { detail } => {
                    let events = self.events().range(first..=last).map(|(_, event)| event);
                    let unsettled: Vec<u64> = events
                        .filter(|event| {
                            consumer.is_recipient_of(event) && !consumer.has_settled(event.revision)
                        })
                        .map(|event| event.revision)
                        .collect();
                    for revision in unsettled {
                        consumer.record_failed_receipt(revision, detail.clone());
                    }
                }
            }
        }
        self.advance_cursors(&mut consumer, announced);
        consumer.last_answer = Some(self.now());
        if !consumer.is_gone {
            consumer.end_outage();
        }
        // A range that starts at 0 acknowledges a snapshot.
        consumer.needs_snapshot &= ack.ranges.iter().all(|(first, _)| *first > 0);
        if consumer.required && ack.receipt == Receipt::Enforced {
            self.announce_acknowledged_versions(&consumer, ack, announced);
        }
        self.write_consumer_progress(consumer);
        Ok(())
    }

    /// Notifies the rotations whose events `ack` covers, so that they record its [`AckBasis`] as evidence.
    fn announce_acknowledged_versions(
        &mut self,
        consumer: &Consumer,
        ack: &ConsumerAck,
        announced: &[(u64, CredentialName, TargetName)],
    ) {
        if !self.keeps_evidence() {
            return;
        }
        for (revision, credential, target) in announced {
            let is_covered = ack.ranges.iter().any(|(first, last)| (first..=last).contains(&revision));
            if is_covered && consumer.subscription.covers_credential(credential, target) {
                hooks::announce(
                    self,
                    CoreEvent::VersionAcknowledged { revision: *revision, credential, ack },
                );
            }
        }
    }

    /// Advances a consumer's cursors past events that are not for it, and drops per-event data behind the cursors.
    pub(super) fn advance_cursors(
        &self,
        consumer: &mut Consumer,
        announced: &[(u64, CredentialName, TargetName)],
    ) {
        let original = consumer.clone();
        let missed = self.missed_revocations_of(&original);
        let first_required = |from: u64, to: u64| {
            let retained = self
                .events()
                .range(from..to)
                .find(|(_, event)| original.is_recipient_of(event))
                .map(|(event_revision, _)| *event_revision);
            let awaited = announced.iter().filter(|(revision, credential, target)| {
                (from..to).contains(revision) && original.subscription.covers_credential(credential, target)
            });
            let first_missed = missed.range(from..to).next().copied();
            awaited.map(|(revision, ..)| *revision).chain(retained).chain(first_missed).min()
        };
        consumer.received.advance_cursor(first_required);
        consumer.enforced.advance_cursor(first_required);
        consumer.prune_instance_receipts();
        let awaited = announced
            .iter()
            .filter(|(_, name, target)| original.subscription.covers_credential(name, target));
        self.compact_receipts(consumer, missed, awaited.map(|(revision, ..)| *revision));
        // The cursor of a late consumer is past the announcement that it has missed, but that waiver is still needed.
        let is_missed = |revision: u64| {
            self.level() >= Level::SIXTH
                && original.came_after(revision)
                && announced.iter().any(|(it, ..)| *it == revision)
        };
        let cursor = consumer.enforced.cursor();
        consumer.waived.retain(|revision| *revision > cursor || is_missed(*revision));
    }

    /// Records how long the consumer took to acknowledge event `last`, unless it had already done so.
    fn record_ack_latency(&self, consumer: &mut Consumer, receipt: &Receipt, last: u64) {
        if self.level() < Level::SECOND {
            return;
        }
        let Some(event) = self.events().get(&last) else { return };
        let latency = self.now().since(event.at);
        if !consumer.received.contains(last) {
            consumer.received_after = latency;
        }
        if matches!(receipt, Receipt::Enforced) && !consumer.enforced.contains(last) {
            consumer.enforced_after = latency;
        }
    }

    fn check_range(&self, consumer: &Consumer, (first, last): (u64, u64)) -> Result<(), Refusal> {
        let is_snapshot = first == 0 && consumer.channel.has_server_cursor();
        if (first == 0 && !is_snapshot) || first > last {
            return refuse(Code::InvalidRange, format!("`{first}-{last}` is not a range of revisions"));
        }
        if last > self.revision() {
            return refuse(Code::UnknownRevision, format!("there is no event {last} yet"));
        }
        if last > consumer.delivered {
            return refuse(
                Code::NeverDelivered,
                format!("event {last} was never sent to consumer `{}`", consumer.name),
            );
        }
        if self.is_single_unsubscribed_event(consumer, (first, last)) {
            return refuse(
                Code::NotSubscribed,
                format!("event {first} is not for consumer `{}`", consumer.name),
            );
        }
        Ok(())
    }

    /// Audits, once, the required consumers that have not enforced an event by its deadline or by the time it is
    /// pruned.
    pub(crate) fn escalate_overdue_event(&mut self, revision: u64) {
        if self.events().get(&revision).is_none_or(|event| event.escalated) {
            return;
        }
        let overdue: Vec<String> =
            self.consumers_missing_receipt(revision).map(|consumer| consumer.name.to_string()).collect();
        let before = self.content_digest();
        self.write_with_timer(Timer::Event(revision), |state| {
            state.feed.events.update(&revision, |event| event.escalated = true)
        });
        if !overdue.is_empty() {
            let detail = format!("not enforced in time by {}", overdue.join(", "));
            self.audit_system_change(before, "receipt.overdue", format!("event/{revision}"), detail);
        }
    }
}

/// A consumer with several instances must name the instance that enforced an event.
fn check_instance(consumer: &Consumer, instance: &str, receipt: &Receipt) -> Result<(), Refusal> {
    if consumer.instances > 1 && instance.is_empty() && *receipt == Receipt::Enforced {
        let (name, instances) = (&consumer.name, consumer.instances);
        let message = format!("consumer `{name}` has {instances} instances: name the one that answers");
        return refuse(Code::TextRequired, message);
    }
    if instance.len() > caps::INSTANCE_BYTES {
        return refuse(Code::TooLong, format!("`instance` is longer than {} bytes", caps::INSTANCE_BYTES));
    }
    Ok(())
}

fn describe_acks(command: &AcknowledgeEvents) -> String {
    let receipt = |receipt: &Receipt| match receipt {
        Receipt::Received => "received",
        Receipt::Enforced => "enforced",
        Receipt::Failed { .. } => "failed",
        Receipt::Undelivered { .. } => "undelivered",
        Receipt::Gone { .. } => "gone",
    };
    let ranges = |ranges: &[(u64, u64)]| {
        let texts: Vec<_> = ranges
            .iter()
            .take(MAX_AUDITED_RANGES)
            .map(|(a, b)| if a == b { a.to_string() } else { format!("{a}-{b}") })
            .collect();
        texts.join(",")
    };
    join_with_spaces(
        command
            .acks
            .iter()
            .map(|ack| format!("{} {} {}", ack.consumer, receipt(&ack.receipt), ranges(&ack.ranges))),
    )
}
