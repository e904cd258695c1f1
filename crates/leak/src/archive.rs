//! Recognizes compressed data, and unpacks gzip, zip and tar in memory.

use std::io::{Cursor, Read as _};

use flate2::bufread::{DeflateDecoder, GzDecoder, ZlibDecoder};
use rawzip::{CompressionMethod, ZipArchive};
use zeroize::Zeroizing;

use crate::{gap::SearchGap, unescape::SecretText};

/// The maximum number of members in all archives of a report together.
pub(crate) const MAX_MEMBERS: usize = 20_000;
const MAX_NAME_BYTES: usize = 512;
const TAR_BLOCK_BYTES: usize = 512;
const TAR_SIGNATURE_OFFSET: usize = 257;
/// The checksum and the sizes that may follow a member of a zip file.
const MAX_DESCRIPTOR_BYTES: u64 = 24;

#[derive(Default)]
pub(crate) struct UnpackedArchive<'a> {
    pub members: Vec<ArchiveMember<'a>>,
    /// Names, links and comments, which may contain a secret too.
    pub metadata: Zeroizing<Vec<u8>>,
    /// What follows the archive.
    pub rest: &'a [u8],
    /// Why members may be missing.
    pub gap: Option<SearchGap>,
}

pub(crate) struct ArchiveMember<'a> {
    pub name: SecretText,
    /// Why the content is not complete.
    pub gap: Option<SearchGap>,
    /// The content of a tar member. That of a zip member is in `inflated`, even if it was not compressed.
    stored: &'a [u8],
    inflated: Zeroizing<Vec<u8>>,
}

impl<'a> ArchiveMember<'a> {
    fn new(name: &[u8], stored: &'a [u8]) -> Self {
        // Cutting a name could leave a part of a value, which would not be scrubbed.
        let name = if name.len() > MAX_NAME_BYTES { b"(long name)".as_slice() } else { name };
        let name = Zeroizing::new(String::from_utf8_lossy(name).into_owned());
        Self { name, gap: None, stored, inflated: Zeroizing::default() }
    }

    pub(crate) fn content(&self) -> &[u8] {
        if self.inflated.is_empty() { self.stored } else { self.inflated.as_slice() }
    }
}

impl<'a> UnpackedArchive<'a> {
    /// Reads a zip or tar file, and subtracts what it has used from both limits.
    pub(crate) fn new(bytes: &'a [u8], byte_limit: &mut usize, member_limit: &mut usize) -> Self {
        let mut archive = Self::default();
        let outcome = match is_zip(bytes) {
            true => archive.read_zip(bytes, byte_limit, member_limit),
            false => archive.read_tar(bytes, member_limit),
        };
        Self { gap: outcome.err(), ..archive }
    }

