//! The ledger's files. Each file starts with magic bytes, followed by entries that are prefixed with their 32-bit
//! little-endian length. Each entry contains its own hash, so torn, damaged and misplaced entries are detected. A file
//! is named after its first entry.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufReader, Read as _, Write as _},
    path::{Path, PathBuf},
};

use model::ledger::{LedgerChainError, LedgerEntry, LedgerHead};

use crate::disk::{create_dir_durably, invalid_data, sync_dir};

const MAGIC: &[u8; 8] = b"RVLEDG\0\x01";
const LEDGER_SUFFIX: &str = ".ledger";
/// A file is closed when it has reached this many bytes.
const FILE_BYTES: u64 = 8 * 1024 * 1024;
/// A longer entry is treated as damaged. Valid entries are far smaller.
const MAX_ENTRY_BYTES: usize = 8 * 1024 * 1024;

pub(super) struct LedgerFiles {
    head: LedgerHead,
    current: Option<CurrentFile>,
    /// Whether something was written and not synced.
    dirty: bool,
}

struct CurrentFile {
    file: File,
    length: u64,
}

impl LedgerFiles {
    pub(super) fn open(dir: &Path, damaged_dir: &Path) -> io::Result<Self> {
        let mut head = LedgerHead::default();
        let mut last = None;
        let mut paths = list_files(dir)?.into_iter();
        while let Some((_, path)) = paths.next() {
            let (end, length, is_intact) = scan_file(&path, head)?;
            head = end;
            last = Some((path.clone(), length));
            if !is_intact {
                tracing::error!(path = %path.display(), entry = head.sequence, "the ledger is torn or damaged after this entry");
                copy_aside(&path, damaged_dir)?;
                for (_, later) in paths.by_ref() {
                    copy_aside(&later, damaged_dir)?;
                    fs::remove_file(later)?;
                }
            }
        }
        let current = match last {
            Some((path, length)) if length > MAGIC.len() as u64 => {
                let file = OpenOptions::new().append(true).open(&path)?;
                file.set_len(length)?;
                file.sync_all()?;
                Some(CurrentFile { file, length })
            }
            Some((path, _)) => {
                fs::remove_file(path)?;
                None
            }
            None => None,
        };
        sync_dir(dir)?;
        Ok(Self { head, current, dirty: false })
    }

    /// Sets all files aside and begins an empty ledger.
    pub(super) fn set_aside(dir: &Path, damaged_dir: &Path) -> io::Result<Self> {
        for (_, path) in list_files(dir)? {
            copy_aside(&path, damaged_dir)?;
            fs::remove_file(path)?;
        }
        sync_dir(dir)?;
        Ok(Self { head: LedgerHead::default(), current: None, dirty: false })
    }

    pub(super) const fn head(&self) -> LedgerHead {
        self.head
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        if let Some(current) = self.current.as_ref().filter(|_| self.dirty) {
            current.file.sync_data()?;
        }
        self.dirty = false;
        Ok(())
    }

    /// Appends entries. After an error, the partial write to the current file is undone.
    pub(super) fn append(&mut self, dir: &Path, entries: &[LedgerEntry]) -> io::Result<()> {
        let mut entries = entries;
        while let Some(first) = entries.first() {
            let follows = first.sequence == self.head.sequence + 1;
            let fits = self.current.as_ref().is_some_and(|current| follows && current.length < FILE_BYTES);
            if !fits {
                self.sync()?;
                self.current = Some(CurrentFile::create(dir, first.sequence)?);
            }
            let Some(current) = self.current.as_mut() else { return Ok(()) };
            let mut bytes = Vec::new();
            let mut count = 0;
            while let Some(entry) = entries.get(count)
                && current.length + (bytes.len() as u64) < FILE_BYTES
            {
                let body = postcard::to_stdvec(entry).map_err(invalid_data)?;
                bytes.extend_from_slice(&u32::try_from(body.len()).map_err(io::Error::other)?.to_le_bytes());
                bytes.extend_from_slice(&body);
                count += 1;
            }
            self.dirty = true;
            if let Err(error) = current.file.write_all(&bytes) {
                current.file.set_len(current.length)?;
                return Err(error);
            }
            current.length += bytes.len() as u64;
            self.head = entries[count - 1].head();
            entries = &entries[count..];
        }
        Ok(())
    }
}

impl CurrentFile {
    fn create(dir: &Path, first: u64) -> io::Result<Self> {
        let path = dir.join(format!("{first:020}{LEDGER_SUFFIX}"));
        let mut file = OpenOptions::new().create(true).truncate(true).write(true).open(&path)?;
        file.write_all(MAGIC)?;
        sync_dir(dir)?;
        let file = OpenOptions::new().append(true).open(&path)?;
        Ok(Self { file, length: MAGIC.len() as u64 })
    }
}

/// Returns the ledger files in order, each with the sequence number of its first entry.
fn list_files(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if let Some(first) = name.strip_suffix(LEDGER_SUFFIX).and_then(|name| name.parse().ok()) {
            paths.push((first, path));
        }
    }
    paths.sort();
    Ok(paths)
}

