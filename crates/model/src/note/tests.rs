use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};

use super::{wording::WORDING, *};
use crate::refusal::{Code, Refusal};

#[test]
fn a_reworded_sentence_names_the_same_arguments() {
    for (code, sentence) in WORDING {
        let names = sentence.split('{').filter_map(|part| part.split_once('}')).map(|(name, _)| name);
        assert_eq!(BTreeSet::from_iter(names), BTreeSet::from_iter(argument_names(*code)), "{code:?}");
    }
}

#[test]
fn the_codes_and_their_frozen_sentences_stay_as_they_are() {
    let line = |code: &NoteCode| {
        format!("{} {:02x?}\n", code.as_str(), &Sha256::digest(code.frozen_sentence())[..3])
    };
    insta::assert_snapshot!(NoteCode::ALL.iter().map(line).collect::<String>());
}

#[test]
fn an_argument_stays_text() {
    let note = note!(Failed, "{error}", "candidate sealed {class}");
    assert_eq!(note.describe(), "failed ({error}): candidate sealed {class}");
    assert!(!note!(Done, "still live: x").has_code(NoteCode::StillLive));
}

#[test]
fn a_code_is_stored_from_level_6_on_and_its_frozen_sentence_before() {
    let note = Note::list([note!(AbortRequested, "x".repeat(2 * caps::TEXT_BYTES)), note!(Prepared)]);
    for level in [Level::FIRST, Level::FIFTH, Level::SIXTH] {
        let stored = note.clone().bounded_for(level);
        let bytes = stored::encode(&stored, Level::FIRST);
        assert!(bytes.len() < caps::TEXT_BYTES + 64);
        assert_eq!(stored::decode(&bytes, Level::FIRST), Some(stored.clone()));
        assert!(stored.has_code(NoteCode::AbortRequested));
        let (required, opening) = if level < Level::SIXTH {
            (Level::FIRST, "abort asked for: x")
        } else {
            (Level::SIXTH, "rollback requested: x")
        };
        assert_eq!(stored::required_level(&stored), required);
        assert!(stored.describe().starts_with(opening));
    }
}

#[test]
fn a_quoted_refusal_is_a_code_from_level_6_on() {
    let gates = Note::alternatives(["a", "b"].map(|gate| note!(GateNamed, gate)));
    let refusal = Refusal::from_note(Code::NotLeased, note!(GateRequired, "t", gates));
    let sentence = "template `t` lends only through gate `a` or gate `b`: connect there with your own proof";
    assert_eq!(refusal.message, sentence);
    assert_eq!(refusal.as_note().stored_at(Level::FIFTH), Note::from(sentence));
    assert_eq!(refusal.as_note().stored_at(Level::SIXTH).code(), Some(NoteCode::GateRequired));
}
