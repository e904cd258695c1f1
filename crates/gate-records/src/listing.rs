//! Lists a task's calls from the segments on disk, verifying them against a hash that the cluster has committed.

use std::{
    io,
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use crate::{
    RECORDS_DIR, chain,
    segment::{EntryReader, RecordedCall, RecordedCaller, SegmentEntry, SegmentError, VerifiedSegment},
};

/// The calls of one run in one chain, as the cluster describes them.
#[derive(Debug)]
pub struct CallQuery<'a> {
    pub identity: &'a str,
    pub task: &'a str,
    pub chain: &'a str,
    pub segments: RangeInclusive<u64>,
    /// The hash of the last segment.
    pub hash: &'a str,
    pub began_ms: RangeInclusive<u64>,
}

#[derive(Debug)]
pub struct ListedCall<'a> {
    pub segment: u64,
    pub caller: &'a RecordedCaller,
    pub call: RecordedCall<'a>,
}

#[derive(Debug, thiserror::Error)]
pub enum ListingError {
    #[error("segment `{}` is missing", .0.display())]
    Missing(PathBuf),
    #[error("segment `{}` was changed: {damage}", .path.display())]
    Changed { path: PathBuf, damage: SegmentError },
    #[error("segment `{}` cannot be read: {error}", .path.display())]
    Unreadable { path: PathBuf, error: io::Error },
}

/// Passes the calls to `each`, in order. `folders` are gate state directories or their `records` subdirectories. If a
/// segment is missing or modified, only the calls after it are listed, because only those can be verified.
pub fn list_calls<E: From<ListingError>>(
    folders: &[PathBuf],
    query: &CallQuery<'_>,
    mut each: impl FnMut(ListedCall<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let folder = find_chain_dir(folders, query.chain);
    let (mut proven, mut hash, mut fault) = (Vec::new(), query.hash.to_owned(), None);
    for number in query.segments.clone().rev() {
        let previous = read_segment_file(&folder, number)
            .and_then(|bytes| Ok(verify_segment(&bytes, &folder, query, number, &hash)?.header.previous));
        match previous {
            Ok(previous) => proven.push((number, std::mem::replace(&mut hash, previous))),
            Err(error) => {
                fault = Some(error);
                break;
            }
        }
    }
    for (number, hash) in proven.into_iter().rev() {
        let bytes = read_segment_file(&folder, number)?;
        let mut entries = EntryReader::new(verify_segment(&bytes, &folder, query, number, &hash)?.body);
        while let Some(entry) =
            entries.next_entry().map_err(|damage| changed_error(&folder, number, damage))?
        {
            let SegmentEntry::Call(call) = entry else { continue };
            let caller = &entries.callers[call.caller];
            if caller.identity == query.identity
                && caller.task == query.task
                && query.began_ms.contains(&call.at_ms)
            {
                each(ListedCall { segment: number, caller, call })?;
            }
        }
    }
    fault.map_or(Ok(()), |error| Err(error.into()))
}

/// Returns the chain's directory, or its expected location if it does not exist.
fn find_chain_dir(folders: &[PathBuf], id: &str) -> PathBuf {
    let records = |given: &PathBuf| {
        Some(given.join(RECORDS_DIR)).filter(|it| it.is_dir()).unwrap_or_else(|| given.clone())
    };
    let all = || folders.iter().map(|given| chain::chain_dir(&records(given), id));
    all().find(|it| it.is_dir()).or_else(|| all().next()).unwrap_or_default()
}

fn read_segment_file(folder: &Path, number: u64) -> Result<Vec<u8>, ListingError> {
    let path = chain::sealed_path(folder, number);
    match chain::ignore_not_found(chain::read_segment(folder, number)) {
        Ok(bytes) => bytes.ok_or(ListingError::Missing(path)),
        Err(error) => Err(ListingError::Unreadable { path, error }),
    }
}

fn verify_segment<'a>(
    bytes: &'a [u8],
    folder: &Path,
    query: &CallQuery<'_>,
    number: u64,
    hash: &str,
) -> Result<VerifiedSegment<'a>, ListingError> {
    let segment = VerifiedSegment::verify(bytes, query.chain, number);
    let committed =
        segment.and_then(|it| if it.seal.hash == hash { Ok(it) } else { Err(SegmentError::NotCommitted) });
    committed.map_err(|damage| changed_error(folder, number, damage))
}

fn changed_error(folder: &Path, number: u64, damage: SegmentError) -> ListingError {
    ListingError::Changed { path: chain::sealed_path(folder, number), damage }
}
