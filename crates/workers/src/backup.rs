//! The backup file format: a plaintext header, the state in chunks encrypted with AES-256-GCM, and a SHA-256 checksum.
//! Each file has its own key, wrapped by a key derived from the root key, so only the root key can decrypt a backup.
//!
//! ```text
//! magic "RVBACKUP" | format, 2 bytes LE | header length, 4 bytes LE | header and root key id, postcard
//! chunk length, 4 bytes LE | chunk: ciphertext and tag             … as often as there are chunks
//! SHA-256 over all of the above
//! ```
//! The nonce of a chunk is the file's random prefix of 7 bytes, the chunk's number, 4 bytes BE, and 1 for the last chunk,
//! else 0 (the STREAM construction of Hoang, Reyhanitabar, Rogaway and Vizár 2015); SHA-256 over magic, format and header
//! is authenticated with every chunk. Decryption therefore fails if chunks were modified, reordered, dropped, truncated
//! or moved between files.

use std::{
    fs::File,
    io::{self, BufReader, Read, Seek, SeekFrom},
    path::Path,
};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use model::{State, cluster::key::RootKeyId, ledger::LedgerHead, table::RowRecord, time::Time};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::{
    root_key::RootKey,
    seal::{self, SealError},
};

const MAGIC: &[u8; 8] = b"RVBACKUP";
/// The only format this build reads or writes.
const FORMAT: u16 = 1;
/// Key derivation label of the key that wraps backup keys.
const WRAPPING_LABEL: &str = "backup";
/// The associated data of the wrapped key.
const KEY_ASSOCIATED_DATA: &[u8] = b"backup-key";
const PREFIX_BYTES: usize = 7;
const KEY_BYTES: usize = 32;
const DIGEST_BYTES: usize = 32;
/// A chunk ends when its rows have this many bytes.
const CHUNK_BYTES: usize = 256 * 1024;
/// A longer header or chunk is treated as corrupt.
const HEADER_BYTES_MAX: usize = 64 * 1024;
const CHUNK_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The header. It is readable without a key, and authenticated with one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInfo {
    /// A prefix of the hash of the cluster's first audit record.
    pub cluster: String,
    pub created_at: Time,
    /// The index of the last log entry included.
    pub applied: u64,
    /// The last revision included.
    pub revision: u64,
    /// The ledger's head at backup time. Later entries must be restored from a ledger.
    pub ledger: LedgerHead,
    /// The data key that the secrets in it are sealed under.
    pub data_key: Option<u32>,
    /// The digest of the state.
    pub digest: [u8; DIGEST_BYTES],
    pub records: u64,
}

