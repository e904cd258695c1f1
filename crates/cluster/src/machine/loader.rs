//! Builds a state from lists of records. Several threads decode and hash the lists, and another collects the results in
//! order, while the caller keeps reading.

use std::{
    io,
    num::NonZero,
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread::{self, JoinHandle},
};

use bytes::Bytes;
use model::{State, StatePart, table::RowRecordRef};

use super::{RestoreError, compression, store::NewestLists};
use crate::disk::invalid_data;

/// Maximum number of decoder threads. Hosts with fewer cores use fewer.
const MAX_DECODERS: usize = 4;
/// Capacity of each decoder's input and output queues.
const QUEUE_CAPACITY: usize = 2;

/// A compressed list of records.
pub(crate) struct RecordList {
    /// The number of the list in the change store, or 0 for a list from a snapshot. See [`NewestLists`].
    pub(crate) number: u64,
    pub(crate) body: Bytes,
}

impl RecordList {
    /// Wraps the body of a snapshot frame.
    pub(crate) const fn from_snapshot_frame(body: Bytes) -> Self {
        Self { number: 0, body }
    }

    /// Decodes the list, skipping records that a newer list replaces.
    pub(crate) fn decode(&self, newest: &NewestLists) -> Result<StatePart, RestoreError> {
        let list = compression::decompress(&self.body)?;
        let mut part = StatePart::default();
        for record in postcard::from_bytes::<Vec<RowRecordRef<'_>>>(&list).map_err(invalid_data)? {
            if newest.is_newest(self.number, record.table, record.key) {
                part.add_record(record)?;
            }
        }
        Ok(part)
    }
}

#[derive(Debug)]
pub(crate) struct StateLoader {
    /// Lists are distributed round-robin, and the results are collected in the same order.
    decoders: Vec<SyncSender<RecordList>>,
    threads: Vec<JoinHandle<()>>,
    next: usize,
    collector: JoinHandle<Result<(State, u64), RestoreError>>,
}

impl StateLoader {
    pub(crate) fn start() -> io::Result<Self> {
        Self::start_with(NewestLists::default())
    }

    pub(crate) fn start_with(newest: NewestLists) -> io::Result<Self> {
        let newest = Arc::new(newest);
        let count = thread::available_parallelism().map_or(1, NonZero::get).min(MAX_DECODERS);
        let (mut decoders, mut threads, mut decoded) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..count {
            let (list_sender, list_receiver) = sync_channel::<RecordList>(QUEUE_CAPACITY);
            let (part_sender, part_receiver) = sync_channel(QUEUE_CAPACITY);
            let newest = Arc::clone(&newest);
            let decode = move || {
                for list in list_receiver {
                    // The collector exits at the first error.
                    if part_sender.send(list.decode(&newest)).is_err() {
                        return;
                    }
                }
            };
            threads.push(thread::Builder::new().name("state-decoder".into()).spawn(decode)?);
            decoders.push(list_sender);
            decoded.push(part_receiver);
        }
        let collector =
            thread::Builder::new().name("state-loader".into()).spawn(move || collect_parts(&decoded))?;
        Ok(Self { decoders, threads, next: 0, collector })
    }

    /// Queues a list, blocking while the queue is full. Returns false once loading has stopped; [`Self::finish`] then
    /// returns the error.
    pub(crate) fn push(&mut self, list: RecordList) -> bool {
        let decoder = &self.decoders[self.next];
        self.next = (self.next + 1) % self.decoders.len();
        decoder.send(list).is_ok()
    }

    /// Returns the state and its number of records.
    pub(crate) fn finish(self) -> Result<(State, u64), RestoreError> {
        drop(self.decoders);
        let loaded = self.collector.join().unwrap_or(Err(RestoreError::Panicked));
        // The collector cannot distinguish a decoder that panicked from one that finished.
        let none_panicked = self.threads.into_iter().map(JoinHandle::join).all(|joined| joined.is_ok());
        if none_panicked { loaded } else { Err(RestoreError::Panicked) }
    }
}

/// Collects the results round-robin until it reaches a decoder that has finished.
fn collect_parts(
    decoded: &[Receiver<Result<StatePart, RestoreError>>],
) -> Result<(State, u64), RestoreError> {
    let mut loading = model::StateLoader::default();
    let mut records = 0;
    for decoder in decoded.iter().cycle() {
        let Ok(next) = decoder.recv() else { break };
        let part = next?;
        records += part.count_records();
        loading.merge_part(part);
    }
    Ok((loading.finish(), records))
}

#[cfg(test)]
mod tests {
    use model::{
        resource::identity::Identity,
        table::{Row as _, RowRecord},
        time::Time,
    };

    use super::*;

    fn row(number: u64) -> RowRecord {
        let identity = Identity {
            name: format!("row-{number:05}").parse().unwrap(),
            owner: "team".into(),
            purpose: String::new(),
            workload: String::new(),
            environment: String::new(),
            review_by: Time(number),
            authentication: None,
            autonomy: model::resource::identity::Autonomy::default(),
            hours: None,
            keys_from: None,
            declared_tasks: None,
            api_access: None,
        };
        // Encode it as a table does, which omits trailing fields that have default values.
        let mut value = postcard::to_vec(&identity).unwrap();
        assert_eq!(value.split_off(value.len() - 3), [0, 0, 0]);
        RowRecord { table: Identity::TAG, key: postcard::to_vec(&identity.name).unwrap(), value: Some(value) }
    }

    fn list(rows: &[RowRecord]) -> RecordList {
        RecordList::from_snapshot_frame(
            compression::compress(&postcard::to_vec(rows).unwrap()).unwrap().into(),
        )
    }

    #[test]
    fn loading_lists_yields_the_same_state_as_loading_their_records() {
        let rows: Vec<_> = (0..3_000).map(row).collect();
        let whole = State::load::<RestoreError>(rows.iter().cloned().map(Ok)).unwrap();
        for size in [13, 1_000, 5_000] {
            let mut loader = StateLoader::start().unwrap();
            for chunk in rows.chunks(size) {
                assert!(loader.push(list(chunk)));
            }
            let (state, records) = loader.finish().unwrap();
            assert_eq!((state.digest(), records), (whole.digest(), 3_000), "{size} in a list");
        }
    }

    #[test]
    fn loading_no_lists_yields_an_empty_state() {
        let (state, records) = StateLoader::start().unwrap().finish().unwrap();
        assert_eq!((state.digest(), records), (State::default().digest(), 0));
    }

    #[test]
    fn an_undecodable_list_stops_loading() {
        let mut loader = StateLoader::start().unwrap();
        loader.push(list(&[row(1)]));
        loader.push(RecordList::from_snapshot_frame(vec![9, 9, 9].into()));
        while loader.push(list(&[row(2)])) {}
        assert!(matches!(loader.finish(), Err(RestoreError::Io(_))));
    }
}