    fn read_zip(
        &mut self,
        bytes: &'a [u8],
        byte_limit: &mut usize,
        member_limit: &mut usize,
    ) -> Result<(), SearchGap> {
        let zip = ZipArchive::from_slice(bytes).map_err(|_| SearchGap::BrokenArchive)?;
        let records: Result<Vec<_>, _> = zip.entries().take(*member_limit + 1).collect();
        let mut records = records.map_err(|_| SearchGap::BrokenArchive)?;
        *member_limit = member_limit.checked_sub(records.len()).ok_or(SearchGap::TooManyMembers)?;
        // No member is read beyond its declared size, so a bomb is refused before anything is decompressed.
        let size = records.iter().map(|record| record.uncompressed_size_hint()).fold(0, u64::saturating_add);
        let remaining = (*byte_limit as u64).checked_sub(size).ok_or(SearchGap::TooMuchExpansion)?;
        *byte_limit = remaining as usize;
        self.add_metadata(zip.comment().as_bytes());
        self.rest = bytes.get(zip.end_offset() as usize..).ok_or(SearchGap::BrokenArchive)?;
        records.sort_by_key(|record| record.local_header_offset());
        let (mut end, mut has_unlisted_data) = (0, false);
        for record in &records {
            let skipped = record.local_header_offset().checked_sub(end).ok_or(SearchGap::BrokenArchive)?;
            has_unlisted_data |= skipped > MAX_DESCRIPTOR_BYTES;
            let entry = zip.get_entry(record.wayfinder()).map_err(|_| SearchGap::BrokenArchive)?;
            end = entry.compressed_data_range().1;
            self.add_metadata(record.file_path().as_bytes());
            self.add_metadata(record.comment().as_bytes());
            let mut member = ArchiveMember::new(record.file_path().as_bytes(), &[]);
            let (method, size) = (record.compression_method(), record.uncompressed_size_hint());
            let is_read = if record.flags().is_encrypted() {
                false
            } else if method == CompressionMethod::DEFLATE {
                DeflateDecoder::new(entry.data()).take(size + 1).read_to_end(&mut member.inflated).is_ok()
            } else {
                method == CompressionMethod::STORE
                    && entry.data().take(size + 1).read_to_end(&mut member.inflated).is_ok()
            };
            let content = member.content();
            let is_whole =
                is_read && content.len() as u64 == size && rawzip::crc32(content) == record.crc32();
            member.gap = (!is_whole).then_some(SearchGap::UnreadableMember);
            self.members.push(member);
        }
        has_unlisted_data |= zip.directory_offset() > end + MAX_DESCRIPTOR_BYTES;
        if has_unlisted_data { Err(SearchGap::BrokenArchive) } else { Ok(()) }
    }

    /// After an error, `self.rest` holds the bytes that were not read.
    fn read_tar(&mut self, bytes: &'a [u8], member_limit: &mut usize) -> Result<(), SearchGap> {
        self.rest = bytes;
        let (mut archive, mut end) = (tar::Archive::new(Cursor::new(bytes)), 0);
        for entry in archive.entries_with_seek().map_err(|_| SearchGap::BrokenArchive)? {
            let entry = entry.map_err(|_| SearchGap::BrokenArchive)?;
            *member_limit = member_limit.checked_sub(1).ok_or(SearchGap::TooManyMembers)?;
            if entry.header().entry_type().is_gnu_sparse() {
                return Err(SearchGap::UnreadableMember);
            }
            let start = entry.raw_file_position() as usize;
            self.add_metadata(bytes.get(end..start).ok_or(SearchGap::BrokenArchive)?);
            end = start + entry.size().min((bytes.len() - start) as u64) as usize;
            self.members.push(ArchiveMember::new(&entry.path_bytes(), &bytes[start..end]));
            self.rest = &bytes[end..];
        }
        // Only the final block of zeros shows that no member is missing.
        let zeros = self.rest.iter().take_while(|byte| **byte == 0).count();
        self.rest = &bytes[end + zeros..];
        if zeros < TAR_BLOCK_BYTES { Err(SearchGap::BrokenArchive) } else { Ok(()) }
    }

    fn add_metadata(&mut self, bytes: &[u8]) {
        for field in bytes.split(|byte| *byte == 0).filter(|field| !field.is_empty()) {
            self.metadata.extend_from_slice(field);
            self.metadata.push(b'\n');
        }
    }
}

/// Whether the bytes start like a zip or tar file.
#[inline]
pub(crate) fn is_archive(bytes: &[u8]) -> bool {
    is_zip(bytes)
        || matches!(
            bytes.get(TAR_SIGNATURE_OFFSET..),
            Some(
                [b'u', b's', b't', b'a', b'r', 0, b'0', b'0', ..]
                    | [b'u', b's', b't', b'a', b'r', b' ', b' ', 0, ..]
            )
        )
}

/// Matches the header of the first member, or the end record of an empty zip file.
const fn is_zip(bytes: &[u8]) -> bool {
    matches!(bytes, [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, 0, 0, 0, 0, 0, 0, ..])
}

pub(crate) const fn is_pdf(bytes: &[u8]) -> bool {
    matches!(bytes, [b'%', b'P', b'D', b'F', b'-', b'1' | b'2', b'.', ..])
}

