//! [`Table`]: an ordered map that shares structure between clones, keeps a digest of its content and tracks changed
//! rows. Persistence, snapshots and the digest that replicas compare are all built on it.

pub(crate) mod group;

use std::{borrow::Borrow, collections::BTreeSet, fmt, mem, ops::Deref, sync::Arc};

use imbl::{OrdMap, OrdSet, ordmap::DiffItem};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};

use crate::{level::Level, sealed::Ciphertext, stored};

/// A row type. `TAG` identifies its table; the number is persisted and never reused.
pub trait Row: Clone + Serialize + DeserializeOwned + 'static {
    /// A write clones dozens of neighbouring keys, so the key of a large table must not allocate when it is cloned.
    type Key: Clone + Ord + Serialize + DeserializeOwned;
    const TAG: u8;
    /// The feature level that introduced the table. Tables of level 4 and later must set it, as it selects the encoding.
    const SINCE: Level = Level::FIRST;
    /// Whether changes to this table are recorded in the ledger.
    const IN_LEDGER: bool = false;
    /// Whether audit records cover the table with their digests. They do not cover bookkeeping that a refused command
    /// may change, or that changes without an audit record.
    const IN_AUDIT_DIGEST: bool = true;

    /// The sealed secret in this row, if any.
    fn sealed_secret(&self) -> Option<&Ciphertext> {
        None
    }

    /// Whether the table adds this row to its index of marked rows, so that a search for findings need not read all rows.
    fn is_marked(&self) -> bool {
        false
    }
}

/// The state implements this once for the tag of each table, so a tag that is already taken does not compile.
#[allow(dead_code, reason = "only its implementations matter")]
pub(crate) trait HasTag<const TAG: u8> {}

/// One row as it is persisted or sent in a snapshot, or the deletion of a row.
///
/// In postcard, `serde_bytes` gives the same encoding as a list of numbers, but copies the bytes in one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowRecord {
    /// The table, see [`Row::TAG`].
    pub table: u8,
    /// The key, encoded with postcard.
    #[serde(with = "serde_bytes")]
    pub key: Vec<u8>,
    /// The row, in one of the formats of the module `stored`; `None` if the row was removed.
    #[serde(with = "serde_bytes")]
    pub value: Option<Vec<u8>>,
}

/// Boxed, because one nested iterator type per table would exceed the compiler's limit.
pub(crate) type Records<'a> = Box<dyn Iterator<Item = RowRecord> + Send + 'a>;

/// A borrowed [`RowRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowRecordRef<'a> {
    pub table: u8,
    #[serde(borrow, with = "serde_bytes")]
    pub key: &'a [u8],
    #[serde(borrow, with = "serde_bytes")]
    pub value: Option<&'a [u8]>,
}

impl<'a> From<&'a RowRecord> for RowRecordRef<'a> {
    fn from(record: &'a RowRecord) -> Self {
        Self { table: record.table, key: &record.key, value: record.value.as_deref() }
    }
}

/// The sum of the hashes of all rows. Equal content gives equal digests, regardless of write order.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest([u64; 4]);

impl StateDigest {
    /// The digest as 32 bytes, little-endian words.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (chunk, word) in bytes.as_chunks_mut().0.iter_mut().zip(self.0) {
            *chunk = word.to_le_bytes();
        }
        bytes
    }

    /// The inverse of [`Self::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        let mut words = [0; 4];
        for (word, chunk) in words.iter_mut().zip(bytes.as_chunks::<8>().0) {
            *word = u64::from_le_bytes(*chunk);
        }
        Self(words)
    }

    fn hash_row(table: u8, key: &[u8], value: &[u8]) -> Self {
        let mut hash = Sha256::new();
        hash.update([table]);
        hash.update((key.len() as u64).to_le_bytes());
        hash.update(key);
        hash.update(value);
        Self::from_bytes(hash.finalize().into())
    }

    /// Adds the rows that `other` covers.
    pub fn add(&mut self, other: Self) {
        for (a, b) in self.0.iter_mut().zip(other.0) {
            *a = a.wrapping_add(b);
        }
    }

    /// Removes the rows that `other` covers.
    pub(crate) fn subtract(&mut self, other: Self) {
        for (a, b) in self.0.iter_mut().zip(other.0) {
            *a = a.wrapping_sub(b);
        }
    }
}

