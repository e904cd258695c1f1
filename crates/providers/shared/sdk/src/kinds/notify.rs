//! Sends notifications by mail, chat, pager or webhook. A message may arrive twice. Text from users is never
//! interpreted as markup.

mod message;
pub mod text;

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use tokio::time::timeout;
use types::time::Time;

pub use self::message::{FindingNote, NotificationMessage, message_id};
use crate::{
    Fault, Material,
    kinds::registry,
    params::{AccessError, KindDescription, ParamError, Requiredness},
    secret::redact_secrets,
};

/// The parameters of a notification, by name.
pub type NotifierParams = BTreeMap<String, String>;

/// A kind of notification, such as Slack.
#[async_trait]
pub trait NotifierKind: Send + Sync {
    fn description(&self) -> &'static KindDescription;

    fn check(&self, params: &NotifierParams) -> Result<(), ParamError>;

    /// Validates the format of the secrets. Errors never quote them.
    fn check_access(&self, _access: &Material) -> Result<(), AccessError> {
        Ok(())
    }

    /// Set if the kind streams audit records instead of findings. Any other kind implements [`Self::send`].
    fn audit_sink(&self) -> Option<&dyn AuditSink> {
        None
    }

    /// Whether the kind also reports resolved findings.
    fn reports_resolved(&self) -> bool {
        false
    }

    /// Returns how many of the leading notes fit into one message, at least one. The rest need another message.
    fn notes_per_message(&self, message: &NotificationMessage) -> usize {
        message.notes.len()
    }

    /// Returns the server's response. The message may have arrived despite an error. [`Fault::rejected`] means that a
    /// message with different content might be accepted.
    async fn send(
        &self,
        _params: &NotifierParams,
        _access: &Material,
        _message: &NotificationMessage,
    ) -> Result<String, Fault> {
        Err(Fault::permanent("this kind of notification sends only audit records"))
    }
}

/// A record of the audit log, with the fields that a protocol may need beside its JSON.
#[derive(Clone, Debug, Default)]
pub struct StreamedRecord {
    pub sequence: u64,
    pub at: Time,
    pub actor: String,
    pub action: String,
    pub object: String,
    pub is_refused: bool,
    pub hash: [u8; 32],
    /// One line, as `revolve audit list -o json` prints the record, with the cluster that it comes from.
    pub json: String,
}

/// Consecutive records of the audit log.
#[derive(Clone, Debug)]
pub struct AuditBatch {
    /// See [`NotificationMessage::cluster`].
    pub cluster: String,
    pub records: Vec<StreamedRecord>,
}

/// A kind of notification that streams the audit log, such as syslog.
#[async_trait]
pub trait AuditSink: Send + Sync {
    /// Sends the records in order, and returns the server's response once it has accepted all of them. Some may have
    /// arrived despite an error.
    async fn send_records(
        &self,
        params: &NotifierParams,
        access: &Material,
        batch: &AuditBatch,
    ) -> Result<String, Fault>;
}

/// Every kind of notification that this binary has.
#[must_use]
pub fn notifier_kinds() -> Vec<&'static dyn NotifierKind> {
    registry::collect_kinds(|registry| registry.notifiers)
}

pub fn find_notifier_kind(name: &str) -> Result<&'static dyn NotifierKind, ParamError> {
    registry::find_by_name(&notifier_kinds(), name, NotifierKind::description)
}

/// Checks that a declaration has all the secrets that the kind requires, and no unknown ones. Errors never quote them.
pub fn check_access(kind: &dyn NotifierKind, access: &Material) -> Result<(), AccessError> {
    let description = kind.description();
    let names = access.iter().map(|(name, _)| name);
    description.check_access(names)?;
    let is_missing = |name: &str| access.get(name).trim().is_empty();
    let missing = description
        .access
        .iter()
        .find(|secret| secret.requiredness == Requiredness::Required && is_missing(secret.name));
    match missing {
        Some(missing) => Err(AccessError::Missing { name: missing.name, help: missing.help }),
        None => kind.check_access(access),
    }
}

/// Sends a message under a timeout and returns the server's response, with secrets redacted. The message may have
/// arrived despite an error.
pub async fn send(
    kind: &dyn NotifierKind,
    params: &NotifierParams,
    access: &Material,
    message: &NotificationMessage,
    time_limit: Duration,
) -> Result<String, Fault> {
    await_response(kind.send(params, access, message), access, time_limit).await
}

/// Like [`send`], for a batch of audit records.
pub async fn send_audit_batch(
    kind: &str,
    params: &NotifierParams,
    access: &Material,
    batch: &AuditBatch,
    time_limit: Duration,
) -> Result<String, Fault> {
    let sink = find_notifier_kind(kind).map_err(Fault::permanent)?.audit_sink();
    let sink = sink.ok_or_else(|| Fault::permanent(format!("the kind `{kind}` takes no audit records")))?;
    await_response(sink.send_records(params, access, batch), access, time_limit).await
}

async fn await_response(
    request: impl Future<Output = Result<String, Fault>>,
    access: &Material,
    time_limit: Duration,
) -> Result<String, Fault> {
    let result = timeout(time_limit, request).await;
    let result =
        result.unwrap_or_else(|_| Err(Fault::response_lost(format!("no response within {time_limit:?}"))));
    match result {
        Ok(response) => Ok(redact_secrets(&response, [access])),
        Err(fault) => Err(Fault { message: redact_secrets(&fault.message, [access]), ..fault }),
    }
}
