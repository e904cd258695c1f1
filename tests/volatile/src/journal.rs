//! The journal of a process's changes to its directory, in the order in which the kernel saw them.
//!
//! A record is a 32-bit little-endian length followed by that many bytes: a type byte, the little-endian numbers, and finally
//! the path or data. Each record is appended with a single call, so only the last one can be truncated when the process is
//! killed.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

const OPEN: u8 = 1;
const WRITE: u8 = 2;
const RESIZE: u8 = 3;
const SYNC: u8 = 4;
const RENAME: u8 = 5;
const UNLINK: u8 = 6;
const MAKE_FOLDER: u8 = 7;

/// One file system operation. Paths are absolute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// A file or directory was opened. Later records refer to it by its inode.
    Open {
        /// Its inode.
        inode: u64,
        /// Whether it did not exist before.
        created: bool,
        /// Its path.
        path: &'a Path,
    },
    /// Bytes were written to a file.
    Write {
        /// Its inode.
        inode: u64,
        /// The offset of the first byte.
        offset: u64,
        /// The bytes.
        data: &'a [u8],
    },
    /// A file was resized.
    Resize {
        /// Its inode.
        inode: u64,
        /// The length in bytes.
        length: u64,
    },
    /// `fsync` or `fdatasync` succeeded on a file or directory.
    Sync {
        /// Its inode.
        inode: u64,
        /// The number of records when the call began. The sync covers only those records.
        covered: u64,
    },
    /// A file or directory was renamed, replacing any previous entry at the new path.
    Rename {
        /// The old path.
        from: &'a Path,
        /// The new path.
        to: &'a Path,
    },
    /// A file or an empty directory was removed.
    Unlink {
        /// Its path.
        path: &'a Path,
    },
    /// A directory was created.
    MakeFolder {
        /// Its path.
        path: &'a Path,
    },
}

impl<'a> Record<'a> {
    /// The bytes of the record.
    ///
    /// # Panics
    ///
    /// Panics if the record does not fit in 4 GiB.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        let mut put = |kind: u8, numbers: &[u64], rest: &[u8]| {
            body.push(kind);
            body.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
            body.extend_from_slice(rest);
        };
        match self {
            Record::Open { inode, created, path } => put(OPEN, &[*inode, u64::from(*created)], bytes(path)),
            Record::Write { inode, offset, data } => put(WRITE, &[*inode, *offset], data),
            Record::Resize { inode, length } => put(RESIZE, &[*inode, *length], &[]),
            Record::Sync { inode, covered } => put(SYNC, &[*inode, *covered], &[]),
            Record::Rename { from, to } => {
                put(RENAME, &[bytes(from).len() as u64], &[bytes(from), bytes(to)].concat());
            }
            Record::Unlink { path } => put(UNLINK, &[], bytes(path)),
            Record::MakeFolder { path } => put(MAKE_FOLDER, &[], bytes(path)),
        }
        let length = u32::try_from(body.len()).expect("a record should be smaller than 4 GiB");
        [&length.to_le_bytes()[..], &body].concat()
    }

    fn decode(body: &'a [u8]) -> Option<Self> {
        let (kind, mut rest) = body.split_first()?;
        let mut number = || {
            let (bytes, after) = rest.split_first_chunk::<8>()?;
            rest = after;
            Some(u64::from_le_bytes(*bytes))
        };
        Some(match *kind {
            OPEN => Record::Open { inode: number()?, created: number()? == 1, path: path(rest) },
            WRITE => Record::Write { inode: number()?, offset: number()?, data: rest },
            RESIZE => Record::Resize { inode: number()?, length: number()? },
            SYNC => Record::Sync { inode: number()?, covered: number()? },
            RENAME => {
                let (from, to) = rest.split_at_checked(8).and_then(|(length, paths)| {
                    let length = u64::from_le_bytes(length.try_into().ok()?);
                    paths.split_at_checked(usize::try_from(length).ok()?)
                })?;
                Record::Rename { from: path(from), to: path(to) }
            }
            UNLINK => Record::Unlink { path: path(rest) },
            MAKE_FOLDER => Record::MakeFolder { path: path(rest) },
            _ => return None,
        })
    }

    /// Decodes the records of a journal. A truncated record at the end is ignored.
    ///
    /// # Panics
    ///
    /// Panics if a complete record is invalid.
    pub fn all(journal: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut rest = journal;
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk::<4>()?;
            let (body, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            rest = after;
            Some(Self::decode(body).unwrap_or_else(|| panic!("invalid journal record: {body:?}")))
        })
    }
}

fn bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

fn path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one_of_each() -> Vec<Record<'static>> {
        vec![
            Record::Open { inode: 7, created: true, path: Path::new("/a/b") },
            Record::Write { inode: 7, offset: 1 << 40, data: b"bytes" },
            Record::Resize { inode: 7, length: 3 },
            Record::Sync { inode: 7, covered: 3 },
            Record::Rename { from: Path::new("/a/b"), to: Path::new("/a/longer") },
            Record::Unlink { path: Path::new("/a/longer") },
            Record::MakeFolder { path: Path::new("/a/c") },
        ]
    }

    #[test]
    fn records_round_trip_in_order() {
        let journal: Vec<u8> = one_of_each().iter().flat_map(Record::encode).collect();
        assert_eq!(Record::all(&journal).collect::<Vec<_>>(), one_of_each());
    }

    #[test]
    fn a_truncated_record_is_ignored() {
        let whole: Vec<u8> = one_of_each().iter().flat_map(Record::encode).collect();
        let last = one_of_each().last().unwrap().encode().len();
        for missing in 1..=last {
            let truncated = &whole[..whole.len() - missing];
            assert_eq!(Record::all(truncated).count(), one_of_each().len() - 1, "{missing}");
        }
    }
}