/// Verifies a file's entries, which must follow `head`. Returns the last valid entry, its end offset, and whether the
/// file ends there too.
fn scan_file(path: &Path, mut head: LedgerHead) -> io::Result<(LedgerHead, u64, bool)> {
    let size = fs::metadata(path)?.len();
    let mut entries = match LedgerEntryReader::open(path) {
        Ok(entries) => entries,
        Err(error) if is_damage(&error) => return Ok((head, 0, false)),
        Err(error) => return Err(error),
    };
    let mut length = MAGIC.len() as u64;
    let mut is_first = true;
    while let Some(entry) = entries.next() {
        match entry {
            Ok(entry) if follows(&entry, head, is_first) => {
                head = entry.head();
                length = entries.offset;
                is_first = false;
            }
            Ok(_) => return Ok((head, length, false)),
            Err(error) if is_damage(&error) => return Ok((head, length, false)),
            Err(error) => return Err(error),
        }
    }
    Ok((head, length, length == size))
}

/// Returns whether `entry` validly follows `head`. A file's first entry may follow a gap of entries that no node had.
fn follows(entry: &LedgerEntry, head: LedgerHead, is_first: bool) -> bool {
    match entry.verify_after(head) {
        Ok(()) => true,
        Err(LedgerChainError::Gap { expected, found }) => {
            is_first && found > expected && entry.verify_hash().is_ok()
        }
        Err(
            LedgerChainError::Changed(_) | LedgerChainError::Unlinked(_) | LedgerChainError::Undecodable(_),
        ) => false,
    }
}

fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

fn copy_aside(path: &Path, damaged_dir: &Path) -> io::Result<()> {
    let Some(name) = path.file_name() else { return Ok(()) };
    create_dir_durably(damaged_dir)?;
    fs::copy(path, damaged_dir.join(name).with_extension("ledger-damaged")).map(drop)
}

/// The entry with this number, if there is one.
pub(super) fn read_entry(dir: &Path, sequence: u64) -> io::Result<Option<LedgerEntry>> {
    let Some(before) = sequence.checked_sub(1) else { return Ok(None) };
    Ok(read(dir, before, 1)?.into_iter().next().filter(|entry| entry.sequence == sequence))
}

/// Reads about `bytes` bytes of entries after sequence number `after`.
pub(super) fn read(dir: &Path, after: u64, bytes: usize) -> io::Result<Vec<LedgerEntry>> {
    let paths = list_files(dir)?;
    let first_file = paths.partition_point(|(first, _)| *first <= after + 1).saturating_sub(1);
    let (mut entries, mut size) = (Vec::new(), 0);
    for (_, path) in &paths[first_file..] {
        for entry in LedgerEntryReader::open(path)? {
            let entry = match entry {
                Ok(entry) => entry,
                // The entry is being written.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(entries),
                Err(error) => return Err(error),
            };
            if entry.sequence <= after {
                continue;
            }
            entry.verify_hash().map_err(invalid_data)?;
            size += entry.body.len() + 80;
            entries.push(entry);
            if size >= bytes {
                return Ok(entries);
            }
        }
    }
    Ok(entries)
}

pub(super) fn read_all_entries(
    dir: &Path,
) -> io::Result<impl Iterator<Item = io::Result<LedgerEntry>> + use<>> {
    let paths = list_files(dir)?;
    Ok(paths.into_iter().flat_map(|(_, path)| -> Box<dyn Iterator<Item = io::Result<LedgerEntry>>> {
        match LedgerEntryReader::open(&path) {
            Ok(entries) => Box::new(entries),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }))
}

struct LedgerEntryReader {
    reader: BufReader<File>,
    offset: u64,
    is_finished: bool,
}

impl LedgerEntryReader {
    fn open(path: &Path) -> io::Result<Self> {
        let mut reader = BufReader::new(File::open(path)?);
        let mut magic = [0; MAGIC.len()];
        reader.read_exact(&mut magic)?;
        if &magic != MAGIC {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "not a ledger of a known format"));
        }
        Ok(Self { reader, offset: MAGIC.len() as u64, is_finished: false })
    }

    fn read_next(&mut self) -> io::Result<Option<LedgerEntry>> {
        let mut length = [0; 4];
        match self.reader.read(&mut length)? {
            0 => return Ok(None),
            read => self.reader.read_exact(&mut length[read..])?,
        }
        let size = u32::from_le_bytes(length) as usize;
        if size > MAX_ENTRY_BYTES {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "an entry of the ledger is too long"));
        }
        let mut body = vec![0; size];
        self.reader.read_exact(&mut body)?;
        match postcard::take_from_bytes::<LedgerEntry>(&body) {
            Ok((entry, [])) => {
                self.offset += 4 + size as u64;
                Ok(Some(entry))
            }
            Ok(_) | Err(_) => {
                Err(io::Error::new(io::ErrorKind::InvalidData, "an entry of the ledger does not decode"))
            }
        }
    }
}

impl Iterator for LedgerEntryReader {
    type Item = io::Result<LedgerEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_finished {
            return None;
        }
        let entry = self.read_next().transpose();
        self.is_finished = !matches!(entry, Some(Ok(_)));
        entry
    }
}
