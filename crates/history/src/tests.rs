use std::{fs, ops::RangeInclusive};

use model::{
    history::ChainHead,
    ledger::{LedgerFact, LedgerStatement},
    time::{Span, Time},
};
use tempfile::TempDir;

use super::*;

const SEGMENT_BYTES: u64 = 16 * 1024;
const ALL: RangeInclusive<u64> = 1..=u64::MAX;

/// Continues a chain with entries about `token/token-N`, where N is the sequence number modulo 500.
fn entries_after(mut head: ChainHead, count: u64, actor: &str, step: Span) -> Vec<LedgerEntry> {
    let first = head.sequence + 1;
    let next = |number: u64| {
        let fact = LedgerFact::TokenRevoked(format!("token-{}", number % 500).parse().unwrap());
        let (at, action) = (Time(number * step.0), "token.revoke".to_owned());
        let statement = LedgerStatement { at, actor: actor.into(), action, reason: String::new(), fact };
        let entry = LedgerEntry::new_after(head, &statement);
        head = entry.head();
        entry
    };
    (first..first + count).map(next).collect()
}

fn chain(length: u64) -> Vec<LedgerEntry> {
    entries_after(ChainHead::default(), length, "alice", Span(1))
}

fn open(dir: &TempDir) -> SegmentLog<LedgerEntry> {
    SegmentLog::open(dir.path(), &dir.path().join("damaged"), SEGMENT_BYTES).unwrap()
}

fn filled(entries: &[LedgerEntry]) -> (TempDir, SegmentLog<LedgerEntry>) {
    let dir = tempfile::tempdir().unwrap();
    let log = open(&dir);
    log.append(entries.to_vec());
    log.flush().unwrap();
    (dir, log)
}

fn import(log: &SegmentLog<LedgerEntry>, entries: &[LedgerEntry]) -> io::Result<()> {
    log.import(entries.iter().cloned().map(Ok))
}

#[test]
fn flushed_entries_survive_and_replayed_entries_are_not_duplicated() {
    let chain = chain(900);
    let (dir, log) = filled(&chain[..600]);
    log.append(chain[600..700].to_vec());
    assert_eq!(log.read_range(ALL).unwrap(), chain[..700], "pending entries can be read");
    drop(log);

    let log = open(&dir);
    assert_eq!(log.held(), [1..=600], "unflushed entries are lost");
    log.append(chain[150..].to_vec());
    log.flush().unwrap();
    assert_eq!(log.read_range(ALL).unwrap(), chain);
    assert!(log.sealed_segments().len() > 3);
    assert_eq!(read_dir::<LedgerEntry>(&log.dir).unwrap().map(Result::unwrap).collect::<Vec<_>>(), chain);
}

#[test]
fn a_segment_is_sealed_after_a_day() {
    let (_dir, log) = filled(&entries_after(ChainHead::default(), 50, "alice", Span::hours(1)));
    let sealed: Vec<_> = log.sealed_segments().iter().map(SegmentInfo::sequences).collect();
    assert_eq!(sealed, [1..=24, 25..=48]);
}

#[test]
fn a_search_reads_only_the_blocks_of_its_period_and_object() {
    let chain = chain(2_000);
    let (dir, log) = filled(&chain);
    // Reading the damaged entry would fail.
    let mut bytes = fs::read(log.path(1)).unwrap();
    bytes[100] ^= 1;
    fs::write(log.path(1), bytes).unwrap();
    let log = open(&dir);
    let search = |filter: EntryFilter| {
        let (mut found, mut after) = (Vec::new(), 0);
        while let Some(page) = log.read(after, &filter, 1).unwrap() {
            found.extend(page.entries.iter().map(|entry| entry.sequence));
            after = page.through;
        }
        found
    };
    let object = Some("token/token-100".to_owned());
    assert_eq!(search(EntryFilter { from: Time(0), object: object.clone() }), [100, 600, 1_100, 1_600]);
    assert_eq!(search(EntryFilter { from: Time(601), object }), [1_100, 1_600]);
    assert_eq!(search(EntryFilter { from: Time(1_998), object: None }), [1_998, 1_999, 2_000]);
    assert_eq!(log.first_sequence_at(Time(777)).unwrap(), Some(777));
    assert_eq!(log.first_sequence_at(Time::MAX).unwrap(), None);
    assert_eq!(log.read_range(1..=1).unwrap_err().kind(), io::ErrorKind::InvalidData);
}

#[test]
fn an_object_includes_its_parts() {
    for (object, whole) in
        [("version/db@3", "version/db"), ("credential/db/use", "credential/db"), ("cluster", "cluster")]
    {
        assert_eq!(entry::whole_object(object), whole);
    }
}

#[test]
fn any_damage_is_detected_and_the_missing_entries_can_be_fetched() {
    let chain = chain(200);
    let (_original, log) = filled(&chain);
    let last = log.sealed_segments().last().unwrap().last.sequence + 1;
    for first in [1, last] {
        let intact = fs::read(log.path(first)).unwrap();
        for (offset, truncate) in
            (0..intact.len()).step_by(997).flat_map(|offset| [(offset, false), (offset, true)])
        {
            let (dir, log) = filled(&chain);
            let mut bytes = intact.clone();
            bytes[offset] ^= 1 << (offset % 8);
            bytes.truncate(if truncate { offset } else { usize::MAX });
            fs::write(log.path(first), &bytes).unwrap();
            let log = open(&dir);
            log.sealed_segments().iter().for_each(|segment| log.scrub(segment).unwrap());
            let kept = log.read_range(ALL).unwrap();
            assert!(kept.iter().all(|entry| chain.contains(entry)), "damage at {offset} was not found");
            import(&log, &chain).unwrap();
            assert_eq!(open(&dir).read_range(ALL).unwrap(), chain, "at {offset}");
        }
    }
}

