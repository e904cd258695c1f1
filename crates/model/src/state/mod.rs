//! The replicated state: its tables, the data derived from them, and the entry points that apply commands.

pub(crate) mod appended_fields;

use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use crate::{
    audit::{AuditHead, AuditLog},
    command::StampedCommand,
    feed::backlog::BacklogIndex,
    hooks::{FeatureTables, FeatureTimer},
    index::SecondaryIndex,
    ledger::LedgerEntry,
    level::Level,
    name::{ConsumerName, GrantId, RotationId, ScheduleName},
    outcome::CommandOutcome,
    process::attempt::Job,
    stored,
    table::{
        LoadError, PreviousRow, Records, Row, RowRecord, RowRecordRef, StateDigest, Table, group::HasTable,
    },
    time::{Span, Time},
};

/// Monotonic counters, and the few values that belong to no table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateCounters {
    /// Model time: the latest command timestamp applied so far.
    pub now: Time,
    /// The number of the last rotation.
    pub rotations: u64,
    /// The number of the last revocation.
    pub revocations: u64,
    /// The number of the last grant.
    pub grants: u64,
    /// The last fencing number issued.
    pub fence: u64,
    /// The revision of the last event.
    pub revision: u64,
    /// The head of the audit chain.
    pub audit: AuditHead,
    /// Always 0. It keeps the positions of later fields.
    unused: u8,
    /// The number of the last lease.
    pub leases: u64,
    /// The number of the last finding.
    pub findings: u64,
    /// When the model time was last found to be ahead of the leader's clock, and by how much.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub clock_lead: Option<(Time, Span)>,
}

impl Row for StateCounters {
    type Key = u8;
    const TAG: u8 = 0;
    const IN_AUDIT_DIGEST: bool = false;
}

impl StateCounters {
    /// Advances the grant or lease counter to `id`, so that the number is not issued again.
    pub(crate) fn reserve_grant_id(&mut self, id: GrantId) {
        let last = if id.is_lease() { &mut self.leases } else { &mut self.grants };
        *last = id.number().max(*last);
    }
}

/// A timer, which a tick fires once it is due.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// A schedule falls due.
    Schedule(ScheduleName),
    /// An attempt times out, a retry delay elapses, an overlap ends or a grant expires.
    Job(Job),
    /// An event's deadline passes.
    Event(u64),
    /// A consumer's temporary waiver expires.
    Waivers(ConsumerName),
    /// A consumer job was not renewed within its `ttl`.
    ConsumerJob(crate::process::consumer_job::ConsumerJobKey),
    /// An instance of a consumer was not reported as connected in time.
    Instance(crate::feed::instance::InstanceKey),
    Feature(FeatureTimer),
}

/// Declares the state with the tables of each part, in load and write order. The engine's feature level comes early, so that
/// an older build stops before it reaches tables that it does not know.
macro_rules! state_with_parts {
    ($($part:ident: $parts:ty,)*) => {
        /// The replicated state. Clones share structure, so they are cheap.
        #[derive(Clone, Default)]
        pub struct State {
            /// The counters, under key 0.
            meta: Table<StateCounters>,
            $(pub(crate) $part: $parts,)*
            pub(crate) audit: AuditLog,
            /// Ledger entries that have not been drained yet.
            pub(crate) pending_ledger_entries: Vec<LedgerEntry>,
            /// Derived: the row of `meta`, written back after each command or batch of commands.
            pub(crate) counters: StateCounters,
            /// Derived: all timers, ordered by due time.
            pub(crate) timers: OrdSet<(Time, Timer)>,
            /// Derived: jobs that have not finished.
            pub(crate) open: OrdSet<Job>,
            /// Derived: jobs whose next step has not begun, ordered by its earliest start time.
            pub(crate) waiting: OrdSet<(Time, Job)>,
            /// Derived: the waiting jobs whose next step ends a revoked value.
            pub(crate) waiting_endings: OrdSet<(crate::process::attempt::Step, Time, Job)>,
            /// Derived: those of them that wait for their first attempt, ordered by target and by when they became due.
            pub(crate) untried_endings: OrdSet<(crate::name::TargetName, Time, Job)>,
            /// Derived: jobs with an attempt in flight.
            pub(crate) begun: OrdSet<Job>,
            /// Derived: open rotations whose new version was announced for consumers to acknowledge.
            pub(crate) announced: OrdSet<RotationId>,
            /// Derived: secondary indexes.
            pub(crate) index: SecondaryIndex,
            /// Derived: the consumers with outstanding events, as of the last [`State::drain_changes`].
            pub(crate) backlog: BacklogIndex,
        }

        impl State {
            fn records_with(&self, audit: impl Iterator<Item = RowRecord>) -> impl Iterator<Item = RowRecord> {
                let tables: Vec<Records<'_>> = vec![Box::new(self.meta.records()), $(Box::new(self.$part.records()),)*];
                tables.into_iter().flatten().chain(audit)
            }

            /// The digest that audit records store. It leaves out the audit log; see also [`Row::IN_AUDIT_DIGEST`].
            pub(crate) fn content_digest(&self) -> [u8; 32] {
                let mut digest = StateDigest::default();
                $(self.$part.add_content_digest(&mut digest);)*
                digest.to_bytes()
            }
        }

        /// Runs an expression on every table.
        macro_rules! each_table {
            (read $state:ident, $each:ident => $do:expr) => {
                { let $each = &$state.meta; $do }
                $({ let $each = &$state.$part; $do })*
                { let $each = &$state.audit; $do }
            };
            (write $state:ident, $each:ident => $do:expr) => {
                { let $each = &mut $state.meta; $do }
                $({ let $each = &mut $state.$part; $do })*
                { let $each = &mut $state.audit; $do }
            };
            (merge $state:ident, $loaded:ident, $each:ident, $other:ident => $do:expr) => {
                { let ($each, $other) = (&mut $state.meta, $loaded.meta); $do }
                $({ let ($each, $other) = (&mut $state.$part, $loaded.$part); $do })*
                { let ($each, $other) = (&mut $state.audit, $loaded.audit); $do }
            };
        }
    };
}

