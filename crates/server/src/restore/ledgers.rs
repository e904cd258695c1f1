//! Finds the ledger that continues a backup. It may be spread over several sources, such as the archive and the data
//! directory of a node, which has deleted its older segments.

use std::{
    io, iter,
    path::{Path, PathBuf},
};

use model::ledger::{LedgerChainError, LedgerEntry, LedgerFact, LedgerHead};
use node::ledger_file::{self, LedgerEntryIter};

use super::RestoreError;

/// A ledger that continues the backup.
#[derive(Debug)]
pub(super) struct LedgerSource {
    /// The source of the last entry.
    pub(super) path: PathBuf,
    pub(super) last: LedgerHead,
    /// The source of the earlier entries, if `path` does not have them.
    earlier: Option<Box<Self>>,
    /// The entries, if they were downloaded from the archive. `path` is then only a name for messages.
    downloaded: Option<Vec<LedgerEntry>>,
}

impl LedgerSource {
    /// Returns `None` if there are no entries.
    pub(super) fn from_archive(location: &str, entries: Vec<LedgerEntry>) -> Option<Self> {
        let last = entries.last()?.head();
        Some(Self { path: location.into(), last, earlier: None, downloaded: Some(entries) })
    }

    /// Adds what the sources at `paths` have after its end.
    pub(super) fn extend(mut self, paths: &[PathBuf]) -> Result<Self, RestoreError> {
        while let Some(next) = longest_continuation(paths, self.last)?.filter(|next| next.last != self.last) {
            self = Self { earlier: Some(Box::new(self)), ..next };
        }
        Ok(self)
    }

    pub(super) fn entries_after(&self, after: u64) -> io::Result<LedgerEntryIter> {
        if let Some(entries) = self.downloaded.clone() {
            return Ok(Box::new(entries.into_iter().filter(move |entry| entry.sequence > after).map(Ok)));
        }
        let (earlier, after): (LedgerEntryIter, _) = match &self.earlier {
            Some(earlier) => (earlier.entries_after(after)?, earlier.last.sequence.max(after)),
            None => (Box::new(iter::empty()), after),
        };
        let last = self.last.sequence;
        // Everything up to `last` was verified, except for what the backup already includes.
        let sequence = |entry: &io::Result<LedgerEntry>| entry.as_ref().ok().map(|entry| entry.sequence);
        let valid = read_source(&self.path)?
            .filter_map(Result::transpose)
            .take_while(move |entry| sequence(entry).is_none_or(|sequence| sequence <= last))
            .skip_while(move |entry| sequence(entry).is_some_and(|sequence| sequence <= after));
        Ok(Box::new(earlier.chain(valid)))
    }
}

/// Yields `None` for each torn or damaged part of a source. Any other failure to read it is an error.
fn read_source(path: &Path) -> io::Result<impl Iterator<Item = io::Result<Option<LedgerEntry>>> + use<>> {
    let name = path.display().to_string();
    let with_name = move |error: io::Error| io::Error::new(error.kind(), format!("`{name}`: {error}"));
    Ok(ledger_file::read(path).map_err(&with_name)?.map(move |entry| match entry {
        Ok(entry) => Ok(entry.verify_hash().is_ok().then_some(entry)),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
        Err(error) => Err(with_name(error)),
    }))
}

/// Fails unless `path` has entries of a ledger, or is the empty ledger of a cluster that has written none.
pub(super) fn check_has_entries(path: &Path, head: LedgerHead) -> Result<(), RestoreError> {
    // In a directory, even a damaged part counts, because its file name shows that it belongs to a ledger.
    let is_content = |entry: &io::Result<Option<LedgerEntry>>| path.is_dir() || !matches!(entry, Ok(None));
    let mut entries = read_source(path)?.peekable();
    let is_empty_ledger = entries.peek().is_none() && head.sequence == 0 && ledger_file::is_ledger(path);
    if is_empty_ledger || entries.find(is_content).transpose()?.is_some() {
        return Ok(());
    }
    let names = if path.is_dir() { history::files::list_names(path)? } else { Vec::new() };
    let nested = names.iter().map(|name| path.join(name)).filter(|dir| dir.join("ledger").is_dir()).min();
    Err(RestoreError::EmptySource { path: path.to_owned(), nested })
}

/// Returns the longest ledger that the sources together add to `head`.
pub(super) fn newest_ledger(
    paths: &[PathBuf],
    head: LedgerHead,
) -> Result<Option<LedgerSource>, RestoreError> {
    longest_continuation(paths, head)?.map(|newest| newest.extend(paths)).transpose()
}