/// The position of the first signature of an archive or of compressed data.
pub(crate) fn find_signature(bytes: &[u8]) -> Option<usize> {
    (0..bytes.len()).find(|start| {
        let rest = &bytes[*start..];
        is_gzip(rest) || is_archive(rest) || is_unsupported(rest) || is_pdf(rest)
    })
}

/// Finds a PDF that consists of text, or compressed data that was printed as a string with escapes.
pub(crate) fn gap_in_text(text: &str) -> Option<(SearchGap, usize)> {
    const MIN_BYTES: usize = 64;
    const ESCAPED: [&str; 4] = [r"PK\x03\x04\x14", r"PK\u0003\u0004", r"\x1f\x8b\x08\x0", r"\u001f\u008b"];
    if text.len() < MIN_BYTES {
        return None;
    }
    // `contains` is much faster than `find`, and most texts have no match.
    let find = |mark: &str| text.contains(mark).then(|| text.find(mark)).flatten();
    if text.contains("endobj")
        && let Some(position) = ["PDF-1.", "PDF-2."].into_iter().find_map(find)
    {
        return Some((SearchGap::Pdf, position));
    }
    ESCAPED.into_iter().find_map(find).map(|position| (SearchGap::Archive, position))
}

/// Like [`gunzip`], but the result also includes any text that was appended to the compressed file.
pub(crate) fn gunzip_file(mut bytes: &[u8], limit: &mut usize) -> (Zeroizing<Vec<u8>>, Option<SearchGap>) {
    let (mut unpacked, gap) = gunzip(&mut bytes, limit);
    if gap.is_none() {
        unpacked.extend_from_slice(bytes);
    }
    (unpacked, gap)
}

/// Advances `compressed` past its gzip data, and subtracts the decompressed size from `limit`. Returns what could be
/// decompressed, with a gap if that is not everything.
pub(crate) fn gunzip(compressed: &mut &[u8], limit: &mut usize) -> (Zeroizing<Vec<u8>>, Option<SearchGap>) {
    let (mut bytes, mut gap) = (Zeroizing::new(Vec::new()), None);
    while gap.is_none() && is_gzip(compressed) {
        let allowed = (*limit + 1 - bytes.len()) as u64;
        gap = match GzDecoder::new(&mut *compressed).take(allowed).read_to_end(&mut bytes) {
            Err(_) => Some(SearchGap::BrokenGzip),
            Ok(_) => (bytes.len() > *limit).then_some(SearchGap::TooMuchExpansion),
        };
    }
    *limit = limit.saturating_sub(bytes.len());
    (bytes, gap)
}

/// Decompresses zlib data. A failure is not a gap, because random bytes often match zlib's two-byte header.
pub(crate) fn inflate(bytes: &[u8], limit: &mut usize) -> Option<Zeroizing<Vec<u8>>> {
    let [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..] = bytes else { return None };
    let mut inflated = Zeroizing::new(Vec::new());
    let outcome = ZlibDecoder::new(bytes).take(*limit as u64).read_to_end(&mut inflated);
    *limit -= inflated.len();
    outcome.ok().map(|_| inflated)
}

/// Also checks the header's flags and operating system, because random bytes match the three-byte signature too often.
pub(crate) const fn is_gzip(bytes: &[u8]) -> bool {
    matches!(bytes, [0x1f, 0x8b, 8, ..32, _, _, _, _, _, ..20 | 255, ..])
}

/// Whether the bytes start like an LZ4, RAR, zstd, xz, bzip2 or 7z file, a Java key store, or PKCS #12.
#[inline]
pub(crate) const fn is_unsupported(bytes: &[u8]) -> bool {
    matches!(
        bytes,
        [4, 0x22, 0x4d, 0x18, 0x40..0x80, ..]
            | [b'R', b'a', b'r', b'!', 0x1a, 7, ..]
            | [0x28, 0xb5, 0x2f, 0xfd, ..]
            | [0xfd, b'7', b'z', b'X', b'Z', ..]
            | [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..]
            | [b'7', b'z', 0xbc, 0xaf, ..]
            | [0xfe, 0xed, 0xfe, 0xed, ..]
            | [0x30, 0x82, _, _, 2, 1, 3, 0x30, ..]
    )
}
