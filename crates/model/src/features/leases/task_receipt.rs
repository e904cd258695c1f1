//! The records from which task receipts are built. Leases and tasks are removed from their tables soon after they end,
//! and their records are archived here, up to [`caps::RECEIPT_BYTES`]. Most later move to the audit log; see
//! [`super::receipt_batch`].

use std::{borrow::Cow, collections::BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    State, caps,
    features::{
        leases::{origin::RequestOrigin, receipt_batch::ReceiptBatch, task::Task},
        usage::{AccessRight, ObservedUsage},
    },
    level::Level,
    name::{GrantId, IdentityName, TargetName, TaskName},
    note::Note,
    process::{
        attempt::PlaceObservation,
        grant::{Grant, GrantEnd, Lease},
    },
    resource::permissions::LeasePermissions,
    stored,
    table::Row,
    time::Time,
};

/// One run of a task with steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRecord {
    pub name: TaskName,
    pub identity: IdentityName,
    pub steps: Vec<String>,
    pub parent: Option<TaskName>,
    pub on_behalf_of: String,
    pub origin: Option<RequestOrigin>,
    pub started: Time,
    /// When the task ended, or when it will expire.
    pub ends: Time,
}

/// The login of one lease, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginRecord {
    pub id: GrantId,
    pub lease: Lease,
    pub target: TargetName,
    pub role: String,
    #[serde(rename = "may")]
    pub permissions: Option<Box<LeasePermissions>>,
    pub requester: String,
    pub origin: Option<RequestOrigin>,
    /// `None` if no login was created.
    pub username: Option<String>,
    pub issued: Time,
    pub ended: Option<(GrantEnd, Time)>,
    /// When the login was tested at `places`.
    #[serde(rename = "refused")]
    pub refused_at: Option<Time>,
    pub places: Vec<PlaceObservation>,
    /// Whether nothing is left to do at the target.
    pub is_over: bool,
    pub notes: Vec<Note>,
    /// The rights that the target listed. `usage` holds what the target counted.
    pub granted: BTreeSet<AccessRight>,
    pub usage: Option<ObservedUsage>,
    /// The number of granted rights that `granted` omits.
    #[serde(rename = "unlisted")]
    pub unlisted_rights: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchivedRecord {
    Task(Box<TaskRecord>),
    Login(Box<LoginRecord>),
}

impl Row for ArchivedRecord {
    /// The identity, the start time, and the record's name in the audit log.
    type Key = (IdentityName, Time, String);
    const TAG: u8 = 146;
}

/// The size of one identity's archived records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptRetention {
    pub bytes: u64,
    /// The start time of the newest record that was evicted.
    pub forgotten_until: Option<Time>,
    /// How much was added since records last moved to the audit log.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub bytes_since_move: u64,
}

impl Row for ReceiptRetention {
    type Key = IdentityName;
    const TAG: u8 = 147;
}