#[test]
fn a_changed_entry_does_not_take_its_neighbors_with_it() {
    let chain = chain(200);
    let (dir, log) = filled(&chain);
    let mut bytes = fs::read(log.path(1)).unwrap();
    bytes[segment::encode(&chain[..10]).len() - 1] ^= 1;
    fs::write(log.path(1), bytes).unwrap();
    log.scrub(&log.sealed_segments()[0]).unwrap();
    assert_eq!(log.missing(200), [10..=10]);
    assert_eq!(dir.path().join("damaged/ledger").read_dir().unwrap().count(), 1);
}

#[test]
fn an_index_that_is_missing_or_damaged_is_rebuilt() {
    let chain = chain(600);
    let (dir, log) = filled(&chain);
    let indexes: Vec<_> =
        log.sealed_segments().iter().map(|it| log.path(it.first()).with_extension("index")).collect();
    fs::remove_file(&indexes[0]).unwrap();
    for (path, offset) in [(&indexes[1], 50), (&indexes[2], 300)] {
        let mut bytes = fs::read(path).unwrap();
        bytes[offset] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    assert_eq!(open(&dir).read_range(ALL).unwrap(), chain);
    assert!(indexes[0].exists() && !dir.path().join("damaged").exists());
}

#[test]
fn files_of_another_history_are_set_aside() {
    let chain = chain(5);
    let other = entries_after(chain[1].head(), 6, "mallory", Span(1));
    let (dir, log) = filled(&chain);
    log.set_aside_unless_matching(chain[2].head()).unwrap();
    assert_eq!(log.held(), [1..=5]);
    log.set_aside_unless_matching(other[0].head()).unwrap();
    assert_eq!(log.held(), []);
    assert!(dir.path().join("damaged/ledger").read_dir().unwrap().next().is_some());

    let (_dir, log) = filled(&chain);
    log.append(other);
    log.flush().unwrap();
    assert_eq!(log.missing(8), [1..=5], "an applied entry outranks the files");
}

#[test]
fn entries_after_a_gap_are_kept_and_forged_ones_do_not_fill_it() {
    let chain = chain(20);
    let (dir, log) = filled(&[&chain[..5], &chain[10..15]].concat());
    assert_eq!(log.missing(20), [6..=10, 16..=20]);
    let mut changed = chain[5..10].to_vec();
    changed[3].body[0] ^= 1;
    let rebuilt = entries_after(chain[4].head(), 5, "mallory", Span(1));
    for forged in [changed, rebuilt] {
        assert_eq!(import(&log, &forged).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
    import(&log, &chain[7..]).unwrap();
    log.mark_unavailable(6..=7);
    assert_eq!(log.missing(20), []);
    assert_eq!(open(&dir).read_range(ALL).unwrap(), [&chain[..5], &chain[7..]].concat());
}

#[test]
fn deleted_segments_are_not_fetched_again() {
    let (dir, log) = filled(&chain(600));
    let first = log.sealed_segments()[0];
    log.delete(&first).unwrap();
    assert_eq!((log.missing(600), log.next_held(0)), (vec![], Some(first.last.sequence + 1)));
    let log = open(&dir);
    log.skip_deleted(first.last.sequence - 1);
    assert_eq!(log.missing(600), [first.sequences()], "the archive does not have all of it");
    log.skip_deleted(first.last.sequence);
    assert_eq!(log.missing(600), []);
}

#[test]
fn an_archive_with_repeated_uploads_and_a_fork_yields_one_chain() {
    let old = chain(40);
    let restored = entries_after(old[24].head(), 5, "bob", Span(10));
    let parts = [&old[..10], &old[10..15], &old[10..20], &old[20..40], &old[20..25], &restored[..]];
    let segments = parts.map(|part| ArchivedSegment::from_entries(part).unwrap());
    let firsts = |head: &LedgerEntry| -> Vec<_> {
        select_chain(&segments, head.head()).iter().map(|it| (it.first(), it.last())).collect()
    };
    assert_eq!(firsts(&old[39]), [(1, 10), (11, 20), (21, 40)]);
    assert_eq!(firsts(&restored[4]), [(1, 10), (11, 20), (21, 25), (26, 30)]);

    let dir = tempfile::tempdir().unwrap();
    for (part, segment) in parts.iter().zip(segments) {
        let name = segment.file_name(ChainKind::Ledger);
        assert_eq!(ArchivedSegment::parse(&name, ChainKind::Ledger), Some(segment));
        assert_eq!(ArchivedSegment::parse(&name, ChainKind::Audit), None);
        fs::write(dir.path().join(name), segment::encode(part)).unwrap();
    }
    let read: Vec<LedgerEntry> = read_dir(dir.path()).unwrap().map(Result::unwrap).collect();
    assert_eq!(read, [&old[..25], &restored].concat());
}
