//! The JSON and YAML documents of the API: the input of `apply`, and the bodies of responses.
//!
//! Each module defines the documents of one concept, and the conversions between documents, messages and the model.
//! Requests become the model's commands through [`FromRequest`]. Rows become messages through [`FromRow`], or through a
//! `to_wire` function if more than the row is needed. Neither conversion handles a plaintext secret: the server
//! removes secrets from a request first, and rows contain only sealed ones.

pub mod approval;
pub mod ask;
pub mod audit;
pub mod backup;
pub mod certificate;
pub mod change;
pub mod check;
pub mod cluster;
pub mod consumer;
pub mod consumer_job;
mod conversion;
pub mod credential;
pub mod credential_health;
pub mod endpoint;
pub mod event;
pub mod evidence;
mod field;
mod field_error;
pub mod finding;
pub mod freeze;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod grant;
pub mod health;
pub mod identity;
pub mod instance;
pub mod key;
pub mod key_ring;
pub mod kind;
pub mod leak_incident;
pub mod lease;
pub mod ledger;
mod names;
pub mod notification;
pub mod page;
pub mod policy;
pub mod problem;
mod renamed;
pub mod resource;
mod resource_schema;
pub mod response;
pub mod revocation;
pub mod rotation;
mod rotation_wait;
mod scalar;
pub mod schedule;
pub mod secret;
pub mod sign_in;
pub mod status;
pub mod store;
pub mod target;
pub mod task;
pub mod teams;
pub mod template;
pub mod token;
pub mod usage;
pub mod webhook;
pub mod wording;

pub use audit::{AuditChain, AuditRecord};
pub use backup::{Backup, ContinuousBackup, RestoreDrill, RestoreSummary, continuous_backup};
pub use certificate::{Authorities, Certificate, CertificateIssued, IssuedCertificate};
pub use change::{Change, Changes};
pub use check::{Diagnosis, ExistingLogin, Health, Obstacle, Place, Report, Severity};
pub use cluster::{Cluster, DebugFile, LastBackup, Member};
pub use consumer_job::ConsumerJob;
pub use conversion::{FromRequest, FromRow};
pub use event::{AcknowledgeResult, Event, FeedMessage, FeedPage, Heartbeat, Snapshot, Start};
pub use evidence::TestResult;
pub use field::ReadSecret;
pub use field_error::{FieldError, check_no_token, parse, quoted_names, with_yaml_field_names};
pub use finding::{ClosedFindings, Finding};
pub use grant::{Grant, GrantReference};
pub use key::{DataKey, DataKeyRotated, Keys, RootKey, RootKeyRetired, RootKeyRotated, SigningKeyRotated};
pub use kind::ResourceExt;
pub use leak_incident::{Leak, LeakedSecret};
pub use lease::{Lease, LeaseIssued, LeaseRenewed};
pub use ledger::LedgerHead;
pub use notification::NotificationTest;
pub use page::Page;
pub use policy::{ChangedAnswer, PolicySimulation};
pub use problem::Problem;
pub use resource::{API_VERSION, Declaration, Metadata, Moment, Resource, Summary, Tone, fields, schema};
pub use revocation::{Evidence, Receipt, Revocation, RevocationResult, RevocationStatus};
pub use rotation::{HistoryEntry, Rotation, RotationReference};
pub use rotation_wait::{RotationWait, WaitCode};
pub use scalar::{Date, Hex, Span, Timestamp};
pub use schedule::Fire;
pub use secret::{Login, SecretRef};
pub use status::{OddVersion, Status, UnconfirmedRestore};
pub use task::{Task, TaskLogin, TaskStep};
pub use token::{IssuedToken, JoinToken, Token, TokenRenewed};
pub use webhook::WebhookBody;

/// Converts an optional instant to its wire form, in which 0 means none.
fn or_zero(time: Option<model::time::Time>) -> u64 {
    time.map_or(0, |time| time.0)
}

/// Converts the optional code of a note to its wire form, in which an empty string means none.
fn code_name(code: Option<model::note::NoteCode>) -> String {
    code.map(|code| code.as_str().to_owned()).unwrap_or_default()
}

fn failure_code(failure: Option<&model::process::attempt::StepFailure>) -> String {
    code_name(failure.and_then(|failure| failure.message.code()))
}
