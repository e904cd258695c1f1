//! Compact storage of the audit chain. A record ends with four hashes: the state before, the state after, the
//! previous record and its own. Only the state after is stored; reading recomputes the other three.
//!
//! The last record keeps its own hash, so a group can be verified without later records.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{AuditFields, AuditRecord, hash_of_encoded};
use crate::{
    table::{LoadError, Row as _},
    time::Time,
};

const UNDECODABLE: LoadError = LoadError::Undecodable { table: AuditRecord::TAG };
const HASH_BYTES: usize = 32;
/// The number of hashes at the end of an encoded record. See [`RecordHashes`].
const HASHES_PER_RECORD: usize = 4;

/// The state before is stored, because it differs from the previous record's state after.
const HAS_BEFORE_HASH: u8 = 1;
/// The previous record's hash is stored.
const HAS_PREVIOUS_HASH: u8 = 2;
/// The record's own hash is stored.
const HAS_OWN_HASH: u8 = 4;
/// The record is stored in full, because [`RecordHashes::split_record`] does not accept it.
const UNABRIDGED: u8 = 8;
/// Takes the place of a flag for the state after, which needs none.
const ALWAYS_STORED: u8 = 0;

#[derive(Default, Serialize, Deserialize)]
struct CompactRecords<'a> {
    /// The stored hashes of all records, concatenated.
    #[serde(borrow, with = "serde_bytes")]
    hashes: &'a [u8],
    #[serde(borrow)]
    lines: Vec<CompactRecord<'a>>,
}

#[derive(Serialize, Deserialize)]
struct CompactRecord<'a> {
    /// The gap in sequence numbers between the previous record and this one.
    skipped: u64,
    /// Flags for the stored hashes. The state after is always stored, unless the record is unabridged.
    #[serde(rename = "kept")]
    flags: u8,
    /// The encoded record without its hashes, or all of it if it is unabridged.
    #[serde(borrow, with = "serde_bytes")]
    text: &'a [u8],
}

/// The four hashes at the end of a record.
#[derive(Clone, Copy)]
struct RecordHashes {
    before: [u8; HASH_BYTES],
    after: [u8; HASH_BYTES],
    previous: [u8; HASH_BYTES],
    own: [u8; HASH_BYTES],
}

impl RecordHashes {
    /// Splits an encoded record; `None` if it is malformed or its hash is wrong.
    fn split_record(record: &[u8]) -> Option<(&[u8], Self)> {
        let (text, hashes) =
            record.split_at_checked(record.len().checked_sub(HASHES_PER_RECORD * HASH_BYTES)?)?;
        let mut hashes = hashes.as_chunks::<HASH_BYTES>().0.iter().copied();
        let mut next = || hashes.next();
        let hashes = Self { before: next()?, after: next()?, previous: next()?, own: next()? };
        (hashes.compute_hash(text)? == hashes.own).then_some((text, hashes))
    }

    /// Computes the record's hash; `None` if it is malformed.
    fn compute_hash(&self, text: &[u8]) -> Option<[u8; HASH_BYTES]> {
        hash_of_encoded(text, [&self.before, &self.after, &self.previous])
    }

    fn encode_record(&self, text: &[u8]) -> Vec<u8> {
        [text, &self.before, &self.after, &self.previous, &self.own].concat()
    }
}

/// Drops the hashes that can be recomputed.
pub(super) fn abridge<'a>(
    records: impl DoubleEndedIterator<Item = (&'a u64, &'a Vec<u8>)> + Clone,
) -> Vec<u8> {
    let (mut stored_hashes, mut lines) = (Vec::new(), Vec::new());
    let mut last: Option<RecordHashes> = None;
    let mut expected = 0;
    let newest = records.clone().next_back().map(|(sequence, _)| sequence);
    for (sequence, record) in records {
        let skipped = sequence.saturating_sub(expected);
        expected = sequence.saturating_add(1);
        let Some((text, hashes)) = RecordHashes::split_record(record) else {
            lines.push(CompactRecord { skipped, flags: UNABRIDGED, text: record });
            last = None;
            continue;
        };
        let mut flags = 0;
        let keep = [
            (HAS_BEFORE_HASH, hashes.before, last.is_none_or(|last| last.after != hashes.before)),
            (ALWAYS_STORED, hashes.after, true),
            (HAS_PREVIOUS_HASH, hashes.previous, last.is_none_or(|last| last.own != hashes.previous)),
            (HAS_OWN_HASH, hashes.own, Some(sequence) == newest),
        ];
        for (bit, hash, _) in keep.into_iter().filter(|(_, _, keep)| *keep) {
            flags |= bit;
            stored_hashes.extend_from_slice(&hash);
        }
        lines.push(CompactRecord { skipped, flags, text });
        last = Some(hashes);
    }
    postcard::to_vec(&CompactRecords { hashes: &stored_hashes, lines })
        .expect("plain data always encodes into memory")
}

/// Restores the full records with their sequence numbers. Fails if they are damaged or the last hash does not match.
pub(super) fn expand_verified(abridged: &[u8]) -> Result<Vec<(u64, Vec<u8>)>, LoadError> {
    expand(abridged, true)
}

