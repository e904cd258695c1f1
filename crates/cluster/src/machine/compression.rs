//! Encodes and compresses lists of records for storage and transfer.
//!
//! A compressed list consists of a zero byte, the content length as a 32-bit little-endian number with the highest bit
//! set, and a Zstandard frame.

use std::{
    io,
    iter::{self, Peekable},
};

use model::table::RowRecord;

const LIST_MARKER: u8 = 0;
/// This bit of the length field says that a Zstandard frame follows. No other compression is supported.
const ZSTD_FLAG: u32 = 1 << 31;
/// Maximum uncompressed size. Snapshot frames and change lists are far smaller.
const MAX_CONTENT_BYTES: usize = 8 * 1024 * 1024;
/// Higher levels take several times as long and save only a few percent.
const COMPRESSION_LEVEL: i32 = 1;

/// Divides records into lists of about `list_bytes` bytes, and yields each list encoded and compressed.
pub(crate) struct RecordLists<I: Iterator<Item = RowRecord>> {
    records: Peekable<I>,
    list_bytes: usize,
}

impl<I: Iterator<Item = RowRecord>> RecordLists<I> {
    pub(crate) fn new(records: I, list_bytes: usize) -> Self {
        Self { records: records.peekable(), list_bytes }
    }
}

impl<I: Iterator<Item = RowRecord>> Iterator for RecordLists<I> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.records.peek()?;
        let mut bytes = 0;
        let mut has_space = |record: &RowRecord| {
            let has_space = bytes < self.list_bytes;
            bytes += record.key.len() + record.value.as_ref().map_or(0, Vec::len);
            has_space
        };
        let list: Vec<_> = iter::from_fn(|| self.records.next_if(|record| has_space(record))).collect();
        let list = postcard::to_vec(&list);
        Some(list.map_err(io::Error::other).and_then(|list| compress(&list)))
    }
}

/// # Errors
/// `bytes` is longer than [`MAX_CONTENT_BYTES`].
pub(crate) fn compress(bytes: &[u8]) -> io::Result<Vec<u8>> {
    if bytes.len() > MAX_CONTENT_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "record list is too large to compress"));
    }
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut compressed = vec![LIST_MARKER];
    compressed.extend((length | ZSTD_FLAG).to_le_bytes());
    compressed.extend(zstd::bulk::compress(bytes, COMPRESSION_LEVEL)?);
    Ok(compressed)
}

/// # Errors
/// `bytes` is damaged, or its content is longer than [`MAX_CONTENT_BYTES`].
pub(crate) fn decompress(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let damaged = |reason: &str| {
        io::Error::new(io::ErrorKind::InvalidData, format!("compressed record list is damaged: {reason}"))
    };
    let rest = bytes.strip_prefix(&[LIST_MARKER]).ok_or_else(|| damaged("invalid first byte"))?;
    let (length, frame) = rest.split_first_chunk::<4>().ok_or_else(|| damaged("missing length"))?;
    let length = u32::from_le_bytes(*length);
    if length & ZSTD_FLAG == 0 {
        return Err(damaged("not a Zstandard frame"));
    }
    let length = usize::try_from(length & !ZSTD_FLAG).map_err(|error| damaged(&error.to_string()))?;
    if length > MAX_CONTENT_BYTES {
        return Err(damaged("content is too long"));
    }
    let content = zstd::bulk::decompress(frame, length).map_err(|error| damaged(&error.to_string()))?;
    if content.len() == length { Ok(content) } else { Err(damaged("content is truncated")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_divided_into_lists_by_their_bytes() {
        let record = |key: u8| RowRecord { table: 3, key: vec![key], value: Some(vec![key; 9]) };
        let lists: Vec<_> = RecordLists::new((0..7).map(record), 25).collect::<io::Result<_>>().unwrap();
        let read =
            |list: &Vec<u8>| postcard::from_bytes::<Vec<RowRecord>>(&decompress(list).unwrap()).unwrap();
        assert_eq!(lists.iter().map(|list| read(list).len()).collect::<Vec<_>>(), [3, 3, 1]);
        assert!(lists.iter().flat_map(read).eq((0..7).map(record)));
        assert!(RecordLists::new(std::iter::empty(), 25).next().is_none());
    }

    #[test]
    fn compressed_bytes_round_trip_and_other_bytes_are_rejected() {
        let long = b"credential/orders ".repeat(1_000);
        for bytes in [&long[..], b"x", b""] {
            assert_eq!(decompress(&compress(bytes).unwrap()).unwrap(), bytes);
        }
        assert!(compress(&long).unwrap().len() < long.len() / 20);
        assert!(decompress(b"\x01 not compressed").is_err());
    }

    #[test]
    fn damage_is_an_error_and_allocates_nothing() {
        let compressed = compress(&b"credential/orders ".repeat(100)).unwrap();
        for length in 1..compressed.len() {
            assert!(decompress(&compressed[..length]).is_err(), "{length}");
        }
        for (length, expected) in [
            (u32::MAX, "too long"),
            (5 | ZSTD_FLAG, ""),
            (5, "not a Zstandard"),
            (2_000_000 | ZSTD_FLAG, "truncated"),
        ] {
            let mut wrong = compressed.clone();
            wrong[1..5].copy_from_slice(&length.to_le_bytes());
            assert!(decompress(&wrong).unwrap_err().to_string().contains(expected), "{length}");
        }
    }

    #[test]
    fn oversized_content_is_rejected() {
        assert!(compress(&vec![0; MAX_CONTENT_BYTES + 1]).is_err());
    }
}
