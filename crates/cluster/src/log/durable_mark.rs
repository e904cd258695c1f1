//! Records after every flush how far the log has been fsynced. The file itself is not synced, so it may lag behind the
//! log but is never ahead of it. A log that ends before the mark has lost acknowledged entries; a log that is torn
//! after the mark has not.
//!
//! The file `log.durable` is 64 bytes long. It contains four little-endian numbers (the term of the vote, the term of
//! the last entry, that entry's index plus one, and zero), followed by the SHA-256 of those 32 bytes.

use std::{fs::File, io, os::unix::fs::FileExt as _, path::Path};

use sha2::{Digest as _, Sha256};

use crate::raft::LogPosition;

const BODY_BYTES: usize = 32;
pub(crate) const MARK_BYTES: usize = 2 * BODY_BYTES;

pub(super) struct DurableMark(File);

impl DurableMark {
    /// Opens or creates the mark of the log in `dir` and reads it. The position is `None` if the mark is new or
    /// damaged.
    pub(super) fn open(dir: &Path) -> io::Result<(Self, Option<LogPosition>)> {
        let path = dir.with_extension("durable");
        let is_new = !path.try_exists()?;
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut bytes = [0; MARK_BYTES];
        let position = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => decode(&bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
            Err(error) => return Err(error),
        };
        if position.is_none() && !is_new {
            tracing::warn!(
                "the log's durable mark is damaged; relying on the other nodes to detect lost entries"
            );
        }
        Ok((Self(file), position))
    }

    pub(super) fn write(&self, position: LogPosition) -> io::Result<()> {
        self.0.write_all_at(&encode(position), 0)
    }
}

fn encode(position: LogPosition) -> [u8; MARK_BYTES] {
    let (last_term, next_index) = position.last.map_or((0, 0), |(term, index)| (term, index + 1));
    let mut bytes = [0; MARK_BYTES];
    let (body, checksum) = bytes.split_at_mut(BODY_BYTES);
    for (field, number) in body.as_chunks_mut().0.iter_mut().zip([position.term, last_term, next_index]) {
        *field = number.to_le_bytes();
    }
    checksum.copy_from_slice(&Sha256::digest(&*body));
    bytes
}

/// `None` when the checksum does not match.
pub(crate) fn decode(bytes: &[u8; MARK_BYTES]) -> Option<LogPosition> {
    let (body, checksum) = bytes.split_at(BODY_BYTES);
    if Sha256::digest(body)[..] != *checksum {
        return None;
    }
    let mut numbers = body.as_chunks().0.iter().copied().map(u64::from_le_bytes);
    let (vote_term, last_term, next_index) = (numbers.next()?, numbers.next()?, numbers.next()?);
    Some(LogPosition { term: vote_term, last: next_index.checked_sub(1).map(|index| (last_term, index)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_read_back_and_a_damaged_one_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        assert_eq!(DurableMark::open(&log).unwrap().1, None);
        for position in [LogPosition::default(), LogPosition { term: 7, last: Some((6, 0)) }] {
            DurableMark::open(&log).unwrap().0.write(position).unwrap();
            assert_eq!(DurableMark::open(&log).unwrap().1, Some(position));
        }
        let whole = encode(LogPosition { term: 7, last: Some((7, 9)) });
        for offset in 0..MARK_BYTES {
            let mut damaged = whole;
            damaged[offset] ^= 1;
            assert_eq!(decode(&damaged), None);
        }
    }
}