impl fmt::Debug for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_bytes().iter().try_for_each(|b| write!(f, "{b:02x}"))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    #[error("record of unknown table {0}")]
    UnknownTable(u8),
    #[error("record of table {table} does not decode")]
    Undecodable { table: u8 },
    /// A newer build wrote it.
    #[error(
        "what is stored is of feature level {0}, and this program knows level {newest} at most: install the newer program again",
        newest = Level::NEWEST
    )]
    NewerLevel(Level),
}

#[derive(Clone)]
pub(crate) struct HashedRow<V> {
    value: V,
    digest: StateDigest,
}

impl<V> PartialEq for HashedRow<V> {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl<V> Deref for HashedRow<V> {
    type Target = V;

    fn deref(&self) -> &V {
        &self.value
    }
}

/// A key that was written or removed, with its previous row.
pub(crate) type PreviousRow<V> = (<V as Row>::Key, Option<Arc<HashedRow<V>>>);

/// The content is behind `Arc`, because every write clones the whole state but changes only a few of its tables.
#[derive(Clone)]
pub struct Table<V: Row>(Arc<TableContent<V>>);

#[derive(Clone)]
struct TableContent<V: Row> {
    /// Rows are behind `Arc`, so a write copies the shared tree nodes on its path, but never the neighbouring rows.
    rows: OrdMap<V::Key, Arc<HashedRow<V>>>,
    digest: StateDigest,
    changes: Vec<RowRecord>,
    /// How many rows hold a secret under each data key.
    sealed_counts: OrdMap<u32, u64>,
    without_fingerprints: u64,
    marked: OrdSet<V::Key>,
    /// Previous values of the rows that the current command changed, if [`Row::IN_LEDGER`].
    previous_rows: Vec<PreviousRow<V>>,
}

impl<V: Row> Default for Table<V> {
    fn default() -> Self {
        Self(Arc::new(TableContent {
            rows: OrdMap::new(),
            digest: StateDigest::default(),
            changes: Vec::new(),
            sealed_counts: OrdMap::new(),
            without_fingerprints: 0,
            marked: OrdSet::new(),
            previous_rows: Vec::new(),
        }))
    }
}

impl<V: Row> Table<V> {
    #[must_use]
    pub fn get(&self, key: &V::Key) -> Option<&V> {
        self.0.rows.get(key).map(|row| &row.value)
    }

    /// Like [`Self::get`], without building a key.
    pub(crate) fn get_by_text(&self, key: &str) -> Option<&V>
    where
        V::Key: Borrow<str>,
    {
        self.0.rows.get(key).map(|row| &row.value)
    }