impl State {
    /// Every recorded run of a task with steps, in no particular order.
    pub fn task_records(&self) -> impl Iterator<Item = Cow<'_, TaskRecord>> {
        let archived = self.archived_records().values().filter_map(|record| match record {
            ArchivedRecord::Task(task) => Some(Cow::Borrowed(&**task)),
            ArchivedRecord::Login(_) => None,
        });
        archived.chain(self.tasks().values().map(|task| Cow::Owned(TaskRecord::from(task))))
    }

    /// The recorded logins of the leases that match `predicate`, ordered by id.
    pub fn login_records(&self, predicate: impl Fn(&Lease) -> bool) -> Vec<Cow<'_, LoginRecord>> {
        let archived = self.archived_records().values().filter_map(|record| match record {
            ArchivedRecord::Login(login) => predicate(&login.lease).then_some(Cow::Borrowed(&**login)),
            ArchivedRecord::Task(_) => None,
        });
        let current = self.grants().values().filter(|grant| grant.lease.as_ref().is_some_and(&predicate));
        let mut logins: Vec<_> =
            archived.chain(current.filter_map(|grant| self.login_record(grant).map(Cow::Owned))).collect();
        logins.sort_by_key(|login| login.id);
        logins.dedup_by_key(|login| login.id);
        logins
    }

    /// Tasks and logins of `identity` that began at or before this time may have been evicted.
    #[must_use]
    pub fn receipts_evicted_until(&self, identity: &IdentityName) -> Option<Time> {
        self.receipt_retentions().get(identity)?.forgotten_until
    }

    /// For a task with steps, the start of the run that was in progress at `at`, or had ended shortly before.
    pub(crate) fn declared_run_start(&self, identity: &IdentityName, task: &str, at: Time) -> Option<Time> {
        let name: TaskName = task.parse().ok()?;
        let current = self.tasks().get(&name).filter(|task| task.identity == *identity && task.started <= at);
        let archived = || {
            let earliest = Time(at.0.saturating_sub(caps::TASK_MAX.0 + caps::RUN_IDLE_TIMEOUT.0));
            let keys =
                (identity.clone(), earliest, String::new())..=(identity.clone(), at, format!("task/{name}"));
            self.archived_records().range(keys).rev().find_map(|(_, record)| match record {
                ArchivedRecord::Task(archived_task) => {
                    (archived_task.name == name).then_some((archived_task.started, archived_task.ends))
                }
                ArchivedRecord::Login(_) => None,
            })
        };
        let (started, ends) =
            current.map(|task| (task.started, task.ended.unwrap_or(task.ends))).or_else(archived)?;
        (at.since(ends) <= caps::RUN_IDLE_TIMEOUT).then_some(started)
    }

    /// Archives a lease's login. Must be called before the grant or any of its related rows is removed.
    pub(crate) fn archive_login(&mut self, id: GrantId) {
        let Some(login) = self.grants().get(&id).and_then(|grant| self.login_record(grant)) else { return };
        self.forget_tested_places(id);
        self.archive_record(ArchivedRecord::Login(Box::new(login)));
    }

    /// Archives a task. Must be called before the task is removed or replaced by another run.
    pub(super) fn archive_task(&mut self, name: &TaskName) {
        let Some(task) = self.tasks().get(name).map(TaskRecord::from) else { return };
        self.archive_record(ArchivedRecord::Task(Box::new(task)));
    }

    fn login_record(&self, grant: &Grant) -> Option<LoginRecord> {
        let measured = self.usage_of(grant.id);
        let failure =
            if grant.stage.is_terminal() { None } else { grant.progress.retry.last_failure.as_ref() };
        let notes = grant.notes.iter().cloned().chain(failure.map(|last| last.message.clone()));
        Some(LoginRecord {
            id: grant.id,
            lease: grant.lease.clone()?,
            target: grant.target.clone(),
            role: grant.role.clone(),
            permissions: grant.may.clone(),
            requester: grant.requester.clone(),
            origin: self.origin_of(grant.id).map(RequestOrigin::for_receipt),
            username: grant.principal.clone(),
            issued: grant.requested,
            ended: grant.ended.clone(),
            refused_at: grant.refused_at,
            places: self
                .tested_places()
                .get(&grant.id)
                .map_or(grant.tested_places(), |row| &row.places)
                .to_vec(),
            is_over: grant.stage.is_terminal(),
            notes: notes.filter(|note| *note != Note::default()).collect(),
            granted: measured.map(|measured| measured.granted.clone()).unwrap_or_default(),
            usage: measured.map(|measured| measured.usage.clone()),
            unlisted_rights: measured.map_or(0, |measured| measured.unlisted),
        })
    }

    fn archive_record(&mut self, record: ArchivedRecord) {
        // Records are archived from feature level 3 on.
        if self.level() < Level::THIRD {
            return;
        }
        let key = record.key();
        if self.archived_records().contains(&key) {
            return;
        }
        let (identity, bytes) = (key.0.clone(), record.encoded_size());
        let mut retention = self.receipt_retentions().get(&identity).cloned().unwrap_or_default();
        retention.bytes += bytes;
        if self.level() >= Level::FIFTH {
            retention.bytes_since_move += bytes;
        }
        self.features.leases.archived_records.put(key, record);
        if retention.bytes_since_move >= caps::RECEIPT_BATCH_BYTES {
            retention.bytes_since_move = 0;
            self.move_archived_records(&identity);
        }
        self.features.leases.receipt_retentions.put(identity, retention);
        self.evict_archived_records(caps::RECEIPT_BYTES);
    }

    /// Evicts records until they fit in `max_bytes`. The identity that uses the most space loses its oldest ones, so
    /// that a busy identity cannot evict the records of others.
    pub(crate) fn evict_archived_records(&mut self, max_bytes: u64) {
        while self.receipt_retentions().values().map(|retention| retention.bytes).sum::<u64>() > max_bytes {
            let largest = self.receipt_retentions().iter().max_by_key(|(_, retention)| retention.bytes);
            let Some((identity, mut retention)) = largest.map(|(name, row)| (name.clone(), row.clone()))
            else {
                return;
            };
            let Some(ReceiptBatch { bytes, until }) = self.evict_oldest(&identity) else { return };
            retention.bytes = retention.bytes.saturating_sub(bytes);
            retention.forgotten_until = retention.forgotten_until.max(Some(until));
            if retention.bytes == 0 && !self.identities().contains(&identity) {
                self.features.leases.receipt_retentions.remove(&identity);
            } else {
                self.features.leases.receipt_retentions.put(identity, retention);
            }
        }
    }

    /// Removes the oldest batch of `identity`, or else its oldest record, which it returns as a batch of one.
    fn evict_oldest(&mut self, identity: &IdentityName) -> Option<ReceiptBatch> {
        let oldest_batch = self.receipt_batches_of(identity).next().map(|(sequence, _)| sequence);
        if let Some(sequence) = oldest_batch {
            return self.features.leases.receipt_batches.remove(&(identity.clone(), sequence));
        }
        let first = (identity.clone(), Time(0), String::new());
        let key =
            self.archived_records().range(first..).next().filter(|(key, _)| key.0 == *identity)?.0.clone();
        let record = self.features.leases.archived_records.remove(&key)?;
        Some(ReceiptBatch { bytes: record.encoded_size(), until: key.1 })
    }
}

impl LoginRecord {
    /// The notes for a signed receipt, which must read the same whenever it is built.
    #[must_use]
    pub fn frozen_notes(&self) -> Vec<String> {
        self.notes.iter().map(Note::frozen_text).collect()
    }
}

impl From<&Task> for TaskRecord {
    fn from(task: &Task) -> Self {
        Self {
            name: task.name.clone(),
            identity: task.identity.clone(),
            steps: task.steps.iter().map(|step| step.name.clone()).collect(),
            parent: task.parent.clone(),
            on_behalf_of: task.on_behalf_of.clone(),
            origin: task.origin.clone(),
            started: task.started,
            ends: task.ended.unwrap_or(task.ends),
        }
    }
}

impl ArchivedRecord {
    pub(super) fn key(&self) -> <Self as Row>::Key {
        match self {
            Self::Task(task) => (task.identity.clone(), task.started, format!("task/{}", task.name)),
            Self::Login(login) => (login.lease.identity.clone(), login.issued, format!("lease/{}", login.id)),
        }
    }

    fn encoded_size(&self) -> u64 {
        stored::encode(self, Self::SINCE).len() as u64
    }
}
