//! The codes of the notes that `apply` returns. Programs read the code, and people read the text.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoteCode {
    /// The adopted value could not be tested.
    UntestedValue,
    /// The target could not be checked for missing rights.
    TargetUnchecked,
    /// The target or store lacks something, and the note has the statement that adds it.
    FixNeeded,
    NoSchedule,
    /// Names the target of a new credential, and all who can read it.
    Readers,
    Other,
}

/// Separates a note from its statement. Released clients look for it, so it must not change.
const BEFORE_STATEMENT: &str = "; run: ";

/// Each code with its name, and the words by which to recognize it in a note from a node of release 0.4 or earlier.
const CODES: [(NoteCode, &str, &str); 5] = [
    (NoteCode::UntestedValue, "untested-value", "the adopted password was not tested: "),
    (NoteCode::TargetUnchecked, "target-unchecked", "the target was not asked"),
    (NoteCode::FixNeeded, "fix-needed", BEFORE_STATEMENT),
    (NoteCode::NoSchedule, "no-schedule", "no schedule rotates"),
    (NoteCode::Readers, "readers", ", and can be read by "),
];

impl NoteCode {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        CODES.iter().find(|(code, ..)| *code == self).map_or("other", |(_, name, _)| name)
    }
}

/// Pairs each note of a change with its code.
pub fn coded_notes<'a>(
    notes: &'a [String],
    codes: &'a [String],
) -> impl Iterator<Item = (NoteCode, &'a str)> {
    notes.iter().enumerate().map(|(index, note)| {
        let known = CODES.iter().find(|(_, name, old_words)| match codes.get(index) {
            Some(code) => code == name,
            // Fallback for released nodes: they send no codes.
            None => note.contains(old_words),
        });
        (known.map_or(NoteCode::Other, |(code, ..)| *code), note.as_str())
    })
}

/// Whether the statement that ends a [`NoteCode::FixNeeded`] names this user. Released clients rely on that code, so such
/// a fix cannot have a code of its own.
#[must_use]
pub fn is_fix_for_user(note: &str, user: &str) -> bool {
    note.split_once(BEFORE_STATEMENT).map_or(note, |(_, statement)| statement).contains(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_counts_only_if_the_node_sends_no_codes() {
        let notes = ["a right is missing; run: GRANT".to_owned(), "reworded".to_owned()];
        let codes_of =
            |codes: &[String]| coded_notes(&notes, codes).map(|(code, _)| code).collect::<Vec<_>>();
        assert_eq!(codes_of(&[]), [NoteCode::FixNeeded, NoteCode::Other]);
        assert_eq!(
            codes_of(&["other".into(), "untested-value".into()]),
            [NoteCode::Other, NoteCode::UntestedValue]
        );
    }

    #[test]
    fn only_the_statement_decides_whether_a_fix_concerns_a_user() {
        assert!(is_fix_for_user("a role is missing; run: CREATE ROLE app", "app"));
        assert!(!is_fix_for_user(
            "applications stay connected; run: GRANT pg_signal_backend TO admin",
            "app"
        ));
    }
}
