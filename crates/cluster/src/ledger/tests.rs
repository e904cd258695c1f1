use std::fs;

use model::{
    ledger::{LedgerFact, LedgerStatement},
    time::Time,
};
use tempfile::TempDir;

use super::*;

fn chain(length: u64) -> Vec<LedgerEntry> {
    let mut head = LedgerHead::default();
    (1..=length)
        .map(|number| {
            let what = LedgerFact::TokenRevoked(format!("token-{number}").parse().unwrap());
            let (actor, action) = ("alice".to_owned(), "token.revoke".to_owned());
            let statement =
                LedgerStatement { at: Time(number), actor, action, reason: String::new(), fact: what };
            let entry = LedgerEntry::new_after(head, &statement);
            head = entry.head();
            entry
        })
        .collect()
}

fn open(dir: &TempDir, state_head: LedgerHead) -> Ledger {
    Ledger::open(dir.path().join("ledger"), &dir.path().join("damaged"), state_head).unwrap()
}

#[test]
fn flushed_entries_survive_and_replayed_entries_are_not_duplicated() {
    let dir = tempfile::tempdir().unwrap();
    let chain = chain(300);
    let ledger = open(&dir, LedgerHead::default());
    ledger.append(chain[..200].to_vec());
    ledger.flush().unwrap();
    ledger.append(chain[200..250].to_vec());
    assert_eq!(ledger.read(0, usize::MAX).unwrap(), chain[..200], "written entries come first");
    assert_eq!(ledger.read(220, usize::MAX).unwrap(), chain[220..250], "pending entries follow");
    drop(ledger);

    let ledger = open(&dir, chain[149].head());
    assert_eq!(ledger.head(), chain[199].head(), "unflushed entries are lost");
    ledger.append(chain[150..].to_vec());
    ledger.flush().unwrap();
    assert_eq!(ledger.read(0, usize::MAX).unwrap(), chain);
    assert_eq!(ledger.read(0, 1).unwrap(), chain[..1], "the size limit is approximate");
}

#[test]
fn any_damage_is_detected_and_earlier_entries_are_kept() {
    let chain = chain(40);
    let original = tempfile::tempdir().unwrap();
    write_new(&original.path().join("ledger"), chain.iter().cloned().map(Ok)).unwrap();
    let name = "ledger/00000000000000000001.ledger";
    let intact = fs::read(original.path().join(name)).unwrap();
    for offset in (0..intact.len()).step_by(61) {
        for truncate in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("ledger")).unwrap();
            let mut bytes = intact.clone();
            if truncate {
                bytes.truncate(offset)
            } else {
                bytes[offset] ^= 1 << (offset % 8)
            }
            fs::write(dir.path().join(name), &bytes).unwrap();
            let ledger = open(&dir, LedgerHead::default());
            let kept_count = usize::try_from(ledger.head().sequence).unwrap();
            assert!(kept_count < chain.len(), "damage at {offset} was not found");
            assert_eq!(ledger.read(0, usize::MAX).unwrap(), chain[..kept_count]);
            // From a peer, or from the log.
            ledger.append_fetched(chain[kept_count..].to_vec(), false).unwrap();
            drop(ledger);
            assert_eq!(open(&dir, chain[39].head()).read(0, usize::MAX).unwrap(), chain);
        }
    }
}

#[test]
fn a_ledger_that_does_not_match_the_state_is_set_aside() {
    let dir = tempfile::tempdir().unwrap();
    let chain = chain(5);
    write_new(&dir.path().join("ledger"), chain.iter().cloned().map(Ok)).unwrap();
    let other = LedgerHead { sequence: 3, hash: [9; 32] };
    assert_eq!(open(&dir, other).head(), LedgerHead::default());
    assert!(dir.path().join("damaged").read_dir().unwrap().next().is_some());
}

#[test]
fn entries_after_a_gap_are_fetched_later_and_forged_ones_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let chain = chain(20);
    let ledger = open(&dir, LedgerHead::default());
    ledger.append(chain[..5].to_vec());
    ledger.append(chain[10..].to_vec());
    assert_eq!(ledger.head(), chain[4].head());
    let mut forged = chain[5..].to_vec();
    forged[3].body[0] ^= 1;
    ledger.append_fetched(forged, false).unwrap();
    assert_eq!(ledger.head(), chain[7].head());
    ledger.append_fetched(chain[12..].to_vec(), false).unwrap();
    assert_eq!(ledger.head(), chain[7].head());
    ledger.append_fetched(chain[12..].to_vec(), true).unwrap();
    assert_eq!(ledger.head(), chain[19].head());
    drop(ledger);
    let sequences: Vec<u64> = open(&dir, chain[19].head())
        .read(0, usize::MAX)
        .unwrap()
        .iter()
        .map(|entry| entry.sequence)
        .collect();
    assert_eq!(sequences, (1..=8).chain(13..=20).collect::<Vec<_>>(), "entries that no node has are skipped");
}
