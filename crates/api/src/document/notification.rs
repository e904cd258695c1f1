//! The `Notification` resource.

use std::{borrow::Cow, collections::BTreeMap};

use model::{
    State,
    command::{Command, PutNotification, RemoveNotification},
    finding,
    name::NotificationName,
    refusal::Code,
    resource::notification::{Notification, Selector},
    table::Table,
    time::{Span, Time},
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use super::{
    Moment, SecretRef, Summary, Timestamp, Tone, field::document, kind::ResourceMessage, names::names, scalar,
};
use crate::{FieldError, field_error::parse_all, or_zero, parse, v1};

document! {
    /// A channel that notifies people of findings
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
        /// How many of the findings it sent are still open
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

document! {
    /// The result of a test message
    struct NotificationTest shows v1::TestNotificationResponse {
        delivered: bool,
        /// The server's response, or why there was none
        answer: String,
    }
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

impl TryFrom<v1::Notification> for PutNotification {
    type Error = FieldError;

    /// Omits the access secrets, which the server seals separately.
    fn try_from(wire: v1::Notification) -> Result<Self, FieldError> {
        let selector = wire.selector.unwrap_or_default();
        Ok(Self {
            name: parse("name", &wire.name)?,
            owner: wire.owner,
            events: parse_all("events", &wire.events)?,
            selector: selector.try_into().map_err(|error: FieldError| error.within("selector"))?,
            kind: wire.kind,
            params: wire.params,
            access: None,
            repeat_every: (wire.repeat_every_ms > 0).then_some(Span(wire.repeat_every_ms)),
        })
    }
}

impl TryFrom<v1::NotificationSelector> for Selector {
    type Error = FieldError;

    fn try_from(wire: v1::NotificationSelector) -> Result<Self, FieldError> {
        Ok(Self {
            environments: wire.environments,
            owners: wire.owners,
            targets: parse_all("targets", &wire.targets)?,
        })
    }
}

impl From<&Selector> for v1::NotificationSelector {
    fn from(row: &Selector) -> Self {
        Self {
            environments: row.environments.clone(),
            owners: row.owners.clone(),
            targets: row.targets.iter().map(ToString::to_string).collect(),
        }
    }
}

impl From<&Notification> for v1::Notification {
    fn from(row: &Notification) -> Self {
        let failure = row.failure.as_ref();
        Self {
            name: row.name.to_string(),
            owner: row.owner.clone(),
            events: row.events.iter().map(ToString::to_string).collect(),
            selector: Some((&row.selector).into()),
            kind: row.kind.clone(),
            params: row.params.clone(),
            access: BTreeMap::new(),
            repeat_every_ms: row.repeat_every.map_or(0, |span| span.0),
            has_access: row.access.is_some(),
            holding: u32::try_from(row.told.len()).unwrap_or(u32::MAX),
            last_told_ms: or_zero(row.last_told),
            failure: failure.map(|failure| failure.why.clone()).unwrap_or_default(),
            failed_attempts: failure.map_or(0, |failure| failure.attempts),
            failed_ms: or_zero(failure.map(|failure| failure.at)),
        }
    }
}

impl ResourceMessage for v1::Notification {
    type Spec = NotificationSpec;
    type Status = NotificationStatus;
    type Row = Notification;

    const UNKNOWN: Code = Code::UnknownNotification;

    fn table(state: &State) -> &Table<Notification> {
        state.notifications()
    }

    fn of_row(_state: &State, row: &Notification, _now: Time) -> Self {
        row.into()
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