state_with_parts! {
    engine: crate::engine::Tables,
    resource: crate::resource::Tables,
    rotation: crate::process::rotation::Tables,
    grant: crate::process::grant::Tables,
    consumer_job: crate::process::consumer_job::Tables,
    feed: crate::feed::Tables,
    access: crate::access::Tables,
    cluster: crate::cluster::Tables,
    restore: crate::restore::Tables,
    ledger: crate::ledger::Tables,
    finding: crate::finding::Tables,
    history: crate::history::Tables,
    retention: crate::retention::Tables,
    features: FeatureTables,
}

impl State {
    /// Applies one command. This is deterministic. Invalid input returns a refusal and never panics.
    pub fn apply(&mut self, stamped: &StampedCommand) -> CommandOutcome {
        let outcome = crate::engine::apply(self, stamped);
        self.write_counters();
        outcome
    }

    /// Applies a batch of commands that were committed together. The result is the same as applying them one by one.
    pub fn apply_all(&mut self, commands: &[StampedCommand]) -> Vec<CommandOutcome> {
        let outcomes = commands.iter().map(|stamped| crate::engine::apply(self, stamped)).collect();
        self.write_counters();
        outcomes
    }

    /// Takes the records written or removed since the last call, to be persisted in order.
    pub fn drain_changes(&mut self) -> Vec<RowRecord> {
        let mut records = Vec::new();
        each_table!(write self, table => table.drain_changes(&mut records));
        // The index keeps clones of two tables. They are taken after the drain, which would otherwise have to copy them.
        let (consumers, events) = (self.consumers().clone(), self.events().clone());
        self.backlog.catch_up(&consumers, &events);
        records
    }

    /// Returns the whole state as one record per row, in the form that [`State::load`] accepts.
    pub fn records(&self) -> impl Iterator<Item = RowRecord> {
        self.records_with(self.audit.records())
    }

    /// Like [`State::records`], but keeps audit records in their compact groups, which is much faster and smaller.
    pub fn grouped_records(&self) -> impl Iterator<Item = RowRecord> {
        self.records_with(self.audit.groups())
    }

    /// Builds a state from records.
    ///
    /// # Errors
    /// Fails if a record belongs to an unknown table or cannot be decoded.
    pub fn load<E: From<LoadError>>(
        records: impl IntoIterator<Item = Result<RowRecord, E>>,
    ) -> Result<Self, E> {
        let mut state = Self::default();
        for record in records {
            state.load_record((&record?).into())?;
        }
        state.finish_loading_audit();
        state.rebuild_derived();
        Ok(state)
    }

    #[must_use]
    pub fn count_records(&self) -> u64 {
        let mut count = 0;
        each_table!(read self, table => count += table.len() as u64);
        if self.audit.is_detached() { count - self.audit.len() as u64 } else { count }
    }

    /// The digest over all tables: equal content gives equal digests on every replica.
    #[must_use]
    pub fn digest(&self) -> StateDigest {
        let mut digest = StateDigest::default();
        each_table!(read self, table => digest.add(table.digest()));
        digest
    }

    /// Moves the rows of `part` into this state, without derived data. Returns whether all rows were new.
    pub(crate) fn merge_rows(&mut self, part: Self) -> bool {
        let mut are_new = true;
        each_table!(merge self, part, table, other => are_new &= table.merge_rows(other));
        are_new
    }

    pub(crate) fn load_record(&mut self, record: RowRecordRef<'_>) -> Result<(), LoadError> {
        // A backup also has audit records and ledger entries. From level 4 on they are not part of the state, so skip them.
        let is_history = self.audit.has_tag(record.table) || record.table == LedgerEntry::BACKUP_TAG;
        if is_history && self.level() >= Level::FOURTH {
            return Ok(());
        }
        each_table!(write self, table => if table.has_tag(record.table) {
            table.load(record)?;
            return self.check_level();
        });
        Err(LoadError::UnknownTable(record.table))
    }

    fn check_level(&self) -> Result<(), LoadError> {
        let level = self.level();
        if level > Level::NEWEST { Err(LoadError::NewerLevel(level)) } else { Ok(()) }
    }

    pub(crate) fn write_counters(&mut self) {
        if self.meta.get(&0) != Some(&self.counters) {
            self.meta.put(0, self.counters.clone());
        }
    }

    /// The counters as they were last written.
    pub(crate) fn stored_counters(&self) -> Option<&StateCounters> {
        self.meta.get(&0)
    }

    /// Takes the keys of a table that the last command has changed, each with its previous row.
    pub(crate) fn take_previous_rows<V: Row>(&mut self) -> Vec<PreviousRow<V>>
    where
        Self: HasTable<V>,
    {
        HasTable::take_changed(self)
    }
}

impl crate::table::HasTag<{ StateCounters::TAG }> for State {}
impl crate::table::HasTag<{ <crate::audit::AuditRecord as Row>::TAG }> for State {}
impl crate::table::HasTag<{ crate::audit::AUDIT_GROUPS_TAG }> for State {}
impl crate::table::HasTag<{ crate::ledger::LedgerEntry::BACKUP_TAG }> for State {}
