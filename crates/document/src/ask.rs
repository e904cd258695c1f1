//! The parameters and bodies of HTTP requests. Responses are [documents](crate).
//!
//! The `…Input` types are generated from the request messages in `admin.proto`. The others are written by hand, because
//! their shape differs from that of their message.

mod apply;
mod feed;

use std::{borrow::Cow, collections::BTreeMap};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, de};

pub use self::{
    apply::ApplyBody,
    feed::{Acknowledgement, FeedPlace, InstanceDeparture, Range, Stage},
};
use crate::{Date, FieldError, Span, TaskLogin, TaskStep, policy::PolicyToTry, scalar};
use api::v1;

/// Converts an HTTP request into a gRPC message.
pub trait Ask<Message> {
    fn into_message(self) -> Result<Message, FieldError>;
}

/// The HTTP form of `v1::Policy`, under the name that the generated types use.
type Policy = PolicyToTry;

api::http_inputs!();

/// Converts a request field to the type of the message field. An omitted field becomes the default value.
trait IntoValue<W> {
    fn into_value(self) -> W;
}

macro_rules! identity_conversions {
    ($($type:ty)*) => {$(
        impl IntoValue<$type> for $type {
            fn into_value(self) -> $type {
                self
            }
        }

        impl IntoValue<$type> for Option<$type> {
            fn into_value(self) -> $type {
                self.unwrap_or_default()
            }
        }
    )*};
}

identity_conversions!(String BTreeMap<String, String> bool u32 u64 Vec<String>);

impl IntoValue<u64> for Option<Span> {
    fn into_value(self) -> u64 {
        self.unwrap_or_default().0
    }
}

impl IntoValue<Option<u64>> for Option<Span> {
    fn into_value(self) -> Option<u64> {
        self.map(|span| span.0)
    }
}

impl IntoValue<u64> for Option<Date> {
    /// Maps the Unix epoch to 1 ms, because 0 means "no date" on the wire.
    fn into_value(self) -> u64 {
        self.map_or(0, |date| date.0.max(1))
    }
}

impl IntoValue<u64> for Date {
    fn into_value(self) -> u64 {
        self.0
    }
}

impl IntoValue<Vec<v1::TaskStep>> for Vec<TaskStep> {
    fn into_value(self) -> Vec<v1::TaskStep> {
        let login = |login: TaskLogin| v1::TaskLogin { target: login.target, role: login.role };
        let step = |step: TaskStep| v1::TaskStep {
            name: step.name,
            logins: step.logins.into_iter().map(login).collect(),
        };
        self.into_iter().map(step).collect()
    }
}

impl IntoValue<Vec<v1::Policy>> for Vec<PolicyToTry> {
    fn into_value(self) -> Vec<v1::Policy> {
        self.into_iter().map(|policy| v1::Policy { name: policy.name, policy: policy.policy }).collect()
    }
}

impl IntoValue<u64> for Span {
    fn into_value(self) -> u64 {
        self.0
    }
}

impl IntoValue<u64> for Node {
    fn into_value(self) -> u64 {
        self.0
    }
}

/// A node, such as `node-2` or `2`.
#[derive(Clone, Copy, Default)]
pub struct Node(pub u64);

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let number = text.strip_prefix("node-").unwrap_or(&text).parse().ok().filter(|number| *number > 0);
        number.map(Self).ok_or_else(|| de::Error::custom("expected a node such as `node-2`"))
    }
}

impl JsonSchema for Node {
    fn schema_name() -> Cow<'static, str> {
        "Node".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "pattern": "^(node-)?[1-9][0-9]{0,17}$", "description": "Such as `node-2`" })
    }
}

/// A person who holds a share
#[derive(Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EnvelopeHolder {
    pub name: String,
    /// An age recipient, or an armored OpenPGP public key
    pub key: String,
}

impl IntoValue<Vec<v1::EnvelopeHolder>> for Vec<EnvelopeHolder> {
    fn into_value(self) -> Vec<v1::EnvelopeHolder> {
        self.into_iter().map(|holder| v1::EnvelopeHolder { name: holder.name, key: holder.key }).collect()
    }
}

