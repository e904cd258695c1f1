//! The `Consumer` resource and its acknowledgements.

use std::collections::BTreeMap;

use model::{
    State,
    command::{Command, PutConsumer, Receipt, RemoveConsumer},
    features::consumer_health::ConsumerHealth,
    feed::silence::SilencePolicy,
    name::ConsumerName,
    refusal::Code,
    resource::{
        consumer::{Channel, Consumer, ConsumerSettings, Subscription, Webhook},
        key_ring::KeyRole,
        labels::LabelSubscription,
    },
    table::Table,
    time::{Span, Time},
};

use crate::{
    FieldError, FromRow, Moment, Summary, Timestamp, Tone,
    conversion::{conversions, read, read_or, write, write_unless},
    field::document,
    instance::instance_conditions,
    key_ring::{self, ConsumerKeySpec},
    kind::ResourceMessage,
    names::names,
    or_zero, scalar,
};
use api::v1;

document! {
    /// A party that must act on events
    struct ConsumerSpec declares v1::Consumer {
        /// The responsible person or team
        owner: String,
        /// The environment it runs in. It gets no credentials of other environments, and shares none without `shared`
        #[serde(default, skip_serializing_if = "String::is_empty")]
        environment: String,
        /// Whether it receives only events and no secrets
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        listen_only: bool,
        /// Whether it is a gate, which admits workloads and holds their leases. Only an admin may set this
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        gate: bool,
        /// A workload that proves this identity may act as the consumer, and needs no token. Only an admin may set this
        #[serde(default, skip_serializing_if = "String::is_empty")]
        identity: String,
        /// The events it receives
        #[serde(default)]
        subscription: SubscriptionSpec,
        /// The other owners whose credentials its targets and labels cover, or `*`; omit to keep the current ones. Only an
        /// admin may change this
        #[serde(default, skip_serializing_if = "Option::is_none")]
        other_owners: Option<Vec<String>>,
        /// Whether rotations wait for it, and missing acknowledgements are escalated
        #[serde(default = "default_true")]
        required: bool,
        /// The minimum number of instances that must enforce an event; 1 by default. All running instances always must
        #[serde(default, skip_serializing_if = "is_one", deserialize_with = "scalar::nonzero")]
        #[schemars(range(min = 1))]
        instances: u32,
        /// The webhook that receives each event; without one, the consumer streams or polls the feed
        #[serde(default, skip_serializing_if = "Option::is_none")]
        webhook: Option<WebhookSpec>,
        /// What happens when the consumer does not acknowledge an event
        #[serde(default, skip_serializing_if = "SilenceSpec::is_none")]
        silence: SilenceSpec,
        /// How it uses keys; `verifier` by default. A verifier never receives the private half of a key pair
        #[serde(default, skip_serializing_if = "String::is_empty", deserialize_with = "scalar::nonempty")]
        #[schemars(extend("enum" = KeyRole::ALL.map(KeyRole::as_str)))]
        key_role: String,
        /// Its role and check URL for individual keys
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        keys: Vec<ConsumerKeySpec>,
    }
}

document! {
    /// Deadlines for a consumer, and what happens when it misses them
    #[serde(default)]
    struct SilenceSpec declares v1::Silence {
        /// The contact person at the third party
        #[serde(skip_serializing_if = "String::is_empty")]
        contact: String,
        /// Time to enforce a revoked version or ended grant; the event's deadline by default
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonzero_option")]
        revoked_within: Option<crate::Span> = revoked_within_ms,
        /// Time to switch to a new version; the event's deadline by default
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonzero_option")]
        rotated_within: Option<crate::Span> = rotated_within_ms,
        /// How long after a missed deadline the `consumer-silent` notification is sent; never by default
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonzero_option")]
        escalate_after formerly tell_after: Option<crate::Span> = tell_after_ms,
        /// How long after a missed deadline the consumer is suspended; never by default. A suspended consumer can read
        /// only the versions that it must switch to
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonzero_option")]
        suspend_after: Option<crate::Span> = suspend_after_ms,
    }
}

