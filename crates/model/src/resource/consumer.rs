//! Consumers: registered parties that must act on events. Memory use is O(consumers + events), never their product.

mod channel;
mod identity;
mod outage;
mod readers;
mod receipt_status;
mod selection;
mod settings;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::{ChangeScope, TargetUse},
    apply::{Apply, check, put_if_changed, refuse},
    caps,
    feed::{
        delivery::DeliveryReports,
        event::{Event, EventSubject},
        failure::InstanceFailure,
        lost_instance::LostInstance,
        silence::SilencePolicy,
        turn::Turn,
        unnamed_streams::UnnamedStreams,
    },
    hooks::{self, CoreEvent},
    level::Level,
    name::{ConsumerName, CredentialName, TargetName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::labels::{LabelSubscription, Labels, check_labels},
    sealed::Ciphertext,
    state::Timer,
    stored,
    table::Row,
    time::{Span, Time},
};

pub use crate::feed::ranges::RevisionSet;
pub use channel::{Channel, Webhook};
pub use readers::CredentialReaders;
pub use receipt_status::ReceiptStatus;
pub use selection::Subscriber;
pub use settings::ConsumerSettings;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    pub name: ConsumerName,
    pub owner: String,
    pub subscription: Subscription,
    /// Whether rotations wait for it and its silence is escalated.
    pub required: bool,
    /// The revision at which it was registered. It does not have to act on earlier events.
    pub since: u64,
    /// The highest revision delivered to it.
    pub delivered: u64,
    pub received: RevisionSet,
    /// The events that it reports as enforced. This is a claim, not evidence.
    pub enforced: RevisionSet,
    /// The events that it failed to enforce, with its error messages. Bounded.
    pub failed: BTreeMap<u64, String>,
    /// The events that were waived for it.
    pub waived: BTreeSet<u64>,
    /// When it last sent an acknowledgement.
    pub last_answer: Option<Time>,
    /// How many instances must acknowledge an event before the consumer counts as having done so. 0 means 1.
    pub instances: u32,
    /// For each instance, the events that it has enforced beyond `enforced`. Bounded.
    pub instance_enforced: BTreeMap<String, RevisionSet>,
    pub channel: Channel,
    /// Whether the cluster must send a snapshot before more events, because events were lost or the subscription
    /// changed. Applies only where the cluster keeps the cursor.
    pub needs_snapshot: bool,
    /// Why delivery fails; empty while it works.
    pub undelivered: String,
    /// The label selector. Matching credentials are added to `subscription`.
    pub by_label: LabelSubscription,
    pub silence: SilencePolicy,
    /// The expiry of each temporary waiver.
    pub waived_until: BTreeMap<u64, Time>,
    /// How long it took to receive, and to enforce, the newest event that it has acknowledged.
    pub received_after: Span,
    pub enforced_after: Span,
    /// The instances that are currently switching to a new version.
    pub turns: BTreeMap<String, Turn>,
    pub undelivered_since: Option<Time>,
    /// Whether the cluster has stopped posting to it.
    pub is_gone: bool,
    pub settings: ConsumerSettings,
    /// How many of the declared instances have shut down cleanly and were not replaced.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub departed: u32,
    /// The instances that have failed on a new version, by name. Each halts the rollout of that version.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub(crate) instance_failures: BTreeMap<String, InstanceFailure>,
    /// The further failures of instances that have failed on several credentials.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub(crate) further_failures: Vec<(String, InstanceFailure)>,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub delivery_reports: BTreeMap<CredentialName, DeliveryReports>,
    /// The revision at which its subscription last grew to cover earlier events. A reader that resumes at or before it may
    /// have skipped those.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub widened_at: u64,
    /// The instances that have expired without reporting a shutdown, by name. Bounded.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub(crate) lost_instances: BTreeMap<String, LostInstance>,
    /// What is known of its replicas that send no instance name.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub(crate) unnamed_streams: UnnamedStreams,
    /// The events of revocations that were pruned before it enforced them. Only the oldest are stored.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub(crate) missed_revocations: BTreeSet<u64>,
    /// The events of open rotations that its subscription came to cover later. They count as enforced, but prove nothing.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub(crate) skipped_announcements: BTreeSet<u64>,
}

impl Row for Consumer {
    type Key = ConsumerName;
    const TAG: u8 = 10;
    const IN_LEDGER: bool = true;