    #[must_use]
    pub fn contains(&self, key: &V::Key) -> bool {
        self.0.rows.contains_key(key)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&V::Key, &V)> {
        self.0.rows.iter().map(|(key, row)| (key, &row.value))
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &V::Key> {
        self.0.rows.keys()
    }

    pub fn range<R: std::ops::RangeBounds<V::Key>>(
        &self,
        range: R,
    ) -> impl DoubleEndedIterator<Item = (&V::Key, &V)> {
        self.0.rows.range(range).map(|(key, row)| (key, &row.value))
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.0.rows.iter().map(|(_, row)| &row.value)
    }

    /// The rows for which [`Row::is_marked`] holds, in key order.
    pub(crate) fn marked(&self) -> impl Iterator<Item = (&V::Key, &V)> {
        self.0.marked.iter().filter_map(|key| Some((key, self.get(key)?)))
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.rows.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.rows.is_empty()
    }

    #[must_use]
    pub fn digest(&self) -> StateDigest {
        self.0.digest
    }

    /// The digest of the rows in `range`.
    pub(crate) fn digest_of(&self, range: std::ops::RangeInclusive<V::Key>) -> StateDigest {
        let mut digest = StateDigest::default();
        self.0.rows.range(range).for_each(|(_, row)| digest.add(row.digest));
        digest
    }

    pub(crate) fn add_content_digest(&self, digest: &mut StateDigest) {
        if V::IN_AUDIT_DIGEST {
            digest.add(self.0.digest);
        }
    }

    /// How many rows hold a secret that is sealed under this data key.
    #[must_use]
    pub fn count_sealed_under(&self, key: u32) -> u64 {
        self.0.sealed_counts.get(&key).copied().unwrap_or_default()
    }

    /// How many rows hold a sealed secret that carries no fingerprints.
    pub(crate) fn count_without_fingerprints(&self) -> u64 {
        self.0.without_fingerprints
    }

    /// The keys whose rows were added, changed or removed since `earlier`. Rows that both share are not visited.
    pub fn changed_keys<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a V::Key> {
        earlier.0.rows.diff(&self.0.rows).map(|change| match change {
            DiffItem::Add(key, _) | DiffItem::Update { new: (key, _), .. } | DiffItem::Remove(key, _) => key,
        })
    }

    pub(crate) fn put(&mut self, key: V::Key, value: V) {
        let content = Arc::make_mut(&mut self.0);
        let key_bytes = encode(&key);
        let value_bytes = stored::encode(&value, V::SINCE);
        let ledger_key = V::IN_LEDGER.then(|| key.clone());
        let old = content.insert_hashed(key, value, &key_bytes, &value_bytes);
        content.previous_rows.extend(ledger_key.map(|key| (key, old)));
        content.changes.push(RowRecord { table: V::TAG, key: key_bytes, value: Some(value_bytes) });
    }

    /// Updates the row under `key`. Returns `None` if there is no such row.
    pub(crate) fn update<T>(&mut self, key: &V::Key, change: impl FnOnce(&mut V) -> T) -> Option<T> {
        let mut value = self.get(key)?.clone();
        let result = change(&mut value);
        self.put(key.clone(), value);
        Some(result)
    }

    pub(crate) fn remove(&mut self, key: &V::Key) -> Option<V> {
        let content = Arc::make_mut(&mut self.0);
        let row = content.remove(key)?;
        content.changes.push(RowRecord { table: V::TAG, key: encode(key), value: None });
        if V::IN_LEDGER {
            content.previous_rows.push((key.clone(), Some(Arc::clone(&row))));
        }
        Some(Arc::unwrap_or_clone(row).value)
    }

    /// Removes a row that will be stored elsewhere, and returns it with its digest. No deletion is recorded.
    pub(crate) fn take_untracked(&mut self, key: &V::Key) -> Option<(V, StateDigest)> {
        let content = Arc::make_mut(&mut self.0);
        let row = content.remove(key)?;
        let digest = row.digest;
        Some((Arc::unwrap_or_clone(row).value, digest))
    }

    /// Appends the records written or removed since the last call to `into`, in order.
    pub(crate) fn drain_changes(&mut self, into: &mut Vec<RowRecord>) {
        if !self.0.changes.is_empty() {
            into.append(&mut mem::take(&mut Arc::make_mut(&mut self.0).changes));
        }
    }

    /// Takes the keys that were written or removed since the last call, each once, with their previous rows.
    pub(crate) fn take_previous_rows(&mut self) -> Vec<PreviousRow<V>> {
        if self.0.previous_rows.is_empty() {
            return Vec::new();
        }
        let mut previous_rows = mem::take(&mut Arc::make_mut(&mut self.0).previous_rows);
        if previous_rows.len() > 1 {
            let mut seen = BTreeSet::new();
            previous_rows.retain(|(key, _)| seen.insert(key.clone()));
        }
        previous_rows
    }

    /// All rows as records, in key order.
    pub(crate) fn records(&self) -> impl Iterator<Item = RowRecord> {
        self.0.rows.iter().map(|(key, row)| RowRecord {
            table: V::TAG,
            key: encode(key),
            value: Some(stored::encode(&row.value, V::SINCE)),
        })
    }

    /// Moves all rows of `other` into this table. Returns whether all of their keys were new.
    #[inline(never)]
    pub(crate) fn merge_rows(&mut self, other: Self) -> bool {
        let content = Arc::make_mut(&mut self.0);
        let mut are_new = true;
        content.without_fingerprints += other.0.without_fingerprints;
        for (key, rows) in &other.0.sealed_counts {
            *content.sealed_counts.entry(*key).or_default() += rows;
        }
        for (key, row) in every_other_first(other.0.rows.iter()) {
            content.digest.add(row.digest);
            content.update_mark(key, row.is_marked());
            if let Some(old) = content.rows.insert(key.clone(), Arc::clone(row)) {
                content.subtract_row(&old);
                are_new = false;
            }
        }
        are_new
    }

    pub(crate) const fn has_tag(&self, tag: u8) -> bool {
        V::TAG == tag
    }

    /// Loads a record written by [`Table::records`] or [`Table::drain_changes`], without tracking it as a change.
    pub(crate) fn load(&mut self, record: RowRecordRef<'_>) -> Result<(), LoadError> {
        let content = Arc::make_mut(&mut self.0);
        let undecodable = LoadError::Undecodable { table: V::TAG };
        let key: V::Key = postcard::from_bytes(record.key).map_err(|_| undecodable.clone())?;
        match record.value {
            Some(bytes) => {
                let value = stored::decode(bytes, V::SINCE).ok_or(undecodable)?;
                content.insert_hashed(key, value, record.key, bytes);
            }
            None => drop(content.remove(&key)),
        }
        Ok(())
    }
}

impl<V: Row> TableContent<V> {
    fn insert_hashed(
        &mut self,
        key: V::Key,
        value: V,
        key_bytes: &[u8],
        value_bytes: &[u8],
    ) -> Option<Arc<HashedRow<V>>> {
        let digest = StateDigest::hash_row(V::TAG, key_bytes, value_bytes);
        self.digest.add(digest);
        self.without_fingerprints += u64::from(lacks_fingerprints(&value));
        if let Some(key) = value.sealed_secret().and_then(Ciphertext::data_key_id) {
            *self.sealed_counts.entry(key).or_default() += 1;
        }
        self.update_mark(&key, value.is_marked());
        let old = self.rows.insert(key, Arc::new(HashedRow { value, digest }));
        if let Some(old) = &old {
            self.subtract_row(old);
        }
        old
    }

