//! The index of a segment. It divides the entries into blocks, and stores the position, time and objects of each. An
//! index is derived data: a missing or damaged one is rebuilt from its segment.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    ops::{Range, RangeInclusive},
    path::Path,
};

use model::{history::ChainHead, time::Time};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};

use crate::{
    ChainEntry, EntryFilter,
    entry::whole_object,
    segment::{MAGIC_BYTES, frames, push_frame},
};

const BLOCK_ENTRIES: u64 = 64;
const BLOCK_BYTES: u64 = 64 * 1024;
/// The [`SegmentInfo`] lies within this many bytes at the start of an index file.
const INFO_BYTES: u64 = 256;

/// What a segment contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentInfo {
    /// The entry before the first one.
    pub after: ChainHead,
    pub last: ChainHead,
    pub first_at: Time,
    pub last_at: Time,
    /// The size of the file.
    pub bytes: u64,
}

impl SegmentInfo {
    /// The sequence number of the first entry.
    #[must_use]
    pub const fn first(&self) -> u64 {
        self.after.sequence + 1
    }

    #[must_use]
    pub const fn sequences(&self) -> RangeInclusive<u64> {
        self.first()..=self.last.sequence
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Block {
    /// The sequence number of the entry before the block.
    after: u64,
    offset: u64,
    last_at: Time,
    /// The sorted hashes of the entries' objects.
    objects: Vec<u32>,
}

#[derive(Clone, Debug)]
pub(crate) struct SegmentIndex {
    pub(crate) info: SegmentInfo,
    blocks: Vec<Block>,
}

/// What the index needs to know about an entry.
pub(crate) struct IndexedEntry {
    link: ChainHead,
    pub(crate) at: Time,
    object: u32,
    bytes: u64,
}

impl IndexedEntry {
    /// `encoded_bytes` is the size of the entry without its length prefix.
    pub(crate) fn new(entry: &impl ChainEntry, encoded_bytes: usize) -> Self {
        let (at, object) = entry.time_and_object();
        let bytes = (size_of::<u32>() + encoded_bytes) as u64;
        Self { link: entry.link(), at, object: object_hash(&object), bytes }
    }
}

/// The parts of a segment that a search must read.
pub(crate) struct BlockSelection {
    /// The bytes of each block, and the entries that they must contain.
    pub(crate) blocks: Vec<(Range<u64>, RangeInclusive<u64>)>,
    /// The last entry that was either selected or ruled out.
    pub(crate) through: u64,
}

impl SegmentIndex {
    /// The index of an empty segment that follows `after`.
    pub(crate) const fn new(after: ChainHead) -> Self {
        let (at, bytes) = (Time(0), MAGIC_BYTES as u64);
        Self {
            info: SegmentInfo { after, last: after, first_at: at, last_at: at, bytes },
            blocks: Vec::new(),
        }
    }

    /// Indexes consecutive entries; `None` if there are none.
    pub(crate) fn from_entries(entries: &[impl ChainEntry]) -> Option<Self> {
        let mut index = Self::new(entries.first()?.predecessor());
        for entry in entries {
            index.push(&IndexedEntry::new(entry, entry.encode().len()));
        }
        Some(index)
    }

    pub(crate) fn push(&mut self, entry: &IndexedEntry) {
        let Self { info, blocks } = self;
        if blocks.is_empty() {
            info.first_at = entry.at;
        }
        let is_full = |block: &Block| {
            info.last.sequence - block.after >= BLOCK_ENTRIES || info.bytes - block.offset >= BLOCK_BYTES
        };
        if blocks.last().is_none_or(is_full) {
            let (after, offset) = (info.last.sequence, info.bytes);
            blocks.push(Block { after, offset, last_at: entry.at, objects: Vec::new() });
        }
        (info.last, info.last_at) = (entry.link, info.last_at.max(entry.at));
        info.bytes += entry.bytes;
        if let Some(block) = blocks.last_mut() {
            block.last_at = info.last_at;
            if let Err(position) = block.objects.binary_search(&entry.object) {
                block.objects.insert(position, entry.object);
            }
        }
    }

    /// Selects about `max_bytes` of blocks that may have matching entries after sequence number `after`.
    pub(crate) fn select(&self, after: u64, filter: &EntryFilter, max_bytes: usize) -> BlockSelection {
        let object = filter.object.as_deref().map(object_hash);
        let start = self.blocks.partition_point(|block| block.after <= after).saturating_sub(1);
        let (mut selection, mut bytes) = (BlockSelection { blocks: Vec::new(), through: after }, 0);
        for (number, block) in self.blocks.iter().enumerate().skip(start) {
            let next = self.blocks.get(number + 1);
            let end = next.map_or(self.info.bytes, |next| next.offset);
            selection.through = next.map_or(self.info.last.sequence, |next| next.after);
            let has_object = object.is_none_or(|object| block.objects.binary_search(&object).is_ok());
            if block.last_at >= filter.from && has_object {
                selection.blocks.push((block.offset..end, block.after + 1..=selection.through));
                bytes += end - block.offset;
                if bytes >= max_bytes as u64 {
                    break;
                }
            }
        }
        selection
    }

    /// Writes the index next to `segment`. It is not synced, because each of its two parts has a checksum.
    pub(crate) fn write(&self, segment: &Path) -> io::Result<()> {
        let mut bytes = Vec::new();
        for part in [postcard::to_vec(&self.info), postcard::to_vec(&self.blocks)] {
            let part = part.map_err(io::Error::other)?;
            push_frame(&mut bytes, &[Sha256::digest(&part).as_slice(), &part].concat());
        }
        fs::write(segment.with_extension("index"), bytes)
    }

    /// Reads the index of `segment`; `None` if it must be rebuilt.
    pub(crate) fn read(segment: &Path) -> Option<Self> {
        let bytes = fs::read(segment.with_extension("index")).ok()?;
        let mut parts = frames(&bytes);
        Some(Self { info: decode_part(parts.next()??)?, blocks: decode_part(parts.next()??)? })
    }

    /// Like [`Self::read`], without the blocks.
    pub(crate) fn read_info(segment: &Path) -> Option<SegmentInfo> {
        let mut bytes = Vec::new();
        File::open(segment.with_extension("index")).ok()?.take(INFO_BYTES).read_to_end(&mut bytes).ok()?;
        let info: SegmentInfo = decode_part(frames(&bytes).next()??)?;
        (fs::metadata(segment).ok()?.len() == info.bytes).then_some(info)
    }
}

fn decode_part<T: DeserializeOwned>(frame: &[u8]) -> Option<T> {
    let (checksum, part) = frame.split_first_chunk::<32>()?;
    (Sha256::digest(part).as_slice() == checksum).then(|| postcard::from_bytes(part).ok())?
}

/// The 32-bit FNV-1a hash. A collision only makes a search read one more block.
fn object_hash(object: &str) -> u32 {
    whole_object(object)
        .bytes()
        .fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}