    fn sealed_secret(&self) -> Option<&Ciphertext> {
        self.channel.sealed()
    }

    /// The consumers that may have a failed delivery.
    fn is_marked(&self) -> bool {
        self.is_gone || !self.failed.is_empty() || !self.delivery_reports.is_empty()
    }
}

impl Consumer {
    /// Whether it was declared, or has subscribed, only after a rotation's announcement.
    pub(crate) fn came_after(&self, announcement: u64) -> bool {
        announcement <= self.since || self.skipped_announcements.contains(&announcement)
    }

    /// Whether it has missed a rotation's announcement, and is not waived for it.
    pub(crate) fn is_late_for(&self, announcement: u64) -> bool {
        self.came_after(announcement) && !self.waived.contains(&announcement)
    }

    /// Whether this consumer must act on `event`.
    #[must_use]
    pub fn is_recipient_of(&self, event: &Event) -> bool {
        event.revision > self.since && self.subscription.covers(event)
    }

    /// Whether `revision` was enforced or waived.
    #[must_use]
    pub fn has_settled(&self, revision: u64) -> bool {
        self.enforced.contains(revision) || self.waived.contains(&revision)
    }

    /// Records that one of several instances has enforced a range.
    pub(crate) fn record_instance_enforced(&mut self, instance: &str, first: u64, last: u64) {
        let shared_cursor = self.enforced.cursor();
        let entry = self.instance_enforced.entry(instance.to_owned());
        entry.or_insert_with(|| RevisionSet::up_to(shared_cursor)).insert_range(first, last);
    }

    /// Drops the instances that are not ahead of `enforced`. If too many remain, also drops those furthest behind,
    /// which are assumed to have stopped.
    pub(crate) fn prune_instance_receipts(&mut self) {
        let shared_cursor = self.enforced.cursor();
        self.instance_enforced.retain(|_, receipts| {
            receipts.insert_range(1, shared_cursor);
            receipts.cursor() > shared_cursor || !receipts.ranges().is_empty()
        });
        while self.instance_enforced.len() > caps::MAX_INSTANCES {
            let behind = self.instance_enforced.iter().min_by_key(|(_, receipts)| receipts.cursor());
            let Some(name) = behind.map(|(name, _)| name.clone()) else { return };
            self.instance_enforced.remove(&name);
        }
    }