impl SilenceSpec {
    fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

document! {
    /// An endpoint that receives signed requests in the Standard Webhooks format
    struct WebhookSpec declares v1::Webhook {
        /// An `https` URL, or an `http` URL on the node itself
        url: String,
        /// The credential whose value (24 to 64 bytes, base64) signs requests; else the cluster signs with Ed25519
        #[serde(default, skip_serializing_if = "String::is_empty")]
        sign_with: String,
    }
}

document! {
    /// The events to receive: `{all: true}`, lists of credentials and targets, or labels
    #[serde(default)]
    struct SubscriptionSpec declares v1::Subscription {
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        all: bool,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        credentials: Vec<String>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        targets: Vec<String>,
        /// All credentials that have these labels, or whose identity has them
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        labels: BTreeMap<String, String>,
    }
}

document! {
    /// Read-only status
    struct ConsumerStatus shows v1::Consumer {
        /// `up-to-date` if everything is known to be well, or else the worst problem
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("enum" = names!(ConsumerHealth)))]
        health: Option<String>,
        since_revision: u64,
        delivered_up_to: u64,
        received_up_to: u64,
        enforced_up_to: u64,
        /// Events that are neither enforced nor waived
        outstanding: u64,
        oldest_outstanding: String = (oldest_outstanding),
        last_answer: Timestamp = last_answer_ms,
        /// Why delivery to the consumer's webhook is failing
        #[serde(skip_serializing_if = "Option::is_none")]
        undelivered: Option<String>,
        /// How long it took to receive its newest event
        received_after: Option<crate::Span> = received_after_ms,
        /// How long it took to enforce its newest enforced event
        enforced_after: Option<crate::Span> = enforced_after_ms,
        /// When its last waiver expires
        excused_until: Timestamp = excused_until_ms,
        /// Whether it can read only the versions it must switch to, until it enforces the outstanding events
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        suspended: bool,
        /// The named instances that are connected, or were within the last five minutes
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        running_instances: Vec<String>,
        /// The state of each known instance and the versions that it holds, in words
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        instance_states: BTreeMap<String, String>,
    }
}

fn oldest_outstanding(wire: &v1::Consumer) -> String {
    Span(wire.oldest_outstanding_ms).to_string()
}

/// An unset count is 0, which also means one instance.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_one(instances: &u32) -> bool {
    *instances <= 1
}

const fn default_true() -> bool {
    true
}

conversions! {
    PutConsumer / Consumer <=> v1::Consumer {
        name,
        owner,
        subscription,
        labels = (|wire| Ok(wire.subscription.clone().unwrap_or_default().labels), write_labels),
        required,
        instances,
        channel = (read_channel, |row, wire| wire.webhook = row.channel.webhook().map(FromRow::from_row)),
        silence,
        settings = ..,
    }
}

conversions! {
    ConsumerSettings <=> v1::Consumer {
        environment,
        listen_only,
        gate,
        identity,
        key_role = (
            |wire| read_or("keyRole", &wire.key_role, KeyRole::Verifier),
            |row, wire| wire.key_role = write_unless(&row.key_role, KeyRole::Verifier),
        ),
        keys = (key_ring::read_keys, key_ring::write_keys),
    }
}

conversions! {
    // Revolve computes `excluded` itself, so a request cannot set it.
    Subscription <=> v1::Subscription { all, credentials, targets, excluded = (|_| Ok(Default::default()), |_, _| ()), }
}

conversions! {
    SilencePolicy <=> v1::Silence {
        contact,
        revoked_within = revoked_within_ms,
        rotated_within = rotated_within_ms,
        tell_after = tell_after_ms,
        suspend_after = suspend_after_ms,
    }
}

conversions! {
    Webhook <=> v1::Webhook {
        url,
        sign_with = (|wire| read("signWith", &wire.sign_with), |row, wire| wire.sign_with = write(&row.sign_with)),
    }
}