/// Restores the full records, and verifies the last hash if `verify` is set.
pub(super) fn expand(abridged: &[u8], verify: bool) -> Result<Vec<(u64, Vec<u8>)>, LoadError> {
    let CompactRecords { hashes, lines } = postcard::from_bytes(abridged).map_err(|_| UNDECODABLE)?;
    let (hashes, []) = hashes.as_chunks::<HASH_BYTES>() else { return Err(UNDECODABLE) };
    let mut stored_hashes = hashes.iter().copied();
    let mut records = Vec::with_capacity(lines.len());
    let mut last: Option<RecordHashes> = None;
    let mut expected = 0_u64;
    for CompactRecord { skipped, flags, text } in lines {
        let sequence = expected.checked_add(skipped).ok_or(UNDECODABLE)?;
        expected = sequence.checked_add(1).ok_or(UNDECODABLE)?;
        if flags == UNABRIDGED {
            records.push((sequence, text.to_vec()));
            last = None;
            continue;
        }
        let mut hash = |bit: u8, computed: Option<[u8; HASH_BYTES]>| {
            let hash = if bit == ALWAYS_STORED || flags & bit != 0 { stored_hashes.next() } else { computed };
            hash.ok_or(UNDECODABLE)
        };
        let before = hash(HAS_BEFORE_HASH, last.map(|last| last.after))?;
        let after = hash(ALWAYS_STORED, None)?;
        let previous = hash(HAS_PREVIOUS_HASH, last.map(|last| last.own))?;
        let mut hashes = RecordHashes { before, after, previous, own: [0; HASH_BYTES] };
        let computed = hashes.compute_hash(text).ok_or(UNDECODABLE)?;
        hashes.own = hash(HAS_OWN_HASH, Some(computed))?;
        if verify && hashes.own != computed {
            return Err(UNDECODABLE);
        }
        records.push((sequence, hashes.encode_record(text)));
        last = Some(hashes);
    }
    Ok(records)
}

/// A summary of abridged records that needs no hashing.
pub(super) struct GroupOutline {
    /// The sequence numbers of the first and the last record.
    pub(super) sequences: RangeInclusive<u64>,
    pub(super) records: usize,
    /// The timestamp of the first record.
    pub(super) first_timestamp: Time,
    /// The encoded length of the records. Other data may follow them.
    pub(super) bytes: usize,
}

/// Checks that [`expand`] can read the start of `bytes`, without verifying hashes. Returns `None` if not, or if
/// there is no record.
pub(super) fn read_outline(bytes: &[u8]) -> Option<GroupOutline> {
    let (CompactRecords { hashes, lines }, rest) =
        postcard::take_from_bytes::<CompactRecords<'_>>(bytes).ok()?;
    let (mut next, mut first, mut hash_count) = (0_u64, None, 0);
    let mut has_predecessor = false;
    for CompactRecord { skipped, flags, text } in &lines {
        let sequence = next.checked_add(*skipped)?;
        next = sequence.checked_add(1)?;
        let at = if *flags == UNABRIDGED {
            crate::stored::decode::<AuditRecord>(text, AuditRecord::SINCE)?.at
        } else {
            // Without an abridged record before it, these two hashes cannot be recomputed.
            let link_flags = flags & (HAS_BEFORE_HASH | HAS_PREVIOUS_HASH);
            if !has_predecessor && link_flags != HAS_BEFORE_HASH | HAS_PREVIOUS_HASH {
                return None;
            }
            hash_count +=
                1 + (flags & (HAS_BEFORE_HASH | HAS_PREVIOUS_HASH | HAS_OWN_HASH)).count_ones() as usize;
            AuditFields::decode(text)?.at
        };
        has_predecessor = *flags != UNABRIDGED;
        first.get_or_insert((sequence, at));
    }
    let (first, first_timestamp) = first?;
    let bytes = bytes.len() - rest.len();
    let records = lines.len();
    (hashes.len() == hash_count * HASH_BYTES).then_some(GroupOutline {
        sequences: first..=next - 1,
        records,
        first_timestamp,
        bytes,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::table::encode;

    fn chain(length: u64) -> BTreeMap<u64, Vec<u8>> {
        let (records, _) = crate::audit::tests::chain(length);
        records.iter().map(|record| (record.sequence, encode(record))).collect()
    }

    #[test]
    fn a_chain_round_trips_and_stores_one_hash_per_record() {
        let records = chain(200);
        let abridged = abridge(records.iter());
        assert_eq!(expand_verified(&abridged).unwrap(), records.clone().into_iter().collect::<Vec<_>>());
        let full_size: usize = records.values().map(Vec::len).sum();
        // Each record saves three hashes and adds a few bytes of flags.
        assert!(
            abridged.len() < full_size - 200 * 3 * HASH_BYTES + 200 * 4,
            "{} of {full_size}",
            abridged.len()
        );
    }

    #[test]
    fn hashes_that_cannot_be_recomputed_are_stored() {
        let mut records = chain(10);
        // A gap, a state change between records, a foreign record, a wrong hash and bytes that are not a record.
        records.remove(&3);
        records.insert(5, chain(20)[&15].clone());
        records.get_mut(&7).unwrap()[20] ^= 1;
        *records.get_mut(&9).unwrap() = b"no record".to_vec();
        let abridged = abridge(records.iter());
        assert_eq!(expand_verified(&abridged).unwrap(), records.into_iter().collect::<Vec<_>>());
        assert!(expand_verified(&abridge(BTreeMap::new().iter())).unwrap().is_empty());
    }

    #[test]
    fn a_changed_byte_is_detected_without_later_records() {
        let records = chain(5);
        let abridged = abridge(records.iter());
        let original: Vec<_> = records.into_iter().collect();
        for byte in 0..abridged.len() {
            let mut changed = abridged.clone();
            changed[byte] ^= 1;
            match expand_verified(&changed) {
                Err(_) => {}
                // The first sequence number is not covered here. It is a key, which the state digest covers.
                Ok(records) => assert!(
                    records.iter().zip(&original).all(|(a, b)| a.1 == b.1) && records != original,
                    "byte {byte}"
                ),
            }
        }
        for length in 0..abridged.len() {
            assert!(expand_verified(&abridged[..length]).is_err(), "{length}");
        }
    }
}
