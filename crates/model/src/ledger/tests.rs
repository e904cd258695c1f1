use super::*;

fn chain(length: u64) -> Vec<LedgerEntry> {
    let mut head = LedgerHead::default();
    (1..=length)
        .map(|number| {
            let fact = LedgerFact::TokenRevoked(format!("token-{number}").parse().unwrap());
            let (actor, action) = ("alice".to_owned(), "token.revoke".to_owned());
            let statement = LedgerStatement { at: Time(number), actor, action, reason: "left".into(), fact };
            let entry = LedgerEntry::new_after(head, &statement);
            head = entry.head();
            entry
        })
        .collect()
}

fn verify(entries: &[LedgerEntry]) -> Result<LedgerHead, LedgerChainError> {
    entries
        .iter()
        .try_fold(LedgerHead::default(), |head, entry| entry.verify_after(head).map(|()| entry.head()))
}

#[test]
fn verification_detects_changed_removed_and_swapped_entries() {
    let good = chain(5);
    assert_eq!(verify(&good).unwrap().sequence, 5);
    let mut removed = good.clone();
    removed.remove(2);
    assert_eq!(verify(&removed), Err(LedgerChainError::Gap { expected: 3, found: 4 }));
    let mut swapped = good.clone();
    swapped.swap(1, 2);
    assert!(verify(&swapped).is_err());
    let mut forged = good.clone();
    forged[2] = LedgerEntry::new_after(forged[1].head(), &good[3].statement().unwrap());
    assert_eq!(verify(&forged), Err(LedgerChainError::Unlinked(4)));
}

#[test]
fn every_flipped_bit_of_an_entry_is_detected() {
    let entry = chain(1).remove(0);
    let bytes = postcard::to_vec(&entry).unwrap();
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let decoded =
            postcard::take_from_bytes::<LedgerEntry>(&flipped).ok().filter(|(_, rest)| rest.is_empty());
        let is_valid =
            decoded.is_some_and(|(decoded, _)| decoded.verify_after(LedgerHead::default()).is_ok());
        assert!(!is_valid, "bit {bit}");
    }
}

#[test]
fn the_persisted_form_is_fixed() {
    let entry = chain(1).remove(0);
    assert_eq!(entry.body, b"\x01\x05alice\x0ctoken.revoke\x04left\x05\x07token-1");
    let hash: String = entry.hash[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    insta::assert_snapshot!(hash, @"e8274e83f5c583f6");
}
