//! The records from which task receipts are built. Leases and tasks are removed from their tables soon after they end,
//! and their records are archived here, up to [`caps::RECEIPT_BYTES`].

use std::{borrow::Cow, collections::BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    State,
    access::origin::Origin,
    caps,
    level::Level,
    name::{GrantId, IdentityName, TargetName, TaskName},
    outcome::Outcome,
    process::{
        attempt::{AtPlace, PlaceStatus, StepOutcome},
        grant::{Grant, GrantEnd, GrantStage},
        lease::Lease,
        task::Task,
    },
    resource::permissions::Permissions,
    table::Row,
    time::Time,
    usage::{Right, Usage},
};

/// One run of a declared task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRecord {
    pub name: TaskName,
    pub identity: IdentityName,
    pub steps: Vec<String>,
    pub parent: Option<TaskName>,
    pub on_behalf_of: String,
    pub origin: Option<Origin>,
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
    pub may: Option<Box<Permissions>>,
    pub requester: String,
    pub origin: Option<Origin>,
    /// `None` if no login was created.
    pub username: Option<String>,
    pub issued: Time,
    pub ended: Option<(GrantEnd, Time)>,
    /// When the login was tested at `places`.
    pub refused: Option<Time>,
    pub places: Vec<AtPlace>,
    /// Whether nothing is left to do at the target.
    pub is_over: bool,
    pub notes: Vec<String>,
    /// The rights that the target listed. `usage` holds what the target counted.
    pub granted: BTreeSet<Right>,
    pub usage: Option<Usage>,
    /// The number of granted rights that `granted` omits.
    pub unlisted: u64,
}

/// The places where a lease's login was tested after it ended. The row is removed with the lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriedPlaces {
    pub places: Vec<AtPlace>,
}

impl Row for TriedPlaces {
    type Key = GrantId;
    const TAG: u8 = 145;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeptRecord {
    Task(Box<TaskRecord>),
    Login(Box<LoginRecord>),
}

impl Row for KeptRecord {
    /// The identity, the start time, and the record's name in the audit log.
    type Key = (IdentityName, Time, String);
    const TAG: u8 = 146;
}

/// The size of one identity's archived records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub bytes: u64,
    /// The start time of the newest record that was evicted.
    pub forgotten_until: Option<Time>,
}

impl Row for Retention {
    type Key = IdentityName;
    const TAG: u8 = 147;
}