impl BackupInfo {
    /// Describes a file with `records` rows that leads to `state`, which includes the log up to `applied`.
    #[must_use]
    pub fn of(state: &State, applied: u64, records: u64) -> Self {
        Self {
            cluster: state.cluster_name(),
            created_at: state.now(),
            applied,
            revision: state.revision(),
            ledger: state.ledger_head(),
            data_key: state.active_data_key().map(|key| key.id),
            digest: state.digest().to_bytes(),
            records,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct BackupHeader {
    #[serde(rename = "about")]
    info: BackupInfo,
    prefix: [u8; PREFIX_BYTES],
    wrapped_key: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("the backup cannot be read")]
    Io(#[from] io::Error),
    #[error("this is not a backup of Revolve")]
    NotABackup,
    /// A newer build wrote it, or a much older one.
    #[error("the backup has format {0}, and this build reads format {FORMAT}")]
    Format(u16),
    #[error("the header of the backup is damaged")]
    Header,
    /// The file was truncated or modified.
    #[error("the backup is damaged: it does not have the checksum at its end")]
    Checksum,
    #[error("the root key does not open this backup: is it the root key of that cluster, as it was then?")]
    WrongRootKey,
    /// A chunk was modified or is out of order.
    #[error("chunk {0} of the backup is damaged or out of order")]
    Chunk(u32),
    /// The content does not match the header.
    #[error("the backup does not hold the state that its header names")]
    Content,
}

/// Writes a backup incrementally.
pub struct BackupWriter {
    key: LessSafeKey,
    prefix: [u8; PREFIX_BYTES],
    header_digest: [u8; DIGEST_BYTES],
    chunk_number: u32,
    digest: Sha256,
}

impl BackupWriter {
    /// Starts a backup. Returns the writer and the first bytes of the file.
    pub fn begin(info: BackupInfo, root_key: &RootKey) -> Result<(Self, Vec<u8>), BackupError> {
        let mut file_key = Zeroizing::new([0; KEY_BYTES]);
        let mut prefix = [0; PREFIX_BYTES];
        aws_lc_rs::rand::fill(file_key.as_mut()).expect("the system's random generator answers");
        aws_lc_rs::rand::fill(&mut prefix).expect("the system's random generator answers");
        let wrapped_key =
            seal::encrypt(&root_key.derive(WRAPPING_LABEL), 0, file_key.as_ref(), KEY_ASSOCIATED_DATA)
                .map_err(|_| BackupError::Header)?;
        let header = postcard::to_vec(&(BackupHeader { info, prefix, wrapped_key }, root_key.id()))
            .expect("plain data always encodes into memory");
        let mut preamble = MAGIC.to_vec();
        preamble.extend_from_slice(&FORMAT.to_le_bytes());
        preamble
            .extend_from_slice(&u32::try_from(header.len()).map_err(|_| BackupError::Header)?.to_le_bytes());
        preamble.extend_from_slice(&header);
        let mut digest = Sha256::new();
        digest.update(&preamble);
        let header_digest = Sha256::digest(&preamble).into();
        Ok((Self { key: cipher(&file_key), prefix, header_digest, chunk_number: 0, digest }, preamble))
    }

    /// Encrypts a chunk and returns the bytes to write. The last chunk is followed by the checksum. Fails beyond 2^32
    /// chunks.
    pub fn encrypt_chunk(
        &mut self,
        plaintext: Zeroizing<Vec<u8>>,
        last: bool,
    ) -> Result<Vec<u8>, BackupError> {
        let mut body = plaintext;
        self.key
            .seal_in_place_append_tag(
                nonce(&self.prefix, self.chunk_number, last),
                Aad::from(self.header_digest),
                &mut *body,
            )
            .map_err(|_| BackupError::Chunk(self.chunk_number))?;
        self.chunk_number = self.chunk_number.checked_add(1).ok_or(BackupError::Chunk(u32::MAX))?;
        let mut bytes = Vec::with_capacity(body.len() + 4 + DIGEST_BYTES);
        bytes.extend_from_slice(&u32::try_from(body.len()).map_err(io::Error::other)?.to_le_bytes());
        bytes.extend_from_slice(&body);
        self.digest.update(&bytes);
        if last {
            bytes.extend_from_slice(&self.digest.clone().finalize());
        }
        Ok(bytes)
    }
}

/// Encodes a whole backup in memory. `info.records` must be the number of rows.
pub fn encode(
    info: BackupInfo,
    root_key: &RootKey,
    rows: impl Iterator<Item = RowRecord>,
) -> Result<Vec<u8>, BackupError> {
    let (mut writer, mut bytes) = BackupWriter::begin(info, root_key)?;
    let mut rows = rows.peekable();
    loop {
        let chunk = next_chunk(&mut rows).unwrap_or_default();
        let plaintext = Zeroizing::new(postcard::to_vec(&chunk).map_err(io::Error::other)?);
        let is_last = rows.peek().is_none();
        bytes.extend(writer.encrypt_chunk(plaintext, is_last)?);
        if is_last {
            return Ok(bytes);
        }
    }
}

/// Takes the rows of the next chunk, if any are left.
pub fn next_chunk(rows: &mut impl Iterator<Item = RowRecord>) -> Option<Vec<RowRecord>> {
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    while bytes < CHUNK_BYTES
        && let Some(row) = rows.next()
    {
        bytes += row.key.len() + row.value.as_ref().map_or(0, Vec::len);
        chunk.push(row);
    }
    (!chunk.is_empty()).then_some(chunk)
}

trait BackupSource: Read + Seek + Send + Sync {}

impl<T: Read + Seek + Send + Sync> BackupSource for T {}

pub struct BackupReader {
    file: Box<dyn BackupSource>,
    header: BackupHeader,
    root_key: Option<RootKeyId>,
    header_digest: [u8; DIGEST_BYTES],
    /// The file offsets between which the chunks lie.
    chunks_start: u64,
    chunks_end: u64,
}

impl BackupReader {
    /// Opens a backup, reads its header and checks the checksum over the whole file.
    pub fn open(path: &Path) -> Result<Self, BackupError> {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        Self::new(Box::new(BufReader::new(file)), size)
    }

    pub fn from_bytes(bytes: Vec<u8>) -> Result<Self, BackupError> {
        let size = bytes.len() as u64;
        Self::new(Box::new(io::Cursor::new(bytes)), size)
    }

    fn new(mut file: Box<dyn BackupSource>, size: u64) -> Result<Self, BackupError> {
        // The magic, the format and the length of the header.
        let mut start = [0; MAGIC.len() + 2 + 4];
        file.read_exact(&mut start).map_err(|_| BackupError::NotABackup)?;
        if !start.starts_with(MAGIC) {
            return Err(BackupError::NotABackup);
        }
        let format = u16::from_le_bytes([start[8], start[9]]);
        if format != FORMAT {
            return Err(BackupError::Format(format));
        }
        let length = u32::from_le_bytes([start[10], start[11], start[12], start[13]]) as usize;
        if length > HEADER_BYTES_MAX {
            return Err(BackupError::Header);
        }
        let mut header = vec![0; length];
        file.read_exact(&mut header).map_err(|_| BackupError::Header)?;
        let preamble = [&start[..], &header].concat();
        let chunks_start = preamble.len() as u64;
        let chunks_end = size
            .checked_sub(DIGEST_BYTES as u64)
            .filter(|chunks_end| *chunks_end >= chunks_start)
            .ok_or(BackupError::Checksum)?;
        let (header, rest) =
            postcard::take_from_bytes::<BackupHeader>(&header).map_err(|_| BackupError::Header)?;
        let root_key = postcard::from_bytes(rest).ok();
        let mut digest = Sha256::new();
        digest.update(&preamble);
        io::copy(&mut (&mut file).take(chunks_end - chunks_start), &mut DigestWriter(&mut digest))?;
        let mut stored_checksum = [0; DIGEST_BYTES];
        file.read_exact(&mut stored_checksum)?;
        if stored_checksum != <[u8; DIGEST_BYTES]>::from(digest.finalize()) {
            return Err(BackupError::Checksum);
        }
        file.seek(SeekFrom::Start(chunks_start))?;
        Ok(Self {
            file,
            header,
            root_key,
            header_digest: Sha256::digest(&preamble).into(),
            chunks_start,
            chunks_end,
        })
    }

    #[must_use]
    pub const fn info(&self) -> &BackupInfo {
        &self.header.info
    }

    /// The id of the root key that opens it. Older backups have none.
    #[must_use]
    pub const fn root_key(&self) -> Option<RootKeyId> {
        self.root_key
    }

    /// Decrypts the rows in order. Fails with the wrong root key.
    pub fn rows(
        self,
        root: &RootKey,
    ) -> Result<impl Iterator<Item = Result<RowRecord, BackupError>> + use<>, BackupError> {
        Ok(self.chunks(root)?.zip(0..).flat_map(|(chunk, number)| {
            let decode = |chunk: Zeroizing<Vec<u8>>| {
                postcard::from_bytes::<Vec<RowRecord>>(&chunk).map_err(|_| BackupError::Chunk(number))
            };
            match chunk.and_then(decode) {
                Ok(rows) => rows.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            }
        }))
    }

    /// Returns an iterator that decrypts the chunks in order. Fails with the wrong root key.
    pub fn chunks(self, root: &RootKey) -> Result<BackupChunks, BackupError> {
        let opened =
            seal::decrypt(&root.derive(WRAPPING_LABEL), 0, &self.header.wrapped_key, KEY_ASSOCIATED_DATA);
        let opened = opened.map_err(|error| match error {
            SealError::Altered => BackupError::WrongRootKey,
            SealError::TooLong
            | SealError::Format
            | SealError::OtherKey { .. }
            | SealError::WrongRootKey(_) => BackupError::Header,
        })?;
        let bytes: &[u8; KEY_BYTES] = opened.as_slice().try_into().map_err(|_| BackupError::Header)?;
        Ok(BackupChunks {
            key: cipher(bytes),
            offset: self.chunks_start,
            chunk_number: 0,
            is_finished: false,
            reader: self,
        })
    }
}

pub struct BackupChunks {
    reader: BackupReader,
    key: LessSafeKey,
    offset: u64,
    chunk_number: u32,
    is_finished: bool,
}

impl BackupChunks {
    fn read(&mut self) -> Result<Zeroizing<Vec<u8>>, BackupError> {
        let damaged = BackupError::Chunk(self.chunk_number);
        let mut length = [0; 4];
        if self.offset + 4 > self.reader.chunks_end {
            return Err(damaged);
        }
        self.reader.file.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length) as usize;
        self.offset += 4 + length as u64;
        if length > CHUNK_BYTES_MAX || self.offset > self.reader.chunks_end {
            return Err(damaged);
        }
        let mut body = Zeroizing::new(vec![0; length]);
        self.reader.file.read_exact(&mut body)?;
        let last = self.offset == self.reader.chunks_end;
        let nonce = nonce(&self.reader.header.prefix, self.chunk_number, last);
        let plain = self.key.open_in_place(nonce, Aad::from(self.reader.header_digest), &mut body);
        let plain_len = plain.map_err(|_| damaged)?.len();
        body.truncate(plain_len);
        self.chunk_number += 1;
        self.is_finished = last;
        Ok(body)
    }
}

impl Iterator for BackupChunks {
    type Item = Result<Zeroizing<Vec<u8>>, BackupError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_finished {
            return None;
        }
        let chunk = self.read();
        self.is_finished |= chunk.is_err();
        Some(chunk)
    }
}

struct DigestWriter<'a>(&'a mut Sha256);