fn read_channel(wire: &v1::Consumer) -> Result<Channel, FieldError> {
    let webhook: Option<Webhook> = read("webhook", &wire.webhook)?;
    Ok(webhook.map_or(Channel::Feed, Channel::Webhook))
}

/// Writes a subscription by labels as it was declared: its labels and named credentials, not all credentials that match.
fn write_labels(consumer: &Consumer, wire: &mut v1::Consumer) {
    let LabelSubscription { labels, named } = &consumer.by_label;
    if !labels.is_empty() {
        let subscription = wire.subscription.get_or_insert_default();
        subscription.credentials = write(named);
        subscription.labels.clone_from(labels);
    }
}

/// Converts a consumer to its message, counting the events that are outstanding at `now`.
#[must_use]
pub fn to_wire(state: &State, consumer: &Consumer, now: Time) -> v1::Consumer {
    let (mut outstanding, mut overdue, mut oldest) = (0, 0, None);
    for event in state.outstanding_events(consumer) {
        outstanding += 1;
        overdue += u64::from(now >= consumer.deadline(event));
        oldest = oldest.or(Some(event.at));
    }
    v1::Consumer {
        health: ConsumerHealth::of_consumer(state, consumer, now).as_str().to_owned(),
        since_revision: consumer.since,
        delivered_up_to: consumer.delivered,
        received_up_to: consumer.received.cursor(),
        enforced_up_to: consumer.enforced.cursor(),
        outstanding,
        oldest_outstanding_ms: oldest.map_or(0, |at| now.since(at).0),
        last_answer_ms: or_zero(consumer.last_answer),
        overdue,
        undelivered: consumer.delivery_problem(),
        received_after_ms: consumer.received_after.0,
        enforced_after_ms: consumer.enforced_after.0,
        suspended: state.suspending_event(consumer, now).is_some(),
        excused_until_ms: or_zero(consumer.waived_until.values().max().copied()),
        running_instances: state.running_instances(&consumer.name).map(str::to_owned).collect(),
        instance_states: describe_instances(state, consumer, now),
        unenforced: state.unenforced_credentials(consumer).into_iter().map(ToString::to_string).collect(),
        other_owners: crate::teams::to_wire(state, &format!("consumer/{}", consumer.name)),
        excluded: write(&consumer.subscription.excluded),
        ..v1::Consumer::from_row(consumer)
    }
}

fn describe_instances(state: &State, consumer: &Consumer, now: Time) -> BTreeMap<String, String> {
    if !state.has_restart_budget() {
        return BTreeMap::new();
    }
    let described = instance_conditions(state, consumer, now).into_iter().map(|instance| {
        let mut parts = vec![instance.label.to_owned()];
        parts.extend(instance.is_waiting.then(|| "waiting to restart".to_owned()));
        let versions = instance.row.versions.iter();
        parts.extend(versions.map(|(credential, number)| format!("holds {credential}@{number}")));
        (instance.name.to_owned(), parts.join(", "))
    });
    described.collect()
}

/// Returns the text and the tone to display. Only a consumer that is up to date has the good tone.
#[must_use]
pub const fn health_label(health: ConsumerHealth) -> (&'static str, Tone) {
    match health {
        ConsumerHealth::Suspended => ("suspended", Tone::Bad),
        ConsumerHealth::Failed => ("failed", Tone::Bad),
        ConsumerHealth::Overdue => ("overdue", Tone::Bad),
        ConsumerHealth::DeliveryFails => ("delivery fails", Tone::Bad),
        ConsumerHealth::InstanceDown => ("instance down", Tone::Bad),
        ConsumerHealth::NeverConnected => ("never connected", Tone::Warn),
        ConsumerHealth::InstanceDisconnected => ("instance disconnected", Tone::Warn),
        ConsumerHealth::Pending => ("not acknowledged yet", Tone::Warn),
        ConsumerHealth::NoEventYet => ("no event yet", Tone::Plain),
        ConsumerHealth::NotConnected => ("not connected", Tone::Plain),
        ConsumerHealth::InstancesMissing => ("instances missing", Tone::Warn),
        ConsumerHealth::Connected => ("connected", Tone::Plain),
        ConsumerHealth::UpToDate => ("up to date", Tone::Good),
    }
}

