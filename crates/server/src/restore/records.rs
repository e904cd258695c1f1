//! The records of consumers, compared with the ledger, the backup and each other. They must agree on every revision.

use std::path::{Path, PathBuf};

use model::{
    State,
    feed::event::Event,
    ledger::{FeedRecord, FeedRecordError, LedgerFact},
    name::ConsumerName,
};

use super::{LedgerSource, RestoreError, consumer_file};

/// A consumer's own record of the feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerRecord {
    /// The consumer that wrote the record, if known. The events in the record then count as delivered to it.
    pub consumer: Option<ConsumerName>,
    pub path: PathBuf,
}

pub(super) struct ConsumerRecordSet<'a> {
    by_path: Vec<(&'a Path, FeedRecord)>,
    pub(super) merged: FeedRecord,
}

impl<'a> ConsumerRecordSet<'a> {
    pub(super) fn read(inputs: &'a [ConsumerRecord]) -> Result<Self, RestoreError> {
        let mut records = Self { by_path: Vec::new(), merged: FeedRecord::default() };
        for ConsumerRecord { consumer, path } in inputs {
            let unusable = |source| RestoreError::InvalidRecord { file: path.clone(), source };
            let mut record = consumer_file::read(path).map_err(unusable)?;
            if let Some(consumer) = consumer {
                record.mark_delivered_to(consumer.clone());
            }
            records.add(path, record)?;
        }
        Ok(records)
    }

    fn add(&mut self, path: &'a Path, record: FeedRecord) -> Result<(), RestoreError> {
        self.merged.merge(record.clone()).map_err(|source| match source {
            FeedRecordError::Contradiction(revision) => {
                let find_event = |source_record: &FeedRecord| {
                    source_record.events().find(|event| event.revision == revision).cloned()
                };
                let event = find_event(&record);
                let other = event.and_then(|event| self.find_contradicting(&event)).unwrap_or(path);
                RestoreError::Contradiction { revision, file: path.to_owned(), other: quote_path(other) }
            }
            FeedRecordError::NumberOutOfRange { .. }
            | FeedRecordError::InvalidSubject(_)
            | FeedRecordError::TooManyEvents => RestoreError::IncompatibleRecords(source),
        })?;
        self.by_path.push((path, record));
        Ok(())
    }

    /// Fails if the backup or the ledger has a different event than the records for the same revision.
    pub(super) fn check_consistent(
        &self,
        state: &State,
        newest: Option<&LedgerSource>,
    ) -> Result<(), RestoreError> {
        if self.by_path.is_empty() {
            return Ok(());
        }
        for event in state.events().values() {
            self.check_event(event, || "the backup".to_owned())?;
        }
        let Some(newest) = newest else { return Ok(()) };
        for entry in newest.entries_after(0)? {
            if let LedgerFact::Event(event) = entry?.statement()?.fact {
                self.check_event(&event, || quote_path(&newest.path))?;
            }
        }
        Ok(())
    }

    fn check_event(&self, event: &Event, other: impl FnOnce() -> String) -> Result<(), RestoreError> {
        match self.find_contradicting(event) {
            Some(path) => {
                let (revision, file) = (event.revision, path.to_owned());
                Err(RestoreError::Contradiction { revision, file, other: other() })
            }
            None => Ok(()),
        }
    }

    /// Returns the path of a record that has a different event for this revision.
    fn find_contradicting(&self, event: &Event) -> Option<&'a Path> {
        self.by_path.iter().find(|(_, record)| record.contradicts(event)).map(|(path, _)| *path)
    }
}

fn quote_path(path: &Path) -> String {
    format!("`{}`", path.display())
}