/// What to revoke: one of `credential` (optionally with `version`), `identity` and `grant`.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RevocationWanted {
    pub credential: Option<String>,
    /// Every version by default
    pub version: Option<u32>,
    pub identity: Option<String>,
    pub grant: Option<String>,
    /// An RFC 5280 reason, such as `key-compromise`
    pub reason_code: String,
    pub reason: String,
    /// Time that consumers have to enforce the revocation; `15m` by default
    #[serde(default, deserialize_with = "scalar::nonzero_option")]
    pub ack_within: Option<Span>,
}

impl Ask<v1::CreateRevocationRequest> for RevocationWanted {
    fn into_message(self) -> Result<v1::CreateRevocationRequest, FieldError> {
        use v1::revocation_subject::Subject;
        let subject = match (self.credential, self.version, self.identity, self.grant) {
            (Some(name), None, None, None) => Subject::Credential(name),
            (Some(credential), Some(version), None, None) => {
                Subject::Version(v1::VersionRef { credential, version })
            }
            (None, None, Some(name), None) => Subject::Identity(name),
            (None, None, None, Some(id)) => Subject::Grant(id),
            _ => {
                let problem =
                    "set exactly one of `credential` (optionally with `version`), `identity` and `grant`";
                return Err(FieldError::new("credential", problem));
            }
        };
        Ok(v1::CreateRevocationRequest {
            subject: Some(v1::RevocationSubject { subject: Some(subject) }),
            reason_code: self.reason_code,
            reason: self.reason,
            ack_within_ms: self.ack_within.into_value(),
        })
    }
}

/// The certificate to revoke: one of `serial` and `node`.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CertificateRevoked {
    pub serial: Option<String>,
    pub node: Option<Node>,
    /// An RFC 5280 reason, such as `key-compromise`
    pub reason_code: String,
    pub reason: String,
}

impl Ask<v1::RevokeCertificateRequest> for CertificateRevoked {
    fn into_message(self) -> Result<v1::RevokeCertificateRequest, FieldError> {
        use v1::revoke_certificate_request::Party;
        let party = match (self.serial, self.node) {
            (Some(serial), None) => Party::Serial(serial),
            (None, Some(Node(node))) => Party::Node(node),
            _ => return Err(FieldError::new("serial", "set exactly one of `serial` and `node`")),
        };
        let (reason_code, reason) = (self.reason_code, self.reason);
        Ok(v1::RevokeCertificateRequest { party: Some(party), reason_code, reason })
    }
}

/// A timing: `every` with `phase`, or `cron` with `timeZone`.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TimingToPreview {
    pub every: Option<Span>,
    pub phase: Option<Span>,
    pub cron: Option<String>,
    pub time_zone: Option<String>,
    /// Preview this declared schedule instead, including delays from its window, its stagger and freezes
    pub schedule: Option<String>,
    /// Number of fire times; 5 by default
    #[schemars(range(min = 1, max = 100))]
    pub count: Option<u32>,
}

impl Ask<v1::PreviewScheduleRequest> for TimingToPreview {
    fn into_message(self) -> Result<v1::PreviewScheduleRequest, FieldError> {
        let timing = v1::Timing {
            every_ms: self.every.into_value(),
            phase_ms: self.phase.into_value(),
            cron: self.cron.into_value(),
            time_zone: self.time_zone.into_value(),
            ..v1::Timing::default()
        };
        let (count, schedule) = (self.count.into_value(), self.schedule.into_value());
        Ok(v1::PreviewScheduleRequest { timing: Some(timing), count, after_ms: 0, schedule })
    }
}

/// Selects records of the audit log.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AuditRecords {
    /// After this sequence number
    pub after: Option<u64>,
    /// Only this many of the newest records
    pub last: Option<u32>,
    /// Maximum number of records; the default and upper limit is 1,000
    pub limit: Option<usize>,
}

#[cfg(test)]
mod tests;
