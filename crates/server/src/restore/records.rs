//! The records of consumers, compared with the ledger, the backup and each other. They must agree on every revision.

use std::path::{Path, PathBuf};

use model::{
    State,
    feed::event::Event,
    ledger::{FeedRecord, LedgerFact, LedgerHead, RecordError},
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

pub(super) struct Records<'a> {
    each: Vec<(&'a Path, FeedRecord)>,
    pub(super) all: FeedRecord,
}

impl<'a> Records<'a> {
    pub(super) fn read(inputs: &'a [ConsumerRecord]) -> Result<Self, RestoreError> {
        let mut records = Self { each: Vec::new(), all: FeedRecord::default() };
        for ConsumerRecord { consumer, path } in inputs {
            let unusable = |source| RestoreError::Record { file: path.clone(), source };
            let mut record = consumer_file::read(path).map_err(unusable)?;
            if let Some(consumer) = consumer {
                record.handed_to(consumer.clone());
            }
            records.add(path, record)?;
        }
        Ok(records)
    }

    fn add(&mut self, path: &'a Path, record: FeedRecord) -> Result<(), RestoreError> {
        self.all.join(record.clone()).map_err(|source| match source {
            RecordError::Contradiction(revision) => {
                let find_event = |source_record: &FeedRecord| {
                    source_record.events().find(|event| event.revision == revision).cloned()
                };
                let event = find_event(&record);
                let other = event.and_then(|event| self.contradicting(&event)).unwrap_or(path);
                RestoreError::Contradicted { revision, file: path.to_owned(), other: quoted(other) }
            }
            RecordError::Number { .. } | RecordError::Subject(_) | RecordError::TooMany => {
                RestoreError::Together(source)
            }
        })?;
        self.each.push((path, record));
        Ok(())
    }

    /// Fails if the backup or the ledger has a different event than the records for the same revision.
    pub(super) fn check(&self, state: &State, newest: Option<&LedgerSource>) -> Result<(), RestoreError> {
        if self.each.is_empty() {
            return Ok(());
        }
        for event in state.events().values() {
            self.check_event(event, || "the backup".to_owned())?;
        }
        let Some(newest) = newest else { return Ok(()) };
        for entry in newest.entries_behind(LedgerHead::default())? {
            if let LedgerFact::Event(event) = entry?.statement()?.what {
                self.check_event(&event, || quoted(&newest.path))?;
            }
        }
        Ok(())
    }

    fn check_event(&self, event: &Event, other: impl FnOnce() -> String) -> Result<(), RestoreError> {
        match self.contradicting(event) {
            Some(path) => {
                let (revision, file) = (event.revision, path.to_owned());
                Err(RestoreError::Contradicted { revision, file, other: other() })
            }
            None => Ok(()),
        }
    }

    /// Returns the path of a record that has a different event for this revision.
    fn contradicting(&self, event: &Event) -> Option<&'a Path> {
        self.each.iter().find(|(_, record)| record.contradicts(event)).map(|(path, _)| *path)
    }
}

fn quoted(path: &Path) -> String {
    format!("`{}`", path.display())
}
