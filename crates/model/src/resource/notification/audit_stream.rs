//! Audit streams: notifications that send every audit record, in order, instead of findings. Only their positions are
//! stored, because the audit log itself is the queue.

use serde::{Deserialize, Serialize};

use super::{Notification, PutNotification};
use crate::{
    Actor, State,
    apply::{Apply, refuse, truncate_str},
    caps, finding,
    level::Level,
    name::NotificationName,
    note::{Note, note},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    table::Row,
    time::Time,
};

/// How far an audit stream has got.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditStreamProgress {
    /// The sequence number of the last record that the receiver has accepted, or 0 before the first.
    pub position: u64,
    /// When the receiver last accepted records.
    pub last_sent: Option<Time>,
    /// Set while delivery fails.
    pub failure: Option<AuditStreamFailure>,
}

/// The failed attempts since the last delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditStreamFailure {
    /// When the first attempt failed.
    pub since: Time,
    /// When the last attempt failed.
    pub at: Time,
    pub attempts: u32,
    /// The last error message. Bounded, and never contains a secret.
    pub error: String,
}

impl Row for AuditStreamProgress {
    type Key = NotificationName;
    const TAG: u8 = 215;
    const SINCE: Level = Level::FOURTH;
    const IN_AUDIT_DIGEST: bool = false;
}

/// The result of sending a batch. It is committed after sending, so a leader crash in between causes duplicates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordAuditDelivery {
    pub name: NotificationName,
    /// The value of [`Notification::since`] when the batch was read.
    pub since: Time,
    /// The stream's position when the batch was read.
    pub after: u64,
    pub outcome: AuditDeliveryOutcome,
}

/// What became of a batch of audit records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditDeliveryOutcome {
    /// The receiver has accepted the records from `first` to `last`.
    Accepted { first: u64, last: u64 },
    /// The records could not be read or sent.
    Failed { error: String },
}

/// Describes the records that a stream at `position` skips if it continues with the record `next`. A new stream skips
/// nothing, because it starts with the oldest record that is held.
#[must_use]
pub fn describe_skipped_records(position: u64, next: u64) -> Option<Note> {
    (position > 0 && next.saturating_sub(position) > 1)
        .then(|| note!(AuditRecordRange, position + 1, next - 1))
}

impl RecordAuditDelivery {
    fn skipped_records(&self) -> Option<Note> {
        match self.outcome {
            AuditDeliveryOutcome::Accepted { first, .. } => describe_skipped_records(self.after, first),
            AuditDeliveryOutcome::Failed { .. } => None,
        }
    }
}

impl Apply for RecordAuditDelivery {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        format!("notification/{}", self.name)
    }

    fn detail(&self) -> String {
        self.skipped_records().map(|records| format!("skipped {}", records.frozen_text())).unwrap_or_default()
    }

    /// Audits only gaps. A record of each delivery would have to be delivered in turn, without end.
    fn is_audited(&self) -> bool {
        self.skipped_records().is_some()
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let mut progress = state.audit_stream_progress(&self.name);
        let stream = state.notifications().get(&self.name).filter(|stream| stream.settings.streams_audit);
        // The stream may have been removed, redirected or advanced while the batch was in flight.
        let Some(stream) =
            stream.filter(|stream| stream.since == self.since && progress.position == self.after)
        else {
            return Ok(CommandEffect::Unchanged);
        };
        let (now, owners) = (state.now(), vec![stream.owner.clone()]);
        match &self.outcome {
            AuditDeliveryOutcome::Accepted { last, .. } => {
                if *last <= self.after || *last > state.audit_head().sequence {
                    return refuse(Code::Conflict, format!("audit record {last} does not wait to be sent"));
                }
                progress = AuditStreamProgress { position: *last, last_sent: Some(now), failure: None };
            }
            AuditDeliveryOutcome::Failed { error } => {
                let (since, attempts) = progress.failure.map_or((now, 0), |old| (old.since, old.attempts));
                let error = truncate_str(error, caps::TEXT_BYTES).to_owned();
                progress.failure =
                    Some(AuditStreamFailure { since, at: now, attempts: attempts.saturating_add(1), error });
            }
        }
        if let Some(records) = self.skipped_records() {
            let text = note!(AuditRecordsSkipped, self.name, records);
            state.record_finding(finding::Kind::AuditStreamGap, self.object(), text, owners);
        }
        state.resource.audit_stream_positions.put(self.name.clone(), progress);
        Ok(CommandEffect::Changed)
    }
}

impl PutNotification {
    /// Refuses the fields that choose findings on an audit stream, where they would silently have no effect.
    pub(super) fn check_audit_stream(&self) -> Result<(), Refusal> {
        let fields = [
            ("events", !self.settings.events.is_empty()),
            ("selector", !self.settings.selector.is_empty()),
            ("repeatEvery", self.repeat_every.is_some()),
        ];
        match fields.into_iter().find(|(_, is_set)| *is_set && self.settings.streams_audit) {
            Some((field, _)) => {
                let kind = &self.kind;
                refuse(
                    Code::InvalidRequest,
                    format!("the kind `{kind}` sends every audit record: remove `{field}`"),
                )
            }
            None => Ok(()),
        }
    }
}

impl State {
    /// The notifications that send audit records.
    pub fn audit_streams(&self) -> impl Iterator<Item = &Notification> {
        self.notifications().values().filter(|notification| notification.settings.streams_audit)
    }

    /// The notifications that send findings.
    pub fn finding_channels(&self) -> impl Iterator<Item = &Notification> {
        self.notifications().values().filter(|notification| !notification.settings.streams_audit)
    }

    /// How far the audit stream `name` has got.
    #[must_use]
    pub fn audit_stream_progress(&self, name: &NotificationName) -> AuditStreamProgress {
        self.audit_stream_positions().get(name).cloned().unwrap_or_default()
    }

    /// The number of audit records that the stream `name` has yet to deliver.
    #[must_use]
    pub fn audit_stream_backlog(&self, name: &NotificationName) -> u64 {
        self.audit_head().sequence.saturating_sub(self.audit_stream_progress(name).position)
    }

    /// The last audit record that every stream has delivered, or `None` if there is no stream.
    #[must_use]
    pub fn audit_streamed_through(&self) -> Option<u64> {
        self.audit_streams().map(|stream| self.audit_stream_progress(&stream.name).position).min()
    }
}
