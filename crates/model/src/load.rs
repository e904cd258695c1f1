//! Loads a state in parts, which here are batches of rows from any tables. Parts can be decoded and hashed in
//! parallel, and are merged in order.

use crate::{
    State,
    table::{LoadError, RowRecordRef},
};

/// Decoded and hashed rows, ready to merge.
#[derive(Default)]
pub struct StatePart(State);

impl StatePart {
    /// Decodes and hashes a row.
    ///
    /// # Errors
    /// Fails if the record belongs to an unknown table or cannot be decoded.
    pub fn add_record(&mut self, record: RowRecordRef<'_>) -> Result<(), LoadError> {
        self.0.load_record(record)
    }

    #[must_use]
    pub fn count_records(&self) -> u64 {
        self.0.count_records()
    }
}

#[derive(Default)]
pub struct StateLoader {
    state: State,
    /// Whether a row was loaded more than once. If so, the data derived from its earlier value is stale.
    has_replaced: bool,
}

impl StateLoader {
    /// Merges rows and indexes them at once, while later parts are still decoding.
    pub fn merge_part(&mut self, StatePart(rows): StatePart) {
        self.state.extend_derived(&rows);
        self.has_replaced |= !self.state.merge_rows(rows);
    }

    #[must_use]
    pub fn finish(mut self) -> State {
        // An unconfirmed restore suspends many timers, but only the part with the restore's row knew about it.
        if self.has_replaced || self.state.is_observing() {
            self.state.rebuild_derived();
        }
        // This index needs the target of each job, which may have been in a different part than the job.
        self.state.rebuild_untried_endings();
        self.state.finish_loading_audit();
        self.state
    }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::*;
    use crate::{
        resource::identity::{Autonomy, Identity},
        table::{Row as _, RowRecord},
        time::Time,
    };

    fn record(name: &str, review_by: u64) -> RowRecord {
        let identity = Identity {
            name: name.parse().unwrap(),
            owner: "team".into(),
            purpose: String::new(),
            workload: String::new(),
            environment: String::new(),
            review_by: Time(review_by),
            authentication: None,
            autonomy: Autonomy::default(),
            hours: None,
            keys_from: None,
            declared_tasks: None,
            api_access: None,
        };
        RowRecord {
            table: Identity::TAG,
            key: postcard::to_vec(&identity.name).unwrap(),
            value: Some(postcard::to_vec(&identity).unwrap()),
        }
    }

    fn part(records: &[RowRecord]) -> Result<StatePart, LoadError> {
        let mut part = StatePart::default();
        records.iter().try_for_each(|record| part.add_record(record.into()))?;
        assert_eq!(part.count_records(), records.len() as u64);
        Ok(part)
    }

    fn load(parts: &[&[RowRecord]]) -> State {
        let mut loader = StateLoader::default();
        for records in parts {
            loader.merge_part(part(records).unwrap());
        }
        loader.finish()
    }

    #[test]
    fn loading_in_parts_gives_the_same_state() {
        let records: Vec<_> = (0..50).map(|number| record(&format!("row-{number:02}"), number)).collect();
        let expected = State::load::<LoadError>(records.iter().cloned().map(Ok)).unwrap();
        for size in [1, 7, 50] {
            let loaded = load(&records.chunks(size).collect::<Vec<_>>());
            assert_eq!(loaded.digest(), expected.digest());
            assert_eq!(loaded.count_records(), 50);
            loaded.assert_derived();
        }
    }

    #[test]
    fn a_later_row_replaces_an_earlier_one() {
        let (early, late) = (record("row", 1), record("row", 2));
        let loaded = load(&[&[early], slice::from_ref(&late)]);
        assert_eq!(loaded.digest(), load(&[slice::from_ref(&late)]).digest());
        loaded.assert_derived();
    }

    #[test]
    fn a_record_that_does_not_decode_is_an_error() {
        let unknown = RowRecord { table: 254, ..record("row", 1) };
        assert_eq!(part(&[unknown]).err(), Some(LoadError::UnknownTable(254)));
        let truncated = RowRecord { value: Some(vec![3]), ..record("row", 1) };
        assert_eq!(part(&[truncated]).err(), Some(LoadError::Undecodable { table: Identity::TAG }));
    }
}