/// Returns an error if a source has entries beyond the entry `end`, whether they are intact or not. They show that
/// entries are missing, and those may include revocations.
pub(super) fn find_gap(paths: &[PathBuf], end: u64) -> io::Result<Option<RestoreError>> {
    for path in paths {
        // Each damaged part after the last intact entry stands for at least one entry.
        let (mut reached, mut has_content) = (None, false);
        for entry in read_source(path)? {
            has_content = true;
            reached = match entry?.map(|entry| entry.sequence) {
                Some(resumes) if resumes > end => {
                    return Ok(Some(RestoreError::LedgerGap { end, path: path.clone(), resumes }));
                }
                Some(sequence) => Some(sequence),
                None => reached.map(|sequence| sequence + 1),
            };
        }
        // If no entry is intact, the damaged ones may have any numbers.
        if reached.map_or(has_content, |sequence| sequence > end) {
            return Ok(Some(RestoreError::DamagedLedgerEnd { end, path: path.clone() }));
        }
    }
    Ok(None)
}

/// Returns an error if only the archive has the last entry of `newest`. The archived ledger is often a day behind.
pub(super) fn ends_in_archive(
    paths: &[PathBuf],
    newest: &LedgerSource,
) -> Result<Option<RestoreError>, RestoreError> {
    for path in paths {
        if !ledger_file::is_archive(path)? && last_continuing_entry(path, newest.last)?.is_some() {
            return Ok(None);
        }
    }
    Ok(Some(RestoreError::LedgerEndsInArchive { end: newest.last.sequence, path: newest.path.clone() }))
}

/// Returns the longest source that continues `head`. The shorter ones must agree with it.
fn longest_continuation(paths: &[PathBuf], head: LedgerHead) -> Result<Option<LedgerSource>, RestoreError> {
    let mut sources = Vec::new();
    for path in paths {
        if let Some(last) = last_continuing_entry(path, head)? {
            sources.push(LedgerSource { path: path.clone(), last, earlier: None, downloaded: None });
        }
    }
    sources.sort_by_key(|source| source.last.sequence);
    let Some(newest) = sources.pop() else { return Ok(None) };
    for entry in newest.entries_after(head.sequence)? {
        let entry = entry?;
        let contradicts =
            |other: &&LedgerSource| other.last.sequence == entry.sequence && other.last.hash != entry.hash;
        if let Some(other) = sources.iter().find(contradicts) {
            return Err(RestoreError::Forked(other.path.clone(), entry.sequence));
        }
    }
    Ok(Some(newest))
}

/// Returns the last valid entry of a ledger, if the ledger continues `head` without a gap.
fn last_continuing_entry(path: &Path, head: LedgerHead) -> Result<Option<LedgerHead>, RestoreError> {
    let mut last: Option<LedgerHead> = None;
    let mut continues = head.sequence == 0;
    let mut entries = read_source(path)?.peekable();
    if head.sequence == 0 && entries.peek().is_none() && ledger_file::is_ledger(path) {
        // No entry was written before the backup or after it.
        return Ok(Some(head));
    }
    // A torn or damaged entry leaves a gap, which ends this ledger unless the backup covers it.
    for entry in entries.filter_map(Result::transpose) {
        let entry = entry?;
        match last.map_or(Ok(()), |last| entry.verify_after(last)) {
            Ok(()) => {}
            Err(LedgerChainError::Gap { expected, found })
                if found > expected && found <= head.sequence + 1 => {}
            Err(_) => break,
        }
        let at_head = entry.sequence == head.sequence;
        let follows_head = entry.sequence == head.sequence + 1;
        if at_head && entry.hash != head.hash || follows_head && entry.previous != head.hash {
            return Err(RestoreError::Forked(path.to_owned(), head.sequence));
        }
        if last.is_none() && entry.sequence > head.sequence + 1 {
            return Ok(None);
        }
        continues |= at_head || follows_head;
        last = Some(entry.head());
    }
    Ok(if continues { last } else { None })
}

/// The last revision in the ledger, including revisions that a former restore has skipped.
pub(super) fn last_revision(newest: &LedgerSource, head: LedgerHead) -> Result<u64, RestoreError> {
    let mut revision = 0;
    for entry in newest.entries_after(head.sequence)? {
        match entry?.statement()?.fact {
            LedgerFact::Event(event) => revision = event.revision,
            LedgerFact::Restored { next_revision, .. } => revision = next_revision.saturating_sub(1),
            LedgerFact::Version(_)
            | LedgerFact::Current { .. }
            | LedgerFact::Revocation(_)
            | LedgerFact::Grant(_)
            | LedgerFact::TokenRevoked(_)
            | LedgerFact::TokenRefreshed(_)
            | LedgerFact::Removed { .. }
            | LedgerFact::Departure(_)
            | LedgerFact::Returned { .. }
            | LedgerFact::DirectoryUser(_)
            | LedgerFact::Certificate(_)
            | LedgerFact::NodeRevoked(_)
            | LedgerFact::Fingerprints { .. }
            | LedgerFact::Declared(_)
            | LedgerFact::Leaked(_)
            | LedgerFact::Paused { .. }
            | LedgerFact::Resumed { .. }
            | LedgerFact::Seen { .. }
            | LedgerFact::Cursors(_) => {}
        }
    }
    Ok(revision)
}