    /// Records a failed receipt, and drops the oldest ones over the limit.
    pub(crate) fn record_failed_receipt(&mut self, revision: u64, detail: String) {
        self.failed.insert(revision, detail);
        while self.failed.len() > caps::MAX_FAILED_RECEIPTS {
            self.failed.pop_first();
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    pub all: bool,
    pub credentials: BTreeSet<CredentialName>,
    /// Events about credentials and grants at these targets.
    pub targets: BTreeSet<TargetName>,
    /// The credentials at these targets that it does not cover, because they belong to other teams. Revolve computes this.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub excluded: BTreeSet<CredentialName>,
}

impl Subscription {
    #[must_use]
    pub fn covers(&self, event: &Event) -> bool {
        match &event.about {
            EventSubject::Version { credential, .. } => self.covers_credential(credential, &event.target),
            EventSubject::Grant(_) => self.all || self.targets.contains(&event.target),
        }
    }

    #[must_use]
    pub fn covers_credential(&self, credential: &CredentialName, target: &TargetName) -> bool {
        self.all || self.credentials.contains(credential) || self.covers_by_target(credential, target)
    }

    #[must_use]
    pub fn covers_by_target(&self, credential: &CredentialName, target: &TargetName) -> bool {
        self.targets.contains(target) && !self.excluded.contains(credential)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.all && self.credentials.is_empty() && self.targets.is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutConsumer {
    pub name: ConsumerName,
    pub owner: String,
    pub subscription: Subscription,
    /// Whether rotations wait for it.
    pub required: bool,
    /// How many instances must acknowledge an event. 0 means 1.
    pub instances: u32,
    pub channel: Channel,
    /// Also subscribes to the credentials that have all of these labels.
    pub labels: Labels,
    pub silence: SilencePolicy,
    pub settings: ConsumerSettings,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveConsumer {
    pub name: ConsumerName,
}

/// Redelivers the events after a revision. Applies only where the cluster keeps the consumer's cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayConsumer {
    pub name: ConsumerName,
    pub after: u64,
}

impl PutConsumer {
    /// Builds a consumer that only has to act on events after `revision`.
    fn new_consumer(&self, revision: u64) -> Consumer {
        Consumer {
            name: self.name.clone(),
            owner: String::new(),
            subscription: self.subscription.clone(),
            required: false,
            since: revision,
            delivered: revision,
            received: RevisionSet::up_to(revision),
            enforced: RevisionSet::up_to(revision),
            failed: std::collections::BTreeMap::new(),
            waived: std::collections::BTreeSet::new(),
            last_answer: None,
            instances: 0,
            instance_enforced: std::collections::BTreeMap::new(),
            channel: Channel::Feed,
            needs_snapshot: false,
            undelivered: String::new(),
            by_label: LabelSubscription::default(),
            silence: SilencePolicy::default(),
            waived_until: BTreeMap::new(),
            received_after: Span(0),
            enforced_after: Span(0),
            turns: BTreeMap::new(),
            undelivered_since: None,
            is_gone: false,
            settings: ConsumerSettings::default(),
            departed: 0,
            instance_failures: BTreeMap::new(),
            further_failures: Vec::new(),
            delivery_reports: BTreeMap::new(),
            widened_at: 0,
            lost_instances: BTreeMap::new(),
            unnamed_streams: UnnamedStreams::default(),
            missed_revocations: BTreeSet::new(),
            skipped_announcements: BTreeSet::new(),
        }
    }

    fn check(&self, state: &State) -> Result<(), Refusal> {
        check::required_text("owner", &self.owner, Code::OwnerRequired)?;
        let subscription = &self.subscription;
        // A gate may hold only leases, so it needs no subscription.
        if subscription.is_empty() && self.labels.is_empty() && !self.settings.gate {
            return refuse(
                Code::EmptySubscription,
                format!("consumer `{}` would never be told anything", self.name),
            );
        }
        if self.settings.gate && self.settings.listen_only {
            return refuse(Code::InvalidRequest, "a gate holds secrets: leave `gate` or `listenOnly` out");
        }
        check::max_count("credentials", subscription.credentials.len(), caps::MAX_LIST_ENTRIES)?;
        check::max_count("targets", subscription.targets.len(), caps::MAX_LIST_ENTRIES)?;
        for name in &subscription.credentials {
            state.require_credential(name)?;
        }
        for name in &subscription.targets {
            state.require_target(name)?;
        }
        self.settings.identity.as_ref().map(|name| state.require_identity(name)).transpose()?;
        check_labels(&self.labels)?;
        self.silence.check()?;
        state.check_channel(self)?;
        state.check_consumer_keys(self)?;
        state.check_isolation(self)
    }
}

impl Apply for PutConsumer {
    fn level(&self) -> Level {
        // Webhooks that the cluster signs with its own key need level 3.
        let needs_cluster_key = self.channel.webhook().is_some_and(|webhook| webhook.sign_with.is_none());
        if needs_cluster_key { Level::THIRD } else { Self::SINCE }
    }

    fn object(&self) -> String {
        format!("consumer/{}", self.name)
    }

    fn detail(&self) -> String {
        let gate = if self.settings.gate { ", a gate" } else { "" };
        let identity = self.settings.identity.as_ref().map(|name| format!(", identity {name}"));
        format!("owner {}{gate}{}", self.owner, identity.unwrap_or_default())
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        let mut scopes = state.scopes_of_consumer(&self.name);
        scopes.push(ChangeScope::Consumer(self.into()));
        scopes.extend(self.channel.signing_credential().map(ChangeScope::Credential));
        let old = state.consumers().get(&self.name).map(|old| &old.subscription.targets);
        let added = self.subscription.targets.iter().filter(|name| old.is_none_or(|old| !old.contains(name)));
        scopes.extend(added.map(|name| ChangeScope::Target(name, TargetUse::Subscribe)));
        scopes
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        self.check(state)?;
        let subscription = state.resolve_subscription(self.into());
        let by_label = if self.labels.is_empty() {
            LabelSubscription::default()
        } else {
            LabelSubscription { labels: self.labels.clone(), named: self.subscription.credentials.clone() }
        };
        let old = state.consumers().get(&self.name);
        // The receiver owns its stream, so declaring the consumer again keeps the stream.
        let old_with_stream =
            old.filter(|old| self.channel == Channel::Feed && old.channel.stream().is_some());
        let channel = old_with_stream.map_or(&self.channel, |old| &old.channel).clone();
        let unchanged = old.is_some_and(|old| {
            old.owner == self.owner
                && old.subscription == subscription
                && old.by_label == by_label
                && old.silence == self.silence
                && old.required == self.required
                && old.instances == self.instances
                && old.channel == channel
                && old.settings == self.settings
        });
        if unchanged {
            return Ok(CommandEffect::Unchanged);
        }
        let mut consumer = old.cloned().unwrap_or_else(|| self.new_consumer(state.revision()));
        let has_server_cursor = channel.has_server_cursor();
        let gains_server_cursor = has_server_cursor && consumer.channel == Channel::Feed;
        let is_snapshot_pending = has_server_cursor && consumer.needs_snapshot;
        consumer.needs_snapshot =
            is_snapshot_pending || (gains_server_cursor && state.has_missed_pruned_events(&consumer));
        if consumer.channel != channel {
            consumer.channel = channel;
            consumer.end_outage();
        }
        if consumer.subscription != subscription {
            state.resubscribe(&mut consumer, subscription);
        }
        consumer.by_label = by_label;
        consumer.silence = self.silence.clone();
        consumer.owner.clone_from(&self.owner);
        consumer.required = self.required;
        if consumer.instances != self.instances {
            (consumer.instances, consumer.departed) = (self.instances, 0);
        }
        if consumer.settings.gate && !self.settings.gate {
            hooks::announce(state, CoreEvent::GateClosed { gate: &self.name, actor });
        }
        let loses_identity =
            consumer.settings.identity.is_some() && consumer.settings.identity != self.settings.identity;
        if loses_identity {
            state.revoke_exchanged_consumer_tokens(|token| token.consumer.as_ref() == Some(&self.name));
        }
        consumer.settings.clone_from(&self.settings);
        // The hook writes the row, for a new consumer too.
        hooks::announce(state, CoreEvent::ConsumerDeclaredAgain(Box::new(consumer)));
        Ok(CommandEffect::Changed)
    }
}

impl Apply for RemoveConsumer {
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("consumer/{}", self.name)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_consumer(&self.name)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        let is_gate = state.require_consumer(&self.name)?.settings.gate;
        state.check_no_template_refers_to(|template| template.gates.contains(&self.name))?;
        let is_consumer_token = |token: &&crate::access::token::Token| {
            token.consumer.as_ref() == Some(&self.name)
                && token.is_live(state.now())
                && !token.is_exchanged_for_consumer()
        };
        if let Some(token) = state.tokens().values().find(is_consumer_token) {
            let mut message = format!("token `{}` still speaks for consumer `{}`", token.name, self.name);
            // Refusals are stored in the audit log, so lower levels keep the old text.
            if state.level() >= Level::THIRD {
                message.push_str(&format!("; run `revolve token revoke {} --reason REASON`", token.name));
            }
            return refuse(Code::InUse, message);
        }
        if is_gate {
            hooks::announce(state, CoreEvent::GateClosed { gate: &self.name, actor });
        }
        hooks::announce(state, CoreEvent::ConsumerRemoving(&self.name));
        state.write_with_timer(Timer::Waivers(self.name.clone()), |state| {
            state.resource.consumers.remove(&self.name)
        });
        state.revoke_exchanged_consumer_tokens(|token| token.consumer.as_ref() == Some(&self.name));
        state.remove_reader(&self.name);
        hooks::announce(state, CoreEvent::ConsumerRemoved(&self.name));
        Ok(CommandEffect::Changed)
    }
}

impl Apply for ReplayConsumer {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("consumer/{}", self.name)
    }

    fn detail(&self) -> String {
        format!("after revision {}", self.after)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_consumer(&self.name)
    }

    /// Rewinds the `received` cursor so that the events are sent again. Enforced events stay enforced.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let mut consumer = state.require_consumer(&self.name)?.clone();
        let (name, after) = (&self.name, self.after);
        if !consumer.channel.has_server_cursor() {
            let message = format!(
                "consumer `{name}` has no webhook: it asks for its stream itself, after any revision it likes (`revolve feed watch \
                 --after {after}`)"
            );
            return refuse(Code::InvalidRequest, message);
        }
        let received = consumer.received.cursor();
        if after > received {
            let message = format!(
                "consumer `{name}` has received everything up to revision {received}: give that or a lower one, for nothing is left out"
            );
            return refuse(Code::OutOfRange, message);
        }
        consumer.received = RevisionSet::up_to(after.max(consumer.since).min(received));
        consumer.needs_snapshot |= state.has_missed_pruned_events(&consumer);
        consumer.resume_delivery();
        Ok(put_if_changed(&mut state.resource.consumers, name.clone(), consumer))
    }
}

impl State {
    /// Changes the subscription. If the cluster keeps the cursor, the consumer gets a snapshot next; other
    /// consumers detect the change themselves.
    pub(crate) fn resubscribe(&self, consumer: &mut Consumer, subscription: Subscription) {
        self.skip_unsubscribed_events(consumer);
        consumer.needs_snapshot = consumer.channel.has_server_cursor();
        if self.may_gain_earlier_events(&consumer.subscription, &subscription) {
            consumer.widened_at = self.revision();
        }
        if self.level() >= Level::SIXTH {
            let skipped =
                self.awaited_announcements().into_iter().filter(|(revision, credential, target)| {
                    subscription.covers_credential(credential, target)
                        && (!consumer.subscription.covers_credential(credential, target)
                            || consumer.skipped_announcements.contains(revision))
                });
            consumer.skipped_announcements = skipped.map(|(revision, ..)| revision).collect();
        }
        consumer.subscription = subscription;
    }

