//! The kinds that stream audit records to a SIEM. All of them send a record as the same JSON object.

pub mod http;
pub mod otlp;
pub mod syslog;

use api::{document, v1};
use model::audit::AuditRecord;
use provider_sdk::{
    Material,
    certificate::ClientCertificate,
    notify::{AuditBatch, NotificationMessage},
    params::AccessError,
};
use serde::Serialize;

/// A record as `revolve audit list -o json` prints it, with the cluster that it comes from.
#[derive(Serialize)]
struct StreamedRecord<'a> {
    cluster: &'a str,
    #[serde(flatten)]
    record: document::AuditRecord,
}

impl<'a> StreamedRecord<'a> {
    fn new(cluster: &'a str, record: &AuditRecord) -> Self {
        Self { cluster, record: document::AuditRecord::from(&v1::AuditRecord::from(record)) }
    }

    /// One line of JSON. Line breaks and other control characters in users' text are escaped.
    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a record has only strings and numbers")
    }
}

/// The batch that `revolve notification test` sends. Its record has the sequence number 0, which no real record has.
fn test_batch(message: &NotificationMessage) -> AuditBatch {
    let mut record = AuditRecord {
        sequence: 0,
        at: message.created_at,
        actor: "system".to_owned(),
        action: "notification.test".to_owned(),
        object: format!("notification/{}", message.name),
        detail: "a test, which is not part of the audit log".to_owned(),
        refused: None,
        before: [0; 32],
        after: [0; 32],
        previous: [0; 32],
        hash: [0; 32],
    };
    record.hash = record.expected_hash();
    AuditBatch { cluster: message.cluster.clone(), records: vec![record] }
}

fn check_client_certificate(access: &Material) -> Result<(), AccessError> {
    ClientCertificate::from_access(access).map(drop).map_err(|_| AccessError::Malformed {
        name: "client_certificate",
        problem: "and `client_key` must both be given, in PEM",
    })
}

#[cfg(test)]
mod tests;