    fn remove(&mut self, key: &V::Key) -> Option<Arc<HashedRow<V>>> {
        let row = self.rows.remove(key)?;
        self.subtract_row(&row);
        self.update_mark(key, false);
        Some(row)
    }

    fn update_mark(&mut self, key: &V::Key, is_marked: bool) {
        match (self.marked.contains(key), is_marked) {
            (false, true) => drop(self.marked.insert(key.clone())),
            (true, false) => drop(self.marked.remove(key)),
            (false, false) | (true, true) => {}
        }
    }

    /// Subtracts a row from the digest and the counts.
    fn subtract_row(&mut self, old: &HashedRow<V>) {
        self.digest.subtract(old.digest);
        self.without_fingerprints -= u64::from(lacks_fingerprints(&old.value));
        let Some(key) = old.value.sealed_secret().and_then(Ciphertext::data_key_id) else { return };
        let remaining = self.sealed_counts.get(&key).map_or(0, |count| count.saturating_sub(1));
        if remaining > 0 {
            self.sealed_counts.insert(key, remaining);
        } else {
            self.sealed_counts.remove(&key);
        }
    }
}

fn lacks_fingerprints(row: &impl Row) -> bool {
    row.sealed_secret().is_some_and(|sealed| !sealed.has_fingerprints())
}

/// Yields every other item, then the rest. Sorted insertion leaves tree nodes half full; the second pass fills
/// them, which halves memory use.
pub(crate) fn every_other_first<T>(items: impl Iterator<Item = T> + Clone) -> impl Iterator<Item = T> {
    items.clone().step_by(2).chain(items.skip(1).step_by(2))
}

/// Encodings up to this size use a fixed buffer, which avoids repeated reallocation.
const STACK_BUFFER_BYTES: usize = 1024;

pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut buffer = [0; STACK_BUFFER_BYTES];
    if let Ok(encoded) = postcard::to_slice(value, &mut buffer) {
        return encoded.to_vec();
    }
    postcard::to_vec(value).expect("rows are plain data, which postcard always encodes into memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Note(String);

    impl Row for Note {
        type Key = u64;
        const TAG: u8 = 250;

        fn is_marked(&self) -> bool {
            self.0 == "x"
        }
    }

    #[test]
    fn marks_follow_writes_loading_and_merging() {
        let marked = |table: &Table<Note>| table.marked().map(|(key, _)| *key).collect::<Vec<_>>();
        let (mut written, mut loaded, mut merged) = (Table::default(), Table::default(), Table::default());
        for (key, text) in [(1, "x"), (2, "x"), (3, "y"), (4, "x"), (2, "y"), (3, "x")] {
            written.put(key, Note(text.into()));
        }
        written.remove(&4);
        let mut records = Vec::new();
        written.drain_changes(&mut records);
        records.iter().for_each(|record| loaded.load(record.into()).unwrap());
        assert!(merged.merge_rows(loaded.clone()));
        assert_eq!([&written, &loaded, &merged].map(marked), [[1, 3]; 3]);
        assert_eq!(written.0.marked.len(), 2);
    }

    #[test]
    fn the_digest_depends_on_content_alone() {
        let (mut a, mut b) = (Table::<Note>::default(), Table::default());
        a.put(1, Note("x".into()));
        a.put(2, Note("y".into()));
        b.put(2, Note("z".into()));
        b.put(2, Note("y".into()));
        b.put(3, Note("gone".into()));
        b.remove(&3);
        b.put(1, Note("x".into()));
        assert_eq!(a.digest(), b.digest());
        b.put(1, Note("w".into()));
        assert_ne!(a.digest(), b.digest());
    }

    #[test]
    fn byte_fields_encode_like_lists_of_numbers() {
        #[derive(Serialize)]
        struct Numbers {
            table: u8,
            key: Vec<u8>,
            value: Option<Vec<u8>>,
        }

        for value in [None, Some(Vec::new()), Some(vec![200; 300]), Some(vec![1; 2 * STACK_BUFFER_BYTES])] {
            let record = RowRecord { table: 3, key: vec![0, 255, 1], value: value.clone() };
            let written = encode(&record);
            assert_eq!(written, encode(&Numbers { table: 3, key: vec![0, 255, 1], value }));
            assert_eq!(postcard::from_bytes::<RowRecordRef<'_>>(&written), Ok(RowRecordRef::from(&record)));
            assert_eq!(postcard::from_bytes::<RowRecord>(&written), Ok(record));
        }
    }

    #[test]
    fn drained_changes_rebuild_the_table() {
        let mut a = Table::<Note>::default();
        a.put(1, Note("x".into()));
        a.put(2, Note("y".into()));
        a.remove(&1);
        let mut records = Vec::new();
        a.drain_changes(&mut records);
        let mut b = Table::<Note>::default();
        for record in &records {
            b.load(record.into()).unwrap();
        }
        assert_eq!(a.digest(), b.digest());
        assert_eq!(b.get(&2), Some(&Note("y".into())));
        let mut none = Vec::new();
        b.drain_changes(&mut none);
        assert!(none.is_empty(), "loading must not record changes");
    }
}
