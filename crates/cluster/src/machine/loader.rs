//! Builds a state from lists of its records. Several threads decode and hash them and another one collects the results
//! in order, while the caller reads on.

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
use model::{Part, State, table::RecordRef};

use super::{RestoreError, compression, store::NewestLists};
use crate::disk::invalid_data;

/// Fewer where there are fewer cores.
const DECODERS_MAX: usize = 4;
/// Lists that wait for a decoder, and decoded ones that wait to be collected.
const WAITING: usize = 2;

/// A compressed list of records.
pub(crate) struct RecordList {
    /// The number of the list in a store, see [`NewestLists`].
    pub(crate) number: u64,
    pub(crate) body: Bytes,
}

impl RecordList {
    /// The body of a frame of a snapshot.
    pub(crate) const fn of_snapshot(body: Bytes) -> Self {
        Self { number: 0, body }
    }

    /// Leaves out the records that a newer list replaces.
    pub(crate) fn decode(&self, newest: &NewestLists) -> Result<Part, RestoreError> {
        let list = compression::decompress(&self.body)?;
        let mut part = Part::default();
        for record in postcard::from_bytes::<Vec<RecordRef<'_>>>(&list).map_err(invalid_data)? {
            if newest.is_newest(self.number, record.table, record.key) {
                part.add(record)?;
            }
        }
        Ok(part)
    }
}

#[derive(Debug)]
pub(crate) struct StateLoader {
    /// Lists go to the decoders in turn, and the results are collected in the same order.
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
        let count = thread::available_parallelism().map_or(1, NonZero::get).min(DECODERS_MAX);
        let (mut decoders, mut threads, mut decoded) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..count {
            let (lists, waiting) = sync_channel::<RecordList>(WAITING);
            let (parts, out) = sync_channel(WAITING);
            let newest = Arc::clone(&newest);
            let decode = move || {
                for list in waiting {
                    // The collector ends at the first error.
                    if parts.send(list.decode(&newest)).is_err() {
                        return;
                    }
                }
            };
            threads.push(thread::Builder::new().name("state-decoder".into()).spawn(decode)?);
            decoders.push(lists);
            decoded.push(out);
        }
        let collector =
            thread::Builder::new().name("state-loader".into()).spawn(move || collect(&decoded))?;
        Ok(Self { decoders, threads, next: 0, collector })
    }

    /// Queues a list, and blocks while the queue is full. Returns false once loading has stopped; [`Self::finish`] says why.
    pub(crate) fn push(&mut self, list: RecordList) -> bool {
        let decoder = &self.decoders[self.next];
        self.next = (self.next + 1) % self.decoders.len();
        decoder.send(list).is_ok()
    }

    /// The state, and the number of its records.
    pub(crate) fn finish(self) -> Result<(State, u64), RestoreError> {
        drop(self.decoders);
        let loaded = self.collector.join().unwrap_or(Err(RestoreError::Panicked));
        // The collector cannot distinguish a decoder that panicked from one that finished.
        let all_ended = self.threads.into_iter().map(JoinHandle::join).all(|ended| ended.is_ok());
        if all_ended { loaded } else { Err(RestoreError::Panicked) }
    }
}

/// Collects the results until the next decoder in turn has finished.
fn collect(decoded: &[Receiver<Result<Part, RestoreError>>]) -> Result<(State, u64), RestoreError> {
    let mut loading = model::StateLoader::default();
    let mut records = 0;
    for decoder in decoded.iter().cycle() {
        let Ok(next) = decoder.recv() else { break };
        let part = next?;
        records += part.count_records();
        loading.take(part);
    }
    Ok((loading.finish(), records))
}

#[cfg(test)]
mod tests {
    use model::{
        resource::identity::Identity,
        table::{Record, Row as _},
        time::Time,
    };

    use super::*;

    fn row(number: u64) -> Record {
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
        };
        // As a table writes it: without the last fields while they say nothing.
        let mut value = postcard::to_stdvec(&identity).unwrap();
        assert_eq!(value.split_off(value.len() - 3), [0, 0, 0]);
        Record { table: Identity::TAG, key: postcard::to_stdvec(&identity.name).unwrap(), value: Some(value) }
    }

    fn list(rows: &[Record]) -> RecordList {
        RecordList::of_snapshot(compression::compress(&postcard::to_stdvec(rows).unwrap()).unwrap().into())
    }

    #[test]
    fn lists_lead_to_the_state_that_their_records_lead_to() {
        let rows: Vec<_> = (0..3_000).map(row).collect();
        let whole = State::load::<RestoreError>(rows.iter().cloned().map(Ok)).unwrap();
        for size in [13, 1_000, 5_000] {
            let mut loader = StateLoader::start().unwrap();
            for some in rows.chunks(size) {
                assert!(loader.push(list(some)));
            }
            let (state, records) = loader.finish().unwrap();
            assert_eq!((state.digest(), records), (whole.digest(), 3_000), "{size} in a list");
        }
    }

    #[test]
    fn no_list_leads_to_an_empty_state() {
        let (state, records) = StateLoader::start().unwrap().finish().unwrap();
        assert_eq!((state.digest(), records), (State::default().digest(), 0));
    }

    #[test]
    fn a_list_that_does_not_decode_ends_it() {
        let mut loader = StateLoader::start().unwrap();
        loader.push(list(&[row(1)]));
        loader.push(RecordList::of_snapshot(vec![9, 9, 9].into()));
        while loader.push(list(&[row(2)])) {}
        assert!(matches!(loader.finish(), Err(RestoreError::Io(_))));
    }
}
