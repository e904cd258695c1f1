//! The `Notification` resource.

use std::{borrow::Cow, collections::BTreeMap};

use model::{
    State,
    command::{Command, PutNotification, RemoveNotification},
    finding,
    name::NotificationName,
    refusal::Code,
    resource::notification::{Notification, NotificationSettings, ResourceSelector},
    table::Table,
    time::Time,
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::{
    FromRow as _, Moment, SecretRef, Summary, Timestamp, Tone,
    conversion::{conversions, sealed_later},
    field::document,
    kind::ResourceMessage,
    names::names,
    or_zero, scalar,
};
use api::v1;

document! {
    /// A channel that notifies people of findings, or streams audit records to a SIEM
    struct NotificationSpec declares v1::Notification {
        /// The responsible person or team
        owner: String,
        /// The events to send; all by default
        #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        #[schemars(with = "Vec<Event>")]
        events: Vec<String>,
        /// Only notify about these environments, owners or targets; all by default
        #[serde(default, skip_serializing_if = "is_all")]
        selector: SelectorSpec,
        /// Such as `smtp` or `slack`
        kind: String,
        /// Parameters specific to the kind
        #[serde(default)]
        #[schemars(with = "BTreeMap<String, scalar::Text>")]
        params: BTreeMap<String, String>,
        /// The secrets for connecting to it; omit to keep the current ones
        #[serde(default, skip_serializing)]
        access: BTreeMap<String, SecretRef>,
        /// How often to resend open findings; never by default
        #[serde(
            default,
            skip_serializing_if = "Option::is_none",
            deserialize_with = "scalar::nonzero_option"
        )]
        repeat_every: Option<scalar::Span> = repeat_every_ms,
    }
}

document! {
    /// Filters; an omitted list matches everything
    #[serde(default)]
    struct SelectorSpec declares v1::NotificationSelector {
        #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        environments: Vec<String>,
        #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        owners: Vec<String>,
        #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        targets: Vec<String>,
    }
}

document! {
    /// Read-only status
    struct NotificationStatus shows v1::Notification {
        has_access: bool,
        /// How many of the findings it sent are still open; for an audit stream, how many records wait
        holding: u32,
        last_sent: Timestamp = last_told_ms,
        /// Alias of `lastSent`
        #[schemars(extend("deprecated" = true))]
        last_told: Timestamp = last_told_ms,
        /// Why the last message was not delivered
        failure: Option<String>,
        failed_attempts: u32,
        failed: Timestamp = failed_ms,
    }
}

api::restate! {
    /// The result of a test message
    NotificationTest = TestNotificationResponse
}

/// The name of a notification event. Only for schemas.
enum Event {}

impl JsonSchema for Event {
    fn schema_name() -> Cow<'static, str> {
        "NotificationEvent".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "enum": names!(finding::Kind) })
    }
}

fn is_all(selector: &SelectorSpec) -> bool {
    *selector == SelectorSpec::default()
}

conversions! {
    PutNotification / Notification <=> v1::Notification {
        name,
        owner,
        settings = ..,
        kind,
        params,
        access = (sealed_later, |row, wire| wire.has_access = row.access.is_some()),
        repeat_every = repeat_every_ms,
    }
}

conversions! {
    NotificationSettings <=> v1::Notification {
        events,
        selector,
        // The node derives this from the kind.
        streams_audit = (|_| Ok(false), |_, _| ()),
    }
}

conversions! {
    ResourceSelector <=> v1::NotificationSelector { environments, owners, targets, }
}

impl ResourceMessage for v1::Notification {
    type Spec = NotificationSpec;
    type Status = NotificationStatus;
    type Row = Notification;

    const UNKNOWN: Code = Code::UnknownNotification;

    fn table(state: &State) -> &Table<Notification> {
        state.notifications()
    }

    fn of_row(state: &State, notification: &Notification, _now: Time) -> Self {
        if notification.settings.streams_audit {
            let progress = state.audit_stream_progress(&notification.name);
            let failure = progress.failure.as_ref();
            return Self {
                holding: u32::try_from(state.audit_stream_backlog(&notification.name)).unwrap_or(u32::MAX),
                last_told_ms: or_zero(progress.last_sent),
                failure: failure.map(|failure| failure.error.clone()).unwrap_or_default(),
                failed_attempts: failure.map_or(0, |failure| failure.attempts),
                failed_ms: or_zero(failure.map(|failure| failure.at)),
                ..v1::Notification::from_row(notification)
            };
        }
        let failure = notification.failure.as_ref();
        Self {
            holding: u32::try_from(state.notification_with_sent(notification).sent.len()).unwrap_or(u32::MAX),
            last_told_ms: or_zero(notification.last_sent),
            failure: failure.map(|failure| failure.error.clone()).unwrap_or_default(),
            failed_attempts: failure.map_or(0, |failure| failure.attempts),
            failed_ms: or_zero(failure.map(|failure| failure.at)),
            ..v1::Notification::from_row(notification)
        }
    }

    fn removal(name: NotificationName) -> Command {
        RemoveNotification { name }.into()
    }

    fn status(&self) -> Option<NotificationStatus> {
        Some(self.into())
    }

    fn summary(&self) -> Summary {
        let (state, tone) = match self.failed_attempts {
            0 if self.last_told_ms == 0 => ("nothing sent yet".to_owned(), Tone::Plain),
            0 => ("delivered".to_owned(), Tone::Good),
            count => (format!("{count} attempts failed: {}", self.failure), Tone::Bad),
        };
        Summary {
            about: format!("{} of {}", self.kind, self.owner),
            state,
            tone,
            moment: Some(Moment { what: "sent", at: Time(self.last_told_ms), is_deadline: false }),
            owner: Some(self.owner.clone()),
            ..Summary::default()
        }
    }
}