    /// Whether `new` may cover an existing event that `old` does not. Any pruned event could be one.
    fn may_gain_earlier_events(&self, old: &Subscription, new: &Subscription) -> bool {
        if self.level() < Level::FIFTH {
            return false;
        }
        let is_added = |event: &Event| new.covers(event) && !old.covers(event);
        self.history_starts_after() > 0 || self.events().values().any(is_added)
    }

    /// Whether events that the consumer has not received may have been pruned from the history.
    pub(crate) fn has_missed_pruned_events(&self, consumer: &Consumer) -> bool {
        consumer.received.cursor() < self.history_starts_after()
    }

    /// Marks the consumers whose cursor the cluster keeps as needing a snapshot. Others notice the skipped revisions of a
    /// restore themselves.
    pub(crate) fn require_snapshots_for_lost_events(&mut self) {
        let pushed = self.consumers().values().filter(|consumer| consumer.channel.has_server_cursor());
        let names: Vec<ConsumerName> = pushed.map(|consumer| consumer.name.clone()).collect();
        for name in names {
            self.resource.consumers.update(&name, |consumer| consumer.needs_snapshot = true);
        }
    }

    /// Marks the consumers that have not received the pruned `event` as needing a snapshot.
    pub(crate) fn require_snapshots_for_pruned(&mut self, event: &Event) {
        let needs_snapshot = |consumer: &&Consumer| {
            consumer.channel.has_server_cursor()
                && !consumer.needs_snapshot
                && consumer.is_recipient_of(event)
                && !consumer.received.contains(event.revision)
        };
        let missing: Vec<ConsumerName> =
            self.consumers().values().filter(needs_snapshot).map(|consumer| consumer.name.clone()).collect();
        for name in missing {
            self.resource.consumers.update(&name, |consumer| consumer.needs_snapshot = true);
        }
    }

    /// Marks the events outside the current subscription as acknowledged, so that a changed subscription does not make
    /// them outstanding.
    fn skip_unsubscribed_events(&self, consumer: &mut Consumer) {
        let unsubscribed: Vec<u64> = self
            .events()
            .range(consumer.since + 1..)
            .map(|(_, event)| event)
            .filter(|event| !consumer.is_recipient_of(event))
            .map(|event| event.revision)
            .collect();
        for revision in unsubscribed {
            consumer.received.insert_range(revision, revision);
            consumer.enforced.insert_range(revision, revision);
        }
        consumer.delivered = consumer.delivered.max(consumer.enforced.cursor());
    }

    /// Checks that `name` is a gate.
    ///
    /// # Errors
    /// There is no such consumer, or it lacks `gate: true`.
    pub fn check_gate(&self, name: &ConsumerName) -> Result<(), Refusal> {
        if self.require_consumer(name)?.settings.gate {
            return Ok(());
        }
        let message = format!("consumer `{name}` is no gate: an admin has to declare it with `gate: true`");
        refuse(Code::InvalidRequest, message)
    }
}