impl io::Write for DigestWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn nonce(prefix: &[u8; PREFIX_BYTES], chunk_number: u32, last: bool) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[..PREFIX_BYTES].copy_from_slice(prefix);
    bytes[PREFIX_BYTES..NONCE_LEN - 1].copy_from_slice(&chunk_number.to_be_bytes());
    bytes[NONCE_LEN - 1] = u8::from(last);
    Nonce::assume_unique_for_key(bytes)
}

fn cipher(key: &[u8; KEY_BYTES]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the key has the length of the algorithm"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn info() -> BackupInfo {
        BackupInfo {
            cluster: "c".into(),
            created_at: Time(1),
            applied: 2,
            revision: 3,
            ledger: LedgerHead { sequence: 4, hash: [4; 32] },
            data_key: Some(1),
            digest: [5; 32],
            records: 3,
        }
    }

    fn encrypted_backup(root: &RootKey) -> Vec<u8> {
        let (mut writer, mut bytes) = BackupWriter::begin(info(), root).unwrap();
        for (chunk_number, last) in [(1_u8, false), (2, false), (3, true)] {
            bytes.extend(writer.encrypt_chunk(Zeroizing::new(vec![chunk_number; 100]), last).unwrap());
        }
        bytes
    }

    /// Reads a backup with these bytes. Returns `None` on any error.
    fn read(bytes: &[u8], root: &RootKey) -> Option<Vec<Vec<u8>>> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        fs::write(&path, bytes).unwrap();
        let chunks = BackupReader::open(&path).ok()?.chunks(root).ok()?;
        chunks.map(|chunk| chunk.ok().map(|chunk| chunk.to_vec())).collect()
    }

    /// Recomputes the checksum, as a careful attacker would.
    fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
        bytes.truncate(bytes.len() - DIGEST_BYTES);
        let digest = Sha256::digest(&bytes);
        bytes.extend_from_slice(&digest);
        bytes
    }

    #[test]
    fn a_backup_can_only_be_read_with_its_root_key() {
        let root = RootKey::generate();
        let bytes = encrypted_backup(&root);
        assert_eq!(read(&bytes, &root).unwrap(), [vec![1; 100], vec![2; 100], vec![3; 100]]);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        fs::write(&path, &bytes).unwrap();
        assert_eq!(*BackupReader::open(&path).unwrap().info(), info());
        let other = BackupReader::open(&path).unwrap().chunks(&RootKey::generate());
        assert!(matches!(other, Err(BackupError::WrongRootKey)));
        assert!(!bytes.windows(20).any(|window| window == [2; 20]), "the file contains no plaintext");
    }

    #[test]
    fn every_flipped_bit_is_detected_even_with_a_valid_checksum() {
        let root = RootKey::generate();
        let bytes = encrypted_backup(&root);
        for offset in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[offset] ^= 1 << (offset % 8);
            assert!(read(&changed, &root).is_none(), "byte {offset}");
            if offset < bytes.len() - DIGEST_BYTES {
                assert!(read(&with_checksum(changed), &root).is_none(), "byte {offset}, recomputed checksum");
            }
        }
    }

    #[test]
    fn truncation_and_reordered_or_missing_chunks_are_detected() {
        let root = RootKey::generate();
        let bytes = encrypted_backup(&root);
        let chunk = 4 + 100 + AES_256_GCM.tag_len();
        let begin = bytes.len() - DIGEST_BYTES - 3 * chunk;
        for length in (0..bytes.len()).step_by(3) {
            assert!(read(&bytes[..length], &root).is_none(), "cut at {length}");
        }
        let (head, rest) = bytes.split_at(begin);
        let (one, two, three, digest) =
            (&rest[..chunk], &rest[chunk..2 * chunk], &rest[2 * chunk..3 * chunk], &rest[3 * chunk..]);
        for order in
            [&[two, one, three][..], &[one, three], &[one, two], &[two, three], &[one, one, two, three]]
        {
            let changed = [&[head], order, &[digest]].concat().concat();
            assert!(read(&with_checksum(changed), &root).is_none());
        }
        let other = encrypted_backup(&root);
        let moved = [head, one, &other[begin + chunk..]].concat();
        assert!(read(&with_checksum(moved), &root).is_none(), "chunks of another backup");
    }
}