impl State {
    /// Every recorded run of a declared task, in no particular order.
    pub fn task_records(&self) -> impl Iterator<Item = Cow<'_, TaskRecord>> {
        let archived = self.kept_records.values().filter_map(|row| match row {
            KeptRecord::Task(task) => Some(Cow::Borrowed(&**task)),
            KeptRecord::Login(_) => None,
        });
        archived.chain(self.tasks.values().map(|task| Cow::Owned(TaskRecord::from(task))))
    }

    /// The recorded logins of the leases that match `predicate`, ordered by id.
    pub fn login_records(&self, predicate: impl Fn(&Lease) -> bool) -> Vec<Cow<'_, LoginRecord>> {
        let archived = self.kept_records.values().filter_map(|row| match row {
            KeptRecord::Login(login) => predicate(&login.lease).then_some(Cow::Borrowed(&**login)),
            KeptRecord::Task(_) => None,
        });
        let current = self.grants.values().filter(|row| row.lease.as_ref().is_some_and(&predicate));
        let mut all: Vec<_> =
            archived.chain(current.filter_map(|row| self.login_record(row).map(Cow::Owned))).collect();
        all.sort_by_key(|login| login.id);
        all.dedup_by_key(|login| login.id);
        all
    }

    /// Tasks and logins of `identity` that began at or before this time may have been evicted.
    #[must_use]
    pub fn receipts_forgotten_until(&self, identity: &IdentityName) -> Option<Time> {
        self.retentions.get(identity)?.forgotten_until
    }

    /// The start time of the declared task's run that was in progress at `at`, or had ended shortly before.
    pub(crate) fn declared_run(&self, identity: &IdentityName, task: &str, at: Time) -> Option<Time> {
        let name: TaskName = task.parse().ok()?;
        let current = self.tasks.get(&name).filter(|row| row.identity == *identity && row.started <= at);
        let archived = || {
            let earliest = Time(at.0.saturating_sub(caps::TASK_MAX.0 + caps::RUN_PAUSE.0));
            let keys =
                (identity.clone(), earliest, String::new())..=(identity.clone(), at, format!("task/{name}"));
            self.kept_records.range(keys).rev().find_map(|(_, row)| match row {
                KeptRecord::Task(it) => (it.name == name).then_some((it.started, it.ends)),
                KeptRecord::Login(_) => None,
            })
        };
        let (started, ends) =
            current.map(|row| (row.started, row.ended.unwrap_or(row.ends))).or_else(archived)?;
        (at.since(ends) <= caps::RUN_PAUSE).then_some(started)
    }

    /// Finishes a step of a grant, and records where a lease's login was tested.
    pub(super) fn finish_grant_with_places(&mut self, id: GrantId, outcome: &StepOutcome) -> Outcome {
        let is_proof = id.is_lease() && self.known_grant(id)?.stage == GrantStage::ProveRefused;
        let (true, StepOutcome::Seen { note, places }) = (is_proof, outcome) else {
            return self.finish_grant(id, outcome);
        };
        let effect = self.finish_grant(id, &StepOutcome::Done { note: note.clone() })?;
        let mut places: Vec<AtPlace> = places.iter().map(|observation| observation.at.clipped()).collect();
        // If the list is truncated, keep the places that did not refuse the login.
        places.sort_by_key(|at| at.found == PlaceStatus::Refused);
        places.truncate(caps::PLACES);
        for at in places.iter_mut().filter(|at| at.found == PlaceStatus::Refused) {
            at.note = String::new();
        }
        self.tried_places.put(id, TriedPlaces { places });
        Ok(effect)
    }

    /// Archives a lease's login. Must be called before the grant or any of its related rows is removed.
    pub(crate) fn keep_login(&mut self, id: GrantId) {
        let Some(login) = self.grants.get(&id).and_then(|row| self.login_record(row)) else { return };
        if self.tried_places.contains(&id) {
            self.tried_places.remove(&id);
        }
        let key = (login.lease.identity.clone(), login.issued, format!("lease/{id}"));
        self.keep(key, KeptRecord::Login(Box::new(login)));
    }

    /// Archives a task. Must be called before the task is removed or replaced by another run.
    pub(super) fn keep_task(&mut self, name: &TaskName) {
        let Some(task) = self.tasks.get(name).map(TaskRecord::from) else { return };
        let key = (task.identity.clone(), task.started, format!("task/{name}"));
        self.keep(key, KeptRecord::Task(Box::new(task)));
    }

    fn login_record(&self, grant: &Grant) -> Option<LoginRecord> {
        let measured = self.usage_of(grant.id);
        let failure = grant.progress.retry.last.as_ref().filter(|_| !grant.stage.is_terminal());
        let notes = grant.notes.iter().chain(failure.map(|last| &last.message));
        Some(LoginRecord {
            id: grant.id,
            lease: grant.lease.clone()?,
            target: grant.target.clone(),
            role: grant.role.clone(),
            may: grant.may.clone(),
            requester: grant.requester.clone(),
            origin: self.origin_of(grant.id).cloned(),
            username: grant.principal.clone(),
            issued: grant.requested,
            ended: grant.ended.clone(),
            refused: grant.refused,
            places: self.tried_places.get(&grant.id).map(|row| row.places.clone()).unwrap_or_default(),
            is_over: grant.stage.is_terminal(),
            notes: notes.filter(|note| !note.is_empty()).cloned().collect(),
            granted: measured.map(|it| it.granted.clone()).unwrap_or_default(),
            usage: measured.map(|it| it.usage.clone()),
            unlisted: measured.map_or(0, |it| it.unlisted),
        })
    }

    fn keep(&mut self, key: <KeptRecord as Row>::Key, record: KeptRecord) {
        if self.level() < Level::THIRD || self.kept_records.contains(&key) {
            return;
        }
        let mut retention = self.retentions.get(&key.0).cloned().unwrap_or_default();
        retention.bytes += record.bytes();
        self.retentions.put(key.0.clone(), retention);
        self.kept_records.put(key, record);
        self.forget_records(caps::RECEIPT_BYTES);
    }

    /// Evicts records until they fit in `max_bytes`. The identity that uses the most space loses its oldest record, so
    /// that a busy identity cannot evict the records of others.
    pub(crate) fn forget_records(&mut self, max_bytes: u64) {
        while self.retentions.values().map(|row| row.bytes).sum::<u64>() > max_bytes {
            let Some((identity, row)) = self.retentions.iter().max_by_key(|(_, row)| row.bytes) else {
                return;
            };
            let first = (identity.clone(), Time(0), String::new());
            let oldest = self.kept_records.range(first..).next().filter(|(key, _)| key.0 == *identity);
            let Some((key, record)) = oldest else { return };
            let bytes = row.bytes.saturating_sub(record.bytes());
            let (key, forgotten_until) = (key.clone(), row.forgotten_until.max(Some(key.1)));
            self.kept_records.remove(&key);
            if bytes == 0 && !self.identities.contains(&key.0) {
                self.retentions.remove(&key.0);
            } else {
                self.retentions.put(key.0, Retention { bytes, forgotten_until });
            }
        }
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

impl KeptRecord {
    fn bytes(&self) -> u64 {
        crate::stored::encode(self, Self::SINCE).len() as u64
    }
}