/// Combines the health with the state of the acknowledgements, whose words scripts pass to `--state`.
fn describe_state(wire: &v1::Consumer) -> (String, Tone) {
    let (acknowledgements, tone) = match wire.outstanding {
        n if wire.suspended => return (format!("suspended, {n} outstanding"), Tone::Bad),
        0 if wire.last_answer_ms == 0 => ("no acknowledgement yet".to_owned(), Tone::Plain),
        0 => ("settled".to_owned(), Tone::Good),
        n if !wire.undelivered.is_empty() => return (format!("{n} outstanding, delivery fails"), Tone::Bad),
        n => (format!("{n} outstanding, oldest {}", oldest_outstanding(wire)), Tone::Warn),
    };
    // An older node sends no health, and a newer one may send a value that is unknown here.
    let (label, health_tone) = match ConsumerHealth::ALL.into_iter().find(|it| it.as_str() == wire.health) {
        Some(ConsumerHealth::UpToDate | ConsumerHealth::Pending | ConsumerHealth::NoEventYet) => {
            return (acknowledgements, tone);
        }
        Some(health) => health_label(health),
        None if wire.health.is_empty() => return (acknowledgements, tone),
        None => (wire.health.as_str(), Tone::Plain),
    };
    // Only "settled" would contradict a problem.
    if tone == Tone::Good && health_tone != Tone::Plain {
        (label.to_owned(), health_tone)
    } else {
        (format!("{acknowledgements}, {label}"), health_tone)
    }
}

impl ResourceMessage for v1::Consumer {
    type Spec = ConsumerSpec;
    type Status = ConsumerStatus;
    type Row = Consumer;

    const UNKNOWN: Code = Code::UnknownConsumer;

    fn table(state: &State) -> &Table<Consumer> {
        state.consumers()
    }

    fn of_row(state: &State, row: &Consumer, now: Time) -> Self {
        to_wire(state, row, now)
    }

    fn removal(name: ConsumerName) -> Command {
        RemoveConsumer { name }.into()
    }

    fn status(&self) -> Option<ConsumerStatus> {
        Some(self.into())
    }

    fn summary(&self) -> Summary {
        let (state, tone) = describe_state(self);
        let gate = if self.gate { ", gate" } else { "" };
        Summary {
            about: format!("{}{gate}{}", self.owner, if self.required { ", required" } else { "" }),
            state,
            tone,
            moment: Some(Moment { what: "acknowledged", at: Time(self.last_answer_ms), is_deadline: false }),
            owner: Some(self.owner.clone()),
            ..Summary::default()
        }
    }

    fn concerns(&self, credential: &v1::Credential) -> bool {
        self.subscription.as_ref().is_some_and(|subscription| {
            subscription.all
                || subscription.credentials.contains(&credential.name)
                || subscription.targets.contains(&credential.target)
                    && !self.excluded.contains(&credential.name)
        })
    }
}

pub fn receipt(stage: i32, detail: String) -> Result<Receipt, FieldError> {
    match v1::ReceiptStage::try_from(stage) {
        Ok(v1::ReceiptStage::Received) => Ok(Receipt::Received),
        Ok(v1::ReceiptStage::Enforced) => Ok(Receipt::Enforced),
        Ok(v1::ReceiptStage::Failed) => Ok(Receipt::Failed { detail }),
        Ok(v1::ReceiptStage::Unspecified) | Err(_) => {
            Err(FieldError::new("stage", "use one of RECEIVED, ENFORCED, FAILED"))
        }
    }
}
