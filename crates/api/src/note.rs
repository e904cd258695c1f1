//! The codes of the notes that `apply` returns. Programs read the code, and people read the text.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoteCode {
    /// The adopted value could not be tested.
    UntestedValue,
    /// The target could not be checked for missing rights.
    TargetUnchecked,
    /// The target or store lacks something, and the note has the statement that adds it.
    FixNeeded,
    /// Like [`Self::FixNeeded`], and the statement concerns one of the credential's users.
    UserFixNeeded,
    NoSchedule,
    /// Names the target of a new credential, and all who can read it.
    Readers,
    Other,
}

/// Each code with its name, and the words by which to recognize it in a note from a node of release 0.4 or earlier. The
/// first match counts.
const CODES: [(NoteCode, &str, &str); 6] = [
    (NoteCode::UntestedValue, "untested-value", "the adopted password was not tested: "),
    (NoteCode::TargetUnchecked, "target-unchecked", "the target was not asked"),
    (NoteCode::FixNeeded, "fix-needed", "; run: "),
    (NoteCode::UserFixNeeded, "user-fix-needed", "; run: "),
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
}
