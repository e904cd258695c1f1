//! Opens a notification's secrets and sends one message.

use std::time::Duration;

use api::v1;
use model::{State, audit::AuditRecord, resource::notification::Notification, sealed::associated};
use provider_sdk::{
    Fault, Material,
    notify::{self, AuditBatch, NotificationMessage, StreamedRecord},
};
use serde::Serialize;

use crate::task::SecretCipher;
use document::FromRow;

/// Sends a message and returns the server's response.
pub async fn send_message(
    state: &State,
    secrets: &dyn SecretCipher,
    notification: &Notification,
    message: &NotificationMessage,
    timeout: Duration,
) -> Result<String, Fault> {
    let kind = notify::find_notifier_kind(&notification.kind)
        .map_err(|error| Fault::permanent(error.to_string()))?;
    notify::send(kind, &notification.params, &open_access(state, secrets, notification)?, message, timeout)
        .await
}

/// Sends audit records to a stream, and returns the server's response.
pub async fn send_audit_records(
    state: &State,
    secrets: &dyn SecretCipher,
    stream: &Notification,
    records: &[AuditRecord],
    timeout: Duration,
) -> Result<String, Fault> {
    let cluster = cluster_id(state);
    let records = records.iter().map(|record| to_streamed(&cluster, record)).collect();
    let (batch, access) = (AuditBatch { cluster, records }, open_access(state, secrets, stream)?);
    notify::send_audit_batch(&stream.kind, &stream.params, &access, &batch, timeout).await
}

fn to_streamed(cluster: &str, record: &AuditRecord) -> StreamedRecord {
    #[derive(Serialize)]
    struct RecordOfCluster<'a> {
        cluster: &'a str,
        #[serde(flatten)]
        record: &'a document::AuditRecord,
    }
    let shown = document::AuditRecord::from(&v1::AuditRecord::from_row(record));
    let json = serde_json::to_string(&RecordOfCluster { cluster, record: &shown });
    StreamedRecord {
        sequence: record.sequence,
        at: record.at,
        actor: shown.actor,
        action: shown.action,
        object: shown.object,
        is_refused: record.refused.is_some(),
        hash: record.hash,
        json: json.expect("a record has only strings and numbers"),
    }
}

/// Decrypts the secrets of a notification.
pub fn open_access(
    state: &State,
    secrets: &dyn SecretCipher,
    notification: &Notification,
) -> Result<Material, Fault> {
    let Some(sealed) = &notification.access else { return Ok(Material::default()) };
    let opened = secrets.open(state, sealed, &associated::notification(&notification.name));
    let open_failed = |error| Fault::retryable(format!("its secrets cannot be opened: {error}"));
    Ok(Material::from_text(opened.map_err(open_failed)?))
}

/// Identifies the cluster by its creation time.
pub fn cluster_id(state: &State) -> String {
    state.founded_at().0.to_string()
}
